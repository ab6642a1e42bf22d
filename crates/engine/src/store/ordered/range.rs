//! A double-ended iterator over a range of an ordered keyspace.
//!
//! Entries are read in batches of limited size. Each batch is copied from a single version of the
//! index.
//!
//! ```text
//!  from ─▶ ▪▪▪▪▪▪▪▪│     not read yet     │▪▪▪▪▪▪▪▪ ◀─ to
//!        front batch                      back batch
//! ```
//!
//! Nothing is pinned or locked between batches. Each batch resumes after the last key of the
//! previous one, so a batch must end with a record whose key is readable.

use std::ops;

use super::bounds::OwnedKeyRange;
use super::range_buffer::RangeBuffer;
use crate::error::Result;
use crate::ids::{Location, UnixMillis};
use crate::log::keys::LogKeyReader;
use crate::log::segment::{MappedRecords, PREFETCH_GROUP};
use crate::ordered::{Cursor, SeekPosition, TreeView, Version};
use crate::reclaim::{Guard, pin};
use crate::record::Record;
use crate::store::contents::retry_if_file_missing;
use crate::store::read::iterate::{Keys, ValueMode};
use crate::store::read::reader::EntryRef;
use crate::store::snapshot::Snapshot;
use crate::store::{Entry, Keyspace};

/// Number of records in the first batch that a range iterator reads.
const FIRST_BATCH_SIZE: usize = 16;
const MAX_BATCH_SIZE: usize = 1024;
/// The size of each batch after the first is the number of records that the range iterator has
/// requested so far, divided by this value. This limits wasted reads when the caller stops early.
const BATCH_SIZE_DIVISOR: usize = 3;

/// An iterator over the entries in a key range, in order. Created by [`Keyspace::range`] and
/// [`Keyspace::prefix`].
///
/// The iterator does not block writers. It reads up to 1024 entries at a time, each time from a
/// consistent view that includes either all or none of any write batch. Later writes are visible
/// only in entries that have not been read yet. A range whose start is after its end is empty.
///
/// Using it as an `Iterator` allocates memory for every entry. [`next_ref`](Range::next_ref) avoids
/// that, and is several times faster for small entries.
#[derive(Debug)]
pub struct Range {
    keyspace: Keyspace,
    /// The snapshot to read from, or `None` to read the latest state.
    snapshot: Option<Snapshot>,
    /// The part of the key range that has not been read yet.
    rest: OwnedKeyRange,
    /// The ranks at which `rest` starts and ends, cached from the most recently read version of the
    /// index.
    ranks: Option<Ranks>,
    /// Whether reading has finished, either because `rest` is empty or because of an error.
    is_read: bool,
    /// The entries buffered from the front and from the back of the range.
    ready: [RangeBuffer; 2],
    /// The buffer that holds the current entry, and the entry's index in it.
    current: (End, usize),
    /// Maximum number of records to read in the next batch.
    length: usize,
    /// Total number of records requested by earlier batches.
    requested: usize,
    values: ValueMode,
}

/// A range of ranks, together with the index version in which it is valid.
#[derive(Clone, Debug)]
struct Ranks {
    version: Version,
    ranks: ops::Range<u64>,
}

/// One of the two ends of a key range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The end with the smallest key.
    Start = 0,
    /// The upper end of the range, which has the greatest key.
    End = 1,
}

impl End {
    fn other(self) -> End {
        if self == End::Start { End::End } else { End::Start }
    }

    /// Advances the cursor by one entry, moving from this end of the range towards the other, and
    /// returns that entry's location.
    fn step(self, cursor: &mut Cursor<'_>) -> Option<Location> {
        if self == End::Start { cursor.next() } else { cursor.previous() }
    }
}

impl Range {
    pub(super) fn new(keyspace: &Keyspace, key_range: OwnedKeyRange) -> Range {
        Range {
            keyspace: keyspace.clone(),
            snapshot: None,
            rest: key_range,
            ranks: None,
            is_read: false,
            ready: Default::default(),
            current: (End::Start, 0),
            length: FIRST_BATCH_SIZE,
            requested: 0,
            values: ValueMode::Copied,
        }
    }

    /// Makes the range read from `snapshot` instead of the latest state.
    pub(in crate::store) fn in_snapshot(self, snapshot: &Snapshot) -> Range {
        Range { snapshot: Some(snapshot.clone()), ..self }
    }

    /// Converts this into an iterator over the remaining keys, which does not copy their values.
    pub fn keys(self) -> Keys {
        Keys::from(self.without_values())
    }

    pub(in crate::store) fn without_values(self) -> Range {
        Range { values: ValueMode::Omitted, ..self }
    }

