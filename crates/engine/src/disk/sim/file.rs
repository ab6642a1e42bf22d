//! An open file on the simulated disk. As with a real file, a read-only handle keeps the length
//! that the file had when it was opened, and a page that cannot be loaded reads as zeros and flags
//! the handle as faulted.

use std::borrow::Cow;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::fault::{CallKind, CallOutcome, Fault, SyncFailureMode, crashed_error, device_error};
use super::state::{DiskState, FileContents, FileId, OpenedFile};
use super::{SimDisk, SimReadMode};
use crate::disk::{Access, DiskFile};

/// Number of bytes after the append offset that are checked to be zero.
const CHECKED_TAIL_BYTES: usize = 4 << 10;

#[derive(Debug)]
pub(super) struct SimFile {
    disk: SimDisk,
    path: PathBuf,
    file: FileId,
    mode: Mode,
    faulted: AtomicBool,
}

#[derive(Debug)]
enum Mode {
    /// A read-only handle, which holds the contents that the file had when it was opened.
    ReadOnly {
        opened: Arc<Vec<u8>>,
    },
    Writable {
        capacity: u64,
    },
}

impl SimFile {
    pub(super) fn new(disk: SimDisk, path: &Path, access: Access, opened: OpenedFile) -> SimFile {
        let mode = match access {
            Access::ReadOnly => Mode::ReadOnly { opened: opened.live },
            Access::ReadWrite { capacity } | Access::CreateNew { capacity } => {
                Mode::Writable { capacity }
            }
        };
        let faulted = AtomicBool::new(false);
        SimFile { disk, path: path.to_owned(), file: opened.file, mode, faulted }
    }

    fn call<T>(
        &self,
        kind: CallKind,
        action: impl FnOnce(&mut DiskState) -> io::Result<T>,
    ) -> io::Result<T> {
        self.disk.call(kind, &self.path, action)
    }

    /// Loads the range into the simulated page cache, and returns the disk's read mode.
    fn load(&self, offset: u64, length: usize) -> SimReadMode {
        let mut machine = self.disk.lock_machine();
        machine.page_cache.read(self.file, offset, length);
        machine.reads
    }

    /// Asserts that no data follows `offset`, because the real disk may overwrite that area with
    /// zeros during an append.
    fn check_end(&self, offset: u64) {
        let machine = self.disk.lock_machine();
        let live = &machine.state.contents(self.file).live;
        let behind = live.get(offset as usize..).unwrap_or_default();
        let length = behind.len().min(CHECKED_TAIL_BYTES);
        assert!(
            behind[..length] == [0; CHECKED_TAIL_BYTES][..length],
            "{} ends later",
            self.path.display()
        );
    }

    /// Returns the maximum length of the file, or an error if it is read-only.
    fn capacity(&self) -> io::Result<u64> {
        match &self.mode {
            Mode::ReadOnly { .. } => Err(io::ErrorKind::PermissionDenied.into()),
            Mode::Writable { capacity } => Ok(*capacity),
        }
    }

    fn length_in(&self, contents: &FileContents) -> u64 {
        match &self.mode {
            Mode::ReadOnly { opened } => opened.len() as u64,
            Mode::Writable { .. } => contents.live.len() as u64,
        }
    }

    fn check_readable(
        &self,
        contents: &FileContents,
        offset: u64,
        length: usize,
    ) -> io::Result<()> {
        let end = offset.checked_add(length as u64);
        if end.is_none_or(|end| end > self.length_in(contents)) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(())
    }

    /// Borrows a range of a read-only file, or returns `None` if the file has changed since it was
    /// opened.
    fn lent(&self, contents: &FileContents, offset: u64, length: usize) -> Option<&[u8]> {
        match &self.mode {
            Mode::ReadOnly { opened } if Arc::ptr_eq(opened, &contents.live) => {
                Some(&opened[offset as usize..][..length])
            }
            _ => None,
        }
    }

    /// Simulates a memory-mapped read that faults. Unreadable and truncated parts of the file are
    /// returned as zeros, and the file handle is marked as faulted.
    fn mapped(&self, contents: &FileContents, offset: u64, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        let start = (offset as usize).min(contents.live.len());
        let end = (offset as usize + length).min(contents.live.len());
        bytes[..end - start].copy_from_slice(&contents.live[start..end]);
        for (byte, place) in bytes.iter_mut().zip(offset..) {
            if contents.broken.iter().any(|range| range.contains(&place)) {
                *byte = 0;
            }
        }
        self.faulted.store(true, Ordering::SeqCst);
        bytes
    }

    /// Simulates a read by system call, which reports unreadable ranges as errors.
    fn copied(&self, contents: &FileContents, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        self.check_readable(contents, offset, length)?;
        if contents.is_broken(offset, length) {
            return Err(device_error());
        }
        let bytes = contents.live.get(offset as usize..offset as usize + length);
        Ok(bytes.ok_or(io::ErrorKind::UnexpectedEof)?.to_vec())
    }

