//! What only servers and command-line tools need of a store.

use std::cell::Cell;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::clock::ExpiryClock;
use crate::compaction::{Compacted, Progress};
use crate::disk::{Disk, DiskLock};
use crate::error::{Error, Result};
use crate::expiry::{self, DeadlineWatcher, Removal};
use crate::ids::{KeyspaceNumber, Sequence, ShardId, UnixMillis};
use crate::index::{Index, MAX_MARK};
use crate::keyspaces::blind;
use crate::keyspaces::key_index::KeyIndex;
use crate::log::misses::Misses;
use crate::log::reserve::{Claim, Fullness, Room};
use crate::log::sections::SectionOf;
use crate::options::{Maintenance, Options};
use crate::reclaim::pin;
use crate::recovery::{self, RecoveryReport};
use crate::store::batch::WriteBatch;
use crate::store::quarantine::Quarantined;
use crate::store::reader::EntryRef;
use crate::store::scrub::{self, CorruptPlace, Repaired, Scrub};
use crate::store::shard_scan::{ScanStatus, ShardScan};
use crate::store::two_step::Appended;
use crate::store::{Keyspace, KvStore};

/// The number of different marks.
pub const MARKS: usize = MAX_MARK as usize + 1;

/// The disk space at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Free space in bytes.
    pub free: u64,
    /// Bytes reserved for removes and compaction. Not included in `free`.
    pub reserved: u64,
    /// What the free space means for writes.
    pub fullness: Fullness,
}

