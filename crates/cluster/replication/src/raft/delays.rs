//! How far the followers of a leader are behind, in time. All judgements of health begin here.
//!
//! ```text
//!  committed ── network, sync ──▶ stored ── backlog ──▶ applied
//!  └──────────────────── the delay ───────────────────────────┘
//! ```
//!
//! The leader measures the first part in *rounds*: it notes its commit position, and waits until the
//! follower has it. The follower [estimates](crate::raft::backlog) the second part.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::time::Duration;

use aryavarth_topology::Backpressure;

use crate::entry_log::{EntryId, Term};
use crate::raft::backlog::Backlog;
use crate::raft::entry::Raft;
use crate::raft::timing::{Timeout, Timing};
use crate::runtime::Moment;
use crate::security::identity::NodeId;

/// The backlog towards which [`Backpressure`] steers a majority of the replicas.
const TARGET_BACKLOG: Timeout = Timeout::from_millis(750);
/// A replica with a longer delay is *behind*. With an election of 2 s, and a second for the report,
/// a failure then could stop writes for more than 5 s.
const MAX_DELAY: Timeout = Timeout::from_secs(2);
/// A younger backlog does not count: its estimate may come from other kinds of writes.
const MIN_AGE: Timeout = Timeout::from_secs(1);
/// A follower that needs this long for a round receives entries as fast as it can. Its speed is then
/// measured in periods of this length.
const SATURATION: Timeout = Timeout::from_secs(1);

/// The delay of a replica, if it is behind. It needs `to_store` for the committed entries.
pub(crate) fn behind(
    to_store: Duration,
    backlog: Option<Backlog>,
    timing: Timing,
) -> Option<Duration> {
    let lasting = backlog.filter(|backlog| backlog.age >= timing.of(MIN_AGE));
    Some(to_store + lasting.unwrap_or_default().time).filter(|delay| *delay > timing.of(MAX_DELAY))
}

#[derive(Clone, Copy)]
struct Round {
    goal: Option<EntryId>,
    begun: Moment,
    /// How long the round before it took.
    previous: Duration,
}

/// What an answer says about a follower.
#[derive(Clone, Copy)]
pub(crate) struct Feedback {
    pub backlog: Option<Backlog>,
    /// Of the entries in the request.
    pub bytes: u64,
    pub stopping: bool,
}

/// How fast a follower receives and stores entries.
#[derive(Default)]
struct Intake {
    /// The start of the running measurement, and its bytes so far.
    period: Option<(Moment, u64)>,
    /// Bytes a second.
    rate: Option<NonZeroU64>,
}

#[derive(Default)]
pub(crate) struct Delays {
    term: Term,
    /// Of the followers that lack committed entries.
    rounds: BTreeMap<NodeId, Round>,
    backlogs: BTreeMap<NodeId, Backlog>,
    intakes: BTreeMap<NodeId, Intake>,
    /// The followers that will stop, and when they last said so.
    stopping: BTreeMap<NodeId, Moment>,
    own_stop: bool,
}

impl Delays {
    pub fn expect_own_stop(&mut self) {
        self.own_stop = true;
    }

    pub fn expects_own_stop(&self) -> bool {
        self.own_stop
    }

    fn expects_stop(&self) -> bool {
        self.own_stop || !self.stopping.is_empty()
    }

    /// Call this after `raft` has processed an answer of `from`.
    pub fn note(&mut self, raft: &Raft, from: NodeId, feedback: Feedback, timing: Timing) {
        if self.term != raft.term() {
            *self = Delays { term: raft.term(), own_stop: self.own_stop, ..Delays::default() };
        }
        if !self.is_current(raft) {
            return;
        }
        let now = Moment::now();
        self.backlogs.remove(&from);
        self.backlogs.extend(feedback.backlog.map(|backlog| (from, backlog)));
        self.stopping.retain(|node, at| *node != from && now - *at < timing.of(MAX_DELAY));
        self.stopping.extend(feedback.stopping.then_some((from, now)));
        self.measure_intake(from, feedback.bytes, timing.of(SATURATION), now);
        let members = raft.members().addresses();
        let goal = raft.last_committed();
        self.intakes.retain(|node, _| members.contains_key(node));
        let lacks = |node: &NodeId| *node != raft.node() && raft.matched(*node) < goal;
        self.backlogs.retain(|node, _| members.contains_key(node));
        self.rounds.retain(|node, _| members.contains_key(node) && lacks(node));
        for node in members.keys().copied().filter(lacks) {
            let first = Round { goal, begun: now, previous: Duration::ZERO };
            let round = self.rounds.entry(node).or_insert(first);
            if raft.matched(node) >= round.goal {
                *round = Round { previous: now - round.begun, ..first };
            }
        }
    }

    fn measure_intake(&mut self, node: NodeId, bytes: u64, saturation: Duration, now: Moment) {
        if self.time_to_store(node) < saturation {
            // Until the stop is over, the speed stays known. The follower would fall behind again.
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
                *intake = Intake { period: Some((now, 0)), rate };
            }
        }
    }

    /// Whether a follower had entries left to apply at its last answer.
    pub fn has_backlog(&self) -> bool {
        self.backlogs.values().any(|backlog| !backlog.time.is_zero())
    }

    fn is_current(&self, raft: &Raft) -> bool {
        self.term == raft.term() && raft.leader() == Some(raft.node())
    }

    fn time_to_store(&self, node: NodeId) -> Duration {
        let time = |round: &Round| round.previous.max(Moment::now() - round.begun);
        self.rounds.get(&node).map(time).unwrap_or_default()
    }

    /// On the leader: the delay of a follower, if it is behind.
    pub fn of(&self, raft: &Raft, node: NodeId, timing: Timing) -> Option<Duration> {
        behind(self.time_to_store(node), self.backlogs.get(&node).copied(), timing)
            .filter(|_| self.is_current(raft))
    }

    /// On the leader: the limits that the slowest member of the fastest majority needs.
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
            Backpressure { backlog: time, effect_time, rate, target: timing.of(TARGET_BACKLOG) }
        })
    }

    fn backlog_of_majority(&self, voters: &BTreeSet<NodeId>, timing: Timing) -> Option<Backlog> {
        // A follower that receives no entries has no backlog, and is of no help.
        let receiving = voters.iter().filter(|it| self.time_to_store(**it) <= timing.of(MAX_DELAY));
        let mut backlogs: Vec<_> = receiving.map(|it| self.backlogs.get(it).copied()).collect();
        backlogs.sort_unstable();
        backlogs.get(voters.len() / 2).copied().flatten()
    }

    /// The fastest majority without the voters that will stop. Empty if none will, or too many.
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
