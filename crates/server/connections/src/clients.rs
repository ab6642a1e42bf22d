//! The registry of connected clients, which holds the connection state that is shared between
//! threads.
//!
//! | module | contents |
//! |---|---|
//! | `blocked` | whether a client is blocked on a key |
//! | `line` | formatting for `CLIENT LIST` |
//! | `eviction` | choosing which clients to evict |
//! | `message` | push messages in transit to clients |
//! | `recent_buffers` | peak buffer sizes over the last few seconds |
//! | `subscriptions` | which push messages a client receives |

pub mod blocked;
mod eviction;
mod line;
pub mod message;
pub mod pause;
mod recent_buffers;
pub mod subscriptions;

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU16, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use aryavarth_acl::spec::CommandId;
use aryavarth_base::clock;
use aryavarth_keyspace::ClientFlags;
use aryavarth_settings::EnabledFor;
use aryavarth_topology::{Database, NodeId};
pub use aryavarth_write_path::ClientId;
pub use blocked::{BlockedFlag, UnblockReply};
pub use message::{Publication, PushDelivery};
use parking_lot::{Mutex, RwLock};
use recent_buffers::BufferSizeHistory;
pub use recent_buffers::BufferSizes;
pub use subscriptions::{
    CachingPolicy, PushState, Subscription, SubscriptionKind, Subscriptions, TrackingMode,
};
use tokio::sync::Notify;

/// A connection whose name starts with this prefix is treated as cluster-aware.
///
/// Client libraries fetch the slot map on only one of their connections, so the commands on the
/// other connections do not reveal that the client is cluster-aware. The libraries do, however,
/// give all their connections the same name.
const CLUSTER_CLIENT: &str = "cluster-client";

/// Where a connection comes from.
#[derive(Clone, Debug)]
pub enum ConnectionOrigin {
    Network {
        peer: SocketAddr,
        local: SocketAddr,
    },
    /// A connection to the Unix socket at this path.
    File(PathBuf),
    /// Requests forwarded by another node, which has already checked the client.
    Node(NodeId),
    /// An internal session that the server uses to load data, starting in the given database.
    Server(Database),
}

impl ConnectionOrigin {
    /// Returns whether the connection counts as local, so that protected mode accepts it.
    pub fn is_local(&self) -> bool {
        match self {
            ConnectionOrigin::Network { peer, .. } => peer.ip().to_canonical().is_loopback(),
            ConnectionOrigin::File(_) | ConnectionOrigin::Node(_) | ConnectionOrigin::Server(_) => {
                true
            }
        }
    }

    /// Returns whether this client may use a restricted feature. `setting` is the value of the
    /// option that controls the feature, such as `enable-debug-command`.
    pub fn is_allowed_by(&self, setting: EnabledFor) -> bool {
        setting == EnabledFor::All || setting == EnabledFor::Local && self.is_local()
    }

    /// Returns the IP address against which failed logins are counted.
    pub fn address(&self) -> IpAddr {
        match self {
            ConnectionOrigin::Network { peer, .. } => peer.ip(),
            ConnectionOrigin::File(_) | ConnectionOrigin::Node(_) | ConnectionOrigin::Server(_) => {
                IpAddr::V4(Ipv4Addr::LOCALHOST)
            }
        }
    }

    /// Returns the client's address, formatted as in Redis.
    pub fn peer_address(&self) -> String {
        match self {
            ConnectionOrigin::Network { peer, .. } => peer.to_string(),
            ConnectionOrigin::File(path) => format!("{}:0", path.display()),
            ConnectionOrigin::Node(node) => format!("node-{node}:0"),
            ConnectionOrigin::Server(_) => "server:0".to_owned(),
        }
    }

    /// Returns the server-side address of the connection, formatted as in Redis.
    pub fn local_address(&self) -> String {
        match self {
            ConnectionOrigin::Network { local, .. } => local.to_string(),
            ConnectionOrigin::File(path) => format!("{}:0", path.display()),
            ConnectionOrigin::Node(node) => format!("node-{node}:0"),
            ConnectionOrigin::Server(_) => "server:0".to_owned(),
        }
    }
}

/// The names that identify a client: its connection name, client library and ACL user.
#[derive(Clone, Debug, Default)]
pub struct ClientNames {
    /// The connection name set with `CLIENT SETNAME`.
    pub name: String,
    /// The client library's name, set with `CLIENT SETINFO LIB-NAME`.
    pub library: String,
    /// The client library's version, set with `CLIENT SETINFO LIB-VER`.
    pub library_version: String,
    /// The name of the authenticated ACL user.
    pub user: String,
}

