//! An embedded, log-structured key-value store.
//!
//! The design follows one principle: *the log is the database; the index is only a cache of it.* A
//! write appends a record to the log, and an in-memory index maps each key to the location of its
//! newest record. Because the index can always be rebuilt from the log, there is no separate
//! write-ahead log, and a write stores its value only once.
//!
//! ```text
//!  set ─▶ append ─▶ sync (group commit) ──────────▶ apply ─▶ acknowledged
//!            │                                        │
//!            ▼                                        ▼
//!   segments/0000000007.seg ◀─── location ──  index: 8 bytes per slot, no keys
//!            ▲                                        ▲
//!            └──────────── read and verify the checksum ◀──── get
//! ```
//!
//! The index stores no keys, so it needs about ten bytes per key regardless of key length. Each
//! lookup compares the requested key with the one in the record. Reads take no locks.
//!
//! Overwriting a key leaves its old record in the log as garbage. Background threads compact the
//! log to reclaim that space, and write checkpoints of the index so that little of the log has to
//! be replayed at startup.
//!
//! [`Durability`] determines which failures an acknowledged write survives. By default, it survives
//! everything except the loss of the disk.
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
// The examples in the guide are tested by `tests/store/basics/guide.rs` rather than as doctests.
#![cfg_attr(not(doctest), doc = include_str!("../README.md"))]
// If you are new to the source, start with `record.rs`, which describes the record format. Then
// read `log`, `index`, `recovery`, `checkpoint`, `compaction`, and finally `store`, which contains
// the public API.

// Some internal code is only reachable through methods that the `server` feature enables.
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
pub use log::{Operation, WriteEffect};
pub use options::{Compression, Create, Durability, Maintenance, Options, StoreAccess};
pub use store::changes::{Change, ChangeKind, Changes};
pub use store::integrity::verify::{VerifyReport, verify_directory};
pub use store::keyspace::keyspace_list::KeyspaceInfo;
pub use store::maintenance::backup::{BackupReport, restore};
pub use store::ordered::{KeyRange, Range};
pub use store::read::export::Export;
pub use store::read::iterate::{Iter, Keys};
pub use store::read::pinned::PinnedValue;
pub use store::read::reader::{EntryRef, Reader};
pub use store::snapshot::Snapshot;
pub use store::stats::Stats;
pub use store::transaction::{Transaction, TransactionEntries};
#[cfg(feature = "lz4")]
pub use store::typed::compressed::Compressed;
pub use store::typed::{StoredValue, TypedKeyspace};
pub use store::write::batch::{BatchKeyspace, WriteBatch};
pub use store::write::conditional::{Expected, SetOptions, SetOutcome};
pub use store::write::submit::PendingWrite;
pub use store::{Entry, Keyspace, KvStore};

/// Items that only servers and command-line tools need. They are not part of the stable API.
#[cfg(feature = "server")]
mod for_servers {
    pub use crate::clock::ExpiryClock;
    pub use crate::expiry::{DeadlineWatcher, ExpiredKeyRemovalMode};
    pub use crate::ids::{EntryId, EntryIndex, Position, SegmentId, ShardId, Term};
    pub use crate::log::commit::group_commit_delay;
    pub use crate::log::misses::{CacheMisses, DiskWaitPolicy, with_max_record_length};
    pub use crate::log::reserve::{AvailableSpace, DiskFullness, SpaceClaim};
    pub use crate::log::sections::SectionOf;
    pub use crate::log::segment::ValuePart;
    pub use crate::names::{SEGMENTS, UNFINISHED_COPY, is_store_folder};
    pub use crate::options::Timekeeper;
    pub use crate::recovery::RecoveryReport;
    pub use crate::replicated::{
        ChangesOnLogReset, LoggedEntry, LoggedPayload, NewEntry, Payload, PriorReplicaState,
        ReplicatedLog, ReplicatedState, check_batch_fits_entry,
    };
    pub use crate::store::changes::bookmark::Bookmark;
    pub use crate::store::changes::meter::{MeteredRecord, RecordMeter, RecordWeight};
    pub use crate::store::changes::watcher::Watcher;
    pub use crate::store::for_servers::{DiskSpaceStats, MARKS};
    pub use crate::store::integrity::corrupt_keys::{
        CandidateKeyFilter, CorruptionDiagnosis, UnreadableKey,
    };
    pub use crate::store::integrity::flipped_bit::FlippedBit;
    pub use crate::store::integrity::inspect::{
        LogOperation, LogRecord, PositionInBatch, read_log,
    };
    pub use crate::store::integrity::quarantine::QuarantineOutcome;
    pub use crate::store::integrity::scrub::{CorruptContent, RepairOutcome, Scrub, ScrubFinding};
    pub use crate::store::ordered::{
        End as RangeEnd, IndexedRecord, OrderedView, RecordBatchReader,
    };
    pub use crate::store::read::log_walk::{CurrentRecord, LogPosition, WalkFilter, WalkStep};
    pub use crate::store::read::scan::{ScanOutcome, ScanPosition};
    pub use crate::store::read::shard_scan::{ScanStatus, ShardScan};
    pub use crate::store::snapshot::scan::SnapshotScan;
    pub use crate::store::write::two_step::AppendedBatch;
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
