//! Assembles a cluster member from its components and starts their tasks.
//!
//! Each component owns its state and holds references to the lower-level components that it uses.
//! No component refers to the member itself.
//!
//! | file | what |
//! |---|---|
//! | `requests.rs` | dispatches requests from other nodes to the responsible component |
//! | `founding.rs` | bootstraps a cluster on its first node |
//! | `report.rs` | `CLUSTER STATUS`: all nodes and shards with their statistics |
//! | `operations.rs` | the operations that a member offers to its node and server |
//!
//! # Invariant
//! - Only `tokio` locks may be held across an `await`.

mod founding;
mod operations;
mod report;
mod requests;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use aryavarth_replication::{
    EngineStore, Identity, Node, NodeConfig, PeerHandler, PeerRegistry, Timing,
};
use aryavarth_topology::{META_GROUP, NodeId, Topology};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::base::BaseComponents;
use crate::context::NodeContext;
use crate::corruption::{CorruptionReports, RepairCoordinator};
use crate::error::NodeError;
use crate::files::identity_file::{IdentityFile, MembershipPhase, StoreReplicaStatus};
use crate::files::saved_topology;
use crate::files::version_file::VersionFile;
use crate::health::disk_speed::SyncLatencyTracker;
use crate::health::local::LocalHealth;
use crate::health::packet_loss::PacketLossWatcher;
use crate::heartbeat::prober::PeerProber;
use crate::heartbeat::sender::{self, HeartbeatSender};
use crate::heartbeat::service::HeartbeatService;
use crate::knowledge::{ClusterStateCache, KnownClusterState};
use crate::leadership::fitness::LeaderEligibilityChecker;
use crate::leadership::reports::LeaderReports;
use crate::leadership::takeover::TimeMarkRenewer;
use crate::leadership::time_marks::ExpiryTimeMarks;
use crate::leadership::transfer::{LeaderEligibilityWatcher, LeadershipTransfers};
use crate::member::requests::PeerRequestHandler;
use crate::membership::accidental_cluster::AccidentalBootstrapDetector;
use crate::membership::addresses::PeerAddressValidator;
use crate::meta_client::MetaClient;
use crate::meta_group::{MetaGroup, populate_peer_registry, stored_topology};
use crate::options::ClusterOptions;
use crate::own_heartbeats::OutgoingHeartbeatState;
use crate::peers::Peers;
use crate::placement::reconciler::Reconciler;
use crate::placement::service::PlacementService;
use crate::recovery::fencing::FencingTask;
use crate::recovery::service::RecoveryService;
use crate::repair::comparison::ReplicaComparer;
use crate::repair::differences::DivergenceTracker;
use crate::repair::quarantine::QuarantineTask;
use crate::repair::repairer::Repairer;
use crate::repair::replacement_request::ReplacementRequester;
use crate::repair::rollback::{self, LogPositions, RollbackDetector};
use crate::repair::scrub::Scrubber;
use crate::repair::service::RepairService;
use crate::shards::follower_reads::FollowerReads;
use crate::shards::log_purge::LogPurger;
use crate::shards::replicas::ReplicaMaintainer;
use crate::shards::service::ReplicaService;
use crate::shards::splitting::{self, ChildShardOpener};
use crate::shards::startup_catch_up::StartupCatchUp;
use crate::shared_clock::SharedClock;
use crate::tasks::spawn;
use crate::upgrade::finalization::UpgradeFinalizer;
use crate::usage::UsageMeter;
use crate::{exclusion, reserved};

/// A node that belongs to a cluster. Each of its components depends only on those listed before it.
pub struct Member {
    base: BaseComponents,
    /// For each shard that this node leads, the time up to which its keys may be treated as
    /// expired.
    clocks: Arc<ExpiryTimeMarks>,
    transfers: Arc<LeadershipTransfers>,
    reports: Arc<LeaderReports>,
    addresses: Arc<PeerAddressValidator>,
    rollback: Arc<RollbackDetector>,
    finalizer: Arc<UpgradeFinalizer>,
    follower_reads: Arc<FollowerReads>,
    replicas: Arc<ReplicaService>,
    repair: Arc<RepairService>,
    heartbeat: Arc<HeartbeatService>,
    placement: Arc<PlacementService>,
    recovery: Arc<RecoveryService>,
}

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Member").field("identity", &self.base.identity).finish_non_exhaustive()
    }
}

