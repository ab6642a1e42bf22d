//! Appends batches to the log: gives them sequences and offsets, and writes their bytes to the
//! file.
//!
//! The file grows by doubling, ahead of the writes. So most syncs need not record a new file
//! length, and a full disk is detected before a record is written. On a full disk, removes use
//! space from the [reserve](crate::log::reserve).

use std::sync::{Arc, Mutex, PoisonError};

use crate::disk::DiskFile;
use crate::error::{Error, Result};
use crate::fence::Fence;
use crate::ids::{ALIGNMENT, KeyspaceNumber, Sequence, ShardId, UnixMillis, ValueTag};
use crate::limits::{MAX_BATCH_BYTES, MAX_SEGMENT_SIZE};
use crate::log::commit::{Change, Gathered};
use crate::log::in_flight::AllInFlight;
use crate::log::reserve::Claim;
use crate::log::segment::{HEADER_LENGTH, Segment};
use crate::log::segments::Segments;
use crate::manifest::Role;
use crate::record::{Batch, Kind, Record, encode, encoded_length};

/// Initial size of a segment's file in bytes.
const FIRST_ALLOCATION: u64 = 64 << 10;
/// Maximum number of bytes allocated ahead of the records. After an unclean stop, recovery reads
/// them all.
const MAX_AHEAD: u64 = 4 << 20;
/// The same if the space comes from the reserve.
const RESERVED_AHEAD: u64 = 8 << 10;
/// Minimum number of bytes in a file after its last record. The next opening truncates them, which
/// makes the file length durable even if a failed sync lost it.
const BEYOND: u64 = 8;
/// A scratch buffer larger than this is freed after use.
const SCRATCH_KEPT: usize = 1 << 20;

/// The effect of an operation on its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "server"), non_exhaustive)]
pub enum Effect<'a> {
    /// Sets the value.
    Set {
        /// The value.
        value: &'a [u8],
        /// The application's tag of the value.
        tag: ValueTag,
        /// When the value expires, if it does.
        expires_at: Option<UnixMillis>,
    },
    /// Removes the key.
    Remove,
}

/// An operation of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "server"), non_exhaustive)]
pub struct Operation<'a> {
    /// The keyspace of the key.
    pub keyspace: KeyspaceNumber,
    /// The key.
    pub key: &'a [u8],
    /// The effect on the key.
    pub effect: Effect<'a>,
}

/// Something that can be written as a record.
pub trait Draft {
    /// The record with this sequence.
    fn record(&self, sequence: Sequence, batch: Batch) -> Record<'_>;

    /// Length of the record in bytes.
    fn encoded_length(&self) -> u64;

    /// How much of the reserved space it may use if the disk is full.
    fn claim(&self) -> Claim;
}

impl<'a> Operation<'a> {
    /// The record of this operation for `shard`.
    pub(crate) fn record_of(&self, shard: ShardId, sequence: Sequence, batch: Batch) -> Record<'a> {
        let (kind, value, tag, expires_at) = match self.effect {
            Effect::Set { value, tag, expires_at } => (Kind::Set, value, tag, expires_at),
            Effect::Remove => (Kind::Remove, &[][..], ValueTag::PLAIN, None),
        };
        let Operation { keyspace, key, .. } = *self;
        Record { kind, batch, shard, keyspace, sequence, expires_at, tag, key, value }
    }
}

impl Draft for Operation<'_> {
    fn record(&self, sequence: Sequence, batch: Batch) -> Record<'_> {
        self.record_of(ShardId(0), sequence, batch)
    }

    fn claim(&self) -> Claim {
        if self.effect == Effect::Remove { Claim::Remove } else { Claim::Growth }
    }

    fn encoded_length(&self) -> u64 {
        match self.effect {
            Effect::Set { value, expires_at, .. } => {
                encoded_length(self.key.len(), value.len(), expires_at)
            }
            Effect::Remove => encoded_length(self.key.len(), 0, None),
        }
    }
}

/// The place of an appended record.
#[derive(Clone, Copy, Debug)]
pub struct Placed {
    /// Offset in the segment.
    pub offset: u64,
    /// Length in bytes.
    pub length: u64,
    pub sequence: Sequence,
}

/// The segment at the end of the log, to which records are appended.
#[derive(Debug)]
pub struct Active {
    pub segment: Arc<Segment>,
    /// The offset of the next record.
    pub offset: u64,
    file: Arc<dyn DiskFile>,
    allocated: u64,
    /// The claim under which the file was last extended. A write with a weaker claim must not fill
    /// the space that was allocated ahead, or live data would gradually replace the reserve.
    claim: Claim,
}

impl Active {
    /// Continues at the end of `segment`.
    pub fn new(segment: Arc<Segment>) -> Active {
        let file = segment.file();
        let offset = segment.end();
        let allocated = file.length();
        Active { segment, file, offset, allocated, claim: Claim::Growth }
    }

