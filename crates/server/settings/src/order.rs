//! Defines the order in which `CONFIG GET` lists settings.
//!
//! ```text
//!  native settings │ aliases │ Redis options by topic, each with its legacy name │ Valkey names
//! ```
//!
//! When support for a Redis option is added, the option moves into the settings table but keeps its
//! position in this order.

use std::sync::LazyLock;

use super::aliases::ALIASES;
use super::redis::{SYNONYMS, options};
use super::{Mutability, SETTINGS};

/// Exceptions to the order in which `CONFIG GET` lists options. Each entry pairs an option with the
/// names that must be listed immediately before it.
const LISTED_BEFORE: &[(&str, &str)] = &[
    (
        "aof-disable-auto-gc",
        "daemonize pidfile cluster-port supervised replicaof masterauth masteruser repl-timeout \
         tls-client-cert-file tls-client-key-file tls-replication min-replicas-max-lag \
         min-replicas-to-write repl-backlog-size repl-backlog-ttl repl-ping-replica-period \
         enable-debug-command enable-protected-configs appendonly",
    ),
    ("auto-aof-rewrite-min-size", "appenddirname appendfilename"),
    ("rdb-del-sync-files", "save dbfilename"),
    ("maxmemory-eviction-tenacity", "stop-writes-on-bgsave-error"),
    (
        "replica-ignore-disk-write-errors",
        "replica-announce-ip replica-announce-port replica-announced \
         replica-serve-stale-data",
    ),
    ("repl-diskless-sync", "repl-diskless-load"),
    ("socket-mark-id", "shutdown-on-sigint shutdown-on-sigterm shutdown-timeout"),
    ("replica-read-only", "replica-priority"),
    (
        "list-compress-depth",
        "hash-max-listpack-entries hash-max-listpack-value hll-sparse-max-bytes",
    ),
    (
        "tls-ciphers",
        "list-max-listpack-size set-max-intset-entries set-max-listpack-entries \
         set-max-listpack-value zset-max-listpack-entries zset-max-listpack-value",
    ),
];

/// Every name that `CONFIG GET` knows, in reply order.
pub(crate) static NAMES: LazyLock<Vec<&str>> = LazyLock::new(|| {
    let moved: Vec<&str> = LISTED_BEFORE.iter().flat_map(|(_, names)| names.split(' ')).collect();
    let settings = SETTINGS.iter().filter(|setting| setting.reach != Mutability::FileOnly);
    let mut names: Vec<&str> = settings.map(|setting| setting.name).collect();
    names.retain(|name| !moved.contains(name));
    names.extend(const { &ALIASES }.iter().map(|alias| alias.name));
    let (older, of_valkey): (Vec<(&str, &str)>, Vec<_>) = SYNONYMS
        .iter()
        .copied()
        .partition(|(synonym, _)| synonym.contains("slave") || synonym.contains("ziplist"));
    for option in options().filter(|option| !moved.contains(&option.name)) {
        let before = LISTED_BEFORE.iter().filter(|(next, _)| *next == option.name);
        for name in before.flat_map(|(_, names)| names.split(' ')).chain([option.name]) {
            names.push(name);
            names.extend(older.iter().filter(|(_, usual)| *usual == name).map(|it| it.0));
        }
    }
    names.extend(of_valkey.iter().map(|it| it.0));
    names
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_is_listed_once() {
        let settings = SETTINGS.iter().filter(|setting| setting.reach != Mutability::FileOnly);
        let mut all: Vec<&str> = settings.map(|setting| setting.name).collect();
        all.extend(const { &ALIASES }.iter().map(|alias| alias.name));
        all.extend(options().map(|option| option.name).chain(SYNONYMS.iter().map(|it| it.0)));
        let mut listed = NAMES.clone();
        all.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, all);
    }
}
