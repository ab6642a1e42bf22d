//! The store under test. With `ARYAVARTH_KEYSPACE=ordered`, the same tests use an ordered keyspace
//! instead of the default one.

use std::ops::Deref;
use std::path::Path;

use aryavarth::{BackupReport, Compacted, Keyspace, Options, Result, Stats, VerifyReport};

/// A wrapper around the real `KvStore` that directs key operations to the keyspace under test.
#[derive(Clone, Debug)]
pub struct KvStore {
    whole: aryavarth::KvStore,
    keyspace: Keyspace,
}

impl Deref for KvStore {
    type Target = Keyspace;

    fn deref(&self) -> &Keyspace {
        &self.keyspace
    }
}

/// Returns whether the tests are configured to use an ordered keyspace.
pub fn is_ordered() -> bool {
    std::env::var_os("ARYAVARTH_KEYSPACE").is_some_and(|value| value == "ordered")
}

impl KvStore {
    fn of(whole: aryavarth::KvStore) -> Result<KvStore> {
        let keyspace = match is_ordered() {
            true => whole.keyspace("ordered", Keyspace::ordered())?,
            false => (*whole).clone(),
        };
        Ok(KvStore { whole, keyspace })
    }

    /// Returns the underlying store, for operations that are not specific to a keyspace.
    pub fn inner_store(&self) -> &aryavarth::KvStore {
        &self.whole
    }

    pub fn open_with(directory: impl AsRef<Path>, options: Options) -> Result<KvStore> {
        KvStore::of(aryavarth::KvStore::open_with(directory, options)?)
    }

    pub fn salvage(directory: impl AsRef<Path>, options: Options) -> Result<KvStore> {
        KvStore::of(aryavarth::KvStore::salvage(directory, options)?)
    }

    pub fn sync(&self) -> Result<()> {
        self.whole.sync()
    }

    pub fn compact(&self) -> Result<Compacted> {
        self.whole.compact()
    }

    pub fn checkpoint(&self) -> Result<()> {
        self.whole.checkpoint()
    }

    pub fn backup(&self, directory: impl AsRef<Path>) -> Result<BackupReport> {
        self.whole.backup(directory)
    }

    pub fn verify(&self, progress: impl FnMut(aryavarth::Progress)) -> Result<VerifyReport> {
        self.whole.verify(progress)
    }

    pub fn stats(&self) -> Stats {
        self.whole.stats()
    }

    pub fn close(self) -> Result<()> {
        self.whole.close()
    }
}
