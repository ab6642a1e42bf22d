//! Ensures that the server never starts without a security protection that the operator asked for.
//!
//! With several configuration sources, a password or TLS setting could be overridden, or ignored
//! because its variable is misspelled. Anything that asks for a protection is therefore recorded as
//! a request, and startup fails unless every request is met.
//!
//! ```text
//!  variables ─▶ requests ──┐
//!  all sources ─▶ Config ──┴─▶ an error for each request that the final settings do not meet
//! ```
//!
//! Requests are checked against the final settings, so the precedence of sources cannot silently
//! drop a protection.

use std::ffi::OsString;

use super::disk;
use super::error::{ConfigProblem, SettingOrigin};
use super::load::is_kubernetes_service_variable;
use super::spelling::closest_match;
use super::table::Config;
use super::types::Switch;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecurityFeature {
    Password,
    AclFile,
    Tls,
    DisabledCommands,
    LocalClients,
    ClusterSecret,
    SentinelPassword,
}

/// The names of the environment variables that request each security feature. The names are in
/// normalized form, without the prefix, separators or a trailing `FILE`.
const NAMES: [(SecurityFeature, &[&str]); 6] = [
    (
        SecurityFeature::Password,
        &[
            "password",
            "pass",
            "passwd",
            "pwd",
            "auth",
            "authpassword",
            "defaultpassword",
            "hostpassword",
            "rootpassword",
            "requirepass",
            "requirepassword",
        ],
    ),
    (SecurityFeature::AclFile, &["acl", "aclfile"]),
    (
        SecurityFeature::Tls,
        &[
            "tls",
            "ssl",
            "tlsenabled",
            "sslenabled",
            "enabletls",
            "usetls",
            "tlsport",
            "tlsportnumber",
            "tlscert",
            "tlskey",
            "tlsauthclients",
        ],
    ),
    (SecurityFeature::DisabledCommands, &["disablecommands", "renamecommand"]),
    (SecurityFeature::LocalClients, &["allowremoteconnections"]),
    (SecurityFeature::ClusterSecret, &["clustersecret"]),
];

/// Command-line options that enable a security feature. If one of them appears in the value of an
/// environment variable, the operator is assumed to want that feature.
const OPTIONS: [(SecurityFeature, &str); 4] = [
    (SecurityFeature::Password, "--requirepass"),
    (SecurityFeature::AclFile, "--aclfile"),
    (SecurityFeature::Tls, "--tls-port"),
    (SecurityFeature::DisabledCommands, "--rename-command"),
];

impl SecurityFeature {
    pub fn is_enabled_in(self, config: &Config) -> bool {
        match self {
            SecurityFeature::Password => config.has_password() || config.aclfile_requires_login(),
            SecurityFeature::AclFile => config.aclfile.is_some(),
            SecurityFeature::Tls => config.tls_port != 0,
            SecurityFeature::DisabledCommands => !config.redis.renamed_commands.is_empty(),
            SecurityFeature::LocalClients => {
                config.bind.iter().all(|bind| bind.address.is_loopback())
            }
            SecurityFeature::ClusterSecret => config.cluster_secret_file.is_some(),
            SecurityFeature::SentinelPassword => config.sentinel_password.reveal().is_some(),
        }
    }

    /// Returns a description of the protection and the name of the setting that enables it.
    fn description(self) -> (&'static str, &'static str) {
        match self {
            SecurityFeature::Password => ("a password", "requirepass"),
            SecurityFeature::AclFile => ("a file of users", "aclfile"),
            SecurityFeature::Tls => ("TLS", "tls-port"),
            SecurityFeature::DisabledCommands => ("disabled commands", "rename-command"),
            SecurityFeature::LocalClients => ("local clients only", "bind"),
            SecurityFeature::ClusterSecret => ("a cluster secret", "cluster-secret-file"),
            SecurityFeature::SentinelPassword => ("a Sentinel password", "sentinel-password"),
        }
    }
}

/// A security protection that the operator asked for, and where it was requested.
pub struct SecurityRequirement(pub SecurityFeature, pub SettingOrigin);

impl SecurityRequirement {
    /// Returns an error if `config` does not enable the requested protection.
    pub fn error_if_not_enabled(self, config: &Config) -> Option<ConfigProblem> {
        let SecurityRequirement(protection, place) = self;
        let (wanted, setting) = protection.description();
        let advice = match config.setting_origin(setting) {
            other if other == SettingOrigin::Default || other == place => {
                format!("set `{setting}`, or remove {place}")
            }
            other => format!("{other} overrides it: remove one of the two"),
        };
        let what = format!("asks for {wanted}, but the server would start without this protection");
        let problem = ConfigProblem { place, setting: None, what, advice: Some(advice) };
        (!protection.is_enabled_in(config)).then_some(problem)
    }
}

/// Returns the security features, such as a password or TLS, that the server's own configuration
/// sources ask for. Must be called before the Redis options are applied to `config`.
pub fn explicit_security_requirements(
    config: &Config,
    environment: &[(OsString, OsString)],
) -> Vec<SecurityRequirement> {
    use SecurityFeature::{AclFile, ClusterSecret, Password, SentinelPassword, Tls};
    let given = [Password, AclFile, Tls, ClusterSecret, SentinelPassword].into_iter();
    let given = given.filter(|protection| protection.is_enabled_in(config));
    let given = given.map(|it| SecurityRequirement(it, config.setting_origin(it.description().1)));
    let mut requests: Vec<SecurityRequirement> =
        given.filter(|it| it.1 != SettingOrigin::Default).collect();
    for (name, value) in environment {
        let name = name.to_string_lossy();
        if LOGIN_VARIABLES.contains(&name.as_ref()) {
            requests
                .push(SecurityRequirement(Password, SettingOrigin::Variable(name.into_owned())));
        } else if !name.starts_with(super::PREFIX) && !is_kubernetes_service_variable(&name, value)
        {
            requests.extend(implied_security_requirements(
                &["aryavarth"],
                &name,
                &value.to_string_lossy(),
            ));
        }
    }
    requests
}

