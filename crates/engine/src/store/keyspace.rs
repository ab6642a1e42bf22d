//! A keyspace of an open store: reads and writes of single keys, batches, and iteration.

pub(super) mod keyspace_change;
pub mod keyspace_list;

use std::sync::Arc;

use super::Open;
use super::core::StoreCore;
#[cfg(doc)]
use crate::error::Error;
use crate::error::Result;
use crate::ids::{KeyspaceNumber, Sequence, ValueTag};
use crate::keyspaces::KeyspaceState;
use crate::keyspaces::blind;
use crate::keyspaces::catalog::KeyspaceKind;
use crate::log::append::space_claim_for_batch;
use crate::log::reserve::SpaceClaim;
use crate::log::{Operation, WriteEffect};
use crate::store::Entry;
use crate::store::changes::clear_with_tombstones;
use crate::store::contents::{StoreContents, retry_if_file_missing};
use crate::store::keyspace::keyspace_change::KeyspaceChange;
use crate::store::read::export::Export;
use crate::store::read::iterate::{Iter, Keys};
use crate::store::read::pinned::PinnedValue;
use crate::store::read::reader::Reader;
use crate::store::write::batch::WriteBatch;
use crate::store::write::newest::WriteDecision;
use crate::store::write::submit::PendingWrite;

/// An independent namespace of keys within a store. The same key can exist in several keyspaces
/// with different values.
///
/// Keyspaces are created by [`KvStore::keyspace`](crate::KvStore::keyspace). All methods of this
/// type are also available on [`KvStore`](crate::KvStore), where they apply to the default
/// keyspace.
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
/// Clones refer to the same keyspace. Once a keyspace has been dropped from its store, it appears
/// empty and rejects writes.
///
/// # Errors
/// Methods that read can fail like [`get`](Keyspace::get), and methods that write can fail like
/// [`write`](Keyspace::write). Methods that depend on key order return
/// [`WrongKind`](crate::Error::WrongKind) for a hashed keyspace.
#[derive(Clone, Debug)]
pub struct Keyspace {
    pub(super) open: Arc<Open>,
    pub(super) state: Arc<KeyspaceState>,
}

impl Keyspace {
    /// Returns the kind of keyspace that uses a hash index. It is the fastest and uses the least
    /// memory, but its keys are unordered.
    pub fn hashed() -> KeyspaceKind {
        KeyspaceKind::Hashed
    }

    /// Returns the kind of keyspace that keeps its keys in lexicographic byte order, which enables
    /// [`range`](Keyspace::range) queries.
    pub fn ordered() -> KeyspaceKind {
        KeyspaceKind::Ordered
    }

    /// Returns whether this keyspace is hashed or ordered.
    pub fn kind(&self) -> KeyspaceKind {
        self.state.kind
    }

    /// Returns the number that identifies this keyspace in log records.
    pub fn number(&self) -> KeyspaceNumber {
        self.state.number
    }

    /// Returns the keyspace's current name, or `None` if it has been dropped.
    pub fn name(&self) -> Option<String> {
        self.contents().segments.with_catalog(|catalog| catalog.name(self.number()))
    }

    pub(crate) fn core(&self) -> &StoreCore {
        &self.open.core
    }

    pub(crate) fn contents(&self) -> &StoreContents {
        &self.open.core.contents
    }
}

