//! Implements `LCS`, the longest common subsequence of two strings, by dynamic programming.
//!
//! The table entry `L(i, j)` is the LCS length of the first `i` bytes of one string and the first
//! `j` bytes of the other. If bytes `i` and `j` are equal, it is `L(i-1, j-1) + 1`. Otherwise it is
//! the larger of `L(i-1, j)` (up) and `L(i, j-1)` (left).
//!
//! The subsequence is recovered by backtracking from the last entry. The path follows the diagonal
//! where bytes are equal. Elsewhere it moves up if that entry is larger, and left otherwise, which
//! breaks ties the same way as Redis. The diagonal runs are the ranges that `IDX` returns, from
//! last to first.
//!
//! Backtracking needs only one bit per entry: whether up is larger. This module therefore keeps one
//! row and a bitmap, which take 1/32 of the memory that Redis uses. The size limit is still applied
//! to Redis's table size, so that the same requests are rejected.

use std::ops::RangeInclusive;

/// The error returned when the LCS table for two strings would exceed the memory limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len")]
pub struct LcsTableTooLarge;

/// Number of table entries computed between calls to the [`CancellationCheck`] callback.
const STEP: usize = 1 << 16;

/// A callback that is invoked periodically and can cancel the computation by returning an error.
pub type CancellationCheck<'p, E> = &'p mut dyn FnMut() -> Result<(), E>;

/// A contiguous run of the common subsequence that appears in both strings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Match {
    /// The run's byte range in the first string.
    pub first: RangeInclusive<usize>,
    /// The run's byte range in the second string.
    pub second: RangeInclusive<usize>,
}

impl Match {
    /// Returns the length of the run in bytes, which is at least 1.
    pub fn length(&self) -> usize {
        self.first.end() - self.first.start() + 1
    }
}

/// The result of `LCS … IDX`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Matches {
    /// The matching runs, ordered from last to first.
    pub matches: Vec<Match>,
    /// Length of the whole subsequence, including runs that were too short to be listed.
    pub length: u32,
}

/// Returns the length of the longest common subsequence. The inputs must have passed
/// [`check_table_size`].
///
/// # Errors
/// Returns the error from `proceed` if it cancels the computation.
pub fn subsequence_length<E>(
    first: &[u8],
    second: &[u8],
    proceed: CancellationCheck<'_, E>,
) -> Result<u32, E> {
    fill(first, second, proceed, |_, _| ())
}

/// Returns the longest common subsequence. The inputs must have passed [`check_table_size`].
///
/// # Errors
/// Returns the error from `proceed` if it cancels the computation.
pub fn longest_common_subsequence<E>(
    first: &[u8],
    second: &[u8],
    proceed: CancellationCheck<'_, E>,
) -> Result<Vec<u8>, E> {
    let Matches { mut matches, length } = find_matching_ranges(first, second, 0, proceed)?;
    matches.reverse();
    let mut sequence = Vec::with_capacity(length as usize);
    for run in matches {
        sequence.extend_from_slice(&first[run.first]);
    }
    Ok(sequence)
}

/// Returns the contiguous runs of the longest common subsequence. `shortest` is the minimum length
/// of a returned run, in bytes. The inputs must have passed [`check_table_size`].
///
/// # Errors
/// Returns the error from `proceed` if it cancels the computation.
pub fn find_matching_ranges<E>(
    first: &[u8],
    second: &[u8],
    shortest: usize,
    proceed: CancellationCheck<'_, E>,
) -> Result<Matches, E> {
    let mut ups = Bits::of(first.len() * second.len());
    let length = fill(first, second, proceed, |place, up| ups.put(place, up))?;
    let mut matches = Vec::new();
    walk_back(first, second, &ups, |run| {
        if run.length() >= shortest {
            matches.push(run);
        }
    });
    Ok(Matches { matches, length })
}

/// Checks that Redis's LCS table for strings of these lengths would fit in `limit` bytes.
///
/// # Errors
/// Returns [`LcsTableTooLarge`] if it would not.
pub fn check_table_size(
    first_length: usize,
    second_length: usize,
    limit: u64,
) -> Result<(), LcsTableTooLarge> {
    let entries = (first_length as u64 + 1).checked_mul(second_length as u64 + 1);
    let bytes = entries.and_then(|entries| entries.checked_mul(4));
    match bytes {
        // The lengths must also fit in the 32-bit table entries.
        Some(bytes) if bytes <= limit && first_length.max(second_length) < u32::MAX as usize => {
            Ok(())
        }
        _ => Err(LcsTableTooLarge),
    }
}

/// Computes the LCS table row by row and returns its last entry. Calls `report` for each entry, in
/// order, to indicate whether backtracking from that entry should move up rather than left.
fn fill<E>(
    first: &[u8],
    second: &[u8],
    proceed: CancellationCheck<'_, E>,
    mut report: impl FnMut(usize, u64),
) -> Result<u32, E> {
    let mut row = vec![0u32; second.len() + 1];
    let mut place = 0;
    let mut next_step = STEP;
    for byte in first {
        if place >= next_step {
            proceed()?;
            next_step = place + STEP;
        }
        let mut corner = 0;
        let mut left = 0;
        for (other, entry) in second.iter().zip(&mut row[1..]) {
            let up = *entry;
            let same = byte == other;
            report(place, u64::from(!same && up > left));
            left = if same { corner + 1 } else { up.max(left) };
            corner = up;
            *entry = left;
            place += 1;
        }
    }
    Ok(row.last().copied().unwrap_or(0))
}

