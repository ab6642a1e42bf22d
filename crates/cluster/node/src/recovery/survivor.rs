//! Handles recovery requests on a surviving node: reports its replicas, excludes lost nodes and
//! restarts Raft groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use aryavarth::WriteBatch;
use aryavarth_replication::engine::forced::{self, ForcedRestart};
use aryavarth_replication::{EngineStore, EntryId, NodeStore};
use aryavarth_topology::{META_GROUP, NodeId, ShardId, Topology, TopologyChange, group_name};
use futures_util::future::join_all;

use super::readmission;
use crate::error::NodeError;
use crate::messages::recovery::{
    ForcedRestartCommand, NodeRecord, RecoveryRequest, SurvivingReplica, SurvivorReport,
    TermAndIndex,
};
use crate::messages::{PeerRequest, PeerResponse};
use crate::meta_group::stored_topology;
use crate::recovery::service::{LOST_NODE_TIMEOUT, RecoveryService};
use crate::tasks::{run_blocking, spawn};
use crate::{exclusion, reserved};

pub(crate) async fn handle_recovery_request(
    service: &Arc<RecoveryService>,
    request: RecoveryRequest,
) -> Result<PeerResponse, NodeError> {
    match request {
        RecoveryRequest::Report => {
            let service = Arc::clone(service);
            let survivor = run_blocking("read the logs", move || report(&service)).await??;
            return Ok(PeerResponse::Survivor(Box::new(survivor)));
        }
        RecoveryRequest::CheckSilent(nodes) => check_silent(service, nodes).await?,
        RecoveryRequest::Exclude(nodes) => service.exclude(nodes).await?,
        RecoveryRequest::RemoveExcluded(readmitted) => {
            let topology = service.knowledge.topology().ok_or(NodeError::NoCluster)?;
            let mut changes = exclusion::exclusion_changes(&service.node, &topology);
            changes.extend(readmission::readmission_changes(&readmitted)?);
            for change in changes {
                service.meta.commit_change(&change).await?;
            }
            service.meta.broadcast_topology().await;
        }
        // Run the restart in a separate task, so that it is not cancelled if the connection drops.
        // Otherwise the group could be reopened while it is still being rewritten.
        RecoveryRequest::Force(order, readmitted) => {
            spawn(force(Arc::clone(service), order, readmitted)).await.map_err(|error| {
                NodeError::System { operation: "recover a replica", detail: error.to_string() }
            })??
        }
    }
    Ok(PeerResponse::Done)
}

fn last_entry(data: &EngineStore, shard: ShardId) -> Result<Option<TermAndIndex>, NodeError> {
    Ok(forced::last_entry(data, shard)?.map(|id| (id.term.0, id.index.0)))
}

/// Reads the state of the local replica of `shard` for a recovery report.
pub(super) fn read_surviving_replica(
    data: &EngineStore,
    shard: ShardId,
) -> Result<SurvivingReplica, NodeError> {
    let ids = |nodes: &BTreeSet<NodeId>| nodes.iter().map(|node| node.0).collect();
    Ok(SurvivingReplica {
        last: last_entry(data, shard)?,
        horizon: data.min_consistent_entry(shard)?.map(|entry| entry.index.0),
        voter_sets: forced::voter_sets(data, shard)?.iter().map(ids).collect(),
        split_off: data.known_splits(shard).iter().map(|shard| shard.0).collect(),
    })
}

fn report(service: &RecoveryService) -> Result<SurvivorReport, NodeError> {
    let topology = service.knowledge.topology().ok_or(NodeError::NoCluster)?;
    let mut survivor = SurvivorReport {
        record: NodeRecord::for_local_node(service),
        removed: readmission::running_removed_nodes(service, &topology),
        topology: topology.encode(),
        excluded: exclusion::raw_node_ids(&service.node.peer_registry().excluded_nodes()),
        is_corrupt: service.context.store.has_unreadable_keys(),
        ..SurvivorReport::default()
    };
    for shard in service.data.shards() {
        survivor.replicas.insert(shard.0, read_surviving_replica(&service.data, shard)?);
    }
    let raise = |highest: &mut BTreeMap<u16, u64>, shard, value: u64| {
        let known = highest.entry(shard).or_default();
        *known = value.max(*known);
    };
    for group in service.node.groups() {
        raise(&mut survivor.terms, group.shard().0, group.status().leadership.term.0);
    }
    let known = service.knowledge.lock();
    known.leaders.iter().for_each(|(shard, (term, _))| raise(&mut survivor.terms, shard.0, *term));
    for led in known.last_seen.heartbeats().flat_map(|(_, heartbeat)| &heartbeat.led) {
        raise(&mut survivor.committed, led.shard, led.committed.unwrap_or(0));
    }
    Ok(survivor)
}

