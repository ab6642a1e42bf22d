//! Lookups in a keyspace whose records are collection [elements](crate::ValueTag::ELEMENT) or
//! [blocks](crate::ValueTag::BLOCK) of elements. Most of them are answered from the index without
//! reading the log.

use std::cmp::Ordering;

use super::{End, OrderedView};
use crate::error::Result;
use crate::ids::Location;
use crate::log::segment::MappedRecords;
use crate::ordered::{InlineKeyPrefix, KeySource, RecordContent, SeekPosition};
use crate::store::Keyspace;

/// How many records ahead to prefetch into the CPU cache.
const PREFETCH_DISTANCE: usize = 4;

/// The index entry of a record in an [`OrderedView`]. It is valid only for the view that returned
/// it.
#[derive(Clone, Copy, Debug)]
pub struct IndexedRecord {
    location: Location,
    head: InlineKeyPrefix,
}

impl IndexedRecord {
    fn new((location, head): (Location, InlineKeyPrefix)) -> IndexedRecord {
        IndexedRecord { location, head }
    }

    /// Returns whether the record is a block of elements.
    #[inline]
    pub fn is_block(&self) -> bool {
        self.head.is_block()
    }

    /// Returns the number of elements in the record.
    #[inline]
    pub fn element_count(&self) -> u64 {
        self.head.element_count()
    }

    /// Returns whether the record is a block whose key begins with `prefix`. The prefix must be at
    /// most 22 bytes long.
    #[inline]
    pub fn is_block_with_prefix(&self, prefix: &[u8]) -> bool {
        self.is_block() && self.head.with_key_prefix(|start| start.starts_with(prefix))
    }
}

impl OrderedView<'_> {
    /// Returns the record with the greatest key less than or equal to `key`, and whether it is an
    /// exact match.
    #[inline]
    pub fn floor_record(&self, key: &[u8]) -> Result<Option<(IndexedRecord, bool)>> {
        let found = self.tree.floor_entry(key, self.records)?;
        Ok(found.map(|(found, is_equal)| (IndexedRecord::new(found), is_equal)))
    }

    /// Returns the total number of elements in the records whose keys are less than `key`.
    pub fn count_elements_before(&self, key: &[u8]) -> Result<u64> {
        self.tree.count_elements_before(key, self.records)
    }

    /// Returns the record that contains the element with the given zero-based rank, and the
    /// element's index within it.
    pub fn nth_element(&self, rank: u64) -> Option<(IndexedRecord, usize)> {
        self.tree.nth_element(rank).map(|(found, number)| (IndexedRecord::new(found), number))
    }

    /// Iterates over the records with keys in `from..to`, starting at the given `starting_end` of
    /// the range.
    pub fn records_in_range<'a>(
        &'a self,
        (from, to): (&'a [u8], &'a [u8]),
        starting_end: End,
    ) -> Result<impl Iterator<Item = Result<IndexedRecord>> + 'a> {
        let (first, limit) = if starting_end == End::Start { (from, to) } else { (to, from) };
        let mut cursor = self.tree.seek(SeekPosition::Before(first), self.records)?;
        let wanted = InlineKeyPrefix::new(limit, RecordContent::Plain);
        Ok(std::iter::from_fn(move || {
            let next = if starting_end == End::Start {
                cursor.next_with_key_prefix()
            } else {
                cursor.previous_with_key_prefix()
            }?;
            let is_less = match next.1.compare(wanted) {
                Some(order) => Ok(order.is_lt()),
                None => cursor
                    .distance_to(SeekPosition::Before(limit), self.records)
                    .map(|entries| entries >= isize::from(starting_end == End::End)),
            };
            is_less
                .map(|is_less| {
                    (is_less == (starting_end == End::Start)).then(|| IndexedRecord::new(next))
                })
                .transpose()
        }))
    }

    /// Compares the key of a record with `key`.
    #[inline]
    pub fn compare(&self, record: &IndexedRecord, key: &[u8]) -> Result<Ordering> {
        let known = record.head.compare(InlineKeyPrefix::new(key, RecordContent::Plain));
        known.map_or_else(|| self.records.compare(record.location, key), Ok)
    }

    /// Passes the key of a record to `visit`.
    #[inline]
    pub fn with_key<T>(&self, record: &IndexedRecord, visit: impl Fn(&[u8]) -> T) -> Result<T> {
        match record.head.has_whole_key() {
            true => Ok(record.head.with_key_prefix(visit)),
            false => self.records.with_key(record.location, visit),
        }
    }

    /// Calls `take` with a record's key and value. `take` may be called twice, in which case the
    /// last result is returned.
    #[inline]
    pub fn with_key_and_value<T>(
        &self,
        record: &IndexedRecord,
        mut take: impl FnMut(&[u8], &[u8]) -> T,
    ) -> Result<T> {
        let guard = self.records.guard;
        let location = record.location;
        let segment = self.contents.segment(location, guard);
        segment.with_record(guard, location.offset(), |_, record| take(record.key, record.value))
    }

    /// Prefetches the given records, so that their disk reads and cache misses overlap, and returns
    /// a reader for them.
    pub fn read_batch<'r>(
        &self,
        keyspace: &Keyspace,
        records: impl Iterator<Item = &'r IndexedRecord>,
    ) -> Result<RecordBatchReader<'_>> {
        let places: Vec<Location> = records.map(|record| record.location).collect();
        self.contents.prepare_record_reads(&keyspace.state, &places, self.records.guard)?;
        let mut mapped = MappedRecords::new(&self.contents.segments, self.records.guard);
        places.iter().take(PREFETCH_DISTANCE).for_each(|place| mapped.prefetch_block(*place));
        Ok(RecordBatchReader { view: self, mapped, places: places.into_iter() })
    }
}

/// Reads records in the order in which they were passed to [`OrderedView::read_batch`].
pub struct RecordBatchReader<'v> {
    view: &'v OrderedView<'v>,
    mapped: MappedRecords<'v>,
    places: std::vec::IntoIter<Location>,
}

impl RecordBatchReader<'_> {
    /// Calls `on_record` with the key and value of the next record, like
    /// [`OrderedView::with_key_and_value`].
    ///
    /// # Panics
    /// Panics if all records have already been read.
    #[inline]
    pub fn read_next<T>(&mut self, mut on_record: impl FnMut(&[u8], &[u8]) -> T) -> Result<T> {
        self.places
            .as_slice()
            .get(PREFETCH_DISTANCE)
            .inspect(|later| self.mapped.prefetch_block(**later));
        let location = self.places.next().expect("a record is left");
        let taken = self.mapped.read(location, |set| {
            let (key, value) = set.content.split_at(set.key_length);
            on_record(key, value)
        });
        taken.map_or_else(
            || {
                self.view.with_key_and_value(
                    &IndexedRecord::new((location, InlineKeyPrefix::UNKNOWN)),
                    on_record,
                )
            },
            Ok,
        )
    }
}
