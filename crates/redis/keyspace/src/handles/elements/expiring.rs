//! The fields of a large hash that expire.
//!
//! ```text
//!  Names       a c e                             the fields that never expire
//!  Expiring    b d f                             the others, with their deadlines
//!  Deadlines   12:00 f │ 12:05 b │ 12:07 d       the same, by deadline
//!                      └ now: the hash has 3 + 2 fields
//! ```
//!
//! An expired field remains in the store until `server::expired_fields` removes it. So lengths and
//! places count only later deadlines.

use aryavarth::UnixMillis;
use aryavarth_types::elements::{
    Element, ElementRef, Part, name, name_suffix, split_deadline, suffix,
};
use aryavarth_types::list::End;

use super::Elements;
use super::random::AT_ONCE;
use crate::error::CommandError;
use crate::handles::page::{PageRequest, scan_position};
use crate::handles::work::MAX_ELEMENTS_ON_WORKER;

impl Elements<'_, '_, '_> {
    /// Whether single elements can expire.
    fn can_expire(&self) -> bool {
        self.parts.last == Part::Expiring
    }

    /// Whether the collection may have fields that expire. Without a cached summary, each hash may.
    fn may_have_expiring(&mut self) -> bool {
        if !self.can_expire() {
            return false;
        }
        let id = self.id;
        let cached = self.queue().and_then(|state| state.read_summary(id, |it| it.has_expiring));
        cached.and_then(|(_, batch)| batch).inspect(|batch| self.cx.depend_on(*batch));
        cached.is_none_or(|(has_expiring, _)| has_expiring)
    }

    /// Whether there are fields that expire. A follower assumes that of each hash, as it caches nothing.
    pub(super) fn finds_expiring(&mut self) -> Result<bool, CommandError> {
        Ok(self.can_expire()
            && (self.queue().is_none() || self.count_between(Part::Expiring, &[], None)? > 0))
    }

    /// The lowest suffix in [`Part::Deadlines`] of a field that has not expired.
    fn next_deadline(&self) -> [u8; 8] {
        self.cx.now().0.saturating_add(1).to_be_bytes()
    }

    /// Number of elements that will expire.
    pub(super) fn expiring_len(&mut self) -> Result<u64, CommandError> {
        if !self.may_have_expiring() {
            return Ok(0);
        }
        let next = self.next_deadline();
        self.count_between(Part::Deadlines, &next, None)
    }

    /// Number of elements in the store, including expired ones.
    pub fn stored_len(&mut self) -> Result<u64, CommandError> {
        let expiring = match self.may_have_expiring() {
            true => self.count_between(Part::Expiring, &[], None)?,
            false => 0,
        };
        Ok(self.main_len()? + expiring)
    }

    /// When the last element expires, if all elements do.
    pub fn end(&mut self) -> Result<Option<UnixMillis>, CommandError> {
        if !self.can_expire() || self.main_len()? > 0 {
            return Ok(None);
        }
        let last = self.outermost(Part::Deadlines, End::Right)?;
        Ok(last.and_then(|last| split_deadline(last.suffix()).map(|(deadline, _)| deadline)))
    }

    /// The element of the main parts with this suffix.
    pub fn with_suffix(&mut self, suffix: &[u8]) -> Result<Option<Element>, CommandError> {
        let key = self.id.key(self.parts.main, suffix);
        match self.value(&key)? {
            Some(value) => Ok(Some(Element { key, value })),
            None => self.expiring_field(suffix),
        }
    }

    /// The field with this suffix in [`Part::Expiring`].
    pub fn expiring_field(&mut self, suffix: &[u8]) -> Result<Option<Element>, CommandError> {
        if !self.may_have_expiring() {
            return Ok(None);
        }
        let key = self.id.key(Part::Expiring, suffix);
        let value = self.value(&key)?;
        Ok(value.map(|value| Element { key, value }))
    }

    /// The elements of a page, and at least one of the next page if there is one.
    pub fn page(&mut self, request: PageRequest) -> Result<Vec<Element>, CommandError> {
        let mut found = self.page_of(self.parts.main, request)?;
        if self.can_expire() {
            found.extend(self.page_of(Part::Expiring, request)?);
        }
        Ok(found)
    }

    fn page_of(&mut self, part: Part, request: PageRequest) -> Result<Vec<Element>, CommandError> {
        let Some(from) = request.first_suffix() else { return Ok(Vec::new()) };
        let expected = request.count.min(MAX_ELEMENTS_ON_WORKER) + 1;
        let mut walk = self.walk(part, &from, None, End::Left).expecting(expected);
        let mut found = Vec::new();
        let mut previous = None;
        let now = self.cx.now();
        while let Some(element) = walk.next(self)? {
            if part == Part::Expiring
                && split_deadline(element.value).is_some_and(|(deadline, _)| deadline <= now)
            {
                continue;
            }
            let position = Some(scan_position(name(suffix(element.key))));
            found.push(element.to_element());
            if found.len() > request.count && position != previous {
                break;
            }
            previous = position;
        }
        Ok(found)
    }

    /// Ranges that contain one key for each element that has not expired: the main part, and
    /// [`Part::Deadlines`] for the fields that expire.
    pub(super) fn ranges(&mut self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut ranges = vec![self.bounds(self.parts.main)];
        if self.may_have_expiring() {
            let next = self.id.key(Part::Deadlines, &self.next_deadline());
            ranges.push((next, self.id.end(Part::Deadlines)));
        }
        ranges
    }

    /// The elements with these keys in the [ranges](Elements::ranges).
    pub(super) fn with_keys(
        &mut self,
        keys: impl IntoIterator<Item = Vec<u8>>,
    ) -> Result<Vec<Element>, CommandError> {
        let mut found = Vec::new();
        for key in keys {
            self.cx.work().count_element()?;
            if (ElementRef { key: &key, value: &[] }).is_in(Part::Deadlines) {
                let name = split_deadline(suffix(&key)).map(|(_, name)| name);
                found.extend(self.with_suffix(&name_suffix(name.unwrap_or_default()))?);
            } else {
                let value = self.value(&key)?;
                found.extend(value.map(|value| Element { key, value }));
            }
        }
        Ok(found)
    }

    /// The elements with these ascending places, which are less than [`len`](Elements::len). Fields
    /// that expire come after all others.
    pub(super) fn at_places(&mut self, places: &[u64]) -> Result<Vec<Element>, CommandError> {
        let mut found = Vec::with_capacity(places.len());
        let mut places = places.to_vec();
        // Each call of `keys_at` visits all uncommitted changes. So it gets at least as many
        // places.
        let id = self.id;
        let changes =
            self.queue().and_then(|it| it.changed_records(id)).map_or(0, |it| it.lots() as usize);
        for (from, to) in self.ranges() {
            let length = self.count((&from, &to))?;
            let behind = places.split_off(places.partition_point(|place| *place < length));
            for some in places.chunks(AT_ONCE.max(changes)) {
                let keys = self.keys_at((&from, &to), some)?;
                found.extend(self.with_keys(keys)?);
            }
            places = behind.into_iter().map(|place| place - length).collect();
        }
        Ok(found)
    }
}
