//! The state that all parts of a node share, once it belongs to a cluster: its Raft groups, and
//! what it knows of others.
//!
//! ```text
//!   topology, in the meta group ─▶ ┌─────────┐ ─▶ views: for clients
//!   heartbeats of other nodes ───▶ │  Known  │ ─▶ shards/replicas: groups to create and to drop
//!   elections of groups here ────▶ └─────────┘ ─▶ placement/reconciler, on the leader of the meta group
//! ```
//!
//! [`Member::begin`] starts the background tasks: each is a type with its own state and `run`, in
//! the file of its subject. `member/topology.rs` follows and changes the topology, and
//! `member/condition.rs` reports the condition of this node.
//!
//! # Invariants
//! - The known topology is replaced only by a newer one.
//! - A known leader is replaced only by one of a later term.
//! - No lock is held across an `await`, except those of `tokio`.

mod condition;
mod topology;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use aryavarth_replication::{
    EngineStore, Group, Identity, Node, NodeConfig, PeerHandler, Roster, Timing,
};
use aryavarth_topology::{META_GROUP, NodeId, Reachability, ShardId, Sharding, Topology, Usages};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

pub(crate) use self::condition::Liveness;
use self::topology::fill;
pub(crate) use self::topology::stored_topology;
use crate::ClusterOptions;
use crate::clock::shared_clock::SharedClock;
use crate::clock::time_marks::TimeMarks;
use crate::error::NodeError;
use crate::health::disk_speed::DiskSpeed;
use crate::health::packet_loss::{LargePackets, PacketLossWatcher};
use crate::heartbeat::last_seen::LastSeen;
use crate::heartbeat::relay::Relayed;
use crate::heartbeat::sender::HeartbeatSender;
use crate::leadership::failed_transfers::FailedTransfers;
use crate::leadership::takeover::{LeaderWatcher, TimeMarkKeeper};
use crate::leadership::transfer::{self, FitnessWatcher};
use crate::membership::accidental_cluster::AccidentalClusterDetector;
use crate::membership::identity_file::{IdentityFile, Phase, StoreContent};
use crate::membership::saved_topology;
use crate::node::NodeContext;
use crate::peers::requests::PeerRequestHandler;
use crate::placement::reconciler::Reconciler;
use crate::placement::stalled_copies::StalledCopies;
use crate::recovery::exclusion;
use crate::repair::quarantine::Quarantiner;
use crate::repair::replacement_request::ReplacementSeeker;
use crate::repair::rollback::{self, LogPositionSaver, LogPositions};
use crate::repair::scrub::Scrubber;
use crate::repair::{Repairer, Repairs};
use crate::shards::log_purge::LogPurger;
use crate::shards::replicas::ReplicaMaintainer;
use crate::shards::splitting::{self, SplitAdopter};
use crate::shards::startup_catch_up::StartupCatchUp;
use crate::status::Summary;
use crate::tasks::spawn;
use crate::upgrade::finalization::Finalizer;
use crate::upgrade::version_file::VersionFile;
use crate::usage::UsageMeter;
use crate::{ClusterView, reserved};

/// A node that belongs to a cluster.
pub struct Member {
    pub(crate) context: NodeContext,
    pub(crate) identity: Identity,
    pub(crate) node: Node,
    /// The store as the Raft groups see it.
    pub(crate) data: EngineStore,
    pub(crate) identity_file: Mutex<IdentityFile>,
    pub(crate) version_file: VersionFile,
    pub(crate) known: Mutex<Known>,
    /// Held while a group is created or dropped, and while this node promises to keep one.
    pub(crate) replica_changes: tokio::sync::Mutex<()>,
    /// Notified when a split has created a replica here.
    pub(crate) split: Notify,
    /// The size and the load of the shards that this node leads.
    pub(crate) usages: Mutex<Usages>,
    /// Replicas that have not caught up yet since the start.
    pub(crate) behind: AtomicUsize,
    /// Shards for which an order is being executed.
    pub(crate) acting: Mutex<BTreeSet<ShardId>>,
    /// Held while the topology is changed: from reading it until the change is applied.
    changing: Arc<tokio::sync::Mutex<()>>,
    /// The epoch of the known topology.
    pub(crate) epoch: watch::Sender<u64>,
    /// Wakes the reconciler.
    pub(crate) reconcile_now: Notify,
    /// Becomes true when the node stops.
    pub(crate) stopping: watch::Sender<bool>,
    /// Whether this node has announced that it is about to stop.
    pub(crate) leaving: AtomicBool,
    /// Whether replicas here have stopped because the disk is full.
    pub(crate) is_disk_full: AtomicBool,
    pub(crate) large_packets: Mutex<LargePackets>,
    /// Why the backup of the shards that this node leads is failing or stale.
    pub(crate) backup_problem: parking_lot::Mutex<Option<String>>,
    pub(crate) disk_speed: Arc<DiskSpeed>,
    /// Nodes that did not take over a shard from this one.
    pub(crate) failed_transfers: FailedTransfers,
    /// The number of heartbeats sent.
    pub(crate) heartbeats: AtomicU64,
    /// Sends a heartbeat at once.
    pub(crate) heartbeat_now: Notify,
    /// The times up to which shards led here may show keys as expired.
    pub(crate) clocks: TimeMarks,
    pub(crate) shared_clock: Arc<SharedClock>,
    /// Corruption found here, and its repair.
    pub(crate) repairs: Arc<Repairs>,
    /// A random number for this process: two processes may use copies of one directory.
    pub(crate) run: u64,
    /// The last sequence of the log when the store was opened.
    pub(crate) log_at_start: u64,
    /// The term of the meta group's replica here when it was opened.
    pub(crate) meta_term_at_start: u64,
    /// How far the logs of other nodes have come.
    log_positions: Mutex<LogPositions>,
    pub(crate) started: Instant,
}

