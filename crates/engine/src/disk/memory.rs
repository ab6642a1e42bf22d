//! An in-memory disk for testing programs that use a store.
//!
//! It never fails or crashes, and it uses the operating system's clocks. See `sim` for a disk that
//! simulates failures.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;

use super::{Access, Disk, DiskFile, DiskLock, LockError, OsDisk};
use crate::ids::UnixMillis;

/// Free space that the disk reports, in bytes.
const FREE_SPACE: u64 = 1 << 40;

/// An in-memory disk. Its files live as long as this value, so a store on it can be closed and
/// reopened.
///
/// ```
/// use std::sync::Arc;
/// use aryavarth::{KvStore, Options, disk::MemoryDisk};
///
/// let options = Options::default().disk(Arc::new(MemoryDisk::new()));
/// let store = KvStore::open_with("/store", options.clone())?;
/// store.set("a", "1")?;
/// store.close()?;
/// assert!(KvStore::open_with("/store", options)?.contains("a")?);
/// # Ok::<(), aryavarth::Error>(())
/// ```
#[derive(Debug, Default)]
pub struct MemoryDisk {
    names: Mutex<Names>,
    locks: Arc<Mutex<BTreeMap<PathBuf, Holders>>>,
    clocks: OsDisk,
}

type Content = Arc<RwLock<Vec<u8>>>;

#[derive(Debug, Default)]
struct Names {
    files: BTreeMap<PathBuf, Content>,
    directories: BTreeSet<PathBuf>,
}

impl Names {
    fn in_directory(&self, path: &Path) -> impl Iterator<Item = &PathBuf> {
        let all = self.files.keys().chain(&self.directories);
        all.filter(move |name| name.parent() == Some(path))
    }
}

impl MemoryDisk {
    /// Creates an empty disk.
    pub fn new() -> MemoryDisk {
        MemoryDisk::default()
    }

    fn names(&self) -> MutexGuard<'_, Names> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the directory of `path`.
    fn lock_for(&self, path: &Path, wanted: Holders) -> Result<Box<dyn DiskLock>, LockError> {
        let directory = path.parent().unwrap_or(path).to_owned();
        let mut locks = self.locks.lock().unwrap_or_else(PoisonError::into_inner);
        let holders = match (locks.get(&directory), wanted) {
            (None, wanted) => wanted,
            (Some(Holders::Readers(count)), Holders::Readers(more)) => {
                Holders::Readers(count + more)
            }
            (Some(_), _) => return Err(LockError::Held(Some(std::process::id()))),
        };
        locks.insert(directory.clone(), holders);
        Ok(Box::new(MemoryLock { locks: Arc::clone(&self.locks), directory }))
    }
}

/// Who holds a lock.
#[derive(Clone, Copy, Debug)]
enum Holders {
    Writer,
    Readers(usize),
}

#[derive(Debug)]
struct MemoryLock {
    locks: Arc<Mutex<BTreeMap<PathBuf, Holders>>>,
    directory: PathBuf,
}

impl DiskLock for MemoryLock {}

impl Drop for MemoryLock {
    fn drop(&mut self) {
        let mut locks = self.locks.lock().unwrap_or_else(PoisonError::into_inner);
        match locks.get_mut(&self.directory) {
            Some(Holders::Readers(count)) if *count > 1 => *count -= 1,
            _ => _ = locks.remove(&self.directory),
        }
    }
}

fn missing() -> io::Error {
    io::ErrorKind::NotFound.into()
}

