//! Server startup and graceful shutdown.
//!
//! ```text
//!  start: settings ─▶ store ─▶ users ─▶ listeners ─▶ workers, committer, jobs, admin ─▶ ready
//!  end:   no new connections ─▶ replies sent ─▶ writes committed ─▶ checkpoint ─▶ RDB file ─▶ store closed
//! ```

pub(crate) mod clustered;
pub(crate) mod drain;

use std::io::IsTerminal;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use aryavarth::disk::{Disk, OsDisk};
use aryavarth::{Durability, KvStore, Timekeeper};
use aryavarth_connections::net::WorkerMessage;
use aryavarth_connections::net::listener::{Encryption, Listener};
use aryavarth_keyspace::{eviction, sweep};
use aryavarth_node::{
    ClusterOptions, DataDir, NodeError, StartupMode, build_runtime, open_or_replace,
    reject_cluster_directory,
};
use aryavarth_os::process;
use aryavarth_os::service_manager::{ServiceState, notify};
use aryavarth_settings::{Config, ConfigSources, LogFormat, RedisOptions, SettingOrigin, Switch};
use aryavarth_topology::{Mode, Sharding};
use aryavarth_write_path::metrics::LogMetrics;
use aryavarth_write_path::{DurabilityPolicy, LocalLog, Log, QueueRouting, SyncQueue, WriteQueues};

use self::clustered::NodeBuilder;
use crate::admin::AdminEndpoint;
use crate::cluster_wide::start::{defer_accepting_clients, wait_then_accept_clients};
use crate::command::registry;
use crate::error::{Error, Result};
use crate::memory_files::BudgetedStorage;
use crate::monitor::{self, PeriodicThread};
use crate::psync::position::ReplicationPosition;
use crate::psync::primary::role_change;
use crate::psync::replica;
use crate::rdb_files::{
    self, LoadError, RedisFilesToLoad, divergence, own_files, schedule, transient,
};
use crate::sentinel::Sentinel;
use crate::server::Server;
use crate::server::build::{ServerComponents, build, worker_count};
use crate::tls::{self, Tls};
use crate::transient::TransientDisk;
use crate::worker::{self, Worker, prepare_workers};
use crate::{backup, consumers, memory_budget, memory_report, replacement, resources};

/// The outcome of loading Redis data files. If a failed load left an incomplete store behind, the
/// error also lists the files that were being loaded.
type Loaded = std::result::Result<(), (LoadError, Option<RedisFilesToLoad>)>;

pub struct RunningServer {
    server: Arc<Server>,
    workers: Vec<JoinHandle<()>>,
    committer: JoinHandle<()>,
    queue: Arc<SyncQueue>,
    jobs: Vec<JoinHandle<()>>,
    backups: Option<backup::BackupThreads>,
    admin: Option<AdminEndpoint>,
    sentinel: Option<Sentinel>,
    /// The thread that loads Redis data files at startup, if there are any.
    load: Option<JoinHandle<Loaded>>,
    /// The watchdog thread. It runs until shutdown completes, because the service manager may still
    /// expect keep-alives.
    _monitor: Option<PeriodicThread>,
    disk_probe: Option<PeriodicThread>,
}

impl RunningServer {
    pub fn server(&self) -> &Arc<Server> {
        &self.server
    }

    /// Returns the address of the admin endpoint, if there is one.
    pub fn admin_address(&self) -> Option<SocketAddr> {
        self.admin.as_ref().map(AdminEndpoint::address)
    }

    /// Notifies the service manager that the server is ready.
    pub fn notify_ready(&self) {
        notify(ServiceState::Ready);
    }

