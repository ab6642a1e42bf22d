//! Store operations that only servers and command-line tools need.

use std::cell::Cell;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::clock::ExpiryClock;
use crate::compaction::{Compacted, Progress};
use crate::disk::{Disk, DiskLock};
use crate::error::{Error, Result};
use crate::expiry::{self, DeadlineWatcher, ExpiredKeyRemovalMode};
use crate::ids::{KeyspaceNumber, Sequence, ShardId, UnixMillis};
use crate::index::{Index, MAX_MARK};
use crate::keyspaces::blind;
use crate::keyspaces::key_index::KeyIndex;
use crate::log::misses::CacheMisses;
use crate::log::reserve::{AvailableSpace, DiskFullness, SpaceClaim};
use crate::log::sections::SectionOf;
use crate::options::{Maintenance, Options};
use crate::reclaim::pin;
use crate::recovery::{self, RecoveryReport};
use crate::store::integrity::quarantine::QuarantineOutcome;
use crate::store::integrity::scrub::{self, RepairOutcome, Scrub, ScrubFinding};
use crate::store::read::reader::EntryRef;
use crate::store::read::shard_scan::{ScanStatus, ShardScan};
use crate::store::write::batch::WriteBatch;
use crate::store::write::two_step::AppendedBatch;
use crate::store::{Keyspace, KvStore};

/// The number of distinct values of a mark, the small in-memory hint that an index keeps for each
/// key.
pub const MARKS: usize = MAX_MARK as usize + 1;

/// A measurement of the disk space available to a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpaceStats {
    /// Free space in bytes.
    pub free: u64,
    /// Bytes reserved for removals and compaction, which are not included in `free`.
    pub reserved: u64,
    /// How full the disk is, which determines the kinds of writes that are accepted.
    pub fullness: DiskFullness,
}

impl KvStore {
    /// Locks the store in `directory` so that it cannot be opened until the returned lock is
    /// dropped. Returns `None` if there is no store.
    ///
    /// # Errors
    /// Returns [`Error::Locked`] if the store is open, or [`Error::Io`] if disk access fails.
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

    /// Returns the folder that holds the files of the store in `directory`, or `None` if there is
    /// no store.
    ///
    /// # Errors
    /// Returns [`Error::TwoStores`] if the directory contains two stores, or [`Error::Io`] if it
    /// cannot be read.
    pub fn find_store_folder(
        disk: &dyn Disk,
        directory: impl AsRef<Path>,
    ) -> Result<Option<PathBuf>> {
        let names = recovery::find(disk, directory.as_ref())?;
        Ok(names.map(|names| names.folder().to_owned()))
    }

    /// Returns the store's disk and the folder that contains its log.
    pub fn disk_and_log_folder(&self) -> (&Arc<dyn Disk>, &Path) {
        let segments = &self.contents().segments;
        (&segments.disk, segments.names.folder())
    }

    /// Returns statistics about the recovery performed when the store was opened.
    pub fn recovery_report(&self) -> RecoveryReport {
        self.open.report
    }

    /// Returns the current time on the expiry clock, which follows the wall clock but ignores
    /// adjustments made while the store is open.
    pub fn now(&self) -> UnixMillis {
        self.clock().now()
    }

    /// Returns the clock that determines when keys expire.
    pub fn clock(&self) -> &ExpiryClock {
        &self.contents().segments.clock
    }

    /// Returns the store's random ID. Copies of the store's files have the same ID.
    pub fn id(&self) -> u64 {
        self.contents().segments.store
    }

    /// Returns the sequence number of the most recent write.
    pub fn last_version(&self) -> Sequence {
        self.contents().segments.last_sequence()
    }

    /// Returns whether any key in the store may have an expiry time.
    pub fn may_have_expiring_keys(&self) -> bool {
        expiry::has_expiring_records(&self.contents().segments)
    }

    /// Changes [`Options::memory_budget`] while the store is open.
    pub fn set_memory_budget(&self, bytes: u64) {
        self.contents().segments.memory.set(bytes);
        self.contents().segments.resize_cache_for_memory_budget();
    }

    /// Returns whether the log is larger than the memory budget, in which case reads may have to go
    /// to disk.
    #[inline]
    pub fn exceeds_memory_budget(&self) -> bool {
        self.contents().segments.memory.is_exceeded()
    }

    /// Returns the memory used by the record cache in bytes.
    pub fn cache_bytes(&self) -> u64 {
        self.contents().segments.memory.cache().map_or(0, |cache| cache.memory_usage())
    }

