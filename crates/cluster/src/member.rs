//! A node that belongs to a cluster: creates its parts, and starts their tasks.
//!
//! Each part owns its state, and holds the parts that it uses. The whole member is for heartbeats,
//! for requests that this node may have to answer itself, and for the creation of groups.
//!
//! # Invariant
//! - No lock is held across an `await`, except those of `tokio`.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use aryavarth_replication::{
    EngineStore, Group, Identity, Node, NodeConfig, PeerHandler, Roster, Timing,
};
use aryavarth_topology::{META_GROUP, NodeId, ShardId, Sharding, Topology, Usages};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::ClusterOptions;
use crate::clock::shared_clock::SharedClock;
use crate::clock::time_marks::TimeMarks;
use crate::error::NodeError;
use crate::health::disk_speed::DiskSpeed;
use crate::health::local::LocalHealth;
use crate::health::packet_loss::PacketLossWatcher;
use crate::heartbeat::Heartbeats;
use crate::heartbeat::sender::{self, HeartbeatSender};
use crate::knowledge::{Knowledge, Known};
use crate::leadership::fitness::Fitness;
use crate::leadership::takeover::{LeaderWatcher, TimeMarkKeeper};
use crate::leadership::transfer::{FitnessWatcher, Transfers};
use crate::lifetime::Lifetime;
use crate::membership::accidental_cluster::AccidentalClusterDetector;
use crate::membership::identity_file::{IdentityFile, Phase, StoreContent};
use crate::membership::saved_topology;
use crate::meta_group::{MetaGroup, fill, stored_topology};
use crate::node::NodeContext;
use crate::peers::client::Peers;
use crate::peers::requests::PeerRequestHandler;
use crate::placement::reconciler::Reconciler;
use crate::recovery::exclusion;
use crate::recovery::fencing::Fencer;
use crate::repair::RepairCounts;
use crate::repair::Repairs;
use crate::repair::comparison::Comparer;
use crate::repair::differences::Differences;
use crate::repair::quarantine::Quarantiner;
use crate::repair::repairer::Repairer;
use crate::repair::replacement_request::ReplacementSeeker;
use crate::repair::reports::CorruptionReports;
use crate::repair::rollback::{self, LogPositions, RollbackDetector};
use crate::repair::scrub::Scrubber;
use crate::repair::sessions::Sessions;
use crate::reserved;
use crate::shards::follower_reads::FollowerReads;
use crate::shards::log_purge::LogPurger;
use crate::shards::replicas::ReplicaMaintainer;
use crate::shards::splitting::{self, SplitAdopter};
use crate::shards::startup_catch_up::StartupCatchUp;
use crate::tasks::spawn;
use crate::upgrade::finalization::Finalizer;
use crate::upgrade::version_file::VersionFile;
use crate::usage::UsageMeter;

/// A node that belongs to a cluster. A part uses only parts that are listed before it.
pub struct Member {
    pub(crate) context: NodeContext,
    pub(crate) identity: Identity,
    pub(crate) identity_file: Arc<Mutex<IdentityFile>>,
    pub(crate) node: Arc<Node>,
    /// The store as the Raft groups see it.
    pub(crate) data: EngineStore,
    pub(crate) lifetime: Arc<Lifetime>,
    pub(crate) knowledge: Arc<Knowledge>,
    pub peers: Arc<Peers>,
    pub(crate) meta: Arc<MetaGroup>,
    pub(crate) shared_clock: Arc<SharedClock>,
    /// The times up to which shards led here may show keys as expired.
    pub(crate) clocks: Arc<TimeMarks>,
    pub health: Arc<LocalHealth>,
    pub(crate) heartbeats: Arc<Heartbeats>,
    pub(crate) transfers: Arc<Transfers>,
    pub(crate) corruption: Arc<CorruptionReports>,
    pub(crate) differences: Differences,
    pub(crate) sessions: Sessions,
    pub(crate) rollback: Arc<RollbackDetector>,
    pub(crate) finalizer: Arc<Finalizer>,
    pub(crate) follower_reads: Arc<FollowerReads>,
    /// The size and the load of the shards that this node leads.
    pub(crate) usages: Arc<Mutex<Usages>>,
    /// Held while a group is created or dropped, and while this node promises to keep one.
    pub(crate) replica_changes: tokio::sync::Mutex<()>,
    /// Notified when a split has created a replica here.
    pub(crate) split: Notify,
    /// Shards for which an order is being executed.
    pub(crate) acting: Mutex<BTreeSet<ShardId>>,
}

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Member").field("identity", &self.identity).finish_non_exhaustive()
    }
}

