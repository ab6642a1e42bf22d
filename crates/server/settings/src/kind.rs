//! Defines how each type of setting is parsed and formatted.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;

use aryavarth::Durability;
use aryavarth_topology::{Address, Zone};
use toml::de::DeValue;

use super::file::ConfigFileText;
use super::refusal::InvalidValue;
use super::setting::{Bounds, Secrecy};
use super::units::{format_duration, format_size, parse_durability};

/// A TOML value from the configuration file.
#[derive(Clone, Copy)]
pub struct TomlValue<'a> {
    pub value: &'a DeValue<'a>,
    /// The file that contains the value, used to locate list elements.
    pub source: &'a ConfigFileText,
}

impl TomlValue<'_> {
    /// Returns the value as a string, or fails if it has another type.
    pub fn text(&self) -> Result<&str, InvalidValue> {
        self.value.as_str().ok_or_else(|| self.wrong_type_error())
    }

    /// Returns the error to report when this value has the wrong TOML type.
    pub fn wrong_type_error(&self) -> InvalidValue {
        InvalidValue::Type(match self.value {
            DeValue::String(_) => "a string",
            DeValue::Integer(_) => "a number",
            DeValue::Float(_) => "a fraction",
            DeValue::Boolean(_) => "a boolean",
            DeValue::Datetime(_) => "a date",
            DeValue::Array(_) => "a list",
            DeValue::Table(_) => "a table",
        })
    }

    /// Returns a string value, or a list of strings joined with spaces. Fails for other types.
    pub fn joined_strings(&self) -> Result<String, InvalidValue> {
        let DeValue::Array(items) = self.value else { return self.text().map(str::to_owned) };
        let words = items.iter().map(|item| TomlValue { value: item.get_ref(), ..*self });
        let words: Result<Vec<String>, InvalidValue> =
            words.map(|word| word.text().map(str::to_owned)).collect();
        Ok(words?.join(" "))
    }
}

/// A type that a setting can have, with its parsing and formatting rules.
pub trait SettingType: Sized + Clone + PartialEq {
    /// Describes the accepted values in the documentation.
    const SHAPE: &'static str;
    /// Example values to show in error messages. If there are none, the default is shown.
    const EXAMPLES: &'static [&'static str] = &[];
    /// The allowed keywords, for types that have a fixed set of values.
    const CHOICES: &'static [&'static str] = &[];
    /// Whether values of this type are secrets that must not be shown.
    const SECRECY: Secrecy = Secrecy::Plain;

    /// Parses a value from an environment variable, a command-line option or `CONFIG SET`.
    fn parse(text: &str, bounds: Option<Bounds>) -> Result<Self, InvalidValue>;

    /// Returns the value that results from `CONFIG SET` with `text`. Some types override this to
    /// support partial updates.
    fn amend(&self, text: &str, bounds: Option<Bounds>) -> Result<Self, InvalidValue> {
        Self::parse(text, bounds)
    }

    /// Parses a value from the TOML configuration file.
    fn read(written: TomlValue<'_>, bounds: Option<Bounds>) -> Result<Self, InvalidValue> {
        Self::parse(written.text()?, bounds)
    }

    /// Formats the value for a `CONFIG GET` reply.
    fn show(&self) -> String;

    /// Formats the value as a TOML literal for the configuration file.
    fn literal(&self) -> String {
        toml_string_literal(&self.show())
    }

    /// Formats a minimum or maximum for documentation and error messages.
    fn bound(bound: i64) -> String {
        bound.to_string()
    }
}

/// Formats `text` as a TOML string literal.
pub fn toml_string_literal(text: &str) -> String {
    toml::Value::from(text).to_string()
}

/// Formats `texts` as a TOML array of strings.
pub fn toml_string_array<'a>(texts: impl Iterator<Item = &'a str>) -> String {
    format!("[{}]", texts.map(toml_string_literal).collect::<Vec<_>>().join(", "))
}

/// Splits `text` on whitespace and parses each item.
pub fn parse_list<T>(
    text: &str,
    parse: impl Fn(&str) -> Result<T, InvalidValue>,
) -> Result<Vec<T>, InvalidValue> {
    text.split_whitespace().map(parse).collect()
}

