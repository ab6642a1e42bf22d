//! Parses sizes, durations and durability modes on the command line, using the same syntax as the
//! server's settings.

use std::time::Duration;

use aryavarth::Durability;
use aryavarth_settings::units;

/// Parses a size in bytes, with an optional unit. The error message gives valid examples.
pub fn parse_size(text: &str) -> Result<u64, String> {
    units::parse_size(text)
        .ok_or_else(|| "write a whole number and a unit, such as 512KiB, 64MiB or 1GiB".to_owned())
}

/// Parses a duration with a unit, such as `500ms`. The error message gives valid examples.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    units::parse_duration(text).ok_or_else(|| {
        "write a whole number and its unit, such as 500ms, 10s, 5m, 1h or 2d".to_owned()
    })
}

/// Parses a durability mode: `always`, `os` or `interval:TIME`.
pub fn parse_durability(text: &str) -> Result<Durability, String> {
    units::parse_durability(text)
        .ok_or_else(|| "write always, os or interval:TIME, such as interval:100ms".to_owned())
}
