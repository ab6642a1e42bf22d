//! Formats and parses numbers the way C and Redis do.

/// Converts `number` to an integer, or returns `None` if it has a fractional part or is large
/// enough to be formatted with an exponent.
pub(crate) fn as_whole_number(number: f64) -> Option<i64> {
    const LARGEST: f64 = (i64::MAX / 2) as f64;
    (number.abs() <= LARGEST && number.trunc() == number).then_some(number as i64)
}

/// Formats a number as a command argument. Integers have no exponent, and other numbers use the
/// fewest digits that round-trip.
pub(crate) fn format_as_argument(number: f64) -> String {
    if let Some(whole) = as_whole_number(number) {
        return whole.to_string();
    }
    if !number.is_finite() {
        let text = if number.is_nan() { "nan" } else { "inf" };
        return if number < 0.0 { format!("-{text}") } else { text.to_owned() };
    }
    let sign = if number < 0.0 { "-" } else { "" };
    let (digits, exponent) = digits(&format!("{:e}", number.abs()));
    let count = digits.len() as i32;
    // The number is `digits` times ten to the power of `power`.
    let power = exponent - (count - 1);
    let size = exponent.abs();
    if power >= 0 && size < count + 7 {
        return format!("{sign}{digits}{}", "0".repeat(power as usize));
    }
    if power < 0 && (power > -7 || size < 4) {
        return format!("{sign}{}", fixed(&digits, exponent));
    }
    let (first, rest) = digits.split_at(1);
    let point = if rest.is_empty() { "" } else { "." };
    let exponent_sign = if exponent < 0 { '-' } else { '+' };
    format!("{sign}{first}{point}{rest}e{exponent_sign}{size}")
}

/// Formats a number with at most `precision` significant digits, like `%.14g` in C.
pub(crate) fn format_significant_digits(number: f64, precision: usize) -> String {
    if !number.is_finite() {
        return format_as_argument(number);
    }
    if number == 0.0 {
        return if number.is_sign_negative() { "-0" } else { "0" }.to_owned();
    }
    let is_short = |whole: &i64| (whole.abs().ilog10() as usize) < precision;
    if let Some(whole) = as_whole_number(number).filter(is_short) {
        return whole.to_string();
    }
    let sign = if number.is_sign_negative() { "-" } else { "" };
    let (digits, exponent) = digits(&format!("{:.*e}", precision - 1, number.abs()));
    let digits = digits.trim_end_matches('0');
    if (-4..precision as i32).contains(&exponent) {
        return format!("{sign}{}", fixed(digits, exponent));
    }
    let (first, rest) = digits.split_at(1);
    let point = if rest.is_empty() { "" } else { "." };
    let exponent_sign = if exponent < 0 { '-' } else { '+' };
    format!("{sign}{first}{point}{rest}e{exponent_sign}{:02}", exponent.abs())
}

/// Splits a number in scientific notation, such as `1.25e-7`, into its digits and its exponent.
fn digits(text: &str) -> (String, i32) {
    let (mantissa, exponent) = text.split_once('e').unwrap_or((text, "0"));
    (mantissa.replace('.', ""), exponent.parse().unwrap_or_default())
}

/// Formats `digits` in fixed-point notation, where the first digit has the weight 10 to the power
/// of `exponent`.
fn fixed(digits: &str, exponent: i32) -> String {
    let Ok(before) = usize::try_from(exponent + 1) else {
        return format!("0.{}{digits}", "0".repeat((-exponent - 1) as usize));
    };
    match digits.split_at_checked(before) {
        Some(("", after)) => format!("0.{after}"),
        Some((whole, "")) => whole.to_owned(),
        Some((whole, after)) => format!("{whole}.{after}"),
        None => format!("{digits}{}", "0".repeat(before - digits.len())),
    }
}

