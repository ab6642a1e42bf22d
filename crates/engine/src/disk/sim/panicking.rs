//! A disk on which selected threads panic.

use std::borrow::Cow;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crate::disk::{Access, Disk, DiskFile, DiskLock, LockError};
use crate::ids::UnixMillis;

/// Wraps another disk. All calls panic on the threads selected by
/// [`inject_panic_in_thread`](PanickingDisk::inject_panic_in_thread).
#[derive(Clone, Debug)]
pub struct PanickingDisk {
    disk: Arc<dyn Disk>,
    threads: Threads,
}

/// Specifies which threads panic, and on which disk calls. Threads are matched by name, ignoring
/// any numeric suffix.
#[derive(Clone, Debug, Default)]
struct Threads(Arc<Mutex<Option<(String, Calls)>>>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Calls {
    All,
    Syncs,
}

impl Threads {
    fn set(&self, thread: &str, calls: Calls) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some((thread.to_owned(), calls));
    }

    fn pass(&self, call: Calls) {
        let planted = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let thread = std::thread::current();
        if let (Some((named, calls)), Some(name)) = (planted, thread.name())
            && (calls == Calls::All || calls == call)
            && name.strip_prefix(&named).is_some_and(is_number)
        {
            panic!("injected panic in {name}");
        }
    }
}

/// Returns whether the suffix of a thread name is empty or just a number.
fn is_number(end: &str) -> bool {
    end.chars().all(|digit| digit == '-' || digit.is_ascii_digit())
}

impl PanickingDisk {
    /// Wraps `disk`. No calls panic until threads are selected.
    pub fn new(disk: Arc<dyn Disk>) -> PanickingDisk {
        PanickingDisk { disk, threads: Threads::default() }
    }

    /// Makes threads named `thread`, with or without a numeric suffix, panic at their next disk
    /// call.
    pub fn inject_panic_in_thread(&self, thread: &str) {
        self.threads.set(thread, Calls::All);
    }

    /// Makes threads named `thread` panic the next time they sync a file.
    pub fn inject_panic_on_sync(&self, thread: &str) {
        self.threads.set(thread, Calls::Syncs);
    }

    /// Returns the wrapped disk, or panics if the current thread has been selected.
    fn disk(&self) -> &dyn Disk {
        self.threads.pass(Calls::All);
        &*self.disk
    }
}

impl Disk for PanickingDisk {
    fn open(&self, path: &Path, access: Access) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.disk().open(path, access)?;
        Ok(Arc::new(PanickingFile { file, threads: self.threads.clone() }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk().rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk().remove(path)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk().hard_link(from, to)
    }

    fn links(&self, path: &Path) -> io::Result<u64> {
        self.disk().links(path)
    }

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        self.disk().create_directory(path)
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        self.disk().remove_directory(path)
    }

    fn absolute(&self, path: &Path) -> io::Result<PathBuf> {
        self.disk().absolute(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.disk().list(path)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        self.disk().sync_directory(path)
    }

    fn lock(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        self.disk().lock(path)
    }

    fn lock_shared(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        self.disk().lock_shared(path)
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        self.disk().free_space(path)
    }

    fn wall_clock(&self) -> UnixMillis {
        self.disk().wall_clock()
    }

    fn monotonic(&self) -> Duration {
        self.disk().monotonic()
    }

    fn random(&self) -> u64 {
        self.disk().random()
    }
}

#[derive(Debug)]
struct PanickingFile {
    file: Arc<dyn DiskFile>,
    threads: Threads,
}

impl PanickingFile {
    fn file(&self) -> &dyn DiskFile {
        self.threads.pass(Calls::All);
        &*self.file
    }
}

impl DiskFile for PanickingFile {
    fn read(&self, offset: u64, length: usize) -> io::Result<Cow<'_, [u8]>> {
        self.file().read(offset, length)
    }

    fn read_copy(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        self.file().read_copy(offset, length)
    }

    fn has_faulted(&self) -> bool {
        self.file.has_faulted()
    }

    fn is_resident(&self, offset: u64, length: usize) -> bool {
        self.file.is_resident(offset, length)
    }

    fn will_need(&self, offset: u64, length: usize) {
        self.file.will_need(offset, length);
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file().write_at(offset, bytes)
    }

    fn append_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file().append_at(offset, bytes)
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        self.file().allocate(length)
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.file().truncate(length)
    }

    fn length(&self) -> u64 {
        self.file.length()
    }

    fn sync(&self) -> io::Result<()> {
        self.threads.pass(Calls::Syncs);
        self.file.sync()
    }
}
