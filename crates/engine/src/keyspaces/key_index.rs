//! A common interface to the hashed and ordered indexes of keyspaces.

use crate::ids::Location;
use crate::index::{Index, IndexWriter, KeyHash, TableNumber};
use crate::ordered::{Batch, KeySource, Target, Tree, TreeView};
use crate::reclaim::{Guard, pin};

/// Maps keys to their newest records. Methods take both a key and its hash, because the ordered
/// index needs the key and the hash index needs the hash.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a box would slow down each lookup")]
pub enum KeyIndex {
    Hashed(Index),
    Ordered(Tree),
}

/// Exclusive write access to an index of either kind.
pub enum IndexLock<'a> {
    Hashed(IndexWriter<'a>),
    Ordered(Batch<'a>),
}

impl KeyIndex {
    /// Finds the record of a key by calling `confirm` for each candidate location until it returns
    /// `Ok(true)`.
    ///
    /// # Errors
    /// Returns the first error from `confirm` if no location is accepted.
    #[inline]
    pub fn find<E>(
        &self,
        guard: &Guard,
        hash: KeyHash,
        key: &[u8],
        confirm: impl FnMut(Location) -> Result<bool, E>,
    ) -> Result<Option<Location>, E> {
        match self {
            KeyIndex::Hashed(index) => index.find_key(guard, hash, key, confirm),
            KeyIndex::Ordered(tree) => find_in_ordered_index(&tree.view(guard), key, confirm),
        }
    }

    /// Returns whether `location` holds the newest record of `key`, without reading any record.
    #[inline]
    pub fn contains(&self, guard: &Guard, hash: KeyHash, key: &[u8], location: Location) -> bool {
        match self {
            KeyIndex::Hashed(index) => index.contains_key(guard, hash, key, location),
            KeyIndex::Ordered(tree) => tree.view(guard).contains(key, location),
        }
    }

    /// Prefetches a key's hash bucket into the CPU cache. This does nothing for an ordered index.
    #[inline]
    pub fn prefetch_bucket(&self, guard: &Guard, hash: KeyHash) {
        if let KeyIndex::Hashed(index) = self {
            index.prefetch_bucket(guard, hash);
        }
    }

    /// Returns the exact number of keys, or `None` if it is not known yet. It is unknown while
    /// there are displaced index entries, which writes replaced without checking whether they
    /// belong to another key with the same hash.
    pub fn exact_len(&self) -> Option<u64> {
        match self {
            KeyIndex::Hashed(index) => index.exact_len(),
            KeyIndex::Ordered(_) => Some(self.len()),
        }
    }

    /// Returns the number of index entries restored after a hash collision. An entry must be
    /// restored when it was overwritten by a write to a different key with the same hash.
    pub fn restored_entry_count(&self) -> u64 {
        match self {
            KeyIndex::Hashed(index) => index.restored_entry_count(),
            KeyIndex::Ordered(_) => 0,
        }
    }

    /// Returns the number of keys. A write can temporarily displace the index entry of another key
    /// whose hash collides with its own. Such a key is not counted until its entry has been
    /// restored.
    pub fn len(&self) -> u64 {
        match self {
            KeyIndex::Hashed(index) => index.len(),
            KeyIndex::Ordered(tree) => tree.view(&pin()).len(),
        }
    }

    /// Returns how many more keys new writes may add to the index.
    #[inline]
    pub fn remaining_capacity(&self) -> u64 {
        match self {
            KeyIndex::Hashed(_) => u64::MAX,
            KeyIndex::Ordered(tree) => tree.remaining_capacity(),
        }
    }

    /// Returns whether the index is completely full, including the capacity that is held in reserve
    /// and unavailable to new writes.
    #[inline]
    pub fn is_full(&self) -> bool {
        matches!(self, KeyIndex::Ordered(tree) if tree.is_full())
    }

    /// Returns the heap usage of the index in bytes.
    pub fn memory_usage(&self) -> u64 {
        match self {
            KeyIndex::Hashed(index) => index.memory_usage(),
            KeyIndex::Ordered(tree) => tree.memory_usage() as u64,
        }
    }

    /// Waits for the current writer and locks the index for writing. Readers are not blocked.
    pub fn lock(&self) -> IndexLock<'_> {
        match self {
            KeyIndex::Hashed(index) => IndexLock::Hashed(index.writer()),
            KeyIndex::Ordered(tree) => IndexLock::Ordered(tree.begin_batch()),
        }
    }

    /// Inserts a key, which must not already be in the index.
    ///
    /// # Errors
    /// Fails if a record needed for a key comparison cannot be read.
    pub fn insert<R: KeySource>(
        &self,
        hash: KeyHash,
        key: &[u8],
        target: Target,
        records: &R,
    ) -> Result<(), R::Error> {
        match self {
            KeyIndex::Hashed(index) => index.writer().insert(hash, target.location),
            KeyIndex::Ordered(tree) => {
                let mut batch = tree.begin_batch();
                batch.insert(key, target, records)?;
                batch.commit();
            }
        }
        Ok(())
    }

    /// Repoints `key` from `old` to `new` during recovery. Returns whether the key pointed to
    /// `old`.
    pub fn replace(&self, hash: KeyHash, key: &[u8], old: Location, new: Target) -> bool {
        match self.lock() {
            IndexLock::Ordered(mut batch) => {
                let is_replaced = batch.overwrite(key, old, new);
                batch.commit();
                is_replaced
            }
            mut index => index.relocate(hash, key, old, new.location),
        }
    }

    /// Removes `key` if its newest record is at `location`. Returns whether it was removed.
    pub fn remove(&self, hash: KeyHash, key: &[u8], location: Location) -> bool {
        self.remove_with_callback(hash, key, location, || ())
    }

    /// Removes a key like [`remove`](KeyIndex::remove) and, on success, calls `then` while the
    /// index is still locked.
    pub fn remove_with_callback(
        &self,
        hash: KeyHash,
        key: &[u8],
        location: Location,
        then: impl FnOnce(),
    ) -> bool {
        match self.lock() {
            IndexLock::Hashed(mut index) => index.remove(hash, location).then(then).is_some(),
            IndexLock::Ordered(mut batch) => {
                let is_removed = batch.remove_record(key, location).then(then).is_some();
                batch.commit();
                is_removed
            }
        }
    }

    /// Iterates over the partitions that can be passed to [`locations`](KeyIndex::locations). An
    /// ordered index has only one.
    pub fn partitions(&self) -> impl Iterator<Item = TableNumber> + use<> {
        let parts = match self {
            KeyIndex::Hashed(index) => index.tables().len(),
            KeyIndex::Ordered(_) => 1,
        };
        TableNumber::all().step_by(TableNumber::COUNT / parts)
    }

    /// Returns the locations of all records in a partition. The result includes records that writes
    /// replaced without reading them, which may be stale. This blocks writers, though only briefly
    /// for an ordered index.
    pub fn locations(&self, partition: TableNumber) -> Vec<Location> {
        match self {
            KeyIndex::Hashed(index) => {
                let (entries, _) = index.entries_including_displaced(partition);
                entries.into_iter().map(|entry| entry.location()).collect()
            }
            KeyIndex::Ordered(tree) => {
                let guard = pin();
                // Take the writer lock to wait until any batch in progress has been fully
                // published.
                let lock = tree.begin_batch();
                let view = tree.view(&guard);
                drop(lock);
                let mut locations = Vec::with_capacity(view.len() as usize);
                locations.extend(view.cursor_at_rank(0));
                locations
            }
        }
    }
}

