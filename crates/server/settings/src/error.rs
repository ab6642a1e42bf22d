//! Errors in the settings at the start. All of them are reported together, each with its place.
//!
//! ```text
//! /etc/aryavarth.toml:3:14: maxclients: `0` is out of bounds; allowed: whole number, 1 to 1000000
//! /etc/aryavarth.toml:9:1: prot: no such setting; did you mean `port`?
//! ARYAVARTH_TIMEOUT: timeout: `5m` is not a whole number; allowed: ...
//! ```

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

/// The place where a setting was given.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// In a file.
    File {
        path: PathBuf,
        /// The line, starting at 1.
        line: usize,
        /// The column in characters, starting at 1.
        column: usize,
    },
    /// In a file that cannot be read.
    Whole(PathBuf),
    /// In this environment variable.
    Variable(String),
    /// With this option.
    Flag(String),
    /// By `CONFIG SET`.
    Client,
    /// Not given: the setting has its default.
    Default,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Place::File { path, line, column } => {
                write!(f, "{}:{line}:{column}", path.display())
            }
            Place::Whole(path) => write!(f, "{}", path.display()),
            Place::Variable(name) => f.write_str(name),
            Place::Flag(name) => write!(f, "--{name}"),
            Place::Client => f.write_str("CONFIG SET"),
            Place::Default => f.write_str("by default"),
        }
    }
}

/// An error in the settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub place: Place,
    /// The setting, if the error is about one.
    pub setting: Option<String>,
    pub what: String,
    /// The allowed values, or what the user may have meant.
    pub advice: Option<String>,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.place)?;
        if let Some(setting) = &self.setting {
            write!(f, "{setting}: ")?;
        }
        f.write_str(&self.what)?;
        self.advice.as_ref().map_or(Ok(()), |advice| write!(f, "; {advice}"))
    }
}

/// All errors in the settings, ordered by place. There is at least one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError {
    pub problems: Vec<Problem>,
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

/// The place where each setting was given.
#[derive(Clone, Debug, Default)]
pub struct Origins(BTreeMap<&'static str, Place>);

impl Origins {
    /// Records the place of a setting. It replaces an earlier one.
    pub fn note(&mut self, name: &'static str, place: Place) {
        self.0.insert(name, place);
    }

    pub fn of(&self, name: &str) -> Place {
        self.0.get(name).cloned().unwrap_or(Place::Default)
    }
}
