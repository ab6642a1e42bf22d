//! The settings of a running server, which `CONFIG GET` reads and `CONFIG SET` changes.
//!
//! A change is made to a copy of the configuration. The copy is published only after it has passed
//! validation and the server has applied it, so a rejected change has no effect.
//!
//! ```text
//!  CONFIG SET ─▶ a copy, changed ─▶ do they go together? ─▶ the server acts ─▶ the copy takes over
//!                     └── any refusal: the copy is dropped and nothing has happened ──┘
//! ```
//!
//! Readers therefore only ever see a valid configuration. Changes are serialized by a lock.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};

use super::aliases::{Alias, alias};
use super::check::check;
use super::error::Place;
use super::hot::Hot;
use super::load::{Sources, file_of};
use super::order::NAMES;
use super::redis::{RedisOption, option, usual_name};
use super::refusal::Refusal;
use super::setting::{Reach, Secrecy, Setting};
use super::table::{Config, SETTINGS};
use super::types::Source;

/// The settings of the running server.
pub struct LiveConfig {
    hot: Hot,
    current: RwLock<Arc<Config>>,
    /// The configuration sources used at startup, which the next startup will read again.
    pub(super) sources: Sources,
    /// The configuration file that `CONFIG REWRITE` updates, if there is one.
    pub(super) file: Option<PathBuf>,
    /// Names of the settings that clients have changed. This lock is held throughout a change or
    /// rewrite.
    pub(super) changed: Mutex<BTreeSet<&'static str>>,
    /// Where `requirepass` came from at startup, and will therefore come from after a restart.
    password_given: Place,
}

impl fmt::Debug for LiveConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omit the sources, because they can contain passwords.
        f.debug_struct("LiveConfig").field("current", &self.current).finish_non_exhaustive()
    }
}

/// The effect of one `CONFIG SET` command.
#[derive(Clone, Debug)]
pub struct Changes {
    /// The configuration before the change.
    pub before: Arc<Config>,
    /// The configuration after the change.
    pub after: Arc<Config>,
    /// The names of the settings whose values changed.
    pub names: Vec<&'static str>,
    /// The names of all settings that were set, even to their current value, because a file at an
    /// unchanged path may have new contents.
    pub set: Vec<&'static str>,
}

impl Changes {
    /// Returns whether the value that `of` extracts differs between the old and the new
    /// configuration.
    pub fn differ<T: PartialEq>(&self, of: impl Fn(&Config) -> T) -> bool {
        of(&self.before) != of(&self.after)
    }
}

/// The error returned when the server cannot apply an otherwise valid configuration change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Declined {
    /// The setting that prevents the change.
    pub setting: &'static str,
    /// A one-line explanation for the client.
    pub why: String,
}

/// An error from `CONFIG SET`, which leaves all settings unchanged. It displays as the Redis 7.2
/// error reply, without the leading `-`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SetError {
    /// There is no setting with this name.
    Unknown(String),
    /// The new value of a setting was rejected.
    Failed {
        /// The name that the client sent.
        name: String,
        why: String,
    },
}

impl fmt::Display for SetError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SetError::Unknown(name) => {
                write!(f, "ERR Unknown option or number of arguments for CONFIG SET - '{name}'")
            }
            SetError::Failed { name, why } => {
                write!(f, "ERR CONFIG SET failed (possibly related to argument '{name}') - {why}")
            }
        }
    }
}

impl std::error::Error for SetError {}

