//! Streams elements to a callback, which can write them to a reply without another copy.
//!
//! A reply starts with its element count, so the caller must know that count in advance. If the
//! store holds fewer elements, the command fails and the incomplete reply is discarded.

use std::ops::Range;

use aryavarth::RangeEnd;
use aryavarth_types::elements::{
    CollectionPart, Element, decode_name_suffix, encode_position_suffix, split_deadline, suffix,
};
use aryavarth_types::list::ListEnd;

use super::{ElementCursor, Elements};
use crate::blocks::{BufferedElement, ElementBuffer};
use crate::error::{CommandError, CommandResult};
use crate::handles::collections::MALFORMED;
use crate::handles::work::MAX_ELEMENTS_ON_WORKER;

impl Elements<'_, '_, '_> {
    /// Calls `show` with the name and value of each of the `length` elements in the main part. Hash
    /// fields with deadlines are stored in [another part](Elements::for_each_expiring_field).
    ///
    /// # Errors
    /// Fails if the store cannot be read or holds fewer elements. `show` may already have been
    /// called for some of them.
    pub fn for_each_name_and_value(
        &mut self,
        length: u64,
        mut show: impl FnMut(&[u8], &[u8]),
    ) -> CommandResult {
        self.cx.work_budget().declare_element_reads(length)?;
        let walk = self.range_cursor(self.parts.main, &[], None, ListEnd::Left);
        let mut walk = walk.with_size_hint(length as usize);
        for _ in 0..length {
            let element = walk.next_buffered(self)?.ok_or(MALFORMED)?;
            show(element.name(), element.value());
        }
        Ok(())
    }

    /// Calls `show` with the name and value of each hash field whose deadline is in the future.
    /// Their number is not known in advance, because the server may remove newly expired fields
    /// while a command reads on another thread.
    ///
    /// # Errors
    /// Fails if the store cannot be read. `show` may already have been called for some fields.
    pub fn for_each_expiring_field(&mut self, mut show: impl FnMut(&[u8], &[u8])) -> CommandResult {
        let length = self.expiring_field_count()?;
        if length == 0 {
            return Ok(());
        }
        self.cx.work_budget().declare_element_reads(length)?;
        let now = self.cx.now();
        let walk = self.range_cursor(CollectionPart::Expiring, &[], None, ListEnd::Left);
        let mut walk = walk.with_size_hint(length as usize);
        while let Some(field) = walk.next(self)? {
            let (deadline, value) = split_deadline(field.value).ok_or(MALFORMED)?;
            if deadline > now {
                show(decode_name_suffix(field.suffix()), value);
            }
        }
        Ok(())
    }

    /// Calls `show` with each element of a list or sorted set in the index range `places`, starting
    /// from the end given by `first`.
    ///
    /// # Errors
    /// Fails if an element is missing or unreadable, or if `show` fails. `show` may already have
    /// been called for other elements.
    pub fn for_each_in_range(
        &mut self,
        part: CollectionPart,
        places: Range<usize>,
        first: ListEnd,
        mut show: impl FnMut(BufferedElement<'_>) -> CommandResult,
    ) -> CommandResult {
        if places.is_empty() {
            return Ok(());
        }
        self.cx.work_budget().declare_element_reads(places.len() as u64)?;
        let mut walk = self.index_range_cursor(part, &places, first)?;
        for _ in places {
            show(walk.next_buffered(self)?.ok_or(MALFORMED)?)?;
        }
        Ok(())
    }

    /// Reads all elements of a compact collection into one buffer.
    pub(in crate::handles) fn read_into_buffer(&mut self) -> Result<ElementBuffer, CommandError> {
        let keys = self.id.key_range(self.parts);
        let mut stretch = ElementBuffer::default();
        let wanted = self.stored_len()?.min(MAX_ELEMENTS_ON_WORKER as u64) as usize + 1;
        self.cx.work_budget().record_element_reads(wanted)?;
        let has_more = self.in_blocks(|it| {
            it.scan((&keys.start, &keys.end), RangeEnd::Start, wanted, &mut stretch)
        })?;
        if has_more { Err(MALFORMED) } else { Ok(stretch) }
    }

    /// Returns copies of the elements that [`for_each_in_range`](Elements::for_each_in_range) would
    /// visit.
    pub fn copy_range(
        &mut self,
        part: CollectionPart,
        places: Range<usize>,
        first: ListEnd,
    ) -> Result<Vec<Element>, CommandError> {
        if places.is_empty() {
            return Ok(Vec::new());
        }
        self.cx.work_budget().declare_element_reads(places.len() as u64)?;
        let mut walk = self.index_range_cursor(part, &places, first)?;
        places.map(|_| walk.next_owned(self)?.ok_or(MALFORMED)).collect()
    }

    /// Iterates over a list or sorted set, starting at the first or last index of `places`.
    /// Starting at either end of the collection needs no rank search.
    pub fn index_range_cursor(
        &mut self,
        part: CollectionPart,
        places: &Range<usize>,
        end: ListEnd,
    ) -> Result<ElementCursor, CommandError> {
        let (first, behind) = self.limits()?;
        let mut from = first.to_vec();
        let mut to = behind.map(|behind| behind.to_vec());
        if end == ListEnd::Left && places.start > 0 {
            from = self.key_suffix_at_rank(part, places.start)?;
        } else if end == ListEnd::Right && places.end < self.len()? as usize {
            to = Some(self.key_suffix_at_rank(part, places.end)?);
        }
        Ok(self.range_cursor(part, &from, to.as_deref(), end).with_size_hint(places.len()))
    }

    /// Like [`boundary_element`](Elements::boundary_element), but faster for a list or sorted set,
    /// because it does not have to step over recently popped elements.
    pub fn element_at_end(
        &mut self,
        part: CollectionPart,
        end: ListEnd,
    ) -> Result<Option<Element>, CommandError> {
        let (first, behind) = self.limits()?;
        let behind = behind.as_ref().map(<[u8; 8]>::as_slice);
        self.range_cursor(part, &first, behind, end).first(self)
    }

    /// Returns a half-open range that contains the suffixes of all elements of a list or sorted
    /// set. The end is `None` if the range is unbounded.
    fn limits(&mut self) -> Result<([u8; 8], Option<[u8; 8]>), CommandError> {
        // The cached bounds exclude recently popped elements, which every pop would otherwise have
        // to skip again.
        let (first, last) = self.end_positions()?.unwrap_or((0, u64::MAX));
        Ok((encode_position_suffix(first), last.checked_add(1).map(encode_position_suffix)))
    }

    /// Returns the key suffix of the element at `rank` within `part`.
    pub fn key_suffix_at_rank(
        &mut self,
        part: CollectionPart,
        rank: usize,
    ) -> Result<Vec<u8>, CommandError> {
        let (from, to) = self.bounds(part);
        let key = self.keys_at_ranks((&from, &to), &[rank as u64])?.pop().ok_or(MALFORMED)?;
        Ok(suffix(&key).to_vec())
    }
}
