//! Floating-point arithmetic for `INCRBYFLOAT`, with the same precision as Redis.
//!
//! Redis uses C's `long double`, which on x86-64 is an 80-bit format with a 64-bit significand.
//! Rust has no such type, so `rustc_apfloat` emulates it to produce byte-identical replies. Results
//! are formatted with up to 17 fractional digits (`%.17Lf`). As a result, 0.1 + 0.2 is 0.3 and
//! integers are exact up to 2^64, whereas 1e28 becomes 9999999999999999999731564544. Redis itself
//! may give different results on CPUs whose `long double` is wider or narrower.
//!
//! The accepted syntax is that of C's `strtold`, without whitespace: decimal numbers with an
//! optional point and exponent, hexadecimal numbers such as `0x1.8p3`, `inf` and `infinity`. `nan`
//! is rejected, as are numbers that would overflow to infinity or underflow to zero. Infinity can
//! be parsed, but is rejected as the result of an addition.

use std::mem;

use rustc_apfloat::ieee::{Quad, X87DoubleExtended};
use rustc_apfloat::{Float as _, FloatConvert as _, Round, Status};

/// Maximum length of a number, in bytes of text.
pub const MAX_FLOAT_TEXT_LENGTH: usize = 5 * 1024 - 1;

/// Number of significant digits that [`limit_digits`] keeps.
const EXACT_DIGITS: usize = 1000;
/// The scale factor for the 17 digits that are written after the decimal point.
const FRACTION: u128 = 10u128.pow(17);

/// An error from a floating-point increment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FloatError {
    /// The value or the increment is not a number, or out of range.
    #[error("value is not a valid float")]
    NotAFloat,
    /// The sum is out of range.
    #[error("increment would produce NaN or Infinity")]
    NotFinite,
}

/// An 80-bit extended-precision number, equivalent to the `long double` that Redis uses on x86-64.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
pub struct Float(X87DoubleExtended);

impl Float {
    /// Zero, which is the starting value when a missing key is incremented.
    pub const ZERO: Float = Float(X87DoubleExtended::ZERO);

    /// Returns the largest finite number.
    pub fn max_finite() -> Float {
        Float(X87DoubleExtended::largest())
    }

    pub fn negated(self) -> Float {
        Float(-self.0)
    }

    pub fn is_finite(self) -> bool {
        self.0.is_finite()
    }

    /// Parses a number using the syntax that Redis accepts.
    ///
    /// # Errors
    /// Returns [`FloatError::NotAFloat`] if the text is malformed, too long or out of range.
    pub fn parse(text: &[u8]) -> Result<Float, FloatError> {
        if text.len() > MAX_FLOAT_TEXT_LENGTH {
            return Err(FloatError::NotAFloat);
        }
        parse(text).map(Float).ok_or(FloatError::NotAFloat)
    }

    /// Adds two numbers.
    ///
    /// # Errors
    /// Returns [`FloatError::NotFinite`] if the sum or either operand is infinite.
    pub fn checked_add(self, other: Float) -> Result<Float, FloatError> {
        let sum = (self.0 + other.0).value;
        sum.is_finite().then_some(Float(sum)).ok_or(FloatError::NotFinite)
    }

    /// Converts seconds to milliseconds, and rounds up. Saturates at the limits of the type.
    pub fn seconds_to_millis(self) -> i64 {
        let millis = (self.0 * X87DoubleExtended::from_u128(1000).value).value;
        millis.to_i128_r(64, Round::TowardPositive, &mut false).value as i64
    }

    /// Appends the decimal text that is both stored and sent to the client. Writes nothing for
    /// infinity, which an increment never produces.
    pub fn write_decimal(self, out: &mut Vec<u8>) {
        let size = self.0.abs();
        if size.is_infinite() {
            return;
        }
        // Every number from 2^64 upwards is an integer. The format width and precision are large
        // enough to print all of its digits.
        let text = if size.ilogb() < 64 { write_small(size) } else { format!("{size:5000.5000}") };
        if self.0.is_negative() && text != "0" {
            out.push(b'-');
        }
        out.extend_from_slice(text.as_bytes());
    }
}

/// Adds `amount` to `value`, which is `None` for a missing key, and returns the sum as text.
///
/// # Errors
/// Fails if either operand is not a number or the sum is out of range.
pub fn increment(value: Option<&[u8]>, amount: &[u8]) -> Result<Vec<u8>, FloatError> {
    let value = value.map_or(Ok(Float::ZERO), Float::parse)?;
    let sum = value.checked_add(Float::parse(amount)?)?;
    let mut text = Vec::new();
    sum.write_decimal(&mut text);
    Ok(text)
}

fn parse(text: &[u8]) -> Option<X87DoubleExtended> {
    let mut text = text.to_ascii_lowercase();
    let magnitude = text.strip_prefix(b"-").or(text.strip_prefix(b"+")).unwrap_or(&text);
    match magnitude {
        b"inf" | b"infinity" if text[0] == b'-' => return Some(-X87DoubleExtended::INFINITY),
        b"inf" | b"infinity" => return Some(X87DoubleExtended::INFINITY),
        // Unlike C, `rustc_apfloat` requires an exponent in hexadecimal numbers.
        [b'0', b'x', digits @ ..] if !digits.contains(&b'p') => text.extend_from_slice(b"p0"),
        [b'0', b'x', ..] => {}
        [.., b'0'..=b'9' | b'.'] => limit_digits(&mut text),
        // Reject `1e` and `1e+` here, because `rustc_apfloat` accepts them although C does not.
        _ => return None,
    }
    let text = str::from_utf8(&text).ok()?;
    let number = X87DoubleExtended::from_str_r(text, Round::NearestTiesToEven).ok()?;
    let rounded_to_zero = number.value.is_zero() && number.status != Status::OK;
    (number.value.is_finite() && !rounded_to_zero).then_some(number.value)
}

/// Zeroes all significant digits after the first [`EXACT_DIGITS`]. If any of these excess digits
/// was non-zero, the first excess digit is set to 1 to preserve the rounding direction.
///
/// This bounds the parsing time, which in `rustc_apfloat` is quadratic in the input length for
/// values almost halfway between two representable numbers. The result can change only above
/// 10^1000 or below 10^-400, because all other halfway points have fewer digits.
fn limit_digits(number: &mut [u8]) {
    let digits = number.iter_mut().take_while(|byte| **byte != b'e');
    let digits = digits.filter(|byte| byte.is_ascii_digit());
    let mut rest = digits.skip_while(|digit| **digit == b'0').skip(EXACT_DIGITS);
    if let Some(first) = rest.next() {
        let largest = rest.fold(*first, |largest, digit| largest.max(mem::replace(digit, b'0')));
        *first = largest.min(b'1');
    }
}

/// Formats a non-negative number below 2^64.
fn write_small(number: X87DoubleExtended) -> String {
    // The multiplication below is exact, because its result needs 104 bits of precision and `Quad`
    // has 113.
    let number: Quad = number.convert(&mut false).value;
    let scaled = (number * Quad::from_u128(FRACTION).value).value;
    let scaled = scaled.to_u128_r(128, Round::NearestTiesToEven, &mut false).value;
    let text = format!("{}.{:017}", scaled / FRACTION, scaled % FRACTION);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests;