    /// Blocks until a shutdown is requested. Then sends the remaining replies, commits all writes,
    /// writes a checkpoint and closes the store.
    ///
    /// # Errors
    /// Returns [`Error::Store`] if the last writes may not be durable.
    pub fn wait(self) -> Result<()> {
        let _waiting_clients = self.server.shutdown_clients.keep_sockets_open();
        self.server.data.shutdown_signal().wait();
        notify(ServiceState::Stopping);
        tracing::info!("stopping: finishing accepted requests");
        self.server.replica.stop();
        let node = self.server.cluster.as_deref().and_then(|cluster| cluster.node.get());
        if let Some(node) = node {
            node.transfer_leaderships();
            drain::await_client_migration(self.server.cluster.as_deref(), &self.server.stats);
        }
        self.server.watchdog.stop();
        drop(self.disk_probe);
        // The Sentinel port can close now, because its subscribers have learned of the new leader.
        drop(self.sentinel);
        self.server.data.begin_closing();
        self.server.jobs.reject_queued_jobs();
        drain::unblock_all_forwarded(&self.server);
        for worker in self.server.workers.all() {
            worker.send(WorkerMessage::Stop);
        }
        for worker in self.workers {
            worker.join().expect("workers do not panic");
        }
        self.server.primary.rewrites.join_thread();
        if let Some(upkeep) = self.server.primary.upkeep.lock().take() {
            upkeep.join().expect("the thread does not panic");
        }
        for thread in self.server.jobs.stop() {
            thread.join().expect("jobs do not panic");
        }
        let backed_up = self.backups.map_or(Ok(()), |threads| threads.finish(&self.server));
        for job in self.jobs {
            job.join().expect("jobs do not panic");
        }
        self.server.data.propose_all_open_batches();
        role_change::store_final_position(&self.server);
        self.queue.stop();
        self.committer.join().expect("the committer does not panic");
        if let Some(node) = node {
            drain::drain_peer_replies(
                self.server.cluster.as_deref(),
                self.server.replicated.as_ref(),
            );
            node.stop();
        }
        if !self.server.transience.is_transient()
            && let Err(error) = self.server.data.checkpoint()
        {
            tracing::warn!(%error, "checkpoint failed: the next startup will take longer");
        }
        // Write the checkpoint before saving the RDB file, because a service manager might kill the
        // process before a long save finishes.
        let saved = match self.server.shutdown_reason() {
            None => schedule::save_at_shutdown(&self.server),
            Some(_) => Ok(()),
        };
        let closed = self.server.data.close();
        match &closed {
            Ok(()) => tracing::info!("stopped: {}", self.server.shutdown_summary()),
            Err(error) => tracing::error!(%error, "the store was not closed cleanly"),
        }
        // The admin endpoint stays available until the store has been closed.
        drop(self.admin);
        let load = self.load.map(|load| load.join().expect("the load does not panic"));
        if let Some(Err((error, found))) = load {
            if let Some(Err(error)) = found.map(|found| found.mark.roll_back_load()) {
                tracing::warn!(%error, "failed to remove the incomplete store: it will be removed at the next startup");
            }
            return Err(old_data(error));
        }
        match self.server.shutdown_reason() {
            // Report the original cause of the shutdown rather than the errors that followed from
            // it.
            Some(why) => Err(why.clone().into()),
            None => {
                closed?;
                backed_up.map_err(Error::FinalBackup)?;
                let consequence = match self.server.transience.is_transient() {
                    true => "the last writes were not saved, and persistence is disabled",
                    false => "the store has all data, but the files for a Redis were not saved",
                };
                saved.map_err(|error| Error::OldData(format!("{consequence}: {error}")))
            }
        }
    }
}

/// Starts a server.
///
/// # Errors
/// Returns the error that prevents the server from starting.
pub fn start(config: Config, sources: &ConfigSources) -> Result<RunningServer> {
    start_node(config, sources, StartupMode::Resume)
}

/// Starts a server. `start` determines whether the node resumes, bootstraps or joins a cluster.
pub fn start_node(
    config: Config,
    sources: &ConfigSources,
    start: StartupMode,
) -> Result<RunningServer> {
    start_node_with_hook(config, sources, start, &|| ())
}

