//! A `Disk` wrapper that keeps a store on a tmpfs within the memory budget.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use aryavarth::UnixMillis;
use aryavarth::disk::{Access, DirectRead, Disk, DiskFile, DiskLock, LockError};

use super::{MemoryFiles, SizeLimitedFile};

/// A disk on which the files below one directory grow only within the memory budget. It passes all
/// other operations to the real disk.
#[derive(Debug)]
pub(super) struct TmpfsDisk {
    real: Arc<dyn Disk>,
    directory: PathBuf,
    files: Arc<MemoryFiles>,
}

impl TmpfsDisk {
    pub fn new(real_disk: Arc<dyn Disk>, directory: &Path, files: Arc<MemoryFiles>) -> TmpfsDisk {
        TmpfsDisk { real: real_disk, directory: directory.to_owned(), files }
    }
}

impl Disk for TmpfsDisk {
    fn open(&self, path: &Path, access: Access) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.real.open(path, access)?;
        if access == Access::ReadOnly || !path.starts_with(&self.directory) {
            return Ok(file);
        }
        Ok(Arc::new(SizeLimitedFile::on_tmpfs(&self.files, file)))
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        let free = self.real.free_space(path)?;
        Ok(if path.starts_with(&self.directory) { free.min(self.files.free_bytes()) } else { free })
    }

    fn read_directly(&self, reads: &[DirectRead<'_>]) -> Vec<Option<Vec<u8>>> {
        self.real.read_directly(reads)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.real.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.real.remove(path)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.real.hard_link(from, to)
    }

    fn links(&self, path: &Path) -> io::Result<u64> {
        self.real.links(path)
    }

    fn modified(&self, path: &Path) -> Option<UnixMillis> {
        self.real.modified(path)
    }

    fn is_link(&self, path: &Path) -> io::Result<bool> {
        self.real.is_link(path)
    }

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        self.real.create_directory(path)
    }

    fn other_owner(&self, directory: &Path) -> Option<u32> {
        self.real.other_owner(directory)
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        self.real.remove_directory(path)
    }

    fn absolute(&self, path: &Path) -> io::Result<PathBuf> {
        self.real.absolute(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.real.list(path)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        self.real.sync_directory(path)
    }

    fn lock(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        self.real.lock(path)
    }

    fn lock_shared(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        self.real.lock_shared(path)
    }

    fn lock_directory_of(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        self.real.lock_directory_of(path)
    }

    fn wall_clock(&self) -> UnixMillis {
        self.real.wall_clock()
    }

    fn monotonic(&self) -> Duration {
        self.real.monotonic()
    }

    fn random(&self) -> u64 {
        self.real.random()
    }
}
