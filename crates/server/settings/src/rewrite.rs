//! `CONFIG REWRITE`: writes the changes of clients to the file.
//!
//! Comments, order and notation are preserved. Settings from the environment or from options are
//! not written, as the next start gets them from there, and secrets in variables do not belong in a
//! file.
//!
//! Invariant: a file with which the server would start is replaced only by another such file.

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::ops::Range;
use std::path::Path;

use toml::de::DeTable;

use super::disk;
use super::file::Source;
use super::kind::{list, quoted};
use super::live::LiveConfig;
use super::redis;
use super::setting::Setting;
use super::table::Config;

/// The comment before the first setting that is added.
const HEADING: &str = "# Written by CONFIG REWRITE";

/// What to do with the users in the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Users {
    /// They are in an `aclfile`, or have not changed.
    Keep,
    /// Replace them with these, each as after `ACL SETUSER`.
    Replace(Vec<String>),
}

/// Why the file was not changed. `Display` gives the error reply of Redis 7.2, without the `-`.
#[derive(Debug)]
pub enum RewriteError {
    /// The server was started without a file.
    NoFile,
    Io(io::Error),
    /// The file has become invalid since the start.
    Syntax(String),
}

impl fmt::Display for RewriteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RewriteError::NoFile => f.write_str("ERR The server is running without a config file"),
            RewriteError::Io(error) => write!(f, "ERR Rewriting config file: {error}"),
            RewriteError::Syntax(what) => write!(f, "ERR Rewriting config file: {what}"),
        }
    }
}

impl std::error::Error for RewriteError {}

impl LiveConfig {
    /// Writes the changes of clients to the file. After an error, the file is unchanged.
    pub fn rewrite(&self, users: &Users) -> Result<(), RewriteError> {
        // Locked until the end, as two rewrites at once would overwrite each other.
        let changed = self.changed.lock();
        self.write(&changed, &self.current(), users)
    }

    /// Whether a start with the present file and options would follow a source.
    pub fn follows_at_start(&self) -> bool {
        Config::load(&self.sources).is_ok_and(|next| next.replicaof.is_some())
    }

    /// Removes `replicaof` from the file, and nothing else.
    ///
    /// # Errors
    /// Why the next start would still follow a source.
    pub fn remove_saved_replicaof(&self) -> Result<(), String> {
        let _changed = self.changed.lock();
        if !self.follows_at_start() {
            return Ok(());
        }
        let written = self.write(&["replicaof"].into(), &Config::default(), &Users::Keep);
        match (written, &self.file) {
            _ if !self.follows_at_start() => Ok(()),
            (Err(RewriteError::Io(error)), Some(path)) => {
                Err(format!("cannot remove it from {}: {error}", path.display()))
            }
            _ => Err("it is in an option, a variable or an included file".to_owned()),
        }
    }

    /// Gives the settings `changed` in the file their values in `current`.
    fn write(
        &self,
        changed: &BTreeSet<&'static str>,
        current: &Config,
        users: &Users,
    ) -> Result<(), RewriteError> {
        let path = self.file.as_ref().ok_or(RewriteError::NoFile)?;
        let text = disk::read_text(path).map_err(RewriteError::Io)?;
        if self.sources.redis.is_some() {
            let rewritten = redis::rewritten(&text, changed.iter().copied(), current, users);
            return self.replace(path, rewritten.as_bytes());
        }
        let stands = standing(path, &text)?;
        let mut rewritten = text.clone();
        for name in changed {
            if let Some(setting) = Setting::find(name) {
                if !(setting.same)(&stands, current) {
                    put(&mut rewritten, name, &(setting.literal)(current));
                }
            } else if let Some(option) = redis::option(name)
                && stands.redis.get(option) != current.redis.get(option)
            {
                put(&mut rewritten, name, &quoted(current.redis.get(option)));
            }
        }
        put_users(&mut rewritten, &stands, users);
        if rewritten == text {
            return Ok(());
        }
        self.replace(path, rewritten.as_bytes())
    }

    fn replace(&self, path: &Path, bytes: &[u8]) -> Result<(), RewriteError> {
        disk::replace_checked(path, bytes, |new| self.check_start(new)).map_err(RewriteError::Io)
    }

    /// Loads the settings as the next start would, with the file `new` in place of the present one.
    fn check_start(&self, new: &Path) -> io::Result<()> {
        let mut sources = self.sources.clone();
        *sources.redis.as_mut().map_or(&mut sources.file, |it| &mut it.file) = Some(new.to_owned());
        match Config::load(&sources) {
            // Otherwise the cause is not in the changes, such as a host name that is unknown now.
            Err(error) if Config::load(&self.sources).is_ok() => {
                let own = self.file.as_deref().unwrap_or(new).display().to_string();
                let why = error.problems[0].to_string().replace(&new.display().to_string(), &own);
                Err(io::Error::other(format!("the next start would refuse the new file: {why}")))
            }
            _ => Ok(()),
        }
    }
}

/// The settings in the file.
fn standing(path: &Path, text: &str) -> Result<Config, RewriteError> {
    let mut config = Config::default();
    let problems = Source::new(path.to_owned(), text.to_owned()).read_into(&mut config);
    match problems.first() {
        None => Ok(config),
        Some(problem) => Err(RewriteError::Syntax(problem.to_string())),
    }
}

fn put_users(text: &mut String, stands: &Config, users: &Users) {
    let Users::Replace(lines) = users else { return };
    let same = stands.user.iter().map(|user| &user.line).eq(lines.iter());
    if !same {
        put(text, "user", &list(lines.iter().map(String::as_str)));
    }
}

/// Replaces the value of a setting, or adds the setting at the end.
fn put(text: &mut String, name: &str, literal: &str) {
    match value_range(text, name) {
        Some(range) => text.replace_range(range, literal),
        None => append(text, name, literal),
    }
}

/// The position of a setting's value, without surrounding spaces and comments.
fn value_range(text: &str, name: &str) -> Option<Range<usize>> {
    let table = DeTable::parse(text).expect("`standing` has read the file without a problem");
    table.get_ref().get(name).map(|value| value.span())
}

/// Adds a setting at the end, the first one after a heading.
fn append(text: &mut String, name: &str, literal: &str) {
    if !text.is_empty() && !text.ends_with('\n') {
        text.push('\n');
    }
    if !text.contains(HEADING) {
        let gap = if text.is_empty() { "" } else { "\n" };
        text.extend([gap, HEADING, "\n"]);
    }
    text.extend([name, " = ", literal, "\n"]);
}
