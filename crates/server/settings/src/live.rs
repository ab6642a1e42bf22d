//! The settings of a running server, which `CONFIG GET` reads and `CONFIG SET` changes.
//!
//! A change is made to a copy of the configuration. The copy is published only after it has passed
//! validation and the server has applied it, so a rejected change has no effect.
//!
//! ```text
//!  CONFIG SET ─▶ modify a copy ─▶ check for conflicts ─▶ apply to the server ─▶ publish the copy
//!                     └─── on any error, the copy is discarded ───┘
//! ```
//!
//! Readers therefore only ever see a valid configuration. Changes are serialized by a lock.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};

use super::aliases::{Alias, find_alias};
use super::check::find_conflicts;
use super::error::SettingOrigin;
use super::hot::HotSettings;
use super::load::{ConfigSources, config_file_path};
use super::order::NAMES;
use super::redis::{RedisOption, canonical_name, find_option};
use super::refusal::InvalidValue;
use super::setting::{Mutability, Secrecy, Setting};
use super::table::{Config, SETTINGS};
use super::types::ReplicaOfAddress;

/// The settings of the running server.
pub struct LiveConfig {
    hot: HotSettings,
    current: RwLock<Arc<Config>>,
    /// The configuration sources used at startup, which the next startup will read again.
    pub(super) sources: ConfigSources,
    /// The configuration file that `CONFIG REWRITE` updates, if there is one.
    pub(super) file: Option<PathBuf>,
    /// Names of the settings that clients have changed. This lock is held throughout a change or
    /// rewrite.
    pub(super) changed: Mutex<BTreeSet<&'static str>>,
    /// Where `requirepass` came from at startup, and will therefore come from after a restart.
    password_given: SettingOrigin,
}

impl fmt::Debug for LiveConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omit the sources, because they can contain passwords.
        f.debug_struct("LiveConfig").field("current", &self.current).finish_non_exhaustive()
    }
}

/// The effect of one `CONFIG SET` command.
#[derive(Clone, Debug)]
pub struct ConfigChanges {
    /// The configuration before the change.
    pub before: Arc<Config>,
    /// The configuration after the change.
    pub after: Arc<Config>,
    /// The names of the settings whose values changed.
    pub names: Vec<&'static str>,
    /// The names of all settings that the command assigned, including those whose value did not
    /// change. Assigning the same path again still matters, because the file may have new contents.
    pub set: Vec<&'static str>,
}

impl ConfigChanges {
    /// Returns whether the value that `get_value` extracts differs between the old and the new
    /// configuration.
    pub fn has_changed<T: PartialEq>(&self, get_value: impl Fn(&Config) -> T) -> bool {
        get_value(&self.before) != get_value(&self.after)
    }
}