    /// Loads records that another thread did not find in memory. They remain cached for a while
    /// afterwards.
    pub fn fetch_missed_records(&self, misses: CacheMisses) {
        misses.fetch(&self.contents().segments);
    }

    /// Returns whether [`fetch_with_direct_io`](KvStore::fetch_with_direct_io) is the most
    /// efficient way to read individual records.
    pub fn uses_direct_io(&self) -> bool {
        self.contents().segments.memory.uses_direct_io()
    }

    /// Uses direct I/O to concurrently read the short records that several requests did not find in
    /// memory, and removes those records from `misses`. The remaining records must be read with
    /// [`fetch_missed_records`](KvStore::fetch_missed_records).
    pub fn fetch_with_direct_io<'m>(&self, misses: impl IntoIterator<Item = &'m mut CacheMisses>) {
        CacheMisses::fetch_with_direct_io(misses, &self.contents().segments);
    }

    /// Pauses or resumes the background removal of expired keys. Expired keys are invisible to
    /// readers either way.
    pub fn set_expired_key_removal(&self, removal: ExpiredKeyRemovalMode) {
        self.core().expirer.soon.set_removal_mode(removal);
    }

    /// Registers `watcher` to be notified of key deadlines, replacing any previous watcher.
    pub fn set_deadline_watcher(&self, watcher: Arc<dyn DeadlineWatcher>) {
        self.core().expirer.watching.set(watcher);
    }

    /// Compacts the store like [`compact`](KvStore::compact), reporting progress to the callback.
    ///
    /// # Errors
    /// Returns the same errors as [`compact`](KvStore::compact).
    pub fn compact_with_progress(&self, mut progress: impl FnMut(Progress)) -> Result<Compacted> {
        self.core().compact(&mut progress)
    }

    /// Remaps the marks of all keys, replacing each mark `m` with `new[m]`.
    pub fn remap_key_marks(&self, new: &[u8; MARKS]) {
        self.each_hashed_index(|index| index.remap_marks(new));
    }

    /// Sets the marks of all keys to 0, and frees their memory.
    pub fn reset_key_marks(&self) {
        self.each_hashed_index(Index::reset_marks);
    }

    fn each_hashed_index(&self, act: impl Fn(&Index)) {
        for keyspace in self.contents().keyspaces.all() {
            if let KeyIndex::Hashed(index) = &keyspace.index {
                act(index);
            }
        }
    }
}

/// Writes for which the caller is responsible for syncing.
impl KvStore {
    /// Appends a non-empty batch to the log, as the first step of a two-step write.
    ///
    /// The batch is not synced, and becomes visible only after [`apply`](KvStore::apply). The
    /// caller must be the only writer until then. Expiry times are interpreted on the
    /// [expiry clock](ExpiryClock), not as wall-clock times.
    ///
    /// # Panics
    /// Panics if the batch has conditions.
    ///
    /// # Errors
    /// Fails like [`write`](Keyspace::write), except that it never returns
    /// [`OutcomeUnknown`](Error::OutcomeUnknown).
    pub fn append(&self, batch: &WriteBatch) -> Result<AppendedBatch> {
        batch.check_same_store(self.open.identity)?;
        self.core().writer.append_without_applying(batch)
    }

    /// Applies an appended batch to the index, as the second step of a two-step write. Batches must
    /// be applied in the order in which they were appended.
    ///
    /// # Errors
    /// Returns [`OutcomeUnknown`](Error::OutcomeUnknown) on failure. The store then rejects further
    /// writes, because the log contains records that are missing from the index.
    ///
    /// # Panics
    /// Panics if `appended` belongs to a different batch.
    pub fn apply(&self, batch: &WriteBatch, appended: AppendedBatch) -> Result<Sequence> {
        self.core().writer.apply_appended_batch(batch, appended)
    }

    /// Writes a batch without waiting for the disk, regardless of the store's durability option.
    /// Call [`sync`](KvStore::sync) to make it durable. Expiry times are interpreted as in
    /// [`append`](KvStore::append).
    ///
    /// # Panics
    /// Panics if the batch has conditions.
    pub fn write_unsynced(&self, batch: &WriteBatch) -> Result<Sequence> {
        batch.assert_unconditional();
        if batch.is_empty() {
            return self.write(batch);
        }
        batch.check_same_store(self.open.identity)?;
        self.core().writer.write_unsynced(&batch.to_vec(), batch.space_claim())
    }
}

