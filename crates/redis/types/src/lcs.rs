//! `LCS`: the longest common subsequence of two values.
//!
//! A table `L` has, in row `i` and column `j`, the length for the first `i` bytes of one value and
//! the first `j` bytes of the other. If bytes `i` and `j` are equal, the entry is `L(i-1, j-1) +
//! 1`. Otherwise it is the larger one of `L(i-1, j)` (up) and `L(i, j-1)` (left).
//!
//! The subsequence is found on the way back from the last entry. The way follows equal bytes.
//! Elsewhere it goes up if up is larger, and left otherwise. If there are several longest
//! subsequences, this order selects the one that Redis returns. The runs of adjacent pairs are the
//! ranges of `IDX`, the last one first.
//!
//! The way back needs only one bit of each entry: whether up is larger. So this module keeps one
//! row and these bits, a 32nd of the memory that Redis needs. The limit applies to the memory of
//! Redis, so that the same requests are refused.

use std::ops::RangeInclusive;

/// The table for two values would be too large.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len")]
pub struct TooLarge;

/// Number of entries of the table between two calls of [`Proceed`].
const STEP: usize = 1 << 16;

/// Called between the steps of the work. Its error ends it.
pub type Proceed<'p, E> = &'p mut dyn FnMut() -> Result<(), E>;

/// A run of bytes that both values have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Match {
    /// The position in the first value.
    pub first: RangeInclusive<usize>,
    /// The position in the second value.
    pub second: RangeInclusive<usize>,
}

impl Match {
    /// Number of bytes, at least one.
    pub fn length(&self) -> usize {
        self.first.end() - self.first.start() + 1
    }
}

/// The result of `LCS … IDX`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Matches {
    /// The runs, the last one first.
    pub matches: Vec<Match>,
    /// Length of the whole subsequence, including runs that were left out.
    pub length: u32,
}

/// The length of the longest common subsequence. The values must pass the [`check`].
///
/// # Errors
/// Those of `proceed`.
pub fn length<E>(first: &[u8], second: &[u8], proceed: Proceed<'_, E>) -> Result<u32, E> {
    fill(first, second, proceed, |_, _| ())
}

/// The longest common subsequence. The values must pass the [`check`].
///
/// # Errors
/// Those of `proceed`.
pub fn sequence<E>(first: &[u8], second: &[u8], proceed: Proceed<'_, E>) -> Result<Vec<u8>, E> {
    let Matches { mut matches, length } = matches(first, second, 0, proceed)?;
    matches.reverse();
    let mut sequence = Vec::with_capacity(length as usize);
    for run in matches {
        sequence.extend_from_slice(&first[run.first]);
    }
    Ok(sequence)
}

/// The runs of the longest common subsequence that have at least `shortest` bytes. The values must
/// pass the [`check`].
///
/// # Errors
/// Those of `proceed`.
pub fn matches<E>(
    first: &[u8],
    second: &[u8],
    shortest: usize,
    proceed: Proceed<'_, E>,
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

/// Checks that the table for values of these lengths takes at most `limit` bytes.
///
/// # Errors
/// [`TooLarge`].
pub fn check(first: usize, second: usize, limit: u64) -> Result<(), TooLarge> {
    let entries = (first as u64 + 1).checked_mul(second as u64 + 1);
    let bytes = entries.and_then(|entries| entries.checked_mul(4));
    match bytes {
        // The entries have 32 bits.
        Some(bytes) if bytes <= limit && first.max(second) < u32::MAX as usize => Ok(()),
        _ => Err(TooLarge),
    }
}

/// Fills the table row by row and returns its last entry. Passes to `tell`, for each entry in
/// order, whether up is larger than left.
fn fill<E>(
    first: &[u8],
    second: &[u8],
    proceed: Proceed<'_, E>,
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

/// Passes the runs to `tell`, from the last to the first.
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
        assert_eq!(sequence(one, other, &mut always).unwrap(), b"mytext");
        assert_eq!(length(one, other, &mut always), Ok(6));
        let both = vec![run(4..=7, 5..=8), run(2..=3, 0..=1)];
        assert_eq!(matches(one, other, 0, &mut always), Ok(Matches { matches: both, length: 6 }));
        let long = vec![run(4..=7, 5..=8)];
        assert_eq!(matches(one, other, 4, &mut always), Ok(Matches { matches: long, length: 6 }));
        assert_eq!(matches(one, other, 5, &mut always), Ok(Matches { matches: vec![], length: 6 }));
    }

    #[test]
    fn nothing_in_common() {
        for (one, other) in [(&b""[..], &b""[..]), (b"abc", b""), (b"", b"abc"), (b"abc", b"xyz")] {
            assert_eq!(sequence(one, other, &mut always).unwrap(), b"");
            let none = Matches { matches: vec![], length: 0 };
            assert_eq!(matches(one, other, 0, &mut always), Ok(none));
        }
    }

    #[test]
    fn ties_go_as_in_redis() {
        assert_eq!(sequence(b"ab", b"ba", &mut always).unwrap(), b"b");
        assert_eq!(sequence(b"abcabc", b"cbacba", &mut always).unwrap(), b"cbc");
        assert_eq!(matches(b"ab", b"ba", 0, &mut always).unwrap().matches, [run(1..=1, 0..=0)]);
    }

    #[test]
    fn limit() {
        // (3 + 1) × (4 + 1) entries of 4 bytes.
        assert_eq!(check(3, 4, 80), Ok(()));
        assert_eq!(check(3, 4, 79), Err(TooLarge));
        assert_eq!(check(20_000, 20_000, LIMIT), Err(TooLarge));
    }

    #[test]
    fn the_caller_can_end_the_work() {
        let long = vec![0; 1 << 20];
        let mut calls = 0;
        let mut proceed = || {
            calls += 1;
            if calls < 3 { Ok(()) } else { Err("ended") }
        };
        assert_eq!(length(&long, &long, &mut proceed), Err("ended"));
        assert_eq!(sequence(&long[..1000], &long[..1000], &mut proceed), Err("ended"));
    }

    /// With the whole table, as Redis has it.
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
            prop_assert_eq!(length(first, second, &mut always), Ok(expected.length));
            prop_assert_eq!(sequence(first, second, &mut always).unwrap().len(), expected.length as usize);
            prop_assert_eq!(matches(first, second, 0, &mut always), Ok(expected));
        }
    }
}
