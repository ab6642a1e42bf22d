//! A resizable hash table, which replaces its bucket array when that becomes too full or too
//! sparse.
//!
//! ```text
//!            ┌ published ┐    the next array is filled before readers can see it:
//! readers ──▶│   array   │    a reader uses either the old one or the new one
//!            └───────────┘
//! ```
//!
//! A reader may still be searching the old array after the writer has published the new one. It
//! then sees the table as of the replacement. Because the replacement happened during its search,
//! the result is still linearizable.
//!
//! # Invariants
//! - The array contains `live` entries and `deleted` DELETED slots. Their sum does not exceed its
//!   [`capacity`], so at least one slot is EMPTY.
//! - No two slots hold the same entry, because a location identifies one record of one key.
//! - A table that has never held an entry has no array. An emptied table keeps one or two buckets.

use super::array::BucketArray;
use super::bucket::VacantSlotState;
use super::entry::HashIndexEntry;
use super::hash::Tag;
use super::sizing::{TableSizeSeries, capacity, is_sparse};
use crate::ids::Location;
use crate::reclaim::{Guard, RcuCell};

/// The part of a hash table that is shared with readers.
pub struct Table {
    array: RcuCell<BucketArray>,
}

/// The occupancy counters of a table. The writer owns these counters, so a method that takes them
/// as a parameter can be called only by the writer.
#[derive(Clone, Default)]
pub struct TableOccupancy {
    live: u32,
    deleted: u32,
}

impl TableOccupancy {
    /// Returns the number of entries in the table.
    pub fn live_entry_count(&self) -> usize {
        self.live as usize
    }

    fn deleted(&self) -> usize {
        self.deleted as usize
    }
}

impl Table {
    pub fn new() -> Table {
        Table { array: RcuCell::empty() }
    }

    pub fn memory_usage(&self, guard: &Guard) -> usize {
        self.array.load(guard).map_or(0, |array| array.memory_usage(guard))
    }

    #[inline]
    pub fn find<E>(
        &self,
        guard: &Guard,
        tag: Tag,
        confirm: impl FnMut(Location) -> Result<bool, E>,
    ) -> Result<Option<Location>, E> {
        self.array.load(guard).map_or(Ok(None), |array| array.find(tag, confirm))
    }

    /// Loads the bucket where the search for `tag` starts into the CPU cache.
    #[inline]
    pub fn prefetch_bucket(&self, guard: &Guard, tag: Tag) {
        if let Some(array) = self.array.load(guard) {
            array.prefetch_bucket(tag);
        }
    }

    /// Returns the current bucket array, through which the caller can access the mark stored for
    /// each slot.
    #[inline]
    pub fn bucket_array<'g>(&'g self, guard: &'g Guard) -> Option<&'g BucketArray> {
        self.array.load(guard)
    }

    /// Returns whether the table contains `entry`, matching both its tag and its location.
    #[inline]
    pub fn contains(&self, guard: &Guard, entry: HashIndexEntry) -> bool {
        self.array.load(guard).is_some_and(|array| array.locate(entry).is_some())
    }

