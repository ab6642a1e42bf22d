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
use std::time::Duration;

use crate::entry_log::{EntryId, Term};
use crate::raft::backlog::Backlog;
use crate::raft::backpressure::Backpressure;
use crate::raft::entry::Raft;
use crate::raft::timing::{Timeout, Timing};
use crate::runtime::Moment;
use crate::security::identity::NodeId;

/// A replica with a longer delay is *behind*. With an election of 2 s, and a second for the report,
/// a failure then could stop writes for more than 5 s.
const MAX_DELAY: Timeout = Timeout::from_secs(2);
/// A younger backlog does not count: its estimate may come from other kinds of writes.
const MIN_AGE: Timeout = Timeout::from_secs(1);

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

#[derive(Default)]
pub(crate) struct Delays {
    term: Term,
    /// Of the followers that lack committed entries.
    rounds: BTreeMap<NodeId, Round>,
    backlogs: BTreeMap<NodeId, Backlog>,
}

impl Delays {
    /// Call this after `raft` has processed an answer of `from`.
    pub fn note(&mut self, raft: &Raft, from: NodeId, backlog: Option<Backlog>, now: Moment) {
        if self.term != raft.term() {
            *self = Delays { term: raft.term(), ..Delays::default() };
        }
        if !self.is_current(raft) {
            return;
        }
        self.backlogs.remove(&from);
        self.backlogs.extend(backlog.map(|backlog| (from, backlog)));
        let (members, goal) = (raft.members().addresses(), raft.last_committed());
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
        if self.backlogs.is_empty() || !self.is_current(raft) {
            return None;
        }
        let of_majority = |voters: &BTreeSet<NodeId>| {
            // A follower that receives no entries has no backlog, and is of no help.
            let receiving =
                voters.iter().filter(|it| self.time_to_store(**it) <= timing.of(MAX_DELAY));
            let mut backlogs: Vec<_> = receiving.map(|it| self.backlogs.get(it).copied()).collect();
            backlogs.sort_unstable();
            backlogs.get(voters.len() / 2).copied().flatten()
        };
        let backlog = raft.members().voter_sets().iter().filter_map(of_majority).max()?;
        Some(Backpressure::new(backlog, timing))
    }
}