/// Reads and writes.
impl Keyspace {
    /// Returns the value of `key`, or `None` if the key does not exist.
    ///
    /// # Errors
    /// Returns [`Error::Corrupt`] or [`Error::Io`] if the record cannot be read, or
    /// [`Error::Closed`] if the store is closed.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        self.value_of(key.as_ref())
    }

    // This helper is deliberately not generic, so that it is compiled once instead of once per key
    // type.
    fn value_of(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.contents().read(&self.state, key, |record| record.value.to_vec())
    }

    /// Returns the value of `key` together with its version and expiry time.
    pub fn get_entry(&self, key: impl AsRef<[u8]>) -> Result<Option<Entry>> {
        self.entry_of(key.as_ref())
    }

    fn entry_of(&self, key: &[u8]) -> Result<Option<Entry>> {
        self.contents()
            .read(&self.state, key, |record| self.contents().copy_record_to_entry(record))
    }

    /// Returns the value of `key`, or `None` if the key does not exist. Values of 4 KiB or more are
    /// borrowed from the store's files instead of being copied.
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
        retry_if_file_missing(|| PinnedValue::read(self, key))
    }

    /// Creates a [`Reader`] for lock-free, zero-copy reads.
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

    /// Returns whether `key` exists.
    pub fn contains(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        self.has_key(key.as_ref())
    }

    fn has_key(&self, key: &[u8]) -> Result<bool> {
        Ok(self.contents().read(&self.state, key, |_| ())?.is_some())
    }

    /// Sets the value of `key`, with no expiry time.
    pub fn set(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        let value = value.as_ref();
        let tag = ValueTag::PLAIN;
        let effect = WriteEffect::Set { value, tag, expires_at: None };
        let operation = Operation { keyspace: self.number(), key: key.as_ref(), effect };
        self.core().compactor.wait_for_write_credit(|| SpaceClaim::Growth);
        self.core().writer.write(&[operation]).map(|_| ())
    }

    /// Removes `key` and returns whether it existed.
    pub fn remove(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        self.remove_key(key.as_ref())
    }

    fn remove_key(&self, key: &[u8]) -> Result<bool> {
        let keyspace = self.number();
        let decided = self.core().writer.write_conditionally(|newest| {
            Ok(match newest.get(keyspace, key)? {
                Some(_) => {
                    WriteDecision::Write([Operation { keyspace, key, effect: WriteEffect::Remove }])
                }
                None => WriteDecision::Decline(()),
            })
        })?;
        Ok(matches!(decided, WriteDecision::Write(_)))
    }

    /// Writes a batch atomically and returns the version of its last operation. Either the whole
    /// batch is written or none of it, and readers see all of its changes simultaneously.
    ///
    /// # Errors
    /// Nothing has been written if the error is one of these:
    /// - [`Error::Mismatch`] if one of the batch's conditions does not hold.
    /// - [`Error::TooLarge`], [`Error::DiskFull`], [`Error::KeyspaceFull`] or [`Error::Io`] if the
    ///   batch cannot be stored.
    /// - [`Error::Corrupt`] if the current record of a key cannot be read.
    /// - [`Error::OtherStore`] if a keyspace in the batch belongs to another store.
    ///
    /// After [`Error::OutcomeUnknown`], the batch may or may not be present when the store is
    /// reopened. The call can also fail with [`Error::InTransaction`], [`Error::Fenced`],
    /// [`Error::ReadOnly`] or [`Error::Closed`].
    pub fn write(&self, batch: &WriteBatch) -> Result<Sequence> {
        batch.check_same_store(self.open.identity)?;
        if batch.is_no_op() {
            return Ok(self.contents().segments.last_sequence());
        }
        let operations = self.operations(batch);
        self.core().compactor.wait_for_write_credit(|| space_claim_for_batch(&operations));
        self.core().writer.write_if_requirements_met(batch.requirements(self.number()), &operations)
    }

    /// Returns the batch's operations, with expiry times converted from wall-clock time to the
    /// expiry clock.
    pub(super) fn operations<'b>(&self, batch: &'b WriteBatch) -> Vec<Operation<'b>> {
        let translated = |operation: Operation<'b>| match operation.effect {
            WriteEffect::Set { value, tag, expires_at: Some(at) } => {
                let expires_at = Some(self.contents().segments.clock.to_expiry_time(at));
                Operation { effect: WriteEffect::Set { value, tag, expires_at }, ..operation }
            }
            _ => operation,
        };
        batch.operations_with_default_keyspace(self.number()).map(translated).collect()
    }

    /// Removes all keys from the keyspace. The change is durable when this returns. It takes
    /// milliseconds regardless of the number of keys, because compaction reclaims their space
    /// later.
    #[cfg_attr(feature = "server", doc = "\n# Panics\nIf the store has replicated logs.")]
    /// # Errors
    /// Fails like [`KvStore::keyspace`](crate::KvStore::keyspace), or with [`Error::NoKeyspace`] if
    /// the keyspace has been dropped.
    pub fn clear(&self) -> Result<()> {
        if !self.core().options.keep_changes.is_zero() {
            clear_with_tombstones(self)?;
            return self.core().syncer.sync();
        }
        KeyspaceChange::begin_destructive_change(self.core())?.clear(&self.state)
    }

    /// Returns the number of keys. Expired keys are counted until the store removes them; see
    /// [`sweep_expired`](crate::KvStore::sweep_expired).
    ///
    /// If the log exceeds [`memory_budget`](crate::Options::memory_budget), this must first read
    /// the records that recent writes replaced, which can take seconds.
    pub fn len(&self) -> u64 {
        blind::len(&self.contents().segments, &self.state)
    }

    /// Returns whether the keyspace contains no keys.
    pub fn is_empty(&self) -> bool {
        self.state.index.len() == 0 && self.len() == 0
    }
}