/// The part of a connection's state that other threads can read. The worker that serves the
/// connection keeps it up to date.
pub struct Client {
    pub(crate) id: ClientId,
    pub(crate) origin: ConnectionOrigin,
    pub(crate) flags: Arc<ClientFlags>,
    /// Wakes the tasks that are [waiting for the connection to close](Client::wait_until_closed).
    left: Notify,
    /// The file descriptor of the client's socket.
    fd: i32,
    pub(crate) worker: usize,
    /// The monotonic time at which the client connected.
    pub(crate) since: Duration,
    names: Mutex<ClientNames>,
    /// Memory used by `names`, in bytes.
    pub(crate) names_memory: AtomicUsize,
    /// The monotonic time of the client's last activity, in milliseconds.
    last_active: AtomicU64,
    /// Size in bytes of the requests that have been received but not yet executed.
    input: AtomicUsize,
    /// Size in bytes of the replies that have not been sent yet.
    output: AtomicUsize,
    /// Memory used by the client's buffers, in bytes.
    memory: AtomicUsize,
    /// Number of commands queued since `MULTI`, or -1 outside a transaction.
    pub(crate) queued: AtomicI64,
    /// Number of watched keys.
    pub(crate) watched: AtomicUsize,
    /// Number of channels, patterns and shard channels to which the client is subscribed.
    pub(crate) subscriptions: [AtomicUsize; SubscriptionKind::COUNT],
    /// ID of the client to which cache invalidations are redirected: 0 if they are not redirected,
    /// or -1 if tracking is off.
    pub(crate) redirection: AtomicI64,
    /// Whether the client to which invalidations are redirected has disconnected.
    pub(crate) has_broken_redirection: AtomicBool,
    /// Whether the client tracks keys by prefix (`CLIENT TRACKING` in `BCAST` mode).
    pub(crate) tracks_prefixes: AtomicBool,
    /// Whether the client is in `MONITOR` mode.
    pub(crate) is_monitor: AtomicBool,
    /// Whether the client has sent `SYNC` or `PSYNC`.
    is_replica: AtomicBool,
    /// Identifies the client's most recent command, stored as the command's index plus one. Zero
    /// means that the client has not sent a command yet.
    last_command: AtomicUsize,
    pub(crate) protocol: AtomicU64,
    /// The number of the selected database.
    pub(crate) database: AtomicU16,
    /// Set while the client is blocked waiting for a key to be written.
    pub(crate) blocked: BlockedFlag,
    /// Set while `WAIT` or `WAITAOF` waits for replicas.
    awaits_replicas: AtomicBool,
    /// Whether the client's most recent wait for keys or replicas has a timeout.
    pub(crate) wait_has_timeout: AtomicBool,
    /// Whether the client has exempted itself from eviction with `CLIENT NO-EVICT`.
    pub(crate) no_evict: AtomicBool,
    /// A hash of the cluster-wide ACL rules that this client last set for its own user, or 0 if it
    /// has set none.
    own_rules: AtomicU64,
    /// Total bytes received from the client.
    received: AtomicU64,
    /// Total bytes sent to the client.
    sent: AtomicU64,
}

impl Client {
    #[inline]
    pub fn id(&self) -> ClientId {
        self.id
    }

    #[inline]
    pub fn origin(&self) -> &ConnectionOrigin {
        &self.origin
    }

    #[inline]
    pub fn flags(&self) -> &Arc<ClientFlags> {
        &self.flags
    }

    /// Returns the file descriptor of the client's socket.
    pub fn fd(&self) -> i32 {
        self.fd
    }

    /// Returns the index of the worker that serves this client.
    #[inline]
    pub fn worker_index(&self) -> usize {
        self.worker
    }

    /// Marks the connection as closed or due to be closed, and wakes any tasks that are waiting for
    /// that.
    pub fn mark_killed(&self) {
        self.flags.killed.store(true, Ordering::SeqCst);
        self.left.notify_waiters();
    }

    /// Waits until the connection has been closed or marked for closing.
    pub async fn wait_until_closed(&self) {
        // Register for the notification before checking the flag, so that a wakeup cannot be
        // missed.
        let left = self.left.notified();
        if !self.flags.killed.load(Ordering::SeqCst) {
            left.await;
        }
    }

    /// Returns the time elapsed since the client connected.
    pub fn age(&self) -> Duration {
        clock::monotonic_now().saturating_sub(self.since)
    }

