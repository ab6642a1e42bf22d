//! Batches of operations that are written atomically.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::error::{Error, Result};
use crate::ids::{KeyspaceNumber, UnixMillis, ValueTag};
use crate::log::reserve::SpaceClaim;
use crate::log::{Operation, WriteEffect};
use crate::store::write::conditional::Expected;
use crate::store::write::requirement::{Requirement, Requirements};
use crate::store::{Keyspace, KvStore};

/// A group of operations that are written atomically: after a crash, either all of them have taken
/// effect or none has.
///
/// If a batch contains several operations on the same key, the last one wins. A batch is limited to
/// about 128 MiB, not counting its last record, whose value may be up to the maximum value length.
///
/// ```text
///  bytes:      key value key value key …      a single buffer, reused after `clear`
///  operations:  │   │     start, lengths, expiry time
/// ```
#[derive(Clone, Debug, Default)]
pub struct WriteBatch {
    /// The keyspace for subsequent operations. If this is `None`, they apply to whichever keyspace
    /// is later used to write the batch.
    keyspace: Option<KeyspaceNumber>,
    /// The store that the batch's keyspaces belong to, if known.
    store: Option<OpenStoreId>,
    bytes: Vec<u8>,
    operations: Vec<StoredOperation>,
    requirements: Vec<Requirement>,
    /// The end offset in `bytes` of the key and value that `replace` most recently relocated.
    /// Beyond this offset, keys and values are stored in the same order as their operations.
    moved_end: usize,
    /// The caller's declaration of whether the batch grows or shrinks the store.
    claim: Option<SpaceClaim>,
}

/// Identifies an open store in this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenStoreId(u64);

impl OpenStoreId {
    /// An ID that matches no store, assigned to a batch whose keyspaces belong to different stores.
    const NONE: OpenStoreId = OpenStoreId(0);

