//! Options for opening a store, with units, defaults and limits.

use std::sync::Arc;
use std::time::Duration;

use crate::disk::{Disk, OsDisk};
use crate::error::{Error, Result};
use crate::index::HashSeed;
use crate::limits::{MAX_KEY_LENGTH, MAX_SEGMENT_SIZE, MAX_VALUE_LENGTH, MIN_SEGMENT_SIZE};

/// What an acknowledged write survives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "server"), non_exhaustive)]
pub enum Durability {
    /// Writes are synced before they are acknowledged. They survive a crash of the process, of the
    /// operating system, and a power failure. One sync covers all waiting writers (group commit).
    Always,
    /// Writes are synced at most this long after they are acknowledged: 1 ms to 1 hour. They
    /// survive a crash of the process. A power failure loses at most the writes of this interval.
    Interval(Duration),
    /// Writes are passed to the operating system. They survive a crash of the process. A power
    /// failure loses what the operating system had not yet written to disk.
    Os,
}

/// When compaction, checkpoints and other maintenance run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "server"), non_exhaustive)]
pub enum Maintenance {
    /// In background threads of the store.
    Background,
    /// When the store is closed, in proportion to the bytes written since it was opened. Intended
    /// for programs that open the store briefly, such as command-line tools: no threads are
    /// started, and the log stays bounded.
    OnClose,
    /// Only in explicit calls such as [`compact`](crate::KvStore::compact). Intended for
    /// deterministic tests.
    Manual,
}

/// When compaction compresses values. It needs the feature `zstd`.
///
/// Only values of 64 bytes to 64 KiB in hashed keyspaces are compressed, and only if that saves space.
/// Writes never compress. Reading a compressed value takes about 2 µs longer. After the first one,
/// builds without the feature refuse the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "server"), non_exhaustive)]
pub enum Compression {
    /// Compaction writes plain values, unless the disk is too full for that.
    Never,
    /// While the log is larger than [`Options::memory_budget`]. Compressed values stay so.
    Auto,
    /// Whatever the size of the log.
    Always,
}

/// The clock that decides when keys expire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timekeeper {
    /// The clock of this machine.
    Machine,
    /// The clock that the nodes of a cluster agree on. Nothing expires before
    /// [`ExpiryClock::set`](crate::ExpiryClock::set) is called.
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
    pub(crate) writers: Writers,
    pub(crate) lock_timeout: Duration,
    pub(crate) timekeeper: Timekeeper,
    pub(crate) snapshot_time: Duration,
    pub(crate) snapshot_space: u64,
    pub(crate) snapshot_memory: u64,
    pub(crate) buffer_size: u64,
    pub(crate) keep_changes: Duration,
    /// The seed of a new store, if it is not random.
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
    /// The store can be read and written. Only one process can open it, and no reader at the same
    /// time.
    ReadWrite,
    /// The store can only be read. No file is created or changed, so write permission is not
    /// needed. Several processes can open it at the same time, but not together with a writer; see
    /// [`Options::snapshot`]. Writes fail with [`Error::ReadOnly`].
    ReadOnly,
}