/// What a node knows of its cluster.
#[derive(Default)]
pub(crate) struct Known {
    pub timing: Timing,
    pub topology: Option<Arc<Topology>>,
    /// When this node learned of each node.
    pub noted: BTreeMap<NodeId, Instant>,
    /// The leader of each group, and its term.
    pub leaders: BTreeMap<ShardId, (u64, NodeId)>,
    pub node_reachability: BTreeMap<NodeId, Reachability>,
    /// Nodes without a recent heartbeat. For a moment after the start, they still count as
    /// reachable.
    pub silent_nodes: BTreeSet<NodeId>,
    pub last_seen: LastSeen,
    /// Heartbeats that reach only other voters of the meta group.
    pub relayed: Relayed,
    /// When a voter of the meta group last answered.
    pub answered: Option<Instant>,
    /// Shards without a leader, and since when.
    pub leaderless: BTreeMap<ShardId, Instant>,
    /// New copies without progress, on the leader of the meta group.
    pub stalled_copies: StalledCopies,
    /// The state of the cluster.
    pub summary: Summary,
    /// When the leader of the meta group last sent the summary.
    pub summarized: Option<Instant>,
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
            let directory = context.options.home.directory().to_owned();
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
        let log_positions = Mutex::new(LogPositions::read(&options.home, identity.cluster));
        let roster = Roster::default();
        roster.exclude(exclusion::read(&options.home, identity.cluster)?);
        let stored = match stored_topology(&context.store) {
            // Other nodes send the topology, and replace a corrupt replica.
            Err(error) if error.is_lost_topology() => {
                tracing::error!(%error, "the topology cannot be read");
                None
            }
            stored => stored?,
        };
        let known = [reported, stored, saved_topology::read(&options.home)];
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
        let (alarm, host) = (Arc::clone(&repairs), Arc::clone(&context.host));
        let disk_speed = Arc::<DiskSpeed>::default();
        let measured = Arc::clone(&disk_speed);
        let store = EngineStore::new(
            context.store.clone(),
            reserved::owner(Arc::clone(context.shards.slots())),
        )
        .with_sections(reserved::section_of, reserved::sections(Arc::clone(context.shards.slots())))
        .with_alarm(Arc::new(move |error, by| alarm.note_met(error, by)))
        .with_observer(Arc::new(move |took, outcome| {
            measured.note(Instant::now(), took);
            host.note_sync(took, outcome);
        }));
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
        let node = start_node(&options, config, &store, handler).await?;
        let meta_group = node.group(META_GROUP).ok();
        let meta_term_at_start = meta_group.map_or(0, |it| it.status().leadership.term.0);
        let run = options.home.draw();
        let shared_clock = Arc::new(SharedClock::new(context.store.clone(), options.timing));
        let clocks =
            TimeMarks::new(context.store.clone(), Arc::clone(&context.shards), options.timing);
        let member = Arc::new(Member {
            context,
            identity,
            node,
            data: store,
            identity_file: Mutex::new(identity_file),
            version_file,
            known: Mutex::new(Known { timing: options.timing, ..Known::default() }),
            replica_changes: tokio::sync::Mutex::default(),
            split: Notify::new(),
            usages: Mutex::default(),
            behind: AtomicUsize::default(),
            acting: Mutex::default(),
            changing: Arc::default(),
            leaving: AtomicBool::new(false),
            is_disk_full: AtomicBool::new(false),
            large_packets: Mutex::default(),
            backup_problem: parking_lot::Mutex::default(),
            disk_speed,
            failed_transfers: FailedTransfers::default(),
            heartbeats: AtomicU64::new(0),
            heartbeat_now: Notify::new(),
            clocks,
            shared_clock,
            repairs,
            epoch: watch::channel(0).0,
            reconcile_now: Notify::new(),
            stopping: watch::channel(false).0,
            run,
            log_at_start,
            meta_term_at_start,
            log_positions,
            started: Instant::now(),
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
            member.note_topology(topology);
        }
        Ok(member)
    }

