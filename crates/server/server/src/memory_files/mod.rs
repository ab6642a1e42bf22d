//! Keeps memory-backed files within the memory [budget](crate::memory_budget).
//!
//! Files are memory-backed if they are on a tmpfs, or if a [transient](crate::transient) store
//! keeps them on the heap. The kernel cannot reclaim such memory, and it kills the process instead
//! of reporting a full disk. This module therefore presents the budget to the store as a small
//! volume: it reports what is left as free space, and refuses to extend a file beyond that.
//! Compaction, the reserve and eviction then work as they do on any other volume.
//!
//! The budget can fall below what the files already use, for example when clients need more memory.
//! The volume then shrinks in steps. Each step takes away its free space, which makes the store
//! compact its log. The volume does not shrink while compaction has borrowed from the reserve,
//! because the store could otherwise never restore the reserve, and deletes would fail.

mod disk;
mod file;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use aryavarth::DiskFullness;
use aryavarth::disk::Disk;
use aryavarth_os::files::Tmpfs;
use parking_lot::Mutex;

use self::disk::TmpfsDisk;
pub(crate) use self::file::SizeLimitedFile;
use crate::memory_budget::{FileUsage, MemoryMeasurement};

/// Divisor that gives an upper bound on the size of a store's space reserve. The reserve is smaller
/// than one eighth of the total size of the store's other files.
const RESERVE_PART: u64 = 8;

/// Tracks and limits the total size of a store's in-memory files.
#[derive(Debug, Default)]
pub(crate) struct MemoryFiles {
    /// The file system of the store, if it is in memory.
    tmpfs: Option<Tmpfs>,
    /// Whether the store puts files on the heap when its volume is full.
    uses_heap: AtomicBool,
    /// The total length of the files on the heap.
    on_heap: AtomicU64,
    limits: Mutex<Limits>,
}

/// Limits on the total size of the in-memory files ([`FileUsage::total`]), in bytes.
#[derive(Clone, Copy, Debug, Default)]
struct Limits {
    budget: u64,
    /// The limit that is currently enforced. If the files are larger than `budget`, this stays
    /// above `budget` until they have shrunk.
    enforced: u64,
}

/// A store's disk, together with the memory accounting for any files that it keeps in memory.
#[derive(Clone, Debug)]
pub(crate) struct BudgetedStorage {
    pub disk: Arc<dyn Disk>,
    pub files: Arc<MemoryFiles>,
}

impl BudgetedStorage {
    /// Creates storage without a memory budget, for a disk whose files are not stored in memory.
    pub fn unlimited(disk: Arc<dyn Disk>) -> BudgetedStorage {
        BudgetedStorage { disk, files: Arc::default() }
    }

    /// Returns the storage for a store in `directory`, which is an absolute path that need not
    /// exist yet. If the directory is on a tmpfs, the total size of its files is limited by a
    /// memory budget.
    pub fn in_directory(real_disk: Arc<dyn Disk>, directory: &Path) -> BudgetedStorage {
        let Some(tmpfs) = Tmpfs::for_path(&directory.join(aryavarth::SEGMENTS)) else {
            return BudgetedStorage::unlimited(real_disk);
        };
        let files = Arc::new(MemoryFiles { tmpfs: Some(tmpfs), ..MemoryFiles::default() });
        files.set_first_budget();
        BudgetedStorage {
            disk: Arc::new(TmpfsDisk::new(real_disk, directory, Arc::clone(&files))),
            files,
        }
    }
}

impl MemoryFiles {
    /// Declares that the store may put files on the heap. Called before it is opened.
    pub fn enable_heap_files(&self) {
        self.uses_heap.store(true, Ordering::Relaxed);
        self.set_first_budget();
    }

    /// Declares that the store creates no more files on the heap.
    pub fn disable_heap_files(&self) {
        self.uses_heap.store(false, Ordering::Relaxed);
    }

