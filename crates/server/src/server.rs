//! The state that all parts of a running server share. `startup` starts and stops it.
//!
//! | module | contents |
//! |---|---|
//! | `build` | creates the state |
//! | `jobs` | threads for long work |
//! | `write_lock` | keeps others from writing the keys of such work |
//! | `pause` | `CLIENT PAUSE` |
//! | `scope` | the keys that commands about all keys cover |
//! | `functions` | where the libraries of functions are stored |
//! | `publish`, `relay` | messages for clients, also for those of other nodes |
//! | `leader_client` | sends requests to the leader of a shard, and answers those of other nodes |
//! | `users`, `reconfigure` | loads users; applies changes of settings |
//! | `shared` | cluster-wide settings and users |
//! | `checkpoints` | `SAVE` and `BGSAVE` |
//! | `data_limit`, `data_size`, `eviction` | `maxmemory`, what it counts, and the removal of keys because of it |
//! | `event_log` | lines of the log about slow commands, latency and administrative changes |
//! | `backup_progress` | how far the backup of each shard has come |
//! | `consumers` | serves the clients that read the change stream |
//! | `drain` | waits at shutdown until clients have moved to other nodes |

pub(crate) mod backup_progress;
pub(crate) mod build;
pub mod checkpoints;
pub(crate) mod consumers;
pub mod data_limit;
pub(crate) mod data_size;
pub(crate) mod drain;
pub mod event_log;
pub(crate) mod eviction;
mod expired_fields;
pub(crate) mod expired_keys;
pub(crate) mod functions;
pub mod jobs;
pub(crate) mod leader_client;
mod leave;
pub mod loading;
pub mod pause;
mod peer_replies;
mod publish;
mod reconfigure;
mod relay;
pub(crate) mod removed_collections;
mod removed_groups;
pub(crate) mod replica;
pub(crate) mod replicated;
pub(crate) mod scope;
pub(crate) mod shared;
pub(crate) mod topology_settings;
pub(crate) mod users;
pub(crate) mod write_lock;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use aryavarth::{Durability, KvStore};
use aryavarth_replication::{Timeout, Timing};
use parking_lot::{Condvar, Mutex, MutexGuard};

use self::checkpoints::Checkpoints;
use self::consumers::Consumer;
use self::data_limit::DataLimit;
use self::event_log::EventLog;
use self::eviction::Eviction;
use self::functions::FunctionStore;
use self::jobs::Jobs;
use self::loading::Loading;
use self::pause::Pause;
use self::relay::Relay;
use self::replica::Replica;
use self::replicated::Replicated;
use self::shared::SharedState;
use self::write_lock::WriteLock;
use crate::acl::AclStore;
use crate::changes::ChangeStream;
use crate::clients::memory::{Charge, ClientMemory};
use crate::clients::{Client, Clients, Origin, UnblockReply};
use crate::clock;
use crate::cluster::{Clustered, NodeError};
use crate::config::{LiveConfig, Switch};
use crate::databases::Databases;
use crate::error::{CommandError, READ_ONLY_REPLICA};
use crate::feed::Feed;
use crate::logging::Logging;
use crate::metrics::LogMetrics;
use crate::net::{Message, WorkerHandle};
use crate::notify::Notifier;
use crate::os::service_manager::{Progress, notify};
use crate::os::signals::Signal;
use crate::resp::{Args, Caller, Limits, OwnedRequest, Protocol, Reply};
use crate::scripting::Scripting;
use crate::session::{LoginState, Sender, Session};
use crate::stats::Stats;
use crate::stats::latency::{Latency, SlowCommand, SlowLog, slow_words};
use crate::tls::Tls;
use crate::write_path::{
    BatchError, BatchId, Committer, DurabilityPolicy, Locked, Readiness, State, SyncQueue,
    WriteQueues,
};

/// Maximum wait for writes to complete in a shard without a majority.
const COMMIT_TIMEOUT: Timeout = Timeout::from_secs(2);

