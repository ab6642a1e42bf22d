//! Implements `CLUSTER RECOVER`, which restarts Raft groups that have permanently lost their
//! quorum.
//!
//! A group without a quorum cannot even commit the membership change that would remove its dead
//! members. Recovery therefore bypasses Raft and makes one surviving replica the group's only
//! member. Because that can lose acknowledged writes, the operator must confirm a plan first. Any
//! node can run the recovery, and no leader is required.
//!
//! ```text
//!  query all nodes ─▶ plan ─▶ the operator confirms ─▶ all survivors exclude the lost nodes
//!      ─▶ remove them from the topology ─▶ restart groups with one member ─▶ add new replicas
//! ```
//!
//! | file | purpose |
//! |---|---|
//! | `plan.rs` | decides which groups are recovered, from which replicas, and what they may lose |
//! | `survivor.rs` | handles recovery requests on each surviving node |
//! | `fencing.rs` | shuts down supposedly lost nodes that were only partitioned |
//! | `readmission.rs` | makes removed nodes members again, so that their replicas can be used |
//! | `fork.rs` | applies the same steps offline to copied directories, which become a new cluster |
//! | `service.rs` | holds the components that recovery needs |
//!
//! # Invariants
//! - No group is changed before all survivors have durably excluded the lost nodes.
//! - Each step is atomic and is derived from the survivors' reports, so rerunning the command after
//!   a crash completes the remaining work.
//! - A shard is emptied, or restarted from an inconsistent replica, only if the confirmed plan says
//!   so.

pub(crate) mod fencing;
pub(crate) mod fork;
mod plan;
mod readmission;
pub(crate) mod service;
pub(crate) mod survivor;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_replication::Timeout;
use aryavarth_topology::{META_GROUP, NodeId, Topology};
use futures_util::future::{join_all, try_join_all};

use self::plan::{RecoveryPlan, Survivors};
use crate::error::NodeError;
use crate::exclusion;
use crate::messages::recovery::{NodeRecord, RecoveryRequest};
use crate::messages::{PeerRequest, PeerResponse};
use crate::recovery::service::{LOST_NODE_TIMEOUT, RecoveryService};

const RETRY_DELAY: Duration = Duration::from_millis(250);
/// How long a surviving node may take to execute one recovery step.
const STEP_TIMEOUT: Timeout = Timeout::from_secs(120);
/// Number of additional, apparently unused node IDs that a recovery of the meta group excludes from
/// the cluster. The lost majority may have assigned these IDs to new nodes that no survivor knows
/// about.
const UNKNOWN_NODES: u64 = 100;
/// Maximum number of rounds in one recovery. Up to three are normally needed: one for groups with
/// surviving replicas, one for groups split off from those, and one for groups with no data left.
/// The rest are a safety margin.
const MAX_ROUNDS: usize = 8;

/// A description of a recovery plan, together with the code that confirms it.
#[derive(Clone, Debug)]
pub struct RecoverySummary {
    /// The plan as shown to the operator, with one line per lost node, readmitted node and
    /// recovered group.
    pub lines: Vec<String>,
    /// The confirmation code, which is derived from the plan so that it cannot confirm a different
    /// one.
    pub code: String,
}

/// Plans a recovery, and executes it if `code` matches the plan's confirmation code.
pub(crate) async fn recover(
    service: &Arc<RecoveryService>,
    code: Option<&str>,
) -> Result<RecoverySummary, NodeError> {
    let (topology, survivors) = find_survivors(service).await?;
    let nodes: BTreeSet<u64> = survivors.keys().copied().collect();
    let lost_nodes = || topology.nodes().filter(|node| !nodes.contains(&node.id.0));
    let lost: BTreeSet<u64> = lost_nodes().map(|node| node.id.0).collect();
    // Check for lost nodes before planning, because planning fails while a shard is being split.
    if lost.is_empty() {
        return Err(nothing_to_recover(&topology));
    }
    let records = survivors.values().map(|survivor| survivor.record.clone());
    let readmitted: Vec<NodeRecord> =
        records.filter(|it| it.needs_readmission(&topology)).collect();
    let plan = RecoveryPlan::new(topology.shards(), survivors)?;
    if plan.groups.is_empty() {
        return Err(nothing_to_recover(&topology));
    }
    ask_all(service, &nodes, &PeerRequest::Recovery(RecoveryRequest::CheckSilent(lost.clone())))
        .await?;
    let lines = lost_nodes().map(|node| {
        format!("node {} ({}): does not answer; removed for good", node.id, node.client)
    });
    let lines = lines.chain(readmitted.iter().map(NodeRecord::describe));
    let digest = exclusion::digest((
        topology.cluster_id().0,
        &lost,
        &readmitted,
        &plan.groups,
        plan.inconsistent_shards(),
    ));
    let recovery = RecoverySummary {
        lines: lines.chain(plan.describe(&topology)).collect(),
        code: format!("{:08x}", digest >> 32),
    };
    let Some(code) = code else { return Ok(recovery) };
    if code != recovery.code {
        let why = "this code does not confirm the current plan; nothing was changed. Run the command \
                   without a code, and read the plan again";
        return Err(NodeError::Refused(why.to_owned()));
    }
    recovery.lines.iter().for_each(|line| tracing::warn!("recovery: {line}"));
    execute(service, &topology, &nodes, lost, &readmitted, &plan).await.map_err(|error| {
        NodeError::Refused(format!(
            "the recovery is not finished ({error}). Once all survivors run, repeat the command without a code"
        ))
    })?;
    Ok(recovery)
}

fn nothing_to_recover(topology: &Topology) -> NodeError {
    NodeError::Refused(format!(
        "nothing to recover: {} has a majority. Remove a dead node with \
         `aryavarth cluster remove NODE --lost`",
        topology.mode().select_by_mode("each shard", "the server")
    ))
}

