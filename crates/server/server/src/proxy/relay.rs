//! Relays published messages to the other nodes.
//!
//! ```text
//!  PUBLISH ─▶ one queue per node ─▶ batched into one request ─▶ that node's subscribers
//! ```
//!
//! Only one request per node is in flight at a time, which keeps the messages in order. Messages
//! that a node does not receive are lost.

use std::collections::HashMap;
use std::sync::Arc;

use aryavarth_node::{ClusterHandle, Member, tasks};
use aryavarth_topology::NodeId;
use parking_lot::Mutex;

use super::client::send_internal_requests;

/// Maximum bytes of messages queued for one node. Further messages are dropped.
const MAX_WAITING: usize = 32 << 20;

#[derive(Default)]
pub struct PeerBroadcaster {
    queues: Mutex<HashMap<NodeId, Queue>>,
}

#[derive(Default)]
struct Queue {
    /// Requests that were not sent yet.
    waiting: Vec<u8>,
    /// Whether a task is currently draining this queue.
    is_served: bool,
    /// Whether messages were lost since the queue was last empty.
    has_lost: bool,
}

impl PeerBroadcaster {
    /// Sends a request to all other nodes.
    pub fn send(self: &Arc<Self>, cluster: &ClusterHandle, request: &[u8]) {
        let Some(member) = cluster.member() else { return };
        let Some(topology) = member.topology() else { return };
        let mut queues = self.queues.lock();
        for node in topology.nodes().map(|node| node.id).filter(|node| *node != member.id()) {
            let queue = queues.entry(node).or_default();
            let has_room = queue.waiting.len() + request.len() <= MAX_WAITING;
            if !has_room && !queue.waiting.is_empty() {
                if !std::mem::replace(&mut queue.has_lost, true) {
                    tracing::warn!(%node, "messages lost: the receiving node is not keeping up");
                }
                continue;
            }
            queue.waiting.extend_from_slice(request);
            if !std::mem::replace(&mut queue.is_served, true) {
                let serve = serve(Arc::clone(self), Arc::clone(member), node);
                tasks::spawn_on(&cluster.runtime, serve);
            }
        }
    }

    /// Takes the requests queued for a node. If this returns `None`, the caller must stop draining
    /// the queue.
    fn take(&self, node: NodeId) -> Option<Vec<u8>> {
        let mut queues = self.queues.lock();
        let queue = queues.get_mut(&node)?;
        if queue.waiting.is_empty() {
            // Remove the drained queue. A new, empty one is created if there are later messages for
            // this node.
            queues.remove(&node);
            return None;
        }
        Some(std::mem::take(&mut queue.waiting))
    }
}

async fn serve(relay: Arc<PeerBroadcaster>, member: Arc<Member>, node: NodeId) {
    while let Some(requests) = relay.take(node) {
        if !send_internal_requests(&member, node, requests).await {
            tracing::debug!(%node, "messages lost: the node does not answer");
        }
    }
}
