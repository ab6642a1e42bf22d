//! Redis options that have no equivalent setting here. Clients and tools set and read them, so
//! their values are stored, but they have no effect.
//!
//! An option belongs here only if ignoring it is visible to clients solely through timing,
//! statistics, or this server retaining or serving more. Any other option belongs in `table.rs` or
//! `restricted.rs`.

use super::later_options::LATER_GROUPS;
use super::restricted::RESTRICTED;
use super::rule::Rule;
use super::rule::Rule::{Near, Scores, Size, Switch, Text, Whole, Word};

/// A Redis option that is accepted for compatibility.
#[derive(Debug)]
pub struct RedisOption {
    pub name: &'static str,
    pub rule: Rule,
    /// The default value, as `CONFIG GET` reports it.
    pub default: &'static str,
    /// Whether `CONFIG SET` can change the option.
    pub is_live: bool,
}

/// Options that have no effect for the same reason.
pub struct Group {
    pub why: &'static str,
    pub options: &'static [RedisOption],
}

pub(super) const INT: i64 = i32::MAX as i64;
pub(super) const LONG: i64 = i64::MAX;

pub(super) const fn live(name: &'static str, rule: Rule, default: &'static str) -> RedisOption {
    RedisOption { name, rule, default, is_live: true }
}

/// Declares an option that can only be set at startup.
pub(super) const fn fixed(name: &'static str, rule: Rule, default: &'static str) -> RedisOption {
    RedisOption { name, rule, default, is_live: false }
}

const PERMISSION: Rule = Word(&["no", "yes", "local"]);
const FACILITIES: Rule =
    Word(&["user", "local0", "local1", "local2", "local3", "local4", "local5", "local6", "local7"]);

