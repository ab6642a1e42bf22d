//! Compact state for a Raft member whose only remaining work is to keep the leader's lease alive.
//!
//! ```text
//!  Raft ── all entries applied and acknowledged ──▶ IdleMember ── other input or timeout ──▶ Raft
//! ```
//!
//! In an idle group, every heartbeat is identical and only updates a few timestamps. An
//! [`IdleMember`] holds those timestamps, so that a node can track all of its idle groups in one
//! small table. A heartbeat in this mode is called a *renewal*. It identifies the group's state
//! only by the last log entry, whose term is the leader's term.
//!
//! Each member becomes idle and wakes up independently of the others. This is safe because a
//! follower that rejects a renewal does not extend the lease.
//!
//! # What the caller must guarantee
//! - Before passing any input to the member, the caller must call [`Raft::merge_idle_state`] and
//!   drop the [`IdleMember`].

use std::time::Duration;

use aryavarth::EntryId;
use aryavarth_topology::NodeId;

use crate::followers::Follower;
use crate::protocol::{Time, Vote, VoteChoice};
use crate::raft::{Raft, Role};

/// A lightweight stand-in that handles heartbeats while a Raft member is idle.
#[derive(Clone, Debug)]
pub struct IdleMember {
    last: EntryId,
    last_tick: Time,
    /// How long another member may be silent before it is considered late. This is shorter than
    /// every Raft timeout.
    late_after: Duration,
    part: IdleRole,
}

#[derive(Clone, Debug)]
enum IdleRole {
    Leader { contacts: Box<[FollowerContact]>, trusted_lease: Duration, promised_at: Option<Time> },
    Follower { leader: NodeId, lease: Duration, promised_at: Time },
}

/// Timestamps of the most recent response that an idle leader received from a voter.
#[derive(Clone, Copy, Debug)]
pub struct FollowerContact {
    pub node: NodeId,
    /// The time at which the acknowledged request was sent.
    pub promised_at: Option<Time>,
    /// The time at which the voter's response arrived.
    pub seen_at: Option<Time>,
}

/// Returns the start of the leader's current lease, which is the most recent renewal time that a
/// majority of the voters have reached. The leader always counts towards that majority.
fn promised_by_majority(contacts: &[FollowerContact]) -> Option<Time> {
    let all = || contacts.iter().filter_map(|it| it.promised_at).chain([Time::NEVER]);
    let others = if planted!(IdleLeaseOfMinority) { contacts.len().min(2) } else { contacts.len() };
    all().filter(|own| 2 * all().filter(|it| it >= own).count() > others + 1).max()
}

/// The heartbeat with which an idle leader renews its lease.
#[derive(Clone, Copy, Debug)]
pub struct LeaseRenewal {
    pub leader: NodeId,
    pub lease: Duration,
    pub last: EntryId,
}

impl IdleMember {
    pub fn last_entry_id(&self) -> EntryId {
        self.last
    }

    /// Returns the followers to which the leader sends a [`LeaseRenewal`] after every tick. The
    /// slice is empty on a follower.
    pub fn follower_contacts(&self) -> &[FollowerContact] {
        match &self.part {
            IdleRole::Leader { contacts, .. } => contacts,
            IdleRole::Follower { .. } => &[],
        }
    }

    /// Returns the time at which the idle leader's lease expires, like [`Raft::lease_expiry`].
    pub fn lease_expiry(&self) -> Option<Time> {
        let IdleRole::Leader { trusted_lease, .. } = self.part else { return None };
        Some(self.promised_at()? + trusted_lease)
    }

    /// Returns the time at which the lease was last granted: by this node if it is a follower, or
    /// by a majority if it is the leader.
    fn promised_at(&self) -> Option<Time> {
        match self.part {
            IdleRole::Follower { promised_at, .. } => Some(promised_at),
            IdleRole::Leader { promised_at, .. } => promised_at,
        }
    }

    /// Advances the clock, replacing [`Raft::tick`] while the member is idle. Returns false if the
    /// member must wake up.
    pub fn tick(&mut self, now: Time) -> bool {
        let stays = self.promised_at().is_some_and(|at| now <= at + self.late_after);
        if stays {
            self.last_tick = now;
        }
        stays
    }

    /// Extends the lease that this follower grants. Returns false if the renewal does not match the
    /// follower's leader, lease duration or last entry.
    pub fn renew_lease(&mut self, renewal: LeaseRenewal, now: Time) -> bool {
        let IdleRole::Follower { leader, lease, promised_at } = &mut self.part else {
            return false;
        };
        let agrees = (*leader, *lease, self.last) == (renewal.leader, renewal.lease, renewal.last);
        if agrees {
            *promised_at = now.max(*promised_at);
        }
        agrees
    }

