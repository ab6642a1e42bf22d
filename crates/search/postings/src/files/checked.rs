//! Reads a segment file, verifying each block's checksum on first access.

use std::fmt::{self, Display};
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use aryavarth::disk::{Access, Disk, DiskFile};
use tantivy::HasLen;
use tantivy::directory::{FileHandle, OwnedBytes};

use super::{BLOCK, checksum, mapping};
use crate::error::{PostingsError, Result};

/// Number of blocks to prefetch in one disk request. Without this, the memory mapping would read
/// one page at a time.
const READ_AHEAD: usize = 64;

pub(crate) struct ChecksummedFile {
    path: PathBuf,
    /// The underlying file, or `None` for an in-memory segment.
    file: Option<Arc<dyn DiskFile>>,
    blocks: OwnedBytes,
    checksums: OwnedBytes,
    /// A bitmap of the blocks whose checksums have been verified.
    checked: Box<[AtomicU64]>,
    corruption: OnceLock<PostingsError>,
}

impl fmt::Debug for ChecksummedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CheckedFile({})", self.path.display())
    }
}

impl ChecksummedFile {
    pub fn open(disk: &dyn Disk, path: PathBuf) -> Result<ChecksummedFile> {
        let file = disk.open(&path, Access::ReadOnly);
        match file.and_then(|file| Ok((mapping::map_file_contents(&file)?, file))) {
            Ok((content, file)) => ChecksummedFile::new(path, Some(file), content),
            Err(error) => Err(PostingsError::Corrupt { path, detail: error.to_string() }),
        }
    }

    pub(super) fn new(
        path: PathBuf,
        file: Option<Arc<dyn DiskFile>>,
        content: OwnedBytes,
    ) -> Result<ChecksummedFile> {
        let length = content.last_chunk().map_or(0, |it| u64::from_le_bytes(*it) as usize);
        let count = length.div_ceil(BLOCK);
        if length.checked_add(4 * count + 8) != Some(content.len()) || length == 0 {
            return Err(PostingsError::Corrupt { path, detail: "wrong length".to_owned() });
        }
        let (blocks, checksums) = content.split(length);
        let checked = (0..count.div_ceil(64)).map(|_| AtomicU64::new(0)).collect();
        Ok(ChecksummedFile { path, file, blocks, checksums, checked, corruption: OnceLock::new() })
    }

    /// Returns the length of the file's content in bytes, excluding the checksums.
    pub fn length(&self) -> usize {
        self.blocks.len()
    }

    pub fn read(&self, range: Range<usize>) -> Result<&[u8]> {
        let bytes = self
            .blocks
            .get(range.clone())
            .ok_or_else(|| self.mark_corrupt("a read past the end"))?;
        let mut next = range.start / BLOCK;
        let end = range.end.div_ceil(BLOCK);
        while next < end {
            match (self.checked[next / 64].load(Relaxed) >> (next % 64)).trailing_ones() {
                0 => self.check(next..end.min(next + READ_AHEAD))?,
                checked => next += checked as usize,
            }
        }
        Ok(bytes)
    }

    /// Verifies the checksums of all blocks that overlap `range`, even those that were verified
    /// before.
    pub fn verify(&self, range: Range<usize>) -> Result<()> {
        let end = range.end.min(self.length()).div_ceil(BLOCK);
        let mut starts = (range.start / BLOCK..end).step_by(READ_AHEAD);
        starts.try_for_each(|start| self.check(start..end.min(start + READ_AHEAD)))
    }

    fn check(&self, blocks: Range<usize>) -> Result<()> {
        let start = blocks.start * BLOCK;
        self.read_ahead(start..self.length().min(blocks.end * BLOCK));
        for (number, block) in blocks.zip(self.blocks[start..].chunks(BLOCK)) {
            if checksum(&self.path, number, block) != self.checksums[4 * number..][..4] {
                return Err(
                    self.mark_corrupt(format_args!("wrong checksum at offset {}", number * BLOCK))
                );
            }
            self.checked[number / 64].fetch_or(1 << (number % 64), Relaxed);
        }
        Ok(())
    }

    fn read_ahead(&self, range: Range<usize>) {
        if let Some(file) = &self.file
            && !file.is_resident(range.start.midpoint(range.end) as u64, 1)
        {
            file.will_need(range.start as u64, range.len());
        }
    }

    /// Marks the file as corrupt.
    pub fn mark_corrupt(&self, detail: impl Display) -> PostingsError {
        let error =
            || PostingsError::Corrupt { path: self.path.clone(), detail: detail.to_string() };
        self.corruption.get_or_init(error).clone()
    }

    /// Returns the first corruption that any read encountered. An unreadable page is read as zeros
    /// and is reported only by this method.
    pub fn corruption_error(&self) -> Option<PostingsError> {
        if self.file.as_ref().is_some_and(|file| file.has_faulted()) {
            self.mark_corrupt("a page is unreadable");
        }
        self.corruption.get().cloned()
    }

    pub fn sync(&self) -> Result<()> {
        // Treat a failed sync as corruption, because the file's on-disk content is then unknown.
        self.file.iter().try_for_each(|file| file.sync()).map_err(|error| self.mark_corrupt(error))
    }
}

impl HasLen for ChecksummedFile {
    fn len(&self) -> usize {
        self.length()
    }
}

impl FileHandle for ChecksummedFile {
    fn read_bytes(&self, range: Range<usize>) -> io::Result<OwnedBytes> {
        self.read(range.clone()).map_err(io::Error::other)?;
        if range.len() > 2 * BLOCK {
            self.read_ahead(range.clone());
        }
        Ok(self.blocks.slice(range))
    }
}
