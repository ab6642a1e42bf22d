//! Parses and formats sizes (`512mb`, `64KiB`, `4096`), durations (`500ms`, `10s`, `5m`) and
//! durability policies (`interval:100ms`).

use std::time::Duration;

use aryavarth::Durability;

/// Size suffixes and their values in bytes. As in Redis, suffixes with a `b` are powers of 1024 and
/// single letters are powers of 1000. Suffixes with an `i`, such as Kubernetes' `Gi`, are also
/// powers of 1024.
const SIZES: [(&str, u64); 18] = [
    ("gb", 1 << 30),
    ("mb", 1 << 20),
    ("kb", 1 << 10),
    ("", 1),
    ("b", 1),
    ("k", 1_000),
    ("m", 1_000_000),
    ("g", 1_000_000_000),
    ("kib", 1 << 10),
    ("mib", 1 << 20),
    ("gib", 1 << 30),
    ("ki", 1 << 10),
    ("mi", 1 << 20),
    ("gi", 1 << 30),
    ("t", 1_000_000_000_000),
    ("tb", 1 << 40),
    ("tib", 1 << 40),
    ("ti", 1 << 40),
];

/// Duration suffixes and their values in milliseconds, largest first.
const SPANS: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

/// Splits `text` into its leading digits and the unit that follows.
fn split(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()))
}

/// Parses a size in bytes, with an optional case-insensitive unit.
pub fn parse_size(text: &str) -> Option<u64> {
    let (number, unit) = split(text);
    let (_, bytes) = SIZES.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit))?;
    number.parse::<u64>().ok()?.checked_mul(*bytes)
}

/// Formats a size using the largest unit that divides it evenly.
pub fn format_size(bytes: u64) -> String {
    let fits = |length: u64| bytes != 0 && bytes.is_multiple_of(length);
    let (unit, length) = SIZES.iter().find(|(_, length)| fits(*length)).unwrap_or(&("", 1));
    format!("{}{unit}", bytes / length)
}

/// Parses a duration written as an integer and a unit, such as `10s`.
pub fn parse_duration(text: &str) -> Option<Duration> {
    let (number, unit) = split(text);
    let (_, length) = SPANS.iter().find(|(name, _)| *name == unit)?;
    number.parse::<u64>().ok()?.checked_mul(*length).map(Duration::from_millis)
}

/// Parses `always`, `os`, `interval:TIME` or an `appendfsync` keyword. The engine validates the
/// range of the interval.
pub fn parse_durability(text: &str) -> Option<Durability> {
    match text {
        "always" => Some(Durability::Always),
        "everysec" => Some(Durability::Interval(Duration::from_secs(1))),
        "os" | "no" => Some(Durability::Os),
        _ => text.strip_prefix("interval:").and_then(parse_duration).map(Durability::Interval),
    }
}

/// Formats a duration using the largest unit that divides it evenly.
pub fn format_duration(duration: Duration) -> String {
    let total = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let fits = |length: u64| total != 0 && total.is_multiple_of(length);
    let (unit, length) = SPANS.iter().find(|(_, length)| fits(*length)).unwrap_or(&("s", 1_000));
    format!("{}{unit}", total / length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_those_of_redis_and_a_few_more() {
        for (text, bytes) in [
            ("0", 0),
            ("4096", 4096),
            ("7b", 7),
            ("1k", 1_000),
            ("1kb", 1_024),
            ("64KB", 65_536),
            ("64KiB", 65_536),
            ("2m", 2_000_000),
            ("2mb", 2 << 20),
            ("2MiB", 2 << 20),
            ("1g", 1_000_000_000),
            ("1gb", 1 << 30),
            ("1GiB", 1 << 30),
            ("64Ki", 65_536),
            ("512Mi", 512 << 20),
            ("1Gi", 1 << 30),
            ("2Ti", 2 << 40),
        ] {
            assert_eq!(parse_size(text), Some(bytes), "{text}");
        }
        for wrong in ["", "mb", "-1", "+1", "1.5mb", "1 mb", "5%", "1pb", "99999999999999999999"] {
            assert_eq!(parse_size(wrong), None, "{wrong}");
        }
        assert_eq!(parse_size("99999999999gb"), None);
    }

    #[test]
    fn spans_have_a_unit() {
        for (text, milliseconds) in
            [("500ms", 500), ("10s", 10_000), ("5m", 300_000), ("1h", 3_600_000), ("0s", 0)]
        {
            assert_eq!(parse_duration(text), Some(Duration::from_millis(milliseconds)), "{text}");
        }
        for wrong in ["", "10", "s", "-1s", "1.5s", "1 s", "1S", "213503982335d0"] {
            assert_eq!(parse_duration(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn durabilities_have_names() {
        assert_eq!(parse_durability("always"), Some(Durability::Always));
        assert_eq!(parse_durability("os"), Some(Durability::Os));
        assert_eq!(parse_durability("no"), Some(Durability::Os));
        assert_eq!(parse_durability("everysec"), parse_durability("interval:1s"));
        let tenth = Durability::Interval(Duration::from_millis(100));
        assert_eq!(parse_durability("interval:100ms"), Some(tenth));
        for wrong in ["", "never", "interval", "interval:", "interval:100", "Always"] {
            assert_eq!(parse_durability(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn formatted_values_round_trip() {
        for bytes in [0, 1, 1_000, 1_023, 1_024, 65_536, 1 << 20, 5 << 30, u64::MAX] {
            assert_eq!(parse_size(&format_size(bytes)), Some(bytes));
        }
        assert_eq!(format_size(512 << 20), "512mb");
        for milliseconds in [0, 1, 999, 1_000, 60_000, 90_000, 86_400_000] {
            let span = Duration::from_millis(milliseconds);
            assert_eq!(parse_duration(&format_duration(span)), Some(span));
        }
        assert_eq!(format_duration(Duration::from_secs(60)), "1m");
    }
}
