//! A keyspace of an open store: reads and writes of single keys, batches, and iteration.

use std::sync::Arc;

use super::Open;
use super::batch::WriteBatch;
use super::core::Core;
use super::keyspace_change::KeyspaceChange;
use super::newest::Decision;
#[cfg(doc)]
use crate::error::Error;
use crate::error::Result;
use crate::ids::{KeyspaceNumber, Sequence, ValueTag};
use crate::keyspaces::KeyspaceState;
use crate::keyspaces::blind;
use crate::keyspaces::catalog::KeyspaceKind;
use crate::log::append::claim_of;
use crate::log::reserve::Claim;
use crate::log::{Effect, Operation};
use crate::store::Entry;
use crate::store::changes::remove_each_key;
use crate::store::contents::{Contents, retry_if_file_gone};
use crate::store::export::Export;
use crate::store::iterate::{Iter, Keys};
use crate::store::pinned::PinnedValue;
use crate::store::reader::Reader;
use crate::store::submit::PendingWrite;

/// A set of keys of a store. Different keyspaces may have the same keys.
///
/// Created by [`KvStore::keyspace`](crate::KvStore::keyspace). A [`KvStore`](crate::KvStore) has all
/// methods of this type too: they apply to its default keyspace.
///
/// ```
/// # use aryavarth::{Keyspace, KvStore};
/// # let directory = tempfile::tempdir().unwrap();
/// # let store = KvStore::open(directory.path())?;
/// let events = store.keyspace("events", Keyspace::hashed())?;
/// events.set("17", "started")?;
/// assert_eq!(events.get("17")?.as_deref(), Some(&b"started"[..]));
/// assert_eq!(store.get("17")?, None);
/// # Ok::<(), aryavarth::Error>(())
/// ```
///
/// Clones refer to the same keyspace. A keyspace that was dropped has no keys, and refuses writes.
///
/// # Errors
/// Each method that reads has the errors of [`get`](Keyspace::get), and each that writes those of
/// [`write`](Keyspace::write). Methods that need the order of keys return
/// [`WrongKind`](crate::Error::WrongKind) in a hashed keyspace.
#[derive(Clone, Debug)]
pub struct Keyspace {
    pub(super) open: Arc<Open>,
    pub(super) state: Arc<KeyspaceState>,
}

impl Keyspace {
    /// The kind that finds keys by their hash. It takes the least memory and time, and has no
    /// order.
    pub fn hashed() -> KeyspaceKind {
        KeyspaceKind::Hashed
    }

    /// The kind that has its keys in the order of their bytes: see [`range`](Keyspace::range).
    pub fn ordered() -> KeyspaceKind {
        KeyspaceKind::Ordered
    }

    /// The kind of this keyspace.
    pub fn kind(&self) -> KeyspaceKind {
        self.state.kind
    }

    /// The number of this keyspace in the records of the log.
    pub fn number(&self) -> KeyspaceNumber {
        self.state.number
    }

    /// The current name. `None` if the keyspace was dropped.
    pub fn name(&self) -> Option<String> {
        self.contents().segments.keyspaces(|catalog| catalog.name(self.number()))
    }

    pub(crate) fn core(&self) -> &Core {
        &self.open.core
    }

    pub(crate) fn contents(&self) -> &Contents {
        &self.open.core.contents
    }
}

