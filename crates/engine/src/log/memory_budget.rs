//! Splits a store's memory budget between the page cache and the record cache.
//!
//! ```text
//!  log size ÷ budget   0 ─────── 1 ─────────────────────── 1⅔ ──────────────────────▶
//!  record cache size     none    │ log size − budget       │ two thirds of the budget
//!  cache misses use              │ the page cache          │ direct I/O
//! ```
//!
//! While the log fits in the budget, the page cache holds all of it and no other cache is needed.
//! While most of it fits, the page cache is still the better choice, because it has no per-record
//! overhead. The record cache therefore grows only as the log outgrows the budget.
//!
//! Evicting records leaves holes in the heap that the allocator cannot return to the operating
//! system. Small reductions of the budget are therefore absorbed by the page cache, while a large
//! one empties the record cache, unless its records still fit.
//!
//! That exception matters while compaction compresses the log. Compression shortens the log, and
//! replaces cached records with shorter copies, which leaves holes that a server measures as used
//! memory. Both effects lower the cache's capacity, but its contents shrink at the same time.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};

use super::checked_parts::FingerprintCache;
use super::record_cache::RecordCache;
use crate::disk::return_free_memory;
use crate::reclaim;

/// The record cache grows only if its capacity would rise by more than 1/32.
const LEAST_GROWTH: u64 = 32;
/// The record cache shrinks only if its capacity would fall by more than 1/5.
const LEAST_LOSS: u64 = 5;
/// The record cache's minimum capacity is its maximum capacity divided by this value.
const SMALLEST_PART: u64 = 16;
/// Minimum cache capacity in bytes for using direct reads. A smaller cache might evict a record
/// before its request is retried.
const ENOUGH_FOR_DIRECT_READS: u64 = 4 << 20;
/// A record cache smaller than this many bytes is not worth emptying just to release its memory.
const WORTH_RETURNING: u64 = 8 << 20;
/// The record cache is emptied if its peak usage exceeds its capacity by this factor, even if its
/// records fit. Otherwise a few scattered records could keep a large heap from being released.
const MAX_PEAK_FACTOR: u64 = 2;

/// The combined memory budget of the page cache and the record cache.
#[derive(Debug)]
pub struct MemoryBudget {
    bytes: AtomicU64,
    is_exceeded: AtomicBool,
    reads_directly: AtomicBool,
    /// The record cache, which is created when the log first exceeds the budget.
    cache: OnceLock<RecordCache>,
    /// The size of the record cache. The lock is held while the cache is resized.
    size: Mutex<CacheSize>,
    /// Number of disk reads for records that were not in memory. One read may cover many adjacent
    /// records.
    pub disk_reads: AtomicU64,
    /// Number of bytes that a direct read fetches before the length of its record is known.
    pub usual_length: AtomicU64,
    pub(super) checked_starts: FingerprintCache,
    /// Fingerprints of the pieces of values that have already been verified. This cache is separate
    /// from `checked_starts`, because a few values with many pieces could otherwise evict all of
    /// its entries.
    pub(super) checked_pieces: FingerprintCache,
}

/// The capacity and peak usage of the record cache, in bytes.
#[derive(Debug, Default)]
struct CacheSize {
    capacity: u64,
    /// The highest memory usage since the cache was last emptied.
    peak: u64,
}

impl MemoryBudget {
    pub fn new(bytes: u64) -> MemoryBudget {
        MemoryBudget {
            bytes: AtomicU64::new(bytes),
            is_exceeded: AtomicBool::new(bytes == 0),
            reads_directly: AtomicBool::new(false),
            cache: OnceLock::new(),
            size: Mutex::default(),
            disk_reads: AtomicU64::new(0),
            usual_length: AtomicU64::new(0),
            checked_starts: FingerprintCache::default(),
            checked_pieces: FingerprintCache::default(),
        }
    }

    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Sets the budget in bytes. It takes effect at the next call to
    /// [`update_for_log_size`](MemoryBudget::update_for_log_size).
    #[cfg(feature = "server")]
    pub fn set(&self, bytes: u64) {
        self.bytes.store(bytes, Ordering::Relaxed);
    }

    /// Returns whether the log exceeded the budget at the last check.
    #[inline]
    pub fn is_exceeded(&self) -> bool {
        self.is_exceeded.load(Ordering::Relaxed)
    }

    /// Returns whether individual cache misses are read with direct I/O, bypassing the page cache.
    pub fn uses_direct_io(&self) -> bool {
        self.reads_directly.load(Ordering::Relaxed)
    }

    /// Returns the record cache, or `None` while the log fits in the budget.
    #[inline]
    pub fn cache(&self) -> Option<&RecordCache> {
        if self.is_exceeded() { self.cache.get() } else { None }
    }

