//! Operations specific to ordered keyspaces: range queries, first and last keys, and ranks.

mod bounds;
#[cfg(feature = "server")]
mod elements;
mod range;
mod range_buffer;
#[cfg(feature = "server")]
mod view;

use std::sync::Arc;

pub use self::bounds::{KeyRange, OwnedKeyRange};
#[cfg(feature = "server")]
pub use self::elements::{IndexedRecord, RecordBatchReader};
pub use self::range::{End, Range};
#[cfg(feature = "server")]
pub use self::view::OrderedView;
use crate::error::{Error, Result};
use crate::keyspaces::catalog::KeyspaceKind;
use crate::keyspaces::key_index::KeyIndex;
use crate::limits::FEW_KEYS;
use crate::log::keys::LogKeyReader;
use crate::ordered::{Tree, TreeView};
use crate::reclaim::{Guard, pin};
use crate::store::contents::{StoreContents, retry_if_file_missing};
use crate::store::keyspace::keyspace_change::KeyspaceChange;
use crate::store::write::conditional::Expected;
use crate::store::{Entry, Keyspace, KvStore};

/// Operations that depend on key order. They return [`Error::WrongKind`] unless the keyspace is
/// [ordered](Keyspace::ordered).
impl Keyspace {
    /// Returns a double-ended iterator over the entries in `range`, in lexicographic byte order.
    /// See [`Range`] for its consistency guarantees.
    ///
    /// ```
    /// # use aryavarth::{Keyspace, KvStore};
    /// # let directory = tempfile::tempdir().unwrap();
    /// # let store = KvStore::open(directory.path())?;
    /// let events = store.keyspace("events", Keyspace::ordered())?;
    /// for key in ["2026-12-20/17", "2026-12-20/18", "2026-12-21/03"] {
    ///     events.set(key, "…")?;
    /// }
    /// let keys = events.range("2026-12-20/".."2026-12-21/").keys();
    /// assert_eq!(keys.collect::<Result<Vec<_>, _>>()?, [b"2026-12-20/17", b"2026-12-20/18"]);
    /// let newest = events.range("2026-12-20/"..).next_back().unwrap()?;
    /// assert_eq!(newest.key, b"2026-12-21/03");
    /// # Ok::<(), aryavarth::Error>(())
    /// ```
    pub fn range(&self, range: impl KeyRange) -> Range {
        Range::new(self, OwnedKeyRange::new(range))
    }

    /// Iterates over the keys that begin with `prefix`, in order.
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> Range {
        Range::new(self, OwnedKeyRange::from_prefix(prefix.as_ref()))
    }

    /// Returns the entry with the smallest key.
    pub fn first(&self) -> Result<Option<Entry>> {
        Range::new(self, OwnedKeyRange::new(..)).entry_at_end(End::Start)
    }

    /// Returns the entry with the greatest key.
    pub fn last(&self) -> Result<Option<Entry>> {
        Range::new(self, OwnedKeyRange::new(..)).entry_at_end(End::End)
    }

    /// Returns the entry with the smallest key in `range`.
    pub fn first_in(&self, range: impl KeyRange) -> Result<Option<Entry>> {
        Range::new(self, OwnedKeyRange::new(range)).entry_at_end(End::Start)
    }

    /// Returns the entry with the greatest key in `range`.
    pub fn last_in(&self, range: impl KeyRange) -> Result<Option<Entry>> {
        Range::new(self, OwnedKeyRange::new(range)).entry_at_end(End::End)
    }

    /// Removes and returns the entry with the smallest key. Concurrent callers never receive the
    /// same entry.
    ///
    /// ```
    /// # use aryavarth::{Keyspace, KvStore};
    /// # let directory = tempfile::tempdir().unwrap();
    /// # let store = KvStore::open(directory.path())?;
    /// let jobs = store.keyspace("jobs", Keyspace::ordered())?;
    /// jobs.set("2", "later")?;
    /// jobs.set("1", "now")?;
    /// assert_eq!(jobs.pop_first()?.unwrap().value, b"now");
    /// assert_eq!(jobs.pop_first()?.unwrap().value, b"later");
    /// assert_eq!(jobs.pop_first()?, None);
    /// # Ok::<(), aryavarth::Error>(())
    /// ```
    pub fn pop_first(&self) -> Result<Option<Entry>> {
        self.pop(End::Start)
    }

    /// Removes the entry with the greatest key, and returns it.
    pub fn pop_last(&self) -> Result<Option<Entry>> {
        self.pop(End::End)
    }

