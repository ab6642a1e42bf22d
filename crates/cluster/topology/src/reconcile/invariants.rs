//! Asserts the reconciler's invariants for every step that it returns.
//!
//! The invariants hold for any valid topology and any observation, even a contradictory one, so a
//! bad report from a peer cannot trigger these assertions.

use crate::node::{NodeId, NodeSet, NodeState};
use crate::reconcile::sound_copies::MoveSafety;
use crate::reconcile::{MembershipState, ReconcileStep, ShardObservation, View};
use crate::shards::ShardId;
use crate::topology::{ReplicaMove, Replicas, TopologyChange};

impl View<'_> {
    pub(super) fn assert_allowed(&self, step: &ReconcileStep) {
        match step {
            ReconcileStep::Log(TopologyChange::BeginMove { shard, step }) => {
                self.assert_may_begin(*shard, step)
            }
            ReconcileStep::Log(TopologyChange::RemoveNode { node }) => {
                let is_named = self.topology.groups_on_node(*node).next().is_some();
                assert!(!is_named && !self.observed.is_member(*node), "a group lists node {node}");
            }
            ReconcileStep::Log(TopologyChange::SetNodeState { node, state: NodeState::Gone }) => {
                assert!(self.can_spare(*node), "a group has no majority without node {node}");
            }
            ReconcileStep::Log(_) => {}
            ReconcileStep::ChangeVoters { shard, voters } => self.assert_may_vote(*shard, voters),
            ReconcileStep::AddLearner { shard, node } => {
                let (group, _) = self.stable_group(*shard);
                assert!(group.learners().any(|it| it == *node), "no move needs {step:?}");
            }
            ReconcileStep::RemoveLearner { shard, node } => {
                let (_, seen) = self.stable_group(*shard);
                assert!(seen.learners.contains(node), "{step:?} names no learner");
            }
            ReconcileStep::Split { shard, .. } => {
                let (group, seen) = self.stable_group(*shard);
                assert!(group.running.is_none() && seen.learners.is_empty(), "shard {shard} moves");
            }
            ReconcileStep::TransferLeader { shard, to } => {
                let (_, seen) = self.stable_group(*shard);
                let is_able = seen.voters.contains(to) && self.may_lead(seen, *to);
                assert!(is_able, "node {to} cannot lead shard {shard}");
            }
        }
    }

    fn stable_group(&self, shard: ShardId) -> (&Replicas, &ShardObservation) {
        let seen = &self.observed.shards[&shard];
        assert_eq!(
            seen.membership,
            MembershipState::Stable,
            "two changes of shard {shard} at once"
        );
        (&self.topology.groups[&shard], seen)
    }

    fn assert_may_begin(&self, shard: ShardId, step: &ReplicaMove) {
        let (group, seen) = self.stable_group(shard);
        assert!(group.running.is_none(), "two moves of shard {shard} at once");
        assert_eq!(
            self.assess_move_safety(shard, &group.voters, step),
            MoveSafety::Safe,
            "shard {shard}"
        );
        let busy = self.copies_in_flight();
        let sender = step.add.first().map(|_| &seen.leader);
        for node in step.add.iter().chain(sender) {
            let copies = busy.get(node).copied().unwrap_or(0);
            assert!(copies < self.limits.copies_per_node, "node {node} copies too many shards");
        }
    }

    fn assert_may_vote(&self, shard: ShardId, voters: &NodeSet) {
        let (group, seen) = self.stable_group(shard);
        let step = ReplicaMove { add: voters - &seen.voters, remove: &seen.voters - voters };
        assert!(step.add.is_subset(&seen.caught_up), "a new voter of shard {shard} is behind");
        assert!(!step.remove.contains(&seen.leader), "the leader of shard {shard} loses its vote");
        let answers = |node: &&NodeId| **node == seen.leader || self.observed.reaches(**node);
        let answering = voters.iter().filter(answers).count();
        assert!(2 * answering > voters.len(), "shard {shard} loses its majority");
        // Check that the move is safe only if the voters have not changed yet. Once a new node has
        // become a voter, the move can no longer be aborted.
        if seen.voters == group.voters {
            assert_eq!(
                self.assess_move_safety(shard, &seen.voters, &step),
                MoveSafety::Safe,
                "shard {shard}"
            );
        }
    }
}
