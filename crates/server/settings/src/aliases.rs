//! Redis setting names that map onto this server's own settings, with their values translated in
//! both directions.

use std::borrow::Cow;
use std::net::IpAddr;
use std::time::Duration;

use aryavarth::Durability;
use aryavarth_topology::Address;

use super::refusal::InvalidValue;
use super::table::Config;
use super::types::{LogLevel, Milliseconds, Switch};

/// A Redis name for a setting of this server.
pub struct Alias {
    /// The name that Redis uses.
    pub name: &'static str,
    /// The name of the native setting that this alias maps to.
    pub of: &'static str,
    /// Documentation of how the Redis values map to the native ones.
    pub help: &'static str,
    /// Formats the native setting as the equivalent Redis value.
    pub show: fn(&Config) -> String,
    /// Updates the native setting from a Redis value.
    pub amend: fn(&mut Config, &str) -> Result<(), InvalidValue>,
}

pub const ALIASES: [Alias; 8] = [
    Alias {
        name: "appendfsync",
        of: "durability",
        help: "`always` maps to `always`, `everysec` to `interval:1s` and `no` to `os`; any \
               interval is reported as `everysec`",
        show: |config| {
            let word = match config.durability {
                Durability::Always => "always",
                Durability::Interval(_) => "everysec",
                Durability::Os => "no",
            };
            word.to_owned()
        },
        amend: |config, text| {
            config.durability = match text.to_ascii_lowercase().as_str() {
                "always" => Durability::Always,
                "everysec" => Durability::Interval(Duration::from_secs(1)),
                "no" => Durability::Os,
                _ => return Err(InvalidValue::NotOneOf(&["everysec", "always", "no"])),
            };
            Ok(())
        },
    },
    Alias {
        name: "cluster-announce-hostname",
        of: "announce-address",
        help: "the host, if it is a host name; used at startup with \
               `cluster-preferred-endpoint-type hostname`",
        show: |config| announced_host(config, HostKind::Name),
        amend: |_, _| Err(READ_ONLY_ALIAS),
    },
    Alias {
        name: "cluster-announce-ip",
        of: "announce-address",
        help: "the host, if it is an IP address",
        show: |config| announced_host(config, HostKind::Address),
        amend: |_, _| Err(READ_ONLY_ALIAS),
    },
    Alias {
        name: "cluster-announce-port",
        of: "announce-address",
        help: "the port, or 0 if no address is set",
        show: |config| config.announce_address.as_ref().map_or(0, Address::port).to_string(),
        amend: |_, _| Err(READ_ONLY_ALIAS),
    },
    Alias {
        name: "cluster-enabled",
        of: "cluster",
        help: "identical, except that it is reported as `no` on a replicated server",
        show: |config| match config.replicated {
            Switch::Yes => Switch::No.word().to_owned(),
            Switch::No => config.cluster.word().to_owned(),
        },
        amend: |config, text| {
            config.cluster = Switch::from_word(&text.to_ascii_lowercase())
                .ok_or(InvalidValue::NotOneOf(&["yes", "no"]))?;
            Ok(())
        },
    },
    Alias {
        name: "loglevel",
        of: "log-level",
        help: "`warning` maps to `warn`, `notice` to `info` and `verbose` to `debug`; `error` is \
               reported as `warning`, and `trace` as `debug`",
        show: |config| {
            let word = match config.log_level {
                LogLevel::Error | LogLevel::Warn => "warning",
                LogLevel::Info => "notice",
                LogLevel::Debug | LogLevel::Trace => "debug",
            };
            word.to_owned()
        },
        amend: |config, text| {
            config.log_level = match text.to_ascii_lowercase().as_str() {
                "verbose" => LogLevel::Debug,
                "notice" => LogLevel::Info,
                "warning" => LogLevel::Warn,
                "nothing" => LogLevel::Error,
                word => LogLevel::from_word(word)
                    .ok_or(InvalidValue::NotOneOf(&["debug", "verbose", "notice", "warning"]))?,
            };
            Ok(())
        },
    },
    Alias {
        name: "lua-time-limit",
        of: "busy-reply-threshold",
        help: "identical",
        show: |config| config.busy_reply_threshold.0.to_string(),
        amend: |config, text| {
            let number = text.parse::<i64>().ok().filter(|number| *number >= 0);
            config.busy_reply_threshold = Milliseconds(number.ok_or(InvalidValue::NotInteger)?);
            Ok(())
        },
    },
    Alias {
        name: "tls-cluster",
        of: "peer-tls-cert-file",
        help: "`yes` if a certificate is set; a node refuses to start with `yes` and no certificate",
        show: secures_peers,
        amend: |_, _| Err(READ_ONLY_ALIAS),
    },
];

/// The error for an attempt to set a read-only alias, whose value is derived from another setting.
pub const READ_ONLY_ALIAS: InvalidValue = InvalidValue::Other(Cow::Borrowed(
    "it follows from another setting: see docs/configuration.md",
));

#[derive(Clone, Copy, PartialEq, Eq)]
enum HostKind {
    Name,
    Address,
}

/// Returns the announced host if it is of the `wanted` kind, and an empty string otherwise.
fn announced_host(config: &Config, wanted: HostKind) -> String {
    let host = config.announce_address.as_ref().map_or("", Address::host);
    let is_address = host.parse::<IpAddr>().is_ok();
    let kind = if is_address { HostKind::Address } else { HostKind::Name };
    if kind == wanted { host.to_owned() } else { String::new() }
}

fn secures_peers(config: &Config) -> String {
    let switch = if config.peer_tls_cert_file.is_some() { Switch::Yes } else { Switch::No };
    switch.word().to_owned()
}

/// Looks up an alias by name, ignoring case.
pub fn find_alias(name: &str) -> Option<&'static Alias> {
    const { &ALIASES }.iter().find(|alias| alias.name.eq_ignore_ascii_case(name))
}

/// Returns the setting to use in a configuration file instead of the Redis name `name`.
pub fn native_setting_name(name: &str) -> Option<&'static str> {
    find_alias(&name.replace('_', "-")).map(|alias| alias.of)
}
