//! Keyspaces whose keys and values have Rust types.

#[cfg(feature = "lz4")]
pub mod compressed;
mod recorded;
mod value;

use std::borrow::Borrow;
use std::fmt;
use std::marker::PhantomData;
use std::ops::{Bound, RangeBounds};

pub use self::value::StoredValue;
use crate::error::{Error, Result};
use crate::key::{FromKey, ToKey};
use crate::keyspaces::types::KeyspaceTypes;
use crate::store::read::iterate::Iter;
use crate::store::snapshot::Snapshot;
use crate::store::transaction::Transaction;
use crate::store::{Entry, Keyspace};

/// A keyspace with keys of type `K` and values of type `V`. The store records the type names and
/// refuses to open the keyspace with different types.
///
/// Use [`untyped`](TypedKeyspace::untyped) to reach the other methods of [`Keyspace`]. Keys passed
/// to those methods must be encoded with [`ToKey::to_key`], because `"john".to_key()` is not the
/// same byte string as `"john"`.
///
/// ```
/// # use aryavarth::{Keyspace, KvStore, TypedKeyspace};
/// # let store = KvStore::in_memory()?;
/// // By place and hour.
/// let measured = store.keyspace("measured", Keyspace::ordered())?;
/// let measured: TypedKeyspace<(String, u32), f64> = TypedKeyspace::new(measured)?;
/// measured.set(&("Pune".to_owned(), 7), &21.5)?;
/// measured.set(&("Pune".to_owned(), 12), &29.0)?;
///
/// let morning = ("Pune".to_owned(), 0)..("Pune".to_owned(), 12);
/// for entry in measured.range(morning) {
///     let ((place, hour), degrees) = entry?;
///     assert_eq!((&*place, hour, degrees), ("Pune", 7, 21.5));
/// }
/// # Ok::<(), aryavarth::Error>(())
/// ```
///
/// # Errors
/// Each method can fail like its untyped counterpart. Reads also return [`Error::WrongType`] if the
/// stored bytes cannot be decoded.
pub struct TypedKeyspace<K, V> {
    keyspace: Keyspace,
    types: PhantomData<fn() -> (K, V)>,
}

impl<K, V> Clone for TypedKeyspace<K, V> {
    fn clone(&self) -> TypedKeyspace<K, V> {
        TypedKeyspace { keyspace: self.keyspace.clone(), types: PhantomData }
    }
}

impl<K, V> fmt::Debug for TypedKeyspace<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TypedKeyspace").field(&self.keyspace).finish()
    }
}

/// In all methods, the key can also be a borrowed form of `K`, such as `str` for [`String`].
impl<K: ToKey + FromKey, V: StoredValue> TypedKeyspace<K, V> {
    /// Wraps `keyspace` with the types `K` and `V`, [recording](Keyspace::require_types) them on
    /// first use.
    ///
    /// # Errors
    /// Returns [`Error::KeyspaceTypes`] if different types are already recorded, and can otherwise
    /// fail like [`Keyspace::require_types`].
    pub fn new(keyspace: Keyspace) -> Result<TypedKeyspace<K, V>> {
        keyspace.require_types(KeyspaceTypes::new(&K::key_type(), &V::value_type())?)?;
        Ok(TypedKeyspace { keyspace, types: PhantomData })
    }

    /// Returns the underlying keyspace, whose methods work with raw bytes. See [`ToKey`] and
    /// [`StoredValue`] for the encodings.
    pub fn untyped(&self) -> &Keyspace {
        &self.keyspace
    }

    /// Returns the value of `key`, or `None` if the key does not exist.
    pub fn get<Q: ToKey + ?Sized>(&self, key: &Q) -> Result<Option<V>>
    where
        K: Borrow<Q>,
    {
        let key = key.to_key();
        typed_value(self.keyspace.get(&key)?, key)
    }

    /// Returns the value that `key` has in `snapshot`.
    pub fn get_at<Q: ToKey + ?Sized>(&self, snapshot: &Snapshot, key: &Q) -> Result<Option<V>>
    where
        K: Borrow<Q>,
    {
        let key = key.to_key();
        typed_value(snapshot.get(&self.keyspace, &key)?, key)
    }

    /// Returns the value of `key` as seen by the transaction `tx`.
    pub fn get_in<Q: ToKey + ?Sized>(&self, tx: &mut Transaction, key: &Q) -> Result<Option<V>>
    where
        K: Borrow<Q>,
    {
        let key = key.to_key();
        typed_value(tx.get(&self.keyspace, &key)?, key)
    }

    /// Returns whether `key` exists.
    pub fn contains<Q: ToKey + ?Sized>(&self, key: &Q) -> Result<bool>
    where
        K: Borrow<Q>,
    {
        self.keyspace.contains(key.to_key())
    }