/// Monitoring and managing disk space.
impl KvStore {
    /// Returns the free and reserved space on the store's disk.
    ///
    /// # Errors
    /// Returns [`Error::Closed`] if the store is closed, or [`Error::Io`] if the disk cannot be
    /// queried.
    pub fn disk_space_stats(&self) -> Result<DiskSpaceStats> {
        let core = self.core();
        core.contents.check_open()?;
        let reserve = &core.contents.segments.reserve;
        let folder = core.contents.segments.names.folder();
        let free = core.contents.segments.disk.free_space(folder);
        let free = free.map_err(|error| Error::io("look at", folder, error))?;
        Ok(DiskSpaceStats {
            free,
            reserved: reserve.reserved_bytes(),
            fullness: reserve.refresh_fullness(),
        })
    }

    /// Makes compaction reclaim space even when it would free only a few segments.
    ///
    /// This is intended for size-limited stores, in which removed records tend to be adjacent. In
    /// this mode, the store uses small segments if its volume is small. If a write finds the disk
    /// full, the store also tries to compact the log before it rejects the write.
    pub fn set_aggressive_compaction(&self, enabled: bool) {
        self.core().compactor.saves_space.store(enabled, Ordering::Relaxed);
        if enabled {
            self.contents().segments.cap_segment_size_for_volume();
        }
    }

    /// Wakes compaction so that it immediately checks whether the disk is low on space.
    pub fn wake_compaction(&self) {
        self.core().signals.wake_maintenance();
    }

    /// Returns the number of entries in all indexes. This equals
    /// [`Stats::keys`](crate::Stats::keys), without computing the other statistics.
    pub fn indexed_record_count(&self) -> u64 {
        self.contents().keyspaces.len()
    }

    /// Returns how full the disk is. This is cheap enough to call before every write.
    pub fn disk_fullness(&self) -> DiskFullness {
        let core = self.core();
        let segments = &core.contents.segments;
        if core.options.maintenance == Maintenance::Background {
            let fullness = segments.reserve.fullness();
            if fullness >= DiskFullness::Tight && segments.reserve.should_wait_for_compaction() {
                return DiskFullness::Backlogged;
            }
            if fullness != DiskFullness::Exhausted {
                return fullness;
            }
            // Count the garbage again before updates are rejected, because the last count was taken
            // before the write that used up the space.
            segments.reserve.set_quotas(segments.reserve_quotas(0));
            return segments.reserve.fullness();
        }
        // There is no maintenance thread, so restore the disk reserve here. Writers should not wait
        // either, because nothing would free space in the meantime.
        if segments.reserve.is_partly_used() {
            let _ = segments.replenish_disk_reserve(0);
        }
        segments.reserve.fullness().min(DiskFullness::Exhausted)
    }

    /// Returns how many reserved bytes the given kind of write could use if the disk had no free
    /// space.
    pub fn available_reserved_bytes(&self, claim: SpaceClaim) -> u64 {
        self.contents().segments.reserve.available_reserved_bytes(claim)
    }

    /// Enlarges the disk reserve so that one large batch of removals fits on a full disk, as far as
    /// the free space allows. The `bytes` callback returns the size of that batch. This replaces
    /// any earlier request.
    ///
    /// No extra space is reserved, and `bytes` is not called, while the volume has more than 1 GiB
    /// to spare, or if the store [saves space](KvStore::set_aggressive_compaction). The caller
    /// should therefore repeat the request periodically.
    pub fn reserve_for_bulk_removal(&self, bytes: impl FnOnce() -> u64) {
        const AMPLE_SPACE: u64 = 1 << 30;
        let segments = &self.contents().segments;
        let reserve = &segments.reserve;
        let Ok(space) = self.disk_space_stats() else { return };
        let is_needed = space.free.saturating_add(space.reserved) <= AMPLE_SPACE
            && !self.core().compactor.saves_space.load(Ordering::Relaxed);
        let bytes = if is_needed { bytes() } else { 0 };
        let mut has_changed = false;
        if bytes > 0 || reserve.bulk_removal_bytes() > 0 {
            reserve.set_quotas(segments.reserve_quotas(0));
            has_changed = reserve.resize_for_bulk_removal(bytes);
        }
        let may_be_oversized = reserve.allow_shrinking();
        if has_changed || may_be_oversized {
            // If this fails, the reserve is restored to its full size before the log grows again.
            let _ = segments.replenish_disk_reserve(0);
        }
    }