impl Member {
    /// Starts the member described by the identity file. `reported` is a topology that another node
    /// has just sent, if any.
    pub(crate) async fn start(
        context: NodeContext,
        identity_file: IdentityFile,
        reported: Option<Topology>,
    ) -> Result<Arc<Member>, NodeError> {
        let MembershipPhase::Member { cluster, node, shards, replicas } = identity_file.phase
        else {
            return Err(NodeError::NoCluster);
        };
        if replicas != StoreReplicaStatus::Nothing && !context.store.is_replicated() {
            let directory = context.options.data_dir.directory().to_owned();
            return Err(NodeError::LostStore { node, directory });
        }
        let identity = Identity { cluster, node, incarnation: identity_file.incarnation };
        if replicas == StoreReplicaStatus::Corrupt {
            context.store.mark_has_unreadable_keys();
        }
        context.shards.slots().set_sharding(shards);
        Member::assemble(context, identity_file, identity, reported).await
    }

    /// Creates the member and opens the Raft groups found in the store.
    async fn assemble(
        context: NodeContext,
        identity_file: IdentityFile,
        identity: Identity,
        reported: Option<Topology>,
    ) -> Result<Arc<Member>, NodeError> {
        context.shards.slots().max_shards().ok_or(NodeError::NoCluster)?;
        let options = Arc::clone(&context.options);
        let log_at_start = rollback::log_end_sequence(&context.store)?.0;
        let positions = LogPositions::read(&options.data_dir, identity.cluster);
        let roster = PeerRegistry::default();
        roster.exclude(exclusion::read_excluded_nodes(&options.data_dir, identity.cluster)?);
        if roster.is_excluded(identity.node) {
            return Err(NodeError::Refused(exclusion::exclusion_message(identity.node)));
        }
        let stored = match stored_topology(&context.store) {
            // Continue without the topology. Other nodes will send it, and will replace this node's
            // replica if it is corrupt.
            Err(error) if error.is_topology_lost() => {
                tracing::error!(%error, "failed to read the topology");
                None
            }
            stored => stored?,
        };
        let known = [reported, stored, saved_topology::read(&options.data_dir)];
        // The saved topology file may be left over from another cluster.
        let known =
            known.into_iter().flatten().filter(|it| it.cluster_id().0 == identity.cluster.0);
        let known = known.max_by_key(Topology::epoch);
        let version_file = VersionFile::open(&options)?;
        if let Some(topology) = &known {
            options.newest_version.check_compatible_with(topology.version())?;
            populate_peer_registry(&roster, topology);
            context.shards.slots().add_shards(topology.shards().shards());
        }
        let watchdog = context.host.watchdog();
        let config = NodeConfig {
            identity,
            secret: options.secret.clone(),
            listen: options.peer,
            timing: options.raft_timing(),
            tls: options.tls.clone(),
            roster,
            watchdog: Arc::clone(&watchdog),
        };
        let questions = Arc::new(PeerRequestHandler::default());
        let split = Arc::<Notify>::default();
        let repairs = Arc::<RepairCoordinator>::default();
        let disk_speed = Arc::<SyncLatencyTracker>::default();
        let sharding = identity_file.phase.sharding().ok_or(NodeError::NoCluster)?;
        let store = observed_store(&context, &repairs, &disk_speed);
        let store =
            splitting::subscribe_to_splits(store, context.shards.slots(), sharding, &split)?;
        let handler = Some(Arc::clone(&questions) as Arc<dyn PeerHandler>);
        let node = Arc::new(start_node(&options, config, &store, handler).await?);
        let meta_group = node.group(META_GROUP).ok();
        let meta_term_at_start = meta_group.map_or(0, |it| it.status().leadership.term.0);
        let run = options.data_dir.random_nonzero();
        let shared_clock = Arc::new(SharedClock::new(context.store.clone(), options.timing));
        let clocks = Arc::new(ExpiryTimeMarks::new(
            context.store.clone(),
            Arc::clone(&context.shards),
            options.timing,
        ));
        let lifetime = Arc::default();
        let identity_file = Arc::new(Mutex::new(identity_file));
        let knowledge =
            Arc::new(ClusterStateCache::new(identity.node, options.timing, &context.views));
        let peers = Arc::new(Peers::new(&node, &knowledge));
        let meta = Arc::new(MetaGroup::new(&context, &node, &knowledge, &peers, version_file));
        let health = Arc::new(LocalHealth::new(
            &context,
            &node,
            &lifetime,
            &shared_clock,
            &disk_speed,
            watchdog,
        ));
        let corruption = CorruptionReports::new(&context, &knowledge, &repairs, &identity_file);
        let rollback = RollbackDetector::new(&context, &node, &knowledge, positions, log_at_start);
        let heartbeats = Arc::new(OutgoingHeartbeatState::new(run, meta_term_at_start));
        let base = BaseComponents {
            meta_client: Arc::new(MetaClient::new(&knowledge, &peers, &meta, &heartbeats)),
            corruption: Arc::new(corruption),
            usages: Arc::default(),
            data: store,
            context,
            identity,
            identity_file,
            node,
            lifetime,
            knowledge,
            peers,
            meta,
            heartbeats,
            shared_clock,
            health,
        };
        let member = Arc::new(Member::from_base(base, clocks, Arc::new(rollback), &split));
        member.base.meta_client.set_local_handler(Arc::<Member>::downgrade(&member));
        // Pass the newest known topology to the server before serving any group. The server treats
        // the first topology that it receives as its state before the restart, and the local
        // replica of the meta group may initially report an older topology.
        if let Some(topology) = &known {
            member.base.context.host.adopt(topology);
        }
        questions.set_member(&member);
        for group in member.base.node.groups() {
            member.replicas.serve_group(&group);
        }
        if let Some(topology) = known {
            member.base.meta.install_topology(topology);
        }
        Ok(member)
    }

