//! Measures this process's use of memory, CPU time and disk space.

use std::fs::{self, File};
use std::io;
use std::ops::Sub;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use crate::Result;

/// Resident memory in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Memory {
    /// Total resident memory in bytes, including pages of mapped files (`VmRSS`).
    pub resident: u64,
    /// Resident memory in bytes that is not backed by a file (`RssAnon`), which the kernel cannot
    /// simply drop.
    pub anonymous: u64,
}

impl Memory {
    /// Reads the current memory usage of this process.
    pub fn now() -> Result<Self> {
        let status = fs::read_to_string("/proc/self/status")?;
        Ok(Self { resident: field(&status, "VmRSS:")?, anonymous: field(&status, "RssAnon:")? })
    }
}

impl Sub for Memory {
    type Output = Self;

    fn sub(self, earlier: Self) -> Self {
        Self {
            resident: self.resident.saturating_sub(earlier.resident),
            anonymous: self.anonymous.saturating_sub(earlier.anonymous),
        }
    }
}

fn field(status: &str, name: &str) -> Result<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    let kib = line.and_then(|rest| rest.split_whitespace().next());
    Ok(kib.ok_or("no such field in /proc/self/status")?.parse::<u64>()? * 1024)
}

/// CPU time of all threads of this process.
#[derive(Clone, Copy, Debug)]
pub struct Cpu {
    /// CPU time spent in user mode.
    pub user: Duration,
    /// CPU time spent in the kernel on behalf of the process.
    pub sys: Duration,
}

impl Cpu {
    /// Reads the CPU time that this process has used since it started.
    pub fn now() -> Self {
        // SAFETY: all-zero bytes are a valid `rusage`.
        let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
        // SAFETY: `usage` is valid for writes, and `getrusage` cannot fail for `RUSAGE_SELF`.
        unsafe { libc::getrusage(libc::RUSAGE_SELF, &mut usage) };
        Self { user: duration(usage.ru_utime), sys: duration(usage.ru_stime) }
    }

    /// Returns the sum of user and kernel CPU time.
    pub fn total(self) -> Duration {
        self.user + self.sys
    }
}

impl Sub for Cpu {
    type Output = Self;

    fn sub(self, earlier: Self) -> Self {
        Self { user: self.user - earlier.user, sys: self.sys - earlier.sys }
    }
}

fn duration(time: libc::timeval) -> Duration {
    Duration::from_micros(time.tv_sec as u64 * 1_000_000 + time.tv_usec as u64)
}

/// Returns the number of bytes that this process has sent to the storage device (`write_bytes` in
/// `/proc/self/io`).
pub fn device_bytes_written() -> Result<u64> {
    let io = fs::read_to_string("/proc/self/io")?;
    let line = io.lines().find_map(|line| line.strip_prefix("write_bytes:"));
    Ok(line.ok_or("no write_bytes in /proc/self/io")?.trim().parse()?)
}

/// The disk space used by the files under a directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Disk {
    /// Total size in bytes of the blocks that are actually allocated.
    pub allocated: u64,
    /// Total length of the files in bytes, including holes.
    pub apparent: u64,
}

impl Disk {
    /// Measures the disk usage of all files under `dir`.
    pub fn of(dir: &Path) -> Result<Self> {
        let mut sum = Self::default();
        for_each_file(dir, &mut |path| {
            // Ignore errors, because a background job may delete a file after it was listed.
            if let Ok(meta) = fs::symlink_metadata(path) {
                sum.allocated += meta.blocks() * 512;
                sum.apparent += meta.len();
            }
        })?;
        Ok(sum)
    }
}

fn for_each_file(dir: &Path, see: &mut dyn FnMut(&Path)) -> Result<()> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    for entry in entries {
        let entry = entry?;
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            for_each_file(&entry.path(), see)?;
        } else {
            see(&entry.path());
        }
    }
    Ok(())
}

/// Syncs all files under `dir` and evicts them from the page cache.
pub fn evict(dir: &Path) -> Result<()> {
    for_each_file(dir, &mut |path| {
        if let Ok(file) = File::open(path) {
            let _ = file.sync_all();
            // SAFETY: the descriptor is open; the call only gives advice about it.
            unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, libc::POSIX_FADV_DONTNEED) };
        }
    })
}
