//! Handles administrative requests from operators. Any node accepts them and forwards them to the
//! leader of the meta group for execution.

use std::sync::Arc;
use std::time::Duration;

use aryavarth_replication::Timeout;
use aryavarth_topology::{
    META_GROUP, Mode, NodeId, NodeState, ReplicationFactor, ShardId, Topology, TopologyChange,
};
use tokio::time::Instant;

use crate::error::NodeError;
use crate::membership::removal::{self, RedundancyPolicy};
use crate::messages::{AdminRequest, PeerRequest, PeerResponse, PlacementAction};
use crate::meta_client::MetaClient;
use crate::meta_group::MetaGroup;
use crate::placement::reconciler;
use crate::placement::service::PlacementService;

/// How long a leadership transfer is retried before it fails.
const TRANSFER_TIMEOUT: Timeout = Timeout::from_secs(5);
/// Delay between attempts to transfer leadership.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Sends an operator's request to the leader of the meta group.
pub(crate) async fn send_admin_request(
    client: &MetaClient,
    request: AdminRequest,
) -> Result<(), NodeError> {
    let AdminRequest::Transfer { shard: None, to } = request else {
        return send(client, request).await;
    };
    // Send one request per shard, so that each has its own timeout and only one is repeated if the
    // meta group's leader changes.
    let topology = client.fetch_topology().await?;
    let node = NodeId(to);
    topology.node(node).ok_or(aryavarth_topology::Error::UnknownNode { node })?;
    for (shard, group) in topology.groups() {
        if shard != META_GROUP && group.voters.contains(&node) {
            send(client, AdminRequest::Transfer { shard: Some(shard.0), to }).await?;
        }
    }
    Ok(())
}

async fn send(client: &MetaClient, request: AdminRequest) -> Result<(), NodeError> {
    match client.send_to_leader(PeerRequest::Admin(request)).await {
        PeerResponse::Done => Ok(()),
        other => Err(other.into_error()),
    }
}

/// Executes an operator's request, as the leader of the meta group.
pub(crate) async fn execute_admin_request(
    service: &Arc<PlacementService>,
    request: AdminRequest,
) -> Result<(), NodeError> {
    if !service.meta.is_local_leader() {
        return Err(NodeError::NoLeader);
    }
    let topology = service.knowledge.topology().ok_or(NodeError::NoCluster)?;
    match request {
        AdminRequest::Drain(node) => {
            removal::drain(&service.meta, node, RedundancyPolicy::Keep).await?;
            // A drained node remains a member, so cancel any pending removal.
            service.meta.commit_change(&TopologyChange::cancel_removal(NodeId(node))).await
        }
        AdminRequest::DrainForced(node) => {
            removal::drain(&service.meta, node, RedundancyPolicy::GiveUp).await?;
            service.meta.commit_change(&TopologyChange::cancel_removal(NodeId(node))).await
        }
        AdminRequest::Undrain(node) => {
            service.meta.commit_change(&TopologyChange::cancel_removal(NodeId(node))).await?;
            removal::set_state(&service.meta, &topology, node, NodeState::Active).await
        }
        AdminRequest::Remove(node) => {
            removal::remove(&service.meta, &topology, node, RedundancyPolicy::Keep).await
        }
        AdminRequest::RemoveForced(node) => {
            removal::remove(&service.meta, &topology, node, RedundancyPolicy::GiveUp).await
        }
        AdminRequest::RemoveLost(node) => {
            if service.knowledge.lock().is_reachable(NodeId(node)) {
                return Err(NodeError::Refused(format!(
                    "node {node} sent a heartbeat a moment ago, so it is not lost: remove it without LOST, or \
                     stop it first; if it has just died, retry in some seconds"
                )));
            }
            removal::set_state(&service.meta, &topology, node, NodeState::Gone).await?;
            service.meta.commit_change(&TopologyChange::request_removal(NodeId(node))).await
        }
        AdminRequest::Transfer { shard, to } => {
            let shard = shard.ok_or_else(|| NodeError::Refused("no shard is named".to_owned()))?;
            pin_leader(service, &topology, ShardId(shard), NodeId(to)).await
        }
        AdminRequest::Failover { shard, from } => {
            fail_over(service, &topology, ShardId(shard), NodeId(from)).await
        }
        AdminRequest::Rebalance => unpin(&service.meta, &topology).await,
        AdminRequest::ReplicationFactor(factor) => {
            let factor = ReplicationFactor::new(factor)?;
            service.meta.commit_change(&TopologyChange::SetReplicationFactor(factor)).await
        }
        AdminRequest::EnableSharding => {
            service.meta.commit_change(&Mode::Sharded.to_topology_change()).await
        }
        AdminRequest::Finalize => service.finalizer.finalize().await,
        AdminRequest::SetSetting { name, old, new } => {
            let replace = |topology: &Topology| {
                if topology.settings().get(&name) != old.as_ref() {
                    let why = format!("the cluster's `{name}` has changed meanwhile: try again");
                    return Err(NodeError::Refused(why));
                }
                Ok(TopologyChange::SetSetting { name: name.clone(), value: new })
            };
            service.meta.commit_change_with(replace).await.map(drop)
        }
    }
}

