//! The trait through which a shard's Raft group accesses the engine's replicated log.
//!
//! ```text
//!            purged          applied    committed      last
//!  … gone ─────┤├── readable ───┤├─────────┤├── may be truncated ──────┤
//!  ids are (term, index); indexes have no gaps; the first is 0
//! ```
//!
//! Appended entries are readable immediately, and are durable once [`EntryLog::sync`] has returned.
//! A single sync covers all shards on the node.

use std::ops::Range;

pub use aryavarth::{
    EntryId, EntryIndex, LoggedEntry, LoggedPayload, NewEntry, Payload, PriorReplicaState,
    ReplicatedState, ShardId, Term,
};
use aryavarth::{Result, WriteBatch};

/// A cheap, thread-safe handle to the Raft log of one shard.
pub trait EntryLog: Send + Sync + 'static {
    fn state(&self) -> ReplicatedState;

    /// Appends entries, which become durable on the next [`sync`](EntryLog::sync).
    ///
    /// # Errors
    /// Fails if the entries do not directly follow the last one, or if the store is fenced or full.
    fn append(&self, entries: &[NewEntry<'_>]) -> Result<()>;

    /// Saves an encoded vote of at most 64 bytes together with the commit position. Both become
    /// durable on the next [`sync`](EntryLog::sync).
    ///
    /// # Errors
    /// Fails if the store is fenced or full.
    fn save_vote(&self, vote: &[u8]) -> Result<()>;

    /// Records that all entries up to `id` are committed. This does not trigger a sync.
    ///
    /// # Errors
    /// Fails if the store is fenced or full.
    fn save_committed(&self, id: EntryId) -> Result<()>;

    /// Removes all entries after `last`. The truncation becomes durable on the next
    /// [`sync`](EntryLog::sync).
    ///
    /// # Errors
    /// Fails if the store is fenced or full.
    fn truncate_after(&self, last: Option<EntryId>) -> Result<()>;

    /// Removes all entries up to and including the given one, which must be committed.
    ///
    /// # Errors
    /// Fails if the store is fenced or full.
    fn purge(&self, up_to: EntryId) -> Result<()>;

    /// Returns the id of the entry at `index`, if it exists and has not been purged.
    fn id_at(&self, index: EntryIndex) -> Option<EntryId>;

    /// Reads the entries in `indexes` in order, stopping after about `max_bytes` but returning at
    /// least one.
    ///
    /// # Errors
    /// Fails if an entry is corrupt.
    fn read(&self, indexes: Range<u64>, max_bytes: u64) -> Result<Vec<LoggedEntry>>;

    /// Applies all entries up to the given one to the store's index. The caller must ensure that
    /// they are committed.
    ///
    /// # Errors
    /// Fails if an entry is corrupt.
    fn apply(&self, up_to: EntryIndex) -> Result<()>;

    /// Checks whether the writes in `effects` can be applied.
    ///
    /// # Errors
    /// Fails if corruption hides the current value of one of the keys.
    fn check(&self, effects: &WriteBatch) -> Result<()>;

    /// Checks that the store's indexes have room for the keys that `effects` would add. The keys
    /// are only looked up when space is low.
    ///
    /// # Errors
    /// Returns an error that identifies the full index.
    fn check_room(&self, effects: &WriteBatch) -> Result<()>;

    /// Returns whether corrupt regions of the store may contain the current values of unknown keys.
    /// Until those keys are identified, applying a log entry may fail on this node even though it
    /// succeeds on the others.
    fn hides_keys(&self) -> bool;

    /// Returns whether the store is larger than its memory budget, in which case applying an entry
    /// may block on the disk.
    fn exceeds_memory(&self) -> bool;

    /// Clears the log after a snapshot has been written, making `base` the last applied and last
    /// purged entry.
    ///
    /// # Errors
    /// Fails if the store is fenced or full.
    fn reset(&self, base: EntryId, config: &[u8]) -> Result<()>;

    /// Deletes the log of a removed replica. Its vote and last entry id are retained for any future
    /// replica of the shard (see [`PriorReplicaState`]).
    ///
    /// # Errors
    /// Fails if the store is fenced or full.
    fn forget(&self) -> Result<()>;

    /// Makes all previous writes of all shards durable.
    ///
    /// # Errors
    /// Fails if the disk cannot be synced, which also fences the store.
    fn sync(&self) -> Result<()>;
}