    /// Builds the higher-level components on top of `base`.
    fn from_base(
        base: BaseComponents,
        clocks: Arc<ExpiryTimeMarks>,
        rollback: Arc<RollbackDetector>,
        split: &Arc<Notify>,
    ) -> Member {
        let BaseComponents { context, node, knowledge, peers, meta, health, .. } = &base;
        let fitness = LeaderEligibilityChecker::new(knowledge, peers, health);
        let transfers = Arc::new(LeadershipTransfers::new(context, node, &clocks, fitness));
        let reports = Arc::new(LeaderReports::new(&base, &transfers));
        let differences = Arc::new(DivergenceTracker::read(context, knowledge.id()));
        let finalizer = Arc::new(UpgradeFinalizer::new(context, knowledge, meta, peers));
        let replicas = Arc::new(ReplicaService::new(&base, &clocks, split));
        let addresses =
            Arc::new(PeerAddressValidator::new(context, base.identity, node, knowledge));
        let recovery = Arc::new(RecoveryService::new(&base, &addresses, &clocks, &replicas));
        let heartbeat = HeartbeatService::new(
            &base,
            &clocks,
            &reports,
            &differences,
            &rollback,
            &finalizer,
            &recovery,
        );
        let placement = PlacementService::new(&base, &transfers, &reports, &replicas, &finalizer);
        Member {
            follower_reads: Arc::new(FollowerReads::new(context, node, knowledge, peers)),
            repair: Arc::new(RepairService::new(&base, &transfers, &differences)),
            heartbeat: Arc::new(heartbeat),
            placement: Arc::new(placement),
            base,
            clocks,
            transfers,
            reports,
            addresses,
            rollback,
            finalizer,
            replicas,
            recovery,
        }
    }

