//! A node of a simulated cluster with its server: everything between the bytes of a client and the
//! disk.
//!
//! ```text
//!  ClientEnd ═ Wire ═▶ worker ─▶ commands ─▶ queues ─▶ RaftLog ─▶ groups ─▶ Watcher ─▶ the store
//!     a task of the machine ┘     shards, views ◀── who leads ┘└─▶ completion task
//!                                      ClusterNode: heartbeats, reconciler, repair …      ◀═ SimNetwork
//! ```

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use aryavarth::{KvStore, Options};
use aryavarth_base::progress::Progress;
use aryavarth_connections::clients::Origin;
pub use aryavarth_connections::net::ClientEnd;
use aryavarth_connections::net::{Message, Socket, Wire};
use aryavarth_keyspace::{eviction, sweep};
pub use aryavarth_node::simulation::{Simulated, Watcher};
use aryavarth_node::{
    AdminRequest, ClusterNode, ClusterOptions, Clustered, DataDir, LocalShards, NodeContext,
    NodeError, Start, Summary, Views, open_or_replace,
};
use aryavarth_replication::simulation::Host;
use aryavarth_replication::{Activity, Group, Secret, Timing};
use aryavarth_settings::{Config, Sources};
use aryavarth_topology::{Address, ClusterVersion, NodeId, ShardId, Topology};
use aryavarth_write_path::metrics::LogMetrics;
use aryavarth_write_path::{DurabilityPolicy, SyncQueue};
use tokio::sync::Notify;

use crate::command::registry;
use crate::dispatch::node_host::ServerHost;
use crate::error::{Error, Result};
use crate::monitor::PROBE_INTERVAL;
use crate::server::Server;
use crate::server::build::{Parts, build};
use crate::startup::clustered::{complete_batches, create_write_queues, wake_on_route_changes};
use crate::tls::{self, Tls};
use crate::worker::serve_simulated;

/// The parameters of a simulated server.
#[derive(Clone, Debug)]
pub struct Setup {
    /// Its directory.
    pub data_dir: DataDir,
    /// Its settings.
    pub config: Config,
    /// The options of its store.
    pub store: Options,
    /// Its address for other nodes.
    pub peer: SocketAddr,
    /// Its address for clients.
    pub client: Address,
    /// The timeouts of the cluster.
    pub timing: Timing,
    /// The cluster version of its release.
    pub newest_version: ClusterVersion,
    /// Whether it resumes, founds or joins its cluster.
    pub start: Start,
    /// Its simulated environment.
    pub simulated: Simulated,
}

/// Tests the simulated disk as often as a real server tests its own.
async fn probe_disk(machine: Host, progress: Arc<Progress>) {
    loop {
        tokio::time::sleep(PROBE_INTERVAL).await;
        let _running = progress.begin();
        machine.wait_while_frozen(Activity::Disk).await;
    }
}

/// A server on a simulated machine.
pub struct SimServer {
    server: Arc<Server>,
    waker: Arc<Notify>,
}

impl SimServer {
    /// Starts a server on the current machine. Waits until its store is open or replaced. As with
    /// [`ClusterNode::start`], it is a member when this returns if it was one before or founds a
    /// cluster. Otherwise it keeps trying to join.
    ///
    /// # Errors
    /// What keeps it from serving.
    ///
    /// # Panics
    /// If there is no current machine.
    pub async fn start(setup: Setup) -> Result<SimServer> {
        let machine = Host::current().expect("a simulated server is started on its machine");
        let Setup {
            data_dir,
            config,
            store,
            peer,
            client,
            timing,
            newest_version,
            start,
            simulated,
        } = setup;
        let options = ClusterOptions {
            data_dir,
            peer,
            client,
            sentinel: None,
            mode: config.mode(),
            zone: config.zone.clone(),
            secret: Secret::new("simulation"),
            tls: None,
            timing,
            newest_version,
            simulated: Some(simulated),
        };
        let store = open_or_replace(&options, config.on_damage, store, &start).await?;
        let tls = Tls::new(tls::load(&config)?);
        let shards = Arc::new(LocalShards::default());
        let views = Arc::new(Views::new(shards.route_changes()));
        let log_metrics = Arc::new(LogMetrics::default());
        let (write_queues, completion_task) =
            create_write_queues(options.mode, &shards, &log_metrics);
        let clustered = Clustered {
            timing,
            node: OnceLock::new(),
            store: store.clone(),
            shards: Arc::clone(&shards),
            views: Arc::clone(&views),
            runtime: tokio::runtime::Handle::current(),
        };
        let parts = Parts {
            store: store.clone(),
            write_queues: write_queues.clone(),
            cluster: Some(clustered),
            durability: Arc::new(DurabilityPolicy::new(config.durability)),
            sync_queue: Arc::new(SyncQueue::new(Arc::clone(&log_metrics))),
            log_metrics,
        };
        let server = build(parts, registry::specs(), config, &Sources::default(), tls)?;
        let waker =
            serve_simulated(&server, &machine).map_err(Error::io("create an event loop"))?;
        machine.spawn(complete_batches(completion_task, write_queues, &server.workers));
        wake_on_route_changes(&shards, &server.workers);
        machine.spawn(sweep::run_simulated(Arc::downgrade(&server.data)));
        machine.spawn(eviction::run_simulated(Arc::downgrade(&server.data)));
        machine.spawn(probe_disk(machine.clone(), server.watchdog.track(Activity::Disk)));
        let host = Arc::new(ServerHost(Arc::downgrade(&server)));
        let context = NodeContext { options: Arc::new(options), store, shards, views, host };
        let node = ClusterNode::start_simulated(context, start).await?;
        if let Some(cluster) = &server.cluster {
            // It is started once.
            let _ = cluster.node.set(node);
        }
        Ok(SimServer { server, waker })
    }