    /// Iterates over all entries in approximate tag order. The result is only consistent if no
    /// writer is active.
    pub fn entries<'g>(
        &'g self,
        guard: &'g Guard,
    ) -> impl Iterator<Item = HashIndexEntry> + use<'g> {
        self.array.load(guard).into_iter().flat_map(BucketArray::entries)
    }

    /// Inserts `entry`, whose key must not already be in the table.
    #[inline]
    pub fn insert(
        &self,
        counts: &mut TableOccupancy,
        sizing: TableSizeSeries,
        guard: &mut Guard,
        entry: HashIndexEntry,
    ) {
        debug_assert!(!self.contains(guard, entry));
        let used = counts.live_entry_count() + counts.deleted();
        if self.array.load(guard).is_none_or(|array| used >= capacity(array.bucket_count())) {
            self.rebuild(
                counts,
                sizing.bucket_count_with_headroom(counts.live_entry_count() + 1),
                guard,
            );
        }
        let array = self.array.load(guard).expect("a table with room has an array");
        if array.insert(entry) == VacantSlotState::Deleted {
            counts.deleted -= 1;
        }
        counts.live = counts.live.checked_add(1).expect("a table has fewer keys than bytes");
    }

    /// Replaces `old` with `new`, which must have the same tag. Returns `false` if `old` is not in
    /// the table.
    #[inline]
    pub fn replace(&self, guard: &Guard, old: HashIndexEntry, new: HashIndexEntry) -> bool {
        assert_eq!(old.tag(), new.tag(), "an entry of another key would not be found there");
        debug_assert!(old == new || !self.contains(guard, new));
        let place = self.array.load(guard).and_then(|array| array.locate(old));
        place.map(|place| place.put(new)).is_some()
    }

    /// Removes `entry`. Returns `false` if it is not in the table.
    pub fn remove(
        &self,
        counts: &mut TableOccupancy,
        sizing: TableSizeSeries,
        guard: &mut Guard,
        entry: HashIndexEntry,
    ) -> bool {
        let Some(array) = self.array.load(guard) else { return false };
        let Some(place) = array.locate(entry) else { return false };
        array.set_mark(guard, &place, 0);
        if place.clear() == VacantSlotState::Deleted {
            counts.deleted += 1;
        }
        counts.live -= 1;
        let buckets = array.bucket_count();
        if is_sparse(buckets, counts.live_entry_count()) {
            let fewer = sizing.bucket_count_with_headroom(counts.live_entry_count());
            if fewer < buckets {
                self.rebuild(counts, fewer, guard);
            }
        }
        true
    }

    /// Builds the smallest array that holds `entries`, or returns `None` if there are none.
    pub fn build_array(
        sizing: TableSizeSeries,
        entries: impl ExactSizeIterator<Item = HashIndexEntry>,
    ) -> Option<BucketArray> {
        let announced = entries.len();
        (announced > 0).then(|| {
            let array = BucketArray::new(sizing.bucket_count_for(announced));
            assert_eq!(array.fill(entries), announced, "the iterator knows its length");
            array
        })
    }

    /// Removes all entries. Returns the old array, which is no longer modified.
    pub fn clear<'g>(
        &'g self,
        counts: &mut TableOccupancy,
        guard: &'g Guard,
    ) -> Option<&'g BucketArray> {
        let array = self.array.load(guard);
        *counts = TableOccupancy::default();
        self.array.clear(guard);
        array
    }

    /// Publishes `array`, with `count` entries, in an empty table.
    pub fn restore(
        &self,
        counts: &mut TableOccupancy,
        guard: &Guard,
        array: BucketArray,
        count: usize,
    ) {
        assert!(counts.live == 0, "only an empty table is restored");
        assert!(count <= capacity(array.bucket_count()));
        counts.live = u32::try_from(count).expect("a table has fewer keys than bytes");
        counts.deleted = 0;
        self.array.replace(Some(array), guard);
    }

    /// Checks the invariants.
    #[cfg(test)]
    pub fn assert_invariants(&self, counts: &TableOccupancy, guard: &Guard) {
        let mut entries: Vec<u64> = self.entries(guard).map(HashIndexEntry::to_bits).collect();
        entries.sort_unstable();
        assert!(entries.is_sorted_by(|a, b| a < b), "an entry is there twice");
        assert_eq!(entries.len(), counts.live_entry_count());
        let Some(array) = self.array.load(guard) else { return };
        assert_eq!(array.assert_invariants(), counts.deleted());
        assert!(counts.live_entry_count() + counts.deleted() <= capacity(array.bucket_count()));
    }

    /// Moves all entries to a new array of `buckets` buckets, which has no DELETED slots.
    #[cold]
    fn rebuild(&self, counts: &mut TableOccupancy, buckets: usize, guard: &mut Guard) {
        assert!(counts.live_entry_count() < capacity(buckets), "there must be room for one more");
        let next = BucketArray::new(buckets);
        let moved = next.fill(self.entries(guard));
        assert_eq!(moved, counts.live_entry_count(), "the count of entries is wrong");
        if let Some(old) = self.array.load(guard) {
            next.copy_marks(old, guard);
        }
        counts.deleted = 0;
        self.array.replace(Some(next), guard);
        guard.repin();
    }
}
