//! Reads that bypass the page cache (`O_DIRECT`).
//!
//! Such a read needs a descriptor of its own. Opening one doubles its CPU time, so a limited number of
//! them stay open.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Maximum number of descriptors that the process keeps for direct reads.
const MAX_KEPT: usize = 256;
/// Offsets and lengths must be multiples of the device's block size. These are tried in turn.
const BLOCK_SIZES: [usize; 2] = [512, 4096];

static KEPT: AtomicUsize = AtomicUsize::new(0);

/// The flag that opens a file for direct reads. `None` on systems without it.
#[cfg(target_os = "linux")]
const FLAG: Option<i32> = Some(libc::O_DIRECT);
#[cfg(not(target_os = "linux"))]
const FLAG: Option<i32> = None;

/// Direct reads of one file.
#[derive(Debug, Default)]
pub(super) struct DirectReads {
    kept: OnceLock<File>,
    /// Number of [`BLOCK_SIZES`] that the file system has refused.
    refused: AtomicUsize,
}

impl DirectReads {
    /// Reads `length` bytes at `offset`. `open` opens the file with further flags. `None` after any
    /// error, also if the file system has no direct reads.
    pub(super) fn read(
        &self,
        (offset, length): (u64, usize),
        open: impl Fn(i32) -> io::Result<File>,
    ) -> Option<Vec<u8>> {
        loop {
            let refused = self.refused.load(Ordering::Relaxed);
            let (block, flag) = (*BLOCK_SIZES.get(refused)?, FLAG?);
            let read = match self.kept.get() {
                Some(file) => read_blocks(file, (offset, length), block),
                None => open(flag).and_then(|file| {
                    let bytes = read_blocks(&file, (offset, length), block)?;
                    self.keep(file);
                    Ok(bytes)
                }),
            };
            if !read.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::InvalidInput) {
                return read.ok();
            }
            self.refused.fetch_max(refused + 1, Ordering::Relaxed);
        }
    }

    fn keep(&self, file: File) {
        if KEPT.fetch_add(1, Ordering::Relaxed) >= MAX_KEPT || self.kept.set(file).is_err() {
            KEPT.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Drop for DirectReads {
    fn drop(&mut self) {
        if self.kept.get().is_some() {
            KEPT.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// Reads the whole blocks that contain a range, into a buffer that is aligned like them.
fn read_blocks(file: &File, (offset, length): (u64, usize), block: usize) -> io::Result<Vec<u8>> {
    let before = (offset % block as u64) as usize;
    let span = (before + length).next_multiple_of(block);
    let mut buffer = vec![0; span + block];
    let start = buffer.as_ptr().align_offset(block);
    // The file may end within the last block.
    let read = file.read_at(&mut buffer[start..start + span], offset - before as u64)?;
    if read < before + length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    buffer.truncate(start + before + length);
    buffer.drain(..start + before);
    Ok(buffer)
}