    pub fn names(&self) -> impl Deref<Target = ClientNames> {
        self.names.lock()
    }

    /// Applies `change` to the client's names and updates the memory accounted for them.
    pub fn update_names(&self, change: impl FnOnce(&mut ClientNames)) {
        let mut names = self.names.lock();
        change(&mut names);
        let ClientNames { name, library, library_version, user } = &*names;
        if name.starts_with(CLUSTER_CLIENT) {
            self.flags.mark_cluster_aware();
        }
        let memory = name.len() + library.len() + library_version.len() + user.len();
        self.names_memory.store(memory, Ordering::Relaxed);
    }

    /// Returns whether the client has any Pub/Sub subscriptions.
    pub fn is_subscriber(&self) -> bool {
        self.subscriptions.iter().any(|count| count.load(Ordering::Relaxed) > 0)
    }

    /// Returns the time elapsed since the client was last active.
    pub fn idle_time(&self) -> Duration {
        let last = Duration::from_millis(self.last_active.load(Ordering::Relaxed));
        clock::monotonic_now().saturating_sub(last)
    }

    /// Records that the client was active at `now`, which resets its idle time.
    #[inline]
    pub fn touch(&self, now: Duration) {
        self.last_active.store(now.as_millis() as u64, Ordering::Relaxed);
    }

    #[inline]
    pub fn record_command(&self, command: CommandId) {
        self.last_command.store(command.index() + 1, Ordering::Relaxed);
    }

    /// Counts bytes received from the client and resets its idle time.
    #[inline]
    pub fn record_received(&self, bytes: usize, now: Duration) {
        self.touch(now);
        self.received.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    #[inline]
    pub fn record_sent(&self, bytes: usize) {
        self.sent.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub fn traffic(&self) -> TrafficStats {
        TrafficStats {
            received: self.received.load(Ordering::Relaxed),
            sent: self.sent.load(Ordering::Relaxed),
        }
    }

    /// Makes the size of the client's unprocessed input visible to other threads.
    #[inline]
    pub fn report_input_size(&self, bytes: usize) {
        self.input.store(bytes, Ordering::Relaxed);
    }

    /// Makes the size of the client's unsent output visible to other threads.
    #[inline]
    pub fn report_output_size(&self, bytes: usize) {
        self.output.store(bytes, Ordering::Relaxed);
    }

    /// Returns the buffer sizes most recently reported by the client's worker.
    pub fn buffer_sizes(&self) -> BufferSizes {
        BufferSizes {
            input: self.input.load(Ordering::Relaxed),
            output: self.output.load(Ordering::Relaxed),
        }
    }

    /// Reports the memory used by the client's buffers, which determines the order in which clients
    /// are evicted.
    #[inline]
    pub fn report_memory(&self, bytes: usize) {
        self.memory.store(bytes, Ordering::Relaxed);
    }

    pub fn memory_usage(&self) -> usize {
        self.memory.load(Ordering::Relaxed)
    }

    /// Exempts the client from eviction (`CLIENT NO-EVICT ON`).
    pub fn forbid_eviction(&self) {
        self.no_evict.store(true, Ordering::Relaxed);
    }

    pub fn allow_eviction(&self) {
        self.no_evict.store(false, Ordering::Relaxed);
    }

    /// Returns whether the client is blocked waiting for a key to be written.
    #[inline]
    pub fn is_blocked(&self) -> bool {
        self.blocked.is_set()
    }

    /// Unblocks the client. Returns `true` if this call unblocked it, in which case the caller must
    /// send the reply, or `false` if it was no longer blocked.
    pub fn unblock(&self) -> bool {
        self.blocked.clear_blocked()
    }

    /// Marks the client as waiting for replicas until
    /// [`end_replica_wait`](Client::end_replica_wait) is called.
    pub fn begin_replica_wait(&self, timeout: Option<Duration>) {
        self.wait_has_timeout.store(timeout.is_some(), Ordering::Relaxed);
        self.awaits_replicas.store(true, Ordering::Relaxed);
    }

    pub fn end_replica_wait(&self) {
        self.awaits_replicas.store(false, Ordering::Relaxed);
    }

    /// Returns whether the client waits for keys or for replicas.
    pub fn is_waiting(&self) -> bool {
        self.is_blocked() || self.awaits_replicas.load(Ordering::Relaxed)
    }

    /// Returns whether the client [is waiting](Client::is_waiting) for keys or replicas with a
    /// timeout.
    pub fn is_waiting_with_timeout(&self) -> bool {
        self.is_waiting() && self.wait_has_timeout.load(Ordering::Relaxed)
    }

    /// Returns whether the client has sent `WATCH` for at least one key.
    pub fn is_watching(&self) -> bool {
        self.watched.load(Ordering::Relaxed) > 0
    }

    pub fn is_monitor(&self) -> bool {
        self.is_monitor.load(Ordering::Relaxed)
    }

    pub fn is_replica(&self) -> bool {
        self.is_replica.load(Ordering::Relaxed)
    }

    pub fn mark_as_replica(&self) {
        self.is_replica.store(true, Ordering::Relaxed);
    }

    /// Returns the ID of the client to which invalidations are redirected, as reported by
    /// `CLIENT GETREDIR`.
    pub fn tracking_redirect_id(&self) -> i64 {
        self.redirection.load(Ordering::Relaxed)
    }

    /// Returns whether the client to which invalidations are redirected has disconnected.
    pub fn has_broken_redirection(&self) -> bool {
        self.has_broken_redirection.load(Ordering::Relaxed)
    }

    /// Records that this client is changing the ACL rules of its own user, and then calls `store`
    /// to save the new rules. `hash` is the hash of those rules. If `store` fails, the previously
    /// recorded hash is restored.
    pub fn update_own_acl_rules<T, E>(
        &self,
        hash: u64,
        store: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        let before = self.own_rules.swap(hash, Ordering::AcqRel);
        store().inspect_err(|_| self.own_rules.store(before, Ordering::Release))
    }

    /// Returns whether `rules_hash` matches the ACL rules that this client last set for its own
    /// user.
    pub fn has_authored_acl_rules(&self, rules_hash: u64) -> bool {
        self.own_rules.load(Ordering::Acquire) == rules_hash
    }

    /// Clears the connection name and the per-client options, as required by `RESET`.
    pub(crate) fn reset(&self) {
        self.update_names(|names| names.name.clear());
        self.allow_eviction();
        self.flags.clear_cluster_awareness();
        self.flags.no_touch.store(false, Ordering::Relaxed);
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "client {} from {}", self.id.0, self.origin.peer_address())
    }
}

/// Number of low bits in a client ID that hold a per-node counter. The node ID occupies the bits
/// above them.
const CLIENT_ID_BITS: u32 = 40;

/// Determines the ID assigned to a new client of a replicated server.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClientIdAssignment {
    /// The ID that the client already had on a follower, which is reused if it is free.
    pub kept: Option<ClientId>,
    /// This node's ID. Each node allocates from its own range of client IDs, so that a client can
    /// keep its ID on another node.
    pub node: Option<NodeId>,
}

