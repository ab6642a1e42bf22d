//! Tests for `CONFIG GET` and `CONFIG SET`. For settings that Redis has, the expected replies come
//! from a real Redis server.

use std::time::Duration;

use aryavarth::Durability;

use super::super::{
    Config, ConfigChanges, ConfigSources, LiveConfig, LogLevel, Mutability, RejectedChangeError,
    SETTINGS, SetError, SettingOrigin, is_secret,
};
use super::Scratch;

fn live() -> LiveConfig {
    LiveConfig::new(Config::default(), &ConfigSources::default())
}

fn set(live: &LiveConfig, pairs: &[(&str, &str)]) -> Result<ConfigChanges, SetError> {
    let pairs: Vec<_> =
        pairs.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes())).collect();
    live.set(&pairs, |_| Ok(()))
}

fn message(live: &LiveConfig, pairs: &[(&str, &str)]) -> String {
    set(live, pairs).unwrap_err().to_string()
}

/// Returns the value that `CONFIG GET` reports for `name`.
fn shown(live: &LiveConfig, name: &str) -> String {
    let found = live.get(&[name.as_bytes()], |_, _| panic!("no pattern"));
    assert_eq!(found.len(), 1, "{name}");
    found[0].1.clone()
}

/// A minimal substitute for the server's glob matcher, which supports only `prefix*`.
fn prefix(pattern: &[u8], name: &[u8]) -> bool {
    pattern.strip_suffix(b"*").is_some_and(|prefix| name.starts_with(prefix))
}

#[test]
fn the_memory_of_clients_may_be_a_part_of_maxmemory() {
    let live = LiveConfig::new(Config::default(), &ConfigSources::default());
    set(&live, &[("maxmemory", "200mb"), ("maxmemory-clients", "5%")]).unwrap();
    assert_eq!(live.hot_settings().max_client_memory(), Some(10 << 20));
    set(&live, &[("maxmemory", "100mb")]).unwrap();
    assert_eq!(live.hot_settings().max_client_memory(), Some(5 << 20));
    assert_eq!(live.get(&[b"maxmemory-clients"], |_, _| false)[0].1, "5%");
    set(&live, &[("maxmemory", "0")]).unwrap();
    assert_eq!(live.hot_settings().max_client_memory(), None);
    assert!(set(&live, &[("maxmemory-clients", "101%")]).is_err());
}

#[test]
fn get_answers_as_redis_does() {
    let live = live();
    for (name, value) in [
        ("maxclients", "10000"),
        ("bind", "127.0.0.1 -::1"),
        ("protected-mode", "yes"),
        ("proto-max-bulk-len", "536870912"),
        ("client-output-buffer-limit", "normal 0 0 0 pubsub 33554432 8388608 60"),
        ("notify-keyspace-events", ""),
        ("unixsocketperm", "0"),
        ("unixsocket", ""),
        ("requirepass", ""),
        ("tls-protocols", "TLSv1.2 TLSv1.3"),
        ("durability", "always"),
        ("appendfsync", "always"),
        ("loglevel", "notice"),
        ("log-level", "info"),
        ("slowlog-log-slower-than", "10000"),
        ("admin-address", "127.0.0.1:9121"),
        ("auth-timeout", "1m"),
        ("save", ""),
        ("appendonly", "yes"),
        ("databases", "16"),
        ("maxmemory", "0"),
        ("maxmemory-policy", "noeviction"),
    ] {
        assert_eq!(shown(&live, name), value, "{name}");
    }
    let none: Vec<(String, String)> = Vec::new();
    assert_eq!(live.get(&[b"nosuch", b"user"], prefix), none);
    // A setting that is requested by its exact name is returned with the client's spelling, whereas
    // one that matches a pattern is returned under its canonical name. No setting appears twice.
    let found = live.get(&[b"MAXCLIENTS", b"MAXC*", b"slowlog-l*", b"slowlog-m*"], prefix);
    let names: Vec<&str> = found.iter().map(|(name, _)| name.as_str()).collect();
    assert_eq!(names, ["MAXCLIENTS", "slowlog-log-slower-than", "slowlog-max-len"]);
    let all = live.get(&[b"*"], prefix);
    assert!(all.iter().any(|(name, _)| name == "requirepass"));
    assert!(all.iter().all(|(name, _)| name != "user"));
}

