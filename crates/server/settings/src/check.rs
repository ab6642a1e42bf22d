//! Detects conflicts between settings that are individually valid.

use std::time::Duration;

use aryavarth::Options;
use aryavarth_topology::CLUSTERED_DATABASES;

use super::error::{ConfigProblem, SettingOrigin};
use super::table::Config;
use super::types::{ClientCertificatePolicy, Compression, SavePoints, Switch};

/// How long the change stream is retained for backups if `changes-keep` is not set.
const CHANGES_KEPT_FOR_BACKUPS: Duration = Duration::from_secs(3600);

/// A conflict between settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingConflict {
    /// The setting that most likely has to change.
    pub setting: &'static str,
    pub what: &'static str,
    /// How the user can resolve the conflict.
    pub advice: &'static str,
}

impl SettingConflict {
    /// Converts the conflict into a startup error that points to where the setting was given.
    pub fn to_config_problem(&self, config: &Config) -> ConfigProblem {
        ConfigProblem {
            place: config.setting_origin(self.setting),
            setting: Some(self.setting.to_owned()),
            what: self.what.to_owned(),
            advice: Some(self.advice.to_owned()),
        }
    }
}

/// Returns all conflicts between the settings in `config`.
pub fn find_conflicts(config: &Config) -> Vec<SettingConflict> {
    let with_tls = config.tls_port != 0;
    let with_tcp = !config.bind.is_empty() && (config.port != 0 || with_tls);
    let authenticates = config.tls_auth_clients != ClientCertificatePolicy::No;
    let with_sentinel = config.sentinel_port != 0;
    let rules = [
        (
            !with_tcp && config.unixsocket.is_none(),
            SettingConflict {
                setting: "port",
                what: "there is no address to listen on",
                advice: "set `bind` with `port` or `tls-port`, or set `unixsocket`",
            },
        ),
        (
            with_tls && config.port == config.tls_port,
            SettingConflict {
                setting: "tls-port",
                what: "the same as `port`",
                advice: "use another port, or set `port` to 0",
            },
        ),
        (
            with_tls && config.tls_cert_file.is_none(),
            SettingConflict {
                setting: "tls-port",
                what: "the certificate is missing",
                advice: "set `tls-cert-file`",
            },
        ),
        (
            with_tls && config.tls_key_file.is_none(),
            SettingConflict {
                setting: "tls-port",
                what: "the private key is missing",
                advice: "set `tls-key-file`",
            },
        ),
        (
            with_tls && authenticates && config.tls_ca_cert_file.is_none(),
            SettingConflict {
                setting: "tls-auth-clients",
                what: "the certificate authority for clients is missing",
                advice: "set `tls-ca-cert-file`, or set `tls-auth-clients` to no",
            },
        ),
        (
            with_sentinel && config.replicated == Switch::No,
            SettingConflict {
                setting: "sentinel-port",
                what: "only a node of a replicated server has a Sentinel port",
                advice: "set `replicated`, or set `sentinel-port` to 0",
            },
        ),
        (
            with_sentinel && !with_tcp,
            SettingConflict {
                setting: "sentinel-port",
                what: "the server has no port to which it could send clients",
                advice: "set `bind` with `port` or `tls-port`",
            },
        ),
        (
            with_sentinel && [config.port, config.tls_port].contains(&config.sentinel_port),
            SettingConflict {
                setting: "sentinel-port",
                what: "the same as `port` or `tls-port`",
                advice: "use another port, such as 26379",
            },
        ),
        (
            config.forward_port != 0
                && [config.port, config.tls_port, config.sentinel_port]
                    .contains(&config.forward_port),
            SettingConflict {
                setting: "forward-port",
                what: "the same as `port`, `tls-port` or `sentinel-port`",
                advice: "use another port",
            },
        ),
        (
            config.aclfile.is_some() && !config.user.is_empty(),
            SettingConflict {
                setting: "user",
                what: "there are also users in `aclfile`",
                advice: "define all users in one of the two",
            },
        ),
        (
            config.cluster == Switch::Yes && config.databases > CLUSTERED_DATABASES,
            SettingConflict {
                setting: "databases",
                what: "a cluster has at most 16 databases",
                advice: "set `databases` to 16 or less",
            },
        ),
        (
            config.cluster == Switch::Yes
                && config.replicated == Switch::No
                && !config.save.is_empty(),
            SettingConflict {
                setting: "save",
                what: "a sharded cluster writes no RDB file",
                advice: "remove `save`, and set `backup-to` for backups",
            },
        ),
        (
            (1..32 << 20).contains(&config.memory.0),
            SettingConflict {
                setting: "memory",
                what: "the server needs at least 32mb",
                advice: "write a size with its unit, such as 512mb",
            },
        ),
        (
            (1..8 << 20).contains(&config.script_memory_limit.0),
            SettingConflict {
                setting: "script-memory-limit",
                what: "scripts need at least 8mb",
                advice: "raise the limit, or set it to 0 to derive it from `memory`",
            },
        ),
    ];
    let broken = rules.into_iter().filter_map(|(broken, mismatch)| broken.then_some(mismatch));
    broken.chain(super::redis::unsupported_values(config)).collect()
}

impl Config {
    /// Returns how long the change stream retains changes, or `None` if the server does not record
    /// them.
    pub fn change_retention(&self) -> Option<Duration> {
        let for_backups = self.backup_to.reveal().map(|_| CHANGES_KEPT_FOR_BACKUPS);
        self.changes_keep.nonzero_duration().or(for_backups)
    }

    /// Returns whether keys are evicted when the data reaches `maxmemory`.
    pub fn is_cache(&self) -> bool {
        self.maxmemory.0 > 0 && self.maxmemory_policy != crate::EvictionPolicy::NoEviction
    }

    /// Returns the `save` setting if the operator set it explicitly.
    pub fn configured_save_points(&self) -> Option<&SavePoints> {
        (self.setting_origin("save") != SettingOrigin::Default).then_some(&self.save)
    }

    /// Returns the `appendonly` setting if the operator set it explicitly.
    pub fn configured_appendonly(&self) -> Option<Switch> {
        (self.setting_origin("appendonly") != SettingOrigin::Default).then_some(self.appendonly)
    }

    /// Returns whether the operator explicitly disabled both RDB and AOF persistence.
    pub fn disables_persistence(&self) -> bool {
        self.configured_save_points().is_some_and(SavePoints::is_empty)
            && self.configured_appendonly() == Some(Switch::No)
    }

    /// Returns the maximum number of connections to the Sentinel port, or 0 if that port is
    /// disabled.
    pub fn max_sentinel_connections(&self) -> u32 {
        if self.sentinel_port == 0 { 0 } else { self.sentinel_maxclients }
    }

    /// Returns the options for opening the store. The key and value size limits are left out
    /// because they apply only to clients: a node must accept any entry that another node has
    /// logged.
    pub fn store_options(&self) -> Options {
        Options::default()
            .durability(self.durability)
            .segment_size(self.segment_size.0)
            .compaction_trigger(self.compaction_trigger)
            .compaction_budget(self.compaction_budget.0)
            .checkpoint_interval(self.checkpoint_interval.0)
            .compression(match self.compression {
                Compression::Auto => aryavarth::Compression::Auto,
                Compression::Always => aryavarth::Compression::Always,
                Compression::Never => aryavarth::Compression::Never,
            })
    }
}
