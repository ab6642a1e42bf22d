//! Loads the settings from the configuration file, the environment and the command line, in
//! increasing order of precedence.
//!
//! ```text
//!  defaults ◀── file ◀── ARYAVARTH_* ◀── --flags      (the result is then checked for conflicts)
//! ```
//!
//! All sources are read before any error is reported, so that the user sees every error in one run.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use aryavarth_topology::Mode;

use super::aliases::find_alias;
use super::check::find_conflicts;
use super::disk;
use super::error::{ConfigError, ConfigProblem, SettingOrigin};
use super::file::ConfigFileText;
use super::image::{IMAGE_VARIABLE, ImageConfig};
use super::protection::{
    LOGIN_VARIABLES, SecurityRequirement, explicit_security_requirements, implied_tls_requirement,
};
use super::redis::{self, RedisArguments};
use super::setting::{Mutability, PREFIX, Setting, unknown_setting_error};
use super::table::Config;
use super::types::{BindAddress, Bytes, Switch};

/// The environment variable that holds the path of the configuration file.
pub const FILE_VARIABLE: &str = "ARYAVARTH_CONFIG";

/// `ARYAVARTH_*` variables that are not settings. The last two belong to the command-line client.
const OTHER_VARIABLES: [&str; 4] =
    [FILE_VARIABLE, IMAGE_VARIABLE, "ARYAVARTH_ADDR", "ARYAVARTH_FROM_PASSWORD"];

/// Security settings for which an empty value is rejected if it comes from an environment variable
/// or a command-line option, because a script could have left it empty by mistake. An empty value
/// in the configuration file is taken to be intentional.
const SECURITY_SETTINGS: [&str; 4] =
    ["requirepass", "aclfile", "cluster-secret-file", "sentinel-password"];

/// Default number of log bytes between checkpoints on a cluster node.
///
/// Checkpoints shorten startup, but add about 10% to the data that a new store writes. A cluster
/// node can afford a slower startup than a standalone server, because the other nodes keep serving.
const CHECKPOINT_INTERVAL_IN_CLUSTER: Bytes = Bytes(128 << 20);

/// The inputs from which the configuration is loaded.
#[derive(Clone, Debug, Default)]
pub struct ConfigSources {
    /// Path of the configuration file. If `None`, it may be given by `ARYAVARTH_CONFIG`.
    pub file: Option<PathBuf>,
    /// The environment variables. Outside the container image, only this server's own variables are
    /// used.
    pub environment: Vec<(OsString, OsString)>,
    /// Command-line options and their values, without the leading `--`. If an option is repeated,
    /// the last value wins.
    pub flags: Vec<(String, String)>,
    /// The arguments given when running as `redis-server`, which override all other sources.
    pub redis: Option<RedisArguments>,
}

impl ConfigSources {
    /// Removes the environment variables that ask for security features, such as a password. Tools
    /// that only read the settings, such as the health check, do not need them.
    pub fn remove_security_env_vars(&mut self) {
        let asks =
            |name: &OsStr| name == IMAGE_VARIABLE || LOGIN_VARIABLES.iter().any(|it| name == *it);
        self.environment.retain(|(name, _)| !asks(name));
    }
}

impl Config {
    /// Loads and validates the settings, reporting all errors together.
    pub fn load(sources: &ConfigSources) -> Result<Config, ConfigError> {
        let mut config = Config::default();
        if sources.redis.is_some() {
            config.apply_redis_defaults();
        }
        let mut problems = Vec::new();
        if let Some(path) = toml_file(sources) {
            match disk::read(&path).and_then(|bytes| ConfigFileText::from_bytes(path, bytes)) {
                Ok(source) => problems.extend(source.read_into(&mut config)),
                Err(problem) => problems.push(problem),
            }
        }
        for (name, value) in &sources.environment {
            problems.extend(take_variable(&mut config, name, value).err());
        }
        for (name, value) in &sources.flags {
            problems.extend(take_flag(&mut config, name, value).err());
        }
        let mut requests = explicit_security_requirements(&config, &sources.environment);
        match take_redis_options(&mut config, sources) {
            Ok(more) => requests.extend(more),
            Err(more) => problems.extend(more),
        }
        requests.extend(implied_tls_requirement(&config));
        if config.replicated == Switch::Yes {
            config.cluster = Switch::Yes;
        }
        // Check for conflicts only if all values are valid, because an invalid value can cause
        // spurious conflicts.
        if problems.is_empty() {
            problems = find_conflicts(&config)
                .into_iter()
                .map(|mismatch| mismatch.to_config_problem(&config))
                .collect();
            problems.extend(
                requests.into_iter().filter_map(|request| request.error_if_not_enabled(&config)),
            );
        }
        config.apply_cluster_defaults();
        if problems.is_empty() { Ok(config) } else { Err(ConfigError { problems }) }
    }

    /// Applies the `redis-server` defaults: listen on all addresses, and open no admin port.
    fn apply_redis_defaults(&mut self) {
        self.bind = BindAddress::wildcards();
        self.admin_address = None;
    }

    /// Applies the defaults that differ for cluster nodes.
    fn apply_cluster_defaults(&mut self) {
        let is_free = self.setting_origin("checkpoint-interval") == SettingOrigin::Default;
        if self.cluster == Switch::Yes && is_free {
            self.checkpoint_interval = CHECKPOINT_INTERVAL_IN_CLUSTER;
        }
    }

