//! Memory-mapped files that do not crash the process when the disk fails.
//!
//! ```text
//!             slice(offset, length)            write(offset, bytes)
//!                     |                                |
//!   mapping   |-------v--------------------------------v---------|.................|
//!   file      |--------------------------------------------------|
//!             0                                          file's length        mapped length
//! ```
//!
//! A mapping may be longer than its file, so that the file can grow without being remapped.
//!
//! When a page cannot be loaded, the operating system raises `SIGBUS`, which normally kills the
//! process. This happens on access beyond the end of the file, after another program truncates it,
//! and on media errors. [`fault`] handles the signal by mapping a page of zeros at that address and
//! flagging the mapping as faulted. The access then returns wrong data, so callers must check the
//! flag afterward.
//!
//! # Invariants
//! - The memory is registered with [`fault`] from before its first use until after its last.
//! - Once a page has been replaced with zeros, [`Mapping::has_faulted`] always returns true.
//! - A write that returned `Ok` went to the file's pages, not to a replacement page.

use std::io;
use std::os::fd::AsRawFd;
use std::ptr;
use std::slice;
use std::sync::atomic::{Ordering, fence};

use memmap2::{Advice, MmapOptions, MmapRaw};

mod fault;

use fault::{FaultRegistration, Protection};

/// Maximum number of pages whose residency is checked. Later pages are expected to have been read
/// ahead by the time they are needed.
const MAX_PAGES_ASKED: usize = 16;

/// Number of bytes to read ahead per system call. Linux truncates larger requests to the device's
/// `read_ahead_kb`, which defaults to 128.
const READ_AHEAD: usize = 128 << 10;

/// A file mapped into shared memory.
#[derive(Debug)]
pub(super) struct Mapping {
    // Field order matters for dropping: the range must be unregistered before it is unmapped and
    // can be reused.
    registration: FaultRegistration,
    memory: MmapRaw,
    protection: Protection,
}

impl Mapping {
    /// Maps the first `length` bytes of `file` for random reads.
    ///
    /// # Errors
    /// Returns `OutOfMemory` if there are too many mappings, or any other operating system error.
    pub(super) fn read_only(file: &impl AsRawFd, length: usize) -> io::Result<Mapping> {
        let memory = MmapOptions::new().len(length).map_raw_read_only(file.as_raw_fd())?;
        // Read-ahead would load unrelated records. This is only advice, so errors are ignored.
        let _ = memory.advise(Advice::Random);
        Mapping::register(memory, Protection::Read)
    }

    /// Maps `length` bytes of `file` for reading and writing. The file may be shorter than the
    /// mapping.
    pub(super) fn writable(file: &impl AsRawFd, length: usize) -> io::Result<Mapping> {
        let memory = MmapOptions::new().len(length).map_raw(file.as_raw_fd())?;
        Mapping::register(memory, Protection::ReadWrite)
    }

    fn register(memory: MmapRaw, protection: Protection) -> io::Result<Mapping> {
        // SAFETY: the range covers exactly one newly created mapping, which stays mapped until
        // `memory` is dropped. `registration` is dropped before `memory`.
        let registration =
            unsafe { FaultRegistration::new(memory.as_ptr() as usize, memory.len(), protection) }?;
        Ok(Mapping { registration, memory, protection })
    }

    /// Borrows `length` bytes at `offset`. Pages that cannot be loaded read as zeros, so call
    /// [`has_faulted`](Mapping::has_faulted) after using the bytes.
    ///
    /// The bytes must not be written while they are borrowed, in this process or another. The
    /// contract of [`DiskFile`](super::DiskFile) ensures that.
    ///
    /// # Panics
    /// If the range is not inside the mapping.
    pub(super) fn slice(&self, offset: usize, length: usize) -> &[u8] {
        let start = self.at(offset, length).cast_const();
        // SAFETY: `at` checked that `start..start + length` is inside the mapping, which lives as
        // long as `self`. Every page is readable, because it is either backed by the file or
        // replaced with zeros by `fault`. The `DiskFile` contract guarantees that the range is not
        // written while it is borrowed.
        unsafe { slice::from_raw_parts(start, length) }
    }

