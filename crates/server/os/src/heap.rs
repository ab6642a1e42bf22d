//! Limits how much freed memory the allocator retains.
//!
//! glibc uses up to eight arenas per CPU. Once the process has freed a large block, each arena may
//! retain up to 64 MiB at its top, which `malloc_trim` does not release. In a 256 MB container,
//! fifteen arenas retained 61 MB after a backup and a snapshot.

/// Each allocator arena may retain freed memory of up to `1 / RETENTION_DIVISOR` of the process's
/// usable memory.
const RETENTION_DIVISOR: u64 = 256;
const MIN_RETAINED_BYTES: u64 = 1 << 20;
/// glibc's own limit on the free memory that an arena retains, in bytes.
const MAX_RETAINED_BYTES: u64 = 64 << 20;

/// Limits how much freed memory the allocator retains. The limit is proportional to
/// `usable_memory`, the number of bytes that the process can use.
pub fn limit_retained_memory(usable_memory: u64) {
    let kept = (usable_memory / RETENTION_DIVISOR).max(MIN_RETAINED_BYTES);
    if kept < MAX_RETAINED_BYTES {
        keep_at_most(kept as libc::c_int);
    }
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn keep_at_most(bytes: libc::c_int) {
    // Blocks above the mmap threshold get their own mapping. Keep that threshold at half the trim
    // threshold, as glibc does by default.
    for (option, value) in [(libc::M_TRIM_THRESHOLD, bytes), (libc::M_MMAP_THRESHOLD, bytes / 2)] {
        // SAFETY: `mallopt` takes no pointers. The allocator works correctly with any thresholds,
        // and adjusts these two itself while other threads are running.
        unsafe { libc::mallopt(option, value) };
    }
}

/// Does nothing, because the trim and mmap thresholds are specific to glibc.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
fn keep_at_most(_: libc::c_int) {}
