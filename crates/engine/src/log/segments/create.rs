//! Creates segments and extends their files, using the disk reserve if the disk is full.

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{NEW_SEGMENT, Segments};
use crate::disk::{Access, DiskFile, UpdateFailure};
use crate::error::{Error, Result};
use crate::ids::Sequence;
use crate::log::reserve::{ReleaseOutcome, ReserveQuotas, SpaceClaim, TOMBSTONE_TOLERANCE_DIVISOR};
use crate::log::segment::{HEADER_LENGTH, Segment, encode_header};
use crate::manifest::{SegmentEntry, SegmentRole, SegmentState};
use crate::record::ChecksumSalt;

/// When the segment size is [limited](Segments::cap_segment_size_for_volume), it is chosen so that
/// this many segments fit on the volume.
const SEGMENTS_IN_VOLUME: u64 = 32;
/// Lower bound in bytes for the segment size limit derived from the volume size.
const MIN_SIZE_LIMIT: u64 = 1 << 20;

impl Segments {
    /// Returns the length in bytes at which a segment counts as full, even if it has more capacity.
    pub fn size_limit(&self) -> u64 {
        self.size_limit.load(Ordering::Relaxed)
    }

    /// Returns the typical length of a full segment in bytes.
    pub fn typical_segment_size(&self) -> u64 {
        self.segment_size.min(self.size_limit())
    }

    /// Limits the segment size to a small fraction of the volume, so that compaction works in small
    /// steps and needs little extra space.
    pub fn cap_segment_size_for_volume(&self) {
        if self.segment_size <= MIN_SIZE_LIMIT {
            return;
        }
        let Ok(free) = self.disk.free_space(self.names.folder()) else { return };
        let log: u64 = self.all().iter().map(|segment| segment.total_record_bytes()).sum();
        let limit = (log.saturating_add(free) / SEGMENTS_IN_VOLUME).max(MIN_SIZE_LIMIT);
        self.size_limit.store(limit, Ordering::Relaxed);
    }

    /// Undoes [`cap_segment_size_for_volume`](Segments::cap_segment_size_for_volume).
    pub fn remove_size_limit(&self) {
        self.size_limit.store(u64::MAX, Ordering::Relaxed);
    }

    /// Durably creates an empty segment and adds it to the manifest. `born` must be chosen so that
    /// no record with a lower sequence number supersedes a record in the new segment.
    ///
    /// # Errors
    /// Returns [`Error::DiskFull`], with nothing changed, if there is not enough space. Any failure
    /// that leaves the disk in an unknown state fences the store against further writes. This
    /// includes running out of space while syncing the renamed manifest.
    pub fn create(
        &self,
        role: SegmentRole,
        capacity: u64,
        born: Sequence,
        claim: SpaceClaim,
    ) -> Result<Arc<Segment>> {
        self.with_reserve(claim, NEW_SEGMENT, || self.try_to_create(role, capacity, born))
    }

    /// Runs `action`, which needs about `bytes` of disk space. If the disk is full, releases
    /// reserved space that `claim` may use.
    fn with_reserve<T>(
        &self,
        claim: SpaceClaim,
        bytes: u64,
        mut action: impl FnMut() -> Result<T>,
    ) -> Result<T> {
        if claim == SpaceClaim::Growth {
            return action();
        }
        self.reserve.set_quotas(self.reserve_quotas(0));
        let has_room = || self.reserve.available_bytes(claim) >= bytes;
        if self.reserve.is_partly_used() && !has_room() {
            return Err(Error::DiskFull { path: self.names.folder().to_owned() });
        }
        loop {
            match action() {
                Err(Error::DiskFull { .. })
                    if has_room() && self.reserve.release(claim, bytes) == ReleaseOutcome::Some => {
                }
                outcome => return outcome,
            }
        }
    }

    /// Extends the file of an open segment to `length` bytes.
    ///
    /// # Errors
    /// Returns [`Error::DiskFull`], leaving the file unchanged, if there is not enough space, and
    /// [`Error::Io`] on other failures.
    pub fn extend(
        &self,
        segment: &Segment,
        file: &dyn DiskFile,
        length: u64,
        claim: SpaceClaim,
    ) -> Result<()> {
        let growth = length.saturating_sub(segment.end_offset());
        let grow = || {
            let allocated = file.allocate(length);
            allocated.map_err(|error| Error::io("extend", &segment.path, error))
        };
        if claim != SpaceClaim::Growth {
            return self.with_reserve(claim, growth, grow);
        }
        self.reserve.allow_shrinking();
        let grown = match self.replenish_disk_reserve(growth) {
            Err(Error::DiskFull { .. }) => Err(Error::DiskFull { path: segment.path.clone() }),
            restored => restored.and_then(|()| grow()),
        };
        self.reserve.record_growth(growth, &grown);
        grown
    }

