//! Drains and removes nodes. Draining moves a node's replicas and leaderships to other nodes, and
//! removal then deletes the drained node from the topology.

use aryavarth_topology::{NodeId, NodeState, Topology, TopologyChange, check_drain};

use crate::error::NodeError;
use crate::meta_group::MetaGroup;

/// Whether draining a node may reduce the number of replicas of its shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RedundancyPolicy {
    Keep,
    GiveUp,
}

pub(crate) async fn remove(
    meta: &MetaGroup,
    topology: &Topology,
    node: u64,
    copies: RedundancyPolicy,
) -> Result<(), NodeError> {
    if topology.nodes().len() == 1 {
        let why = "the last node of a cluster cannot be removed";
        return Err(NodeError::Refused(why.to_owned()));
    }
    drain(meta, node, copies).await?;
    // The reconciler removes the node once it is empty.
    meta.commit_change(&TopologyChange::request_removal(NodeId(node))).await
}

/// Moves all replicas off a node, unless it is already drained or removed.
pub(crate) async fn drain(
    meta: &MetaGroup,
    node: u64,
    copies: RedundancyPolicy,
) -> Result<(), NodeError> {
    let node = NodeId(node);
    // Base the decision on the latest topology, so that if two drains are requested concurrently,
    // the second one takes the first into account.
    let decide = |topology: &Topology| {
        let known = topology.node(node);
        let known = known.ok_or(aryavarth_topology::Error::UnknownNode { node })?;
        match (known.state, copies) {
            (state @ NodeState::Gone, _) => Ok(TopologyChange::SetNodeState { node, state }),
            (_, RedundancyPolicy::GiveUp) => Ok(TopologyChange::ForceDrain { node }),
            (_, RedundancyPolicy::Keep) => {
                check_drain(topology, node)?;
                Ok(TopologyChange::SetNodeState { node, state: NodeState::Draining })
            }
        }
    };
    meta.commit_change_with(decide).await.map(drop)
}

pub(crate) async fn set_state(
    meta: &MetaGroup,
    topology: &Topology,
    node: u64,
    state: NodeState,
) -> Result<(), NodeError> {
    let node = NodeId(node);
    let known = topology.node(node).ok_or(aryavarth_topology::Error::UnknownNode { node })?;
    if known.state == state {
        return Ok(());
    }
    meta.commit_change(&TopologyChange::SetNodeState { node, state }).await
}