    /// Returns a new ID that is unique within this process.
    pub fn new() -> OpenStoreId {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        OpenStoreId(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

/// Identifies the keyspace for [`WriteBatch::in_keyspace`]. It can be created from a [`Keyspace`],
/// from a [`KvStore`] (meaning its default keyspace), or from a keyspace number, which is not tied
/// to a particular store.
#[derive(Clone, Copy, Debug)]
pub struct BatchKeyspace {
    number: KeyspaceNumber,
    store: Option<OpenStoreId>,
}

impl From<KeyspaceNumber> for BatchKeyspace {
    fn from(number: KeyspaceNumber) -> BatchKeyspace {
        BatchKeyspace { number, store: None }
    }
}

impl From<&Keyspace> for BatchKeyspace {
    fn from(keyspace: &Keyspace) -> BatchKeyspace {
        BatchKeyspace { number: keyspace.number(), store: Some(keyspace.open.identity) }
    }
}

impl From<&KvStore> for BatchKeyspace {
    /// Selects the store's default keyspace.
    fn from(store: &KvStore) -> BatchKeyspace {
        BatchKeyspace::from(&**store)
    }
}

/// The internal form of an operation. Its key and value are stored contiguously in the batch's
/// buffer.
#[derive(Clone, Copy, Debug)]
struct StoredOperation {
    keyspace: Option<KeyspaceNumber>,
    start: usize,
    key_length: usize,
    /// Number of bytes available for the value at its current position in the buffer.
    room: usize,
    effect: StoredEffect,
}

#[derive(Clone, Copy, Debug)]
enum StoredEffect {
    Set { value_length: usize, tag: ValueTag, expires_at: Option<UnixMillis> },
    Remove,
}

impl WriteBatch {
    /// Creates an empty batch.
    pub fn new() -> WriteBatch {
        WriteBatch::default()
    }

    /// Selects the keyspace for all subsequent operations and conditions.
    ///
    /// Anything added before the first call applies to the keyspace that the batch is written
    /// through. All keyspaces must belong to the store that the batch is written to; otherwise the
    /// write fails with [`Error::OtherStore`].
    ///
    /// ```
    /// # use aryavarth::{Keyspace, KvStore, WriteBatch};
    /// # let directory = tempfile::tempdir().unwrap();
    /// # let store = KvStore::open(directory.path())?;
    /// let events = store.keyspace("events", Keyspace::hashed())?;
    /// let mut batch = WriteBatch::new();
    /// batch.set("last", "17").in_keyspace(&events).set("17", "started");
    /// store.write(&batch)?; // atomic: readers see both or none
    /// assert_eq!((store.len(), events.len()), (1, 1));
    /// # Ok::<(), aryavarth::Error>(())
    /// ```
    pub fn in_keyspace(&mut self, keyspace: impl Into<BatchKeyspace>) -> &mut WriteBatch {
        let BatchKeyspace { number, store } = keyspace.into();
        self.keyspace = Some(number);
        self.store = match (self.store, store) {
            (Some(known), Some(store)) if known != store => Some(OpenStoreId::NONE),
            (known, store) => known.or(store),
        };
        self
    }

    /// Sets the value of `key`, with no expiry time.
    pub fn set(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> &mut WriteBatch {
        let tag = ValueTag::PLAIN;
        self.push(key.as_ref(), WriteEffect::Set { value: value.as_ref(), tag, expires_at: None })
    }

    /// Sets the value of `key` and makes it expire at the wall-clock time `expires_at`.
    pub fn set_expiring(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        expires_at: impl Into<UnixMillis>,
    ) -> &mut WriteBatch {
        let tag = ValueTag::PLAIN;
        let expires_at = Some(expires_at.into());
        self.push(key.as_ref(), WriteEffect::Set { value: value.as_ref(), tag, expires_at })
    }

    /// Removes `key`. It is not an error if the key does not exist.
    pub fn remove(&mut self, key: impl AsRef<[u8]>) -> &mut WriteBatch {
        self.push(key.as_ref(), WriteEffect::Remove)
    }

    /// Adds a precondition to the whole batch.
    ///
    /// The condition is checked atomically with the write, against the state before the batch. If
    /// it does not hold, nothing is written and the write fails with
    /// [`Error::Mismatch`].
    ///
    /// ```
    /// # use aryavarth::{Error, Expected, KvStore, WriteBatch};
    /// # let directory = tempfile::tempdir().unwrap();
    /// # let store = KvStore::open(directory.path())?;
    /// let mut batch = WriteBatch::new();
    /// batch.require("seen/17", Expected::Absent).set("seen/17", "").set("last", "17");
    /// store.write(&batch)?;
    /// assert!(matches!(store.write(&batch), Err(Error::Mismatch { .. })));
    /// # Ok::<(), aryavarth::Error>(())
    /// ```
    pub fn require(&mut self, key: impl AsRef<[u8]>, expected: Expected<'_>) -> &mut WriteBatch {
        self.requirements.push(Requirement::new(self.keyspace, key.as_ref(), expected));
        self
    }

    /// Appends an operation that applies `effect` to `key`.
    #[inline]
    pub fn push(&mut self, key: &[u8], effect: WriteEffect<'_>) -> &mut WriteBatch {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(key);
        let effect = match effect {
            WriteEffect::Set { value, tag, expires_at } => {
                self.bytes.extend_from_slice(value);
                StoredEffect::Set { value_length: value.len(), tag, expires_at }
            }
            WriteEffect::Remove => StoredEffect::Remove,
        };
        let keyspace = self.keyspace;
        let key_length = key.len();
        let room = self.bytes.len() - start - key_length;
        self.operations.push(StoredOperation { keyspace, start, key_length, room, effect });
        self
    }

    /// Replaces the effect of the operation at `index`.
    ///
    /// # Panics
    /// Panics if `index` is out of bounds.
    pub fn replace(&mut self, index: usize, effect: WriteEffect<'_>) {
        /// Maximum spare capacity, in bytes, that a relocated value is given for future growth.
        const SPARE: usize = 512;
        let (value, effect) = match effect {
            WriteEffect::Set { value, tag, expires_at } => {
                (value, StoredEffect::Set { value_length: value.len(), tag, expires_at })
            }
            WriteEffect::Remove => (&[][..], StoredEffect::Remove),
        };
        let is_last = index + 1 == self.operations.len();
        let stored = &mut self.operations[index];
        let end = self.bytes.len();
        let value_start = stored.start + stored.key_length;
        stored.effect = effect;
        if is_last && stored.start >= self.moved_end {
            self.bytes.truncate(value_start);
            self.bytes.extend_from_slice(value);
            stored.room = value.len();
        } else if value.len() <= stored.room {
            self.bytes[value_start..][..value.len()].copy_from_slice(value);
        } else {
            self.bytes.extend_from_within(stored.start..value_start);
            self.bytes.extend_from_slice(value);
            (stored.start, stored.room) = (end, value.len() + value.len().min(SPARE));
            self.moved_end = end + stored.key_length + stored.room;
            self.bytes.resize(self.moved_end, 0);
        }
    }

    /// Returns the number of operations in the batch.
    pub fn len(&self) -> usize {
        self.operations.len()
    }

    /// Returns whether the batch contains no operations.
    pub fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    /// Returns the total size of the keys and values in bytes, including unused space left by
    /// [replaced](WriteBatch::replace) operations.
    pub fn bytes(&self) -> u64 {
        self.bytes.len() as u64
    }

    /// Removes all operations but the first `count`.
    pub fn truncate(&mut self, count: usize) {
        if let Some(first) = self.operations.get(count) {
            self.moved_end = if count == 0 { 0 } else { self.moved_end };
            self.bytes.truncate(if count == 0 { 0 } else { first.start.max(self.moved_end) });
            self.operations.truncate(count);
        }
    }

    /// Removes all operations and conditions and resets the selected keyspace, keeping the
    /// allocated memory for reuse.
    pub fn clear(&mut self) {
        (self.keyspace, self.store) = (None, None);
        self.operations.clear();
        self.requirements.clear();
        self.bytes.clear();
        self.moved_end = 0;
        self.claim = None;
    }

    /// Returns the operation at `index`, assuming that the batch is written through the
    /// default keyspace.
    ///
    /// # Panics
    /// Panics if `index` is out of bounds.
    #[inline]
    pub fn operation(&self, index: usize) -> Operation<'_> {
        self.operation_in(KeyspaceNumber::DEFAULT, index)
    }

    #[inline]
    fn operation_in(&self, home: KeyspaceNumber, number: usize) -> Operation<'_> {
        let stored = &self.operations[number];
        let (key, rest) = self.bytes[stored.start..].split_at(stored.key_length);
        let effect = match stored.effect {
            StoredEffect::Set { value_length, tag, expires_at } => {
                WriteEffect::Set { value: &rest[..value_length], tag, expires_at }
            }
            StoredEffect::Remove => WriteEffect::Remove,
        };
        Operation { keyspace: stored.keyspace.unwrap_or(home), key, effect }
    }

    /// Iterates over the operations in order, assuming that the batch is written through the
    /// default keyspace.
    pub fn operations(&self) -> impl ExactSizeIterator<Item = Operation<'_>> + Clone {
        self.operations_with_default_keyspace(KeyspaceNumber::DEFAULT)
    }

    /// Iterates over the operations in order, assigning those without an explicit keyspace to
    /// `default_keyspace`.
    pub(crate) fn operations_with_default_keyspace(
        &self,
        default_keyspace: KeyspaceNumber,
    ) -> impl ExactSizeIterator<Item = Operation<'_>> + Clone {
        (0..self.len()).map(move |number| self.operation_in(default_keyspace, number))
    }