    /// Resizes the disk reserve for a log that is `growth_bytes` bytes larger than it is now.
    ///
    /// # Errors
    /// Returns [`Error::DiskFull`] if the reserve could not be fully restored, and [`Error::Io`] on
    /// other failures.
    pub fn replenish_disk_reserve(&self, growth_bytes: u64) -> Result<()> {
        self.reserve.replenish(self.reserve_quotas(0), self.reserve_quotas(growth_bytes))
    }

    /// Computes how much disk space to reserve for each purpose once the log has grown by
    /// `growth_bytes` bytes.
    pub fn reserve_quotas(&self, growth_bytes: u64) -> ReserveQuotas {
        let listed = self.listed();
        let mut log = 0;
        let mut stale = 0;
        let mut tombstones: u64 = 0;
        let mut unapplied = 0;
        for segment in listed.values() {
            let usage = segment.usage();
            log += segment.total_record_bytes();
            stale += usage.stale;
            tombstones += usage.tombstones;
            if segment.has_retained_log_entries() {
                unapplied += segment.end_offset().saturating_sub(segment.applied_offset());
            }
        }
        let garbage = stale + tombstones.saturating_sub(log / TOMBSTONE_TOLERANCE_DIVISOR);
        ReserveQuotas::for_log(
            log + growth_bytes,
            garbage,
            listed.len() as u64,
            self.typical_segment_size(),
        )
        .with_unsettled_bytes(unapplied)
        .with_bulk_removal(self.reserve.bulk_removal_bytes())
    }

    fn try_to_create(
        &self,
        role: SegmentRole,
        capacity: u64,
        born: Sequence,
    ) -> Result<Arc<Segment>> {
        // Writers may be waiting for a new log segment, so it should not be delayed by other files.
        if role == SegmentRole::Survivors || !self.closes_files_in_background() {
            self.release_retired_segments();
        }
        let mut registry = self.registry();
        // Check the fence under the lock, because the store may have been closed and then opened by
        // another process.
        self.fence.check()?;
        let entry = SegmentEntry {
            id: registry.next_segment,
            synced: HEADER_LENGTH,
            born,
            role,
            state: SegmentState::Open,
        };
        let path = self.names.segment_path(entry.id);
        let slot = self.take_slot()?;
        let made = self.create_file(&entry, capacity).and_then(|file| {
            let salt = ChecksumSalt::new(self.store, entry.id);
            let segment =
                Segment::new(&entry, slot, salt, path.clone(), file, capacity, &self.memory);
            let segment = Arc::new(segment);
            registry.by_id.insert(entry.id, Arc::clone(&segment));
            registry.next_segment = entry.id.next();
            self.save(&registry)?;
            Ok(segment)
        });
        match made {
            Ok(segment) => {
                self.table.put(slot, Some(Arc::clone(&segment)));
                self.listed().insert(entry.id, Arc::clone(&segment));
                Ok(segment)
            }
            Err(error) => {
                registry.by_id.remove(&entry.id);
                registry.next_segment = entry.id;
                self.free.lock().expect("no panic while held").returned.push(slot);
                self.undo_create(&entry, error)
            }
        }
    }

    fn create_file(
        &self,
        entry: &SegmentEntry,
        capacity: u64,
    ) -> std::result::Result<Arc<dyn crate::disk::DiskFile>, UpdateFailure> {
        let path = self.names.segment_path(entry.id);
        let unchanged = |what, error| UpdateFailure::Unchanged(Error::io(what, &path, error));
        let file = self.disk.open(&path, Access::CreateNew { capacity }).map_err(|error| {
            match error.kind() {
                // It is unknown who created the existing file, so it must not be removed.
                ErrorKind::AlreadyExists => {
                    UpdateFailure::InDoubt(Error::io("create", &path, error))
                }
                _ => unchanged("create", error),
            }
        })?;
        let header = encode_header(self.store, entry.id, entry.born, entry.role);
        file.allocate(HEADER_LENGTH).map_err(|error| unchanged("extend", error))?;
        file.write_at(0, &header).map_err(|error| unchanged("write", error))?;
        file.sync().map_err(|error| {
            UpdateFailure::from_atomic_step_error(Error::io("sync", &path, error))
        })?;
        self.sync_directory().map_err(UpdateFailure::from_atomic_step_error)?;
        Ok(file)
    }

    fn undo_create<T>(&self, entry: &SegmentEntry, failed: UpdateFailure) -> Result<T> {
        let error = match failed {
            UpdateFailure::InDoubt(error) => {
                self.fence.raise(&error);
                return Err(error);
            }
            UpdateFailure::Unchanged(error) => error,
        };
        let path = self.names.segment_path(entry.id);
        match self.disk.remove(&path) {
            Err(remove) if remove.kind() != ErrorKind::NotFound => {
                self.fence.raise(&Error::io("remove", &path, remove));
            }
            _ => {}
        }
        Err(error)
    }

    fn sync_directory(&self) -> Result<()> {
        let folder = self.names.folder();
        self.disk.sync_directory(folder).map_err(|e| Error::io("sync", folder, e))
    }
}
