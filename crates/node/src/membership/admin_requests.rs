//! Requests of operators. Any node accepts them, and the leader of the meta group executes them.

use std::sync::Arc;
use std::time::Duration;

use aryavarth_topology::reserved::FUNCTIONS_SETTING;
use aryavarth_topology::{
    Change, META_GROUP, Mode, NodeId, NodeState, ReplicationFactor, ShardId, Topology,
};
use tokio::time::Instant;

use crate::error::NodeError;
use crate::member::Member;
use crate::membership::removal::Copies;
use crate::node::ClusterNode;
use crate::peers::messages::{Action, AdminRequest, PeerRequest, PeerResponse};

/// How long to try one transfer of leadership.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before the next attempt.
const RETRY_DELAY: Duration = Duration::from_millis(100);

impl ClusterNode {
    /// Executes an operator's request. Returns when it is in the log of the meta group, or when it
    /// is done if that is quick. Blocks.
    pub fn request(&self, request: AdminRequest) -> Result<(), NodeError> {
        self.handle().block_on(self.send_admin_request(request))
    }

    /// As [`request`](ClusterNode::request), without blocking.
    pub async fn send_admin_request(&self, request: AdminRequest) -> Result<(), NodeError> {
        let member = self.member().ok_or(NodeError::NoCluster)?;
        match member.ask_meta(PeerRequest::Admin(request)).await {
            PeerResponse::Done => Ok(()),
            other => Err(other.refusal()),
        }
    }
}

impl Member {
    /// Executes an operator's request, as the leader of the meta group.
    pub(crate) async fn execute_admin_request(
        self: &Arc<Self>,
        request: AdminRequest,
    ) -> Result<(), NodeError> {
        if !self.leads_meta() {
            return Err(NodeError::NoLeader);
        }
        let topology = self.topology().ok_or(NodeError::NoCluster)?;
        match request {
            AdminRequest::Drain(node) => {
                self.drain(node, Copies::Keep).await?;
                // It stays a member, even if it was to be removed before.
                self.log(&Change::forget_leaving(NodeId(node))).await
            }
            AdminRequest::DrainForced(node) => {
                self.drain(node, Copies::GiveUp).await?;
                self.log(&Change::forget_leaving(NodeId(node))).await
            }
            AdminRequest::Undrain(node) => {
                self.log(&Change::forget_leaving(NodeId(node))).await?;
                self.set_state(&topology, node, NodeState::Active).await
            }
            AdminRequest::Remove(node) => self.remove(&topology, node, Copies::Keep).await,
            AdminRequest::RemoveForced(node) => self.remove(&topology, node, Copies::GiveUp).await,
            AdminRequest::RemoveLost(node) => {
                if self.known().is_reachable(NodeId(node)) {
                    return Err(NodeError::Refused(format!(
                        "node {node} sent a heartbeat a moment ago, so it is not lost: remove it without LOST, or \
                         stop it first; if it has just died, retry in some seconds"
                    )));
                }
                self.set_state(&topology, node, NodeState::Gone).await?;
                self.log(&Change::note_leaving(NodeId(node))).await
            }
            AdminRequest::Transfer { shard, to } => {
                self.pin_leader(&topology, shard.map(ShardId), NodeId(to)).await
            }
            AdminRequest::Rebalance => self.unpin(&topology).await,
            AdminRequest::ReplicationFactor(factor) => {
                let factor = ReplicationFactor::new(factor)?;
                self.log(&Change::SetReplicationFactor(factor)).await
            }
            AdminRequest::EnableSharding => self.log(&Mode::Sharded.change()).await,
            AdminRequest::Functions { old, new } => {
                let replace = |topology: &Topology| {
                    if topology.settings().get(FUNCTIONS_SETTING) != old.as_ref() {
                        let why = "the functions have been changed meanwhile: try again";
                        return Err(NodeError::Refused(why.to_owned()));
                    }
                    Ok(Change::SetSetting { name: FUNCTIONS_SETTING.to_owned(), value: new })
                };
                self.change(replace).await.map(drop)
            }
        }
    }

    /// Transfers one shard, or all shards with a replica on the node, and keeps them there until
    /// the next rebalance.
    async fn pin_leader(
        self: &Arc<Self>,
        topology: &Topology,
        shard: Option<ShardId>,
        to: NodeId,
    ) -> Result<(), NodeError> {
        topology.node(to).ok_or(aryavarth_topology::Error::UnknownNode { node: to })?;
        let votes = |shard: ShardId| {
            topology.replicas(shard).is_some_and(|group| group.voters.contains(&to))
        };
        let shards: Vec<ShardId> = match shard {
            Some(shard) => vec![shard],
            None => topology.shards().shards().filter(|shard| votes(*shard)).collect(),
        };
        for shard in shards {
            if shard != META_GROUP {
                self.log(&Change::PinLeader { shard, leader: Some(to) }).await?;
            }
            self.transfer_and_wait(shard, to).await?;
        }
        Ok(())
    }

    /// Orders a transfer, and waits until the node leads the shard.
    async fn transfer_and_wait(
        self: &Arc<Self>,
        shard: ShardId,
        to: NodeId,
    ) -> Result<(), NodeError> {
        let deadline = Instant::now() + TRANSFER_TIMEOUT;
        loop {
            let leader = self.known().leaders.get(&shard).copied();
            let (term, leader) = leader.ok_or(NodeError::NoLeader)?;
            if leader == to {
                return Ok(());
            }
            let action = Action::Transfer { shard: shard.0, to: to.0 };
            match self.send_order(leader, term, None, action).await {
                Ok(()) => return Ok(()),
                Err(error) if Instant::now() >= deadline => return Err(error),
                Err(error) => {
                    tracing::debug!(%shard, %to, %error, "node does not lead the shard yet")
                }
            }
            self.heartbeat_now.notify_one();
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn unpin(&self, topology: &Topology) -> Result<(), NodeError> {
        for (shard, group) in topology.groups() {
            if group.pinned.is_some() {
                self.log(&Change::PinLeader { shard, leader: None }).await?;
            }
        }
        self.reconcile_now.notify_one();
        Ok(())
    }
}
