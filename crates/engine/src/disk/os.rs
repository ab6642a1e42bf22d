//! The production disk, backed by a Unix file system and the operating system's clocks.
//!
//! This is the only module that uses `std::fs` or a clock. Each file is memory-mapped in its
//! entirety:
//!
//! | opened as | descriptor | mapping covers | read | write |
//! |---|---|---|---|---|
//! | `ReadOnly` | closed once mapped | its length | borrowed | rejected |
//! | `ReadWrite`, `CreateNew` | kept open | its capacity | borrowed | copied into the mapping |
//! | either, if mapping fails or would be empty | as for its mode | nothing | copied | `pwrite` |
//!
//! As a result, thousands of sealed segments need no file descriptors, and a small write needs no
//! system call. The last row applies when the limit on mappings is reached, when the file system
//! does not support them, and with [`OsDisk::without_mappings`]. It is slower but behaves
//! identically.

// The lint keeps the rest of the crate from calling the operating system directly.
#![allow(clippy::disallowed_methods)]

#[cfg(not(unix))]
compile_error!(
    "the engine maps files and locks them as Unix does; on Windows, build it for WSL (linux-gnu)"
);

use std::fs::{self, File, TryLockError};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::{Access, DirectRead, Disk, DiskFile, DiskLock, LockError};
use crate::ids::UnixMillis;

mod cpu_throttle;
mod direct;
mod directories;
mod file;
mod heap;
mod residency;

pub use cpu_throttle::CpuThrottle;
pub use direct::DirectFile;
use directories::DirectoryCache;
use file::{IoMethod, OsFile};
pub use heap::return_free_memory;

/// The disk and clocks of the operating system.
#[derive(Debug, Default)]
pub struct OsDisk {
    directories: DirectoryCache,
    via: IoMethod,
}

impl OsDisk {
    /// Creates a disk that accesses files through memory mappings where possible.
    pub fn new() -> OsDisk {
        OsDisk::default()
    }

    /// Creates a disk that accesses all files with system calls, so that no `SIGBUS` handler is
    /// installed. Reads are several times slower.
    pub fn without_mappings() -> OsDisk {
        OsDisk { via: IoMethod::SystemCalls, ..OsDisk::default() }
    }
}

impl OsDisk {
    /// Syncs `parent`, because an earlier process may have created a directory in it and been
    /// killed before it could sync. A permission error is ignored, because it means that an
    /// administrator created the directory earlier.
    fn sync_parent(&self, parent: &Path) -> io::Result<()> {
        match self.sync_directory(parent) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
            result => result,
        }
    }
}

impl Disk for OsDisk {
    fn absolute(&self, path: &Path) -> io::Result<PathBuf> {
        std::path::absolute(path)
    }

    fn open(&self, path: &Path, access: Access) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(OsFile::open(path, access, self.via)?))
    }

    fn read_directly(&self, reads: &[DirectRead<'_>]) -> Vec<Option<Vec<u8>>> {
        direct::read(reads)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::hard_link(from, to)
    }

    fn links(&self, path: &Path) -> io::Result<u64> {
        fs::metadata(path).map(|metadata| metadata.nlink())
    }

    fn modified(&self, path: &Path) -> Option<UnixMillis> {
        fs::metadata(path).and_then(|metadata| metadata.modified()).ok().map(UnixMillis::from)
    }

    fn is_link(&self, path: &Path) -> io::Result<bool> {
        match fs::symlink_metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            metadata => metadata.map(|metadata| metadata.is_symlink()),
        }
    }

    /// Creates a directory and its parents, all of which are durable on return.
    fn create_directory(&self, path: &Path) -> io::Result<()> {
        if path.as_os_str().is_empty() {
            return Ok(());
        }
        let parent = path.parent().unwrap_or(Path::new(""));
        if path.is_dir() {
            return self.sync_parent(parent);
        }
        self.create_directory(parent)?;
        match fs::create_dir(path) {
            // Another process created the directory first.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => {}
            result => {
                result?;
                give_to_owner(path);
            }
        }
        self.sync_directory(parent)
    }

    /// If the directory does not exist yet, this checks the owner of its nearest existing ancestor,
    /// because that user will also own the new directory.
    fn other_owner(&self, directory: &Path) -> Option<u32> {
        if !rustix::process::geteuid().is_root() {
            return None;
        }
        let directory = std::path::absolute(directory).ok()?;
        let existing = directory.ancestors().find_map(|path| fs::metadata(path).ok());
        // Ignore a path component that is a regular file instead of a directory. That problem is
        // reported by a separate error.
        let directory = existing.filter(fs::Metadata::is_dir)?;
        Some(directory.uid()).filter(|user| *user != 0)
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir(path)
    }

    /// Lists a directory, skipping names that are not UTF-8 because the engine never creates them.
    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(path)? {
            names.extend(entry?.file_name().into_string());
        }
        names.sort_unstable();
        Ok(names)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        // The parent of a bare file name is the empty path, which means the working directory.
        let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
        self.directories.sync(path)
    }

    fn lock(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        let opened =
            store_file_options().read(true).write(true).create(true).truncate(false).open(path);
        let mut file = opened.map_err(explain_symlink_error).map_err(LockError::Io)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(LockError::Held(writer_pid(&mut file))),
            Err(TryLockError::Error(error)) => return Err(LockError::Io(error)),
        }
        if !is_lock(&mut file) {
            let error = "the lock file was not created by the store";
            return Err(LockError::Io(io::Error::new(io::ErrorKind::AlreadyExists, error)));
        }
        give_to_owner(path);
        // The process ID is only used in error messages, so ignore a failure to write it, for
        // example on a full disk.
        let _ = write_pid(&mut file);
        path.parent()
            .into_iter()
            .for_each(|store| self.directories.register_store_directory(store));
        Ok(Box::new(OsLock { file }))
    }

    /// Takes a shared lock, which only requires read permission on the file.
    fn lock_shared(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        let opened = match store_file_options().read(true).open(path).map_err(explain_symlink_error)
        {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                path.parent().map_or(Err(error), File::open)
            }
            opened => opened,
        };
        let mut file = opened.map_err(LockError::Io)?;
        match file.try_lock_shared() {
            Ok(()) => Ok(Box::new(OsLock { file })),
            Err(TryLockError::WouldBlock) => Err(LockError::Held(read_pid(&mut file))),
            Err(TryLockError::Error(error)) => Err(LockError::Io(error)),
        }
    }

    fn lock_directory_of(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        let directory = File::open(path.parent().unwrap_or(path)).map_err(LockError::Io)?;
        match directory.try_lock() {
            Ok(()) => Ok(Box::new(OsLock { file: directory })),
            Err(TryLockError::WouldBlock) => Err(LockError::Held(None)),
            Err(TryLockError::Error(error)) => Err(LockError::Io(error)),
        }
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        let statistics = rustix::fs::statvfs(path)?;
        Ok(statistics.f_bavail.saturating_mul(statistics.f_frsize))
    }

    fn wall_clock(&self) -> UnixMillis {
        SystemTime::now().into()
    }

    /// Returns the monotonic time. On Linux, it keeps advancing while the system is suspended.
    fn monotonic(&self) -> Duration {
        monotonic()
    }

    /// Derives a random number from the standard library's hasher, which is seeded by the operating
    /// system on all platforms and needs no dependency. SipHash of distinct inputs under a secret
    /// key is indistinguishable from random. Including the process ID keeps a forked child from
    /// repeating its parent's numbers.
    fn random(&self) -> u64 {
        RandomState::new().hash_one((process::id(), monotonic()))
    }
}

