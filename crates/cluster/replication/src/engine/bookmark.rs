//! How far a new replica has received its first snapshot, so that it can continue after a restart.
//!
//! ```text
//!  snapshot u64 │ replica u64 │ chunks u64 │ before u64; all ones: none │ splits      little-endian
//! ```
//!
//! # Invariants
//! - A bookmark is written after the chunks that it counts, to the same log.
//! - Only a replica without entries has one: applying an entry could overwrite a chunk's record.
//! - It is removed before any record of these chunks is.

use aryavarth::{KvStore, Result, Sequence, WriteBatch};
use bytes::Buf as _;

use crate::entry_log::ShardId;
use crate::split::bookmark_key;

#[derive(Debug, Default)]
pub(super) struct Bookmark {
    pub snapshot: u64,
    /// Differs for a replica that was removed and created again.
    pub replica: u64,
    pub chunks: u64,
    /// The newest version before the first chunk, if older records may exist.
    pub before: Option<Sequence>,
    /// The splits of the shard, from the snapshot. Written at the end: until then the log of the
    /// replica counts.
    pub splits: Vec<u8>,
}

impl Bookmark {
    /// `None` also if it cannot be read.
    pub fn read(store: &KvStore, shard: ShardId) -> Option<Bookmark> {
        let bytes = store.get(bookmark_key(shard)).ok()??;
        let mut rest = &bytes[..];
        let mut next = || rest.try_get_u64_le().ok();
        let snapshot = next()?;
        let replica = next()?;
        let chunks = next()?;
        let before = next()?;
        let before = (before != u64::MAX).then_some(Sequence(before));
        Some(Bookmark { snapshot, replica, chunks, before, splits: rest.to_vec() })
    }

    /// The write that stores it.
    pub fn batch(&self, shard: ShardId) -> WriteBatch {
        let before = self.before.map_or(u64::MAX, |before| before.0);
        let numbers = [self.snapshot, self.replica, self.chunks, before].map(u64::to_le_bytes);
        let mut batch = WriteBatch::new();
        batch.set(bookmark_key(shard), [numbers.as_flattened(), &self.splits].concat());
        batch
    }

    pub fn remove(store: &KvStore, shards: impl IntoIterator<Item = ShardId>) -> Result<()> {
        let mut batch = WriteBatch::new();
        for key in shards.into_iter().map(bookmark_key) {
            if store.contains(&key).unwrap_or(true) {
                batch.remove(key);
            }
        }
        store.write_unsynced(&batch).map(drop)
    }
}
