//! Chooses the number of buckets in each table.
//!
//! Keys are spread evenly over the tables. If all tables used the same sizes, they would all grow
//! at nearly the same time, leaving a fifth of the memory empty right afterward.
//!
//! Instead, each table has its own series of sizes, each 25 % larger than the previous one, and the
//! series are staggered. For example, the series for table 1024 is offset from the series for table
//! 0 by a quarter of a growth step:
//!
//! ```text
//! table    0   100   125   156   195   244 …
//! table 1024    106   132   165   206   258 …
//! table 2048     112   140   175   218   273 …
//! table 3072      118   148   185   231   289 …
//! ```
//!
//! As a result, the index as a whole is always about three quarters full, like an average table.

use super::bucket::SLOTS;
use super::hash::TableNumber;

/// The growth factor between successive table sizes.
const FACTOR: f64 = 1.25;

/// Returns the maximum number of entries plus DELETED slots in an array of `buckets` buckets. The
/// limit is 85 % of the slots, so at least one slot is always EMPTY.
pub const fn capacity(buckets: usize) -> usize {
    buckets * SLOTS * 17 / 20
}

/// Returns whether fewer than 40 % of the slots are occupied, in which case the table should
/// shrink.
pub fn is_sparse(bucket_count: usize, entry_count: usize) -> bool {
    bucket_count > 1 && entry_count < bucket_count * SLOTS * 2 / 5
}

/// The series of sizes through which one table grows and shrinks.
#[derive(Clone, Copy)]
pub struct TableSizeSeries {
    /// How far this table's sizes are shifted relative to those of the first table, as a fraction
    /// of one growth step.
    phase: f64,
}

impl TableSizeSeries {
    /// Returns the sequence of sizes that hash table `number` goes through as it grows.
    pub fn for_table(number: TableNumber) -> TableSizeSeries {
        TableSizeSeries { phase: number.get() as f64 / TableNumber::COUNT as f64 }
    }

    /// Returns the smallest bucket count in this table's series of sizes that is large enough for
    /// `entries` entries.
    pub fn bucket_count_for(self, entries: usize) -> usize {
        // This estimate may be one too small, because `capacity` rounds down.
        let mut least = (entries * 20).div_ceil(SLOTS * 17).max(1);
        while capacity(least) < entries {
            least += 1;
        }
        if least == 1 {
            return 1;
        }
        // Find the first size in the series that is large enough after rounding up.
        let step = (((least - 1) as f64).ln() / FACTOR.ln() - self.phase).floor() + 1.0;
        let buckets = FACTOR.powf(step + self.phase).ceil() as usize;
        buckets.max(least)
    }

    /// Returns a bucket count like [`bucket_count_for`](Self::bucket_count_for), but with a
    /// sixteenth of headroom so that the table is not rebuilt again soon.
    pub fn bucket_count_with_headroom(self, entries: usize) -> usize {
        self.bucket_count_for(entries + entries / 16 + 1)
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    fn some_tables() -> impl Iterator<Item = TableSizeSeries> {
        TableNumber::all().step_by(97).map(TableSizeSeries::for_table)
    }

    #[test]
    fn some_slot_is_always_empty() {
        for buckets in 1..10_000 {
            assert!(capacity(buckets) < buckets * SLOTS);
        }
    }

    #[test]
    fn a_size_holds_what_was_asked_for_and_is_not_wasteful() {
        for sizing in some_tables() {
            for entries in (0..2_000).chain([10_000, 1_000_000, 1 << 30]) {
                let buckets = sizing.bucket_count_for(entries);
                assert!(capacity(buckets) >= entries);
                let least = (entries * 20).div_ceil(SLOTS * 17).max(1);
                assert!(buckets <= least * 5 / 4 + 2, "{buckets} for {entries}");
            }
        }
    }

    #[test]
    fn a_full_table_grows_and_a_sparse_one_shrinks() {
        for sizing in some_tables() {
            for entries in 1..5_000 {
                let buckets = sizing.bucket_count_for(entries);
                assert!(sizing.bucket_count_with_headroom(capacity(buckets) + 1) > buckets);
                let few = (0..entries).rev().find(|few| is_sparse(buckets, *few)).unwrap_or(0);
                let shrunk = sizing.bucket_count_with_headroom(few);
                assert!(shrunk < buckets || buckets < 4, "{buckets} stay {shrunk}");
                assert!(!is_sparse(shrunk, few) || shrunk < 4, "{buckets} become {shrunk}");
            }
        }
    }

    #[test]
    fn the_tables_together_are_three_quarters_full_at_any_number_of_keys() {
        for keys in [250, 271, 300, 333, 1_000, 1_111, 3_000, 3_333] {
            let all: usize = TableNumber::all()
                .map(|n| TableSizeSeries::for_table(n).bucket_count_for(keys))
                .sum();
            let bytes_a_key = (all * 64) as f64 / (keys * TableNumber::COUNT) as f64;
            assert!((10.3..10.9).contains(&bytes_a_key), "{bytes_a_key} at {keys} a table");
        }
    }
}
