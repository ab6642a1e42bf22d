//! The connected clients: what other threads can read about a connection, and messages for it.
//!
//! | module | contents |
//! |---|---|
//! | `blocked` | whether a client waits until a key is written |
//! | `line` | a client as `CLIENT LIST` shows it |
//! | `memory` | the memory of all buffers, and which clients to evict |
//! | `message` | messages without a request, on their way to clients |
//! | `subscriptions` | what a client receives without a request |

pub mod blocked;
pub mod eviction;
mod line;
pub mod message;
pub mod pause;
pub mod subscriptions;

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU16, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use aryavarth_cluster::clock;
use aryavarth_data::ClientFlags;
use aryavarth_settings::EnabledFor;
use aryavarth_topology::{Database, NodeId};
pub use aryavarth_write_path::ClientId;
pub use blocked::{BlockedFlag, UnblockReply};
pub use message::{Delivery, Publication};
use parking_lot::{Mutex, MutexGuard, RwLock};
pub use subscriptions::{Caching, Kind, Receiver, Subscription, Subscriptions, TrackingMode};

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
    pub id: ClientId,
    pub origin: Origin,
    pub flags: Arc<ClientFlags>,
    /// The file descriptor of its socket.
    pub fd: i32,
    pub worker: usize,
    /// When it connected, by the monotonic clock.
    pub since: Duration,
    names: Mutex<Names>,
    /// Bytes of memory of `names`.
    pub names_memory: AtomicUsize,
    /// When it was last active, in milliseconds of the monotonic clock.
    pub last_active: AtomicU64,
    /// Bytes of requests that are not evaluated yet.
    pub input: AtomicUsize,
    /// Bytes of replies not yet sent.
    pub output: AtomicUsize,
    /// Memory of its buffers, in bytes.
    pub memory: AtomicUsize,
    /// Commands queued by `MULTI`; -1 without.
    pub queued: AtomicI64,
    /// Number of watched keys.
    pub watched: AtomicUsize,
    /// Number of channels, patterns and shard channels that it subscribes to.
    pub subscriptions: [AtomicUsize; Kind::COUNT],
    /// The client that gets its invalidations: 0 if it is the client itself, -1 if it tracks no
    /// keys.
    pub redirection: AtomicI64,
    /// Whether that client has left.
    pub has_broken_redirection: AtomicBool,
    /// Whether it is notified of all keys with some prefixes.
    pub tracks_prefixes: AtomicBool,
    /// Whether it sees the commands of all clients.
    pub is_monitor: AtomicBool,
    /// The index of its last command plus one; 0 if there is none.
    pub last_command: AtomicUsize,
    pub protocol: AtomicU64,
    /// The number of the selected database.
    pub database: AtomicU16,
    /// Set while one of its commands waits until a key is written.
    pub blocked: BlockedFlag,
    /// `CLIENT NO-EVICT`.
    pub no_evict: AtomicBool,
    /// A hash of the cluster-wide rules that the client last set for its own user; 0 if none.
    pub own_rules: AtomicU64,
    /// Total bytes received from it.
    pub received: AtomicU64,
    /// Total bytes sent to it.
    pub sent: AtomicU64,
    /// Total number of its commands.
    pub commands: AtomicU64,
}

impl Client {
    pub fn names(&self) -> MutexGuard<'_, Names> {
        self.names.lock()
    }

    /// Changes the names, and updates `names_memory`.
    pub fn set_names(&self, change: impl FnOnce(&mut Names)) {
        let mut names = self.names();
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

#[derive(Debug, Default)]
pub struct Clients {
    pub eviction: eviction::ClientEviction,
    /// `CLIENT PAUSE`.
    pub pause: pause::Pause,
    last_id: AtomicU64,
    by_id: RwLock<BTreeMap<ClientId, Arc<Client>>>,
    count: AtomicUsize,
    /// Total number of accepted connections.
    pub accepted: AtomicU64,
    /// Connections refused because there were too many.
    pub refused: AtomicU64,
    /// Connections closed because the client read its replies too slowly.
    pub over_output_limit: AtomicU64,
    /// Connections closed because of requests that were too long.
    pub over_query_limit: AtomicU64,
    /// Bytes of clients that have left. Changed while `by_id` is locked.
    gone: Gone,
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
            last_command: AtomicUsize::new(0),
            protocol: AtomicU64::new(2),
            database: AtomicU16::new(Database::FIRST.0),
            blocked: BlockedFlag::default(),
            no_evict: AtomicBool::new(false),
            flags: Arc::default(),
            own_rules: AtomicU64::new(0),
            received: AtomicU64::new(0),
            sent: AtomicU64::new(0),
            commands: AtomicU64::new(0),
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
}
