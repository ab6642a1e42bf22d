//! Tracks whether this node may serve each shard. Workers check this for every command.
//!
//! ```text
//!  this node has no running replica                     ─▶ Absent
//!  this node is the leader, is ready and holds a lease  ─▶ Leads(lease)
//!  another node is known to be the leader               ─▶ Elsewhere(leader)
//!  otherwise                                            ─▶ Unsure
//! ```
//!
//! A shard is *closed* before a leadership transfer, which holds back new writes so that those in
//! flight can finish. It is *barred* during a split, which stops all replies and proposals.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_replication::{Group, Lease, RecordsLock, Role, Signal};
use aryavarth_topology::{META_GROUP, NodeId, ShardCount, ShardId, ShardMap, Slot, SlotOwners};
use parking_lot::RwLock;

use crate::messages::ReplicaDivergence;

/// Whether this node may serve a shard, and if not, which node can.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServingStatus {
    /// This node is the leader, and no other node can be while the lease is valid.
    Leads(Lease),
    /// Either no leader is known, or this node is the leader but must not serve requests at this
    /// time.
    Unsure,
    Elsewhere(NodeId),
    /// This node has no running replica of the shard.
    Absent,
}

#[derive(Debug, Default)]
pub struct LocalShard {
    group: RwLock<Option<Group>>,
    /// Number of leadership transfers and splits that are currently holding back new writes.
    closed: AtomicU64,
    barred: AtomicBool,
    odd: AtomicBool,
    fresh: RwLock<Option<Fresh>>,
    /// The term in which this node, as the shard's new leader, became ready to serve it. See
    /// `leadership/time_marks.rs`.
    ready: AtomicU64,
    /// Signals routing changes. All shards share the same signal.
    route_changes: Arc<Signal>,
}

/// Records that this replica contains every write that the leader had acknowledged at `as_of`. This
/// guarantee no longer holds once the replica receives a snapshot.
#[derive(Clone, Copy, Debug)]
struct Fresh {
    /// The time as of which the replica is up to date, on the monotonic clock.
    as_of: Duration,
    /// The value that [`Group::snapshot_count`] returned at the time `as_of`.
    snapshots: u64,
}

impl LocalShard {
    /// Returns the shard's Raft group, if this node has a replica.
    pub fn group(&self) -> Option<Group> {
        self.group.read().clone()
    }

    /// Sets or removes the shard's Raft group. This resets the freshness record, because a new
    /// group may lack data that the old one had.
    pub fn set_group(&self, group: Option<Group>) {
        *self.fresh.write() = None;
        if let Some(group) = &group {
            group.set_lease_signal(Arc::clone(&self.route_changes));
        }
        *self.group.write() = group;
        self.route_changes.notify_change();
    }

    pub fn serving_status(&self) -> ServingStatus {
        let group = self.group.read();
        let Some(group) = group.as_ref() else { return ServingStatus::Absent };
        if let Some(lease) = self.lease_of(group) {
            return ServingStatus::Leads(lease);
        }
        let leadership = group.watch_leadership();
        let leadership = leadership.borrow();
        if leadership.role == Role::Stopped {
            // A stopped replica's knowledge of the leader is stale, so treat the replica as absent.
            return ServingStatus::Absent;
        }
        match &leadership.leader {
            Some(leader) if leadership.role != Role::Leader && leader.node != group.node() => {
                ServingStatus::Elsewhere(leader.node)
            }
            _ => ServingStatus::Unsure,
        }
    }

    /// Returns whether this node's leadership in `term` has definitely ended.
    pub fn has_lost_leadership(&self, term: aryavarth::Term) -> bool {
        match self.serving_status() {
            ServingStatus::Leads(lease) => lease.term != term,
            ServingStatus::Unsure => false,
            ServingStatus::Elsewhere(_) | ServingStatus::Absent => true,
        }
    }

    /// Returns the leader lease if this node leads the shard and may serve it.
    #[inline]
    pub fn lease(&self) -> Option<Lease> {
        let group = self.group.read();
        self.lease_of(group.as_ref()?)
    }

    #[inline]
    fn lease_of(&self, group: &Group) -> Option<Lease> {
        if self.is_suspended() || self.is_divergent() {
            return None;
        }
        group.lease().filter(|lease| lease.term.0 == self.ready.load(Ordering::Acquire))
    }

    /// Returns whether this node is the last known leader of the shard but cannot serve it at this
    /// time.
    pub fn is_leader_but_not_serving(&self) -> bool {
        let group = self.group.read();
        group
            .as_ref()
            .is_some_and(|group| self.lease_of(group).is_none() && group.is_last_known_leader())
    }