#[cfg(target_os = "linux")]
fn monotonic() -> Duration {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    Duration::try_from(now).unwrap_or_default()
}

#[cfg(not(target_os = "linux"))]
fn monotonic() -> Duration {
    use std::sync::OnceLock;
    use std::time::Instant;

    static START: OnceLock<Instant> = OnceLock::new();
    START.get_or_init(Instant::now).elapsed()
}

/// A lock on a file. The file is never removed. Otherwise one process could lock the removed file,
/// and another a new file of the same name.
#[derive(Debug)]
struct OsLock {
    file: File,
}

impl DiskLock for OsLock {}

impl Drop for OsLock {
    /// Unlocks explicitly, because closing the file is not enough if a child process that is being
    /// spawned holds a copy of the descriptor.
    fn drop(&mut self) {
        let _ = self.file.unlock();
    }
}

/// Returns the options for opening store files: symbolic links are not followed, named pipes do not
/// block, and new files are readable only by their owner.
fn store_file_options() -> fs::OpenOptions {
    store_file_options_with(0)
}

/// Returns the options of [`store_file_options`] with additional `open(2)` flags.
fn store_file_options_with(more: i32) -> fs::OpenOptions {
    let mut options = File::options();
    let flags = rustix::fs::OFlags::NOFOLLOW | rustix::fs::OFlags::NONBLOCK;
    options.custom_flags(flags.bits().cast_signed() | more).mode(0o600);
    options
}

/// When running as root, transfers a new file to the owner of its directory, ignoring errors.
/// Otherwise, a command run by an administrator would make the store inaccessible to the service.
fn give_to_owner(path: &Path) {
    if !rustix::process::geteuid().is_root() {
        return;
    }
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    if let Ok(owner) = fs::metadata(parent.unwrap_or(Path::new("."))) {
        let _ = std::os::unix::fs::lchown(path, Some(owner.uid()), Some(owner.gid()));
    }
}

/// Replaces `ELOOP`, which results from opening a symbolic link, with a more descriptive error.
fn explain_symlink_error(error: io::Error) -> io::Error {
    match error.raw_os_error() {
        Some(code) if code == rustix::io::Errno::LOOP.raw_os_error() => {
            io::Error::other("it is a symbolic link, which the store does not follow")
        }
        _ => error,
    }
}

/// Returns whether the file looks like a lock file, meaning that it is empty or starts with a
/// process ID.
fn is_lock(file: &mut File) -> bool {
    let is_empty = file.metadata().is_ok_and(|metadata| metadata.len() == 0);
    is_empty || read_pid(file).is_some()
}

/// Returns the process ID of the lock holder if it is a writer. When readers hold the lock, the ID
/// in the file is left over from an earlier writer.
fn writer_pid(file: &mut File) -> Option<u32> {
    if file.try_lock_shared().is_ok() {
        let _ = file.unlock();
        return None;
    }
    read_pid(file)
}

fn read_pid(file: &mut File) -> Option<u32> {
    let mut text = String::new();
    file.rewind().ok()?;
    file.take(16).read_to_string(&mut text).ok()?;
    text.split_whitespace().next()?.parse().ok()
}

fn write_pid(file: &mut File) -> io::Result<()> {
    file.set_len(0)?;
    file.rewind()?;
    writeln!(file, "{}", process::id())
}

#[cfg(test)]
mod tests;
