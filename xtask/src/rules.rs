//! The tables of rules that all checks use. Crates are identified by their directory name under
//! `crates`.

/// The path of this file, which is exempt from the checks for forbidden text because it has to list
/// that text.
pub const PATH: &str = "xtask/src/rules.rs";

/// The workspace crates and restricted libraries that each crate may depend on, excluding
/// dev-dependencies.
///
/// These limits keep builds fast. The command-line tool does not depend on the server, object
/// storage or tantivy. The Redis crates, `connections` and `indexer` do not depend on `node` or
/// `replication`, and so build without gRPC.
pub const DEPENDENCIES: &[(&str, &str)] = &[
    ("bench", "engine"),
    // The load generator in `bench/cluster` is also a client of etcd.
    ("cluster", "tonic"),
    ("node", "base engine replication settings topology"),
    ("raft", "engine topology"),
    ("replication", "base engine raft tonic topology"),
    ("topology", "engine"),
    ("acl", "engine resp settings topology types"),
    ("commands", "acl engine jsonpath keyspace resp settings topology types"),
    ("keyspace", "acl base engine resp settings topology types write-path"),
    ("lua", "mlua resp"),
    ("resp", "base"),
    ("types", "engine resp topology"),
    ("write-path", "base engine resp settings topology types"),
    (
        "indexer",
        "acl base engine keyspace postings query resp search-index settings topology types \
         write-path",
    ),
    ("postings", "base engine tantivy"),
    ("query", "base jsonpath resp types vectors"),
    ("search-index", "base postings query resp types vectors"),
    ("backup", "diagnostics topology"),
    ("connections", "acl base engine keyspace mio os resp settings topology types write-path"),
    ("object-storage", "backup object_store"),
    ("os", "base settings"),
    (
        "server",
        "acl backup base client commands connections diagnostics engine indexer jsonpath \
         keyspace lua mio node object-storage os query replication resp search-index settings \
         topology types write-path",
    ),
    ("settings", "engine resp topology"),
    ("cli", "backup client diagnostics engine query resp settings topology types"),
    ("client", "resp"),
    ("diagnostics", "engine"),
    ("fuzz", "engine server"),
    ("lifecycle", "client resp testkit"),
    ("sim", "engine node replication server settings testkit topology types"),
];

/// Third-party libraries that a crate may use only if its entry in `DEPENDENCIES` lists them.
pub const RESTRICTED_LIBRARIES: &[&str] = &["mio", "mlua", "object_store", "tantivy", "tonic"];

/// Crates whose top-level modules must not import each other in a cycle. The second column names
/// the module, if any, that holds the state of all features and may therefore import them all.
pub const ACYCLIC_CRATES: &[(&str, Option<&str>)] = &[
    ("server", Some("server")),
    ("connections", None),
    ("keyspace", Some("data")),
    ("commands", None),
    ("node", None),
];
/// Directories whose submodules are each treated as a top-level module in the check for import
/// cycles.
pub const MODULE_GROUPS: &[&str] = &["psync"];

/// A rule that forbids non-test code under certain paths from using certain names.
pub struct NameRestriction {
    pub around: &'static [&'static str],
    pub except: &'static [&'static str],
    /// The forbidden code fragments, separated by spaces.
    pub names: &'static str,
    pub why: &'static str,
}

