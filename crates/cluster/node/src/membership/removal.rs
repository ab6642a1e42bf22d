//! Draining a node: its replicas and leaderships move elsewhere. Removing a node: it is drained,
//! and then forgotten.

use aryavarth_topology::{Change, NodeId, NodeState, Topology, check_drain};

use crate::error::NodeError;
use crate::meta_group::MetaGroup;

/// Whether a drain may leave shards with fewer copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Copies {
    Keep,
    GiveUp,
}

pub(crate) async fn remove(
    meta: &MetaGroup,
    topology: &Topology,
    node: u64,
    copies: Copies,
) -> Result<(), NodeError> {
    if topology.nodes().len() == 1 {
        let why = "the last node of a cluster cannot be removed";
        return Err(NodeError::Refused(why.to_owned()));
    }
    drain(meta, node, copies).await?;
    // The reconciler removes the node once it is empty.
    meta.log(&Change::note_leaving(NodeId(node))).await
}

/// Moves all replicas off a node, unless it is already drained or removed.
pub(crate) async fn drain(meta: &MetaGroup, node: u64, copies: Copies) -> Result<(), NodeError> {
    let node = NodeId(node);
    // Decided on the newest topology: of two concurrent drains, the second must see the first.
    let decide = |topology: &Topology| {
        let known = topology.node(node);
        let known = known.ok_or(aryavarth_topology::Error::UnknownNode { node })?;
        match (known.state, copies) {
            (state @ NodeState::Gone, _) => Ok(Change::SetNodeState { node, state }),
            (_, Copies::GiveUp) => Ok(Change::ForceDrain { node }),
            (_, Copies::Keep) => {
                check_drain(topology, node)?;
                Ok(Change::SetNodeState { node, state: NodeState::Draining })
            }
        }
    };
    meta.change(decide).await.map(drop)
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
    meta.log(&Change::SetNodeState { node, state }).await
}
