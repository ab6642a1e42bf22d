//! Implements `CONFIG REWRITE`, which saves the settings changed by clients to the configuration
//! file.
//!
//! Comments, ordering and notation are preserved. Settings from the environment or the command line
//! are not written, because the next startup reads them from there again, and secrets from
//! variables do not belong in a file.
//!
//! A rewrite never turns a working configuration file into one that prevents the server from
//! starting.

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::ops::Range;
use std::path::Path;

use toml::de::DeTable;

use super::disk;
use super::file::ConfigFileText;
use super::kind::{toml_string_array, toml_string_literal};
use super::live::LiveConfig;
use super::redis;
use super::setting::Setting;
use super::table::Config;

/// The comment written above the first appended setting.
const HEADING: &str = "# Written by CONFIG REWRITE";

/// What `CONFIG REWRITE` does with the users defined in the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UserRewritePolicy {
    /// Leaves the users alone, because they are unchanged or stored in an `aclfile`.
    Keep,
    /// Replaces the users with these definitions, each written like the arguments of `ACL SETUSER`.
    Replace(Vec<String>),
}

/// An error from `CONFIG REWRITE`, which leaves the file unchanged. It displays as the Redis 7.2
/// error reply, without the leading `-`.
#[derive(Debug)]
pub enum RewriteError {
    /// The server was started without a configuration file.
    NoFile,
    Io(io::Error),
    /// The configuration file has become invalid since startup.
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
    /// Saves the settings that clients have changed to the configuration file. On error, the file
    /// is left unchanged.
    pub fn rewrite(&self, users: &UserRewritePolicy) -> Result<(), RewriteError> {
        // Hold the lock throughout, because concurrent rewrites would overwrite each other.
        let changed = self.changed.lock();
        self.write(&changed, &self.snapshot(), users)
    }

    /// Returns whether the server would start as a replica with the current file and options.
    pub fn would_start_as_replica(&self) -> bool {
        Config::load(&self.sources).is_ok_and(|next| next.replicaof.is_some())
    }

    /// Removes `replicaof` from the configuration file without saving any other change.
    ///
    /// # Errors
    /// Returns the reason if the server would still start as a replica.
    pub fn remove_saved_replicaof(&self) -> Result<(), String> {
        let _changed = self.changed.lock();
        if !self.would_start_as_replica() {
            return Ok(());
        }
        let written =
            self.write(&["replicaof"].into(), &Config::default(), &UserRewritePolicy::Keep);
        match (written, &self.file) {
            _ if !self.would_start_as_replica() => Ok(()),
            (Err(RewriteError::Io(error)), Some(path)) => {
                Err(format!("cannot remove it from {}: {error}", path.display()))
            }
            _ => Err("it is in an option, a variable or an included file".to_owned()),
        }
    }

    /// Updates the `changed` settings in the file to their values in `current`.
    fn write(
        &self,
        changed: &BTreeSet<&'static str>,
        current: &Config,
        users: &UserRewritePolicy,
    ) -> Result<(), RewriteError> {
        let path = self.file.as_ref().ok_or(RewriteError::NoFile)?;
        let text = disk::read_text(path).map_err(RewriteError::Io)?;
        if self.sources.redis.is_some() {
            let rewritten =
                redis::rewrite_redis_conf(&text, changed.iter().copied(), current, users);
            return self.replace(path, rewritten.as_bytes());
        }
        let stands = settings_in_file(path, &text)?;
        let mut rewritten = text.clone();
        for name in changed {
            if let Some(setting) = Setting::find(name) {
                if !(setting.same)(&stands, current) {
                    put(&mut rewritten, name, &(setting.literal)(current));
                }
            } else if let Some(option) = redis::find_option(name)
                && stands.redis.get(option) != current.redis.get(option)
            {
                put(&mut rewritten, name, &toml_string_literal(current.redis.get(option)));
            }
        }
        put_users(&mut rewritten, &stands, users);
        if rewritten == text {
            return Ok(());
        }
        self.replace(path, rewritten.as_bytes())
    }

    fn replace(&self, path: &Path, bytes: &[u8]) -> Result<(), RewriteError> {
        disk::replace_file_validated(path, bytes, |new| self.check_start(new))
            .map_err(RewriteError::Io)
    }

    /// Checks that the server could start with `new` as its configuration file.
    fn check_start(&self, new: &Path) -> io::Result<()> {
        let mut sources = self.sources.clone();
        *sources.redis.as_mut().map_or(&mut sources.file, |it| &mut it.file) = Some(new.to_owned());
        match Config::load(&sources) {
            // Reject the new file only if the old one still loads. Otherwise the error has an
            // unrelated cause, such as a host name that no longer resolves.
            Err(error) if Config::load(&self.sources).is_ok() => {
                let own = self.file.as_deref().unwrap_or(new).display().to_string();
                let why = error.problems[0].to_string().replace(&new.display().to_string(), &own);
                Err(io::Error::other(format!("the next start would refuse the new file: {why}")))
            }
            _ => Ok(()),
        }
    }
}

/// Parses the settings that the file currently contains.
fn settings_in_file(path: &Path, text: &str) -> Result<Config, RewriteError> {
    let mut config = Config::default();
    let problems = ConfigFileText::new(path.to_owned(), text.to_owned()).read_into(&mut config);
    match problems.first() {
        None => Ok(config),
        Some(problem) => Err(RewriteError::Syntax(problem.to_string())),
    }
}

fn put_users(text: &mut String, stands: &Config, users: &UserRewritePolicy) {
    let UserRewritePolicy::Replace(lines) = users else { return };
    let same = stands.user.iter().map(|user| &user.line).eq(lines.iter());
    if !same {
        put(text, "user", &toml_string_array(lines.iter().map(String::as_str)));
    }
}

/// Replaces the value of a setting, or adds the setting at the end.
fn put(text: &mut String, name: &str, literal: &str) {
    match value_range(text, name) {
        Some(range) => text.replace_range(range, literal),
        None => append(text, name, literal),
    }
}

/// Returns the byte range of a setting's value, excluding surrounding whitespace and comments.
fn value_range(text: &str, name: &str) -> Option<Range<usize>> {
    let table = DeTable::parse(text).expect("`standing` has read the file without a problem");
    table.get_ref().get(name).map(|value| value.span())
}

/// Appends a setting to the file, adding the `CONFIG REWRITE` heading if it is missing.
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
