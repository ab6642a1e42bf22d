//! Measures the age of a Raft entry as the number of bytes that the node has appended after it.
//!
//! This age cannot be derived from the existing segments, because compaction removes those that
//! contain no retained entries. Without this measure, every entry of an idle group would pin its
//! segment, and the oldest segment would prevent all later tombstones from being dropped.
//!
//! Each time another `retention_bytes` bytes (`kept` in the drawing) have been appended, a mark
//! records the applied index of every group. Entries up to the second newest mark count as old.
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
    /// Total number of bytes that the store had appended when the groups' applied indexes were last
    /// recorded.
    marked_at: u64,
}

impl EntryAgeTracker {
    /// Records each group's current applied index as a reference point for determining the age of
    /// log entries. Does nothing until `retention_bytes` bytes have been appended since the
    /// previous reference point.
    pub(super) fn advance(
        &mut self,
        appended_bytes: u64,
        retention_bytes: u64,
        applied_indexes: impl FnOnce() -> Applied,
    ) {
        if appended_bytes.saturating_sub(self.marked_at) >= retention_bytes {
            self.old = std::mem::replace(&mut self.marked, applied_indexes());
            self.marked_at = appended_bytes;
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
