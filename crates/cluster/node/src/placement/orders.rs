//! Executes placement orders from the leader of the meta group on the leader of a shard.
//!
//! Each order carries the terms and the membership on which it was based, and is rejected if they
//! are out of date:
//!
//! ```text
//!  order: sent in meta term 4, for shard term 9 and the membership of entry 120
//!    └─ the meta term is outdated           ─▶ rejected: the sender is no longer leader
//!    └─ the shard term or membership differ ─▶ rejected: the decision is outdated
//! ```
//!
//! A delayed or duplicated order therefore has no effect. Once started, an order runs to completion
//! even if its sender disconnects.

use std::sync::Arc;
use std::time::Duration;

use aryavarth_replication::{Group, Role, Term, Timeout};
use aryavarth_topology::{META_GROUP, NodeId, ShardId};
use tokio::time::Instant;

use crate::error::NodeError;
use crate::leadership::takeover::finish_membership_change;
use crate::messages::{PeerRequest, PeerResponse, PlacementAction, PlacementCommand};
use crate::placement::service::PlacementService;
use crate::shards::splitting;
use crate::tasks::spawn;
use crate::timeouts::QUICK_REQUEST_TIMEOUT;

/// How long the destination of a replica move may take to create its local Raft group.
const PREPARE_TIMEOUT: Timeout = Timeout::from_secs(3);
/// Interval between checks of whether the destination node has created its Raft group.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Executes a placement order from the leader of the meta group, unless the cluster state on which
/// the order was based has changed.
pub(crate) async fn execute_order(
    service: &Arc<PlacementService>,
    order: PlacementCommand,
) -> Result<(), NodeError> {
    let newest = service.knowledge.lock().leaders.get(&META_GROUP).map_or(0, |(term, _)| *term);
    if order.meta_term < newest {
        return Err(NodeError::Refused("the order is from a deposed leader".into()));
    }
    let group = service.node.group(order.action.shard())?;
    if !is_current(&group, &order) {
        let why = "the group has changed since the order was made";
        return Err(NodeError::Refused(why.into()));
    }
    let acting = RunningOrderGuard::begin(service, group.shard())?;
    let service = Arc::clone(service);
    // Run the order in a separate task, so that it is not left half done if the sender stops
    // waiting.
    let doing = spawn(async move {
        let _acting = acting;
        act(&service, &group, order).await
    });
    doing.await.unwrap_or_else(|error| {
        Err(NodeError::System { operation: "carry out an order", detail: error.to_string() })
    })
}

async fn act(
    service: &Arc<PlacementService>,
    group: &Group,
    order: PlacementCommand,
) -> Result<(), NodeError> {
    match order.action {
        PlacementAction::AddLearner { shard, node, address } => {
            wait_until_prepared(service, NodeId(node), shard, order.epoch).await?;
            Ok(group.add_learner(NodeId(node), &address).await?)
        }
        PlacementAction::ChangeVoters { voters, .. } => {
            let voters = voters.into_iter().map(NodeId).collect();
            let changed = group.set_voters(&voters).await;
            // Complete the membership change, which `set_voters` may have left half done.
            finish_membership_change(&service.lifetime, group).await;
            Ok(changed?)
        }
        PlacementAction::Split { into, .. } => {
            splitting::split_group(&service.replicas, group, ShardId(into), Term(order.term)).await
        }
        PlacementAction::RemoveLearner { node, .. } => {
            Ok(group.remove_learner(NodeId(node)).await?)
        }
        PlacementAction::Transfer { to, .. } => {
            service.transfers.transfer_as_ordered(group, NodeId(to)).await
        }
    }
}

/// Waits until `node` has created its replica of the shard's Raft group and has promised to keep
/// that replica. The promise is needed because a learner must not discard entries that the leader
/// may later count as replicated.
async fn wait_until_prepared(
    service: &PlacementService,
    node: NodeId,
    shard: u16,
    epoch: u64,
) -> Result<(), NodeError> {
    let deadline = Instant::now() + service.knowledge.timing().scale(PREPARE_TIMEOUT);
    loop {
        let why = match service
            .peers
            .send_request(node, &PeerRequest::Prepare { shard, epoch }, QUICK_REQUEST_TIMEOUT)
            .await
        {
            Ok(PeerResponse::Done) => return Ok(()),
            Ok(PeerResponse::Later(why) | PeerResponse::Refused(why)) => why,
            Ok(_) => "unexpected response".into(),
            Err(error) => error.to_string(),
        };
        if Instant::now() >= deadline {
            return Err(NodeError::Refused(format!("node {node} is not ready: {why}")));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Confirms that this node has a Raft group for `shard`. The node keeps the group for as long as
/// the topology places a replica of the shard on this node.
pub(crate) async fn confirm_replica_prepared(
    service: &PlacementService,
    shard: ShardId,
    epoch: u64,
) -> PeerResponse {
    // Hold the lock so that the Raft group cannot be dropped during this check. Once the check has
    // passed, the group is safe without the lock, because the topology assigns it to this node.
    let Ok(_keeping) = tokio::time::timeout(
        service.knowledge.timing().scale(QUICK_REQUEST_TIMEOUT) / 2,
        service.replicas.lock_changes(),
    )
    .await
    else {
        return PeerResponse::Later("it is busy with other groups".into());
    };
    let Some(topology) =
        service.knowledge.topology().filter(|topology| topology.epoch().0 >= epoch)
    else {
        service.heartbeats.now.notify_one();
        return PeerResponse::Later("the node does not have this topology yet".into());
    };
    let group = topology.replicas(shard);
    if !group
        .is_some_and(|group| group.replica_nodes().any(|holder| holder == service.knowledge.id()))
    {
        return PeerResponse::Refused("the topology does not name this node".into());
    }
    match service.context.shards.get(shard).group() {
        Some(_) => PeerResponse::Done,
        None => PeerResponse::Later("the group is being created".into()),
    }
}

/// A guard that marks a shard as executing an order from the reconciler, so that each shard
/// executes only one order at a time.
struct RunningOrderGuard {
    service: Arc<PlacementService>,
    shard: ShardId,
}

impl RunningOrderGuard {
    fn begin(
        service: &Arc<PlacementService>,
        shard: ShardId,
    ) -> Result<RunningOrderGuard, NodeError> {
        let mut acting = service.acting.lock();
        match acting.insert(shard) {
            true => Ok(RunningOrderGuard { service: Arc::clone(service), shard }),
            false => Err(NodeError::Refused("another order is being carried out".into())),
        }
    }
}

impl Drop for RunningOrderGuard {
    fn drop(&mut self) {
        self.service.acting.lock().remove(&self.shard);
    }
}

/// Returns whether the group still has the leader, term and membership on which the order was
/// based.
fn is_current(group: &Group, order: &PlacementCommand) -> bool {
    let status = group.status();
    let leads = status.leadership.role == Role::Leader && status.leadership.ready;
    // A leadership transfer skips the membership check, because it changes no members and the group
    // validates the target itself.
    let same = matches!(order.action, PlacementAction::Transfer { .. })
        || (status.config.map(|id| id.index.0) == order.config && !status.changing);
    leads && status.leadership.term.0 == order.term && same
}