/// The error returned when the server cannot apply an otherwise valid configuration change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RejectedChangeError {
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
pub(super) enum SettingTarget {
    Setting(&'static Setting),
    Alias(&'static Alias),
    Option(&'static RedisOption),
}

impl SettingTarget {
    pub(super) fn find(name: &str) -> Option<SettingTarget> {
        let name = canonical_name(name);
        let setting = Setting::find(name).filter(|setting| setting.reach != Mutability::FileOnly);
        setting
            .map(SettingTarget::Setting)
            .or_else(|| find_alias(name).map(SettingTarget::Alias))
            .or_else(|| find_option(name).map(SettingTarget::Option))
    }

    /// Returns the name of the underlying setting. A command that names the same setting twice,
    /// even through an alias, is an error.
    pub(super) fn setting_name(&self) -> &'static str {
        match self {
            SettingTarget::Setting(setting) => setting.name,
            SettingTarget::Alias(alias) => alias.of,
            SettingTarget::Option(option) => option.name,
        }
    }

    pub(super) fn is_immutable(&self) -> bool {
        match self {
            SettingTarget::Setting(setting) => setting.reach != Mutability::Live,
            // An alias can be changed at runtime only if its underlying setting can.
            SettingTarget::Alias(alias) => {
                Setting::find(alias.of).is_some_and(|setting| setting.reach != Mutability::Live)
            }
            SettingTarget::Option(option) => !option.is_live,
        }
    }

    fn amend(&self, config: &mut Config, text: &str) -> Result<(), InvalidValue> {
        match self {
            SettingTarget::Setting(setting) => (setting.amend)(config, text, setting.bounds),
            SettingTarget::Alias(alias) => (alias.amend)(config, text),
            SettingTarget::Option(option) => {
                option.rule.parse(text).map(|value| config.redis.set(option, value))
            }
        }
    }

    /// Returns whether `value` equals the setting's current value.
    fn is_current_value(&self, config: &Config, value: &[u8]) -> bool {
        let Ok(text) = std::str::from_utf8(value) else { return false };
        match self {
            SettingTarget::Setting(setting) => {
                let mut amended = config.clone();
                let outcome = (setting.amend)(&mut amended, text, setting.bounds);
                self.format_value(config) == text
                    || (outcome.is_ok() && (setting.same)(config, &amended))
            }
            SettingTarget::Alias(alias) => (alias.show)(config).eq_ignore_ascii_case(text),
            SettingTarget::Option(option) => {
                option.rule.parse(text).is_ok_and(|value| value == config.redis.get(option))
            }
        }
    }

    pub(super) fn format_value(&self, config: &Config) -> String {
        match self {
            // Report an absolute path, because clients do not know the server's working directory.
            SettingTarget::Setting(setting) if setting.name == "dir" => {
                let path = std::path::absolute(&config.dir);
                path.as_ref().unwrap_or(&config.dir).display().to_string()
            }
            SettingTarget::Setting(setting) => (setting.show)(config),
            SettingTarget::Alias(alias) => (alias.show)(config),
            SettingTarget::Option(option) => config.redis.get(option).to_owned(),
        }
    }
}

/// Password settings that exist only in Redis. They must still be redacted, because a client may
/// try to set them.
const REDIS_SECRETS: [&str; 2] = ["tls-client-key-file-pass", "tls-key-file-pass"];

/// Returns whether the value of this setting must be redacted, for example in `SLOWLOG` and
/// `MONITOR`.
pub fn is_secret(name: &[u8]) -> bool {
    let Ok(name) = std::str::from_utf8(name).map(canonical_name) else { return false };
    let setting = Setting::find(name);
    setting.is_some_and(|setting| setting.secrecy == Secrecy::Secret)
        || REDIS_SECRETS.iter().any(|secret| secret.eq_ignore_ascii_case(name))
}

impl LiveConfig {
    /// Creates the live configuration from the settings loaded at startup.
    pub fn new(config: Config, sources: &ConfigSources) -> LiveConfig {
        let hot = HotSettings::default();
        hot.update_from(&config);
        // The path must not depend on the working directory.
        let file = config_file_path(sources).map(|path| std::path::absolute(&path).unwrap_or(path));
        let password_given = config.setting_origin("requirepass");
        let current = RwLock::new(Arc::new(config));
        let changed = Mutex::new(BTreeSet::new());
        LiveConfig { hot, current, sources: sources.clone(), file, changed, password_given }
    }

    /// Returns the sources from which the settings were loaded at startup.
    pub fn sources(&self) -> &ConfigSources {
        &self.sources
    }

    /// Returns whether a restart will take `requirepass` from an environment variable or
    /// command-line option instead of the file.
    pub fn password_overrides_file(&self) -> bool {
        matches!(self.password_given, SettingOrigin::Variable(_) | SettingOrigin::Flag(_))
    }

    /// Returns the lock-free copies of frequently read settings.
    pub fn hot_settings(&self) -> &HotSettings {
        &self.hot
    }

    /// Returns a snapshot of all settings.
    pub fn snapshot(&self) -> Arc<Config> {
        // The lock guards only a single assignment, so even a panic cannot leave a partial value.
        Arc::clone(&self.current.read())
    }

    /// Runs `action` on the current settings while blocking concurrent changes.
    pub fn with_settings_locked<T>(&self, action: impl FnOnce(&Config) -> T) -> T {
        let _changed = self.changed.lock();
        action(&self.snapshot())
    }

    /// Returns the path of the configuration file, if there is one.
    pub fn file_path(&self) -> Option<&std::path::Path> {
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
        let config = self.snapshot();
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
                let target = SettingTarget::find(name).expect("every name listed is found");
                let asked = String::from_utf8_lossy(pattern).into_owned();
                let shown = if is_pattern { name.to_owned() } else { asked };
                found.push((shown, target.format_value(&config)));
            }
        }
        found
    }

    /// Atomically changes all settings in `pairs`. `act` applies the changes to the server and may
    /// reject them.
    pub fn set(
        &self,
        pairs: &[(&[u8], &[u8])],
        act: impl FnOnce(&ConfigChanges) -> Result<(), RejectedChangeError>,
    ) -> Result<ConfigChanges, SetError> {
        let mut changed = self.changed.lock();
        let changes = self.apply_change(pairs, act)?;
        changed.extend(&changes.names);
        Ok(changes)
    }

