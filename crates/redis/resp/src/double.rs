//! Formats floating-point numbers as Redis 7.2 does, using the fewest digits that parse back to the
//! same value.
//!
//! ```text
//!  3   0.1   -2.5   1e+20   1e-7   inf   -inf   nan
//! ```

use crate::integer::write_i64;

/// Whole numbers up to this magnitude are written without an exponent.
const LARGEST_WHOLE: f64 = (1u64 << 62) as f64;

/// Converts `number` to an integer, provided that the integer would be formatted exactly as
/// `number` is.
#[inline]
pub fn as_exact_integer(number: f64) -> Option<i64> {
    let whole = number as i64;
    // Compare the bit patterns to distinguish -0 from 0.
    ((whole as f64).to_bits() == number.to_bits() && number.abs() <= LARGEST_WHOLE).then_some(whole)
}

/// Appends the decimal representation of `number` to `out`.
pub fn write_f64(out: &mut Vec<u8>, number: f64) {
    match as_exact_integer(number) {
        Some(whole) => write_i64(out, whole),
        None if number.is_nan() => out.extend_from_slice(b"nan"),
        None if number == 0.0 => out.extend_from_slice(b"-0"),
        None if number == f64::INFINITY => out.extend_from_slice(b"inf"),
        None if number == f64::NEG_INFINITY => out.extend_from_slice(b"-inf"),
        None => write_digits(out, number),
    }
}

fn write_digits(out: &mut Vec<u8>, number: f64) {
    let text = format!("{:e}", number.abs());
    let (mantissa, exponent) = text.split_once('e').unwrap_or((text.as_str(), "0"));
    let digits: Vec<u8> = mantissa.bytes().filter(|byte| *byte != b'.').collect();
    // `first` and `last` are the decimal exponents of the first and last digit.
    let first: i32 = exponent.parse().unwrap_or(0);
    let last = first + 1 - digits.len() as i32;
    if number < 0.0 {
        out.push(b'-');
    }
    if (0..8).contains(&last) {
        out.extend_from_slice(&digits);
        out.resize(out.len() + last as usize, b'0');
    } else if last < 0 && (last > -7 || first.abs() < 4) {
        write_fraction(out, &digits, first);
    } else {
        out.push(digits[0]);
        if digits.len() > 1 {
            out.push(b'.');
            out.extend_from_slice(&digits[1..]);
        }
        out.extend_from_slice(if first < 0 { b"e-" } else { b"e+" });
        write_i64(out, i64::from(first.abs()));
    }
}

/// Writes `digits` with a decimal point. `first` is the decimal exponent of the first digit.
fn write_fraction(out: &mut Vec<u8>, digits: &[u8], first: i32) {
    match usize::try_from(first) {
        Ok(first) => {
            let (whole, fraction) = digits.split_at(first + 1);
            out.extend_from_slice(whole);
            out.push(b'.');
            out.extend_from_slice(fraction);
        }
        Err(_) => {
            out.extend_from_slice(b"0.");
            out.resize(out.len() + first.unsigned_abs() as usize - 1, b'0');
            out.extend_from_slice(digits);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn text(number: f64) -> String {
        let mut out = Vec::new();
        write_f64(&mut out, number);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn formatting_matches_redis() {
        let expected = [
            (0.0, "0"),
            (-0.0, "-0"),
            (3.0, "3"),
            (-100_000_000.0, "-100000000"),
            (0.1, "0.1"),
            (-2.5, "-2.5"),
            (0.000_001, "0.000001"),
            (1e-7, "1e-7"),
            (1.5e-6, "1.5e-6"),
            (12_345.678_9, "12345.6789"),
            (12_345.678_901_234_567, "1.2345678901234567e+4"),
            (1_234.567_890_123_456_7, "1234.5678901234567"),
            (123_456_789_012_345_680.0, "123456789012345680"),
            (1e20, "1e+20"),
            (1.234_567_890_123_456_8e22, "12345678901234568000000"),
            (-1.5e300, "-1.5e+300"),
            (5e-324, "5e-324"),
            (f64::INFINITY, "inf"),
            (f64::NEG_INFINITY, "-inf"),
            (f64::NAN, "nan"),
        ];
        for (number, expected) in expected {
            assert_eq!(text(number), expected);
        }
    }

    proptest! {
        #[test]
        fn texts_parse_to_the_same_number(bits: u64) {
            let number = f64::from_bits(bits);
            prop_assume!(!number.is_nan());
            prop_assert_eq!(text(number).parse::<f64>().unwrap(), number);
        }
    }
}
