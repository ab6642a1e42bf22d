//! The store operations that are available to the server. None of them writes a key, because writes
//! go through the write queues.

use std::path::Path;
use std::time::Duration;

use aryavarth::{
    BackupReport, CacheMisses, DiskSpaceStats, EntryRef, ExpiredKeyRemovalMode, ExpiryClock,
    Result, Sequence, Snapshot, Stats, UnixMillis,
};
use aryavarth_topology::Database;
use aryavarth_types::dump;

use super::Data;
use crate::changes::ChangeStream;

impl Data {
    // --- Clocks and expiration ---

    /// Returns the current time on the clock that decides when keys expire.
    #[inline]
    pub fn now(&self) -> UnixMillis {
        self.store.now()
    }

    /// Returns the expiry clock. The server holds this clock back to postpone key expiration while
    /// it is loading data or acting as a replica.
    #[inline]
    pub fn expiry_clock(&self) -> &ExpiryClock {
        self.store.clock()
    }

    /// Returns the current Unix time according to the clock that all nodes share.
    pub fn unix_millis(&self) -> UnixMillis {
        let clock = self.store.clock();
        clock.to_wall_time(clock.unclamped_now())
    }

    /// Returns whether any key may have an expiration time.
    pub fn may_have_expiring_keys(&self) -> bool {
        self.store.may_have_expiring_keys()
    }

    /// Sets whether expired keys are removed in the background.
    pub fn set_expired_key_removal(&self, removal: ExpiredKeyRemovalMode) {
        self.store.set_expired_key_removal(removal);
    }

    // --- Statistics ---

    pub fn store_stats(&self) -> Stats {
        self.store.stats()
    }

    pub fn disk_space(&self) -> Result<DiskSpaceStats> {
        self.store.disk_space_stats()
    }

    pub fn directory(&self) -> &Path {
        self.store.directory()
    }

    pub fn store_id(&self) -> u64 {
        self.store.id()
    }

    /// Returns the store's latest sequence number, which increases with each applied write.
    pub fn last_sequence(&self) -> Sequence {
        self.store.last_version()
    }

    // --- Datasets that are larger than memory ---

    /// Returns whether the data exceeds the available memory, so that a read may block on the disk.
    #[inline]
    pub fn is_larger_than_memory(&self) -> bool {
        self.store.exceeds_memory_budget()
    }

    /// Returns whether reads use direct I/O and bypass the page cache.
    #[inline]
    pub fn uses_direct_io(&self) -> bool {
        self.store.uses_direct_io()
    }

    /// Loads the records that a command did not find in memory, blocking until they have been read.
    pub fn load_cache_misses(&self, misses: CacheMisses) {
        // Do not charge this memory to the request, because the record cache has its own budget.
        aryavarth_base::heap::run_unmetered(|| self.store.fetch_missed_records(misses));
    }

    /// Uses direct I/O to load the records that several commands failed to find in the cache. Any
    /// records that are still missing afterwards must be loaded with [`Data::load_cache_misses`].
    pub fn load_cache_misses_with_direct_io<'m>(
        &self,
        misses: impl IntoIterator<Item = &'m mut CacheMisses>,
    ) {
        self.store.fetch_with_direct_io(misses);
    }

    /// Sets the combined memory budget of the record cache and the page cache, in bytes.
    pub fn set_memory_budget(&self, bytes: u64) {
        self.store.set_memory_budget(bytes);
    }

    // --- reads of committed data ---

    /// Returns the value of a reserved key, which the server stores for its own use.
    pub fn get_reserved_key(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.store.get(key)
    }

    /// Passes the value of a reserved key to `read` without copying it.
    pub fn read_reserved_key<R>(
        &self,
        key: &[u8],
        mut read: impl FnMut(&[u8]) -> R,
    ) -> Result<Option<R>> {
        self.store.reader().read(key, |entry| read(entry.value))
    }

    /// Creates the `changes` keyspace, which also holds bookkeeping records that are not part of
    /// the dataset.
    pub fn open_bookkeeping_keyspace(&self) -> Result<()> {
        ChangeStream::open_keyspace(&self.store, Duration::ZERO).map(drop)
    }

    /// Passes a bookkeeping record to `read`. Returns `None` if the record is missing or
    /// unreadable.
    pub fn read_bookkeeping_record<R>(
        &self,
        key: &[u8],
        read: impl Fn(EntryRef<'_>) -> R,
    ) -> Option<R> {
        self.changes.as_ref()?.keyspace().reader().read(key, read).ok()?
    }

    pub fn snapshot(&self) -> Result<Snapshot> {
        self.store.snapshot()
    }

    /// Creates a reader that dumps complete values from a snapshot taken now.
    pub fn begin_dump(&self) -> Result<dump::DumpReader> {
        dump::DumpReader::new(&self.store)
    }

    // --- databases ---

    /// Creates the staging keyspace that collects a database's new keys while the dataset is being
    /// replaced.
    pub fn open_staging_keyspace(&self, database: Database) -> Result<()> {
        self.databases.open_staging_keyspace(&self.store, database)
    }

    /// Swaps two databases on a standalone server, and notifies the clients that watch their keys.
    /// The caller must have locked all keys.
    pub fn swap_databases(&self, one: Database, other: Database) -> Result<()> {
        let before = [one, other].map(|database| self.databases.keyspace(database));
        self.databases.swap(&self.store, one, other)?;
        for queue_id in self.queue_ids() {
            self.lock_queue(queue_id).swap_watches_and_waiters(before[0], before[1]);
        }
        Ok(())
    }

    // --- durability and backups ---

    /// Blocks until all committed writes are durable on this node.
    pub fn sync(&self) -> Result<()> {
        self.store.sync()
    }

    /// Writes a checkpoint of the index to speed up the next startup, blocking until it is saved.
    pub fn checkpoint(&self) -> Result<()> {
        self.store.checkpoint()
    }

    /// Closes the store. All later reads and writes fail.
    pub fn close(&self) -> Result<()> {
        self.store.clone().close()
    }

    /// Copies this node's store to `directory`, even if it holds only some of the shards.
    pub fn copy_store(&self, directory: impl AsRef<Path>) -> Result<BackupReport> {
        self.store.backup(directory)
    }
}
