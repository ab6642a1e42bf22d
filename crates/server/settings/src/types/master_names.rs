//! The master names that clients use to look up the leader on the Sentinel port.

use super::super::kind::{SettingType, TomlValue, parse_list, toml_string_array};
use super::super::refusal::InvalidValue;
use super::super::setting::Bounds;

/// Maximum number of master names. A failover publishes separate events for each name, so this also
/// limits the number of events that a subscriber receives.
const MAX_NAMES: usize = 16;
const MAX_LENGTH: usize = 128;

/// The case-sensitive name of a master in Redis Sentinel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MasterName(String);

impl MasterName {
    /// Returns the default name, `mymaster`, which the Redis examples and many applications use.
    pub fn default_names() -> Vec<MasterName> {
        vec![MasterName("mymaster".to_owned())]
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl SettingType for Vec<MasterName> {
    const SHAPE: &'static str = "1 to 16 names separated by spaces";

    fn parse(text: &str, _: Option<Bounds>) -> Result<Vec<MasterName>, InvalidValue> {
        let names = parse_list(text, |name| {
            // Reject commas and equals signs, because `INFO` uses them as separators.
            let is_part = |byte: u8| byte.is_ascii_graphic() && !matches!(byte, b',' | b'=');
            match name.len() <= MAX_LENGTH && name.bytes().all(is_part) {
                true => Ok(MasterName(name.to_owned())),
                false => Err(InvalidValue::other(format!(
                    "a name has at most {MAX_LENGTH} characters of ASCII, without `,` and `=`"
                ))),
            }
        })?;
        if !(1..=MAX_NAMES).contains(&names.len()) {
            return Err(InvalidValue::other(format!("needs 1 to {MAX_NAMES} names")));
        }
        match names.iter().enumerate().find(|(at, name)| names[..*at].contains(name)) {
            Some((_, name)) => Err(InvalidValue::other(format!("`{}` is named twice", name.0))),
            None => Ok(names),
        }
    }

    fn read(
        written: TomlValue<'_>,
        bounds: Option<Bounds>,
    ) -> Result<Vec<MasterName>, InvalidValue> {
        Self::parse(&written.joined_strings()?, bounds)
    }

    fn show(&self) -> String {
        self.iter().map(MasterName::as_str).collect::<Vec<_>>().join(" ")
    }

    fn literal(&self) -> String {
        toml_string_array(self.iter().map(MasterName::as_str))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_keep_their_case_and_are_few_and_distinct() {
        let parse = |text: &str| <Vec<MasterName>>::parse(text, None).ok().map(|it| it.show());
        assert_eq!(parse(" argocd  Jobs.1 ").as_deref(), Some("argocd Jobs.1"));
        let many: String = (0..=MAX_NAMES).map(|number| format!("n{number} ")).collect();
        for wrong in ["", "a a", "a,b", "ä", &"x".repeat(MAX_LENGTH + 1), &many] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
