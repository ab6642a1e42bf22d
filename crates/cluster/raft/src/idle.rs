//! A member that has nothing to do but to keep a lease alive.
//!
//! ```text
//!  Raft ── all entries applied and acknowledged ──▶ Idle ── any other input, or silence ──▶ Raft
//! ```
//!
//! All heartbeats of an idle group are the same, and change only a few times. An [`Idle`] holds these
//! times, so that a node can keep those of all groups in one small table. A *renewal* is such a
//! heartbeat: it names only the last entry, which has the leader's term.
//!
//! Each member becomes idle and wakes on its own. A follower that refuses a renewal promises nothing.
//!
//! # What the caller must guarantee
//! - Before any input to the member, it calls [`Raft::absorb`], and drops the [`Idle`].

use std::time::Duration;

use aryavarth::EntryId;
use aryavarth_topology::NodeId;

use crate::followers::Follower;
use crate::protocol::{Choice, Time, Vote};
use crate::raft::{Raft, Role};

/// Takes the heartbeats of a member in its place.
#[derive(Clone, Debug)]
pub struct Idle {
    last: EntryId,
    last_tick: Time,
    /// After this silence, another member is *late*. It is shorter than any timeout.
    late_after: Duration,
    part: Part,
}

#[derive(Clone, Debug)]
enum Part {
    Leader { contacts: Box<[Contact]>, trusted_lease: Duration, promised_at: Option<Time> },
    Follower { leader: NodeId, lease: Duration, promised_at: Time },
}

/// The last answer of a voter.
#[derive(Clone, Copy, Debug)]
pub struct Contact {
    pub node: NodeId,
    /// When the request was sent.
    pub promised_at: Option<Time>,
    /// When the answer arrived.
    pub seen_at: Option<Time>,
}

/// The start of the promises of a majority, which includes the leader.
fn promised_by_majority(contacts: &[Contact]) -> Option<Time> {
    let all = || contacts.iter().filter_map(|it| it.promised_at).chain([Time::NEVER]);
    let others = if planted!(IdleLeaseOfMinority) { contacts.len().min(2) } else { contacts.len() };
    all().filter(|own| 2 * all().filter(|it| it >= own).count() > others + 1).max()
}

/// A heartbeat of an idle leader.
#[derive(Clone, Copy, Debug)]
pub struct Renewal {
    pub leader: NodeId,
    pub lease: Duration,
    pub last: EntryId,
}

impl Idle {
    pub fn last(&self) -> EntryId {
        self.last
    }

    /// On the leader: the followers. Each gets a [`Renewal`] after each tick.
    pub fn contacts(&self) -> &[Contact] {
        match &self.part {
            Part::Leader { contacts, .. } => contacts,
            Part::Follower { .. } => &[],
        }
    }

    /// As [`Raft::lease`].
    pub fn lease(&self) -> Option<Time> {
        let Part::Leader { trusted_lease, .. } = self.part else { return None };
        Some(self.promised_at()? + trusted_lease)
    }

    /// The start of this follower's promise, or of the promises of a majority to this leader.
    fn promised_at(&self) -> Option<Time> {
        match self.part {
            Part::Follower { promised_at, .. } => Some(promised_at),
            Part::Leader { promised_at, .. } => promised_at,
        }
    }

    /// Call this in place of [`Raft::tick`]. Returns false if the member must wake.
    pub fn tick(&mut self, now: Time) -> bool {
        let stays = self.promised_at().is_some_and(|at| now <= at + self.late_after);
        if stays {
            self.last_tick = now;
        }
        stays
    }

    /// On a follower: renews the promise. Returns false if the renewal is for another state.
    pub fn renew(&mut self, renewal: Renewal, now: Time) -> bool {
        let Part::Follower { leader, lease, promised_at } = &mut self.part else { return false };
        let agrees = (*leader, *lease, self.last) == (renewal.leader, renewal.lease, renewal.last);
        if agrees {
            *promised_at = now.max(*promised_at);
        }
        agrees
    }

