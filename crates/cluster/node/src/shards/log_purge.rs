//! Decides how much of each Raft log to retain, and purges the rest.
//!
//! Retained entries let a lagging member catch up without a snapshot. Each log therefore keeps the
//! entries that other members have missed, plus a short tail of recent ones.
//!
//! ```text
//!       purged    purge target                               applied    last
//!  … ──────┤ purgeable ├─ missed by a member ─┼─ recent tail ─┤─────────┤
//!                      └────── at most `raft-log-keep` ───────┘
//! ```
//!
//! `missed_entries.rs` limits the missed entries. Regardless of those limits, a leader retains up
//! to ten times the tail for a follower that is responding.
//!
//! A segment cannot be compacted while it contains unpurged entries, so the tail is shortened when
//! space matters:
//! - It shrinks to a tenth if there is a large compaction backlog.
//! - It shrinks to a few entries if the disk is nearly full.
//! - It holds only entries that another member lacks if the disk is full and compaction could free
//!   space.
//! - It never includes old entries, where age is the number of bytes written since. Otherwise large
//!   values would fill the disk long before the entry limit is reached, and a few entries of an
//!   idle shard would pin weeks of other shards' writes.
//!
//! A member that receives a snapshot needs every entry after it, however many accumulate. Otherwise
//! it would need one snapshot after another for as long as writes continue.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use aryavarth::{DiskFullness, Stats};
use aryavarth_base::blocking::run_blocking_in_place;
use aryavarth_replication::{EntryIndex, Group, GroupStatus, MemberStatus, Node, Role, Timeout};
use aryavarth_topology::{META_GROUP, NodeId, ShardId, Usages};
use parking_lot::Mutex;

use super::entry_ages::EntryAgeTracker;
use super::missed_entries::{MIN_NODE_RETENTION_BYTES, MissedEntries, RetentionBudget};
use crate::context::NodeContext;
use crate::idle_watch::IdleScanTracker;
use crate::lifetime::ShutdownState;
use crate::tasks::{join_tasks, spawn};

/// Interval at which the Raft logs are purged.
const INTERVAL: Duration = Duration::from_secs(3);
/// Purge interval when the disk is nearly full. It is short because writes may be waiting for
/// compaction, which in turn waits for the purge.
const SHORT_INTERVAL: Duration = Duration::from_millis(100);
/// On a full disk, recent Raft entries are no longer kept for lagging followers once more than 1/64
/// of the log's bytes are stale. This is the denominator of that fraction.
const STALE_BYTES_DIVISOR: u64 = 64;
/// How long a follower may be unresponsive before the leader stops retaining an extended log tail
/// for it.
const FOLLOWER_TIMEOUT: Timeout = Timeout::from_secs(5);
/// After a member has received a snapshot, log entries are retained so that it can catch up. They
/// are released once this many checks have found that it is making no progress.
const MAX_CHECKS_WITHOUT_PROGRESS: u32 = 10;
/// Maximum number of entries retained in the meta group's log.
const META_KEEP: u64 = 100;
/// Factor by which the retained log tail may grow for a follower that is lagging but responsive.
const SLOW_FOLLOWER_FACTOR: u64 = 10;
/// Minimum number of entries that makes a purge worthwhile.
const MIN_PURGE_ENTRIES: u64 = 64;
/// Number of recent entries that are retained even if all members already have them.
const TAIL: u64 = 1_000;
/// Maximum age of a retained Raft entry, where age is the number of bytes that all shards have
/// logged since the entry. If the node has less live data than this, the size of the live data is
/// the limit instead.
const MAX_RETAINED_BYTES: u64 = 1 << 30;
/// The denominator of the fraction of the log, by bytes, in which Raft entries may be retained. A
/// large log may keep the entries in its newest eighth, even if that exceeds `MAX_RETAINED_BYTES`.
const RETAINED_LOG_DIVISOR: u64 = 8;

/// Members that received a snapshot and still lack entries after it.
#[derive(Debug, Default)]
struct SnapshotReceivers(BTreeMap<(ShardId, NodeId), SnapshotReceiver>);

#[derive(Clone, Copy, Debug)]
struct SnapshotReceiver {
    /// The index of the first log entry that the member still needs.
    has: u64,
    /// The member's smallest lag so far, in entries. If this stops decreasing, the member will
    /// never catch up.
    lacked: u64,
    looks_in_vain: u32,
}