/// A running server.
pub struct Server {
    pub config: LiveConfig,
    /// Only the write queues write to it.
    pub store: KvStore,
    /// The keyspaces of the store that clients select.
    pub databases: Arc<Databases>,
    /// The write path: one queue for each shard.
    pub write_queues: WriteQueues,
    /// `None` for a single server.
    pub cluster: Option<Clustered>,
    /// Set if the cluster is a replicated server.
    pub(crate) replicated: Option<Replicated>,
    pub durability: Arc<DurabilityPolicy>,
    /// Batches that wait for a sync.
    pub sync_queue: Arc<SyncQueue>,
    /// Set once the committer's thread has started.
    pub committer: OnceLock<Arc<Committer>>,
    pub log_metrics: Arc<LogMetrics>,
    pub acl: AclStore,
    /// Cluster-wide settings and users.
    pub(crate) shared: SharedState,
    pub clients: Clients,
    pub stats: Stats,
    /// Slow events, for `LATENCY`.
    pub latency: Latency,
    /// Slow commands, for `SLOWLOG`.
    pub slow_log: SlowLog,
    pub event_log: EventLog,
    /// Memory of all clients' buffers.
    pub memory: Arc<ClientMemory>,
    /// Whether the data exceeds `maxmemory`.
    pub data_limit: DataLimit,
    /// Removes keys because of `maxmemory`.
    pub eviction: Eviction,
    /// Sends clients messages without a request.
    pub notifier: Arc<Notifier>,
    /// Sends messages to other nodes.
    relay: Relay,
    /// Threads for long work.
    pub jobs: Jobs,
    /// `CLIENT PAUSE`.
    pub pause: Pause,
    pub scripting: Scripting,
    /// The libraries of functions.
    pub functions: FunctionStore,
    /// The TLS configuration of new connections.
    pub tls: Tls,
    /// Set if `CONFIG SET log-level` may change the log of this process.
    pub(crate) logging: OnceLock<Logging>,
    /// Start time, by the monotonic clock.
    pub started: Duration,
    /// Set while the data of a Redis is loaded.
    pub loading: Loading,
    /// The Redis that this server follows.
    pub(crate) replica: Replica,
    /// The changes for the replicas that follow this server.
    pub(crate) feed: Arc<Feed>,
    /// The thread that serves all of them, once one has come.
    pub(crate) upkeep_of_replicas: Mutex<Option<JoinHandle<()>>>,
    /// `None` unless the store has the keyspace of the change stream.
    changes: Option<Arc<ChangeStream>>,
    pub(crate) backups: backup_progress::BackupProgress,
    /// Clients in `CHANGES` that their thread has not taken yet.
    consumers: Mutex<Vec<Consumer>>,
    /// Whether `SAVE` writes a dump file: not in a sharded cluster, and not on a simulated disk.
    pub writes_dump_file: AtomicBool,
    /// Has a clone for each snapshot that is being sent to a client.
    pub(crate) transfers: Arc<()>,
    /// Checkpoints by `SAVE` and `BGSAVE`.
    pub checkpoints: Checkpoints,
    /// The generation of the ACL rules at the start.
    pub users_at_start: u64,
    /// Seconds since 1970 of the last `SAVE` or `BGSAVE`, or of the start.
    pub last_save: AtomicU64,
    /// Identifies this run: 40 hexadecimal digits.
    pub run_id: String,
    /// See [`released_locks`](Server::released_locks).
    released_locks: AtomicU64,
    workers: OnceLock<Vec<Arc<WorkerHandle>>>,
    ports: OnceLock<Vec<String>>,
    ending: Mutex<bool>,
    /// Whether the workers close their connections.
    closing: AtomicBool,
    ended: Condvar,
    /// Why the server stops, unless a client or a signal asked for it.
    ended_because: OnceLock<NodeError>,
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Server").field("run_id", &self.run_id).finish_non_exhaustive()
    }
}

impl Server {
    pub fn workers(&self) -> &[Arc<WorkerHandle>] {
        self.workers.get().map_or(&[], Vec::as_slice)
    }

