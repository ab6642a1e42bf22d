//! A simulated disk that tracks what has been synced, and crashes or fails on demand.
//!
//! Tests rely on it to verify that no acknowledged write is lost. A typical test runs a workload,
//! crashes the disk at a chosen call, and reopens the store on the images that the crash could have
//! left. The rest of this page specifies the model.
//!
//! # After a crash
//!
//! ```text
//!  live      the visible state             names ──▶ files ──▶ bytes
//!  unsynced  pending changes, in order     write 1, name 2, write 3, resize 4, ...
//!  durable   what was synced               names ──▶ files ──▶ bytes
//!
//!  after a power failure: durable + any part of unsynced         (CrashPlan says which)
//!  after a killed process: the live state; pending changes remain unsynced
//! ```
//!
//! - [`DiskFile::sync`] makes the contents and length of that file durable, and nothing else. A
//!   file whose directory entry was never synced may disappear along with its synced contents.
//! - [`Disk::sync_directory`] makes creations, removals, renames and links in that directory
//!   durable, but no file contents. A rename across directories is durable once both have been
//!   synced. Until then, a crash either undoes or keeps it as a whole. Renaming a directory
//!   includes everything below it.
//! - Unsynced changes survive or vanish independently. A later write may survive without an earlier
//!   one, a directory entry without its contents, and a removal without the rename that preceded
//!   it.
//! - An unsynced write may be torn: it may be cut off at any byte, or only some of its 512-byte
//!   sectors may survive. Each byte has either its old or its new value. Synced bytes are never
//!   damaged.
//! - A surviving write beyond the end of the surviving file is invisible, as on a real file system.
//! - Hard links share their contents, both before and after a crash.
//! - Directories are durable once [`Disk::create_directory`] returns, as with
//!   [`OsDisk`](super::OsDisk).
//!
//! # Failures
//! Calls that reach the device are numbered from 1, and [`SimDisk::trace`] lists them. At any given
//! call, the machine can crash ([`SimDisk::crash_at`]) or the call can fail ([`SimDisk::fail_at`]).
//!
//! A failed sync makes nothing durable. With [`SyncFailureMode::Dropped`], it also marks the
//! changes as clean, as Linux does. A later successful sync then does not persist them, although
//! they may still survive a crash before that sync.
//!
//! Disk space can be limited ([`SimDisk::set_capacity`]), and parts of a file can be made
//! unreadable ([`SimDisk::make_unreadable`]) or silently corrupted ([`SimDisk::flip_bit`] and
//! similar methods).
//!
//! # Limits
//! The disk never loses synced data unless a test corrupts it. Pages are evicted only by
//! [`SimDisk::evict_pages`], and eviction never loses their contents. The clocks advance only
//! through [`SimDisk::advance_clocks`]. Races between readers and writers of the same bytes are not
//! detected.
//!
//! Runs are deterministic if the caller is: the same sequence of calls produces the same trace,
//! random numbers and crash images.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::{Access, Disk, DiskFile, DiskLock, LockError};
use crate::ids::UnixMillis;

mod corrupt;
mod crash;
mod fault;
mod file;
mod names;
mod page_cache;
mod panicking;
mod random;
mod state;

pub use crash::CrashPlan;
pub use fault::{CallKind, DiskCall, Fault, SyncFailureMode};
pub use panicking::PanickingDisk;
pub use random::Random;

use fault::{CallOutcome, FaultInjector, crashed_error};
use file::SimFile;
use page_cache::PageCache;
use state::{DiskChange, DiskState};

/// The process id in every simulated lock file.
const PROCESS: u32 = 1;

/// Whether simulated reads return borrowed or copied bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SimReadMode {
    /// Reads return borrowed bytes if the file was opened read-only and has not changed since.
    /// Otherwise they return a copy.
    #[default]
    Borrowed,
    /// Reads always copy, as on a file system that does not support memory mapping.
    Copied,
}

/// A simulated disk. Clones refer to the same disk.
#[derive(Clone, Debug, Default)]
pub struct SimDisk {
    machine: Arc<Mutex<Machine>>,
}

#[derive(Debug, Default)]
struct Machine {
    state: DiskState,
    calls: FaultInjector,
    reads: SimReadMode,
    page_cache: PageCache,
    random: Random,
    monotonic: Duration,
    wall_clock: WallClock,
}

#[derive(Clone, Copy, Debug)]
struct WallClock(UnixMillis);

impl Default for WallClock {
    /// Starts the clock in 2023, so that tests can also use earlier timestamps.
    fn default() -> WallClock {
        WallClock(UnixMillis(1_700_000_000_000))
    }
}

impl SimDisk {
    /// Creates an empty one-terabyte disk with no scheduled faults.
    pub fn new() -> SimDisk {
        SimDisk::default()
    }

