//! Options for opening a store, with units, defaults and limits.

use std::sync::Arc;
use std::time::Duration;

use crate::disk::{Disk, OsDisk};
use crate::error::{Error, Result};
use crate::index::HashSeed;
use crate::limits::{MAX_KEY_LENGTH, MAX_SEGMENT_SIZE, MAX_VALUE_LENGTH, MIN_SEGMENT_SIZE};

/// Determines which failures an acknowledged write survives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "server"), non_exhaustive)]
pub enum Durability {
    /// Writes are synced before they are acknowledged, so they survive process crashes, operating
    /// system crashes and power failures. One sync covers all waiting writers (group commit).
    Always,
    /// Writes are synced within the given interval (1 ms to 1 hour) after they are acknowledged.
    /// They survive a process crash, and a power failure loses at most one interval of writes.
    Interval(Duration),
    /// Writes are handed to the operating system without syncing. They survive a process crash, but
    /// a power failure loses whatever had not yet been written to disk.
    Os,
}

/// When compaction, checkpoints and other maintenance run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "server"), non_exhaustive)]
pub enum Maintenance {
    /// Maintenance runs in the store's background threads.
    Background,
    /// Maintenance runs when the store is closed, in proportion to the bytes written since it was
    /// opened. This suits short-lived programs such as command-line tools, because it keeps the log
    /// bounded without starting any threads.
    OnClose,
    /// Maintenance runs only in explicit calls such as [`compact`](crate::KvStore::compact). This
    /// is intended for deterministic tests.
    Manual,
}

/// Determines when compaction compresses values. Compression requires the `zstd` feature.
///
/// Only values of 64 bytes to 64 KiB in hashed keyspaces are compressed, and only if that saves
/// space. Values are never compressed when they are first written. Reading a compressed value takes
/// about 2 µs longer. Once a store has compressed a value, builds without the feature refuse to
/// open it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "server"), non_exhaustive)]
pub enum Compression {
    /// Compaction writes values uncompressed, unless the disk is too full to expand those that are
    /// already compressed.
    Never,
    /// Compaction compresses values while the log is larger than [`Options::memory_budget`]. Values
    /// that have been compressed stay compressed.
    Auto,
    /// Compaction compresses values regardless of the size of the log.
    Always,
}

/// The clock that decides when keys expire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timekeeper {
    /// The clock of this machine.
    Machine,
    /// The clock that the nodes of a cluster agree on. Nothing expires before
    /// [`crate::ExpiryClock::correct_and_start`] is called.
    Cluster,
}

/// Options for opening a store. The defaults suit most uses.
///
/// ```
/// use aryavarth::{Durability, Options};
/// let options = Options::default().durability(Durability::Os).segment_size(16 << 20);
/// assert!(options.validate().is_ok());
/// assert!(Options::default().segment_size(1).validate().is_err());
/// ```
#[derive(Clone, Debug)]
pub struct Options {
    pub(crate) durability: Durability,
    pub(crate) maintenance: Maintenance,
    pub(crate) segment_size: u64,
    pub(crate) compaction_trigger: u8,
    pub(crate) compaction_budget: u64,
    pub(crate) checkpoint_interval: u64,
    pub(crate) memory_budget: u64,
    pub(crate) compression: Compression,
    pub(crate) max_key_length: usize,
    pub(crate) max_value_length: usize,
    pub(crate) create: Create,
    pub(crate) access: StoreAccess,
    pub(crate) writers: ConcurrentWriters,
    pub(crate) lock_timeout: Duration,
    pub(crate) timekeeper: Timekeeper,
    pub(crate) snapshot_time: Duration,
    pub(crate) snapshot_space: u64,
    pub(crate) snapshot_memory: u64,
    pub(crate) buffer_size: u64,
    pub(crate) keep_changes: Duration,
    /// A fixed hash seed for a newly created store, or `None` to choose one at random.
    pub(crate) hash_seed: Option<HashSeed>,
    pub(crate) disk: Arc<dyn Disk>,
}

/// What to do when the directory holds no store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "server"), non_exhaustive)]
pub enum Create {
    /// Create an empty store.
    IfMissing,
    /// Fail with [`Error::NoStore`].
    Never,
}

/// Whether a store may be changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "server"), non_exhaustive)]
pub enum StoreAccess {
    /// The store can be read and written. No other process, not even a reader, can have it open at
    /// the same time.
    ReadWrite,
    /// The store can only be read. No file is created or changed, so write permission is not
    /// needed. Several processes can open it at the same time, but not together with a writer; see
    /// [`Options::snapshot`]. Writes fail with [`Error::ReadOnly`].
    ReadOnly,
}

