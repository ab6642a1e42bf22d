//! Strict parsing of decimal integers.
//!
//! The rules are those of Redis's `string2ll`: an optional `-` followed by digits without a leading
//! zero. `-0`, `+1`, ` 1` and the empty string are rejected. Each integer therefore has exactly one
//! representation, and formatting a parsed value reproduces the original bytes.

pub use aryavarth_resp::integer::{IntegerText, MAX_INTEGER_LENGTH, write_i64};

/// The error for an argument or stored value that is not a 64-bit integer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("value is not an integer or out of range")]
pub struct NotAnInteger;

/// The sum or difference does not fit in 64 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Overflow {
    /// The result is out of range.
    #[error("increment or decrement would overflow")]
    Result,
    /// The decrement cannot be negated.
    #[error("decrement would overflow")]
    Decrement,
}

/// Parses a signed decimal integer, returning `None` if `text` is invalid or out of range.
pub fn parse_i64(text: &[u8]) -> Option<i64> {
    match text {
        [b'-', digits @ ..] => match parse_u64(digits)? {
            0 => None,
            magnitude => 0i64.checked_sub_unsigned(magnitude),
        },
        digits => parse_u64(digits)?.try_into().ok(),
    }
}

/// Parses an unsigned decimal integer, returning `None` if `text` is invalid or out of range.
pub fn parse_u64(text: &[u8]) -> Option<u64> {
    match text {
        [b'0'] => Some(0),
        [b'1'..=b'9', ..] if text.len() <= MAX_INTEGER_LENGTH => {
            text.iter().try_fold(0u64, |sum, byte| {
                let digit = u64::from(byte.wrapping_sub(b'0'));
                if digit > 9 {
                    return None;
                }
                sum.checked_mul(10)?.checked_add(digit)
            })
        }
        _ => None,
    }
}

/// Like [`parse_i64`], but returns a `Result`.
///
/// # Errors
/// Returns [`NotAnInteger`] if `text` is invalid or out of range.
pub fn try_parse_i64(text: &[u8]) -> Result<i64, NotAnInteger> {
    parse_i64(text).ok_or(NotAnInteger)
}

/// Computes the result of `INCR` or `INCRBY`.
///
/// # Errors
/// Returns [`Overflow::Result`] if the sum is out of range.
pub fn increment(value: i64, amount: i64) -> Result<i64, Overflow> {
    value.checked_add(amount).ok_or(Overflow::Result)
}

/// Computes the result of `DECR` or `DECRBY`.
///
/// # Errors
/// Returns [`Overflow::Decrement`] if `amount` is `i64::MIN`, which cannot be negated, and
/// [`Overflow::Result`] if the result is out of range.
pub fn decrement(value: i64, amount: i64) -> Result<i64, Overflow> {
    if amount == i64::MIN {
        return Err(Overflow::Decrement);
    }
    value.checked_sub(amount).ok_or(Overflow::Result)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn only_the_canonical_representation_is_accepted() {
        for number in [0, 1, -1, 9, 10, 99, 100, -100, 12345, i64::MAX, i64::MIN] {
            assert_eq!(parse_i64(number.to_string().as_bytes()), Some(number));
        }
        let others: [&[u8]; 14] = [
            b"", b"-", b"+1", b" 1", b"1 ", b"01", b"-0", b"-01", b"00", b"1.0", b"0x1", b"1\0",
            b"--1", b"/",
        ];
        for text in others {
            assert_eq!(parse_i64(text), None, "{}", text.escape_ascii());
        }
    }

    #[test]
    fn bounds() {
        assert_eq!(parse_i64(b"9223372036854775808"), None);
        assert_eq!(parse_i64(b"-9223372036854775809"), None);
        assert_eq!(parse_i64(b"18446744073709551615"), None);
        assert_eq!(parse_u64(b"18446744073709551615"), Some(u64::MAX));
        assert_eq!(parse_u64(b"18446744073709551616"), None);
        assert_eq!(parse_u64(b"99999999999999999999"), None);
        assert_eq!(parse_u64(b"184467440737095516150"), None);
        assert_eq!(parse_u64(b"-1"), None);
        assert_eq!(try_parse_i64(b"x"), Err(NotAnInteger));
    }

    #[test]
    fn counting_up_and_down() {
        assert_eq!(increment(40, 2), Ok(42));
        assert_eq!(increment(i64::MAX, i64::MIN), Ok(-1));
        assert_eq!(increment(i64::MAX, 1), Err(Overflow::Result));
        assert_eq!(decrement(i64::MIN, 1), Err(Overflow::Result));
        assert_eq!(decrement(-1, i64::MAX), Ok(i64::MIN));
        assert_eq!(decrement(-5, i64::MIN), Err(Overflow::Decrement));
        assert_eq!(Overflow::Result.to_string(), "increment or decrement would overflow");
    }

    proptest! {
        #[test]
        fn writes_what_it_parses(number: i64, unsigned: u64, shift in 0u32..64) {
            let number = number >> shift;
            let unsigned = unsigned >> shift;
            let mut out = Vec::new();
            write_i64(&mut out, number);
            prop_assert_eq!(&out, &number.to_string().into_bytes());
            prop_assert_eq!(parse_i64(&out), Some(number));
            let text = IntegerText::from_u64(unsigned);
            prop_assert_eq!(text.as_bytes().to_vec(), unsigned.to_string().into_bytes());
            prop_assert_eq!(parse_u64(text.as_bytes()), Some(unsigned));
        }

        #[test]
        fn parsed_integers_format_to_the_original_text(text in "[-+ 0-9]{0,21}") {
            if let Some(number) = parse_i64(text.as_bytes()) {
                prop_assert_eq!(number.to_string(), text);
            }
        }
    }
}
