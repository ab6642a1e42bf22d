//! Appends batches to the log, assigning a sequence number and an offset to each record.
//!
//! The file is preallocated ahead of the writes by doubling its size. As a result, most syncs do
//! not have to persist a new file length, and a full disk is detected before a record is written.
//! On a full disk, removals use space from the [reserve](crate::log::reserve).

use std::sync::{Arc, Mutex, PoisonError};

use crate::disk::DiskFile;
use crate::error::{Error, Result};
use crate::fence::WriteFence;
use crate::ids::{ALIGNMENT, KeyspaceNumber, Sequence, ShardId, UnixMillis, ValueTag};
use crate::limits::{MAX_BATCH_BYTES, MAX_SEGMENT_SIZE};
use crate::log::commit::{CommitGroup, RecordIndexUpdate};
use crate::log::in_flight::InFlightWrites;
use crate::log::reserve::SpaceClaim;
use crate::log::segment::{HEADER_LENGTH, Segment};
use crate::log::segments::Segments;
use crate::manifest::SegmentRole;
use crate::record::{BatchPosition, Record, RecordKind, encode, encoded_length};

/// Initial size of a segment's file in bytes.
const FIRST_ALLOCATION: u64 = 64 << 10;
/// Maximum number of bytes preallocated beyond the last record. Recovery has to read all of them
/// after an unclean shutdown.
const MAX_AHEAD: u64 = 4 << 20;
/// Maximum number of bytes preallocated beyond the last record when the space comes from the disk
/// reserve.
const RESERVED_AHEAD: u64 = 8 << 10;
/// Minimum number of padding bytes after the last record in a file. The padding ensures that the
/// next startup truncates the file. That truncation makes the file's length durable, even if an
/// earlier sync failed to do so.
const TAIL_PADDING: u64 = 8;
/// A scratch buffer larger than this is freed after use.
const SCRATCH_KEPT: usize = 1 << 20;

/// The effect of an operation on its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "server"), non_exhaustive)]
pub enum WriteEffect<'a> {
    /// Sets the value.
    Set {
        /// The new value of the key.
        value: &'a [u8],
        /// The application-defined tag stored with the value.
        tag: ValueTag,
        /// When the value expires, if it does.
        expires_at: Option<UnixMillis>,
    },
    /// Removes the key.
    Remove,
}

/// A single set or remove operation in a write batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "server"), non_exhaustive)]
pub struct Operation<'a> {
    /// The keyspace of the key.
    pub keyspace: KeyspaceNumber,
    /// The key to set or remove.
    pub key: &'a [u8],
    /// What the operation does to the key.
    pub effect: WriteEffect<'a>,
}

/// A pending write that can be encoded as a log record.
pub trait Appendable {
    /// Builds the record with the given sequence number and position in its batch.
    fn record(&self, sequence: Sequence, batch: BatchPosition) -> Record<'_>;

    /// Returns the length of the encoded record in bytes.
    fn encoded_length(&self) -> u64;

    /// Returns how much of the disk reserve this write may use when the disk is full.
    fn claim(&self) -> SpaceClaim;
}

impl<'a> Operation<'a> {
    /// Builds the log record for this operation in `shard`.
    pub(crate) fn as_log_record(
        &self,
        shard: ShardId,
        sequence: Sequence,
        batch: BatchPosition,
    ) -> Record<'a> {
        let (kind, value, tag, expires_at) = match self.effect {
            WriteEffect::Set { value, tag, expires_at } => {
                (RecordKind::Set, value, tag, expires_at)
            }
            WriteEffect::Remove => (RecordKind::Remove, &[][..], ValueTag::PLAIN, None),
        };
        let Operation { keyspace, key, .. } = *self;
        Record { kind, batch, shard, keyspace, sequence, expires_at, tag, key, value }
    }
}

impl Appendable for Operation<'_> {
    fn record(&self, sequence: Sequence, batch: BatchPosition) -> Record<'_> {
        self.as_log_record(ShardId(0), sequence, batch)
    }

    fn claim(&self) -> SpaceClaim {
        if self.effect == WriteEffect::Remove { SpaceClaim::Remove } else { SpaceClaim::Growth }
    }

    fn encoded_length(&self) -> u64 {
        match self.effect {
            WriteEffect::Set { value, expires_at, .. } => {
                encoded_length(self.key.len(), value.len(), expires_at)
            }
            WriteEffect::Remove => encoded_length(self.key.len(), 0, None),
        }
    }
}