    /// As [`Raft::renewed`]. Returns false if the member must wake for it: a follower is back.
    pub fn renewed(&mut self, follower: NodeId, last: EntryId, sent: Time, now: Time) -> bool {
        let Part::Leader { contacts, promised_at, .. } = &mut self.part else { return false };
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
    /// On the leader, in place of a [heartbeat](Raft::heartbeat): `None` unless each follower either
    /// knows everything and has answered the last heartbeat, or is unreachable.
    pub fn idle_leader(&self) -> Option<Idle> {
        let leader = self.leading.as_ref().filter(|it| it.hindered.is_none())?;
        let last = self.finished_log()?;
        let lease = self.timeouts.lease;
        let needs_nothing = |(node, it): (&NodeId, &Follower)| {
            let is_served = match it.was_seen_within(lease, self.now) {
                true => it.commit_known == Some(last) && it.answered >= leader.round,
                false => self.silent_since(*node).is_some(),
            };
            is_served
                && self.members().is_voter(*node)
                && it.in_flight.is_empty()
                && it.snapshot.is_none()
        };
        let is_idle = leader.followers.iter().all(needs_nothing)
            && self.lease().is_some()
            && self.members().goal().is_none()
            && self.members().is_voter(self.node())
            && self.deliveries().next().is_none();
        if !is_idle {
            return None;
        }
        let contact = |(&node, it): (&NodeId, &Follower)| Contact {
            node,
            promised_at: it.promised_at,
            seen_at: it.seen_at,
        };
        let contacts: Box<[Contact]> = leader.followers.iter().map(contact).collect();
        let promised_at = promised_by_majority(&contacts);
        let part =
            Part::Leader { contacts, trusted_lease: self.timeouts.trusted_lease(), promised_at };
        let mut idle = Idle { last, last_tick: self.last_tick, late_after: lease / 2, part };
        idle.tick(self.now).then_some(idle)
    }

    /// On a follower: accepts a renewal, if a heartbeat would change nothing but the promise.
    pub fn idle_follower(&self, renewal: Renewal) -> Option<Idle> {
        let Renewal { leader, lease, last } = renewal;
        let is_idle = self.finished_log() == Some(last)
            && self.role() == Role::Follower
            && self.library.vote() == Vote { term: last.term, choice: Choice::Leader(leader) }
            && self.timer.leader_lease == lease;
        let part = Part::Follower { leader, lease, promised_at: self.now };
        let late_after = self.timer.lease() / 2;
        is_idle.then_some(Idle { last, last_tick: self.last_tick, late_after, part })
    }

    /// The last entry, if it has the current term, and nothing is left to write or to apply.
    fn finished_log(&self) -> Option<EntryId> {
        let is_finished = self.applied == self.log().last()
            && self.is_synced(self.written())
            && !self.is_installing;
        self.applied.filter(|last| is_finished && last.term == self.term())
    }

    /// Takes over the ticks and renewals so far. It has no outputs, and may be repeated.
    pub fn absorb(&mut self, idle: &Idle) {
        assert_eq!(self.finished_log(), Some(idle.last), "an idle member has got an input");
        self.set_time(idle.last_tick);
        self.last_tick = idle.last_tick;
        if let Part::Follower { leader, promised_at, .. } = idle.part
            && !self.timer.has_promised_at(promised_at)
            && !planted!(RenewalForgotten)
        {
            self.timer.promise(leader, self.library.log().members(), promised_at);
        }
        let lease = self.timeouts.lease;
        for contact in idle.contacts() {
            if let Some((sent, seen)) = contact.promised_at.zip(contact.seen_at)
                && let Some(follower) = self.follower_mut(contact.node)
            {
                follower.note_renewal(sent, seen, lease);
            }
        }
    }

    /// On the leader: a follower has accepted the renewal for `last` that was sent at `sent`.
    pub fn renewed(&mut self, follower: NodeId, last: EntryId, sent: Time) {
        let now = self.now;
        let lease = self.timeouts.lease;
        let is_current = last.term == self.term();
        if let Some(follower) = self.follower_mut(follower).filter(|_| is_current) {
            follower.note_renewal(sent, now, lease);
        }
    }
}
