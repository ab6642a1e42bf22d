//! What a snapshot reads only from ordered keyspaces: ranges, counts and ranks.

use super::{FormerIndex, Snapshot};
#[cfg(feature = "server")]
use crate::error::Error;
use crate::error::Result;
#[cfg(feature = "server")]
use crate::keyspaces::catalog::KeyspaceKind;
use crate::keyspaces::key_index::KeyIndex;
use crate::log::keys::LogKeys;
use crate::ordered::View;
use crate::reclaim::{Guard, pin};
use crate::store::contents::retry_if_file_gone;
#[cfg(feature = "server")]
use crate::store::ordered::OrderedView;
use crate::store::ordered::{End, KeyRange, Range, key_of_rank};
use crate::store::{Entry, Keyspace};

/// Keys in order. For these methods, the keyspace must be [ordered](Keyspace::ordered). Otherwise
/// they return [`Error::WrongKind`](crate::Error::WrongKind).
impl Snapshot {
    /// Iterates over the keys in a range, from either end.
    pub fn range(&self, keyspace: &Keyspace, range: impl KeyRange) -> Range {
        keyspace.range(range).of_snapshot(self)
    }

    /// Number of keys in a range. Takes the same time however many there are. Includes keys that had
    /// expired, but were not removed yet.
    pub fn count(&self, keyspace: &Keyspace, range: impl KeyRange) -> Result<u64> {
        let ranks = self.search(keyspace, |tree, keys| tree.ranks(range.bounds(), keys))?;
        Ok(ranks.map_or(0, |ranks| ranks.end - ranks.start))
    }

    /// Number of keys that are less than `key`, which need not exist. Expired keys count as in
    /// [`count`](Snapshot::count).
    pub fn rank(&self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Result<u64> {
        Ok(self.search(keyspace, |tree, keys| tree.rank(key.as_ref(), keys))?.unwrap_or(0))
    }

    /// The entry with this [`rank`](Snapshot::rank), from 0. If it had expired, the next one.
    pub fn nth(&self, keyspace: &Keyspace, rank: u64) -> Result<Option<Entry>> {
        let find = |tree: View<'_>, keys: &LogKeys<'_>| {
            key_of_rank(self.contents(), &tree, rank, keys.guard)
        };
        let key = self.search(keyspace, find)?.flatten();
        key.map_or(Ok(None), |key| self.range(keyspace, key..).only(End::Start))
    }

    /// As [`Keyspace::in_order`], for the version of the snapshot.
    ///
    /// # Errors
    /// Also those of `read`.
    #[cfg(feature = "server")]
    pub fn in_order<T>(
        &self,
        keyspace: &Keyspace,
        mut read: impl FnMut(&OrderedView<'_>) -> Result<T>,
    ) -> Result<T> {
        self.search(keyspace, |tree, keys| read(&OrderedView::new(self.contents(), tree, keys)))?
            .ok_or(Error::WrongKind { needed: KeyspaceKind::Ordered })
    }

    /// Searches the tree of a keyspace. `None` if the keyspace did not exist.
    fn search<T>(
        &self,
        keyspace: &Keyspace,
        mut search: impl for<'g> FnMut(View<'g>, &'g LogKeys<'g>) -> Result<T>,
    ) -> Result<Option<T>> {
        keyspace.tree()?;
        retry_if_file_gone(|| {
            let guard = pin();
            let keys = LogKeys { segments: &self.contents().segments, guard: &guard };
            let found = self.view(keyspace, &guard)?.map(|tree| search(tree, &keys));
            self.check()?;
            found.transpose()
        })
    }

    /// The version of an ordered keyspace. `None` if it did not exist.
    pub(in crate::store) fn view<'g>(
        &'g self,
        keyspace: &Keyspace,
        guard: &'g Guard,
    ) -> Result<Option<View<'g>>> {
        self.check()?;
        Ok(self.find(keyspace)?.and_then(|former| match (&former.version, &former.state.index) {
            (FormerIndex::Ordered(kept), KeyIndex::Ordered(tree)) => {
                Some(tree.view_of(kept, guard))
            }
            _ => None,
        }))
    }
}
