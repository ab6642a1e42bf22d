//! Redis options for which only some values are supported. A value that requests unimplemented
//! behavior is rejected, both at startup and by `CONFIG SET`. The default value is always accepted.

use super::super::check::SettingConflict;
use super::super::table::Config;
use super::super::types::Switch::{No, Yes};
use super::options::{INT, RedisOption, immutable_option, mutable_option};
use super::rule::ValueRule::{Switch, Text, Whole, Word};

pub struct RestrictedOption {
    pub option: RedisOption,
    /// Returns whether the server already behaves as the given non-default value requests, in which
    /// case the value is accepted.
    holds: fn(&Config, &str) -> bool,
    pub what: &'static str,
    pub advice: &'static str,
}

const fn only_default(
    option: RedisOption,
    what: &'static str,
    advice: &'static str,
) -> RestrictedOption {
    RestrictedOption { option, holds: |_, _| false, what, advice }
}

/// Declares an option that must keep its default in a cluster. A standalone server ignores it, as
/// Redis does.
const fn only_default_in_cluster(
    option: RedisOption,
    what: &'static str,
    advice: &'static str,
) -> RestrictedOption {
    RestrictedOption { option, holds: |config, _| config.cluster == No, what, advice }
}

const fn announced(option: RedisOption) -> RestrictedOption {
    let holds = |config: &Config, value: &str| {
        let is_port = |port: u16| port.to_string() == value;
        match &config.announce_address {
            _ if config.cluster == No => true,
            Some(address) => address.host() == value || is_port(address.port()),
            None => is_port(config.port) || is_port(config.tls_port),
        }
    };
    let what = "a node has one address for all clients, which it gets at its start";
    RestrictedOption { option, holds, what, advice: "set `announce-address` instead" }
}

const REMOVE: &str = "remove the option";
const SANDBOX: &str = "scripts never get the functions that can leave their sandbox";

pub static RESTRICTED: &[RestrictedOption] = &[
    only_default(
        mutable_option("replica-read-only", Switch, "yes"),
        "a replica takes no writes",
        "remove the option, and write to the primary",
    ),
    only_default(
        mutable_option("import-mode", Switch, "no"),
        "expiry and eviction cannot be suspended",
        "remove the option, and copy the data with `REPLICAOF` or `aryavarth migrate`",
    ),
    only_default(mutable_option("lua-enable-deprecated-api", Switch, "no"), SANDBOX, REMOVE),
    only_default(mutable_option("lua-enable-insecure-api", Switch, "no"), SANDBOX, REMOVE),
    only_default(
        mutable_option("search-min-stem-len", Whole(2, INT), "4"),
        "words are stemmed from four bytes on",
        REMOVE,
    ),
    only_default(
        mutable_option("search-multi-text-slop", Whole(0, INT), "100"),
        "the texts of one field are 100 words apart",
        REMOVE,
    ),
    RestrictedOption {
        option: mutable_option("locale-collate", Text, ""),
        holds: |_, locale| locale == "POSIX" || locale.split('.').next() == Some("C"),
        what: "`SORT` and scripts compare bytes, as in the locale C",
        advice: "remove the option, or set it to C",
    },
    RestrictedOption {
        option: mutable_option("tls-ca-cert-dir", Text, ""),
        holds: |config, directory| {
            let uses_system = config.tls_replication == Yes && config.tls_ca_cert_file.is_none();
            !uses_system || directory.trim_end_matches('/') == "/etc/ssl/certs"
        },
        what: "the directory is not read, so a primary would be checked against the authorities of the system",
        advice: "put the certificates into `tls-ca-cert-file`",
    },
    only_default_in_cluster(
        mutable_option("cluster-allow-reads-when-down", Switch, "no"),
        "a shard without a majority answers no reads",
        REMOVE,
    ),
    only_default_in_cluster(
        mutable_option("cluster-replica-no-failover", Switch, "no"),
        "each replica of a shard may be elected",
        "remove the option, and set `leader-zone` to prefer some nodes",
    ),
    RestrictedOption {
        option: immutable_option("cluster-databases", Whole(1, INT), "1"),
        holds: |config, count| {
            config.cluster == No || count.parse().is_ok_and(|count: u16| count <= config.databases)
        },
        what: "a cluster has as many databases as `databases` says, and at most 16",
        advice: "use fewer databases",
    },
    RestrictedOption {
        option: mutable_option(
            "cluster-preferred-endpoint-type",
            Word(&["ip", "hostname", "unknown-endpoint"]),
            "ip",
        ),
        holds: |config, kind| {
            let has_name = || !config.display_value("cluster-announce-hostname").is_empty();
            config.cluster == No || kind == "hostname" && has_name()
        },
        what: "clients get the host that the node has announced at its start",
        advice: "start with `cluster-announce-hostname`, or remove the option",
    },
    announced(mutable_option("cluster-announce-client-ipv4", Text, "")),
    announced(mutable_option("cluster-announce-client-ipv6", Text, "")),
    announced(mutable_option("cluster-announce-client-port", Whole(0, 65_535), "0")),
    announced(mutable_option("cluster-announce-client-tls-port", Whole(0, 65_535), "0")),
    announced(mutable_option("cluster-announce-tls-port", Whole(0, 65_535), "0")),
];

/// Returns a conflict for each option whose value the server cannot honor.
pub fn unsupported_values(config: &Config) -> impl Iterator<Item = SettingConflict> {
    RESTRICTED.iter().filter_map(|RestrictedOption { option, holds, what, advice }| {
        let value = config.redis.get(option);
        let is_met = value == option.default || holds(config, value);
        (!is_met).then_some(SettingConflict { setting: option.name, what, advice })
    })
}
