//! An open operating system file, accessed through a memory mapping where possible.
//!
//! # Invariants
//! - `length` never exceeds the length of the mapping. It does not exceed the length of the file
//!   either, unless another program truncates it.
//! - Only bytes below `length` are accessed through the mapping.
//! - `length` is increased after the file grows, and decreased before the file shrinks.

use std::borrow::Cow;
use std::fs::{File, Metadata};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use rustix::fs::FallocateFlags;
use rustix::io::Errno;

use super::direct::{DirectFile, LazyDirectFile};
use super::{
    explain_symlink_error, give_to_owner, residency, store_file_options, store_file_options_with,
};
use crate::disk::map::Mapping;
use crate::disk::{Access, DiskFile};

/// A buffer of zeros, for file systems on which space can only be allocated by writing to it.
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

/// Writes of at least this many bytes use a system call instead of the mapping. The first access to
/// each page of a mapping causes a page fault, and several faults cost more than one call.
const SYSCALL_WRITE_THRESHOLD: usize = 4 << 10;

/// After each sync, this many writes use system calls instead of the memory mapping. A sync
/// write-protects the pages that it flushed, so the next mapped write would cause a page fault and
/// interrupt other threads that use the mapping. Bypassing the mapping means that a workload that
/// syncs after every write never pays that cost.
const CALLS_AFTER_SYNC: u32 = 8;

/// Number of bytes to zero-fill ahead of the data when syncs are frequent. Otherwise, the first
/// sync after writing to a new block must also mark that block as used in the file system's
/// journal.
const ZEROS_AHEAD: u64 = 128 << 10;
/// Zero-filling ahead is skipped if more than this many bytes are written per sync, because it
/// would cost more than it saves.
const SMALL_SYNC: u64 = 16 << 10;

/// The mechanism used to read and write file contents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum IoMethod {
    /// Use a memory mapping where possible.
    #[default]
    Mapping,
    SystemCalls,
}

#[derive(Debug)]
pub(super) struct OsFile {
    path: PathBuf,
    handle: Handle,
    mapping: Option<Mapping>,
    direct: LazyDirectFile,
    length: AtomicU64,
}

#[derive(Debug)]
enum Handle {
    /// A read-only file keeps no descriptor, and is reopened by path when one is needed.
    ReadOnly { identity: Identity },
    Writable {
        file: File,
        capacity: u64,
        /// Held while the file is being resized.
        resizing: Mutex<()>,
        /// Approximate number of writes since the last sync began.
        writes: AtomicU32,
        ahead: ZeroFill,
    },
}

/// State for writing zeros ahead of the appended data, which makes small syncs cheaper. Only the
/// appending thread updates the offsets. A race with a concurrent sync is harmless, because it only
/// affects when zeros are written next.
#[derive(Debug, Default)]
struct ZeroFill {
    /// The end offset of the range that the last zero-fill decision covered.
    end: AtomicU64,
    /// Number of syncs since the last zero-fill decision.
    syncs: AtomicU64,
    /// The offset at which the file's data ended when it was last decided whether to zero-fill.
    from: AtomicU64,
}

impl ZeroFill {
    /// Returns the range to zero-fill, if any, when the data ends at `end` in a file of `length`
    /// bytes.
    fn wanted(&self, end: u64, length: u64) -> Option<Range<u64>> {
        if end <= self.end.load(Ordering::Relaxed) {
            return None;
        }
        let ahead = (end + ZEROS_AHEAD).min(length);
        let syncs = self.syncs.swap(0, Ordering::Relaxed);
        let written = end.saturating_sub(self.from.swap(end, Ordering::Relaxed));
        self.end.store(ahead, Ordering::Relaxed);
        (written <= syncs * SMALL_SYNC).then_some(end..ahead)
    }

    fn cut(&self, length: u64) {
        self.end.fetch_min(length, Ordering::Relaxed);
        self.from.fetch_min(length, Ordering::Relaxed);
    }
}

/// Identifies a file by device and inode, to detect that its path now refers to a different file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Identity {
    device: u64,
    inode: u64,
}

impl Identity {
    fn of(metadata: &Metadata) -> Identity {
        Identity { device: metadata.dev(), inode: metadata.ino() }
    }
}

impl OsFile {
    pub(super) fn open(path: &Path, access: Access, io_method: IoMethod) -> io::Result<OsFile> {
        let mut options = store_file_options();
        match access {
            Access::ReadOnly => {}
            Access::ReadWrite { .. } => _ = options.write(true),
            Access::CreateNew { .. } => _ = options.write(true).create_new(true),
        }
        let file = options.read(true).open(path).map_err(explain_symlink_error)?;
        match access {
            Access::ReadOnly => OsFile::read_only(path, &file, io_method),
            Access::ReadWrite { capacity } => OsFile::writable(path, file, capacity, io_method),
            Access::CreateNew { capacity } => {
                give_to_owner(path);
                OsFile::writable(path, file, capacity, io_method)
            }
        }
    }