    /// Returns the disk space that writes can use. This is cheap enough to call before each write.
    pub fn available_space(&self) -> AvailableSpace {
        self.contents().segments.reserve.cached_available_space()
    }

    /// Asks compaction to free enough disk space for a write of `bytes`, without waiting for it.
    /// Returns whether the write fits now or is expected to fit after compaction.
    ///
    /// The store reports [`DiskFullness::Backlogged`] until the write fits, for at most two
    /// seconds. The call has no effect if there is too little garbage or no maintenance thread.
    pub fn request_space(&self, claim: SpaceClaim, bytes: u64) -> bool {
        let segments = &self.contents().segments;
        if self.core().options.maintenance != Maintenance::Background {
            return bytes <= segments.reserve.measure_available_space().available_now(claim);
        }
        segments.reserve.set_quotas(segments.reserve_quotas(0));
        let will_fit = segments.reserve.request_space(claim, bytes);
        self.wake_compaction();
        will_fit
    }

    /// Returns whether there is enough disk space for removals and replicated log entries.
    pub fn has_space_for_removals(&self) -> bool {
        self.disk_fullness() < DiskFullness::Full
            || self.contents().segments.reserve.has_space_for_removals()
    }

    /// Returns [`Stats::live_bytes`](crate::Stats::live_bytes) without computing the other
    /// statistics. Unlike that field, the result counts a record only once if compaction has just
    /// copied it. This is cheap enough to call ten times per second.
    pub fn live_bytes(&self) -> u64 {
        let segments = self.contents().segments.all();
        let (log, stale) = segments.iter().fold((0_u64, 0_u64), |(log, stale), segment| {
            (log + segment.total_record_bytes(), stale + segment.outdated_bytes())
        });
        log.saturating_sub(stale)
    }
}

/// Scanning records in log order.
impl KvStore {
    /// Starts maintaining a section index for the log, and lets compaction group records by
    /// section. A section is a group of keys, and `section_of` returns the section of each key. The
    /// same function must be supplied every time the store is opened.
    pub fn enable_section_index(&self, section_of: SectionOf) {
        self.contents().segments.section_of.get_or_init(|| section_of);
    }

    /// Starts a scan of the live records whose version is below `older_than`. The scan covers
    /// records written through the replicated logs of `shards`, as well as records written outside
    /// any replicated log.
    ///
    /// # Errors
    /// Returns [`Error::Closed`] if the store is closed.
    pub fn begin_shard_scan(
        &self,
        shards: RangeInclusive<ShardId>,
        older_than: Sequence,
    ) -> Result<ShardScan> {
        ShardScan::begin(self.contents(), shards, older_than)
    }

    /// Advances a scan by roughly `bytes` of the log, calling `show` for each live record whose key
    /// `wanted` accepts. Other keys are not looked up in the index, which saves most of the work.
    ///
    /// A record that stays live for the whole scan is reported at least once. A record that is
    /// replaced, is removed or expires during the scan may or may not be reported.
    ///
    /// # Errors
    /// Returns [`Error::Corrupt`] if a live record cannot be read, [`Error::Io`] if disk access
    /// fails, or [`Error::Closed`] if the store is closed.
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
    /// Starts a scrub, which verifies all current records.
    ///
    /// # Errors
    /// Returns [`Error::Closed`] if the store is closed.
    pub fn begin_scrub(&self) -> Result<Scrub> {
        Scrub::begin(self.contents())
    }

    /// Verifies roughly `bytes` more of the log. Calls `found` for each key affected by corruption,
    /// and for each corrupt position that affects no key.
    ///
    /// # Errors
    /// Returns [`Error::Closed`] if the store is closed. Returns [`Error::Io`] or
    /// [`Error::Corrupt`] if a segment cannot be read at all, in which case the next call continues
    /// with the following segment.
    pub fn scrub(
        &self,
        scrub: &mut Scrub,
        bytes: u64,
        found: impl FnMut(ScrubFinding),
    ) -> Result<ScanStatus> {
        scrub.step(self.contents(), bytes, found)
    }

    /// Repairs a corrupt record in place, given its original key and value, which are validated
    /// against the record's checksum. The repair is durable when this returns.
    ///
    /// A record that has since been superseded is repaired too, because recovery may still read it.
    ///
    /// # Errors
    /// Returns [`Error::Closed`] if the store is closed, or [`Error::Io`] if disk access fails.
    pub fn repair_record(
        &self,
        corruption: &Error,
        key: &[u8],
        value: &[u8],
    ) -> Result<RepairOutcome> {
        scrub::repair_record(self.contents(), corruption, key, value)
    }

