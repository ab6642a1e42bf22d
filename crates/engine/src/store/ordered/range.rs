//! Iterates over a range of an ordered keyspace, from both ends.
//!
//! ```text
//!  from ─▶ ▪▪▪▪▪▪▪▪│                      │▪▪▪▪▪▪▪▪ ◀─ to
//!          a stretch: read at once,       and another
//!          from one version of the index
//! ```
//!
//! Between two stretches, nothing is pinned or locked. The next one starts behind the last key. So a
//! stretch ends with a record whose key can be read.

use std::ops;

use super::bounds::Owned;
use super::stretch::Stretch;
use crate::error::Result;
use crate::ids::{Location, UnixMillis};
use crate::log::keys::LogKeys;
use crate::log::segment::{GROUP, MappedRecords};
use crate::ordered::{Cursor, Cut, Version, View};
use crate::reclaim::{Guard, pin};
use crate::record::Record;
use crate::store::contents::retry_if_file_gone;
use crate::store::iterate::{Keys, Values};
use crate::store::reader::EntryRef;
use crate::store::snapshot::Snapshot;
use crate::store::{Entry, Keyspace};

/// Number of records in the first stretch.
const FIRST: usize = 16;
const MOST: usize = 1024;
/// A later stretch has a third as many records as all before it. The caller may stop at any
/// entry, and then the rest of the stretch was read for nothing.
const PART_OF_READ: usize = 3;

/// Iterates over the keys in a range, in order. Created by [`Keyspace::range`] and
/// [`Keyspace::prefix`].
///
/// It blocks no writer. Up to 1024 entries are read at a time, each time from one moment: with all
/// changes of a batch or none. Writes after that moment are visible only in keys that are read
/// later. A range whose start is after its end is empty.
///
/// The iterator allocates memory for each entry. [`next_ref`](Range::next_ref) does not, so it is
/// several times as fast for small entries.
#[derive(Debug)]
pub struct Range {
    keyspace: Keyspace,
    /// `None` to read the newest state.
    snapshot: Option<Snapshot>,
    /// What is not read yet.
    rest: Owned,
    /// The ranks of `rest` in the version that was read last.
    ranks: Option<Ranks>,
    /// Whether nothing more is read, because `rest` is empty or reading has failed.
    is_read: bool,
    /// Entries from the start of the range on, and from its end on.
    ready: [Stretch; 2],
    /// The stretch that has the current entry, and its number there.
    current: (End, usize),
    /// Maximum number of records in the next stretch.
    length: usize,
    /// The sum of the former values of `length`.
    requested: usize,
    values: Values,
}

/// The ranks of some keys in a version of the index.
#[derive(Clone, Debug)]
struct Ranks {
    version: Version,
    ranks: ops::Range<u64>,
}

/// An end of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The smallest key.
    Start = 0,
    /// The greatest key.
    End = 1,
}

impl End {
    fn other(self) -> End {
        if self == End::Start { End::End } else { End::Start }
    }

    /// The next record from this end on.
    fn step(self, cursor: &mut Cursor<'_>) -> Option<Location> {
        if self == End::Start { cursor.next() } else { cursor.previous() }
    }
}

impl Range {
    pub(super) fn new(keyspace: &Keyspace, rest: Owned) -> Range {
        Range {
            keyspace: keyspace.clone(),
            snapshot: None,
            rest,
            ranks: None,
            is_read: false,
            ready: Default::default(),
            current: (End::Start, 0),
            length: FIRST,
            requested: 0,
            values: Values::Copied,
        }
    }

    /// The same range of a snapshot.
    pub(in crate::store) fn of_snapshot(self, snapshot: &Snapshot) -> Range {
        Range { snapshot: Some(snapshot.clone()), ..self }
    }

    /// The rest of the keys, without copying their values.
    pub fn keys(self) -> Keys {
        Keys::from(self.without_values())
    }

    pub(in crate::store) fn without_values(self) -> Range {
        Range { values: Values::Omitted, ..self }
    }

