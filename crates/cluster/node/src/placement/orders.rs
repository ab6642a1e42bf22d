//! The leader of a shard executes the orders of the leader of the meta group.
//!
//! ```text
//!  order: sent in meta term 4, for shard term 9 and the membership of entry 120
//!    └─ the meta term is outdated           ─▶ refused: the sender was deposed
//!    └─ the shard term or membership differ ─▶ refused: the decision is outdated
//! ```
//!
//! So an order that arrives late or twice has no effect. An order that was begun is finished, even
//! if its sender is gone.

use std::sync::Arc;
use std::time::Duration;

use aryavarth_replication::{Group, Role, Term, Timeout};
use aryavarth_topology::{META_GROUP, NodeId, ShardId};
use tokio::time::Instant;

use crate::error::NodeError;
use crate::leadership::takeover::finish_change;
use crate::messages::{Action, Order, PeerRequest, PeerResponse};
use crate::placement::service::PlacementService;
use crate::shards::splitting;
use crate::tasks::spawn;
use crate::timeouts::PROMPT_TIMEOUT;

/// How long the target of a move may take to create its group.
const PREPARE_TIMEOUT: Timeout = Timeout::from_secs(3);
/// Delay before the target is asked again.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Executes an order, unless it is outdated.
pub(crate) async fn execute_order(
    service: &Arc<PlacementService>,
    order: Order,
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
    let acting = Acting::begin(service, group.shard())?;
    let service = Arc::clone(service);
    // In a task of its own: if the sender stops waiting, the order must not be left half done.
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
    order: Order,
) -> Result<(), NodeError> {
    match order.action {
        Action::AddLearner { shard, node, address } => {
            have_prepared(service, NodeId(node), shard, order.epoch).await?;
            Ok(group.add_learner(NodeId(node), &address).await?)
        }
        Action::ChangeVoters { voters, .. } => {
            let voters = voters.into_iter().map(NodeId).collect();
            let changed = group.set_voters(&voters).await;
            // The change may be half done.
            finish_change(&service.lifetime, group).await;
            Ok(changed?)
        }
        Action::Split { into, .. } => {
            splitting::split_group(&service.replicas, group, ShardId(into), Term(order.term)).await
        }
        Action::RemoveLearner { node, .. } => Ok(group.remove_learner(NodeId(node)).await?),
        Action::Transfer { to, .. } => {
            service.transfers.transfer_as_ordered(group, NodeId(to)).await
        }
    }
}

/// Waits until a node has a group for the shard and will keep it. A learner must not drop
/// entries that may count as a copy later.
async fn have_prepared(
    service: &PlacementService,
    node: NodeId,
    shard: u16,
    epoch: u64,
) -> Result<(), NodeError> {
    let deadline = Instant::now() + service.knowledge.timing().of(PREPARE_TIMEOUT);
    loop {
        let why = match service
            .peers
            .ask(node, &PeerRequest::Prepare { shard, epoch }, PROMPT_TIMEOUT)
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

/// Whether this node has a group for a shard, and keeps it while the topology names this node.
pub(crate) async fn prepare(
    service: &PlacementService,
    shard: ShardId,
    epoch: u64,
) -> PeerResponse {
    // No group is dropped until this has answered. From then on the topology protects it.
    let Ok(_keeping) = tokio::time::timeout(
        service.knowledge.timing().of(PROMPT_TIMEOUT) / 2,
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
    if !group.is_some_and(|group| group.holders().any(|holder| holder == service.knowledge.id())) {
        return PeerResponse::Refused("the topology does not name this node".into());
    }
    match service.context.shards.of(shard).group() {
        Some(_) => PeerResponse::Done,
        None => PeerResponse::Later("the group is being created".into()),
    }
}

/// An order in progress, the only one of its shard.
struct Acting {
    service: Arc<PlacementService>,
    shard: ShardId,
}

impl Acting {
    fn begin(service: &Arc<PlacementService>, shard: ShardId) -> Result<Acting, NodeError> {
        let mut acting = service.acting.lock();
        match acting.insert(shard) {
            true => Ok(Acting { service: Arc::clone(service), shard }),
            false => Err(NodeError::Refused("another order is being carried out".into())),
        }
    }
}

impl Drop for Acting {
    fn drop(&mut self) {
        self.service.acting.lock().remove(&self.shard);
    }
}

/// Whether a group is still in the state for which the order was made.
fn is_current(group: &Group, order: &Order) -> bool {
    let status = group.status();
    let leads = status.leadership.role == Role::Leader && status.leadership.ready;
    // A transfer changes no membership, and the group checks who may lead.
    let same = matches!(order.action, Action::Transfer { .. })
        || (status.config.map(|id| id.index.0) == order.config && !status.changing);
    leads && status.leadership.term.0 == order.term && same
}
