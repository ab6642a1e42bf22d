//! The public API: an open store, shared by any number of handles.

pub mod abandoned;
pub mod apply;
pub mod background;
pub mod backup;
pub mod batch;
#[cfg(feature = "server")]
pub mod bookmark;
pub mod changes;
mod close;
pub mod comparison;
#[cfg(feature = "lz4")]
pub mod compressed;
pub mod conditional;
pub mod contents;
pub mod core;
#[cfg(feature = "server")]
pub mod corrupt_keys;
pub mod deadline;
pub mod export;
#[cfg(feature = "server")]
pub mod flipped_bit;
#[cfg(feature = "server")]
pub mod for_servers;
pub mod group_commit;
mod index_room;
pub mod inspect;
pub mod iterate;
pub mod keyspace;
mod keyspace_change;
pub mod keyspace_list;
#[cfg(feature = "server")]
pub mod log_walk;
pub mod maintenance;
pub mod maintenance_lock;
#[cfg(test)]
#[cfg(feature = "server")]
mod marks_tests;
pub mod meter;
pub mod newest;
pub mod ordered;
#[cfg(feature = "server")]
mod part;
pub mod pinned;
pub mod previous;
pub mod quarantine;
pub mod reader;
pub mod requirement;
pub mod scan;
pub mod scrub;
pub mod shard_scan;
pub mod signals;
pub mod snapshot;
pub mod stats;
pub mod submit;
pub mod superseded;
pub mod syncer;
pub mod transaction;
mod turns;
pub mod two_step;
pub mod typed;
pub mod verify;
pub mod watcher;
pub mod write;

use core::Core;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use background::Threads;
use batch::OpenStore;
pub use keyspace::Keyspace;
use snapshot::Snapshot;
use transaction::Transaction;

use crate::disk::{DiskLock, MemoryDisk};
use crate::error::{Error, Result};
use crate::ids::{Sequence, UnixMillis, ValueTag};
use crate::kvs1;
use crate::options::{Durability, Maintenance, Options, StoreAccess, Writers};
use crate::reclaim::pin;
use crate::recovery::{self, OnCorruption, RecoveryReport, Trust};

/// A key with its value, version and expiry time.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "server"), non_exhaustive)]
pub struct Entry {
    /// The key.
    pub key: Vec<u8>,
    /// The value.
    pub value: Vec<u8>,
    /// The application's tag of the value.
    pub tag: ValueTag,
    /// The version of the value: the sequence of its write.
    pub version: Sequence,
    /// The time of day at which the key expires, if it does.
    pub expires_at: Option<UnixMillis>,
}

/// An open store.
///
/// Clones refer to the same store, and any number of threads can use it at once. The store is
/// closed when [`close`](KvStore::close) is called or the last clone is dropped.
///
/// It has the methods of [`Keyspace`], which apply to the default keyspace.
#[derive(Clone, Debug)]
pub struct KvStore {
    default: Keyspace,
}

impl Deref for KvStore {
    type Target = Keyspace;

    /// The default keyspace.
    fn deref(&self) -> &Keyspace {
        &self.default
    }
}

/// The state shared by all handles.
#[derive(Debug)]
struct Open {
    identity: OpenStore,
    core: Core,
    threads: Threads,
    directory: PathBuf,
    report: RecoveryReport,
    corruption: Vec<Error>,
    /// `None` once the store is closed. Pinned values share it.
    lock: std::sync::Mutex<Option<Arc<dyn DiskLock>>>,
    /// The result of closing the store.
    closed: std::sync::Mutex<Option<Result<()>>>,
}

impl Open {
    fn directory_lock(&self) -> Option<Arc<dyn DiskLock>> {
        self.lock.lock().expect("no panic while held").clone()
    }
}

