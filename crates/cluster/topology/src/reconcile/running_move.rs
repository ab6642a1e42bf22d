//! The steps of one move, from the observed state of its group.
//!
//! | observed | next |
//! |---|---|
//! | the voters of the outcome | remove leftover learners, then `FinishMove` |
//! | voters that are neither the old ones, nor the outcome, nor both | abort: the topology was wrong about the group |
//! | the move cannot succeed or would drop a needed copy, and no new node votes yet | remove the new learners, then `AbortMove` |
//! | the move waits for a voter that is being drained | abort, so that this voter is replaced first |
//! | a new node is not a learner yet | `AddLearner`, or wait until it is reachable |
//! | a new node is behind | wait |
//! | a working voter is removed, and a needed one is unreachable or broken | wait |
//! | no majority of the outcome is reachable and up to date | wait |
//! | the leader is removed, and no voter stays | `ChangeVoters` to old and new voters together |
//! | the leader is removed | `TransferLeader` to an up-to-date voter that stays, or wait for one |
//! | otherwise | `ChangeVoters` to the outcome |

use crate::node::{NodeId, NodeSet, NodeState};
use crate::reconcile::sound_copies::MoveSafety;
use crate::reconcile::{Reachability, ShardObservation, Step, View};
use crate::shards::ShardId;
use crate::topology::{Change, Move, Replicas};

pub(super) struct RunningMove<'c> {
    pub view: &'c View<'c>,
    pub shard: ShardId,
    pub group: &'c Replicas,
    pub step: &'c Move,
    pub observation: &'c ShardObservation,
}

impl RunningMove<'_> {
    /// The next step; `None` while waiting.
    pub fn next(&self) -> Option<Step> {
        let shard = self.shard;
        let outcome = self.group.outcome();
        if self.observation.voters == outcome {
            let step = self.step.clone();
            return Some(match self.observation.learners.first() {
                Some(&node) => Step::RemoveLearner { shard, node },
                None => Step::Log(Change::FinishMove { shard, step }),
            });
        }
        let before = &self.group.voters;
        let both: NodeSet = before.union(&outcome).copied().collect();
        let is_known = self.observation.voters == *before || self.observation.voters == both;
        // Once a new node votes, the move can only go forward.
        let safety = match self.observation.voters == *before {
            true => self.view.safety(shard, before, self.step),
            false => MoveSafety::Safe,
        };
        if !is_known || safety == MoveSafety::Unsafe || self.cannot_succeed(&outcome) {
            return Some(self.abort());
        }
        if safety == MoveSafety::Waits && self.blocks_drain(&outcome) {
            return Some(self.abort());
        }
        let fresh =
            || self.step.add.iter().copied().filter(|n| !self.observation.voters.contains(n));
        if let Some(node) = fresh().find(|node| !self.observation.learners.contains(node)) {
            return self.reaches(node).then_some(Step::AddLearner { shard, node });
        }
        let ready = fresh().all(|node| self.reaches(node) && self.has_all(node));
        if !ready || safety == MoveSafety::Waits || !self.can_commit(&outcome) {
            return None;
        }
        if outcome.contains(&self.observation.leader) {
            return Some(Step::ChangeVoters { shard, voters: outcome });
        }
        if outcome.is_disjoint(&self.observation.voters) {
            return self.can_commit(&both).then_some(Step::ChangeVoters { shard, voters: both });
        }
        self.successor(&outcome).map(|to| Step::TransferLeader { shard, to })
    }

    /// Whether to abort the move: no new node votes yet, and either a new node is not active any
    /// more or makes no progress, or a majority of the outcome is lost.
    fn cannot_succeed(&self, outcome: &NodeSet) -> bool {
        if !self.step.add.is_disjoint(&self.observation.voters) {
            return false;
        }
        let lost = |node: &NodeId| {
            self.view.state(*node) == Some(NodeState::Gone)
                || self.view.observed.reachability(*node) == Reachability::Lost
        };
        // A lost node need not be marked as gone: another group may still wait for it.
        let leaves =
            |node: &NodeId| self.view.state(*node) != Some(NodeState::Active) || lost(node);
        let is_stalled =
            |node: &NodeId| self.view.observed.stalled.contains(node) && !self.has_all(*node);
        let alive = outcome.iter().filter(|node| !lost(node)).count();
        self.step.add.iter().any(|node| leaves(node) || is_stalled(node))
            || alive * 2 <= outcome.len()
    }

    /// Whether the move keeps a draining node whose copy is missing.
    fn blocks_drain(&self, outcome: &NodeSet) -> bool {
        let view = self.view;
        let is_missing =
            |node| !self.reaches(node) || view.observed.broken.contains(&(self.shard, node));
        outcome.iter().any(|&it| view.state(it) == Some(NodeState::Draining) && is_missing(it))
    }

    /// The next step of aborting.
    fn abort(&self) -> Step {
        let shard = self.shard;
        let step = self.step.clone();
        match self.observation.learners.first() {
            Some(&node) => Step::RemoveLearner { shard, node },
            None => Step::Log(Change::AbortMove { shard, step }),
        }
    }

    /// Whether these voters could commit entries at once.
    fn can_commit(&self, voters: &NodeSet) -> bool {
        // The leader counts as reachable, because it sent the observation. It may count as lost if
        // it was removed and has returned.
        let able = |&&node: &&NodeId| {
            node == self.observation.leader || self.reaches(node) && self.has_all(node)
        };
        voters.iter().filter(able).count() * 2 > voters.len()
    }

    /// The next leader, if the current one is removed.
    fn successor(&self, outcome: &NodeSet) -> Option<NodeId> {
        let able = |node: &NodeId| self.view.may_lead(self.observation, *node);
        let mut staying: Vec<_> = outcome.intersection(&self.observation.voters).copied().collect();
        staying.retain(able);
        let led = |node: NodeId| {
            let shards = self.view.observed.shards.values();
            shards.filter(|observation| observation.leader == node).count()
        };
        let leaves = |node| !self.view.stays(node);
        let topology = self.view.topology;
        let zone = self.view.topology.leader_zone();
        let is_preferred = |node| topology.node(node).is_some_and(|it| it.is_in(zone.as_ref()));
        staying.into_iter().min_by_key(|&node| (leaves(node), !is_preferred(node), led(node), node))
    }

    fn reaches(&self, node: NodeId) -> bool {
        self.view.observed.reaches(node)
    }

    fn has_all(&self, node: NodeId) -> bool {
        self.observation.caught_up.contains(&node)
    }
}
