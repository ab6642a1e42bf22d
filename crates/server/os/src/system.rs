//! Reads operating system and hardware properties from `/proc`. Values are 0 or empty on systems
//! without it.

use std::path::PathBuf;

/// Returns the machine's total physical memory in bytes.
pub fn total_memory() -> u64 {
    read_memory_field("/proc/meminfo", "MemTotal:")
}

/// Returns the number of bytes that programs can allocate without swapping. Most of the page cache
/// counts as available.
pub fn available_memory() -> Option<u64> {
    Some(read_memory_field("/proc/meminfo", "MemAvailable:")).filter(|bytes| *bytes > 0)
}

/// Reads a line of the form `name … kB` from a file and returns its value in bytes.
pub(crate) fn read_memory_field(path: &str, name: &str) -> u64 {
    let text = read_proc_file(path).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok()).unwrap_or(0) << 10
}

/// Returns the operating system's name, release and CPU architecture, as printed by `uname -srm`.
pub fn os_description() -> String {
    let file = |name| read_proc_file(&format!("/proc/sys/kernel/{name}")).unwrap_or_default();
    let name = file("ostype");
    let release = file("osrelease");
    let name = if name.trim().is_empty() { std::env::consts::OS } else { name.trim() };
    let parts = [name, release.trim(), std::env::consts::ARCH];
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" ")
}

pub fn executable_path() -> PathBuf {
    std::env::current_exe().unwrap_or_default()
}

/// Reads a file under `/proc` as text.
#[expect(clippy::disallowed_methods, reason = "`/proc` is no part of the store")]
pub(crate) fn read_proc_file(path: &str) -> Option<String> {
    let bytes = std::fs::read(path).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn the_system_reports_something() {
        assert!(total_memory() > 1 << 20);
        assert!(os_description().starts_with("Linux "));
    }
}
