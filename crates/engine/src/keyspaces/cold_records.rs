//! Detects that the next records of a keyspace are not in memory, so that they are read ahead.
//!
//! Each lookup in the page cache is a system call. So only some records are looked up, and a miss
//! also counts for the records after them:
//!
//! ```text
//!  looked up    ▪ . . . ▪ . . . ▪ . . . ▪ . . . ▪ . . .
//!               hit     miss    hit     hit     hit
//!  read ahead           ├───────── 1024 records ─────────▶
//! ```
//!
//! `SCAN` reads 10 records at a time, so it looks up only one. Without the second rule, a hit there
//! would mean that it waits for the pages of the others one after the other.
//!
//! After many hits in a row, the keyspace is probably in memory. Then far fewer records are looked
//! up, until the next miss.

use std::sync::atomic::{AtomicUsize, Ordering};

/// One record in this many is looked up.
const RECORDS_PER_LOOKUP: usize = 16;
/// One record in this many is looked up after [`MANY_HITS`].
const RECORDS_PER_RARE_LOOKUP: usize = 256;
/// Number of hits in a row after which a miss is unlikely.
const MANY_HITS: usize = 1024;
/// Number of records that are read ahead after a miss, even if lookups hit.
const RECORDS_AFTER_MISS: usize = 1024;

/// What the last lookups in a keyspace have found.
#[derive(Debug, Default)]
pub struct ColdRecords {
    /// Number of records that are still read ahead because of the last miss. Only a hint: threads
    /// may overwrite each other's changes.
    left: AtomicUsize,
    /// Number of hits since the last miss, up to about [`MANY_HITS`]. Also only a hint.
    hits: AtomicUsize,
    /// Number of records since the last rare lookup. Also only a hint.
    skipped: AtomicUsize,
}

impl ColdRecords {
    /// Whether to read `next` ahead, the records that are needed next.
    pub fn expects<T>(&self, next: &[T], is_resident: impl FnMut(&T) -> bool) -> bool {
        let hits = self.hits.load(Ordering::Relaxed);
        let is_warm = hits >= MANY_HITS;
        if is_warm {
            let skipped = self.skipped.load(Ordering::Relaxed) + next.len();
            let is_due = skipped >= RECORDS_PER_RARE_LOOKUP;
            self.skipped.store(if is_due { 0 } else { skipped }, Ordering::Relaxed);
            if !is_due {
                return false;
            }
        }
        let step = if is_warm { RECORDS_PER_RARE_LOOKUP } else { RECORDS_PER_LOOKUP };
        if !next.iter().step_by(step).all(is_resident) {
            self.hits.store(0, Ordering::Relaxed);
            self.left.store(RECORDS_AFTER_MISS, Ordering::Relaxed);
            return true;
        }
        if !is_warm {
            self.hits.store(hits + next.len().div_ceil(step), Ordering::Relaxed);
        }
        let left = self.left.load(Ordering::Relaxed);
        if left > 0 {
            self.left.store(left.saturating_sub(next.len()), Ordering::Relaxed);
        }
        left > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_miss_counts_for_the_next_records() {
        let cold_records = ColdRecords::default();
        let records = [(); 64];
        assert!(!cold_records.expects(&records, |()| true));
        assert!(cold_records.expects(&records, |()| false));
        for _ in 0..RECORDS_AFTER_MISS / records.len() {
            assert!(cold_records.expects(&records, |()| true));
        }
        assert!(!cold_records.expects(&records, |()| true));
    }

    #[test]
    fn few_records_are_looked_up() {
        let mut lookups = 0;
        let mut hit = |_: &()| {
            lookups += 1;
            true
        };
        assert!(!ColdRecords::default().expects(&[(); 10], &mut hit));
        assert!(!ColdRecords::default().expects(&[(); 160], &mut hit));
        assert_eq!(lookups, 1 + 10);
    }

    #[test]
    fn fewer_records_are_looked_up_after_many_hits() {
        let cold_records = ColdRecords::default();
        let records = [(); 1024];
        let lookups = |is_hit: bool| {
            let mut lookups = 0;
            cold_records.expects(&records, |()| {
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
            cold_records.expects(&[(); 10], |()| {
                few_lookups += 1;
                true
            });
        }
        assert_eq!(few_lookups, 256 * 10 / (256 + 4));
        assert_eq!(lookups(false), 1);
        assert_eq!(lookups(true), 64);
    }
}