    /// Checks whether a log of `log_bytes` bytes exceeds the memory budget, and resizes the record
    /// cache accordingly.
    pub fn update_for_log_size(&self, log_bytes: u64) {
        let mut size = self.size.lock().unwrap_or_else(PoisonError::into_inner);
        let CacheSize { capacity, peak } = &mut *size;
        let used = self.cache.get().map_or(0, RecordCache::memory_usage);
        *peak = used.max(*peak);
        let budget = self.bytes();
        let largest = budget / 3 * 2;
        let wanted = cache_capacity(budget, log_bytes);
        self.is_exceeded.store(log_bytes >= budget, Ordering::Relaxed);
        let is_direct = wanted == largest && wanted >= ENOUGH_FOR_DIRECT_READS;
        self.reads_directly.store(is_direct, Ordering::Relaxed);
        let tolerated = *capacity - *capacity / LEAST_LOSS..=*capacity + *capacity / LEAST_GROWTH;
        if tolerated.contains(&wanted) {
            return;
        }
        let cache = self.cache.get_or_init(|| RecordCache::new(largest));
        let should_release = wanted < *capacity && *peak > wanted.max(WORTH_RETURNING);
        let can_keep_records = used <= wanted && *peak / MAX_PEAK_FACTOR <= wanted;
        // Rebuild a cache that was disabled, because its hash tables were sized for a different
        // budget.
        let was_off = std::mem::replace(capacity, wanted) == 0;
        if was_off || wanted == 0 || (should_release && !can_keep_records) {
            cache.reset_with_capacity(largest.max(1));
            if std::mem::take(peak) > WORTH_RETURNING {
                reclaim::wait_for_readers();
                return_free_memory();
            }
        } else if should_release {
            return_free_memory();
        }
        cache.resize(wanted.max(1));
    }
}

fn cache_capacity(budget: u64, log_bytes: u64) -> u64 {
    let largest = budget / 3 * 2;
    let excess = log_bytes.checked_sub(budget);
    excess.map_or(0, |excess| excess.clamp(largest / SMALLEST_PART, largest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::SegmentId;
    use crate::log::record_cache::RecordCacheKey;

    const MB: u64 = 1 << 20;

    #[test]
    fn the_cache_grows_with_the_excess() {
        let capacities = [0, 95, 96, 120, 160, 10_000].map(|log| cache_capacity(96 * MB, log * MB));
        assert_eq!(capacities.map(|bytes| bytes / MB), [0, 0, 4, 24, 64, 64]);
    }

    #[test]
    fn only_a_large_loss_of_budget_empties_the_cache() {
        let budget = MemoryBudget::new(30 * MB);
        budget.update_for_log_size(1000 * MB);
        let cache = budget.cache().unwrap();
        (0..5000)
            .for_each(|it| cache.insert(RecordCacheKey::new(SegmentId(it), 0), [0; 4000].into()));
        let full = cache.memory_usage();
        let after = |megabytes| {
            budget.set(megabytes * MB);
            budget.update_for_log_size(1000 * MB);
            cache.memory_usage()
        };
        assert_eq!([after(25), after(23)], [full, 0]);
    }

    #[test]
    fn records_that_fit_are_kept_down_to_half_of_the_peak() {
        let budget = MemoryBudget::new(30 * MB);
        budget.update_for_log_size(1000 * MB);
        let cache = budget.cache().unwrap();
        let key = |number| RecordCacheKey::new(SegmentId(number), 0);
        (0..4000).for_each(|number| cache.insert(key(number), [0; 4000].into()));
        budget.update_for_log_size(1000 * MB);
        (100..4000).for_each(|number| _ = cache.remove(key(number)));
        let after = |megabytes| {
            budget.set(megabytes * MB);
            budget.update_for_log_size(1000 * MB);
            cache.record_count()
        };
        assert_eq!([after(15), after(9)], [100, 0]);
    }

    #[test]
    fn a_small_cache_takes_long_records_after_an_ample_budget() {
        let budget = MemoryBudget::new(0);
        for megabytes in [6, 100_000, 6] {
            budget.set(megabytes * MB);
            budget.update_for_log_size(1000 * MB);
        }
        let cache = budget.cache().unwrap();
        let place = RecordCacheKey::new(SegmentId(1), 0);
        cache.insert(place, [0; 15_000].into());
        assert!(cache.contains(place));
    }

    #[test]
    fn there_is_no_cache_while_the_log_fits() {
        let budget = MemoryBudget::new(96 * MB);
        let state = |log| {
            budget.update_for_log_size(log * MB);
            (budget.cache().is_some(), budget.uses_direct_io())
        };
        assert_eq!(
            [90, 120, 300, 90].map(state),
            [(false, false), (true, false), (true, true), (false, false)]
        );
    }
}
