//! The keyspace layer's view of the client that sent a command.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use aryavarth_acl::Login;
use aryavarth_settings::Routing;
use aryavarth_write_path::ClientId;

use crate::Data;
use crate::fieldsets::Fieldsets;
use crate::read_allowance::ReadAllowance;
use crate::scope::{KeyScope, ReadPreference};

/// The session state that is available to data type commands.
pub struct CallerState<'c> {
    pub login: &'c Login,
    pub sender: RequestOrigin,
    pub reads: &'c ReadPreference,
    pub flags: &'c Arc<ClientFlags>,
    /// The client's ID, if it uses client-side caching and has opted out of invalidations for its
    /// own writes.
    pub author: Option<&'c ClientId>,
    /// The lists of field names that the client has defined with `HIMPORT PREPARE`.
    pub fieldsets: &'c mut Fieldsets,
}

/// Per-client flags that affect how commands run. They can be read from any thread.
#[derive(Debug, Default)]
pub struct ClientFlags {
    /// Whether `CLIENT NO-TOUCH` is on, so that the client's commands do not count as key accesses.
    pub no_touch: AtomicBool,
    /// Whether the connection has been closed or is marked for closing.
    pub killed: AtomicBool,
    /// The time limit for reads while the client's request locks all keys.
    pub read_allowance: ReadAllowance,
    /// Whether the client has declared that it supports Redis Cluster.
    knows_cluster: AtomicBool,
    /// Whether the client has sent a command that is typical of Redis Cluster clients.
    has_sent_cluster_command: AtomicBool,
    /// Whether the client is connected to `forward-port`.
    is_at_forward_port: AtomicBool,
    /// Whether the client's requests are forwarded to this node by another node.
    is_forwarded: AtomicBool,
    /// The shards for which this node runs a cluster-wide command on behalf of another node.
    part: OnceLock<Box<KeyScope>>,
}

impl ClientFlags {
    /// Marks the client as cluster-aware, so that commands over all keys cover only this node's
    /// shards.
    pub fn mark_cluster_aware(&self) {
        self.knows_cluster.store(true, Ordering::Relaxed);
    }

    pub fn clear_cluster_awareness(&self) {
        self.knows_cluster.store(false, Ordering::Relaxed);
        self.has_sent_cluster_command.store(false, Ordering::Relaxed);
    }

    pub fn record_cluster_command(&self) {
        self.has_sent_cluster_command.store(true, Ordering::Relaxed);
    }

    pub fn mark_forward_port_client(&self) {
        self.is_at_forward_port.store(true, Ordering::Relaxed);
    }

    /// Returns whether the client connected through `forward-port`, either on this node or on the
    /// follower that forwards its requests.
    pub fn is_forward_port_client(&self) -> bool {
        self.is_at_forward_port.load(Ordering::Relaxed)
    }

    /// Returns how this client's commands are routed when their shard is on another node.
    #[inline]
    pub fn routing(&self, data: &Data) -> Routing {
        match self.is_forward_port_client() {
            true => Routing::Forward,
            false => data.config.hot_settings().routing(),
        }
    }

    /// Returns whether a client that appears to [treat the cluster as a single
    /// server](ClientFlags::expects_single_server_view) might actually be cluster-aware. Such a
    /// client would query every node and combine the replies itself.
    pub fn may_be_cluster_aware(&self) -> bool {
        self.has_sent_cluster_command.load(Ordering::Relaxed) && !self.is_forward_port_client()
    }

    pub fn mark_forwarded(&self) {
        self.is_forwarded.store(true, Ordering::Relaxed);
    }

    /// Returns whether the client treats a sharded cluster as a single server.
    pub fn expects_single_server_view(&self, data: &Data) -> bool {
        data.is_sharded()
            && !self.knows_cluster.load(Ordering::Relaxed)
            && (self.routing(data) == Routing::Forward || self.is_forwarded.load(Ordering::Relaxed))
    }

    /// Restricts commands that operate on all keys to `scope`, for the lifetime of the connection.
    pub fn restrict_scope(&self, scope: KeyScope) {
        self.part.get_or_init(|| Box::new(scope));
    }

    /// Returns the scope set by [`restrict_scope`](ClientFlags::restrict_scope), if any.
    pub fn restricted_scope(&self) -> Option<&KeyScope> {
        self.part.get().map(Box::as_ref)
    }
}

/// The origin of a session's requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestOrigin {
    /// A client of this node.
    Client,
    /// Another node that forwards the requests of one of its clients. The session runs as that
    /// client's user.
    ForwardingNode,
    /// Another node acting on its own behalf. It may read and write every key.
    Node,
    /// The server itself, when it loads or saves files. It has all permissions.
    Server,
}

impl RequestOrigin {
    /// Returns whether the sender is exempt from permission checks and client limits. Its requests
    /// replay writes that were acknowledged elsewhere, so rejecting them would lose data.
    #[inline]
    pub fn is_trusted(self) -> bool {
        matches!(self, RequestOrigin::Node | RequestOrigin::Server)
    }
}

/// Per-thread counters of keyspace hits and misses.
#[derive(Debug, Default)]
pub struct LookupCounters {
    pub hits: AtomicU64,
    pub misses: AtomicU64,
}

impl LookupCounters {
    #[inline]
    pub fn record_lookup<T>(&self, found: &Option<T>) {
        let counter = if found.is_some() { &self.hits } else { &self.misses };
        // A load and a store are cheaper than an atomic add, and sufficient because only one thread
        // updates the counter.
        counter.store(counter.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    }
}
