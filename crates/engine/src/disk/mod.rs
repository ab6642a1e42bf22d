//! The operating system as a small trait: files, directories, locks and clocks.
//!
//! The engine does all I/O through [`Disk`] and [`DiskFile`]. `os` implements them for the real
//! system. It is the only module that uses `std::fs` or a clock. `memory` is for tests of programs
//! that use a store. `sim` is for tests of the store itself: it knows which bytes were synced, loses
//! the others in a crash, and fails on request.
//!
//! The engine assumes:
//! - Bytes written to a file are read back until the process or the system crashes.
//! - After [`DiskFile::sync`] returns, the content and length of the file survive a power failure.
//! - After [`Disk::sync_directory`] returns, the names in that directory survive as well.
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

pub(crate) use atomic_file::{Failed, try_to_replace};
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
    /// Only for reading. Writes fail.
    ReadOnly,
    /// For reading and writing. The file may have up to `capacity` bytes.
    ReadWrite {
        /// Maximum length of the file in bytes.
        capacity: u64,
    },
    /// As `ReadWrite`, but creates the file. It must not exist.
    CreateNew {
        /// Maximum length of the file in bytes.
        capacity: u64,
    },
}

/// A range for [`Disk::read_directly`].
#[derive(Clone, Copy, Debug)]
pub struct DirectRead<'a> {
    /// A file of the same disk.
    pub file: &'a dyn DiskFile,
    /// The start of the range in bytes.
    pub offset: u64,
    /// Its length in bytes.
    pub length: usize,
}

