//! A fixed-size array of buckets with linear probing.
//!
//! A search starts at the tag's home bucket and moves forward, wrapping around at the end, until it
//! reaches a bucket that has never been full:
//!
//! ```text
//!            tag 0x80… has home bucket 2 of 4           e = entry
//!                              ▼                        D = DELETED
//! ┌────────────┬────────────┬────────────┬─────────┐    . = EMPTY
//! │ e e . . .. │ e e e e e. │ e e e D e e│ e e . . │
//! └────────────┴────────────┴────────────┴─────────┘
//!                         no EMPTY slot ──▶ the search ends here
//! ```
//!
//! # Invariants
//! - An entry is in its tag's home bucket, or in a later one if all buckets in between have been
//!   full. The rules in [`bucket`](super::bucket) preserve this.
//! - An entry never moves within an array, so a reader that loads the slots one at a time finds
//!   every entry that exists for the duration of its search.
//! - An array is never modified after it has been replaced.

use super::bucket::{Bucket, SLOTS, VacantSlotState};
use super::entry::HashIndexEntry;
use super::hash::Tag;
use super::lines::AlignedBuckets;
use super::marks::SlotMarks;
use crate::ids::Location;
use crate::reclaim::{Guard, RcuCell};

/// A non-empty, fixed-size array of hash buckets. Only the writer may call methods that modify it.
pub struct BucketArray {
    pub(super) lines: AlignedBuckets,
    /// The application-defined 5-bit value (mark) of each entry. The storage is allocated when the
    /// first mark is set.
    pub(super) marks: RcuCell<SlotMarks>,
}

/// A slot that contains an entry.
pub struct OccupiedSlot<'a> {
    pub(super) bucket: Bucket<'a>,
    pub(super) slot: usize,
}

impl BucketArray {
    /// Creates an empty array with the given number of buckets.
    pub fn new(bucket_count: usize) -> BucketArray {
        assert!(bucket_count > 0, "a search needs a bucket to start at");
        BucketArray { lines: AlignedBuckets::new(bucket_count), marks: RcuCell::empty() }
    }

    #[inline]
    pub fn bucket_count(&self) -> usize {
        self.lines.len()
    }

    pub fn memory_usage(&self, guard: &Guard) -> usize {
        size_of_val(self)
            + self.lines.heap_bytes()
            + self.marks(guard).map_or(0, SlotMarks::memory_usage)
    }

    /// Calls `confirm` for the location of each entry with `tag`, and returns the first that it
    /// accepts.
    ///
    /// # Errors
    /// Returns the first error from `confirm` if no location is accepted.
    #[inline]
    pub fn find<E>(
        &self,
        tag: Tag,
        mut confirm: impl FnMut(Location) -> Result<bool, E>,
    ) -> Result<Option<Location>, E> {
        let mut failure = None;
        for bucket in self.probe_sequence(tag) {
            let view = bucket.load_slots();
            for entry in view.matches(tag) {
                match confirm(entry.location()) {
                    Ok(true) => return Ok(Some(entry.location())),
                    Ok(false) => {}
                    Err(error) => failure = failure.or(Some(error)),
                }
            }
            if !view.has_ever_been_full() {
                break;
            }
        }
        failure.map_or(Ok(None), Err)
    }

    /// Loads the home bucket of `tag` into the CPU cache.
    #[inline]
    pub fn prefetch_bucket(&self, tag: Tag) {
        if let Some(bucket) = self.probe_sequence(tag).next() {
            std::hint::black_box(bucket.is_empty(0));
        }
    }

    /// Returns the slot that holds `entry`, matching both its tag and its location.
    #[inline]
    pub fn locate(&self, entry: HashIndexEntry) -> Option<OccupiedSlot<'_>> {
        for bucket in self.probe_sequence(entry.tag()) {
            let view = bucket.load_slots();
            if let Some(slot) = view.position(entry) {
                return Some(OccupiedSlot { bucket, slot });
            }
            if !view.has_ever_been_full() {
                break;
            }
        }
        None
    }

    /// Inserts an entry into the first vacant slot of its probe sequence. Returns the previous
    /// state of that slot.
    #[inline]
    pub fn insert(&self, entry: HashIndexEntry) -> VacantSlotState {
        for bucket in self.probe_sequence(entry.tag()) {
            if let Some((slot, vacancy)) = bucket.load_slots().first_vacant_slot() {
                bucket.put(slot, entry);
                return vacancy;
            }
        }
        unreachable!("an array is replaced by a larger one before it is full")
    }

    /// Bulk-inserts entries that are approximately sorted by tag, and returns their count. No entry
    /// may ever have been removed from the array.
    ///
    /// An entry that is in order belongs directly after the previous one, or in its home bucket if
    /// that comes later, so one pass over the array suffices. Out-of-order entries are inserted
    /// individually.
    pub fn fill(&self, entries: impl Iterator<Item = HashIndexEntry>) -> usize {
        let all = self.lines.as_slice();
        let slots = all.len() * SLOTS;
        // All slots from the start of bucket `walked_from` up to slot `next` hold entries.
        let mut walked_from = 0;
        let mut next = 0;
        let mut count = 0;
        for entry in entries {
            count += 1;
            let home = entry.tag().home_bucket(all.len());
            if home * SLOTS > next {
                (walked_from, next) = (home, home * SLOTS);
            }
            while next < slots && !Bucket::new(&all[next / SLOTS]).is_empty(next % SLOTS) {
                next += 1;
            }
            if home < walked_from || next == slots {
                self.insert(entry);
            } else {
                Bucket::new(&all[next / SLOTS]).put(next % SLOTS, entry);
                next += 1;
            }
        }
        count
    }

    /// Iterates over all entries in approximate tag order. Entries that wrapped around the end of
    /// the array come first.
    pub fn entries(&self) -> impl Iterator<Item = HashIndexEntry> {
        self.lines.as_slice().iter().flat_map(|slots| {
            let view = Bucket::new(slots).load_slots();
            (0..SLOTS).filter_map(move |at| view.entry(at))
        })
    }

    #[inline]
    pub(super) fn probe_sequence(&self, tag: Tag) -> impl Iterator<Item = Bucket<'_>> {
        let all = self.lines.as_slice();
        let (before, from_home) = all.split_at(tag.home_bucket(all.len()));
        from_home.iter().chain(before).map(Bucket::new)
    }

    /// Checks the invariants. Returns the number of DELETED slots.
    #[cfg(test)]
    pub fn assert_invariants(&self) -> usize {
        let buckets: Vec<Bucket<'_>> = self.lines.as_slice().iter().map(Bucket::new).collect();
        for entry in self.entries() {
            let place = self.locate(entry).expect("a search finds every entry");
            let mut passed =
                self.probe_sequence(entry.tag()).take_while(|b| !b.ptr_eq(place.bucket));
            assert!(passed.all(|bucket| bucket.load_slots().has_ever_been_full()));
        }
        buckets.iter().map(|bucket| bucket.check_invariants_and_count_deleted()).sum()
    }
}

impl OccupiedSlot<'_> {
    /// Replaces the slot's entry with another that has the same tag.
    pub fn put(&self, entry: HashIndexEntry) {
        self.bucket.put(self.slot, entry);
    }

    /// Removes the entry. Returns the new state of the slot.
    pub fn clear(&self) -> VacantSlotState {
        self.bucket.clear(self.slot)
    }
}
