//! Readmits removed nodes that are still running during a recovery, so that their replicas can be
//! used.
//!
//! A readmitted node can safely keep its id, because it still has all its Raft votes and log
//! entries.

use std::collections::BTreeMap;

use aryavarth_topology::{Incarnation, NewNode, NodeId, NodeState, Topology, TopologyChange, Zone};
use tokio::time::Instant;

use crate::error::NodeError;
use crate::knowledge::is_removed;
use crate::messages::recovery::NodeRecord;
use crate::recovery::service::RecoveryService;
use crate::timeouts::FAILURE_TIMEOUT;

impl NodeRecord {
    pub(super) fn for_local_node(service: &RecoveryService) -> NodeRecord {
        let options = &service.context.options;
        NodeRecord {
            id: service.knowledge.id().0,
            incarnation: service.identity.incarnation.0,
            client: options.client.to_string(),
            peer: options.peer.to_string(),
            zone: options.zone.as_ref().map(Zone::to_string),
        }
    }

    pub(super) fn needs_readmission(&self, topology: &Topology) -> bool {
        topology.node(NodeId(self.id)).is_none_or(|node| node.state == NodeState::Gone)
    }

    /// Returns the line that announces this node's readmission in the recovery plan.
    pub(super) fn describe(&self) -> String {
        format!("node {} ({}): was removed; becomes a member again", self.id, self.client)
    }
}

/// Returns the topology changes that readmit `nodes`. Apply them after excluding the lost nodes,
/// whose addresses the readmitted nodes may now be using.
pub(super) fn readmission_changes(nodes: &[NodeRecord]) -> Result<Vec<TopologyChange>, NodeError> {
    let mut changes = Vec::new();
    for node in nodes {
        changes.push(TopologyChange::cancel_removal(NodeId(node.id)));
        changes.push(TopologyChange::ReadmitNode(NewNode {
            id: NodeId(node.id),
            incarnation: Incarnation(node.incarnation),
            client: node.client.parse()?,
            peer: node.peer.parse()?,
            zone: node.zone.as_deref().map(str::parse).transpose()?,
        }));
    }
    Ok(changes)
}

/// Returns the peer addresses of removed nodes that are still sending heartbeats to this node.
pub(super) fn running_removed_nodes(
    service: &RecoveryService,
    topology: &Topology,
) -> BTreeMap<u64, String> {
    let known = service.knowledge.lock();
    let timeout = service.knowledge.timing().scale(FAILURE_TIMEOUT);
    let running = known.last_seen.heartbeats().filter(|(node, _)| {
        is_removed(topology, *node) && known.last_seen.is_running(*node, Instant::now(), timeout)
    });
    running.map(|(node, heartbeat)| (node.0, heartbeat.peer.clone())).collect()
}
