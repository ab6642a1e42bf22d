//! Reads the memory limit of the process's control group (cgroup v1 or v2), which is how containers
//! are limited.

use std::path::{Path, PathBuf};

use crate::system::read_proc_file;

/// Limits of this size or more mean "unlimited", for which cgroup v1 reports a number near 2⁶³.
const UNLIMITED: u64 = 1 << 62;

/// The memory limit and usage of the most restrictive cgroup that contains this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CgroupMemory {
    /// The cgroup's memory limit in bytes. The page cache also counts against it.
    pub limit: u64,
    /// Bytes used by the processes in the cgroup, excluding the page cache.
    pub used: u64,
}

/// Returns the memory limit and usage of this process's cgroup, or `None` if no cgroup limits its
/// memory.
pub fn read_cgroup_memory() -> Option<CgroupMemory> {
    memory_in(&read_proc_file("/proc/self/cgroup")?, Path::new("/sys/fs/cgroup"))
}

/// Finds the cgroup with the lowest memory limit. `groups` contains a `number:controllers:path`
/// line for each hierarchy mounted under `mounts`.
fn memory_in(groups: &str, mounts: &Path) -> Option<CgroupMemory> {
    let of_line = |line: &str| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        // Check every ancestor of the cgroup path. Inside a container, the reported path is often
        // the one on the host, whereas the container's cgroup is found directly at the mount point.
        let folders = |mount: PathBuf| {
            let ancestors = Path::new(path.trim_start_matches('/')).ancestors();
            ancestors.map(move |ancestor| mount.join(ancestor))
        };
        let lowest = |found: &CgroupMemory| found.limit;
        match controllers {
            "" => folders(mounts.to_owned()).filter_map(|it| version_2(&it)).min_by_key(lowest),
            _ if controllers.split(',').any(|name| name == "memory") => {
                folders(mounts.join("memory")).filter_map(|it| version_1(&it)).min_by_key(lowest)
            }
            _ => None,
        }
    };
    groups.lines().filter_map(of_line).min_by_key(|found| found.limit)
}

fn version_1(folder: &Path) -> Option<CgroupMemory> {
    let limit = limit(folder, "memory.limit_in_bytes")?;
    Some(CgroupMemory { limit, used: sum(folder, &["total_rss", "total_shmem"]) })
}

/// Reads the limit and usage of a v2 cgroup. `memory.high` counts as a limit, because a group that
/// exceeds it is throttled until it frees memory.
fn version_2(folder: &Path) -> Option<CgroupMemory> {
    let limit = ["memory.max", "memory.high"].iter().filter_map(|it| limit(folder, it)).min()?;
    Some(CgroupMemory { limit, used: sum(folder, &["anon", "shmem"]) })
}

fn limit(folder: &Path, file: &str) -> Option<u64> {
    let limit = read_proc_file(folder.join(file).to_str()?)?.trim().parse().ok();
    limit.filter(|limit| *limit < UNLIMITED)
}

/// Returns the sum of the named counters in the cgroup's `memory.stat`.
fn sum(folder: &Path, names: &[&str]) -> u64 {
    let text = folder.join("memory.stat").to_str().and_then(read_proc_file).unwrap_or_default();
    let lines = text.lines().filter_map(|line| line.split_once(' '));
    lines.filter(|(name, _)| names.contains(name)).filter_map(|it| it.1.parse::<u64>().ok()).sum()
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the files imitate those of the kernel")]
mod tests {
    use super::*;

    fn found(groups: &str, files: &[(&str, &str)]) -> Option<(u64, u64)> {
        let mounts = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = mounts.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        memory_in(groups, mounts.path()).map(|found| (found.limit, found.used))
    }

    #[test]
    fn the_lowest_limit_of_all_ancestors_counts() {
        let files = [
            ("pod/server/memory.max", "max\n"),
            ("pod/memory.max", "900\n"),
            ("pod/memory.high", "800\n"),
            ("pod/memory.stat", "anon 100\nfile 500\nshmem 20\nanon_thp 7\n"),
        ];
        assert_eq!(found("0::/pod/server\n", &files), Some((800, 120)));
        assert_eq!(found("0::/other\n", &files), None);
    }

    #[test]
    fn a_container_has_its_group_at_the_mount() {
        assert_eq!(found("0::/docker/1f\n", &[("memory.max", "64\n")]), Some((64, 0)));
        let files =
            [("memory/memory.limit_in_bytes", "64\n"), ("memory/memory.stat", "total_rss 9")];
        assert_eq!(found("5:cpu:/\n4:memory:/docker/1f\n0::/\n", &files), Some((64, 9)));
    }

    #[test]
    fn version_1_has_a_huge_number_for_no_limit() {
        let files = [("memory/memory.limit_in_bytes", "9223372036854771712\n")];
        assert_eq!(found("4:memory:/\n", &files), None);
    }
}
