//! Setting types for sizes, durations and file modes.

use std::time::Duration;

use toml::de::DeValue;

use super::super::kind::{
    SettingType, TomlValue, check_bounds, format_size_bound, parse_integer, read_toml_integer,
    toml_string_literal,
};
use super::super::refusal::InvalidValue;
use super::super::setting::Bounds;
use super::super::units::{format_duration, format_size, parse_duration, parse_size};

/// A size in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Bytes(pub u64);

impl Bytes {
    /// Returns the size as a `usize`, saturating if it does not fit.
    pub fn to_usize(self) -> usize {
        usize::try_from(self.0).unwrap_or(usize::MAX)
    }
}

impl SettingType for Bytes {
    const SHAPE: &'static str = "size";
    const EXAMPLES: &'static [&'static str] = &["65536", "64kb", "16mb", "512Mi", "1gb"];

    fn parse(text: &str, bounds: Option<Bounds>) -> Result<Bytes, InvalidValue> {
        let bytes = parse_size(text).ok_or(InvalidValue::NotMemory)?;
        // Errors for clients give the bounds in bytes, as in Redis.
        let number = i64::try_from(bytes).map_err(|_| InvalidValue::NotMemory)?;
        check_bounds(number, bounds, |bound| bound.to_string())?;
        Ok(Bytes(bytes))
    }

    fn read(written: TomlValue<'_>, bounds: Option<Bounds>) -> Result<Bytes, InvalidValue> {
        if written.value.is_integer() {
            let number = read_toml_integer(written, bounds)?;
            return u64::try_from(number).map(Bytes).map_err(|_| InvalidValue::NotMemory);
        }
        Bytes::parse(written.text()?, bounds)
    }

    fn show(&self) -> String {
        self.0.to_string()
    }

    fn literal(&self) -> String {
        let shown = format_size(self.0);
        if self.0.to_string() == shown { shown } else { toml_string_literal(&shown) }
    }

    fn bound(bound: i64) -> String {
        format_size_bound(bound)
    }
}

/// A size given either in bytes or as a percentage of `maxmemory`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SizeOrPercent {
    Size(Bytes),
    Percent(u8),
}

impl SizeOrPercent {
    /// Resolves the size to bytes. A percentage of an unlimited `maxmemory` is 0.
    pub fn to_bytes(self, maxmemory: Bytes) -> u64 {
        match self {
            SizeOrPercent::Size(size) => size.0,
            SizeOrPercent::Percent(percent) => maxmemory.0 / 100 * u64::from(percent),
        }
    }
}

impl SettingType for SizeOrPercent {
    const SHAPE: &'static str = "size, or percentage of `maxmemory` such as 5%";
    const EXAMPLES: &'static [&'static str] = Bytes::EXAMPLES;

    fn parse(text: &str, bounds: Option<Bounds>) -> Result<SizeOrPercent, InvalidValue> {
        let Some(number) = text.strip_suffix('%') else {
            return Bytes::parse(text, bounds).map(SizeOrPercent::Size);
        };
        let percent = number.parse().ok().filter(|percent| *percent <= 100);
        percent.map(SizeOrPercent::Percent).ok_or(InvalidValue::NotMemory)
    }

    fn read(written: TomlValue<'_>, bounds: Option<Bounds>) -> Result<SizeOrPercent, InvalidValue> {
        if written.value.is_integer() {
            return Bytes::read(written, bounds).map(SizeOrPercent::Size);
        }
        SizeOrPercent::parse(written.text()?, bounds)
    }

    fn show(&self) -> String {
        match self {
            SizeOrPercent::Size(size) => size.show(),
            SizeOrPercent::Percent(percent) => format!("{percent}%"),
        }
    }

    fn literal(&self) -> String {
        match self {
            SizeOrPercent::Size(size) => size.literal(),
            SizeOrPercent::Percent(_) => toml_string_literal(&self.show()),
        }
    }

    fn bound(bound: i64) -> String {
        Bytes::bound(bound)
    }
}