/// Checks that `number` is within `bounds`, using `show` to format them in the error.
pub fn check_bounds(
    number: i64,
    bounds: Option<Bounds>,
    show: fn(i64) -> String,
) -> Result<i64, InvalidValue> {
    match bounds {
        Some(Bounds { least, most }) if number < least || number > most => {
            Err(InvalidValue::OutOfBounds { least: show(least), most: show(most) })
        }
        _ => Ok(number),
    }
}

/// Parses an integer with an optional minus sign, and checks its bounds.
pub fn parse_integer(text: &str, bounds: Option<Bounds>) -> Result<i64, InvalidValue> {
    // Reject a leading plus sign, as Redis does.
    let digits = text.strip_prefix('-').unwrap_or(text);
    if !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(InvalidValue::NotInteger);
    }
    check_bounds(text.parse().map_err(|_| InvalidValue::NotInteger)?, bounds, |bound| {
        bound.to_string()
    })
}

/// Reads a TOML integer and checks its bounds.
pub fn read_toml_integer(
    written: TomlValue<'_>,
    bounds: Option<Bounds>,
) -> Result<i64, InvalidValue> {
    let DeValue::Integer(integer) = written.value else { return Err(written.wrong_type_error()) };
    let number = i64::from_str_radix(integer.as_str(), integer.radix());
    check_bounds(number.map_err(|_| InvalidValue::NotInteger)?, bounds, |bound| bound.to_string())
}

/// Narrows `number` to the setting's integer type.
fn narrow<T: TryFrom<i64>>(number: i64) -> Result<T, InvalidValue> {
    T::try_from(number).map_err(|_| InvalidValue::NotInteger)
}

macro_rules! whole_numbers {
    ($($type:ty),+) => {$(
        impl SettingType for $type {
            const SHAPE: &'static str = "whole number";

            fn parse(text: &str, bounds: Option<Bounds>) -> Result<Self, InvalidValue> {
                narrow(parse_integer(text, bounds)?)
            }

            fn read(written: TomlValue<'_>, bounds: Option<Bounds>) -> Result<Self, InvalidValue> {
                narrow(read_toml_integer(written, bounds)?)
            }

            fn show(&self) -> String {
                self.to_string()
            }

            fn literal(&self) -> String {
                self.to_string()
            }
        }
    )+};
}

whole_numbers!(u8, u16, u32, usize, i32, i64);

impl SettingType for String {
    const SHAPE: &'static str = "text, or empty";

    fn parse(text: &str, _: Option<Bounds>) -> Result<String, InvalidValue> {
        Ok(text.to_owned())
    }

    fn show(&self) -> String {
        self.clone()
    }
}

/// Returns whether `text` starts with a URL scheme such as `s3://`. Treated as a path, it would
/// silently refer to a local directory named `s3:`.
pub fn is_url(text: &str) -> bool {
    text.split_once(":/").is_some_and(|(scheme, _)| {
        scheme.starts_with(|first: char| first.is_ascii_alphabetic())
            && scheme.chars().all(|it| it.is_ascii_alphanumeric() || "+-.".contains(it))
    })
}

impl SettingType for PathBuf {
    const SHAPE: &'static str = "path";
    const EXAMPLES: &'static [&'static str] = &["/var/lib/aryavarth"];

    fn parse(text: &str, _: Option<Bounds>) -> Result<PathBuf, InvalidValue> {
        if is_url(text) {
            return Err(InvalidValue::other("a URL, not a local path"));
        }
        if text.is_empty() { Err(InvalidValue::other("empty")) } else { Ok(PathBuf::from(text)) }
    }

    fn show(&self) -> String {
        self.display().to_string()
    }
}

impl SettingType for Option<PathBuf> {
    const SHAPE: &'static str = "path, or empty";
    const EXAMPLES: &'static [&'static str] = &["/etc/aryavarth/file"];

    fn parse(text: &str, _: Option<Bounds>) -> Result<Option<PathBuf>, InvalidValue> {
        if text.is_empty() {
            Ok(None)
        } else {
            <PathBuf as SettingType>::parse(text, None).map(Some)
        }
    }

    fn show(&self) -> String {
        self.as_ref().map_or_else(String::new, |path| path.display().to_string())
    }
}

