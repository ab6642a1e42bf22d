//! Configuration errors found at startup. They are all reported together, each with its location.
//!
//! ```text
//! /etc/aryavarth.toml:3:14: maxclients: `0` is out of bounds; allowed: whole number, 1 to 1000000
//! /etc/aryavarth.toml:9:1: prot: no such setting; did you mean `port`?
//! ARYAVARTH_TIMEOUT: timeout: `5m` is not a whole number; allowed: ...
//! ```

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

/// Where a setting's value came from, for use in error messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SettingOrigin {
    /// A specific position in a configuration file.
    File {
        path: PathBuf,
        /// The line, starting at 1.
        line: usize,
        /// The column in characters, starting at 1.
        column: usize,
    },
    /// A file as a whole, for example because it cannot be read.
    Whole(PathBuf),
    /// The environment variable with this name.
    Variable(String),
    /// The command-line option with this name.
    Flag(String),
    /// A client's `CONFIG SET` command.
    Client,
    /// The setting was not configured and has its default value.
    Default,
}

impl fmt::Display for SettingOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SettingOrigin::File { path, line, column } => {
                write!(f, "{}:{line}:{column}", path.display())
            }
            SettingOrigin::Whole(path) => write!(f, "{}", path.display()),
            SettingOrigin::Variable(name) => f.write_str(name),
            SettingOrigin::Flag(name) => write!(f, "--{name}"),
            SettingOrigin::Client => f.write_str("CONFIG SET"),
            SettingOrigin::Default => f.write_str("by default"),
        }
    }
}

/// A single configuration error, with its location and advice on fixing it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigProblem {
    pub place: SettingOrigin,
    /// The name of the affected setting, if there is one.
    pub setting: Option<String>,
    pub what: String,
    /// A hint for the user, such as the allowed values or a spelling suggestion.
    pub advice: Option<String>,
}

impl fmt::Display for ConfigProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.place)?;
        if let Some(setting) = &self.setting {
            write!(f, "{setting}: ")?;
        }
        f.write_str(&self.what)?;
        self.advice.as_ref().map_or(Ok(()), |advice| write!(f, "; {advice}"))
    }
}

/// A non-empty list of configuration errors, ordered by location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError {
    pub problems: Vec<ConfigProblem>,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, problem) in self.problems.iter().enumerate() {
            let separator = if index == 0 { "" } else { "\n" };
            write!(f, "{separator}{problem}")?;
        }
        Ok(())
    }
}

impl std::error::Error for ConfigError {}

/// Records where each explicitly configured setting came from.
#[derive(Clone, Debug, Default)]
pub struct SettingOrigins(BTreeMap<&'static str, SettingOrigin>);

impl SettingOrigins {
    /// Records the origin of a setting, replacing any earlier one.
    pub fn record(&mut self, name: &'static str, origin: SettingOrigin) {
        self.0.insert(name, origin);
    }

    pub fn get(&self, name: &str) -> SettingOrigin {
        self.0.get(name).cloned().unwrap_or(SettingOrigin::Default)
    }
}
