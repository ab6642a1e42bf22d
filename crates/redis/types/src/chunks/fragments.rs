//! Strings that grow in the middle: sparse HyperLogLogs.
//!
//! An insertion would change all later chunks. Fragments are numbered instead, and the string is
//! their concatenation. So an insertion writes one fragment, but each read needs all of them.

use std::ops::{Range, RangeInclusive};

use super::Changed;

/// The positions in the keys of fragments. They are behind those of all chunks.
pub const POSITIONS: Range<usize> = 1 << 31..(1 << 31) + LONGEST_STRING.div_ceil(INITIAL);
pub(super) const LENGTHS: RangeInclusive<usize> = 1..=800;
/// Maximum length of a fragment after all were cut again, in bytes.
const INITIAL: usize = 512;
const LONGEST_STRING: usize = 8 << 10;

/// The fragments that turn `old` into `new`. `stored` has the range of each fragment in `old`; it
/// is empty if `old` has another form. `None` if fragments cannot store a string of this length.
pub fn changed<'n>(old: &[u8], stored: &[Range<usize>], new: &'n [u8]) -> Option<Vec<Changed<'n>>> {
    if !(stored.len().max(1)..=LONGEST_STRING).contains(&new.len()) {
        return None;
    }
    let mut numbers = 0..stored.len();
    let mut rest = new;
    let fragment = |number: usize| &old[stored[number].clone()];
    while numbers.len() > 1
        && let Some(behind) = rest.strip_prefix(fragment(numbers.start))
    {
        (numbers.start, rest) = (numbers.start + 1, behind);
    }
    while numbers.len() > 1
        && let Some(before) = rest.strip_suffix(fragment(numbers.end - 1))
    {
        (numbers.end, rest) = (numbers.end - 1, before);
    }
    if !(numbers.len()..=numbers.len() * LENGTHS.end()).contains(&rest.len()) {
        (numbers, rest) = (0..new.len().div_ceil(INITIAL).max(stored.len()), new);
    }
    let start = |number: usize| (number - numbers.start) * rest.len() / numbers.len();
    let changed = numbers.clone().map(|number| Changed {
        position: POSITIONS.start + number,
        bytes: &rest[start(number)..start(number + 1)],
        is_stored: number < stored.len(),
    });
    Some(changed.collect())
}
