//! Derives a trustworthy time from several clocks by finding a majority that agree and ignoring the
//! outliers.
//!
//! ```text
//!        −1 day                       0  ·· ·  +0.2 s                    +3 h
//!  ────────┼──────────────────────────┴──┴─┴─────┴─────────────────────────┼──▶
//!        wrong                    majority: the median is used           wrong
//! ```

/// Two clocks agree if they differ by at most this many milliseconds.
pub const CLOCK_TOLERANCE: u64 = 1_000;

/// Returns the median of the largest group of clock readings that agree, provided that the group
/// includes a majority of the clocks. `clock_count` is the total number of clocks, including any
/// that have no reading. Readings are in milliseconds from a common origin.
pub fn majority_time(readings: &[i64], clock_count: usize) -> Option<i64> {
    let mut sorted = readings.to_vec();
    sorted.sort_unstable();
    let agreeing = |first: usize| {
        let rest = &sorted[first..];
        &rest[..rest.partition_point(|reading| reading.abs_diff(rest[0]) <= CLOCK_TOLERANCE)]
    };
    // If several groups of agreeing clocks are equally large, choose the group with the earliest
    // time, because expiring a key late does less harm than expiring it early.
    let largest = (0..sorted.len()).map(agreeing).rev().max_by_key(|group| group.len())?;
    (2 * largest.len() > clock_count).then(|| largest[(largest.len() - 1) / 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400_000;

    #[test]
    fn a_majority_that_agrees_counts() {
        assert_eq!(majority_time(&[0], 1), Some(0));
        assert_eq!(majority_time(&[DAY, 0, 40], 3), Some(0));
        assert_eq!(majority_time(&[-DAY, 30, 0, 40], 4), Some(30));
        assert_eq!(majority_time(&[DAY, 10, DAY, 0, 40], 5), Some(10));
    }

    #[test]
    fn a_minority_of_clocks_gives_no_time() {
        assert_eq!(majority_time(&[], 1), None);
        assert_eq!(majority_time(&[0], 2), None);
        assert_eq!(majority_time(&[0, DAY], 3), None);
        assert_eq!(majority_time(&[0, DAY], 2), None);
        assert_eq!(majority_time(&[0, 20, DAY, DAY], 4), None);
        assert_eq!(majority_time(&[0, 2_000, 4_000], 3), None);
    }
}
