//! Range tombstones, which remove a whole key range from an ordered keyspace in one step.
//!
//! ```text
//!  keys   a        f          k     n        t
//!         ├────────┤          ├─────┼────────┤       each range applies up to a sequence number
//! ```
//!
//! The manifest stores the removed ranges after the list of keyspaces:
//!
//! ```text
//!  +--------------+-----------+  each: +--------------+--------------+------------+
//!  | removals u64 | count u32 |        | keyspace u32 | start length | end length |
//!  +--------------+-----------+        |              |     u32      |    u32     |
//!                                      +--------------+--------------+------------+
//!                                      | last u64     | number u64   | start | end |
//!                                      +--------------+--------------+------------+
//! ```
//!
//! # Invariants
//! - The ranges of a keyspace do not overlap. A new range replaces the parts of older ones that it
//!   covers.
//! - A range is discarded only once no segment can contain a record that it removes.

use std::collections::BTreeMap;
use std::ops::Bound;

use crate::ids::{KeyspaceNumber, Sequence};
use crate::record::{u32_at, u64_at};

const ENTRY_LENGTH: usize = 28;

/// A half-open range of keys, from `start` up to but excluding `end`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeySpan {
    pub start: Vec<u8>,
    /// The exclusive upper bound, or `None` if the range is unbounded.
    pub end: Option<Vec<u8>>,
}

impl KeySpan {
    pub fn new((start, end): (Bound<&[u8]>, Bound<&[u8]>)) -> KeySpan {
        // Appending a zero byte yields the smallest key that is greater than the given one.
        let after = |key: &[u8]| [key, &[0]].concat();
        let start = match start {
            Bound::Included(key) => key.to_vec(),
            Bound::Excluded(key) => after(key),
            Bound::Unbounded => Vec::new(),
        };
        let end = match end {
            Bound::Included(key) => Some(after(key)),
            Bound::Excluded(key) => Some(key.to_vec()),
            Bound::Unbounded => None,
        };
        KeySpan { start, end }
    }

    pub fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        (Bound::Included(&self.start), end_bound(self.end.as_deref()))
    }

    pub fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.start)
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && ends_after(self.end.as_deref(), key)
    }
}

fn end_bound(end: Option<&[u8]>) -> Bound<&[u8]> {
    end.map_or(Bound::Unbounded, Bound::Excluded)
}

