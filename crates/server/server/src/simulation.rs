//! A complete node of a simulated cluster, covering everything from a client's bytes down to the
//! disk.
//!
//! ```text
//!  simulated socket ═▶ worker ─▶ write queues ─▶ RaftLog ─▶ Raft groups ─▶ StoreObserver ─▶ store
//!  SimNetwork ═▶ ClusterNode: heartbeats, reconciler, repair …
//!
//!  The worker runs as a task on the simulated machine instead of as a thread.
//! ```

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use aryavarth::{KvStore, Options};
use aryavarth_base::progress::Progress;
use aryavarth_connections::clients::ConnectionOrigin;
pub use aryavarth_connections::net::SimulatedClientSocket;
use aryavarth_connections::net::{SimulatedSocket, Socket, WorkerMessage};
use aryavarth_keyspace::{eviction, sweep};
pub use aryavarth_node::simulation::{SimulatedEnvironment, StoreObserver};
use aryavarth_node::{
    AdminRequest, ClusterHandle, ClusterNode, ClusterOptions, DataDir, HealthSummary, LocalShards,
    NodeContext, NodeError, StartupMode, ViewPublisher, open_or_replace,
};
use aryavarth_replication::simulation::Host;
use aryavarth_replication::{Activity, Group, Secret, Timing};
use aryavarth_settings::{Config, ConfigSources};
use aryavarth_topology::{Address, ClusterVersion, NodeId, ShardId, Topology};
use aryavarth_write_path::metrics::LogMetrics;
use aryavarth_write_path::{DurabilityPolicy, SyncQueue};
use tokio::sync::Notify;

use crate::command::registry;
use crate::dispatch::node_host::ServerHost;
use crate::error::{Error, Result};
use crate::monitor::PROBE_INTERVAL;
use crate::server::Server;
use crate::server::build::{ServerComponents, build};
use crate::startup::clustered::{
    complete_committed_batches, create_write_queues, wake_on_route_changes,
};
use crate::tls::{self, Tls};
use crate::worker::start_simulated_worker;

/// The parameters of a simulated server.
#[derive(Clone, Debug)]
pub struct SimServerConfig {
    /// The node's data directory.
    pub data_dir: DataDir,
    /// The server's configuration.
    pub config: Config,
    /// The options for opening the node's store.
    pub store: Options,
    /// The address on which other nodes reach this one.
    pub peer: SocketAddr,
    /// The address on which clients reach this node.
    pub client: Address,
    /// The timeouts of the cluster.
    pub timing: Timing,
    /// The newest cluster version that the simulated release supports.
    pub newest_version: ClusterVersion,
    /// Whether the node resumes, bootstraps or joins a cluster.
    pub start: StartupMode,
    /// The node's simulated environment.
    pub simulated: SimulatedEnvironment,
}

/// Probes the simulated disk at the same interval at which a real server probes its disk.
async fn probe_disk(machine: Host, progress: Arc<Progress>) {
    loop {
        tokio::time::sleep(PROBE_INTERVAL).await;
        let _running = progress.begin_operation();
        machine.wait_while_frozen(Activity::Disk).await;
    }
}

/// A server on a simulated machine.
pub struct SimServer {
    server: Arc<Server>,
    waker: Arc<Notify>,
}

