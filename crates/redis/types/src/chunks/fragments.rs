//! Storage for strings that grow in the middle, namely sparse HyperLogLogs.
//!
//! With chunks keyed by offset, an insertion would change every later chunk. Fragments are instead
//! numbered sequentially, and the string is their concatenation. An insertion then writes only one
//! fragment. The drawback is that every read must load all fragments.

use std::ops::{Range, RangeInclusive};

use super::ChangedChunk;

/// The range of positions used in fragment keys. It is above all chunk offsets, so the two cannot
/// be confused.
pub const FRAGMENT_POSITIONS: Range<usize> = 1 << 31..(1 << 31) + LONGEST_STRING.div_ceil(INITIAL);
pub(super) const LENGTHS: RangeInclusive<usize> = 1..=800;
/// Maximum length of each fragment, in bytes, when a whole string is split into fragments from
/// scratch.
const INITIAL: usize = 512;
const LONGEST_STRING: usize = 8 << 10;

/// Returns the fragments to write in order to turn `old` into `new`, or `None` if a string of that
/// length cannot be stored as fragments. `stored` gives the range of each fragment in `old`, and is
/// empty if `old` is not fragmented.
pub fn changed_fragments<'n>(
    old: &[u8],
    stored: &[Range<usize>],
    new: &'n [u8],
) -> Option<Vec<ChangedChunk<'n>>> {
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
    let changed = numbers.clone().map(|number| ChangedChunk {
        position: FRAGMENT_POSITIONS.start + number,
        bytes: &rest[start(number)..start(number + 1)],
        is_stored: number < stored.len(),
    });
    Some(changed.collect())
}
