//! Copies a node's store so that the copy includes every acknowledged write. The node must have a
//! replica of every shard.
//!
//! ```text
//!  wait until every local replica is up to date ─▶ copy the store
//!      ─▶ verify that the set of replicas is unchanged and that none received a snapshot
//! ```
//!
//! A replica that is receiving a snapshot is missing keys until the transfer completes, and a
//! lagging replica is missing the latest writes. Without these checks, such gaps would go unnoticed
//! until the backup was needed.

use std::collections::BTreeMap;

use aryavarth_topology::{META_GROUP, ShardId};
use futures_util::future::join_all;

use crate::clustered::ClusterHandle;

/// The reason why a copy of this node's store would be incomplete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IncompleteCopyError {
    #[error("this node has no shard yet")]
    Empty,
    /// The replica is receiving a snapshot, or its leader is not responding.
    #[error("the replica of shard {0} on this node may lack what was written last")]
    Lags(ShardId),
    /// The store still contains stale keys from a dropped replica.
    #[error("the keys of shard {0}, which this node has no more, are still being removed")]
    Leaves(ShardId),
    /// This node holds only some of the shards. Combining copies from several nodes is unsafe,
    /// because they are taken at different times and could resurrect deleted keys.
    #[error(
        "this node has {here} of {all} shards: `aryavarth --addr HOST:PORT backup DIR` makes a backup of all of them"
    )]
    Part {
        /// The number of shards that have a replica on this node.
        here: usize,
        /// The total number of shards in the cluster.
        all: usize,
    },
    #[error("this node was given other shards meanwhile")]
    Moved,
}

impl ClusterHandle {
    /// Runs `copy`, which copies this node's store, and verifies that the copy is complete. This
    /// blocks the calling thread.
    ///
    /// # Errors
    /// Returns [`IncompleteCopyError`] if the copy would be incomplete. Anything that has been
    /// copied must then be discarded.
    pub fn copy_complete_store<T>(
        &self,
        copy: impl FnOnce() -> T,
    ) -> Result<T, IncompleteCopyError> {
        let before = self.runtime.block_on(self.whole_replicas())?;
        // Refuse to copy a store that still has keys of a dropped replica. Those keys would be
        // resurrected if this copy were imported together with the copies from other nodes.
        if let Some(shard) = self.store.shards_with_leftover_keys().first() {
            return Err(IncompleteCopyError::Leaves(*shard));
        }
        let copied = copy();
        let now = self.snapshots();
        if !now.keys().eq(before.keys()) {
            return Err(IncompleteCopyError::Moved);
        }
        match before.iter().find(|(shard, snapshots)| now.get(*shard) != Some(*snapshots)) {
            Some((shard, _)) => Err(IncompleteCopyError::Lags(*shard)),
            None => Ok(copied),
        }
    }

    /// Waits until every replica has all writes acknowledged so far. Returns the number of
    /// snapshots that each replica has received.
    async fn whole_replicas(&self) -> Result<BTreeMap<ShardId, Option<u64>>, IncompleteCopyError> {
        let before = self.snapshots();
        if before.is_empty() {
            return Err(IncompleteCopyError::Empty);
        }
        let all = self.shards.slots().shard_map().map_or(0, |map| map.count());
        if before.len() < all {
            return Err(IncompleteCopyError::Part { here: before.len(), all });
        }
        let lags = before.keys().map(|shard| async move {
            let is_whole = self.shards.get(*shard).lease().is_some() || self.catch_up(*shard).await;
            (!is_whole).then_some(*shard)
        });
        match join_all(lags).await.into_iter().flatten().next() {
            Some(shard) => Err(IncompleteCopyError::Lags(shard)),
            None => Ok(before),
        }
    }

    fn snapshots(&self) -> BTreeMap<ShardId, Option<u64>> {
        let shards = self.shards.groups().filter(|(shard, _)| *shard != META_GROUP);
        shards.map(|(shard, group)| (shard, group.snapshot_count())).collect()
    }
}