    fn pop(&self, end: End) -> Result<Option<Entry>> {
        while let Some(entry) = Range::new(self, OwnedKeyRange::new(..)).entry_at_end(end)? {
            let expected = Expected::Version(entry.version);
            if self.compare_and_swap(&entry.key, expected, None)?.is_written() {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }

    /// Atomically removes all keys in `range` and returns how many there were, possibly including
    /// expired keys.
    ///
    /// Up to 1000 keys are removed with an ordinary batch. A larger range is recorded only in the
    /// manifest, which takes milliseconds regardless of its size and is durable when this returns.
    /// Compaction reclaims the space later.
    ///
    /// ```
    /// # use aryavarth::{Keyspace, KvStore};
    /// # let directory = tempfile::tempdir().unwrap();
    /// # let store = KvStore::open(directory.path())?;
    /// let events = store.keyspace("events", Keyspace::ordered())?;
    /// for key in ["2026-12-20/17", "2026-12-20/18", "2026-12-21/03"] {
    ///     events.set(key, "…")?;
    /// }
    /// assert_eq!(events.remove_range(.."2026-12-21/")?, 2);
    /// assert_eq!(events.len(), 1);
    /// # Ok::<(), aryavarth::Error>(())
    /// ```
    #[cfg_attr(feature = "server", doc = "\n# Panics\nIf the store has replicated logs.")]
    /// # Errors
    /// In addition to the usual write errors, returns [`Error::WrongKind`] for a hashed keyspace.
    /// Returns [`Error::TooLarge`] if the keys do not fit in one batch and the manifest already
    /// lists 256 KiB of removed ranges that are separated by live keys. In that case,
    /// [compact](crate::KvStore::compact) the store.
    pub fn remove_range(&self, range: impl KeyRange) -> Result<u64> {
        self.remove_all(&OwnedKeyRange::new(range))
    }

    /// Atomically removes all keys that begin with `prefix`, in the same way as
    /// [`remove_range`](Keyspace::remove_range).
    ///
    /// # Errors
    /// Returns the same errors as [`remove_range`](Keyspace::remove_range).
    pub fn remove_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<u64> {
        self.remove_all(&OwnedKeyRange::from_prefix(prefix.as_ref()))
    }

    fn remove_all(&self, range: &OwnedKeyRange) -> Result<u64> {
        if self.count(range.bounds())? > FEW_KEYS && self.core().options.keep_changes.is_zero() {
            let tree = self.tree()?;
            let change = KeyspaceChange::begin_destructive_change(self.core())?;
            if let Some(removed) = change.remove_range(&self.state, tree, range.bounds())? {
                return Ok(removed);
            }
        }
        let state = Arc::clone(self.contents().keyspaces.default_keyspace());
        let store = KvStore { default: Keyspace { open: Arc::clone(&self.open), state } };
        store.transaction(|tx| tx.remove_range(self, range.bounds()))
    }

    /// Returns the number of keys in `range`. The cost does not depend on the size of the range.
    /// Expired keys are counted until the store removes them.
    pub fn count(&self, range: impl KeyRange) -> Result<u64> {
        self.search_tree(|tree, keys| {
            let ranks = tree.view(keys.guard).rank_range(range.bounds(), keys)?;
            Ok(ranks.end - ranks.start)
        })
    }

    /// Returns the number of keys that are less than `key`, which need not exist. Expired keys are
    /// counted until the store removes them.
    pub fn rank(&self, key: impl AsRef<[u8]>) -> Result<u64> {
        self.search_tree(|tree, keys| tree.view(keys.guard).rank(key.as_ref(), keys))
    }

    /// Returns the entry with the given zero-based [`rank`](Keyspace::rank), or the next unexpired
    /// entry if that one has expired.
    pub fn nth(&self, rank: u64) -> Result<Option<Entry>> {
        let key = self.search_tree(|tree, LogKeyReader { guard, .. }| {
            key_at_rank(self.contents(), &tree.view(guard), rank, guard)
        })?;
        key.map_or(Ok(None), |key| {
            Range::new(self, OwnedKeyRange::new(key..)).entry_at_end(End::Start)
        })
    }

    /// Calls `read` with a consistent view of the keyspace's current version.
    ///
    /// `read` should take only microseconds, because it blocks memory reclamation. It may be called
    /// again if compaction has just removed a file, in which case the last result is returned.
    ///
    /// # Errors
    /// In addition to the usual read errors, returns any error from `read`.
    #[cfg(feature = "server")]
    pub fn with_ordered_view<T>(
        &self,
        mut read: impl FnMut(&OrderedView<'_>) -> Result<T>,
    ) -> Result<T> {
        let contents = self.contents();
        self.search_tree(|tree, records| {
            read(&OrderedView::new(contents, tree.view(records.guard), records))
        })
    }

    /// Runs `search` on the tree. The thread holds an epoch pin during the search, so the log
    /// records that the tree points to remain readable.
    fn search_tree<T>(
        &self,
        mut search: impl FnMut(&Tree, &LogKeyReader<'_>) -> Result<T>,
    ) -> Result<T> {
        let contents = self.contents();
        let tree = self.tree()?;
        contents.check_open()?;
        retry_if_file_missing(|| {
            search(tree, &LogKeyReader { segments: &contents.segments, guard: &pin() })
        })
    }

    pub(super) fn tree(&self) -> Result<&Tree> {
        match &self.state.index {
            KeyIndex::Ordered(tree) => Ok(tree),
            KeyIndex::Hashed(_) => Err(Error::WrongKind { needed: KeyspaceKind::Ordered }),
        }
    }
}

/// Returns the key with the given rank in a version of the tree.
pub(super) fn key_at_rank(
    contents: &StoreContents,
    tree: &TreeView<'_>,
    rank: u64,
    guard: &Guard,
) -> Result<Option<Vec<u8>>> {
    let Some(location) = tree.nth(rank) else { return Ok(None) };
    let segment = contents.segment(location, guard);
    segment.with_record(guard, location.offset(), |_, record| Some(record.key.to_vec()))
}