impl Member {
    /// Starts the member that the identity file names. `told` is a topology that another node has
    /// just sent.
    pub(crate) async fn start(
        context: NodeContext,
        identity_file: IdentityFile,
        reported: Option<Topology>,
    ) -> Result<Arc<Member>, NodeError> {
        let Phase::Member { cluster, node, shards, replicas } = identity_file.phase else {
            return Err(NodeError::NoCluster);
        };
        if replicas != StoreContent::Nothing && !context.store.is_replicated() {
            let directory = context.options.data_dir.directory().to_owned();
            return Err(NodeError::LostStore { node, directory });
        }
        let identity = Identity { cluster, node, incarnation: identity_file.incarnation };
        if replicas == StoreContent::Corrupt {
            context.store.note_hidden_keys();
        }
        context.shards.slots().set_sharding(shards);
        Member::assemble(context, identity_file, identity, reported).await
    }

    /// Creates the member, and opens the groups that the store has.
    pub(crate) async fn assemble(
        context: NodeContext,
        identity_file: IdentityFile,
        identity: Identity,
        reported: Option<Topology>,
    ) -> Result<Arc<Member>, NodeError> {
        context.shards.slots().most().ok_or(NodeError::NoCluster)?;
        let options = Arc::clone(&context.options);
        let log_at_start = rollback::end_of_log(&context.store)?.0;
        let positions = LogPositions::read(&options.data_dir, identity.cluster);
        let roster = Roster::default();
        roster.exclude(exclusion::read(&options.data_dir, identity.cluster)?);
        if roster.is_excluded(identity.node) {
            return Err(NodeError::Refused(exclusion::notice(identity.node)));
        }
        let stored = match stored_topology(&context.store) {
            // Other nodes send the topology, and replace a corrupt replica.
            Err(error) if error.is_lost_topology() => {
                tracing::error!(%error, "the topology cannot be read");
                None
            }
            stored => stored?,
        };
        let known = [reported, stored, saved_topology::read(&options.data_dir)];
        // The file may be left over from another cluster.
        let known = known.into_iter().flatten().filter(|it| it.cluster().0 == identity.cluster.0);
        let known = known.max_by_key(Topology::epoch);
        let version_file = VersionFile::open(&options)?;
        if let Some(topology) = &known {
            options.newest_version.check_runs_in(topology.version())?;
            fill(&roster, topology);
            context.shards.slots().open(topology.shards().shards());
        }
        let config = NodeConfig {
            identity,
            secret: options.secret.clone(),
            listen: options.peer,
            timing: options.raft_timing(),
            tls: options.tls.clone(),
            roster,
        };
        let questions = Arc::new(PeerRequestHandler::default());
        let repairs = Arc::<Repairs>::default();
        let disk_speed = Arc::<DiskSpeed>::default();
        let store = observed_store(&context, &repairs, &disk_speed);
        let store = match identity_file.phase.sharding() {
            Some(Sharding::Growing(_)) => {
                let slots = context.shards.slots();
                store
                    .with_splits(splitting::listener(slots, &questions), splitting::extent(slots))?
            }
            _ => store,
        };
        // A shard with a replica here exists.
        context.shards.slots().open(context.store.replicated_shards());
        let handler = Some(Arc::clone(&questions) as Arc<dyn PeerHandler>);
        let node = Arc::new(start_node(&options, config, &store, handler).await?);
        let meta_group = node.group(META_GROUP).ok();
        let meta_term_at_start = meta_group.map_or(0, |it| it.status().leadership.term.0);
        let run = options.data_dir.draw();
        let shared_clock = Arc::new(SharedClock::new(context.store.clone(), options.timing));
        let clocks = Arc::new(TimeMarks::new(
            context.store.clone(),
            Arc::clone(&context.shards),
            options.timing,
        ));
        let (lifetime, identity_file) = (Arc::default(), Arc::new(Mutex::new(identity_file)));
        let knowledge = Arc::new(Knowledge::new(identity.node, options.timing, &context.views));
        let peers = Arc::new(Peers::new(&node, &knowledge));
        let meta = Arc::new(MetaGroup::new(&context, &node, &knowledge, &peers, version_file));
        let health =
            Arc::new(LocalHealth::new(&context, &node, &lifetime, &shared_clock, &disk_speed));
        let fitness = Fitness::new(&knowledge, &peers, &health);
        let corruption = CorruptionReports::new(&context, &knowledge, &repairs, &identity_file);
        let rollback = RollbackDetector::new(&context, &node, &knowledge, positions, log_at_start);
        let member = Arc::new(Member {
            heartbeats: Arc::new(Heartbeats::new(run, meta_term_at_start)),
            transfers: Arc::new(Transfers::new(&context, &node, &clocks, fitness)),
            corruption: Arc::new(corruption),
            differences: Differences::read(&context, identity.node),
            sessions: Sessions::default(),
            rollback: Arc::new(rollback),
            finalizer: Arc::new(Finalizer::new(&context, &knowledge, &meta, &peers)),
            follower_reads: Arc::new(FollowerReads::new(&context, &node, &knowledge, &peers)),
            usages: Arc::default(),
            replica_changes: tokio::sync::Mutex::default(),
            split: Notify::new(),
            acting: Mutex::default(),
            data: store,
            context,
            identity,
            identity_file,
            node,
            lifetime,
            knowledge,
            peers,
            meta,
            shared_clock,
            clocks,
            health,
        });
        // The host takes its first topology for the state before the restart. The meta group, which
        // is followed from here on, may begin with an older one.
        if let Some(topology) = &known {
            member.context.host.adopt(topology);
        }
        questions.begin(&member);
        for group in member.node.groups() {
            member.follow_group(&group);
        }
        if let Some(topology) = known {
            member.meta.note_topology(topology);
        }
        Ok(member)
    }

