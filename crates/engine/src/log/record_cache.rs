//! Copies of records that were read from the disk.
//!
//! The page cache keeps 4 KiB for each hot record. This cache keeps only the record, as it is
//! stored. A record never changes at its place, and the id of a segment is never used again, so an
//! entry cannot become wrong: it can only become useless.
//!
//! The policy is that of `quick_cache`: a new entry leaves again soon unless it is used a second
//! time. So a scan over cold keys does not displace the hot ones.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{DefaultHashBuilder, OptionsBuilder, Weighter};

use crate::ids::{ALIGNMENT, SegmentId};
use crate::limits::MAX_SEGMENT_SIZE;
use crate::reclaim::{Guard, Published, pin};

/// Longer records fill their pages, so the page cache keeps them at no loss.
pub const LONGEST: u64 = 16 << 10;
/// Bytes that an entry takes besides its record: in the tables, and for the allocator.
const OVERHEAD: u64 = 112;
/// The weight of a typical entry, which determines how many evicted keys the policy remembers.
const USUAL_WEIGHT: u64 = 512;
/// Bytes of each independently locked part. A part stops its readers while its table grows.
const SHARD_BYTES: u64 = 4 << 20;
const MAX_SHARDS: u64 = 1024;
/// The share of the capacity for entries that were used again.
const HOT_SHARE: f64 = 0.9;
/// Uses of an entry count only after so many later insertions. Earlier ones are those of the request
/// for which it was read.
const SAME_REQUEST: u32 = 1024;

/// The place of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Place(u64);

impl Place {
    #[inline]
    pub fn new(segment: SegmentId, offset: u64) -> Place {
        Place(segment.0 * (MAX_SEGMENT_SIZE / ALIGNMENT) + offset / ALIGNMENT)
    }
}

#[derive(Clone)]
struct Entry {
    record: Arc<[u8]>,
    /// Number of insertions before this one. It wraps around.
    inserted: u32,
}

#[derive(Clone, Copy)]
struct Bytes;

impl Weighter<Place, Entry> for Bytes {
    fn weight(&self, _: &Place, entry: &Entry) -> u64 {
        entry.record.len() as u64 + OVERHEAD
    }
}

type Entries = Cache<Place, Entry, Bytes>;

fn no_entries(capacity: u64) -> Entries {
    let options = OptionsBuilder::new()
        .weight_capacity(capacity)
        .estimated_items_capacity((capacity / USUAL_WEIGHT).max(1) as usize)
        .shards((capacity / SHARD_BYTES).clamp(1, MAX_SHARDS) as usize)
        .hot_allocation(HOT_SHARE)
        .build()
        .expect("both capacities are set");
    Cache::with_options(options, Bytes, DefaultHashBuilder::default(), DefaultLifecycle::default())
}

pub struct RecordCache {
    /// Replaced as a whole, because its tables never shrink.
    entries: Published<Entries>,
    insertions: AtomicU32,
    /// See [`SAME_REQUEST`]. Less in a small cache, where an entry would not last that long.
    same_request: u32,
}

impl fmt::Debug for RecordCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RecordCache").field("bytes", &self.bytes()).finish_non_exhaustive()
    }
}

impl RecordCache {
    /// A cache for `capacity` bytes. It takes them only as it fills.
    pub fn new(capacity: u64) -> RecordCache {
        RecordCache {
            entries: Published::new(no_entries(capacity)),
            insertions: AtomicU32::new(0),
            same_request: (capacity / USUAL_WEIGHT / 64).min(SAME_REQUEST.into()) as u32,
        }
    }

    #[inline]
    fn entries<'g>(&'g self, guard: &'g Guard) -> &'g Entries {
        self.entries.load(guard).expect("there are always entries")
    }

    /// The bytes of a record. Counts as a use.
    #[inline]
    pub fn get(&self, place: Place) -> Option<Arc<[u8]>> {
        let guard = pin();
        let Entry { record, inserted } = self.entries(&guard).peek(&place)?;
        if self.insertions.load(Ordering::Relaxed).wrapping_sub(inserted) > self.same_request {
            self.entries(&guard).get(&place);
        }
        Some(record)
    }

    pub fn contains(&self, place: Place) -> bool {
        self.entries(&pin()).contains_key(&place)
    }

    /// Adds a record whose checksum matches.
    pub fn insert(&self, place: Place, record: Arc<[u8]>) {
        let inserted = self.insertions.fetch_add(1, Ordering::Relaxed);
        self.entries(&pin()).insert(place, Entry { record, inserted });
    }

    /// Returns whether there was such an entry.
    pub fn remove(&self, place: Place) -> bool {
        self.entries(&pin()).remove(&place).is_some()
    }

    /// Evicts entries until the others fit.
    pub fn resize(&self, capacity: u64) {
        self.entries(&pin()).set_capacity(capacity);
    }

    /// Frees all entries, and their tables once their readers have left.
    pub fn replace(&self, capacity: u64) {
        let guard = pin();
        let old = self.entries(&guard);
        self.entries.replace(Some(no_entries(capacity)), &guard);
        // Otherwise a worker might free them.
        old.clear();
    }

    /// The memory of all entries in bytes.
    pub fn bytes(&self) -> u64 {
        self.entries(&pin()).weight()
    }

    /// Number of entries.
    pub fn records(&self) -> u64 {
        self.entries(&pin()).len() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORD: usize = (USUAL_WEIGHT - OVERHEAD) as usize;

    fn place(number: u64) -> Place {
        Place::new(SegmentId(1 + number / 1000), number % 1000 * USUAL_WEIGHT)
    }

    /// Reads as a server does: after a miss, the request runs again. Returns whether it was a hit.
    fn read(cache: &RecordCache, number: u64) -> bool {
        let is_hit = cache.get(place(number)).is_some();
        if !is_hit {
            cache.insert(place(number), vec![0; RECORD].into());
            assert!(cache.get(place(number)).is_some());
        }
        is_hit
    }

    #[test]
    fn a_scan_does_not_displace_hot_records() {
        let cache = RecordCache::new(10_000 * USUAL_WEIGHT);
        let hot = 0..5000;
        for _ in 0..3 {
            hot.clone().for_each(|number| _ = read(&cache, number));
        }
        (100_000..200_000).for_each(|number| _ = read(&cache, number));
        assert_eq!(hot.filter(|number| read(&cache, *number)).count(), 5000);
        assert!(cache.bytes() <= 10_000 * USUAL_WEIGHT);
    }

    #[test]
    fn new_hot_records_displace_former_ones() {
        let cache = RecordCache::new(10_000 * USUAL_WEIGHT);
        for hot in [0..10_000, 50_000..54_000] {
            for _ in 0..5 {
                hot.clone().for_each(|number| _ = read(&cache, number));
            }
        }
        assert!((50_000..54_000).filter(|number| read(&cache, *number)).count() > 3900);
    }

    #[test]
    fn places_of_neighbouring_segments_differ() {
        let last = Place::new(SegmentId(1), MAX_SEGMENT_SIZE - ALIGNMENT);
        assert_ne!(last, Place::new(SegmentId(2), 0));
    }
}
