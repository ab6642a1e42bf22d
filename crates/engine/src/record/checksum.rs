//! The CRC-32C of a record, or of a table of a checkpoint.
//!
//! The crate `crc32c` is made for long data. For a short record, it spends more time on aligning and
//! dividing the data than on the checksum.

/// From this length on, the crate is faster, because it computes three parts in parallel.
#[cfg(target_arch = "x86_64")]
const LONG: usize = 768;

/// The same as [`crc32c::crc32c_append`].
#[inline]
pub fn append(start: u32, bytes: &[u8]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if bytes.len() < LONG
        && let Some((first, rest)) = bytes.split_first_chunk()
        && let (words, []) = rest.as_chunks()
        && is_x86_feature_detected!("sse4.2")
    {
        // SAFETY: the function needs only SSE 4.2, which was just detected.
        return unsafe { append_words(start, *first, words) };
    }
    crc32c::crc32c_append(start, bytes)
}

/// A record without its checksum has four bytes, and then whole words.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "sse4.2")]
fn append_words(start: u32, first: [u8; 4], words: &[[u8; 8]]) -> u32 {
    use std::arch::x86_64::{_mm_crc32_u32, _mm_crc32_u64};
    let mut sum = u64::from(_mm_crc32_u32(!start, u32::from_le_bytes(first)));
    for word in words {
        sum = _mm_crc32_u64(sum, u64::from_le_bytes(*word));
    }
    !(sum as u32)
}

#[cfg(test)]
mod tests {
    #[test]
    fn all_lengths_have_the_checksum_of_the_crate() {
        let bytes: Vec<u8> = (0..900_u32).map(|number| (number * number / 7) as u8).collect();
        for length in 0..bytes.len() - 8 {
            let start = length as u32 * 0x0040_1235;
            let bytes = &bytes[length % 8..][..length];
            assert_eq!(super::append(start, bytes), crc32c::crc32c_append(start, bytes));
        }
    }
}