/// The offset, length and sequence number assigned to an appended record.
#[derive(Clone, Copy, Debug)]
pub struct RecordPlacement {
    /// The byte offset of the record in its segment.
    pub offset: u64,
    /// The length of the record in bytes.
    pub length: u64,
    pub sequence: Sequence,
}

/// The segment at the end of the log, to which records are appended.
#[derive(Debug)]
pub struct ActiveSegment {
    pub segment: Arc<Segment>,
    /// The offset of the next record.
    pub offset: u64,
    file: Arc<dyn DiskFile>,
    allocated: u64,
    /// The kind of write that last extended the file. Depending on that kind, the extension may
    /// have used reserved disk space. Lower-priority writes must not use the preallocated space, or
    /// live data would gradually consume the disk reserve.
    claim: SpaceClaim,
}

impl ActiveSegment {
    /// Prepares to append at the current end of `segment`.
    pub fn new(segment: Arc<Segment>) -> ActiveSegment {
        let file = segment.file();
        let offset = segment.end_offset();
        let allocated = file.length();
        ActiveSegment { segment, file, offset, allocated, claim: SpaceClaim::Growth }
    }

    /// Returns the offset up to which records may be written. An oversized segment created for one
    /// large batch accepts no records after that batch.
    pub fn write_limit(&self, segments: &Segments) -> u64 {
        match self.offset {
            HEADER_LENGTH => self.segment.capacity,
            _ => self.segment.capacity.min(MAX_SEGMENT_SIZE).min(segments.size_limit()),
        }
    }

    /// Appends encoded records to the segment.
    ///
    /// # Errors
    /// Returns [`Error::Io`] if the write fails. In that case, either no part of the records will
    /// appear later, or the store is fenced against further writes.
    pub fn write(&mut self, records: &[u8], fence: &WriteFence) -> Result<()> {
        debug_assert!(!self.segment.is_sealed(), "a sealed segment is never written");
        debug_assert_eq!(
            self.offset,
            self.segment.end_offset(),
            "bytes below the end never change"
        );
        debug_assert!((records.len() as u64).is_multiple_of(ALIGNMENT));
        if let Err(error) = self.file.append_at(self.offset, records) {
            let error = Error::io("write", &self.segment.path, error);
            match self.file.truncate(self.offset) {
                Ok(()) if !self.file.has_faulted() => self.allocated = self.offset,
                _ => fence.raise(&error),
            }
            return Err(error);
        }
        self.offset += records.len() as u64;
        self.segment.set_end_offset(self.offset);
        Ok(())
    }

    /// Extends the file so that it can hold records up to offset `end_offset`.
    ///
    /// # Errors
    /// Returns [`Error::DiskFull`], with nothing changed, if there is not enough space, and
    /// [`Error::Io`] on other failures.
    pub fn extend(
        &mut self,
        end_offset: u64,
        segments: &Segments,
        claim: SpaceClaim,
    ) -> Result<()> {
        let capacity = self.segment.capacity;
        let end_offset = (end_offset + TAIL_PADDING).min(capacity);
        if end_offset <= self.allocated && claim >= self.claim {
            return Ok(());
        }
        let step =
            MAX_AHEAD.min(segments.size_limit() / 4).min(segments.reserve.max_preallocation());
        let ahead = (2 * self.allocated).min(self.allocated + step);
        let ample = ahead.max(FIRST_ALLOCATION).max(end_offset).min(capacity);
        let near = (end_offset + RESERVED_AHEAD).min(capacity);
        let attempts = [
            (ample, SpaceClaim::Growth),
            (end_offset, SpaceClaim::Growth),
            (near, claim),
            (end_offset, claim),
        ];
        let attempts = match claim {
            SpaceClaim::Growth => &attempts[..2],
            // The disk is known to be full, so skip the ordinary allocation attempts, which can be
            // slow to fail.
            _ if segments.reserve.is_partly_used() => &attempts[2..],
            _ => &attempts[..],
        };
        for &(length, claim) in attempts {
            let length = length.max(self.allocated);
            match segments.extend(&self.segment, &*self.file, length, claim) {
                Err(Error::DiskFull { .. }) => {}
                extended => {
                    extended?;
                    self.allocated = length;
                    self.claim = claim;
                    return Ok(());
                }
            }
        }
        Err(Error::DiskFull { path: self.segment.path.clone() })
    }
}