impl SnapshotReceivers {
    /// Updates the progress of a group's snapshot receivers. Returns the index of the first entry
    /// that any of them needs, or `u64::MAX` if there are none.
    fn follow(&mut self, status: &GroupStatus, applied: u64, keep: u64) -> u64 {
        if status.leadership.role != Role::Leader {
            self.0.retain(|(shard, _), _| *shard != status.shard);
            return u64::MAX;
        }
        let is_member = |node| status.members.iter().any(|member| member.node == node);
        self.0.retain(|(shard, node), _| *shard != status.shard || is_member(*node));
        let mut least = u64::MAX;
        for member in &status.members {
            let key = (status.shard, member.node);
            if let Some(sending) = &member.snapshot {
                let has = sending.base.0 + 1;
                self.0.insert(key, SnapshotReceiver { has, lacked: u64::MAX, looks_in_vain: 0 });
            }
            let Some(newcomer) = self.0.get_mut(&key) else { continue };
            newcomer.has = newcomer.has.max(next(member.matched.map(|index| index.0)));
            let lacks = applied.saturating_sub(newcomer.has);
            if lacks < newcomer.lacked {
                (newcomer.lacked, newcomer.looks_in_vain) = (lacks, 0);
            }
            if newcomer.has + keep.min(MIN_PURGE_ENTRIES) >= applied
                || newcomer.looks_in_vain >= MAX_CHECKS_WITHOUT_PROGRESS
            {
                self.0.remove(&key);
                continue;
            }
            newcomer.looks_in_vain += 1;
            least = least.min(newcomer.has);
        }
        least
    }
}

/// The task that purges the Raft logs.
pub(crate) struct LogPurger {
    lifetime: Arc<ShutdownState>,
    context: NodeContext,
    node: Arc<Node>,
    usages: Arc<Mutex<Usages>>,
    receivers: SnapshotReceivers,
    ages: EntryAgeTracker,
}

impl LogPurger {
    pub(crate) fn new(
        lifetime: &Arc<ShutdownState>,
        context: &NodeContext,
        node: &Arc<Node>,
        usages: &Arc<Mutex<Usages>>,
    ) -> LogPurger {
        LogPurger {
            lifetime: Arc::clone(lifetime),
            context: context.clone(),
            node: Arc::clone(node),
            usages: Arc::clone(usages),
            receivers: SnapshotReceivers::default(),
            ages: EntryAgeTracker::default(),
        }
    }

    pub(crate) async fn run(mut self) {
        let mut idle = IdleScanTracker::default();
        while !self.lifetime.is_stopping() {
            self.rest().await;
            let limits = (self.context.host.policy().log_keep, self.context.store.disk_fullness());
            if !self.lifetime.is_stopping() && idle.is_due(&self.node, limits) {
                self.purge_once().await;
            }
        }
    }

    /// Waits until the next purge is due. A small volume can fill up within one [`INTERVAL`], so
    /// the wait ends early when space becomes short.
    async fn rest(&self) {
        for _ in 0..INTERVAL.as_millis() / SHORT_INTERVAL.as_millis() {
            self.lifetime.sleep_unless_stopping(SHORT_INTERVAL).await;
            if self.context.store.disk_fullness() != DiskFullness::Ample {
                return;
            }
        }
    }