    /// Starts the background tasks. `contacts` are the peer addresses configured by the operator.
    pub(crate) fn start_tasks(&self, contacts: &Arc<[String]>) {
        let BaseComponents { context, node, lifetime, knowledge, peers, health, .. } = &self.base;
        let BaseComponents { corruption, usages, .. } = &self.base;
        let Member { clocks, transfers, follower_reads, .. } = self;
        let repairs = &corruption.repairs;
        self.addresses.start_evaluating_claims(contacts);
        spawn(HeartbeatSender::new(&self.heartbeat, contacts).run());
        spawn(PeerProber::new(&self.heartbeat).run());
        spawn(ReplicaMaintainer::new(&self.replicas).run());
        spawn(ChildShardOpener::new(&self.replicas).run());
        spawn(UsageMeter::new(lifetime, context, node, knowledge, usages).run());
        spawn(LogPurger::new(lifetime, context, node, usages).run());
        spawn(Arc::clone(&self.rollback).save_positions(Arc::clone(lifetime)));
        spawn(TimeMarkRenewer::new(lifetime, node, knowledge, clocks, transfers, corruption).run());
        spawn(LeaderEligibilityWatcher::new(lifetime, health, transfers).run());
        spawn(PacketLossWatcher::new(lifetime, node, knowledge, peers, health).run());
        spawn(Scrubber::new(lifetime, context, repairs, corruption).run());
        spawn(Repairer::new(&self.repair).run());
        spawn(ReplicaComparer::new(&self.repair).run());
        spawn(QuarantineTask::new(lifetime, context, node, repairs, corruption, health).run());
        spawn(ReplacementRequester::new(&self.repair).run());
        spawn(Reconciler::new(&self.placement).run());
        spawn(FencingTask::new(&self.recovery, contacts).run());
        spawn(Arc::clone(&self.finalizer).run(Arc::clone(lifetime)));
        if knowledge.is_single_node() {
            spawn(
                AccidentalBootstrapDetector::new(lifetime, context, node, knowledge, contacts)
                    .run(),
            );
        }
        // A simulated node skips the readiness tracking, because no service manager is waiting for
        // it.
        #[cfg(feature = "simulated-cluster")]
        if self.base.context.options.simulated.is_some() {
            return;
        }
        health.behind.store(self.base.node.groups().len().max(1), Ordering::Relaxed);
        spawn(StartupCatchUp::new(lifetime, node, knowledge, health, follower_reads).run());
    }

    /// Announces that this node is leaving and hands over every shard that it leads, in preparation
    /// for shutdown.
    pub async fn transfer_all_leaderships(&self) {
        sender::announce_leaving(&self.heartbeat).await;
        self.transfers.transfer_all().await;
    }

    /// Stops all groups.
    pub(crate) async fn stop(&self) {
        self.base.lifetime.stopping.send_replace(true);
        self.base.node.shutdown().await;
    }

    pub fn id(&self) -> NodeId {
        self.base.identity.node
    }

    /// Returns the replication traffic of this node since the previous call.
    pub fn take_traffic_stats(&self) -> aryavarth_replication::TrafficStats {
        self.base.node.take_traffic_stats()
    }

    pub fn timing(&self) -> Timing {
        self.base.context.options.timing
    }

    fn known(&self) -> MutexGuard<'_, KnownClusterState> {
        self.base.knowledge.lock()
    }
}

/// Starts the Raft groups, and the connections to other nodes.
async fn start_node(
    options: &ClusterOptions,
    config: NodeConfig,
    store: &EngineStore,
    forwarded: Option<Arc<dyn PeerHandler>>,
) -> Result<Node, NodeError> {
    #[cfg(feature = "simulated-cluster")]
    if let Some(simulated) = &options.simulated {
        return simulated.start(config, store, forwarded).await;
    }
    let _ = options;
    Ok(Node::start(config, Arc::new(store.clone()), forwarded).await?)
}

/// Returns the store for the Raft groups, configured to report corruption and sync latencies.
fn observed_store(
    context: &NodeContext,
    repairs: &Arc<RepairCoordinator>,
    disk_speed: &Arc<SyncLatencyTracker>,
) -> EngineStore {
    let alarm = Arc::clone(repairs);
    let host = Arc::clone(&context.host);
    let measured = Arc::clone(disk_speed);
    reserved::build_engine_store(context.store.clone(), context.shards.slots())
        .with_corruption_callback(Arc::new(move || alarm.request_full_scrub()))
        .with_observer(Arc::new(move |took, outcome| {
            measured.record_sync(Instant::now(), took);
            host.note_sync(took, outcome);
        }))
}