/// Holds the next segment if it has been created in advance. The mutex is held during its creation.
pub type PreparedSegment = Arc<Mutex<Option<Arc<Segment>>>>;

/// Appends records to the end of the log, and tracks the writes that are not yet committed.
#[derive(Debug)]
pub struct Appender {
    segments: Arc<Segments>,
    active: Option<ActiveSegment>,
    /// The next segment, which is created in advance and still empty.
    prepared: PreparedSegment,
    /// Full segments that are not yet synced or not yet sealed, oldest first.
    pub filled: Vec<Arc<Segment>>,
    segment_size: u64,
    next_sequence: Sequence,
    scratch: Vec<u8>,
    /// Bytes appended since the store was opened.
    pub appended: u64,
    /// The number of operations so far that can remove keys without writing a record, such as
    /// clearing a keyspace.
    pub keyspace_changes: u64,
    /// The index changes for the most recently appended batch.
    pub changes: Vec<RecordIndexUpdate>,
    /// Batches waiting for a sync.
    pub gathered: CommitGroup,
    /// Whether a thread is currently leading a group commit and will check `gathered` again.
    pub has_leader: bool,
    /// For each key, the newest write that has been appended to the log but not yet applied to the
    /// index.
    pub in_flight: InFlightWrites,
}

impl Appender {
    /// Creates an appender that continues in `active`, or starts a new segment if there is none.
    pub fn new(
        segments: Arc<Segments>,
        active: Option<Arc<Segment>>,
        segment_size: u64,
    ) -> Appender {
        Appender {
            next_sequence: segments.next_sequence(),
            segments,
            active: active.map(ActiveSegment::new),
            prepared: PreparedSegment::default(),
            filled: Vec::new(),
            segment_size,
            scratch: Vec::new(),
            appended: 0,
            keyspace_changes: 0,
            changes: Vec::new(),
            gathered: CommitGroup::default(),
            has_leader: false,
            in_flight: InFlightWrites::default(),
        }
    }

    /// Returns the segment that is being appended to, if any.
    pub fn active_segment(&self) -> Option<&Arc<Segment>> {
        self.active.as_ref().map(|active| &active.segment)
    }

    /// Designates an existing empty segment as the successor of the active one.
    pub fn set_prepared_segment(&mut self, segment: Arc<Segment>) {
        *self.prepared.lock().unwrap_or_else(PoisonError::into_inner) = Some(segment);
    }

    /// Once the active segment is half full, returns the slot in which the caller can place the
    /// next segment after creating it in advance.
    pub fn next_segment_to_prepare(&self) -> Option<PreparedSegment> {
        let active = self.active.as_ref()?;
        let size = active.segment.capacity.min(self.segments.size_limit());
        (active.offset > size / 2).then(|| Arc::clone(&self.prepared))
    }

