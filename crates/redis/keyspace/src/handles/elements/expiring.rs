//! Handles the expiring fields of a large hash.
//!
//! ```text
//!  Names       a c e                             the fields that never expire
//!  Expiring    b d f                             the expiring fields, with their deadlines
//!  Deadlines   12:00 f │ 12:05 b │ 12:07 d       the expiring fields, ordered by deadline
//!                      └ now: the hash has 3 + 2 fields
//! ```
//!
//! An expired field stays in the store until the background sweep removes it, so lengths and ranks
//! count only the fields whose deadlines are in the future.

use aryavarth::UnixMillis;
use aryavarth_types::elements::{
    CollectionPart, Element, ElementRef, decode_name_suffix, encode_name_suffix, split_deadline,
    suffix,
};
use aryavarth_types::list::ListEnd;

use super::Elements;
use super::random::LOOKUPS_PER_VERSION;
use crate::error::CommandError;
use crate::handles::page::{PageRequest, scan_position};
use crate::handles::work::MAX_ELEMENTS_ON_WORKER;

impl Elements<'_, '_, '_> {
    /// Returns whether this type of collection supports per-element expiration.
    fn can_expire(&self) -> bool {
        self.parts.last == CollectionPart::Expiring
    }

    /// Returns whether the collection may contain expiring fields. This is assumed for any hash
    /// that has no cached summary.
    fn may_have_expiring(&mut self) -> bool {
        if !self.can_expire() {
            return false;
        }
        let id = self.id;
        let cached =
            self.queue().and_then(|state| state.with_cached_summary(id, |it| it.has_expiring));
        cached.and_then(|(_, batch)| batch).inspect(|batch| self.cx.add_commit_dependency(*batch));
        cached.is_none_or(|(has_expiring, _)| has_expiring)
    }

    /// Checks whether the collection contains expiring fields. A follower assumes that every hash
    /// does, because it cannot cache the answer.
    pub(super) fn may_have_expiring_fields(&mut self) -> Result<bool, CommandError> {
        Ok(self.can_expire()
            && (self.queue().is_none()
                || self.count_in_suffix_range(CollectionPart::Expiring, &[], None)? > 0))
    }

    /// Returns the lowest key suffix in [`CollectionPart::Deadlines`] that an unexpired field can
    /// have.
    fn next_deadline(&self) -> [u8; 8] {
        self.cx.now().0.saturating_add(1).to_be_bytes()
    }

    /// Returns the number of fields whose deadlines are in the future.
    pub(super) fn expiring_field_count(&mut self) -> Result<u64, CommandError> {
        if !self.may_have_expiring() {
            return Ok(0);
        }
        let next = self.next_deadline();
        self.count_in_suffix_range(CollectionPart::Deadlines, &next, None)
    }

    /// Returns the number of stored elements, including expired ones.
    pub fn stored_len(&mut self) -> Result<u64, CommandError> {
        let expiring = match self.may_have_expiring() {
            true => self.count_in_suffix_range(CollectionPart::Expiring, &[], None)?,
            false => 0,
        };
        Ok(self.non_expiring_element_count()? + expiring)
    }

    /// Returns the time at which the last element expires, or `None` if any element has no
    /// deadline.
    pub fn latest_expiry(&mut self) -> Result<Option<UnixMillis>, CommandError> {
        if !self.can_expire() || self.non_expiring_element_count()? > 0 {
            return Ok(None);
        }
        let last = self.boundary_element(CollectionPart::Deadlines, ListEnd::Right)?;
        Ok(last.and_then(|last| split_deadline(last.suffix()).map(|(deadline, _)| deadline)))
    }

    /// Looks up an element by its key suffix, whether or not it has a deadline.
    pub fn find_by_suffix(&mut self, suffix: &[u8]) -> Result<Option<Element>, CommandError> {
        let key = self.id.element_key(self.parts.main, suffix);
        match self.value(&key)? {
            Some(value) => Ok(Some(Element { key, value })),
            None => self.expiring_field(suffix),
        }
    }

    /// Looks up a hash field by its key suffix in [`CollectionPart::Expiring`].
    pub fn expiring_field(&mut self, suffix: &[u8]) -> Result<Option<Element>, CommandError> {
        if !self.may_have_expiring() {
            return Ok(None);
        }
        let key = self.id.element_key(CollectionPart::Expiring, suffix);
        let value = self.value(&key)?;
        Ok(value.map(|value| Element { key, value }))
    }

    /// Returns the elements of one scan page, plus at least one element of the next page if there
    /// is one.
    pub fn scan_page(&mut self, request: PageRequest) -> Result<Vec<Element>, CommandError> {
        let mut found = self.page_of(self.parts.main, request)?;
        if self.can_expire() {
            found.extend(self.page_of(CollectionPart::Expiring, request)?);
        }
        Ok(found)
    }

    fn page_of(
        &mut self,
        part: CollectionPart,
        request: PageRequest,
    ) -> Result<Vec<Element>, CommandError> {
        let Some(from) = request.start_key_suffix() else { return Ok(Vec::new()) };
        let expected = request.count.min(MAX_ELEMENTS_ON_WORKER) + 1;
        let mut walk = self.range_cursor(part, &from, None, ListEnd::Left).with_size_hint(expected);
        let mut found = Vec::new();
        let mut previous = None;
        let now = self.cx.now();
        while let Some(element) = walk.next(self)? {
            if part == CollectionPart::Expiring
                && split_deadline(element.value).is_some_and(|(deadline, _)| deadline <= now)
            {
                continue;
            }
            let position = Some(scan_position(decode_name_suffix(suffix(element.key))));
            found.push(element.to_element());
            if found.len() > request.count && position != previous {
                break;
            }
            previous = position;
        }
        Ok(found)
    }

    /// Returns key ranges that together contain one key for each unexpired element. The ranges
    /// cover the collection's main part, and the entries of [`CollectionPart::Deadlines`] whose
    /// deadlines are still in the future.
    pub(super) fn live_key_ranges(&mut self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut ranges = vec![self.bounds(self.parts.main)];
        if self.may_have_expiring() {
            let next = self.id.element_key(CollectionPart::Deadlines, &self.next_deadline());
            ranges.push((next, self.id.part_end_key(CollectionPart::Deadlines)));
        }
        ranges
    }

    /// Loads the elements for `keys`, which must come from the
    /// [ranges of unexpired elements](Elements::live_key_ranges).
    pub(super) fn load_by_keys(
        &mut self,
        keys: impl IntoIterator<Item = Vec<u8>>,
    ) -> Result<Vec<Element>, CommandError> {
        let mut found = Vec::new();
        for key in keys {
            self.cx.work_budget().record_element_read()?;
            if (ElementRef { key: &key, value: &[] }).belongs_to_part(CollectionPart::Deadlines) {
                let name = split_deadline(suffix(&key)).map(|(_, name)| name);
                found.extend(self.find_by_suffix(&encode_name_suffix(name.unwrap_or_default()))?);
            } else {
                let value = self.value(&key)?;
                found.extend(value.map(|value| Element { key, value }));
            }
        }
        Ok(found)
    }

    /// Returns the elements at the given ranks, which must be ascending and less than
    /// [`len`](Elements::len). Expiring fields rank after all others.
    pub(super) fn load_by_ranks(&mut self, ranks: &[u64]) -> Result<Vec<Element>, CommandError> {
        let mut found = Vec::with_capacity(ranks.len());
        let mut ranks = ranks.to_vec();
        // Each call to `keys_at_ranks` visits all uncommitted changes. To amortize that cost, look
        // up at least as many ranks per call as there are changes.
        let id = self.id;
        let changes = self
            .queue()
            .and_then(|it| it.changed_records(id))
            .map_or(0, |it| it.sample_space_size() as usize);
        for (from, to) in self.live_key_ranges() {
            let length = self.count((&from, &to))?;
            let behind = ranks.split_off(ranks.partition_point(|place| *place < length));
            for some in ranks.chunks(LOOKUPS_PER_VERSION.max(changes)) {
                let keys = self.keys_at_ranks((&from, &to), some)?;
                found.extend(self.load_by_keys(keys)?);
            }
            ranks = behind.into_iter().map(|place| place - length).collect();
        }
        Ok(found)
    }
}