/// A connection event that is counted in the server's statistics.
#[derive(Clone, Copy, Debug)]
pub enum ConnectionEvent {
    Accepted,
    /// The connection was rejected by the client limit or by protected mode.
    Refused,
    /// Closed because of `maxmemory-clients`.
    Evicted,
    /// Closed because the client read its replies too slowly.
    OverOutputLimit,
    /// Closed because the client's requests exceeded the size limit.
    OverQueryLimit,
}

impl ConnectionEvent {
    const COUNT: usize = ConnectionEvent::OverQueryLimit as usize + 1;
}

#[derive(Debug, Default)]
pub struct Clients {
    eviction: eviction::ClientEviction,
    /// The server-wide `CLIENT PAUSE` state.
    pause: pause::ClientPause,
    last_id: AtomicU64,
    by_id: RwLock<BTreeMap<ClientId, Arc<Client>>>,
    count: AtomicUsize,
    /// How often each [`ConnectionEvent`] has happened.
    totals: [AtomicU64; ConnectionEvent::COUNT],
    /// Traffic totals of disconnected clients. Only updated while `get_by_id` is locked.
    gone: ClosedClientTraffic,
    recent_buffers: Mutex<BufferSizeHistory>,
}

#[derive(Debug, Default)]
struct ClosedClientTraffic {
    received: AtomicU64,
    sent: AtomicU64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrafficStats {
    pub received: u64,
    pub sent: u64,
}

impl Clients {
    #[cfg(test)]
    pub fn add(&self, origin: ConnectionOrigin, fd: i32, worker: usize) -> Arc<Client> {
        self.register(ClientIdAssignment::default(), origin, fd, worker)
    }

