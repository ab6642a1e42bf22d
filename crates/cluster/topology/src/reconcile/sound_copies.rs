//! Whether a move would drop a sound copy that its group needs.
//!
//! The placement does not know which nodes answer, and a node may fail while a move copies. So each
//! move is checked when it begins, and again until its group changes the voters.

use crate::node::{NodeId, NodeSet, NodeState};
use crate::reconcile::{Reachability, View};
use crate::shards::ShardId;
use crate::topology::{Corruption, Move};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MoveSafety {
    Safe,
    /// Safe once the unreachable or broken voters of its outcome are back.
    Waits,
    /// It removes a sound copy, and leaves too few.
    Unsafe,
}

impl View<'_> {
    pub(super) fn safety(&self, shard: ShardId, voters: &NodeSet, step: &Move) -> MoveSafety {
        if !step.remove.is_disjoint(&self.topology.forced_drains()) {
            return MoveSafety::Safe;
        }
        // A cluster that is too small for its replication factor can still move its copies.
        let needed = usize::from(self.topology.required_copies(shard).get()).min(voters.len());
        let outcome = step.outcome(voters);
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

    /// Whether the cluster still counts on the copies of a node.
    fn is_sound(&self, node: NodeId) -> bool {
        self.state(node) != Some(NodeState::Gone)
            && self.observed.reachability(node) != Reachability::Lost
            && self.topology.corruption(node) != Some(Corruption::Goes)
    }
}
