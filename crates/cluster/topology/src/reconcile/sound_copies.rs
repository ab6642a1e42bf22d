//! Checks whether a move would drop a healthy replica that its group still needs.
//!
//! Placement does not know which nodes are reachable, and a node can fail while data is being
//! copied. Each move is therefore checked when it begins, and rechecked until the group changes its
//! voters.

use crate::node::{NodeId, NodeSet, NodeState};
use crate::reconcile::{Reachability, View};
use crate::shards::ShardId;
use crate::topology::{CorruptionState, ReplicaMove};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MoveSafety {
    Safe,
    /// The move becomes safe once the unreachable or broken voters in its target set recover.
    Waits,
    /// The move would remove a healthy replica and leave the group with too few.
    Unsafe,
}

impl View<'_> {
    pub(super) fn assess_move_safety(
        &self,
        shard: ShardId,
        voters: &NodeSet,
        step: &ReplicaMove,
    ) -> MoveSafety {
        if !step.remove.is_disjoint(&self.topology.force_draining_nodes()) {
            return MoveSafety::Safe;
        }
        // Never require more replicas than the group currently has. Otherwise, a cluster that is
        // too small for its replication factor could not move any replicas.
        let needed = usize::from(self.topology.required_replicas(shard).get()).min(voters.len());
        let outcome = step.resulting_voters(voters);
        let leaves_too_few = |counts: &dyn Fn(NodeId) -> bool| {
            step.remove.iter().any(|&node| counts(node))
                && outcome.iter().filter(|&&node| counts(node)).count() < needed
        };
        let answers = |node| self.is_sound(node) && self.observed.reaches(node);
        let works = |node| self.is_sound(node) && !self.observed.broken.contains(&(shard, node));
        if leaves_too_few(&|node| self.is_sound(node)) {
            MoveSafety::Unsafe
        } else if leaves_too_few(&answers)
            || leaves_too_few(&works)
            || leaves_too_few(&|node| answers(node) && works(node))
        {
            MoveSafety::Waits
        } else {
            MoveSafety::Safe
        }
    }

    /// Returns whether a node's replicas can still be relied on. They cannot if the node is gone,
    /// is lost, or is leaving the cluster because of corruption.
    fn is_sound(&self, node: NodeId) -> bool {
        self.state(node) != Some(NodeState::Gone)
            && self.observed.reachability(node) != Reachability::Lost
            && self.topology.corruption_state(node) != Some(CorruptionState::Goes)
    }
}
