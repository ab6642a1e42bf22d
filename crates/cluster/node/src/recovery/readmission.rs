//! Removed nodes that run during a recovery become members again, so that it can use their copies.
//!
//! Such a node keeps its id: it has forgotten no vote and no entry.

use std::collections::BTreeMap;

use aryavarth_topology::{Change, Incarnation, NewNode, NodeId, NodeState, Topology, Zone};
use tokio::time::Instant;

use crate::error::NodeError;
use crate::knowledge::is_removed;
use crate::messages::recovery::NodeRecord;
use crate::recovery::service::RecoveryService;
use crate::timeouts::FAILURE_TIMEOUT;

impl NodeRecord {
    pub(super) fn of(service: &RecoveryService) -> NodeRecord {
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

    /// Its line in the plan.
    pub(super) fn describe(&self) -> String {
        format!("node {} ({}): was removed; becomes a member again", self.id, self.client)
    }
}

/// The changes that make these nodes active. They come after the exclusion of the lost nodes, whose
/// addresses these may have now.
pub(super) fn changes(nodes: &[NodeRecord]) -> Result<Vec<Change>, NodeError> {
    let mut changes = Vec::new();
    for node in nodes {
        changes.push(Change::forget_leaving(NodeId(node.id)));
        changes.push(Change::ReadmitNode(NewNode {
            id: NodeId(node.id),
            incarnation: Incarnation(node.incarnation),
            client: node.client.parse()?,
            peer: node.peer.parse()?,
            zone: node.zone.as_deref().map(str::parse).transpose()?,
        }));
    }
    Ok(changes)
}

/// The peer addresses of the removed nodes that send heartbeats to this one.
pub(super) fn running_nodes(
    service: &RecoveryService,
    topology: &Topology,
) -> BTreeMap<u64, String> {
    let known = service.knowledge.lock();
    let timeout = service.knowledge.timing().of(FAILURE_TIMEOUT);
    let running = known.last_seen.heartbeats().filter(|(node, _)| {
        is_removed(topology, *node) && known.last_seen.is_running(*node, Instant::now(), timeout)
    });
    running.map(|(node, heartbeat)| (node.0, heartbeat.peer.clone())).collect()
}
