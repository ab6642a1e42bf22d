//! Marks: a 5-bit number per key that the application can update at any time, for example whenever
//! the key is read.
//!
//! ```text
//!  bucket   │ slot 0 │ slot 1 │ … │ slot 7 │
//!  marks      byte 0: bit 0 of each slot's mark … byte 4: bit 4 of each slot's mark
//! ```
//!
//! Marks are stored as bit planes, and cost 0.8 bytes per key in an index that is three quarters
//! full. A bucket array does not allocate memory for marks until its first mark is set.
//!
//! Marks are only hints. Concurrent updates may be lost or have their bits mixed. A new key starts
//! with mark 0, unless its slot has just received a mark that was meant for a removed key.

use std::sync::atomic::{AtomicU8, Ordering};

use super::array::{BucketArray, OccupiedSlot};
use super::bucket::{Bucket, SLOTS};
use super::{HashIndexEntry, Index, KeyHash, Tag};
use crate::ids::Location;
use crate::reclaim::{Guard, pin};

/// The number of bits in the mark that is stored for each index slot.
const BITS: usize = 5;
/// The largest value that a mark can hold.
pub const MAX_MARK: u8 = (1 << BITS) - 1;

const _: () = assert!(SLOTS <= u8::BITS as usize, "a byte has a bit for each slot");

/// The marks for all slots of a bucket array. A mark is a small in-memory hint that the index keeps
/// for each key.
pub struct SlotMarks(Box<[[AtomicU8; BITS]]>);

impl SlotMarks {
    pub fn new(buckets: usize) -> SlotMarks {
        SlotMarks((0..buckets).map(|_| Default::default()).collect())
    }

    pub fn memory_usage(&self) -> usize {
        size_of_val(self) + size_of_val(&*self.0)
    }

    #[inline]
    pub fn get(&self, bucket: usize, slot: usize) -> u8 {
        let planes = self.0[bucket].iter().enumerate();
        planes
            .fold(0, |mark, (bit, plane)| mark | (plane.load(Ordering::Relaxed) >> slot & 1) << bit)
    }

    /// Sets a slot's mark. Only bits that differ are written, so that an unchanged mark does not
    /// invalidate CPU caches.
    #[inline]
    pub fn set(&self, bucket: usize, slot: usize, mark: u8) {
        let changed = self.get(bucket, slot) ^ mark;
        for (bit, plane) in self.0[bucket].iter().enumerate() {
            if changed >> bit & 1 == 1 {
                plane.fetch_xor(1 << slot, Ordering::Relaxed);
            }
        }
    }

    /// Maps every mark through the lookup table `mapping`.
    pub fn remap(&self, mapping: &[u8; MAX_MARK as usize + 1]) {
        for bucket in 0..self.0.len() {
            if self.0[bucket].iter().any(|plane| plane.load(Ordering::Relaxed) != 0)
                || mapping[0] != 0
            {
                for slot in 0..SLOTS {
                    self.set(bucket, slot, mapping[usize::from(self.get(bucket, slot))]);
                }
            }
        }
    }
}

impl BucketArray {
    pub fn marks<'g>(&'g self, guard: &'g Guard) -> Option<&'g SlotMarks> {
        self.marks.load(guard)
    }

    /// Returns the mark of the entry in the given slot.
    pub fn get_mark(&self, guard: &Guard, slot: &OccupiedSlot<'_>) -> u8 {
        self.marks(guard).map_or(0, |marks| marks.get(self.number_of(slot.bucket), slot.slot))
    }

    pub fn set_mark(&self, guard: &Guard, slot: &OccupiedSlot<'_>, mark: u8) {
        if self.marks(guard).is_none() {
            if mark == 0 {
                return;
            }
            self.marks.replace(Some(SlotMarks::new(self.bucket_count())), guard);
        }
        if let Some(marks) = self.marks(guard) {
            marks.set(self.number_of(slot.bucket), slot.slot, mark);
        }
    }

