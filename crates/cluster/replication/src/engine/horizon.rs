//! The horizon of a replica: the newest entry whose effects a snapshot may have brought.
//!
//! ```text
//!  … ── last entry here ── … ── base of the snapshot ── … ── horizon
//!
//!  the record:   term u64 │ index u64        little-endian
//! ```
//!
//! A snapshot is written over the old records, and writes go on while it is read. So until the log
//! reaches the horizon, the records are of different moments. Raft never elects such a replica, but
//! the recovery of a lost majority may have no other.
//!
//! # Invariants
//! - Each chunk contains the horizon as a record, so both are written atomically.
//! - A horizon is a committed entry, and never goes back.

use aryavarth::{Result, WriteBatch};
use bytes::Buf as _;

use super::EngineStore;
use crate::entry_log::{EntryId, ShardId};
use crate::split::horizon_key;

pub(super) fn decode(mut record: &[u8]) -> Option<EntryId> {
    Some(EntryId::new(record.try_get_u64_le().ok()?, record.try_get_u64_le().ok()?))
}

impl EngineStore {
    /// The entry that the log of a replica must reach before its records are consistent, if any.
    ///
    /// # Errors
    /// If there is no such replica.
    pub fn inconsistent_until(&self, shard: ShardId) -> Result<Option<EntryId>> {
        let Some(horizon) = self.horizon(shard) else { return Ok(None) };
        let is_in_log = self.replica(shard)?.id_at(horizon.index)? == Some(horizon);
        Ok((!is_in_log && !self.has_applied(shard, horizon)).then_some(horizon))
    }

    /// Whether the records of a replica are exactly those after its last applied entry.
    pub fn is_of_one_moment(&self, shard: ShardId) -> bool {
        self.horizon(shard).is_none_or(|horizon| self.has_applied(shard, horizon))
    }

    /// `None` also if it cannot be read.
    fn horizon(&self, shard: ShardId) -> Option<EntryId> {
        decode(&self.store.get(horizon_key(shard)).ok()??)
    }

    fn has_applied(&self, shard: ShardId, entry: EntryId) -> bool {
        let applied = self.replica(shard).ok().and_then(|log| log.state().ok()?.applied);
        applied.is_some_and(|applied| applied.index >= entry.index)
    }

    /// Adds the later one of `entry` and this replica's horizon to a chunk.
    pub(super) fn add_horizon(&self, shard: ShardId, entry: Option<EntryId>, to: &mut WriteBatch) {
        if let Some(EntryId { term, index }) = entry.max(self.horizon(shard)) {
            to.set(horizon_key(shard), [term.0, index.0].map(u64::to_le_bytes).as_flattened());
        }
    }

    /// Removes a horizon that is applied. It has no effect any more, so a failure is harmless.
    pub(super) fn remove_passed_horizon(&self, shard: ShardId) {
        let is_passed = || self.horizon(shard).is_some_and(|it| self.has_applied(shard, it));
        // Locked, so that no chunk brings a later one meanwhile.
        if is_passed()
            && let Some(_incoming) = self.incoming.try_lock()
            && is_passed()
        {
            let _ = self.store.write_unsynced(WriteBatch::new().remove(horizon_key(shard)));
        }
    }
}
