//! The append-only log, which holds all of a store's data in a series of segment files.
//!
//! Writes are appended to the active segment, and a single sync serves many writers. When the
//! active segment is full, it is sealed and a new one takes over. Compaction writes to separate
//! *survivor* segments.
//!
//! ```text
//!   sealed            sealed            sealed            open (active)
//!  ┌───────────────┐ ┌───────────────┐ ┌───────────────┐ ┌──────────────────────────────┐
//!  │1 log          │ │3 survivors    │ │4 log          │ │5 log         │ zeros          │
//!  └───────────────┘ └───────────────┘ └───────────────┘ └──────────────────────────────┘
//!                                                         synced ≤ applied ≤ end ≤ allocated
//! ```
//!
//! **Files.** [`segment`] represents one file, and [`scan`] reads its records sequentially.
//! [`segments`] manages the set of all segments, and is the only module that writes the manifest.
//! [`reserve`] sets disk space aside for operations that must work on a full disk.
//!
//! **Writing.** [`append`] adds batches while holding the lock on the log's [`end`], and [`commit`]
//! makes them durable with one sync for all waiting writers. Until then, their effects are tracked
//! in [`in_flight`] and are invisible to readers.
//!
//! **Reading.** [`read_ahead`] starts reading records before they are needed, [`keys`] compares
//! keys for ordered indexes, and [`sections`] locates the records of a subset of the keys.
//! [`memory_budget`] sizes the [`record_cache`], and [`misses`] collects the records that a
//! non-blocking read did not find in memory.
//!
//! # Invariants
//! - The bytes below a segment's `end` never change.
//! - Segments are synced in ID order, so a byte that is known to be synced proves that all earlier
//!   log segments are synced.
//! - A sealed segment is complete and synced, and is never written again.

pub mod append;
mod checked_parts;
pub mod commit;
pub mod credit;
pub mod end;
pub mod in_flight;
pub mod keys;
pub mod memory_budget;
pub mod misses;
pub mod pinned;
pub mod read_ahead;
pub mod record_cache;
pub mod reserve;
pub mod scan;
pub mod sections;
pub mod segment;
pub mod segments;

pub use append::{Appender, Operation, WriteEffect};
pub use segment::Segment;
pub use segments::Segments;
