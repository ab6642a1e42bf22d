//! Ranges in which a transaction has removed all keys. Its iterators skip them at once. Otherwise
//! taking the first key again and again would take quadratic time.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};
use std::ops::Range;

/// The excluded ends of disjoint ranges, by their starts.
#[derive(Debug, Default)]
pub(super) struct Gaps(BTreeMap<Vec<u8>, Vec<u8>>);

/// The range that has only this key.
pub(super) fn only(key: &[u8]) -> Range<Vec<u8>> {
    key.to_vec()..[key, &[0]].concat()
}

impl Gaps {
    pub fn around(&self, key: &[u8]) -> Option<Range<Vec<u8>>> {
        let (start, end) = self.0.range::<[u8], _>((Unbounded, Included(key))).next_back()?;
        (key < end.as_slice()).then(|| start.clone()..end.clone())
    }

    /// Adds a gap. Merges it with those that it overlaps.
    pub fn add(&mut self, gap: Range<Vec<u8>>) {
        let start = self.around(&gap.start).map_or(gap.start, |other| other.start);
        let gap = start..self.around(&gap.end).map_or(gap.end, |other| other.end);
        self.0.extract_if(&gap.start..&gap.end, |_, _| true).for_each(drop);
        self.0.insert(gap.start, gap.end);
    }

    /// Takes a key that gets a value out of its gap.
    pub fn split(&mut self, key: &[u8]) {
        let Some(gap) = self.around(key) else { return };
        self.0.remove(&gap.start);
        let key = only(key);
        let parts = [(gap.start, key.start), (key.end, gap.end)];
        self.0.extend(parts.into_iter().filter(|(start, end)| start < end));
    }
}