    /// Starts the background tasks. `contacts` are the peer addresses that the operator gave.
    pub(crate) fn begin(self: &Arc<Self>, contacts: &Arc<[String]>) {
        let Member { context, node, lifetime, knowledge, peers, health, .. } = &**self;
        let Member { clocks, transfers, corruption, follower_reads, usages, .. } = &**self;
        let repairs = &corruption.repairs;
        spawn(HeartbeatSender::new(self, contacts).run());
        spawn(ReplicaMaintainer::new(self).run());
        spawn(SplitAdopter::new(self).run());
        spawn(UsageMeter::new(lifetime, context, knowledge, usages).run());
        spawn(LogPurger::new(lifetime, context, node, usages).run());
        spawn(Arc::clone(&self.rollback).save_positions(Arc::clone(lifetime)));
        spawn(TimeMarkKeeper::new(lifetime, node, knowledge, clocks, transfers, corruption).run());
        spawn(FitnessWatcher::new(lifetime, health, transfers).run());
        spawn(PacketLossWatcher::new(lifetime, node, knowledge, peers, health).run());
        spawn(Scrubber::new(lifetime, context, repairs, corruption).run());
        spawn(Repairer::new(self).run());
        spawn(Comparer::new(self).run());
        spawn(Quarantiner::new(lifetime, context, node, repairs, corruption, health).run());
        spawn(ReplacementSeeker::new(self).run());
        spawn(Reconciler::new(self).run());
        spawn(Fencer::new(self, contacts).run());
        spawn(Arc::clone(&self.finalizer).run(Arc::clone(lifetime)));
        if knowledge.is_alone() {
            spawn(
                AccidentalClusterDetector::new(lifetime, context, node, knowledge, contacts).run(),
            );
        }
        // No service manager waits until a simulated node is ready.
        #[cfg(feature = "simulated-cluster")]
        if self.context.options.simulated.is_some() {
            return;
        }
        health.behind.store(self.node.groups().len().max(1), Ordering::Relaxed);
        spawn(StartupCatchUp::new(lifetime, node, knowledge, health, follower_reads).run());
    }