    /// Returns the batch's preconditions, assigning those without an explicit keyspace to
    /// `default_keyspace`.
    pub(crate) fn requirements(&self, default_keyspace: KeyspaceNumber) -> Requirements<'_> {
        Requirements { home: default_keyspace, all: &self.requirements }
    }

    /// Returns whether the batch has neither operations nor preconditions.
    pub(crate) fn is_no_op(&self) -> bool {
        self.is_empty() && self.requirements.is_empty()
    }

    /// Fails if any of the batch's keyspaces belongs to a store other than `store`.
    pub(crate) fn check_same_store(&self, store: OpenStoreId) -> Result<()> {
        if self.store.is_none_or(|known| known == store) { Ok(()) } else { Err(Error::OtherStore) }
    }

    /// Panics if the batch has preconditions. Write paths that cannot check them call this, because
    /// silently ignoring them would be worse.
    pub(crate) fn assert_unconditional(&self) {
        assert!(self.requirements.is_empty(), "this write cannot depend on conditions");
    }

    pub(crate) fn to_vec(&self) -> Vec<Operation<'_>> {
        self.operations().collect()
    }
}

/// Methods that control whether a batch may use the reserved space on a full disk.
///
/// The store cannot tell whether a new value is a smaller version of the old one, or part of a
/// structure that shrinks overall, so the caller declares this with a `SpaceClaim`. Only
/// `KvStore::write_unsynced` and `KvStore::append` honor the declaration.
#[cfg_attr(not(feature = "server"), doc(hidden))]
impl WriteBatch {
    /// Declares how much of the reserved disk space the next operations may use. The batch as a
    /// whole gets the most restrictive of its declarations.
    #[inline]
    pub fn declare_space_claim(&mut self, claim: SpaceClaim) {
        let earlier = self.claim.filter(|_| !self.is_empty());
        self.set_space_claim(earlier.map_or(claim, |earlier| earlier.min(claim)));
    }

