//! A keyspace of an open store: reads and writes of single keys, and batches.

use std::sync::Arc;

use super::Open;
use super::batch::WriteBatch;
use super::core::Core;
use super::newest::Decision;
use crate::error::Result;
use crate::ids::{KeyspaceNumber, Sequence, ValueTag};
use crate::keyspaces::KeyspaceState;
use crate::keyspaces::catalog::KeyspaceKind;
use crate::log::{Effect, Operation};
use crate::store::Entry;
use crate::store::contents::Contents;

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
        self.contents().read(&self.state, key.as_ref(), |record| record.value.to_vec())
    }

    /// The value of `key` with its version and expiry time.
    ///
    /// # Errors
    /// As [`get`](Keyspace::get).
    pub fn get_entry(&self, key: impl AsRef<[u8]>) -> Result<Option<Entry>> {
        self.contents().read(&self.state, key.as_ref(), |record| self.contents().entry(record))
    }

    /// Whether `key` has a value.
    ///
    /// # Errors
    /// As [`get`](Keyspace::get).
    pub fn contains(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        Ok(self.contents().read(&self.state, key.as_ref(), |_| ())?.is_some())
    }

    /// Sets the value of `key`. It does not expire.
    ///
    /// # Errors
    /// As [`write`](Keyspace::write).
    pub fn set(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        let (value, tag) = (value.as_ref(), ValueTag::PLAIN);
        let effect = Effect::Set { value, tag, expires_at: None };
        let operation = Operation { keyspace: self.number(), key: key.as_ref(), effect };
        self.core().writer.write(&[operation]).map(|_| ())
    }

    /// Removes `key`. Returns whether it had a value.
    ///
    /// # Errors
    /// As [`write`](Keyspace::write).
    pub fn remove(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        let (keyspace, key) = (self.number(), key.as_ref());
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
    /// - [`Error::Fenced`], [`Error::ReadOnly`], [`Error::Closed`].
    pub fn write(&self, batch: &WriteBatch) -> Result<Sequence> {
        batch.check_store(self.open.identity)?;
        if batch.does_nothing() {
            return Ok(self.contents().segments.last_sequence());
        }
        self.core().writer.write_if_met(batch.requirements(self.number()), &self.operations(batch))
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

    /// Number of keys. Expired keys count until the store removes them; see
    /// [`sweep_expired`](crate::KvStore::sweep_expired).
    pub fn len(&self) -> u64 {
        self.state.index.len()
    }

    /// Whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}