    /// Transfers all leaderships, as before a stop.
    pub async fn transfer_all_leaderships(self: &Arc<Self>) {
        sender::announce_leaving(self).await;
        self.transfers.transfer_all().await;
    }

    /// Stops all groups.
    pub(crate) async fn stop(&self) {
        self.lifetime.stopping.send_replace(true);
        self.node.shutdown().await;
    }

    pub fn id(&self) -> NodeId {
        self.identity.node
    }

    pub fn timing(&self) -> Timing {
        self.context.options.timing
    }

    pub(crate) fn known(&self) -> MutexGuard<'_, Known> {
        self.knowledge.lock()
    }

    /// Why the store takes no more writes, if so.
    #[cfg(feature = "simulated-cluster")]
    pub fn failure(&self) -> Option<aryavarth::Error> {
        self.node.failure()
    }

    pub fn topology(&self) -> Option<Arc<Topology>> {
        self.knowledge.topology()
    }

    /// The leader of a group, as far as known.
    pub fn leader_of(&self, shard: ShardId) -> Option<NodeId> {
        self.knowledge.leader_of(shard)
    }

    /// Sends the known topology to the other nodes, and waits for the reachable ones.
    pub async fn broadcast_topology(&self) {
        self.meta.broadcast_topology().await;
    }

    /// Whether the known topology has all changes from before the start of this node.
    pub fn confirm_topology(&self) -> bool {
        self.meta.confirm_topology()
    }

    pub fn repair_counts(&self) -> &RepairCounts {
        &self.corruption.repairs.counts
    }

    // --- groups ---

    /// Answers for a group from now on, and watches its leadership.
    pub(crate) fn follow_group(self: &Arc<Self>, group: &Group) {
        let shard = group.shard();
        self.context.shards.of(shard).set_group(Some(group.clone()));
        let Member { lifetime, knowledge, meta, health, heartbeats, clocks, .. } = &**self;
        spawn(
            LeaderWatcher::new(lifetime, knowledge, meta, health, heartbeats, clocks, group).run(),
        );
        if shard == META_GROUP {
            spawn(Arc::clone(meta).follow_topology(group.clone()));
        }
    }

    /// Writes to the identity file that the store has replicas, once one is on disk.
    pub(crate) fn note_replicas(&self) -> Result<(), NodeError> {
        let mut identity_file = self.identity_file.lock();
        let Phase::Member { replicas: StoreContent::Nothing, cluster, node, shards } =
            identity_file.phase
        else {
            return Ok(());
        };
        let phase = Phase::Member { cluster, node, shards, replicas: StoreContent::Replicas };
        let noted = IdentityFile { phase, ..*identity_file };
        noted.write(&self.context.options.data_dir)?;
        *identity_file = noted;
        Ok(())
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

/// The store for the Raft groups. It reports corruption, and the duration of syncs.
fn observed_store(
    context: &NodeContext,
    repairs: &Arc<Repairs>,
    disk_speed: &Arc<DiskSpeed>,
) -> EngineStore {
    let (alarm, host) = (Arc::clone(repairs), Arc::clone(&context.host));
    let measured = Arc::clone(disk_speed);
    EngineStore::new(context.store.clone(), reserved::owner(Arc::clone(context.shards.slots())))
        .with_sections(reserved::section_of, reserved::sections(Arc::clone(context.shards.slots())))
        .with_alarm(Arc::new(move || alarm.look()))
        .with_observer(Arc::new(move |took, outcome| {
            measured.note(Instant::now(), took);
            host.note_sync(took, outcome);
        }))
}
