//! Creates the state of a server.

use std::sync::{Arc, OnceLock};

use aryavarth::KvStore;
use aryavarth_acl::AclStore;
use aryavarth_acl::spec::CommandList;
use aryavarth_connections::clients::Clients;
use aryavarth_connections::notify::Notifier;
use aryavarth_connections::stats::Stats;
use aryavarth_connections::stats::diagnostics::Diagnostics;
use aryavarth_indexer::Indexer;
use aryavarth_keyspace::changes::ChangeStream;
use aryavarth_keyspace::databases::Databases;
use aryavarth_keyspace::memory::ClientMemory;
use aryavarth_keyspace::{Cluster, Data};
use aryavarth_node::ClusterHandle;
use aryavarth_os::process;
use aryavarth_replication::Watchdog;
use aryavarth_settings::{Config, ConfigSources, LiveConfig, Switch};
use aryavarth_topology::Mode;
use aryavarth_write_path::metrics::LogMetrics;
use aryavarth_write_path::{
    BatchMarkerWriter, ChangeRecorder, DurabilityPolicy, SyncQueue, WriteObservers, WriteQueues,
};

use super::data_host::DataHost;
use super::instance::Instance;
use super::{DurabilityState, Server, users};
use crate::backup::state::BackupProgress;
use crate::catalog::CatalogStore;
use crate::cluster_adapters::keyspace::NodeAdapter;
use crate::cluster_wide::ClusterWideState;
use crate::consumers::PendingChangeConsumers;
use crate::error::{Error, Result};
use crate::jobs::JobScheduler;
use crate::loading::LoadingState;
use crate::proxy::replicated::ReplicatedServerState;
use crate::psync::primary::feed::ReplicationFeed;
use crate::psync::primary::state::Primary;
use crate::psync::replica::state::Replica;
use crate::rdb_files::state::Checkpoints;
use crate::scripting::Scripting;
use crate::tls::Tls;

/// Maximum number of workers when the count is chosen automatically.
const MAX_WORKERS: usize = 8;

/// The components that differ between a standalone server and a cluster node.
pub(crate) struct ServerComponents {
    pub store: KvStore,
    pub write_queues: WriteQueues,
    pub cluster: Option<ClusterHandle>,
    pub durability: Arc<DurabilityPolicy>,
    pub sync_queue: Arc<SyncQueue>,
    pub log_metrics: Arc<LogMetrics>,
}

