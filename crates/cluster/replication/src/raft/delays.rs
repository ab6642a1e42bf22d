//! Measures the replication lag of each follower as a duration. All assessments of replica health
//! are based on it.
//!
//! ```text
//!  committed ── network, sync ──▶ stored ── backlog ──▶ applied
//!  └───────────────── replication lag ────────────────────────┘
//! ```
//!
//! The lag has two parts. The leader measures the time until an entry is stored in *rounds*, in
//! which it records its commit position and waits until the follower has reached it. The follower
//! itself [estimates](crate::raft::backlog) the time that it needs to apply its stored entries.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::time::Duration;

use aryavarth_topology::Backpressure;

use crate::entry_log::{EntryId, Term};
use crate::raft::backlog::Backlog;
use crate::raft::entry::Raft;
use crate::raft::timing::{Timeout, Timing};
use crate::runtime::BootInstant;
use crate::security::identity::NodeId;

/// The target replication backlog, as a duration. [`Backpressure`] adjusts the write rate so that
/// the backlog of a majority of the replicas approaches this target.
const TARGET_BACKLOG: Timeout = Timeout::from_millis(750);
/// The lag above which a replica is considered *behind*. An election takes 2 s, and reporting the
/// lag takes 1 s. With a higher limit, a failover could therefore block writes for over 5 s.
const MAX_DELAY: Timeout = Timeout::from_secs(2);
/// A replica's apply backlog is ignored until it has lasted this long. Before then, its estimated
/// duration may be based on earlier writes of a different kind.
const MIN_AGE: Timeout = Timeout::from_secs(1);
/// If a follower needs at least this long to catch up to the commit position, it is assumed to be
/// receiving entries as fast as it can. This is also the interval over which its throughput is then
/// measured.
const SATURATION: Timeout = Timeout::from_secs(1);

/// Returns a replica's total lag if it exceeds the limit. `to_store` is the time that the replica
/// needs to store the committed entries.
pub(crate) fn lag_if_over_limit(
    to_store: Duration,
    backlog: Option<Backlog>,
    timing: Timing,
) -> Option<Duration> {
    let lasting = backlog.filter(|backlog| backlog.age >= timing.scale(MIN_AGE));
    Some(to_store + lasting.unwrap_or_default().time)
        .filter(|delay| *delay > timing.scale(MAX_DELAY))
}

#[derive(Clone, Copy)]
struct Round {
    goal: Option<EntryId>,
    begun: BootInstant,
    /// The duration of the previous measurement round.
    previous: Duration,
}

/// Information about a follower's load, extracted from one of its responses.
#[derive(Clone, Copy)]
pub(crate) struct FollowerFeedback {
    pub backlog: Option<Backlog>,
    /// The size of the entries in the acknowledged request, in bytes.
    pub bytes: u64,
    pub stopping: bool,
    /// Whether the follower discarded the request's entries for lack of disk space.
    pub has_deferred: bool,
}

/// Measures the throughput at which a follower receives and stores entries.
#[derive(Default)]
struct ThroughputMeter {
    /// The time at which the current throughput measurement started, and the bytes that the
    /// follower has acknowledged since.
    period: Option<(BootInstant, u64)>,
    /// The last measured throughput, in bytes per second.
    rate: Option<NonZeroU64>,
}

#[derive(Default)]
pub(crate) struct ReplicationLag {
    term: Term,
    /// The current lag measurement for each follower that is missing committed entries.
    rounds: BTreeMap<NodeId, Round>,
    backlogs: BTreeMap<NodeId, Backlog>,
    intakes: BTreeMap<NodeId, ThroughputMeter>,
    /// The followers that are about to shut down, with the time at which each last announced it.
    stopping: BTreeMap<NodeId, BootInstant>,
    /// For each follower that has refused entries for lack of disk space, the leader's last log
    /// entry at the time of the most recent refusal.
    deferred_at: BTreeMap<NodeId, Option<EntryId>>,
    own_stop: bool,
}

impl ReplicationLag {
    pub fn mark_shutting_down(&mut self) {
        self.own_stop = true;
    }

    pub fn is_shutting_down(&self) -> bool {
        self.own_stop
    }

    fn expects_stop(&self) -> bool {
        self.own_stop || !self.stopping.is_empty()
    }

    /// Updates the lag measurements. Call this after `raft` has processed a response from `from`.
    pub fn record_response(
        &mut self,
        raft: &Raft,
        from: NodeId,
        feedback: FollowerFeedback,
        timing: Timing,
    ) {
        if self.term != raft.term() {
            *self = ReplicationLag {
                term: raft.term(),
                own_stop: self.own_stop,
                ..ReplicationLag::default()
            };
        }
        if !self.is_current(raft) {
            return;
        }
        let now = BootInstant::now();
        self.backlogs.remove(&from);
        self.backlogs.extend(feedback.backlog.map(|backlog| (from, backlog)));
        self.stopping.retain(|node, at| *node != from && now - *at < timing.scale(MAX_DELAY));
        self.stopping.extend(feedback.stopping.then_some((from, now)));
        self.measure_intake(from, feedback.bytes, timing.scale(SATURATION), now);
        let members = raft.members().addresses();
        let goal = raft.last_committed();
        if feedback.has_deferred {
            self.deferred_at.insert(from, raft.log().last());
        }
        self.deferred_at.retain(|node, _| members.contains_key(node));
        self.intakes.retain(|node, _| members.contains_key(node));
        let lacks = |node: &NodeId| *node != raft.node() && raft.last_matched_entry(*node) < goal;
        self.backlogs.retain(|node, _| members.contains_key(node));
        self.rounds.retain(|node, _| members.contains_key(node) && lacks(node));
        for node in members.keys().copied().filter(lacks) {
            let first = Round { goal, begun: now, previous: Duration::ZERO };
            let round = self.rounds.entry(node).or_insert(first);
            if raft.last_matched_entry(node) >= round.goal {
                *round = Round { previous: now - round.begun, ..first };
            }
        }
    }

