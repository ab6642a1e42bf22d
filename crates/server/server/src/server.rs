//! Defines `Server`, which holds the state of every feature. The `startup` module starts and stops
//! it.
//!
//! | module | contents |
//! |---|---|
//! | `backups` | checks that a backup of this server is complete |
//! | `build` | constructs the state |
//! | `catalog` | non-blocking catalog access for workers; cleanup of search cursors |
//! | `data_host` | the callbacks that the keyspace layer needs |
//! | `instance` | fixed properties of this server process |
//! | `leave` | cleans up after a closed session |
//! | `publish` | delivers messages to clients, including those of other nodes |
//! | `users`, `reconfigure` | loads users; applies changes to settings |

mod backups;
pub(crate) mod build;
mod catalog;
pub(crate) mod data_host;
pub(crate) mod instance;
mod leave;
mod publish;
pub(crate) mod reconfigure;
pub(crate) mod users;

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use aryavarth::Durability;
use aryavarth_acl::AclStore;
use aryavarth_connections::clients::{Clients, ConnectionEvent, ConnectionOrigin};
use aryavarth_connections::net::Workers;
use aryavarth_connections::notify::Notifier;
use aryavarth_connections::session::Session;
use aryavarth_connections::stats::Stats;
use aryavarth_connections::stats::diagnostics::Diagnostics;
use aryavarth_indexer::Indexer;
use aryavarth_keyspace::error::{CommandError, READ_ONLY_REPLICA};
use aryavarth_keyspace::{Data, RequestOrigin};
use aryavarth_node::{ClusterHandle, NodeError};
use aryavarth_os::logging::LogLevelHandle;
use aryavarth_os::service_manager::{ServiceState, notify};
use aryavarth_os::signals::Signal;
use aryavarth_replication::{Timing, Watchdog};
use aryavarth_resp::{Limits, LoginStatus};
use aryavarth_settings::{LiveConfig, Switch};
use aryavarth_write_path::metrics::LogMetrics;
use aryavarth_write_path::{Committer, DurabilityPolicy, SyncQueue};

use self::instance::Instance;
use crate::backup::state::BackupProgress;
use crate::catalog::CatalogStore;
use crate::cluster_wide::ClusterWideState;
use crate::consumers::PendingChangeConsumers;
use crate::jobs::JobScheduler;
use crate::loading::LoadingState;
use crate::memory_report::PeakMemory;
use crate::proxy::relay::PeerBroadcaster;
use crate::proxy::replicated::{FollowerStatus, ReplicatedServerState};
use crate::proxy::watch::SavedWatches;
use crate::psync::primary::state::Primary;
use crate::psync::replica::state::{LinkState, Replica};
use crate::rdb_files::state::Checkpoints;
use crate::scripting::Scripting;
use crate::shutdown_clients::ShutdownWaiters;
use crate::stop;
use crate::tls::Tls;
use crate::transient::{TransientDisk, TransientLocation, TransientState};

/// The state used to make writes durable on a standalone server. A cluster node uses only the
/// metrics.
pub struct DurabilityState {
    pub durability: Arc<DurabilityPolicy>,
    /// Batches that wait for a sync.
    pub sync_queue: Arc<SyncQueue>,
    /// The committer, which is set once its thread has started.
    pub committer: OnceLock<Arc<Committer>>,
    pub metrics: Arc<LogMetrics>,
}

