//! Passes many elements to a function, which can write them to a reply without a copy.
//!
//! A reply begins with the number of its elements, so the caller must know this number before. If
//! the store has fewer elements, the command fails, and the incomplete reply is removed.

use std::ops::Range;

use aryavarth_values::elements::{
    Element, ElementRef, Part, name, position_suffix, split_deadline, suffix,
};
use aryavarth_values::list::End;

use super::{Elements, Walk};
use crate::error::{CommandError, CommandResult};
use crate::handles::collections::MALFORMED;

/// Up to this many elements at an end of a collection are read from this end on and then reversed.
/// That takes less time than a search for the inner one.
const FEW: usize = 64;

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
            let element = walk.next(self)?.ok_or(MALFORMED)?;
            show(name(element.suffix()), element.value);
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
        mut show: impl FnMut(ElementRef<'_>) -> CommandResult,
    ) -> CommandResult {
        if places.is_empty() {
            return Ok(());
        }
        self.cx.work().expect_elements(places.len() as u64)?;
        let is_at_start = places.start == 0;
        let is_at_end = places.end == self.len()? as usize;
        let other = match first {
            End::Left if is_at_end && !is_at_start => Some(End::Right),
            End::Right if is_at_start && !is_at_end => Some(End::Left),
            _ => None,
        };
        if let Some(other) = other.filter(|_| places.len() <= FEW) {
            let mut walk = self.walk_places(part, &places, other)?;
            let mut found = Vec::with_capacity(places.len());
            for _ in places {
                let element = walk.next(self)?.ok_or(MALFORMED)?;
                found.push(element.to_element());
            }
            return found.iter().rev().try_for_each(|element| show(element.borrowed()));
        }
        let mut walk = self.walk_places(part, &places, first)?;
        for _ in places {
            show(walk.next(self)?.ok_or(MALFORMED)?)?;
        }
        Ok(())
    }

    /// Copies of the elements that [`each_at`](Elements::each_at) shows.
    pub fn copies_at(
        &mut self,
        part: Part,
        places: Range<usize>,
        first: End,
    ) -> Result<Vec<Element>, CommandError> {
        let mut found = Vec::new();
        self.each_at(part, places, first, |element| {
            found.push(element.to_element());
            Ok(())
        })?;
        Ok(found)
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
        let (mut from, mut to) = (first.to_vec(), behind.map(|behind| behind.to_vec()));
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
        self.walk(part, &first, behind, end).expecting(1).first(self)
    }

    /// A range that contains the suffixes of all elements of a list or a sorted set. The second one
    /// is excluded. It is `None` if the range has no end.
    fn limits(&mut self) -> Result<([u8; 8], Option<[u8; 8]>), CommandError> {
        // Elements that were just popped are outside. Otherwise each pop would pass them again.
        let (first, last) = self.ends()?.unwrap_or((0, u64::MAX));
        Ok((position_suffix(first), last.checked_add(1).map(position_suffix)))
    }

    /// The suffix of the element of a part with this rank.
    fn suffix_at(&mut self, part: Part, rank: usize) -> Result<Vec<u8>, CommandError> {
        let (from, to) = self.bounds(part);
        let key = self.keys_at((&from, &to), &[rank as u64])?.pop().ok_or(MALFORMED)?;
        Ok(suffix(&key).to_vec())
    }
}