    /// Creates an empty disk whose random numbers are derived from `seed`.
    pub fn with_seed(seed: u64) -> SimDisk {
        let disk = SimDisk::new();
        disk.lock_machine().random = Random::new(seed);
        disk
    }

    /// Returns the number of calls that have reached the device.
    pub fn device_call_count(&self) -> u64 {
        self.lock_machine().calls.call_count()
    }

    /// Returns all calls that have reached the device, in order.
    pub fn trace(&self) -> Vec<DiskCall> {
        self.lock_machine().calls.trace().to_vec()
    }

    /// Schedules a crash at call number `call_number`. That call and all later ones fail without
    /// effect.
    pub fn crash_at(&self, call_number: u64) {
        self.crash_during_write(call_number, 0);
    }

    /// Schedules a crash at call number `call_number`. If that call is a write, its first `bytes`
    /// bytes are written but not synced.
    pub fn crash_during_write(&self, call_number: u64, bytes: usize) {
        self.lock_machine().calls.crash_at(call_number, bytes);
    }

    /// Returns whether the simulated machine has crashed.
    pub fn is_crashed(&self) -> bool {
        self.lock_machine().calls.is_crashed()
    }

    /// Makes call number `call_number` fail with `fault`. If the fault does not apply to that kind
    /// of call, the call returns an ordinary error.
    pub fn fail_at(&self, call_number: u64, fault: Fault) {
        self.lock_machine().calls.fail_at(call_number, fault);
    }

    /// Makes the next call of this kind fail.
    pub fn fail_next(&self, kind: CallKind, fault: Fault) {
        self.lock_machine().calls.fail_next(kind, fault);
    }

    /// Limits the total size of all files. Deleted files that are still open count as well.
    pub fn set_capacity(&self, bytes: u64) {
        self.lock_machine().state.capacity = bytes;
    }

    /// Reduces the capacity to the current size of the files, so that no space is free.
    pub fn fill(&self) {
        let state = &mut self.lock_machine().state;
        state.capacity -= state.free_space();
    }

    /// Sets whether reads may return borrowed bytes.
    pub fn set_read_mode(&self, reads: SimReadMode) {
        self.lock_machine().reads = reads;
    }

    /// Evicts all files from the simulated page cache. Reads and [`will_need`](DiskFile::will_need)
    /// load pages back in.
    pub fn evict_pages(&self) {
        let machine = &mut *self.lock_machine();
        for (file, contents) in &machine.state.files {
            machine.page_cache.evict(*file, contents.live.len() as u64);
        }
    }

    /// Returns the total number of bytes read.
    pub fn bytes_read(&self) -> u64 {
        self.lock_machine().page_cache.bytes_read
    }

    /// Returns the number of bytes loaded back into the page cache after eviction.
    pub fn bytes_loaded(&self) -> u64 {
        self.lock_machine().page_cache.bytes_loaded
    }

    /// Returns the number of reads that missed the page cache.
    pub fn cold_reads(&self) -> u64 {
        self.cold_reads_on_thread("")
    }

    /// Returns the number of reads that missed the page cache on threads whose names start with
    /// `thread`.
    pub fn cold_reads_on_thread(&self, thread: &str) -> u64 {
        self.lock_machine().page_cache.cache_miss_count(thread)
    }

    /// Advances both the monotonic clock and the wall clock.
    pub fn advance_clocks(&self, by: Duration) {
        let mut machine = self.lock_machine();
        machine.monotonic += by;
        machine.wall_clock.0.0 += u64::try_from(by.as_millis()).unwrap_or(u64::MAX);
    }

    /// Sets the wall clock. The monotonic clock does not change.
    pub fn set_wall_clock(&self, now: UnixMillis) {
        self.lock_machine().wall_clock = WallClock(now);
    }

    /// Returns the number of changes that a power failure could currently undo.
    pub fn unsynced_change_count(&self) -> usize {
        self.lock_machine().state.unsynced_changes().len()
    }

    /// Returns the number of unsynced changes to file contents and directory entries, excluding
    /// changes of file length.
    pub fn unsynced_write_count(&self) -> usize {
        let machine = self.lock_machine();
        let changes = machine.state.unsynced_changes().iter().map(|unsynced| &unsynced.change);
        changes.filter(|change| !matches!(change, DiskChange::Resize { .. })).count()
    }

    /// Returns the crash scenarios worth testing for the currently unsynced changes.
    pub fn crash_plans(&self) -> Vec<CrashPlan> {
        crash::crash_plans_for(self.lock_machine().state.unsynced_changes())
    }