/// A running server.
pub struct Server {
    pub config: Arc<LiveConfig>,
    /// The keyspace layer, through which all keys are accessed.
    pub data: Arc<Data>,
    pub log: DurabilityState,
    pub(crate) transience: TransientState,
    pub instance: Instance,
    /// This node's cluster state, or `None` on a standalone server.
    pub cluster: Option<Arc<ClusterHandle>>,
    /// Additional state that is present only if the node belongs to a replicated server.
    pub(crate) replicated: Option<ReplicatedServerState>,
    pub acl: AclStore,
    /// Cluster-wide settings and users.
    pub(crate) shared: ClusterWideState,
    pub clients: Clients,
    pub stats: Stats,
    pub(crate) peak_memory: PeakMemory,
    pub diagnostics: Diagnostics,
    /// Delivers push messages to clients, such as Pub/Sub messages and invalidations.
    pub notifier: Arc<Notifier>,
    /// Relays published messages to other nodes.
    pub(crate) relay: Arc<PeerBroadcaster>,
    pub(crate) parked_watches: SavedWatches,
    /// The thread pools for long-running work.
    pub jobs: JobScheduler,
    pub scripting: Scripting,
    pub(crate) catalog: CatalogStore,
    pub search: Indexer,
    /// The TLS configuration of new connections.
    pub tls: Tls,
    /// A handle to the process's logger, present if `CONFIG SET log-level` may change it.
    pub(crate) logging: OnceLock<LogLevelHandle>,
    /// The progress of loading Redis data or replacing the dataset.
    pub loading: Arc<LoadingState>,
    /// This server's state as a replica of Redis.
    pub(crate) replica: Arc<Replica>,
    /// This server's state as a primary, including the replicas that follow it.
    pub(crate) primary: Primary,
    pub(crate) backups: BackupProgress,
    pub(crate) consumers: PendingChangeConsumers,
    /// The state of the checkpoints written by `SAVE` and `BGSAVE`.
    pub checkpoints: Checkpoints,
    pub(crate) shutdown_clients: ShutdownWaiters,
    pub workers: Arc<Workers>,
    /// Detects stalled threads and a hung disk.
    pub(crate) watchdog: Arc<Watchdog>,
    /// The error that forced a shutdown. It is unset if a client or a signal requested the
    /// shutdown.
    shutdown_reason: OnceLock<NodeError>,
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Server").field("run_id", &self.instance.run_id).finish_non_exhaustive()
    }
}

impl Server {
    /// Starts a graceful shutdown.
    pub fn shutdown(&self) {
        self.data.request_shutdown();
    }

    /// Like [`shutdown`](Server::shutdown), but a cluster node keeps serving until the other nodes
    /// have caught up.
    pub fn shutdown_after_peers_catch_up(&self) {
        let Some(cluster) = &self.cluster else { return self.shutdown() };
        let data = Arc::clone(&self.data);
        cluster.stop_when_safe(move || data.request_shutdown());
    }

    /// Starts a shutdown because of an error that prevents the node from continuing.
    pub fn shutdown_with_error(&self, why: NodeError) {
        // Keep only the first reason, because several of the node's Raft groups may report the same
        // one.
        if let Err(_known) = self.shutdown_reason.set(why) {
            return;
        }
        if let Some(why) = self.shutdown_reason() {
            tracing::error!(%why, "node must stop");
        }
        self.shutdown();
    }

    pub fn shutdown_reason(&self) -> Option<&NodeError> {
        self.shutdown_reason.get()
    }

    /// Returns the number of shutdown requests that were aborted.
    pub fn aborted_shutdown_count(&self) -> u64 {
        self.primary.shutdown_wait.abort_count()
    }

    pub fn handle_signal(self: &Arc<Server>, signal: Signal) {
        let config = self.config.snapshot();
        match signal {
            Signal::Interrupt => {
                stop::spawn_signal_shutdown(self, config.shutdown_on_sigint.clone())
            }
            Signal::Terminate => {
                stop::spawn_signal_shutdown(self, config.shutdown_on_sigterm.clone())
            }
            Signal::Reload => self.reload(),
        }
    }

    /// Registers the handle through which `CONFIG SET log-level` changes the log level.
    pub fn set_log_level_handle(&self, logging: LogLevelHandle) {
        logging.set_level(self.config.snapshot().log_level);
        // If a logger is already registered, it is kept.
        let _ = self.logging.set(logging);
    }
    /// Reloads certificates, the cluster secret and users. Invalid files change nothing.
    fn reload(&self) {
        notify(ServiceState::Reloading);
        self.tls.reload(&self.config.snapshot());
        if let Some(node) = self.cluster.as_ref().and_then(|cluster| cluster.node.get())
            && let Some(path) = &self.config.snapshot().cluster_secret_file
        {
            node.options().reload_secret(path);
        }
        if let Some(path) = &self.config.snapshot().aclfile {
            match self.reload_users() {
                Ok(()) => tracing::info!(file = %path.display(), "users reloaded"),
                Err(error) => {
                    tracing::error!(%error, "users not reloaded: the old ones stay in use")
                }
            }
        }
        notify(ServiceState::Ready);
    }

