//! A hash bucket, whose slots occupy one cache line.
//!
//! ```text
//!          insert                   remove (bucket has been full)
//!   EMPTY ───────▶ entry ─────────────────────────────────────▶ DELETED
//!     ▲              │ ▲                                           │
//!     └──────────────┘ └───────────────────────────────────────────┘
//!   remove (bucket has never been full)          insert
//! ```
//!
//! # Invariants
//! - A slot holds 0 (EMPTY), 1 (DELETED) or the bits of an [`HashIndexEntry`].
//! - An entry goes into the first vacant slot, so the last slot is EMPTY until the bucket first
//!   fills up, and never again. It therefore records whether the bucket has ever been full.
//! - A bucket that has ever been full has no EMPTY slot. A search continues past such a bucket, and
//!   stops at any other.

use super::entry::HashIndexEntry;
use super::hash::Tag;
use super::sync::{AtomicU64, Ordering, fence};
use crate::ids::Location;

/// Number of slots per bucket. Model checking uses two, because it would not finish with eight.
pub const SLOTS: usize = if cfg!(loom) { 2 } else { 8 };
/// Marks an empty slot, which terminates a search.
pub const EMPTY: u64 = 0;
/// Marks a slot whose entry was removed. Searches continue past it.
const DELETED: u64 = 1;

const LAST: usize = SLOTS - 1;

/// The state of a slot without an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VacantSlotState {
    Empty,
    Deleted,
}

/// The slots of a bucket. Only the writer changes them, one at a time.
#[derive(Clone, Copy)]
pub struct Bucket<'a>(&'a [AtomicU64; SLOTS]);

impl<'a> Bucket<'a> {
    #[inline]
    pub fn new(slots: &'a [AtomicU64; SLOTS]) -> Bucket<'a> {
        Bucket(slots)
    }

    /// Returns a copy of the bucket's slots. The copy is not an atomic snapshot, but each slot's
    /// value is at least as recent as any value that the caller has already observed.
    #[inline]
    pub fn load_slots(self) -> BucketView {
        let view = BucketView(std::array::from_fn(|at| self.0[at].load(Ordering::Relaxed)));
        // Everything that the writer did before it stored these slots is visible from here on.
        fence(Ordering::Acquire);
        view
    }

    /// Returns whether slot `at` is EMPTY. Only the writer may rely on the result, because the load
    /// is relaxed.
    #[inline]
    pub fn is_empty(self, at: usize) -> bool {
        self.0[at].load(Ordering::Relaxed) == EMPTY
    }

    /// Writes `entry` to `slot`, which must either be occupied or be the first vacant slot.
    #[inline]
    pub fn put(self, slot: usize, entry: HashIndexEntry) {
        self.0[slot].store(entry.to_bits(), Ordering::Release);
    }

    /// Removes the entry in `slot`. Returns the new state of the slot.
    pub fn clear(self, slot: usize) -> VacantSlotState {
        let found = self.0[slot].load(Ordering::Relaxed);
        assert!(HashIndexEntry::from_bits(found).is_some(), "a vacancy cannot be cleared");
        let (left, bits) = if self.is_empty(LAST) {
            (VacantSlotState::Empty, EMPTY)
        } else {
            (VacantSlotState::Deleted, DELETED)
        };
        self.0[slot].store(bits, Ordering::Release);
        left
    }

    /// Returns the distance in buckets from `first`, which must be an earlier bucket of the same
    /// array.
    #[inline]
    pub fn distance_from(self, first: Bucket<'_>) -> usize {
        (self.0.as_ptr().addr() - first.0.as_ptr().addr()) / size_of_val(self.0)
    }

    /// Checks the invariants. Returns the number of DELETED slots.
    #[cfg(test)]
    pub fn check_invariants_and_count_deleted(self) -> usize {
        let view = self.load_slots();
        let count = |bits| view.0.iter().filter(|slot| **slot == bits).count();
        assert!(
            view.0
                .iter()
                .all(|bits| *bits <= DELETED || HashIndexEntry::from_bits(*bits).is_some())
        );
        assert!(if view.has_ever_been_full() { count(EMPTY) == 0 } else { count(DELETED) == 0 });
        count(DELETED)
    }

    /// Returns whether both values refer to the same bucket in memory.
    #[cfg(test)]
    pub fn ptr_eq(self, other: Bucket<'_>) -> bool {
        std::ptr::eq(self.0, other.0)
    }
}

pub struct BucketView([u64; SLOTS]);

impl BucketView {
    /// Iterates over the entries whose tag is `tag`.
    #[inline]
    pub fn matches(&self, tag: Tag) -> TagMatches<'_> {
        TagMatches { view: self, left: self.mask_of(tag) }
    }

    /// Iterates over the indexes of the slots whose tag is `tag`.
    #[inline]
    pub fn slots_with_tag(&self, tag: Tag) -> impl Iterator<Item = usize> + use<> {
        let mask = self.mask_of(tag);
        (0..SLOTS).filter(move |slot| mask >> slot & 1 == 1)
    }

