//! A copy of the store by hard links, for a dump whose snapshot has exceeded its limits.
//!
//! The copy keeps all files of its moment, however much is written later, and has its own index in
//! memory. Its directory is removed as soon as its files are open.
#![allow(clippy::disallowed_methods, reason = "it removes a folder that is no part of the store")]

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aryavarth::{Keyspace, KvStore, Options};
use aryavarth_keyspace::Data;
use parking_lot::{Mutex, MutexGuard};

/// The folder in the directory of the store.
pub(super) const FOLDER: &str = "backup-copy";
static FOLDER_LOCK: Mutex<()> = Mutex::new(());

/// The right to use the folder.
pub(super) struct StoreCopy {
    directory: PathBuf,
    _lock: MutexGuard<'static, ()>,
}

/// Removes a copy that a crash has left.
pub(crate) fn remove_store_copy(directory: &Path) {
    // After a failure, the next copy reports that its folder is not empty.
    let _ = std::fs::remove_dir_all(directory.join(FOLDER));
}

impl StoreCopy {
    /// Waits until no other copy is being opened.
    pub fn reserve(data: &Data) -> StoreCopy {
        StoreCopy { directory: data.directory().to_owned(), _lock: FOLDER_LOCK.lock() }
    }

    pub fn link(&self, data: &Data) -> aryavarth::Result<()> {
        data.copy_store(self.directory.join(FOLDER)).map(drop)
    }

    /// Builds the index of the copy, which may take long.
    pub fn open(self) -> io::Result<KvStore> {
        let options = Options::default().snapshot().snapshot_time(Duration::MAX);
        KvStore::open_with(self.directory.join(FOLDER), options).map_err(io::Error::other)
    }
}

impl Drop for StoreCopy {
    fn drop(&mut self) {
        remove_store_copy(&self.directory);
    }
}

/// The keyspace of a copy that is `keyspace` in the original.
pub(super) fn same_keyspace(copy: &KvStore, keyspace: &Keyspace) -> io::Result<Keyspace> {
    let mut all =
        copy.keyspaces().into_iter().filter_map(|it| copy.keyspace(&it.name, it.kind).ok());
    let found = all.find(|it| it.number() == keyspace.number());
    found.ok_or_else(|| io::Error::other("the copy of the store lacks a database"))
}
