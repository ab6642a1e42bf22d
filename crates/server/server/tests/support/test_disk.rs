//! A wrapper around the real disk that lets a test control the order of events. The store's clock
//! advances only when the test advances it, and the test can suspend a long command partway
//! through.

#![allow(dead_code, reason = "each test program uses a part")]

use std::borrow::Cow;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use aryavarth::UnixMillis;
use aryavarth::disk::{Access, Disk, DiskFile, DiskLock, LockError, OsDisk};
use aryavarth_testkit::eventually;
use parking_lot::Mutex;

#[derive(Debug)]
pub struct TestDisk {
    disk: OsDisk,
    created: UnixMillis,
    elapsed: Mutex<Duration>,
    gate: Arc<Gate>,
}

/// Suspends a thread at a chosen disk or clock call. When armed, it holds a thread name prefix, a
/// countdown of calls, and the channel on which the suspended thread waits.
#[derive(Debug, Default)]
struct Gate(Mutex<Option<(&'static str, usize, Receiver<()>)>>);

impl Gate {
    fn pass(&self) {
        let thread = std::thread::current();
        let reached = self.0.lock().take_if(|(threads, calls, _)| {
            *calls -= usize::from(thread.name().is_some_and(|name| name.starts_with(*threads)));
            *calls == 0
        });
        if let Some((_, _, release)) = reached {
            let _ = release.recv();
        }
    }
}

impl TestDisk {
    pub fn new() -> Arc<TestDisk> {
        let disk = OsDisk::new();
        let created = disk.wall_clock();
        Arc::new(TestDisk { disk, created, elapsed: Mutex::default(), gate: Arc::default() })
    }

    pub fn advance_clock(&self, duration: Duration) {
        *self.elapsed.lock() += duration;
    }

    /// Calls `begin`, then waits until a background job is suspended in a file or clock read.
    /// `nth_read` selects which of the job's reads suspends it. The job resumes when the returned
    /// sender is dropped.
    pub fn suspend_job(&self, nth_read: usize, begin: impl FnOnce()) -> Sender<()> {
        self.hold("aryavarth-job", nth_read, begin)
    }

    /// Calls `begin`, then waits until a script thread is suspended in a file or clock read.
    /// `nth_read` selects which of the thread's reads suspends it. The script resumes when the
    /// returned sender is dropped.
    pub fn suspend_script(&self, nth_read: usize, begin: impl FnOnce()) -> Sender<()> {
        self.hold("aryavarth-lua", nth_read, begin)
    }

    fn hold(&self, threads: &'static str, calls: usize, begin: impl FnOnce()) -> Sender<()> {
        let (hold, release) = channel();
        *self.gate.0.lock() = Some((threads, calls, release));
        begin();
        eventually("the command runs as a job", || self.gate.0.lock().is_none());
        hold
    }
}

impl Disk for TestDisk {
    fn open(&self, path: &Path, access: Access) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.disk.open(path, access)?;
        Ok(Arc::new(TestFile { file, gate: Arc::clone(&self.gate) }))
    }

    fn wall_clock(&self) -> UnixMillis {
        UnixMillis(self.created.0 + self.monotonic().as_millis() as u64)
    }

    fn monotonic(&self) -> Duration {
        self.gate.pass();
        *self.elapsed.lock()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.hard_link(from, to)
    }

    fn links(&self, path: &Path) -> io::Result<u64> {
        self.disk.links(path)
    }

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        self.disk.create_directory(path)
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_directory(path)
    }

    fn absolute(&self, path: &Path) -> io::Result<PathBuf> {
        self.disk.absolute(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.disk.list(path)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_directory(path)
    }

    fn lock(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        self.disk.lock(path)
    }

    fn lock_shared(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        self.disk.lock_shared(path)
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        self.disk.free_space(path)
    }

    fn random(&self) -> u64 {
        self.disk.random()
    }
}

#[derive(Debug)]
struct TestFile {
    file: Arc<dyn DiskFile>,
    gate: Arc<Gate>,
}

impl DiskFile for TestFile {
    fn read(&self, offset: u64, length: usize) -> io::Result<Cow<'_, [u8]>> {
        self.gate.pass();
        self.file.read(offset, length)
    }

    fn read_copy(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        self.gate.pass();
        self.file.read_copy(offset, length)
    }

    fn lend(&self, offset: u64, length: usize) -> Option<&[u8]> {
        self.gate.pass();
        self.file.lend(offset, length)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(offset, bytes)
    }

    fn append_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.append_at(offset, bytes)
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        self.file.allocate(length)
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.file.truncate(length)
    }

    fn length(&self) -> u64 {
        self.file.length()
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }
}
