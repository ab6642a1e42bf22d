//! The limits that the machine puts on the data, whatever `maxmemory` allows. The server derives
//! them from its memory budget several times a second.
//!
//! The limit of the index is a number of entries rather than bytes. That number falls as soon as a
//! key is removed, and is the same on each replica and after a restart, whereas the heap shrinks
//! late or never.

/// Average memory used by one index entry, in bytes.
pub const BYTES_PER_INDEX_ENTRY: u64 = 11;
/// Number of index entries that one record of a large collection counts as, because the index also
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

/// The maximum bytes of live records, and the resource that limits them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogSizeLimit {
    /// The volume limits the log. A cache evicts keys above this size, while any other server
    /// accepts writes until the disk is full.
    Volume(u64),
    /// The files of the store take memory, so this size acts like `maxmemory`: above it, a cache
    /// evicts keys and any other server refuses commands that store something.
    Memory(u64),
}

impl MachineLimits {
    /// Returns whether the log is limited by memory, because the store's files are kept in memory.
    pub fn is_in_memory(self) -> bool {
        matches!(self.log, Some(LogSizeLimit::Memory(_)))
    }

    /// Returns the maximum bytes of live records, if that limit applies to this kind of server.
    pub fn max_live_bytes(self, evicts: bool) -> Option<u64> {
        match self.log? {
            LogSizeLimit::Volume(bytes) => evicts.then_some(bytes),
            LogSizeLimit::Memory(bytes) => Some(bytes),
        }
    }
}