#[test]
fn set_changes_what_may_change() {
    let live = live();
    let changes = set(&live, &[("maxclients", "5"), ("TIMEOUT", "7"), ("tcp-keepalive", "300")]);
    let changes = changes.unwrap();
    assert_eq!(changes.names, ["timeout", "maxclients"]);
    assert_eq!(changes.set, ["maxclients", "timeout", "tcp-keepalive"]);
    assert!(changes.has_changed(|config| config.timeout));
    assert!(changes.has_changed(|config| (config.port, config.maxclients)));
    assert!(!changes.has_changed(|config| config.tcp_keepalive));
    assert_eq!((changes.before.maxclients, changes.after.maxclients), (10_000, 5));
    assert_eq!(live.snapshot().maxclients, 5);
    assert_eq!(live.snapshot().setting_origin("timeout"), SettingOrigin::Client);
    assert_eq!(live.hot_settings().max_clients(), 5);
    assert_eq!(live.hot_settings().idle_timeout(), Some(Duration::from_secs(7)));
}

#[test]
fn set_errors_match_redis() {
    let live = live();
    for (name, value, why) in [
        ("maxclients", "0", "argument must be between 1 and 1000000 inclusive"),
        ("maxclients", "abc", "argument couldn't be parsed into an integer"),
        ("maxclients", "", "argument couldn't be parsed into an integer"),
        ("maxclients", "+5", "argument couldn't be parsed into an integer"),
        ("proto-max-bulk-len", "abc", "argument must be a memory value"),
        ("client-query-buffer-limit", "-2mb", "argument must be a memory value"),
        ("proto-max-bulk-len", "1", "argument must be between 1048576 and 2147483648 inclusive"),
        (
            "slowlog-log-slower-than",
            "-5",
            "argument must be between -1 and 9223372036854775807 inclusive",
        ),
        ("timeout", "2147483648", "argument must be between 0 and 2147483647 inclusive"),
        ("port", "5", "can't set immutable config"),
        ("databases", "17", "can't set immutable config"),
        ("protected-mode", "maybe", "argument must be 'yes' or 'no'"),
        (
            "loglevel",
            "loud",
            "argument(s) must be one of the following: debug, verbose, notice, warning",
        ),
        ("appendfsync", "x", "argument(s) must be one of the following: everysec, always, no"),
        (
            "client-output-buffer-limit",
            "normal 1",
            "Wrong number of arguments in buffer limit configuration.",
        ),
        (
            "client-output-buffer-limit",
            "foo 1 1 1",
            "Invalid client class specified in buffer limit configuration.",
        ),
        (
            "client-output-buffer-limit",
            "normal x 1 1",
            "Error in hard, soft or soft_seconds setting in buffer limit configuration.",
        ),
    ] {
        let text = format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}");
        assert_eq!(message(&live, &[(name, value)]), text);
    }
}

#[test]
fn unknown_fixed_and_repeated_names_get_the_errors_of_redis() {
    let live = live();
    let unknown = "ERR Unknown option or number of arguments for CONFIG SET - 'nosuch'";
    let failed = |name: &str, why: &str| {
        format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}")
    };
    assert_eq!(message(&live, &[("nosuch", "1")]), unknown);
    assert_eq!(message(&live, &[("nosuch", "1"), ("port", "3")]), unknown);
    assert_eq!(message(&live, &[("timeout", "x"), ("nosuch", "1")]), unknown);
    let fixed = "can't set immutable config";
    assert_eq!(message(&live, &[("PORT", "3"), ("nosuch", "1")]), failed("PORT", fixed));
    let twice = [("timeout", "5"), ("TIMEOUT", "6")];
    assert_eq!(message(&live, &twice), failed("TIMEOUT", "duplicate parameter"));
    let twice = [("durability", "os"), ("appendfsync", "no")];
    assert_eq!(message(&live, &twice), failed("appendfsync", "duplicate parameter"));
    assert!(message(&live, &[("user", "alice")]).starts_with("ERR Unknown option"));
    let split = live.set(&[(b"a\r\nb", b"1")], |_| Ok(())).unwrap_err().to_string();
    assert!(!split.contains(['\r', '\n']), "{split}");
    let bytes = live.set(&[(b"requirepass", b"\xff")], |_| Ok(())).unwrap_err().to_string();
    assert_eq!(bytes, failed("requirepass", "argument must be UTF-8"));
}

