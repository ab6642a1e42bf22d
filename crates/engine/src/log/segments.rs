//! The set of a store's segments. It maps the slot numbers in index entries to segments, and keeps
//! the manifest up to date as segments are created, sealed and removed.
//!
//! # Invariants
//! - Every segment in the manifest is in this set, and its file exists. Only this module writes the
//!   manifest.
//! - A [`SegmentSlot`] is reused only after all readers that may hold a location in the old segment
//!   have finished.

mod create;
mod registry;
mod slots;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use self::registry::SegmentRegistry;
use self::slots::{FreeSlots, SegmentSlotTable};
use crate::clock::ExpiryClock;
use crate::disk::{Access, Disk};
use crate::error::{Error, Result};
use crate::fence::WriteFence;
use crate::ids::{Location, SegmentId, SegmentSlot, Sequence};
use crate::index::HashSeed;
use crate::limits::MAX_LIVE_SEGMENTS;
use crate::log::credit::WriteCredit;
use crate::log::memory_budget::MemoryBudget;
use crate::log::reserve::{DiskFullness, DiskReserve};
use crate::log::sections::{self, SectionOf};
use crate::log::segment::Segment;
use crate::manifest::{Manifest, SegmentEntry, SegmentState};
use crate::names::StorePaths;
use crate::options::{Maintenance, Options, StoreAccess};
use crate::reclaim::{
    Guard, RcuCell, defer, is_pinned, pin, wait_for_readers, wait_for_slow_readers,
};
use crate::record::{ChecksumSalt, ValuePointer};
use crate::snapshots::Snapshots;

/// Disk space in bytes that a new segment needs immediately, for its header and directory entry.
const NEW_SEGMENT: u64 = 8 << 10;

/// A guard that keeps a value from moving, by preventing compaction of its segment.
#[derive(Debug)]
pub struct ValueHoldGuard {
    pub segment: Arc<Segment>,
    /// The position of the record that contains the value.
    pub place: ValuePointer,
}

impl Drop for ValueHoldGuard {
    fn drop(&mut self) {
        self.segment.release_value_hold();
    }
}

#[derive(Debug)]
pub struct Segments {
    pub disk: Arc<dyn Disk>,
    pub names: StorePaths,
    /// Rejects all writes after a failure that leaves the disk in an unknown state.
    pub fence: WriteFence,
    pub clock: ExpiryClock,
    /// The store's ID, which is used to detect files that belong to another store.
    pub store: u64,
    pub hash_seed: HashSeed,
    /// Disk space for operations that must work on a full disk.
    pub reserve: DiskReserve,
    pub credit: WriteCredit,
    pub snapshots: Snapshots,
    pub memory: Arc<MemoryBudget>,
    /// The function that maps keys to sections, if section indexes are enabled.
    pub section_of: OnceLock<SectionOf>,
    segment_size: u64,
    maintenance: Maintenance,
    /// An additional cap on segment length, in bytes. See [`size_limit`](Segments::size_limit).
    size_limit: AtomicU64,
    table: Arc<SegmentSlotTable>,
    /// The segments that `Deadline` records may refer to, published for lock-free reads.
    referenced: RcuCell<BTreeMap<SegmentId, SegmentSlot>>,
    /// The master copy of `referenced`, which writers modify and then publish.
    referenced_slots: Mutex<BTreeMap<SegmentId, SegmentSlot>>,
    free: Arc<Mutex<FreeSlots>>,
    registry: Mutex<SegmentRegistry>,
    /// The segments that the manifest on disk lists. Lookups use this copy because the registry
    /// stays locked while files are synced. It changes only while the registry is locked.
    listed: Mutex<BTreeMap<SegmentId, Arc<Segment>>>,
    next_sequence: AtomicU64,
    applied: AtomicU64,
    retirements: AtomicU64,
}