    /// Calls `take` with the entry for `key` in the given keyspace. `take` may be called twice.
    ///
    /// # Errors
    /// Fails like [`get`](Keyspace::get), or with [`Error::NoKeyspace`] if the keyspace does not
    /// exist.
    pub fn read_in_keyspace<R>(
        &self,
        keyspace: KeyspaceNumber,
        key: &[u8],
        mut take: impl FnMut(EntryRef<'_>) -> R,
    ) -> Result<Option<R>> {
        let guard = pin();
        let keyspace = self.contents().keyspace(keyspace, &guard)?;
        self.contents().read(keyspace, key, |record| take(EntryRef::from_record(record)))
    }

    /// Returns whether a corrupt record with an unidentifiable key has been found since the store
    /// was opened.
    pub fn has_unreadable_keys(&self) -> bool {
        self.contents().hides_keys.load(Ordering::Acquire)
    }

    /// Records that a corrupt record with an unidentifiable key was found before the store was
    /// opened.
    pub fn mark_has_unreadable_keys(&self) {
        self.contents().hides_keys.store(true, Ordering::Release);
    }

    /// Returns whether the next recovery will skip the part of the log in which `corruption` was
    /// found.
    ///
    /// # Errors
    /// Returns [`Error::Closed`] if the store is closed.
    pub fn is_quarantined(&self, corruption: &Error) -> Result<bool> {
        let core = self.core();
        core.contents.check_open()?;
        Ok(core
            .locate_corruption(corruption)
            .is_none_or(|(segment, offset)| offset < segment.replay_start()))
    }

    /// Writes a checkpoint that covers the corrupt position, so that the next recovery skips that
    /// position. This is possible only if none of the data there is still needed.
    ///
    /// # Errors
    /// Returns [`Error::Closed`], [`Error::DiskFull`], [`Error::Fenced`] or [`Error::Io`] if the
    /// checkpoint cannot be written.
    pub fn quarantine(&self, corruption: &Error) -> Result<QuarantineOutcome> {
        let core = self.core();
        core.contents.check_open()?;
        match core.locate_corruption(corruption) {
            Some((segment, offset)) => core.quarantine(&segment, offset),
            // The segment has been removed, so recovery will never read it.
            None => Ok(QuarantineOutcome::Yes),
        }
    }
}

impl Keyspace {
    /// Estimates [`len`](Keyspace::len) without ever waiting for the disk. In rare cases the result
    /// is slightly too low.
    pub fn estimated_len(&self) -> u64 {
        self.state.index.len()
    }

    /// Returns whether calling [`len`](Keyspace::len) now would have to read records.
    pub fn len_requires_disk_read(&self) -> bool {
        self.state.index.exact_len().is_none()
    }

    /// Returns the number of keys in the keyspace, excluding `keys`, which must be distinct.
    /// Writers are blocked during the count.
    pub fn len_excluding<'k>(&self, keys: impl IntoIterator<Item = &'k [u8]>) -> Result<u64> {
        let core = self.core();
        let keyspace = &*self.state;
        core.contents.check_open()?;
        let _pause = blind::keep_index_complete(&core.contents.segments, keyspace);
        let _index = keyspace.index.lock();
        let guard = pin();
        keys.into_iter().try_fold(keyspace.index.len(), |others, key| {
            let found = core.contents.find(&guard, keyspace, core.contents.hash(key), key)?;
            Ok(others - u64::from(found.is_some()))
        })
    }

    /// Updates a key's mark, an in-memory number below [`MARKS`], without taking a lock or reading
    /// the log.
    ///
    /// A mark is 0 for a new key and after the store is reopened. Marks are only hints: in rare
    /// cases the change also affects another key.
    #[inline]
    pub fn update_key_mark(&self, key: &[u8], change: impl Fn(u8) -> u8) {
        if let KeyIndex::Hashed(index) = &self.state.index {
            index.update_mark(&pin(), self.contents().hash(key), change);
        }
    }

    /// Returns the in-memory mark of `key`, as set by `update_key_mark`.
    pub fn key_mark(&self, key: &[u8]) -> u8 {
        let found = Cell::new(0);
        self.update_key_mark(key, |mark| {
            found.set(mark);
            mark
        });
        found.get()
    }
}
