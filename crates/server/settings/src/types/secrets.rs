//! Setting types whose values must not appear in logs or error messages.

use std::fmt;

use toml::de::DeValue;

use super::super::error::SettingOrigin;
use super::super::kind::{SettingType, TomlValue, toml_string_array};
use super::super::refusal::InvalidValue;
use super::super::setting::{Bounds, Secrecy};

/// A secret string that is redacted in `Debug` output.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Wraps a secret. An empty string means that none is set.
    pub fn new(text: impl Into<String>) -> Secret {
        Secret(text.into())
    }

    /// Returns the secret in plain text, or `None` if none is set.
    pub fn reveal(&self) -> Option<&str> {
        Some(self.0.as_str()).filter(|text| !text.is_empty())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_empty() { "Secret(none)" } else { "Secret(***)" })
    }
}

impl SettingType for Secret {
    const SHAPE: &'static str = "text, or empty";
    const SECRECY: Secrecy = Secrecy::Secret;

    fn parse(text: &str, _: Option<Bounds>) -> Result<Secret, InvalidValue> {
        Ok(Secret::new(text))
    }

    fn show(&self) -> String {
        self.0.clone()
    }
}

/// A user's name and ACL rules, as written in the configuration.
#[derive(Clone, PartialEq, Eq)]
pub struct AclUserDefinition {
    /// The rules, such as `alice on >secret ~app:* +@read`, without the leading `user`.
    pub line: String,
    /// Where the user was defined, for error messages.
    pub place: SettingOrigin,
}

impl fmt::Debug for AclUserDefinition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Show only the username, because the rules can contain passwords.
        let name = self.line.split_ascii_whitespace().next().unwrap_or_default();
        write!(f, "UserLine({name} *** at {})", self.place)
    }
}

impl SettingType for Vec<AclUserDefinition> {
    const SHAPE: &'static str = "list of strings, each with the rules of one user";
    const SECRECY: Secrecy = Secrecy::Secret;

    fn parse(_: &str, _: Option<Bounds>) -> Result<Vec<AclUserDefinition>, InvalidValue> {
        Err(InvalidValue::other("is allowed only in the file"))
    }

    fn read(
        written: TomlValue<'_>,
        _: Option<Bounds>,
    ) -> Result<Vec<AclUserDefinition>, InvalidValue> {
        let DeValue::Array(items) = written.value else { return Err(written.wrong_type_error()) };
        let lines = items.iter().map(|item| {
            let line =
                TomlValue { value: item.get_ref(), ..written }.text()?.trim_ascii().to_owned();
            if line.is_empty() {
                return Err(InvalidValue::other("a line lacks the name of the user"));
            }
            Ok(AclUserDefinition { line, place: written.source.location_at(item.span().start) })
        });
        lines.collect()
    }

    fn show(&self) -> String {
        self.iter().map(|user| user.line.as_str()).collect::<Vec<_>>().join("\n")
    }

    fn literal(&self) -> String {
        toml_string_array(self.iter().map(|user| user.line.as_str()))
    }
}