    /// Applies `change` to the mark of every entry with `tag`, without reading any record. There is
    /// rarely more than one such entry.
    #[inline]
    pub fn update_marks(&self, guard: &Guard, tag: Tag, change: impl Fn(u8) -> u8) {
        for bucket in self.probe_sequence(tag) {
            let view = bucket.load_slots();
            for slot in view.slots_with_tag(tag) {
                let place = OccupiedSlot { bucket, slot };
                let mark = self.get_mark(guard, &place);
                let changed = change(mark);
                if changed != mark {
                    self.set_mark(guard, &place, changed);
                }
            }
            if !view.has_ever_been_full() {
                break;
            }
        }
    }

    /// Copies each entry's mark from the array `old`.
    pub fn copy_marks(&self, old: &BucketArray, guard: &Guard) {
        let Some(marks) = old.marks(guard) else { return };
        for (number, slots) in old.lines.as_slice().iter().enumerate() {
            let view = Bucket::new(slots).load_slots();
            for slot in 0..SLOTS {
                let mark = marks.get(number, slot);
                if mark != 0
                    && let Some(place) = view.entry(slot).and_then(|entry| self.locate(entry))
                {
                    self.set_mark(guard, &place, mark);
                }
            }
        }
    }

    /// Resets all marks to 0 and frees their memory.
    pub fn reset_marks(&self, guard: &Guard) {
        self.marks.replace(None, guard);
    }

    /// Returns the index of `bucket` within this array.
    #[inline]
    fn number_of(&self, bucket: Bucket<'_>) -> usize {
        bucket.distance_from(Bucket::new(&self.lines.as_slice()[0]))
    }
}

impl Index {
    /// Applies `change` to a key's mark, the small application-defined value stored with its index
    /// entry. Does nothing if the key is not in the index.
    #[inline]
    pub fn update_mark(&self, guard: &Guard, hash: KeyHash, change: impl Fn(u8) -> u8) {
        if let Some(array) = self.table(hash.table()).bucket_array(guard) {
            array.update_marks(guard, hash.tag(), change);
        }
    }

    /// Returns the mark of the key whose newest record is at `location`, or `None` if there is no
    /// such key.
    #[inline]
    pub fn mark_for_location(
        &self,
        guard: &Guard,
        hash: KeyHash,
        location: Location,
    ) -> Option<u8> {
        let array = self.table(hash.table()).bucket_array(guard)?;
        let place = array.locate(HashIndexEntry::new(hash.tag(), location))?;
        Some(array.get_mark(guard, &place))
    }

    /// Maps every mark through the lookup table `mapping`, without taking a lock.
    pub fn remap_marks(&self, mapping: &[u8; MAX_MARK as usize + 1]) {
        for table in &self.tables {
            let guard = pin();
            let array = table.bucket_array(&guard);
            array
                .and_then(|array| array.marks(&guard))
                .into_iter()
                .for_each(|it| it.remap(mapping));
        }
    }

    /// Sets all marks to 0, and frees their memory.
    pub fn reset_marks(&self) {
        for table in &self.tables {
            let guard = pin();
            table.bucket_array(&guard).into_iter().for_each(|array| array.reset_marks(&guard));
        }
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn each_slot_has_a_mark_of_its_own() {
        let marks = SlotMarks::new(2);
        for slot in 0..SLOTS {
            marks.set(1, slot, slot as u8 * 4 + 3);
        }
        assert!((0..SLOTS).all(|slot| marks.get(1, slot) == slot as u8 * 4 + 3));
        assert!((0..SLOTS).all(|slot| marks.get(0, slot) == 0));
        marks.remap(&std::array::from_fn(|mark| mark as u8 / 2));
        assert!((0..SLOTS).all(|slot| marks.get(1, slot) == slot as u8 * 2 + 1));
    }
}
