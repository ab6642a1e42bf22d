//! Numbers and strings in the bytes of packed collections.
//!
//! ```text
//!  number   7 bits in each byte, lowest first; the high bit is set if another byte follows (LEB128)
//!  string   its bytes; its length stands before it, or at the beginning of the element
//! ```

/// Maximum length of a number, in bytes.
const LONGEST_NUMBER: usize = 10;

pub fn write_number(into: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        into.push(number as u8 | 0x80);
        number >>= 7;
    }
    into.push(number as u8);
}

/// Takes a number from the beginning of `from`. `None` if there is none.
#[inline]
pub fn read_number(from: &mut &[u8]) -> Option<u64> {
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

/// Takes a length from the beginning of `from`. `None` if there is none.
#[inline]
pub fn read_length(from: &mut &[u8]) -> Option<usize> {
    usize::try_from(read_number(from)?).ok()
}

/// Takes `length` bytes from the beginning of `from`. `None` if there are fewer.
#[inline]
pub fn read_bytes<'a>(from: &mut &'a [u8], length: usize) -> Option<&'a [u8]> {
    let (bytes, rest) = from.split_at_checked(length)?;
    *from = rest;
    Some(bytes)
}

/// A signed number as an unsigned one that is small if the number is near zero.
pub fn fold_sign(number: i64) -> u64 {
    ((number << 1) ^ (number >> 63)).cast_unsigned()
}

pub fn unfold_sign(number: u64) -> i64 {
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
            write_number(&mut bytes, number);
            assert_eq!(bytes.len(), length, "{number}");
        }
        assert_eq!([0, -1, 1, -2, i64::MIN].map(fold_sign), [0, 1, 2, 3, u64::MAX]);
    }

    #[test]
    fn truncated_bytes_are_no_number() {
        for bytes in [&b""[..], b"\x80", b"\xff\xff", &[0xff; 11]] {
            assert_eq!(read_number(&mut &*bytes), None);
        }
        assert_eq!(read_bytes(&mut &b"ab"[..], 3), None);
    }

    proptest! {
        #[test]
        fn what_is_written_is_read(number: u64, signed: i64, shift in 0u32..64, text: Vec<u8>) {
            let mut bytes = Vec::new();
            write_number(&mut bytes, number >> shift);
            bytes.extend_from_slice(&text);
            bytes.push(7);
            let mut rest = bytes.as_slice();
            prop_assert_eq!(read_number(&mut rest), Some(number >> shift));
            prop_assert_eq!(read_bytes(&mut rest, text.len()), Some(text.as_slice()));
            prop_assert_eq!(rest, [7]);
            prop_assert_eq!(unfold_sign(fold_sign(signed >> shift)), signed >> shift);
        }
    }
}
