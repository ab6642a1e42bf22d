//! Limits the free memory that the allocator keeps.
//!
//! glibc has up to eight arenas for each CPU. After the process frees a large block, each arena may
//! keep up to 64 MiB at its end, which `malloc_trim` does not return. In a container of 256 MB, fifteen
//! arenas kept 61 MB after a backup and a snapshot.

/// Each arena may keep 1/n of the usable memory.
const SHARE: u64 = 256;
const LEAST: u64 = 1 << 20;
/// The limit of glibc itself.
const MOST: u64 = 64 << 20;

/// Adapts the allocator to a process with `usable_memory` bytes.
pub fn limit_free_memory(usable_memory: u64) {
    let kept = (usable_memory / SHARE).max(LEAST);
    if kept < MOST {
        keep_at_most(kept as libc::c_int);
    }
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn keep_at_most(bytes: libc::c_int) {
    // A block above the second threshold gets a mapping of its own. By default, too, it is half of
    // the first.
    for (option, value) in [(libc::M_TRIM_THRESHOLD, bytes), (libc::M_MMAP_THRESHOLD, bytes / 2)] {
        // SAFETY: the function takes no pointer. The allocator is correct with any thresholds, and
        // changes these two itself while other threads run.
        unsafe { libc::mallopt(option, value) };
    }
}

/// Does nothing, because only glibc has these thresholds.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
fn keep_at_most(_: libc::c_int) {}