/// Whether another process may write to the store while this process reads it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Writers {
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
            writers: Writers::Excluded,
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
    /// Small segments and no background threads, for tests that must reach edge cases.
    pub fn tiny() -> Options {
        Options {
            segment_size: MIN_SEGMENT_SIZE,
            checkpoint_interval: 16 << 10,
            maintenance: Maintenance::Manual,
            ..Options::default()
        }
    }

    /// For tests: a store that is created with this has only 16 different hashes of keys.
    #[cfg(feature = "simulation")]
    pub fn colliding_hashes(mut self) -> Options {
        self.hash_seed = Some(HashSeed::COLLIDING);
        self
    }

    // --- behaviour ---

    /// What an acknowledged write survives. Default: [`Durability::Always`].
    pub fn durability(mut self, durability: Durability) -> Options {
        self.durability = durability;
        self
    }

    /// When compaction and checkpoints run. Default: [`Maintenance::Background`].
    pub fn maintenance(mut self, maintenance: Maintenance) -> Options {
        self.maintenance = maintenance;
        self
    }

    /// Whether a missing store is created. Default: [`Create::IfMissing`].
    pub fn create(mut self, create: Create) -> Options {
        self.create = create;
        self
    }

    /// Whether the store may be changed. Default: [`StoreAccess::ReadWrite`]. A read-only store is
    /// never created or compacted, whatever the other options say.
    pub fn access(mut self, access: StoreAccess) -> Options {
        (self.access, self.writers) = (access, Writers::Excluded);
        self
    }

    /// Opens the store read-only, even while another process writes to it. Reads return the state at
    /// the time of opening, except for keys that have expired since. To see later writes, open it
    /// again.
    ///
    /// No lock is taken, so a writer never waits for readers. If it truncates files because its
    /// disk is full, some reads may fail with [`Error::Corrupt`]: open the store again.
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
        (self.access, self.writers) = (StoreAccess::ReadOnly, Writers::Allowed);
        self
    }

    /// How long to wait if another process or handle has the store open. Default: no wait.
    pub fn lock_timeout(mut self, timeout: Duration) -> Options {
        self.lock_timeout = timeout;
        self
    }

    /// The clock that decides when keys expire. Default: [`Timekeeper::Machine`].
    #[cfg(feature = "server")]
    pub fn timekeeper(mut self, timekeeper: Timekeeper) -> Options {
        self.timekeeper = timekeeper;
        self
    }

    /// Maximum key length in bytes. Default and maximum: 64 KiB; minimum: 1. Longer keys that are
    /// already stored can still be read and removed.
    pub fn max_key_length(mut self, bytes: usize) -> Options {
        self.max_key_length = bytes;
        self
    }

    /// Maximum value length in bytes. Default and maximum: 512 MiB; minimum: 0.
    pub fn max_value_length(mut self, bytes: usize) -> Options {
        self.max_value_length = bytes;
        self
    }

    /// How long compaction spares new records, so that [`changes`](crate::KvStore::changes) can read
    /// them. The store grows by all that is written in this time. Compaction drops them earlier only if
    /// the disk is too full to remove a key. Default: zero.
    ///
    /// With any other time, `clear`, `drop_keyspace` and `remove_range` write a record for each key.
    /// The first two use several batches if there are more than about a million keys.
    pub fn keep_changes(mut self, time: Duration) -> Options {
        self.keep_changes = time;
        self
    }

    /// The disk and clocks to use. Default: those of the operating system.
    pub fn disk(mut self, disk: Arc<dyn Disk>) -> Options {
        self.disk = disk;
        self
    }

    // --- performance ---

    /// Segment size in bytes. Default: 64 MiB; 4 KiB to 128 MiB. A batch that does not fit gets a
    /// segment of its own.
    pub fn segment_size(mut self, bytes: u64) -> Options {
        self.segment_size = bytes;
        self
    }

    /// Percentage of stale data in the log at which compaction starts while the store is busy. Less
    /// than four segments of stale data never starts it. An idle store is compacted further.
    /// Default: 25; 5 to 90.
    pub fn compaction_trigger(mut self, percent: u8) -> Options {
        self.compaction_trigger = percent;
        self
    }

    /// Bytes per second that background compaction may read and write in total. Default: 128 MiB;
    /// minimum: 64 KiB; `u64::MAX` for no limit. The limit is ignored while more than half of the
    /// log is stale, and before writers are [slowed](crate::KvStore::slows_writers).
    pub fn compaction_budget(mut self, bytes_a_second: u64) -> Options {
        self.compaction_budget = bytes_a_second;
        self
    }

    /// Bytes appended to the log between two checkpoints of the index. This limits the work of the
    /// next opening. A large index is checkpointed less often. Default: 32 MiB; minimum: 4 KiB.
    pub fn checkpoint_interval(mut self, bytes: u64) -> Options {
        self.checkpoint_interval = bytes;
        self
    }

    /// Memory in bytes that is available for records: in the page cache, and in a cache of the store.
    /// Once the log is larger, the store works to save reads from the disk. Default: no limit.
    pub fn memory_budget(mut self, bytes: u64) -> Options {
        self.memory_budget = bytes;
        self
    }

    /// When compaction compresses values. Default: [`Compression::Auto`].
    pub fn compression(mut self, compression: Compression) -> Options {
        self.compression = compression;
        self
    }

    /// How long a [`Snapshot`](crate::Snapshot) can be read. Checked when
    /// compaction removes files, and several times a second if there are background threads. Default:
    /// 1 hour.
    pub fn snapshot_time(mut self, time: Duration) -> Options {
        self.snapshot_time = time;
        self
    }

    /// Disk space in bytes for files that only snapshots need. Beyond it, the oldest snapshots end.
    /// All of them end when the disk is full. Default: 16 GiB.
    pub fn snapshot_space(mut self, bytes: u64) -> Options {
        self.snapshot_space = bytes;
        self
    }

    /// Memory in bytes for the index entries of keys in hashed keyspaces that were changed since a
    /// snapshot, about 100 bytes for each. Beyond it, all snapshots end. Default: 256 MiB.
    pub fn snapshot_memory(mut self, bytes: u64) -> Options {
        self.snapshot_memory = bytes;
        self
    }

    /// Limits each buffer of background work to this many bytes, but not below 1 MiB. By default,
    /// compaction and expiry each have one of 16 MiB.
    #[cfg(feature = "server")]
    pub fn buffer_size(mut self, bytes: u64) -> Options {
        self.buffer_size = bytes.max(1 << 20);
        self
    }

    /// Replaces the options that do not apply to a read-only store.
    pub(crate) fn adjusted_to_access(self) -> Options {
        match self.access {
            StoreAccess::ReadWrite => self,
            // Closing the store then syncs nothing.
            StoreAccess::ReadOnly => self
                .create(Create::Never)
                .maintenance(Maintenance::Manual)
                .durability(Durability::Always),
        }
    }

    /// Checks that every option is within its limits.
    ///
    /// # Errors
    /// [`Error::InvalidOption`] for the first option that is not.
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
            crate::compression::require("`Compression::Always`")?;
        }
        if let Durability::Interval(interval) = self.durability {
            let millis = u64::try_from(interval.as_millis()).unwrap_or(u64::MAX);
            check("durability interval in milliseconds", millis, 1, 3_600_000)?;
        }
        Ok(())
    }
}
