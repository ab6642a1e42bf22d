//! Sends requests to other nodes.

use std::sync::Arc;

use aryavarth_replication::{MessageStream, Node, Timeout};
use aryavarth_topology::NodeId;
use bytes::Bytes;

use crate::error::NodeError;
use crate::knowledge::ClusterStateCache;
use crate::messages::{PeerRequest, PeerResponse, decode, encode};

/// A client for sending requests to other nodes, addressed by node id.
pub(crate) struct Peers {
    node: Arc<Node>,
    knowledge: Arc<ClusterStateCache>,
}

impl Peers {
    pub(crate) fn new(node: &Arc<Node>, knowledge: &Arc<ClusterStateCache>) -> Peers {
        Peers { node: Arc::clone(node), knowledge: Arc::clone(knowledge) }
    }

    pub(crate) fn local_node_id(&self) -> NodeId {
        self.knowledge.id()
    }

    /// Sends a request to another node.
    pub(crate) async fn send_request(
        &self,
        node: NodeId,
        question: &PeerRequest,
        within: Timeout,
    ) -> Result<PeerResponse, NodeError> {
        let body = self.send_raw(node, encode(question), within).await?;
        decode(&body).ok_or_else(|| {
            NodeError::Refused("unknown answer: the other node may run another release".to_owned())
        })
    }

    /// Calls [`Host::measurements`](crate::Host::measurements) on another node and returns the
    /// result.
    pub(crate) async fn fetch_measurements(
        &self,
        node: NodeId,
        since: u64,
        within: Timeout,
    ) -> Result<Option<String>, NodeError> {
        match self.send_request(node, &PeerRequest::Measurements(since), within).await? {
            PeerResponse::Measurements(encoded) => Ok(encoded),
            other => Err(other.into_error()),
        }
    }

    /// Sends bytes to a node, and waits for its answer.
    pub(crate) async fn send_raw(
        &self,
        node: NodeId,
        body: Bytes,
        within: Timeout,
    ) -> Result<Bytes, NodeError> {
        Ok(self
            .node
            .forward(node, &self.address(node)?, body, self.knowledge.timing().scale(within))
            .await?)
    }

    /// Opens a bidirectional message stream to the [`Host`](crate::Host) of another node, and
    /// returns the incoming side.
    pub(crate) async fn open_pipe(
        &self,
        node: NodeId,
        outgoing: MessageStream,
        within: Timeout,
    ) -> Result<MessageStream, NodeError> {
        Ok(self
            .node
            .open_pipe(node, &self.address(node)?, outgoing, self.knowledge.timing().scale(within))
            .await?)
    }

    pub(crate) fn address(&self, node: NodeId) -> Result<String, NodeError> {
        let topology = self.knowledge.topology().ok_or(NodeError::NoCluster)?;
        let unknown = aryavarth_topology::Error::UnknownNode { node };
        let noted = topology.node(node).map(|node| node.peer.to_string());
        // Fall back on the peer registry, because recovery also contacts nodes that were removed
        // from the topology.
        Ok(noted.or_else(|| self.node.peer_registry().address(node)).ok_or(unknown)?)
    }
}
