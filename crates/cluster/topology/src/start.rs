//! The ways in which a node can create, join or rejoin a cluster at startup.

use crate::{ReplicationFactor, Sharding};

/// How a node finds or creates its cluster at startup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum StartupMode {
    /// Resume the membership recorded in the node's directory or, if there is none, wait for
    /// `CLUSTER MEET`.
    #[default]
    Resume,
    /// Bootstrap a new cluster, unless the node's directory already belongs to one.
    Found {
        /// How the new cluster is sharded.
        shards: Sharding,
        /// The number of replicas of each shard.
        factor: ReplicationFactor,
    },
    /// Join a cluster through an existing member, unless the node's directory already belongs to
    /// one.
    Join {
        /// The existing member's peer address, as `host:port`.
        member: String,
    },
    /// Join the cluster of any listed node, unless the directory already belongs to one. If none of
    /// them has a cluster yet, wait until `CLUSTER INIT` is run on one of them.
    Listed {
        /// The peer addresses of all nodes, as `host:port`.
        nodes: Vec<String>,
    },
}

impl StartupMode {
    /// Returns the peer addresses that the operator supplied for joining.
    pub fn seed_addresses(&self) -> &[String] {
        match self {
            StartupMode::Resume | StartupMode::Found { .. } => &[],
            StartupMode::Join { member } => std::slice::from_ref(member),
            StartupMode::Listed { nodes } => nodes,
        }
    }
}