#[test]
fn set_changes_all_or_nothing() {
    let live = live();
    let pairs = [("maxclients", "5"), ("timeout", "x")];
    assert!(message(&live, &pairs).contains("'timeout'"));
    assert_eq!((live.snapshot().maxclients, live.hot_settings().max_clients()), (10_000, 10_000));

    let decline = |changes: &ConfigChanges| {
        assert_eq!((changes.after.maxclients, changes.after.timeout.0), (5, 6));
        Err(RejectedChangeError { setting: "maxclients", why: "too few files".to_owned() })
    };
    let declined = live.set(&[(b"timeout", b"6"), (b"MaxClients", b"5")], decline).unwrap_err();
    let text = "ERR CONFIG SET failed (possibly related to argument 'MaxClients') - too few files";
    assert_eq!(declined.to_string(), text);
    assert_eq!((live.snapshot().maxclients, live.hot_settings().max_clients()), (10_000, 10_000));
    assert_eq!(live.snapshot().timeout.0, 0);
}

#[test]
fn set_rejects_conflicting_settings() {
    let scratch = Scratch::new(
        "tls-port = 1\ntls-key-file = 'k'\ntls-cert-file = 'c'\ntls-auth-clients = 'no'\n",
    );
    let live = scratch.live();
    let text = message(&live, &[("timeout", "1"), ("tls-auth-clients", "yes")]);
    assert!(
        text.contains("'tls-auth-clients') - the certificate authority for clients is missing"),
        "{text}"
    );
    let both = [("tls-auth-clients", "yes"), ("tls-ca-cert-file", "a")];
    let changes = set(&live, &both).unwrap();
    assert_eq!(changes.names, ["tls-ca-cert-file", "tls-auth-clients"]);
}

#[test]
fn redis_aliases_get_and_set_native_settings() {
    let live = live();
    set(&live, &[("appendfsync", "everysec")]).unwrap();
    assert_eq!(live.snapshot().durability, Durability::Interval(Duration::from_secs(1)));
    assert_eq!(shown(&live, "durability"), "interval:1s");
    set(&live, &[("durability", "interval:5ms")]).unwrap();
    assert_eq!(shown(&live, "appendfsync"), "everysec");
    let changes = set(&live, &[("appendfsync", "NO")]).unwrap();
    assert_eq!(changes.names, ["durability"]);
    assert_eq!(
        (shown(&live, "durability"), shown(&live, "appendfsync")),
        ("os".into(), "no".into())
    );
    for (word, level, back) in [
        ("verbose", LogLevel::Debug, "debug"),
        ("NOTICE", LogLevel::Info, "notice"),
        ("warning", LogLevel::Warn, "warning"),
        ("debug", LogLevel::Debug, "debug"),
        ("error", LogLevel::Error, "warning"),
        ("trace", LogLevel::Trace, "debug"),
    ] {
        set(&live, &[("loglevel", word)]).unwrap();
        assert_eq!(live.snapshot().log_level, level);
        assert_eq!(shown(&live, "loglevel"), back);
    }
}

#[test]
fn unsupported_client_classes_are_ignored() {
    let live = live();
    let name = "client-output-buffer-limit";
    set(&live, &[(name, "replica 1 1 1 pubsub 2 2 2")]).unwrap();
    assert_eq!(shown(&live, name), "normal 0 0 0 pubsub 2 2 2");
    set(&live, &[(name, "slave 1 1 1 NORMAL 1mb 2kb 3")]).unwrap();
    assert_eq!(shown(&live, name), "normal 1048576 2048 3 pubsub 2 2 2");
    let limits = live.snapshot().client_output_buffer_limit;
    assert_eq!(live.hot_settings().output_limit(), limits.normal);
    assert_eq!(live.hot_settings().subscriber_output_limit(), limits.pubsub);
}

