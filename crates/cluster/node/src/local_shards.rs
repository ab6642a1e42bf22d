//! Whether this node may answer for a shard. Workers ask this with every command.
//!
//! ```text
//!                    replica here?   leads, ready, lease valid?
//!   Absent ◀── no ──────┤                  │
//!                       └── yes ──▶ Leads(lease) ─ or ─ Unsure ─ or ─ Elsewhere(leader)
//! ```
//!
//! A shard can be *closed*: it accepts no new writes, so that the writes in flight finish before a
//! transfer of leadership. It can be *barred* while it is split: it answers nothing and proposes
//! nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_replication::{Group, Lease, RecordsLock, Role, Signal};
use aryavarth_topology::{META_GROUP, NodeId, ShardCount, ShardId, ShardMap, Slot, Slots};
use parking_lot::RwLock;

use crate::messages::Difference;

/// What this node may do for a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Authority {
    /// This node leads, and no other node can while the lease is valid.
    Leads(Lease),
    /// No leader is known; or this node leads, and must not answer now.
    Unsure,
    Elsewhere(NodeId),
    /// This node has no replica.
    Absent,
}

#[derive(Debug, Default)]
pub struct LocalShard {
    group: RwLock<Option<Group>>,
    /// Number of transfers and splits for which writes wait.
    closed: AtomicU64,
    barred: AtomicBool,
    odd: AtomicBool,
    fresh: RwLock<Option<Fresh>>,
    /// The term in which this node has taken over the shard (`leadership/time_marks.rs`).
    ready: AtomicU64,
    /// Shared by all shards.
    route_changes: Arc<Signal>,
}

/// This replica has everything that the leader had acknowledged at `as_of`, unless it received a
/// snapshot since.
#[derive(Clone, Copy, Debug)]
struct Fresh {
    /// Of the monotonic clock.
    as_of: Duration,
    /// [`Group::snapshots`] at that time.
    snapshots: u64,
}

impl LocalShard {
    /// The Raft group, if this node has a replica.
    pub fn group(&self) -> Option<Group> {
        self.group.read().clone()
    }

    /// Sets or removes the group. A new group may lack data that the old one had.
    pub fn set_group(&self, group: Option<Group>) {
        *self.fresh.write() = None;
        if let Some(group) = &group {
            group.announce_leases_to(Arc::clone(&self.route_changes));
        }
        *self.group.write() = group;
        self.route_changes.announce();
    }

    pub fn authority(&self) -> Authority {
        let group = self.group.read();
        let Some(group) = group.as_ref() else { return Authority::Absent };
        if let Some(lease) = self.lease_of(group) {
            return Authority::Leads(lease);
        }
        let leadership = group.leadership();
        let leadership = leadership.borrow();
        if leadership.role == Role::Stopped {
            // The leader that it knew is outdated.
            return Authority::Absent;
        }
        match &leadership.leader {
            Some(leader) if leadership.role != Role::Leader && leader.node != group.node() => {
                Authority::Elsewhere(leader.node)
            }
            _ => Authority::Unsure,
        }
    }

    /// Whether this node's leadership in `term` has certainly ended.
    pub fn has_lost(&self, term: aryavarth::Term) -> bool {
        match self.authority() {
            Authority::Leads(lease) => lease.term != term,
            Authority::Unsure => false,
            Authority::Elsewhere(_) | Authority::Absent => true,
        }
    }

    /// The lease, if this node leads and may answer.
    #[inline]
    pub fn lease(&self) -> Option<Lease> {
        let group = self.group.read();
        self.lease_of(group.as_ref()?)
    }

    #[inline]
    fn lease_of(&self, group: &Group) -> Option<Lease> {
        if self.is_barred() || self.is_odd() {
            return None;
        }
        group.lease().filter(|lease| lease.term.0 == self.ready.load(Ordering::Acquire))
    }

    /// Whether this node leads, or has no known successor, and must not answer now.
    pub fn is_hindered(&self) -> bool {
        let group = self.group.read();
        group.as_ref().is_some_and(|group| self.lease_of(group).is_none() && group.is_last_leader())
    }

    /// Records that this node may answer as the leader in `term`.
    pub fn note_ready(&self, term: u64) {
        if self.ready.swap(term, Ordering::Release) != term {
            self.route_changes.announce();
        }
    }

    /// Whether this node has taken over the shard in the current term. It may have no lease at the
    /// moment.
    pub fn is_ready(&self) -> bool {
        let ready = self.ready.load(Ordering::Acquire);
        let in_term = |group: Group| group.leadership().borrow().term.0 == ready;
        ready > 0 && self.group().is_some_and(in_term)
    }

    /// Requires a new takeover before this node answers again.
    pub fn retire(&self) {
        self.ready.store(0, Ordering::Release);
    }

    /// The term in which this node leads without having taken over.
    pub fn unready_term(&self) -> Option<u64> {
        let term = self.group()?.lease()?.term.0;
        (term != self.ready.load(Ordering::Acquire)).then_some(term)
    }

    /// Records that this replica has everything that the leader had acknowledged at `as_of`, if it
    /// has received no more than `snapshots` since.
    pub fn note_fresh(&self, as_of: Duration, snapshots: u64) {
        let mut fresh = self.fresh.write();
        if fresh.is_none_or(|fresh| (fresh.snapshots, fresh.as_of) < (snapshots, as_of)) {
            *fresh = Some(Fresh { as_of, snapshots });
        }
    }

    /// The maximum age of this replica's data, if known.
    pub fn age(&self) -> Option<Duration> {
        let fresh = (*self.fresh.read()).filter(|_| !self.is_odd())?;
        let group = self.group.read();
        let snapshots = group.as_ref().map_or(Some(0), Group::snapshots);
        (Some(fresh.snapshots) == snapshots).then(|| clock::monotonic().saturating_sub(fresh.as_of))
    }