    /// Describes the current durability guarantee for operators.
    pub fn describe_durability(&self) -> String {
        if self.cluster.is_some() {
            return "always: an OK is on the disks of a majority".to_owned();
        }
        if let Some(disk) = self.transience.disk() {
            return format!(
                "none: nothing is kept after the end; values are in {}",
                disk.location()
            );
        }
        match self.log.durability.get() {
            Durability::Always => "always: an OK is on the disk".to_owned(),
            Durability::Interval(interval) => {
                format!("interval: a power cut loses at most {interval:?}")
            }
            Durability::Os => "os: a power cut loses what the system had not written".to_owned(),
        }
    }

    /// Returns a directory for temporary files on the same volume as the store.
    pub(crate) fn spool_directory(&self) -> PathBuf {
        match self.transience.disk().map(TransientDisk::location) {
            Some(TransientLocation::Volume(directory)) => directory.clone(),
            Some(TransientLocation::Memory) => PathBuf::from("/dev/shm"),
            None => self.config.snapshot().dir.clone(),
        }
    }

    /// Describes for operators what has happened to the data after a shutdown.
    pub fn shutdown_summary(&self) -> &'static str {
        if self.transience.is_transient() { "no store is kept" } else { "all data is on disk" }
    }

    /// Returns whether `min-replicas-to-write` currently rejects writes. The other voters of a
    /// replicated server always count as replicas, because no write is acknowledged without a
    /// quorum.
    #[inline]
    pub(crate) fn has_too_few_replicas(&self) -> bool {
        let missing = self.primary.feed.missing_replica_count();
        missing > 0
            && missing
                > self.replicated.as_ref().map_or(0, ReplicatedServerState::other_voter_count)
    }

    /// Returns whether `replica-serve-stale-data no` currently denies this sender access to the
    /// data.
    #[inline]
    pub(crate) fn rejects_stale_reads(&self, sender: RequestOrigin) -> bool {
        self.replica.is_read_only()
            && !self.config.hot_settings().serves_stale_data()
            && !sender.is_trusted()
            && self.lacks_link()
    }

    /// Returns whether the link to the replication source is down. In a cluster, only one node
    /// connects to the source, so the followers of a replicated server leave this check to that
    /// node.
    #[cold]
    fn lacks_link(&self) -> bool {
        let following = self.replica.source_state();
        following.map_or(self.data.is_sharded(), |it| it.worst_link_state() != LinkState::Connected)
    }

    /// Returns whether this cluster node is still starting up, during which clients get `-LOADING`.
    pub fn is_starting(&self) -> bool {
        self.cluster.as_deref().is_some_and(ClusterHandle::is_starting)
    }

    /// Returns the node of this server if it belongs to a sharded cluster.
    pub(crate) fn sharded_cluster(&self) -> Option<&ClusterHandle> {
        self.cluster.as_deref().filter(|_| self.data.is_sharded())
    }

    /// Returns the timeouts between nodes, or their defaults on a standalone server.
    pub(crate) fn cluster_timing(&self) -> Timing {
        self.cluster.as_ref().map(|cluster| cluster.timing).unwrap_or_default()
    }

    // --- connection admission ---

    /// Checks whether a new connection may be accepted.
    ///
    /// # Errors
    /// Returns the error reply to send before closing the connection.
    pub fn admit_connection(&self, origin: &ConnectionOrigin) -> std::result::Result<(), String> {
        self.clients.record_event(ConnectionEvent::Accepted);
        if self.clients.count() >= self.config.hot_settings().max_clients() {
            self.clients.record_event(ConnectionEvent::Refused);
            return Err("ERR max number of clients reached".to_owned());
        }
        if !origin.is_local() && self.is_in_protected_mode() {
            self.clients.record_event(ConnectionEvent::Refused);
            return Err(
                "DENIED Aryavarth takes no connections from other machines as long as its \
                        default user needs no password. Set one (`requirepass`, or users in \
                        `aclfile`), or set `protected-mode = false` if the network is yours alone."
                    .to_owned(),
            );
        }
        Ok(())
    }

    /// Returns whether protected mode rejects connections from other machines.
    pub fn is_in_protected_mode(&self) -> bool {
        self.config.snapshot().protected_mode == Switch::Yes
            && self.acl.default_login().is_auth_optional()
    }

    /// Returns the request size limits that apply to a session.
    pub fn request_limits(&self, session: &Session) -> Limits {
        if session.needs_login() {
            return Limits::UNAUTHENTICATED;
        }
        if session.request_origin().is_trusted() {
            return Limits::REPLAYED;
        }
        let hot = self.config.hot_settings();
        Limits {
            arguments: hot.max_arguments(),
            bulk: hot.max_argument_length(),
            inline: hot.max_inline_length(),
            caller: LoginStatus::Known,
        }
    }

    /// Resets the statistics, as requested by `CONFIG RESETSTAT`.
    pub fn reset_stats(&self) {
        self.collect_peer_traffic();
        self.stats.reset(self.data.store_stats().expired_keys);
        self.clients.reset_totals();
        self.acl.log().reset_totals();
        self.data.reset_eviction_stats();
        self.primary.syncs.reset();
    }

    /// Adds the bytes that Raft has sent and received since the previous call to the statistics.
    pub(crate) fn collect_peer_traffic(&self) {
        if let Some(member) = self.cluster.as_deref().and_then(ClusterHandle::member) {
            let traffic = member.take_traffic_stats();
            self.stats.replication().add_received(traffic.received);
            self.stats.replication().add_sent(traffic.sent);
        }
    }

    /// Returns the leader that `ROLE`, `INFO` and `HELLO` should report to this client, or `None`
    /// if this node should not present itself as a follower.
    ///
    /// On `forward-port`, every node reports `master`, because a load balancer may pick any node
    /// and some clients refuse to write to a replica. The true roles are still reported while the
    /// server replicates from Redis, since it then rejects writes anyway.
    pub(crate) fn reported_follower_status(&self, session: &Session) -> Option<FollowerStatus> {
        let replicated = self.replicated.as_ref()?;
        let is_master =
            session.client().flags().is_forward_port_client() && !self.replica.is_read_only();
        if is_master { None } else { replicated.follower_status_for(session) }
    }

    // --- write admission ---

    /// Records an error reply. This must be called for every error, so that a replica's offset
    /// never advances past a failed command.
    #[cold]
    pub(crate) fn record_error(&self, sender: RequestOrigin, error: &CommandError) {
        if sender == RequestOrigin::Server {
            self.stats.replication().add_failed_command();
            // Classify the error by its reply code, not its variant. The replication thread sees
            // only the reply, and must reach the same decision about whether the command can be
            // skipped.
            let kind = aryavarth_resp::ErrorKind::from_root_cause(&error.to_string());
            self.replica.offset_tracker.record_error(&self.config, kind);
        }
    }

    /// Checks whether a sender may write. Replication and restores are exempt, because their writes
    /// come from this server or another node.
    ///
    /// # Errors
    /// Fails if the server is a replica, or if its dataset is being replaced.
    #[inline]
    pub(crate) fn check_writable(
        &self,
        sender: RequestOrigin,
    ) -> std::result::Result<(), CommandError> {
        match (self.replica.is_read_only(), self.loading.is_replacing()) {
            (false, false) => Ok(()),
            _ if sender.is_trusted() => self.replica.offset_tracker.check_writable(),
            (true, _) => Err(READ_ONLY_REPLICA),
            (false, true) => Err(CommandError::text(
                "READONLY The data is being replaced by a restore; nothing was written",
            )),
        }
    }
}
