//! Advances a replica move that is in progress. The next step follows from the group's observed
//! state:
//!
//! | observed state | next step |
//! |---|---|
//! | the group has its target voters | remove leftover learners, then `FinishMove` |
//! | the voters are not the old set, the target set or their union | abort, because the topology was wrong about the group |
//! | the move cannot succeed or would drop a needed replica, and no new node votes yet | remove the new learners, then `AbortMove` |
//! | the move is waiting for a voter that is being drained | abort, so that this voter is replaced first |
//! | a new node is not a learner yet | `AddLearner`, or wait until it is reachable |
//! | a new node is still catching up | wait |
//! | a healthy voter would be removed while a needed one is unreachable or broken | wait |
//! | the target voters lack a reachable, up-to-date majority | wait |
//! | the leader and all other voters are being removed | `ChangeVoters` to the union of old and new voters |
//! | the leader is being removed | `TransferLeader` to an up-to-date remaining voter, or wait for one |
//! | otherwise | `ChangeVoters` to the target voters |

use crate::node::{NodeId, NodeSet, NodeState};
use crate::reconcile::sound_copies::MoveSafety;
use crate::reconcile::{Reachability, ReconcileStep, ShardObservation, View};
use crate::shards::ShardId;
use crate::topology::{ReplicaMove, Replicas, TopologyChange};

pub(super) struct RunningMove<'c> {
    pub view: &'c View<'c>,
    pub shard: ShardId,
    pub group: &'c Replicas,
    pub step: &'c ReplicaMove,
    pub observation: &'c ShardObservation,
}

impl RunningMove<'_> {
    /// Returns the move's next step, or `None` if it must wait.
    pub fn next_step(&self) -> Option<ReconcileStep> {
        let shard = self.shard;
        let outcome = self.group.target_voters();
        if self.observation.voters == outcome {
            let step = self.step.clone();
            return Some(match self.observation.learners.first() {
                Some(&node) => ReconcileStep::RemoveLearner { shard, node },
                None => ReconcileStep::Log(TopologyChange::FinishMove { shard, step }),
            });
        }
        let before = &self.group.voters;
        let both: NodeSet = before.union(&outcome).copied().collect();
        let is_known = self.observation.voters == *before || self.observation.voters == both;
        // Check whether the move is safe only while the set of voters is still unchanged. Once a
        // new node has become a voter, the move can no longer be aborted.
        let safety = match self.observation.voters == *before {
            true => self.view.assess_move_safety(shard, before, self.step),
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
            return self.reaches(node).then_some(ReconcileStep::AddLearner { shard, node });
        }
        let ready = fresh().all(|node| self.reaches(node) && self.is_caught_up(node));
        if !ready || safety == MoveSafety::Waits || !self.can_commit(&outcome) {
            return None;
        }
        if outcome.contains(&self.observation.leader) {
            return Some(ReconcileStep::ChangeVoters { shard, voters: outcome });
        }
        if outcome.is_disjoint(&self.observation.voters) {
            return self
                .can_commit(&both)
                .then_some(ReconcileStep::ChangeVoters { shard, voters: both });
        }
        self.successor(&outcome).map(|to| ReconcileStep::TransferLeader { shard, to })
    }

    /// Returns whether the move should be aborted. This is the case if a node being added is
    /// stalled or no longer active, or if a majority of the target voters is lost. Always returns
    /// `false` once any added node has become a voter.
    fn cannot_succeed(&self, outcome: &NodeSet) -> bool {
        if !self.step.add.is_disjoint(&self.observation.voters) {
            return false;
        }
        let lost = |node: &NodeId| {
            self.view.state(*node) == Some(NodeState::Gone)
                || self.view.observed.reachability(*node) == Reachability::Lost
        };
        // Check for lost nodes in addition to inactive ones. A lost node might not have been marked
        // as gone yet, because another group may still depend on it.
        let leaves =
            |node: &NodeId| self.view.state(*node) != Some(NodeState::Active) || lost(node);
        let is_stalled =
            |node: &NodeId| self.view.observed.stalled.contains(node) && !self.is_caught_up(*node);
        let alive = outcome.iter().filter(|node| !lost(node)).count();
        self.step.add.iter().any(|node| leaves(node) || is_stalled(node))
            || alive * 2 <= outcome.len()
    }

    /// Returns whether `outcome`, the set of voters after the move, includes a node that is being
    /// drained and whose replica is unreachable or broken.
    fn blocks_drain(&self, outcome: &NodeSet) -> bool {
        let view = self.view;
        let is_missing =
            |node| !self.reaches(node) || view.observed.broken.contains(&(self.shard, node));
        outcome.iter().any(|&it| view.state(it) == Some(NodeState::Draining) && is_missing(it))
    }

    /// Returns the next step in aborting the move: removing any learners first, then logging the
    /// abort.
    fn abort(&self) -> ReconcileStep {
        let shard = self.shard;
        let step = self.step.clone();
        match self.observation.learners.first() {
            Some(&node) => ReconcileStep::RemoveLearner { shard, node },
            None => ReconcileStep::Log(TopologyChange::AbortMove { shard, step }),
        }
    }

    /// Returns whether a majority of `voters` is reachable and caught up, so that they could commit
    /// entries immediately.
    fn can_commit(&self, voters: &NodeSet) -> bool {
        // Always count the leader as reachable, because it sent this observation. This matters
        // because a leader that was removed and has since returned may still be marked as lost.
        let able = |&&node: &&NodeId| {
            node == self.observation.leader || self.reaches(node) && self.is_caught_up(node)
        };
        voters.iter().filter(able).count() * 2 > voters.len()
    }

    /// Chooses a remaining voter to take over from a leader that is being removed.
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
        let is_preferred =
            |node| topology.node(node).is_some_and(|it| it.is_in_zone(zone.as_ref()));
        staying.into_iter().min_by_key(|&node| (leaves(node), !is_preferred(node), led(node), node))
    }

    fn reaches(&self, node: NodeId) -> bool {
        self.view.observed.reaches(node)
    }

    fn is_caught_up(&self, node: NodeId) -> bool {
        self.observation.caught_up.contains(&node)
    }
}