/// Reads and writes.
impl Keyspace {
    /// The value of `key`, or `None`.
    ///
    /// # Errors
    /// [`Error::Corrupt`] or [`Error::Io`] if the record cannot be read; [`Error::Closed`].
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        self.value_of(key.as_ref())
    }

    // Not generic, like its neighbours, so that it is not compiled again for each type of key.
    fn value_of(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.contents().read(&self.state, key, |record| record.value.to_vec())
    }

    /// The value of `key` with its version and expiry time.
    pub fn get_entry(&self, key: impl AsRef<[u8]>) -> Result<Option<Entry>> {
        self.entry_of(key.as_ref())
    }

    fn entry_of(&self, key: &[u8]) -> Result<Option<Entry>> {
        self.contents().read(&self.state, key, |record| self.contents().entry(record))
    }

    /// The value of `key`, or `None`. Values of 4 KiB or more are not copied.
    ///
    /// ```
    /// # let directory = tempfile::tempdir().unwrap();
    /// # let store = aryavarth::KvStore::open(directory.path())?;
    /// store.set("film", vec![7; 1 << 20])?;
    /// let film = store.get_pinned("film")?.unwrap();
    /// store.remove("film")?;
    /// assert_eq!(film.len(), 1 << 20);
    /// assert_eq!(film[1000], 7);
    /// # Ok::<(), aryavarth::Error>(())
    /// ```
    pub fn get_pinned(&self, key: impl AsRef<[u8]>) -> Result<Option<PinnedValue>> {
        let key = key.as_ref();
        retry_if_file_gone(|| PinnedValue::read(self, key))
    }

    /// Starts a [`Reader`]. Its reads take no lock and copy nothing.
    ///
    /// ```
    /// # let directory = tempfile::tempdir().unwrap();
    /// # let store = aryavarth::KvStore::open(directory.path())?;
    /// store.set("name", "john")?;
    /// let reader = store.reader();
    /// assert_eq!(reader.read("name", |entry| entry.value.len())?, Some(4));
    /// assert_eq!(reader.read("missing", |entry| entry.value.len())?, None);
    /// # Ok::<(), aryavarth::Error>(())
    /// ```
    pub fn reader(&self) -> Reader<'_> {
        Reader::new(self)
    }

    /// Whether `key` has a value.
    pub fn contains(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        self.has_key(key.as_ref())
    }

    fn has_key(&self, key: &[u8]) -> Result<bool> {
        Ok(self.contents().read(&self.state, key, |_| ())?.is_some())
    }

    /// Sets the value of `key`. It does not expire.
    pub fn set(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        let value = value.as_ref();
        let tag = ValueTag::PLAIN;
        let effect = Effect::Set { value, tag, expires_at: None };
        let operation = Operation { keyspace: self.number(), key: key.as_ref(), effect };
        self.core().compactor.await_credit(|| Claim::Growth);
        self.core().writer.write(&[operation]).map(|_| ())
    }

    /// Removes `key`. Returns whether it had a value.
    pub fn remove(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        self.remove_key(key.as_ref())
    }

    fn remove_key(&self, key: &[u8]) -> Result<bool> {
        let keyspace = self.number();
        let decided = self.core().writer.write_decided(|newest| {
            Ok(match newest.get(keyspace, key)? {
                Some(_) => Decision::Write([Operation { keyspace, key, effect: Effect::Remove }]),
                None => Decision::Decline(()),
            })
        })?;
        Ok(matches!(decided, Decision::Write(_)))
    }

    /// Writes a batch atomically. All of it is written or nothing, and readers see all changes at
    /// the same moment. Returns the version of the last operation.
    ///
    /// # Errors
    /// - [`Error::Mismatch`] if a condition of the batch does not hold: nothing was written.
    /// - [`Error::TooLarge`], [`Error::DiskFull`], [`Error::KeyspaceFull`], [`Error::Io`]: nothing was
    ///   written.
    /// - [`Error::Corrupt`] if the current record of a key cannot be read: nothing was written.
    /// - [`Error::OutcomeUnknown`]: the batch may or may not be found when the store is reopened.
    /// - [`Error::OtherStore`] if a keyspace in the batch belongs to another store: nothing was written.
    /// - [`Error::InTransaction`], [`Error::Fenced`], [`Error::ReadOnly`], [`Error::Closed`].
    pub fn write(&self, batch: &WriteBatch) -> Result<Sequence> {
        batch.check_store(self.open.identity)?;
        if batch.does_nothing() {
            return Ok(self.contents().segments.last_sequence());
        }
        let operations = self.operations(batch);
        self.core().compactor.await_credit(|| claim_of(&operations));
        self.core().writer.write_if_met(batch.requirements(self.number()), &operations)
    }

    /// The operations of a batch. Converts expiry times from times of day to the expiry clock.
    pub(super) fn operations<'b>(&self, batch: &'b WriteBatch) -> Vec<Operation<'b>> {
        let translated = |operation: Operation<'b>| match operation.effect {
            Effect::Set { value, tag, expires_at: Some(at) } => {
                let expires_at = Some(self.contents().segments.clock.at_time_of_day(at));
                Operation { effect: Effect::Set { value, tag, expires_at }, ..operation }
            }
            _ => operation,
        };
        batch.operations_in(self.number()).map(translated).collect()
    }

    /// Removes all keys. Durable on return. Takes milliseconds, however many keys there are:
    /// compaction frees their space later.
    #[cfg_attr(feature = "server", doc = "\n# Panics\nIf the store has replicated logs.")]
    ///
    /// # Errors
    /// As [`KvStore::keyspace`](crate::KvStore::keyspace), and [`Error::NoKeyspace`] if the
    /// keyspace was dropped.
    pub fn clear(&self) -> Result<()> {
        if !self.core().options.keep_changes.is_zero() {
            remove_each_key(self)?;
            return self.core().syncer.sync();
        }
        KeyspaceChange::removing(self.core())?.clear(&self.state)
    }

    /// Number of keys. Expired keys count until the store removes them; see
    /// [`sweep_expired`](crate::KvStore::sweep_expired).
    ///
    /// If the log exceeds [`memory_budget`](crate::Options::memory_budget), this first reads the
    /// records that recent sets have replaced, which may take seconds.
    pub fn len(&self) -> u64 {
        blind::len(&self.contents().segments, &self.state)
    }

    /// Whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.state.index.len() == 0 && self.len() == 0
    }
}