    /// Returns whether the pages of the range are in memory, as far as the operating system knows.
    /// They may be evicted at any time.
    ///
    /// # Panics
    /// Panics if the range is not inside the mapping.
    #[cfg(target_os = "linux")]
    pub(super) fn is_resident(&self, offset: usize, length: usize) -> bool {
        let page = rustix::param::page_size();
        let start = self.at(offset, length);
        let before = start.addr() % page;
        let pages = (before + length).div_ceil(page);
        let mut resident = [0_u8; MAX_PAGES_ASKED];
        let asked = pages.min(MAX_PAGES_ASKED);
        let first = start.wrapping_sub(before);
        // SAFETY: `first` is page-aligned and lies within the mapping, and every queried page
        // starts inside the range that `at` checked. `resident` has one byte for each page.
        // `mincore` does not access the pages themselves.
        let answer = unsafe { libc::mincore(first.cast(), asked * page, resident.as_mut_ptr()) };
        // If the call fails, assume that the pages are resident.
        answer != 0 || resident[..asked].iter().all(|byte| byte & 1 == 1)
    }

    /// Assumes that all pages are resident, because residency information is only available on
    /// Linux.
    #[cfg(not(target_os = "linux"))]
    pub(super) fn is_resident(&self, _offset: usize, _length: usize) -> bool {
        true
    }

    /// Starts reading the pages of the range into memory, even if the kernel was advised that the
    /// mapping is accessed randomly.
    ///
    /// # Panics
    /// If the range is not inside the mapping.
    pub(super) fn advise_will_need(&self, offset: usize, length: usize) {
        self.at(offset, length);
        let end = offset + length;
        for start in (offset..end).step_by(READ_AHEAD) {
            // This is only advice, so errors are ignored.
            let _ = self.memory.advise_range(Advice::WillNeed, start, READ_AHEAD.min(end - start));
        }
    }

    /// Writes `bytes` at `offset`.
    ///
    /// # Errors
    /// Fails if the mapping has ever faulted, in which case the bytes may not have reached the
    /// file.
    ///
    /// # Panics
    /// Panics if the range is not inside the mapping, or if the mapping is read-only.
    pub(super) fn write(&self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        assert_eq!(self.protection, Protection::ReadWrite, "the mapping is read-only");
        let target = self.at(offset, bytes.len());
        // SAFETY: `at` checked that the target is inside the mapping, which is writable, and
        // `bytes` is a valid slice. The `DiskFile` contract rules out concurrent access to the
        // target.
        unsafe { ptr::copy(bytes.as_ptr(), target, bytes.len()) };
        // The signal handler sets the fault flag before it maps a page of zeros. This fence orders
        // the copy before the flag check, so a copy that landed on such a page always sees the
        // flag, even if another thread caused the fault.
        fence(Ordering::SeqCst);
        if self.has_faulted() {
            return Err(io::Error::other("the machine failed to map a page of the file"));
        }
        Ok(())
    }

    /// Returns whether any page failed to load and was replaced with zeros.
    pub(super) fn has_faulted(&self) -> bool {
        // Order the caller's earlier reads before the check of the fault flag.
        fence(Ordering::Acquire);
        self.registration.has_faulted()
    }

    /// Flushes dirty pages of the mapping, on systems where syncing the file does not do so.
    #[cfg(not(target_os = "linux"))]
    pub(super) fn flush(&self, length: usize) -> io::Result<()> {
        self.memory.flush_range(0, length)
    }

    fn at(&self, offset: usize, length: usize) -> *mut u8 {
        let end = offset.checked_add(length).expect("a range inside a mapping has an end");
        assert!(end <= self.memory.len(), "a range past the end of the mapping");
        // SAFETY: `offset` is at most the mapping's length, so the result is in it or just past it.
        unsafe { self.memory.as_mut_ptr().add(offset) }
    }
}

#[cfg(test)]
mod tests;