    /// Starts the background tasks. `contacts` are the peer addresses that the operator gave.
    pub(crate) fn begin(self: &Arc<Self>, contacts: &Arc<[String]>) {
        spawn(HeartbeatSender::new(self, contacts).run());
        spawn(ReplicaMaintainer::new(self).run());
        spawn(SplitAdopter::new(self).run());
        spawn(UsageMeter::new(self).run());
        spawn(LogPurger::new(self).run());
        spawn(LogPositionSaver::new(self).run());
        spawn(TimeMarkKeeper::new(self).run());
        spawn(FitnessWatcher::new(self).run());
        spawn(PacketLossWatcher::new(self).run());
        spawn(Scrubber::new(self).run());
        spawn(Repairer::new(self).run());
        spawn(Quarantiner::new(self).run());
        spawn(ReplacementSeeker::new(self).run());
        spawn(Reconciler::new(self).run());
        spawn(Finalizer::new(self).run());
        if self.is_alone() {
            spawn(AccidentalClusterDetector::new(self, contacts).run());
        }
        // No service manager waits until a simulated node is ready.
        #[cfg(feature = "simulated-cluster")]
        if self.context.options.simulated.is_some() {
            return;
        }
        self.behind.store(self.node.groups().len().max(1), Ordering::Relaxed);
        spawn(StartupCatchUp::new(self).run());
    }

    /// Transfers all leaderships, as before a stop.
    pub async fn transfer_all_leaderships(self: &Arc<Self>) {
        transfer::transfer_all_leaderships(self).await;
    }

    /// Stops all groups.
    pub(crate) async fn stop(&self) {
        self.stopping.send_replace(true);
        self.node.shutdown().await;
    }

    pub fn id(&self) -> NodeId {
        self.identity.node
    }

    pub fn timing(&self) -> Timing {
        self.context.options.timing
    }

    pub(crate) fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock()
    }

    /// Why the store takes no more writes, if so.
    #[cfg(feature = "simulated-cluster")]
    pub fn failure(&self) -> Option<aryavarth::Error> {
        self.node.failure()
    }

    pub fn topology(&self) -> Option<Arc<Topology>> {
        self.known().topology.clone()
    }

    pub(crate) fn is_alone(&self) -> bool {
        self.topology().is_some_and(|topology| topology.nodes().count() == 1)
    }

    pub(crate) fn log_positions(&self) -> MutexGuard<'_, LogPositions> {
        self.log_positions.lock()
    }

    pub(crate) fn is_stopping(&self) -> bool {
        *self.stopping.borrow()
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.leaving.load(Ordering::Acquire)
    }

    /// Sleeps, but wakes when the node stops.
    pub(crate) async fn rest(&self, span: Duration) {
        let mut stopping = self.stopping.subscribe();
        let _ = tokio::time::timeout(span, stopping.wait_for(|stopping| *stopping)).await;
    }

    /// Milliseconds by which this host's wall clock is ahead of the majority's, if known.
    pub fn clock_error(&self) -> Option<i64> {
        self.shared_clock.wall_error()
    }

    // --- groups ---

    /// Answers for a group from now on, and watches its leadership.
    pub(crate) fn follow_group(self: &Arc<Self>, group: &Group) {
        let shard = group.shard();
        self.context.shards.of(shard).set_group(Some(group.clone()));
        spawn(LeaderWatcher::new(self, group).run());
        if shard == META_GROUP {
            spawn(Arc::clone(self).follow_topology(group.clone()));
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
        noted.write(&self.context.options.home)?;
        *identity_file = noted;
        Ok(())
    }

    // --- what is known ---

    /// Records leaders, unless one of a later term is known.
    pub(crate) fn note_leaders(&self, leaders: impl IntoIterator<Item = (ShardId, u64, NodeId)>) {
        let mut known = self.known();
        let mut changed = false;
        for (shard, term, leader) in leaders {
            if known.leaders.get(&shard).is_none_or(|(old, _)| *old < term) {
                known.leaders.insert(shard, (term, leader));
                changed = true;
            }
        }
        if changed {
            self.publish(&known);
        }
    }

    /// Publishes what is known, for clients.
    pub(crate) fn publish(&self, known: &Known) {
        self.context.views.publish(ClusterView {
            myself: Some(self.id()),
            topology: known.topology.clone(),
            leaders: known.leaders.iter().map(|(shard, (_, node))| (*shard, *node)).collect(),
            nodes: known.node_reachability.clone(),
            outages: known.summary.outages(),
            summary: known.summary.clone(),
        });
    }

    /// The leader of a group, as far as known.
    pub fn leader_of(&self, shard: ShardId) -> Option<NodeId> {
        self.known().leaders.get(&shard).map(|(_, node)| *node)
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
