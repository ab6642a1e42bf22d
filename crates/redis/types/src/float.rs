//! `INCRBYFLOAT`: floating-point numbers with the precision of Redis.
//!
//! Redis uses C's `long double`. On x86-64 this is an 80-bit format with 64 bits of precision,
//! which Rust does not have. `rustc_apfloat` implements it, so that the same requests give the same
//! bytes. Results are written with up to 17 digits after the point (`%.17Lf`). So 0.1 + 0.2 is 0.3,
//! and integers are exact up to 2^64. 1e28 is not exact, and becomes 9999999999999999999731564544.
//! On other CPUs Redis may give other results, because their `long double` is wider or
//! narrower.
//!
//! Accepted texts are those of C's `strtold`, without spaces: decimal numbers with a point and an
//! exponent, hexadecimal numbers such as `0x1.8p3`, `inf` and `infinity`. `nan` is refused, and so
//! are numbers that would be rounded to infinity or to zero. Infinity is accepted as a number, but
//! not as a sum.

use std::mem;

use rustc_apfloat::ieee::{Quad, X87DoubleExtended};
use rustc_apfloat::{Float as _, FloatConvert as _, Round, Status};

/// Maximum length of a number, in bytes of text.
pub const LONGEST_NUMBER: usize = 5 * 1024 - 1;

/// Number of significant digits that [`limit_digits`] keeps.
const EXACT_DIGITS: usize = 1000;
/// Ten to the power of the number of digits written after the point.
const FRACTION: u128 = 10u128.pow(17);

/// Why an increment is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FloatError {
    /// The value or the increment is not a number, or out of range.
    #[error("value is not a valid float")]
    NotAFloat,
    /// The sum is out of range.
    #[error("increment would produce NaN or Infinity")]
    NotFinite,
}

/// A number that Redis accepts.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
pub struct Float(X87DoubleExtended);

impl Float {
    /// The value of a missing key.
    pub const ZERO: Float = Float(X87DoubleExtended::ZERO);

    /// The largest finite number.
    pub fn largest() -> Float {
        Float(X87DoubleExtended::largest())
    }

    pub fn negated(self) -> Float {
        Float(-self.0)
    }

    pub fn is_finite(self) -> bool {
        self.0.is_finite()
    }

    /// Parses a number.
    ///
    /// # Errors
    /// [`FloatError::NotAFloat`].
    pub fn parse(text: &[u8]) -> Result<Float, FloatError> {
        if text.len() > LONGEST_NUMBER {
            return Err(FloatError::NotAFloat);
        }
        parse(text).map(Float).ok_or(FloatError::NotAFloat)
    }

    /// # Errors
    /// [`FloatError::NotFinite`] if the sum or one of the numbers is infinite.
    pub fn plus(self, other: Float) -> Result<Float, FloatError> {
        let sum = (self.0 + other.0).value;
        sum.is_finite().then_some(Float(sum)).ok_or(FloatError::NotFinite)
    }

    /// Converts seconds to milliseconds, and rounds up. Saturates at the limits of the type.
    pub fn seconds_to_millis(self) -> i64 {
        let millis = (self.0 * X87DoubleExtended::from_u128(1000).value).value;
        millis.to_i128_r(64, Round::TowardPositive, &mut false).value as i64
    }

    /// Appends the text that is stored and returned. Appends nothing for infinity, which is never a
    /// sum.
    pub fn write(self, out: &mut Vec<u8>) {
        let size = self.0.abs();
        if size.is_infinite() {
            return;
        }
        // From 2^64 on, all numbers are integers. Width and precision are large enough to write all
        // of their digits.
        let text = if size.ilogb() < 64 { write_small(size) } else { format!("{size:5000.5000}") };
        if self.0.is_negative() && text != "0" {
            out.push(b'-');
        }
        out.extend_from_slice(text.as_bytes());
    }
}

/// Adds an increment to a value, which is `None` if the key does not exist. Returns the text of the
/// sum.
///
/// # Errors
/// If the value or the increment is not a number, or the sum is out of range.
pub fn increment(value: Option<&[u8]>, by: &[u8]) -> Result<Vec<u8>, FloatError> {
    let value = value.map_or(Ok(Float::ZERO), Float::parse)?;
    let sum = value.plus(Float::parse(by)?)?;
    let mut text = Vec::new();
    sum.write(&mut text);
    Ok(text)
}

fn parse(text: &[u8]) -> Option<X87DoubleExtended> {
    let mut text = text.to_ascii_lowercase();
    let magnitude = text.strip_prefix(b"-").or(text.strip_prefix(b"+")).unwrap_or(&text);
    match magnitude {
        b"inf" | b"infinity" if text[0] == b'-' => return Some(-X87DoubleExtended::INFINITY),
        b"inf" | b"infinity" => return Some(X87DoubleExtended::INFINITY),
        // Unlike C, `rustc_apfloat` requires an exponent here.
        [b'0', b'x', digits @ ..] if !digits.contains(&b'p') => text.extend_from_slice(b"p0"),
        [b'0', b'x', ..] => {}
        [.., b'0'..=b'9' | b'.'] => limit_digits(&mut text),
        // Unlike C, `rustc_apfloat` accepts `1e` and `1e+`.
        _ => return None,
    }
    let text = str::from_utf8(&text).ok()?;
    let number = X87DoubleExtended::from_str_r(text, Round::NearestTiesToEven).ok()?;
    let rounded_to_zero = number.value.is_zero() && number.status != Status::OK;
    (number.value.is_finite() && !rounded_to_zero).then_some(number.value)
}

/// Replaces all digits after the first [`EXACT_DIGITS`] by zeros, except that the first of them
/// becomes 1 if they were not all zeros.
///
/// This limits the work: for a text almost half-way between two numbers of the format, the time of
/// `rustc_apfloat` grows with the square of its length. The result can differ only above 10^1000
/// and below 10^-400. Elsewhere, all points half-way between two numbers have fewer digits.
fn limit_digits(number: &mut [u8]) {
    let digits = number.iter_mut().take_while(|byte| **byte != b'e');
    let digits = digits.filter(|byte| byte.is_ascii_digit());
    let mut rest = digits.skip_while(|digit| **digit == b'0').skip(EXACT_DIGITS);
    if let Some(first) = rest.next() {
        let largest = rest.fold(*first, |largest, digit| largest.max(mem::replace(digit, b'0')));
        *first = largest.min(b'1');
    }
}

/// The text of a positive number below 2^64, or of zero.
fn write_small(number: X87DoubleExtended) -> String {
    // The product is exact: it needs 104 bits, and `Quad` has 113.
    let number: Quad = number.convert(&mut false).value;
    let scaled = (number * Quad::from_u128(FRACTION).value).value;
    let scaled = scaled.to_u128_r(128, Round::NearestTiesToEven, &mut false).value;
    let text = format!("{}.{:017}", scaled / FRACTION, scaled % FRACTION);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests;
