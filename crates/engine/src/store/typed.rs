//! Keyspaces whose keys and values have Rust types.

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
use crate::store::iterate::Iter;
use crate::store::snapshot::Snapshot;
use crate::store::transaction::Transaction;
use crate::store::{Entry, Keyspace};

/// A keyspace with keys of type `K` and values of type `V`. The store records the names of the
/// types, and refuses to open the keyspace with others.
///
/// For the other methods of a [`Keyspace`], use [`untyped`](TypedKeyspace::untyped). They need keys from
/// [`ToKey::to_key`]: `"john".to_key()` has other bytes than `"john"`.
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
/// Each method has the errors of its untyped form. Reads also return [`Error::WrongType`] for bytes
/// that cannot be decoded.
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
    /// Opens `keyspace` with these types. The first call [records](Keyspace::require_types) them.
    ///
    /// # Errors
    /// [`Error::KeyspaceTypes`] if it has others, and as [`Keyspace::require_types`].
    pub fn new(keyspace: Keyspace) -> Result<TypedKeyspace<K, V>> {
        keyspace.require_types(KeyspaceTypes::new(&K::key_type(), &V::value_type())?)?;
        Ok(TypedKeyspace { keyspace, types: PhantomData })
    }

    /// The keyspace, whose methods take and return bytes: see [`ToKey`] and [`StoredValue`].
    pub fn untyped(&self) -> &Keyspace {
        &self.keyspace
    }

    /// The value of `key`, or `None`.
    pub fn get<Q: ToKey + ?Sized>(&self, key: &Q) -> Result<Option<V>>
    where
        K: Borrow<Q>,
    {
        let key = key.to_key();
        typed_value(self.keyspace.get(&key)?, key)
    }

    /// The value of `key` in a snapshot.
    pub fn get_at<Q: ToKey + ?Sized>(&self, snapshot: &Snapshot, key: &Q) -> Result<Option<V>>
    where
        K: Borrow<Q>,
    {
        let key = key.to_key();
        typed_value(snapshot.get(&self.keyspace, &key)?, key)
    }

    /// The value of `key` in a transaction.
    pub fn get_in<Q: ToKey + ?Sized>(&self, tx: &mut Transaction, key: &Q) -> Result<Option<V>>
    where
        K: Borrow<Q>,
    {
        let key = key.to_key();
        typed_value(tx.get(&self.keyspace, &key)?, key)
    }

    /// Whether `key` has a value.
    pub fn contains<Q: ToKey + ?Sized>(&self, key: &Q) -> Result<bool>
    where
        K: Borrow<Q>,
    {
        self.keyspace.contains(key.to_key())
    }

    /// Sets the value of `key`. It does not expire.
    pub fn set<Q: ToKey + ?Sized>(&self, key: &Q, value: &V) -> Result<()>
    where
        K: Borrow<Q>,
    {
        self.keyspace.set(key.to_key(), value.to_value())
    }

    /// Sets the value of `key` in a transaction.
    ///
    /// # Errors
    /// [`Error::OtherStore`].
    pub fn set_in<Q: ToKey + ?Sized>(&self, tx: &mut Transaction, key: &Q, value: &V) -> Result<()>
    where
        K: Borrow<Q>,
    {
        tx.set(&self.keyspace, key.to_key(), value.to_value())
    }

    /// Removes `key` in a transaction.
    ///
    /// # Errors
    /// [`Error::OtherStore`].
    pub fn remove_in<Q: ToKey + ?Sized>(&self, tx: &mut Transaction, key: &Q) -> Result<()>
    where
        K: Borrow<Q>,
    {
        tx.remove(&self.keyspace, key.to_key())
    }

    /// Removes `key`. Returns whether it had a value.
    pub fn remove<Q: ToKey + ?Sized>(&self, key: &Q) -> Result<bool>
    where
        K: Borrow<Q>,
    {
        self.keyspace.remove(key.to_key())
    }

    /// Iterates over all entries, as [`Keyspace::iter`]. An entry of other types is an
    /// [`Error::WrongType`].
    pub fn iter(&self) -> impl Iterator<Item = Result<(K, V)>> + use<K, V> {
        let entries: Iter = self.keyspace.iter();
        entries.map(typed)
    }

    /// Iterates over the entries in a range, as [`Keyspace::range`].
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

    /// Iterates over all entries in a transaction, as [`Transaction::iter_prefix`].
    pub fn iter_in(
        &self,
        tx: &mut Transaction,
    ) -> Result<impl Iterator<Item = Result<(K, V)>> + use<K, V>> {
        Ok(tx.iter_prefix(&self.keyspace, "")?.map(typed_pair))
    }

    /// Iterates over the entries in a range, as [`Transaction::range`].
    pub fn range_in<R: RangeBounds<K>>(
        &self,
        tx: &mut Transaction,
        range: R,
    ) -> Result<impl DoubleEndedIterator<Item = Result<(K, V)>> + use<K, V, R>> {
        Ok(tx.range(&self.keyspace, bounds(&range))?.map(typed_pair))
    }

    /// Removes the keys in a range, as [`Transaction::remove_range`]. Returns their number.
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
