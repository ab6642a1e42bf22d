//! Runs several lookups against the same version of an ordered keyspace.
//!
//! The server merges its uncommitted writes with the store's keys, and the store may apply those
//! writes at any time. All ranks that contribute to one result must therefore come from the same
//! version.

use crate::error::Result;
use crate::log::keys::LogKeyReader;
use crate::ordered::TreeView;
use crate::record::Record;
use crate::store::contents::StoreContents;
use crate::store::read::reader::EntryRef;

/// A consistent view of one version of an ordered keyspace. Expired keys are counted until the
/// store removes them.
///
/// # Errors
/// Methods fail if they cannot read a record that they need.
pub struct OrderedView<'v> {
    pub(super) contents: &'v StoreContents,
    pub(super) tree: TreeView<'v>,
    pub(super) records: &'v LogKeyReader<'v>,
}

impl<'v> OrderedView<'v> {
    pub(in crate::store) fn new(
        contents: &'v StoreContents,
        tree: TreeView<'v>,
        records: &'v LogKeyReader<'v>,
    ) -> OrderedView<'v> {
        OrderedView { contents, tree, records }
    }
}

impl OrderedView<'_> {
    /// Returns the version number, which increases with each change to the keyspace.
    pub fn version(&self) -> u64 {
        self.tree.version().0
    }

    /// Calls `take` with the entry that has the given zero-based rank. Returns `None` if there is
    /// no such entry or it has expired. `take` may be called twice, in which case the last result
    /// is returned.
    pub fn entry_at<T>(
        &self,
        rank: u64,
        mut take: impl FnMut(EntryRef<'_>) -> T,
    ) -> Result<Option<T>> {
        let Some(location) = self.tree.nth(rank) else { return Ok(None) };
        let is_shown = |record: &Record<'_>| !self.contents.is_expired(record.expires_at);
        self.contents.read_record_if_wanted(self.records.guard, location, is_shown, |it| {
            take(EntryRef::from_record(it))
        })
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
        let read = keyspace.with_ordered_view(|view| {
            keyspace.remove("500")?;
            keyspace.set("0005", "")?;
            assert!(
                view.floor_record(b"500")?.unwrap().1 && !view.floor_record(b"0005")?.unwrap().1
            );
            assert_eq!(view.count_elements_before(b"501")?, 501);
            assert_eq!(view.count_elements_before(b"0101")?, 11);

            let key = view.entry_at(500, |entry| entry.key.to_vec())?;
            assert_eq!(key.as_deref(), Some(&b"500"[..]));
            view.entry_at(1000, |_| ())
        });
        assert_eq!(read.unwrap(), None);
        keyspace
            .with_ordered_view(|view| {
                assert!(
                    !view.floor_record(b"500")?.unwrap().1
                        && view.floor_record(b"0005")?.unwrap().1
                );
                assert_eq!(
                    (view.count_elements_before(b"500")?, view.count_elements_before(b"501")?),
                    (501, 501)
                );
                assert_eq!(view.entry_at(1, |it| it.key.to_vec())?.as_deref(), Some(&b"0005"[..]));
                Ok(())
            })
            .unwrap();
    }

    #[test]
    fn a_hashed_keyspace_has_no_order() {
        let store = KvStore::in_memory().unwrap();
        assert!(matches!(
            store.with_ordered_view(|view| view.count_elements_before(b"a")),
            Err(Error::WrongKind { .. })
        ));
    }
}
