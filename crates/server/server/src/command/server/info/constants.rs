//! `INFO` and `MEMORY STATS` fields that describe Redis mechanisms which this server does not have.
//! They are reported with fixed values, because some tools fail if a field is missing.
//!
//! `docs/monitoring.md` explains each constant, and a test checks that the document lists exactly
//! these fields. Another test runs a workload and fails if an undocumented field remains 0.

/// The section, the name and the value of each constant field of `INFO`.
pub(super) const INFO: &[(&str, &str, &str)] = &[
    ("server", "redis_git_sha1", "00000000"),
    ("server", "redis_git_dirty", "0"),
    ("server", "redis_build_id", "0"),
    ("memory", "used_memory_startup", "0"),
    ("memory", "mem_not_counted_for_evict", "0"),
    ("memory", "active_defrag_running", "0"),
    ("memory", "lazyfree_pending_objects", "0"),
    ("memory", "lazyfreed_objects", "0"),
    ("persistence", "aof_rewrite_scheduled", "0"),
    ("stats", "latest_fork_usec", "0"),
    ("stats", "total_forks", "0"),
    ("stats", "migrate_cached_sockets", "0"),
    ("replication", "master_failover_state", "no-failover"),
    ("cpu", "used_cpu_sys_children", "0.000000"),
    ("cpu", "used_cpu_user_children", "0.000000"),
];

/// The integer fields of `MEMORY STATS` that have a fixed value.
pub(crate) const MEMORY_STATS: [(&str, u64); 3] =
    [("startup.allocated", 0), ("cluster.links", 0), ("allocator-rss.bytes", 0)];

/// The ratio field of `MEMORY STATS` that has a fixed value.
pub(crate) const MEMORY_STATS_RATIO: (&str, f64) = ("allocator-rss.ratio", 1.0);

/// The per-database field of `MEMORY STATS` that has a fixed value.
pub(crate) const PER_DATABASE_MEMORY_STAT: (&str, i64) = ("overhead.hashtable.expires", 0);

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_documentation_lists_exactly_the_constant_fields() {
        let page = include_str!("../../../../../../../docs/monitoring.md");
        let (_, section) = page.split_once("### Constant fields").unwrap();
        let rows = section.lines().take_while(|line| !line.starts_with('#'));
        let cells = rows.filter_map(|row| row.split('|').nth(1));
        let listed: BTreeSet<&str> =
            cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
        let mut declared: BTreeSet<&str> = INFO.iter().map(|(_, name, _)| *name).collect();
        declared.extend(MEMORY_STATS.map(|(name, _)| name));
        declared.extend([MEMORY_STATS_RATIO.0, PER_DATABASE_MEMORY_STAT.0]);
        assert_eq!(listed, declared);
    }
}
