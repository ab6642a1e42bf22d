//! The varint and string encodings used inside packed collections.
//!
//! ```text
//!  number   7 bits in each byte, lowest first; the high bit is set if another byte follows (LEB128)
//!  string   its bytes; its length stands before it, or at the beginning of the element
//! ```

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

/// Consumes a varint length from the start of `from`. Returns `None` if it is malformed.
#[inline]
pub fn read_length(from: &mut &[u8]) -> Option<usize> {
    usize::try_from(read_varint(from)?).ok()
}

/// Consumes `length` bytes from the start of `from`. Returns `None` if fewer are available.
#[inline]
pub fn read_bytes<'a>(from: &mut &'a [u8], length: usize) -> Option<&'a [u8]> {
    let (bytes, rest) = from.split_at_checked(length)?;
    *from = rest;
    Some(bytes)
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