static GROUPS: &[Group] = &[
    Group {
        why: "the log is the database: every write is logged regardless of these options",
        options: &[
            live("aof-disable-auto-gc", Switch, "no"),
            live("aof-rewrite-incremental-fsync", Switch, "yes"),
            live("aof-timestamp-enabled", Switch, "no"),
            live("aof-use-rdb-preamble", Switch, "yes"),
            live("auto-aof-rewrite-min-size", Size(0, LONG), "67108864"),
            live("auto-aof-rewrite-percentage", Whole(0, INT), "100"),
            live("no-appendfsync-on-rewrite", Switch, "no"),
        ],
    },
    Group {
        why: "RDB files are always written in the same way",
        options: &[
            live("rdb-del-sync-files", Switch, "no"),
            live("rdb-save-incremental-fsync", Switch, "yes"),
            fixed("rdbchecksum", Switch, "yes"),
            live("rdbcompression", Switch, "yes"),
        ],
    },
    Group {
        why: "`maxmemory-policy` needs no tuning here, and applies to all nodes of a cluster",
        options: &[
            live("maxmemory-eviction-tenacity", Whole(0, 100), "10"),
            live("maxmemory-samples", Whole(1, INT), "5"),
            live("lfu-decay-time", Whole(0, INT), "1"),
            live("lfu-log-factor", Whole(0, INT), "10"),
            live("replica-ignore-maxmemory", Switch, "yes"),
        ],
    },
    Group {
        why: "deleting a value takes the same time regardless of its size",
        options: &[
            live("lazyfree-lazy-eviction", Switch, "no"),
            live("lazyfree-lazy-expire", Switch, "no"),
            live("lazyfree-lazy-server-del", Switch, "no"),
            live("lazyfree-lazy-user-del", Switch, "no"),
            live("lazyfree-lazy-user-flush", Switch, "no"),
            live("replica-lazy-flush", Switch, "no"),
        ],
    },
    Group {
        why: "they only affect how data reaches a replica; after an error, a replica resynchronizes \
              from a new snapshot",
        options: &[
            live(
                "propagation-error-behavior",
                Word(&["ignore", "panic-on-replicas", "panic"]),
                "ignore",
            ),
            live("repl-disable-tcp-nodelay", Switch, "no"),
            live("repl-diskless-sync", Switch, "yes"),
            live("repl-diskless-sync-delay", Whole(0, INT), "5"),
            live("repl-diskless-sync-max-replicas", Whole(0, INT), "0"),
            live("replica-ignore-disk-write-errors", Switch, "no"),
        ],
    },
    Group {
        why: "the cluster manages shards and failovers automatically",
        options: &[
            live("cluster-allow-replica-migration", Switch, "yes"),
            live("cluster-announce-bus-port", Whole(0, 65_535), "0"),
            live("cluster-announce-human-nodename", Text, ""),
            fixed("cluster-config-file", Text, "nodes.conf"),
            live("cluster-link-sendbuf-limit", Size(0, LONG), "0"),
            live("cluster-migration-barrier", Whole(0, INT), "1"),
            live("cluster-node-timeout", Whole(0, LONG), "15000"),
            live("cluster-replica-validity-factor", Whole(0, INT), "10"),
        ],
    },
    Group {
        why: "a shard with a quorum stays available regardless of the other shards",
        options: &[
            live("cluster-allow-pubsubshard-when-down", Switch, "yes"),
            live("cluster-require-full-coverage", Switch, "yes"),
        ],
    },
    Group {
        why: "the storage format of lists is not configurable",
        options: &[live("list-compress-depth", Whole(0, INT), "0")],
    },
    Group {
        why: "TLS supports only secure ciphers and unencrypted private keys",
        options: &[
            live("tls-ciphers", Text, ""),
            live("tls-ciphersuites", Text, ""),
            live("tls-client-key-file-pass", Text, ""),
            live("tls-dh-params-file", Text, ""),
            live("tls-key-file-pass", Text, ""),
            live("tls-prefer-server-ciphers", Switch, "no"),
            live("tls-session-cache-size", Whole(0, INT), "20480"),
            live("tls-session-cache-timeout", Whole(0, INT), "300"),
            live("tls-session-caching", Switch, "yes"),
        ],
    },
    Group {
        why: "these tasks are unnecessary, or left to the operating system and service manager",
        options: &[
            fixed("always-show-logo", Switch, "no"),
            fixed("aof_rewrite_cpulist", Text, ""),
            fixed("bgsave_cpulist", Text, ""),
            fixed("bio_cpulist", Text, ""),
            fixed("server_cpulist", Text, ""),
            live("bind-source-addr", Text, ""),
            live("crash-log-enabled", Switch, "yes"),
            live("crash-memcheck-enabled", Switch, "yes"),
            fixed("disable-thp", Switch, "yes"),
            live("ignore-warnings", Text, ""),
            live("oom-score-adj", Word(&["no", "yes", "relative", "absolute"]), "no"),
            live("oom-score-adj-values", Scores, "0 200 800"),
            live("proc-title-template", Text, "{title} {listen-addr} {server-mode}"),
            fixed("set-proc-title", Switch, "yes"),
            live("socket-mark-id", Whole(0, u32::MAX as i64), "0"),
            fixed("syslog-enabled", Switch, "no"),
            fixed("syslog-facility", FACILITIES, "local0"),
            fixed("syslog-ident", Text, "redis"),
        ],
    },
    Group {
        why: "the server always notifies a service manager that has set `NOTIFY_SOCKET`",
        options: &[fixed("supervised", Word(&["upstart", "systemd", "auto", "no"]), "no")],
    },
    Group {
        why: "the server does this work automatically when needed",
        options: &[
            live("active-defrag-cycle-max", Whole(1, 99), "25"),
            live("active-defrag-cycle-min", Whole(1, 99), "1"),
            live("active-defrag-ignore-bytes", Size(1, LONG), "104857600"),
            live("active-defrag-max-scan-fields", Whole(1, LONG), "1000"),
            live("active-defrag-threshold-lower", Whole(0, 1000), "10"),
            live("active-defrag-threshold-upper", Whole(0, 1000), "100"),
            live("active-expire-effort", Whole(1, 10), "1"),
            live("activedefrag", Switch, "no"),
            live("activerehashing", Switch, "yes"),
            live("dynamic-hz", Switch, "yes"),
            live("hz", Near(1, 500), "10"),
            fixed("io-threads-do-reads", Switch, "no"),
            live("jemalloc-bg-thread", Switch, "yes"),
        ],
    },
    Group {
        why: "`RESTORE` always checks its payload, and permissions decide who may run a command: see `ACL`",
        options: &[
            live("sanitize-dump-payload", Word(&["no", "yes", "clients"]), "no"),
            fixed("enable-module-command", PERMISSION, "no"),
        ],
    },
    Group {
        why: "they are only used by the Redis test suite",
        options: &[
            live("key-load-delay", Whole(i32::MIN as i64, INT), "0"),
            live("loading-process-events-interval-bytes", Whole(1024, INT), "2097152"),
            live("rdb-key-save-delay", Whole(i32::MIN as i64, INT), "0"),
            live("use-exit-on-panic", Switch, "no"),
            live("watchdog-period", Whole(0, INT), "0"),
        ],
    },
];

/// Returns the groups of ignored options, which accept any valid value.
pub fn groups() -> impl Iterator<Item = &'static Group> {
    GROUPS.iter().chain(LATER_GROUPS)
}

/// Returns all compatibility options, both ignored and restricted.
pub fn options() -> impl Iterator<Item = &'static RedisOption> {
    groups().flat_map(|group| group.options).chain(RESTRICTED.iter().map(|it| &it.option))
}

/// Looks up a compatibility option by name, ignoring case.
pub fn option(name: &str) -> Option<&'static RedisOption> {
    options().find(|option| option.name.eq_ignore_ascii_case(name))
}
