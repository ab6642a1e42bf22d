//! Tracks how much of a range a transaction has read from each end, so that only those parts are
//! checked for conflicts.
//!
//! ```text
//!  ├── read ──┤ unread: concurrent writes do not conflict ├── read ──┤
//! ```

use std::ops::Range;

use crate::keyspaces::removed_ranges::KeySpan;
use crate::store::ordered::End;

#[derive(Debug)]
pub(super) struct TransactionScan {
    range: KeySpan,
    unread: KeySpan,
    /// Whether the scan's results depend on the whole range, including the part in `unread`.
    depends_on_all: bool,
}

impl TransactionScan {
    pub fn new(range: KeySpan) -> TransactionScan {
        TransactionScan { unread: range.clone(), range, depends_on_all: false }
    }

    /// Returns the part of the range that has not been read, or `None` if nothing remains.
    pub fn unread_range(&self) -> Option<&KeySpan> {
        Some(&self.unread).filter(|unread| !unread.is_empty())
    }

    /// Marks `keys` as read, along with all keys that the scan passed to reach them. The `end`
    /// argument says whether the scan is reading from the lower or the upper end of its range.
    pub fn mark_read(&mut self, end: End, keys: Range<Vec<u8>>) {
        match end {
            End::Start => self.unread.start = keys.end,
            End::End => self.unread.end = Some(keys.start),
        }
    }

    pub fn add_full_range_to_read_set(&mut self) {
        self.depends_on_all = true;
    }

    /// Returns the non-empty, disjoint ranges that must be unchanged at commit. Overlapping ranges
    /// are merged so that no key is checked repeatedly. For example, when a transaction pops
    /// several jobs from a queue, each scan covers the ranges of all earlier scans.
    pub fn merged_read_ranges(scans: &[TransactionScan]) -> Vec<KeySpan> {
        let mut parts = Vec::from_iter(scans.iter().flat_map(TransactionScan::read_parts));
        parts.sort_unstable_by(|one, other| one.start.cmp(&other.start));
        parts.dedup_by(|next, kept| {
            let overlaps = kept.end.as_ref().is_none_or(|end| next.start <= *end);
            if overlaps {
                kept.end = kept.end.take().zip(next.end.take()).map(|(one, other)| one.max(other));
            }
            overlaps
        });
        parts
    }

    fn read_parts(&self) -> impl Iterator<Item = KeySpan> {
        let KeySpan { start, end } = self.range.clone();
        let parts = match self.unread_range().filter(|_| !self.depends_on_all) {
            None => [Some(KeySpan { start, end }), None],
            Some(unread) => [
                Some(KeySpan { start, end: Some(unread.start.clone()) }),
                unread.end.clone().map(|start| KeySpan { start, end }),
            ],
        };
        parts.into_iter().flatten().filter(|part| !part.is_empty())
    }
}
