//! Creates a hard-linked copy of the store. A dump falls back to such a copy when its snapshot
//! exceeds the snapshot limits.
//!
//! The copy keeps every file that existed when it was made, no matter how much is written to the
//! store afterwards. It has its own in-memory index. Its directory is deleted as soon as its files
//! are open.
#![allow(clippy::disallowed_methods, reason = "it removes a folder that is no part of the store")]

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aryavarth::{Keyspace, KvStore, Options};
use aryavarth_keyspace::Data;
use parking_lot::{Mutex, MutexGuard};

/// Name of the folder that holds the copy, within the store's directory.
pub(super) const FOLDER: &str = "backup-copy";
static FOLDER_LOCK: Mutex<()> = Mutex::new(());

/// A guard that grants exclusive use of the copy's folder and deletes it on drop.
pub(super) struct StoreCopy {
    directory: PathBuf,
    _lock: MutexGuard<'static, ()>,
}

/// Deletes the folder that holds the store copy, which a crash may have left behind.
pub(crate) fn remove_store_copy(directory: &Path) {
    // If this fails, the next attempt to copy reports that the folder is not empty.
    let _ = std::fs::remove_dir_all(directory.join(FOLDER));
}

impl StoreCopy {
    /// Reserves the folder that will hold the copy of the store. If another copy is being opened,
    /// this waits for it.
    pub fn reserve_folder(data: &Data) -> StoreCopy {
        StoreCopy { directory: data.directory().to_owned(), _lock: FOLDER_LOCK.lock() }
    }

    pub fn hard_link_files(&self, data: &Data) -> aryavarth::Result<()> {
        data.copy_store(self.directory.join(FOLDER)).map(drop)
    }

    /// Opens the copy and builds its index, which may take a long time.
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

/// Returns the keyspace of `copy` that corresponds to `keyspace` in the original store.
pub(super) fn corresponding_keyspace(copy: &KvStore, keyspace: &Keyspace) -> io::Result<Keyspace> {
    let mut all =
        copy.keyspaces().into_iter().filter_map(|it| copy.keyspace(&it.name, it.kind).ok());
    let found = all.find(|it| it.number() == keyspace.number());
    found.ok_or_else(|| io::Error::other("the copy of the store lacks a database"))
}