    /// Records that this node may serve the shard as its leader in `term`.
    pub fn mark_ready(&self, term: u64) {
        if self.ready.swap(term, Ordering::Release) != term {
            self.route_changes.notify_change();
        }
    }

    /// Returns whether this node has finished preparing to serve the shard as leader in the current
    /// term, even if it does not currently hold a lease.
    pub fn is_ready(&self) -> bool {
        let ready = self.ready.load(Ordering::Acquire);
        let in_term = |group: Group| group.watch_leadership().borrow().term.0 == ready;
        ready > 0 && self.group().is_some_and(in_term)
    }

    /// Stops this node from serving the shard until the node completes another leadership takeover.
    pub fn stop_serving(&self) {
        self.ready.store(0, Ordering::Release);
    }

    /// Returns the current term if this node is the leader but has not completed the takeover.
    pub fn pending_takeover_term(&self) -> Option<u64> {
        let term = self.group()?.lease()?.term.0;
        (term != self.ready.load(Ordering::Acquire)).then_some(term)
    }

    /// Records that this replica contains every write that the leader had acknowledged at `as_of`.
    /// `snapshot_count` is the replica's current snapshot count. This information remains valid
    /// until that count changes.
    pub fn record_caught_up(&self, as_of: Duration, snapshot_count: u64) {
        let mut fresh = self.fresh.write();
        if fresh.is_none_or(|fresh| (fresh.snapshots, fresh.as_of) < (snapshot_count, as_of)) {
            *fresh = Some(Fresh { as_of, snapshots: snapshot_count });
        }
    }

    /// Returns an upper bound for the staleness of this replica's data, if known.
    pub fn staleness(&self) -> Option<Duration> {
        let fresh = (*self.fresh.read()).filter(|_| !self.is_divergent())?;
        let group = self.group.read();
        let snapshots = group.as_ref().map_or(Some(0), Group::snapshot_count);
        (Some(fresh.snapshots) == snapshots)
            .then(|| clock::monotonic_now().saturating_sub(fresh.as_of))
    }

    /// Returns whether this replica was found to differ from the majority, in which case it must
    /// not serve clients.
    #[inline]
    pub(crate) fn is_divergent(&self) -> bool {
        self.odd.load(Ordering::Acquire)
    }

    pub(crate) fn set_divergence(&self, divergence: Option<ReplicaDivergence>) {
        let is_odd = divergence == Some(ReplicaDivergence::Odd);
        if self.odd.swap(is_odd, Ordering::Release) != is_odd {
            self.route_changes.notify_change();
        }
    }

    /// Returns whether this replica is receiving a snapshot.
    pub fn is_receiving_snapshot(&self) -> bool {
        let group = self.group.read();
        group.as_ref().is_some_and(|group| group.snapshot_count().is_none())
    }

    /// Locks the shard's records like [`Group::lock_records`]. Also returns `None` if this node has
    /// no replica.
    pub fn lock_records(&self) -> Option<RecordsLock> {
        self.group.read().as_ref()?.lock_records()
    }

    /// Returns whether new writes to the shard must wait.
    #[inline]
    pub fn are_writes_paused(&self) -> bool {
        self.closed.load(Ordering::Acquire) > 0
    }

    /// Makes new writes wait until [`resume_writes`](LocalShard::resume_writes) is called.
    pub fn pause_writes(&self) {
        self.closed.fetch_add(1, Ordering::Release);
    }

    pub fn resume_writes(&self) {
        self.closed.fetch_sub(1, Ordering::Release);
        self.route_changes.notify_change();
    }

    /// Returns whether all replies and proposals for the shard are suspended.
    #[inline]
    pub fn is_suspended(&self) -> bool {
        self.barred.load(Ordering::SeqCst)
    }

    /// Suspends all replies and proposals until [`unsuspend`](LocalShard::unsuspend) is called.
    pub fn suspend(&self) {
        self.barred.store(true, Ordering::SeqCst);
    }

    pub fn unsuspend(&self) {
        self.barred.store(false, Ordering::SeqCst);
        self.route_changes.notify_change();
    }
}

/// This node's local state for every shard.
#[derive(Debug)]
pub struct LocalShards {
    /// The shards, indexed by number with the meta group first. The table has the maximum size,
    /// because the actual count is only known after joining a cluster.
    shards: Box<[LocalShard]>,
    slots: Arc<SlotOwners>,
    /// For each slot range, the number of commands that this node has executed as the leader.
    commands: Box<[AtomicU64]>,
    /// For each slot range, whether a command has been executed since the flag was last cleared.
    used: Box<[AtomicBool]>,
}

