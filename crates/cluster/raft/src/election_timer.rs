//! Decides when a node starts an election, and tracks the promise on which leader leases rely.
//!
//! ```text
//!  last request from the leader   promise expires             election starts    new leader
//!     ├──────────── `lease` ───────────┤── `election` or `turn` ──┤── two syncs ──┤
//! ```
//!
//! By responding to a leader, a follower *promises* not to vote for any other node for one lease
//! period. No other leader can be elected while a majority is bound by that promise, so the leader
//! can serve reads without contacting its followers.

use std::ops::Range;
use std::time::Duration;

use aryavarth_topology::NodeId;

use crate::membership::Membership;
use crate::protocol::Time;

/// Maximum factor by which the election timeout grows after repeated failed elections.
const MAX_BACKOFF: u32 = 8;

#[derive(Clone, Debug)]
pub struct Timeouts {
    /// How long a follower refuses to vote for another node after receiving a request from its
    /// leader.
    pub lease: Duration,
    /// The range of the random delay that a voter waits after the lease expires before it starts an
    /// election.
    pub election: Range<Duration>,
    /// If set, replaces the random election delay: voters campaign in order of their ids, separated
    /// by this interval.
    pub turn: Option<Duration>,
}

impl Timeouts {
    /// Returns the lease duration that the leader may rely on. It is 10% shorter than the
    /// followers' lease to allow for clock drift.
    pub fn safe_lease_duration(&self) -> Duration {
        self.lease * 9 / 10
    }
}

pub(crate) struct ElectionTimer {
    node: NodeId,
    timeouts: Timeouts,
    /// The lease duration of the most recent leader. This node's promise not to vote lasts at least
    /// this long.
    pub leader_lease: Duration,
    /// The leader that this node has promised to support, and the time at which the promise
    /// expires.
    promise: Option<(NodeId, Time)>,
    /// The latest time at which a lease from before the restart can expire. This node may have
    /// granted such a lease, but no longer knows to which leader.
    bound_until: Time,
    pub campaign_at: Time,
    /// Number of terms that this node has started since it last knew a leader. Each attempt
    /// lengthens the election timeout, so that an election completes even if voting takes longer
    /// than the base timeout.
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

    /// Records a promise to `leader` not to vote for any other node for one lease period.
    pub fn grant_lease(&mut self, leader: NodeId, members: &Membership, now: Time) {
        let until = now + self.lease_duration();
        (self.promise, self.attempts) = (Some((leader, until)), 0);
        self.bound_until = Time::default();
        let in_turn = self.timeouts.turn.map(|turn| {
            let is_earlier = |voter: &NodeId| *voter != leader && *voter < self.node;
            turn * (1 + members.voters().filter(is_earlier).count() as u32)
        });
        self.campaign_at = until + in_turn.unwrap_or_else(|| self.timeout());
    }

    /// Assumes that this node has just granted a lease to an unknown leader, and returns the time
    /// at which that lease expires.
    pub fn assume_lease_was_granted(&mut self, now: Time) -> Time {
        self.bound_until = now + self.lease_duration();
        self.bound_until
    }

    pub fn may_have_outstanding_lease(&self, now: Time) -> bool {
        now < self.bound_until
    }

    pub fn lease_duration(&self) -> Duration {
        self.timeouts.lease.max(self.leader_lease)
    }

    /// Returns whether a previously known leader has been silent for three lease periods.
    pub fn is_leader_silent(&self, now: Time) -> bool {
        self.promise.is_some_and(|(_, until)| now > until + 2 * self.lease_duration())
    }

    /// Returns whether this node has renewed the leader's lease at or after `time`.
    pub fn has_granted_lease_since(&self, time: Time) -> bool {
        self.promise.is_some_and(|(_, until)| until >= time + self.lease_duration())
    }

    pub fn lease_holder(&self, now: Time) -> Option<NodeId> {
        self.promise.filter(|(_, until)| now < *until).map(|(leader, _)| leader)
    }

    /// Resets the timer when this node becomes a candidate. At that point, the previous leader's
    /// lease has either expired or been given up.
    pub fn begin_term(&mut self, now: Time) {
        (self.promise, self.attempts) = (None, self.attempts.saturating_add(1));
        self.campaign_at = now + self.timeout();
    }

    /// Delays this node's next campaign until at least one election timeout after `start`.
    pub fn postpone_election(&mut self, start: Time) {
        self.campaign_at = self.campaign_at.max(start + self.timeout());
    }

    fn timeout(&mut self) -> Duration {
        let Range { start, end } = self.timeouts.election;
        (start + (end - start).mul_f64(self.random.f64())) * self.attempts.clamp(1, MAX_BACKOFF)
    }
}