fn ends_after(end: Option<&[u8]>, key: &[u8]) -> bool {
    end.is_none_or(|end| end > key)
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct RemovedRange {
    end: Option<Vec<u8>>,
    /// The highest sequence number that this removal invalidates.
    last: Sequence,
    /// The position of this removal in the order of all range removals.
    number: u64,
}

/// The removed key ranges of one keyspace, keyed by their start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemovedRanges(BTreeMap<Vec<u8>, RemovedRange>);

impl RemovedRanges {
    /// Adds a non-empty range. `last` and `number` must be at least as high as those of all
    /// existing ranges.
    fn add(&mut self, span: &KeySpan, last: Sequence, number: u64) {
        let KeySpan { start, end } = span;
        let before = (Bound::Unbounded, Bound::Excluded(&**start));
        if let Some((_, range)) = self.0.range_mut::<[u8], _>(before).next_back()
            && ends_after(range.end.as_deref(), start)
        {
            let rest = range.clone();
            range.end = Some(start.clone());
            self.keep_rest(rest, end.as_deref());
        }
        while let Some((first, _)) = self.0.range::<[u8], _>(span.bounds()).next() {
            let first = first.clone();
            if let Some(range) = self.0.remove(&first) {
                self.keep_rest(range, end.as_deref());
            }
        }
        self.0.insert(start.clone(), RemovedRange { end: end.clone(), last, number });
        debug_assert_eq!(self.0.range::<[u8], _>(span.bounds()).count(), 1, "ranges are disjoint");
    }

    /// Reinserts the part of an older range that extends past the end of a new one.
    fn keep_rest(&mut self, range: RemovedRange, end: Option<&[u8]>) {
        if let Some(end) = end
            && ends_after(range.end.as_deref(), end)
        {
            self.0.insert(end.to_vec(), range);
        }
    }

    /// Returns whether the record with this key and sequence number is covered by a range removal.
    pub fn covers_record(&self, key: &[u8], sequence: Sequence) -> bool {
        let up_to = (Bound::Unbounded, Bound::Included(key));
        let range = self.0.range::<[u8], _>(up_to).next_back();
        range.is_some_and(|(_, range)| {
            sequence <= range.last && ends_after(range.end.as_deref(), key)
        })
    }

    /// Returns the highest sequence number that any of the ranges invalidates.
    pub fn max_invalidated_sequence(&self) -> Sequence {
        self.0.values().map(|range| range.last).max().unwrap_or(Sequence(0))
    }

    /// Iterates over the ranges that were removed after removal number `removal_number`.
    pub fn ranges_removed_after(&self, removal_number: u64) -> impl Iterator<Item = KeySpan> {
        let ranges = self.0.iter().filter(move |(_, range)| range.number > removal_number);
        ranges.map(|(start, range)| KeySpan { start: start.clone(), end: range.end.clone() })
    }

    /// Extends `span` to absorb its neighboring ranges, unless `is_used` reports a live key in or
    /// between them. Without this merging, the list of removed ranges would grow with every
    /// removal, for example by one entry per day if a range is removed daily.
    ///
    /// # Errors
    /// Propagates errors from `is_used`.
    pub fn merge_with_neighbors<E>(
        &self,
        mut span: KeySpan,
        mut is_used: impl FnMut(&KeySpan) -> Result<bool, E>,
    ) -> Result<KeySpan, E> {
        let before = (Bound::Unbounded, Bound::Excluded(&*span.start));
        if let Some((start, _)) = self.0.range::<[u8], _>(before).next_back() {
            let added = KeySpan { start: start.clone(), end: Some(span.start.clone()) };
            if !is_used(&added)? {
                span.start.clone_from(start);
            }
        }
        if let Some(end) = &span.end
            && let Some((_, range)) =
                self.0.range::<[u8], _>((Bound::Included(&**end), Bound::Unbounded)).next()
        {
            let added = KeySpan { start: end.clone(), end: range.end.clone() };
            if !is_used(&added)? {
                span.end.clone_from(&range.end);
            }
        }
        Ok(span)
    }
}

/// The removed ranges of all keyspaces.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemovedRangesByKeyspace {
    by_keyspace: BTreeMap<KeyspaceNumber, RemovedRanges>,
    /// Total number of range removals ever made, which is also the number assigned to the latest
    /// one.
    removals: u64,
}

impl RemovedRangesByKeyspace {
    /// Returns the total number of range removals ever made.
    pub fn removal_count(&self) -> u64 {
        self.removals
    }

    pub fn ranges_for_keyspace(&self, keyspace: KeyspaceNumber) -> RemovedRanges {
        self.by_keyspace.get(&keyspace).cloned().unwrap_or_default()
    }

    /// Records the removal of a non-empty range, invalidating its records up to sequence number
    /// `last_sequence`.
    pub fn add(&mut self, keyspace: KeyspaceNumber, span: &KeySpan, last_sequence: Sequence) {
        self.removals += 1;
        self.by_keyspace.entry(keyspace).or_default().add(span, last_sequence, self.removals);
    }

    /// Discards the ranges of a keyspace that has been cleared or dropped.
    pub fn clear(&mut self, keyspace: KeyspaceNumber) {
        self.by_keyspace.remove(&keyspace);
    }

    /// Calls `may_have_records` with the last sequence number of each range, and discards the range
    /// if the result is `false`.
    pub fn retain(&mut self, may_have_records: impl Fn(Sequence) -> bool) {
        self.by_keyspace.retain(|_, ranges| {
            ranges.0.retain(|_, range| may_have_records(range.last));
            !ranges.0.is_empty()
        });
    }