impl Default for LocalShards {
    fn default() -> LocalShards {
        let signal = Arc::new(Signal::default());
        let shard = || LocalShard { route_changes: Arc::clone(&signal), ..LocalShard::default() };
        let shards = (0..=ShardCount::MAX.get()).map(|_| shard()).collect();
        let commands = (0..=ShardCount::MAX.get()).map(|_| AtomicU64::new(0)).collect();
        let used = (0..=ShardCount::MAX.get()).map(|_| AtomicBool::new(false)).collect();
        LocalShards { shards, slots: Arc::default(), commands, used }
    }
}

impl LocalShards {
    /// Returns the local state of `shard`.
    ///
    /// # Panics
    /// Panics if the shard number exceeds the maximum.
    #[inline]
    pub fn get(&self, shard: ShardId) -> &LocalShard {
        &self.shards[usize::from(shard.0)]
    }

    /// Returns the signal that is raised whenever a request waiting for a leader may have become
    /// routable.
    pub fn route_change_signal(&self) -> &Arc<Signal> {
        &self.get(META_GROUP).route_changes
    }

    /// Returns the mapping from slots to the shards that own them.
    #[inline]
    pub fn slots(&self) -> &Arc<SlotOwners> {
        &self.slots
    }

    /// Counts a command on `slot` towards the load of its shard.
    #[inline]
    pub fn count_command(&self, slot: Slot) {
        if let Some(ranges) = self.slots.max_shards() {
            let range = usize::from(ranges.range_for_slot(slot).0);
            self.commands[range].fetch_add(1, Ordering::Relaxed);
            if !self.used[range].load(Ordering::Relaxed) {
                self.used[range].store(true, Ordering::Relaxed);
            }
        }
    }

    /// Returns the slot ranges in which a command has been executed since the last call.
    pub(crate) fn take_active_ranges(&self) -> impl Iterator<Item = ShardId> + '_ {
        let ranges = (0..=self.slots.max_shards().map_or(0, |most| most.get())).map(ShardId);
        ranges.filter(|range| {
            let used = &self.used[usize::from(range.0)];
            used.load(Ordering::Relaxed) && used.swap(false, Ordering::Relaxed)
        })
    }

    /// Returns the number of commands executed in a slot range since the last call.
    pub(crate) fn take_command_count(&self, range: ShardId) -> u64 {
        self.commands[usize::from(range.0)].swap(0, Ordering::Relaxed)
    }

    /// Returns the shards that this node currently leads, excluding the meta group.
    pub fn locally_led_shards(&self) -> impl Iterator<Item = ShardId> + '_ {
        let shards = self.slots.shard_map().into_iter().flat_map(ShardMap::shards);
        shards.filter(|shard| self.get(*shard).lease().is_some())
    }

    /// Returns the numbers of the shards whose local replicas have
    /// [diverged](LocalShard::is_divergent) from the majority.
    pub(crate) fn divergent_shards(&self) -> impl Iterator<Item = u16> + '_ {
        let most = self.slots.max_shards().map_or(0, |most| most.get());
        (META_GROUP.0..=most).filter(|number| self.get(ShardId(*number)).is_divergent())
    }

    /// Returns all groups that have a replica on this node, starting with the meta group.
    pub fn groups(&self) -> impl Iterator<Item = (ShardId, Group)> + '_ {
        let numbers = META_GROUP.0..=ShardCount::MAX.get();
        numbers.map(ShardId).filter_map(|shard| Some((shard, self.get(shard).group()?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_change_that_unblocks_a_shard_is_signalled() {
        let shards = LocalShards::default();
        let local = shards.get(ShardId(2));
        local.pause_writes();
        local.suspend();
        local.set_divergence(Some(ReplicaDivergence::Odd));
        let ends: [fn(&LocalShard); 5] = [
            LocalShard::resume_writes,
            LocalShard::unsuspend,
            |it| it.mark_ready(1),
            |it| it.set_divergence(None),
            |it| it.set_group(None),
        ];
        for end in ends {
            let seen = shards.route_change_signal().change_count();
            end(local);
            assert!(shards.route_change_signal().has_changed(seen));
        }
    }

    #[test]
    fn a_replica_that_is_rebuilt_is_not_fresh() {
        let local = LocalShard::default();
        assert_eq!(local.staleness(), None);
        local.record_caught_up(clock::monotonic_now(), 0);
        assert!(local.staleness().is_some());
        local.record_caught_up(clock::monotonic_now(), 1);
        assert_eq!(local.staleness(), None, "it is of a group that had a snapshot");
        local.set_group(None);
        assert_eq!(local.staleness(), None);
    }
}