/// Writes without blocking.
impl Keyspace {
    /// Writes a batch without waiting for it to commit.
    ///
    /// `done` is called once the batch has been applied and is as durable as the options require,
    /// or once it has failed. It runs on one of the store's threads, or on the calling thread if
    /// there is nothing to wait for, and must not block. Batches submitted by the same thread take
    /// effect in order.
    ///
    /// The caller should apply backpressure while
    /// [`is_throttling_writes`](crate::KvStore::is_throttling_writes) returns `true`. Like any
    /// write, this call waits while a [transaction](crate::KvStore::transaction) has exclusive
    /// write access.
    pub fn submit(&self, batch: &WriteBatch, done: impl FnOnce(Result<Sequence>) + Send + 'static) {
        if batch.is_no_op() {
            return done(Ok(self.contents().segments.last_sequence()));
        }
        if let Err(error) = batch.check_same_store(self.open.identity) {
            return done(Err(error));
        }
        let operations = self.operations(batch);
        self.core().writer.submit(batch.requirements(self.number()), &operations, Box::new(done));
    }

    /// Writes a batch and returns a future that resolves once the batch has been applied and is as
    /// durable as the options require.
    ///
    /// The batch is already in the log when this method returns, so batches from the same thread
    /// take effect in order whether or not their futures are awaited.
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
    /// The future can fail with the same errors as [`write`](Keyspace::write).
    pub fn write_async(&self, batch: &WriteBatch) -> PendingWrite {
        let (pending, done) = PendingWrite::new();
        self.submit(batch, done);
        pending
    }

    /// Waits until all previously submitted batches have been applied and are as durable as the
    /// options require. Their callbacks may still be running when this returns.
    ///
    /// # Errors
    /// Returns [`Error::OutcomeUnknown`] if the commit fails, [`Error::Fenced`] after an earlier
    /// failure, or [`Error::Closed`] if the store is closed.
    pub fn flush(&self) -> Result<()> {
        self.core().committer.flush()
    }
}

/// Iterating over the keys of a keyspace.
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

    /// Iterates over a point-in-time view of all keys, in the order in which they were written.
    /// Later writes are not visible. Compaction is blocked until the iterator is dropped.
    ///
    /// # Errors
    /// Returns [`Error::Closed`], [`Error::Busy`] or [`Error::SnapshotEnded`] if the export cannot
    /// start. The iterator yields an error for each record that cannot be read.
    pub fn export(&self) -> Result<Export<'_>> {
        Export::new(self)
    }
}