/// Files and clocks of a system.
pub trait Disk: Send + Sync + Debug {
    /// Opens a file. Refuses symbolic links, which could lead to another user's file. Only the
    /// owner can read a new file.
    ///
    /// # Errors
    /// `NotFound`; `AlreadyExists` for [`Access::CreateNew`]; other errors of the operating system.
    fn open(&self, path: &Path, access: Access) -> io::Result<Arc<dyn DiskFile>>;
    /// Reads ranges of files from the device, all at the same time, and does not keep them in the
    /// page cache. Returns the bytes of each, or `None` if the system cannot do that, and after an
    /// error.
    fn read_directly(&self, reads: &[DirectRead<'_>]) -> Vec<Option<Vec<u8>>> {
        vec![None; reads.len()]
    }
    /// Renames `from` to `to`, and replaces a file of that name. A directory can replace only an
    /// empty one.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Creates a second name for a file. Fails with `CrossesDevices` if the names are on different
    /// file systems.
    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Number of names of a file.
    fn links(&self, path: &Path) -> io::Result<u64>;
    /// When a file was written last, by the wall clock. `None` if that is unknown.
    fn modified(&self, _path: &Path) -> Option<UnixMillis> {
        None
    }
    /// Whether `path` is a symbolic link.
    ///
    /// # Errors
    /// Errors of the operating system. A missing name is not an error.
    fn is_link(&self, _path: &Path) -> io::Result<bool> {
        Ok(false)
    }
    /// Creates a directory and its parents. Succeeds if it exists.
    fn create_directory(&self, path: &Path) -> io::Result<()>;
    /// The id of the user who gets new files in a directory, if that is not the user of this process.
    fn other_owner(&self, _directory: &Path) -> Option<u32> {
        None
    }
    /// Removes an empty directory.
    fn remove_directory(&self, _path: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// The absolute path, which stays valid if the process changes its working directory.
    fn absolute(&self, path: &Path) -> io::Result<PathBuf> {
        Ok(path.to_owned())
    }
    /// The names in a directory, sorted. `NotFound` if the directory does not exist.
    fn list(&self, path: &Path) -> io::Result<Vec<String>>;
    /// Makes the names in a directory durable.
    fn sync_directory(&self, path: &Path) -> io::Result<()>;
    /// Locks a file, which is created if it is missing, and writes the id of this process to it.
    ///
    /// # Errors
    /// [`LockError::Held`] if another process or another open store holds it.
    fn lock(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError>;
    /// Takes a shared lock on the same file. Several readers can hold it, but not together with
    /// [`lock`](Disk::lock). Creates and writes nothing. If the file is missing, as in a copy, the
    /// directory is locked instead. That does not exclude a writer that starts later.
    ///
    /// # Errors
    /// [`LockError::Held`] if a writer has the lock.
    fn lock_shared(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError>;
    /// Locks the directory of a file that does not exist, while a copy of a store is written there.
    /// Excludes [`lock_shared`](Disk::lock_shared) and other callers of this method. Creates
    /// nothing.
    ///
    /// # Errors
    /// [`LockError::Held`]; [`LockError::Io`], also if the system cannot lock directories.
    fn lock_directory_of(&self, _path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        Err(LockError::Io(io::ErrorKind::Unsupported.into()))
    }
    /// Free bytes on the file system of `path`.
    fn free_space(&self, path: &Path) -> io::Result<u64>;
    /// The wall clock. It may jump.
    fn wall_clock(&self) -> UnixMillis;
    /// A clock that never goes back, with an arbitrary start.
    fn monotonic(&self) -> Duration;
    /// An unpredictable number, for ids and hash seeds.
    fn random(&self) -> u64;
}

/// A lock that is held until this value is dropped or the process ends.
pub trait DiskLock: Send + Sync + Debug {}

/// Why a lock could not be taken.
#[derive(Debug)]
#[non_exhaustive]
pub enum LockError {
    /// Another process or handle has the lock. Contains the process id if it is known and belongs
    /// to a writer.
    Held(Option<u32>),
    /// An error of the operating system.
    Io(io::Error),
}

/// One open file.
///
/// Different bytes can be read and written at the same time. Bytes are never read while they are
/// being written.
pub trait DiskFile: Send + Sync + Debug {
    /// Reads `length` bytes at `offset`. They are borrowed from a mapping if there is one.
    ///
    /// Call [`has_faulted`](DiskFile::has_faulted) after using borrowed bytes. If it returns true,
    /// they may have been replaced by zeros. [`read_copy`](DiskFile::read_copy) then returns the
    /// real content.
    ///
    /// # Errors
    /// `UnexpectedEof` after the end of the file; other errors of the operating system.
    fn read(&self, offset: u64, length: usize) -> io::Result<Cow<'_, [u8]>>;
    /// Reads the same bytes by a system call, without a mapping.
    fn read_copy(&self, offset: u64, length: usize) -> io::Result<Vec<u8>>;
    /// Opens the file for [`Disk::read_directly`]. `None` if it is no file of the operating system,
    /// or if its file system has no direct reads.
    fn direct(&self) -> Option<DirectFile> {
        None
    }

    /// The same bytes, borrowed from the mapping until this value is dropped. `None` if there is no
    /// mapping. Also works after a fault: then parts of them may be zeros.
    fn lend(&self, _offset: u64, _length: usize) -> Option<&[u8]> {
        None
    }
    /// The first `length` bytes, borrowed from the mapping. `None` if there is none, or after a
    /// fault. Call [`has_faulted`](DiskFile::has_faulted) after using them, as for
    /// [`read`](DiskFile::read).
    fn mapped(&self, _length: usize) -> Option<&[u8]> {
        None
    }
    /// Whether a page of the mapping could not be read since the file was opened.
    fn has_faulted(&self) -> bool {
        false
    }
    /// Whether the range can be read without waiting for the device, as far as the operating system
    /// knows.
    fn is_resident(&self, _offset: u64, _length: usize) -> bool {
        true
    }
    /// Starts reading the range into memory, without waiting. This is a hint: errors, and parts
    /// after the end of the file, are ignored.
    fn will_need(&self, _offset: u64, _length: usize) {}
    /// Writes `bytes` at `offset`, below the allocated length. After an error, any part of them may
    /// have been written.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Appends `bytes` at `offset`, the end of the written data. The file has only zeros from there
    /// on, and only the caller writes there. So the implementation may prepare the space after
    /// them.
    fn append_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_at(offset, bytes)
    }
    /// Extends the file to `length` bytes. The new bytes are zeros with allocated disk space, so
    /// later writes to them do not fail for lack of space. Never shrinks the file.
    ///
    /// # Errors
    /// `StorageFull` if there is no space. The file is then unchanged.
    fn allocate(&self, length: u64) -> io::Result<()>;
    /// Truncates the file to `length` bytes and frees the space.
    fn truncate(&self, length: u64) -> io::Result<()>;
    /// Length of the file in bytes.
    fn length(&self) -> u64;
    /// Makes content and length durable. After an error, their state on disk is unknown.
    fn sync(&self) -> io::Result<()>;
}