    /// # Panics
    /// If the workers are set already.
    pub(crate) fn set_workers(&self, workers: Vec<Arc<WorkerHandle>>) {
        self.notifier.set_workers(&workers);
        self.workers.set(workers).ok().expect("workers are started once");
    }

    /// # Panics
    /// If the addresses are set already.
    pub(crate) fn set_addresses(&self, addresses: Vec<String>) {
        self.ports.set(addresses).expect("the server listens once");
    }

    /// The addresses at which clients connect.
    pub fn addresses(&self) -> &[String] {
        self.ports.get().map_or(&[], Vec::as_slice)
    }

    /// Starts a graceful shutdown.
    pub fn end(&self) {
        *self.ending.lock() = true;
        self.ended.notify_all();
        self.eviction.end();
    }

    /// Starts a shutdown because the node cannot go on.
    pub fn end_because(&self, why: NodeError) {
        // Several groups of a node may report the same reason.
        if let Err(_known) = self.ended_because.set(why) {
            return;
        }
        if let Some(why) = self.ended_because() {
            tracing::error!(%why, "node must stop");
        }
        self.end();
    }

    pub fn ended_because(&self) -> Option<&NodeError> {
        self.ended_because.get()
    }

    pub fn handle_signal(&self, signal: Signal) {
        match signal {
            Signal::End => self.end(),
            Signal::Reload => self.reload(),
        }
    }

    /// Lets `CONFIG SET log-level` change the level of this log.
    pub fn set_logging(&self, logging: Logging) {
        logging.set_level(self.config.current().log_level);
        // Only the first one is kept.
        let _ = self.logging.set(logging);
    }
    /// Reloads certificates and users. Invalid files change nothing.
    fn reload(&self) {
        notify(Progress::Reloading);
        self.tls.reload(&self.config.current());
        if let Some(path) = &self.config.current().aclfile {
            match self.reload_users() {
                Ok(()) => tracing::info!(file = %path.display(), "users reloaded"),
                Err(error) => {
                    tracing::error!(%error, "users not reloaded: the old ones stay in use")
                }
            }
        }
        notify(Progress::Ready);
    }

    /// What an acknowledged write survives, in words for operators.
    pub fn durability_text(&self) -> String {
        if self.cluster.is_some() {
            return "always: an OK is on the disks of a majority".to_owned();
        }
        match self.durability.get() {
            Durability::Always => "always: an OK is on the disk".to_owned(),
            Durability::Interval(interval) => {
                format!("interval: a power cut loses at most {interval:?}")
            }
            Durability::Os => "os: a power cut loses what the system had not written".to_owned(),
        }
    }

    /// This node, if it belongs to a replicated server.
    pub(crate) fn replicated_node(&self) -> Option<aryavarth_topology::NodeId> {
        self.replicated.as_ref().and(self.cluster.as_ref())?.views.newest().myself
    }

    /// The change stream, if this server records its changes.
    pub(crate) fn change_stream(&self) -> Option<&Arc<ChangeStream>> {
        self.changes.as_ref().filter(|stream| stream.is_on())
    }

    /// Whether the server is a node of a sharded cluster, whose clients know slots.
    #[inline]
    pub fn is_sharded(&self) -> bool {
        self.cluster.is_some() && self.replicated.is_none()
    }

    /// Whether writes are refused because of `min-replicas-to-write`. The other voters of a replicated
    /// server always count: no write is acknowledged without a majority.
    #[inline]
    pub(crate) fn lacks_replicas(&self) -> bool {
        let missing = self.feed.missing_replicas();
        missing > 0 && missing > self.replicated.as_ref().map_or(0, Replicated::other_voters)
    }

    /// Whether the node of a cluster has not started yet. Clients are answered `-LOADING` until then.
    pub fn is_starting(&self) -> bool {
        self.cluster.as_ref().is_some_and(Clustered::is_starting)
    }