    /// Returns the next entry, borrowed from the iterator, or `None` at the end of the range.
    ///
    /// ```
    /// # use aryavarth::{Keyspace, KvStore};
    /// # let store = KvStore::in_memory()?;
    /// let sizes = store.keyspace("sizes", Keyspace::ordered())?;
    /// sizes.set("a", "12")?;
    /// sizes.set("b", "345")?;
    /// let (mut range, mut length) = (sizes.range(..), 0);
    /// while let Some(entry) = range.next_ref()? {
    ///     length += entry.value.len();
    /// }
    /// assert_eq!(length, 5);
    /// # Ok::<(), aryavarth::Error>(())
    /// ```
    ///
    /// # Errors
    /// Fails if an entry cannot be read. The next call continues with the following entry.
    #[inline]
    pub fn next_ref(&mut self) -> Result<Option<EntryRef<'_>>> {
        Ok(self.step(End::Start)?.then(|| self.entry()))
    }

    /// Returns the next entry from the back of the range, borrowed as in
    /// [`next_ref`](Range::next_ref).
    ///
    /// # Errors
    /// Fails in the same way as [`next_ref`](Range::next_ref).
    #[inline]
    pub fn next_back_ref(&mut self) -> Result<Option<EntryRef<'_>>> {
        Ok(self.step(End::End)?.then(|| self.entry()))
    }

    /// Returns just the first or last entry of the range, without reading ahead.
    pub(in crate::store) fn entry_at_end(mut self, end: End) -> Result<Option<Entry>> {
        self.length = 1;
        self.copy_next(end).transpose()
    }

    /// Returns an owned copy of the next entry from the given end.
    fn copy_next(&mut self, end: End) -> Option<Result<Entry>> {
        let moved = self.step(end);
        moved
            .map(|moved| moved.then(|| self.keyspace.contents().copy_entry(self.entry())))
            .transpose()
    }

    /// Advances to the next entry from the given end. Returns `false` if there is none.
    ///
    /// # Errors
    /// Fails if an entry cannot be read. The next call continues with the following entry.
    #[inline]
    fn step(&mut self, end: End) -> Result<bool> {
        while self.ready[end as usize].is_empty() && !self.is_read {
            self.load(end);
        }
        let (stretch, entry) = match self.ready[end as usize].take_first() {
            Some(entry) => (end, entry),
            None => match self.ready[end.other() as usize].take_last() {
                Some(entry) => (end.other(), entry),
                None => return Ok(false),
            },
        };
        self.current = (stretch, entry.map_err(|error| *error)?);
        Ok(true)
    }

    /// Returns the entry that [`step`](Range::step) last advanced to.
    #[inline]
    fn entry(&self) -> EntryRef<'_> {
        let (stretch, number) = self.current;
        self.ready[stretch as usize].entry(number, self.keyspace.number())
    }

    /// Refills the buffer at the given end of the range.
    fn load(&mut self, end: End) {
        let mut stretch = std::mem::take(&mut self.ready[end as usize]);
        match retry_if_file_missing(|| self.read(end, &mut stretch)) {
            Ok(left) => {
                self.is_read = left.ranks.is_empty();
                self.ranks = Some(left);
            }
            Err(error) => {
                stretch.clear();
                stretch.push_error(error);
                self.is_read = true;
            }
        }
        self.requested = self.requested.saturating_add(self.length);
        let wanted = (self.requested / BATCH_SIZE_DIVISOR).clamp(PREFETCH_GROUP, MAX_BATCH_SIZE);
        self.length = wanted.clamp(self.length, 2 * self.length);
        if let Some(last) = stretch.last_key() {
            match end {
                End::Start => self.rest.start_after(last),
                End::End => self.rest.end_before(last),
            }
        }
        self.ready[end as usize] = stretch;
    }

    /// Reads the next batch of entries into the buffer, replacing its contents. Returns the ranks
    /// of the keys that remain unread.
    fn read(&self, end: End, stretch: &mut RangeBuffer) -> Result<Ranks> {
        stretch.clear();
        let contents = self.keyspace.contents();
        let tree = self.keyspace.tree()?;
        contents.check_open()?;
        let guard = pin();
        let view = match &self.snapshot {
            None => tree.view(&guard),
            Some(snapshot) => match snapshot.view(&self.keyspace, &guard)? {
                Some(view) => view,
                None => return Ok(Ranks { version: Version(0), ranks: 0..0 }),
            },
        };
        let keys = LogKeyReader { segments: &contents.segments, guard: &guard };
        let (mut cursor, ranks) = self.seek(&view, &keys, end)?;
        let mut left = ranks.end - ranks.start;
        let mut records = MappedRecords::new(&contents.segments, &guard);
        let mut places: Vec<Location> = Vec::with_capacity(self.length.min(left as usize));
        while stretch.last_key().is_none() && left > 0 {
            let count = self.length.min(left as usize);
            places.clear();
            places.extend((0..count).filter_map(|_| end.step(&mut cursor)));
            contents.prepare_record_reads(&self.keyspace.state, &places, &guard)?;
            stretch.reserve(places.len());
            for (number, place) in places.iter().enumerate() {
                if number.is_multiple_of(PREFETCH_GROUP) {
                    records
                        .prefetch_group(&places[number..places.len().min(number + PREFETCH_GROUP)]);
                }
                self.read_record(*place, &guard, &mut records, stretch)?;
                left -= 1;
                if stretch.is_full() {
                    break;
                }
            }
        }
        let ranks = match end {
            End::Start => ranks.end - left..ranks.end,
            End::End => ranks.start..ranks.start + left,
        };
        self.snapshot.as_ref().map_or(Ok(()), Snapshot::check_still_valid)?;
        Ok(Ranks { version: view.version(), ranks })
    }

    /// Returns a cursor at the given end of the unread range, and the ranks of that range.
    fn seek<'v>(
        &self,
        view: &TreeView<'v>,
        keys: &LogKeyReader<'_>,
        end: End,
    ) -> Result<(Cursor<'v>, ops::Range<u64>)> {
        if let Some(Ranks { version, ranks }) = &self.ranks
            && *version == view.version()
        {
            let here = if end == End::Start { ranks.start } else { ranks.end };
            return Ok((view.cursor_at_rank(here), ranks.clone()));
        }
        let [from, to] = SeekPosition::from_bounds(self.rest.bounds());
        let (here, there) = if end == End::Start { (from, to) } else { (to, from) };
        let cursor = view.seek(here, keys)?;
        let here = cursor.rank();
        let there = view.rank_at(there, keys)?;
        let ranks = if end == End::Start { here..there.max(here) } else { there.min(here)..here };
        Ok((cursor, ranks))
    }

    fn is_expired(&self, expires_at: Option<UnixMillis>) -> bool {
        let contents = self.keyspace.contents();
        self.snapshot.as_ref().map_or_else(
            || contents.is_expired(expires_at),
            |snapshot| snapshot.is_expired(expires_at),
        )
    }

    /// Reads one record into the buffer.
    ///
    /// # Errors
    /// Fails if the record's file was removed concurrently. Other errors are stored in the buffer.
    #[inline]
    fn read_record(
        &self,
        place: Location,
        guard: &Guard,
        records: &mut MappedRecords<'_>,
        stretch: &mut RangeBuffer,
    ) -> Result<()> {
        let length = stretch.length();
        if let Some(entry) =
            records.read(place, |record| stretch.copy_plain_record(record, self.values))
        {
            stretch.push(entry);
            return Ok(());
        }
        stretch.truncate(length);
        self.read_other_record(place, guard, stretch)
    }

    /// The slow path of [`read_record`](Range::read_record), which handles long, expiring and
    /// unreadable records.
    #[cold]
    fn read_other_record(
        &self,
        place: Location,
        guard: &Guard,
        stretch: &mut RangeBuffer,
    ) -> Result<()> {
        let contents = self.keyspace.contents();
        let start = stretch.length();
        let read =
            contents.segment(place, guard).with_record(guard, place.offset(), |_, record| {
                // Discard anything that a previous attempt copied, because both closures here are
                // called again after a device error.
                stretch.truncate(start);
                if self.is_expired(record.expires_at) {
                    stretch.skip(record.key);
                    return None;
                }
                let mut copy = |record: &Record<'_>| {
                    stretch.truncate(start);
                    stretch.copy_record(record, self.values)
                };
                Some(contents.with_value(guard, record, &mut copy))
            });
        match read.and_then(Option::transpose) {
            Ok(Some(Some(entry))) => stretch.push(entry),
            Ok(_) => {}
            Err(error) if error.is_not_found() => return Err(error),
            Err(error) => stretch.push_error(error),
        }
        Ok(())
    }
}

impl Iterator for Range {
    type Item = Result<Entry>;

    /// Returns the next entry, or an error if it cannot be read. Iteration can continue after an
    /// error.
    fn next(&mut self) -> Option<Result<Entry>> {
        self.copy_next(End::Start)
    }
}

impl DoubleEndedIterator for Range {
    fn next_back(&mut self) -> Option<Result<Entry>> {
        self.copy_next(End::End)
    }
}
