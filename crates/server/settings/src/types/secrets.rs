//! Settings that must not be printed.

use std::fmt;

use toml::de::DeValue;

use super::super::error::Place;
use super::super::kind::{Kind, Written, list};
use super::super::refusal::Refusal;
use super::super::setting::{Bounds, Secrecy};

/// A secret. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// An empty text means no secret.
    pub fn new(text: impl Into<String>) -> Secret {
        Secret(text.into())
    }

    /// The secret, if there is one.
    pub fn reveal(&self) -> Option<&str> {
        Some(self.0.as_str()).filter(|text| !text.is_empty())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_empty() { "Secret(none)" } else { "Secret(***)" })
    }
}

impl Kind for Secret {
    const SHAPE: &'static str = "text, or empty";
    const SECRECY: Secrecy = Secrecy::Secret;

    fn parse(text: &str, _: Option<Bounds>) -> Result<Secret, Refusal> {
        Ok(Secret::new(text))
    }

    fn show(&self) -> String {
        self.0.clone()
    }
}

/// The ACL rules of a user.
#[derive(Clone, PartialEq, Eq)]
pub struct UserLine {
    /// The rules, such as `alice on >secret ~app:* +@read`, without the leading `user`.
    pub line: String,
    /// Where the rules are, for errors.
    pub place: Place,
}

impl fmt::Debug for UserLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The rules contain passwords, but the name, which is first, does not.
        let name = self.line.split_ascii_whitespace().next().unwrap_or_default();
        write!(f, "UserLine({name} *** at {})", self.place)
    }
}

impl Kind for Vec<UserLine> {
    const SHAPE: &'static str = "list of strings, each with the rules of one user";
    const SECRECY: Secrecy = Secrecy::Secret;

    fn parse(_: &str, _: Option<Bounds>) -> Result<Vec<UserLine>, Refusal> {
        Err(Refusal::other("is allowed only in the file"))
    }

    fn read(written: Written<'_>, _: Option<Bounds>) -> Result<Vec<UserLine>, Refusal> {
        let DeValue::Array(items) = written.value else { return Err(written.wrong_type()) };
        let lines = items.iter().map(|item| {
            let line = Written { value: item.get_ref(), ..written }.text()?.trim_ascii().to_owned();
            if line.is_empty() {
                return Err(Refusal::other("a line lacks the name of the user"));
            }
            Ok(UserLine { line, place: written.source.place(item.span().start) })
        });
        lines.collect()
    }

    fn show(&self) -> String {
        self.iter().map(|user| user.line.as_str()).collect::<Vec<_>>().join("\n")
    }

    fn literal(&self) -> String {
        list(self.iter().map(|user| user.line.as_str()))
    }
}