impl Segments {
    /// Creates an empty set for the store that `manifest` describes. Segments are added with
    /// [`open_existing`](Segments::open_existing).
    pub fn new(options: &Options, paths: &StorePaths, manifest: &Manifest) -> Segments {
        let disk = Arc::clone(&options.disk);
        let fence = WriteFence::default();
        if options.access == StoreAccess::ReadOnly {
            fence.raise(&Error::ReadOnly { path: paths.directory().to_owned() });
        }
        Segments {
            clock: ExpiryClock::new(Arc::clone(&disk), manifest.clock, options.timekeeper),
            reserve: DiskReserve::new(Arc::clone(&disk), paths),
            credit: WriteCredit::new(Arc::clone(&disk), options.segment_size),
            snapshots: Snapshots::new(options),
            memory: Arc::new(MemoryBudget::new(options.memory_budget)),
            section_of: OnceLock::new(),
            segment_size: options.segment_size,
            maintenance: options.maintenance,
            size_limit: AtomicU64::new(u64::MAX),
            disk,
            names: paths.clone(),
            fence,
            store: manifest.store,
            hash_seed: HashSeed(manifest.hash_seed),
            table: Arc::new(SegmentSlotTable::new()),
            referenced: RcuCell::empty(),
            referenced_slots: Mutex::default(),
            free: Arc::new(Mutex::new(FreeSlots {
                left: Vec::new(),
                returned: Vec::new(),
                never_used: 0..MAX_LIVE_SEGMENTS as u32,
            })),
            registry: Mutex::new(SegmentRegistry {
                by_id: BTreeMap::new(),
                next_segment: manifest.next_segment,
                origin: manifest.origin,
                has_compression: manifest.has_compression,
                keyspaces: manifest.keyspaces.clone(),
            }),
            listed: Mutex::default(),
            next_sequence: AtomicU64::new(manifest.next_sequence.0),
            applied: AtomicU64::new(0),
            retirements: AtomicU64::new(0),
        }
    }