/// Writes without blocking.
impl Keyspace {
    /// Writes a batch without blocking. `done` is called when the batch is applied and as durable
    /// as the options require, or when it has failed. `done` runs on a thread of the store, or on
    /// this one if there is nothing to wait for. It must not block. Batches submitted by one thread
    /// take effect in order. The caller should pause while
    /// [`slows_writers`](crate::KvStore::slows_writers) is true. Like each write, this waits while a
    /// [transaction](crate::KvStore::transaction) has its turn.
    pub fn submit(&self, batch: &WriteBatch, done: impl FnOnce(Result<Sequence>) + Send + 'static) {
        if batch.does_nothing() {
            return done(Ok(self.contents().segments.last_sequence()));
        }
        if let Err(error) = batch.check_store(self.open.identity) {
            return done(Err(error));
        }
        let operations = self.operations(batch);
        self.core().writer.submit(batch.requirements(self.number()), &operations, Box::new(done));
    }

    /// Writes a batch, and returns a future for its result. The batch is in the log when this
    /// returns, so batches of one thread take effect in order, whether the futures are awaited or
    /// not. The future resolves when the batch is applied and as durable as the options require.
    ///
    /// ```
    /// use aryavarth::{KvStore, WriteBatch};
    ///
    /// async fn rename(store: &KvStore, from: &str, to: &str) -> aryavarth::Result<()> {
    ///     let Some(value) = store.get(from)? else { return Ok(()) };
    ///     let mut batch = WriteBatch::new();
    ///     batch.remove(from).set(to, value);
    ///     store.write_async(&batch).await?;
    ///     Ok(())
    /// }
    /// ```
    ///
    /// # Errors
    /// The future has the errors of [`write`](Keyspace::write).
    pub fn write_async(&self, batch: &WriteBatch) -> PendingWrite {
        let (pending, done) = PendingWrite::new();
        self.submit(batch, done);
        pending
    }

    /// Waits until everything that was submitted before is applied and as durable as the options
    /// require. Callbacks may still run.
    ///
    /// # Errors
    /// [`Error::OutcomeUnknown`],
    /// [`Error::Fenced`], [`Error::Closed`].
    pub fn flush(&self) -> Result<()> {
        self.core().committer.flush()
    }
}

/// Iteration.
impl Keyspace {
    /// Iterates over all keys without blocking writers. See [`Iter`] for the guarantees.
    pub fn iter(&self) -> Iter {
        self.iter_prefix("")
    }

    /// Iterates over all keys, without copying their values.
    ///
    /// ```
    /// # let directory = tempfile::tempdir().unwrap();
    /// # let store = aryavarth::KvStore::open(directory.path())?;
    /// store.set("user/1", "john")?;
    /// store.set("film/1", vec![0; 1 << 20])?;
    /// assert_eq!(store.keys().count(), 2);
    /// let users = store.iter_prefix("user/").keys().collect::<Result<Vec<_>, _>>()?;
    /// assert_eq!(users, [b"user/1"]);
    /// # Ok::<(), aryavarth::Error>(())
    /// ```
    pub fn keys(&self) -> Keys {
        self.iter().keys()
    }

    /// Iterates over the keys that begin with `prefix`.
    pub fn iter_prefix(&self, prefix: impl AsRef<[u8]>) -> Iter {
        Iter::new(self, prefix.as_ref())
    }

    /// Iterates over all keys as they are now, in the order of their versions. Later writes are not
    /// seen. Compaction waits until the iterator is dropped.
    ///
    /// # Errors
    /// [`Error::Closed`], [`Error::Busy`], [`Error::SnapshotEnded`]. The iterator returns an error for
    /// each record that cannot be read.
    pub fn export(&self) -> Result<Export<'_>> {
        Export::new(self)
    }
}
