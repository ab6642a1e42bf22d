//! What the data knows of the client that has sent a command.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use aryavarth_acl::Login;
use aryavarth_settings::Routing;
use aryavarth_write_path::ClientId;

use crate::Data;
use crate::fieldsets::Fieldsets;
use crate::scope::{ReadFrom, Scope};

/// The part of a session that a command of a data type may use.
pub struct Caller<'c> {
    pub login: &'c Login,
    pub sender: Sender,
    pub reads: &'c ReadFrom,
    pub flags: &'c Arc<ClientFlags>,
    /// The client, if it caches keys and wants no invalidations for its own writes.
    pub author: Option<&'c ClientId>,
    /// The lists of field names from `HIMPORT PREPARE`.
    pub fieldsets: &'c mut Fieldsets,
}

/// The flags of a client that its commands obey, on any thread.
#[derive(Debug, Default)]
pub struct ClientFlags {
    /// `CLIENT NO-TOUCH`.
    pub no_touch: AtomicBool,
    /// Whether the connection is closed, or must be.
    pub killed: AtomicBool,
    /// Whether it has declared that it is a client of Redis Cluster.
    knows_cluster: AtomicBool,
    /// Whether it has sent a command that is typical of such clients.
    has_sent_cluster_command: AtomicBool,
    /// Whether it is connected to `forward-port`.
    is_at_forward_port: AtomicBool,
    /// Whether another node forwards its requests.
    is_forwarded: AtomicBool,
    /// The shards that another node has asked for, as a part of the whole cluster.
    part: OnceLock<Box<Scope>>,
}

impl ClientFlags {
    /// From now on, commands about all keys cover only the shards of this node.
    pub fn note_cluster_support(&self) {
        self.knows_cluster.store(true, Ordering::Relaxed);
    }

    pub fn forget_cluster_support(&self) {
        self.knows_cluster.store(false, Ordering::Relaxed);
        self.has_sent_cluster_command.store(false, Ordering::Relaxed);
    }

    pub fn note_cluster_command(&self) {
        self.has_sent_cluster_command.store(true, Ordering::Relaxed);
    }

    pub fn note_forward_port(&self) {
        self.is_at_forward_port.store(true, Ordering::Relaxed);
    }

    /// Returns whether the client has connected to `forward-port`, on this node or on the follower that passed it on.
    pub fn is_at_forward_port(&self) -> bool {
        self.is_at_forward_port.load(Ordering::Relaxed)
    }

    /// How its commands for the shards of other nodes are handled.
    #[inline]
    pub fn routing(&self, data: &Data) -> Routing {
        match self.is_at_forward_port() {
            true => Routing::Forward,
            false => data.config.hot().routing(),
        }
    }

    /// Whether a client that [expects all shards](ClientFlags::expects_all_shards) may be a cluster
    /// client after all, which would add up the replies of all nodes.
    pub fn may_ask_each_node(&self) -> bool {
        self.has_sent_cluster_command.load(Ordering::Relaxed) && !self.is_at_forward_port()
    }

    pub fn note_forwarded(&self) {
        self.is_forwarded.store(true, Ordering::Relaxed);
    }

    /// Whether the client takes a sharded cluster for a single server.
    pub fn expects_all_shards(&self, data: &Data) -> bool {
        data.is_sharded()
            && !self.knows_cluster.load(Ordering::Relaxed)
            && (self.routing(data) == Routing::Forward || self.is_forwarded.load(Ordering::Relaxed))
    }

    /// Limits commands about all keys to `scope`, for the life of the connection.
    pub fn limit_to(&self, scope: Scope) {
        self.part.get_or_init(|| Box::new(scope));
    }

    /// The scope of [`limit_to`](ClientFlags::limit_to).
    pub fn part(&self) -> Option<&Scope> {
        self.part.get().map(Box::as_ref)
    }
}

/// Who sends the requests of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sender {
    /// A client of this node.
    Client,
    /// Another node, which forwards requests of its client. The session has that client's user.
    ForwardingNode,
    /// Another node on its own behalf, which may read and write every key.
    Node,
    /// This server, which loads and saves files, and may do everything.
    Server,
}

impl Sender {
    /// Whether all permissions are granted, and no limit of clients applies. Such requests replay
    /// writes that were acknowledged elsewhere, so a refusal would lose them.
    #[inline]
    pub fn is_trusted(self) -> bool {
        matches!(self, Sender::Node | Sender::Server)
    }
}

/// The keys that the commands of one thread have found, and missed.
#[derive(Debug, Default)]
pub struct Lookups {
    pub hits: AtomicU64,
    pub misses: AtomicU64,
}

impl Lookups {
    #[inline]
    pub fn count<T>(&self, found: &Option<T>) {
        let counter = if found.is_some() { &self.hits } else { &self.misses };
        // Cheaper than an atomic addition, and only one thread counts.
        counter.store(counter.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    }
}
