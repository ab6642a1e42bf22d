//! Explicit read-ahead for callers that read many records.
//!
//! Sealed segments are mapped without kernel read-ahead, because a record's neighbors are rarely
//! needed. The first access to each page therefore reads 4 KiB and waits for the device. By
//! announcing records in advance, a caller lets the device process many requests concurrently, and
//! nearby records are merged into one request:
//!
//! ```text
//!  records     ▪▪ ▪  ▪▪▪              ▪            ▪ ▪▪ ▪
//!  announced   [─────────]            [─]          [──────]
//! ```

use std::ops::Range;

use crate::ids::Location;
use crate::log::Segments;
use crate::reclaim::pin;

/// Approximate size in bytes of one read-ahead batch. The next batch is requested while the current
/// one is being consumed.
const BATCH: u64 = 4 << 20;
/// Maximum distance between two records that are read with one request, in bytes.
const MAX_DISTANCE: u64 = 16 << 10;
/// Number of bytes to read ahead for a record whose length is not yet known.
const RECORD: u64 = 4 << 10;

/// Issues read-ahead for a list of records, always staying at least one batch ahead of the reader.
#[derive(Debug)]
pub struct ReadAhead {
    /// Maximum distance between two records that are read with one request, in bytes.
    distance: u64,
    /// Number of records for which read-ahead has been issued.
    announced: usize,
    /// The index of the record whose read triggers the next batch of read-ahead.
    due: usize,
}

impl Default for ReadAhead {
    fn default() -> ReadAhead {
        ReadAhead::with_merge_distance(MAX_DISTANCE)
    }
}

impl ReadAhead {
    /// Creates a read-ahead state that merges records up to `distance` bytes apart into one
    /// request.
    pub fn with_merge_distance(distance: u64) -> ReadAhead {
        ReadAhead { distance, announced: 0, due: 0 }
    }

    /// Issues any read-ahead that is due before `records[next]` is read. `place` maps a record to
    /// its location.
    #[inline]
    pub fn advance_to<T>(
        &mut self,
        segments: &Segments,
        records: &[T],
        next: usize,
        place: impl Fn(&T) -> Location,
    ) {
        while next >= self.due && self.announced < records.len() {
            let batch = first_batch(records[self.announced..].iter().map(&place), self.distance);
            self.due = self.announced;
            self.announced += batch.len();
            announce_parts(segments, parts(batch, self.distance));
        }
    }
}

/// A queue of records that issues read-ahead as it is consumed.
#[derive(Debug)]
pub struct ReadQueue<T = Location> {
    records: Vec<T>,
    next: usize,
    read_ahead: ReadAhead,
}

impl<T: Copy + Into<Location>> ReadQueue<T> {
    pub fn new(records: Vec<T>) -> ReadQueue<T> {
        ReadQueue { records, next: 0, read_ahead: ReadAhead::default() }
    }

    pub fn in_log_order(mut records: Vec<T>) -> ReadQueue<T> {
        records.sort_unstable_by_key(|record| (*record).into());
        ReadQueue::new(records)
    }

    pub fn is_empty(&self) -> bool {
        self.next == self.records.len()
    }

    /// Drops the remaining records, and frees the memory.
    pub fn clear(&mut self) {
        *self = ReadQueue::new(Vec::new());
    }

    /// Returns the next record to read, and issues read-ahead for later ones.
    #[inline]
    pub fn pop(&mut self, segments: &Segments) -> Option<T> {
        let record = *self.records.get(self.next)?;
        self.read_ahead.advance_to(segments, &self.records, self.next, |record| (*record).into());
        self.next += 1;
        Some(record)
    }
}

/// Starts reading the records at the given locations in the background, ignoring those whose
/// segment has been removed.
pub fn start_read_ahead(segments: &Segments, locations: Vec<Location>) {
    announce_parts(segments, parts(locations, MAX_DISTANCE));
}

fn announce_parts(segments: &Segments, parts: Vec<(Location, Range<u64>)>) {
    let guard = pin();
    for (first, part) in parts {
        if let Some(segment) = segments.get(first, &guard) {
            segment.file().will_need(part.start, (part.end - part.start) as usize);
        }
    }
}

/// Takes locations from the start of `places` until they cover about [`BATCH`] bytes. The first
/// location is always included.
fn first_batch(places: impl Iterator<Item = Location>, most: u64) -> Vec<Location> {
    let mut batch: Vec<Location> = Vec::new();
    let mut bytes: u64 = 0;
    for place in places {
        let distance = batch.last().and_then(|last| short_distance(*last, place, most));
        bytes += distance.unwrap_or(RECORD);
        batch.push(place);
        if bytes >= BATCH {
            break;
        }
    }
    batch
}

/// Coalesces nearby locations into byte ranges, each paired with its first location.
fn parts(mut places: Vec<Location>, most: u64) -> Vec<(Location, Range<u64>)> {
    places.sort_unstable();
    let runs = places.chunk_by(|place, next| short_distance(*place, *next, most).is_some());
    runs.map(|run| (run[0], run[0].offset()..run[run.len() - 1].offset() + RECORD)).collect()
}

/// Returns the distance in bytes from one record to a later one. Returns `None` if they are in
/// different segments, are out of order, or are further apart than the limit given in `most`.
fn short_distance(from: Location, to: Location, most: u64) -> Option<u64> {
    let distance = to.offset().checked_sub(from.offset())?;
    (from.slot() == to.slot() && distance <= most).then_some(distance)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::disk::sim::SimDisk;
    use crate::ids::SegmentSlot;
    use crate::options::Options;
    use crate::store::KvStore;

    fn place(slot: u16, offset: u64) -> Location {
        Location::new(SegmentSlot(slot), offset)
    }

    #[test]
    fn close_records_of_a_segment_are_one_part() {
        let near = 64 + MAX_DISTANCE;
        let far = near + MAX_DISTANCE + 8;
        let places = vec![place(1, far), place(2, near), place(1, near), place(1, 64)];
        let expected = [
            (place(1, 64), 64..near + RECORD),
            (place(1, far), far..far + RECORD),
            (place(2, near), near..near + RECORD),
        ];
        assert_eq!(parts(places, MAX_DISTANCE), expected);
        assert!(parts(Vec::new(), MAX_DISTANCE).is_empty());
    }

    #[test]
    fn a_batch_is_always_announced_ahead_of_the_reader() {
        const STEP: u64 = 8 << 10;
        let options = Options::tiny_for_tests().disk(Arc::new(SimDisk::new()));
        let store = KvStore::open_with("/store", options).unwrap();
        // No segment occupies this slot, so nothing is actually read.
        let places: Vec<Location> = (1..10_000).map(|number| place(900, number * STEP)).collect();
        let mut ahead = ReadAhead::default();
        for next in 0..places.len() {
            ahead.advance_to(&store.contents().segments, &places, next, |place| *place);
            let least = (next + (BATCH / STEP) as usize).min(places.len());
            assert!(ahead.announced >= least, "{} at {next}", ahead.announced);
            assert!(ahead.announced <= next + 3 * (BATCH / STEP) as usize);
        }
    }
}
