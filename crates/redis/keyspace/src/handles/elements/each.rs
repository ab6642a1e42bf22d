//! Passes many elements to a function, which can write them to a reply without a copy.
//!
//! A reply begins with the number of its elements, so the caller must know this number before. If
//! the store has fewer elements, the command fails, and the incomplete reply is removed.

use std::ops::Range;

use aryavarth::RangeEnd;
use aryavarth_types::elements::{Element, Part, name, position_suffix, split_deadline, suffix};
use aryavarth_types::list::End;

use super::{Elements, Walk};
use crate::blocks::{Copied, Stretch};
use crate::error::{CommandError, CommandResult};
use crate::handles::collections::MALFORMED;
use crate::handles::work::MAX_ELEMENTS_ON_WORKER;

impl Elements<'_, '_, '_> {
    /// Calls `show` with the name and the value of each element of the main part. `length` is their
    /// number. The fields of a hash that expire are in [another part](Elements::each_expiring).
    ///
    /// # Errors
    /// Also if there are fewer elements. `show` may have been called with some.
    pub fn each_named(&mut self, length: u64, mut show: impl FnMut(&[u8], &[u8])) -> CommandResult {
        self.cx.work().expect_elements(length)?;
        let walk = self.walk(self.parts.main, &[], None, End::Left);
        let mut walk = walk.expecting(length as usize);
        for _ in 0..length {
            let element = walk.step(self)?.ok_or(MALFORMED)?;
            show(element.name(), element.value());
        }
        Ok(())
    }

    /// Calls `show` with the name and the value of each field that expires later than now. Their
    /// number is known only afterwards: while a command reads on another thread, the server may
    /// remove fields that have expired meanwhile.
    ///
    /// # Errors
    /// If the store cannot be read. `show` may have been called with some fields.
    pub fn each_expiring(&mut self, mut show: impl FnMut(&[u8], &[u8])) -> CommandResult {
        let length = self.expiring_len()?;
        if length == 0 {
            return Ok(());
        }
        self.cx.work().expect_elements(length)?;
        let now = self.cx.now();
        let walk = self.walk(Part::Expiring, &[], None, End::Left);
        let mut walk = walk.expecting(length as usize);
        while let Some(field) = walk.next(self)? {
            let (deadline, value) = split_deadline(field.value).ok_or(MALFORMED)?;
            if deadline > now {
                show(name(field.suffix()), value);
            }
        }
        Ok(())
    }

    /// Calls `show` with the elements of a list or a sorted set at `places`. Begins with the first
    /// or the last one.
    ///
    /// # Errors
    /// Also if one of them is missing, or `show` fails. `show` may have been called with others.
    pub fn each_at(
        &mut self,
        part: Part,
        places: Range<usize>,
        first: End,
        mut show: impl FnMut(Copied<'_>) -> CommandResult,
    ) -> CommandResult {
        if places.is_empty() {
            return Ok(());
        }
        self.cx.work().expect_elements(places.len() as u64)?;
        let mut walk = self.walk_places(part, &places, first)?;
        for _ in places {
            show(walk.step(self)?.ok_or(MALFORMED)?)?;
        }
        Ok(())
    }

    /// The elements of a compact collection, in one stretch.
    pub(in crate::handles) fn stretch(&mut self) -> Result<Stretch, CommandError> {
        let keys = self.id.range(self.parts);
        let mut stretch = Stretch::default();
        let wanted = self.stored_len()?.min(MAX_ELEMENTS_ON_WORKER as u64) as usize + 1;
        self.cx.work().count_elements(wanted)?;
        let has_more = self.in_blocks(|it| {
            it.scan((&keys.start, &keys.end), RangeEnd::Start, wanted, &mut stretch)
        })?;
        if has_more { Err(MALFORMED) } else { Ok(stretch) }
    }

    /// Copies of the elements that [`each_at`](Elements::each_at) shows.
    pub fn copies_at(
        &mut self,
        part: Part,
        places: Range<usize>,
        first: End,
    ) -> Result<Vec<Element>, CommandError> {
        if places.is_empty() {
            return Ok(Vec::new());
        }
        self.cx.work().expect_elements(places.len() as u64)?;
        let mut walk = self.walk_places(part, &places, first)?;
        places.map(|_| walk.take(self)?.ok_or(MALFORMED)).collect()
    }

    /// Iterates over the elements of a list or a sorted set, beginning with the first or the last
    /// one of `places`. An end of the collection is found without a search.
    pub fn walk_places(
        &mut self,
        part: Part,
        places: &Range<usize>,
        end: End,
    ) -> Result<Walk, CommandError> {
        let (first, behind) = self.limits()?;
        let mut from = first.to_vec();
        let mut to = behind.map(|behind| behind.to_vec());
        if end == End::Left && places.start > 0 {
            from = self.suffix_at(part, places.start)?;
        } else if end == End::Right && places.end < self.len()? as usize {
            to = Some(self.suffix_at(part, places.end)?);
        }
        Ok(self.walk(part, &from, to.as_deref(), end).expecting(places.len()))
    }

    /// As [`outermost`](Elements::outermost), for a list or a sorted set. Does not pass elements
    /// that were just popped, so it is faster.
    pub fn at_end(&mut self, part: Part, end: End) -> Result<Option<Element>, CommandError> {
        let (first, behind) = self.limits()?;
        let behind = behind.as_ref().map(<[u8; 8]>::as_slice);
        self.walk(part, &first, behind, end).first(self)
    }

    /// A range that contains the suffixes of all elements of a list or a sorted set. The second one
    /// is excluded. It is `None` if the range has no end.
    fn limits(&mut self) -> Result<([u8; 8], Option<[u8; 8]>), CommandError> {
        // Elements that were just popped are outside. Otherwise each pop would pass them again.
        let (first, last) = self.ends()?.unwrap_or((0, u64::MAX));
        Ok((position_suffix(first), last.checked_add(1).map(position_suffix)))
    }

    /// The suffix of the element of a part with this rank.
    pub fn suffix_at(&mut self, part: Part, rank: usize) -> Result<Vec<u8>, CommandError> {
        let (from, to) = self.bounds(part);
        let key = self.keys_at((&from, &to), &[rank as u64])?.pop().ok_or(MALFORMED)?;
        Ok(suffix(&key).to_vec())
    }
}