/// Whether another process may write to the store while this process reads it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConcurrentWriters {
    Excluded,
    Allowed,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            durability: Durability::Always,
            maintenance: Maintenance::Background,
            segment_size: 64 << 20,
            compaction_trigger: 25,
            compaction_budget: 128 << 20,
            checkpoint_interval: 32 << 20,
            memory_budget: u64::MAX,
            compression: Compression::Auto,
            max_key_length: MAX_KEY_LENGTH,
            max_value_length: MAX_VALUE_LENGTH,
            create: Create::IfMissing,
            access: StoreAccess::ReadWrite,
            writers: ConcurrentWriters::Excluded,
            lock_timeout: Duration::ZERO,
            timekeeper: Timekeeper::Machine,
            snapshot_time: Duration::from_secs(3600),
            snapshot_space: 16 << 30,
            snapshot_memory: 256 << 20,
            buffer_size: u64::MAX,
            keep_changes: Duration::ZERO,
            hash_seed: None,
            disk: Arc::new(OsDisk::new()),
        }
    }
}

impl Options {
    /// Returns options with tiny segments and no background threads, for tests that need to reach
    /// edge cases.
    pub fn tiny_for_tests() -> Options {
        Options {
            segment_size: MIN_SEGMENT_SIZE,
            checkpoint_interval: 16 << 10,
            maintenance: Maintenance::Manual,
            ..Options::default()
        }
    }

    /// Makes a newly created store use only 16 distinct key hashes, in order to test collisions.
    #[cfg(feature = "simulation")]
    pub fn with_colliding_hashes(mut self) -> Options {
        self.hash_seed = Some(HashSeed::COLLIDING);
        self
    }

    // --- behaviour ---

    /// Sets which failures an acknowledged write survives. Default: [`Durability::Always`].
    pub fn durability(mut self, durability: Durability) -> Options {
        self.durability = durability;
        self
    }

    /// Sets when compaction and checkpoints run. Default: [`Maintenance::Background`].
    pub fn maintenance(mut self, maintenance: Maintenance) -> Options {
        self.maintenance = maintenance;
        self
    }

    /// Sets whether a missing store is created. Default: [`Create::IfMissing`].
    pub fn create(mut self, create: Create) -> Options {
        self.create = create;
        self
    }

    /// Sets whether the store may be modified. Default: [`StoreAccess::ReadWrite`]. A read-only
    /// store is never created or compacted, regardless of the other options.
    pub fn access(mut self, access: StoreAccess) -> Options {
        (self.access, self.writers) = (access, ConcurrentWriters::Excluded);
        self
    }

    /// Opens the store read-only, even while another process is writing to it. Reads see the state
    /// at the time of opening, except for keys that have expired since. Reopen the store to see
    /// later writes.
    ///
    /// No lock is taken, so the writer never waits for readers. If the writer truncates files
    /// because its disk is full, some reads may fail with [`Error::Corrupt`], and the store must be
    /// reopened.
    ///
    /// ```
    /// # use aryavarth::{KvStore, Options};
    /// # let directory = tempfile::tempdir().unwrap();
    /// let writer = KvStore::open(directory.path())?; // usually in another process
    /// writer.set("a", "1")?;
    /// let snapshot = KvStore::open_with(directory.path(), Options::default().snapshot())?;
    /// writer.set("a", "2")?;
    /// assert_eq!(snapshot.get("a")?.unwrap(), b"1");
    /// # Ok::<(), aryavarth::Error>(())
    /// ```
    pub fn snapshot(mut self) -> Options {
        (self.access, self.writers) = (StoreAccess::ReadOnly, ConcurrentWriters::Allowed);
        self
    }

    /// Sets how long to wait if another process or handle has the store open. By default, opening
    /// fails immediately.
    pub fn lock_timeout(mut self, timeout: Duration) -> Options {
        self.lock_timeout = timeout;
        self
    }

    /// Sets the clock that decides when keys expire. Default: [`Timekeeper::Machine`].
    #[cfg(feature = "server")]
    pub fn timekeeper(mut self, timekeeper: Timekeeper) -> Options {
        self.timekeeper = timekeeper;
        self
    }

    /// Sets the maximum key length in bytes, from 1 to the default of 64 KiB. Longer keys that are
    /// already stored can still be read and removed.
    pub fn max_key_length(mut self, bytes: usize) -> Options {
        self.max_key_length = bytes;
        self
    }

    /// Sets the maximum value length in bytes, from 0 to the default of 512 MiB.
    pub fn max_value_length(mut self, bytes: usize) -> Options {
        self.max_value_length = bytes;
        self
    }

    /// Sets how long new records are protected from compaction, so that
    /// [`changes`](crate::KvStore::changes) can read them. The store grows by everything written
    /// during this period. Records are dropped earlier only if the disk is too full to remove a
    /// key. Default: zero.
    ///
    /// With a nonzero period, `clear`, `drop_keyspace` and `remove_range` write a record for each
    /// key. The first two use several batches if there are more than about a million keys.
    pub fn keep_changes(mut self, time: Duration) -> Options {
        self.keep_changes = time;
        self
    }

    /// Sets the disk and clocks to use. The default is the operating system's.
    pub fn disk(mut self, disk: Arc<dyn Disk>) -> Options {
        self.disk = disk;
        self
    }

    // --- performance ---

    /// Sets the segment size in bytes, from 4 KiB to 128 MiB. Default: 64 MiB. A larger batch gets
    /// a segment of its own.
    pub fn segment_size(mut self, bytes: u64) -> Options {
        self.segment_size = bytes;
        self
    }