    fn measure_intake(&mut self, node: NodeId, bytes: u64, saturation: Duration, now: BootInstant) {
        if self.time_to_store(node) < saturation {
            // The follower is keeping up, so its measured throughput is normally discarded. Keep it
            // while a shutdown is pending, because writes are throttled to that rate and the
            // follower would otherwise fall behind again.
            if !self.expects_stop() {
                self.intakes.remove(&node);
            } else if let Some(intake) = self.intakes.get_mut(&node) {
                intake.period = None;
            }
        } else if bytes > 0 {
            let intake = self.intakes.entry(node).or_default();
            let (begun, sum) = intake.period.map_or((now, 0), |(begun, sum)| (begun, sum + bytes));
            intake.period = Some((begun, sum));
            if now - begun >= saturation {
                let rate = NonZeroU64::new((sum as f64 / (now - begun).as_secs_f64()) as u64);
                *intake = ThroughputMeter { period: Some((now, 0)), rate };
            }
        }
    }

    /// Returns whether any follower reported unapplied entries in its last response.
    pub fn has_backlog(&self) -> bool {
        self.backlogs.values().any(|backlog| !backlog.time.is_zero())
    }

    /// Returns whether a follower has refused entries for lack of disk space and has not caught up
    /// since. It has caught up once it has all entries that the leader had at the time of the
    /// refusal.
    pub fn is_deferring(&self, raft: &Raft, node: NodeId) -> bool {
        self.is_current(raft)
            && self.deferred_at.get(&node).is_some_and(|end| raft.last_matched_entry(node) < *end)
    }

    fn is_current(&self, raft: &Raft) -> bool {
        self.term == raft.term() && raft.leader() == Some(raft.node())
    }

    fn time_to_store(&self, node: NodeId) -> Duration {
        let time = |round: &Round| round.previous.max(BootInstant::now() - round.begun);
        self.rounds.get(&node).map(time).unwrap_or_default()
    }

    /// Returns the lag of follower `node` if it exceeds the limit and this node is the leader.
    pub fn follower_lag_if_over_limit(
        &self,
        raft: &Raft,
        node: NodeId,
        timing: Timing,
    ) -> Option<Duration> {
        lag_if_over_limit(self.time_to_store(node), self.backlogs.get(&node).copied(), timing)
            .filter(|_| self.is_current(raft))
    }

    /// Returns the write limits needed for a majority of the voters to keep up. The limits are
    /// based on the slowest voter that is needed to form a majority. Returns `None` if no limits
    /// are needed or this node is not the leader.
    pub fn backpressure(&self, raft: &Raft, timing: Timing) -> Option<Backpressure> {
        if (self.backlogs.is_empty() && !self.expects_stop()) || !self.is_current(raft) {
            return None;
        }
        let mut backlog = None;
        let mut rate = None;
        for voters in raft.members().voter_sets() {
            backlog = backlog.max(self.backlog_of_majority(voters, timing));
            for node in self.majority_after_stop(raft, voters) {
                backlog = backlog.max(self.backlogs.get(&node).copied());
                let own = self.intakes.get(&node).and_then(|intake| intake.rate);
                rate = rate.into_iter().chain(own).min();
            }
        }
        (backlog.is_some() || rate.is_some()).then(|| {
            let Backlog { time, effect_time, .. } = backlog.unwrap_or_default();
            Backpressure { backlog: time, effect_time, rate, target: timing.scale(TARGET_BACKLOG) }
        })
    }

    fn backlog_of_majority(&self, voters: &BTreeSet<NodeId>, timing: Timing) -> Option<Backlog> {
        // Exclude followers that are not receiving entries. Their empty backlog would make them
        // look up to date, although they contribute nothing to the quorum.
        let receiving =
            voters.iter().filter(|it| self.time_to_store(**it) <= timing.scale(MAX_DELAY));
        let mut backlogs: Vec<_> = receiving.map(|it| self.backlogs.get(it).copied()).collect();
        backlogs.sort_unstable();
        backlogs.get(voters.len() / 2).copied().flatten()
    }

    /// Returns the fastest voters that are not about to shut down, just enough of them to form a
    /// majority. The result is empty if no voter is shutting down, or if the remaining voters
    /// cannot form a majority.
    fn majority_after_stop(&self, raft: &Raft, voters: &BTreeSet<NodeId>) -> Vec<NodeId> {
        let stops = |node: &NodeId| {
            self.stopping.contains_key(node) || (self.own_stop && *node == raft.node())
        };
        let mut staying: Vec<_> = voters.iter().copied().filter(|node| !stops(node)).collect();
        let majority = voters.len() / 2 + 1;
        if !(majority..voters.len()).contains(&staying.len()) {
            return Vec::new();
        }
        staying.sort_by_cached_key(|node| {
            self.time_to_store(*node) + self.backlogs.get(node).copied().unwrap_or_default().time
        });
        staying.truncate(majority);
        staying
    }
}