    /// `None` until the node has started.
    pub fn node(&self) -> Option<&Arc<ClusterNode>> {
        self.server.cluster.as_deref()?.node.get()
    }

    /// Its id; `None` while it belongs to no cluster.
    pub fn id(&self) -> Option<NodeId> {
        Some(self.node()?.member()?.id())
    }

    /// The newest topology that it knows.
    pub fn topology(&self) -> Option<Arc<Topology>> {
        self.node()?.member()?.topology()
    }

    /// The state of the cluster, as it shows it.
    pub fn summary(&self) -> Option<Summary> {
        Some(self.server.cluster.as_deref()?.views.newest().summary.clone())
    }

    /// Why its `/readyz` would answer 503, if so.
    pub fn readiness_problem(&self) -> Option<String> {
        let stall = self.server.watchdog.stall().map(|stall| stall.to_string());
        stall.or_else(|| crate::admin::cluster_problem(self.server.cluster.as_deref()?))
    }

    /// The shard of a key, as far as the node knows.
    pub fn shard_of(&self, key: &[u8]) -> Option<ShardId> {
        Some(aryavarth_node::reserved::group_of(
            self.server.cluster.as_deref()?.shards.slots(),
            key,
        ))
    }

    /// The group of a shard, if this node has a replica.
    pub fn group(&self, shard: ShardId) -> Option<Group> {
        self.server.cluster.as_deref()?.shards.of(shard).group()
    }

    pub fn store(&self) -> &KvStore {
        self.server.data.store_for_tests()
    }

    /// Limits its data to so many bytes less than there are, so that it evicts keys that expire. `None` ends
    /// the limit.
    ///
    /// # Panics
    /// If the settings are refused.
    pub fn limit_data(&self, excess: Option<u64>) {
        let set = |limit: u64, policy: &str| {
            let limit = limit.to_string();
            let settings = [("maxmemory", &*limit), ("maxmemory-policy", policy)];
            let settings = settings.map(|(name, value)| (name.as_bytes(), value.as_bytes()));
            let set = self.server.config.set(&settings, |changes| self.server.reconfigure(changes));
            set.expect("the values are valid");
        };
        let Some(excess) = excess else { return set(0, "noeviction") };
        // The data is counted only while there is a limit.
        set(i64::MAX as u64, "volatile-random");
        while self.store().is_counting() {
            self.store().count_some(4096);
        }
        let size = self.server.data.counted_bytes().unwrap_or(0);
        set(size.saturating_sub(excess).max(1), "volatile-random");
    }

    /// Why its store accepts no more writes, if so.
    pub fn failure(&self) -> Option<aryavarth::Error> {
        self.node()?.member()?.failure()
    }

    /// Why it wants its process to end, if so.
    pub fn shutdown_reason(&self) -> Option<&NodeError> {
        self.server.shutdown_reason()
    }

    /// Sends a request of an operator.
    ///
    /// # Errors
    /// Why it was refused.
    pub async fn request(&self, request: AdminRequest) -> std::result::Result<(), NodeError> {
        let node = self.node().ok_or(NodeError::NoCluster)?;
        node.send_admin_request(request).await
    }

    /// Waits for other nodes and transfers all leaderships, as before a graceful shutdown.
    pub async fn hand_over(&self) {
        if let Some(member) = self.node().and_then(|node| node.member()) {
            member.await_other_copies().await;
            member.transfer_all_leaderships().await;
        }
    }

    /// Opens a connection to it.
    pub fn connect(&self) -> ClientEnd {
        let (wire, client) = Wire::new(Arc::clone(&self.waker));
        let origin = Origin::File("simulation".into());
        let worker = &self.server.workers.all()[0];
        worker.connections().fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        worker.send(Message::Connection(Socket::Wire(wire), origin));
        client
    }
}