    /// Sets the percentage of stale data in the log, from 5 to 90, at which a busy store starts
    /// compacting. There must also be at least four segments' worth of stale data. An idle store is
    /// compacted further. Default: 25.
    pub fn compaction_trigger(mut self, percent: u8) -> Options {
        self.compaction_trigger = percent;
        self
    }

    /// Limits the combined read and write throughput of background compaction, in bytes per second.
    /// The default is 128 MiB, the minimum is 64 KiB, and `u64::MAX` removes the limit. The limit
    /// is lifted while more than half of the log is stale. It is also lifted before writers would
    /// have to be [slowed](crate::KvStore::is_throttling_writes).
    pub fn compaction_budget(mut self, bytes_per_second: u64) -> Options {
        self.compaction_budget = bytes_per_second;
        self
    }

    /// Sets how many bytes are appended to the log between index checkpoints, which bounds the
    /// replay work at startup. A large index is checkpointed less often. Default: 32 MiB; minimum:
    /// 4 KiB.
    pub fn checkpoint_interval(mut self, bytes: u64) -> Options {
        self.checkpoint_interval = bytes;
        self
    }

    /// Sets the memory in bytes that is available for caching records, counting both the page cache
    /// and the store's own cache. Once the log exceeds it, the store does extra work to reduce disk
    /// reads. Default: no limit.
    pub fn memory_budget(mut self, bytes: u64) -> Options {
        self.memory_budget = bytes;
        self
    }

    /// Sets when compaction compresses values. Default: [`Compression::Auto`].
    pub fn compression(mut self, compression: Compression) -> Options {
        self.compression = compression;
        self
    }

    /// Sets the maximum lifetime of a [`Snapshot`](crate::Snapshot). It is enforced whenever
    /// compaction removes files, and several times per second if there are background threads.
    /// Default: 1 hour.
    pub fn snapshot_time(mut self, time: Duration) -> Options {
        self.snapshot_time = time;
        self
    }

    /// Limits the disk space in bytes for files that are kept only for snapshots. If the limit is
    /// exceeded, the oldest snapshots are invalidated. If the disk is full, all snapshots are
    /// invalidated. Default: 16 GiB.
    pub fn snapshot_space(mut self, bytes: u64) -> Options {
        self.snapshot_space = bytes;
        self
    }

    /// Limits the memory in bytes that snapshots use to track changes in hashed keyspaces, at about
    /// 100 bytes per changed key. Beyond the limit, all snapshots are invalidated. Default: 256
    /// MiB.
    pub fn snapshot_memory(mut self, bytes: u64) -> Options {
        self.snapshot_memory = bytes;
        self
    }

    /// Limits each background work buffer to this many bytes, with a minimum of 1 MiB. By default,
    /// compaction and expiry each use a 16 MiB buffer.
    #[cfg(feature = "server")]
    pub fn buffer_size(mut self, bytes: u64) -> Options {
        self.buffer_size = bytes.max(1 << 20);
        self
    }

    /// Overrides the options that do not apply if the store is read-only.
    pub(crate) fn with_read_only_overrides(self) -> Options {
        match self.access {
            StoreAccess::ReadWrite => self,
            // A read-only store must not sync. `Durability::Always` is chosen because in that mode,
            // closing the store does not attempt a final sync.
            StoreAccess::ReadOnly => self
                .create(Create::Never)
                .maintenance(Maintenance::Manual)
                .durability(Durability::Always),
        }
    }

    /// Checks that every option is within its limits.
    ///
    /// # Errors
    /// Returns [`Error::InvalidOption`] for the first invalid option.
    pub fn validate(&self) -> Result<()> {
        fn check<T: PartialOrd + std::fmt::Display>(
            name: &'static str,
            value: T,
            minimum: T,
            maximum: T,
        ) -> Result<()> {
            if value >= minimum && value <= maximum {
                return Ok(());
            }
            let allowed = format!("{minimum} to {maximum}");
            Err(Error::InvalidOption { name, value: value.to_string(), allowed })
        }
        check("segment_size", self.segment_size, MIN_SEGMENT_SIZE, MAX_SEGMENT_SIZE)?;
        check("compaction_trigger", self.compaction_trigger, 5, 90)?;
        check("compaction_budget", self.compaction_budget, 64 << 10, u64::MAX)?;
        check("checkpoint_interval", self.checkpoint_interval, 4 << 10, u64::MAX)?;
        check("max_key_length", self.max_key_length, 1, MAX_KEY_LENGTH)?;
        check("max_value_length", self.max_value_length, 0, MAX_VALUE_LENGTH)?;
        if self.compression == Compression::Always {
            crate::compression::ensure_available("`Compression::Always`")?;
        }
        if let Durability::Interval(interval) = self.durability {
            let millis = u64::try_from(interval.as_millis()).unwrap_or(u64::MAX);
            check("durability interval in milliseconds", millis, 1, 3_600_000)?;
        }
        Ok(())
    }
}
