//! In-memory files that cannot grow once the memory budget is exhausted.

use std::borrow::Cow;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use aryavarth::disk::{Access, Disk, DiskFile, MemoryDisk};

use super::MemoryFiles;

/// A store file whose growth is limited by the memory budget. Only one thread at a time changes the
/// file's length.
#[derive(Debug)]
pub(crate) struct SizeLimitedFile {
    file: Arc<dyn DiskFile>,
    files: Arc<MemoryFiles>,
    /// Whether the file is on the heap, in which case it must report its own length to the memory
    /// budget. This is unnecessary on a tmpfs, which tracks the space used by its files.
    is_on_heap: bool,
}

impl SizeLimitedFile {
    /// Creates an empty file on the heap, which may have up to `capacity` bytes.
    pub fn create_on_heap(files: &Arc<MemoryFiles>, capacity: u64) -> io::Result<SizeLimitedFile> {
        let file = MemoryDisk::new().open(Path::new("unnamed"), Access::CreateNew { capacity })?;
        Ok(SizeLimitedFile { file, files: Arc::clone(files), is_on_heap: true })
    }

    pub(super) fn on_tmpfs(files: &Arc<MemoryFiles>, file: Arc<dyn DiskFile>) -> SizeLimitedFile {
        SizeLimitedFile { file, files: Arc::clone(files), is_on_heap: false }
    }

    fn count_growth(&self, bytes: u64) {
        if self.is_on_heap {
            self.files.on_heap.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    fn count_release(&self, bytes: u64) {
        if self.is_on_heap {
            self.files.on_heap.fetch_sub(bytes, Ordering::Relaxed);
        }
    }
}

impl Drop for SizeLimitedFile {
    fn drop(&mut self) {
        self.count_release(self.file.length());
    }
}

impl DiskFile for SizeLimitedFile {
    fn read(&self, offset: u64, length: usize) -> io::Result<Cow<'_, [u8]>> {
        self.file.read(offset, length)
    }

    fn read_copy(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        self.file.read_copy(offset, length)
    }

    fn lend(&self, offset: u64, length: usize) -> Option<&[u8]> {
        self.file.lend(offset, length)
    }

    fn mapped(&self, length: usize) -> Option<&[u8]> {
        self.file.mapped(length)
    }

    fn has_faulted(&self) -> bool {
        self.file.has_faulted()
    }

    fn is_resident(&self, offset: u64, length: usize) -> bool {
        self.file.is_resident(offset, length)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(offset, bytes)
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        let growth = length.saturating_sub(self.length());
        if growth > 0 {
            self.files.check_growth(growth)?;
        }
        // The memory belongs to the store, not to the command that happens to extend the file.
        aryavarth_base::heap::run_unmetered(|| self.file.allocate(length))?;
        self.count_growth(growth);
        Ok(())
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        let released = self.length().saturating_sub(length);
        aryavarth_base::heap::run_unmetered(|| self.file.truncate(length))?;
        self.count_release(released);
        Ok(())
    }

    fn length(&self) -> u64 {
        self.file.length()
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }
}
