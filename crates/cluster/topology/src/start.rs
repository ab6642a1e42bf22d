//! How a starting node gets its cluster.

use crate::{ReplicationFactor, Sharding};

/// How a starting node gets its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Start {
    /// It resumes the membership in its directory. Without one, it waits for `CLUSTER MEET`.
    #[default]
    Resume,
    /// It founds a cluster, unless its directory belongs to one.
    Found {
        /// The shards of the new cluster.
        shards: Sharding,
        /// The number of replicas of each shard.
        factor: ReplicationFactor,
    },
    /// It joins the cluster of another node, unless its directory belongs to one.
    Join {
        /// The peer address of that node, as `host:port`.
        member: String,
    },
    /// Unless its directory belongs to a cluster, it joins that of any listed node. If they have
    /// none, it waits until `CLUSTER INIT` founds one on any of them.
    Listed {
        /// The peer addresses of all nodes, as `host:port`.
        nodes: Vec<String>,
    },
}

impl Start {
    /// The peer addresses that the operator gave.
    pub fn contacts(&self) -> &[String] {
        match self {
            Start::Resume | Start::Found { .. } => &[],
            Start::Join { member } => std::slice::from_ref(member),
            Start::Listed { nodes } => nodes,
        }
    }
}
