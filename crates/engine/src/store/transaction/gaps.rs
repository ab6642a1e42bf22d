//! Tracks *gaps*: ranges in which a transaction has removed every key. Its iterators skip each gap
//! in one step, because repeatedly removing the first key would otherwise take quadratic time.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};
use std::ops::Range;

/// A set of disjoint key ranges, stored as a map from inclusive start to exclusive end.
#[derive(Debug, Default)]
pub(super) struct EmptyKeyRanges(BTreeMap<Vec<u8>, Vec<u8>>);

/// Returns the half-open range that contains only `key`.
pub(super) fn single_key_range(key: &[u8]) -> Range<Vec<u8>> {
    key.to_vec()..[key, &[0]].concat()
}

impl EmptyKeyRanges {
    pub fn range_containing(&self, key: &[u8]) -> Option<Range<Vec<u8>>> {
        let (start, end) = self.0.range::<[u8], _>((Unbounded, Included(key))).next_back()?;
        (key < end.as_slice()).then(|| start.clone()..end.clone())
    }

    /// Adds a range, merging it with any ranges that it overlaps.
    pub fn add(&mut self, gap: Range<Vec<u8>>) {
        let start = self.range_containing(&gap.start).map_or(gap.start, |other| other.start);
        let gap = start..self.range_containing(&gap.end).map_or(gap.end, |other| other.end);
        self.0.extract_if(&gap.start..&gap.end, |_, _| true).for_each(drop);
        self.0.insert(gap.start, gap.end);
    }

    /// Splits the range that contains `key`, if any, because the key has been given a value again.
    pub fn split_at_key(&mut self, key: &[u8]) {
        let Some(gap) = self.range_containing(key) else { return };
        self.0.remove(&gap.start);
        let key = single_key_range(key);
        let parts = [(gap.start, key.start), (key.end, gap.end)];
        self.0.extend(parts.into_iter().filter(|(start, end)| start < end));
    }
}