    fn all(&self) -> impl Iterator<Item = (KeyspaceNumber, &Vec<u8>, &RemovedRange)> {
        let all = self.by_keyspace.iter();
        all.flat_map(|(number, ranges)| ranges.0.iter().map(|(start, it)| (*number, start, it)))
    }

    /// Returns the number of bytes that the ranges occupy in the manifest.
    pub fn encoded_length(&self) -> usize {
        let length = |(_, start, range): (_, &Vec<u8>, &RemovedRange)| {
            ENTRY_LENGTH + start.len() + range.end.as_ref().map_or(0, Vec::len)
        };
        self.all().map(length).sum()
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.removals.to_le_bytes());
        out.extend_from_slice(&(self.all().count() as u32).to_le_bytes());
        for (keyspace, start, RemovedRange { end, last, number }) in self.all() {
            // An empty end key can stand for "unbounded", because a non-empty range never ends at
            // the empty key.
            let end = end.as_deref().unwrap_or_default();
            for field in [keyspace.0.into(), start.len() as u32, end.len() as u32] {
                out.extend_from_slice(&field.to_le_bytes());
            }
            out.extend_from_slice(&last.0.to_le_bytes());
            out.extend_from_slice(&number.to_le_bytes());
            out.extend_from_slice(start);
            out.extend_from_slice(end);
        }
    }

    /// Decodes a list of removed ranges that occupies all of `bytes`.
    ///
    /// # Errors
    /// Returns a description of the problem if the encoding is malformed.
    pub fn decode(bytes: &[u8]) -> Result<RemovedRangesByKeyspace, &'static str> {
        const SHORT: &str = "the list of removed ranges has a wrong length";
        let (header, mut rest) = bytes.split_at_checked(12).ok_or(SHORT)?;
        let mut all = RemovedRangesByKeyspace { removals: u64_at(header, 0), ..Default::default() };
        for _ in 0..u32_at(header, 8) {
            let (fixed, after) = rest.split_at_checked(ENTRY_LENGTH).ok_or(SHORT)?;
            let (start, after) = after.split_at_checked(u32_at(fixed, 4) as usize).ok_or(SHORT)?;
            let (end, after) = after.split_at_checked(u32_at(fixed, 8) as usize).ok_or(SHORT)?;
            rest = after;
            let span =
                KeySpan { start: start.to_vec(), end: (!end.is_empty()).then(|| end.to_vec()) };
            let last = Sequence(u64_at(fixed, 12));
            let number = u64_at(fixed, 20);
            let keyspace = u16::try_from(u32_at(fixed, 0)).map(KeyspaceNumber);
            let Ok(keyspace) = keyspace else { return Err("a removed range has no keyspace") };
            if span.is_empty() || number > all.removals {
                return Err("a removed range is not valid");
            }
            let ranges = all.by_keyspace.entry(keyspace).or_default();
            ranges.0.insert(span.start, RemovedRange { end: span.end, last, number });
        }
        if rest.is_empty() { Ok(all) } else { Err(SHORT) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ONE: KeyspaceNumber = KeyspaceNumber(1);

    fn span(start: &str, end: &str) -> KeySpan {
        let end = (!end.is_empty()).then(|| end.as_bytes().to_vec());
        KeySpan { start: start.as_bytes().to_vec(), end }
    }

    #[test]
    fn bounds_become_a_start_and_an_end() {
        let of = |start, end| KeySpan::new((start, end));
        assert_eq!(of(Bound::Unbounded, Bound::Unbounded), span("", ""));
        assert_eq!(of(Bound::Included(b"a"), Bound::Excluded(b"b")), span("a", "b"));
        assert_eq!(of(Bound::Excluded(b"a"), Bound::Included(b"b")), span("a\0", "b\0"));
        assert!(of(Bound::Included(b"b"), Bound::Excluded(b"b")).is_empty());
        assert!(!of(Bound::Included(b"b"), Bound::Included(b"b")).is_empty());
    }

    #[test]
    fn a_list_does_not_grow_with_neighbors() {
        let mut all = RemovedRangesByKeyspace::default();
        for day in 10..30 {
            let next = span(&format!("{day}/"), &format!("{day}0"));
            let next = all
                .ranges_for_keyspace(ONE)
                .merge_with_neighbors(next, |_| Ok::<_, ()>(false))
                .unwrap();
            all.add(ONE, &next, Sequence(day));
        }
        assert_eq!(
            all.ranges_for_keyspace(ONE).ranges_removed_after(0).collect::<Vec<_>>(),
            [span("10/", "290")]
        );
        // A live key between two ranges prevents them from being merged.
        let next = all
            .ranges_for_keyspace(ONE)
            .merge_with_neighbors(span("31/", "310"), |gap| Ok::<_, ()>(gap.contains(b"30")));
        assert_eq!(next, Ok(span("31/", "310")));
        let next = all
            .ranges_for_keyspace(ONE)
            .merge_with_neighbors(span("00/", "000"), |gap| Ok::<_, ()>(gap.contains(b"30")));
        assert_eq!(next, Ok(span("00/", "290")));
        // A removed range also cannot be merged if a key has been written into it since it was
        // removed.
        let next = all
            .ranges_for_keyspace(ONE)
            .merge_with_neighbors(span("31/", "310"), |added| Ok::<_, ()>(added.contains(b"12/")));
        assert_eq!(next, Ok(span("31/", "310")));
    }

    #[test]
    fn a_range_is_forgotten_with_its_records() {
        let mut all = RemovedRangesByKeyspace::default();
        all.add(ONE, &span("a", "b"), Sequence(5));
        all.add(ONE, &span("c", "d"), Sequence(9));
        all.retain(|last| last >= Sequence(7));
        assert_eq!(
            all.ranges_for_keyspace(ONE).ranges_removed_after(0).collect::<Vec<_>>(),
            [span("c", "d")]
        );
        all.clear(ONE);
        assert_eq!((all.encoded_length(), all.removal_count()), (0, 2));
    }

    proptest! {
        /// Compares the implementation with a naive list of every range ever removed.
        #[test]
        fn the_newest_range_of_a_key_counts(
            ranges in prop::collection::vec(("[a-d]{0,2}", "[a-d]{0,2}", 0..3u64), 0..12),
        ) {
            let mut all = RemovedRangesByKeyspace::default();
            let mut last = 0;
            let mut added = Vec::new();
            for (start, end, step) in ranges {
                let span = span(&start, &end);
                if !span.is_empty() {
                    last += step;
                    all.add(ONE, &span, Sequence(last));
                    added.push((span, last));
                }
            }
            let mut bytes = Vec::new();
            all.encode(&mut bytes);
            prop_assert_eq!(bytes.len(), 12 + all.encoded_length());
            let decoded = RemovedRangesByKeyspace::decode(&bytes);
            prop_assert_eq!(decoded.as_ref(), Ok(&all));
            for length in 0..bytes.len() {
                prop_assert!(RemovedRangesByKeyspace::decode(&bytes[..length]).is_err());
            }
            let ranges = all.ranges_for_keyspace(ONE);
            for key in ["a", "aa", "ab", "add", "b", "ba", "c", "cd", "d", "dd", "ddd", "e"] {
                let key = key.as_bytes();
                let containing = added.iter().filter(|(span, _)| span.contains(key));
                let newest = containing.map(|(_, last)| *last).max();
                for sequence in 0..=last + 1 {
                    let expected = newest.is_some_and(|newest| sequence <= newest);
                    prop_assert_eq!(ranges.covers_record(key, Sequence(sequence)), expected);
                }
            }
        }

        #[test]
        fn arbitrary_input_does_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = RemovedRangesByKeyspace::decode(&bytes);
        }
    }
}
