//! Persists how much of its first snapshot a new replica has received, so that the transfer can
//! resume after a restart. The record that stores this progress is called a bookmark.
//!
//! ```text
//!  snapshot u64 │ replica u64 │ chunks u64 │ before u64; all ones: none │ splits      little-endian
//! ```
//!
//! # Invariants
//! - A bookmark is written after the chunks that it counts, and to the same log.
//! - Only a replica without entries has a bookmark, because applying an entry could overwrite a
//!   record from a chunk.
//! - A bookmark is removed before any record of the chunks that it counts.

use aryavarth::{KvStore, Result, Sequence, WriteBatch};
use bytes::Buf as _;

use crate::entry_log::ShardId;
use crate::split::snapshot_progress_key;

#[derive(Debug, Default)]
pub(super) struct SnapshotResumePoint {
    pub snapshot: u64,
    /// Identifies the replica instance. The value changes if the replica is removed and recreated.
    pub replica: u64,
    pub chunks: u64,
    /// The store's latest sequence number before the first chunk was written, or `None` if no older
    /// records can exist.
    pub before: Option<Sequence>,
    /// The shard's split record from the snapshot. It is only installed at the end of the transfer,
    /// because until then the replica's log is authoritative.
    pub splits: Vec<u8>,
}

impl SnapshotResumePoint {
    /// Reads the saved progress of an interrupted snapshot transfer for `shard`. Returns `None` if
    /// the record is missing or unreadable.
    pub fn read(store: &KvStore, shard: ShardId) -> Option<SnapshotResumePoint> {
        let bytes = store.get(snapshot_progress_key(shard)).ok()??;
        let mut rest = &bytes[..];
        let mut next = || rest.try_get_u64_le().ok();
        let snapshot = next()?;
        let replica = next()?;
        let chunks = next()?;
        let before = next()?;
        let before = (before != u64::MAX).then_some(Sequence(before));
        Some(SnapshotResumePoint { snapshot, replica, chunks, before, splits: rest.to_vec() })
    }

    /// Returns a write batch that saves this snapshot transfer progress for `shard`.
    pub fn to_write_batch(&self, shard: ShardId) -> WriteBatch {
        let before = self.before.map_or(u64::MAX, |before| before.0);
        let numbers = [self.snapshot, self.replica, self.chunks, before].map(u64::to_le_bytes);
        let mut batch = WriteBatch::new();
        batch.set(snapshot_progress_key(shard), [numbers.as_flattened(), &self.splits].concat());
        batch
    }

    pub fn remove(store: &KvStore, shards: impl IntoIterator<Item = ShardId>) -> Result<()> {
        let mut batch = WriteBatch::new();
        for key in shards.into_iter().map(snapshot_progress_key) {
            if store.contains(&key).unwrap_or(true) {
                batch.remove(key);
            }
        }
        store.write_unsynced(&batch).map(drop)
    }
}
