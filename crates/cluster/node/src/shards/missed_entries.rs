//! Decides how long to retain log entries that another member has missed. They are kept while
//! replaying them is cheaper than sending a snapshot, and while the node has the resources.
//!
//! | condition | what it protects |
//! |---|---|
//! | the entries are smaller than a snapshot of their shard | network bandwidth |
//! | the log written since those entries is smaller than snapshots of all local shards | disk space and startup time |
//! | that part of the log is also smaller than half the free space, and the disk is not full | the ability to write |
//! | the in-memory index of all entries fits in a fraction of the memory budget | the caches |

use std::collections::{BTreeMap, BTreeSet};

use aryavarth::{DiskFullness, KvStore, Stats};
use aryavarth_replication::EntryIndex;
use aryavarth_topology::ShardId;

/// Number of log bytes that a node considers cheap to retain, no matter how little data it stores.
pub(super) const MIN_NODE_RETENTION_BYTES: u64 = 64 << 20;
/// However small a shard is, retaining this many bytes of the log entries that its members have
/// missed is considered cheap.
const MIN_SHARD_RETENTION_BYTES: u64 = 4 << 20;
/// The assumed compression ratio of stored data. It is used to estimate the size of a snapshot,
/// because snapshots and log entries hold the data uncompressed.
const COMPRESSION: u64 = 3;
/// The in-memory index of Raft entries may use a quarter of the memory budget, and this is the
/// denominator of that fraction. The resulting limit in bytes is clamped between `LEAST_MEMORY` and
/// `MOST_MEMORY`.
const MEMORY_PART: u64 = 4;
const LEAST_MEMORY: u64 = 16 << 20;
const MOST_MEMORY: u64 = 1 << 30;

/// The current limits on the log entries that this node can retain for lagging members.
pub(super) struct RetentionBudget {
    fullness: DiskFullness,
    /// For each shard, the newest entry that is too far back in the node's log to be retained.
    too_old: BTreeMap<ShardId, EntryIndex>,
    /// The shards whose entries take too much memory.
    too_many: BTreeSet<ShardId>,
    mean_snapshot: u64,
}

/// The entries of a shard that some member may lack.
pub(super) struct MissedEntries {
    pub shard: ShardId,
    pub first: EntryIndex,
    pub bytes: u64,
    /// The most recently sampled size of the shard in bytes, which only its leader knows.
    pub shard_bytes: Option<u64>,
}

impl RetentionBudget {
    pub fn for_store(store: &KvStore, stats: &Stats) -> RetentionBudget {
        let snapshots = snapshot_bytes(stats);
        let memory = store.entry_memory_by_shard();
        // Use at most half of the free space, because writes continue while compaction reclaims the
        // retained entries.
        let spare = store.disk_space_stats().map_or(u64::MAX, |space| space.free / 2);
        // Exclude the meta group from the shard count, because it holds almost no data.
        let shards = memory.len().saturating_sub(1).max(1) as u64;
        RetentionBudget {
            fullness: store.disk_fullness(),
            too_old: store
                .purge_points_for_retention(snapshots.max(MIN_NODE_RETENTION_BYTES).min(spare)),
            too_many: over_budget(&memory, stats.memory_budget),
            mean_snapshot: snapshots / shards,
        }
    }

    /// Returns the index of the first missed entry to retain, or `None` if retaining them is too
    /// expensive.
    pub fn first_retained_index(&self, missed: &MissedEntries) -> Option<EntryIndex> {
        // Assume at least the mean snapshot size, because the shard may have grown since it was
        // sampled.
        let snapshot =
            missed.shard_bytes.map(|it| it.max(self.mean_snapshot).max(MIN_SHARD_RETENTION_BYTES));
        let is_affordable = self.fullness < DiskFullness::Tight
            && !self.too_many.contains(&missed.shard)
            && snapshot.is_none_or(|snapshot| missed.bytes <= snapshot);
        let oldest = self.too_old.get(&missed.shard).map_or(EntryIndex(0), |last| last.next());
        is_affordable.then_some(missed.first.max(oldest))
    }
}

/// Estimates the combined size, in bytes, of snapshots of all local shards.
fn snapshot_bytes(stats: &Stats) -> u64 {
    stats.live_bytes + stats.compressed_bytes.min(stats.live_bytes) * (COMPRESSION - 1)
}

/// If the log entries of all shards together exceed their memory limit, returns the shards that use
/// more than an equal share of that limit. Otherwise returns an empty set.
fn over_budget(memory: &BTreeMap<ShardId, u64>, budget: u64) -> BTreeSet<ShardId> {
    let allowed = (budget / MEMORY_PART).clamp(LEAST_MEMORY, MOST_MEMORY);
    let is_exceeded = memory.values().sum::<u64>() > allowed;
    let large = memory.iter().filter(|(_, it)| is_exceeded && **it > allowed / memory.len() as u64);
    large.map(|(shard, _)| *shard).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId(1);
    const MB: u64 = 1 << 20;

    fn ample() -> RetentionBudget {
        let (too_old, too_many) = Default::default();
        RetentionBudget { fullness: DiskFullness::Ample, too_old, too_many, mean_snapshot: 10 * MB }
    }

    fn first_kept(allowance: &RetentionBudget, bytes: u64, shard_bytes: u64) -> Option<u64> {
        let first = EntryIndex(7);
        let shard_bytes = Some(shard_bytes);
        allowance
            .first_retained_index(&MissedEntries { shard: SHARD, first, bytes, shard_bytes })
            .map(|it| it.0)
    }

    #[test]
    fn entries_are_kept_while_a_snapshot_is_larger() {
        assert_eq!(first_kept(&ample(), 90 * MB, 100 * MB), Some(7));
        assert_eq!(first_kept(&ample(), 110 * MB, 100 * MB), None);
        assert_eq!(first_kept(&ample(), 9 * MB, 0), Some(7), "the sample is outdated");
    }

    #[test]
    fn disk_space_and_memory_limit_the_retained_entries() {
        let kept = |allowance| first_kept(&allowance, MB, 100 * MB);
        assert_eq!(kept(RetentionBudget { fullness: DiskFullness::Nearly, ..ample() }), Some(7));
        assert_eq!(kept(RetentionBudget { fullness: DiskFullness::Tight, ..ample() }), None);
        assert_eq!(
            kept(RetentionBudget { too_old: [(SHARD, EntryIndex(20))].into(), ..ample() }),
            Some(21)
        );
        let memory = [(SHARD, 30 * MB), (ShardId(2), MB)].into();
        let within =
            |budget| kept(RetentionBudget { too_many: over_budget(&memory, budget), ..ample() });
        assert_eq!([100 * MB, 200 * MB].map(within), [None, Some(7)]);
    }
}