/// Like [`start_node`], but calls `before_serving` just before a standalone server accepts its
/// first client. From then on, only a graceful shutdown saves and backs up the writes, even though
/// this function has not returned yet.
pub fn start_node_with_hook(
    config: Config,
    sources: &ConfigSources,
    start: StartupMode,
    before_serving: &dyn Fn(),
) -> Result<RunningServer> {
    let mut running =
        start_in_directory(Arc::new(os_disk()), config, sources, start, before_serving)?;
    let probe = monitor::start_disk_probe(&running.server);
    running.disk_probe = Some(probe.map_err(Error::io("start a thread"))?);
    Ok(running)
}

/// Like [`start_node`], but uses the given disk, so that tests can wrap the real one.
pub fn start_node_with_disk(
    disk: Arc<dyn Disk>,
    config: Config,
    sources: &ConfigSources,
    start: StartupMode,
) -> Result<RunningServer> {
    start_in_directory(disk, config, sources, start, &|| ())
}

/// Decides which of the data in the configured directory to serve, and starts a server on it.
fn start_in_directory(
    disk: Arc<dyn Disk>,
    mut config: Config,
    sources: &ConfigSources,
    start: StartupMode,
    before_serving: &dyn Fn(),
) -> Result<RunningServer> {
    let directory = disk.absolute(&config.dir).unwrap_or_else(|_| config.dir.clone());
    rdb_files::names::reject_reserved_file_names(&config).map_err(Error::OldData)?;
    if let Some(disk) =
        transient::choose_disk(&disk, &mut config, sources, &directory).map_err(old_data)?
    {
        return start_transient(disk, config, sources, start, before_serving);
    }
    let disk = BudgetedStorage::in_directory(disk, &directory);
    divergence::reconcile_data_files(&config, sources).map_err(|error| {
        match error.raw_os_error() {
            Some(_) => Error::OldData(format!(
                "cannot use the files in {}: {error}; check their owners and permissions",
                config.dir.display()
            )),
            None => Error::OldData(error.to_string()),
        }
    })?;
    if config.cluster == Switch::Yes && !divergence::is_store_moved_aside(&config) {
        refuse_old_data(&config, sources, &directory)?;
    }
    if config.cluster == Switch::Yes && config.mode() != Mode::Replicated {
        let prepare =
            |server: &Server| own_files::move_redis_files_aside(&server.config.snapshot(), sources);
        return launch(disk, config, sources, start, prepare);
    }
    schedule::apply_redis_defaults(&mut config, sources);
    if config.cluster == Switch::Yes {
        let prepare = |server: &Server| {
            own_files::take_ownership_of_files(&server.config.snapshot(), sources);
            schedule::enable_rdb_saves(server);
        };
        let mut running = launch(disk, config, sources, start, prepare)?;
        running.jobs.push(schedule::start(&running.server).map_err(Error::io("start a thread"))?);
        return Ok(running);
    }
    let source = config.replicaof.clone();
    let found = rdb_files::find_redis_files(&config, sources, &directory).map_err(old_data)?;
    let mut running = launch(disk, config, sources, start, |server| {
        if let Some(found) = &found {
            server.loading.begin(found.total_bytes());
        } else {
            own_files::take_ownership_of_files(&server.config.snapshot(), sources);
        }
        schedule::enable_rdb_saves(server);
        if let Some(source) = source {
            replica::configure_as_replica(server, source);
        }
        before_serving();
    })?;
    let load = found.map(|found| {
        move |server: &Arc<Server>| {
            rdb_files::load(server, &found).map_err(|error| (error, Some(found)))
        }
    });
    start_single(&mut running, load)?;
    Ok(running)
}

/// Starts a standalone server without persistence.
fn start_transient(
    disk: Arc<TransientDisk>,
    config: Config,
    sources: &ConfigSources,
    start: StartupMode,
    before_serving: &dyn Fn(),
) -> Result<RunningServer> {
    let source = config.replicaof.clone();
    let mut file = None;
    let mut running = launch(disk.storage(), config, sources, start, |server| {
        file = transient::enter_transient_mode(server, disk);
        schedule::enable_rdb_saves(server);
        if let Some(source) = source {
            replica::configure_as_replica(server, source);
        }
        before_serving();
    })?;
    let load = file.map(|file| {
        move |server: &Arc<Server>| transient::load(server, &file).map_err(|error| (error, None))
    });
    start_single(&mut running, load)?;
    Ok(running)
}

