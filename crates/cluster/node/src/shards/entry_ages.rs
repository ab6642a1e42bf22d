//! Finds the entries after which the node has logged many bytes.
//!
//! The segments cannot show that, because compaction removes all but those with kept entries. Each entry
//! of an idle group would then keep its segment, and the oldest segment keeps all later tombstones.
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
pub(super) struct EntryAges {
    old: Applied,
    marked: Applied,
    /// Bytes that the store had appended at the newest mark.
    marked_at: u64,
}

impl EntryAges {
    /// Sets a mark if `kept` bytes were appended since the last one.
    pub(super) fn advance(&mut self, appended: u64, kept: u64, applied: impl FnOnce() -> Applied) {
        if appended.saturating_sub(self.marked_at) >= kept {
            self.old = std::mem::replace(&mut self.marked, applied());
            self.marked_at = appended;
        }
    }

    pub(super) fn last_old(&self, shard: ShardId) -> Option<EntryIndex> {
        self.old.get(&shard).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_old_after_one_to_two_times_the_kept_bytes() {
        let mut ages = EntryAges::default();
        let shard = ShardId(0);
        let old = [50, 100, 199, 200, 299, 300].map(|appended| {
            ages.advance(appended, 100, || [(shard, EntryIndex(appended))].into());
            ages.last_old(shard).map(|index| index.0)
        });
        assert_eq!(old, [None, None, None, Some(100), Some(100), Some(200)]);
        assert_eq!(ages.last_old(ShardId(1)), None);
    }
}
