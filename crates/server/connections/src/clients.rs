//! The connected clients: what other threads can read about a connection, and messages for it.
//!
//! | module | contents |
//! |---|---|
//! | `blocked` | whether a client waits until a key is written |
//! | `line` | a client as `CLIENT LIST` shows it |
//! | `eviction` | which clients to evict |
//! | `message` | messages without a request, on their way to clients |
//! | `recent_buffers` | the largest buffers of the last seconds |
//! | `subscriptions` | what a client receives without a request |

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
pub use message::{Delivery, Publication};
use parking_lot::{Mutex, RwLock};
pub use recent_buffers::BufferSizes;
use recent_buffers::RecentBuffers;
pub use subscriptions::{Caching, Kind, Receiver, Subscription, Subscriptions, TrackingMode};
use tokio::sync::Notify;

/// A client whose name begins so counts as a cluster client. Libraries give all their connections the
/// same name, but ask for the slots on only one.
const CLUSTER_CLIENT: &str = "cluster-client";

/// Where a connection comes from.
#[derive(Clone, Debug)]
pub enum Origin {
    Network {
        peer: SocketAddr,
        local: SocketAddr,
    },
    /// Over a Unix socket.
    File(PathBuf),
    /// Another node forwards the requests, after checking the client.
    Node(NodeId),
    /// The server itself, which loads data. The session begins in this database.
    Server(Database),
}

impl Origin {
    /// Whether protected mode accepts it.
    pub fn is_local(&self) -> bool {
        match self {
            Origin::Network { peer, .. } => peer.ip().to_canonical().is_loopback(),
            Origin::File(_) | Origin::Node(_) | Origin::Server(_) => true,
        }
    }

    /// Whether the value of an option such as `enable-debug-command` includes this client.
    pub fn is_enabled_by(&self, value: EnabledFor) -> bool {
        value == EnabledFor::All || value == EnabledFor::Local && self.is_local()
    }

    /// The address that failed logins are counted for.
    pub fn address(&self) -> IpAddr {
        match self {
            Origin::Network { peer, .. } => peer.ip(),
            Origin::File(_) | Origin::Node(_) | Origin::Server(_) => {
                IpAddr::V4(Ipv4Addr::LOCALHOST)
            }
        }
    }

    /// The client's address as Redis prints it.
    pub fn peer(&self) -> String {
        match self {
            Origin::Network { peer, .. } => peer.to_string(),
            Origin::File(path) => format!("{}:0", path.display()),
            Origin::Node(node) => format!("node-{node}:0"),
            Origin::Server(_) => "server:0".to_owned(),
        }
    }

    /// The server's address as Redis prints it.
    pub fn local(&self) -> String {
        match self {
            Origin::Network { local, .. } => local.to_string(),
            Origin::File(path) => format!("{}:0", path.display()),
            Origin::Node(node) => format!("node-{node}:0"),
            Origin::Server(_) => "server:0".to_owned(),
        }
    }
}

/// Names that a client has given itself, and its user.
#[derive(Clone, Debug, Default)]
pub struct Names {
    /// By `CLIENT SETNAME`.
    pub name: String,
    /// By `CLIENT SETINFO LIB-NAME`.
    pub library: String,
    /// By `CLIENT SETINFO LIB-VER`.
    pub library_version: String,
    /// The user logged in as.
    pub user: String,
}

