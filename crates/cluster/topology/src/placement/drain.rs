//! Checks whether a node can be drained without reducing the number of replicas.
//!
//! ```text
//!  3 nodes, 3 replicas per shard ─ drain a node ─▶ 2 nodes, 1 replica (the count must be odd)
//! ```
//!
//! A drain that would reduce the number of replicas could not finish until another node joined, so
//! it is rejected immediately. The check compares each group's current live replicas with the
//! placement that would result without the node.

use super::desired_placement;
use crate::error::{Error, Result};
use crate::node::{NodeId, NodeSet, NodeState};
use crate::shards::{META_GROUP, ShardId};
use crate::topology::{Replicas, Topology, TopologyChange};

/// Checks that draining an active node would not leave any group with fewer replicas than it has
/// now. Nodes that are not active always pass.
///
/// Replicas in excess of the replication factor are not counted, because they will be removed
/// anyway. The meta group is allowed to shrink to three.
///
/// # Errors
/// Returns [`Error::GivesUpCopies`] for the group that would have the fewest replicas left, or
/// [`Error::UnknownNode`] if the node does not exist.
pub fn check_drain(topology: &Topology, node: NodeId) -> Result<()> {
    let known = topology.node(node).ok_or(Error::UnknownNode { node })?;
    if known.state != NodeState::Active {
        return Ok(());
    }
    let mut without = topology.clone();
    without.apply(&TopologyChange::ForceDrain { node })?;
    let gone = topology.nodes_in_state(NodeState::Gone);
    let groups = topology.groups().zip(desired_placement(&without).into_values());
    let losses = groups.filter_map(|((shard, group), wanted)| {
        let now = copies(topology, shard, group, &gone);
        let left = (&wanted - &gone).len();
        (left < now).then_some((left, shard, now))
    });
    // On a tie, report a data shard rather than the meta group.
    match losses.min_by_key(|(left, shard, _)| (*left, *shard == META_GROUP)) {
        Some((left, shard, now)) => Err(Error::GivesUpCopies { node, shard, now, left }),
        None => Ok(()),
    }
}

/// Counts a group's live replicas, up to the number that it is required to have.
fn copies(topology: &Topology, shard: ShardId, group: &Replicas, gone: &NodeSet) -> usize {
    (&group.voters - gone).len().min(usize::from(topology.required_replicas(shard).get()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{active_topology, new_node, place_replicas, set_node_state};

    /// Builds a topology of active nodes in which `voters` hold the replicas of every group.
    fn holding(factor: u8, nodes: usize, voters: &[u64]) -> Topology {
        let mut topology = active_topology(2, factor, &vec![None; nodes]);
        (0..=2).for_each(|shard| place_replicas(&mut topology, shard, voters));
        topology
    }

    /// Returns the group that draining `node` would shrink, with its replica counts before and
    /// after.
    fn loss(topology: &Topology, node: u64) -> Option<(u16, usize, usize)> {
        match check_drain(topology, NodeId(node)) {
            Ok(()) => None,
            Err(Error::GivesUpCopies { node: of, shard, now, left }) if of == NodeId(node) => {
                Some((shard.0, now, left))
            }
            Err(error) => panic!("{error}"),
        }
    }

    #[test]
    fn one_of_three_nodes_cannot_be_drained() {
        let topology = holding(3, 3, &[1, 2, 3]);
        assert_eq!(loss(&topology, 3), Some((1, 3, 1)));
        let text = check_drain(&topology, NodeId(3)).unwrap_err().to_string();
        assert!(text.contains("1 copy instead of 3"), "{text}");
        // The message must not suggest lowering the replication factor. If another node is dead,
        // that would drop one of the two remaining replicas.
        assert!(!text.contains("factor") && text.contains("FORCE"), "{text}");
    }

    #[test]
    fn one_of_four_nodes_can_be_drained_if_the_fourth_is_active() {
        let mut topology = holding(3, 3, &[1, 2, 3]);
        topology.apply(&TopologyChange::AddNode(new_node(4, None))).unwrap();
        assert_eq!(loss(&topology, 3), Some((1, 3, 1)), "a joining node may never become active");
        set_node_state(&mut topology, 4, NodeState::Active);
        assert_eq!(loss(&topology, 3), None);
        // Node 3 is still being drained, so no node could take the replicas of node 2.
        set_node_state(&mut topology, 3, NodeState::Draining);
        assert_eq!(loss(&topology, 2), Some((1, 3, 1)));
        assert_eq!(loss(&topology, 3), None, "it is being drained already");
    }

    #[test]
    fn copies_beyond_the_factor_may_go() {
        // The replication factor was just lowered from five to three, and no replica has been
        // removed yet.
        let topology = holding(3, 5, &[1, 2, 3, 4, 5]);
        assert_eq!(loss(&topology, 5), None);
        assert_eq!(loss(&holding(5, 5, &[1, 2, 3, 4, 5]), 5), Some((1, 5, 3)));
        assert_eq!(loss(&holding(5, 6, &[1, 2, 3, 4, 5]), 5), None);
    }

    #[test]
    fn the_meta_group_keeps_three_whatever_the_factor() {
        let mut topology = holding(1, 3, &[1]);
        assert_eq!(loss(&topology, 3), None);
        place_replicas(&mut topology, 0, &[1, 2, 3]);
        assert_eq!(loss(&topology, 3), Some((0, 3, 1)));
        let text = check_drain(&topology, NodeId(3)).unwrap_err().to_string();
        assert!(text.contains("the meta group would have 1 copy instead of 3"), "{text}");
    }

    #[test]
    fn copies_that_never_existed_are_not_lost() {
        // In both cases each group has only one replica. A two-node cluster never has more than
        // one, and the three-node cluster has not created its other replicas yet.
        assert_eq!(loss(&holding(3, 2, &[1]), 2), None);
        assert_eq!(loss(&holding(3, 3, &[1]), 2), None);
        // The last node keeps its replicas.
        assert_eq!(loss(&holding(3, 1, &[1]), 1), None);
    }

    #[test]
    fn copies_on_gone_nodes_do_not_count() {
        let mut topology = holding(3, 3, &[1, 2, 3]);
        set_node_state(&mut topology, 3, NodeState::Gone);
        assert_eq!(loss(&topology, 3), None);
        assert_eq!(loss(&topology, 2), Some((1, 2, 1)));
        // After the drain, the shard would keep three replicas, but two of them would be on nodes
        // in the `Gone` state.
        let mut topology = holding(5, 5, &[1, 2, 3, 4, 5]);
        set_node_state(&mut topology, 4, NodeState::Gone);
        set_node_state(&mut topology, 5, NodeState::Gone);
        assert_eq!(loss(&topology, 3), Some((1, 3, 2)));
    }

    #[test]
    fn an_unknown_node_is_refused() {
        let error = check_drain(&holding(3, 3, &[1]), NodeId(9)).unwrap_err();
        assert_eq!(error, Error::UnknownNode { node: NodeId(9) });
    }
}