async fn check_silent(service: &RecoveryService, nodes: BTreeSet<u64>) -> Result<(), NodeError> {
    let answers = nodes.into_iter().map(|node| async move {
        service
            .peers
            .send_request(NodeId(node), &PeerRequest::Health, LOST_NODE_TIMEOUT)
            .await
            .ok()
            .map(|_| node)
    });
    match join_all(answers).await.into_iter().flatten().next() {
        Some(node) => Err(NodeError::Refused(format!(
            "node {node} answers node {}, so it is not lost: repair the network, or stop it",
            service.knowledge.id()
        ))),
        None => Ok(()),
    }
}

async fn force(
    service: Arc<RecoveryService>,
    order: ForcedRestartCommand,
    readmitted: Vec<NodeRecord>,
) -> Result<(), NodeError> {
    let shard = ShardId(order.shard);
    let keeping = service.replicas.lock_changes().await;
    if service.node.group(shard).is_err() {
        service.node.create_group(shard).await?;
    }
    service.node.stop_group(shard).await?;
    let stopped = Arc::clone(&service);
    let restarted =
        run_blocking("recover a replica", move || restart(&stopped, &order, &readmitted)).await;
    service.replicas.serve_group(&service.node.reopen_group(shard).await?);
    restarted??;
    service.replicas.mark_store_has_replicas()?;
    drop(keeping);
    tracing::warn!("{} recovered: this node has its only copy", group_name(shard));
    if shard == META_GROUP
        && let Some(topology) = stored_topology(&service.context.store)?
    {
        service.meta.install_topology(topology);
        service.meta.broadcast_topology().await;
    }
    Ok(())
}

fn restart(
    service: &RecoveryService,
    order: &ForcedRestartCommand,
    readmitted: &[NodeRecord],
) -> Result<(), NodeError> {
    let shard = ShardId(order.shard);
    let excluded = service.node.peer_registry().excluded_nodes();
    let is_current = last_entry(&service.data, shard)? == order.last;
    let Some(&lost) = excluded.first().filter(|_| is_current) else {
        return Err(NodeError::Later(format!("{} has changed meanwhile", group_name(shard))));
    };
    forced::apply_all_log_entries(&service.data, shard)?;
    let mut effects = WriteBatch::new();
    if shard == META_GROUP {
        effects.set(reserved::TOPOLOGY, recovered_topology(service, readmitted)?.encode());
    }
    let shards = |numbers: &BTreeSet<u16>| numbers.iter().copied().map(ShardId).collect();
    let heirs: BTreeSet<ShardId> = shards(&order.heirs);
    if let Some(mark) = service.clocks.read_time_mark(shard)? {
        // Copy the shard's clock to the shards that inherit its keys, as a split does, so that
        // expired keys cannot reappear.
        heirs
            .iter()
            .for_each(|heir| _ = effects.set(reserved::clock_key(*heir), mark.0.to_le_bytes()));
    }
    let restart = ForcedRestart {
        shard,
        base: EntryId::new(order.base.0, order.base.1),
        member: (service.knowledge.id(), service.context.options.peer.to_string()),
        later: shards(&order.later),
        heirs,
        lost,
        effects,
    };
    Ok(restart.reset_replica(&service.data)?)
}

/// Returns the newest known topology with the lost nodes excluded. The reconciler records the
/// shards' new voters later.
fn recovered_topology(
    service: &RecoveryService,
    readmitted: &[NodeRecord],
) -> Result<Topology, NodeError> {
    // The stored topology may be corrupt, or older than the one that other nodes have reported.
    let stored = stored_topology(&service.context.store).ok().flatten();
    let all = stored.into_iter().chain(service.knowledge.topology().as_deref().cloned());
    let mut topology = all.max_by_key(Topology::epoch).ok_or(NodeError::NoCluster)?;
    let mut changes = exclusion::exclusion_changes(&service.node, &topology);
    changes.extend(readmission::readmission_changes(readmitted)?);
    if service.addresses.local_address_claim().has_moved {
        let name = exclusion::ELSEWHERE_SETTING.to_owned();
        changes.push(TopologyChange::SetSetting { name, value: Some("yes".to_owned()) });
    }
    let running = topology.replicas(META_GROUP).and_then(|group| group.running.clone());
    changes.extend(running.map(|step| TopologyChange::AbortMove { shard: META_GROUP, step }));
    changes.push(TopologyChange::AdoptVoters {
        shard: META_GROUP,
        voters: [service.knowledge.id()].into(),
    });
    for change in changes {
        topology.apply(&change)?;
    }
    Ok(topology)
}
