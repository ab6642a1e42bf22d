//! A disk on which one store's folder exists only within this process. All other paths are real, so
//! copies of the store are durable.
//!
//! | state | the store's file names | a sync |
//! |---|---|---|
//! | private | exist only in memory | does nothing |
//! | copying | also exist in the real folder, and changes apply to both | syncs the copy |
//! | durable | are those of the real folder; open files still write to both | syncs the copy |

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use aryavarth::disk::{Access, DirectRead, Disk, DiskFile, DiskLock, LockError, MemoryDisk};
use aryavarth::{SEGMENTS, UnixMillis};
use parking_lot::{Mutex, MutexGuard};

use super::file::{CopyAttempt, TransientFile};
use super::location::TransientLocation;
use crate::memory_files::{BudgetedStorage, MemoryFiles};

/// Temporary files of up to this many bytes are kept in memory and are always allowed, because the
/// store needs such a file to replace its manifest.
const SMALL_FILE: u64 = 256 << 10;
const LOCK: &str = "lock";

#[derive(Debug)]
pub(crate) struct TransientDisk {
    real: Arc<dyn Disk>,
    memory: Arc<MemoryFiles>,
    directory: PathBuf,
    folder: PathBuf,
    place: TransientLocation,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    files: BTreeMap<PathBuf, Arc<TransientFile>>,
    attempt: Option<Arc<CopyAttempt>>,
    /// The lock on the folder on the real disk, or `None` until that folder has been claimed.
    lock: Option<Box<dyn DiskLock>>,
}

impl State {
    fn is_durable(&self) -> bool {
        self.attempt.as_deref().is_some_and(CopyAttempt::has_succeeded)
    }

    /// Mirrors a directory operation to the real folder while the files are being copied.
    fn repeat(&self, change: impl FnOnce(&Arc<CopyAttempt>) -> io::Result<()>) -> io::Result<()> {
        self.attempt.as_ref().map_or(Ok(()), |attempt| attempt.record_result(change(attempt)))
    }
}

impl TransientDisk {
    /// Creates a transient disk for a store in `directory`, which must be an absolute path.
    pub fn new(
        real_disk: Arc<dyn Disk>,
        directory: &Path,
        location: TransientLocation,
    ) -> TransientDisk {
        let folder = directory.join(SEGMENTS);
        let directory = directory.to_owned();
        let BudgetedStorage { disk: real_disk, files: memory } = match &location {
            TransientLocation::Volume(volume) => BudgetedStorage::in_directory(real_disk, volume),
            TransientLocation::Memory => BudgetedStorage::unlimited(real_disk),
        };
        memory.enable_heap_files();
        TransientDisk {
            real: real_disk,
            memory,
            directory,
            folder,
            place: location,
            state: Mutex::default(),
        }
    }

    /// Returns this disk together with the accounting for its files in memory.
    pub fn storage(self: &Arc<Self>) -> BudgetedStorage {
        BudgetedStorage { disk: Arc::clone(self) as _, files: Arc::clone(&self.memory) }
    }

    pub fn location(&self) -> &TransientLocation {
        &self.place
    }

    /// Returns whether the durable copies have replaced the transient files.
    pub fn is_durable(&self) -> bool {
        self.state.lock().is_durable()
    }

    /// Creates and locks the real folder.
    ///
    /// # Errors
    /// Fails if the folder already contains files or another server is using it.
    pub fn create_and_lock_directory(&self) -> io::Result<()> {
        let taken = || io::Error::other(format!("{} is in use", self.folder.display()));
        let require_empty = || match self.real.list(&self.folder)?.iter().all(|it| it == LOCK) {
            true => Ok(()),
            false => Err(taken()),
        };
        self.real.create_directory(&self.folder)?;
        require_empty()?;
        let lock = self.real.lock(&self.folder.join(LOCK)).map_err(|error| match error {
            LockError::Io(error) => error,
            _ => taken(),
        })?;
        require_empty()?;
        self.state.lock().lock = Some(lock);
        Ok(())
    }

    /// Copies all files into the [claimed](Self::create_and_lock_directory) folder while writes
    /// continue. On success, this disk behaves like the real one from then on. A crash during the
    /// copy leaves an incomplete store in the folder.
    ///
    /// # Errors
    /// Fails on an I/O error or if `check_may_continue` fails. The store then remains transient.
    pub fn copy_files(&self, check_may_continue: &dyn Fn() -> io::Result<()>) -> io::Result<()> {
        let attempt = Arc::<CopyAttempt>::default();
        let mut state = self.state.lock();
        state.attempt = Some(Arc::clone(&attempt));
        // Iterate in reverse to create the manifest first, because startup uses it to recognize the
        // folder as a store.
        for (path, file) in state.files.iter().rev() {
            file.begin_copy(&*self.real, path, &attempt)?;
        }
        let files: Vec<_> = state.files.values().cloned().collect();
        drop(state);
        files.into_iter().try_for_each(|file| file.backfill_copy(check_may_continue))?;
        attempt.record_result(self.real.sync_directory(&self.folder))?;
        let mut state = self.state.lock();
        attempt.finish()?;
        state.files.clear();
        self.memory.disable_heap_files();
        Ok(())
    }

