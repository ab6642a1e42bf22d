//! Packs keys into 64-bit words, so that they can be compared eight bytes at a time.
//!
//! Words are big-endian and zero-padded, which makes their numeric order match the lexicographic
//! order of the bytes.

use std::cmp::Ordering;

use super::sync::AtomicU64;
use super::sync::Ordering::Relaxed;

/// Returns the eight bytes of `key` starting at `offset` as a big-endian word, padded with
/// zeros.
#[inline]
pub fn key_word_at(key: &[u8], offset: usize) -> u64 {
    let Some(last) = key.last_chunk() else { return short_key_word_at(key, offset) };
    let last_offset = key.len() - 8;
    if offset <= last_offset {
        return key[offset..].first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
    }
    let padding = offset - last_offset;
    if padding < 8 { u64::from_be_bytes(*last) << (8 * padding) } else { 0 }
}

/// Implements [`key_word_at`] for a key of fewer than eight bytes. Inlining this loop would make
/// every key comparison too large to be inlined itself.
#[cold]
#[inline(never)]
fn short_key_word_at(key: &[u8], at: usize) -> u64 {
    let rest = key.get(at..).unwrap_or(&[]);
    let bytes = rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
    if rest.is_empty() { 0 } else { bytes << (64 - 8 * rest.len()) }
}

/// Returns the number of 64-bit words needed to hold `length` bytes.
#[inline]
pub fn word_count_for_bytes(length: usize) -> usize {
    length.div_ceil(8)
}

/// Packs `bytes` into the leading words of `to`.
pub fn store(to: &[AtomicU64], bytes: &[u8]) {
    for (at, to) in to[..word_count_for_bytes(bytes.len())].iter().enumerate() {
        to.store(key_word_at(bytes, 8 * at), Relaxed);
    }
}

/// Iterates over the bytes at offsets `from..to` of the packed `words`.
pub fn load(words: &[AtomicU64], from: usize, to: usize) -> impl Iterator<Item = u8> {
    (from..to).map(|at| words[at / 8].load(Relaxed).to_be_bytes()[at % 8])
}

/// Compares `key` with a stored prefix of `length` bytes. Returns `Equal` if `key` starts with the
/// prefix, and otherwise whether it sorts before or after all keys that do.
#[inline(always)]
pub fn compare_prefix(key: &[u8], stored: &[AtomicU64], length: usize) -> Ordering {
    let mut offset = 0;
    while offset < length {
        let stored = stored[offset / 8].load(Relaxed);
        let mut word = key_word_at(key, offset);
        if length - offset < 8 {
            word &= !(u64::MAX >> (8 * (length - offset)));
        }
        if word != stored {
            return word.cmp(&stored);
        }
        offset += 8;
    }
    // A key that is shorter than the prefix sorts before it, even if the missing bytes are all
    // zeros.
    if key.len() < length { Ordering::Less } else { Ordering::Equal }
}

/// Returns the length in bytes of the longest common prefix of two keys.
pub fn common_prefix_len(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn prefixes_compare_as_bytes_do() {
        let some: Vec<Vec<u8>> =
            ["", "\0", "a", "a\0", "ab", "abcdefgh", "abcdefg\0", "abcdefgh\0\0"]
                .iter()
                .flat_map(|start| {
                    ["", "\0", "i", "ij\0", "\u{7f}bcdefghijk"].map(|end| [start, end].concat())
                })
                .map(String::into_bytes)
                .collect();
        for prefix in &some {
            let stored: Vec<AtomicU64> = (0..4).map(|_| AtomicU64::new(9)).collect();
            store(&stored, prefix);
            assert!(load(&stored, 0, prefix.len()).eq(prefix.iter().copied()));
            for key in &some {
                let expected = match key.starts_with(prefix) {
                    true => Ordering::Equal,
                    false => key.cmp(prefix),
                };
                assert_eq!(
                    compare_prefix(key, &stored, prefix.len()),
                    expected,
                    "{key:?} {prefix:?}"
                );
            }
        }
    }
}
