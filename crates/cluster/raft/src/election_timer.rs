//! When a node campaigns, and the promise on which the lease of a leader relies.
//!
//! ```text
//!  last request of the leader     promise ends                    pre-vote, vote, new leader
//!     ├──────────── `lease` ───────────┤── `election`, or the turn ──┤── two syncs ──┤
//! ```
//!
//! A follower that answers a leader promises to vote for no other node during one lease. So while a
//! majority keeps that promise, the leader may answer reads alone.

use std::ops::Range;
use std::time::Duration;

use aryavarth_topology::NodeId;

use crate::membership::Membership;
use crate::protocol::Time;

/// How many times longer the election timeout can become.
const MAX_BACKOFF: u32 = 8;

#[derive(Clone, Debug)]
pub struct Timeouts {
    /// How long a follower votes for no other node after a request of its leader.
    pub lease: Duration,
    /// After the lease, a voter waits for a random time in this range before it campaigns.
    pub election: Range<Duration>,
    /// If set, voters campaign in the order of their ids instead, this far apart.
    pub turn: Option<Duration>,
}

impl Timeouts {
    /// The lease as the leader counts it: shorter, because the rates of clocks may differ by a
    /// tenth.
    pub fn trusted_lease(&self) -> Duration {
        self.lease * 9 / 10
    }
}

pub(crate) struct ElectionTimer {
    node: NodeId,
    timeouts: Timeouts,
    /// The lease of the last leader. A promise lasts at least as long.
    pub leader_lease: Duration,
    /// To which leader, and until when.
    promise: Option<(NodeId, Time)>,
    /// Until then, a promise from before the start may still bind this node to an unknown leader.
    bound_until: Time,
    pub campaign_at: Time,
    /// The terms that this node has begun since it last knew a leader. Each lengthens the timeout, so
    /// that an election ends even if votes take longer than one timeout.
    pub attempts: u32,
    random: fastrand::Rng,
}

impl ElectionTimer {
    pub fn new(
        node: NodeId,
        timeouts: Timeouts,
        leader_lease: Duration,
        seed: u64,
    ) -> ElectionTimer {
        let random = fastrand::Rng::with_seed(seed);
        let campaign_at = Time::default();
        ElectionTimer {
            node,
            timeouts,
            leader_lease,
            promise: None,
            bound_until: Time::default(),
            campaign_at,
            attempts: 0,
            random,
        }
    }

    /// Promises `leader` to vote for no other node during one lease.
    pub fn promise(&mut self, leader: NodeId, members: &Membership, now: Time) {
        let until = now + self.lease();
        (self.promise, self.attempts) = (Some((leader, until)), 0);
        self.bound_until = Time::default();
        let in_turn = self.timeouts.turn.map(|turn| {
            let is_earlier = |voter: &NodeId| *voter != leader && *voter < self.node;
            turn * (1 + members.voters().filter(is_earlier).count() as u32)
        });
        self.campaign_at = until + in_turn.unwrap_or_else(|| self.timeout());
    }

    /// Assumes a promise to an unknown leader. Returns its end.
    pub fn bind(&mut self, now: Time) -> Time {
        self.bound_until = now + self.lease();
        self.bound_until
    }

    pub fn is_bound(&self, now: Time) -> bool {
        now < self.bound_until
    }

    pub fn lease(&self) -> Duration {
        self.timeouts.lease.max(self.leader_lease)
    }

    /// Whether a leader was known, and has been silent for three leases.
    pub fn misses_leader(&self, now: Time) -> bool {
        self.promise.is_some_and(|(_, until)| now > until + 2 * self.lease())
    }

    /// Whether the promise was renewed at this time, or later.
    pub fn has_promised_at(&self, time: Time) -> bool {
        self.promise.is_some_and(|(_, until)| until >= time + self.lease())
    }

    pub fn promised_to(&self, now: Time) -> Option<NodeId> {
        self.promise.filter(|(_, until)| now < *until).map(|(leader, _)| leader)
    }

    /// This node has become a candidate: its promise is over, or the leader has ended its lease.
    pub fn begin_term(&mut self, now: Time) {
        (self.promise, self.attempts) = (None, self.attempts.saturating_add(1));
        self.campaign_at = now + self.timeout();
    }

    /// Makes the node wait for at least one election timeout after `start`.
    pub fn postpone(&mut self, start: Time) {
        self.campaign_at = self.campaign_at.max(start + self.timeout());
    }

    fn timeout(&mut self) -> Duration {
        let Range { start, end } = self.timeouts.election;
        (start + (end - start).mul_f64(self.random.f64())) * self.attempts.clamp(1, MAX_BACKOFF)
    }
}
