//! A segment: one file of records, with a single writer and many readers.
//!
//! This module holds a segment's in-memory state: how far it has been written, synced and applied
//! to the index, and how much of it is garbage.
//!
//! # Invariants
//! - `synced ≤ end` and `applied ≤ end`. All three only grow while the segment is open, and only
//!   shrink once it is sealed.
//! - `stale + tombstones ≤ end - HEADER_LENGTH`, apart from accounting errors left by an unclean
//!   shutdown.

mod cached;

mod corrupt;
mod header;
mod mapped;
mod part;
mod read;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

pub(super) use self::cached::{CacheAdmission, PAGE};
use self::corrupt::CorruptRecords;
pub use self::header::{HEADER_LENGTH, check_header, encode_header};
pub use self::mapped::{MappedRecords, PREFETCH_GROUP};
pub use self::part::ValuePart;
pub use self::read::MatchedRecord;
use crate::compression::Dictionary;
use crate::disk::DiskFile;
use crate::error::{Error, Result};
use crate::fence::WriteFence;
use crate::ids::{Location, SegmentId, SegmentSlot, Sequence};
use crate::log::memory_budget::MemoryBudget;
use crate::log::sections::SectionIndex;
use crate::manifest::{SegmentEntry, SegmentRole, SegmentState};
use crate::reclaim::{RcuCell, pin};
use crate::record::ChecksumSalt;

#[derive(Debug)]
pub struct Segment {
    pub id: SegmentId,
    /// The number by which the index refers to the segment.
    pub slot: SegmentSlot,
    pub role: SegmentRole,
    /// Tombstones below this sequence number shadow nothing in this segment. See
    /// [`SegmentEntry::born`].
    pub born: Sequence,
    /// The seed for the checksums of this segment's records.
    pub salt: ChecksumSalt,
    pub path: PathBuf,
    /// Maximum length of the file in bytes.
    pub capacity: u64,
    /// The monotonic time until which the sealed segment is retained for the change stream.
    pub kept_until: OnceLock<Duration>,
    pub sections: SectionIndex,
    pub corrupt: CorruptRecords,

    /// The compression dictionary, which is set before any compressed record can be read.
    pub dictionary: OnceLock<Arc<Dictionary>>,
    /// Whether a sample has shown that compression would save too little.
    pub is_incompressible: AtomicBool,
    file: RcuCell<Arc<dyn DiskFile>>,
    /// The memory budget and caches, which all segments of the store share.
    memory: Arc<MemoryBudget>,
    /// Held during a sync while the segment is open.
    syncing: Mutex<()>,
    end: AtomicU64,
    synced: AtomicU64,
    applied: AtomicU64,
    sealed: AtomicBool,
    /// The monotonic time in milliseconds until which compaction skips this segment.
    compaction_resumes_at: AtomicU64,
    stale: AtomicU64,
    /// Total size of the records that a running compaction has copied out of this segment, in
    /// bytes. They are counted as stale once the compaction finishes.
    copied: AtomicU64,
    tombstones: AtomicU64,
    newest_tombstone: AtomicU64,
    expiring: AtomicU64,
    entries: AtomicU64,
    /// Number of active guards that keep compaction from moving values in this segment. If a record
    /// refers to a value, that value must stay in place until the record has been indexed, and for
    /// as long as a replicated log may read the record again.
    held_values: AtomicU64,
    /// Total number of calls to `acquire_value_hold` on this segment since the store was opened.
    holds: AtomicU64,
    /// Number of values currently borrowed from the mapping. See [`pinned`](crate::log::pinned).
    pins: AtomicU64,
    has_deadlines: AtomicBool,
    is_referenced: AtomicBool,
    /// The offset that an ongoing rewrite has reached, or 0 if there is none.
    rewrite_end: AtomicU64,
    replay_start: AtomicU64,
    /// The value of `synced` in the manifest on disk.
    recorded: AtomicU64,
}

