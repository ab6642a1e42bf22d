//! Parses sizes, times and durabilities on the command line, with the syntax of the server's
//! settings.

use std::time::Duration;

use aryavarth::Durability;
use aryavarth_settings::units;

/// Parses a number of bytes with or without a unit. The error shows examples.
pub fn parse_size(text: &str) -> Result<u64, String> {
    units::parse_size(text)
        .ok_or_else(|| "write a whole number and a unit, such as 512KiB, 64MiB or 1GiB".to_owned())
}

/// Parses a time with its unit. The error shows examples.
pub fn parse_span(text: &str) -> Result<Duration, String> {
    units::parse_span(text).ok_or_else(|| {
        "write a whole number and its unit, such as 500ms, 10s, 5m, 1h or 2d".to_owned()
    })
}

/// Parses `always`, `os` or `interval:TIME`. The error shows examples.
pub fn parse_durability(text: &str) -> Result<Durability, String> {
    units::parse_durability(text)
        .ok_or_else(|| "write always, os or interval:TIME, such as interval:100ms".to_owned())
}