pub const WALLS: &[NameRestriction] = &[
    NameRestriction {
        around: &["crates/engine/"],
        except: &["crates/engine/src/disk/os"],
        names: "std::fs SystemTime::now Instant::now",
        why: "only disk/os uses the operating system",
    },
    NameRestriction {
        around: &["crates/cluster/raft/src/"],
        except: &["crates/cluster/raft/src/seeds/"],
        names: "std::env std::fs std::io std::net std::process std::thread SystemTime Instant",
        why: "Raft is a pure function",
    },
    NameRestriction {
        around: &["crates/cluster/topology/"],
        except: &[],
        names: "std::env std::fs std::io std::process std::thread net::Tcp net::Udp \
                SystemTime Instant UNIX_EPOCH",
        why: "the topology is pure data",
    },
    NameRestriction {
        around: &["crates/redis/resp/"],
        except: &[],
        names: "std::env std::fs std::net std::os std::process std::thread std::time tokio:: \
                socket2:: rustix:: libc::",
        why: "the codec knows only bytes",
    },
    NameRestriction {
        around: &["crates/redis/commands/"],
        except: &[],
        names: "std::fs std::net std::os",
        why: "a command of a data type uses no files and no sockets",
    },
    NameRestriction {
        around: &["crates/redis/commands/", "crates/server/server/src/command/"],
        except: &[],
        names: "CollectionLookup:: is_root is_large( CollectionId .queue() \
                .keyspace( EntryRef write_queues",
        why: "a command uses the handles of `keyspace`, which know the store and the write queues",
    },
    NameRestriction {
        around: &["crates/"],
        except: OTHER_HASHER_USERS,
        names: "xxhash_rust murmur:: DefaultHasher DefaultHashBuilder BuildHasherDefault \
                with_hasher and_hasher SipHasher ahash:: fnv:: foldhash:: fxhash:: hashbrown:: \
                rustc_hash::",
        why: "input from clients is hashed with `RandomState`; see docs/decisions/security.md",
    },
];

/// The files that may use a hasher other than `RandomState`, grouped by the reason.
const OTHER_HASHER_USERS: &[&str] = &[
    // These store the seed of their SipHash.
    "crates/engine/src/index/hash.rs",
    "crates/redis/types/src/json/tree/node.rs",
    // This keys its SipHash with a secret from `RandomState`.
    "crates/redis/write-path/src/overlay.rs",
    // Clients do not choose the input.
    "crates/engine/src/compaction/sample/secrets.rs",
    "crates/engine/src/log/record_cache.rs",
    "crates/redis/write-path/src/elements.rs",
    "crates/search/indexer/src/pacing.rs",
    "crates/server/server/src/fuzzing/script.rs",
    // Redis defines the function.
    "crates/redis/types/src/bloom/layer.rs",
    "crates/redis/types/src/digest.rs",
    "crates/redis/types/src/hyperloglog/hash.rs",
    "crates/redis/types/src/stream/producers.rs",
    // The hash orders a tree or selects one counter, so collisions form no chain.
    "crates/redis/keyspace/src/handles/map/page.rs",
    "crates/redis/types/src/elements.rs",
    "crates/server/connections/src/stats/busy_keys.rs",
    // The hash is a checksum or fingerprint, and never selects a bucket.
    "crates/cluster/node/src/exclusion.rs",
    "crates/cluster/node/src/repair/digest.rs",
    "crates/engine/src/compression/dictionary.rs",
    "crates/engine/src/log/segment/part.rs",
    "crates/engine/src/store/changes/bookmark.rs",
    "crates/redis/keyspace/src/scope.rs",
    "crates/redis/types/src/elements/consistency.rs",
    "crates/redis/types/src/rdb/library.rs",
    "crates/search/indexer/src/checkpoint.rs",
    "crates/search/indexer/src/graph_files.rs",
    "crates/search/indexer/src/live/advance.rs",
    "crates/search/indexer/src/live/recovery.rs",
    "crates/search/search-index/src/index/insert.rs",
    "crates/search/vectors/src/graph/saved.rs",
    "crates/search/vectors/src/index.rs",
    "crates/server/server/src/cluster_wide/compare.rs",
    "crates/server/server/src/proxy/keyspace/scan.rs",
    "crates/tools/diagnostics/src/known_files/mod.rs",
];

pub const UNFINISHED: &[&str] = &["TODO", "FIXME", "todo!(", "unimplemented!("];

/// The allowed prefixes for the reason of an ignored test, each annotated with the step of
/// `.ci/run` that runs those tests.
pub const ALLOWED_IGNORE_REASONS: &[&str] = &[
    "long;",                      // long tests
    "exhaustive;",                // exhaustive crashes
    "needs an optimised build",   // counted memory
    "planted bug;",               // planted bugs
    "needs root",                 // tests that need root
    "needs the whole machine",    // thirty nodes
    "needs a process of its own", // goals
    // Tests that are ignored for the following reasons are only utilities, so no CI step needs to
    // run them.
    "the process that the other tests start",
    "writes into the source tree",
];
