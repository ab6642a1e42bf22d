//! A segment: one file of records, with many readers and one writer. This file has its state: how
//! far it is written, synced and applied, and how much of it is still needed.
//!
//! # Invariants
//! - `synced ≤ end` and `applied ≤ end`. All three only grow while the segment is open, and only
//!   shrink once it is sealed.
//! - `stale + tombstones ≤ end - HEADER_LENGTH`, up to what an unclean stop left uncounted.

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

pub(super) use self::cached::{Admission, PAGE};
use self::corrupt::CorruptRecords;
pub use self::header::{HEADER_LENGTH, check_header, encode_header};
pub use self::mapped::{GROUP, MappedRecords};
pub use self::part::ValuePart;
pub use self::read::Found;
use crate::compression::Dictionary;
use crate::disk::DiskFile;
use crate::error::{Error, Result};
use crate::fence::Fence;
use crate::ids::{Location, SegmentId, SegmentSlot, Sequence};
use crate::log::memory_budget::MemoryBudget;
use crate::log::sections::SectionIndex;
use crate::manifest::{Role, SegmentEntry, State};
use crate::reclaim::{Published, pin};
use crate::record::Salt;

#[derive(Debug)]
pub struct Segment {
    pub id: SegmentId,
    /// The number by which the index refers to the segment.
    pub slot: SegmentSlot,
    pub role: Role,
    /// See [`SegmentEntry::born`].
    pub born: Sequence,
    /// Start value of the checksums of its records.
    pub salt: Salt,
    pub path: PathBuf,
    /// Maximum length of the file in bytes.
    pub capacity: u64,
    /// Until when the change stream needs the sealed segment, by the monotonic clock.
    pub kept_until: OnceLock<Duration>,
    pub sections: SectionIndex,
    pub corrupt: CorruptRecords,

    /// Set before a compressed record can be read.
    pub dictionary: OnceLock<Arc<Dictionary>>,
    /// Whether a sample has shown that compression would save too little.
    pub is_incompressible: AtomicBool,
    file: Published<Arc<dyn DiskFile>>,
    /// Shared by all segments of the store.
    memory: Arc<MemoryBudget>,
    /// Held during a sync while the segment is open.
    syncing: Mutex<()>,
    end: AtomicU64,
    synced: AtomicU64,
    applied: AtomicU64,
    sealed: AtomicBool,
    /// Compaction ignores the segment until then, in milliseconds of the disk's monotonic clock.
    compaction_resumes_at: AtomicU64,
    stale: AtomicU64,
    /// Bytes of records that compaction has replaced by copies. They become stale when it has finished.
    copied: AtomicU64,
    tombstones: AtomicU64,
    newest_tombstone: AtomicU64,
    expiring: AtomicU64,
    entries: AtomicU64,
    /// Number of values in this segment that must stay in place. Records refer to them that are not
    /// yet in the index, or that a replicated log may read again.
    held_values: AtomicU64,
    /// How often a value was held since the store was opened.
    holds: AtomicU64,
    /// Number of borrowed ranges, see [`pinned`](crate::log::pinned).
    pins: AtomicU64,
    has_deadlines: AtomicBool,
    is_referenced: AtomicBool,
    /// A rewrite has reached the records before this offset.
    rewrite_end: AtomicU64,
    replay_start: AtomicU64,
    /// The value of `synced` in the manifest on disk.
    recorded: AtomicU64,
}

/// How much of a segment is still needed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Bytes of records that were replaced or removed.
    pub stale: u64,
    /// Bytes of tombstones.
    pub tombstones: u64,
    /// The highest sequence of a tombstone.
    pub newest_tombstone: Sequence,
    /// Number of records written with an expiry time.
    pub expiring: u64,
    /// Whether the segment may contain `Deadline` records.
    pub has_deadlines: bool,
    /// Whether `Deadline` records may refer to values in the segment.
    pub is_referenced: bool,
}