    /// Takes the segment that was created in advance, so that it can be removed at shutdown.
    pub fn take_prepared_segment(&mut self) -> Option<Arc<Segment>> {
        self.prepared.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// Appends a batch and calls `placed` with the position of each record. On return, the bytes
    /// have been handed to the operating system, but are neither synced nor applied to the index.
    ///
    /// # Errors
    /// [`Error::DiskFull`] and [`Error::TooLarge`] leave the log unchanged. Any other error that
    /// leaves the log in an unknown state fences the store against further writes.
    pub fn append<D: Appendable>(
        &mut self,
        drafts: &[D],
        claim: SpaceClaim,
        mut placed: impl FnMut(usize, &Arc<Segment>, RecordPlacement),
    ) -> Result<Sequence> {
        self.segments.fence.check()?;
        self.make_room(drafts, claim)?;
        let active = self.active.as_mut().expect("there is room in the active segment");
        let segment = &Arc::clone(&active.segment);
        let start = active.offset;
        let mut sequence = self.next_sequence;
        let mut offset = start;
        let synced = segment.synced_offset();
        self.scratch.clear();
        for (number, draft) in drafts.iter().enumerate() {
            let last = number + 1 == drafts.len();
            let record = draft.record(
                sequence,
                if last { BatchPosition::Ends } else { BatchPosition::Continues },
            );
            encode(&mut self.scratch, &record, segment.salt, offset, synced.min(offset));
            let length = start + self.scratch.len() as u64 - offset;
            debug_assert_eq!(length, draft.encoded_length(), "room was made for this length");
            placed(number, segment, RecordPlacement { offset, length, sequence });
            sequence = sequence.next();
            offset += length;
        }
        debug_assert!(offset <= segment.capacity, "a batch lies in one segment");
        active.write(&self.scratch, &self.segments.fence)?;
        self.appended += offset - start;
        self.segments.credit.set_appended_bytes(self.appended);
        self.next_sequence = sequence;
        self.segments.set_next_sequence(sequence);
        if self.scratch.capacity() > SCRATCH_KEPT {
            self.scratch = Vec::new();
        }
        Ok(Sequence(sequence.0 - 1))
    }

    fn make_room<D: Appendable>(&mut self, drafts: &[D], claim: SpaceClaim) -> Result<()> {
        let length = check_batch_size(drafts.iter().map(Appendable::encoded_length))?;
        let fits = |active: &ActiveSegment| {
            active.offset + length + TAIL_PADDING <= active.write_limit(&self.segments)
        };
        if !self.active.as_ref().is_some_and(fits) {
            self.rotate(HEADER_LENGTH + length + TAIL_PADDING, claim)?;
        }
        let active = self.active.as_mut().expect("rotation made one");
        active.extend(active.offset + length, &self.segments, claim)
    }

    /// Switches to a new segment with room for `needed` bytes.
    fn rotate(&mut self, needed: u64, claim: SpaceClaim) -> Result<()> {
        // First retire the active segment if it is unused, because an empty segment in the middle
        // of the log would look as if it had lost its records.
        self.retire_unused()?;
        let next = self.next_segment(needed, claim)?;
        assert_eq!(next.role, SegmentRole::Log, "only compaction writes segments of survivors");
        self.retire_active();
        self.active = Some(ActiveSegment::new(next));
        Ok(())
    }

    /// Returns the segment that was created in advance, or creates one. `prepared` stays locked
    /// during creation, so that segment IDs follow log order.
    fn next_segment(&mut self, needed: u64, claim: SpaceClaim) -> Result<Arc<Segment>> {
        let mut prepared = self.prepared.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(unfit) = prepared.take_if(|segment| segment.capacity < needed)
            && let Err(error) = self.segments.retire(std::slice::from_ref(&unfit))
        {
            *prepared = Some(unfit);
            return Err(error);
        }
        match prepared.take() {
            Some(segment) => Ok(segment),
            None => {
                let capacity = self.segment_size.max(needed);
                self.segments.create(SegmentRole::Log, capacity, self.next_sequence, claim)
            }
        }
    }

    /// Removes the active segment if it is empty.
    fn retire_unused(&mut self) -> Result<()> {
        let is_unused = |active: &mut ActiveSegment| active.offset == HEADER_LENGTH;
        let Some(unused) = self.active.take_if(is_unused) else { return Ok(()) };
        let retired = self.segments.retire(std::slice::from_ref(&unused.segment));
        if retired.is_err() {
            self.active = Some(unused);
        }
        retired
    }

    /// Stops appending to the active segment if it contains records, for example before a backup.
    pub fn retire_segment_if_nonempty(&mut self) {
        if self.active.as_ref().is_some_and(|active| active.offset > HEADER_LENGTH) {
            self.retire_active();
        }
    }

    /// Queues the active segment for sealing. The next append starts a new one.
    fn retire_active(&mut self) {
        if let Some(old) = self.active.take() {
            self.filled.push(old.segment);
        }
    }
}

/// Returns how much of the reserved disk space a batch may use. This is the smallest claim of any
/// record in the batch.
pub fn space_claim_for_batch<D: Appendable>(drafts: &[D]) -> SpaceClaim {
    drafts.iter().map(Appendable::claim).min().unwrap_or(SpaceClaim::Growth)
}

/// Checks that records of the given lengths fit in one batch, and returns their total length.
///
/// # Errors
/// Returns [`Error::TooLarge`] if they do not fit.
pub fn check_batch_size(lengths: impl Iterator<Item = u64>) -> Result<u64> {
    let (count, length, last) =
        lengths.fold((0, 0, 0), |(count, sum, _), next| (count + 1, sum + next, next));
    let maximum = if count > 1 { MAX_SEGMENT_SIZE } else { MAX_BATCH_BYTES };
    let actual = if count > 1 { length - last + HEADER_LENGTH } else { length };
    if actual < maximum && length < MAX_BATCH_BYTES {
        return Ok(length);
    }
    Err(Error::TooLarge { what: "batch", actual: length, minimum: 1, maximum })
}