    pub fn is_on_tmpfs(&self) -> bool {
        self.tmpfs.is_some()
    }

    /// Returns the current size of the in-memory files, or `None` if this store never keeps files
    /// in memory.
    pub fn usage(&self) -> Option<FileUsage> {
        let usage = self.current();
        let applies =
            self.is_on_tmpfs() || usage.on_heap > 0 || self.uses_heap.load(Ordering::Relaxed);
        applies.then(|| {
            let Limits { budget, enforced } = *self.limits.lock();
            let excess = usage.total().max(enforced).saturating_sub(budget);
            FileUsage { excess, ..usage }
        })
    }

    /// Sets the size limit for the in-memory files to a new
    /// [`MemoryBudget::files`](crate::memory_budget::MemoryBudget::files) value. `fullness` is how
    /// full the store currently is.
    pub fn set_budget(&self, budget: u64, fullness: DiskFullness) {
        let used = self.current().total();
        let mut limits = self.limits.lock();
        let needed = match fullness {
            DiskFullness::Full => limits.enforced.clamp(used, used + used / RESERVE_PART),
            _ => used,
        };
        *limits = Limits { budget, enforced: budget.max(needed) };
    }

    /// Returns the bytes by which the files may still grow.
    pub fn free_bytes(&self) -> u64 {
        let used = self.current().total();
        self.limits.lock().enforced.saturating_sub(used)
    }

    fn set_first_budget(&self) {
        let measured =
            MemoryMeasurement { files: self.usage(), ..MemoryMeasurement::measure_process() };
        self.set_budget(measured.total_file_size_limit(), DiskFullness::Ample);
    }

    fn current(&self) -> FileUsage {
        FileUsage {
            on_heap: self.on_heap.load(Ordering::Relaxed),
            on_tmpfs: self.tmpfs.as_ref().map(Tmpfs::used_bytes),
            excess: 0,
        }
    }

    /// Fails with `StorageFull` unless the files may grow by `bytes`.
    fn check_growth(&self, bytes: u64) -> io::Result<()> {
        if bytes <= self.free_bytes() { Ok(()) } else { Err(io::ErrorKind::StorageFull.into()) }
    }
}

#[cfg(test)]
mod tests {
    use aryavarth::disk::DiskFile;

    use super::*;

    fn with_budget(bytes: u64) -> Arc<MemoryFiles> {
        let files = Arc::<MemoryFiles>::default();
        files.set_budget(bytes, DiskFullness::Ample);
        files
    }

    #[test]
    fn files_share_the_budget_and_return_their_part() {
        let files = with_budget(1000);
        let [first, second] =
            [(); 2].map(|()| SizeLimitedFile::create_on_heap(&files, 5000).unwrap());
        first.allocate(600).unwrap();
        assert_eq!(second.allocate(500).unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!((second.length(), files.free_bytes()), (0, 400));
        first.truncate(500).unwrap();
        second.allocate(500).unwrap();
        drop(first);
        assert_eq!(files.free_bytes(), 500);
    }

    #[test]
    fn released_space_can_be_used_again_while_the_files_exceed_the_budget() {
        let files = with_budget(1000);
        let [reserve, copy] =
            [(); 2].map(|()| SizeLimitedFile::create_on_heap(&files, 5000).unwrap());
        reserve.allocate(900).unwrap();
        let state = || (files.free_bytes(), files.usage().unwrap().excess);
        files.set_budget(500, DiskFullness::Ample);
        assert_eq!(state(), (0, 400));
        reserve.truncate(800).unwrap();
        files.set_budget(500, DiskFullness::Full);
        assert_eq!(state(), (100, 400));
        copy.allocate(100).unwrap();
        assert!(copy.allocate(101).is_err());
        reserve.truncate(600).unwrap();
        files.set_budget(500, DiskFullness::Tight);
        assert_eq!(state(), (0, 200));
    }
}
