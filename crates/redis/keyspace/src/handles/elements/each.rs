//! Streams elements to a callback, which can write them to a reply without another copy.
//!
//! A reply starts with its element count, so the caller must know that count in advance. If the
//! store holds fewer elements, the command fails and the incomplete reply is discarded.

use aryavarth::RangeEnd;
use aryavarth_types::elements::{CollectionPart, decode_name_suffix, split_deadline, suffix};
use aryavarth_types::list::ListEnd;

use super::Elements;
use crate::blocks::ElementBuffer;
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

    /// Calls `visit` with the name and value of each hash field whose deadline is in the future.
    /// The number of such fields is not known in advance, because the server may remove newly
    /// expired fields while a command reads on another thread.
    ///
    /// # Errors
    /// Fails if the store cannot be read. `visit` may already have been called for some fields.
    pub fn for_each_expiring_field(
        &mut self,
        mut visit: impl FnMut(&[u8], &[u8]),
    ) -> CommandResult {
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
                visit(decode_name_suffix(field.suffix()), value);
            }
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