impl Disk for MemoryDisk {
    fn open(&self, path: &Path, access: Access) -> io::Result<Arc<dyn DiskFile>> {
        let mut names = self.names();
        let found = names.files.get(path).cloned();
        let (content, capacity) = match (access, found) {
            (Access::ReadOnly, Some(content)) => (content, None),
            (Access::ReadWrite { capacity }, Some(content)) => (content, Some(capacity)),
            (Access::CreateNew { .. }, Some(_)) => {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
            (Access::CreateNew { capacity }, None) => {
                let content = Content::default();
                names.files.insert(path.to_owned(), Arc::clone(&content));
                (content, Some(capacity))
            }
            (_, None) => return Err(missing()),
        };
        Ok(Arc::new(MemoryFile { content, capacity }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut names = self.names();
        if let Some(content) = names.files.remove(from) {
            names.files.insert(to.to_owned(), content);
            return Ok(());
        }
        if !names.directories.contains(from) {
            return Err(missing());
        }
        if names.in_directory(to).next().is_some() {
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }
        let moved = |path: PathBuf| match path.strip_prefix(from) {
            Ok(rest) => to.join(rest),
            Err(_) => path,
        };
        let Names { files, directories } = std::mem::take(&mut *names);
        names.files = files.into_iter().map(|(path, content)| (moved(path), content)).collect();
        names.directories = directories.into_iter().map(moved).collect();
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.names().files.remove(path).map(drop).ok_or_else(missing)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut names = self.names();
        let content = names.files.get(from).cloned().ok_or_else(missing)?;
        if names.files.contains_key(to) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        names.files.insert(to.to_owned(), content);
        Ok(())
    }

    fn links(&self, path: &Path) -> io::Result<u64> {
        let names = self.names();
        let content = names.files.get(path).ok_or_else(missing)?;
        let same = names.files.values().filter(|other| Arc::ptr_eq(other, content));
        Ok(same.count() as u64)
    }

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        self.names().directories.extend(path.ancestors().map(Path::to_owned));
        Ok(())
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        let mut names = self.names();
        if names.in_directory(path).next().is_some() {
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }
        if names.directories.remove(path) { Ok(()) } else { Err(missing()) }
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let names = self.names();
        if !names.directories.contains(path) {
            return Err(missing());
        }
        let name = |path: &PathBuf| Some(path.file_name()?.to_str()?.to_owned());
        let mut found: Vec<String> = names.in_directory(path).filter_map(name).collect();
        found.sort_unstable();
        Ok(found)
    }

    fn sync_directory(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }

    fn lock(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        self.lock_for(path, Holders::Writer)
    }

    fn lock_shared(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        self.lock_for(path, Holders::Readers(1))
    }

    fn lock_directory_of(&self, path: &Path) -> Result<Box<dyn DiskLock>, LockError> {
        self.lock_for(path, Holders::Writer)
    }

    fn free_space(&self, _path: &Path) -> io::Result<u64> {
        Ok(FREE_SPACE)
    }

    fn wall_clock(&self) -> UnixMillis {
        self.clocks.wall_clock()
    }

    fn monotonic(&self) -> Duration {
        self.clocks.monotonic()
    }

    fn random(&self) -> u64 {
        self.clocks.random()
    }
}

#[derive(Debug)]
struct MemoryFile {
    content: Content,
    /// The maximum file length in bytes, or `None` if the file was opened read-only.
    capacity: Option<u64>,
}

impl MemoryFile {
    /// Applies `change` to the contents, after checking that the file is writable and that `length`
    /// is within its capacity.
    fn change(
        &self,
        length: u64,
        change: impl FnOnce(&mut Vec<u8>) -> io::Result<()>,
    ) -> io::Result<()> {
        match self.capacity {
            None => Err(io::ErrorKind::PermissionDenied.into()),
            Some(capacity) if length > capacity => Err(io::ErrorKind::InvalidInput.into()),
            Some(_) => change(&mut self.content.write().unwrap_or_else(PoisonError::into_inner)),
        }
    }
}

impl DiskFile for MemoryFile {
    fn read(&self, offset: u64, length: usize) -> io::Result<Cow<'_, [u8]>> {
        self.read_copy(offset, length).map(Cow::Owned)
    }

    fn read_copy(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let content = self.content.read().unwrap_or_else(PoisonError::into_inner);
        let bytes = content.get(offset as usize..offset as usize + length);
        Ok(bytes.ok_or(io::ErrorKind::UnexpectedEof)?.to_vec())
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.change(offset + bytes.len() as u64, |content| {
            let target = content.get_mut(offset as usize..offset as usize + bytes.len());
            target.ok_or(io::ErrorKind::InvalidInput)?.copy_from_slice(bytes);
            Ok(())
        })
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        self.change(length, |content| {
            let missing = (length as usize).saturating_sub(content.len());
            content.try_reserve(missing).map_err(|_| io::ErrorKind::StorageFull)?;
            content.resize(content.len() + missing, 0);
            Ok(())
        })
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.change(length, |content| {
            content.truncate(length as usize);
            content.shrink_to_fit();
            Ok(())
        })
    }

    fn length(&self) -> u64 {
        self.content.read().unwrap_or_else(PoisonError::into_inner).len() as u64
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Error;
    use crate::options::{Options, StoreAccess};
    use crate::store::KvStore;
    use crate::store::maintenance::backup::restore;

    #[test]
    fn a_store_is_compacted_copied_and_reopened() {
        let options = Options::tiny_for_tests().disk(Arc::new(MemoryDisk::new()));
        let store = KvStore::open_with("/store", options.clone()).unwrap();
        for number in 0..300 {
            store.set(format!("key {}", number % 50), number.to_string()).unwrap();
        }
        store.checkpoint().unwrap();
        store.compact().unwrap();
        store.backup("/backup").unwrap();
        let refused = KvStore::open_with("/store", options.clone());
        assert!(matches!(refused, Err(Error::Locked { .. })), "{refused:?}");
        store.close().unwrap();
        restore("/backup", "/restored", &options, |_| ()).unwrap();
        for directory in ["/store", "/backup", "/restored"] {
            let reading = options.clone().access(StoreAccess::ReadOnly);
            let readers = [(); 2].map(|()| KvStore::open_with(directory, reading.clone()).unwrap());
            for store in readers {
                assert_eq!(store.len(), 50, "{directory}");
                assert_eq!(store.get("key 49").unwrap().unwrap(), b"299");
                assert!(store.verify(|_| ()).unwrap().is_intact());
            }
        }
        KvStore::open_with("/store", options).unwrap().set("key", "1").unwrap();
    }
}