    /// Whether the replica differed from the majority, and must answer no client.
    #[inline]
    pub(crate) fn is_odd(&self) -> bool {
        self.odd.load(Ordering::Acquire)
    }

    pub(crate) fn note_difference(&self, difference: Option<Difference>) {
        let is_odd = difference == Some(Difference::Odd);
        if self.odd.swap(is_odd, Ordering::Release) != is_odd {
            self.route_changes.announce();
        }
    }

    /// Whether a snapshot is being received.
    pub fn is_receiving(&self) -> bool {
        let group = self.group.read();
        group.as_ref().is_some_and(|group| group.snapshots().is_none())
    }

    /// As [`Group::lock_records`]; `None` without a replica here.
    pub fn lock_records(&self) -> Option<RecordsLock> {
        self.group.read().as_ref()?.lock_records()
    }

    /// Whether new writes must wait.
    #[inline]
    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire) > 0
    }

    /// Makes new writes wait until [`open`](LocalShard::open).
    pub fn close(&self) {
        self.closed.fetch_add(1, Ordering::Release);
    }

    pub fn open(&self) {
        self.closed.fetch_sub(1, Ordering::Release);
        self.route_changes.announce();
    }

    /// Whether nothing may be answered or proposed.
    #[inline]
    pub fn is_barred(&self) -> bool {
        self.barred.load(Ordering::SeqCst)
    }

    /// Stops all answers and proposals until [`unbar`](LocalShard::unbar).
    pub fn bar(&self) {
        self.barred.store(true, Ordering::SeqCst);
    }

    pub fn unbar(&self) {
        self.barred.store(false, Ordering::SeqCst);
        self.route_changes.announce();
    }
}

/// All shards, as this node has them.
#[derive(Debug)]
pub struct LocalShards {
    /// By number, the meta group first. Allocated for the maximum: the real number is known only
    /// after joining.
    shards: Box<[LocalShard]>,
    slots: Arc<Slots>,
    /// By range of slots: the commands that this node has run as the leader.
    commands: Box<[AtomicU64]>,
    /// By range of slots: whether there was such a command.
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
    /// # Panics
    /// If the number is above the maximum.
    #[inline]
    pub fn of(&self, shard: ShardId) -> &LocalShard {
        &self.shards[usize::from(shard.0)]
    }

    /// Announces the changes after which a request that waits for a leader may have a route.
    pub fn route_changes(&self) -> &Arc<Signal> {
        &self.of(META_GROUP).route_changes
    }

    /// Which shard owns each slot.
    #[inline]
    pub fn slots(&self) -> &Arc<Slots> {
        &self.slots
    }

    /// Counts a command for the load of its shard.
    #[inline]
    pub fn count_command(&self, slot: Slot) {
        if let Some(ranges) = self.slots.most() {
            let range = usize::from(ranges.range_of(slot).0);
            self.commands[range].fetch_add(1, Ordering::Relaxed);
            if !self.used[range].load(Ordering::Relaxed) {
                self.used[range].store(true, Ordering::Relaxed);
            }
        }
    }

    /// The ranges that had a command since the last call.
    pub(crate) fn take_used(&self) -> impl Iterator<Item = ShardId> + '_ {
        let ranges = (0..=self.slots.most().map_or(0, |most| most.get())).map(ShardId);
        ranges.filter(|range| {
            let used = &self.used[usize::from(range.0)];
            used.load(Ordering::Relaxed) && used.swap(false, Ordering::Relaxed)
        })
    }

    /// The commands for a range since the last call.
    pub(crate) fn take_commands(&self, range: ShardId) -> u64 {
        self.commands[usize::from(range.0)].swap(0, Ordering::Relaxed)
    }

    /// The shards that this node leads now, without the meta group.
    pub fn led(&self) -> impl Iterator<Item = ShardId> + '_ {
        let shards = self.slots.map().into_iter().flat_map(ShardMap::shards);
        shards.filter(|shard| self.of(*shard).lease().is_some())
    }

    /// The numbers of the shards whose replicas here are [odd](LocalShard::is_odd).
    pub(crate) fn odd(&self) -> impl Iterator<Item = u16> + '_ {
        let most = self.slots.most().map_or(0, |most| most.get());
        (META_GROUP.0..=most).filter(|number| self.of(ShardId(*number)).is_odd())
    }

    /// All groups with a replica here, the meta group first.
    pub fn groups(&self) -> impl Iterator<Item = (ShardId, Group)> + '_ {
        let numbers = META_GROUP.0..=ShardCount::MAX.get();
        numbers.map(ShardId).filter_map(|shard| Some((shard, self.of(shard).group()?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_end_of_a_wait_for_a_shard_is_announced() {
        let shards = LocalShards::default();
        let local = shards.of(ShardId(2));
        local.close();
        local.bar();
        local.note_difference(Some(Difference::Odd));
        let ends: [fn(&LocalShard); 5] = [
            LocalShard::open,
            LocalShard::unbar,
            |it| it.note_ready(1),
            |it| it.note_difference(None),
            |it| it.set_group(None),
        ];
        for end in ends {
            let seen = shards.route_changes().count();
            end(local);
            assert!(shards.route_changes().has_changed(seen));
        }
    }

    #[test]
    fn a_replica_that_is_rebuilt_is_not_fresh() {
        let local = LocalShard::default();
        assert_eq!(local.age(), None);
        local.note_fresh(clock::monotonic(), 0);
        assert!(local.age().is_some());
        local.note_fresh(clock::monotonic(), 1);
        assert_eq!(local.age(), None, "it is of a group that had a snapshot");
        local.set_group(None);
        assert_eq!(local.age(), None);
    }
}