/// Starts the threads specific to a standalone server. If `load` fails, the server shuts down. If
/// the server is a replica, it connects to its primary only after `load` has finished.
fn start_single(
    running: &mut RunningServer,
    load: Option<impl FnOnce(&Arc<Server>) -> Loaded + Send + 'static>,
) -> Result<()> {
    let server = Arc::clone(&running.server);
    running.jobs.push(schedule::start(&server).map_err(Error::io("start a thread"))?);
    let Some(load) = load else {
        return replica::resume_replication(&server).map_err(Error::io("resume as a replica"));
    };
    let thread = std::thread::Builder::new().name("aryavarth-load".to_owned());
    let load = thread.spawn(move || {
        match load(&server) {
            // A load interrupted by shutdown is not an error, because the next startup begins it
            // again.
            Err(_) if server.data.shutdown_signal().is_requested() => return Ok(()),
            loaded => loaded.inspect_err(|_| server.shutdown())?,
        }
        if let Err(error) = replica::resume_replication(&server) {
            tracing::error!(%error, "failed to start replicating from the primary");
            server.shutdown();
        }
        Ok(())
    });
    running.load = Some(load.map_err(Error::io("start a thread"))?);
    Ok(())
}

/// Fails if the directory contains Redis data but no store, because a cluster node would ignore
/// that data and start empty.
fn refuse_old_data(config: &Config, sources: &ConfigSources, directory: &Path) -> Result<()> {
    let Some(found) = rdb_files::find_redis_files(config, sources, directory).map_err(old_data)?
    else {
        return Ok(());
    };
    found.mark.roll_back_load().map_err(old_data)?;
    let advice = match config.mode() {
        Mode::Replicated => {
            "On the first node, start the server once without `replicated`; on other nodes, move the files away"
        }
        _ => {
            "Move the files to another directory, and copy their keys with `aryavarth import` or `migrate`"
        }
    };
    Err(Error::OldData(format!(
        "{} has the data of a Redis, which only a single server loads. {advice}",
        directory.display()
    )))
}

/// Returns the operating system's disk. Memory mapping is disabled if the address space is limited,
/// because mapped files would eventually exhaust the address space, and the next allocation would
/// abort the process.
fn os_disk() -> OsDisk {
    let Some(bytes) = process::address_space_limit() else { return OsDisk::new() };
    tracing::warn!(
        bytes,
        "address space limited (ulimit -v): files are not mapped, so reads are slower"
    );
    OsDisk::without_mappings()
}

fn old_data(error: LoadError) -> Error {
    Error::OldData(error.to_string())
}

/// Starts a server on the given `disk`. Tests use this to run a server on a simulated disk.
pub fn start_with_disk(
    disk: Arc<dyn Disk>,
    config: Config,
    sources: &ConfigSources,
) -> Result<RunningServer> {
    launch(BudgetedStorage::unlimited(disk), config, sources, StartupMode::Resume, |_| ())
}

