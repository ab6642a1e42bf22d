//! Reads that bypass the page cache (`O_DIRECT`).
//!
//! Direct reads need a separate file descriptor. Opening one for every read would double the CPU
//! cost, so a limited number of descriptors are cached.

#[cfg(target_os = "linux")]
mod aio;

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use crate::disk::DirectRead;

/// Maximum number of descriptors that the process keeps for direct reads.
const MAX_KEPT: usize = 256;
/// Candidate device block sizes, tried in order. Direct I/O requires offsets and lengths to be
/// multiples of the block size.
const BLOCK_SIZES: [usize; 2] = [512, 4096];

static KEPT: AtomicUsize = AtomicUsize::new(0);

/// The flag that opens a file for direct reads. `None` on systems without it.
#[cfg(target_os = "linux")]
const FLAG: Option<i32> = Some(libc::O_DIRECT);
#[cfg(not(target_os = "linux"))]
const FLAG: Option<i32> = None;

/// A file that is open for [direct reads](crate::disk::Disk::read_directly).
#[derive(Debug)]
pub struct DirectFile {
    file: Arc<File>,
    block_size: usize,
}

/// Lazily opens a file for direct reads, and caches its descriptor and block size.
#[derive(Debug, Default)]
pub(super) struct LazyDirectFile {
    kept: OnceLock<Arc<File>>,
    /// The required alignment in bytes, or `None` if the file system does not support direct I/O.
    block_size: OnceLock<Option<usize>>,
}

impl LazyDirectFile {
    /// Returns a handle for direct reads, calling `open` with extra flags if no descriptor is
    /// cached. Returns `None` on any error, or if the file system does not support direct I/O.
    pub(super) fn get_or_open(&self, open: impl Fn(i32) -> io::Result<File>) -> Option<DirectFile> {
        if self.block_size.get() == Some(&None) {
            return None;
        }
        let opened = self.kept.get().cloned().map_or_else(|| open(FLAG?).ok().map(Arc::new), Some);
        let file = opened?;
        let block_size = (*self.block_size.get_or_init(|| {
            let works =
                |size: &usize| file.read_at(AlignedBlocks::new(0, 1, *size).buffer(), 0).is_ok();
            BLOCK_SIZES.into_iter().find(works)
        }))?;
        if self.kept.get().is_none()
            && (KEPT.fetch_add(1, Ordering::Relaxed) >= MAX_KEPT
                || self.kept.set(Arc::clone(&file)).is_err())
        {
            KEPT.fetch_sub(1, Ordering::Relaxed);
        }
        Some(DirectFile { file, block_size })
    }
}

impl Drop for LazyDirectFile {
    fn drop(&mut self) {
        if self.kept.get().is_some() {
            KEPT.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// Implements [`Disk::read_directly`](crate::disk::Disk::read_directly) for operating system files.
pub(super) fn read(reads: &[DirectRead<'_>]) -> Vec<Option<Vec<u8>>> {
    let request = |read: &DirectRead<'_>| {
        let DirectFile { file, block_size } = read.file.direct()?;
        Some((file, AlignedBlocks::new(read.offset, read.length, block_size)))
    };
    let mut requests: Vec<_> = reads.iter().map(request).collect();
    match &mut requests.iter_mut().flatten().collect::<Vec<_>>()[..] {
        [] => {}
        [(file, blocks)] => {
            let offset = blocks.offset;
            blocks.filled = file.read_at(blocks.buffer(), offset).unwrap_or(0);
        }
        #[cfg(target_os = "linux")]
        several => aio::read(several),
        #[cfg(not(target_os = "linux"))]
        _ => {}
    }
    requests.into_iter().map(|request| request?.1.into_range()).collect()
}

/// A block-aligned buffer for the device blocks that cover a range of a file.
struct AlignedBlocks {
    /// The position of the first block in the file.
    offset: u64,
    memory: Vec<u8>,
    /// The position of the first block in `memory`.
    start: usize,
    /// Number of bytes in the first block that precede the requested range.
    before: usize,
    /// Length of the requested range in bytes.
    length: usize,
    /// Number of bytes actually read, which may be short if the file ends within the last block.
    filled: usize,
}

impl AlignedBlocks {
    fn new(offset: u64, length: usize, block_size: usize) -> AlignedBlocks {
        let before = (offset % block_size as u64) as usize;
        let span = (before + length).next_multiple_of(block_size);
        let mut memory = vec![0; span + block_size];
        let start = memory.as_ptr().align_offset(block_size);
        memory.truncate(start + span);
        AlignedBlocks { offset: offset - before as u64, memory, start, before, length, filled: 0 }
    }

    fn buffer(&mut self) -> &mut [u8] {
        &mut self.memory[self.start..]
    }

    /// Returns the requested range, or `None` if it was not read completely.
    fn into_range(self) -> Option<Vec<u8>> {
        let AlignedBlocks { mut memory, start, before, length, filled, .. } = self;
        (filled >= before + length).then(|| {
            memory.truncate(start + before + length);
            memory.drain(..start + before);
            memory
        })
    }
}
