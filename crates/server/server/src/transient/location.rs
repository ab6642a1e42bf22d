//! Chooses where a transient store keeps its files. It uses the first writable volume, and falls
//! back to memory if no volume is writable or while that volume is full.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aryavarth::disk::{Access, Disk, DiskFile};

use super::unnamed::UnnamedFile;
use crate::memory_files::{MemoryFiles, SizeLimitedFile};

#[derive(Debug)]
pub(crate) enum TransientLocation {
    /// Files are kept on this directory's volume, so the data may be larger than memory.
    Volume(PathBuf),
    Memory,
}

impl TransientLocation {
    /// Finds a writable volume, preferring `directory` because the operator chose it for the data.
    pub fn find_writable(disk: &dyn Disk, directory: &Path) -> TransientLocation {
        let volumes = [directory.to_owned(), std::env::temp_dir(), PathBuf::from("/var/tmp")];
        let takes_files = |directory: &PathBuf| {
            create_unnamed(disk, directory, 1).is_ok_and(|file| file.allocate(1).is_ok())
        };
        volumes
            .into_iter()
            .find(takes_files)
            .map_or(TransientLocation::Memory, TransientLocation::Volume)
    }

    /// Creates an anonymous file that can grow to `capacity` bytes.
    pub(super) fn create(
        &self,
        disk: &dyn Disk,
        memory: &Arc<MemoryFiles>,
        capacity: u64,
    ) -> io::Result<Arc<dyn DiskFile>> {
        let in_memory = SizeLimitedFile::create_on_heap(memory, capacity)?;
        if let TransientLocation::Volume(directory) = self
            && let Ok(on_volume) = create_unnamed(disk, directory, capacity)
        {
            return Ok(Arc::new(UnnamedFile::new(on_volume, in_memory)));
        }
        Ok(Arc::new(in_memory))
    }

    /// Returns the number of bytes by which the files can still grow, counting both free space on
    /// the volume and free memory.
    pub(super) fn free_space(&self, disk: &dyn Disk, memory: &MemoryFiles) -> u64 {
        let on_volume = match self {
            // Free space on a tmpfs is already counted as memory.
            TransientLocation::Volume(_) if memory.is_on_tmpfs() => 0,
            TransientLocation::Volume(directory) => disk.free_space(directory).unwrap_or(0),
            TransientLocation::Memory => 0,
        };
        on_volume.saturating_add(memory.free_bytes())
    }
}

/// Creates a file in `directory` and unlinks it before anything is written.
fn create_unnamed(
    disk: &dyn Disk,
    directory: &Path,
    capacity: u64,
) -> io::Result<Arc<dyn DiskFile>> {
    let path = directory.join(format!(".aryavarth-{:016x}", disk.random()));
    let file = disk.open(&path, Access::CreateNew { capacity })?;
    disk.remove(&path)?;
    Ok(file)
}

impl fmt::Display for TransientLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TransientLocation::Volume(path) => {
                write!(f, "files without names in {}", path.display())
            }
            TransientLocation::Memory => f.write_str("memory: no directory can be written"),
        }
    }
}