impl Segment {
    /// A segment in `file`, with records up to `end`.
    pub fn new(
        entry: &SegmentEntry,
        slot: SegmentSlot,
        salt: Salt,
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
            file: Published::new(file),
            memory: Arc::clone(memory),
            syncing: Mutex::default(),
            end: AtomicU64::new(entry.synced),
            synced: AtomicU64::new(entry.synced),
            recorded: AtomicU64::new(entry.synced),
            applied: AtomicU64::new(HEADER_LENGTH),
            sealed: AtomicBool::new(entry.state == State::Sealed),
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

    /// Replaces the file handle, for example when the segment is sealed. The content is the same.
    pub fn set_file(&self, file: Arc<dyn DiskFile>) {
        self.file.replace(Some(file), &pin());
    }

    /// Syncs the file. Only one thread does so at a time: the operating system reports a failure
    /// only once, so another waiting thread would mistake the next sync for a success.
    ///
    /// # Errors
    /// [`Error::Io`], which also raises the fence; [`Error::Fenced`] if it was already raised.
    pub fn sync(&self, fence: &Fence) -> Result<()> {
        let _alone = self.syncing.lock().unwrap_or_else(|poisoned| {
            let cause = "a thread panicked while it synced".to_owned();
            fence.raise_after_sync(&Error::OutcomeUnknown { cause });
            poisoned.into_inner()
        });
        fence.check_syncs()?;
        self.file().sync().map_err(|error| {
            let error = Error::io("sync", &self.path, error);
            fence.raise_after_sync(&error);
            error
        })
    }

    /// The end of the last record.
    pub fn end(&self) -> u64 {
        self.end.load(Ordering::Acquire)
    }

    /// Sets the end of the last record.
    pub fn set_end(&self, end: u64) {
        self.end.store(end, Ordering::Release);
    }

    /// The offset below which everything is known to be synced.
    pub fn synced(&self) -> u64 {
        self.synced.load(Ordering::Acquire)
    }

    /// Records that everything below `offset` was synced.
    pub fn set_synced(&self, offset: u64) {
        self.synced.fetch_max(offset, Ordering::AcqRel);
    }

    /// The offset below which the index reflects the records.
    pub fn applied(&self) -> u64 {
        self.applied.load(Ordering::Acquire)
    }

    /// Records that the index reflects all records below `offset`.
    pub fn set_applied(&self, offset: u64) {
        // A sealed segment may have been cut since the caller has read its end.
        debug_assert!(offset <= self.end() || self.is_sealed(), "only records are applied");
        self.applied.fetch_max(offset, Ordering::AcqRel);
    }

    /// Whether the segment can never change again.
    pub fn is_sealed(&self) -> bool {
        self.sealed.load(Ordering::Acquire)
    }

    /// Marks the segment as sealed.
    pub fn set_sealed(&self) {
        assert_eq!(self.synced(), self.end(), "only what is synced may be sealed");
        self.sealed.store(true, Ordering::Release);
    }

    /// Whether compaction may rewrite the segment: it is sealed, the index reflects all of it, no
    /// replicated log needs an entry in it, and no value in it is held.
    pub fn is_at_rest(&self) -> bool {
        self.is_sealed()
            && self.applied() >= self.end()
            && !self.holds_entries()
            && self.held_values.load(Ordering::SeqCst) == 0
    }

    /// Moves the end of a sealed segment to `end`. The records after it must no longer be needed or
    /// read.
    pub fn cut(&self, end: u64) {
        assert!(self.is_sealed() && end <= self.end(), "only the end of what is sealed is cut off");
        let old = self.usage();
        let records = end - HEADER_LENGTH;
        for place in [&self.end, &self.synced, &self.applied] {
            place.store(end, Ordering::Release);
        }
        // Most of the removed records were stale.
        self.stale.store(old.stale.min(records), Ordering::Relaxed);
        self.copied.store(0, Ordering::Relaxed);
        self.tombstones.store(old.tombstones.min(records), Ordering::Relaxed);
    }

    /// Counts an entry that a replicated log may read again.
    pub fn hold_entry(&self) {
        self.entries.fetch_add(1, Ordering::AcqRel);
    }

    /// Undoes `count` calls of [`hold_entry`](Segment::hold_entry).
    pub fn release_entries(&self, count: u64) {
        let before = self.entries.fetch_sub(count, Ordering::AcqRel);
        assert!(before >= count, "an entry is released once");
    }

    /// Whether a replicated log may read an entry in this segment.
    pub fn holds_entries(&self) -> bool {
        self.entries.load(Ordering::Acquire) > 0
    }

    /// Keeps the values in the segment in place until [`release_value`](Segment::release_value).
    /// The caller holds the index writer, and has found the record of the value in the index.
    pub fn hold_value(&self) {
        self.held_values.fetch_add(1, Ordering::SeqCst);
        self.holds.fetch_add(1, Ordering::SeqCst);
    }

    /// Undoes one [`hold_value`](Segment::hold_value).
    pub fn release_value(&self) {
        let before = self.held_values.fetch_sub(1, Ordering::SeqCst);
        assert!(before > 0, "a value is released once");
    }

    /// How often a value was held since the store was opened. As long as this does not change, no
    /// new record refers to the segment.
    pub fn holds(&self) -> u64 {
        self.holds.load(Ordering::SeqCst)
    }

    /// Prevents that the file is truncated, until [`unpin`](Segment::unpin). The caller is pinned.
    pub fn pin(&self) {
        self.pins.fetch_add(1, Ordering::SeqCst);
    }

    /// Undoes one [`pin`](Segment::pin).
    pub fn unpin(&self) {
        let before = self.pins.fetch_sub(1, Ordering::SeqCst);
        debug_assert!(before > 0, "a borrowed range is released once");
    }

    /// Whether the file must not be truncated. Call this after all earlier readers have left.
    pub fn is_pinned(&self) -> bool {
        self.pins.load(Ordering::SeqCst) > 0
    }

    /// Whether the segment may contain `Deadline` records.
    pub fn has_deadlines(&self) -> bool {
        self.has_deadlines.load(Ordering::Acquire)
    }

    /// Records that the segment may contain `Deadline` records.
    pub fn note_deadlines(&self) {
        self.has_deadlines.store(true, Ordering::Release);
    }

    /// Whether `Deadline` records may refer to values in the segment.
    pub fn is_referenced(&self) -> bool {
        self.is_referenced.load(Ordering::Acquire)
    }

    /// Records that `Deadline` records may refer to values in the segment. Returns whether this is
    /// new.
    pub fn note_referenced(&self) -> bool {
        !self.is_referenced.swap(true, Ordering::AcqRel)
    }

    /// Whether compaction needs the current records up to `offset` in the tables of the indexes.
    pub fn is_being_rewritten_at(&self, offset: u64) -> bool {
        offset < self.rewrite_end.load(Ordering::SeqCst)
    }

    pub fn set_rewrite_end(&self, end: u64) {
        self.rewrite_end.store(end, Ordering::SeqCst);
    }

    /// The offset at which the next opening starts to read records, according to the newest
    /// checkpoint.
    pub fn replay_start(&self) -> u64 {
        self.replay_start.load(Ordering::Acquire)
    }

    /// Records from where the next opening reads, according to the newest checkpoint.
    pub fn set_replay_start(&self, offset: u64) {
        self.replay_start.store(offset, Ordering::Release);
    }

    /// Whether compaction ignores the segment because it is corrupt or unreadable. `now` is the
    /// time of [`Disk::monotonic`](crate::disk::Disk::monotonic).
    pub fn is_compaction_paused(&self, now: Duration) -> bool {
        u128::from(self.compaction_resumes_at.load(Ordering::Relaxed)) > now.as_millis()
    }

    /// Makes compaction ignore the segment until `end`, or until a repair.
    pub fn pause_compaction(&self, end: Option<Duration>) {
        let end = end.and_then(|end| u64::try_from(end.as_millis()).ok()).unwrap_or(u64::MAX);
        self.compaction_resumes_at.store(end, Ordering::Relaxed);
    }

    /// Lets compaction try the segment again, for example after a repair.
    pub fn resume_compaction(&self) {
        self.compaction_resumes_at.store(0, Ordering::Relaxed);
    }

    pub fn usage(&self) -> Usage {
        Usage {
            stale: self.stale.load(Ordering::Relaxed),
            tombstones: self.tombstones.load(Ordering::Relaxed),
            newest_tombstone: Sequence(self.newest_tombstone.load(Ordering::Relaxed)),
            expiring: self.expiring.load(Ordering::Relaxed),
            has_deadlines: self.has_deadlines(),
            is_referenced: self.is_referenced(),
        }
    }

    /// Adds the counts of a checkpoint. The caller passes [`Usage::is_referenced`] to
    /// [`Segments::note_referenced`](crate::log::Segments::note_referenced).
    pub fn add_usage(&self, usage: &Usage) {
        self.has_deadlines.fetch_or(usage.has_deadlines, Ordering::AcqRel);
        self.add_stale(usage.stale);
        self.add_tombstone(usage.tombstones, usage.newest_tombstone);
        self.add_expiring(usage.expiring);
    }

    /// Counts `bytes` as stale.
    pub fn add_stale(&self, bytes: u64) {
        self.stale.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Counts `bytes` as replaced by a copy.
    pub fn add_copied(&self, bytes: u64) {
        self.copied.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Bytes that are not current: stale records, tombstones, and the originals of copies.
    pub fn outdated(&self) -> u64 {
        let Usage { stale, tombstones, .. } = self.usage_with_originals();
        stale + tombstones
    }

    /// As [`usage`](Segment::usage), but the originals of copies are stale.
    pub fn usage_with_originals(&self) -> Usage {
        let usage = self.usage();
        Usage { stale: usage.stale + self.originals(&usage), ..usage }
    }

    /// Counts the originals of copies as stale. The caller holds the maintenance lock.
    pub fn count_originals_as_stale(&self) {
        self.add_stale(self.originals(&self.usage()));
        self.copied.store(0, Ordering::Relaxed);
    }

    /// Bytes of records that have copies, and are not stale in `usage`.
    pub fn originals(&self, usage: &Usage) -> u64 {
        let others = self.records_length().saturating_sub(usage.stale + usage.tombstones);
        self.copied.load(Ordering::Relaxed).min(others)
    }

    /// Counts a tombstone.
    pub fn add_tombstone(&self, bytes: u64, sequence: Sequence) {
        self.tombstones.fetch_add(bytes, Ordering::Relaxed);
        self.newest_tombstone.fetch_max(sequence.0, Ordering::Relaxed);
    }

    /// Counts `records` with an expiry time.
    pub fn add_expiring(&self, records: u64) {
        self.expiring.fetch_add(records, Ordering::Relaxed);
    }

    /// Records the value of `synced` in the manifest on disk.
    pub fn note_recorded(&self, synced: u64) {
        self.recorded.store(synced, Ordering::Relaxed);
    }

    /// Whether the manifest on disk says that the whole segment is synced.
    pub fn is_recorded(&self) -> bool {
        self.recorded.load(Ordering::Relaxed) >= self.end()
    }

    /// Total length of the records in bytes.
    pub fn records_length(&self) -> u64 {
        self.end() - HEADER_LENGTH
    }

    /// The offset of the first record after the dictionary.
    pub fn data_start(&self) -> u64 {
        let dictionary = self.dictionary.get().map_or(0, |it| it.stored_length());
        (HEADER_LENGTH + dictionary).min(self.end())
    }

    /// The location of the record at `offset`.
    pub fn location(&self, offset: u64) -> Location {
        Location::new(self.slot, offset)
    }

    /// The segment's entry in the manifest.
    pub fn entry(&self) -> SegmentEntry {
        // Read first: a segment that is sealed by now is also synced when `synced` is read below.
        let state = if self.is_sealed() { State::Sealed } else { State::Open };
        SegmentEntry { id: self.id, synced: self.synced(), born: self.born, role: self.role, state }
    }
}
