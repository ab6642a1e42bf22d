//! Connects the Redis crates to the cluster crates, neither of which depends on the other.
//!
//! The write path proposes batches to a `Log`, which [`raft_log`] implements with a Raft group. The
//! keyspace asks a `Cluster` which shards this node leads, which [`keyspace`] answers from the
//! node's state. A standalone server uses neither.
//!
//! All clients share the state behind these adapters, so a panic in this directory is never
//! [contained](aryavarth_base::containment).

pub(crate) mod keyspace;
pub(crate) mod raft_log;

use aryavarth_keyspace::error::CommandError;
use aryavarth_node::NodeError;

/// Converts a cluster error, choosing an error code that tells clients whether to retry.
pub(crate) fn command_error(error: NodeError) -> CommandError {
    use aryavarth_replication::Error;
    match error {
        NodeError::NoLeader
        | NodeError::Replication(Error::NotLeader { .. } | Error::Unreachable { .. }) => {
            CommandError::new(format!("CLUSTERDOWN {error}"))
        }
        NodeError::Later(_) => CommandError::new(format!("TRYAGAIN {error}")),
        error => CommandError::from_reason(error),
    }
}