    /// Deletes the [claimed](Self::create_and_lock_directory) folder, unless the store has become
    /// durable.
    pub fn remove_unused_directory(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.is_durable() {
            return Ok(());
        }
        state.attempt = None;
        state.files.values().for_each(|file| file.drop_copy());
        let _lock = state.lock.take();
        drop(state);
        let names = self.real.list(&self.folder)?;
        names.iter().try_for_each(|name| self.real.remove(&self.folder.join(name)))?;
        self.real.remove_directory(&self.folder)
    }

    /// Locks and returns the state if `path` exists only within this process.
    fn private(&self, path: &Path) -> Option<MutexGuard<'_, State>> {
        path.starts_with(&self.folder).then(|| self.state.lock()).filter(|it| !it.is_durable())
    }

    fn create(&self, path: &Path, capacity: u64) -> io::Result<TransientFile> {
        let is_small = capacity <= SMALL_FILE && path.extension().is_some_and(|it| it == "tmp");
        let file = match is_small {
            true => MemoryDisk::new().open(path, Access::CreateNew { capacity })?,
            false => self.place.create(&*self.real, &self.memory, capacity)?,
        };
        Ok(TransientFile::new(file, capacity))
    }
}

/// A no-op lock, which suffices because no other process can reach a private folder.
#[derive(Debug)]
struct PrivateLock;

impl DiskLock for PrivateLock {}

impl Disk for TransientDisk {
    fn open(&self, path: &Path, access: Access) -> io::Result<Arc<dyn DiskFile>> {
        let Some(mut state) = self.private(path) else { return self.real.open(path, access) };
        match (access, state.files.get(path).cloned()) {
            (Access::CreateNew { .. }, Some(_)) => Err(ErrorKind::AlreadyExists.into()),
            (Access::CreateNew { capacity }, None) => {
                let file = Arc::new(self.create(path, capacity)?);
                state.repeat(|attempt| file.begin_copy(&*self.real, path, attempt))?;
                state.files.insert(path.to_owned(), Arc::clone(&file));
                Ok(file)
            }
            (_, Some(file)) => Ok(file),
            (_, None) => Err(ErrorKind::NotFound.into()),
        }
    }

    fn read_directly(&self, reads: &[DirectRead<'_>]) -> Vec<Option<Vec<u8>>> {
        self.real.read_directly(reads)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let Some(mut state) = self.private(from) else { return self.real.rename(from, to) };
        let file = state.files.remove(from).ok_or(ErrorKind::NotFound)?;
        state.files.insert(to.to_owned(), file);
        state.repeat(|_| self.real.rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let Some(mut state) = self.private(path) else { return self.real.remove(path) };
        state.files.remove(path).ok_or(ErrorKind::NotFound)?;
        state.repeat(|_| self.real.remove(path))
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        match self.private(from) {
            Some(_) => Err(ErrorKind::CrossesDevices.into()),
            None => self.real.hard_link(from, to),
        }
    }

    fn links(&self, path: &Path) -> io::Result<u64> {
        let Some(state) = self.private(path) else { return self.real.links(path) };
        state.files.get(path).map(|_| 1).ok_or(ErrorKind::NotFound.into())
    }

    fn modified(&self, path: &Path) -> Option<UnixMillis> {
        self.private(path).map_or_else(|| self.real.modified(path), |_| None)
    }

    fn is_link(&self, path: &Path) -> io::Result<bool> {
        self.private(path).map_or_else(|| self.real.is_link(path), |_| Ok(false))
    }

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        self.private(path).map_or_else(|| self.real.create_directory(path), |_| Ok(()))
    }

    fn other_owner(&self, directory: &Path) -> Option<u32> {
        self.real.other_owner(directory)
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        self.private(path).map_or_else(|| self.real.remove_directory(path), |_| Ok(()))
    }

    fn absolute(&self, path: &Path) -> io::Result<PathBuf> {
        self.real.absolute(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let Some(state) = self.private(path) else { return self.real.list(path) };
        let name = |file: &PathBuf| Some(file.strip_prefix(path).ok()?.to_str()?.to_owned());
        Ok(state.files.keys().filter_map(name).collect())
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        let folder = if path == self.directory { &self.folder } else { path };
        let attempt = self.private(folder).map(|state| state.attempt.clone());
        match attempt {
            None => self.real.sync_directory(path),
            Some(None) => Ok(()),
            Some(Some(attempt)) => attempt.record_result(self.real.sync_directory(path)),
        }
    }

    fn lock(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        match self.private(path) {
            Some(_) => Ok(Box::new(PrivateLock)),
            None => self.real.lock(path),
        }
    }

    fn lock_shared(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        match self.private(path) {
            Some(_) => Err(LockError::Held(None)),
            None => self.real.lock_shared(path),
        }
    }

    fn lock_directory_of(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        self.real.lock_directory_of(path)
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        let is_private = self.private(path).is_some();
        match is_private {
            true => Ok(self.place.free_space(&*self.real, &self.memory)),
            false => self.real.free_space(path),
        }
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

#[cfg(test)]
mod tests;