macro_rules! plain_times {
    ($($(#[$attribute:meta])* $type:ident = $build:path;)+) => {$(
        $(#[$attribute])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub struct $type(pub i64);

        impl $type {
            /// Returns the duration, or `None` if the value is zero or negative, which disables the
            /// setting.
            #[inline]
            pub fn positive_duration(self) -> Option<Duration> {
                u64::try_from(self.0).ok().filter(|number| *number > 0).map($build)
            }
        }

        impl SettingType for $type {
            const SHAPE: &'static str = "whole number";

            fn parse(text: &str, bounds: Option<Bounds>) -> Result<Self, InvalidValue> {
                parse_integer(text, bounds).map($type)
            }

            fn read(written: TomlValue<'_>, bounds: Option<Bounds>) -> Result<Self, InvalidValue> {
                read_toml_integer(written, bounds).map($type)
            }

            fn show(&self) -> String {
                self.0.to_string()
            }

            fn literal(&self) -> String {
                self.show()
            }
        }
    )+};
}

plain_times! {
    /// Seconds, written without a unit as in Redis.
    Seconds = Duration::from_secs;
    /// Milliseconds, written without a unit as in Redis.
    Milliseconds = Duration::from_millis;
    /// Microseconds, written without a unit as in Redis.
    Microseconds = Duration::from_micros;
}

impl Seconds {
    pub fn duration(self) -> Duration {
        self.positive_duration().unwrap_or_default()
    }
}

impl Microseconds {
    /// Returns the duration, or `None` if the value is negative, which disables the setting.
    #[inline]
    pub fn non_negative_duration(self) -> Option<Duration> {
        u64::try_from(self.0).ok().map(Duration::from_micros)
    }
}

/// A duration that is written with a unit, such as `500ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeSpan(pub Duration);

impl TimeSpan {
    /// Returns the duration, or `None` if it is zero, which disables the setting.
    pub fn nonzero_duration(self) -> Option<Duration> {
        Some(self.0).filter(|span| !span.is_zero())
    }
}

impl SettingType for TimeSpan {
    const SHAPE: &'static str = "time, such as 500ms, 10s or 5m";

    fn parse(text: &str, bounds: Option<Bounds>) -> Result<TimeSpan, InvalidValue> {
        let span =
            parse_duration(text).ok_or(InvalidValue::other("not a whole number and its unit"))?;
        check_bounds(i64::try_from(span.as_millis()).unwrap_or(i64::MAX), bounds, TimeSpan::bound)?;
        Ok(TimeSpan(span))
    }

    fn show(&self) -> String {
        format_duration(self.0)
    }

    fn bound(bound: i64) -> String {
        format_duration(Duration::from_millis(u64::try_from(bound).unwrap_or(0)))
    }
}

/// File permissions, written in octal as in Redis. 0 keeps the operating system's default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileMode(pub u32);

impl FileMode {
    /// Returns the permissions to apply, or `None` to keep the default.
    pub fn explicit_mode(self) -> Option<u32> {
        Some(self.0).filter(|mode| *mode != 0)
    }
}

impl SettingType for FileMode {
    const SHAPE: &'static str = "octal number from 0 to 777";
    const EXAMPLES: &'static [&'static str] = &["700"];

    fn parse(text: &str, _: Option<Bounds>) -> Result<FileMode, InvalidValue> {
        let mode = u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o777);
        let plain = text.bytes().all(|byte| byte.is_ascii_digit());
        mode.filter(|_| plain)
            .map(FileMode)
            .ok_or(InvalidValue::other("not an octal number up to 777"))
    }

    fn read(written: TomlValue<'_>, bounds: Option<Bounds>) -> Result<FileMode, InvalidValue> {
        match written.value {
            // Read the digits as octal, so that `700` means the same as `0o700`.
            DeValue::Integer(integer) if [8, 10].contains(&integer.radix()) => {
                FileMode::parse(integer.as_str(), bounds)
            }
            _ => FileMode::parse(written.text()?, bounds),
        }
    }

    fn show(&self) -> String {
        format!("{:o}", self.0)
    }

    fn literal(&self) -> String {
        self.show()
    }
}
