//! How much memory the records of a store may use, and how the two caches share it.
//!
//! ```text
//!  length of the log, in budgets   0 ─────── 1 ───────────────── 2⅓ ─────────────▶
//!  record cache                      none    │ half of the excess │ two thirds of the budget
//!  a missing record is read                  through the page cache │ directly
//! ```
//!
//! While the log fits, the page cache holds all of it, and nothing else is worth any work. While most
//! of it fits, the page cache is still the better cache, as it has no overhead for each record.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};

use super::record_cache::RecordCache;
use crate::disk::return_free_memory;

/// The cache is resized if its capacity would change by more than one part in so many.
const TOLERANCE: u64 = 32;
/// The smallest capacity, as a part of the largest.
const SMALLEST_PART: u64 = 16;
/// A smaller cache might evict a record before its request has run again.
const ENOUGH_FOR_DIRECT_READS: u64 = 4 << 20;
/// Memory is returned to the operating system after the cache has freed so many bytes.
const WORTH_RETURNING: u64 = 8 << 20;

/// The memory for the page cache and the record cache together.
#[derive(Debug)]
pub struct MemoryBudget {
    bytes: AtomicU64,
    is_exceeded: AtomicBool,
    reads_directly: AtomicBool,
    /// Created when the budget is first exceeded.
    cache: OnceLock<RecordCache>,
    /// The capacity of the cache in bytes. Locked while it changes.
    capacity: Mutex<u64>,
    /// Number of records that were read because they were not in memory.
    pub disk_reads: AtomicU64,
    /// Bytes that a direct read takes before it knows the length of its record.
    pub usual_length: AtomicU64,
}

impl MemoryBudget {
    pub fn new(bytes: u64) -> MemoryBudget {
        MemoryBudget {
            bytes: AtomicU64::new(bytes),
            is_exceeded: AtomicBool::new(bytes == 0),
            reads_directly: AtomicBool::new(false),
            cache: OnceLock::new(),
            capacity: Mutex::new(0),
            disk_reads: AtomicU64::new(0),
            usual_length: AtomicU64::new(0),
        }
    }

    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Takes effect with the next [`compare`](MemoryBudget::compare).
    #[cfg(feature = "server")]
    pub fn set(&self, bytes: u64) {
        self.bytes.store(bytes, Ordering::Relaxed);
    }

    /// Whether the log did not fit when it was last compared.
    #[inline]
    pub fn is_exceeded(&self) -> bool {
        self.is_exceeded.load(Ordering::Relaxed)
    }

    /// Whether a single missing record is read past the page cache.
    pub fn reads_directly(&self) -> bool {
        self.reads_directly.load(Ordering::Relaxed)
    }

    /// The record cache. `None` while the log fits.
    #[inline]
    pub fn cache(&self) -> Option<&RecordCache> {
        if self.is_exceeded() { self.cache.get() } else { None }
    }

    /// Compares the budget with the length of the log, and resizes the cache.
    pub fn compare(&self, log_bytes: u64) {
        let mut capacity = self.capacity.lock().unwrap_or_else(PoisonError::into_inner);
        let budget = self.bytes();
        let (largest, wanted) = (budget / 3 * 2, cache_capacity(budget, log_bytes));
        self.is_exceeded.store(log_bytes >= budget, Ordering::Relaxed);
        let is_direct = wanted == largest && wanted >= ENOUGH_FOR_DIRECT_READS;
        self.reads_directly.store(is_direct, Ordering::Relaxed);
        if wanted.abs_diff(*capacity) <= *capacity / TOLERANCE {
            return;
        }
        let cache = self.cache.get_or_init(|| RecordCache::new(largest));
        let before = cache.bytes();
        match wanted {
            0 => cache.clear(),
            _ => cache.resize(wanted),
        }
        *capacity = wanted;
        if before.saturating_sub(cache.bytes()) >= WORTH_RETURNING {
            return_free_memory();
        }
    }
}

fn cache_capacity(budget: u64, log_bytes: u64) -> u64 {
    let largest = budget / 3 * 2;
    let excess = log_bytes.checked_sub(budget);
    excess.map_or(0, |excess| (excess / 2).clamp(largest / SMALLEST_PART, largest))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    #[test]
    fn the_cache_grows_with_the_excess() {
        let capacities = [0, 95, 96, 120, 224, 10_000].map(|log| cache_capacity(96 * MB, log * MB));
        assert_eq!(capacities.map(|bytes| bytes / MB), [0, 0, 4, 12, 64, 64]);
    }

    #[test]
    fn there_is_no_cache_while_the_log_fits() {
        let budget = MemoryBudget::new(96 * MB);
        let state = |log| {
            budget.compare(log * MB);
            (budget.cache().is_some(), budget.reads_directly())
        };
        assert_eq!(
            [90, 120, 300, 90].map(state),
            [(false, false), (true, false), (true, true), (false, false)]
        );
    }
}
