//! Shards, each of which is a contiguous range of slots replicated by one Raft group.
//!
//! ```text
//!  slots   0 ─────── 5460 │ 5461 ────── 10922 │ 10923 ───── 16383       three shards
//!  shard         1        │         2         │         3
//! ```
//!
//! The maximum number of shards is chosen when the cluster is bootstrapped and never changes. A
//! growing cluster starts with fewer; see [`ShardMap`](crate::ShardMap). New nodes take over
//! replicas of whole shards, never individual slots. Group 0 is the meta group, which owns no
//! slots.
//!
//! # Invariants
//! - Every slot belongs to exactly one shard.
//! - Any two ranges differ in size by at most one slot.

use std::fmt;
use std::ops::RangeInclusive;

use crate::error::{Error, Result};
use crate::slot::Slot;

const SLOTS: u32 = Slot::COUNT as u32;

pub use aryavarth::ShardId;

pub const META_GROUP: ShardId = ShardId(0);

/// The maximum number of data shards, from 1 to 1024. It is fixed for the lifetime of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShardCount(u16);

/// The result of routing a command by its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// All keys hash to this slot, which is owned by this shard.
    Shard(ShardId, Slot),
    /// The keys hash to different slots. This is not allowed, even if one shard owns them all.
    CrossSlot,
    /// The command has no keys, so any node can execute it.
    NoKeys,
}

impl ShardCount {
    pub const MAX: ShardCount = ShardCount(1024);

    /// Creates a validated shard count.
    ///
    /// # Errors
    /// Returns [`Error::ShardCount`] unless `count` is between 1 and [`ShardCount::MAX`].
    pub fn new(count: u16) -> Result<ShardCount> {
        match (1..=Self::MAX.0).contains(&count) {
            true => Ok(ShardCount(count)),
            false => Err(Error::ShardCount { count }),
        }
    }

    pub const fn get(self) -> u16 {
        self.0
    }

    /// Iterates over all possible shard ids in slot order.
    pub fn shards(self) -> impl DoubleEndedIterator<Item = ShardId> + Clone {
        (1..=self.0).map(ShardId)
    }

    /// Returns the number of the slot range that contains `slot`.
    pub fn range_for_slot(self, slot: Slot) -> ShardId {
        // Find the greatest zero-based range index i such that ⌊i · slots / shards⌋ ≤ slot.
        let before = ((u32::from(slot.number()) + 1) * u32::from(self.0) - 1) / SLOTS;
        ShardId(before as u16 + 1)
    }

    /// Returns the slots in the range with the given number, or `None` if there is no such range.
    pub fn slots_in_range(self, range_number: ShardId) -> Option<RangeInclusive<u16>> {
        if !(1..=self.0).contains(&range_number.0) {
            return None;
        }
        let start = |index: u16| (u32::from(index) * SLOTS / u32::from(self.0)) as u16;
        Some(start(range_number.0 - 1)..=start(range_number.0) - 1)
    }
}

impl fmt::Display for ShardCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts() -> impl Iterator<Item = ShardCount> {
        (1..=1024).map(|count| ShardCount::new(count).unwrap())
    }

    #[test]
    fn bounds_of_the_count() {
        assert_eq!(ShardCount::new(0), Err(Error::ShardCount { count: 0 }));
        assert_eq!(ShardCount::new(1025), Err(Error::ShardCount { count: 1025 }));
        assert_eq!(ShardCount::new(1024), Ok(ShardCount::MAX));
    }

    #[test]
    fn ranges_follow_one_another_and_cover_all_slots() {
        for count in counts() {
            let mut next = 0;
            for shard in count.shards() {
                let slots = count.slots_in_range(shard).unwrap();
                assert_eq!(*slots.start(), next);
                next = slots.end() + 1;
            }
            assert_eq!(next, Slot::COUNT);
        }
    }

    #[test]
    fn sizes_differ_by_one_at_most() {
        for count in counts() {
            let sizes = count.shards().map(|shard| count.slots_in_range(shard).unwrap().len());
            let (least, most) =
                sizes.fold((usize::MAX, 0), |(low, high), size| (low.min(size), high.max(size)));
            assert!(most - least <= 1, "{count} shards: {least} to {most} slots");
        }
    }

    #[test]
    fn the_shard_of_a_slot_has_it_in_its_range() {
        for count in counts() {
            for shard in count.shards() {
                let slots = count.slots_in_range(shard).unwrap();
                for number in [*slots.start(), *slots.end()] {
                    assert_eq!(count.range_for_slot(Slot::new(number).unwrap()), shard);
                }
            }
        }
    }

    #[test]
    fn the_meta_group_owns_nothing() {
        let count = ShardCount::new(64).unwrap();
        assert_eq!(count.slots_in_range(META_GROUP), None);
        assert_eq!(count.slots_in_range(ShardId(65)), None);
    }
}
