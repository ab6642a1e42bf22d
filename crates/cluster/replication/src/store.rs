//! The storage interface that Raft groups need in addition to their logs, namely reading and
//! replacing a shard's records.
//!
//! A snapshot is a stream of a shard's live records. Writes continue while it is being read, so it
//! may contain changes newer than its *base*, the log entry that it represents. This is harmless,
//! because log entries store resulting values rather than deltas, and the entries after the base
//! are applied in order on top of the snapshot.

use std::collections::BTreeSet;
use std::sync::Arc;

use aryavarth::{AvailableSpace, DiskFullness, Error, Result, SpaceClaim, WriteBatch};

use crate::entry_log::{EntryId, EntryLog, ShardId};

/// An iterator over a shard's live records, grouped into write batches that recreate them.
pub type SnapshotChunks = Box<dyn Iterator<Item = Result<WriteBatch>> + Send>;

/// Reads and replaces the records of a shard. Calls may block on the disk.
pub trait ShardData: Send + Sync + 'static {
    /// Returns all live records of `shard`, in chunks of a few hundred KiB. A record that changes
    /// during the export is either omitted or returned in any state that it has had since the call.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    fn export(&self, shard: ShardId) -> Result<SnapshotChunks>;

    /// Returns the shards that have been split off from `shard`, according to this node's records.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    fn split_off(&self, _shard: ShardId) -> Result<BTreeSet<ShardId>> {
        Ok(BTreeSet::new())
    }

    /// Starts replacing the records of `shard` with a snapshot. No entry is applied to the shard
    /// until [`SnapshotInstaller::finish`] returns or the installation is dropped.
    ///
    /// # Errors
    /// Fails if the store is not accepting writes.
    fn begin_install(&self, shard: ShardId) -> Result<Box<dyn SnapshotInstaller>>;
}

/// A snapshot installation in progress.
///
/// Chunks may become visible immediately. If the installation is dropped or the node crashes, the
/// chunks written so far may remain in the store. However, the installer must not have removed any
/// other records by then, because replaying the shard's log must still produce the same records.
pub trait SnapshotInstaller: Send {
    /// Tells the installer which snapshot is arriving. Call this before writing the first chunk.
    /// Returns the number of chunks that an earlier attempt has already stored, so that the
    /// transfer can resume after them.
    ///
    /// # Errors
    /// Fails if the store is not accepting writes.
    fn resume(&mut self, snapshot: u64) -> Result<u64>;

    /// Writes the next chunk of the snapshot.
    ///
    /// # Errors
    /// Fails if the store is not accepting writes.
    fn chunk(&mut self, records: &WriteBatch) -> Result<()>;

    /// Removes all records of the shard that were not in any chunk, and resets its log to `base`
    /// with `config` (see [`EntryLog::reset`]). The result is durable when this returns.
    ///
    /// # Errors
    /// Fails if the store is not accepting writes.
    fn finish(self: Box<Self>, base: EntryId, config: &[u8]) -> Result<()>;
}

pub trait NodeStore: ShardData {
    /// Returns the log of `shard`, creating it if necessary.
    ///
    /// # Errors
    /// Fails if the store is closed.
    fn log(&self, shard: ShardId) -> Result<Arc<dyn EntryLog>>;

    fn shards(&self) -> Vec<ShardId>;

    /// Returns whether this node may install a snapshot of `shard` that was taken after the shards
    /// in `split_off` were split off.
    ///
    /// Installation is not allowed if the node has a replica of another shard within the snapshot's
    /// key range. The snapshot then predates the split that created that shard, and would overwrite
    /// its newer records. The same applies while the keys of such a replica are still being
    /// removed.
    fn can_install_snapshot(&self, _shard: ShardId, _split_off: &BTreeSet<ShardId>) -> bool {
        true
    }

    /// Returns whether writers should slow down because compaction has fallen behind.
    fn slows_writers(&self) -> bool {
        false
    }

    fn fullness(&self) -> DiskFullness {
        DiskFullness::Ample
    }

    /// Returns the disk space that writes can use.
    fn room(&self) -> AvailableSpace {
        AvailableSpace::unlimited()
    }

    /// Asks compaction to make room for a write of `bytes`, without waiting for it.
    /// Returns whether the write fits now or is expected to fit after compaction.
    fn request_room(&self, _claim: SpaceClaim, _bytes: u64) -> bool {
        true
    }

    /// Returns the failure that has stopped the store from accepting writes, if any.
    fn failure(&self) -> Option<Error> {
        None
    }

    /// Makes all previous writes durable.
    ///
    /// # Errors
    /// Fails if the disk cannot be synced, which also fences the store.
    fn sync(&self) -> Result<()>;
}
