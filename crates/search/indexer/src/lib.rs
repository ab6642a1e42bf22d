//! Keeps search indexes up to date with the keys of a store. Only the index definitions are stored
//! as data. An index itself is a cache that each node builds locally.
//!
//! Writers do not update indexes directly. When a client changes `user:1`, for example, the key is
//! only marked as pending for each index that covers it. A background thread later reads it from a
//! snapshot and indexes it. A search first processes any keys that are still pending, so it sees
//! every acknowledged write. A new index is filled by a scan of all keys.
//!
//! ```text
//!  any write ─▶ the store applies it ─▶ pending keys ─▶ read from a snapshot ─▶ index
//!                 a scan of all keys ──┘                  ▲              ▲
//!                                           a background thread      a search, before it runs
//! ```
//!
//! Maintenance is left to background threads, which lock an index only for short steps. Writers are
//! paced while an index is being searched, so that a search finds few pending keys.
//!
//! After a restart, an index resumes from a checkpoint and reads only the keys that have changed
//! since.
//!
//! Because the indexer observes the store rather than commands, scripts, eviction, restores and
//! followers need no special handling.
//!
//! # Invariants
//! - Once the initial scan is complete, every key whose indexed document differs from the store is
//!   either pending or awaiting delivery.
//! - A search runs on an index that matches one snapshot, and reads field values from the same
//!   snapshot.
//! - No search ever uses an index whose update panicked.

#![allow(missing_docs, reason = "only the server uses this crate")]

mod background;
mod build_waiters;
mod call;
mod changes;
mod checkpoint;
mod cursors;
mod document_snapshot;
mod error;
mod graph_files;
mod indexer;
mod key_memory;
mod key_scan;
mod live;
mod merging;
mod pacing;
mod storage;
mod supervisor;
mod upkeep;
mod usage;

pub use aryavarth_query::IndexDefinition;

pub use self::background::run_indexing_loop;
pub use self::call::{RunningSearch, SearchCall, command_error, run_as_shard_leader};
pub use self::cursors::CursorState;
pub use self::document_snapshot::UncommittedWrites;
pub use self::error::{IndexerError, Result};
pub use self::indexer::Indexer;
pub use self::live::{LiveIndex, SearchIndexStatus};
pub use self::merging::run_merge_loop;