    /// Whether the server was asked to stop. Until [`is_closing`](Server::is_closing), a node still
    /// answers: it first transfers its leaderships.
    pub fn is_ending(&self) -> bool {
        *self.ending.lock()
    }

    /// Whether connections are being closed, so that long reads and scripts must end.
    pub fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Acquire)
    }

    /// Ends long reads and scripts.
    pub(crate) fn begin_closing(&self) {
        self.closing.store(true, Ordering::Release);
        self.changes.iter().for_each(|stream| stream.news.wake());
    }

    pub(crate) fn wait_for_end(&self) {
        let mut ending = self.ending.lock();
        self.ended.wait_while(&mut ending, |ending| !*ending);
    }

    /// Waits for the end of the server, but at most for `span`. Returns whether it ends.
    pub(crate) fn ends_within(&self, span: Duration) -> bool {
        let mut ending = self.ending.lock();
        self.ended.wait_while_for(&mut ending, |ending| !*ending, span);
        *ending
    }

    // --- who may come in ---

    /// Checks whether a new connection is accepted.
    ///
    /// # Errors
    /// The error reply to send before closing the connection.
    pub fn admit(&self, origin: &Origin) -> std::result::Result<(), String> {
        self.clients.accepted.fetch_add(1, Ordering::Relaxed);
        if self.clients.count() >= self.config.hot().max_clients() {
            self.clients.refused.fetch_add(1, Ordering::Relaxed);
            return Err("ERR max number of clients reached".to_owned());
        }
        if !origin.is_local() && self.is_protected() {
            self.clients.refused.fetch_add(1, Ordering::Relaxed);
            return Err(
                "DENIED Aryavarth takes no connections from other machines as long as its \
                        default user needs no password. Set one (`requirepass`, or users in \
                        `aclfile`), or set `protected-mode = false` if the network is yours alone."
                    .to_owned(),
            );
        }
        Ok(())
    }

    /// Whether connections from other machines are refused.
    pub fn is_protected(&self) -> bool {
        self.config.current().protected_mode == Switch::Yes
            && self.acl.default_login().needs_no_authentication()
    }

    /// The size limits for requests of a session.
    pub fn request_limits(&self, session: &Session) -> Limits {
        if session.login_state == LoginState::Needed {
            return Limits::UNAUTHENTICATED;
        }
        if session.sender.is_trusted() {
            return Limits::REPLAYED;
        }
        let hot = self.config.hot();
        Limits {
            arguments: hot.max_arguments(),
            bulk: hot.max_argument_length(),
            inline: hot.max_inline_length(),
            caller: Caller::Known,
        }
    }

    /// `maxmemory-clients`, as far as it applies to the requests of `sender`.
    fn clients_memory(&self, sender: Sender) -> Option<usize> {
        if sender.is_trusted() { Some(usize::MAX) } else { self.config.hot().clients_memory() }
    }

    /// Begins a reply that takes its memory from that of all clients.
    pub fn reply<'r>(&'r self, out: &'r mut Vec<u8>, protocol: Protocol, to: Sender) -> Reply<'r> {
        Reply::new(out, protocol).with_budget(self.memory.budget(self.clients_memory(to)))
    }

    /// Begins to charge a command with memory besides its reply, which all clients share.
    pub fn charge(&self, sender: Sender) -> Charge<'_> {
        self.memory.charge(self.clients_memory(sender))
    }

    /// Bytes of writes that may wait for the log: a quarter of the memory of clients.
    pub(crate) fn memory_for_writes(&self) -> usize {
        self.memory.budget(self.config.hot().clients_memory()).limit / 4
    }

    /// Maximum length of a reply. Those to other nodes must be complete.
    pub fn longest_reply(&self, sender: Sender) -> usize {
        match self.config.hot().output_limit().hard {
            0 => usize::MAX,
            _ if sender != Sender::Client => usize::MAX,
            hard => usize::try_from(hard).unwrap_or(usize::MAX),
        }
    }

    pub fn kill(&self, client: &Client) {
        client.killed.store(true, Ordering::Relaxed);
        if let Some(worker) = self.workers().get(client.worker) {
            worker.send(Message::Kill(client.id));
        }
    }

    /// Ends the wait of a client for keys. Returns whether it was waiting.
    pub fn unblock(&self, client: &Client, reply: UnblockReply) -> bool {
        let was_blocked = client.blocked.end();
        if was_blocked && let Some(worker) = self.workers().get(client.worker) {
            worker.send(Message::Unblock(client.id, reply));
        }
        was_blocked
    }

    /// Resets the counters: `CONFIG RESETSTAT`.
    pub fn reset_stats(&self) {
        self.stats.reset(self.store.stats().expired_keys);
        self.clients.accepted.store(0, Ordering::Relaxed);
        self.clients.refused.store(0, Ordering::Relaxed);
        self.clients.over_output_limit.store(0, Ordering::Relaxed);
        self.clients.over_query_limit.store(0, Ordering::Relaxed);
        self.memory.evicted.store(0, Ordering::Relaxed);
        self.eviction.evicted.store(0, Ordering::Relaxed);
    }

    // --- who may write ---

    /// Checks whether a session may write. The writes of a source or a restore come from this server or another node.
    ///
    /// # Errors
    /// If the server is a replica, or its data is being replaced.
    #[inline]
    pub(crate) fn check_writable(&self, sender: Sender) -> std::result::Result<(), CommandError> {
        match (self.replica.refuses_writes(), self.loading.is_replacing()) {
            (false, false) => Ok(()),
            _ if sender.is_trusted() => Ok(()),
            (true, _) => Err(READ_ONLY_REPLICA),
            (false, true) => Err(CommandError::text(
                "READONLY The data is being replaced by a restore; nothing was written",
            )),
        }
    }

    /// Prepares a locked queue for a write of the server itself. In a cluster, only the leader of
    /// the queue's shard may write to it. Returns whether this node does now.
    pub(crate) fn leads(&self, state: &mut State) -> bool {
        let Some(cluster) = &self.cluster else { return true };
        let local = cluster.shards.of(state.queue_id().shard());
        let lease = local.lease().filter(|_| !local.is_closed());
        lease.is_some_and(|lease| state.lead(lease.term) == Readiness::Ready)
    }

    /// Number of released write locks that commands have waited for. When it changes, these are retried.
    pub fn released_locks(&self) -> u64 {
        self.released_locks.load(Ordering::Acquire)
    }

    /// Runs `work` while all keys are [locked](WriteLock).
    ///
    /// # Errors
    /// The error of `work`, or that of [`WriteLock::take`]. Then `work` has not run.
    pub(crate) fn exclusively<R>(
        &self,
        work: impl FnOnce() -> std::result::Result<R, CommandError>,
    ) -> std::result::Result<R, CommandError> {
        let _lock = WriteLock::take(self, self.write_queues.queue_ids(), Locked::All)?;
        work()
    }

    /// Unlocks a queue to which a thread other than a worker has written. If commands wait for the
    /// written keys, a worker serves them.
    pub(crate) fn unlock_written(&self, mut state: MutexGuard<'_, State>) {
        let (queue_id, has_written) = (state.queue_id(), state.waiters().has_written());
        drop(state);
        if has_written && let Some(worker) = self.workers().first() {
            worker.send(Message::ServeWaiters(queue_id));
        }
    }

    /// The timeouts between nodes.
    pub(crate) fn timing(&self) -> Timing {
        self.cluster.as_ref().map(|cluster| cluster.timing).unwrap_or_default()
    }

    /// Blocks until a batch is committed. In a cluster, gives up once the shard has had no majority
    /// for a while.
    ///
    /// # Errors
    /// Why the batch failed.
    pub fn await_commit(&self, batch: BatchId) -> std::result::Result<(), BatchError> {
        let outcomes = self.write_queues.of(batch.queue_id).outcomes();
        let shard = self.cluster.as_ref().map(|cluster| cluster.shards.of(batch.queue_id.shard()));
        let (mut last_lease, mut is_lost) = (clock::monotonic(), false);
        let queue = self.write_queues.of(batch.queue_id);
        drop(queue.lock_when(|_| {
            let now = clock::monotonic();
            if shard.as_ref().is_none_or(|shard| shard.lease().is_some()) {
                last_lease = now;
            }
            is_lost = now.saturating_sub(last_lease) >= self.timing().of(COMMIT_TIMEOUT);
            is_lost || outcomes.completed() >= batch.number
        }));
        if outcomes.completed() < batch.number {
            let why = "no majority of the shard's replicas answers";
            return Err(BatchError::Undecided(why.to_owned()));
        }
        outcomes.failure(batch.number).map_or(Ok(()), Err)
    }

    /// Blocks until batches have completed. Failed ones do not matter: their writers get the errors.
    ///
    /// # Errors
    /// If a batch does not complete, as in a shard without a majority.
    pub(crate) fn await_all(&self, batches: &[BatchId]) -> std::result::Result<(), CommandError> {
        for batch in batches {
            let failed = self.await_commit(*batch).is_err();
            if failed && !self.write_queues.is_complete(*batch) {
                return Err(CommandError::retry("TRYAGAIN Earlier writes are not committed yet"));
            }
        }
        Ok(())
    }

    /// Wakes all workers so that they retry waiting commands.
    pub fn wake_workers(&self) {
        self.workers().iter().for_each(|worker| worker.send(Message::Resume));
    }

    /// Records the duration of a command if it exceeds a threshold. `command` returns the entry for
    /// `SLOWLOG`, if any.
    pub fn note_time(&self, took: Duration, command: impl FnOnce() -> Option<SlowCommand>) {
        let hot = self.config.hot();
        if hot.slow_from().is_some_and(|from| took >= from)
            && let Some(command) = command()
        {
            self.note_slow(took, command);
        }
        if hot.delay_from().is_some_and(|from| took >= from) {
            self.note_spike("command", took);
        }
    }

    /// Records how long clients waited for replies to writes, if that exceeds the threshold.
    pub fn note_write_delay(&self, wait: Duration) {
        if self.config.hot().delay_from().is_some_and(|from| wait >= from) {
            self.note_spike("write-wait", wait);
        }
    }

    /// Records how long a client waited for the reply to a write, if that exceeds the threshold.
    /// `words` is the command as `SLOWLOG` shows it.
    pub fn note_slow_write(&self, wait: Duration, client: &Client, words: OwnedRequest) {
        if self.config.hot().slow_from().is_some_and(|from| wait >= from) {
            self.note_slow(wait, slow_command(client, words));
        }
    }

    #[cold]
    fn note_slow(&self, took: Duration, slow: SlowCommand) {
        // A name that `rename-command` has given is a secret.
        let spec = self.acl.commands.of_request(slow.args.args());
        let command = spec.map_or("(renamed)", |spec| spec.full_name);
        let slow = SlowCommand { id: self.slow_log.next_id(), took, command, ..slow };
        self.event_log.slow_command(&slow);
        self.slow_log.note(slow, self.config.hot().slow_commands());
    }

    #[cold]
    fn note_spike(&self, event: &'static str, took: Duration) {
        self.event_log.latency_spike(event, took);
        self.latency.note(event, took);
    }

    /// The entry of a command for `SLOWLOG`.
    pub fn slow_command(&self, session: &Session, args: Args<'_>) -> SlowCommand {
        slow_command(&session.client, slow_words(args))
    }
}

/// Its id, its duration and the name of its command are set once it is known to be slow.
fn slow_command(client: &Client, words: OwnedRequest) -> SlowCommand {
    let names = client.names();
    SlowCommand {
        id: 0,
        at: clock::wall().as_secs(),
        took: Duration::ZERO,
        command: "",
        args: words,
        peer: client.origin.peer(),
        name: names.name.clone(),
        user: names.user.clone(),
    }
}
