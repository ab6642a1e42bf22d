//! A cache of individual records that were read from disk.
//!
//! The page cache spends 4 KiB on every hot record, whereas this cache holds only the record
//! itself, in its stored form. Entries never need to be invalidated for correctness, because
//! records are immutable and segment IDs are never reused.
//!
//! Eviction follows the policy of `quick_cache`, which drops a new entry soon unless it is used a
//! second time. A scan over cold keys therefore does not evict the hot ones.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{DefaultHashBuilder, OptionsBuilder, Weighter};

use crate::ids::{ALIGNMENT, SegmentId};
use crate::limits::MAX_SEGMENT_SIZE;
use crate::reclaim::{Guard, RcuCell, pin};

/// Maximum size in bytes of a cached record. Larger records fill whole pages, so the page cache
/// holds them just as efficiently.
pub const LONGEST: u64 = 16 << 10;
/// Per-entry overhead of the hash tables and the allocator, in bytes.
const OVERHEAD: u64 = 112;
/// The size of a typical cache entry, in bytes. It determines how many evicted keys the eviction
/// policy remembers.
const USUAL_WEIGHT: u64 = 512;
/// Capacity in bytes of each independently locked cache shard. A shard blocks its readers while its
/// table grows.
const SHARD_BYTES: u64 = 4 << 20;
const MAX_SHARDS: u64 = 1024;
/// Fraction of the capacity reserved for entries that have been used more than once.
const HOT_SHARE: f64 = 0.9;
/// An access to a cached entry counts as reuse only once this many other entries have been inserted
/// after it. Earlier accesses are assumed to come from the request that loaded the entry.
const SAME_REQUEST: u32 = 1024;

/// Identifies a cached record by its segment ID and offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RecordCacheKey(u64);

impl RecordCacheKey {
    #[inline]
    pub fn new(segment: SegmentId, offset: u64) -> RecordCacheKey {
        RecordCacheKey(segment.0 * (MAX_SEGMENT_SIZE / ALIGNMENT) + offset / ALIGNMENT)
    }
}

#[derive(Clone)]
struct Entry {
    record: Arc<[u8]>,
    /// The value of the wrapping insertion counter when this entry was added.
    inserted: u32,
}

#[derive(Clone, Copy)]
struct Bytes;

impl Weighter<RecordCacheKey, Entry> for Bytes {
    fn weight(&self, _: &RecordCacheKey, entry: &Entry) -> u64 {
        entry.record.len() as u64 + OVERHEAD
    }
}

type Entries = Cache<RecordCacheKey, Entry, Bytes>;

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
    /// The underlying cache. It is replaced entirely to free memory, because its tables never
    /// shrink.
    entries: RcuCell<Entries>,
    insertions: AtomicU32,
    /// The [`SAME_REQUEST`] threshold in effect for this cache. A small cache uses a lower value,
    /// because its entries would be evicted before they reached the full threshold.
    same_request: u32,
}

impl fmt::Debug for RecordCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RecordCache").field("bytes", &self.memory_usage()).finish_non_exhaustive()
    }
}

impl RecordCache {
    /// Creates a cache of `capacity` bytes. Memory is only allocated as the cache fills.
    pub fn new(capacity: u64) -> RecordCache {
        RecordCache {
            entries: RcuCell::new(no_entries(capacity)),
            insertions: AtomicU32::new(0),
            same_request: (capacity / USUAL_WEIGHT / 64).min(SAME_REQUEST.into()) as u32,
        }
    }

    #[inline]
    fn entries<'g>(&'g self, guard: &'g Guard) -> &'g Entries {
        self.entries.load(guard).expect("there are always entries")
    }

    /// Returns the bytes of a cached record, and counts the access for the eviction policy.
    #[inline]
    pub fn get(&self, key: RecordCacheKey) -> Option<Arc<[u8]>> {
        let guard = pin();
        let Entry { record, inserted } = self.entries(&guard).peek(&key)?;
        if self.insertions.load(Ordering::Relaxed).wrapping_sub(inserted) > self.same_request {
            self.entries(&guard).get(&key);
        }
        Some(record)
    }

    pub fn contains(&self, key: RecordCacheKey) -> bool {
        self.entries(&pin()).contains_key(&key)
    }

    /// Adds a record whose checksum has been verified.
    pub fn insert(&self, key: RecordCacheKey, record: Arc<[u8]>) {
        let inserted = self.insertions.fetch_add(1, Ordering::Relaxed);
        self.entries(&pin()).insert(key, Entry { record, inserted });
    }

    /// Removes a record from the cache. Returns whether it was present.
    pub fn remove(&self, key: RecordCacheKey) -> bool {
        self.entries(&pin()).remove(&key).is_some()
    }

    /// Changes the capacity, evicting entries as necessary.
    pub fn resize(&self, capacity: u64) {
        self.entries(&pin()).set_capacity(capacity);
    }

    /// Replaces the cache with an empty one. Entries are freed immediately, and the old tables once
    /// their readers have finished.
    pub fn reset_with_capacity(&self, capacity: u64) {
        let guard = pin();
        let old = self.entries(&guard);
        self.entries.replace(Some(no_entries(capacity)), &guard);
        // Free the old entries now. If they were left to deferred reclamation, a worker thread
        // might have to spend its time freeing them.
        old.clear();
    }

    /// Returns the memory used by all entries, in bytes.
    pub fn memory_usage(&self) -> u64 {
        self.entries(&pin()).weight()
    }

    /// Returns the number of cached records.
    pub fn record_count(&self) -> u64 {
        self.entries(&pin()).len() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORD: usize = (USUAL_WEIGHT - OVERHEAD) as usize;

    fn place(number: u64) -> RecordCacheKey {
        RecordCacheKey::new(SegmentId(1 + number / 1000), number % 1000 * USUAL_WEIGHT)
    }

    /// Simulates a server read, which is retried after a miss. Returns whether the first attempt
    /// was a hit.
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
        assert!(cache.memory_usage() <= 10_000 * USUAL_WEIGHT);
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
    fn cache_keys_of_adjacent_segments_differ() {
        let last = RecordCacheKey::new(SegmentId(1), MAX_SEGMENT_SIZE - ALIGNMENT);
        assert_ne!(last, RecordCacheKey::new(SegmentId(2), 0));
    }
}
