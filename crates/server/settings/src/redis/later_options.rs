//! Options that are accepted but ignored, which Redis 8.8 and Valkey 9.1 add to those of Redis 7.
//! Hidden options are included.

use super::options::{Group, INT, LONG, fixed, live};
use super::rule::Rule::{Size, Switch, Text, Whole, Word, Words};

pub(super) static LATER_GROUPS: &[Group] = &[
    Group {
        why: "they tune commands that are not supported: arrays, vector sets, `COMMANDLOG`, \
              `CLUSTER SLOT-STATS` and slot migration",
        options: &[
            live("array-slice-size", Whole(1, INT), "4096"),
            live("array-sparse-kmax", Whole(0, INT), "10"),
            live("array-sparse-kmin", Whole(0, INT), "5"),
            live("cluster-slot-migration-handoff-max-lag-bytes", Size(0, LONG), "1048576"),
            live("cluster-slot-migration-log-max-len", Whole(0, LONG), "1000"),
            live("cluster-slot-migration-max-archived-tasks", Whole(1, INT), "32"),
            live("cluster-slot-migration-sync-buffer-drain-timeout", Whole(0, LONG), "60000"),
            live("cluster-slot-migration-write-pause-timeout", Whole(0, LONG), "10000"),
            live("cluster-slot-stats-enabled", Words(&["yes", "no", "cpu", "net", "mem"]), "no"),
            live("commandlog-large-reply-max-len", Whole(0, LONG), "128"),
            live("commandlog-large-request-max-len", Whole(0, LONG), "128"),
            live("commandlog-reply-larger-than", Whole(-1, LONG), "1048576"),
            live("commandlog-request-larger-than", Whole(-1, LONG), "1048576"),
            live("slot-migration-max-failover-repl-bytes", Size(0, LONG), "0"),
            live("vset-force-single-threaded-execution", Switch, "no"),
        ],
    },
    Group {
        why: "they tune the gossip of Redis Cluster, which Raft replaces",
        options: &[
            live("cluster-blacklist-ttl", Whole(0, LONG), "60"),
            live("cluster-config-save-behavior", Word(&["sync", "best-effort"]), "sync"),
            live("cluster-manual-failover-timeout", Whole(1, INT), "5000"),
            live("cluster-message-gossip-perc", Whole(1, 100), "10"),
            live("cluster-ping-interval", Whole(0, LONG), "0"),
        ],
    },
    Group {
        why: "they only affect the speed and memory usage of Redis or Valkey",
        options: &[
            live("active-defrag-cycle-us", Whole(0, 100_000), "500"),
            live("dual-channel-replication-enabled", Switch, "no"),
            live("io-threads-always-active", Switch, "no"),
            live("lazyexpire-nested-arbitrary-keys", Switch, "yes"),
            live("lookahead", Whole(1, INT), "16"),
            live("max-new-connections-per-cycle", Whole(1, 1000), "10"),
            live("max-new-tls-connections-per-cycle", Whole(1, 1000), "1"),
            live("min-io-threads-avoid-copy-reply", Whole(0, INT), "7"),
            live("min-string-size-avoid-copy-reply", Size(0, INT), "16384"),
            live("min-string-size-avoid-copy-reply-threaded", Size(0, INT), "65536"),
            fixed("mptcp", Switch, "no"),
            live("prefetch-batch-max-size", Whole(0, 128), "16"),
            live("repl-mptcp", Switch, "no"),
            live("repl-rdb-channel", Switch, "no"),
            live("replica-full-sync-buffer-limit", Size(0, LONG), "0"),
        ],
    },
    Group {
        why: "they only affect the speed and memory usage of the Redis search module",
        options: &[
            live("search-fork-gc-clean-threshold", Whole(0, LONG), "100"),
            live("search-fork-gc-retry-interval", Whole(1, LONG), "5"),
            live("search-fork-gc-run-interval", Whole(1, LONG), "30"),
            live("search-gc-scan-size", Whole(1, LONG), "100"),
            live("search-max-doctablesize", Whole(1, LONG), "1000000"),
            live("search-min-operation-workers", Whole(0, LONG), "4"),
            live("search-union-iterator-heap", Whole(1, LONG), "20"),
            live("search-vss-max-resize", Whole(0, LONG), "0"),
            live("search-workers", Whole(0, LONG), "0"),
        ],
    },
    Group {
        why: "they only affect the logging and statistics of Redis or Valkey",
        options: &[
            live("cluster-compatibility-sample-ratio", Whole(0, 100), "0"),
            live("debug-context", Text, ""),
            fixed("enable-debug-assert", Switch, "no"),
            live("hide-user-data-from-log", Switch, "yes"),
            live("key-memory-histograms", Switch, "no"),
            live("log-timestamp-format", Word(&["legacy", "iso8601", "milliseconds"]), "legacy"),
        ],
    },
    Group {
        why: "an unreadable file aborts startup with an error that explains how to proceed",
        options: &[
            live("aof-load-corrupt-tail-max-size", Size(0, LONG), "0"),
            live("rdb-version-check", Word(&["strict", "relaxed"]), "strict"),
        ],
    },
    Group {
        why: "they configure RDMA and certificate-based logins, which are not supported",
        options: &[
            fixed("rdma-bind", Text, ""),
            fixed("rdma-completion-vector", Whole(-1, INT), "-1"),
            fixed("rdma-port", Word(&["0"]), "0"),
            fixed("rdma-rx-size", Size(0, LONG), "1048576"),
            live("tls-auth-clients-user", Word(&["off"]), "off"),
        ],
    },
    Group {
        why: "the server always identifies itself as Redis",
        options: &[live("extended-redis-compatibility", Switch, "no")],
    },
    Group {
        why: "no command promises an order of hashed keys; a cursor is valid only for its store",
        options: &[fixed("hash-seed", Text, "")],
    },
    Group {
        why: "`SIGHUP` and `CONFIG SET` reload certificates",
        options: &[live("tls-auto-reload-interval", Whole(0, INT), "0")],
    },
];
