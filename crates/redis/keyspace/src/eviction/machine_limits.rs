//! Limits on the dataset that come from the machine's resources and apply regardless of
//! `maxmemory`. The server recomputes them from its memory budget several times a second.
//!
//! The index is limited by its number of entries rather than by its size in bytes. The entry count
//! drops as soon as a key is removed, and is the same on every replica and after a restart. Heap
//! usage, in contrast, drops late or not at all.

/// Average memory used by one index entry, in bytes.
pub const BYTES_PER_INDEX_ENTRY: u64 = 11;
/// Each record of a large collection counts as this many index entries, because the index also
/// stores a prefix of its key.
pub const INDEX_ENTRIES_PER_ELEMENT: u64 = 3;

/// The limits on the dataset that follow from the machine's available memory and disk space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MachineLimits {
    /// Maximum number of entries in the index. `None` before the first measurement.
    pub records: Option<u64>,
    /// The limit on live bytes in the log, or `None` while the store has ample space.
    pub log: Option<LogSizeLimit>,
}

/// A limit on the total size of live records, in bytes. The variant identifies the resource that
/// imposes the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogSizeLimit {
    /// The log is limited by disk space. With eviction enabled, keys are evicted above this size.
    /// Otherwise writes are accepted until the disk is full.
    Volume(u64),
    /// The store's files are kept in memory, so this size acts like `maxmemory`. When it is
    /// exceeded, keys are evicted. If eviction is disabled, commands that add data are rejected
    /// instead.
    Memory(u64),
}

impl MachineLimits {
    /// Returns whether the log is limited by memory, because the store's files are kept in memory.
    pub fn is_in_memory(self) -> bool {
        matches!(self.log, Some(LogSizeLimit::Memory(_)))
    }

    /// Returns the maximum total size of live records in bytes, or `None` if no limit applies. A
    /// disk space limit applies only if the server evicts keys.
    pub fn max_live_bytes(self, eviction_enabled: bool) -> Option<u64> {
        match self.log? {
            LogSizeLimit::Volume(bytes) => eviction_enabled.then_some(bytes),
            LogSizeLimit::Memory(bytes) => Some(bytes),
        }
    }
}
