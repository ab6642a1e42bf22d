//! Redis options that have no equivalent setting here. Clients and tools set and read them, so
//! their values are stored, but they have no effect.
//!
//! An option belongs here only if ignoring it is harmless to clients. They may notice different
//! timing or statistics, or that this server retains or serves more than Redis would, but nothing
//! else. Any other option belongs in `table.rs` or `restricted.rs`.

use super::later_options::LATER_GROUPS;
use super::restricted::RESTRICTED;
use super::rule::ValueRule;
use super::rule::ValueRule::{Near, Scores, Size, Switch, Text, Whole, Word};

/// A Redis option that is accepted for compatibility.
#[derive(Debug)]
pub struct RedisOption {
    pub name: &'static str,
    pub rule: ValueRule,
    /// The default value, as `CONFIG GET` reports it.
    pub default: &'static str,
    /// Whether `CONFIG SET` can change the option.
    pub is_live: bool,
}

/// A group of Redis options that this server ignores, all for the same reason.
pub struct IgnoredOptionGroup {
    pub why: &'static str,
    pub options: &'static [RedisOption],
}

pub(super) const INT: i64 = i32::MAX as i64;
pub(super) const LONG: i64 = i64::MAX;

pub(super) const fn mutable_option(
    name: &'static str,
    rule: ValueRule,
    default: &'static str,
) -> RedisOption {
    RedisOption { name, rule, default, is_live: true }
}

/// Declares an option that can only be set at startup.
pub(super) const fn immutable_option(
    name: &'static str,
    rule: ValueRule,
    default: &'static str,
) -> RedisOption {
    RedisOption { name, rule, default, is_live: false }
}

const PERMISSION: ValueRule = Word(&["no", "yes", "local"]);
const FACILITIES: ValueRule =
    Word(&["user", "local0", "local1", "local2", "local3", "local4", "local5", "local6", "local7"]);

