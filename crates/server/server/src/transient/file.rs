//! A file of a transient store, together with its durable copy if one exists.
//!
//! Invariants:
//! - Reads use only the original, from which readers may borrow bytes. Only the copy is synced.
//! - Every change is applied to both files under a lock, so backfilling the copy never overwrites a
//!   newer change.
//! - Until the store has become durable, an error on the copy fails the switch to durability rather
//!   than the write.

use std::borrow::Cow;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use aryavarth::disk::{Access, Disk, DiskFile};
use parking_lot::{Mutex, RwLock, RwLockWriteGuard};

/// Number of bytes copied each time the lock is taken. Writers are blocked while the lock is held.
const CHUNK: u64 = 128 << 10;

/// One attempt to make a transient store durable by copying all its files to the real disk.
#[derive(Debug, Default)]
pub(super) struct CopyAttempt {
    error: Mutex<Option<io::Error>>,
    /// Whether the copy has completed. This is set only while the `error` lock is held.
    has_succeeded: AtomicBool,
}

impl CopyAttempt {
    /// Handles the result of an operation on a file's durable copy. If the store has already become
    /// durable, an error is returned to the caller. Otherwise, the error is saved and later makes
    /// the switch to durable storage fail.
    pub fn record_result(&self, result: io::Result<()>) -> io::Result<()> {
        let Err(error) = result else { return Ok(()) };
        let mut first = self.error.lock();
        if self.has_succeeded() {
            return Err(error);
        }
        first.get_or_insert(error);
        Ok(())
    }

    /// Completes the switch to durable storage, in which the files copied to the real disk replace
    /// the transient ones. Fails if any earlier operation on a copied file has failed.
    pub fn finish(&self) -> io::Result<()> {
        let mut first = self.error.lock();
        first.take().map_or(Ok(()), Err)?;
        self.has_succeeded.store(true, Ordering::Release);
        Ok(())
    }

    pub fn has_succeeded(&self) -> bool {
        self.has_succeeded.load(Ordering::Acquire)
    }
}

#[derive(Clone, Debug)]
struct DurableCopy {
    file: Arc<dyn DiskFile>,
    attempt: Arc<CopyAttempt>,
}

#[derive(Debug)]
pub(super) struct TransientFile {
    original: Arc<dyn DiskFile>,
    capacity: u64,
    copy: RwLock<Option<DurableCopy>>,
}

impl TransientFile {
    pub fn new(original: Arc<dyn DiskFile>, capacity: u64) -> TransientFile {
        TransientFile { original, capacity, copy: RwLock::default() }
    }

    /// Creates the durable copy at `path`, to which all later changes are mirrored.
    pub fn begin_copy(
        &self,
        disk: &dyn Disk,
        path: &Path,
        attempt: &Arc<CopyAttempt>,
    ) -> io::Result<()> {
        let file = disk.open(path, Access::CreateNew { capacity: self.capacity })?;
        // Allocate before taking the lock, so that writers are blocked only briefly.
        file.allocate(self.length())?;
        let mut copy = self.copy.write();
        match self.length() {
            length if length < file.length() => file.truncate(length)?,
            length => file.allocate(length)?,
        }
        *copy = Some(DurableCopy { file, attempt: Arc::clone(attempt) });
        Ok(())
    }

    /// Writes the file's existing contents to its durable copy, and syncs the copy. Stops as soon
    /// as `check_may_continue` returns an error.
    pub fn backfill_copy(&self, check_may_continue: &dyn Fn() -> io::Result<()>) -> io::Result<()> {
        let chunk = |offset: u64| self.length().saturating_sub(offset).min(CHUNK) as usize;
        for offset in (0..self.length()).step_by(CHUNK as usize) {
            check_may_continue()?;
            // Read the chunk once before taking the lock, to bring it into the cache. The second
            // read, under the lock, then does not make writers wait for the disk. That read also
            // reports any error.
            let _ = self.original.read_copy(offset, chunk(offset));
            let locked = self.copy.write();
            if let (Some(copy), length @ 1..) = (locked.as_ref(), chunk(offset)) {
                copy.file.write_at(offset, &self.original.read_copy(offset, length)?)?;
            }
            RwLockWriteGuard::unlock_fair(locked);
        }
        self.sync()
    }

    pub fn drop_copy(&self) {
        *self.copy.write() = None;
    }

    fn change(&self, change: impl Fn(&dyn DiskFile) -> io::Result<()>) -> io::Result<()> {
        let copy = self.copy.read();
        // Apply the change to the durable copy first. If that fails because its volume is full, the
        // original file, which the store reads, is left unchanged.
        if let Some(copy) = copy.as_ref() {
            copy.attempt.record_result(change(&*copy.file))?;
        }
        change(&*self.original)
    }
}

impl DiskFile for TransientFile {
    fn read(&self, offset: u64, length: usize) -> io::Result<Cow<'_, [u8]>> {
        self.original.read(offset, length)
    }

    fn read_copy(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        self.original.read_copy(offset, length)
    }

    fn lend(&self, offset: u64, length: usize) -> Option<&[u8]> {
        self.original.lend(offset, length)
    }

    fn mapped(&self, length: usize) -> Option<&[u8]> {
        self.original.mapped(length)
    }

    fn has_faulted(&self) -> bool {
        self.original.has_faulted()
    }

    fn is_resident(&self, offset: u64, length: usize) -> bool {
        self.original.is_resident(offset, length)
    }

    fn will_need(&self, offset: u64, length: usize) {
        self.original.will_need(offset, length);
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.change(|file| file.write_at(offset, bytes))
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        self.change(|file| file.allocate(length))
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.change(|file| file.truncate(length))
    }

    fn length(&self) -> u64 {
        self.original.length()
    }

    fn sync(&self) -> io::Result<()> {
        let copy = self.copy.read().clone();
        copy.map_or(Ok(()), |copy| copy.attempt.record_result(copy.file.sync()))
    }
}