/// Parses the number at the start of `text`, like `strtod` in C. Returns the number and how many
/// bytes it occupies.
pub(crate) fn parse_leading_number(text: &[u8]) -> Option<(f64, usize)> {
    let (sign, start) = match text.first() {
        Some(b'-') => (-1.0, 1),
        Some(b'+') => (1.0, 1),
        _ => (1.0, 0),
    };
    let rest = &text[start..];
    let begins = |word: &str| {
        rest.get(..word.len()).is_some_and(|found| found.eq_ignore_ascii_case(word.as_bytes()))
    };
    for (word, value) in [("infinity", f64::INFINITY), ("inf", f64::INFINITY), ("nan", f64::NAN)] {
        if begins(word) {
            return Some((sign * value, start + word.len()));
        }
    }
    if begins("0x") {
        let digits = rest[2..].iter().take_while(|byte| byte.is_ascii_hexdigit()).count();
        if digits > 0 {
            let digit = |byte: &u8| f64::from(char::from(*byte).to_digit(16).unwrap_or(0));
            let value = rest[2..2 + digits].iter().fold(0.0, |sum, byte| sum * 16.0 + digit(byte));
            return Some((sign * value, start + 2 + digits));
        }
    }
    let count = |from: usize| rest[from..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    let whole = count(0);
    let mut end = whole;
    let mut digits = whole;
    if rest.get(end) == Some(&b'.') {
        let fraction = count(end + 1);
        digits += fraction;
        end += 1 + fraction;
    }
    if digits == 0 {
        return None;
    }
    if matches!(rest.get(end), Some(b'e' | b'E')) {
        let signed = usize::from(matches!(rest.get(end + 1), Some(b'+' | b'-')));
        let exponent = rest.get(end + 1 + signed..).map_or(0, |_| count(end + 1 + signed));
        if exponent > 0 {
            end += 1 + signed + exponent;
        }
    }
    let value: f64 = std::str::from_utf8(&rest[..end]).ok()?.parse().ok()?;
    Some((sign * value, start + end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_written_as_redis_writes_them() {
        let expected = [
            (0.1, "0.1"),
            (-1.5, "-1.5"),
            (3.0, "3"),
            (-0.0, "0"),
            (1e15, "1000000000000000"),
            (1e20, "1e+20"),
            (0.001, "0.001"),
            (0.000_001_5, "1.5e-6"),
            (1.5e-10, "1.5e-10"),
            (2f64.powi(63), "9223372036854776000"),
            (f64::NEG_INFINITY, "-inf"),
        ];
        for (number, text) in expected {
            assert_eq!(format_as_argument(number), text);
        }
    }

    #[test]
    fn general_format_matches_printf() {
        let expected = [
            (0.1, "0.1"),
            (1e20, "1e+20"),
            (1.0 / 3.0, "0.33333333333333"),
            (100.0, "100"),
            (-99_999_999_999_999.0, "-99999999999999"),
            (1e14, "1e+14"),
            (-0.0, "-0"),
            (9_007_199_254_740_992.0, "9.007199254741e+15"),
            (123_456_789_012_345.0, "1.2345678901234e+14"),
            (0.0001, "0.0001"),
            (0.00001, "1e-05"),
            (0.0, "0"),
            (-2.5, "-2.5"),
        ];
        for (number, text) in expected {
            assert_eq!(format_significant_digits(number, 14), text);
        }
    }

    #[test]
    fn the_longest_prefix_is_read() {
        let parse = |text: &str| parse_leading_number(text.as_bytes());
        assert_eq!(parse("12]"), Some((12.0, 2)));
        assert_eq!(parse("-1.5e3,"), Some((-1500.0, 6)));
        assert_eq!(parse("1e,"), Some((1.0, 1)));
        assert_eq!(parse("1."), Some((1.0, 2)));
        assert_eq!(parse("0x1F"), Some((31.0, 4)));
        assert_eq!(parse("inf"), Some((f64::INFINITY, 3)));
        assert_eq!(parse("-"), None);
        assert_eq!(parse(""), None);
    }
}
