//! The varint and string encodings used inside packed collections.
//!
//! ```text
//!  number   7 bits in each byte, lowest first; the high bit is set if another byte follows (LEB128)
//!  string   its bytes; its length stands before it, or at the beginning of the element
//! ```

use std::ops::Range;

/// Maximum length of a 64-bit varint, in bytes.
const LONGEST_NUMBER: usize = 10;

pub fn write_varint(into: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        into.push(number as u8 | 0x80);
        number >>= 7;
    }
    into.push(number as u8);
}

/// Consumes a varint from the start of `from`. Returns `None` if it is truncated or too long.
#[inline]
pub fn read_varint(from: &mut &[u8]) -> Option<u64> {
    let bytes = *from;
    if let [first @ 0..0x80, rest @ ..] = bytes {
        *from = rest;
        return Some(u64::from(*first));
    }
    let mut number = 0;
    for (place, byte) in bytes.iter().enumerate().take(LONGEST_NUMBER) {
        number |= u64::from(byte & 0x7f) << (7 * place);
        if *byte < 0x80 {
            *from = &bytes[place + 1..];
            return Some(number);
        }
    }
    None
}

/// Consumes a varint length from the start of `input`. Returns `None` if it is malformed.
#[inline]
pub fn read_length(input: &mut &[u8]) -> Option<usize> {
    usize::try_from(read_varint(input)?).ok()
}

/// Consumes `length` bytes from the start of `input`. Returns `None` if fewer are available.
#[inline]
pub fn read_bytes<'a>(input: &mut &'a [u8], length: usize) -> Option<&'a [u8]> {
    let (bytes, rest) = input.split_at_checked(length)?;
    *input = rest;
    Some(bytes)
}

/// An encoded varint on the stack, for insertion into the middle of a packed collection.
#[derive(Clone, Copy)]
pub(crate) struct Varint {
    bytes: [u8; LONGEST_NUMBER],
    length: usize,
}

impl Varint {
    /// A placeholder that has no bytes.
    pub const ABSENT: Varint = Varint { bytes: [0; LONGEST_NUMBER], length: 0 };

    #[inline]
    pub fn new(mut number: u64) -> Varint {
        let mut bytes = [0; LONGEST_NUMBER];
        let mut last = 0;
        while number >= 0x80 {
            bytes[last] = number as u8 | 0x80;
            number >>= 7;
            last += 1;
        }
        bytes[last] = number as u8;
        Varint { bytes, length: last + 1 }
    }

    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

/// Grows or shrinks `range` to `length` bytes by moving what follows it, and returns the resized
/// range for the caller to fill.
pub(crate) fn resize_range(bytes: &mut Vec<u8>, range: Range<usize>, length: usize) -> &mut [u8] {
    if length != range.len() {
        let old_total = bytes.len();
        let new_total = old_total - range.len() + length;
        bytes.resize(old_total.max(new_total), 0);
        bytes.copy_within(range.end..old_total, range.start + length);
        bytes.truncate(new_total);
    }
    &mut bytes[range.start..range.start + length]
}

/// Replaces `range` with the concatenation of `parts`.
#[inline]
pub(crate) fn splice<const N: usize>(bytes: &mut Vec<u8>, range: Range<usize>, parts: [&[u8]; N]) {
    let mut gap = resize_range(bytes, range, parts.iter().map(|part| part.len()).sum());
    for part in parts {
        let (filled, rest) = gap.split_at_mut(part.len());
        filled.copy_from_slice(part);
        gap = rest;
    }
}

/// Replaces the element count that follows the format byte of a packed collection.
#[inline]
pub(crate) fn replace_count(packed: &mut Vec<u8>, count: usize) {
    let width = 1 + packed[1..].iter().take_while(|byte| **byte >= 0x80).count();
    if width == 1 && count < 0x80 {
        packed[1] = count as u8;
    } else {
        splice(packed, 1..1 + width, [Varint::new(count as u64).as_bytes()]);
    }
}

/// Compares two element names. Names in one collection often share their length and a prefix, so
/// checking the last byte first avoids most calls to `memcmp` in a linear search.
#[inline]
pub fn is_same_name(one: &[u8], other: &[u8]) -> bool {
    one.len() == other.len() && one.last() == other.last() && one == other
}

/// Zigzag-encodes a signed integer, so that values near zero become small unsigned numbers.
pub fn zigzag_encode(number: i64) -> u64 {
    ((number << 1) ^ (number >> 63)).cast_unsigned()
}

pub fn zigzag_decode(number: u64) -> i64 {
    (number >> 1).cast_signed() ^ -(number & 1).cast_signed()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn numbers_need_few_bytes() {
        for (number, length) in [(0, 1), (127, 1), (128, 2), (16383, 2), (16384, 3), (u64::MAX, 10)]
        {
            let mut bytes = Vec::new();
            write_varint(&mut bytes, number);
            assert_eq!(bytes.len(), length, "{number}");
        }
        assert_eq!([0, -1, 1, -2, i64::MIN].map(zigzag_encode), [0, 1, 2, 3, u64::MAX]);
    }

    #[test]
    fn truncated_varints_are_rejected() {
        for bytes in [&b""[..], b"\x80", b"\xff\xff", &[0xff; 11]] {
            assert_eq!(read_varint(&mut &*bytes), None);
        }
        assert_eq!(read_bytes(&mut &b"ab"[..], 3), None);
    }

    proptest! {
        #[test]
        fn numbers_and_strings_round_trip(number: u64, signed: i64, shift in 0u32..64, text: Vec<u8>) {
            let mut bytes = Vec::new();
            write_varint(&mut bytes, number >> shift);
            bytes.extend_from_slice(&text);
            bytes.push(7);
            let mut rest = bytes.as_slice();
            prop_assert_eq!(read_varint(&mut rest), Some(number >> shift));
            prop_assert_eq!(read_bytes(&mut rest, text.len()), Some(text.as_slice()));
            prop_assert_eq!(rest, [7]);
            prop_assert_eq!(zigzag_decode(zigzag_encode(signed >> shift)), signed >> shift);
        }
    }
}
