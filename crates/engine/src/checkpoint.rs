//! Checkpoints: on-disk copies of the index, which avoid replaying the whole log at startup.
//!
//! Writes continue while a checkpoint is taken, so it is fuzzy: its tables are copied at different
//! times. For each segment, the checkpoint therefore stores `covered`, the offset up to which the
//! index reflected that segment *before* the first table was copied. Recovery loads the tables and
//! replays all records after that offset.
//!
//! For example, a key that is overwritten during the checkpoint may appear in it with either its
//! old or its new location. Replay finds the new record in both cases. Replaying a record that the
//! checkpoint already contains is harmless, because the higher sequence number wins.
//!
//! # File format
//!
//! ```text
//!  +-------+---------+---------+----------+  header, 32 bytes: magic, version u32, tables u32,
//!  | magic | version | tables  | store id |  store id u64, next sequence u64
//!  +-------+---------+---------+----------+
//!  | table 0:  count u32 | entries, u64 each | crc u32 |   … one block for each table
//!  +------------------------------------------------------------------------------------+
//!  | keyspaces, each: number u16 | zeros | tables u32 | removed u64 | crc u32, and its tables
//!  +------------------------------------------------------------------------------------+
//!  | segments: id u64 | slot u16, flags u8, zeros | covered u64 | synced u64 | stale u64          |
//!  |           | tombstones u64 | newest tombstone u64 | expiring u64   64 bytes each   |
//!  +------------------------------------------------------------------------------------+
//!  | trailer: where the segments start u64 | their count u32 | crc u32 of header,       |
//!  |          segments and trailer so far                                               |
//!  +------------------------------------------------------------------------------------+
//! ```
//!
//! The store id is XORed with the hash seed, so that tags are never used with another seed.
//!
//! The first tables belong to the default keyspace. If that keyspace has been cleared, it also
//! appears in the keyspace list, without tables. An ordered keyspace stores the [`leaves`] of its
//! tree instead of tables. The list ends with two optional blocks that use reserved keyspace
//! numbers. In block 65 536, `removed` is the number of key ranges removed before the checkpoint.
//! In block 65 537, it is the length in bytes of the [`displaced`] entries that follow.
//!
//! A segment has flag 1 if recovery must read all of it, flag 2 if it may contain `Deadline`
//! records, and flag 4 if such records may refer to values in it.
//!
//! # Invariants
//! - Every record that an entry refers to is synced before the checkpoint is renamed into place, so
//!   a power failure never leaves an entry without its record.
//! - No segment is removed while a checkpoint is being written, so the slot in an entry is
//!   unambiguous.
//! - If a replicated log contains an entry that has not been applied to the index, no later log
//!   segment is covered. Otherwise, replaying that entry could resurrect a key that a later record
//!   removed. Later survivor segments (compaction output) are covered but also read: their records
//!   shadow older ones, but add no keys that the checkpoint lacks.
//! - The tables of a keyspace are used only if it has not been cleared or created since the
//!   checkpoint. If it has, all of its valid records are replayed. Likewise, key ranges removed
//!   since the checkpoint are removed from the loaded index before replay.
//! - A table and its displaced entries are copied atomically. Displaced entries whose records are
//!   not covered are omitted, because replay finds those records.
//! - An invalid checkpoint is ignored entirely, which slows startup but never loses data.

mod covered;
mod displaced;
mod leaves;
mod load;
mod reader;
mod write;
mod writer;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub use self::load::Checkpoint;
use crate::ids::{KeyspaceNumber, SegmentId, SegmentSlot};
use crate::index::{HashIndexEntry, TableNumber};
use crate::log::end::LogEnd;
use crate::log::segment::{HEADER_LENGTH as HEADER, SegmentUsage};
use crate::options::Options;
use crate::record::checksum;
use crate::replicated::tables::Replicas;
use crate::store::contents::StoreContents;
use crate::store::maintenance::maintenance_lock::MaintenanceLock;
use crate::store::maintenance::signals::Signals;
use crate::store::write::syncer::Syncer;