impl SimServer {
    /// Starts a server on the current simulated machine, and waits until its store has been opened
    /// or replaced. As with [`ClusterNode::start`], a node that was already a member or bootstraps
    /// a cluster is a member on return. Any other node keeps trying to join.
    ///
    /// # Errors
    /// Returns the error that prevents the server from starting.
    ///
    /// # Panics
    /// Panics if there is no current machine.
    pub async fn start(setup: SimServerConfig) -> Result<SimServer> {
        let machine = Host::current().expect("a simulated server is started on its machine");
        let SimServerConfig {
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
        let views = Arc::new(ViewPublisher::new(shards.route_change_signal()));
        let log_metrics = Arc::new(LogMetrics::default());
        let (write_queues, completion_task) =
            create_write_queues(options.mode, &shards, &log_metrics);
        let clustered = ClusterHandle {
            timing,
            node: OnceLock::new(),
            store: store.clone(),
            shards: Arc::clone(&shards),
            views: Arc::clone(&views),
            runtime: tokio::runtime::Handle::current(),
        };
        let parts = ServerComponents {
            store: store.clone(),
            write_queues: write_queues.clone(),
            cluster: Some(clustered),
            durability: Arc::new(DurabilityPolicy::new(config.durability)),
            sync_queue: Arc::new(SyncQueue::new(Arc::clone(&log_metrics))),
            log_metrics,
        };
        let server = build(parts, registry::specs(), config, &ConfigSources::default(), tls)?;
        let waker =
            start_simulated_worker(&server, &machine).map_err(Error::io("create an event loop"))?;
        machine.spawn(complete_committed_batches(completion_task, write_queues, &server.workers));
        wake_on_route_changes(&shards, &server.workers);
        machine.spawn(sweep::run_simulated(Arc::downgrade(&server.data)));
        machine.spawn(eviction::run_simulated(Arc::downgrade(&server.data)));
        machine.spawn(probe_disk(machine.clone(), server.watchdog.track(Activity::Disk)));
        let host = Arc::new(ServerHost(Arc::downgrade(&server)));
        let context = NodeContext { options: Arc::new(options), store, shards, views, host };
        let node = ClusterNode::start_simulated(context, start).await?;
        if let Some(cluster) = &server.cluster {
            // This cannot fail, because the node is started only once.
            let _ = cluster.node.set(node);
        }
        Ok(SimServer { server, waker })
    }

    /// Returns the cluster node, or `None` until it has started.
    pub fn node(&self) -> Option<&Arc<ClusterNode>> {
        self.server.cluster.as_deref()?.node.get()
    }

    /// Returns the node's ID, or `None` while it belongs to no cluster.
    pub fn id(&self) -> Option<NodeId> {
        Some(self.node()?.member()?.id())
    }

    /// Returns the latest topology known to this node.
    pub fn topology(&self) -> Option<Arc<Topology>> {
        self.node()?.member()?.topology()
    }

    /// Returns the cluster summary as this node reports it.
    pub fn health_summary(&self) -> Option<HealthSummary> {
        Some(self.server.cluster.as_deref()?.views.latest_view().summary.clone())
    }

    /// Returns the reason why `/readyz` would answer 503, or `None` if the node is ready.
    pub fn not_ready_reason(&self) -> Option<String> {
        let stall = self.server.watchdog.current_stall().map(|stall| stall.to_string());
        stall.or_else(|| crate::admin::cluster_not_ready_reason(self.server.cluster.as_deref()?))
    }

    /// Returns the shard that owns `key`, according to this node.
    pub fn shard_for_key(&self, key: &[u8]) -> Option<ShardId> {
        Some(aryavarth_node::reserved::group_for_key(
            self.server.cluster.as_deref()?.shards.slots(),
            key,
        ))
    }

    /// Returns a shard's Raft group, if this node holds a replica of it.
    pub fn raft_group(&self, shard: ShardId) -> Option<Group> {
        self.server.cluster.as_deref()?.shards.get(shard).group()
    }

    pub fn store(&self) -> &KvStore {
        self.server.data.store_for_tests()
    }

    /// Sets `maxmemory` to `excess` bytes below the current data size, so that keys with a TTL are
    /// evicted. `None` removes the limit.
    ///
    /// # Panics
    /// Panics if the settings are rejected.
    pub fn set_maxmemory_below_usage(&self, excess: Option<u64>) {
        let set = |limit: u64, policy: &str| {
            let limit = limit.to_string();
            let settings = [("maxmemory", &*limit), ("maxmemory-policy", policy)];
            let settings = settings.map(|(name, value)| (name.as_bytes(), value.as_bytes()));
            let set = self.server.config.set(&settings, |changes| self.server.reconfigure(changes));
            set.expect("the values are valid");
        };
        let Some(excess) = excess else { return set(0, "noeviction") };
        // Set a huge limit first, because the data size is tracked only while there is a limit.
        set(i64::MAX as u64, "volatile-random");
        while self.store().is_meter_scan_running() {
            self.store().advance_meter_scan(4096);
        }
        let size = self.server.data.dataset_bytes().unwrap_or(0);
        set(size.saturating_sub(excess).max(1), "volatile-random");
    }

    /// Returns the error that stopped the store from accepting writes, if any.
    pub fn store_error(&self) -> Option<aryavarth::Error> {
        self.node()?.member()?.storage_failure()
    }

    /// Returns the error for which the server wants its process to exit, if any.
    pub fn shutdown_reason(&self) -> Option<&NodeError> {
        self.server.shutdown_reason()
    }

    /// Sends an administrative request to the cluster.
    ///
    /// # Errors
    /// Returns the reason if the request is rejected.
    pub async fn request(&self, request: AdminRequest) -> std::result::Result<(), NodeError> {
        let node = self.node().ok_or(NodeError::NoCluster)?;
        node.send_admin_request(request).await
    }

    /// Waits for other nodes and transfers all leaderships, as before a graceful shutdown.
    pub async fn transfer_leaderships(&self) {
        if let Some(member) = self.node().and_then(|node| node.member()) {
            member.wait_until_safe_to_stop().await;
            member.transfer_all_leaderships().await;
        }
    }

    /// Opens a client connection to this server.
    pub fn connect(&self) -> SimulatedClientSocket {
        let (wire, client) = SimulatedSocket::new(Arc::clone(&self.waker));
        let origin = ConnectionOrigin::File("simulation".into());
        let worker = &self.server.workers.all()[0];
        worker.connection_count().fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        worker.send(WorkerMessage::Connection(Socket::Wire(wire), origin));
        client
    }
}
