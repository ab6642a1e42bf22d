//! What the server may do with the store. No operation here writes a key: the queues do that.

use std::path::Path;
use std::time::Duration;

use aryavarth::{
    BackupReport, EntryRef, ExpiryClock, Misses, Removal, Result, Sequence, Snapshot, Space, Stats,
    UnixMillis,
};
use aryavarth_topology::Database;
use aryavarth_types::dump;

use super::Data;
use crate::changes::ChangeStream;

impl Data {
    // --- time ---

    /// The time by which keys expire.
    #[inline]
    pub fn now(&self) -> UnixMillis {
        self.store.now()
    }

    /// For loads and replicas, which hold expiry back.
    #[inline]
    pub fn expiry_clock(&self) -> &ExpiryClock {
        self.store.clock()
    }

    /// The time of day by the clock that all nodes share.
    pub fn time_of_day(&self) -> UnixMillis {
        let clock = self.store.clock();
        clock.time_of_day(clock.running())
    }

    /// Whether any key may have a deadline.
    pub fn may_expire(&self) -> bool {
        self.store.may_expire()
    }

    /// Sets whether expired keys are removed in the background.
    pub fn set_removal(&self, removal: Removal) {
        self.store.set_removal(removal);
    }

    // --- figures ---

    pub fn store_stats(&self) -> Stats {
        self.store.stats()
    }

    pub fn disk_space(&self) -> Result<Space> {
        self.store.space()
    }

    pub fn directory(&self) -> &Path {
        self.store.directory()
    }

    pub fn store_id(&self) -> u64 {
        self.store.id()
    }

    /// Grows with each applied write.
    pub fn last_version(&self) -> Sequence {
        self.store.last_version()
    }

    // --- data that is larger than memory ---

    /// Whether a read may have to wait for the disk.
    #[inline]
    pub fn exceeds_memory(&self) -> bool {
        self.store.exceeds_memory()
    }

    /// Whether reads bypass the page cache.
    #[inline]
    pub fn reads_directly(&self) -> bool {
        self.store.reads_directly()
    }

    /// Brings the records that a command has missed into memory. Blocks.
    pub fn fetch(&self, misses: Misses) {
        // The record cache has a budget of its own.
        aryavarth_base::heap::exempt(|| self.store.fetch(misses));
    }

    /// The same for several commands, with direct reads. What remains needs [`Data::fetch`].
    pub fn fetch_directly<'m>(&self, misses: impl IntoIterator<Item = &'m mut Misses>) {
        self.store.fetch_directly(misses);
    }

    /// Sets the bytes for the record cache and the page cache together.
    pub fn set_memory_budget(&self, bytes: u64) {
        self.store.set_memory_budget(bytes);
    }

    // --- reads of committed data ---

    /// The value of a key that the server stores for itself.
    pub fn reserved_value(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.store.get(key)
    }

    /// Looks at such a value without a copy.
    pub fn read_reserved<R>(
        &self,
        key: &[u8],
        mut read: impl FnMut(&[u8]) -> R,
    ) -> Result<Option<R>> {
        self.store.reader().read(key, |entry| read(entry.value))
    }

    /// Creates the keyspace `changes`, which also has the records that are no part of the data.
    pub fn open_bookkeeping(&self) -> Result<()> {
        ChangeStream::open_keyspace(&self.store, Duration::ZERO).map(drop)
    }

    /// Looks at such a record. `None` if it is missing or cannot be read.
    pub fn read_bookkeeping<R>(&self, key: &[u8], read: impl Fn(EntryRef<'_>) -> R) -> Option<R> {
        self.changes.as_ref()?.keyspace().reader().read(key, read).ok()?
    }

    pub fn snapshot(&self) -> Result<Snapshot> {
        self.store.snapshot()
    }

    /// Begins to read whole values as they are now.
    pub fn begin_dump(&self) -> Result<dump::Reader> {
        dump::Reader::new(&self.store)
    }

    // --- databases ---

    /// Creates the keyspace in which a replacement collects the new keys of a database.
    pub fn open_staged(&self, database: Database) -> Result<()> {
        self.databases.open_staged(&self.store, database)
    }

    /// Exchanges two databases of a single server, and notifies the clients that watch their keys.
    /// The caller has locked all keys.
    pub fn swap_databases(&self, one: Database, other: Database) -> Result<()> {
        let before = [one, other].map(|database| self.databases.keyspace(database));
        self.databases.swap(&self.store, one, other)?;
        for queue_id in self.queue_ids() {
            self.lock_queue(queue_id).swap_watched(before[0], before[1]);
        }
        Ok(())
    }

    // --- durability and backups ---

    /// Makes all committed writes durable on this node. Blocks.
    pub fn sync(&self) -> Result<()> {
        self.store.sync()
    }

    /// Saves the index, so that the next start is quick. Blocks.
    pub fn checkpoint(&self) -> Result<()> {
        self.store.checkpoint()
    }

    /// Closes the store. All later reads and writes fail.
    pub fn close(&self) -> Result<()> {
        self.store.clone().close()
    }

    /// Copies the store of this node, whichever shards it has.
    pub fn copy_store(&self, directory: impl AsRef<Path>) -> Result<BackupReport> {
        self.store.backup(directory)
    }
}