    /// Sets how much of the reserved disk space the whole batch may use, overriding earlier
    /// declarations.
    #[inline]
    pub fn set_space_claim(&mut self, claim: SpaceClaim) {
        self.claim = Some(claim.min(SpaceClaim::Remove));
    }

    /// Returns how much of the reserved disk space the batch may use. A batch that only removes
    /// keys may use the reserve without declaring it.
    pub fn space_claim(&self) -> SpaceClaim {
        let only_removes =
            self.operations.iter().all(|it| matches!(it.effect, StoredEffect::Remove));
        if only_removes { SpaceClaim::Remove } else { self.claim.unwrap_or(SpaceClaim::Growth) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaced_operations_leave_all_others_as_they_are() {
        fn effect(value: &[u8]) -> WriteEffect<'_> {
            let tag = ValueTag::new(value.len() as u8 % 16);
            if value.len() == 1 {
                WriteEffect::Remove
            } else {
                WriteEffect::Set { value, tag, expires_at: None }
            }
        }
        let mut batch = WriteBatch::new();
        let mut random = fastrand::Rng::with_seed(1);
        let mut model: Vec<(Vec<u8>, Vec<u8>)> = Vec::new();
        for step in 0..5000_u32 {
            let key = vec![step as u8; random.usize(..3)];
            let value = vec![!step as u8; random.usize(..9)];
            match (random.u8(..10), random.usize(..=model.len())) {
                (0, count) => {
                    batch.truncate(count);
                    model.truncate(count);
                }
                (1..6, number) if number < model.len() => {
                    batch.replace(number, effect(&value));
                    let (_, known) = &mut model[number];
                    *known = value;
                }
                _ => {
                    batch.push(&key, effect(&value));
                    model.push((key, value));
                }
            }
            let expected = model.iter().map(|(key, value)| (&key[..], effect(value)));
            assert!(batch.operations().map(|it| (it.key, it.effect)).eq(expected));
        }
    }

    #[test]
    fn a_value_that_grows_moves_rarely() {
        let mut batch = WriteBatch::new();
        batch.set("a", "").set("b", "");
        for length in 0..600 {
            batch.replace(
                0,
                WriteEffect::Set {
                    value: &vec![0; length],
                    tag: ValueTag::PLAIN,
                    expires_at: None,
                },
            );
        }
        assert!(batch.bytes() < 4 * 600, "{}", batch.bytes());
    }
}
