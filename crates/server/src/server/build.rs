//! Creates the state of a server.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};

use aryavarth::KvStore;
use aryavarth_topology::Mode;
use parking_lot::{Condvar, Mutex};

use super::Server;
use super::checkpoints::Checkpoints;
use super::data_limit::DataLimit;
use super::event_log::EventLog;
use super::eviction::Eviction;
use super::functions::FunctionStore;
use super::jobs::Jobs;
use super::loading::Loading;
use super::pause::Pause;
use super::relay::Relay;
use super::replica::Replica;
use super::replicated::Replicated;
use super::shared::SharedState;
use super::users;
use crate::acl::AclStore;
use crate::changes::ChangeStream;
use crate::clients::Clients;
use crate::clients::memory::ClientMemory;
use crate::clock;
use crate::cluster::Clustered;
use crate::config::{Config, LiveConfig, Sources, Switch};
use crate::databases::Databases;
use crate::error::{Error, Result};
use crate::feed::Feed;
use crate::metrics::LogMetrics;
use crate::notify::Notifier;
use crate::os::process;
use crate::scripting::Scripting;
use crate::spec::CommandList;
use crate::stats::Stats;
use crate::stats::latency::{Latency, SlowLog};
use crate::tls::Tls;
use crate::write_path::{DurabilityPolicy, Observed, Recorder, SyncQueue, WriteQueues};

/// Most workers when their number is left to the server.
const MAX_WORKERS: usize = 8;

/// The parts that differ between a single server and a node of a cluster.
pub(crate) struct Parts {
    pub store: KvStore,
    pub write_queues: WriteQueues,
    pub cluster: Option<Clustered>,
    pub durability: Arc<DurabilityPolicy>,
    pub sync_queue: Arc<SyncQueue>,
    pub log_metrics: Arc<LogMetrics>,
}

/// Creates a server without threads. `commands` are all commands.
///
/// # Errors
/// If the users of the settings are invalid, there are no random numbers, or the store cannot
/// create the databases.
pub(crate) fn build(
    parts: Parts,
    commands: CommandList,
    config: Config,
    sources: &Sources,
    tls: Tls,
) -> Result<Arc<Server>> {
    let acl = AclStore::new(commands);
    acl.set_channels_of_new_users(config.acl_pubsub_default);
    users::load(&acl, &config)?;
    acl.log().set_capacity(config.acllog_max_len as usize);
    let users_at_start = acl.generation();
    let workers = worker_count(&config);
    let Parts { store, write_queues, cluster, durability, sync_queue, log_metrics } = parts;
    let databases = Arc::new(match cluster {
        Some(_) => Databases::open_in_cluster(&store, config.databases)?,
        None => Databases::open(&store, config.databases)?,
    });
    let loading = Loading::default();
    let changes = open_changes(&store, &databases, &config, write_queues.observed(), &loading)?;
    let shared = SharedState::new(&config);
    let memory = Arc::new(ClientMemory::new(process::usable_memory()));
    let notifier = Notifier::new(
        store.clone(),
        Arc::clone(&databases),
        Arc::clone(&memory),
        write_queues.observed(),
    );
    notifier.set_events(config.notify_keyspace_events);
    let eviction = Eviction::default();
    eviction.follow(config.maxmemory, config.maxmemory_policy, &store);
    let data_limit = DataLimit::new(config.maxmemory, config.maxmemory_policy, &store);
    let replicated =
        cluster.as_ref().filter(|_| config.mode() == Mode::Replicated).map(Replicated::new);
    let (run_id, observed) = (random_id()?, write_queues.observed());
    let feed = Feed::new(store.clone(), Arc::clone(&databases), observed, run_id.clone());
    let server = Arc::new(Server {
        config: LiveConfig::new(config, sources),
        store,
        databases,
        write_queues,
        cluster,
        replicated,
        durability,
        sync_queue,
        committer: OnceLock::new(),
        log_metrics,
        acl,
        shared,
        clients: Clients::default(),
        stats: Stats::new(workers, commands.count()),
        latency: Latency::default(),
        slow_log: SlowLog::default(),
        event_log: EventLog::default(),
        memory,
        data_limit,
        eviction,
        notifier,
        relay: Relay::default(),
        jobs: Jobs::default(),
        pause: Pause::default(),
        scripting: Scripting::default(),
        functions: FunctionStore::default(),
        tls,
        logging: OnceLock::new(),
        started: clock::monotonic(),
        loading,
        replica: Replica::default(),
        feed,
        upkeep_of_replicas: Mutex::new(None),
        changes,
        backups: super::backup_progress::BackupProgress::default(),
        consumers: Mutex::default(),
        writes_dump_file: AtomicBool::new(false),
        transfers: Arc::default(),
        checkpoints: Checkpoints::default(),
        users_at_start,
        last_save: AtomicU64::new(clock::wall().as_secs()),
        run_id,
        released_locks: AtomicU64::new(0),
        workers: OnceLock::new(),
        ports: OnceLock::new(),
        ending: Mutex::new(false),
        closing: AtomicBool::new(false),
        ended: Condvar::new(),
        ended_because: OnceLock::new(),
    });
    server.configure_feed(&server.config.current());
    Ok(server)
}

/// Lets the change stream see each batch, if the store has one or needs one.
fn open_changes(
    store: &KvStore,
    databases: &Arc<Databases>,
    config: &Config,
    observed: &Observed,
    loading: &Loading,
) -> Result<Option<Arc<ChangeStream>>> {
    let keep = config.changes_kept().unwrap_or_default();
    // Each node of a cluster needs the keyspace, as another node may record changes.
    if keep.is_zero() && config.cluster == Switch::No && !ChangeStream::exists_in(store) {
        return Ok(None);
    }
    let stream = Arc::new(ChangeStream::open(store, databases, keep, loading.flag())?);
    observed.set_recorder(Arc::clone(&stream) as Arc<dyn Recorder>);
    if stream.is_on() {
        observed.begin_recording();
    }
    Ok(Some(stream))
}

pub(crate) fn worker_count(config: &Config) -> usize {
    match config.io_threads {
        // Half of the cores: the other half has clients, the committer and compaction to run.
        0 => std::thread::available_parallelism().map_or(1, |n| n.get() / 2).clamp(1, MAX_WORKERS),
        number => number as usize,
    }
}

/// 40 random hexadecimal digits.
pub(crate) fn random_id() -> Result<String> {
    let mut bytes = [0; 20];
    let refused = |error: getrandom::Error| Error::Io {
        operation: "get random numbers",
        source: std::io::Error::other(error),
    };
    getrandom::fill(&mut bytes).map_err(refused)?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}
