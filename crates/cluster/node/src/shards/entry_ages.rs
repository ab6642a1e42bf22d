//! Measures the age of Raft entries by the number of bytes that the node has appended since.
//!
//! The existing segments do not reveal that age, because compaction removes all except those with
//! retained entries. Without this measure, every entry of an idle group would pin its segment, and
//! the oldest segment would prevent all later tombstones from being dropped.
//!
//! Each time another `kept` bytes have been appended, a mark records the applied index of every
//! group. Entries up to the second newest mark are old.
//!
//! ```text
//!  bytes appended   ── old ──┤ mark ├── at least `kept` ──┤ newest mark ├── less than `kept` ──▶
//! ```

use std::collections::BTreeMap;

use aryavarth_replication::EntryIndex;
use aryavarth_topology::ShardId;

/// The last applied entry of each group.
type Applied = BTreeMap<ShardId, EntryIndex>;

#[derive(Debug, Default)]
pub(super) struct EntryAgeTracker {
    old: Applied,
    marked: Applied,
    /// Total number of bytes that the store had appended when `marked` was recorded.
    marked_at: u64,
}

impl EntryAgeTracker {
    /// Records the current applied index of each group as a reference point for entry ages, if at
    /// least `kept` bytes were appended since the previous one.
    pub(super) fn advance(&mut self, appended: u64, kept: u64, applied: impl FnOnce() -> Applied) {
        if appended.saturating_sub(self.marked_at) >= kept {
            self.old = std::mem::replace(&mut self.marked, applied());
            self.marked_at = appended;
        }
    }

    pub(super) fn last_aged_out_index(&self, shard: ShardId) -> Option<EntryIndex> {
        self.old.get(&shard).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_old_after_one_to_two_times_the_kept_bytes() {
        let mut ages = EntryAgeTracker::default();
        let shard = ShardId(0);
        let old = [50, 100, 199, 200, 299, 300].map(|appended| {
            ages.advance(appended, 100, || [(shard, EntryIndex(appended))].into());
            ages.last_aged_out_index(shard).map(|index| index.0)
        });
        assert_eq!(old, [None, None, None, Some(100), Some(100), Some(200)]);
        assert_eq!(ages.last_aged_out_index(ShardId(1)), None);
    }
}