    /// The offset up to which records may be written. A segment created for one large batch is
    /// longer than others, and no other record may start after that batch.
    pub fn room(&self, segments: &Segments) -> u64 {
        match self.offset {
            HEADER_LENGTH => self.segment.capacity,
            _ => self.segment.capacity.min(MAX_SEGMENT_SIZE).min(segments.size_limit()),
        }
    }

    /// Writes records at the end.
    ///
    /// # Errors
    /// [`Error::Io`]. Then either no part of the records will appear later, or the fence is raised.
    pub fn write(&mut self, records: &[u8], fence: &Fence) -> Result<()> {
        debug_assert!(!self.segment.is_sealed(), "a sealed segment is never written");
        debug_assert_eq!(self.offset, self.segment.end(), "bytes below the end never change");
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
        self.segment.set_end(self.offset);
        Ok(())
    }

    /// Extends the file so that records can end at `end`.
    ///
    /// # Errors
    /// [`Error::DiskFull`] if nothing has changed; [`Error::Io`].
    pub fn extend(&mut self, end: u64, segments: &Segments, claim: Claim) -> Result<()> {
        let capacity = self.segment.capacity;
        let end = (end + BEYOND).min(capacity);
        if end <= self.allocated && claim >= self.claim {
            return Ok(());
        }
        let step = MAX_AHEAD.min(segments.size_limit() / 4);
        let ahead = (2 * self.allocated).min(self.allocated + step);
        let ample = ahead.max(FIRST_ALLOCATION).max(end).min(capacity);
        let near = (end + RESERVED_AHEAD).min(capacity);
        let attempts = [(ample, Claim::Growth), (end, Claim::Growth), (near, claim), (end, claim)];
        let attempts = match claim {
            Claim::Growth => &attempts[..2],
            // The disk is known to be full. Another attempt to allocate may take long.
            _ if segments.reserve.is_short() => &attempts[2..],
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

/// The next segment, created ahead of need. Locked while it is being created.
pub type Prepared = Arc<Mutex<Option<Arc<Segment>>>>;

/// The end of the log.
#[derive(Debug)]
pub struct Appender {
    segments: Arc<Segments>,
    active: Option<Active>,
    /// Created ahead of need, still empty.
    prepared: Prepared,
    /// Full segments that are not yet synced or not yet sealed, oldest first.
    pub filled: Vec<Arc<Segment>>,
    segment_size: u64,
    next_sequence: Sequence,
    scratch: Vec<u8>,
    /// Bytes appended since the store was opened.
    pub appended: u64,
    /// Counts the changes that may remove keys without a record.
    pub keyspace_changes: u64,
    /// The records of the last append.
    pub changes: Vec<Change>,
    /// Batches waiting for a sync.
    pub gathered: Gathered,
    /// Whether a thread is committing and will check `gathered` again.
    pub has_leader: bool,
    /// The newest effect on each key that is appended but not yet applied.
    pub in_flight: AllInFlight,
}

impl Appender {
    /// Continues at the end of `active`, or in a new segment.
    pub fn new(
        segments: Arc<Segments>,
        active: Option<Arc<Segment>>,
        segment_size: u64,
    ) -> Appender {
        Appender {
            next_sequence: segments.next_sequence(),
            segments,
            active: active.map(Active::new),
            prepared: Prepared::default(),
            filled: Vec::new(),
            segment_size,
            scratch: Vec::new(),
            appended: 0,
            keyspace_changes: 0,
            changes: Vec::new(),
            gathered: Gathered::default(),
            has_leader: false,
            in_flight: AllInFlight::default(),
        }
    }

    /// The segment at the end of the log, if there is one yet.
    pub fn active(&self) -> Option<&Arc<Segment>> {
        self.active.as_ref().map(|active| &active.segment)
    }

    /// Uses an existing empty segment once the active one is full.
    pub fn put_prepared(&mut self, segment: Arc<Segment>) {
        *self.prepared.lock().unwrap_or_else(PoisonError::into_inner) = Some(segment);
    }

    /// Where to put the next segment, if it should be created now.
    pub fn wants_next(&self) -> Option<Prepared> {
        let active = self.active.as_ref()?;
        let size = active.segment.capacity.min(self.segments.size_limit());
        (active.offset > size / 2).then(|| Arc::clone(&self.prepared))
    }

    /// Takes out the segment that was created ahead of need, so that it can be removed when the
    /// store is closed.
    pub fn take_prepared(&mut self) -> Option<Arc<Segment>> {
        self.prepared.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// Appends a batch and reports the place of each record to `placed`. On return the operating
    /// system has the bytes. They are neither synced nor applied.
    ///
    /// # Errors
    /// [`Error::DiskFull`] or [`Error::TooLarge`] if the log is unchanged. Any other error that
    /// leaves the log in an unknown state raises the fence.
    pub fn append<D: Draft>(
        &mut self,
        drafts: &[D],
        claim: Claim,
        mut placed: impl FnMut(usize, &Arc<Segment>, Placed),
    ) -> Result<Sequence> {
        self.segments.fence.check()?;
        self.make_room(drafts, claim)?;
        let active = self.active.as_mut().expect("there is room in the active segment");
        let segment = &Arc::clone(&active.segment);
        let start = active.offset;
        let mut sequence = self.next_sequence;
        let mut offset = start;
        let synced = segment.synced();
        self.scratch.clear();
        for (number, draft) in drafts.iter().enumerate() {
            let last = number + 1 == drafts.len();
            let record = draft.record(sequence, if last { Batch::Ends } else { Batch::Continues });
            encode(&mut self.scratch, &record, segment.salt, offset, synced.min(offset));
            let length = start + self.scratch.len() as u64 - offset;
            debug_assert_eq!(length, draft.encoded_length(), "room was made for this length");
            placed(number, segment, Placed { offset, length, sequence });
            sequence = sequence.next();
            offset += length;
        }
        debug_assert!(offset <= segment.capacity, "a batch lies in one segment");
        active.write(&self.scratch, &self.segments.fence)?;
        self.appended += offset - start;
        self.segments.credit.set_appended(self.appended);
        self.next_sequence = sequence;
        self.segments.set_next_sequence(sequence);
        if self.scratch.capacity() > SCRATCH_KEPT {
            self.scratch = Vec::new();
        }
        Ok(Sequence(sequence.0 - 1))
    }

    fn make_room<D: Draft>(&mut self, drafts: &[D], claim: Claim) -> Result<()> {
        let length = check_batch(drafts.iter().map(Draft::encoded_length))?;
        let fits = |active: &Active| active.offset + length + BEYOND <= active.room(&self.segments);
        if !self.active.as_ref().is_some_and(fits) {
            self.rotate(HEADER_LENGTH + length + BEYOND, claim)?;
        }
        let active = self.active.as_mut().expect("rotation made one");
        active.extend(active.offset + length, &self.segments, claim)
    }

    /// Continues in a new segment with room for `needed` bytes.
    fn rotate(&mut self, needed: u64, claim: Claim) -> Result<()> {
        // An empty segment in the middle of the log would look as if its records were lost.
        self.retire_unused()?;
        let next = self.next_segment(needed, claim)?;
        assert_eq!(next.role, Role::Log, "only compaction writes segments of survivors");
        self.retire_active();
        self.active = Some(Active::new(next));
        Ok(())
    }

    /// The segment created ahead of need, or else a new one. `prepared` stays locked while a
    /// segment is created, so the ids follow the order of the log.
    fn next_segment(&mut self, needed: u64, claim: Claim) -> Result<Arc<Segment>> {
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
                self.segments.create(Role::Log, capacity, self.next_sequence, claim)
            }
        }
    }

    /// Removes the active segment if it is empty.
    fn retire_unused(&mut self) -> Result<()> {
        let is_unused = |active: &mut Active| active.offset == HEADER_LENGTH;
        let Some(unused) = self.active.take_if(is_unused) else { return Ok(()) };
        let retired = self.segments.retire(std::slice::from_ref(&unused.segment));
        if retired.is_err() {
            self.active = Some(unused);
        }
        retired
    }

    /// Ends the active segment if it has records, for example before a backup.
    pub fn retire_active_if_used(&mut self) {
        if self.active.as_ref().is_some_and(|active| active.offset > HEADER_LENGTH) {
            self.retire_active();
        }
    }

    /// Ends the active segment. The next append starts a new one.
    fn retire_active(&mut self) {
        if let Some(old) = self.active.take() {
            self.filled.push(old.segment);
        }
    }
}

/// Returns the claim that follows from the records of a batch alone.
pub fn claim_of<D: Draft>(drafts: &[D]) -> Claim {
    drafts.iter().map(Draft::claim).min().unwrap_or(Claim::Growth)
}

/// Checks that records of these lengths fit in one batch. Returns the length of the batch.
///
/// # Errors
/// [`Error::TooLarge`].
pub fn check_batch(lengths: impl Iterator<Item = u64>) -> Result<u64> {
    let (count, length, last) =
        lengths.fold((0, 0, 0), |(count, sum, _), next| (count + 1, sum + next, next));
    let maximum = if count > 1 { MAX_SEGMENT_SIZE } else { MAX_BATCH_BYTES };
    let actual = if count > 1 { length - last + HEADER_LENGTH } else { length };
    if actual < maximum && length < MAX_BATCH_BYTES {
        return Ok(length);
    }
    Err(Error::TooLarge { what: "batch", actual: length, minimum: 1, maximum })
}
