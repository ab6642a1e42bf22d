//! What the groups need from a node's store, apart from the logs: reading and replacing a shard's
//! records.
//!
//! A snapshot is the stream of a shard's live records. Writes go on while it is read, so it may
//! contain effects newer than its *base*, the entry that it stands for. That is harmless: effects
//! are absolute, and the entries after the base are applied over the snapshot in order.

use std::collections::BTreeSet;
use std::sync::Arc;

use aryavarth::{Claim, Error, Fullness, Result, Room, WriteBatch};

use crate::entry_log::{EntryId, EntryLog, ShardId};

/// A shard's live records, in batches that write them.
pub type Chunks = Box<dyn Iterator<Item = Result<WriteBatch>> + Send>;

/// Reads and replaces the records of a shard. Calls may block on the disk.
pub trait ShardData: Send + Sync + 'static {
    /// All live records of `shard`, in chunks of some hundred KiB. A record that changes during the
    /// export is returned in some state that it had since the call, or not at all.
    ///
    /// # Errors
    /// If the store cannot be read.
    fn export(&self, shard: ShardId) -> Result<Chunks>;

    /// The shards that were split off `shard`, by this node's records.
    ///
    /// # Errors
    /// If the store cannot be read.
    fn split_off(&self, _shard: ShardId) -> Result<BTreeSet<ShardId>> {
        Ok(BTreeSet::new())
    }

    /// Begins to replace the records of `shard`. No entry is applied to the shard until
    /// [`ShardInstall::finish`] returns or the installation is dropped.
    ///
    /// # Errors
    /// If the store takes no writes.
    fn begin_install(&self, shard: ShardId) -> Result<Box<dyn ShardInstall>>;
}

/// A running installation of a snapshot.
///
/// Chunks may be visible at once. If the installation is dropped or the node crashes, written
/// chunks may stay, but nothing else may have been removed: applying the shard's log again must
/// lead to the same records.
pub trait ShardInstall: Send {
    /// Names the snapshot, before its first chunk. Returns how many of its chunks an earlier
    /// installation has left here; the next chunk follows them.
    ///
    /// # Errors
    /// If the store takes no writes.
    fn resume(&mut self, snapshot: u64) -> Result<u64>;

    /// # Errors
    /// If the store takes no writes.
    fn chunk(&mut self, records: &WriteBatch) -> Result<()>;

    /// Removes all records of the shard that were in no chunk, and resets its log to `base` with
    /// `config` (see [`EntryLog::reset`]). Durable when it returns.
    ///
    /// # Errors
    /// If the store takes no writes.
    fn finish(self: Box<Self>, base: EntryId, config: &[u8]) -> Result<()>;
}

pub trait NodeStore: ShardData {
    /// The log of a shard. Created if the shard has none.
    ///
    /// # Errors
    /// If the store is closed.
    fn log(&self, shard: ShardId) -> Result<Arc<dyn EntryLog>>;

    fn shards(&self) -> Vec<ShardId>;

    /// Whether a snapshot of `shard`, taken after `split_off` were split off it, may be installed
    /// here. Not if this node has a replica that has yet to apply one of these splits: its entries
    /// from before the split would overwrite newer records. Also not while the keys of such a
    /// replica are being removed.
    fn can_install_snapshot(&self, _shard: ShardId, _split_off: &BTreeSet<ShardId>) -> bool {
        true
    }

    /// Whether writes have outrun compaction.
    fn slows_writers(&self) -> bool {
        false
    }

    fn fullness(&self) -> Fullness {
        Fullness::Ample
    }

    /// Returns the disk space that writes can use.
    fn room(&self) -> Room {
        Room::unlimited()
    }

    /// Asks compaction to make room for a write of `bytes`, without waiting for it.
    fn request_room(&self, _claim: Claim, _bytes: u64) {}

    /// Blocks while compaction makes room for a write of `bytes`, and returns whether it fits.
    fn await_room(&self, _claim: Claim, _bytes: u64) -> bool {
        true
    }

    /// The failure after which the store accepts no writes, if any.
    fn failure(&self) -> Option<Error> {
        None
    }

    /// Makes all earlier writes durable.
    ///
    /// # Errors
    /// If it fails; the store is fenced then.
    fn sync(&self) -> Result<()>;
}
