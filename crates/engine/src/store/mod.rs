//! The public API: an open store, shared by any number of handles.

pub mod changes;
mod close;
pub mod contents;
pub mod core;
#[cfg(feature = "server")]
pub mod for_servers;
pub mod integrity;
pub mod keyspace;
pub mod maintenance;
pub mod ordered;
pub mod read;
pub mod snapshot;
pub mod stats;
pub mod transaction;
pub mod typed;
pub mod write;

use core::StoreCore;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

pub use keyspace::Keyspace;
use maintenance::background::BackgroundThreads;
use snapshot::Snapshot;
use transaction::Transaction;
use write::batch::OpenStoreId;

use crate::disk::{DiskLock, MemoryDisk};
use crate::error::{Error, Result};
use crate::ids::{Sequence, UnixMillis, ValueTag};
use crate::kvs1;
use crate::options::{ConcurrentWriters, Durability, Maintenance, Options, StoreAccess};
use crate::reclaim::pin;
use crate::recovery::{self, CheckpointTrustPolicy, CorruptionPolicy, RecoveryReport};

/// A key with its value, version and expiry time.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "server"), non_exhaustive)]
pub struct Entry {
    /// The bytes of the key.
    pub key: Vec<u8>,
    /// The bytes of the value.
    pub value: Vec<u8>,
    /// The application-defined tag stored with the value.
    pub tag: ValueTag,
    /// The value's version, which is the sequence number of the write that set it.
    pub version: Sequence,
    /// The wall-clock time at which the key expires, or `None` if it never does.
    pub expires_at: Option<UnixMillis>,
}

/// A handle to an open store.
///
/// Clones refer to the same store, which any number of threads can use concurrently. The store is
/// closed when [`close`](KvStore::close) is called or the last clone is dropped.
///
/// A `KvStore` dereferences to its default [`Keyspace`], so all keyspace methods are available on
/// it.
#[derive(Clone, Debug)]
pub struct KvStore {
    default: Keyspace,
}

impl Deref for KvStore {
    type Target = Keyspace;

    /// Returns the default keyspace.
    fn deref(&self) -> &Keyspace {
        &self.default
    }
}