/// What a name in `CONFIG SET` refers to: a setting, an alias or a Redis compatibility option.
#[derive(Clone, Copy)]
pub(super) enum Target {
    Setting(&'static Setting),
    Alias(&'static Alias),
    Option(&'static RedisOption),
}

impl Target {
    pub(super) fn find(name: &str) -> Option<Target> {
        let name = usual_name(name);
        let setting = Setting::find(name).filter(|setting| setting.reach != Reach::FileOnly);
        setting
            .map(Target::Setting)
            .or_else(|| alias(name).map(Target::Alias))
            .or_else(|| option(name).map(Target::Option))
    }

    /// Returns the name of the underlying setting. A command that names the same setting twice,
    /// even through an alias, is an error.
    pub(super) fn changes(&self) -> &'static str {
        match self {
            Target::Setting(setting) => setting.name,
            Target::Alias(alias) => alias.of,
            Target::Option(option) => option.name,
        }
    }

    pub(super) fn is_fixed(&self) -> bool {
        match self {
            Target::Setting(setting) => setting.reach != Reach::Live,
            // An alias can be changed at runtime only if its underlying setting can.
            Target::Alias(alias) => {
                Setting::find(alias.of).is_some_and(|setting| setting.reach != Reach::Live)
            }
            Target::Option(option) => !option.is_live,
        }
    }

    fn amend(&self, config: &mut Config, text: &str) -> Result<(), Refusal> {
        match self {
            Target::Setting(setting) => (setting.amend)(config, text, setting.bounds),
            Target::Alias(alias) => (alias.amend)(config, text),
            Target::Option(option) => {
                option.rule.parse(text).map(|value| config.redis.set(option, value))
            }
        }
    }

    /// Returns whether `value` equals the setting's current value.
    fn keeps(&self, config: &Config, value: &[u8]) -> bool {
        let Ok(text) = std::str::from_utf8(value) else { return false };
        match self {
            Target::Setting(setting) => {
                let mut amended = config.clone();
                let outcome = (setting.amend)(&mut amended, text, setting.bounds);
                self.show(config) == text || (outcome.is_ok() && (setting.same)(config, &amended))
            }
            Target::Alias(alias) => (alias.show)(config).eq_ignore_ascii_case(text),
            Target::Option(option) => {
                option.rule.parse(text).is_ok_and(|value| value == config.redis.get(option))
            }
        }
    }

    pub(super) fn show(&self, config: &Config) -> String {
        match self {
            // Report an absolute path, because clients do not know the server's working directory.
            Target::Setting(setting) if setting.name == "dir" => {
                let path = std::path::absolute(&config.dir);
                path.as_ref().unwrap_or(&config.dir).display().to_string()
            }
            Target::Setting(setting) => (setting.show)(config),
            Target::Alias(alias) => (alias.show)(config),
            Target::Option(option) => config.redis.get(option).to_owned(),
        }
    }
}

/// Password settings that exist only in Redis. They must still be redacted, because a client may
/// try to set them.
const REDIS_SECRETS: [&str; 2] = ["tls-client-key-file-pass", "tls-key-file-pass"];

/// Returns whether the value of this setting must be redacted, for example in `SLOWLOG` and
/// `MONITOR`.
pub fn is_secret(name: &[u8]) -> bool {
    let Ok(name) = std::str::from_utf8(name).map(usual_name) else { return false };
    let setting = Setting::find(name);
    setting.is_some_and(|setting| setting.secrecy == Secrecy::Secret)
        || REDIS_SECRETS.iter().any(|secret| secret.eq_ignore_ascii_case(name))
}

impl LiveConfig {
    /// Creates the live configuration from the settings loaded at startup.
    pub fn new(config: Config, sources: &Sources) -> LiveConfig {
        let hot = Hot::default();
        hot.follow(&config);
        // The path must not depend on the working directory.
        let file = file_of(sources).map(|path| std::path::absolute(&path).unwrap_or(path));
        let password_given = config.place_of("requirepass");
        let current = RwLock::new(Arc::new(config));
        let changed = Mutex::new(BTreeSet::new());
        LiveConfig { hot, current, sources: sources.clone(), file, changed, password_given }
    }

    /// Returns the sources from which the settings were loaded at startup.
    pub fn sources(&self) -> &Sources {
        &self.sources
    }

    /// Returns whether a restart will take `requirepass` from an environment variable or
    /// command-line option instead of the file.
    pub fn file_cannot_say_password(&self) -> bool {
        matches!(self.password_given, Place::Variable(_) | Place::Flag(_))
    }

    /// Returns the lock-free copies of frequently read settings.
    pub fn hot(&self) -> &Hot {
        &self.hot
    }

    /// Returns a snapshot of all settings.
    pub fn current(&self) -> Arc<Config> {
        // The lock guards only a single assignment, so even a panic cannot leave a partial value.
        Arc::clone(&self.current.read())
    }

    /// Runs `act` on the current settings while blocking concurrent changes.
    pub fn hold<T>(&self, act: impl FnOnce(&Config) -> T) -> T {
        let _changed = self.changed.lock();
        act(&self.current())
    }

    /// Returns the path of the configuration file, if there is one.
    pub fn file(&self) -> Option<&std::path::Path> {
        self.file.as_deref()
    }

    /// Returns the names and values of the settings that match any of `patterns`, for `CONFIG GET`.
    /// `matches` tests a pattern against a name. A name without `*`, `?` or `[` is echoed as the
    /// client spelled it.
    pub fn get(
        &self,
        patterns: &[&[u8]],
        matches: impl Fn(&[u8], &[u8]) -> bool,
    ) -> Vec<(String, String)> {
        let config = self.current();
        let mut seen = BTreeSet::new();
        let mut found = Vec::new();
        for pattern in patterns {
            let is_pattern = pattern.iter().any(|byte| b"*?[".contains(byte));
            for &name in NAMES.iter() {
                let hit = if is_pattern {
                    matches(&pattern.to_ascii_lowercase(), name.as_bytes())
                } else {
                    pattern.eq_ignore_ascii_case(name.as_bytes())
                };
                if !hit || !seen.insert(name) {
                    continue;
                }
                let target = Target::find(name).expect("every name listed is found");
                let asked = String::from_utf8_lossy(pattern).into_owned();
                let shown = if is_pattern { name.to_owned() } else { asked };
                found.push((shown, target.show(&config)));
            }
        }
        found
    }

    /// Atomically changes all settings in `pairs`. `act` applies the changes to the server and may
    /// reject them.
    pub fn set(
        &self,
        pairs: &[(&[u8], &[u8])],
        act: impl FnOnce(&Changes) -> Result<(), Declined>,
    ) -> Result<Changes, SetError> {
        let mut changed = self.changed.lock();
        let changes = self.change(pairs, act)?;
        changed.extend(&changes.names);
        Ok(changes)
    }

    /// Records the primary set by `REPLICAOF`, so that `CONFIG REWRITE` saves it.
    pub fn set_replicaof(&self, source: Option<Source>) {
        let mut changed = self.changed.lock();
        let mut config = Config::clone(&self.current());
        config.replicaof = source;
        *self.current.write() = Arc::new(config);
        changed.insert("replicaof");
    }

    /// Validates, applies and publishes a change. The caller must hold the `changed` lock.
    pub(super) fn change(
        &self,
        pairs: &[(&[u8], &[u8])],
        act: impl FnOnce(&Changes) -> Result<(), Declined>,
    ) -> Result<Changes, SetError> {
        let before = self.current();
        let targets = resolve(pairs, &before)?;
        let after = amended(&before, &targets)?;
        let names = differing(&before, &after);
        let set = targets.iter().map(|(_, target, _)| target.changes()).collect();
        let changes = Changes { before, after: Arc::new(after), names, set };
        act(&changes).map_err(|declined| {
            let given = targets.iter().find(|(_, target, _)| target.changes() == declined.setting);
            let name = given.map_or_else(|| declined.setting.to_owned(), |given| given.0.clone());
            SetError::Failed { name, why: declined.why }
        })?;
        self.hot.follow(&changes.after);
        *self.current.write() = Arc::clone(&changes.after);
        Ok(changes)
    }
}

/// One assignment in `CONFIG SET`: the name that the client sent, what it resolves to, and the new
/// value.
pub(super) type Wanted<'a> = (String, Target, &'a [u8]);

/// Resolves the setting names in a `CONFIG SET` command. If there are several errors, returns the
/// one that Redis would report.
pub(super) fn resolve<'a>(
    pairs: &[(&[u8], &'a [u8])],
    before: &Config,
) -> Result<Vec<Wanted<'a>>, SetError> {
    let mut wanted: Vec<Wanted<'a>> = Vec::with_capacity(pairs.len());
    for (given, value) in pairs {
        let name = one_line(given);
        let Some(target) = Target::find(&name) else { return Err(SetError::Unknown(name)) };
        let failed = |why: &str| SetError::Failed { name: name.clone(), why: why.to_owned() };
        if target.is_fixed() && !target.keeps(before, value) {
            return Err(failed("can't set immutable config"));
        }
        if wanted.iter().any(|(_, other, _)| other.changes() == target.changes()) {
            return Err(failed("duplicate parameter"));
        }
        wanted.push((name, target, value));
    }
    Ok(wanted)
}

/// Returns a validated copy of `before` with the assignments applied.
pub(super) fn amended(before: &Config, wanted: &[Wanted<'_>]) -> Result<Config, SetError> {
    let mut after = before.clone();
    for (name, target, value) in wanted.iter().filter(|(_, target, _)| !target.is_fixed()) {
        let text = std::str::from_utf8(value).map_err(|_| Refusal::other("argument must be UTF-8"));
        match text.and_then(|text| target.amend(&mut after, text)) {
            Ok(()) => after.origins.note(target.changes(), Place::Client),
            Err(_) if target.keeps(before, value) => {}
            Err(refusal) => {
                let name = name.clone();
                let why = refusal.for_client();
                return Err(SetError::Failed { name, why });
            }
        }
    }
    let Some(mismatch) = check(&after).into_iter().next() else { return Ok(after) };
    let given = wanted.iter().find(|(_, target, _)| target.changes() == mismatch.setting);
    let name = given.or(wanted.first()).map_or_else(String::new, |given| given.0.clone());
    Err(SetError::Failed { name, why: format!("{}; {}", mismatch.what, mismatch.advice) })
}

/// Returns the names of the settings that differ between `before` and `after`.
fn differing(before: &Config, after: &Config) -> Vec<&'static str> {
    let differs = |setting: &&Setting| !(setting.same)(before, after);
    let settings = SETTINGS.iter().filter(differs).map(|setting| setting.name);
    settings.chain(after.redis.differing(&before.redis)).collect()
}

/// Replaces line breaks in client input, so that it can be included in a single-line reply.
pub(super) fn one_line(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).replace(['\r', '\n'], " ")
}
