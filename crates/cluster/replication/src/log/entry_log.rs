//! What a shard's group needs from its log: the engine's replicated log, as a trait.
//!
//! ```text
//!            purged          applied    committed      last
//!  … gone ─────┤├── readable ───┤├─────────┤├── may be truncated ──────┤
//!  ids are (term, index); indexes have no gaps; the first is 0
//! ```
//!
//! Appended entries are readable at once, and durable once [`EntryLog::sync`] has returned. One
//! sync covers all shards of a node.

use std::ops::Range;

pub use aryavarth::{
    EntryId, EntryIndex, LoggedEntry, LoggedPayload, NewEntry, Payload, Pledge, ReplicatedState,
    ShardId, Term,
};
use aryavarth::{Result, WriteBatch};

/// The log of one shard. A cheap handle; all methods are thread-safe.
pub trait EntryLog: Send + Sync + 'static {
    fn state(&self) -> ReplicatedState;

    /// Appends entries. Durable after [`sync`](EntryLog::sync).
    ///
    /// # Errors
    /// If they do not follow the last entry, or the store is fenced or full.
    fn append(&self, entries: &[NewEntry<'_>]) -> Result<()>;

    /// Saves a vote of at most 64 bytes, and with it the commit position. Durable after
    /// [`sync`](EntryLog::sync).
    ///
    /// # Errors
    /// If the store is fenced or full.
    fn save_vote(&self, vote: &[u8]) -> Result<()>;

    /// Records that all entries up to `id` are committed. Not synced by itself.
    ///
    /// # Errors
    /// If the store is fenced or full.
    fn save_committed(&self, id: EntryId) -> Result<()>;

    /// Removes all entries after `last`. Durable after [`sync`](EntryLog::sync).
    ///
    /// # Errors
    /// If the store is fenced or full.
    fn truncate_after(&self, last: Option<EntryId>) -> Result<()>;

    /// Removes all entries up to `up_to`, which must be committed.
    ///
    /// # Errors
    /// If the store is fenced or full.
    fn purge(&self, up_to: EntryId) -> Result<()>;

    /// The id of the entry at `index`, if it exists and is not purged.
    fn id_at(&self, index: EntryIndex) -> Option<EntryId>;

    /// Entries in this range, in order, up to about `max_bytes`, at least one.
    ///
    /// # Errors
    /// If an entry is corrupt.
    fn read(&self, indexes: Range<u64>, max_bytes: u64) -> Result<Vec<LoggedEntry>>;

    /// Applies all entries up to `up_to` to the index. The caller guarantees that they are
    /// committed.
    ///
    /// # Errors
    /// If an entry is corrupt.
    fn apply(&self, up_to: EntryIndex) -> Result<()>;

    /// Checks whether these effects can be applied.
    ///
    /// # Errors
    /// The corruption that hides the current value of a key.
    fn check(&self, effects: &WriteBatch) -> Result<()>;

    /// Checks that the indexes of the store have room for the new keys of these effects. Searches
    /// for the keys only if there is little room.
    ///
    /// # Errors
    /// The index that is full.
    fn check_room(&self, effects: &WriteBatch) -> Result<()>;

    /// Whether corrupt places in the store may contain the current values of keys. Then an entry
    /// may fail to apply on this node only, until the keys are identified.
    fn hides_keys(&self) -> bool;

    /// Whether the store is larger than its memory, so that applying an entry may wait for the disk.
    fn exceeds_memory(&self) -> bool;

    /// After a snapshot was written: empties the log, with `base` as the last applied and purged
    /// entry.
    ///
    /// # Errors
    /// If the store is fenced or full.
    fn reset(&self, base: EntryId, config: &[u8]) -> Result<()>;

    /// Deletes the log of a removed replica. Its vote and last entry are kept for the next replica,
    /// see [`Pledge`].
    ///
    /// # Errors
    /// If the store is fenced or full.
    fn forget(&self) -> Result<()>;

    /// Makes all earlier writes of all shards durable.
    ///
    /// # Errors
    /// If it fails; the store is fenced then.
    fn sync(&self) -> Result<()>;
}