    /// Purges the log of every Raft group that has enough removable entries.
    pub(crate) async fn purge_once(&mut self) {
        let most = self.context.host.policy().log_keep;
        let keep = most.min(TAIL);
        // Reading the statistics can block while a large entry is being appended.
        let stats = run_blocking_in_place(|| self.context.store.stats());
        let allowance = RetentionBudget::for_store(&self.context.store, &stats);
        let crowded = stats.compaction_debt.saturating_mul(4) > stats.log_bytes;
        let old = kept_bytes(&stats);
        self.ages.advance(stats.bytes_appended, old, || {
            let groups = self.node.groups().into_iter();
            groups.filter_map(|it| Some((it.shard(), it.status().applied?.index))).collect()
        });
        // Once any entry exceeds the age limit, also purge the entries that are close to it. This
        // avoids purging just a few entries on every run.
        let nearly_old = self.context.store.purge_points_for_retention(old / 4 * 3);
        let old = self.context.store.purge_points_for_retention(old);
        let fullness = self.context.store.disk_fullness();
        let has_stale = stats.stale_bytes.saturating_mul(STALE_BYTES_DIVISOR) > stats.log_bytes;
        // Retain fewer log entries when disk space is scarce, because compaction cannot free a
        // segment that contains retained entries.
        let keep = match fullness {
            DiskFullness::Ample if crowded => keep / 10,
            DiskFullness::Ample => keep,
            DiskFullness::Tight | DiskFullness::Full | DiskFullness::Exhausted if has_stale => 0,
            DiskFullness::Nearly
            | DiskFullness::Tight
            | DiskFullness::Full
            | DiskFullness::Exhausted => keep.min(MIN_PURGE_ENTRIES),
            DiskFullness::Backlogged => 0,
        };
        let mut purges = Vec::new();
        for group in self.node.groups() {
            let most = if group.shard() == META_GROUP { most.min(META_KEEP) } else { most };
            let old = old.get(&group.shard()).and(nearly_old.get(&group.shard()).copied());
            let old = old.max(self.ages.last_aged_out_index(group.shard()));
            let status = group.status();
            let Some(goal) = goal(
                &status,
                (keep.min(most), old),
                self.context.options.timing.scale(FOLLOWER_TIMEOUT),
                &mut self.receivers,
            ) else {
                continue;
            };
            let first_kept =
                self.missed(&group).and_then(|missed| allowance.first_retained_index(&missed));
            let Some(goal) = limit_purge_target(first_kept, goal, &status, most) else { continue };
            // Even on a full disk, keep a few entries that other members lack. Otherwise a slightly
            // lagging member would need a snapshot after a failover. However, purge those entries
            // too if writes are waiting for compaction, because the lagging member may be down and
            // never catch up.
            let is_full = (DiskFullness::Tight..DiskFullness::Backlogged).contains(&fullness);
            let lacked = (keep == 0 && is_full).then(|| group.first_needed_index());
            let Some(goal) = limit_purge_target(lacked, goal, &status, most.min(MIN_PURGE_ENTRIES))
            else {
                continue;
            };
            purges.push(spawn(async move {
                if let Err(error) = group.purge(EntryIndex(goal)).await {
                    tracing::debug!(shard = %group.shard(), %error, "the log was not purged");
                }
            }));
        }
        join_tasks(purges).await;
        if fullness == DiskFullness::Backlogged {
            self.context.store.wake_compaction();
        }
    }

    /// Describes the log entries that other members of `group` may lack. Returns `None` if the
    /// local replica was removed.
    fn missed(&self, group: &Group) -> Option<MissedEntries> {
        let shard = group.shard();
        let first = group.first_needed_index();
        let bytes = self.context.store.existing_replica(shard)?.total_bytes_from(first).ok()?;
        let size = self.usages.lock().get(&shard).and_then(|usage| usage.bytes);
        Some(MissedEntries { shard, first, bytes, shard_bytes: size.map(|it| it.total + it.error) })
    }
}

/// Lowers a purge target so that entries that other members need stay in the log. `goal` is the
/// last index that would otherwise be purged, `first_kept` is the first needed index, and `most`
/// limits the number of applied entries to retain. Returns `None` if nothing is left to purge.
fn limit_purge_target(
    first_kept: Option<EntryIndex>,
    goal: u64,
    status: &GroupStatus,
    most: u64,
) -> Option<u64> {
    let Some(EntryIndex(first_kept)) = first_kept else { return Some(goal) };
    let oldest = next(status.applied.map(|id| id.index.0)).saturating_sub(most);
    let until = first_kept.max(oldest).min(goal + 1);
    (until > next(status.purged.map(|id| id.index.0))).then(|| until - 1)
}

/// Returns how many bytes may be logged after a Raft entry before the entry is considered too old
/// to retain.
fn kept_bytes(stats: &Stats) -> u64 {
    stats.live_bytes.clamp(
        MIN_NODE_RETENTION_BYTES,
        MAX_RETAINED_BYTES.max(stats.log_bytes / RETAINED_LOG_DIVISOR),
    )
}

/// Returns the number of entries up to and including `index`.
fn next(index: Option<u64>) -> u64 {
    index.map_or(0, |index| index + 1)
}

