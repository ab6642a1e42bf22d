//! An embedded key-value store: *the log is the database; the index is only a cache of it.*
//!
//! ```text
//!  set ─▶ append ─▶ sync, shared by all who wait ─▶ apply ─▶ acknowledged
//!            │                                        │
//!            ▼                                        ▼
//!   segments/0000000007.seg ◀─── location ──  index: 8 bytes a slot, no keys
//!            ▲                                        ▲
//!            └──────────── read, proven by its checksum ◀──── get
//! ```
//!
//! Every value is written once, to the end of the log. For each key the index holds the place of
//! its newest record, in about ten bytes however long the key is. Every lookup checks the key
//! against the record. Reads take no lock. Background threads compact the log and write checkpoints
//! of the index, so that opening reads little.
//!
//! [`Durability`] sets what an acknowledged write survives. By default that is everything except
//! the loss of the disk.
//!
//! ```
//! use aryavarth::{KvStore, WriteBatch};
//!
//! # let directory = tempfile::tempdir().unwrap();
//! # let directory = directory.path();
//! let store = KvStore::open(directory)?;
//! store.set("username", "john")?;
//! assert_eq!(store.get("username")?.as_deref(), Some(&b"john"[..]));
//!
//! let mut batch = WriteBatch::new();
//! batch.set("a", "1").set("b", "2").remove("username");
//! store.write(&batch)?; // all of it or nothing, whatever happens
//!
//! assert_eq!(store.len(), 2);
//! store.close()?;
//! # Ok::<(), aryavarth::Error>(())
//! ```
// `tests/store/basics/guide.rs` tests the examples of the guide.
#![cfg_attr(not(doctest), doc = include_str!("../README.md"))]
// To read the source, start with `record.rs`, which draws the bytes of a record. Then read `log`,
// `index`, `recovery`, `checkpoint`, `compaction`, and `store`, which has the public API.

// Without the feature, code remains that only its methods use.
#![cfg_attr(not(feature = "server"), allow(dead_code, unused_imports))]

#[cfg(not(all(unix, target_pointer_width = "64")))]
compile_error!("Aryavarth maps its files: it needs a 64-bit Unix system");

pub mod disk;
#[cfg(feature = "server")]
pub mod kvs1;
#[cfg(not(feature = "server"))]
mod kvs1;
pub mod limits;

mod checkpoint;
mod clock;
mod compaction;
mod compression;
mod cpu_cache;
mod error;
mod expiry;
mod fence;
mod ids;
mod index;
mod key;
mod keyspaces;
mod log;
mod manifest;
mod names;
mod options;
mod reclaim;
mod record;
mod recovery;
mod replicated;
mod snapshots;
mod store;
mod throttle;

pub use compaction::{Compacted, Progress};
pub use error::{Error, Result, SharedIoError};
#[cfg(feature = "server")]
pub use for_servers::*;
pub use ids::{KeyspaceNumber, Sequence, UnixMillis, ValueTag};
pub use key::{FromKey, ToKey};
pub use keyspaces::catalog::KeyspaceKind;
pub use keyspaces::types::KeyspaceTypes;
pub use log::{Effect, Operation};
pub use options::{Compression, Create, Durability, Maintenance, Options, StoreAccess};
pub use store::backup::{BackupReport, restore};
pub use store::batch::{BatchKeyspace, WriteBatch};
pub use store::changes::{Change, ChangeKind, Changes};
#[cfg(feature = "lz4")]
pub use store::compressed::Compressed;
pub use store::conditional::{Expected, SetOptions, SetOutcome};
pub use store::export::Export;
pub use store::iterate::{Iter, Keys};
pub use store::keyspace_list::KeyspaceInfo;
pub use store::ordered::{KeyRange, Range};
pub use store::pinned::PinnedValue;
pub use store::reader::{EntryRef, Reader};
pub use store::snapshot::Snapshot;
pub use store::stats::Stats;
pub use store::submit::PendingWrite;
pub use store::transaction::{Transaction, TransactionEntries};
pub use store::typed::{StoredValue, TypedKeyspace};
pub use store::verify::{VerifyReport, verify_directory};
pub use store::{Entry, Keyspace, KvStore};

/// What only servers and command-line tools need. Not part of the stable API.
#[cfg(feature = "server")]
mod for_servers {
    pub use crate::clock::ExpiryClock;
    pub use crate::expiry::{DeadlineWatcher, Removal};
    pub use crate::ids::{EntryId, EntryIndex, Position, SegmentId, ShardId, Term};
    pub use crate::log::commit::gathering_time;
    pub use crate::log::misses::{Misses, Waiting, with_longest_record};
    pub use crate::log::reserve::{Claim, Fullness, Room};
    pub use crate::log::sections::SectionOf;
    pub use crate::log::segment::ValuePart;
    pub use crate::names::{SEGMENTS, UNFINISHED_COPY, is_store_folder};
    pub use crate::options::Timekeeper;
    pub use crate::recovery::RecoveryReport;
    pub use crate::replicated::{
        LoggedEntry, LoggedPayload, NewEntry, Payload, Pledge, ReplicatedLog, ReplicatedState,
        ResetWrites, check_effects,
    };
    pub use crate::store::bookmark::Bookmark;
    pub use crate::store::corrupt_keys::{Diagnosis, HiddenKey, KeyClues};
    pub use crate::store::flipped_bit::FlippedBit;
    pub use crate::store::for_servers::{MARKS, Space};
    pub use crate::store::inspect::{BatchPlace, LogOperation, LogRecord, read_log};
    pub use crate::store::log_walk::{CurrentRecord, LogPosition, Visited, WalkStep};
    pub use crate::store::meter::{Meter, Weighed, Weight};
    pub use crate::store::ordered::{End as RangeEnd, Indexed, OrderedView, RecordsReader};
    pub use crate::store::quarantine::Quarantined;
    pub use crate::store::scan::{ScanPosition, Scanned};
    pub use crate::store::scrub::{CorruptContent, CorruptPlace, Repaired, Scrub};
    pub use crate::store::shard_scan::{ScanStatus, ShardScan};
    pub use crate::store::snapshot::scan::SnapshotScan;
    pub use crate::store::two_step::Appended;
    pub use crate::store::watcher::Watcher;
}

#[cfg(feature = "ordered-index")]
#[doc(hidden)]
pub mod ordered;
#[cfg(not(feature = "ordered-index"))]
#[allow(dead_code, reason = "some methods are for the benchmark and tests")]
mod ordered;

#[cfg(feature = "simulation")]
#[doc(hidden)]
pub mod fuzzing;
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub mod planted;