    fn registry(&self) -> MutexGuard<'_, SegmentRegistry> {
        self.registry.lock().expect("no panic while the registry is held")
    }

    fn listed(&self) -> MutexGuard<'_, BTreeMap<SegmentId, Arc<Segment>>> {
        self.listed.lock().expect("no panic while held")
    }

    /// Returns a counter that increases whenever segments are removed. While it is unchanged, all
    /// known locations remain valid, and a pinned thread may keep using them until it unpins.
    pub fn segment_removal_count(&self) -> u64 {
        self.retirements.load(Ordering::Acquire)
    }

    /// Returns the segment that contains `location`, or `None` if it has been removed.
    pub fn get<'g>(&'g self, location: Location, guard: &'g Guard) -> Option<&'g Arc<Segment>> {
        self.table.get(location.slot(), guard)
    }

    pub fn get_by_id(&self, id: SegmentId) -> Option<Arc<Segment>> {
        self.listed().get(&id).cloned()
    }

    /// Returns the oldest segment whose ID is at least `id`.
    #[cfg(feature = "server")]
    pub fn first_segment_at_or_after(&self, id: SegmentId) -> Option<Arc<Segment>> {
        self.listed().range(id..).next().map(|(_, segment)| Arc::clone(segment))
    }

    /// Looks up a segment by ID without taking a lock. Only finds segments whose values may be
    /// referenced by `Deadline` records.
    pub fn get_if_referenced<'g>(
        &'g self,
        id: SegmentId,
        guard: &'g Guard,
    ) -> Option<&'g Arc<Segment>> {
        let slot = *self.referenced.load(guard)?.get(&id)?;
        self.table.get(slot, guard).filter(|segment| segment.id == id)
    }

    /// Records that `Deadline` records may refer to values in `segment`.
    pub fn mark_referenced(&self, segment: &Segment) {
        if segment.mark_referenced() {
            self.change_referenced(|slots| _ = slots.insert(segment.id, segment.slot));
        }
    }

    fn change_referenced(&self, change: impl FnOnce(&mut BTreeMap<SegmentId, SegmentSlot>)) {
        let mut slots = self.referenced_slots.lock().expect("no panic while held");
        let before = slots.len();
        change(&mut slots);
        if slots.len() != before {
            self.referenced.replace(Some(slots.clone()), &pin());
        }
    }

    /// Prevents compaction from moving a value until the guard is dropped. The caller must hold the
    /// index writer lock and have found the value's record in the index.
    pub fn prevent_value_relocation(
        &self,
        segment: &Arc<Segment>,
        pointer: ValuePointer,
    ) -> ValueHoldGuard {
        segment.acquire_value_hold();
        self.mark_referenced(segment);
        ValueHoldGuard { segment: Arc::clone(segment), place: pointer }
    }

    /// Returns all segments, sorted by ID.
    pub fn all(&self) -> Vec<Arc<Segment>> {
        self.listed().values().cloned().collect()
    }

    /// Compares the size of the log with the memory budget, and resizes the record cache
    /// accordingly.
    pub fn resize_cache_for_memory_budget(&self) {
        self.memory.update_for_log_size(
            self.all().iter().map(|segment| segment.total_record_bytes()).sum(),
        );
    }

    /// Sets the sequence number of the next write.
    pub fn set_next_sequence(&self, next: Sequence) {
        self.next_sequence.store(next.0, Ordering::Relaxed);
    }

    /// Returns the sequence number that the next write will get.
    pub fn next_sequence(&self) -> Sequence {
        Sequence(self.next_sequence.load(Ordering::Relaxed))
    }

    /// Returns the sequence number of the most recent write.
    pub fn last_sequence(&self) -> Sequence {
        Sequence(self.next_sequence().0 - 1)
    }

    /// Returns the sequence number below which all writes have been applied to the index.
    pub fn applied_sequence(&self) -> Sequence {
        Sequence(self.applied.load(Ordering::Acquire)).next()
    }

    /// Records that the index reflects all writes up to `sequence`.
    pub fn set_applied_sequence(&self, sequence: Sequence) {
        self.applied.fetch_max(sequence.0, Ordering::AcqRel);
    }

    /// Opens a segment listed in the manifest and adds it to the set, without checking its header.
    /// The file is opened for writing only if it may still grow.
    ///
    /// # Errors
    /// Returns [`Error::Corrupt`] if the file is missing, and [`Error::Io`] if it cannot be opened.
    pub fn open_existing(&self, entry: &SegmentEntry, options: &Options) -> Result<Arc<Segment>> {
        let path = self.names.segment_path(entry.id);
        let open = |access| {
            self.disk.open(&path, access).map_err(|error| match error.kind() {
                ErrorKind::NotFound => {
                    Error::corrupt(&path, 0, "the manifest names this file but it is missing")
                }
                _ => Error::io("open", &path, error),
            })
        };
        let mut file = open(Access::ReadOnly)?;
        let mut capacity = file.length();
        if entry.state == SegmentState::Open && options.access == StoreAccess::ReadWrite {
            capacity = capacity.max(options.segment_size);
            file = open(Access::ReadWrite { capacity })?;
        }
        let slot = self.take_slot()?;
        let salt = ChecksumSalt::new(self.store, entry.id);
        let segment = Arc::new(Segment::new(entry, slot, salt, path, file, capacity, &self.memory));
        self.table.put(slot, Some(Arc::clone(&segment)));
        let mut registry = self.registry();
        registry.by_id.insert(entry.id, Arc::clone(&segment));
        self.listed().insert(entry.id, Arc::clone(&segment));
        assert!(registry.next_segment > entry.id, "the manifest is above every id");
        Ok(segment)
    }

    fn take_slot(&self) -> Result<SegmentSlot> {
        let slot = self.free.lock().expect("no panic while held").take();
        slot.ok_or_else(|| Error::DiskFull { path: self.names.folder().to_owned() })
    }

    /// Seals fully synced segments, releasing their preallocated space and remapping them
    /// read-only.
    pub fn seal(&self, segments: &[Arc<Segment>]) -> Result<()> {
        if segments.is_empty() {
            return Ok(());
        }
        for segment in segments {
            segment.set_sealed();
        }
        if let Err(error) = self.save_manifest() {
            // Ignore the error unless it has fenced the store. The old manifest describes these
            // segments as open and synced up to an earlier offset, which is still a valid
            // description.
            self.fence.check().map_err(|_| error)?;
        }
        // Hold the registry lock, so that the store cannot be closed and then opened by another
        // writer while these files are modified.
        let _registry = self.registry();
        self.fence.check()?;
        for segment in segments {
            let path = &segment.path;
            // Ignore errors. A failed truncation only leaves harmless trailing zeros, and must not
            // cause a durable write to fail.
            let _ = segment.file().truncate(segment.end_offset());
            if let Ok(file) = self.disk.open(path, Access::ReadOnly) {
                segment.set_file(file);
            }
        }
        Ok(())
    }

    /// Returns whether a segment's file may be truncated. This requires that no value is borrowed
    /// from the segment, and that the file has no other hard link, such as one from a backup.
    ///
    /// Call this only after all earlier readers have finished.
    pub fn may_truncate(&self, segment: &Segment) -> bool {
        !segment.is_pinned() && self.disk.links(&segment.path).ok() == Some(1)
    }

    /// Truncates a sealed segment. The records after `end` must no longer be reachable by any
    /// reader or snapshot, because reading them would report corruption.
    pub fn truncate_sealed_segment(&self, segment: &Segment, end: u64) -> Result<()> {
        let capacity = segment.file().length();
        segment.truncate_logical_end(end);
        self.save_manifest()?;
        // Wait for readers that started before the end offset was moved.
        if !wait_for_slow_readers() || !self.may_truncate(segment) {
            return Ok(());
        }
        // Hold the registry lock, so that the store cannot be closed and then opened by another
        // process during the truncation.
        let _registry = self.registry();
        self.fence.check()?;
        // A failure to truncate the file is ignored. The space is then freed when the segment is
        // removed.
        let file = self.disk.open(&segment.path, Access::ReadWrite { capacity });
        if file.is_ok_and(|file| file.truncate(end).is_ok())
            && let Ok(file) = self.disk.open(&segment.path, Access::ReadOnly)
        {
            segment.set_file(file);
        }
        Ok(())
    }

    /// Rejects all further writes, and waits for threads that are already modifying files to
    /// finish.
    pub fn close(&self) {
        self.fence.raise(&Error::Closed);
        drop(self.registry());
    }

    /// Removes `victims` from the manifest and deletes their files, unless a snapshot may need
    /// them. Readers that already hold locations in them can continue to read.
    pub fn retire(&self, victims: &[Arc<Segment>]) -> Result<()> {
        self.retirements.fetch_add(1, Ordering::AcqRel);
        {
            let mut registry = self.registry();
            for victim in victims {
                registry.by_id.remove(&victim.id);
            }
            if let Err(error) = self.save_manifest_locked(&registry) {
                registry.by_id.extend(victims.iter().map(|v| (v.id, Arc::clone(v))));
                return Err(error);
            }
            self.listed().retain(|id, _| registry.by_id.contains_key(id));
        }
        for victim in victims {
            if !self.snapshots.retain_segment_if_needed(victim) {
                self.delete(victim);
            }
        }
        self.delete_retired_segment_files();
        Ok(())
    }

    /// Deletes the files of removed segments that no snapshot needs any more, and invalidates
    /// snapshots that exceed a limit.
    pub fn delete_retired_segment_files(&self) {
        let unneeded = self.snapshots.take_releasable_segments(self.disk.monotonic());
        unneeded.iter().for_each(|segment| self.delete(segment));
    }

    fn delete(&self, segment: &Segment) {
        sections::delete(self, segment);
        // If this fails, the file is deleted at the next startup.
        let _ = self.disk.remove(&segment.path);
        let free = Arc::clone(&self.free);
        let slot = segment.slot;
        // The deferred action only queues the slot and does not retire the segment, because the
        // action may run on any thread. Memory that a thread retires is not freed until the same
        // thread retires something else, which an arbitrary thread may never do.
        defer(&pin(), move || free.lock().expect("no panic while held").left.push(slot));
    }

    /// Returns whether deleted files should be closed by maintenance work instead of by any thread.
    /// On a nearly full disk, it is more important to get their space back without delay.
    fn closes_files_in_background(&self) -> bool {
        self.maintenance == Maintenance::Background
            && self.reserve.fullness() == DiskFullness::Ample
    }

    /// Frees the removed segments that no reader can reach any more, which also releases the disk
    /// space of their files.
    pub fn release_retired_segments(&self) {
        let left = std::mem::take(&mut self.free.lock().expect("no panic while held").left);
        let mut released = Vec::new();
        for slot in left {
            released.extend(self.table.get(slot, &pin()).cloned());
            self.change_referenced(|slots| slots.retain(|_, referenced| *referenced != slot));
            self.table.put(slot, None);
            self.free.lock().expect("no panic while held").returned.push(slot);
        }
        // Closing a deleted file blocks while the file system frees its pages and blocks. The
        // table's references are dropped by whichever thread next collects deferred work, which is
        // usually one that serves requests, so keep the files open until that has happened.
        if !released.is_empty() && !is_pinned() && self.closes_files_in_background() {
            wait_for_readers();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};
    use std::time::Duration;

    use crate::disk::sim::SimDisk;
    use crate::options::{Maintenance, Options};
    use crate::store::KvStore;

    #[test]
    fn a_write_that_extends_the_log_does_not_wait_for_the_manifest() {
        let options = Options::tiny_for_tests().maintenance(Maintenance::Manual);
        let options = options.segment_size(1 << 20).disk(Arc::new(SimDisk::new()));
        let store = KvStore::open_with("/store", options).unwrap();
        store.set("first", "value").unwrap();
        let (sender, receiver) = mpsc::channel();
        std::thread::scope(|scope| {
            let _saving_manifest = store.contents().segments.registry();
            scope.spawn(|| sender.send(store.set("long", vec![1_u8; 200 << 10]).is_ok()));
            assert_eq!(receiver.recv_timeout(Duration::from_secs(30)), Ok(true));
        });
    }
}