/// Returns a TLS requirement if a certificate or key is configured that would otherwise go unused.
/// Must be called after all configuration sources have been applied.
pub fn implied_tls_requirement(config: &Config) -> Option<SecurityRequirement> {
    let is_for_source = config.setting_origin("tls-port") != SettingOrigin::Default
        || config.tls_replication == Switch::Yes;
    let files = [("tls-cert-file", &config.tls_cert_file), ("tls-key-file", &config.tls_key_file)];
    let (setting, _) = files.into_iter().find(|(_, path)| path.is_some() && !is_for_source)?;
    Some(SecurityRequirement(SecurityFeature::Tls, config.setting_origin(setting)))
}

/// The environment variables that hold the command-line client's credentials. If an operator sets
/// them for a server, they are taken as a sign that the server is meant to require a password.
pub const LOGIN_VARIABLES: [&str; 2] = ["ARYAVARTH_PASSWORD", "ARYAVARTH_USER"];

/// Returns the security features that an environment variable appears to ask for. A variable
/// qualifies if its name resembles a known one, even with a misspelled prefix, or if its value
/// contains a security option.
pub fn implied_security_requirements(
    prefixes: &[&str],
    name: &str,
    value: &str,
) -> Vec<SecurityRequirement> {
    let lower = name.trim().to_ascii_lowercase();
    let after_similar_prefix = || {
        let (first, rest) = lower.split_once(['_', '-', '.'])?;
        closest_match(first, prefixes.iter().copied()).map(|_| rest)
    };
    let after_prefix = || prefixes.iter().find_map(|prefix| lower.strip_prefix(prefix));
    let Some(rest) = after_similar_prefix().or_else(after_prefix) else { return Vec::new() };
    let rest = rest.replace(['_', '-', '.'], "");
    let rest = rest.trim_end_matches("file");
    // Require an exact match for short names, because unrelated short names often look alike.
    // Examples are `AUTH` and `AUTO`, or `TLS` and `TTL`.
    let is_like = |known: &&str| {
        let with_file = format!("{known}file");
        *known == rest
            || (known.len() > 6 && closest_match(rest, [*known, &with_file].into_iter()).is_some())
    };
    let is_wanted = |protection: SecurityFeature| match protection {
        SecurityFeature::LocalClients => parse_switch(value) == Some(Switch::No),
        _ => !value.is_empty() && parse_switch(value) != Some(Switch::No),
    };
    let by_name = NAMES.iter().filter(|(it, names)| is_wanted(*it) && names.iter().any(is_like));
    let words: Vec<&str> = value.split_whitespace().collect();
    let by_value = OPTIONS
        .iter()
        .filter(|(_, option)| words.windows(2).any(|pair| pair[0] == *option && pair[1] != "0"));
    let protections = by_name.map(|row| row.0).chain(by_value.map(|row| row.0));
    protections
        .map(|protection| SecurityRequirement(protection, SettingOrigin::Variable(name.to_owned())))
        .collect()
}

/// Parses a boolean in any of the spellings that are common in environment variables.
pub fn parse_switch(text: &str) -> Option<Switch> {
    match text.trim().to_ascii_lowercase().as_str() {
        "yes" | "true" | "on" | "1" => Some(Switch::Yes),
        "no" | "false" | "off" | "0" => Some(Switch::No),
        _ => None,
    }
}

impl Config {
    /// Returns whether `requirepass` or a `user` line requires clients to authenticate.
    pub(crate) fn has_password(&self) -> bool {
        self.requirepass.reveal().is_some()
            || self.user.iter().any(|it| locks_default_user(&it.line))
    }

    /// Returns whether the `aclfile` requires clients to authenticate. An unreadable file counts as
    /// `true`, because startup then fails later with a clearer error.
    pub(crate) fn aclfile_requires_login(&self) -> bool {
        let Some(path) = &self.aclfile else { return false };
        let Ok(bytes) = disk::read(path) else { return true };
        let text = String::from_utf8_lossy(&bytes);
        text.lines().filter_map(|line| line.trim().strip_prefix("user")).any(locks_default_user)
    }

    /// Returns the name of an enabled setting that restricts client access, if any. An attacker
    /// could bypass such a setting by joining the cluster as a node.
    pub fn active_access_control_setting(&self) -> Option<&'static str> {
        use SecurityFeature::{AclFile, DisabledCommands, LocalClients, SentinelPassword, Tls};
        let has_remote_peers = self.peer_address.is_some_and(|peer| !peer.ip().is_loopback());
        let row = |it: SecurityFeature| (it.is_enabled_in(self), it.description().1);
        let settings = [
            (self.requirepass.reveal().is_some(), "requirepass"),
            (!self.user.is_empty(), "user"),
            row(AclFile),
            row(Tls),
            row(DisabledCommands),
            row(SentinelPassword),
            (has_remote_peers && self.protected_mode == Switch::Yes, "protected-mode"),
            (has_remote_peers && LocalClients.is_enabled_in(self), "bind"),
        ];
        settings.into_iter().find_map(|(is_set, name)| is_set.then_some(name))
    }
}

/// Returns whether `line` defines the `default` user in a way that requires authentication.
fn locks_default_user(line: &str) -> bool {
    let words: Vec<&str> = line.split_ascii_whitespace().collect();
    let has = |rule: &str| words.iter().any(|word| word.eq_ignore_ascii_case(rule));
    words.first() == Some(&"default") && !(has("on") && has("nopass"))
}
