//! Keyspaces whose keys and values have Rust types.

use std::borrow::Borrow;
use std::fmt;
use std::marker::PhantomData;
use std::ops::RangeBounds;

use crate::error::{Error, Result};
use crate::key::{FromKey, ToKey};
use crate::store::iterate::Iter;
use crate::store::snapshot::Snapshot;
use crate::store::transaction::Transaction;
use crate::store::{Entry, Keyspace};

/// A type whose values a [`TypedKeyspace`] can store, for example with `serde`:
///
/// ```
/// # use aryavarth::StoredValue;
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct User {
///     name: String,
/// }
///
/// impl StoredValue for User {
///     fn to_value(&self) -> Vec<u8> {
///         serde_json::to_vec(self).expect("JSON has all these types")
///     }
///
///     fn from_value(value: &[u8]) -> Option<User> {
///         serde_json::from_slice(value).ok()
///     }
/// }
/// ```
pub trait StoredValue: Sized {
    /// The bytes to store.
    fn to_value(&self) -> Vec<u8>;

    /// The value with these bytes. `None` if no value of this type has them.
    fn from_value(value: &[u8]) -> Option<Self>;
}

impl StoredValue for Vec<u8> {
    fn to_value(&self) -> Vec<u8> {
        self.clone()
    }

    fn from_value(value: &[u8]) -> Option<Vec<u8>> {
        Some(value.to_vec())
    }
}

impl StoredValue for String {
    fn to_value(&self) -> Vec<u8> {
        self.as_bytes().to_vec()
    }

    fn from_value(value: &[u8]) -> Option<String> {
        str::from_utf8(value).ok().map(str::to_owned)
    }
}

/// A keyspace with keys of type `K` and values of type `V`. It is only a view: the store does not know
/// the types, and always has to be used with the same ones.
///
/// For the other methods of a [`Keyspace`], use [`untyped`](TypedKeyspace::untyped). They need keys from
/// [`ToKey::to_key`]: `"john".to_key()` has other bytes than `"john"`.
///
/// ```
/// # use aryavarth::{Keyspace, KvStore, StoredValue, TypedKeyspace};
/// # let store = KvStore::in_memory()?;
/// struct Celsius(f64);
///
/// impl StoredValue for Celsius {
///     fn to_value(&self) -> Vec<u8> {
///         self.0.to_le_bytes().to_vec()
///     }
///
///     fn from_value(value: &[u8]) -> Option<Celsius> {
///         Some(Celsius(f64::from_le_bytes(value.try_into().ok()?)))
///     }
/// }
///
/// // By place and hour.
/// let measured = store.keyspace("measured", Keyspace::ordered())?;
/// let measured: TypedKeyspace<(String, u32), Celsius> = TypedKeyspace::new(measured);
/// measured.set(&("Pune".to_owned(), 7), &Celsius(21.5))?;
/// measured.set(&("Pune".to_owned(), 12), &Celsius(29.0))?;
///
/// let morning = ("Pune".to_owned(), 0)..("Pune".to_owned(), 12);
/// for entry in measured.range(morning) {
///     let ((place, hour), Celsius(degrees)) = entry?;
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
    /// A view of `keyspace` with these types.
    pub fn new(keyspace: Keyspace) -> TypedKeyspace<K, V> {
        TypedKeyspace { keyspace, types: PhantomData }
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
        let bounds = (range.start_bound().map(K::to_key), range.end_bound().map(K::to_key));
        self.keyspace.range(bounds).map(typed)
    }
}

fn typed_value<V: StoredValue>(value: Option<Vec<u8>>, key: Vec<u8>) -> Result<Option<V>> {
    value.map(|value| V::from_value(&value).ok_or(Error::WrongType { key })).transpose()
}

fn typed<K: FromKey, V: StoredValue>(entry: Result<Entry>) -> Result<(K, V)> {
    let Entry { key, value, .. } = entry?;
    K::from_key(&key).zip(V::from_value(&value)).ok_or(Error::WrongType { key })
}