/// Statistics on a segment's contents, which tell compaction how much of it is garbage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SegmentUsage {
    /// Bytes of records that were replaced or removed.
    pub stale: u64,
    /// Bytes of tombstones.
    pub tombstones: u64,
    /// The highest sequence number of any tombstone in the segment.
    pub newest_tombstone: Sequence,
    /// Number of records written with an expiry time.
    pub expiring: u64,
    /// Whether the segment may contain `Deadline` records.
    pub has_deadlines: bool,
    /// Whether `Deadline` records may refer to values in the segment.
    pub is_referenced: bool,
}

impl Segment {
    /// Creates the in-memory state for the segment that `entry` describes and `file` stores.
    pub fn new(
        entry: &SegmentEntry,
        slot: SegmentSlot,
        salt: ChecksumSalt,
        path: PathBuf,
        file: Arc<dyn DiskFile>,
        capacity: u64,
        memory: &Arc<MemoryBudget>,
    ) -> Segment {
        Segment {
            id: entry.id,
            slot,
            role: entry.role,
            born: entry.born,
            salt,
            path,
            capacity,
            kept_until: OnceLock::new(),
            sections: SectionIndex::default(),
            corrupt: CorruptRecords::default(),

            dictionary: OnceLock::new(),
            is_incompressible: AtomicBool::new(false),
            file: RcuCell::new(file),
            memory: Arc::clone(memory),
            syncing: Mutex::default(),
            end: AtomicU64::new(entry.synced),
            synced: AtomicU64::new(entry.synced),
            recorded: AtomicU64::new(entry.synced),
            applied: AtomicU64::new(HEADER_LENGTH),
            sealed: AtomicBool::new(entry.state == SegmentState::Sealed),
            compaction_resumes_at: AtomicU64::new(0),
            stale: AtomicU64::new(0),
            copied: AtomicU64::new(0),
            tombstones: AtomicU64::new(0),
            newest_tombstone: AtomicU64::new(0),
            expiring: AtomicU64::new(0),
            entries: AtomicU64::new(0),
            held_values: AtomicU64::new(0),
            holds: AtomicU64::new(0),
            pins: AtomicU64::new(0),
            has_deadlines: AtomicBool::new(false),
            is_referenced: AtomicBool::new(false),
            rewrite_end: AtomicU64::new(0),
            replay_start: AtomicU64::new(0),
        }
    }

    pub fn file(&self) -> Arc<dyn DiskFile> {
        Arc::clone(self.file.load(&pin()).expect("a segment always has a file"))
    }

    /// Replaces the file handle with another for the same contents, for example when the segment is
    /// sealed.
    pub fn set_file(&self, file: Arc<dyn DiskFile>) {
        self.file.replace(Some(file), &pin());
    }

    /// Syncs the file. Syncs are serialized because the operating system reports a failure only
    /// once, so a concurrent sync could falsely appear to succeed.
    ///
    /// # Errors
    /// Returns [`Error::Io`] and fences the store if the sync fails, or [`Error::Fenced`] if an
    /// earlier sync has failed.
    pub fn sync(&self, fence: &WriteFence) -> Result<()> {
        let _alone = self.syncing.lock().unwrap_or_else(|poisoned| {
            let cause = "a thread panicked while it synced".to_owned();
            fence.reject_writes_and_syncs(&Error::OutcomeUnknown { cause });
            poisoned.into_inner()
        });
        fence.check_syncs_allowed()?;
        self.file().sync().map_err(|error| {
            let error = Error::io("sync", &self.path, error);
            fence.reject_writes_and_syncs(&error);
            error
        })
    }

    /// Returns the offset just past the last record.
    pub fn end_offset(&self) -> u64 {
        self.end.load(Ordering::Acquire)
    }

    /// Sets the end of the last record.
    pub fn set_end_offset(&self, end: u64) {
        self.end.store(end, Ordering::Release);
    }

