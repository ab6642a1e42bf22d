//! Resolves the byte offsets of `GETRANGE` and `SETRANGE`.
//!
//! ```text
//!   h   e   l   l   o          GETRANGE 1 3  ▶ ell      both bounds are inclusive
//!   0   1   2   3   4          GETRANGE -2 9 ▶ lo       out-of-range bounds are clamped
//!  -5  -4  -3  -2  -1
//! ```

use std::ops::Range;

/// An error from writing to a string at an offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RangeError {
    /// The offset is negative.
    #[error("offset is out of range")]
    Offset,
    /// The value would be longer than allowed.
    #[error("string exceeds maximum allowed size (proto-max-bulk-len)")]
    TooLong,
}

/// Converts the inclusive indexes `start` and `end` into a byte range within a value of `length`
/// bytes. Negative indexes count from the end.
///
/// As in Redis, an index before the start is clamped to the first byte, so `-100 -99` selects the
/// first byte of a five-byte value. The exception is two negative indexes in reverse order, which
/// always give an empty range.
pub fn resolve_byte_range(start: i64, end: i64, length: usize) -> Range<usize> {
    let length = length as i64;
    if length == 0 || (start < 0 && end < 0 && start > end) {
        return 0..0;
    }
    let start = absolute_index(start, length);
    let end = absolute_index(end, length).min(length - 1);
    if start > end { 0..0 } else { start as usize..end as usize + 1 }
}

/// Converts a possibly negative index into an offset from the start, clamping it to at least 0.
pub(super) fn absolute_index(index: i64, length: i64) -> i64 {
    if index < 0 { (length + index).max(0) } else { index }
}

/// Validates a write of `count` bytes at `offset` and returns the offset as a `usize`.
///
/// # Errors
/// Fails if the offset is negative or the value would grow beyond `max_length` bytes.
pub fn check_offset(offset: i64, count: usize, max_length: usize) -> Result<usize, RangeError> {
    let offset = usize::try_from(offset).map_err(|_| RangeError::Offset)?;
    check_append_length(offset, count, max_length)?;
    Ok(offset)
}

/// Writes `bytes` into `value` at `offset`, padding with zeros if the value is shorter than that.
pub fn overwrite(value: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    let end = offset + bytes.len();
    if value.len() < end {
        value.resize(end, 0);
    }
    value[offset..end].copy_from_slice(bytes);
}

/// Checks that a value of `length` bytes may grow by `additional_bytes` bytes.
///
/// # Errors
/// Returns [`RangeError::TooLong`] if the result would exceed `max_length` bytes.
pub fn check_append_length(
    length: usize,
    additional_bytes: usize,
    max_length: usize,
) -> Result<(), RangeError> {
    match length.checked_add(additional_bytes) {
        Some(total) if total <= max_length => Ok(()),
        _ => Err(RangeError::TooLong),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONGEST: usize = 64;

    fn part(start: i64, end: i64) -> &'static str {
        &"hello"[resolve_byte_range(start, end, 5)]
    }

    #[test]
    fn ranges() {
        assert_eq!(part(0, -1), "hello");
        assert_eq!(part(1, 3), "ell");
        assert_eq!(part(-2, 9), "lo");
        assert_eq!(part(3, 1), "");
        assert_eq!(part(-1, -3), "");
        assert_eq!(part(-100, -99), "h");
        assert_eq!(part(-99, -100), "");
        assert_eq!(part(0, -100), "h");
        assert_eq!(part(5, 9), "");
        assert_eq!(part(i64::MIN, i64::MAX), "hello");
        assert_eq!(part(i64::MAX, i64::MAX), "");
        assert_eq!(part(i64::MIN, i64::MIN), "h");
        assert_eq!(resolve_byte_range(0, -1, 0), 0..0);
    }

    fn overwritten(value: &[u8], offset: usize, bytes: &[u8]) -> Vec<u8> {
        let mut value = value.to_vec();
        overwrite(&mut value, offset, bytes);
        value
    }

    #[test]
    fn overwriting() {
        assert_eq!(overwritten(b"Hello World", 6, b"Redis"), b"Hello Redis");
        assert_eq!(overwritten(b"", 3, b"ab"), b"\0\0\0ab");
        assert_eq!(overwritten(b"abc", 2, b"xyz"), b"abxyz");
        assert_eq!(overwritten(b"abc", 0, b"x"), b"xbc");
    }

    #[test]
    fn values_have_a_maximum_length() {
        assert_eq!(check_offset(63, 1, LONGEST), Ok(63));
        assert_eq!(check_offset(-1, 1, LONGEST), Err(RangeError::Offset));
        assert_eq!(check_offset(64, 1, LONGEST), Err(RangeError::TooLong));
        assert_eq!(check_offset(i64::MAX, 1, LONGEST), Err(RangeError::TooLong));
        assert_eq!(check_append_length(60, 4, LONGEST), Ok(()));
        assert_eq!(check_append_length(60, 5, LONGEST), Err(RangeError::TooLong));
        assert_eq!(check_append_length(usize::MAX, 1, LONGEST), Err(RangeError::TooLong));
    }
}