/// Transfers the leadership of a shard to the given node, and pins it there until the next
/// rebalance.
async fn pin_leader(
    service: &Arc<PlacementService>,
    topology: &Topology,
    shard: ShardId,
    to: NodeId,
) -> Result<(), NodeError> {
    topology.node(to).ok_or(aryavarth_topology::Error::UnknownNode { node: to })?;
    if shard != META_GROUP {
        service.meta.commit_change(&TopologyChange::PinLeader { shard, leader: Some(to) }).await?;
    }
    transfer_and_wait(service, shard, to).await
}

/// Orders a leadership transfer, and waits until the target node leads the shard.
async fn transfer_and_wait(
    service: &Arc<PlacementService>,
    shard: ShardId,
    to: NodeId,
) -> Result<(), NodeError> {
    let deadline = Instant::now() + service.knowledge.timing().scale(TRANSFER_TIMEOUT);
    loop {
        let leader = service.knowledge.lock().leaders.get(&shard).copied();
        let (term, leader) = leader.ok_or(NodeError::NoLeader)?;
        // Request the transfer even if the target is already the leader. An earlier request may
        // still be moving leadership away from the target. In that case, this request is rejected
        // instead of wrongly reporting success.
        let action = PlacementAction::Transfer { shard: shard.0, to: to.0 };
        match reconciler::send_order(service, leader, term, None, action).await {
            Ok(()) => return Ok(()),
            // This node no longer leads the meta group, so the requester must retry with the new
            // leader.
            Err(NodeError::NoLeader) => return Err(NodeError::NoLeader),
            Err(error) if Instant::now() >= deadline => return Err(error),
            Err(error) => {
                tracing::debug!(%shard, %to, %error, "node does not lead the shard yet")
            }
        }
        service.heartbeats.now.notify_one();
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Tries to transfer leadership to each active voter in turn. The current leader rejects targets
/// that are not eligible.
async fn fail_over(
    service: &Arc<PlacementService>,
    topology: &Topology,
    shard: ShardId,
    from: NodeId,
) -> Result<(), NodeError> {
    let leader = service.knowledge.lock().leaders.get(&shard).copied();
    let ((term, leader), group) =
        leader.zip(topology.replicas(shard)).ok_or(NodeError::NoLeader)?;
    if leader != from {
        return Err(NodeError::Refused(format!("node {from} does not lead")));
    }
    let mut refusal = NodeError::Refused("no other active node has a vote".to_owned());
    for to in group.voters.iter().copied().filter(|node| *node != leader) {
        if topology.node(to).is_none_or(|node| node.state != NodeState::Active) {
            continue;
        }
        if group.pinned.is_some() {
            service.meta.commit_change(&TopologyChange::PinLeader { shard, leader: None }).await?;
        }
        let action = PlacementAction::Transfer { shard: shard.0, to: to.0 };
        match reconciler::send_order(service, leader, term, None, action).await {
            Ok(()) => return Ok(()),
            Err(error) => refusal = error,
        }
    }
    Err(refusal)
}

async fn unpin(meta: &MetaGroup, topology: &Topology) -> Result<(), NodeError> {
    for (shard, group) in topology.groups() {
        if group.pinned.is_some() {
            meta.commit_change(&TopologyChange::PinLeader { shard, leader: None }).await?;
        }
    }
    meta.reconcile_now.notify_one();
    Ok(())
}