/// The state of a client that other threads can read. Its worker updates it.
pub struct Client {
    pub(crate) id: ClientId,
    pub(crate) origin: Origin,
    pub(crate) flags: Arc<ClientFlags>,
    /// Wakes the tasks that wait until it [has left](Client::has_left).
    left: Notify,
    /// The file descriptor of its socket.
    fd: i32,
    pub(crate) worker: usize,
    /// When it connected, by the monotonic clock.
    pub(crate) since: Duration,
    names: Mutex<Names>,
    /// Bytes of memory of `names`.
    pub(crate) names_memory: AtomicUsize,
    /// When it was last active, in milliseconds of the monotonic clock.
    last_active: AtomicU64,
    /// Bytes of requests that are not evaluated yet.
    input: AtomicUsize,
    /// Bytes of replies not yet sent.
    output: AtomicUsize,
    /// Memory of its buffers, in bytes.
    memory: AtomicUsize,
    /// Commands queued by `MULTI`; -1 without.
    pub(crate) queued: AtomicI64,
    /// Number of watched keys.
    pub(crate) watched: AtomicUsize,
    /// Number of channels, patterns and shard channels that it subscribes to.
    pub(crate) subscriptions: [AtomicUsize; Kind::COUNT],
    /// The client that gets its invalidations: 0 if it is the client itself, -1 if it tracks no
    /// keys.
    pub(crate) redirection: AtomicI64,
    /// Whether that client has left.
    pub(crate) has_broken_redirection: AtomicBool,
    /// Whether it is notified of all keys with some prefixes.
    pub(crate) tracks_prefixes: AtomicBool,
    /// Whether it sees the commands of all clients.
    pub(crate) is_monitor: AtomicBool,
    /// Whether it has sent `SYNC` or `PSYNC`.
    is_replica: AtomicBool,
    /// The index of its last command plus one; 0 if there is none.
    last_command: AtomicUsize,
    pub(crate) protocol: AtomicU64,
    /// The number of the selected database.
    pub(crate) database: AtomicU16,
    /// Set while one of its commands waits until a key is written.
    pub(crate) blocked: BlockedFlag,
    /// Set while `WAIT` or `WAITAOF` waits for replicas.
    awaits_replicas: AtomicBool,
    /// Whether its latest wait for keys or replicas has a timeout.
    pub(crate) wait_has_timeout: AtomicBool,
    /// `CLIENT NO-EVICT`.
    pub(crate) no_evict: AtomicBool,
    /// A hash of the cluster-wide rules that the client last set for its own user; 0 if none.
    own_rules: AtomicU64,
    /// Total bytes received from it.
    received: AtomicU64,
    /// Total bytes sent to it.
    sent: AtomicU64,
}

impl Client {
    #[inline]
    pub fn id(&self) -> ClientId {
        self.id
    }

    #[inline]
    pub fn origin(&self) -> &Origin {
        &self.origin
    }

    #[inline]
    pub fn flags(&self) -> &Arc<ClientFlags> {
        &self.flags
    }

    /// The file descriptor of its socket.
    pub fn fd(&self) -> i32 {
        self.fd
    }

    /// The number of the worker that serves it.
    #[inline]
    pub fn worker(&self) -> usize {
        self.worker
    }

    /// Records that the connection is closed, or must be.
    pub fn mark_killed(&self) {
        self.flags.killed.store(true, Ordering::SeqCst);
        self.left.notify_waiters();
    }

    /// Returns once the connection is closed, or must be.
    pub async fn has_left(&self) {
        // From here on no notification is missed.
        let left = self.left.notified();
        if !self.flags.killed.load(Ordering::SeqCst) {
            left.await;
        }
    }

    /// Time since it connected.
    pub fn age(&self) -> Duration {
        clock::monotonic().saturating_sub(self.since)
    }

    pub fn names(&self) -> impl Deref<Target = Names> {
        self.names.lock()
    }

    /// Changes the names, and updates `names_memory`.
    pub fn set_names(&self, change: impl FnOnce(&mut Names)) {
        let mut names = self.names.lock();
        change(&mut names);
        let Names { name, library, library_version, user } = &*names;
        if name.starts_with(CLUSTER_CLIENT) {
            self.flags.note_cluster_support();
        }
        let memory = name.len() + library.len() + library_version.len() + user.len();
        self.names_memory.store(memory, Ordering::Relaxed);
    }

    /// Whether it subscribes to anything.
    pub fn is_subscriber(&self) -> bool {
        self.subscriptions.iter().any(|count| count.load(Ordering::Relaxed) > 0)
    }

