//! Keeps tokens, addresses and other text of single values out of dictionaries.
//!
//! A dictionary outlives the values that trained it. So it may contain only text that several
//! values share. Other text is of no use for compression anyway.

use xxhash_rust::xxh3::xxh3_64;

use crate::record::u64_at;

/// Text is compared in windows of so many bytes.
const WINDOW: usize = 8;
/// A window is common if at least so many values contain it.
const MIN_SHARING_VALUES: usize = 4;

/// All values, concatenated. Each byte that is in no common window is replaced by a random one of
/// these bytes. So lengths and the frequencies of bytes stay, which training needs.
pub(super) fn scrambled(values: &[&[u8]]) -> Vec<u8> {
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
    // Without their order, the bytes cannot be put together again.
    bytes.sort_unstable();
    for at in rare {
        text[at] = bytes[(xxh3_64(&at.to_le_bytes()) % bytes.len() as u64) as usize];
    }
    text
}