/// Backtracks through the table and passes each matching run to `report`, from last to first.
fn walk_back(first: &[u8], second: &[u8], ups: &Bits, mut report: impl FnMut(Match)) {
    let mut i = first.len();
    let mut j = second.len();
    while i > 0 && j > 0 {
        let end = i;
        let other_end = j;
        while i > 0 && j > 0 && first[i - 1] == second[j - 1] {
            (i, j) = (i - 1, j - 1);
        }
        if i < end {
            report(Match { first: i..=end - 1, second: j..=other_end - 1 });
        } else if ups.get((i - 1) * second.len() + j - 1) {
            i -= 1;
        } else {
            j -= 1;
        }
    }
}

/// A vector of bits.
struct Bits {
    words: Vec<u64>,
}

impl Bits {
    fn of(length: usize) -> Bits {
        Bits { words: vec![0; length.div_ceil(64)] }
    }

    fn put(&mut self, place: usize, bit: u64) {
        self.words[place / 64] |= bit << (place % 64);
    }

    fn get(&self, place: usize) -> bool {
        self.words[place / 64] >> (place % 64) & 1 == 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// The default limit of Redis, `proto-max-bulk-len`: 512 MiB.
    const LIMIT: u64 = 512 << 20;

    fn always() -> Result<(), ()> {
        Ok(())
    }

    fn run(first: RangeInclusive<usize>, second: RangeInclusive<usize>) -> Match {
        Match { first, second }
    }

    #[test]
    fn documented_example() {
        let one = b"ohmytext";
        let other = b"mynewtext";
        assert_eq!(longest_common_subsequence(one, other, &mut always).unwrap(), b"mytext");
        assert_eq!(subsequence_length(one, other, &mut always), Ok(6));
        let both = vec![run(4..=7, 5..=8), run(2..=3, 0..=1)];
        assert_eq!(
            find_matching_ranges(one, other, 0, &mut always),
            Ok(Matches { matches: both, length: 6 })
        );
        let long = vec![run(4..=7, 5..=8)];
        assert_eq!(
            find_matching_ranges(one, other, 4, &mut always),
            Ok(Matches { matches: long, length: 6 })
        );
        assert_eq!(
            find_matching_ranges(one, other, 5, &mut always),
            Ok(Matches { matches: vec![], length: 6 })
        );
    }

    #[test]
    fn nothing_in_common() {
        for (one, other) in [(&b""[..], &b""[..]), (b"abc", b""), (b"", b"abc"), (b"abc", b"xyz")] {
            assert_eq!(longest_common_subsequence(one, other, &mut always).unwrap(), b"");
            let none = Matches { matches: vec![], length: 0 };
            assert_eq!(find_matching_ranges(one, other, 0, &mut always), Ok(none));
        }
    }

    #[test]
    fn ties_go_as_in_redis() {
        assert_eq!(longest_common_subsequence(b"ab", b"ba", &mut always).unwrap(), b"b");
        assert_eq!(longest_common_subsequence(b"abcabc", b"cbacba", &mut always).unwrap(), b"cbc");
        assert_eq!(
            find_matching_ranges(b"ab", b"ba", 0, &mut always).unwrap().matches,
            [run(1..=1, 0..=0)]
        );
    }

    #[test]
    fn limit() {
        // (3 + 1) × (4 + 1) entries of 4 bytes.
        assert_eq!(check_table_size(3, 4, 80), Ok(()));
        assert_eq!(check_table_size(3, 4, 79), Err(LcsTableTooLarge));
        assert_eq!(check_table_size(20_000, 20_000, LIMIT), Err(LcsTableTooLarge));
    }

    #[test]
    fn the_caller_can_cancel_the_computation() {
        let long = vec![0; 1 << 20];
        let mut calls = 0;
        let mut proceed = || {
            calls += 1;
            if calls < 3 { Ok(()) } else { Err("ended") }
        };
        assert_eq!(subsequence_length(&long, &long, &mut proceed), Err("ended"));
        assert_eq!(
            longest_common_subsequence(&long[..1000], &long[..1000], &mut proceed),
            Err("ended")
        );
    }

    /// Computes the LCS with a full table as Redis does, as a reference implementation.
    fn slowly(first: &[u8], second: &[u8]) -> Matches {
        let mut table = vec![vec![0u32; second.len() + 1]; first.len() + 1];
        for i in 1..=first.len() {
            for j in 1..=second.len() {
                table[i][j] = if first[i - 1] == second[j - 1] {
                    table[i - 1][j - 1] + 1
                } else {
                    table[i - 1][j].max(table[i][j - 1])
                };
            }
        }
        let mut i = first.len();
        let mut j = second.len();
        let mut matches: Vec<Match> = Vec::new();
        while i > 0 && j > 0 {
            if first[i - 1] != second[j - 1] {
                if table[i - 1][j] > table[i][j - 1] {
                    i -= 1
                } else {
                    j -= 1
                }
                continue;
            }
            (i, j) = (i - 1, j - 1);
            match matches.last_mut() {
                Some(last) if *last.first.start() == i + 1 && *last.second.start() == j + 1 => {
                    *last = run(i..=*last.first.end(), j..=*last.second.end());
                }
                _ => matches.push(run(i..=i, j..=j)),
            }
        }
        Matches { matches, length: table[first.len()][second.len()] }
    }

    proptest! {
        #[test]
        fn agrees_with_the_table(first in "[abc]{0,40}", second in "[abcd]{0,40}") {
            let first = first.as_bytes();
            let second = second.as_bytes();
            let expected = slowly(first, second);
            prop_assert_eq!(subsequence_length(first, second, &mut always), Ok(expected.length));
            prop_assert_eq!(longest_common_subsequence(first, second, &mut always).unwrap().len(), expected.length as usize);
            prop_assert_eq!(find_matching_ranges(first, second, 0, &mut always), Ok(expected));
        }
    }
}
