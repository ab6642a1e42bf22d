//! Options that exist in Redis 8.8 or Valkey 9.1 but not in Redis 7, including hidden ones. This
//! server accepts them but ignores them.

use super::options::{INT, IgnoredOptionGroup, LONG, immutable_option, mutable_option};
use super::rule::ValueRule::{Size, Switch, Text, Whole, Word, Words};

pub(super) static LATER_GROUPS: &[IgnoredOptionGroup] = &[
    IgnoredOptionGroup {
        why: "they tune commands that are not supported: arrays, vector sets, `COMMANDLOG`, \
              `CLUSTER SLOT-STATS` and slot migration",
        options: &[
            mutable_option("array-slice-size", Whole(1, INT), "4096"),
            mutable_option("array-sparse-kmax", Whole(0, INT), "10"),
            mutable_option("array-sparse-kmin", Whole(0, INT), "5"),
            mutable_option(
                "cluster-slot-migration-handoff-max-lag-bytes",
                Size(0, LONG),
                "1048576",
            ),
            mutable_option("cluster-slot-migration-log-max-len", Whole(0, LONG), "1000"),
            mutable_option("cluster-slot-migration-max-archived-tasks", Whole(1, INT), "32"),
            mutable_option(
                "cluster-slot-migration-sync-buffer-drain-timeout",
                Whole(0, LONG),
                "60000",
            ),
            mutable_option("cluster-slot-migration-write-pause-timeout", Whole(0, LONG), "10000"),
            mutable_option(
                "cluster-slot-stats-enabled",
                Words(&["yes", "no", "cpu", "net", "mem"]),
                "no",
            ),
            mutable_option("commandlog-large-reply-max-len", Whole(0, LONG), "128"),
            mutable_option("commandlog-large-request-max-len", Whole(0, LONG), "128"),
            mutable_option("commandlog-reply-larger-than", Whole(-1, LONG), "1048576"),
            mutable_option("commandlog-request-larger-than", Whole(-1, LONG), "1048576"),
            mutable_option("slot-migration-max-failover-repl-bytes", Size(0, LONG), "0"),
            mutable_option("vset-force-single-threaded-execution", Switch, "no"),
        ],
    },
    IgnoredOptionGroup {
        why: "they tune the gossip of Redis Cluster, which Raft replaces",
        options: &[
            mutable_option("cluster-blacklist-ttl", Whole(0, LONG), "60"),
            mutable_option("cluster-config-save-behavior", Word(&["sync", "best-effort"]), "sync"),
            mutable_option("cluster-manual-failover-timeout", Whole(1, INT), "5000"),
            mutable_option("cluster-message-gossip-perc", Whole(1, 100), "10"),
            mutable_option("cluster-ping-interval", Whole(0, LONG), "0"),
        ],
    },
    IgnoredOptionGroup {
        why: "they only affect the speed and memory usage of Redis or Valkey",
        options: &[
            mutable_option("active-defrag-cycle-us", Whole(0, 100_000), "500"),
            mutable_option("dual-channel-replication-enabled", Switch, "no"),
            mutable_option("io-threads-always-active", Switch, "no"),
            mutable_option("lazyexpire-nested-arbitrary-keys", Switch, "yes"),
            mutable_option("lookahead", Whole(1, INT), "16"),
            mutable_option("max-new-connections-per-cycle", Whole(1, 1000), "10"),
            mutable_option("max-new-tls-connections-per-cycle", Whole(1, 1000), "1"),
            mutable_option("min-io-threads-avoid-copy-reply", Whole(0, INT), "7"),
            mutable_option("min-string-size-avoid-copy-reply", Size(0, INT), "16384"),
            mutable_option("min-string-size-avoid-copy-reply-threaded", Size(0, INT), "65536"),
            immutable_option("mptcp", Switch, "no"),
            mutable_option("prefetch-batch-max-size", Whole(0, 128), "16"),
            mutable_option("repl-mptcp", Switch, "no"),
            mutable_option("repl-rdb-channel", Switch, "no"),
            mutable_option("replica-full-sync-buffer-limit", Size(0, LONG), "0"),
        ],
    },
    IgnoredOptionGroup {
        why: "they only affect the speed and memory usage of the Redis search module",
        options: &[
            mutable_option("search-fork-gc-clean-threshold", Whole(0, LONG), "100"),
            mutable_option("search-fork-gc-retry-interval", Whole(1, LONG), "5"),
            mutable_option("search-fork-gc-run-interval", Whole(1, LONG), "30"),
            mutable_option("search-gc-scan-size", Whole(1, LONG), "100"),
            mutable_option("search-max-doctablesize", Whole(1, LONG), "1000000"),
            mutable_option("search-min-operation-workers", Whole(0, LONG), "4"),
            mutable_option("search-union-iterator-heap", Whole(1, LONG), "20"),
            mutable_option("search-vss-max-resize", Whole(0, LONG), "0"),
            mutable_option("search-workers", Whole(0, LONG), "0"),
        ],
    },
    IgnoredOptionGroup {
        why: "they only affect the logging and statistics of Redis or Valkey",
        options: &[
            mutable_option("cluster-compatibility-sample-ratio", Whole(0, 100), "0"),
            mutable_option("debug-context", Text, ""),
            immutable_option("enable-debug-assert", Switch, "no"),
            mutable_option("hide-user-data-from-log", Switch, "yes"),
            mutable_option("key-memory-histograms", Switch, "no"),
            mutable_option(
                "log-timestamp-format",
                Word(&["legacy", "iso8601", "milliseconds"]),
                "legacy",
            ),
        ],
    },
    IgnoredOptionGroup {
        why: "an unreadable file aborts startup with an error that explains how to proceed",
        options: &[
            mutable_option("aof-load-corrupt-tail-max-size", Size(0, LONG), "0"),
            mutable_option("rdb-version-check", Word(&["strict", "relaxed"]), "strict"),
        ],
    },
    IgnoredOptionGroup {
        why: "they configure RDMA and certificate-based logins, which are not supported",
        options: &[
            immutable_option("rdma-bind", Text, ""),
            immutable_option("rdma-completion-vector", Whole(-1, INT), "-1"),
            immutable_option("rdma-port", Word(&["0"]), "0"),
            immutable_option("rdma-rx-size", Size(0, LONG), "1048576"),
            mutable_option("tls-auth-clients-user", Word(&["off"]), "off"),
        ],
    },
    IgnoredOptionGroup {
        why: "the server always identifies itself as Redis",
        options: &[mutable_option("extended-redis-compatibility", Switch, "no")],
    },
    IgnoredOptionGroup {
        why: "no command promises an order of hashed keys; a cursor is valid only for its store",
        options: &[immutable_option("hash-seed", Text, "")],
    },
    IgnoredOptionGroup {
        why: "`SIGHUP` and `CONFIG SET` reload certificates",
        options: &[mutable_option("tls-auto-reload-interval", Whole(0, INT), "0")],
    },
];