/// Starts a server. `prepare` is called before clients are served.
fn launch(
    BudgetedStorage { disk, files }: BudgetedStorage,
    mut config: Config,
    sources: &ConfigSources,
    start: StartupMode,
    prepare: impl FnOnce(&Server),
) -> Result<RunningServer> {
    let start = clustered::apply_join_setting(start, &config)?;
    if start != StartupMode::Resume && config.cluster == Switch::No {
        let detail = "only a node can join or found a cluster: say --replicated or --cluster, too"
            .to_owned();
        return Err(NodeError::Setting { setting: "cluster", detail }.into());
    }
    if config.mode() == Mode::Replicated
        && matches!(start, StartupMode::Found { shards: Sharding::Fixed(_), .. })
    {
        let detail = "a replicated server has no shards: remove --shards".to_owned();
        return Err(NodeError::Setting { setting: "replicated", detail }.into());
    }
    process::clamp_max_clients(&mut config);
    let destination = backup::BackupDestination::open(&config)?;
    let start_admin = match config.setting_origin("admin-address") {
        SettingOrigin::Default => AdminEndpoint::start_on_free_port,
        _ => AdminEndpoint::start,
    };
    let admin = config.admin_address.map(start_admin).transpose()?;
    let tls = Tls::new(tls::load(&config)?);
    tls.certificate_expiries().track_client_certificates(&config);
    let listeners = listen(&config, &tls)?;
    let (server, node_builder) = build_server(disk, config, sources, tls, &start)?;
    let ports = listeners.iter().map(Listener::address).collect::<std::io::Result<Vec<_>>>();
    let ports = ports.map_err(Error::io("ask for the address of a socket"))?;
    server.instance.set_addresses(ports);
    replacement::supervisor::restore_client_restrictions(&server).map_err(|error| {
        Error::OldData(format!("cannot complete the replacement of the data: {error}"))
    })?;
    prepare(&server);
    // Remove a leftover copy of the store, unless this server's store is transient. A transient
    // store does not lock the directory, so the copy could belong to another server.
    if !server.transience.is_transient() {
        rdb_files::remove_store_copy(server.data.directory());
    }
    let is_primary = server.cluster.is_none() && !server.replica.is_read_only();
    let inheritance = is_primary.then(|| role_change::resume_stored_history(&server)).flatten();
    // Open the Sentinel port only once the store is open. Until then, clients are refused and move
    // on to another node, instead of connecting and having to wait.
    let sentinel = Sentinel::start(&server)?;
    defer_accepting_clients(server.cluster.as_deref(), &server.shared);
    let handles = start_workers(&server, listeners)?;
    let committer = start_committer(&server)?;
    if let Some(node_builder) = node_builder {
        node_builder.start(&server, start)?;
    }
    server.jobs.start(&server).map_err(Error::io("start a thread"))?;
    if let Some(inheritance) = inheritance {
        inheritance.complete(&server).map_err(Error::io("start a thread"))?;
    }
    let sampled = Arc::clone(&server);
    let measuring = resources::start_resource_monitor(Arc::clone(&server.data), files, move || {
        memory_report::sample_peak_memory(&sampled)
    });
    let mut jobs = vec![measuring.map_err(Error::io("start a thread"))?];
    jobs.push(sweep::start(&server.data).map_err(Error::io("start a thread"))?);
    jobs.push(eviction::start(&server.data).map_err(Error::io("start a thread"))?);
    jobs.extend(start_indexing(&server).map_err(Error::io("start a thread"))?);
    jobs.push(replacement::supervisor::start(&server).map_err(Error::io("start a thread"))?);
    if server.cluster.is_some() {
        jobs.push(replica::supervisor::start(&server).map_err(Error::io("start a thread"))?);
    }
    jobs.extend(consumers::start(&server).map_err(Error::io("start a thread"))?);
    let backups = destination.map(|destination| destination.start(&server)).transpose();
    let backups = backups.map_err(Error::io("start a thread"))?;
    if let Some(cluster) = &server.cluster {
        wait_then_accept_clients(
            cluster,
            &server.shared,
            &server.workers,
            server.data.shutdown_signal(),
        );
    }
    let monitor = monitor::start(&server).map_err(Error::io("start a thread"))?;
    if let Some(admin) = &admin {
        admin.set_server(&server);
    }
    log_start(&server, admin.as_ref());
    let queue = Arc::clone(&server.log.sync_queue);
    Ok(RunningServer {
        server,
        workers: handles,
        committer,
        queue,
        jobs,
        backups,
        admin,
        sentinel,
        load: None,
        _monitor: Some(monitor),
        disk_probe: None,
    })
}

