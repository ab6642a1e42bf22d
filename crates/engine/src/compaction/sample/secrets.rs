//! Keeps tokens, addresses and other text that is unique to one value out of compression
//! dictionaries.
//!
//! A dictionary outlives the values that it was trained on, so it may only contain text that
//! several values share. Other text would not help compression anyway.

use xxhash_rust::xxh3::xxh3_64;

use crate::record::u64_at;

/// Length in bytes of the sequences that are compared to find the content that several values have
/// in common.
const WINDOW: usize = 8;
/// A byte sequence is considered common if at least this many values contain it.
const MIN_SHARING_VALUES: usize = 4;

/// Concatenates the values and scrambles all bytes that are not part of a common sequence. Each
/// such byte is replaced by another one of them, chosen pseudorandomly. This preserves the lengths
/// and byte frequencies that dictionary training needs.
pub(super) fn scramble_rare_sequences(values: &[&[u8]]) -> Vec<u8> {
    let mut text = values.concat();
    let mut windows = Vec::with_capacity(text.len());
    let mut start = 0;
    for (number, value) in (0_u32..).zip(values) {
        for (position, bytes) in (start..).zip(value.windows(WINDOW)) {
            windows.push((u64_at(bytes, 0), number, position));
        }
        start += value.len() as u32;
    }
    windows.sort_unstable();
    let mut is_common = vec![false; text.len()];
    for equal in windows.chunk_by(|one, next| one.0 == next.0) {
        if equal.chunk_by(|one, next| one.1 == next.1).count() >= MIN_SHARING_VALUES {
            equal.iter().for_each(|(.., at)| is_common[*at as usize..][..WINDOW].fill(true));
        }
    }
    let rare: Vec<_> = (0..text.len()).filter(|at| !is_common[*at]).collect();
    let mut bytes: Vec<_> = rare.iter().map(|at| text[*at]).collect();
    // Sorting destroys the order of the bytes, so that the original text cannot be reconstructed.
    bytes.sort_unstable();
    for at in rare {
        text[at] = bytes[(xxh3_64(&at.to_le_bytes()) % bytes.len() as u64) as usize];
    }
    text
}