/// Opening and closing a store.
impl KvStore {
    /// Opens the store in `directory` with [`Options::default`]. Creates it if there is none.
    #[cfg_attr(
        feature = "server",
        doc = "A KVS1 store is converted, and its files are kept in `kvs1-originals`."
    )]
    pub fn open(directory: impl AsRef<Path>) -> Result<KvStore> {
        KvStore::open_with(directory, Options::default())
    }

    /// Opens the store in `directory`. [`StoreAccess::ReadOnly`] requires no write permission.
    ///
    /// # Errors
    /// - [`Error::Locked`] if the store is already open.
    /// - [`Error::NoStore`] if there is no store, and the options do not allow creating one.
    /// - [`Error::ForeignFiles`] if the folder for the store's files belongs to another program.
    /// - [`Error::TwoStores`] if the directory has a store in `segments` and one in `logs`.
    /// - [`Error::UnfinishedCopy`] if a backup or restore to this directory was interrupted.
    /// - [`Error::Corrupt`] if data needed for opening is corrupt.
    /// - [`Error::NewerFormat`], [`Error::InvalidOption`], [`Error::DiskFull`], [`Error::Io`].
    pub fn open_with(directory: impl AsRef<Path>, options: Options) -> Result<KvStore> {
        KvStore::open_as(directory.as_ref(), options, OnCorruption::Refuse)
    }

    /// Creates an empty store in memory, for tests. It is gone when the last handle is dropped. It
    /// has no background threads, so stale data is removed only by [`compact`](KvStore::compact).
    /// [`MemoryDisk`] allows other options, and reopening the store.
    ///
    /// ```
    /// let store = aryavarth::KvStore::in_memory()?;
    /// store.set("a", "1")?;
    /// assert_eq!(store.len(), 1);
    /// # Ok::<(), aryavarth::Error>(())
    /// ```
    ///
    /// # Errors
    /// [`Error::DiskFull`] if there is too little memory.
    pub fn in_memory() -> Result<KvStore> {
        let options = Options::default().disk(Arc::new(MemoryDisk::new()));
        let options = options.maintenance(Maintenance::Manual).durability(Durability::Os);
        KvStore::open_with("/memory", options)
    }

    /// Opens the intact part of a corrupt store. The store is read-only, and nothing on disk
    /// changes. [`skipped_corruption`](KvStore::skipped_corruption) lists what was skipped. A key
    /// whose newest record is corrupt may have an older value, or none.
    ///
    /// # Errors
    /// As [`open_with`](KvStore::open_with), except for corrupt segments.
    pub fn salvage(directory: impl AsRef<Path>, options: Options) -> Result<KvStore> {
        let options = options.access(StoreAccess::ReadOnly);
        KvStore::open_as(directory.as_ref(), options, OnCorruption::Skip)
    }

    fn open_as(directory: &Path, options: Options, on_corruption: OnCorruption) -> Result<KvStore> {
        options.validate()?;
        let options = options.adjusted_to_access();
        // The process may change its working directory.
        let absolute = options.disk.absolute(directory);
        let directory = &absolute.map_err(|error| Error::io("find", directory, error))?;
        let (names, lock) = recovery::lock(&options, directory)?;
        let trust = match on_corruption {
            OnCorruption::Refuse => Trust::Checkpoint,
            OnCorruption::Skip => Trust::RecordsOnly,
        };
        let found = match options.writers {
            Writers::Excluded => recovery::recover(&options, &names, on_corruption, trust)?,
            Writers::Allowed => recovery::recover_snapshot(&options, &names)?,
        };
        if on_corruption == OnCorruption::Skip && found.conversion.is_some() {
            // KVS1 logs are text files, which users can repair themselves.
            return Err(Error::NoStore { path: directory.to_owned() });
        }
        if options.access == StoreAccess::ReadOnly && found.conversion.is_some() {
            return Err(Error::NotConverted { path: directory.to_owned() });
        }
        let keyspaces = found.keyspaces;
        let core = Core::new(options, found.segments, keyspaces, found.active, found.replicas);
        core.maintenance.abandoned.add(found.abandoned.into_iter(), &pin());
        core.log_end.lock().filled = found.filled;
        if let Some(prepared) = found.prepared {
            core.log_end.lock().put_prepared(prepared);
        }
        if let Some(logs) = found.conversion {
            kvs1::convert(&core, &logs)?;
        }
        core.checkpointer.replayed.store(found.report.bytes_replayed, Ordering::Relaxed);
        core.contents.segments.check_memory();
        let threads = match core.options.maintenance {
            Maintenance::Background => Threads::start(&core)
                .map_err(|error| Error::io("start a thread for", directory, error))?,
            Maintenance::OnClose | Maintenance::Manual => Threads::default(),
        };
        let open = Open {
            identity: OpenStore::new(),
            core,
            threads,
            directory: directory.to_owned(),
            report: found.report,
            corruption: found.corruption,
            lock: std::sync::Mutex::new(Some(Arc::from(lock))),
            closed: std::sync::Mutex::default(),
        };
        let state = Arc::clone(open.core.contents.keyspaces.default_keyspace());
        Ok(KvStore { default: Keyspace { open: Arc::new(open), state } })
    }

    /// Closes the store for all handles: waits for running operations, syncs, and records a clean
    /// shutdown. If the store is already closed, returns the result of that. The directory stays
    /// locked while there is a [`PinnedValue`](crate::PinnedValue).
    ///
    /// # Errors
    /// [`Error::OutcomeUnknown`] or [`Error::Io`] if the last writes may not be durable. The store
    /// is closed even then, but not after [`Error::Busy`].
    pub fn close(self) -> Result<()> {
        self.open.close()
    }

    /// The directory of the store.
    pub fn directory(&self) -> &Path {
        &self.open.directory
    }

    /// The corruption that [`salvage`](KvStore::salvage) skipped.
    pub fn skipped_corruption(&self) -> &[Error] {
        &self.open.corruption
    }
}