/// Finds a key in an ordered index. The candidate records are tried one by one, which is cheap
/// because there is nearly always just one. It also means that the key is found even if another
/// candidate is unreadable.
pub fn find_in_ordered_index<E>(
    view: &TreeView<'_>,
    key: &[u8],
    confirm: impl FnMut(Location) -> Result<bool, E>,
) -> Result<Option<Location>, E> {
    find_matching_candidate(view.candidate_locations(key), confirm)
}

/// Returns the first candidate that `confirm` accepts. An error is returned only if none is
/// accepted.
#[inline]
pub fn find_matching_candidate<E>(
    candidates: impl Iterator<Item = Location>,
    mut confirm: impl FnMut(Location) -> Result<bool, E>,
) -> Result<Option<Location>, E> {
    let mut failure = None;
    for location in candidates {
        match confirm(location) {
            Ok(true) => return Ok(Some(location)),
            Ok(false) => {}
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    failure.map_or(Ok(None), Err)
}

impl IndexLock<'_> {
    /// Returns whether `location` holds the newest record of `key`.
    pub fn contains(&self, hash: KeyHash, key: &[u8], location: Location) -> bool {
        match self {
            IndexLock::Hashed(index) => index.contains_key(hash, key, location),
            IndexLock::Ordered(batch) => batch.view().contains(key, location),
        }
    }

    /// Repoints `key` from `old` to `new`, with immediate effect for readers. Returns `false` if
    /// its newest record is not at `old`.
    pub fn relocate(&mut self, hash: KeyHash, key: &[u8], old: Location, new: Location) -> bool {
        match self {
            IndexLock::Hashed(index) => {
                index.restore_key(hash, key, old);
                index.replace(hash, old, new)
            }
            IndexLock::Ordered(batch) => batch.relocate(key, old, new),
        }
    }
}