    /// Records that a follower accepted a renewal, like [`Raft::record_renewal_ack`]. Returns false
    /// if the member must wake up to handle it, as when an unreachable follower has come back.
    pub fn record_renewal_ack(
        &mut self,
        follower: NodeId,
        last: EntryId,
        sent: Time,
        now: Time,
    ) -> bool {
        let IdleRole::Leader { contacts, promised_at, .. } = &mut self.part else { return false };
        let Some(contact) = contacts.iter_mut().find(|it| it.node == follower) else {
            return false;
        };
        let stays =
            last == self.last && contact.seen_at.is_some_and(|at| now <= at + self.late_after);
        if stays {
            contact.promised_at = contact.promised_at.max(Some(sent));
            contact.seen_at = contact.seen_at.max(Some(now));
            if Some(sent) > *promised_at {
                *promised_at = promised_by_majority(contacts);
            }
        }
        stays
    }
}

impl<D: Clone> Raft<D> {
    /// Tries to make the leader idle instead of sending a [heartbeat](Raft::heartbeat). This
    /// requires every reachable follower to be fully up to date and to have acknowledged the last
    /// heartbeat. Returns `None` otherwise.
    pub fn try_idle_as_leader(&self) -> Option<IdleMember> {
        let leader = self.leading.as_ref().filter(|it| it.hindered.is_none())?;
        let last = self.finished_log()?;
        let lease = self.timeouts.lease;
        let needs_nothing = |(node, it): (&NodeId, &Follower)| {
            let is_served = match it.was_seen_within(lease, self.now) {
                true => it.commit_known == Some(last) && it.answered >= leader.round,
                false => self.unresponsive_since(*node).is_some(),
            };
            is_served
                && self.members().is_voter(*node)
                && it.in_flight.is_empty()
                && it.snapshot.is_none()
        };
        let is_idle = leader.followers.iter().all(needs_nothing)
            && self.lease_expiry().is_some()
            && self.members().incoming_voters().is_none()
            && self.members().is_voter(self.node())
            && self.replication_tasks().next().is_none();
        if !is_idle {
            return None;
        }
        let contact = |(&node, it): (&NodeId, &Follower)| FollowerContact {
            node,
            promised_at: it.promised_at,
            seen_at: it.seen_at,
        };
        let contacts: Box<[FollowerContact]> = leader.followers.iter().map(contact).collect();
        let promised_at = promised_by_majority(&contacts);
        let part = IdleRole::Leader {
            contacts,
            trusted_lease: self.timeouts.safe_lease_duration(),
            promised_at,
        };
        let mut idle = IdleMember { last, last_tick: self.last_tick, late_after: lease / 2, part };
        idle.tick(self.now).then_some(idle)
    }

    /// Accepts a lease renewal from an idle leader and makes this follower idle too. Returns `None`
    /// if the follower needs a full heartbeat for anything besides extending the lease.
    pub fn try_idle_as_follower(&self, renewal: LeaseRenewal) -> Option<IdleMember> {
        let LeaseRenewal { leader, lease, last } = renewal;
        let is_idle = self.finished_log() == Some(last)
            && self.role() == Role::Follower
            && self.library.vote() == Vote { term: last.term, choice: VoteChoice::Leader(leader) }
            && self.timer.leader_lease == lease;
        let part = IdleRole::Follower { leader, lease, promised_at: self.now };
        let late_after = self.timer.lease_duration() / 2;
        is_idle.then_some(IdleMember { last, last_tick: self.last_tick, late_after, part })
    }

    /// Returns the last entry if it belongs to the current term and nothing remains to be written
    /// or applied.
    fn finished_log(&self) -> Option<EntryId> {
        let is_finished = self.applied == self.log().last()
            && self.is_synced(self.write_count())
            && !self.is_installing;
        self.applied.filter(|last| is_finished && last.term == self.term())
    }

    /// Merges the ticks and renewals recorded in `idle` back into the full Raft state. This is
    /// idempotent and produces no outputs.
    pub fn merge_idle_state(&mut self, idle: &IdleMember) {
        assert_eq!(self.finished_log(), Some(idle.last), "an idle member has got an input");
        self.set_time(idle.last_tick);
        self.last_tick = idle.last_tick;
        if let IdleRole::Follower { leader, promised_at, .. } = idle.part
            && !self.timer.has_granted_lease_since(promised_at)
            && !planted!(RenewalForgotten)
        {
            self.timer.grant_lease(leader, self.library.log().members(), promised_at);
        }
        let lease = self.timeouts.lease;
        for contact in idle.follower_contacts() {
            if let Some((sent, seen)) = contact.promised_at.zip(contact.seen_at)
                && let Some(follower) = self.follower_mut(contact.node)
            {
                follower.record_renewal(sent, seen, lease);
            }
        }
    }

    /// Records that `follower` has accepted a lease renewal from this leader. The renewal referred
    /// to the entry `last` and was sent at time `sent_at`.
    pub fn record_renewal_ack(&mut self, follower: NodeId, last: EntryId, sent_at: Time) {
        let now = self.now;
        let lease = self.timeouts.lease;
        let is_current = last.term == self.term();
        if let Some(follower) = self.follower_mut(follower).filter(|_| is_current) {
            follower.record_renewal(sent_at, now, lease);
        }
    }
}