    /// Returns the offset below which all data is known to be synced.
    pub fn synced_offset(&self) -> u64 {
        self.synced.load(Ordering::Acquire)
    }

    /// Records that everything below `offset` was synced.
    pub fn set_synced_offset(&self, offset: u64) {
        self.synced.fetch_max(offset, Ordering::AcqRel);
    }

    /// Returns the offset below which all records have been applied to the index.
    pub fn applied_offset(&self) -> u64 {
        self.applied.load(Ordering::Acquire)
    }

    /// Records that the index reflects all records below `offset`.
    pub fn set_applied_offset(&self, offset: u64) {
        // A sealed segment may have been truncated since the caller read its end offset.
        debug_assert!(offset <= self.end_offset() || self.is_sealed(), "only records are applied");
        self.applied.fetch_max(offset, Ordering::AcqRel);
    }

    /// Returns whether the segment is sealed, meaning that it will never be written again.
    pub fn is_sealed(&self) -> bool {
        self.sealed.load(Ordering::Acquire)
    }

    /// Marks the segment as sealed.
    pub fn set_sealed(&self) {
        assert_eq!(self.synced_offset(), self.end_offset(), "only what is synced may be sealed");
        self.sealed.store(true, Ordering::Release);
    }

    /// Returns whether compaction may rewrite the segment. It must be sealed and fully applied,
    /// contain no entry that a replicated log needs, and have no holds on its values.
    pub fn is_compactable(&self) -> bool {
        self.is_sealed()
            && self.applied_offset() >= self.end_offset()
            && !self.has_retained_log_entries()
            && self.held_values.load(Ordering::SeqCst) == 0
    }

    /// Moves the logical end of a sealed segment back to `end`. The records after it must no longer
    /// be needed or read.
    pub fn truncate_logical_end(&self, end: u64) {
        assert!(
            self.is_sealed() && end <= self.end_offset(),
            "only the end of what is sealed is cut off"
        );
        let old = self.usage();
        let records = end - HEADER_LENGTH;
        for place in [&self.end, &self.synced, &self.applied] {
            place.store(end, Ordering::Release);
        }
        // Most of the truncated records were stale, so clamp the counters to the new length.
        self.stale.store(old.stale.min(records), Ordering::Relaxed);
        self.copied.store(0, Ordering::Relaxed);
        self.tombstones.store(old.tombstones.min(records), Ordering::Relaxed);
    }

    /// Increments the number of entries in this segment that a replicated log may read again. The
    /// segment is retained as long as it has such entries.
    pub fn retain_for_log_entry(&self) {
        self.entries.fetch_add(1, Ordering::AcqRel);
    }

    /// Undoes `count` calls of [`retain_for_log_entry`](Segment::retain_for_log_entry).
    pub fn release_log_entries(&self, count: u64) {
        let before = self.entries.fetch_sub(count, Ordering::AcqRel);
        assert!(before >= count, "an entry is released once");
    }

    /// Returns whether a replicated log may still read an entry from this segment.
    pub fn has_retained_log_entries(&self) -> bool {
        self.entries.load(Ordering::Acquire) > 0
    }

    /// Prevents compaction from moving the segment's values until
    /// [`release_value_hold`](Segment::release_value_hold) is called. The caller must hold the
    /// index writer lock and have found the value's record in the index.
    pub fn acquire_value_hold(&self) {
        self.held_values.fetch_add(1, Ordering::SeqCst);
        self.holds.fetch_add(1, Ordering::SeqCst);
    }

    /// Undoes one [`acquire_value_hold`](Segment::acquire_value_hold).
    pub fn release_value_hold(&self) {
        let before = self.held_values.fetch_sub(1, Ordering::SeqCst);
        assert!(before > 0, "a value is released once");
    }

    /// Returns how many times `acquire_value_hold` has been called since the store was opened. If
    /// two calls return the same count, no new reference to a value in this segment was created
    /// between them.
    pub fn total_value_holds(&self) -> u64 {
        self.holds.load(Ordering::SeqCst)
    }