    fn read_only(path: &Path, file: &File, via: IoMethod) -> io::Result<OsFile> {
        let metadata = file_metadata(file)?;
        let length = metadata.len();
        Ok(OsFile {
            path: path.to_owned(),
            handle: Handle::ReadOnly { identity: Identity::of(&metadata) },
            direct: LazyDirectFile::default(),
            mapping: map(via, length, |length| Mapping::read_only(file, length)),
            length: AtomicU64::new(length),
        })
    }

    fn writable(path: &Path, file: File, capacity: u64, via: IoMethod) -> io::Result<OsFile> {
        let length = file_metadata(&file)?.len();
        if length > capacity {
            return Err(invalid(format!("the file has {length} bytes; expected up to {capacity}")));
        }
        Ok(OsFile {
            path: path.to_owned(),
            mapping: map(via, capacity, |length| Mapping::writable(&file, length)),
            direct: LazyDirectFile::default(),
            handle: Handle::Writable {
                file,
                capacity,
                resizing: Mutex::new(()),
                writes: AtomicU32::new(0),
                ahead: ZeroFill::default(),
            },
            length: AtomicU64::new(length),
        })
    }

    /// Reopens the file for reading, with additional `open(2)` flags.
    fn reopen(&self, identity: Identity, flags: i32) -> io::Result<File> {
        let file = store_file_options_with(flags)
            .read(true)
            .open(&self.path)
            .map_err(explain_symlink_error)?;
        if Identity::of(&file.metadata()?) == identity {
            return Ok(file);
        }
        Err(io::Error::new(io::ErrorKind::NotFound, "the file's name has gone to another file"))
    }

    /// Returns `offset` as an index into the mapping, or `None` if the range extends past the end
    /// of the file.
    fn range(&self, offset: u64, length: usize) -> Option<usize> {
        let end = offset.checked_add(length as u64)?;
        if end > self.length() { None } else { usize::try_from(offset).ok() }
    }
}

impl DiskFile for OsFile {
    fn read(&self, offset: u64, length: usize) -> io::Result<Cow<'_, [u8]>> {
        let start = self.range(offset, length).ok_or(io::ErrorKind::UnexpectedEof)?;
        match &self.mapping {
            Some(mapping) if !mapping.has_faulted() => {
                Ok(Cow::Borrowed(mapping.slice(start, length)))
            }
            _ => self.read_copy(offset, length).map(Cow::Owned),
        }
    }

    /// Reads with a system call. A read-only file is reopened by its path, which must still refer
    /// to the same file.
    fn read_copy(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        self.range(offset, length).ok_or(io::ErrorKind::UnexpectedEof)?;
        let mut bytes = vec![0; length];
        match &self.handle {
            Handle::ReadOnly { identity } => {
                self.reopen(*identity, 0)?.read_exact_at(&mut bytes, offset)?;
            }
            Handle::Writable { file, .. } => file.read_exact_at(&mut bytes, offset)?,
        }
        Ok(bytes)
    }

    fn direct(&self) -> Option<DirectFile> {
        self.direct.get_or_open(|flags| match &self.handle {
            Handle::ReadOnly { identity } => self.reopen(*identity, flags),
            Handle::Writable { file, .. } => self.reopen(Identity::of(&file.metadata()?), flags),
        })
    }

    fn lend(&self, offset: u64, length: usize) -> Option<&[u8]> {
        let start = self.range(offset, length)?;
        self.mapping.as_ref().map(|mapping| mapping.slice(start, length))
    }

    fn mapped(&self, length: usize) -> Option<&[u8]> {
        let mapping = self.mapping.as_ref().filter(|mapping| !mapping.has_faulted())?;
        Some(mapping.slice(self.range(0, length)?, length))
    }

    fn has_faulted(&self) -> bool {
        self.mapping.as_ref().is_some_and(Mapping::has_faulted)
    }

    fn is_resident(&self, offset: u64, length: usize) -> bool {
        match (&self.mapping, self.range(offset, length)) {
            (Some(mapping), Some(start)) => {
                let address = mapping.slice(start, 0).as_ptr().addr();
                let ask_system = || mapping.is_resident(start, length);
                residency::is_resident(address, length, Instant::now(), ask_system)
            }
            // Residency is unknown without a mapping, so assume that any valid range is resident.
            (_, start) => start.is_some(),
        }
    }

    fn will_need(&self, offset: u64, length: usize) {
        let length = self.length().saturating_sub(offset).min(length as u64) as usize;
        if let (Some(mapping), Some(start)) = (&self.mapping, self.range(offset, length)) {
            mapping.advise_will_need(start, length);
        }
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let Handle::Writable { file, writes, .. } = &self.handle else {
            return Err(read_only());
        };
        let start = self
            .range(offset, bytes.len())
            .ok_or_else(|| invalid("a write past the allocated length".to_owned()))?;
        let Some(mapping) = &self.mapping else { return file.write_all_at(bytes, offset) };
        let is_soon = writes.load(Ordering::Relaxed) < CALLS_AFTER_SYNC;
        if !is_soon && bytes.len() < SYSCALL_WRITE_THRESHOLD {
            return mapping.write(start, bytes);
        }
        // Write through the mapping if another program has truncated the file. A write system call
        // would extend the file again, which would hide the data loss.
        if mapping.has_faulted() || is_shorter(file, offset + bytes.len() as u64)? {
            return mapping.write(start, bytes);
        }
        if is_soon {
            writes.fetch_add(1, Ordering::Relaxed);
        }
        file.write_all_at(bytes, offset)
    }

    fn append_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if let Handle::Writable { file, ahead, .. } = &self.handle
            && let Some(zeros) = ahead.wanted(offset + bytes.len() as u64, self.length())
            && !is_shorter(file, zeros.end)?
        {
            write_zeros(file, zeros.start, zeros.end)?;
        }
        self.write_at(offset, bytes)
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        let Handle::Writable { file, capacity, resizing, .. } = &self.handle else {
            return Err(read_only());
        };
        if length > *capacity {
            return Err(invalid(format!("{length} bytes are past the capacity of {capacity}")));
        }
        let _resizing = resizing.lock().unwrap_or_else(PoisonError::into_inner);
        let current = self.length();
        if length <= current {
            return Ok(());
        }
        if let Err(error) = extend(file, current, length) {
            // The failed call may have allocated part of the space, so try to free it. If that
            // fails too, the file merely keeps some zeros beyond its recorded length, which is
            // harmless.
            let _ = file.set_len(current);
            return Err(error);
        }
        self.length.store(length, Ordering::Release);
        Ok(())
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        let Handle::Writable { file, resizing, ahead, .. } = &self.handle else {
            return Err(read_only());
        };
        let _resizing = resizing.lock().unwrap_or_else(PoisonError::into_inner);
        ahead.cut(length);
        let current = self.length();
        if length > current {
            return Err(invalid(format!("cannot cut {current} bytes to {length}")));
        }
        self.length.store(length, Ordering::Release);
        file.set_len(length).inspect_err(|_| self.length.store(current, Ordering::Release))
    }

    fn length(&self) -> u64 {
        self.length.load(Ordering::Acquire)
    }

    fn sync(&self) -> io::Result<()> {
        match &self.handle {
            Handle::ReadOnly { identity } => self.reopen(*identity, 0)?.sync_all(),
            Handle::Writable { file, writes, ahead, .. } => {
                writes.store(0, Ordering::Relaxed);
                ahead.syncs.fetch_add(1, Ordering::Relaxed);
                self.sync_writable(file)
            }
        }
    }
}