    /// The next entry, borrowed from the range. `None` at the end. Later entries follow an error.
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
    /// If an entry cannot be read. The next call skips it.
    #[inline]
    pub fn next_ref(&mut self) -> Result<Option<EntryRef<'_>>> {
        Ok(self.step(End::Start)?.then(|| self.entry()))
    }

    /// As [`next_ref`](Range::next_ref), from the end of the range on.
    ///
    /// # Errors
    /// As [`next_ref`](Range::next_ref).
    #[inline]
    pub fn next_back_ref(&mut self) -> Result<Option<EntryRef<'_>>> {
        Ok(self.step(End::End)?.then(|| self.entry()))
    }

    /// The first or last entry.
    pub(in crate::store) fn only(mut self, end: End) -> Result<Option<Entry>> {
        self.length = 1;
        self.copy_next(end).transpose()
    }

    /// A copy of the next entry from an end on.
    fn copy_next(&mut self, end: End) -> Option<Result<Entry>> {
        let moved = self.step(end);
        moved.map(|moved| moved.then(|| self.keyspace.contents().copy(self.entry()))).transpose()
    }

    /// Moves to the next entry from an end on. Returns `false` if there is none.
    ///
    /// # Errors
    /// If an entry cannot be read. The next call skips it.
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

    /// The entry to which [`step`](Range::step) has moved.
    #[inline]
    fn entry(&self) -> EntryRef<'_> {
        let (stretch, number) = self.current;
        self.ready[stretch as usize].entry(number, self.keyspace.number())
    }

    /// Reads the next stretch from one end on.
    fn load(&mut self, end: End) {
        let mut stretch = std::mem::take(&mut self.ready[end as usize]);
        match retry_if_file_gone(|| self.read(end, &mut stretch)) {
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
        let wanted = (self.requested / PART_OF_READ).clamp(GROUP, MOST);
        self.length = wanted.clamp(self.length, 2 * self.length);
        if let Some(last) = stretch.last_key() {
            match end {
                End::Start => self.rest.start_after(last),
                End::End => self.rest.end_before(last),
            }
        }
        self.ready[end as usize] = stretch;
    }

    /// Replaces the content of `stretch`. Returns the ranks of the keys behind it.
    fn read(&self, end: End, stretch: &mut Stretch) -> Result<Ranks> {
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
        let keys = LogKeys { segments: &contents.segments, guard: &guard };
        let (mut cursor, ranks) = self.seek(&view, &keys, end)?;
        let mut left = ranks.end - ranks.start;
        let mut records = MappedRecords::new(&contents.segments, &guard);
        let mut places: Vec<Location> = Vec::with_capacity(self.length.min(left as usize));
        while stretch.last_key().is_none() && left > 0 {
            let count = self.length.min(left as usize);
            places.clear();
            places.extend((0..count).filter_map(|_| end.step(&mut cursor)));
            contents.require(&self.keyspace.state, &places, &guard)?;
            stretch.reserve(places.len());
            for (number, place) in places.iter().enumerate() {
                if number.is_multiple_of(GROUP) {
                    records.prefetch_group(&places[number..places.len().min(number + GROUP)]);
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
        self.snapshot.as_ref().map_or(Ok(()), Snapshot::check)?;
        Ok(Ranks { version: view.version(), ranks })
    }

    /// The cursor at an end of `rest`, and the ranks of its keys.
    fn seek<'v>(
        &self,
        view: &View<'v>,
        keys: &LogKeys<'_>,
        end: End,
    ) -> Result<(Cursor<'v>, ops::Range<u64>)> {
        if let Some(Ranks { version, ranks }) = &self.ranks
            && *version == view.version()
        {
            let here = if end == End::Start { ranks.start } else { ranks.end };
            return Ok((view.cursor(here), ranks.clone()));
        }
        let [from, to] = Cut::ends_of(self.rest.bounds());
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

    /// Adds a record to a stretch.
    ///
    /// # Errors
    /// If the file of the record was removed meanwhile. Other errors are added to the stretch.
    #[inline]
    fn read_record(
        &self,
        place: Location,
        guard: &Guard,
        records: &mut MappedRecords<'_>,
        stretch: &mut Stretch,
    ) -> Result<()> {
        let length = stretch.length();
        if let Some(entry) = records.read(place, |record| stretch.copy_plain(record, self.values)) {
            stretch.push(entry);
            return Ok(());
        }
        stretch.truncate(length);
        self.read_other_record(place, guard, stretch)
    }

    /// As [`read_record`](Range::read_record), for all records: long ones, those that expire, and
    /// those that cannot be read.
    #[cold]
    fn read_other_record(
        &self,
        place: Location,
        guard: &Guard,
        stretch: &mut Stretch,
    ) -> Result<()> {
        let contents = self.keyspace.contents();
        let start = stretch.length();
        let read = contents.segment(place, guard).record(guard, place.offset(), |_, record| {
            // If the device fails, this is called twice, and so is `copy`.
            stretch.truncate(start);
            if self.is_expired(record.expires_at) {
                stretch.skip(record.key);
                return None;
            }
            let mut copy = |record: &Record<'_>| {
                stretch.truncate(start);
                stretch.copy(record, self.values)
            };
            Some(contents.with_value(guard, record, &mut copy))
        });
        match read.and_then(Option::transpose) {
            Ok(Some(Some(entry))) => stretch.push(entry),
            Ok(_) => {}
            Err(error) if error.is_gone() => return Err(error),
            Err(error) => stretch.push_error(error),
        }
        Ok(())
    }
}

impl Iterator for Range {
    type Item = Result<Entry>;

    /// The next key, or an error for one key that cannot be read. Later keys follow.
    fn next(&mut self) -> Option<Result<Entry>> {
        self.copy_next(End::Start)
    }
}

impl DoubleEndedIterator for Range {
    fn next_back(&mut self) -> Option<Result<Entry>> {
        self.copy_next(End::End)
    }
}