static GROUPS: &[IgnoredOptionGroup] = &[
    IgnoredOptionGroup {
        why: "the log is the database: every write is logged regardless of these options",
        options: &[
            mutable_option("aof-disable-auto-gc", Switch, "no"),
            mutable_option("aof-rewrite-incremental-fsync", Switch, "yes"),
            mutable_option("aof-timestamp-enabled", Switch, "no"),
            mutable_option("aof-use-rdb-preamble", Switch, "yes"),
            mutable_option("auto-aof-rewrite-min-size", Size(0, LONG), "67108864"),
            mutable_option("auto-aof-rewrite-percentage", Whole(0, INT), "100"),
            mutable_option("no-appendfsync-on-rewrite", Switch, "no"),
        ],
    },
    IgnoredOptionGroup {
        why: "RDB files are always written in the same way",
        options: &[
            mutable_option("rdb-del-sync-files", Switch, "no"),
            mutable_option("rdb-save-incremental-fsync", Switch, "yes"),
            immutable_option("rdbchecksum", Switch, "yes"),
            mutable_option("rdbcompression", Switch, "yes"),
        ],
    },
    IgnoredOptionGroup {
        why: "`maxmemory-policy` needs no tuning here, and applies to all nodes of a cluster",
        options: &[
            mutable_option("maxmemory-eviction-tenacity", Whole(0, 100), "10"),
            mutable_option("maxmemory-samples", Whole(1, INT), "5"),
            mutable_option("lfu-decay-time", Whole(0, INT), "1"),
            mutable_option("lfu-log-factor", Whole(0, INT), "10"),
            mutable_option("replica-ignore-maxmemory", Switch, "yes"),
        ],
    },
    IgnoredOptionGroup {
        why: "deleting a value takes the same time regardless of its size",
        options: &[
            mutable_option("lazyfree-lazy-eviction", Switch, "no"),
            mutable_option("lazyfree-lazy-expire", Switch, "no"),
            mutable_option("lazyfree-lazy-server-del", Switch, "no"),
            mutable_option("lazyfree-lazy-user-del", Switch, "no"),
            mutable_option("lazyfree-lazy-user-flush", Switch, "no"),
            mutable_option("replica-lazy-flush", Switch, "no"),
        ],
    },
    IgnoredOptionGroup {
        why: "they only affect how data reaches a replica; after an error, a replica resynchronizes \
              from a new snapshot",
        options: &[
            mutable_option(
                "propagation-error-behavior",
                Word(&["ignore", "panic-on-replicas", "panic"]),
                "ignore",
            ),
            mutable_option("repl-disable-tcp-nodelay", Switch, "no"),
            mutable_option("repl-diskless-sync", Switch, "yes"),
            mutable_option("repl-diskless-sync-delay", Whole(0, INT), "5"),
            mutable_option("repl-diskless-sync-max-replicas", Whole(0, INT), "0"),
            mutable_option("replica-ignore-disk-write-errors", Switch, "no"),
        ],
    },
    IgnoredOptionGroup {
        why: "the cluster manages shards and failovers automatically",
        options: &[
            mutable_option("cluster-allow-replica-migration", Switch, "yes"),
            mutable_option("cluster-announce-bus-port", Whole(0, 65_535), "0"),
            mutable_option("cluster-announce-human-nodename", Text, ""),
            immutable_option("cluster-config-file", Text, "nodes.conf"),
            mutable_option("cluster-link-sendbuf-limit", Size(0, LONG), "0"),
            mutable_option("cluster-migration-barrier", Whole(0, INT), "1"),
            mutable_option("cluster-node-timeout", Whole(0, LONG), "15000"),
            mutable_option("cluster-replica-validity-factor", Whole(0, INT), "10"),
        ],
    },
    IgnoredOptionGroup {
        why: "a shard with a quorum stays available regardless of the other shards",
        options: &[
            mutable_option("cluster-allow-pubsubshard-when-down", Switch, "yes"),
            mutable_option("cluster-require-full-coverage", Switch, "yes"),
        ],
    },
    IgnoredOptionGroup {
        why: "the storage format of lists is not configurable",
        options: &[mutable_option("list-compress-depth", Whole(0, INT), "0")],
    },
    IgnoredOptionGroup {
        why: "TLS supports only secure ciphers and unencrypted private keys",
        options: &[
            mutable_option("tls-ciphers", Text, ""),
            mutable_option("tls-ciphersuites", Text, ""),
            mutable_option("tls-client-key-file-pass", Text, ""),
            mutable_option("tls-dh-params-file", Text, ""),
            mutable_option("tls-key-file-pass", Text, ""),
            mutable_option("tls-prefer-server-ciphers", Switch, "no"),
            mutable_option("tls-session-cache-size", Whole(0, INT), "20480"),
            mutable_option("tls-session-cache-timeout", Whole(0, INT), "300"),
            mutable_option("tls-session-caching", Switch, "yes"),
        ],
    },
    IgnoredOptionGroup {
        why: "these tasks are unnecessary, or left to the operating system and service manager",
        options: &[
            immutable_option("always-show-logo", Switch, "no"),
            immutable_option("aof_rewrite_cpulist", Text, ""),
            immutable_option("bgsave_cpulist", Text, ""),
            immutable_option("bio_cpulist", Text, ""),
            immutable_option("server_cpulist", Text, ""),
            mutable_option("bind-source-addr", Text, ""),
            mutable_option("crash-log-enabled", Switch, "yes"),
            mutable_option("crash-memcheck-enabled", Switch, "yes"),
            immutable_option("disable-thp", Switch, "yes"),
            mutable_option("ignore-warnings", Text, ""),
            mutable_option("oom-score-adj", Word(&["no", "yes", "relative", "absolute"]), "no"),
            mutable_option("oom-score-adj-values", Scores, "0 200 800"),
            mutable_option("proc-title-template", Text, "{title} {listen-addr} {server-mode}"),
            immutable_option("set-proc-title", Switch, "yes"),
            mutable_option("socket-mark-id", Whole(0, u32::MAX as i64), "0"),
            immutable_option("syslog-enabled", Switch, "no"),
            immutable_option("syslog-facility", FACILITIES, "local0"),
            immutable_option("syslog-ident", Text, "redis"),
        ],
    },
    IgnoredOptionGroup {
        why: "the server always notifies a service manager that has set `NOTIFY_SOCKET`",
        options: &[immutable_option(
            "supervised",
            Word(&["upstart", "systemd", "auto", "no"]),
            "no",
        )],
    },
    IgnoredOptionGroup {
        why: "the server does this work automatically when needed",
        options: &[
            mutable_option("active-defrag-cycle-max", Whole(1, 99), "25"),
            mutable_option("active-defrag-cycle-min", Whole(1, 99), "1"),
            mutable_option("active-defrag-ignore-bytes", Size(1, LONG), "104857600"),
            mutable_option("active-defrag-max-scan-fields", Whole(1, LONG), "1000"),
            mutable_option("active-defrag-threshold-lower", Whole(0, 1000), "10"),
            mutable_option("active-defrag-threshold-upper", Whole(0, 1000), "100"),
            mutable_option("active-expire-effort", Whole(1, 10), "1"),
            mutable_option("activedefrag", Switch, "no"),
            mutable_option("activerehashing", Switch, "yes"),
            mutable_option("dynamic-hz", Switch, "yes"),
            mutable_option("hz", Near(1, 500), "10"),
            immutable_option("io-threads-do-reads", Switch, "no"),
            mutable_option("jemalloc-bg-thread", Switch, "yes"),
        ],
    },
    IgnoredOptionGroup {
        why: "`RESTORE` always checks its payload, and permissions decide who may run a command: see `ACL`",
        options: &[
            mutable_option("sanitize-dump-payload", Word(&["no", "yes", "clients"]), "no"),
            immutable_option("enable-module-command", PERMISSION, "no"),
        ],
    },
    IgnoredOptionGroup {
        why: "they are only used by the Redis test suite",
        options: &[
            mutable_option("key-load-delay", Whole(i32::MIN as i64, INT), "0"),
            mutable_option("loading-process-events-interval-bytes", Whole(1024, INT), "2097152"),
            mutable_option("rdb-key-save-delay", Whole(i32::MIN as i64, INT), "0"),
            mutable_option("use-exit-on-panic", Switch, "no"),
            mutable_option("watchdog-period", Whole(0, INT), "0"),
        ],
    },
];

/// Returns the groups of ignored options, which accept any valid value.
pub fn ignored_option_groups() -> impl Iterator<Item = &'static IgnoredOptionGroup> {
    GROUPS.iter().chain(LATER_GROUPS)
}

/// Returns all compatibility options, both ignored and restricted.
pub fn options() -> impl Iterator<Item = &'static RedisOption> {
    ignored_option_groups()
        .flat_map(|group| group.options)
        .chain(RESTRICTED.iter().map(|it| &it.option))
}

/// Looks up a compatibility option by name, ignoring case.
pub fn find_option(name: &str) -> Option<&'static RedisOption> {
    options().find(|option| option.name.eq_ignore_ascii_case(name))
}