    /// Sets the value of `key`, with no expiry time.
    pub fn set<Q: ToKey + ?Sized>(&self, key: &Q, value: &V) -> Result<()>
    where
        K: Borrow<Q>,
    {
        self.keyspace.set(key.to_key(), value.to_value())
    }

    /// Sets the value of `key` as part of the transaction `tx`.
    ///
    /// # Errors
    /// Returns [`Error::OtherStore`] if the transaction belongs to another store.
    pub fn set_in<Q: ToKey + ?Sized>(&self, tx: &mut Transaction, key: &Q, value: &V) -> Result<()>
    where
        K: Borrow<Q>,
    {
        tx.set(&self.keyspace, key.to_key(), value.to_value())
    }

    /// Removes `key` as part of the transaction `tx`.
    ///
    /// # Errors
    /// Returns [`Error::OtherStore`] if the transaction belongs to another store.
    pub fn remove_in<Q: ToKey + ?Sized>(&self, tx: &mut Transaction, key: &Q) -> Result<()>
    where
        K: Borrow<Q>,
    {
        tx.remove(&self.keyspace, key.to_key())
    }

    /// Removes `key` and returns whether it existed.
    pub fn remove<Q: ToKey + ?Sized>(&self, key: &Q) -> Result<bool>
    where
        K: Borrow<Q>,
    {
        self.keyspace.remove(key.to_key())
    }

    /// Iterates over all entries, like [`Keyspace::iter`]. An entry that cannot be decoded yields
    /// [`Error::WrongType`].
    pub fn iter(&self) -> impl Iterator<Item = Result<(K, V)>> + use<K, V> {
        let entries: Iter = self.keyspace.iter();
        entries.map(typed)
    }

    /// Iterates over the entries in `range`, like [`Keyspace::range`].
    pub fn range<R: RangeBounds<K>>(
        &self,
        range: R,
    ) -> impl DoubleEndedIterator<Item = Result<(K, V)>> + use<K, V, R> {
        self.keyspace.range(bounds(&range)).map(typed)
    }

    /// Iterates over all entries of a snapshot.
    pub fn iter_at(&self, snapshot: &Snapshot) -> impl Iterator<Item = Result<(K, V)>> + use<K, V> {
        snapshot.iter(&self.keyspace).map(typed)
    }

    /// Iterates over the entries in a range of a snapshot.
    pub fn range_at<R: RangeBounds<K>>(
        &self,
        snapshot: &Snapshot,
        range: R,
    ) -> impl DoubleEndedIterator<Item = Result<(K, V)>> + use<K, V, R> {
        snapshot.range(&self.keyspace, bounds(&range)).map(typed)
    }

    /// Iterates over all entries as seen by the transaction `tx`, like
    /// [`Transaction::iter_prefix`].
    pub fn iter_in(
        &self,
        tx: &mut Transaction,
    ) -> Result<impl Iterator<Item = Result<(K, V)>> + use<K, V>> {
        Ok(tx.iter_prefix(&self.keyspace, "")?.map(typed_pair))
    }

    /// Iterates over the entries in `range` as seen by the transaction `tx`, like
    /// [`Transaction::range`].
    pub fn range_in<R: RangeBounds<K>>(
        &self,
        tx: &mut Transaction,
        range: R,
    ) -> Result<impl DoubleEndedIterator<Item = Result<(K, V)>> + use<K, V, R>> {
        Ok(tx.range(&self.keyspace, bounds(&range))?.map(typed_pair))
    }

    /// Removes the keys in `range` as part of `tx` and returns how many there were, like
    /// [`Transaction::remove_range`].
    pub fn remove_range_in(&self, tx: &mut Transaction, range: impl RangeBounds<K>) -> Result<u64> {
        tx.remove_range(&self.keyspace, bounds(&range))
    }
}

fn bounds<K: ToKey>(range: &impl RangeBounds<K>) -> (Bound<Vec<u8>>, Bound<Vec<u8>>) {
    (range.start_bound().map(K::to_key), range.end_bound().map(K::to_key))
}

fn typed_value<V: StoredValue>(value: Option<Vec<u8>>, key: Vec<u8>) -> Result<Option<V>> {
    value.map(|value| V::from_value(&value).ok_or(Error::WrongType { key })).transpose()
}

fn typed<K: FromKey, V: StoredValue>(entry: Result<Entry>) -> Result<(K, V)> {
    typed_pair(entry.map(|entry| (entry.key, entry.value)))
}

fn typed_pair<K: FromKey, V: StoredValue>(pair: Result<(Vec<u8>, Vec<u8>)>) -> Result<(K, V)> {
    let (key, value) = pair?;
    K::from_key(&key).zip(V::from_value(&value)).ok_or(Error::WrongType { key })
}
