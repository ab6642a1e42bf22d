//! A copy of a node's store with everything that was acknowledged. The node must have a replica of
//! every shard.
//!
//! ```text
//!  each replica: leads, or has caught up with its leader ─▶ copy ─▶ still the same replicas, and no snapshot received?
//! ```
//!
//! A replica that receives a snapshot lacks keys until it is complete, and one that lags lacks the
//! last writes. This would go unnoticed until the backup is needed.

use std::collections::BTreeMap;

use aryavarth_topology::{META_GROUP, ShardId};
use futures_util::future::join_all;

use crate::clustered::Clustered;

/// Why a copy would be incomplete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotWhole {
    #[error("this node has no shard yet")]
    Empty,
    /// The replica receives a snapshot, or its leader does not answer.
    #[error("the replica of shard {0} on this node may lack what was written last")]
    Lags(ShardId),
    /// The store has outdated keys of a dropped replica.
    #[error("the keys of shard {0}, which this node has no more, are still being removed")]
    Leaves(ShardId),
    /// Copies of several nodes are of different moments: restored together, they would bring back
    /// removed keys.
    #[error(
        "this node has {here} of {all} shards: `aryavarth --addr HOST:PORT backup DIR` makes a backup of all of them"
    )]
    Part {
        /// Shards with a replica here.
        here: usize,
        /// Shards of the cluster.
        all: usize,
    },
    #[error("this node was given other shards meanwhile")]
    Moved,
}

impl Clustered {
    /// Runs `copy`, which copies the store of this node. Blocks.
    ///
    /// # Errors
    /// [`NotWhole`]: nothing was copied, or the copy must be discarded.
    pub fn copy_whole<T>(&self, copy: impl FnOnce() -> T) -> Result<T, NotWhole> {
        let before = self.runtime.block_on(self.whole_replicas())?;
        // An import together with the copies of other nodes would bring these keys back.
        if let Some(shard) = self.store.left_behind().first() {
            return Err(NotWhole::Leaves(*shard));
        }
        let copied = copy();
        let now = self.snapshots();
        if !now.keys().eq(before.keys()) {
            return Err(NotWhole::Moved);
        }
        match before.iter().find(|(shard, snapshots)| now.get(*shard) != Some(*snapshots)) {
            Some((shard, _)) => Err(NotWhole::Lags(*shard)),
            None => Ok(copied),
        }
    }

    /// Waits until each replica has everything acknowledged by now. Returns how many snapshots each
    /// has received.
    async fn whole_replicas(&self) -> Result<BTreeMap<ShardId, Option<u64>>, NotWhole> {
        let before = self.snapshots();
        if before.is_empty() {
            return Err(NotWhole::Empty);
        }
        let all = self.shards.slots().map().map_or(0, |map| map.count());
        if before.len() < all {
            return Err(NotWhole::Part { here: before.len(), all });
        }
        let lags = before.keys().map(|shard| async move {
            let is_whole = self.shards.of(*shard).lease().is_some() || self.catch_up(*shard).await;
            (!is_whole).then_some(*shard)
        });
        match join_all(lags).await.into_iter().flatten().next() {
            Some(shard) => Err(NotWhole::Lags(shard)),
            None => Ok(before),
        }
    }

    fn snapshots(&self) -> BTreeMap<ShardId, Option<u64>> {
        let shards = self.shards.groups().filter(|(shard, _)| *shard != META_GROUP);
        shards.map(|(shard, group)| (shard, group.snapshots())).collect()
    }
}
