//! A file of a transient store, and its durable copy if it has one.
//!
//! Invariants:
//! - Reads use only the original, which lends its bytes. Only the copy is synced.
//! - A change is made to both under the lock, so the filling of the copy never undoes one.
//! - An error of the copy fails no write before the copy has taken over. It fails the takeover.

use std::borrow::Cow;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use aryavarth::disk::{Access, Disk, DiskFile};
use parking_lot::{Mutex, RwLock, RwLockWriteGuard};

/// Bytes copied while writers wait.
const CHUNK: u64 = 128 << 10;

/// One attempt to copy all files of a store.
#[derive(Debug, Default)]
pub(super) struct Attempt {
    error: Mutex<Option<io::Error>>,
    /// Set under the lock of `error`.
    has_succeeded: AtomicBool,
}

impl Attempt {
    /// Returns the error of a step on the copies only if they have taken over.
    pub fn note(&self, step: io::Result<()>) -> io::Result<()> {
        let Err(error) = step else { return Ok(()) };
        let mut first = self.error.lock();
        if self.has_succeeded() {
            return Err(error);
        }
        first.get_or_insert(error);
        Ok(())
    }

    /// Lets the copies take over, unless a step has failed.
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
    attempt: Arc<Attempt>,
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

    /// Creates the copy at `path`. It gets all later changes.
    pub fn begin_copy(
        &self,
        disk: &dyn Disk,
        path: &Path,
        attempt: &Arc<Attempt>,
    ) -> io::Result<()> {
        let file = disk.open(path, Access::CreateNew { capacity: self.capacity })?;
        // Most of the work is done before writers wait.
        file.allocate(self.length())?;
        let mut copy = self.copy.write();
        match self.length() {
            length if length < file.length() => file.truncate(length)?,
            length => file.allocate(length)?,
        }
        *copy = Some(DurableCopy { file, attempt: Arc::clone(attempt) });
        Ok(())
    }

    /// Gives the copy the earlier content, and syncs it. Stops as soon as `proceed` fails.
    pub fn fill_copy(&self, proceed: &dyn Fn() -> io::Result<()>) -> io::Result<()> {
        let chunk = |offset: u64| self.length().saturating_sub(offset).min(CHUNK) as usize;
        for offset in (0..self.length()).step_by(CHUNK as usize) {
            proceed()?;
            // Waits for the device while writers go on. The next read reports an error.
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
        // The copy first: if its volume is full, the store must see an unchanged file.
        if let Some(copy) = copy.as_ref() {
            copy.attempt.note(change(&*copy.file))?;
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
        copy.map_or(Ok(()), |copy| copy.attempt.note(copy.file.sync()))
    }
}