impl SettingType for Option<SocketAddr> {
    const SHAPE: &'static str = "local port, address and port such as 10.0.0.1:16379 (peer) or [::1]:9121 (admin), or empty";

    fn parse(text: &str, _: Option<Bounds>) -> Result<Option<SocketAddr>, InvalidValue> {
        if text.is_empty() {
            return Ok(None);
        }
        if let Ok(port) = text.strip_prefix("localhost:").unwrap_or(text).parse::<u16>() {
            return Ok(Some(SocketAddr::from((Ipv4Addr::LOCALHOST, port))));
        }
        let address = text.parse().map_err(|_| InvalidValue::other("not an address and a port"))?;
        Ok(Some(address))
    }

    fn show(&self) -> String {
        self.map_or_else(String::new, |address| address.to_string())
    }
}

impl SettingType for Option<Address> {
    const SHAPE: &'static str = "host:port, or empty";
    const EXAMPLES: &'static [&'static str] = &["10.0.0.1:6379", "kv.example.org:6379"];

    fn parse(text: &str, _: Option<Bounds>) -> Result<Option<Address>, InvalidValue> {
        parse_unless_empty(text)
    }

    fn show(&self) -> String {
        self.as_ref().map_or_else(String::new, Address::to_string)
    }
}

impl SettingType for Vec<Address> {
    const SHAPE: &'static str = "list of host:port, separated by commas or spaces";
    const EXAMPLES: &'static [&'static str] = &["10.0.0.1:16379,10.0.0.2:16379"];

    fn parse(text: &str, _: Option<Bounds>) -> Result<Vec<Address>, InvalidValue> {
        let refusal = |error: aryavarth_topology::Error| InvalidValue::other(error.to_string());
        parse_list(&text.replace(',', " "), |word| word.parse().map_err(refusal))
    }

    fn read(written: TomlValue<'_>, bounds: Option<Bounds>) -> Result<Vec<Address>, InvalidValue> {
        Self::parse(&written.joined_strings()?, bounds)
    }

    fn show(&self) -> String {
        self.iter().map(Address::to_string).collect::<Vec<_>>().join(" ")
    }

    fn literal(&self) -> String {
        toml_string_array(self.show().split_whitespace())
    }
}

impl SettingType for Option<Zone> {
    const SHAPE: &'static str = "1 to 64 letters, digits, dots, dashes and underscores, or empty";
    const EXAMPLES: &'static [&'static str] = &["eu-west-1a"];

    fn parse(text: &str, _: Option<Bounds>) -> Result<Option<Zone>, InvalidValue> {
        parse_unless_empty(text)
    }

    fn show(&self) -> String {
        self.as_ref().map_or_else(String::new, Zone::to_string)
    }
}

fn parse_unless_empty<T: FromStr<Err = aryavarth_topology::Error>>(
    text: &str,
) -> Result<Option<T>, InvalidValue> {
    if text.is_empty() {
        return Ok(None);
    }
    text.parse().map(Some).map_err(|error: T::Err| InvalidValue::other(error.to_string()))
}

impl SettingType for Durability {
    const SHAPE: &'static str = "always, interval:TIME such as interval:100ms (1ms to 1h), or os";

    fn parse(text: &str, _: Option<Bounds>) -> Result<Durability, InvalidValue> {
        let durability =
            parse_durability(text).ok_or(InvalidValue::other("not always, interval:TIME or os"))?;
        // Let the engine validate the range of the sync interval.
        let checked = aryavarth::Options::default().durability(durability).validate();
        checked.map_err(|error| InvalidValue::other(error.to_string()))?;
        Ok(durability)
    }

    fn show(&self) -> String {
        match self {
            Durability::Always => "always".to_owned(),
            Durability::Interval(span) => format!("interval:{}", format_duration(*span)),
            Durability::Os => "os".to_owned(),
        }
    }
}

/// Formats the minimum or maximum of a size setting.
pub fn format_size_bound(bound: i64) -> String {
    format_size(u64::try_from(bound).unwrap_or(0))
}
