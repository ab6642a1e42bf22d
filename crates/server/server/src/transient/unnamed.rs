//! An anonymous file that overflows into memory when its volume is full.
//!
//! ```text
//!  offset   0 ──────────────────── length of the head ──────────── length
//!           │ head: a file on the volume │ tail: a file on the heap │
//! ```
//!
//! The head grows only while the tail is empty, so a byte never moves once it is allocated, and
//! nothing is copied when the volume fills. Every new file first tries to use the volume.
//! Compaction writes new files, so it moves the data back to the volume once space is available.

use std::borrow::Cow;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use aryavarth::disk::DiskFile;

use crate::memory_files::SizeLimitedFile;

/// An anonymous file that is stored on disk and overflows into heap memory when the volume is full.
/// Only one thread may change its length at a time.
#[derive(Debug)]
pub(super) struct UnnamedFile {
    head: Arc<dyn DiskFile>,
    tail: SizeLimitedFile,
}

impl UnnamedFile {
    /// Creates a file from an on-disk head and an in-memory tail, both of which must be empty.
    pub fn new(head: Arc<dyn DiskFile>, tail: SizeLimitedFile) -> UnnamedFile {
        UnnamedFile { head, tail }
    }

    /// Splits a byte range between the file's on-disk and in-memory parts. Returns the number of
    /// bytes that are on disk, and the offset of the remainder within the in-memory part.
    fn split(&self, offset: u64, length: usize) -> (usize, u64) {
        let boundary = self.head.length();
        let in_head = boundary.saturating_sub(offset).min(length as u64) as usize;
        (in_head, offset.saturating_sub(boundary))
    }
}

impl DiskFile for UnnamedFile {
    fn read(&self, offset: u64, length: usize) -> io::Result<Cow<'_, [u8]>> {
        if offset + length as u64 <= self.head.length() {
            return self.head.read(offset, length);
        }
        self.read_copy(offset, length).map(Cow::Owned)
    }

    fn read_copy(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let (in_head, tail_offset) = self.split(offset, length);
        if in_head == 0 {
            return self.tail.read_copy(tail_offset, length);
        }
        let mut bytes = self.head.read_copy(offset, in_head)?;
        if in_head < length {
            bytes.extend(self.tail.read_copy(tail_offset, length - in_head)?);
        }
        Ok(bytes)
    }

    fn lend(&self, offset: u64, length: usize) -> Option<&[u8]> {
        self.head.lend(offset, length)
    }

    fn mapped(&self, length: usize) -> Option<&[u8]> {
        self.head.mapped(length)
    }

    fn has_faulted(&self) -> bool {
        self.head.has_faulted()
    }

    fn is_resident(&self, offset: u64, length: usize) -> bool {
        let (in_head, _) = self.split(offset, length);
        in_head == 0 || self.head.is_resident(offset, in_head)
    }

    fn will_need(&self, offset: u64, length: usize) {
        self.head.will_need(offset, length);
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let (in_head, tail_offset) = self.split(offset, bytes.len());
        let (for_head, for_tail) = bytes.split_at(in_head);
        if !for_head.is_empty() {
            self.head.write_at(offset, for_head)?;
        }
        if for_tail.is_empty() { Ok(()) } else { self.tail.write_at(tail_offset, for_tail) }
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        if self.tail.length() == 0 {
            match self.head.allocate(length) {
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::StorageFull | ErrorKind::QuotaExceeded
                    ) => {}
                allocated => return allocated,
            }
        }
        self.tail.allocate(length.saturating_sub(self.head.length()))
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        let boundary = self.head.length();
        self.tail.truncate(length.saturating_sub(boundary))?;
        if length < boundary { self.head.truncate(length) } else { Ok(()) }
    }

    fn length(&self) -> u64 {
        self.head.length() + self.tail.length()
    }

    /// Does nothing, because the file does not outlive the process.
    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}
