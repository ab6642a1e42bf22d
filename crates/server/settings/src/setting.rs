//! The metadata of a setting, and lookup by name.

use super::error::{ConfigProblem, SettingOrigin};
use super::kind::TomlValue;
use super::refusal::InvalidValue;
use super::spelling::closest_match;
use super::table::{Config, SETTINGS};

/// The prefix of the server's environment variables.
pub const PREFIX: &str = "ARYAVARTH_";

/// A section of the settings reference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section {
    Network,
    Security,
    Limits,
    Store,
    Cluster,
    Observation,
    Replication,
    /// Limits that are derived from `memory` unless they are set.
    MemoryOverrides,
    /// Settings that exist only for compatibility with Redis. They may differ between nodes.
    Compatibility,
}

impl Section {
    pub const ALL: [Section; 9] = [
        Section::Network,
        Section::Security,
        Section::Limits,
        Section::Store,
        Section::Cluster,
        Section::Observation,
        Section::Replication,
        Section::MemoryOverrides,
        Section::Compatibility,
    ];

    pub fn title(self) -> &'static str {
        match self {
            Section::Network => "Network",
            Section::Security => "Security",
            Section::Limits => "Limits",
            Section::Store => "Store",
            Section::Cluster => "Cluster",
            Section::Observation => "Observation",
            Section::Replication => "Redis replication and RDB files",
            Section::MemoryOverrides => "Overrides of derived memory limits",
            Section::Compatibility => "Compatibility with Redis",
        }
    }
}

/// Where and when a setting can be configured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutability {
    /// Can be set at startup and changed with `CONFIG SET`.
    Live,
    /// Can only be set at startup.
    Restart,
    /// Can only be set at startup, and only in the configuration file.
    FileOnly,
}

/// Whether a setting's value is a secret that must be redacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Secrecy {
    Plain,
    Secret,
}

/// The inclusive minimum and maximum of a numeric setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    pub least: i64,
    pub most: i64,
}

/// A function that parses text and stores the result in one field of `Config`.
type TakeText = fn(&mut Config, &str, Option<Bounds>) -> Result<(), InvalidValue>;

/// A function that parses a TOML value and stores the result in one field of `Config`.
type TakeValue = fn(&mut Config, TomlValue<'_>, Option<Bounds>) -> Result<(), InvalidValue>;

/// One entry of the settings table: its metadata, and functions that access its field in `Config`.
pub struct Setting {
    /// The name used in the file and by `CONFIG`. It matches the Redis name if Redis has the
    /// setting.
    pub name: &'static str,
    /// A one-line description for `--help` and the documentation.
    pub help: &'static str,
    pub section: Section,
    /// The unit of a numeric setting, or empty if values include their own unit.
    pub unit: &'static str,
    pub bounds: Option<Bounds>,
    pub reach: Mutability,
    pub secrecy: Secrecy,
    pub(super) shape: &'static str,
    pub(super) examples: &'static [&'static str],
    pub(super) choices: &'static [&'static str],
    pub(super) bound: fn(i64) -> String,
    pub(super) parse: TakeText,
    pub(super) amend: TakeText,
    pub(super) read: TakeValue,
    pub(super) show: fn(&Config) -> String,
    pub(super) literal: fn(&Config) -> String,
    pub(super) same: fn(&Config, &Config) -> bool,
}

