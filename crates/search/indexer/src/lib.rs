//! Keeps search indexes current with the keys of a store. Only their definitions are data; an index is a
//! cache, which each node builds for itself.
//!
//! ```text
//!  any write ─▶ the store applies it ─▶ pending keys ─▶ read from a snapshot ─▶ index
//!                 a scan of all keys ──┘                  ▲              ▲
//!                                           a background thread      each search, first
//! ```
//!
//! After a restart, an index continues from a checkpoint, and reads only the keys that have changed since.
//!
//! It follows the store and not the commands. So scripts, eviction, restores and followers need no code.
//!
//! # Invariants
//! - After the scan, each key whose document differs from the store is pending or undelivered.
//! - A search runs on an index that equals one snapshot, from which it also reads the fields.
//! - No search sees an index whose change has panicked.

#![allow(missing_docs, reason = "only the server uses this crate")]

mod background;
mod call;
mod changes;
mod checkpoint;
mod cursors;
mod error;
mod graph_files;
mod indexer;
mod key_memory;
mod key_scan;
mod live;
mod merging;
mod moment;
mod storage;
mod supervisor;
mod upkeep;
mod usage;

pub use aryavarth_query::Definition;

pub use self::background::keep_current;
pub use self::call::{Call, Running, answer_for, command_error};
pub use self::error::{IndexerError, Result};
pub use self::indexer::Indexer;
pub use self::live::{LiveIndex, Status};
pub use self::merging::keep_merging;
pub use self::moment::Uncommitted;
