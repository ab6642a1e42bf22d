//! The properties of a setting, and lookup by name.

use super::error::{Place, Problem};
use super::kind::Written;
use super::refusal::Refusal;
use super::spelling::closest;
use super::table::{Config, SETTINGS};

/// The prefix of the server's environment variables.
pub const PREFIX: &str = "ARYAVARTH_";

/// A section of the documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section {
    Network,
    Security,
    Limits,
    Store,
    Cluster,
    Observation,
    Replication,
    /// Settings that only imitate a Redis. Nodes need not agree in them.
    Compatibility,
}

impl Section {
    pub const ALL: [Section; 8] = [
        Section::Network,
        Section::Security,
        Section::Limits,
        Section::Store,
        Section::Cluster,
        Section::Observation,
        Section::Replication,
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
            Section::Compatibility => "Compatibility with Redis",
        }
    }
}

/// Where and when a setting can be given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// At the start, and by `CONFIG SET`.
    Live,
    /// At the start.
    Restart,
    /// At the start, only in the file.
    FileOnly,
}

/// Whether a value may be shown to others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Secrecy {
    Plain,
    Secret,
}

/// The inclusive bounds of a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    pub least: i64,
    pub most: i64,
}

/// Parses a text and stores it in the settings.
type TakeText = fn(&mut Config, &str, Option<Bounds>) -> Result<(), Refusal>;

/// Parses a value of the file and stores it in the settings.
type TakeValue = fn(&mut Config, Written<'_>, Option<Bounds>) -> Result<(), Refusal>;

/// A setting of the table. The functions access its field in `Config`.
pub struct Setting {
    /// The name in the file and for `CONFIG`. It is that of Redis, if Redis has the setting.
    pub name: &'static str,
    /// The description in one line.
    pub help: &'static str,
    pub section: Section,
    /// The unit of a number, unless the value contains it.
    pub unit: &'static str,
    pub bounds: Option<Bounds>,
    pub reach: Reach,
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
    /// The setting with this name, in any case.
    pub fn find(name: &str) -> Option<&'static Setting> {
        SETTINGS.iter().find(|setting| setting.name.eq_ignore_ascii_case(name))
    }

    /// The name of the environment variable.
    pub fn variable(&self) -> String {
        format!("{PREFIX}{}", self.name.to_ascii_uppercase().replace('-', "_"))
    }

    /// The allowed values, as text.
    pub fn allowed(&self) -> String {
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

    /// The default in the notation of the file.
    pub fn default_literal(&self) -> String {
        (self.literal)(&Config::default())
    }

    /// The default in the notation of an option.
    fn default_word(&self) -> String {
        // The file's notation is shorter for sizes and times, but not for lists and switches.
        match self.default_literal().strip_prefix('"') {
            Some(text) => text.trim_end_matches('"').to_owned(),
            None => (self.show)(&Config::default()),
        }
    }

    /// Values that this setting accepts. Empty if the text of the allowed values has some.
    pub(super) fn examples(&self) -> Vec<String> {
        let fits = |text: &&str| (self.parse)(&mut Config::default(), text, self.bounds).is_ok();
        let mut examples: Vec<String> =
            self.examples.iter().copied().filter(fits).map(str::to_owned).collect();
        if examples.is_empty() && self.choices.is_empty() && !self.shape.contains("such as") {
            examples.extend(Some(self.default_word()).filter(|word| !word.is_empty()));
        }
        examples
    }

    /// The problem of a refused value. `shown` is the value, if it is text.
    pub(super) fn problem(&self, place: Place, shown: Option<&str>, refusal: &Refusal) -> Problem {
        let said = refusal.for_operator();
        let what = match (shown, self.secrecy, refusal) {
            (Some(shown), Secrecy::Plain, Refusal::Type(_) | Refusal::Other(_)) => {
                format!("`{}`: {said}", short(shown))
            }
            (Some(shown), Secrecy::Plain, _) => format!("`{}` is {said}", short(shown)),
            _ => said,
        };
        let examples = match refusal {
            // The allowed values or their bounds are examples already.
            Refusal::NotOneOf(_) | Refusal::NotYesOrNo | Refusal::OutOfBounds { .. } => Vec::new(),
            _ => self.examples(),
        };
        let advice = Some(match examples[..] {
            [] => format!("allowed: {}", self.allowed()),
            _ => format!("allowed: {}; for example {}", self.allowed(), examples.join(", ")),
        });
        Problem { place, setting: Some(self.name.to_owned()), what, advice }
    }
}

impl std::fmt::Debug for Setting {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Setting").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Truncates a value for a message.
fn short(text: &str) -> String {
    const MAX_SHOWN: usize = 60;
    match text.char_indices().nth(MAX_SHOWN) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}

/// The problem of an unknown name. `spell` formats the name of a similar setting.
pub(super) fn unknown(place: Place, name: &str, spell: impl Fn(&Setting) -> String) -> Problem {
    let meant = super::aliases::written_as(name)
        .or_else(|| closest(name, SETTINGS.iter().map(|setting| setting.name)));
    let advice =
        meant.and_then(Setting::find).map(|setting| format!("did you mean `{}`?", spell(setting)));
    Problem {
        place,
        setting: None,
        what: format!("no setting is called `{}`", short(name)),
        advice,
    }
}

/// An option of the command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flag {
    /// The name without the leading `--`.
    pub name: &'static str,
    /// The description in one line.
    pub help: &'static str,
    /// The allowed values, as text.
    pub allowed: String,
    /// The name of the environment variable.
    pub variable: String,
    /// The default in the notation of an option.
    pub default: String,
    /// The help heading.
    pub heading: &'static str,
}

/// The options for all settings, in the order of the documentation.
pub fn flags() -> impl Iterator<Item = Flag> {
    let on_the_command_line = |setting: &&Setting| setting.reach != Reach::FileOnly;
    SETTINGS.iter().filter(on_the_command_line).map(|setting| Flag {
        name: setting.name,
        help: setting.help,
        allowed: setting.allowed(),
        variable: setting.variable(),
        default: setting.default_word(),
        heading: setting.section.title(),
    })
}
