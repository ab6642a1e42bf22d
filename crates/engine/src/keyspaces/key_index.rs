//! The index of a keyspace: by hash, or in the order of the keys.

use crate::ids::Location;
use crate::index::{Index, IndexWriter, KeyHash, TableNumber};
use crate::ordered::{Batch, Records, Target, Tree, View};
use crate::reclaim::{Guard, pin};

/// Finds the newest record of a key. Callers pass a key with its hash, as each kind needs one of
/// them.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a box would slow down each lookup")]
pub enum KeyIndex {
    Hashed(Index),
    Ordered(Tree),
}

/// An index that no other thread changes meanwhile.
pub enum IndexLock<'a> {
    Hashed(IndexWriter<'a>),
    Ordered(Batch<'a>),
}

impl KeyIndex {
    /// Finds the location of the record of a key. Calls `confirm` for each location that may be the
    /// right one, until it returns `Ok(true)`.
    ///
    /// # Errors
    /// The first error of `confirm`, unless it accepts another location.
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
            KeyIndex::Ordered(tree) => find_in_order(&tree.view(guard), key, confirm),
        }
    }

    /// Whether the newest record of `key` is at `location`. Reads no record.
    #[inline]
    pub fn contains(&self, guard: &Guard, hash: KeyHash, key: &[u8], location: Location) -> bool {
        match self {
            KeyIndex::Hashed(index) => index.contains_key(guard, hash, key, location),
            KeyIndex::Ordered(tree) => tree.view(guard).contains(key, location),
        }
    }

    /// Starts to load the bucket of a key into the CPU cache, if the index is hashed.
    #[inline]
    pub fn touch(&self, guard: &Guard, hash: KeyHash) {
        if let KeyIndex::Hashed(index) = self {
            index.touch(guard, hash);
        }
    }

    /// Number of keys. `None` if it depends on displaced entries.
    pub fn exact_len(&self) -> Option<u64> {
        match self {
            KeyIndex::Hashed(index) => index.exact_len(),
            KeyIndex::Ordered(_) => Some(self.len()),
        }
    }

    /// Number of displaced entries that were ever restored.
    pub fn restored(&self) -> u64 {
        match self {
            KeyIndex::Hashed(index) => index.restored(),
            KeyIndex::Ordered(_) => 0,
        }
    }

    /// Number of keys, without those whose entries are displaced.
    pub fn len(&self) -> u64 {
        match self {
            KeyIndex::Hashed(index) => index.len(),
            KeyIndex::Ordered(tree) => tree.view(&pin()).len(),
        }
    }

    /// Number of keys that new writes may add.
    #[inline]
    pub fn room(&self) -> u64 {
        match self {
            KeyIndex::Hashed(_) => u64::MAX,
            KeyIndex::Ordered(tree) => tree.room(),
        }
    }

    /// Whether the index can take no key, because even the reserve that writes leave is used up.
    #[inline]
    pub fn is_full(&self) -> bool {
        matches!(self, KeyIndex::Ordered(tree) if tree.is_full())
    }

    /// Heap size in bytes.
    pub fn bytes(&self) -> u64 {
        match self {
            KeyIndex::Hashed(index) => index.bytes(),
            KeyIndex::Ordered(tree) => tree.bytes() as u64,
        }
    }

    /// Waits for the current writer and locks the index for writing. Readers are not blocked.
    pub fn lock(&self) -> IndexLock<'_> {
        match self {
            KeyIndex::Hashed(index) => IndexLock::Hashed(index.writer()),
            KeyIndex::Ordered(tree) => IndexLock::Ordered(tree.batch()),
        }
    }

    /// Adds a key that is not in the index.
    ///
    /// # Errors
    /// If a record that must be compared cannot be read.
    pub fn insert<R: Records>(
        &self,
        hash: KeyHash,
        key: &[u8],
        target: Target,
        records: &R,
    ) -> Result<(), R::Error> {
        match self {
            KeyIndex::Hashed(index) => index.writer().insert(hash, target.location),
            KeyIndex::Ordered(tree) => {
                let mut batch = tree.batch();
                batch.insert(key, target, records)?;
                batch.commit();
            }
        }
        Ok(())
    }

    /// Replaces the record of `key` at `old`, during recovery. Returns whether it was there.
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

    /// Removes `key` if its newest record is at `location`. Returns whether it was.
    pub fn remove(&self, hash: KeyHash, key: &[u8], location: Location) -> bool {
        self.remove_then(hash, key, location, || ())
    }

    /// As [`remove`](KeyIndex::remove). Calls `then` after a removal, while the index is locked.
    pub fn remove_then(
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

    /// The parts of which [`locations`](KeyIndex::locations) returns one at a time. An ordered
    /// index has one.
    pub fn parts(&self) -> impl Iterator<Item = TableNumber> + use<> {
        let parts = match self {
            KeyIndex::Hashed(index) => index.tables().len(),
            KeyIndex::Ordered(_) => 1,
        };
        TableNumber::all().step_by(TableNumber::COUNT / parts)
    }

    /// The locations of all records in a part, including displaced ones, which may be stale. Writers
    /// wait, briefly if the index is ordered.
    pub fn locations(&self, part: TableNumber) -> Vec<Location> {
        match self {
            KeyIndex::Hashed(index) => {
                let (entries, _) = index.entries_with_displaced(part);
                entries.into_iter().map(|entry| entry.location()).collect()
            }
            KeyIndex::Ordered(tree) => {
                let guard = pin();
                // A batch that is being published is complete once its writer is gone.
                let lock = tree.batch();
                let view = tree.view(&guard);
                drop(lock);
                let mut locations = Vec::with_capacity(view.len() as usize);
                locations.extend(view.cursor(0));
                locations
            }
        }
    }
}

/// Searches linearly, as there is nearly always one candidate. So an unreadable record of another
/// key does no harm.
pub fn find_in_order<E>(
    view: &View<'_>,
    key: &[u8],
    confirm: impl FnMut(Location) -> Result<bool, E>,
) -> Result<Option<Location>, E> {
    first_confirmed(view.candidates(key), confirm)
}

/// The first candidate that `confirm` accepts. An error counts only if it accepts none.
#[inline]
pub fn first_confirmed<E>(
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
    /// Whether the newest record of `key` is at `location`.
    pub fn contains(&self, hash: KeyHash, key: &[u8], location: Location) -> bool {
        match self {
            IndexLock::Hashed(index) => index.contains_key(hash, key, location),
            IndexLock::Ordered(batch) => batch.view().contains(key, location),
        }
    }

    /// Replaces location `old` of `key` by `new`, at once. False if the newest record is not at
    /// `old`.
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