/// Returns the index up to which the log should be purged, or `None` if a purge is not worthwhile.
/// `keep` is the number of recent entries that are normally retained. `old` is the index up to
/// which entries are too old to be retained for that reason.
fn goal(
    status: &GroupStatus,
    (keep, old): (u64, Option<EntryIndex>),
    gap: Duration,
    newcomers: &mut SnapshotReceivers,
) -> Option<u64> {
    let applied = next(status.applied.map(|id| id.index.0));
    let purged = next(status.purged.map(|id| id.index.0));
    let mut until = applied.saturating_sub(keep);
    if status.leadership.role == Role::Leader {
        let others = status.members.iter().filter(|member: &&MemberStatus| {
            Some(member.node) != status.leadership.leader.as_ref().map(|leader| leader.node)
                && member.silent_for.is_some_and(|silent| silent < gap)
                && member.matched.is_some()
        });
        let slowest = others.map(|member| next(member.matched.map(|index| index.0))).min();
        let floor = applied
            .saturating_sub(keep.max(MIN_PURGE_ENTRIES).saturating_mul(SLOW_FOLLOWER_FACTOR));
        until = until.min(slowest.unwrap_or(until).max(floor));
    }
    let unneeded = newcomers.follow(status, applied, keep);
    let old = next(old.map(|index| index.0)).min(applied).min(unneeded);
    until = until.min(unneeded).max(old);
    // Purging even a single entry can be worthwhile, for example in the meta group, because one
    // retained entry keeps its whole segment from being compacted.
    let worth = if old > purged || keep == 0 { 1 } else { MIN_PURGE_ENTRIES.max(keep / 16) };
    (until >= purged + worth).then(|| until - 1)
}

#[cfg(test)]
mod tests {
    use aryavarth_replication::{EntryId, Leadership, MemberRole, SnapshotProgress, Term};

    use super::*;

    const GAP: Duration = Duration::from_secs(2);

    /// Builds the status of a group that has applied 10,000 entries. Each follower is given as its
    /// last matched index and the seconds since it responded.
    fn status(role: Role, followers: &[(u64, u64)]) -> GroupStatus {
        let leader = aryavarth_replication::LeaderHint { node: NodeId(1), address: None };
        let members = followers.iter().zip(2..).map(|((matched, silent), node)| MemberStatus {
            node: NodeId(node),
            address: String::new(),
            role: MemberRole::Voter,
            matched: Some(EntryIndex(*matched)),
            silent_for: Some(Duration::from_secs(*silent)),
            behind: None,
            is_deferring: false,
            snapshot: None,
        });
        GroupStatus {
            shard: ShardId(1),
            leadership: Leadership { term: Term(1), role, leader: Some(leader), ready: true },
            last: Some(EntryIndex(9_999)),
            committed: Some(EntryId::new(1, 9_999)),
            applied: Some(EntryId::new(1, 9_999)),
            purged: Some(EntryId::new(1, 999)),
            config: None,
            changing: false,
            members: members.collect(),
        }
    }

    fn goal(status: &GroupStatus, keep: u64, gap: Duration) -> Option<u64> {
        super::goal(status, (keep, None), gap, &mut SnapshotReceivers::default())
    }

    #[test]
    fn entries_after_a_snapshot_are_kept_until_it_is_installed() {
        let mut newcomers = SnapshotReceivers::default();
        let mut goal = |status: &GroupStatus| super::goal(status, (100, None), GAP, &mut newcomers);
        let mut status = status(Role::Leader, &[(9_999, 0), (0, 9)]);
        (status.members[1].matched, status.members[1].silent_for) = (None, None);
        assert_eq!(goal(&status), Some(9_899));
        let sending = SnapshotProgress { base: EntryIndex(2_000), bytes: 5 };
        status.members[1].snapshot = Some(sending);
        assert_eq!(goal(&status), Some(2_000));
        // The member has received the snapshot and is now catching up from the log.
        status.members[1].snapshot = None;
        assert_eq!(goal(&status), Some(2_000));
        status.members[1].matched = Some(EntryIndex(5_000));
        assert_eq!(goal(&status), Some(5_000));
        status.members[1].matched = Some(EntryIndex(9_950));
        assert_eq!(goal(&status), Some(9_899));
        // Another member dies before it has caught up.
        (status.members[1].snapshot, status.members[1].matched) = (Some(sending), None);
        assert_eq!(goal(&status), Some(2_000));
        status.members[1].snapshot = None;
        let goals: Vec<_> = (0..MAX_CHECKS_WITHOUT_PROGRESS).map(|_| goal(&status)).collect();
        assert_eq!(goals[..9], [Some(2_000); 9]);
        assert_eq!(goals[9], Some(9_899));
    }