#[test]
fn hot_settings_track_config_set() {
    let live = live();
    let second = Some(Duration::from_secs(1));
    set(
        &live,
        &[
            ("tcp-keepalive", "1"),
            ("timeout", "1"),
            ("maxclients", "2"),
            ("proto-max-bulk-len", "3mb"),
            ("client-query-buffer-limit", "4mb"),
            ("max-arguments", "50"),
            ("max-inline-length", "6kb"),
            ("maxmemory-clients", "8mb"),
            ("max-multi-commands", "9"),
            ("slowlog-log-slower-than", "1000000"),
            ("slowlog-max-len", "11"),
            ("latency-monitor-threshold", "1000"),
        ],
    )
    .unwrap();
    let hot = live.hot_settings();
    assert_eq!((hot.keepalive(), hot.idle_timeout(), hot.max_clients()), (second, second, 2));
    assert_eq!((hot.max_argument_length(), hot.query_buffer_limit()), (3 << 20, 4 << 20));
    assert_eq!((hot.max_arguments(), hot.max_inline_length()), (50, 6 << 10));
    assert_eq!(hot.max_client_memory(), Some(8 << 20));
    assert_eq!((hot.max_queued_commands(), hot.slowlog_max_len()), (9, 11));
    assert_eq!((hot.slowlog_threshold(), hot.latency_monitor_threshold()), (second, second));
    set(&live, &[("tcp-keepalive", "0"), ("timeout", "0"), ("maxmemory-clients", "0")]).unwrap();
    set(&live, &[("slowlog-log-slower-than", "-1"), ("latency-monitor-threshold", "0")]).unwrap();
    assert_eq!((hot.keepalive(), hot.idle_timeout(), hot.max_client_memory()), (None, None, None));
    assert_eq!((hot.slowlog_threshold(), hot.latency_monitor_threshold()), (None, None));
    set(&live, &[("slowlog-log-slower-than", "0")]).unwrap();
    assert_eq!(hot.slowlog_threshold(), Some(Duration::ZERO));
}

#[test]
fn every_live_setting_can_be_set_to_what_it_is() {
    let live = live();
    for setting in SETTINGS.iter().filter(|setting| setting.reach == Mutability::Live) {
        let value = shown(&live, setting.name);
        let changes = set(&live, &[(setting.name, &value)]).unwrap();
        assert_eq!(changes.names, Vec::<&str>::new(), "{}", setting.name);
    }
}

#[test]
fn secrets_are_known_by_name() {
    assert!(is_secret(b"REQUIREPASS"));
    assert!(!is_secret(b"maxclients") && !is_secret(b"nosuch") && !is_secret(b"\xff"));
}

#[test]
fn options_of_redis_are_listed_by_topic_whether_they_have_an_effect_or_not() {
    let all = live().get(&[b"*"], |_, _| true);
    let names = all.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(" ");
    for part in [
        "daemonize pidfile cluster-port supervised replicaof slaveof masterauth masteruser",
        "no-appendfsync-on-rewrite save dbfilename rdb-del-sync-files",
        "replica-priority slave-priority replica-read-only slave-read-only",
        "hash-max-listpack-value hash-max-ziplist-value hll-sparse-max-bytes",
        "primaryauth primaryuser server-cpulist",
    ] {
        assert!(names.contains(part), "{part}");
    }
}

/// Without this check, the server would accept a URL and later look for a local directory named
/// `s3:`.
#[test]
fn tls_client_files_cannot_be_urls() {
    for name in ["tls-client-cert-file", "tls-client-key-file"] {
        assert!(message(&live(), &[(name, "s3://a/b")]).contains("a URL, not a local path"));
    }
}
