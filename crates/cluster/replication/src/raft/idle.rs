//! A table of all idle Raft groups on a node. Heartbeats for these groups only touch this table and
//! their leases, not the full Raft state.
//!
//! # Invariants
//! - A replica enters and leaves the table while holding its own lock, which is acquired before the
//!   table's lock.
//! - A replica leaves the table before it processes any input and before it stops. At any time, its
//!   lease is therefore updated by either the table or the replica, but never by both.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_raft::{IdleMember, LeaseRenewal, Time};
use parking_lot::Mutex;

use crate::entry_log::{EntryId, ShardId};
use crate::raft::disk_space::DiskReport;
use crate::raft::lease::SharedLease;
use crate::raft::state::ReplicaState;
use crate::security::identity::NodeId;

/// Identifies a period during which all groups on a node remain idle and no follower fails or comes
/// back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IdlePeriod(u64);

/// For each follower, the idle groups that need to send it a lease renewal, along with their last
/// entries.
pub(crate) type DueRenewals = BTreeMap<NodeId, Vec<(ShardId, EntryId)>>;

/// A cheaply cloneable handle to the table of a node's idle Raft groups.
#[derive(Clone, Default)]
pub(crate) struct IdleGroups(Arc<Mutex<Table>>);

#[derive(Default)]
struct Table {
    groups: BTreeMap<ShardId, (IdleMember, Arc<SharedLease>)>,
    /// The disk fullness that each follower last reported.
    disks: BTreeMap<NodeId, DiskReport>,
    period: IdlePeriod,
}

impl IdleGroups {
    pub fn mark_idle(
        &self,
        shard: ShardId,
        state: &mut ReplicaState,
        idle: IdleMember,
        lease: &Arc<SharedLease>,
    ) {
        let mut table = self.0.lock();
        table.period.0 += 1;
        let before = table.groups.insert(shard, (idle, Arc::clone(lease)));
        assert!(before.is_none(), "shard {shard} is idle twice");
        state.is_idle = true;
    }

    /// Brings the state of an idle replica up to date.
    pub fn refresh_replica_state(&self, shard: ShardId, state: &mut ReplicaState) {
        if state.is_idle {
            self.0.lock().update(shard, state);
        }
    }

    pub fn wake(&self, shard: ShardId, state: &mut ReplicaState) {
        if std::mem::take(&mut state.is_idle) {
            let mut table = self.0.lock();
            table.update(shard, state);
            table.groups.remove(&shard);
            table.period.0 += 1;
        }
    }

    /// Ticks the idle groups among `shards`, which must be sorted. Returns the shards that still
    /// need a full tick.
    pub fn tick(&self, mut shards: Vec<ShardId>, now: Time) -> Vec<ShardId> {
        let mut table = self.0.lock();
        let mut groups = table.groups.iter_mut().peekable();
        shards.retain(|shard| {
            while groups.next_if(|(it, _)| **it < *shard).is_some() {}
            !groups.next_if(|(it, _)| **it == *shard).is_some_and(|(_, (idle, _))| idle.tick(now))
        });
        shards
    }

    /// Returns the lease renewals to send to each follower. If the time since a follower last
    /// responded falls within `reportable_silence`, this also changes the `IdlePeriod` token, so
    /// that observers notice the change.
    pub fn due_renewals(&self, now: Time, reportable_silence: Range<Duration>) -> DueRenewals {
        let Table { groups, period, disks } = &mut *self.0.lock();
        let mut due = DueRenewals::new();
        for (shard, (idle, _)) in groups {
            for contact in idle.follower_contacts() {
                due.entry(contact.node).or_default().push((*shard, idle.last_entry_id()));
                if contact
                    .seen_at
                    .is_some_and(|at| reportable_silence.contains(&now.0.saturating_sub(at.0)))
                {
                    period.0 += 1;
                }
            }
        }
        disks.retain(|node, _| due.contains_key(node));
        due
    }

    /// Calls [`IdleMember::renew_lease`] for `shard`. Returns false if the replica is not idle or
    /// rejects the renewal.
    pub fn renew_lease(&self, shard: ShardId, renewal: LeaseRenewal, now: Time) -> bool {
        self.0.lock().groups.get_mut(&shard).is_some_and(|(idle, _)| idle.renew_lease(renewal, now))
    }

    /// Calls [`IdleMember::record_renewal_ack`] for a shard and publishes the extended lease.
    /// Returns false if the replica is not idle or must wake up.
    pub fn record_renewal_ack(
        &self,
        (shard, last): (ShardId, EntryId),
        by: NodeId,
        sent: Time,
        now: Time,
    ) -> bool {
        let mut table = self.0.lock();
        let Some((idle, lease)) = table.groups.get_mut(&shard) else { return false };
        let stays = idle.record_renewal_ack(by, last, sent, now);
        lease.set(idle.lease_expiry().map(|until| (idle.last_entry_id().term, until)));
        stays
    }

    pub fn record_disk_report(&self, node: NodeId, report: DiskReport) {
        self.0.lock().disks.insert(node, report);
    }

    /// Returns a token that stays the same for as long as all Raft groups remain idle.
    /// `group_count` is the total number of groups, and the result is `None` unless all of them are
    /// idle.
    pub fn idle_period(&self, group_count: usize) -> Option<IdlePeriod> {
        let table = self.0.lock();
        (table.groups.len() == group_count).then_some(table.period)
    }
}

impl Table {
    fn update(&self, shard: ShardId, state: &mut ReplicaState) {
        let (idle, _) = &self.groups[&shard];
        state.raft.merge_idle_state(idle);
        for contact in idle.follower_contacts() {
            if let Some((sent, report)) = contact.promised_at.zip(self.disks.get(&contact.node)) {
                state.disk_space.record_disk_report(contact.node, sent.into(), *report);
            }
        }
    }
}