/// Collects a report from every node that responds. The nodes to contact are taken from the newest
/// topology known to any responding node. Removed nodes that are still running are contacted too.
async fn find_survivors(
    service: &Arc<RecoveryService>,
) -> Result<(Arc<Topology>, Survivors), NodeError> {
    let mut asked = BTreeSet::new();
    let mut survivors = Survivors::new();
    loop {
        let topology = service.knowledge.topology().ok_or(NodeError::NoCluster)?;
        let mut new: Vec<NodeId> =
            topology.nodes().map(|it| it.id).chain([service.knowledge.id()]).collect();
        for (node, address) in survivors.values().flat_map(|survivor| &survivor.removed) {
            service.node.peer_registry().set_address(NodeId(*node), address.clone());
            new.push(NodeId(*node));
        }
        new.retain(|id| asked.insert(*id));
        if new.is_empty() {
            // Combine the exclusions of all survivors, because an interrupted recovery may have
            // reached only some of them.
            let excluded: BTreeSet<u64> =
                survivors.values().flat_map(|it| it.excluded.clone()).collect();
            survivors.retain(|node, _| !excluded.contains(node));
            return Ok((topology, survivors));
        }
        let answering = join_all(new.into_iter().map(|node| if_answering(service, node))).await;
        survivors.extend(reports(service, &answering.into_iter().flatten().collect()).await?);
    }
}

async fn if_answering(service: &RecoveryService, node: NodeId) -> Option<u64> {
    let answered = async {
        while node != service.knowledge.id()
            && service
                .peers
                .send_request(node, &PeerRequest::Health, LOST_NODE_TIMEOUT)
                .await
                .is_err()
        {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        node.0
    };
    tokio::time::timeout(service.knowledge.timing().scale(LOST_NODE_TIMEOUT), answered).await.ok()
}

async fn reports(
    service: &Arc<RecoveryService>,
    nodes: &BTreeSet<u64>,
) -> Result<Survivors, NodeError> {
    let answers = ask_all(service, nodes, &PeerRequest::Recovery(RecoveryRequest::Report)).await?;
    let mut survivors = Survivors::new();
    for (node, answer) in nodes.iter().zip(answers) {
        let PeerResponse::Survivor(survivor) = answer else { return Err(answer.into_error()) };
        service.meta.install_topology(Topology::decode(&survivor.topology)?);
        survivors.insert(*node, *survivor);
    }
    Ok(survivors)
}

async fn execute(
    service: &Arc<RecoveryService>,
    topology: &Topology,
    nodes: &BTreeSet<u64>,
    mut lost: BTreeSet<u64>,
    readmitted: &[NodeRecord],
    confirmed: &RecoveryPlan,
) -> Result<(), NodeError> {
    let has_meta_group = !confirmed.groups.contains_key(&META_GROUP.0);
    if !has_meta_group {
        let next = exclusion::next_node_id(topology).0;
        lost.extend(next..next.saturating_add(UNKNOWN_NODES));
    }
    ask_all(service, nodes, &PeerRequest::Recovery(RecoveryRequest::Exclude(lost.clone()))).await?;
    if has_meta_group {
        let request = RecoveryRequest::RemoveExcluded(readmitted.to_vec());
        accepted(service.meta_client.send_to_leader(PeerRequest::Recovery(request)).await)?;
    }
    let mut recovered = BTreeSet::new();
    for _ in 0..MAX_ROUNDS {
        // Fetch the survivors' reports again. The earlier ones may be stale, because the lost nodes
        // were able to modify the replicas up to the moment they were excluded.
        let survivors = reports(service, nodes).await?;
        let topology = service.knowledge.topology().ok_or(NodeError::NoCluster)?;
        let mut plan = RecoveryPlan::new(topology.shards(), survivors)?;
        // Skip groups that already have a quorum, because they may be moving to newly joined nodes
        // that were not queried.
        plan.groups.retain(|shard, _| !confirmed.has_quorum(*shard) && !recovered.contains(shard));
        plan.skip_new_groups(confirmed, &lost);
        if plan.groups.is_empty() {
            return Ok(());
        }
        if !plan.groups_losing_all_data().is_subset(&confirmed.groups_losing_all_data())
            || !plan.inconsistent_shards().is_subset(&confirmed.inconsistent_shards())
        {
            break;
        }
        ask_all(service, nodes, &PeerRequest::Adopt(topology.encode())).await?;
        for (node, order) in plan.restart_commands() {
            recovered.insert(order.shard);
            let request = RecoveryRequest::Force(order, readmitted.to_vec());
            ask(service, node, &PeerRequest::Recovery(request)).await?;
        }
    }
    Err(NodeError::Refused("the plan has changed".to_owned()))
}

async fn ask_all(
    service: &Arc<RecoveryService>,
    nodes: &BTreeSet<u64>,
    request: &PeerRequest,
) -> Result<Vec<PeerResponse>, NodeError> {
    try_join_all(nodes.iter().map(|node| ask(service, *node, request))).await
}

async fn ask(
    service: &Arc<RecoveryService>,
    node: u64,
    request: &PeerRequest,
) -> Result<PeerResponse, NodeError> {
    accepted(match NodeId(node) {
        node if node == service.knowledge.id() => {
            service.meta_client.handle_locally(request.clone()).await
        }
        node => service.peers.send_request(node, request, STEP_TIMEOUT).await?,
    })
}

fn accepted(response: PeerResponse) -> Result<PeerResponse, NodeError> {
    match response {
        PeerResponse::Refused(_) | PeerResponse::Later(_) => Err(response.into_error()),
        response => Ok(response),
    }
}