    #[inline]
    fn mask_of(&self, tag: Tag) -> u32 {
        let wanted = tag.bits() << Location::BITS;
        // The XOR clears the tag bits if they match, so the result is a valid location only for a
        // matching entry.
        self.mask(|bits| (bits ^ wanted).wrapping_sub(2) < (1 << Location::BITS) - 2)
    }

    #[inline]
    pub fn position(&self, entry: HashIndexEntry) -> Option<usize> {
        first(self.mask(|bits| bits == entry.to_bits()))
    }

    #[inline]
    pub fn first_vacant_slot(&self) -> Option<(usize, VacantSlotState)> {
        let at = first(self.mask(|bits| bits <= DELETED))?;
        let vacancy =
            if self.0[at] == EMPTY { VacantSlotState::Empty } else { VacantSlotState::Deleted };
        Some((at, vacancy))
    }

    /// Returns whether the bucket has ever been full, in which case a search must continue past it.
    #[inline]
    pub fn has_ever_been_full(&self) -> bool {
        self.0[LAST] != EMPTY
    }

    #[inline]
    pub fn entry(&self, slot: usize) -> Option<HashIndexEntry> {
        HashIndexEntry::from_bits(self.0[slot])
    }

    /// Returns a bitmask of the slots that satisfy `passes`. All slots are tested, because that is
    /// cheaper than an unpredictable branch.
    #[inline]
    fn mask(&self, passes: impl Fn(u64) -> bool) -> u32 {
        self.0.iter().enumerate().fold(0, |mask, (at, bits)| mask | u32::from(passes(*bits)) << at)
    }
}

#[inline]
fn first(mask: u32) -> Option<usize> {
    (mask != 0).then(|| mask.trailing_zeros() as usize)
}

pub struct TagMatches<'a> {
    view: &'a BucketView,
    left: u32,
}

impl Iterator for TagMatches<'_> {
    type Item = HashIndexEntry;

    #[inline]
    fn next(&mut self) -> Option<HashIndexEntry> {
        let at = first(self.left)?;
        self.left &= self.left - 1;
        self.view.entry(at)
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    fn entry(tag: u64, location: u64) -> HashIndexEntry {
        HashIndexEntry::new(Tag::from_low_bits(tag), Location::from_bits(location))
    }

    fn empty() -> [AtomicU64; SLOTS] {
        std::array::from_fn(|_| AtomicU64::new(EMPTY))
    }

    #[test]
    fn vacancies_match_no_tag() {
        let slots = empty();
        let bucket = Bucket::new(&slots);
        assert_eq!(bucket.load_slots().matches(Tag::from_low_bits(0)).count(), 0);
        (0..SLOTS).for_each(|at| bucket.put(at, entry(1, 9)));
        bucket.clear(3);
        assert_eq!(bucket.load_slots().0[3], DELETED);
        assert_eq!(bucket.load_slots().matches(Tag::from_low_bits(0)).count(), 0);
        assert_eq!(bucket.load_slots().matches(Tag::from_low_bits(1)).count(), SLOTS - 1);
    }

    #[test]
    fn all_entries_with_a_tag_match_and_no_other() {
        let slots = empty();
        let bucket = Bucket::new(&slots);
        let largest = (1 << Location::BITS) - 1;
        let entries = [entry(5, 2), entry(4, 2), entry(5, 3), entry(0, 2), entry(5, largest)];
        entries.iter().enumerate().for_each(|(at, entry)| bucket.put(at, *entry));
        let matched: Vec<HashIndexEntry> =
            bucket.load_slots().matches(Tag::from_low_bits(5)).collect();
        assert_eq!(matched, [entries[0], entries[2], entries[4]]);
        assert!(bucket.load_slots().matches(Tag::from_low_bits(0)).eq([entries[3]]));
        assert_eq!(bucket.load_slots().position(entries[2]), Some(2));
        assert_eq!(bucket.load_slots().position(entry(5, 4)), None);
    }

    #[test]
    fn a_bucket_that_was_full_has_no_empty_slot_again() {
        let slots = empty();
        let bucket = Bucket::new(&slots);
        (0..LAST).for_each(|at| bucket.put(at, entry(1, 2 + at as u64)));
        assert!(!bucket.load_slots().has_ever_been_full());
        assert_eq!(bucket.clear(0), VacantSlotState::Empty);
        assert_eq!(bucket.load_slots().first_vacant_slot(), Some((0, VacantSlotState::Empty)));
        bucket.put(0, entry(1, 2));
        bucket.put(LAST, entry(1, 99));
        for at in (0..SLOTS).rev() {
            assert_eq!(bucket.clear(at), VacantSlotState::Deleted);
            assert!(bucket.load_slots().has_ever_been_full());
            assert_eq!(
                bucket.load_slots().first_vacant_slot(),
                Some((at, VacantSlotState::Deleted))
            );
        }
        assert!((0..SLOTS).all(|at| bucket.load_slots().entry(at).is_none()));
        assert!(!(0..SLOTS).any(|at| bucket.is_empty(at)));
    }

    #[test]
    #[should_panic(expected = "a vacancy cannot be cleared")]
    fn an_empty_slot_is_not_cleared() {
        Bucket::new(&empty()).clear(0);
    }
}
