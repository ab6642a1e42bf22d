//! Splits a KVS1 log into lines.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::open;
use crate::disk::{Disk, DiskFile};
use crate::error::{Error, Result};
use crate::limits::{MAX_KEY_LENGTH, MAX_VALUE_LENGTH};

/// Number of bytes read from the file at a time.
pub(super) const CHUNK: usize = 1 << 20;
/// Maximum length of a line in bytes, which allows for the field names and for every key and value
/// byte being escaped as `\u00xx`.
const MAX_LINE_LENGTH: usize = 6 * (MAX_KEY_LENGTH + MAX_VALUE_LENGTH) + 1024;

/// How a line ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LineEnding {
    Newline,
    EndOfFile,
}

/// Reads a file line by line.
///
/// Invariants: `start <= searched <= buffer.len()`; `buffer[start..searched]` has no newline;
/// `buffer` ends at byte `read` of the file.
pub(super) struct LineReader {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    read: u64,
    pub buffer: Vec<u8>,
    start: usize,
    searched: usize,
    /// The one-based number of the most recently returned line.
    number: u64,
}

impl LineReader {
    pub fn open(disk: &dyn Disk, path: &Path) -> Result<LineReader> {
        let file = open(disk, path)?;
        let path = path.to_owned();
        Ok(LineReader { path, file, read: 0, buffer: Vec::new(), start: 0, searched: 0, number: 0 })
    }

    /// Returns the next line's range in the buffer, excluding its newline, and how the line was
    /// terminated.
    pub fn next(&mut self) -> Result<Option<(Range<usize>, LineEnding)>> {
        let (end, ending) = loop {
            debug_assert!(self.start <= self.searched && self.buffer.len() as u64 <= self.read);
            let unsearched = &self.buffer[self.searched..];
            if let Some(length) = unsearched.iter().position(|byte| *byte == b'\n') {
                break (self.searched + length, LineEnding::Newline);
            }
            self.searched = self.buffer.len();
            if self.searched - self.start > MAX_LINE_LENGTH {
                self.number += 1;
                return Err(self.malformed_line_error("longer than any record".to_owned()));
            }
            if !self.read_chunk()? {
                break (self.searched, LineEnding::EndOfFile);
            }
        };
        let start = self.start;
        if ending == LineEnding::EndOfFile && start == end {
            return Ok(None);
        }
        self.start = end + usize::from(ending == LineEnding::Newline);
        self.searched = self.start;
        self.number += 1;
        Ok(Some((start..end, ending)))
    }

    /// Returns the file offset of the first byte in the buffer.
    pub fn buffer_start(&self) -> u64 {
        self.read - self.buffer.len() as u64
    }

    /// Drops the lines already returned and appends the next chunk to the buffer. Returns `false`
    /// at the end of the file.
    fn read_chunk(&mut self) -> Result<bool> {
        let rest = usize::try_from(self.file.length() - self.read).unwrap_or(usize::MAX);
        if rest == 0 {
            return Ok(false);
        }
        self.buffer.drain(..self.start);
        self.searched -= self.start;
        self.start = 0;
        let chunk = self
            .file
            .read_copy(self.read, rest.min(CHUNK))
            .map_err(|source| Error::io("read", &self.path, source))?;
        self.buffer.extend_from_slice(&chunk);
        self.read += chunk.len() as u64;
        Ok(true)
    }

    /// Creates an error that refers to the most recently returned line.
    pub fn malformed_line_error(&self, detail: String) -> Error {
        Error::Kvs1 { path: self.path.clone(), line: self.number, detail }
    }
}