    /// Retaining entries indefinitely for a replica that never catches up would fill the leader's
    /// disk.
    #[test]
    fn entries_for_a_slow_new_replica_are_purged_in_the_end() {
        let mut newcomers = SnapshotReceivers::default();
        let mut status = status(Role::Leader, &[(9_999, 0), (0, 0)]);
        status.members[1].snapshot = Some(SnapshotProgress { base: EntryIndex(1_000), bytes: 5 });
        let mut goals = Vec::new();
        for looks in 0..12 {
            status.members[1].matched = Some(EntryIndex(2_000 + looks));
            status.applied = Some(EntryId::new(1, 10_000 + 2 * looks));
            goals.push(super::goal(&status, (100, None), GAP, &mut newcomers));
            status.members[1].snapshot = None;
        }
        assert_eq!(goals[5], Some(2_005));
        assert!(goals[11] > Some(9_000), "{goals:?}");
    }

    #[test]
    fn old_entries_are_purged_even_if_they_are_few() {
        let mut status = status(Role::Leader, &[(9_999, 0), (9_999, 0)]);
        let goal =
            |old| super::goal(&status, (10_000, old), GAP, &mut SnapshotReceivers::default());
        assert_eq!(goal(None), None);
        assert_eq!(goal(Some(EntryIndex(1_001))), Some(1_001));
        assert_eq!(goal(Some(EntryIndex(999))), None, "it is gone");
        assert_eq!(goal(Some(EntryIndex(20_000))), Some(9_999), "it was not applied");
        status.members[1].snapshot = Some(SnapshotProgress { base: EntryIndex(1_000), bytes: 5 });
        status.members[1].matched = None;
        let goal = super::goal(
            &status,
            (10_000, Some(EntryIndex(5_000))),
            GAP,
            &mut SnapshotReceivers::default(),
        );
        assert_eq!(goal, Some(1_000), "somebody will need the others");
    }

    #[test]
    fn a_log_is_not_much_larger_than_the_data() {
        let kept = |live_bytes, log_bytes| {
            kept_bytes(&Stats { live_bytes, log_bytes, ..Stats::default() }) >> 20
        };
        assert_eq!(kept(0, 1 << 30), 64, "all data was deleted");
        assert_eq!(kept(300 << 20, 1 << 30), 300);
        assert_eq!(kept(5 << 30, 6 << 30), 1 << 10);
        assert_eq!(kept(60 << 30, 80 << 30), 10 << 10);
    }

    #[test]
    fn a_log_keeps_its_configured_size() {
        let up_to_date = status(Role::Leader, &[(9_999, 0), (9_990, 0)]);
        assert_eq!(goal(&up_to_date, 1_000, GAP), Some(8_999));
        assert_eq!(goal(&up_to_date, 10_000, GAP), None);
        assert_eq!(goal(&up_to_date, 8_950, GAP), None, "too little to gain");
    }

    #[test]
    fn a_log_that_is_to_keep_nothing_purges_its_last_few_entries() {
        let mut status = status(Role::Leader, &[(9_999, 0), (9_999, 0)]);
        status.purged = Some(EntryId::new(1, 9_996));
        assert_eq!(goal(&status, 0, GAP), Some(9_999));
        status.purged = status.applied;
        assert_eq!(goal(&status, 0, GAP), None);
    }

    #[test]
    fn entries_for_a_reachable_follower_are_kept_up_to_a_limit() {
        assert_eq!(goal(&status(Role::Leader, &[(9_999, 0), (4_999, 0)]), 1_000, GAP), Some(4_999));
        assert_eq!(goal(&status(Role::Leader, &[(9_999, 0), (4_999, 9)]), 1_000, GAP), Some(8_999));
        assert_eq!(goal(&status(Role::Leader, &[(9_999, 0), (4_999, 0)]), 100, GAP), Some(8_999));
        assert_eq!(
            goal(&status(Role::Follower, &[(9_999, 0), (4_999, 0)]), 1_000, GAP),
            Some(8_999)
        );
    }
}
