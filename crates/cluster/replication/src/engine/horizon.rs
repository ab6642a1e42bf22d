//! Tracks a replica's *horizon*, which is the newest entry whose effects may have arrived in a
//! snapshot.
//!
//! ```text
//!  … ── last entry here ── … ── base of the snapshot ── … ── horizon
//!
//!  the record:   term u64 │ index u64        little-endian
//! ```
//!
//! A snapshot is not a point-in-time copy: the leader keeps accepting writes while reading it, and
//! the follower writes it over its old records. Until the follower's log reaches the horizon, its
//! records are therefore a mix from different points in time. Raft never elects such a replica, but
//! recovery from a lost quorum may have no other replica to use.
//!
//! # Invariants
//! - Every chunk includes the horizon as a record, so that data and horizon are written atomically.
//! - The horizon is always a committed entry and never moves backwards.

use aryavarth::{Result, WriteBatch};
use bytes::Buf as _;

use super::EngineStore;
use crate::entry_log::{EntryId, ShardId};
use crate::split::snapshot_horizon_key;

pub(super) fn decode(mut record: &[u8]) -> Option<EntryId> {
    Some(EntryId::new(record.try_get_u64_le().ok()?, record.try_get_u64_le().ok()?))
}

impl EngineStore {
    /// Returns the entry that a replica's log must reach before its records are consistent, or
    /// `None` if it has already reached it.
    ///
    /// # Errors
    /// Fails if this node has no replica of `shard`.
    pub fn min_consistent_entry(&self, shard: ShardId) -> Result<Option<EntryId>> {
        let Some(horizon) = self.horizon(shard) else { return Ok(None) };
        let is_in_log = self.replica(shard)?.entry_id_at(horizon.index)? == Some(horizon);
        Ok((!is_in_log && !self.has_applied(shard, horizon)).then_some(horizon))
    }

    /// Returns whether a replica's records are exactly the state as of its last applied entry.
    pub fn is_point_in_time_consistent(&self, shard: ShardId) -> bool {
        self.horizon(shard).is_none_or(|horizon| self.has_applied(shard, horizon))
    }

    /// Returns the newest log entry whose writes may have reached this replica through a snapshot.
    /// Returns `None` if the record that stores this entry's ID is missing or unreadable.
    fn horizon(&self, shard: ShardId) -> Option<EntryId> {
        decode(&self.store.get(snapshot_horizon_key(shard)).ok()??)
    }

    fn has_applied(&self, shard: ShardId, entry: EntryId) -> bool {
        let applied = self.replica(shard).ok().and_then(|log| log.state().ok()?.applied);
        applied.is_some_and(|applied| applied.index >= entry.index)
    }

    /// Adds a record to a snapshot chunk that identifies the newest log entry whose writes the
    /// chunk may contain (the *horizon*). This is normally `entry`. If this replica has itself
    /// received a snapshot with a later horizon, that horizon is used instead.
    pub(super) fn add_snapshot_horizon_record(
        &self,
        shard: ShardId,
        entry: Option<EntryId>,
        to: &mut WriteBatch,
    ) {
        if let Some(EntryId { term, index }) = entry.max(self.horizon(shard)) {
            to.set(
                snapshot_horizon_key(shard),
                [term.0, index.0].map(u64::to_le_bytes).as_flattened(),
            );
        }
    }

    /// Removes the shard's snapshot horizon record once the log has been applied up to the horizon.
    /// This record stores how far a snapshot's data was ahead of the log. It is obsolete by then,
    /// so a failure to remove it is harmless.
    pub(super) fn remove_obsolete_snapshot_horizon(&self, shard: ShardId) {
        let is_passed = || self.horizon(shard).is_some_and(|it| self.has_applied(shard, it));
        // Check again while holding the lock, because an incoming snapshot chunk could concurrently
        // update the record to a later log position.
        if is_passed()
            && let Some(_incoming) = self.incoming.try_lock()
            && is_passed()
        {
            let _ =
                self.store.write_unsynced(WriteBatch::new().remove(snapshot_horizon_key(shard)));
        }
    }
}
