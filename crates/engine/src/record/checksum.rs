//! Computes the CRC-32C of records and checkpoint tables.
//!
//! The `crc32c` crate is optimized for long inputs. On a short record it spends more time aligning
//! and splitting the data than computing the checksum, so this module adds a fast path.

/// The input length in bytes at which the `crc32c` crate becomes faster, because it processes three
/// streams in parallel.
#[cfg(target_arch = "x86_64")]
const LONG: usize = 768;

/// Extends the checksum `start` with `bytes`. Equivalent to [`crc32c::crc32c_append`], but faster
/// for short records.
#[inline]
pub fn append(start: u32, bytes: &[u8]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if bytes.len() < LONG
        && let Some((first, rest)) = bytes.split_first_chunk()
        && let (words, []) = rest.as_chunks()
        && is_x86_feature_detected!("sse4.2")
    {
        // SAFETY: `append_words` requires only SSE 4.2, which was just detected.
        return unsafe { append_words(start, *first, words) };
    }
    crc32c::crc32c_append(start, bytes)
}

/// Computes the CRC of four bytes followed by whole 64-bit words, which is the layout of a record
/// after its checksum field.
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
