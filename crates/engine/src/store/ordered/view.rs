//! Several searches in one version of an ordered keyspace.
//!
//! A server merges its uncommitted writes with the keys of the store, which may apply these writes
//! at any moment. So all ranks from which it computes a result must belong to the same version.

use std::ops::Bound;

use super::range::End;
use crate::error::Result;
use crate::ids::Location;
use crate::log::keys::LogKeys;
use crate::ordered::{Cut, Records, View};
use crate::record::Record;
use crate::store::contents::Contents;
use crate::store::reader::EntryRef;

/// One version of an ordered keyspace. Expired keys count until the store removes them.
///
/// # Errors
/// A method fails if it cannot read a record that it needs.
pub struct OrderedView<'v> {
    contents: &'v Contents,
    tree: View<'v>,
    records: &'v LogKeys<'v>,
}

impl<'v> OrderedView<'v> {
    pub(in crate::store) fn new(
        contents: &'v Contents,
        tree: View<'v>,
        records: &'v LogKeys<'v>,
    ) -> OrderedView<'v> {
        OrderedView { contents, tree, records }
    }
}

impl OrderedView<'_> {
    /// The number of this version. Later versions of the same keyspace have greater ones.
    pub fn version(&self) -> u64 {
        self.tree.version().0
    }

    /// Number of keys that are less than `key`, which need not exist.
    pub fn rank(&self, key: &[u8]) -> Result<u64> {
        self.tree.rank(key, self.records)
    }

    /// Whether `key` exists.
    pub fn contains(&self, key: &[u8]) -> Result<bool> {
        Ok(self.tree.find(key, self.records)?.is_some())
    }

    /// The key with this rank, from 0.
    pub fn key_at(&self, rank: u64) -> Result<Option<Vec<u8>>> {
        let Some(location) = self.tree.nth(rank) else { return Ok(None) };
        self.records.with_key(location, |key| Some(key.to_vec()))
    }

    /// Passes the entry with this rank, from 0, to `take`. `None` if there is none, or if it has
    /// expired. `take` may be called twice; the last result is returned.
    pub fn entry_at<T>(
        &self,
        rank: u64,
        mut take: impl FnMut(EntryRef<'_>) -> T,
    ) -> Result<Option<T>> {
        let Some(location) = self.tree.nth(rank) else { return Ok(None) };
        self.read(location, &mut take)
    }

    /// Passes the first entry in a range of keys to `take`, or the last one. `None` if there is
    /// none. Ignores expired entries. Searches once and reads only this entry, so it is faster than
    /// a [`Range`](crate::Range). `take` may be called twice; the last result is returned.
    pub fn outermost<T>(
        &self,
        range: (Bound<&[u8]>, Bound<&[u8]>),
        end: End,
        mut take: impl FnMut(EntryRef<'_>) -> T,
    ) -> Result<Option<T>> {
        let [from, to] = Cut::ends_of(range);
        let mut cursor = self.tree.seek(if end == End::Start { from } else { to }, self.records)?;
        loop {
            let location = match end {
                End::Start => cursor.next_before(to, self.records)?,
                End::End => cursor.previous_behind(from, self.records)?,
            };
            let Some(location) = location else { return Ok(None) };
            if let Some(taken) = self.read(location, &mut take)? {
                return Ok(Some(taken));
            }
        }
    }

    /// Passes the entry at `location` to `take`. `None` if it has expired.
    fn read<T>(
        &self,
        location: Location,
        take: &mut impl FnMut(EntryRef<'_>) -> T,
    ) -> Result<Option<T>> {
        let (contents, guard) = (self.contents, self.records.guard);
        let mut take = |record: &Record<'_>| take(EntryRef::of(record));
        let segment = contents.segment(location, guard);
        let read = segment.record(guard, location.offset(), |_, record| {
            let is_shown = !contents.is_expired(record.expires_at);
            is_shown.then(|| contents.with_value(guard, record, &mut take))
        })?;
        Ok(read.transpose()?.flatten())
    }
}

#[cfg(test)]
mod tests {
    use crate::{Error, Keyspace, KvStore};

    #[test]
    fn all_searches_belong_to_the_same_version() {
        let store = KvStore::in_memory().unwrap();
        let keyspace = store.keyspace("ordered", Keyspace::ordered()).unwrap();
        for number in 0..1000 {
            keyspace.set(format!("{number:03}"), "").unwrap();
        }
        let read = keyspace.in_order(|view| {
            keyspace.remove("500")?;
            keyspace.set("0005", "")?;
            assert!(view.contains(b"500")? && !view.contains(b"0005")?);
            assert_eq!(view.rank(b"501")?, 501);
            assert_eq!(view.rank(b"0101")?, 11);
            assert_eq!(view.key_at(500)?.as_deref(), Some(&b"500"[..]));
            let key = view.entry_at(500, |entry| entry.key.to_vec())?;
            assert_eq!(key.as_deref(), Some(&b"500"[..]));
            view.key_at(1000)
        });
        assert_eq!(read.unwrap(), None);
        keyspace
            .in_order(|view| {
                assert!(!view.contains(b"500")? && view.contains(b"0005")?);
                assert_eq!((view.rank(b"500")?, view.rank(b"501")?), (501, 501));
                assert_eq!(view.key_at(1)?.as_deref(), Some(&b"0005"[..]));
                Ok(())
            })
            .unwrap();
    }

    #[test]
    fn a_hashed_keyspace_has_no_order() {
        let store = KvStore::in_memory().unwrap();
        assert!(matches!(store.in_order(|view| view.rank(b"a")), Err(Error::WrongKind { .. })));
    }
}