/// Creates a server without starting any threads. `commands` is the complete command table.
///
/// # Errors
/// Fails if the configured users are invalid, random numbers are unavailable, or the databases
/// cannot be created.
pub(crate) fn build(
    parts: ServerComponents,
    commands: CommandList,
    config: Config,
    sources: &ConfigSources,
    tls: Tls,
) -> Result<Arc<Server>> {
    let acl = AclStore::new(commands);
    acl.set_default_channel_access(config.acl_pubsub_default);
    users::load(&acl, &config)?;
    acl.log().set_capacity(config.acllog_max_len as usize);
    let users_at_start = acl.generation();
    let ServerComponents { store, write_queues, cluster, durability, sync_queue, log_metrics } =
        parts;
    let databases = Arc::new(match cluster {
        Some(_) => Databases::open_in_cluster(&store, config.databases)?,
        None => Databases::open(&store, config.databases)?,
    });
    let loading = Arc::<LoadingState>::default();
    let observed = write_queues.observers();
    let changes = open_changes(&store, &databases, &config, observed, &loading)?;
    let replicated = cluster
        .as_ref()
        .filter(|_| config.mode() == Mode::Replicated)
        .map(ReplicatedServerState::new);
    let run_id = random_id()?;
    let search = Indexer::new(&store);
    let feed =
        ReplicationFeed::new(store.clone(), Arc::clone(&databases), observed, run_id.clone());
    let shared = ClusterWideState::new(&config);
    let stats = Stats::new(worker_count(&config), commands.count());
    let config = Arc::new(LiveConfig::new(config, sources));
    let cluster = cluster.map(Arc::new);
    let data = aryavarth_keyspace::DataComponents {
        config: Arc::clone(&config),
        store,
        databases,
        write_queues,
        cluster: cluster.clone().map(|node| Box::new(NodeAdapter(node)) as Box<dyn Cluster>),
        memory: Arc::new(ClientMemory::new(process::usable_memory())),
        changes,
    };
    let workers = Arc::default();
    let replica = Arc::<Replica>::default();
    data.write_queues
        .observers()
        .set_batch_marker_writer(Arc::clone(&replica.offset_tracker) as Arc<dyn BatchMarkerWriter>);
    let notifier = Notifier::new(&data, Arc::clone(&workers));
    notifier.set_events(config.snapshot().notify_keyspace_events);
    let host = DataHost {
        notifier: Arc::clone(&notifier),
        workers: Arc::clone(&workers),
        loading: Arc::clone(&loading),
        replica: Arc::clone(&replica),
        cluster: cluster.clone(),
    };
    let watchdog = match &cluster {
        Some(cluster) => Watchdog::for_node(cluster.timing),
        None => Watchdog::for_standalone_server(),
    };
    let catalog = CatalogStore::new(cluster.clone());
    let server = Arc::new(Server {
        data: Arc::new(Data::new(data, host)),
        log: DurabilityState {
            durability,
            sync_queue,
            committer: OnceLock::new(),
            metrics: log_metrics,
        },
        transience: Default::default(),
        instance: Instance::new(run_id, users_at_start),
        diagnostics: Diagnostics::new(Arc::clone(&config), commands),
        config,
        cluster,
        replicated,
        acl,
        shared,
        clients: Clients::default(),
        stats,
        peak_memory: Default::default(),
        notifier,
        relay: Arc::default(),
        parked_watches: Default::default(),
        jobs: JobScheduler::default(),
        scripting: Scripting::default(),
        catalog,
        search,
        tls,
        logging: OnceLock::new(),
        loading,
        replica,
        primary: Primary::new(feed),
        backups: BackupProgress::default(),
        consumers: PendingChangeConsumers::default(),
        checkpoints: Checkpoints::new(),
        shutdown_clients: Default::default(),
        workers,
        watchdog: Arc::new(watchdog),
        shutdown_reason: OnceLock::new(),
    });
    server.configure_replication_feed(&server.config.snapshot());
    Ok(server)
}

/// Opens the change stream if the store has or needs one, and registers it to record every batch.
fn open_changes(
    store: &KvStore,
    databases: &Arc<Databases>,
    config: &Config,
    observed: &WriteObservers,
    loading: &LoadingState,
) -> Result<Option<Arc<ChangeStream>>> {
    let keep = config.change_retention().unwrap_or_default();
    // Every cluster node needs the change stream's keyspace, because another node may record
    // changes.
    if keep.is_zero() && config.cluster == Switch::No && !ChangeStream::exists_in_store(store) {
        return Ok(None);
    }
    let stream =
        Arc::new(ChangeStream::open(store, databases, keep, loading.active_flag(), &random_id()?)?);
    observed.set_change_recorder(Arc::clone(&stream) as Arc<dyn ChangeRecorder>);
    if stream.is_enabled() {
        observed.start_recording_changes();
    }
    Ok(Some(stream))
}

pub(crate) fn worker_count(config: &Config) -> usize {
    match config.io_threads {
        // Use half of the cores, leaving the rest for clients, the committer and compaction.
        0 => std::thread::available_parallelism().map_or(1, |n| n.get() / 2).clamp(1, MAX_WORKERS),
        number => number as usize,
    }
}

/// Returns an ID of 40 random hexadecimal digits.
pub(crate) fn random_id() -> Result<String> {
    let mut bytes = [0; 20];
    let refused = |error: getrandom::Error| Error::Io {
        operation: "get random numbers",
        source: std::io::Error::other(error),
    };
    getrandom::fill(&mut bytes).map_err(refused)?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}