/// The state shared by all handles.
#[derive(Debug)]
struct Open {
    identity: OpenStoreId,
    core: StoreCore,
    threads: BackgroundThreads,
    directory: PathBuf,
    report: RecoveryReport,
    corruption: Vec<Error>,
    /// The directory lock, or `None` once the store is closed. Pinned values share ownership of the
    /// lock.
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
    /// Opens the store in `directory` with [`Options::default`], creating it if it does not exist.
    #[cfg_attr(
        feature = "server",
        doc = "A KVS1 store is converted, and its files are kept in `kvs1-originals`."
    )]
    pub fn open(directory: impl AsRef<Path>) -> Result<KvStore> {
        KvStore::open_with(directory, Options::default())
    }

    /// Opens the store in `directory` with the given options. Opening it with
    /// [`StoreAccess::ReadOnly`] does not require write permission.
    ///
    /// # Errors
    /// - [`Error::Locked`] if the store is already open.
    /// - [`Error::NoStore`] if there is no store and the options do not allow creating one.
    /// - [`Error::ForeignFiles`] if the folder for the store's files belongs to another program.
    /// - [`Error::TwoStores`] if the directory contains stores in both `segments` and `logs`.
    /// - [`Error::UnfinishedCopy`] if a backup or restore to this directory was interrupted.
    /// - [`Error::Corrupt`] if data needed to open the store is corrupt.
    /// - [`Error::NewerFormat`] if the store's format is newer than this version supports.
    /// - [`Error::InvalidOption`] if the options are invalid.
    /// - [`Error::DiskFull`] or [`Error::Io`] if disk access fails.
    pub fn open_with(directory: impl AsRef<Path>, options: Options) -> Result<KvStore> {
        KvStore::open_as(directory.as_ref(), options, CorruptionPolicy::Refuse)
    }

    /// Creates an empty in-memory store, intended for tests. Its data is discarded when the last
    /// handle is dropped.
    ///
    /// The store has no background threads, so stale data is reclaimed only by calling
    /// [`compact`](KvStore::compact). Use [`MemoryDisk`] directly to choose other options or to
    /// reopen the store.
    ///
    /// ```
    /// let store = aryavarth::KvStore::in_memory()?;
    /// store.set("a", "1")?;
    /// assert_eq!(store.len(), 1);
    /// # Ok::<(), aryavarth::Error>(())
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::DiskFull`] if there is not enough memory.
    pub fn in_memory() -> Result<KvStore> {
        let options = Options::default().disk(Arc::new(MemoryDisk::new()));
        let options = options.maintenance(Maintenance::Manual).durability(Durability::Os);
        KvStore::open_with("/memory", options)
    }

    /// Opens the intact part of a corrupt store in read-only mode, without modifying any files.
    ///
    /// [`skipped_corruption`](KvStore::skipped_corruption) lists what was skipped. A key whose
    /// newest record is corrupt may have an older value or be missing.
    ///
    /// # Errors
    /// Fails like [`open_with`](KvStore::open_with), except that corrupt segments are tolerated.
    pub fn salvage(directory: impl AsRef<Path>, options: Options) -> Result<KvStore> {
        let options = options.access(StoreAccess::ReadOnly);
        KvStore::open_as(directory.as_ref(), options, CorruptionPolicy::Skip)
    }

    fn open_as(
        directory: &Path,
        options: Options,
        on_corruption: CorruptionPolicy,
    ) -> Result<KvStore> {
        options.validate()?;
        let options = options.with_read_only_overrides();
        // Use an absolute path, because the process may later change its working directory.
        let absolute = options.disk.absolute(directory);
        let directory = &absolute.map_err(|error| Error::io("find", directory, error))?;
        let (names, lock) = recovery::lock(&options, directory)?;
        let trust = match on_corruption {
            CorruptionPolicy::Refuse => CheckpointTrustPolicy::Checkpoint,
            CorruptionPolicy::Skip => CheckpointTrustPolicy::RecordsOnly,
        };
        let found = match options.writers {
            ConcurrentWriters::Excluded => {
                recovery::recover(&options, &names, on_corruption, trust)?
            }
            ConcurrentWriters::Allowed => recovery::recover_snapshot(&options, &names)?,
        };
        if on_corruption == CorruptionPolicy::Skip && found.conversion.is_some() {
            // Salvage does not handle KVS1 logs, which are text files that users can repair by
            // hand.
            return Err(Error::NoStore { path: directory.to_owned() });
        }
        if options.access == StoreAccess::ReadOnly && found.conversion.is_some() {
            return Err(Error::NotConverted { path: directory.to_owned() });
        }
        let keyspaces = found.keyspaces;
        let core = StoreCore::new(options, found.segments, keyspaces, found.active, found.replicas);
        core.maintenance.abandoned.add(found.abandoned.into_iter(), &pin());
        core.log_end.lock().filled = found.filled;
        if let Some(prepared) = found.prepared {
            core.log_end.lock().set_prepared_segment(prepared);
        }
        if let Some(logs) = found.conversion {
            kvs1::convert(&core, &logs)?;
        }
        core.checkpointer.replayed.store(found.report.bytes_replayed, Ordering::Relaxed);
        core.contents.segments.resize_cache_for_memory_budget();
        let threads = match core.options.maintenance {
            Maintenance::Background => BackgroundThreads::start(&core)
                .map_err(|error| Error::io("start a thread for", directory, error))?,
            Maintenance::OnClose | Maintenance::Manual => BackgroundThreads::default(),
        };
        let open = Open {
            identity: OpenStoreId::new(),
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

    /// Closes the store for all handles. This waits for running operations, syncs the log, and
    /// records a clean shutdown.
    ///
    /// If the store is already closed, returns the result of the earlier close. The directory stays
    /// locked for as long as any [`PinnedValue`](crate::PinnedValue) exists.
    ///
    /// # Errors
    /// Returns [`Error::OutcomeUnknown`] or [`Error::Io`] if the latest writes may not be durable;
    /// the store is closed regardless. If [`Error::Busy`] is returned, the store remains open.
    pub fn close(self) -> Result<()> {
        self.open.close()
    }

    /// Returns the path of the store's directory.
    pub fn directory(&self) -> &Path {
        &self.open.directory
    }

    /// Returns the corruption that [`salvage`](KvStore::salvage) skipped while opening the store.
    pub fn skipped_corruption(&self) -> &[Error] {
        &self.open.corruption
    }
}

/// Snapshots and transactions that span multiple keyspaces.
impl KvStore {
    /// Takes a [`Snapshot`], which is a read-only transaction over all keyspaces.
    ///
    /// This takes about a microsecond regardless of the store's size, plus a tenth of a microsecond
    /// per keyspace. Every transaction takes a snapshot internally.
    ///
    /// # Errors
    /// Returns [`Error::Closed`] if the store has been closed.
    pub fn snapshot(&self) -> Result<Snapshot> {
        Snapshot::begin(&self.open)
    }

    /// Executes `run` as a serializable transaction over all keyspaces.
    ///
    /// The result is the same as if no other write had happened concurrently. If `run` returns an
    /// error, nothing is written. When this method returns, the writes are as durable as the
    /// options require.
    ///
    /// If another write changes data that the transaction has read, `run` is called again, so it
    /// should have no side effects. The first three attempts are optimistic and take no locks.
    /// After that, the transaction gains exclusive write access and other writers wait until it
    /// commits. If keys that it has read expire during two of these exclusive attempts, the second
    /// one commits anyway.
    ///
    /// A read inside `run` may return [`Error::Conflict`], which `run` should propagate. Writes to
    /// this store that bypass the [`Transaction`] return [`Error::InTransaction`]. For read-only
    /// work, a [`snapshot`](KvStore::snapshot) is simpler and is never retried.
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
    /// Returns any error from `run`, and can fail like [`Keyspace::write`]. Returns
    /// [`Error::Conflict`] if every attempt waits for another thread that modifies what it has
    /// read. Returns [`Error::SnapshotEnded`] if its [`Snapshot`] is repeatedly invalidated, which
    /// other snapshots can also cause.
    pub fn transaction<T, E: From<Error>>(
        &self,
        run: impl FnMut(&mut Transaction) -> std::result::Result<T, E>,
    ) -> std::result::Result<T, E> {
        transaction::run(self, run)
    }
}
