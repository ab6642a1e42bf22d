//! Snapshot operations specific to ordered keyspaces: ranges, counts and ranks.

use super::{IndexSnapshot, Snapshot};
#[cfg(feature = "server")]
use crate::error::Error;
use crate::error::Result;
#[cfg(feature = "server")]
use crate::keyspaces::catalog::KeyspaceKind;
use crate::keyspaces::key_index::KeyIndex;
use crate::log::keys::LogKeyReader;
use crate::ordered::TreeView;
use crate::reclaim::{Guard, pin};
use crate::store::contents::retry_if_file_missing;
#[cfg(feature = "server")]
use crate::store::ordered::OrderedView;
use crate::store::ordered::{End, KeyRange, Range, key_at_rank};
use crate::store::{Entry, Keyspace};

/// Operations that depend on key order. They return [`Error::WrongKind`]
/// unless the keyspace is [ordered](Keyspace::ordered).
impl Snapshot {
    /// Returns a double-ended iterator over the entries in `range`.
    pub fn range(&self, keyspace: &Keyspace, range: impl KeyRange) -> Range {
        keyspace.range(range).in_snapshot(self)
    }

    /// Returns the number of keys in `range`, including those that had expired but had not been
    /// removed yet. The cost does not depend on the size of the range.
    pub fn count(&self, keyspace: &Keyspace, range: impl KeyRange) -> Result<u64> {
        let ranks = self.search(keyspace, |tree, keys| tree.rank_range(range.bounds(), keys))?;
        Ok(ranks.map_or(0, |ranks| ranks.end - ranks.start))
    }

    /// Returns the number of keys that are less than `key`, which need not exist. Expired keys are
    /// included as in [`count`](Snapshot::count).
    pub fn rank(&self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Result<u64> {
        Ok(self.search(keyspace, |tree, keys| tree.rank(key.as_ref(), keys))?.unwrap_or(0))
    }

    /// Returns the entry with the given zero-based [`rank`](Snapshot::rank), or the next unexpired
    /// entry if that one had expired.
    pub fn nth(&self, keyspace: &Keyspace, rank: u64) -> Result<Option<Entry>> {
        let find = |tree: TreeView<'_>, keys: &LogKeyReader<'_>| {
            key_at_rank(self.contents(), &tree, rank, keys.guard)
        };
        let key = self.search(keyspace, find)?.flatten();
        key.map_or(Ok(None), |key| self.range(keyspace, key..).entry_at_end(End::Start))
    }

    /// Calls `read` with the snapshot's view of an ordered keyspace, like [`Keyspace::with_ordered_view`].
    ///
    /// # Errors
    /// In addition to the usual read errors, returns any error from `read`.
    #[cfg(feature = "server")]
    pub fn with_ordered_view<T>(
        &self,
        keyspace: &Keyspace,
        mut read: impl FnMut(&OrderedView<'_>) -> Result<T>,
    ) -> Result<T> {
        self.search(keyspace, |tree, keys| read(&OrderedView::new(self.contents(), tree, keys)))?
            .ok_or(Error::WrongKind { needed: KeyspaceKind::Ordered })
    }

    /// Runs `search` on the snapshot's version of a keyspace's tree. Returns `None` if the keyspace
    /// did not exist yet.
    fn search<T>(
        &self,
        keyspace: &Keyspace,
        mut search: impl for<'g> FnMut(TreeView<'g>, &'g LogKeyReader<'g>) -> Result<T>,
    ) -> Result<Option<T>> {
        keyspace.tree()?;
        retry_if_file_missing(|| {
            let guard = pin();
            let keys = LogKeyReader { segments: &self.contents().segments, guard: &guard };
            let found = self.view(keyspace, &guard)?.map(|tree| search(tree, &keys));
            self.check_still_valid()?;
            found.transpose()
        })
    }

    /// Returns the snapshot's view of an ordered keyspace, or `None` if the keyspace did not exist
    /// yet.
    pub(in crate::store) fn view<'g>(
        &'g self,
        keyspace: &Keyspace,
        guard: &'g Guard,
    ) -> Result<Option<TreeView<'g>>> {
        self.check_still_valid()?;
        Ok(self.find(keyspace)?.and_then(|former| match (&former.version, &former.state.index) {
            (IndexSnapshot::Ordered(kept), KeyIndex::Ordered(tree)) => {
                Some(tree.view_retained_version(kept, guard))
            }
            _ => None,
        }))
    }
}
