//! Parses sorted set scores.
//!
//! The syntax is that of C's `strtod`, for example `1`, `-.5`, `1e3`, `0x1p4` and `inf`, except
//! that `nan` is rejected.

/// A parsed number, and whether it overflowed or underflowed the range of an `f64`.
struct Number {
    value: f64,
    is_out_of_range: bool,
}

/// Parses a score. Returns `None` if `text` is not a number or is out of range.
pub fn parse(text: &[u8]) -> Option<f64> {
    read(text).filter(|number| !number.is_out_of_range).map(|number| number.value)
}

/// Parses one bound of a score range. As in Redis, leading whitespace is allowed, an empty string
/// means 0, and out-of-range numbers become infinity or 0.
pub fn parse_bound(text: &[u8]) -> Option<f64> {
    read_loosely(text).map(|number| number.value)
}

/// Parses a numeric sort key for `SORT`. As in Redis, leading whitespace is allowed and an empty
/// string means 0.
pub fn parse_weight(text: &[u8]) -> Option<f64> {
    read_loosely(text).filter(|number| !number.is_out_of_range).map(|number| number.value)
}

fn read_loosely(text: &[u8]) -> Option<Number> {
    if text.is_empty() {
        return Some(Number { value: 0.0, is_out_of_range: false });
    }
    read(text.trim_ascii_start())
}

fn read(text: &[u8]) -> Option<Number> {
    let (sign, magnitude) = match text {
        [b'-', rest @ ..] => (-1.0, rest),
        [b'+', rest @ ..] => (1.0, rest),
        _ => (1.0, text),
    };
    if magnitude.eq_ignore_ascii_case(b"inf") || magnitude.eq_ignore_ascii_case(b"infinity") {
        return Some(Number { value: sign * f64::INFINITY, is_out_of_range: false });
    }
    let (value, mark) = match magnitude {
        [b'0', b'x' | b'X', digits @ ..] => (read_hexadecimal(digits)?, b'p'),
        [b'0'..=b'9' | b'.', ..] => (str::from_utf8(magnitude).ok()?.parse::<f64>().ok()?, b'e'),
        _ => return None,
    };
    let mut digits = magnitude.iter().take_while(|byte| !byte.eq_ignore_ascii_case(&mark));
    let is_zero = !digits.any(|byte| matches!(byte, b'1'..=b'9' | b'a'..=b'f' | b'A'..=b'F'));
    let is_out_of_range = value.is_infinite() || (value == 0.0 && !is_zero);
    Some(Number { value: sign * value, is_out_of_range })
}

/// Parses a hexadecimal float with an optional fraction and an optional binary exponent after `p`.
fn read_hexadecimal(text: &[u8]) -> Option<f64> {
    let (digits, exponent) = match text.iter().position(|byte| byte.eq_ignore_ascii_case(&b'p')) {
        Some(place) => {
            (&text[..place], str::from_utf8(&text[place + 1..]).ok()?.parse::<i32>().ok()?)
        }
        None => (text, 0),
    };
    let (whole, fraction) = match digits.iter().position(|byte| *byte == b'.') {
        Some(place) => (&digits[..place], &digits[place + 1..]),
        None => (digits, &[][..]),
    };
    if whole.is_empty() && fraction.is_empty() {
        return None;
    }
    let mut mantissa = 0u64;
    let mut dropped = 0i32;
    for byte in whole.iter().chain(fraction) {
        let digit = u64::from(char::from(*byte).to_digit(16)?);
        if mantissa < 1 << 59 {
            mantissa = mantissa << 4 | digit;
        } else {
            // Further digits only decide how the mantissa is rounded.
            mantissa |= u64::from(digit > 0);
            dropped = dropped.saturating_add(4);
        }
    }
    let places = i32::try_from(fraction.len()).ok()?.checked_mul(4)?;
    let exponent = exponent.saturating_add(dropped).saturating_sub(places).clamp(-1200, 1100);
    let half = exponent / 2;
    Some(mantissa as f64 * 2f64.powi(half) * 2f64.powi(exponent - half))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scores() {
        let expected: [(&str, f64); 12] = [
            ("1", 1.0),
            ("-1.5", -1.5),
            (".5", 0.5),
            ("5.", 5.0),
            ("1e5", 1e5),
            ("0e9", 0.0),
            ("0x1p3", 8.0),
            ("0x10", 16.0),
            ("-0x.8", -0.5),
            ("4.9e-324", 5e-324),
            ("+Inf", f64::INFINITY),
            ("-infinity", f64::NEG_INFINITY),
        ];
        for (text, score) in expected {
            assert_eq!(parse(text.as_bytes()), Some(score), "{text}");
        }
    }

    #[test]
    fn invalid_scores_are_rejected() {
        let others = [
            "",
            " 1",
            "1 ",
            "1e400",
            "1e-400",
            "2e-324",
            "nan",
            "-nan",
            "1e",
            "1e+",
            "1_0",
            "1d",
            "+-1",
            "infinit",
            "0x",
            "0x.",
            "0xp1",
            "0x1p",
            "0x1p5000",
            "0x1p-5000",
            ".",
            "x",
        ];
        for text in others {
            assert_eq!(parse(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn ends_of_ranges() {
        assert_eq!(parse_bound(b""), Some(0.0));
        assert_eq!(parse_bound(b" 1"), Some(1.0));
        assert_eq!(parse_bound(b"1e400"), Some(f64::INFINITY));
        assert_eq!(parse_bound(b"-1e-400"), Some(0.0));
        for text in ["1 ", " ", "nan", "x"] {
            assert_eq!(parse_bound(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn weights() {
        assert_eq!(parse_weight(b""), Some(0.0));
        assert_eq!(parse_weight(b"\t -1"), Some(-1.0));
        for text in ["1e400", "1e-400", "1 ", " ", "nan", "x"] {
            assert_eq!(parse_weight(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn long_mantissas_are_rounded_once() {
        // 2^53 + 1 is exactly halfway between two doubles, so any further digits decide the
        // rounding.
        assert_eq!(parse(b"0x20000000000001"), Some(9_007_199_254_740_992.0));
        assert_eq!(parse(b"0x20000000000001.00001"), Some(9_007_199_254_740_994.0));
    }
}