    /// Time since its last activity.
    pub fn idle(&self) -> Duration {
        let last = Duration::from_millis(self.last_active.load(Ordering::Relaxed));
        clock::monotonic().saturating_sub(last)
    }

    /// Records activity.
    #[inline]
    pub fn touch(&self, now: Duration) {
        self.last_active.store(now.as_millis() as u64, Ordering::Relaxed);
    }

    #[inline]
    pub fn note_command(&self, command: CommandId) {
        self.last_command.store(command.index() + 1, Ordering::Relaxed);
    }

    /// Counts bytes from the client, which are activity.
    #[inline]
    pub fn note_received(&self, bytes: usize, now: Duration) {
        self.touch(now);
        self.received.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    #[inline]
    pub fn note_sent(&self, bytes: usize) {
        self.sent.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub fn traffic(&self) -> Traffic {
        Traffic {
            received: self.received.load(Ordering::Relaxed),
            sent: self.sent.load(Ordering::Relaxed),
        }
    }

    /// Publishes the bytes of requests that are not evaluated yet.
    #[inline]
    pub fn report_input(&self, bytes: usize) {
        self.input.store(bytes, Ordering::Relaxed);
    }

    /// Publishes the bytes of replies that are not sent yet.
    #[inline]
    pub fn report_output(&self, bytes: usize) {
        self.output.store(bytes, Ordering::Relaxed);
    }

    /// Returns the sizes that its worker has published last.
    pub fn buffers(&self) -> BufferSizes {
        BufferSizes {
            input: self.input.load(Ordering::Relaxed),
            output: self.output.load(Ordering::Relaxed),
        }
    }

    /// Publishes the memory of its buffers, by which clients are chosen for eviction.
    #[inline]
    pub fn report_memory(&self, bytes: usize) {
        self.memory.store(bytes, Ordering::Relaxed);
    }

    pub fn memory(&self) -> usize {
        self.memory.load(Ordering::Relaxed)
    }

    /// `CLIENT NO-EVICT ON`
    pub fn forbid_eviction(&self) {
        self.no_evict.store(true, Ordering::Relaxed);
    }

    pub fn allow_eviction(&self) {
        self.no_evict.store(false, Ordering::Relaxed);
    }

    /// Whether one of its commands waits until a key is written.
    #[inline]
    pub fn is_blocked(&self) -> bool {
        self.blocked.is_on()
    }

    /// Ends that wait. Returns false if it has ended already; otherwise the caller has to answer.
    pub fn unblock(&self) -> bool {
        self.blocked.end()
    }

    /// Records that the client waits for replicas until [`end_replica_wait`](Client::end_replica_wait).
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

    /// Returns whether the client [is waiting](Client::is_waiting), and has set a timeout for that.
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

    pub fn become_replica(&self) {
        self.is_replica.store(true, Ordering::Relaxed);
    }

    /// The reply of `CLIENT GETREDIR`.
    pub fn redirection(&self) -> i64 {
        self.redirection.load(Ordering::Relaxed)
    }

    /// Whether the client that gets its invalidations has left.
    pub fn has_broken_redirection(&self) -> bool {
        self.has_broken_redirection.load(Ordering::Relaxed)
    }

    /// Marks the client as the author of its user's rules before `store` runs, unless that fails.
    pub fn author_own_rules<T, E>(
        &self,
        hash: u64,
        store: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        let before = self.own_rules.swap(hash, Ordering::AcqRel);
        store().inspect_err(|_| self.own_rules.store(before, Ordering::Release))
    }

    /// Whether the rules that it last set for its own user have this hash.
    pub fn is_author_of(&self, hash: u64) -> bool {
        self.own_rules.load(Ordering::Acquire) == hash
    }

    /// Forgets the name and the options that `RESET` removes.
    pub(crate) fn reset(&self) {
        self.set_names(|names| names.name.clear());
        self.allow_eviction();
        self.flags.forget_cluster_support();
        self.flags.no_touch.store(false, Ordering::Relaxed);
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "client {} from {}", self.id.0, self.origin.peer())
    }
}

/// Number of bits of an id that count the clients of one node.
const CLIENT_ID_BITS: u32 = 40;

/// How a client of a replicated server gets its id.
#[derive(Clone, Copy, Debug, Default)]
pub struct IdChoice {
    /// The id that it had on a follower.
    pub kept: Option<ClientId>,
    /// This node. Each has ids of its own, so that they can be kept.
    pub node: Option<NodeId>,
}

/// What the statistics count about connections.
#[derive(Clone, Copy, Debug)]
pub enum ConnectionEvent {
    Accepted,
    /// Refused because there were too many, or by protected mode.
    Refused,
    /// Closed because of `maxmemory-clients`.
    Evicted,
    /// Closed because the client read its replies too slowly.
    OverOutputLimit,
    /// Closed because of requests that were too long.
    OverQueryLimit,
}

impl ConnectionEvent {
    const COUNT: usize = ConnectionEvent::OverQueryLimit as usize + 1;
}

#[derive(Debug, Default)]
pub struct Clients {
    eviction: eviction::ClientEviction,
    /// `CLIENT PAUSE`.
    pause: pause::Pause,
    last_id: AtomicU64,
    by_id: RwLock<BTreeMap<ClientId, Arc<Client>>>,
    count: AtomicUsize,
    /// How often each [`ConnectionEvent`] has happened.
    totals: [AtomicU64; ConnectionEvent::COUNT],
    /// Bytes of clients that have left. Changed while `by_id` is locked.
    gone: Gone,
    recent_buffers: Mutex<RecentBuffers>,
}

#[derive(Debug, Default)]
struct Gone {
    received: AtomicU64,
    sent: AtomicU64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    pub received: u64,
    pub sent: u64,
}

impl Clients {
    #[cfg(test)]
    pub fn add(&self, origin: Origin, fd: i32, worker: usize) -> Arc<Client> {
        self.add_as(IdChoice::default(), origin, fd, worker)
    }

