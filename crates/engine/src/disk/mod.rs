//! A small abstraction over the operating system's files, directories, locks and clocks.
//!
//! The engine performs all I/O through [`Disk`] and [`DiskFile`], which have three implementations.
//! `os` uses the real system, and is the only module that touches `std::fs` or a clock. `memory` is
//! for testing programs that use a store. `sim` is for testing the store itself: it tracks which
//! bytes have been synced, loses the others in a crash, and injects failures.
//!
//! The engine relies on the following model:
//!
//! - Written bytes can be read back until the process or the system crashes.
//! - After [`DiskFile::sync`] returns, the contents and length of the file survive a power failure.
//! - After [`Disk::sync_directory`] returns, the entries of that directory survive as well.
//! - Everything else may be lost, kept or torn, in any combination and order.
//! - [`Disk::rename`] is atomic: the name refers to either the old file or the new one.

use std::borrow::Cow;
use std::fmt::Debug;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::ids::UnixMillis;

mod atomic_file;
mod map;
mod memory;
mod os;
#[cfg(any(test, feature = "simulation"))]
pub mod sim;

pub(crate) use atomic_file::{UpdateFailure, try_replace_file};
#[doc(hidden)]
pub use atomic_file::{read_file, replace_file};
pub use memory::MemoryDisk;
#[doc(hidden)]
pub use os::CpuThrottle;
#[doc(hidden)]
pub use os::return_free_memory;
pub use os::{DirectFile, OsDisk};

/// How to open a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Open an existing file for reading only. Writes fail.
    ReadOnly,
    /// Open an existing file for reading and writing. It may grow to `capacity` bytes.
    ReadWrite {
        /// Maximum length of the file in bytes.
        capacity: u64,
    },
    /// Create a file for reading and writing, and fail if it already exists.
    CreateNew {
        /// Maximum length of the file in bytes.
        capacity: u64,
    },
}

/// A byte range of a file to read with [`Disk::read_directly`].
#[derive(Clone, Copy, Debug)]
pub struct DirectRead<'a> {
    /// The file to read, which must have been opened on the same disk.
    pub file: &'a dyn DiskFile,
    /// The start of the range in bytes.
    pub offset: u64,
    /// The length of the range in bytes.
    pub length: usize,
}

