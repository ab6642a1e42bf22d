//! Detects when a scan reaches records that are not in memory, so that they can be read ahead.
//!
//! Probing the page cache costs a system call, so only a sample of the records is probed. A single
//! miss enables read-ahead for the records that follow:
//!
//! ```text
//!  probed       ▪ . . . ▪ . . . ▪ . . . ▪ . . . ▪ . . .
//!               hit     miss    hit     hit     hit
//!  read ahead           ├───────── 1024 records ─────────▶
//! ```
//!
//! This matters because `SCAN` reads 10 records at a time and therefore probes only one. If earlier
//! misses were forgotten, a lucky hit would make it wait for the pages of the other records one by
//! one.
//!
//! After many consecutive hits, the keyspace is probably in memory, so probes become much rarer
//! until the next miss.

use std::sync::atomic::{AtomicUsize, Ordering};

/// The page cache is probed once per this many records.
const RECORDS_PER_LOOKUP: usize = 16;
/// After [`MANY_HITS`] consecutive hits, the page cache is probed only once per this many records.
const RECORDS_PER_RARE_LOOKUP: usize = 256;
/// Number of consecutive page cache hits after which the keyspace is assumed to be in memory.
const MANY_HITS: usize = 1024;
/// Number of records that are read ahead after a page cache miss, even if later probes hit.
const RECORDS_AFTER_MISS: usize = 1024;

/// Tracks recent page cache hits and misses in a keyspace, to decide when to read ahead.
#[derive(Debug, Default)]
pub struct ColdRecordDetector {
    /// Number of records that remain to be read ahead in response to the last page cache miss. The
    /// count is approximate, because threads may overwrite each other's updates.
    left: AtomicUsize,
    /// Approximate number of hits since the last miss, capped at about [`MANY_HITS`].
    hits: AtomicUsize,
    /// Approximate number of records passed since the last check of whether a record is in memory.
    /// Only counted while the whole keyspace is assumed to be in memory.
    skipped: AtomicUsize,
}

impl ColdRecordDetector {
    /// Returns whether `upcoming_records` should be read ahead.
    pub fn should_read_ahead<T>(
        &self,
        upcoming_records: &[T],
        is_resident: impl FnMut(&T) -> bool,
    ) -> bool {
        let hits = self.hits.load(Ordering::Relaxed);
        let is_warm = hits >= MANY_HITS;
        if is_warm {
            let skipped = self.skipped.load(Ordering::Relaxed) + upcoming_records.len();
            let is_due = skipped >= RECORDS_PER_RARE_LOOKUP;
            self.skipped.store(if is_due { 0 } else { skipped }, Ordering::Relaxed);
            if !is_due {
                return false;
            }
        }
        let step = if is_warm { RECORDS_PER_RARE_LOOKUP } else { RECORDS_PER_LOOKUP };
        if !upcoming_records.iter().step_by(step).all(is_resident) {
            self.hits.store(0, Ordering::Relaxed);
            self.left.store(RECORDS_AFTER_MISS, Ordering::Relaxed);
            return true;
        }
        if !is_warm {
            self.hits.store(hits + upcoming_records.len().div_ceil(step), Ordering::Relaxed);
        }
        let left = self.left.load(Ordering::Relaxed);
        if left > 0 {
            self.left.store(left.saturating_sub(upcoming_records.len()), Ordering::Relaxed);
        }
        left > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_miss_counts_for_the_next_records() {
        let cold_records = ColdRecordDetector::default();
        let records = [(); 64];
        assert!(!cold_records.should_read_ahead(&records, |()| true));
        assert!(cold_records.should_read_ahead(&records, |()| false));
        for _ in 0..RECORDS_AFTER_MISS / records.len() {
            assert!(cold_records.should_read_ahead(&records, |()| true));
        }
        assert!(!cold_records.should_read_ahead(&records, |()| true));
    }

    #[test]
    fn few_records_are_looked_up() {
        let mut lookups = 0;
        let mut hit = |_: &()| {
            lookups += 1;
            true
        };
        assert!(!ColdRecordDetector::default().should_read_ahead(&[(); 10], &mut hit));
        assert!(!ColdRecordDetector::default().should_read_ahead(&[(); 160], &mut hit));
        assert_eq!(lookups, 1 + 10);
    }

    #[test]
    fn fewer_records_are_looked_up_after_many_hits() {
        let cold_records = ColdRecordDetector::default();
        let records = [(); 1024];
        let lookups = |is_hit: bool| {
            let mut lookups = 0;
            cold_records.should_read_ahead(&records, |()| {
                lookups += 1;
                is_hit
            });
            lookups
        };
        for _ in 0..MANY_HITS / 64 {
            assert_eq!(lookups(true), 64);
        }
        assert_eq!(lookups(true), 4);
        let mut few_lookups = 0;
        for _ in 0..RECORDS_PER_RARE_LOOKUP {
            cold_records.should_read_ahead(&[(); 10], |()| {
                few_lookups += 1;
                true
            });
        }
        assert_eq!(few_lookups, 256 * 10 / (256 + 4));
        assert_eq!(lookups(false), 1);
        assert_eq!(lookups(true), 64);
    }
}
