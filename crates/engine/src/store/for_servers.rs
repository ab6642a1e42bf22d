//! What only servers and command-line tools need of a store.

use std::cell::Cell;
use std::path::{Path, PathBuf};

use crate::clock::ExpiryClock;
use crate::compaction::{Compacted, Progress};
use crate::disk::{Disk, DiskLock};
use crate::error::{Error, Result};
use crate::expiry::{self, Removal};
use crate::ids::UnixMillis;
use crate::index::{Index, MAX_MARK};
use crate::keyspaces::key_index::KeyIndex;
use crate::options::Options;
use crate::reclaim::pin;
use crate::recovery::{self, RecoveryReport};
use crate::store::{Keyspace, KvStore};

/// The number of different marks.
pub const MARKS: usize = MAX_MARK as usize + 1;

impl KvStore {
    /// Locks the store in `directory` until the result is dropped, so that it cannot be opened.
    /// `None` if there is no store.
    ///
    /// # Errors
    /// [`Error::Locked`] if the store is open, [`Error::Io`].
    pub fn lock_directory(
        directory: impl AsRef<Path>,
        options: &Options,
    ) -> Result<Option<Box<dyn DiskLock>>> {
        let (directory, options) = (directory.as_ref(), options.clone());
        let options = options.create(crate::Create::Never);
        match recovery::lock(&options, directory) {
            Ok((_, lock)) => Ok(Some(lock)),
            Err(Error::NoStore { .. } | Error::UnfinishedCopy { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The folder with the files of the store in `directory`. `None` if there is no store.
    ///
    /// # Errors
    /// [`Error::TwoStores`], [`Error::Io`].
    pub fn folder(disk: &dyn Disk, directory: impl AsRef<Path>) -> Result<Option<PathBuf>> {
        let names = recovery::find(disk, directory.as_ref())?;
        Ok(names.map(|names| names.folder().to_owned()))
    }

    /// What recovery did when the store was opened.
    pub fn recovery_report(&self) -> RecoveryReport {
        self.open.report
    }

    /// The current time of the expiry clock. It follows the wall clock, except for changes of that
    /// clock while the store is open.
    pub fn now(&self) -> UnixMillis {
        self.clock().now()
    }

    /// The clock that decides when keys expire.
    pub fn clock(&self) -> &ExpiryClock {
        &self.contents().segments.clock
    }

    /// Whether any key may have an expiry time.
    pub fn may_expire(&self) -> bool {
        expiry::anything_expires(&self.contents().segments)
    }

    /// Pauses the removal of expired keys in the background, or resumes it. Readers do not find
    /// them either way.
    pub fn set_removal(&self, removal: Removal) {
        self.core().expirer.soon.set_removal(removal);
    }

    /// As [`compact`](KvStore::compact), and reports progress.
    ///
    /// # Errors
    /// As [`compact`](KvStore::compact).
    pub fn compact_with(&self, mut progress: impl FnMut(Progress)) -> Result<Compacted> {
        self.core().compact(&mut progress)
    }

    /// Replaces the marks of all keys: each by that for which it stands in `new`.
    pub fn translate_marks(&self, new: &[u8; MARKS]) {
        self.each_hashed_index(|index| index.translate_marks(new));
    }

    /// Sets the marks of all keys to 0, and frees their memory.
    pub fn forget_marks(&self) {
        self.each_hashed_index(Index::forget_marks);
    }

    fn each_hashed_index(&self, act: impl Fn(&Index)) {
        for keyspace in self.contents().keyspaces.all() {
            if let KeyIndex::Hashed(index) = &keyspace.index {
                act(index);
            }
        }
    }
}

impl Keyspace {
    /// Number of keys other than `keys`, which must be distinct. Writers wait during the count.
    ///
    /// # Errors
    /// As [`get`](Keyspace::get).
    pub fn len_without<'k>(&self, keys: impl IntoIterator<Item = &'k [u8]>) -> Result<u64> {
        let (core, keyspace) = (self.core(), &*self.state);
        core.contents.check_open()?;
        let (_index, guard) = (keyspace.index.lock(), pin());
        keys.into_iter().try_fold(keyspace.index.len(), |others, key| {
            let found = core.contents.find(&guard, keyspace, core.contents.hash(key), key)?;
            Ok(others - u64::from(found.is_some()))
        })
    }

    /// Replaces the mark of a key, a number below [`MARKS`]. It is 0 for a new key, and after the store
    /// was opened. Marks are hints: rarely, another key gets the change, too. Takes no lock, and reads
    /// no record.
    #[inline]
    pub fn change_mark(&self, key: &[u8], change: impl Fn(u8) -> u8) {
        if let KeyIndex::Hashed(index) = &self.state.index {
            index.change_mark(&pin(), self.contents().hash(key), change);
        }
    }

    /// The mark of a key.
    pub fn mark(&self, key: &[u8]) -> u8 {
        let found = Cell::new(0);
        self.change_mark(key, |mark| {
            found.set(mark);
            mark
        });
        found.get()
    }
}
