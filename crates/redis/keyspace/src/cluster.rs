//! The interface through which the keyspace layer queries cluster state.
//!
//! The keyspace layer needs to know which shards this node leads. Background work such as eviction
//! may write only to those shards, and commands such as `SCAN` cover only those shards. The server
//! provides this information by implementing [`Cluster`], which keeps Raft and gRPC out of the
//! dependencies of this crate and of the commands.
//!
//! Writes do not use this trait. They reach Raft through the write path's
//! [`Log`](aryavarth_write_path::Log).

use std::time::Duration;

use aryavarth::Term;
use aryavarth_topology::{NodeId, ShardId, ShardMap};

/// A guard that keeps this node from applying log entries to a shard, so that a reader sees a
/// consistent state of several records.
pub type RecordsLock = tokio::sync::OwnedRwLockReadGuard<()>;

/// This node's local view of its cluster. The methods may be called while a write queue is locked,
/// so they must not wait for other nodes.
pub trait Cluster: Send + Sync {
    /// Returns the id of this node, or `None` until it has joined a cluster.
    fn node_id(&self) -> Option<NodeId>;

    /// Returns the existing shards, or `None` until this node has joined a cluster.
    fn shard_map(&self) -> Option<ShardMap>;

    /// Returns whether this node stores a replica of `shard`.
    fn has_replica(&self, shard: ShardId) -> bool;

    /// Returns the current term of `shard` if this node is its leader and holds a valid lease.
    fn leased_term(&self, shard: ShardId) -> Option<Term>;

    /// Returns whether new writes to `shard` must wait for a leadership transfer or a split.
    fn is_closed(&self, shard: ShardId) -> bool;

    /// Returns whether this node is the last known leader of `shard` but may not serve it now, for
    /// example because its lease has expired.
    fn is_hindered(&self, shard: ShardId) -> bool;

    /// Returns whether this node leads `shard` and fewer than a majority of the shard's replicas
    /// have enough free disk space.
    fn is_short_of_space(&self, shard: ShardId) -> bool;

    /// Tries to lock the records of `shard`, which keeps this node from applying the shard's log
    /// entries. Returns `None` if the node has no replica of the shard, or if the records are
    /// currently being modified.
    fn try_lock_records(&self, shard: ShardId) -> Option<RecordsLock>;

    /// Returns how long a thread waits for a commit after its shard has lost the lease.
    fn commit_timeout(&self) -> Duration;

    /// Reports a failed read, so that a corrupt record is repaired from another replica.
    fn note_failed_read(&self, error: &aryavarth::Error);
}