const HEADER_LENGTH: usize = 32;
const SEGMENT_LENGTH: usize = 64;
/// Length in bytes of the header that precedes a keyspace's tables.
const KEYSPACE_LENGTH: usize = 20;
const TRAILER_LENGTH: usize = 16;
/// A reserved value that a checkpoint stores in place of a keyspace number. It identifies the block
/// that holds the number of removed key ranges.
const REMOVALS: u32 = 1 << 16;
/// Reserved keyspace number that marks the checkpoint block of displaced index entries, which are
/// entries that a write replaced without reading their records.
const DISPLACED: u32 = REMOVALS + 1;
const HAS_DEADLINES: u64 = 2;
const IS_REFERENCED: u64 = 4;
/// A checkpoint is due when the log has grown by this multiple of the index size.
const INDEX_RATIO: u64 = 2;

/// Decides when a checkpoint is due, and writes it.
pub struct Checkpointer {
    options: Options,
    contents: Arc<StoreContents>,
    replicas: Arc<Replicas>,
    log_end: Arc<LogEnd>,
    syncer: Arc<Syncer>,
    maintenance: Arc<MaintenanceLock>,
    signals: Arc<Signals>,
    /// Total checkpoint bytes written since the store was opened.
    pub bytes_written: AtomicU64,
    /// Number of log bytes replayed at startup. The next checkpoint resets it to 0.
    pub replayed: AtomicU64,
    /// Total bytes that writes and compaction had added to the log when the last checkpoint began.
    begun_at: AtomicU64,
}

impl Checkpointer {
    pub fn new(
        options: Options,
        contents: Arc<StoreContents>,
        replicas: Arc<Replicas>,
        log_end: Arc<LogEnd>,
        syncer: Arc<Syncer>,
        maintenance: Arc<MaintenanceLock>,
        signals: Arc<Signals>,
    ) -> Checkpointer {
        Checkpointer {
            options,
            contents,
            replicas,
            log_end,
            syncer,
            maintenance,
            signals,
            bytes_written: AtomicU64::new(0),
            replayed: AtomicU64::new(0),
            begun_at: AtomicU64::new(0),
        }
    }

    /// Returns whether the log has grown enough since the last checkpoint to require a new one.
    pub fn is_due(&self) -> bool {
        let index = self.contents.keyspaces.len() * size_of::<HashIndexEntry>() as u64;
        let interval = self.options.checkpoint_interval.max(INDEX_RATIO * index);
        self.uncovered_bytes() >= interval
    }

    /// Estimates the size of the next checkpoint in bytes, with a safety margin.
    pub fn estimated_size(&self) -> u64 {
        self.contents.keyspaces.len() * size_of::<HashIndexEntry>() as u64 / 2 * 3
    }

    /// Returns whether a checkpoint should be written on close, which is the case if the next
    /// startup would replay at least a quarter of `checkpoint_interval`.
    pub fn is_due_on_close(&self) -> bool {
        self.uncovered_bytes() * 4 >= self.options.checkpoint_interval
    }

    /// Returns the number of log bytes that no checkpoint covers, including those that were
    /// replayed at startup.
    fn uncovered_bytes(&self) -> u64 {
        let since = self
            .log_end
            .total_bytes_written()
            .saturating_sub(self.begun_at.load(Ordering::Relaxed));
        since + self.replayed.load(Ordering::Relaxed)
    }
}

/// How much of a segment is read when the store is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplayExtent {
    /// Only the part of the segment that is not covered by the checkpoint is read.
    Rest = 0,
    /// The whole segment is read. This is necessary if it contains entries or state records that a
    /// replicated log needs, or if its records shadow older records.
    Whole = 1,
}

/// The metadata that a checkpoint stores for each segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckpointedSegment {
    pub id: SegmentId,
    /// The slot number by which the checkpoint's index entries refer to this segment.
    pub slot: SegmentSlot,
    /// All records below this offset are reflected in the checkpoint's index entries.
    pub covered: u64,
    pub replay: ReplayExtent,
    /// The length of the file that is known to be synced.
    pub synced: u64,
    pub usage: SegmentUsage,
}

impl CheckpointedSegment {
    /// Returns the offset at which recovery starts reading the segment.
    pub fn replay_start(&self) -> u64 {
        match self.replay {
            ReplayExtent::Rest => self.covered,
            ReplayExtent::Whole => HEADER,
        }
    }
}

#[inline]
fn table_checksum(keyspace: KeyspaceNumber, table: TableNumber, block: &[u8]) -> u32 {
    checksum::append(u32::from(keyspace.0) << 16 | table.get() as u32, block)
}