impl KvStore {
    /// Locks the store in `directory` until the result is dropped, so that it cannot be opened.
    /// `None` if there is no store.
    ///
    /// # Errors
    /// [`Error::Locked`] if the store is open, [`Error::Io`].
    pub fn lock_directory(
        directory: impl AsRef<Path>,
        options: &Options,
    ) -> Result<Option<Box<dyn DiskLock>>> {
        let directory = directory.as_ref();
        let options = options.clone();
        let options = options.create(crate::Create::Never);
        match recovery::lock(&options, directory) {
            Ok((_, lock)) => Ok(Some(lock)),
            Err(Error::NoStore { .. } | Error::UnfinishedCopy { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The folder with the files of the store in `directory`. `None` if there is no store.
    ///
    /// # Errors
    /// [`Error::TwoStores`], [`Error::Io`].
    pub fn folder(disk: &dyn Disk, directory: impl AsRef<Path>) -> Result<Option<PathBuf>> {
        let names = recovery::find(disk, directory.as_ref())?;
        Ok(names.map(|names| names.folder().to_owned()))
    }

    /// The disk of the store, and the folder that has its log.
    pub fn place(&self) -> (&Arc<dyn Disk>, &Path) {
        let segments = &self.contents().segments;
        (&segments.disk, segments.names.folder())
    }

    /// What recovery did when the store was opened.
    pub fn recovery_report(&self) -> RecoveryReport {
        self.open.report
    }

    /// The current time of the expiry clock. It follows the wall clock, except for changes of that
    /// clock while the store is open.
    pub fn now(&self) -> UnixMillis {
        self.clock().now()
    }

    /// The clock that decides when keys expire.
    pub fn clock(&self) -> &ExpiryClock {
        &self.contents().segments.clock
    }

    /// The random number that identifies the store. Copies of its files have the same one.
    pub fn id(&self) -> u64 {
        self.contents().segments.store
    }

    /// The version of the last write.
    pub fn last_version(&self) -> Sequence {
        self.contents().segments.last_sequence()
    }

    /// Whether any key may have an expiry time.
    pub fn may_expire(&self) -> bool {
        expiry::anything_expires(&self.contents().segments)
    }

    /// Replaces [`Options::memory_budget`].
    pub fn set_memory_budget(&self, bytes: u64) {
        self.contents().segments.memory.set(bytes);
        self.contents().segments.check_memory();
    }

    /// Whether the log is larger than its memory budget, so that reads may need the disk.
    #[inline]
    pub fn exceeds_memory(&self) -> bool {
        self.contents().segments.memory.is_exceeded()
    }

    /// Memory of the record cache in bytes.
    pub fn cache_bytes(&self) -> u64 {
        self.contents().segments.memory.cache().map_or(0, |cache| cache.bytes())
    }

    /// Reads records that another thread has missed. They then stay in memory for a while.
    pub fn fetch(&self, misses: Misses) {
        misses.fetch(&self.contents().segments);
    }

    /// Whether [`fetch_directly`](KvStore::fetch_directly) is the best way to read single records.
    pub fn reads_directly(&self) -> bool {
        self.contents().segments.memory.reads_directly()
    }

    /// Reads the short records of several requests at the same time, and removes their misses.
    /// [`fetch`](KvStore::fetch) must read the rest.
    pub fn fetch_directly<'m>(&self, misses: impl IntoIterator<Item = &'m mut Misses>) {
        Misses::fetch_directly(misses, &self.contents().segments);
    }

    /// Pauses the removal of expired keys in the background, or resumes it. Readers do not find
    /// them either way.
    pub fn set_removal(&self, removal: Removal) {
        self.core().expirer.soon.set_removal(removal);
    }

    /// Reports deadlines to `watcher`, instead of an earlier one.
    pub fn set_deadline_watcher(&self, watcher: Arc<dyn DeadlineWatcher>) {
        self.core().expirer.watching.set(watcher);
    }

    /// As [`compact`](KvStore::compact), and reports progress.
    ///
    /// # Errors
    /// As [`compact`](KvStore::compact).
    pub fn compact_with(&self, mut progress: impl FnMut(Progress)) -> Result<Compacted> {
        self.core().compact(&mut progress)
    }

    /// Replaces the marks of all keys: each by that for which it stands in `new`.
    pub fn translate_marks(&self, new: &[u8; MARKS]) {
        self.each_hashed_index(|index| index.translate_marks(new));
    }

    /// Sets the marks of all keys to 0, and frees their memory.
    pub fn forget_marks(&self) {
        self.each_hashed_index(Index::forget_marks);
    }

    fn each_hashed_index(&self, act: impl Fn(&Index)) {
        for keyspace in self.contents().keyspaces.all() {
            if let KeyIndex::Hashed(index) = &keyspace.index {
                act(index);
            }
        }
    }
}

/// Writes whose sync is left to the caller.
impl KvStore {
    /// Appends a batch, which must not be empty, to the log: the first step of a write. The batch
    /// is not synced, and readers see it only after [`apply`](KvStore::apply). Until then the
    /// caller must be the only writer. Expiry times are those of the
    /// [expiry clock](ExpiryClock), not times of day.
    ///
    /// # Panics
    /// If the batch has conditions.
    ///
    /// # Errors
    /// As [`write`](Keyspace::write), without
    /// [`OutcomeUnknown`](Error::OutcomeUnknown).
    pub fn append(&self, batch: &WriteBatch) -> Result<Appended> {
        batch.check_store(self.open.identity)?;
        self.core().writer.append_only(batch)
    }

    /// Applies a batch to the index: the second step of a write. Batches must be applied in the
    /// order of their appends.
    ///
    /// # Errors
    /// [`OutcomeUnknown`](Error::OutcomeUnknown). The store then accepts no more writes,
    /// because the log has records that the index lacks.
    ///
    /// # Panics
    /// If `appended` belongs to another batch.
    pub fn apply(&self, batch: &WriteBatch, appended: Appended) -> Result<Sequence> {
        self.core().writer.apply_appended(batch, appended)
    }

    /// Writes a batch without waiting for the disk, regardless of the store's durability option.
    /// [`sync`](KvStore::sync) makes it durable. Expiry times as for [`append`](KvStore::append).
    ///
    /// # Panics
    /// If the batch has conditions.
    pub fn write_unsynced(&self, batch: &WriteBatch) -> Result<Sequence> {
        batch.assert_unconditional();
        if batch.is_empty() {
            return self.write(batch);
        }
        batch.check_store(self.open.identity)?;
        self.core().writer.write_unsynced(&batch.to_vec(), batch.claim())
    }
}

/// Disk space.
impl KvStore {
    /// The free space on the disk.
    ///
    /// # Errors
    /// [`Error::Closed`], [`Error::Io`].
    pub fn space(&self) -> Result<Space> {
        let core = self.core();
        core.contents.check_open()?;
        let reserve = &core.contents.segments.reserve;
        let folder = core.contents.segments.names.folder();
        let free = core.contents.segments.disk.free_space(folder);
        let free = free.map_err(|error| Error::io("look at", folder, error))?;
        Ok(Space { free, reserved: reserve.held(), fullness: reserve.look() })
    }

    /// Lets compaction free space even if that is only a few segments. For stores with limited
    /// data, in which the records that are removed are next to each other. A small volume then gets
    /// small segments, and a write that finds the disk full compacts the log before it is refused.
    pub fn save_space(&self, yes: bool) {
        self.core().compactor.saves_space.store(yes, Ordering::Relaxed);
        if yes {
            self.contents().segments.fit_to_volume();
        }
    }

    /// Makes compaction check at once whether the disk lacks space.
    pub fn hurry_compaction(&self) {
        self.core().signals.wake_maintenance();
    }

    /// [`Stats::keys`](crate::Stats::keys) alone: the number of entries in all indexes.
    pub fn indexed_records(&self) -> u64 {
        self.contents().keyspaces.len()
    }

    /// How full the disk is. Cheap enough to call before each write.
    pub fn fullness(&self) -> Fullness {
        let core = self.core();
        let segments = &core.contents.segments;
        if core.options.maintenance == Maintenance::Background {
            return match segments.reserve.fullness() {
                // The reserve may only be lent to compaction, so updates should wait instead of failing.
                Fullness::Exhausted if core.compactor.is_running() => Fullness::Backlogged,
                fullness => fullness,
            };
        }
        // Without a maintenance thread, the reserve is restored here, and waiting frees nothing.
        if segments.reserve.is_short() {
            let _ = segments.restore_reserve(0);
        }
        segments.reserve.fullness().min(Fullness::Exhausted)
    }

    /// Returns how many bytes a write with this claim could use if the disk had no free space.
    pub fn reserved_room(&self, claim: Claim) -> u64 {
        self.contents().segments.reserve.reserved_room(claim)
    }

    /// Returns the disk space that writes can use. This is cheap enough to call before each write.
    pub fn room(&self) -> Room {
        self.contents().segments.reserve.recent_room()
    }

    /// Asks compaction to make room for a write of `bytes`, without waiting for it. The store is
    /// [`Fullness::Backlogged`] until the write fits, for two seconds at most. This has no effect if
    /// there is too little garbage, or no maintenance thread.
    pub fn request_room(&self, claim: Claim, bytes: u64) {
        if self.core().options.maintenance == Maintenance::Background {
            self.contents().segments.reserve.request(claim, bytes);
            self.hurry_compaction();
        }
    }

    /// [Requests room](KvStore::request_room), blocks until the request has ended, and returns whether
    /// the write fits. The caller must not hold a reader, because compaction waits for readers.
    pub fn await_room(&self, claim: Claim, bytes: u64) -> bool {
        if self.core().options.maintenance == Maintenance::Background {
            self.core().compactor.await_room(claim, bytes);
        }
        bytes <= self.contents().segments.reserve.current_room().now(claim)
    }

    /// Whether there is space for removes and entries of replicated logs.
    pub fn takes_removes(&self) -> bool {
        self.fullness() < Fullness::Full || self.contents().segments.reserve.takes_removes()
    }

    /// [`Stats::live_bytes`](crate::Stats::live_bytes) alone, but a record that compaction has just
    /// copied counts only once. Cheap enough to call ten times a second.
    pub fn live_bytes(&self) -> u64 {
        let segments = self.contents().segments.all();
        let (log, stale) = segments.iter().fold((0_u64, 0_u64), |(log, stale), segment| {
            (log + segment.records_length(), stale + segment.outdated())
        });
        log.saturating_sub(stale)
    }
}

/// Scans in the order of the log.
impl KvStore {
    /// From now on, indexes the log by the sections of its keys, and lets compaction store the records
    /// of a section together. A store must get the same function each time it is opened.
    pub fn index_sections(&self, section_of: SectionOf) {
        self.contents().segments.section_of.get_or_init(|| section_of);
    }

    /// Starts a scan of the live records written through the logs of `shards`, or outside any
    /// replicated log, before version `older_than`.
    ///
    /// # Errors
    /// [`Error::Closed`].
    pub fn begin_shard_scan(
        &self,
        shards: RangeInclusive<ShardId>,
        older_than: Sequence,
    ) -> Result<ShardScan> {
        ShardScan::begin(self.contents(), shards, older_than)
    }

    /// Reads about `bytes` of the log and passes live records to `show`. `wanted` selects the keys.
    /// The index is not searched for other keys, which saves most of the work.
    ///
    /// Records that are live from the start of the scan to its end are shown at least once. Records
    /// that are replaced, removed or expire meanwhile may be shown.
    ///
    /// # Errors
    /// [`Error::Closed`]; [`Error::Corrupt`] if a live record cannot be read; [`Error::Io`].
    pub fn scan_shard(
        &self,
        scan: &mut ShardScan,
        bytes: u64,
        wanted: impl Fn(&[u8]) -> bool,
        show: impl FnMut(EntryRef<'_>),
    ) -> Result<ScanStatus> {
        scan.step(self.contents(), bytes, wanted, show)
    }
}

/// Finding and repairing corruption.
impl KvStore {
    /// Starts to check all current records.
    ///
    /// # Errors
    /// [`Error::Closed`].
    pub fn begin_scrub(&self) -> Result<Scrub> {
        Scrub::begin(self.contents())
    }

    /// Checks about `bytes` of the log and passes each corrupt place to `found`: every affected
    /// key, and every place that no key needs.
    ///
    /// # Errors
    /// [`Error::Closed`]; [`Error::Io`] or [`Error::Corrupt`] if a segment cannot be read at all.
    /// The next call continues with the next segment.
    pub fn scrub(
        &self,
        scrub: &mut Scrub,
        bytes: u64,
        found: impl FnMut(CorruptPlace),
    ) -> Result<ScanStatus> {
        scrub.step(self.contents(), bytes, found)
    }

    /// Restores a corrupt record, given its original key and value. The checksum of the record
    /// proves that they are correct. Durable on return.
    ///
    /// Records that were replaced meanwhile are also restored, because the next opening may read
    /// them.
    ///
    /// # Errors
    /// [`Error::Closed`], [`Error::Io`].
    pub fn repair_record(&self, corruption: &Error, key: &[u8], value: &[u8]) -> Result<Repaired> {
        scrub::repair_record(self.contents(), corruption, key, value)
    }

    /// Passes the entry of a key in any keyspace to `take`, which may be called twice.
    ///
    /// # Errors
    /// Those of [`get`](Keyspace::get), and [`Error::NoKeyspace`].
    pub fn read_in<R>(
        &self,
        keyspace: KeyspaceNumber,
        key: &[u8],
        mut take: impl FnMut(EntryRef<'_>) -> R,
    ) -> Result<Option<R>> {
        let guard = pin();
        let keyspace = self.contents().keyspace(keyspace, &guard)?;
        self.contents().read(keyspace, key, |record| take(EntryRef::of(record)))
    }

    /// Whether a corrupt record was found whose key cannot be determined, since the store was
    /// opened.
    pub fn hides_keys(&self) -> bool {
        self.contents().hides_keys.load(Ordering::Acquire)
    }

    /// Records that there is a corrupt record whose key cannot be determined, found before the
    /// store was opened.
    pub fn note_hidden_keys(&self) {
        self.contents().hides_keys.store(true, Ordering::Release);
    }

    /// Whether the next opening skips this corrupt place.
    ///
    /// # Errors
    /// [`Error::Closed`].
    pub fn is_quarantined(&self, corruption: &Error) -> Result<bool> {
        let core = self.core();
        core.contents.check_open()?;
        Ok(core
            .place_of(corruption)
            .is_none_or(|(segment, offset)| offset < segment.replay_start()))
    }

    /// Makes the next opening skip this corrupt place if no data there is needed. Writes a
    /// checkpoint that covers it.
    ///
    /// # Errors
    /// [`Error::Closed`], [`Error::DiskFull`], [`Error::Fenced`], [`Error::Io`].
    pub fn quarantine(&self, corruption: &Error) -> Result<Quarantined> {
        let core = self.core();
        core.contents.check_open()?;
        match core.place_of(corruption) {
            Some((segment, offset)) => core.quarantine(&segment, offset),
            // A removed segment is not read.
            None => Ok(Quarantined::Yes),
        }
    }
}

impl Keyspace {
    /// As [`len`](Keyspace::len), but never waits for the device. Rarely it is a little too low.
    pub fn estimated_len(&self) -> u64 {
        self.state.index.len()
    }

    /// Whether [`len`](Keyspace::len) would now have to read records.
    pub fn len_needs_disk(&self) -> bool {
        self.state.index.exact_len().is_none()
    }

    /// Number of keys other than `keys`, which must be distinct. Writers wait during the count.
    pub fn len_without<'k>(&self, keys: impl IntoIterator<Item = &'k [u8]>) -> Result<u64> {
        let core = self.core();
        let keyspace = &*self.state;
        core.contents.check_open()?;
        let _pause = blind::complete(&core.contents.segments, keyspace);
        let _index = keyspace.index.lock();
        let guard = pin();
        keys.into_iter().try_fold(keyspace.index.len(), |others, key| {
            let found = core.contents.find(&guard, keyspace, core.contents.hash(key), key)?;
            Ok(others - u64::from(found.is_some()))
        })
    }

    /// Replaces the mark of a key, a number below [`MARKS`]. It is 0 for a new key, and after the store
    /// was opened. Marks are hints: rarely, another key gets the change, too. Takes no lock, and reads
    /// no record.
    #[inline]
    pub fn change_mark(&self, key: &[u8], change: impl Fn(u8) -> u8) {
        if let KeyIndex::Hashed(index) = &self.state.index {
            index.change_mark(&pin(), self.contents().hash(key), change);
        }
    }

    /// The mark of a key.
    pub fn mark(&self, key: &[u8]) -> u8 {
        let found = Cell::new(0);
        self.change_mark(key, |mark| {
            found.set(mark);
            mark
        });
        found.get()
    }
}