    /// Returns a copy of the disk as it would be after the crash described by `plan`. Clocks,
    /// settings and unreadable ranges carry over, while scheduled faults, locks and the call count
    /// are reset.
    pub fn crashed_image(&self, plan: CrashPlan) -> SimDisk {
        let machine = self.lock_machine();
        let image = Machine {
            state: machine.state.after_crash(plan),
            calls: FaultInjector::default(),
            reads: machine.reads,
            page_cache: PageCache::default(),
            random: machine.random.clone(),
            monotonic: machine.monotonic,
            wall_clock: machine.wall_clock,
        };
        SimDisk { machine: Arc::new(Mutex::new(image)) }
    }

    fn lock_machine(&self) -> MutexGuard<'_, Machine> {
        self.machine.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a call and executes it, unless it is scheduled to fail.
    fn call<T>(
        &self,
        kind: CallKind,
        path: &Path,
        action: impl FnOnce(&mut DiskState) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut machine = self.lock_machine();
        match machine.calls.begin_call(kind, path) {
            CallOutcome::Proceed => action(&mut machine.state),
            CallOutcome::Fail(fault) => Err(fault.to_io_error()),
            CallOutcome::Crash { .. } => Err(crashed_error()),
        }
    }
}

impl Disk for SimDisk {
    fn open(&self, path: &Path, access: Access) -> io::Result<Arc<dyn DiskFile>> {
        let path = normalize(path);
        let opened = self.call(CallKind::Open, &path, |state| state.open(&path, access))?;
        Ok(Arc::new(SimFile::new(self.clone(), &path, access, opened)))
    }

    fn read_directly(&self, reads: &[super::DirectRead<'_>]) -> Vec<Option<Vec<u8>>> {
        reads.iter().map(|read| read.file.read_copy(read.offset, read.length).ok()).collect()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let from = normalize(from);
        let to = normalize(to);
        self.call(CallKind::Rename, &from, |state| state.rename(&from, &to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let path = normalize(path);
        self.call(CallKind::Remove, &path, |state| state.remove(&path))
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let from = normalize(from);
        let to = normalize(to);
        self.call(CallKind::HardLink, &from, |state| state.hard_link(&from, &to))
    }

    fn links(&self, path: &Path) -> io::Result<u64> {
        self.lock_machine().state.link_count(&normalize(path))
    }

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        let path = normalize(path);
        self.call(CallKind::CreateDirectory, &path, |state| state.create_directory(&path))
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        let path = normalize(path);
        self.call(CallKind::Remove, &path, |state| state.remove_directory(&path))
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let path = normalize(path);
        self.call(CallKind::List, &path, |state| state.list(&path))
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        let path = normalize(path);
        let mut machine = self.lock_machine();
        match machine.calls.begin_call(CallKind::SyncDirectory, &path) {
            CallOutcome::Proceed => machine.state.sync_directory(&path),
            CallOutcome::Fail(fault) => {
                if fault == Fault::SyncFails(SyncFailureMode::Dropped) {
                    machine.state.abandon_directory_changes(&path);
                }
                Err(fault.to_io_error())
            }
            CallOutcome::Crash { .. } => Err(crashed_error()),
        }
    }

    fn lock(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        let path = normalize(path);
        let taken = self.call(CallKind::Lock, &path, |state| state.lock(&path));
        if !taken.map_err(LockError::Io)? {
            return Err(LockError::Held(Some(PROCESS)));
        }
        Ok(Box::new(SimLock { disk: self.clone(), path }))
    }

    fn lock_shared(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        let path = normalize(path);
        let taken = self.call(CallKind::Lock, &path, |state| state.lock_shared(&path));
        if !taken.map_err(LockError::Io)? {
            return Err(LockError::Held(Some(PROCESS)));
        }
        Ok(Box::new(SimLock { disk: self.clone(), path }))
    }

    fn lock_directory_of(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        let path = normalize(path);
        let taken =
            self.call(CallKind::Lock, &path, |state| state.lock_without_creating_file(&path));
        if !taken.map_err(LockError::Io)? {
            return Err(LockError::Held(None));
        }
        Ok(Box::new(SimLock { disk: self.clone(), path }))
    }

    fn free_space(&self, _path: &Path) -> io::Result<u64> {
        Ok(self.lock_machine().state.free_space())
    }

    fn wall_clock(&self) -> UnixMillis {
        self.lock_machine().wall_clock.0
    }

    fn monotonic(&self) -> Duration {
        self.lock_machine().monotonic
    }

    fn random(&self) -> u64 {
        self.lock_machine().random.u64()
    }
}

#[derive(Debug)]
struct SimLock {
    disk: SimDisk,
    path: PathBuf,
}

impl DiskLock for SimLock {}

impl Drop for SimLock {
    fn drop(&mut self) {
        self.disk.lock_machine().state.unlock(&self.path);
    }
}

/// Normalizes a path.
fn normalize(path: &Path) -> PathBuf {
    path.components().collect()
}

#[cfg(test)]
mod tests;
