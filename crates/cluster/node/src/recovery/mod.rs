//! `CLUSTER RECOVER`: groups that have lost their majority for good continue from a survivor. Any
//! node can run it; it needs no leader.
//!
//! ```text
//!  ask all nodes ─▶ plan ─▶ the operator confirms ─▶ all survivors exclude the lost nodes
//!       ─▶ the topology removes them ─▶ each group gets one member ─▶ the reconciler adds copies
//! ```
//!
//! | file | what |
//! |---|---|
//! | `plan.rs` | which groups are recovered, from what, and what they may lose |
//! | `survivor.rs` | what each node reports and does |
//! | `fencing.rs` | ends lost nodes that were only cut off |
//! | `readmission.rs` | makes removed nodes members again, with their copies |
//! | `fork.rs` | applies the same steps to stopped copies of directories, which become a new cluster |
//! | `service.rs` | the parts of a member that take part in a recovery |
//!
//! # Invariants
//! - No group is changed before all survivors have durably excluded the lost nodes.
//! - Each step is atomic, and is chosen from what the survivors report. So after a crash, the same
//!   command finds what is left to do.
//! - A shard is emptied, or continues from an inconsistent replica, only if the confirmed plan says so.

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

use self::plan::{Plan, Survivors};
use crate::error::NodeError;
use crate::exclusion;
use crate::messages::recovery::{NodeRecord, Request};
use crate::messages::{PeerRequest, PeerResponse};
use crate::recovery::service::{RecoveryService, SILENCE};

const RETRY_DELAY: Duration = Duration::from_millis(250);
/// How long a survivor may take for a step.
const STEP_TIMEOUT: Timeout = Timeout::from_secs(120);
/// A lost majority of the meta group may have admitted nodes that no survivor knows. So this many of
/// the next ids are excluded, too.
const UNKNOWN_NODES: u64 = 100;
/// Groups with replicas, then those that are split off them, then empty ones; and some to spare.
const MAX_ROUNDS: usize = 8;

/// What a recovery does.
#[derive(Clone, Debug)]
pub struct Recovery {
    /// For the operator: a line for each lost or readmitted node, and for each recovered group.
    pub lines: Vec<String>,
    /// Confirms this plan and no other.
    pub code: String,
}

/// Plans a recovery, and executes it if `code` is that of the plan.
pub(crate) async fn recover(
    service: &Arc<RecoveryService>,
    code: Option<&str>,
) -> Result<Recovery, NodeError> {
    let (topology, survivors) = find_survivors(service).await?;
    let nodes: BTreeSet<u64> = survivors.keys().copied().collect();
    let lost_nodes = || topology.nodes().filter(|node| !nodes.contains(&node.id.0));
    let lost: BTreeSet<u64> = lost_nodes().map(|node| node.id.0).collect();
    // Before the plan, which fails during a split.
    if lost.is_empty() {
        return Err(nothing_to_recover(&topology));
    }
    let records = survivors.values().map(|survivor| survivor.record.clone());
    let readmitted: Vec<NodeRecord> =
        records.filter(|it| it.needs_readmission(&topology)).collect();
    let plan = Plan::new(topology.shards(), survivors)?;
    if plan.groups.is_empty() {
        return Err(nothing_to_recover(&topology));
    }
    ask_all(service, &nodes, &PeerRequest::Recovery(Request::CheckSilent(lost.clone()))).await?;
    let lines = lost_nodes().map(|node| {
        format!("node {} ({}): does not answer; removed for good", node.id, node.client)
    });
    let lines = lines.chain(readmitted.iter().map(NodeRecord::describe));
    let digest = exclusion::digest((
        topology.cluster().0,
        &lost,
        &readmitted,
        &plan.groups,
        plan.inconsistent(),
    ));
    let recovery = Recovery {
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
        topology.mode().choose("each shard", "the server")
    ))
}

/// Asks all nodes of the newest topology that any of them knows, and the removed nodes that run.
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
            service.node.roster().set_address(NodeId(*node), address.clone());
            new.push(NodeId(*node));
        }
        new.retain(|id| asked.insert(*id));
        if new.is_empty() {
            // An unfinished recovery may have excluded a node on some survivors only.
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
            && service.peers.ask(node, &PeerRequest::Health, SILENCE).await.is_err()
        {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        node.0
    };
    tokio::time::timeout(service.knowledge.timing().of(SILENCE), answered).await.ok()
}

async fn reports(
    service: &Arc<RecoveryService>,
    nodes: &BTreeSet<u64>,
) -> Result<Survivors, NodeError> {
    let answers = ask_all(service, nodes, &PeerRequest::Recovery(Request::Report)).await?;
    let mut survivors = Survivors::new();
    for (node, answer) in nodes.iter().zip(answers) {
        let PeerResponse::Survivor(survivor) = answer else { return Err(answer.refusal()) };
        service.meta.note_topology(Topology::decode(&survivor.topology)?);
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
    confirmed: &Plan,
) -> Result<(), NodeError> {
    let has_meta_group = !confirmed.groups.contains_key(&META_GROUP.0);
    if !has_meta_group {
        let next = exclusion::next_node(topology).0;
        lost.extend(next..next.saturating_add(UNKNOWN_NODES));
    }
    ask_all(service, nodes, &PeerRequest::Recovery(Request::Exclude(lost.clone()))).await?;
    if has_meta_group {
        let request = Request::RemoveExcluded(readmitted.to_vec());
        accepted(service.meta_client.ask(PeerRequest::Recovery(request)).await)?;
    }
    let mut recovered = BTreeSet::new();
    for _ in 0..MAX_ROUNDS {
        // Only reports from after the exclusion are final.
        let survivors = reports(service, nodes).await?;
        let topology = service.knowledge.topology().ok_or(NodeError::NoCluster)?;
        let mut plan = Plan::new(topology.shards(), survivors)?;
        // Groups with a leader may move to nodes that have joined meanwhile, and were not asked.
        plan.groups.retain(|shard, _| !confirmed.is_intact(*shard) && !recovered.contains(shard));
        plan.skip_new_groups(confirmed, &lost);
        if plan.groups.is_empty() {
            return Ok(());
        }
        if !plan.emptied().is_subset(&confirmed.emptied())
            || !plan.inconsistent().is_subset(&confirmed.inconsistent())
        {
            break;
        }
        ask_all(service, nodes, &PeerRequest::Adopt(topology.encode())).await?;
        for (node, order) in plan.orders() {
            recovered.insert(order.shard);
            let request = Request::Force(order, readmitted.to_vec());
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
            service.meta_client.ask_self(request.clone()).await
        }
        node => service.peers.ask(node, request, STEP_TIMEOUT).await?,
    })
}

fn accepted(response: PeerResponse) -> Result<PeerResponse, NodeError> {
    match response {
        PeerResponse::Refused(_) | PeerResponse::Later(_) => Err(response.refusal()),
        response => Ok(response),
    }
}