    fn read_mapped(
        &self,
        contents: &FileContents,
        reads: SimReadMode,
        offset: u64,
        length: usize,
    ) -> io::Result<Cow<'_, [u8]>> {
        self.check_readable(contents, offset, length)?;
        if self.has_faulted() {
            return self.copied(contents, offset, length).map(Cow::Owned);
        }
        let is_whole = offset as usize + length <= contents.live.len();
        if !is_whole || contents.is_broken(offset, length) {
            return Ok(Cow::Owned(self.mapped(contents, offset, length)));
        }
        match self.lent(contents, offset, length) {
            Some(bytes) if reads == SimReadMode::Borrowed => Ok(Cow::Borrowed(bytes)),
            _ => self.copied(contents, offset, length).map(Cow::Owned),
        }
    }

    fn check_writable(&self, state: &DiskState, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.capacity()?;
        let contents = state.contents(self.file);
        let end = offset.checked_add(bytes.len() as u64);
        if end.is_none_or(|end| end > contents.live.len() as u64) {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        if contents.is_broken(offset, bytes.len()) {
            self.faulted.store(true, Ordering::SeqCst);
        }
        if self.has_faulted() { Err(device_error()) } else { Ok(()) }
    }
}

impl FileContents {
    /// Returns whether any part of the range is unreadable.
    fn is_broken(&self, offset: u64, length: usize) -> bool {
        let end = offset + length as u64;
        self.broken.iter().any(|range| range.start < end && offset < range.end)
    }
}

impl DiskFile for SimFile {
    fn read(&self, offset: u64, length: usize) -> io::Result<Cow<'_, [u8]>> {
        let reads = self.load(offset, length);
        self.call(CallKind::Read, |state| {
            self.read_mapped(state.contents(self.file), reads, offset, length)
        })
    }

    fn read_copy(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        self.load(offset, length);
        self.call(CallKind::ReadCopy, |state| {
            self.copied(state.contents(self.file), offset, length)
        })
    }

    fn lend(&self, offset: u64, length: usize) -> Option<&[u8]> {
        match &self.mode {
            Mode::ReadOnly { opened } => opened.get(offset as usize..offset as usize + length),
            Mode::Writable { .. } => None,
        }
    }

    fn has_faulted(&self) -> bool {
        self.faulted.load(Ordering::SeqCst)
    }

    fn is_resident(&self, offset: u64, length: usize) -> bool {
        self.disk.lock_machine().page_cache.is_resident(self.file, offset, length)
    }

    fn will_need(&self, offset: u64, length: usize) {
        self.disk.lock_machine().page_cache.load(self.file, offset, length);
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut machine = self.disk.lock_machine();
        let verdict = machine.calls.begin_call(CallKind::Write, &self.path);
        self.check_writable(&machine.state, offset, bytes)?;
        let (done, result) = match verdict {
            CallOutcome::Proceed => (bytes.len(), Ok(())),
            CallOutcome::Fail(fault @ Fault::ShortWrite(done)) => (done, Err(fault.to_io_error())),
            CallOutcome::Fail(fault) => (0, Err(fault.to_io_error())),
            CallOutcome::Crash { torn } => (torn, Err(crashed_error())),
        };
        if done > 0 {
            machine.state.write(self.file, offset, &bytes[..done.min(bytes.len())]);
        }
        result
    }

    fn append_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.check_end(offset);
        self.write_at(offset, bytes)
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        self.call(CallKind::Allocate, |state| {
            if length > self.capacity()? {
                return Err(io::ErrorKind::InvalidInput.into());
            }
            state.allocate(self.file, length)
        })
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.call(CallKind::Truncate, |state| {
            self.capacity()?;
            if length > state.contents(self.file).live.len() as u64 {
                return Err(io::ErrorKind::InvalidInput.into());
            }
            state.truncate(self.file, length);
            Ok(())
        })
    }

    fn length(&self) -> u64 {
        self.length_in(self.disk.lock_machine().state.contents(self.file))
    }

    fn sync(&self) -> io::Result<()> {
        let mut machine = self.disk.lock_machine();
        match machine.calls.begin_call(CallKind::Sync, &self.path) {
            CallOutcome::Proceed => {
                machine.state.sync(self.file);
                Ok(())
            }
            CallOutcome::Fail(fault) => {
                if fault == Fault::SyncFails(SyncFailureMode::Dropped) {
                    machine.state.abandon_file_changes(self.file);
                }
                Err(fault.to_io_error())
            }
            CallOutcome::Crash { .. } => Err(crashed_error()),
        }
    }
}

impl Drop for SimFile {
    fn drop(&mut self) {
        self.disk.lock_machine().state.close(self.file);
    }
}
