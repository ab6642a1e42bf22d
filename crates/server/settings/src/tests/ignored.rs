//! Checks that every Redis option that affects replies is either honored or rejected.

use std::ffi::OsString;

use super::super::redis::{RESTRICTED, ignored_option_groups};
use super::super::{Config, ConfigSources, LiveConfig, RedisInvocation, Setting};
use super::Scratch;

/// Redis options that are honored. The server's tests cover the effect of each.
const OBEYED: &str = "aof-load-truncated availability-zone hll-sparse-max-bytes replica-serve-stale-data \
    slowlog-entry-max-argc slowlog-entry-max-string-len stop-writes-on-bgsave-error \
    stream-idmp-duration stream-idmp-maxsize stream-node-max-bytes stream-node-max-entries unixsocketgroup";

const CLUSTER: &str = "--cluster-enabled yes";

/// Configurations that must be rejected. Each tuple holds the other options in effect, the name of
/// the option under test, and its rejected value.
const REFUSED: [(&str, &str, &str); 19] = [
    ("", "replica-read-only", "no"),
    ("", "import-mode", "yes"),
    ("", "lua-enable-deprecated-api", "yes"),
    ("", "lua-enable-insecure-api", "yes"),
    ("", "search-min-stem-len", "3"),
    ("", "search-multi-text-slop", "1"),
    ("", "locale-collate", "de_DE.UTF-8"),
    ("", "stream-node-max-entries", "0"),
    ("", "stream-node-max-bytes", "8192"),
    ("--tls-replication yes", "tls-ca-cert-dir", "/own"),
    (CLUSTER, "cluster-allow-reads-when-down", "yes"),
    (CLUSTER, "cluster-replica-no-failover", "yes"),
    (CLUSTER, "cluster-databases", "17"),
    (CLUSTER, "cluster-preferred-endpoint-type", "unknown-endpoint"),
    ("--cluster-enabled yes --announce-address a:1", "cluster-announce-client-ipv4", "10.0.0.1"),
    ("--cluster-enabled yes --announce-address a:1", "cluster-announce-client-ipv6", "::1"),
    (CLUSTER, "cluster-announce-client-port", "7"),
    (CLUSTER, "cluster-announce-client-tls-port", "7"),
    (CLUSTER, "cluster-announce-tls-port", "7"),
];

fn start(line: &str) -> Result<Config, String> {
    let call = RedisInvocation::parse(line.split_whitespace().map(OsString::from));
    let Ok(RedisInvocation::Serve(arguments)) = call else { panic!("{line}") };
    Config::load(&ConfigSources { redis: Some(arguments), ..ConfigSources::default() })
        .map_err(|it| it.to_string())
}

#[test]
fn unsupported_values_are_rejected_at_startup_and_at_runtime() {
    for (others, name, value) in REFUSED {
        let error = start(&format!("{others} --{name} {value}")).unwrap_err();
        assert!(error.contains(name), "{error}");
        let live = LiveConfig::new(start(others).unwrap(), &ConfigSources::default());
        let error = live.set(&[(name.as_bytes(), value.as_bytes())], |_| Ok(())).unwrap_err();
        assert!(error.to_string().contains(name), "{error}");
    }
    for name in RESTRICTED.iter().map(|it| it.option.name) {
        assert!(REFUSED.iter().any(|case| case.1 == name), "{name} has no case");
    }
    assert!(Scratch::new("replica-read-only = false").load().is_err());
    assert!(start("--notify-keyspace-events Eo").is_err());
    assert!(
        start("--cluster-enabled yes --tls-cluster yes")
            .unwrap_err()
            .contains("peer-tls-cert-file")
    );
}

#[test]
fn a_value_that_the_server_honors_is_accepted() {
    for line in [
        "--maxmemory-policy allkeys-lrm",
        "--locale-collate C.UTF-8 --tls-ca-cert-dir /own --notify-keyspace-events Ea",
        "--cluster-replica-no-failover yes --cluster-announce-port 7 --tls-cluster yes",
        "--cluster-enabled yes --cluster-databases 16 --tls-cluster no --cluster-announce-port 6379",
    ] {
        start(line).unwrap();
    }
}

#[test]
fn a_node_announces_the_address_that_redis_would() {
    for (options, address) in [
        ("--cluster-announce-ip 10.0.0.1", "10.0.0.1:6379"),
        (
            "--cluster-announce-port 7 --cluster-announce-ip 10.0.0.1 --cluster-announce-hostname a",
            "10.0.0.1:7",
        ),
        (
            "--cluster-announce-hostname a --cluster-preferred-endpoint-type hostname --port 8",
            "a:8",
        ),
        ("--cluster-announce-ip 10.0.0.1 --cluster-announce-client-ipv4 10.0.0.2", "10.0.0.2:6379"),
        ("--cluster-announce-ip 10.0.0.1 --announce-address b:9", "b:9"),
    ] {
        assert_eq!(
            start(&format!("{options} {CLUSTER}")).unwrap().display_value("announce-address"),
            address
        );
    }
}

/// Fails when an option is added to the ignored list, to force a review. An option may be ignored
/// only if the sole differences that clients can see are in timing, in statistics, or in extra data
/// being retained. Any other option belongs in `table.rs` or `restricted.rs`.
#[test]
fn only_reviewed_options_are_ignored() {
    let ignored: Vec<&str> =
        ignored_option_groups().flat_map(|it| it.options).map(|it| it.name).collect();
    let reviewed: Vec<&str> = include_str!("ignored.txt").lines().collect();
    for name in &ignored {
        assert!(reviewed.contains(name), "{name} is ignored without a review");
    }
    for name in OBEYED.split_whitespace() {
        assert!(Setting::find(name).is_some() && !reviewed.contains(&name), "{name}");
    }
    assert!(REFUSED.iter().all(|case| !reviewed.contains(&case.1)));
}