/// Several keyspaces at once.
impl KvStore {
    /// Begins a [`Snapshot`]: a read transaction over all keyspaces. Takes about a microsecond,
    /// however large the store is, and a tenth of that more for each keyspace. Each transaction begins one.
    ///
    /// # Errors
    /// [`Error::Closed`].
    pub fn snapshot(&self) -> Result<Snapshot> {
        Snapshot::begin(&self.open)
    }

    /// Runs `run` as a transaction over all keyspaces. It is serializable: the result is as if no
    /// other write had happened during it. If `run` returns an error, nothing is written. On return,
    /// the writes are as durable as the options require.
    ///
    /// If another write has changed what the transaction has read, `run` is called again. So it should
    /// have no other effects. The first three runs lock nothing. Then the transaction gets a turn: other
    /// writers wait until it commits. If keys that it has read expire during two runs of its turn, the
    /// second one commits nevertheless.
    ///
    /// A read in `run` may return [`Error::Conflict`]: pass it on. Writes to this store that bypass the
    /// [`Transaction`] return [`Error::InTransaction`]. For transactions that only read, a
    /// [`snapshot`](KvStore::snapshot) is simpler and never repeated.
    ///
    /// ```
    /// use aryavarth::{Error, KvStore};
    ///
    /// # let directory = tempfile::tempdir().unwrap();
    /// # let store = KvStore::open(directory.path())?;
    /// store.set("alice", [5])?;
    /// let moved = store.transaction(|tx| {
    ///     let alice = tx.get(&store, "alice")?.map_or(0, |value| value[0]);
    ///     let bob = tx.get(&store, "bob")?.map_or(0, |value| value[0]);
    ///     if alice < 2 {
    ///         return Ok(false);
    ///     }
    ///     tx.set(&store, "alice", [alice - 2])?;
    ///     tx.set(&store, "bob", [bob + 2])?;
    ///     Ok::<_, Error>(true)
    /// })?;
    /// assert!(moved);
    /// assert_eq!(store.get("bob")?, Some(vec![2]));
    /// # Ok::<(), Error>(())
    /// ```
    ///
    /// # Errors
    /// Those of `run`, and as [`Keyspace::write`]. [`Error::Conflict`] if `run` always waits for another
    /// thread that changes what it has read. [`Error::SnapshotEnded`] if its [`Snapshot`]
    /// ends again and again, which other snapshots can cause, too.
    pub fn transaction<T, E: From<Error>>(
        &self,
        run: impl FnMut(&mut Transaction) -> std::result::Result<T, E>,
    ) -> std::result::Result<T, E> {
        transaction::run(self, run)
    }
}