    /// Records the primary set by `REPLICAOF`, so that `CONFIG REWRITE` saves it.
    pub fn set_replicaof(&self, source: Option<ReplicaOfAddress>) {
        let mut changed = self.changed.lock();
        let mut config = Config::clone(&self.snapshot());
        config.replicaof = source;
        *self.current.write() = Arc::new(config);
        changed.insert("replicaof");
    }

    /// Validates, applies and publishes a change. The caller must hold the `changed` lock.
    pub(super) fn apply_change(
        &self,
        pairs: &[(&[u8], &[u8])],
        act: impl FnOnce(&ConfigChanges) -> Result<(), RejectedChangeError>,
    ) -> Result<ConfigChanges, SetError> {
        let before = self.snapshot();
        let targets = resolve_setting_names(pairs, &before)?;
        let after = apply_assignments(&before, &targets)?;
        let names = differing(&before, &after);
        let set = targets.iter().map(|(_, target, _)| target.setting_name()).collect();
        let changes = ConfigChanges { before, after: Arc::new(after), names, set };
        act(&changes).map_err(|declined| {
            let given =
                targets.iter().find(|(_, target, _)| target.setting_name() == declined.setting);
            let name = given.map_or_else(|| declined.setting.to_owned(), |given| given.0.clone());
            SetError::Failed { name, why: declined.why }
        })?;
        self.hot.update_from(&changes.after);
        *self.current.write() = Arc::clone(&changes.after);
        Ok(changes)
    }
}

/// One assignment in `CONFIG SET`: the name that the client sent, what it resolves to, and the new
/// value.
pub(super) type ResolvedAssignment<'a> = (String, SettingTarget, &'a [u8]);

/// Resolves the setting names in a `CONFIG SET` command. If there are several errors, returns the
/// one that Redis would report.
pub(super) fn resolve_setting_names<'a>(
    pairs: &[(&[u8], &'a [u8])],
    before: &Config,
) -> Result<Vec<ResolvedAssignment<'a>>, SetError> {
    let mut wanted: Vec<ResolvedAssignment<'a>> = Vec::with_capacity(pairs.len());
    for (given, value) in pairs {
        let name = to_single_line(given);
        let Some(target) = SettingTarget::find(&name) else { return Err(SetError::Unknown(name)) };
        let failed = |why: &str| SetError::Failed { name: name.clone(), why: why.to_owned() };
        if target.is_immutable() && !target.is_current_value(before, value) {
            return Err(failed("can't set immutable config"));
        }
        if wanted.iter().any(|(_, other, _)| other.setting_name() == target.setting_name()) {
            return Err(failed("duplicate parameter"));
        }
        wanted.push((name, target, value));
    }
    Ok(wanted)
}

/// Returns a validated copy of `before` with the assignments applied.
pub(super) fn apply_assignments(
    before: &Config,
    wanted: &[ResolvedAssignment<'_>],
) -> Result<Config, SetError> {
    let mut after = before.clone();
    for (name, target, value) in wanted.iter().filter(|(_, target, _)| !target.is_immutable()) {
        let text =
            std::str::from_utf8(value).map_err(|_| InvalidValue::other("argument must be UTF-8"));
        match text.and_then(|text| target.amend(&mut after, text)) {
            Ok(()) => after.origins.record(target.setting_name(), SettingOrigin::Client),
            Err(_) if target.is_current_value(before, value) => {}
            Err(refusal) => {
                let name = name.clone();
                let why = refusal.client_message();
                return Err(SetError::Failed { name, why });
            }
        }
    }
    let Some(mismatch) = find_conflicts(&after).into_iter().next() else { return Ok(after) };
    let given = wanted.iter().find(|(_, target, _)| target.setting_name() == mismatch.setting);
    let name = given.or(wanted.first()).map_or_else(String::new, |given| given.0.clone());
    Err(SetError::Failed { name, why: format!("{}; {}", mismatch.what, mismatch.advice) })
}

/// Returns the names of the settings that differ between `before` and `after`.
fn differing(before: &Config, after: &Config) -> Vec<&'static str> {
    let differs = |setting: &&Setting| !(setting.same)(before, after);
    let settings = SETTINGS.iter().filter(differs).map(|setting| setting.name);
    settings.chain(after.redis.changed_option_names(&before.redis)).collect()
}

/// Replaces line breaks in client input, so that it can be included in a single-line reply.
pub(super) fn to_single_line(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).replace(['\r', '\n'], " ")
}