    /// Returns whether a cluster appears to clients as sharded or as a single replicated server.
    pub fn mode(&self) -> Mode {
        match self.replicated {
            Switch::Yes => Mode::Replicated,
            Switch::No => Mode::Sharded,
        }
    }

    /// Returns where a setting was configured, for use in later error messages.
    pub fn setting_origin(&self, name: &str) -> SettingOrigin {
        self.origins.get(name)
    }
}

/// Returns the file that `CONFIG REWRITE` updates, if any.
pub fn config_file_path(sources: &ConfigSources) -> Option<PathBuf> {
    match &sources.redis {
        Some(arguments) => arguments.file.clone(),
        None => toml_file(sources),
    }
}

/// Returns the path of the TOML configuration file, if any.
fn toml_file(sources: &ConfigSources) -> Option<PathBuf> {
    let named = || {
        let variable = sources.environment.iter().find(|(name, _)| name == FILE_VARIABLE);
        variable.map(|(_, path)| PathBuf::from(path)).filter(|path| path != Path::new(""))
    };
    sources.file.clone().or_else(named)
}

/// Applies the `redis-server` options and the container image's variables. Returns the security
/// protections that the variables request.
fn take_redis_options(
    config: &mut Config,
    sources: &ConfigSources,
) -> Result<Vec<SecurityRequirement>, Vec<ConfigProblem>> {
    let image = ImageConfig::read(&sources.environment).map_err(|problem| vec![problem])?;
    let directives = image.as_ref().map(|image| (&image.defaults[..], &image.overrides[..]));
    let (defaults, overrides) = directives.unwrap_or_default();
    let problems =
        redis::load(config, defaults, &sources.redis.clone().unwrap_or_default(), overrides);
    match image {
        _ if !problems.is_empty() => Err(problems),
        Some(image) => image.finish(config).map_err(|problem| vec![problem]),
        None => Ok(Vec::new()),
    }
}

fn take_variable(config: &mut Config, name: &OsStr, value: &OsStr) -> Result<(), ConfigProblem> {
    let name = name.to_string_lossy();
    let is_other = OTHER_VARIABLES.iter().chain(&LOGIN_VARIABLES).any(|other| *other == name);
    let Some(rest) = name.strip_prefix(PREFIX).filter(|_| !is_other) else { return Ok(()) };
    if is_kubernetes_service_variable(rest, value) {
        return Ok(());
    }
    let place = SettingOrigin::Variable(name.clone().into_owned());
    // Accept only the canonical variable name, in uppercase with underscores.
    let setting =
        Setting::find(&rest.replace('_', "-")).filter(|found| found.env_var_name() == name);
    let Some(setting) = setting else {
        return Err(unknown_setting_error(place, rest, Setting::env_var_name));
    };
    let Some(value) = value.to_str() else {
        let what = "the value is not UTF-8".to_owned();
        return Err(ConfigProblem {
            place,
            setting: Some(setting.name.to_owned()),
            what,
            advice: None,
        });
    };
    assign(config, setting, value, place)
}

/// Returns whether this is one of the service discovery variables that Kubernetes injects into
/// every pod: `…_SERVICE_HOST`, `…_SERVICE_PORT_<name>`, `…_PORT=tcp://…` or
/// `…_PORT_6379_TCP_ADDR`.
pub fn is_kubernetes_service_variable(name: &str, value: &OsStr) -> bool {
    let is_port = |part: &str| part.starts_with(|first: char| first.is_ascii_digit());
    let words: Vec<&str> = name.split('_').collect();
    let has = |pair: [&str; 2]| words.windows(2).any(|words| words == pair);
    let is_url = value.to_str().is_some_and(|value| value.contains("://"));
    has(["SERVICE", "HOST"])
        || has(["SERVICE", "PORT"])
        || words.windows(2).any(|words| words[0] == "PORT" && is_port(words[1]))
        || (words.last() == Some(&"PORT") && is_url)
}

fn take_flag(config: &mut Config, name: &str, value: &str) -> Result<(), ConfigProblem> {
    let place = SettingOrigin::Flag(name.to_owned());
    if let Some(alias) = find_alias(name) {
        config.origins.record(alias.of, place.clone());
        return (alias.amend)(config, value).map_err(|refusal| ConfigProblem {
            place,
            setting: None,
            what: refusal.client_message(),
            advice: None,
        });
    }
    match Setting::find(name).filter(|setting| setting.name == name) {
        Some(setting) => assign(config, setting, value, place),
        None => Err(unknown_setting_error(place, name, |setting| format!("--{}", setting.name))),
    }
}

fn assign(
    config: &mut Config,
    setting: &Setting,
    value: &str,
    place: SettingOrigin,
) -> Result<(), ConfigProblem> {
    if setting.reach == Mutability::FileOnly {
        let what = "is allowed only in the file".to_owned();
        return Err(ConfigProblem {
            place,
            setting: Some(setting.name.to_owned()),
            what,
            advice: None,
        });
    }
    if value.trim_ascii().is_empty() && SECURITY_SETTINGS.contains(&setting.name) {
        let what = "must not be empty".to_owned();
        let advice = Some("set a value, or remove the variable or option".to_owned());
        return Err(ConfigProblem { place, setting: Some(setting.name.to_owned()), what, advice });
    }
    (setting.parse)(config, value, setting.bounds)
        .map_err(|refusal| setting.invalid_value_error(place.clone(), Some(value), &refusal))?;
    config.origins.record(setting.name, place);
    Ok(())
}