    /// Prevents the file from being truncated until [`unpin`](Segment::unpin) is called. The caller
    /// must hold an epoch pin.
    pub fn pin(&self) {
        self.pins.fetch_add(1, Ordering::SeqCst);
    }

    /// Undoes one [`pin`](Segment::pin).
    pub fn unpin(&self) {
        let before = self.pins.fetch_sub(1, Ordering::SeqCst);
        debug_assert!(before > 0, "a borrowed range is released once");
    }

    /// Returns whether a borrowed value prevents truncation. The result is only reliable once all
    /// earlier readers have finished.
    pub fn is_pinned(&self) -> bool {
        self.pins.load(Ordering::SeqCst) > 0
    }

    /// Returns whether the segment may contain `Deadline` records.
    pub fn has_deadline_records(&self) -> bool {
        self.has_deadlines.load(Ordering::Acquire)
    }

    /// Records that the segment may contain `Deadline` records.
    pub fn set_has_deadline_records(&self) {
        self.has_deadlines.store(true, Ordering::Release);
    }

    /// Returns whether `Deadline` records may refer to values in the segment.
    pub fn is_referenced(&self) -> bool {
        self.is_referenced.load(Ordering::Acquire)
    }

    /// Marks the segment as one that `Deadline` records may refer to. Returns `true` if it was not
    /// marked before.
    pub fn mark_referenced(&self) -> bool {
        !self.is_referenced.swap(true, Ordering::AcqRel)
    }

    /// Returns whether an ongoing compaction of this segment has reached `offset`. If so, a write
    /// must not replace that record's index entry without reading the record.
    pub fn is_being_rewritten_at(&self, offset: u64) -> bool {
        offset < self.rewrite_end.load(Ordering::SeqCst)
    }

    pub fn set_rewrite_end(&self, end: u64) {
        self.rewrite_end.store(end, Ordering::SeqCst);
    }

    /// Returns the offset from which recovery would replay this segment, given the newest
    /// checkpoint.
    pub fn replay_start(&self) -> u64 {
        self.replay_start.load(Ordering::Acquire)
    }

    /// Sets the offset from which recovery would replay this segment, given the newest checkpoint.
    pub fn set_replay_start(&self, offset: u64) {
        self.replay_start.store(offset, Ordering::Release);
    }

    /// Returns whether compaction is skipping the segment because it is corrupt or unreadable.
    /// `now` is a reading of [`Disk::monotonic`](crate::disk::Disk::monotonic).
    pub fn is_compaction_paused(&self, now: Duration) -> bool {
        u128::from(self.compaction_resumes_at.load(Ordering::Relaxed)) > now.as_millis()
    }

    /// Makes compaction skip the segment until the monotonic time `until`, or until it is repaired
    /// if `until` is `None`.
    pub fn pause_compaction(&self, until: Option<Duration>) {
        let until =
            until.and_then(|until| u64::try_from(until.as_millis()).ok()).unwrap_or(u64::MAX);
        self.compaction_resumes_at.store(until, Ordering::Relaxed);
    }

    /// Lets compaction try the segment again, for example after a repair.
    pub fn resume_compaction(&self) {
        self.compaction_resumes_at.store(0, Ordering::Relaxed);
    }

    pub fn usage(&self) -> SegmentUsage {
        SegmentUsage {
            stale: self.stale.load(Ordering::Relaxed),
            tombstones: self.tombstones.load(Ordering::Relaxed),
            newest_tombstone: Sequence(self.newest_tombstone.load(Ordering::Relaxed)),
            expiring: self.expiring.load(Ordering::Relaxed),
            has_deadlines: self.has_deadline_records(),
            is_referenced: self.is_referenced(),
        }
    }