/// The file system and clocks that a store runs on.
pub trait Disk: Send + Sync + Debug {
    /// Opens a file. Symbolic links are rejected, because they could point to another user's file.
    /// New files are readable only by their owner.
    ///
    /// # Errors
    /// Returns `NotFound` if the file is missing, `AlreadyExists` if it exists and `access` is
    /// [`Access::CreateNew`], or any other operating system error.
    fn open(&self, path: &Path, access: Access) -> io::Result<Arc<dyn DiskFile>>;
    /// Reads several file ranges concurrently, bypassing the page cache. Each result is `None` if
    /// the read failed or direct I/O is unsupported.
    fn read_directly(&self, reads: &[DirectRead<'_>]) -> Vec<Option<Vec<u8>>> {
        vec![None; reads.len()]
    }
    /// Renames `from` to `to`, replacing any existing file. A directory can only replace an empty
    /// directory.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Creates a hard link to a file. Fails with `CrossesDevices` if the paths are on different
    /// file systems.
    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Returns the number of hard links to a file.
    fn links(&self, path: &Path) -> io::Result<u64>;
    /// Returns the wall-clock time at which a file was last modified, or `None` if it is unknown.
    fn modified(&self, _path: &Path) -> Option<UnixMillis> {
        None
    }
    /// Returns whether `path` is a symbolic link.
    ///
    /// # Errors
    /// Propagates operating system errors, except that a missing path is not an error.
    fn is_link(&self, _path: &Path) -> io::Result<bool> {
        Ok(false)
    }
    /// Creates a directory and its parents. Succeeds if it exists.
    fn create_directory(&self, path: &Path) -> io::Result<()>;
    /// Returns the ID of the user who will own new files in a directory, if that differs from the
    /// user running this process.
    fn other_owner(&self, _directory: &Path) -> Option<u32> {
        None
    }
    /// Removes an empty directory.
    fn remove_directory(&self, _path: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Makes `path` absolute, so that it stays valid if the working directory changes.
    fn absolute(&self, path: &Path) -> io::Result<PathBuf> {
        Ok(path.to_owned())
    }
    /// Returns the sorted names of a directory's entries. Fails with `NotFound` if the directory
    /// does not exist.
    fn list(&self, path: &Path) -> io::Result<Vec<String>>;
    /// Syncs a directory, making changes to its entries durable.
    fn sync_directory(&self, path: &Path) -> io::Result<()>;
    /// Takes an exclusive lock on a file, creating it if necessary, and writes this process's ID to
    /// it.
    ///
    /// # Errors
    /// Returns [`LockError::Held`] if another process or another open store holds the lock.
    fn lock(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError>;
    /// Takes a shared lock on a file without creating or writing anything. Several readers can hold
    /// the lock at once, but it conflicts with [`lock`](Disk::lock). If the file is missing, as in
    /// a copy of a store, its directory is locked instead. That does not prevent a writer from
    /// opening the store later.
    ///
    /// # Errors
    /// Returns [`LockError::Held`] if a writer holds the lock.
    fn lock_shared(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError>;
    /// Locks the directory that contains the given lock file path, without creating the file. This
    /// protects a directory while a store is being copied into it. The lock conflicts with
    /// [`lock_shared`](Disk::lock_shared) and with other calls to this method.
    ///
    /// # Errors
    /// Returns [`LockError::Held`] if the directory is already locked, and [`LockError::Io`] on
    /// other failures, including on systems that cannot lock directories.
    fn lock_directory_of(&self, _path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        Err(LockError::Io(io::ErrorKind::Unsupported.into()))
    }
    /// Returns the number of free bytes on the file system that contains `path`.
    fn free_space(&self, path: &Path) -> io::Result<u64>;
    /// Returns the wall-clock time, which may jump in either direction.
    fn wall_clock(&self) -> UnixMillis;
    /// Returns the time elapsed since an arbitrary starting point. It never decreases.
    fn monotonic(&self) -> Duration;
    /// Returns an unpredictable number, for use in IDs and hash seeds.
    fn random(&self) -> u64;
}

/// A file lock that is held until this value is dropped or the process exits.
pub trait DiskLock: Send + Sync + Debug {}

/// Why a lock could not be taken.
#[derive(Debug)]
#[non_exhaustive]
pub enum LockError {
    /// Another process or handle has the lock. Contains the process id if it is known and belongs
    /// to a writer.
    Held(Option<u32>),
    /// The operating system reported an error.
    Io(io::Error),
}

/// An open file.
///
/// Disjoint ranges may be read and written concurrently, but a range must never be read while it is
/// being written.
pub trait DiskFile: Send + Sync + Debug {
    /// Reads `length` bytes at `offset`, borrowing them from the memory mapping if there is one.
    ///
    /// Call [`has_faulted`](DiskFile::has_faulted) after using borrowed bytes. If it returns true,
    /// they may have been replaced with zeros, and [`read_copy`](DiskFile::read_copy) must be used
    /// to get the real contents.
    ///
    /// # Errors
    /// Returns `UnexpectedEof` if the range extends past the end of the file, or any other
    /// operating system error.
    fn read(&self, offset: u64, length: usize) -> io::Result<Cow<'_, [u8]>>;
    /// Reads `length` bytes at `offset` with a system call, bypassing the memory mapping.
    fn read_copy(&self, offset: u64, length: usize) -> io::Result<Vec<u8>>;
    /// Opens the file for [`Disk::read_directly`]. Returns `None` if it is not an operating system
    /// file, or if its file system does not support direct I/O.
    fn direct(&self) -> Option<DirectFile> {
        None
    }

    /// Borrows a byte range from the file's memory mapping, or returns `None` if the range is not
    /// mapped. The slice remains valid for as long as the file is open. This succeeds even after a
    /// page has failed to load, in which case parts of the range may read as zeros.
    fn lend(&self, _offset: u64, _length: usize) -> Option<&[u8]> {
        None
    }
    /// Borrows the first `length` bytes from the memory mapping, or returns `None` if the file is
    /// not mapped or has faulted. As with [`read`](DiskFile::read), call
    /// [`has_faulted`](DiskFile::has_faulted) after using the bytes.
    fn mapped(&self, _length: usize) -> Option<&[u8]> {
        None
    }
    /// Returns whether any page of the memory mapping has failed to load since the file was opened.
    fn has_faulted(&self) -> bool {
        false
    }
    /// Returns whether the range can be read without waiting for the device, as far as the
    /// operating system knows.
    fn is_resident(&self, _offset: u64, _length: usize) -> bool {
        true
    }
    /// Starts reading the range into memory without waiting. This is only a hint, so errors and any
    /// part beyond the end of the file are ignored.
    fn will_need(&self, _offset: u64, _length: usize) {}
    /// Writes `bytes` at `offset`, which must be within the allocated length. A failed write may
    /// have been applied partially.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Appends `bytes` at `offset`, which must be the end of the written data. The caller
    /// guarantees that only zeros follow and that nobody else writes there, so the implementation
    /// may prepare that space in advance.
    fn append_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_at(offset, bytes)
    }
    /// Extends the file with zeros to `length` bytes and allocates their disk space, so that later
    /// writes cannot fail for lack of space. The file is never shrunk.
    ///
    /// # Errors
    /// Returns `StorageFull`, leaving the file unchanged, if there is not enough space.
    fn allocate(&self, length: u64) -> io::Result<()>;
    /// Truncates the file to `length` bytes and frees the space.
    fn truncate(&self, length: u64) -> io::Result<()>;
    /// Returns the length of the file in bytes.
    fn length(&self) -> u64;
    /// Makes the file's contents and length durable. After an error, their state on disk is
    /// unknown.
    fn sync(&self) -> io::Result<()>;
}