/// Starts a standalone server that has no listeners and serves only internal connections. Keys
/// never expire on this server.
pub(crate) fn start_without_listeners(
    config: Config,
    sources: &ConfigSources,
) -> Result<RunningServer> {
    let tls = Tls::new(tls::load(&config)?);
    let (server, _) =
        build_server(Arc::new(os_disk()), config, sources, tls, &StartupMode::Resume)?;
    server.data.expiry_clock().stop();
    let workers = start_workers(&server, Vec::new())?;
    let committer = start_committer(&server)?;
    server.jobs.start(&server).map_err(Error::io("start a thread"))?;
    let jobs = vec![sweep::start(&server.data).map_err(Error::io("start a thread"))?];
    let queue = Arc::clone(&server.log.sync_queue);
    Ok(RunningServer {
        server,
        workers,
        committer,
        queue,
        jobs,
        backups: None,
        admin: None,
        sentinel: None,
        load: None,
        _monitor: None,
        disk_probe: None,
    })
}

fn start_indexing(server: &Arc<Server>) -> std::io::Result<[JoinHandle<()>; 2]> {
    let start = |name: &str, work: fn(&Server)| {
        let server = Arc::clone(server);
        let thread = std::thread::Builder::new().name(name.to_owned());
        thread.stack_size(crate::scripting::STACK_SIZE).spawn(move || work(&server))
    };
    let indexing = start("aryavarth-index", |server| {
        aryavarth_indexer::run_indexing_loop(&server.data, &server.search, || {
            // Ignore catalog errors here, because they are reported to clients by the commands that
            // use the catalog.
            let catalog = server.catalog.current_catalog(&server.data).ok()?;
            Some(catalog.indexes.values().cloned().collect())
        });
    })?;
    Ok([
        indexing,
        start("aryavarth-merge", |it| aryavarth_indexer::run_merge_loop(&it.data, &it.search))?,
    ])
}

/// Logs the startup message and any configuration warnings. In a terminal, `main` prints a greeting
/// instead of that message.
fn log_start(server: &Server, admin: Option<&AdminEndpoint>) {
    let config = server.config.snapshot();
    if config.log_format == LogFormat::Json || !std::io::stderr().is_terminal() {
        tracing::info!(
            version = env!("CARGO_PKG_VERSION"),
            addresses = server.instance.addresses().join(" "),
            admin = admin.map(|admin| admin.address().to_string()),
            directory = %config.dir.display(),
            keys = server.data.databases().key_count(),
            workers = server.workers.all().len(),
            "serving"
        );
    }
    log_options(&config.redis);
    rdb_files::stop_writes::warn_if_unsupported(server, &config);
    let is_local = |address: &String| {
        address.parse::<SocketAddr>().map_or(true, |address| address.ip().is_loopback())
    };
    let is_local = server.instance.addresses().iter().all(is_local);
    if !is_local && !server.is_in_protected_mode() && server.acl.default_login().is_auth_optional()
    {
        tracing::warn!(
            "every client that reaches this server has full access: to set a password, start it with \
             `--requirepass PASSWORD`"
        );
    }
    if server.is_in_protected_mode() && !is_local {
        tracing::warn!(
            "clients on other machines are refused, because the default user has no password: set \
             `requirepass`, or `protected-mode = false` on a trusted network"
        );
    }
}

/// Logs the Redis options that have no effect on this server.
fn log_options(options: &RedisOptions) {
    for note in &options.notes {
        tracing::warn!("{note}");
    }
    let unused: Vec<&str> = options.ignored_options().collect();
    if !unused.is_empty() {
        let options = unused.join(" ");
        tracing::info!(options, "some Redis options have no effect: see docs/configuration.md");
    }
}