    /// Adds the usage statistics loaded from a checkpoint. The caller must handle
    /// [`SegmentUsage::is_referenced`] by calling
    /// [`Segments::mark_referenced`](crate::log::Segments::mark_referenced).
    pub fn add_usage(&self, usage: &SegmentUsage) {
        self.has_deadlines.fetch_or(usage.has_deadlines, Ordering::AcqRel);
        self.add_stale_bytes(usage.stale);
        self.add_tombstone(usage.tombstones, usage.newest_tombstone);
        self.add_expiring_records(usage.expiring);
    }

    /// Counts `bytes` as stale.
    pub fn add_stale_bytes(&self, bytes: u64) {
        self.stale.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Records that `bytes` of this segment's records have been copied elsewhere.
    pub fn add_copied_bytes(&self, bytes: u64) {
        self.copied.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns the bytes that hold no live data: stale records, tombstones, and records that have
    /// been copied elsewhere.
    pub fn outdated_bytes(&self) -> u64 {
        let SegmentUsage { stale, tombstones, .. } = self.effective_usage();
        stale + tombstones
    }

    /// Returns the [`usage`](Segment::usage), counting records that have been copied elsewhere as
    /// stale.
    pub fn effective_usage(&self) -> SegmentUsage {
        let usage = self.usage();
        SegmentUsage { stale: usage.stale + self.copied_bytes(&usage), ..usage }
    }

    /// Marks records that have been copied elsewhere as stale. The caller must hold the maintenance
    /// lock.
    pub fn mark_copied_bytes_stale(&self) {
        self.add_stale_bytes(self.copied_bytes(&self.usage()));
        self.copied.store(0, Ordering::Relaxed);
    }

    /// Returns the total size in bytes of the records that have been copied to another segment but
    /// that `usage` does not yet count as stale.
    pub fn copied_bytes(&self, usage: &SegmentUsage) -> u64 {
        let others = self.total_record_bytes().saturating_sub(usage.stale + usage.tombstones);
        self.copied.load(Ordering::Relaxed).min(others)
    }

    /// Adds a tombstone to the usage statistics.
    pub fn add_tombstone(&self, bytes: u64, sequence: Sequence) {
        self.tombstones.fetch_add(bytes, Ordering::Relaxed);
        self.newest_tombstone.fetch_max(sequence.0, Ordering::Relaxed);
    }

    /// Adds `count` to the count of records that have an expiry time.
    pub fn add_expiring_records(&self, count: u64) {
        self.expiring.fetch_add(count, Ordering::Relaxed);
    }

    /// Remembers the synced offset that the on-disk manifest now contains.
    pub fn set_manifest_synced_offset(&self, synced: u64) {
        self.recorded.store(synced, Ordering::Relaxed);
    }

    /// Returns whether the on-disk manifest lists the whole segment as synced.
    pub fn is_synced_in_manifest(&self) -> bool {
        self.recorded.load(Ordering::Relaxed) >= self.end_offset()
    }

    /// Returns the total length of the segment's records in bytes.
    pub fn total_record_bytes(&self) -> u64 {
        self.end_offset() - HEADER_LENGTH
    }

    /// Returns the offset of the first record after the header and any dictionary.
    pub fn data_start(&self) -> u64 {
        let dictionary = self.dictionary.get().map_or(0, |it| it.stored_length());
        (HEADER_LENGTH + dictionary).min(self.end_offset())
    }

    /// Returns the index location of the record at `offset`.
    pub fn location(&self, offset: u64) -> Location {
        Location::new(self.slot, offset)
    }

    /// Returns the segment's current state as a manifest entry.
    pub fn manifest_entry(&self) -> SegmentEntry {
        // Read the sealed flag before `synced`, so that a sealed entry always has its final length.
        let state = if self.is_sealed() { SegmentState::Sealed } else { SegmentState::Open };
        SegmentEntry {
            id: self.id,
            synced: self.synced_offset(),
            born: self.born,
            role: self.role,
            state,
        }
    }
}