impl Setting {
    /// Looks up a setting by name, ignoring case.
    pub fn find(name: &str) -> Option<&'static Setting> {
        SETTINGS.iter().find(|setting| setting.name.eq_ignore_ascii_case(name))
    }

    /// Returns the name of the setting's environment variable.
    pub fn env_var_name(&self) -> String {
        format!("{PREFIX}{}", self.name.to_ascii_uppercase().replace('-', "_"))
    }

    /// Returns a description of the allowed values.
    pub fn allowed_values(&self) -> String {
        if !self.choices.is_empty() {
            return self.choices.join(", ");
        }
        let unit = if self.unit.is_empty() { String::new() } else { format!(" ({})", self.unit) };
        let shape = self.shape;
        match self.bounds {
            None | Some(Bounds { least: 0, most: i64::MAX }) => format!("{shape}{unit}"),
            Some(Bounds { least, most: i64::MAX }) => {
                format!("{shape}{unit}, at least {}", (self.bound)(least))
            }
            Some(Bounds { least, most }) => {
                format!("{shape}{unit}, {} to {}", (self.bound)(least), (self.bound)(most))
            }
        }
    }

    /// Returns the default value as a TOML literal.
    pub fn default_literal(&self) -> String {
        (self.literal)(&Config::default())
    }

    /// Returns the default value as it would be written on the command line.
    fn default_word(&self) -> String {
        // If the default is a TOML string, use its text, which is shorter for sizes and durations.
        // Lists and booleans cannot use their TOML notation on the command line.
        match self.default_literal().strip_prefix('"') {
            Some(text) => text.trim_end_matches('"').to_owned(),
            None => (self.show)(&Config::default()),
        }
    }

    /// Returns example values for error messages, or none if the description of the allowed values
    /// already gives some.
    pub(super) fn examples(&self) -> Vec<String> {
        let fits = |text: &&str| (self.parse)(&mut Config::default(), text, self.bounds).is_ok();
        let mut examples: Vec<String> =
            self.examples.iter().copied().filter(fits).map(str::to_owned).collect();
        if examples.is_empty() && self.choices.is_empty() && !self.shape.contains("such as") {
            examples.extend(Some(self.default_word()).filter(|word| !word.is_empty()));
        }
        examples
    }

    /// Builds the error for a rejected value. `shown` is the value's text, if it has any.
    pub(super) fn invalid_value_error(
        &self,
        place: SettingOrigin,
        shown: Option<&str>,
        refusal: &InvalidValue,
    ) -> ConfigProblem {
        let said = refusal.operator_message();
        let what = match (shown, self.secrecy, refusal) {
            (Some(shown), Secrecy::Plain, InvalidValue::Type(_) | InvalidValue::Other(_)) => {
                format!("`{}`: {said}", short(shown))
            }
            (Some(shown), Secrecy::Plain, _) => format!("`{}` is {said}", short(shown)),
            _ => said,
        };
        let examples = match refusal {
            // These errors need no examples, because the message already lists the choices or the
            // bounds.
            InvalidValue::NotOneOf(_)
            | InvalidValue::NotYesOrNo
            | InvalidValue::OutOfBounds { .. } => Vec::new(),
            _ => self.examples(),
        };
        let advice = Some(match examples[..] {
            [] => format!("allowed: {}", self.allowed_values()),
            _ => format!("allowed: {}; for example {}", self.allowed_values(), examples.join(", ")),
        });
        ConfigProblem { place, setting: Some(self.name.to_owned()), what, advice }
    }
}

impl std::fmt::Debug for Setting {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Setting").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Truncates a long value for display in an error message.
fn short(text: &str) -> String {
    const MAX_SHOWN: usize = 60;
    match text.char_indices().nth(MAX_SHOWN) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}

/// Builds the error for an unknown setting, suggesting a similar name formatted by `spell`.
pub(super) fn unknown_setting_error(
    place: SettingOrigin,
    name: &str,
    spell: impl Fn(&Setting) -> String,
) -> ConfigProblem {
    let meant = super::aliases::native_setting_name(name)
        .or_else(|| closest_match(name, SETTINGS.iter().map(|setting| setting.name)));
    let advice =
        meant.and_then(Setting::find).map(|setting| format!("did you mean `{}`?", spell(setting)));
    ConfigProblem {
        place,
        setting: None,
        what: format!("no setting is called `{}`", short(name)),
        advice,
    }
}

/// Describes the command-line option for a setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandLineFlag {
    /// The option's name, without the leading `--`.
    pub name: &'static str,
    /// A one-line description for `--help`.
    pub help: &'static str,
    /// A description of the allowed values.
    pub allowed: String,
    /// The name of the equivalent environment variable.
    pub variable: String,
    /// The default value, as it would be written on the command line.
    pub default: String,
    /// The heading under which `--help` lists the option.
    pub heading: &'static str,
}

/// Returns the command-line options for all settings, in documentation order.
pub fn flags() -> impl Iterator<Item = CommandLineFlag> {
    let on_the_command_line = |setting: &&Setting| setting.reach != Mutability::FileOnly;
    SETTINGS.iter().filter(on_the_command_line).map(|setting| CommandLineFlag {
        name: setting.name,
        help: setting.help,
        allowed: setting.allowed_values(),
        variable: setting.env_var_name(),
        default: setting.default_word(),
        heading: setting.section.title(),
    })
}