    pub fn add_as(&self, choice: IdChoice, origin: Origin, fd: i32, worker: usize) -> Arc<Client> {
        let mut by_id = self.by_id.write();
        // A follower that has restarted uses its ids again.
        let id = choice.kept.filter(|id| !by_id.contains_key(id)).unwrap_or_else(|| {
            let first = choice.node.map_or(0, |node| node.0 << CLIENT_ID_BITS);
            ClientId(first + self.last_id.fetch_add(1, Ordering::Relaxed) + 1)
        });
        let now = clock::monotonic();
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

    /// All connected clients, by number.
    pub fn all(&self) -> Vec<Arc<Client>> {
        self.by_id.read().values().cloned().collect()
    }

    /// Bytes of all clients, including those that have left.
    pub fn traffic(&self) -> Traffic {
        let by_id = self.by_id.read();
        let mut sum = Traffic {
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
    pub fn record_buffers(&self, now: Duration, largest: BufferSizes) {
        self.recent_buffers.lock().record(now, largest);
    }

    /// Returns the largest buffers that any client has now, or had in the last seconds.
    pub fn largest_recent_buffers(&self) -> BufferSizes {
        let recent = self.recent_buffers.lock().largest(clock::monotonic());
        self.by_id.read().values().map(|client| client.buffers()).fold(recent, BufferSizes::max)
    }

    #[inline]
    pub fn pause(&self) -> &pause::Pause {
        &self.pause
    }

    /// Marks clients as killed until the buffers of the others are within `limit`, and returns them.
    pub fn evict(&self, limit: usize) -> Vec<Arc<Client>> {
        self.eviction.choose(self, limit)
    }

    pub fn note(&self, event: ConnectionEvent) {
        self.totals[event as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub fn total(&self, event: ConnectionEvent) -> u64 {
        self.totals[event as usize].load(Ordering::Relaxed)
    }

    pub fn reset_totals(&self) {
        self.totals.iter().for_each(|total| total.store(0, Ordering::Relaxed));
    }
}