impl OsFile {
    /// Syncs the file's data. On Linux, that also covers writes made through the mapping and
    /// changes of length.
    #[cfg(target_os = "linux")]
    fn sync_writable(&self, file: &File) -> io::Result<()> {
        file.sync_data()
    }

    #[cfg(not(target_os = "linux"))]
    fn sync_writable(&self, file: &File) -> io::Result<()> {
        if let (Some(mapping), Ok(length)) = (&self.mapping, usize::try_from(self.length())) {
            mapping.flush(length)?;
        }
        file.sync_all()
    }
}

fn file_metadata(file: &File) -> io::Result<Metadata> {
    let metadata = file.metadata()?;
    if metadata.is_file() { Ok(metadata) } else { Err(invalid("not a file".to_owned())) }
}

/// Returns whether `file` ends before `end`. This moves the file cursor, which no read or write
/// relies on.
///
/// `fstat` is avoided because, since Linux 6.13, querying a file's timestamp makes the next write
/// update it. Every write would then dirty the inode, and on some file systems every sync would
/// have to write it.
fn is_shorter(mut file: &File, end: u64) -> io::Result<bool> {
    Ok(io::Seek::seek(&mut file, io::SeekFrom::End(0))? < end)
}

/// Tries to map `length` bytes. Returns `None` if the file has to be used without a mapping.
fn map(
    via: IoMethod,
    length: u64,
    map: impl FnOnce(usize) -> io::Result<Mapping>,
) -> Option<Mapping> {
    match usize::try_from(length) {
        _ if via == IoMethod::SystemCalls => None,
        Ok(0) | Err(_) => None,
        Ok(length) => map(length).ok(),
    }
}

/// Extends `file` to `length` bytes. The new range is filled with zeros, and disk space is
/// allocated for it.
fn extend(file: &File, current: u64, length: u64) -> io::Result<()> {
    loop {
        match rustix::fs::fallocate(file, FallocateFlags::empty(), current, length - current) {
            Ok(()) => return Ok(()),
            Err(Errno::INTR) => {}
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => return write_zeros(file, current, length),
            // Report an exceeded quota as a full disk.
            Err(error @ Errno::DQUOT) => {
                return Err(io::Error::new(io::ErrorKind::StorageFull, error));
            }
            Err(error) => return Err(error.into()),
        }
    }
}

fn write_zeros(file: &File, mut offset: u64, end: u64) -> io::Result<()> {
    while offset < end {
        let step = (end - offset).min(ZEROS.len() as u64);
        file.write_all_at(&ZEROS[..step as usize], offset)?;
        offset += step;
    }
    Ok(())
}

fn read_only() -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, "the file was opened to be read only")
}

fn invalid(detail: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, detail)
}