    pub fn register(
        &self,
        choice: ClientIdAssignment,
        origin: ConnectionOrigin,
        fd: i32,
        worker: usize,
    ) -> Arc<Client> {
        let mut by_id = self.by_id.write();
        // A restarted follower reuses client IDs, so the requested ID may already be taken.
        let id = choice.kept.filter(|id| !by_id.contains_key(id)).unwrap_or_else(|| {
            let first = choice.node.map_or(0, |node| node.0 << CLIENT_ID_BITS);
            ClientId(first + self.last_id.fetch_add(1, Ordering::Relaxed) + 1)
        });
        let now = clock::monotonic_now();
        let client = Arc::new(Client {
            id,
            origin,
            fd,
            worker,
            since: now,
            names: Mutex::default(),
            names_memory: AtomicUsize::new(0),
            last_active: AtomicU64::new(now.as_millis() as u64),
            input: AtomicUsize::new(0),
            output: AtomicUsize::new(0),
            memory: AtomicUsize::new(0),
            queued: AtomicI64::new(-1),
            watched: AtomicUsize::new(0),
            subscriptions: Default::default(),
            redirection: AtomicI64::new(-1),
            has_broken_redirection: AtomicBool::new(false),
            tracks_prefixes: AtomicBool::new(false),
            is_monitor: AtomicBool::new(false),
            is_replica: AtomicBool::new(false),
            last_command: AtomicUsize::new(0),
            protocol: AtomicU64::new(2),
            database: AtomicU16::new(Database::FIRST.0),
            blocked: BlockedFlag::default(),
            awaits_replicas: AtomicBool::new(false),
            wait_has_timeout: AtomicBool::new(false),
            no_evict: AtomicBool::new(false),
            left: Notify::new(),
            flags: Arc::default(),
            own_rules: AtomicU64::new(0),
            received: AtomicU64::new(0),
            sent: AtomicU64::new(0),
        });
        by_id.insert(id, Arc::clone(&client));
        self.count.fetch_add(1, Ordering::Relaxed);
        client
    }

    pub fn remove(&self, id: ClientId) {
        let mut by_id = self.by_id.write();
        if let Some(client) = by_id.remove(&id) {
            self.gone
                .received
                .fetch_add(client.received.load(Ordering::Relaxed), Ordering::Relaxed);
            self.gone.sent.fetch_add(client.sent.load(Ordering::Relaxed), Ordering::Relaxed);
            self.count.fetch_sub(1, Ordering::Relaxed);
        }
    }

    pub fn get(&self, id: ClientId) -> Option<Arc<Client>> {
        self.by_id.read().get(&id).cloned()
    }

    /// Returns all connected clients, ordered by ID.
    pub fn all(&self) -> Vec<Arc<Client>> {
        self.by_id.read().values().cloned().collect()
    }

    /// Returns the total traffic of all clients, including those that have disconnected.
    pub fn traffic(&self) -> TrafficStats {
        let by_id = self.by_id.read();
        let mut sum = TrafficStats {
            received: self.gone.received.load(Ordering::Relaxed),
            sent: self.gone.sent.load(Ordering::Relaxed),
        };
        for client in by_id.values() {
            sum.received += client.received.load(Ordering::Relaxed);
            sum.sent += client.sent.load(Ordering::Relaxed);
        }
        sum
    }

    pub fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Records the largest buffers that a worker has found among its clients.
    pub fn record_peak_buffer_sizes(&self, now: Duration, largest: BufferSizes) {
        self.recent_buffers.lock().record(now, largest);
    }

    /// Returns the largest input and output buffer sizes of any client, now or within the last few
    /// seconds.
    pub fn recent_peak_buffer_sizes(&self) -> BufferSizes {
        let recent = self.recent_buffers.lock().peak_sizes(clock::monotonic_now());
        self.by_id
            .read()
            .values()
            .map(|client| client.buffer_sizes())
            .fold(recent, BufferSizes::max)
    }

    #[inline]
    pub fn pause_state(&self) -> &pause::ClientPause {
        &self.pause
    }

    /// Marks clients as killed until the remaining clients' buffers fit within `limit` bytes.
    /// Returns the evicted clients.
    pub fn evict(&self, limit: usize) -> Vec<Arc<Client>> {
        self.eviction.choose_victims(self, limit)
    }

    pub fn record_event(&self, event: ConnectionEvent) {
        self.totals[event as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub fn event_count(&self, event: ConnectionEvent) -> u64 {
        self.totals[event as usize].load(Ordering::Relaxed)
    }

    pub fn reset_totals(&self) {
        self.totals.iter().for_each(|total| total.store(0, Ordering::Relaxed));
    }
}
