//! Settings that hold a list of host names.

use super::super::kind::{SettingType, TomlValue, parse_list, toml_string_array};
use super::super::refusal::InvalidValue;
use super::super::setting::Bounds;

/// A host name in lower case, without a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostName(String);

impl HostName {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl SettingType for Vec<HostName> {
    const SHAPE: &'static str = "host names separated by spaces, or empty";
    const EXAMPLES: &'static [&'static str] = &["kv.example.org"];

    fn parse(text: &str, _: Option<Bounds>) -> Result<Vec<HostName>, InvalidValue> {
        parse_list(text, |name| {
            let is_part =
                |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
            match name.bytes().all(is_part) {
                true => Ok(HostName(name.to_ascii_lowercase())),
                false => Err(InvalidValue::other(format!("`{name}` is not a host name"))),
            }
        })
    }

    fn read(written: TomlValue<'_>, bounds: Option<Bounds>) -> Result<Vec<HostName>, InvalidValue> {
        Self::parse(&written.joined_strings()?, bounds)
    }

    fn show(&self) -> String {
        self.iter().map(HostName::as_str).collect::<Vec<_>>().join(" ")
    }

    fn literal(&self) -> String {
        toml_string_array(self.iter().map(HostName::as_str))
    }
}