/// Opens the store and creates the server, but does not start the server's threads.
pub(crate) fn build_server(
    disk: Arc<dyn Disk>,
    mut config: Config,
    sources: &ConfigSources,
    mut tls: Tls,
    start: &StartupMode,
) -> Result<(Arc<Server>, Option<NodeBuilder>)> {
    // Make the directory absolute so that messages show the full path.
    config.dir = disk.absolute(&config.dir).unwrap_or(config.dir);
    // The store is configured not to sync the log itself, because the committer thread does that.
    let data_dir = DataDir::with_disk(Arc::clone(&disk), &config.dir);
    let options = config.store_options().durability(Durability::Os).disk(disk);
    let options = memory_budget::fit_options_to_memory(options, &config);
    let durability = Arc::new(DurabilityPolicy::new(config.durability));
    let log_metrics = Arc::new(LogMetrics::default());
    let queue = Arc::new(SyncQueue::new(Arc::clone(&log_metrics)));
    let (store, node_builder, write_queues, cluster) = if config.cluster == Switch::Yes {
        let peer_tls = tls::build_peer_tls(&config).map_err(|problem| NodeError::Setting {
            setting: problem.setting,
            detail: problem.to_string(),
        })?;
        let node = ClusterOptions::from_config(data_dir, &config, peer_tls)?;
        let runtime = build_runtime()?;
        tls = tls.with_peer_tls(node.tls.clone());
        tls.certificate_expiries().track_peer_certificates(&config);
        let opened = open_or_replace(&node, config.on_damage, options, start);
        let store = runtime.block_on(opened)?;
        let (node_builder, write_queues, cluster) =
            NodeBuilder::new(node, runtime, store.clone(), &log_metrics);
        (store, Some(node_builder), write_queues, Some(cluster))
    } else {
        // Open the store with its expiry clock stopped. If the store contains a replication
        // position, the server may be a replica, and no key may expire until that has been
        // determined.
        let store = KvStore::open_with(&config.dir, options.timekeeper(Timekeeper::Cluster))?;
        if !ReplicationPosition::exists_in(&store) {
            store.clock().correct_and_start(0);
        }
        reject_cluster_directory(&data_dir, &store)?;
        let log = LocalLog::new(store.clone(), Arc::clone(&durability), Arc::clone(&queue));
        let write_queues = WriteQueues::new(QueueRouting::One, [Arc::new(log) as Arc<dyn Log>]);
        (store, None, write_queues, None)
    };
    let parts = ServerComponents {
        store,
        write_queues,
        cluster,
        durability,
        sync_queue: queue,
        log_metrics,
    };
    Ok((build(parts, registry::specs(), config, sources, tls)?, node_builder))
}

/// Starts the committer's thread.
pub(crate) fn start_committer(server: &Arc<Server>) -> Result<JoinHandle<()>> {
    let workers = server.workers.all().to_vec();
    let committer = Arc::new(server.data.new_committer(
        Arc::clone(&server.log.sync_queue),
        Arc::clone(&server.log.durability),
        move || workers.iter().for_each(|worker| worker.notify_batches_completed()),
    ));
    let _ = server.log.committer.set(Arc::clone(&committer));
    std::thread::Builder::new()
        .name("aryavarth-sync".to_owned())
        .spawn(move || committer.run())
        .map_err(Error::io("start a thread"))
}

fn listen(config: &Config, tls: &Tls) -> Result<Vec<Listener>> {
    let mut listeners = Listener::bind_all(config, config.port, &Encryption::None)?;
    let encryption = tls.shared_config().map_or(Encryption::None, Encryption::Tls);
    for port in [config.tls_port, config.forward_port] {
        listeners.extend(Listener::bind_all(config, port, &encryption)?);
    }
    if let Some(path) = &config.unixsocket {
        let failed = |source| Error::Listen { address: path.display().to_string(), source };
        let mode = config.unixsocketperm.explicit_mode();
        let group = Some(&*config.unixsocketgroup).filter(|group| !group.is_empty());
        listeners.push(Listener::bind_unix(path, mode, group, config.tcp_backlog).map_err(failed)?);
    }
    if listeners.is_empty() { Err(Error::NoListener) } else { Ok(listeners) }
}

fn start_workers(server: &Arc<Server>, listeners: Vec<Listener>) -> Result<Vec<JoinHandle<()>>> {
    let prepared = prepare_workers(&server.workers, worker_count(&server.config.snapshot()))?;
    let mut listeners = Some(listeners);
    let mut threads = Vec::new();
    for (number, (poll, handle)) in prepared.into_iter().enumerate() {
        let listeners = listeners.take().unwrap_or_default();
        let worker = Worker::new(number, Arc::clone(server), poll, handle, listeners);
        let worker = worker.map_err(Error::io("create an event loop"))?;
        threads.push(worker::start(worker).map_err(Error::io("start a thread"))?);
    }
    Ok(threads)
}
