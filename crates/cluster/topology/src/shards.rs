//! Shards: contiguous ranges of slots, one for each Raft group with data.
//!
//! ```text
//!  slots   0 ─────── 5460 │ 5461 ────── 10922 │ 10923 ───── 16383       three shards
//!  shard         1        │         2         │         3
//! ```
//!
//! The maximum number of shards is chosen when the cluster is founded and never changes. A growing
//! cluster has fewer at first, see [`ShardMap`](crate::ShardMap). New nodes take over replicas of
//! whole shards, never single slots. Group 0 is the meta group, which owns no slot.
//!
//! # Invariants
//! - Every slot has exactly one shard.
//! - The sizes of two ranges differ by one slot at most.

use std::fmt;
use std::ops::RangeInclusive;

use crate::error::{Error, Result};
use crate::slot::Slot;

const SLOTS: u32 = Slot::COUNT as u32;

pub use aryavarth::ShardId;

pub const META_GROUP: ShardId = ShardId(0);

/// The maximum number of shards with data: 1 to 1024. Fixed for the life of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShardCount(u16);

/// The shard that executes a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// All keys are in this slot.
    Shard(ShardId, Slot),
    /// The keys are in several slots, which a command must not have, even if one shard owns them.
    CrossSlot,
    /// Any node may answer.
    NoKeys,
}

impl ShardCount {
    pub const MAX: ShardCount = ShardCount(1024);

    /// # Errors
    /// [`Error::ShardCount`] unless the number is between 1 and [`ShardCount::MAX`].
    pub fn new(count: u16) -> Result<ShardCount> {
        match (1..=Self::MAX.0).contains(&count) {
            true => Ok(ShardCount(count)),
            false => Err(Error::ShardCount { count }),
        }
    }

    pub const fn get(self) -> u16 {
        self.0
    }

    /// Ordered by their slots.
    pub fn shards(self) -> impl DoubleEndedIterator<Item = ShardId> + Clone {
        (1..=self.0).map(ShardId)
    }

    /// The range that contains a slot.
    pub fn range_of(self, slot: Slot) -> ShardId {
        // The greatest i with ⌊i · slots / shards⌋ ≤ slot, shards counted from 0.
        let before = ((u32::from(slot.number()) + 1) * u32::from(self.0) - 1) / SLOTS;
        ShardId(before as u16 + 1)
    }

    /// The slots of a range; `None` if there is no such range.
    pub fn slots_of_range(self, shard: ShardId) -> Option<RangeInclusive<u16>> {
        if !(1..=self.0).contains(&shard.0) {
            return None;
        }
        let start = |index: u16| (u32::from(index) * SLOTS / u32::from(self.0)) as u16;
        Some(start(shard.0 - 1)..=start(shard.0) - 1)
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
                let slots = count.slots_of_range(shard).unwrap();
                assert_eq!(*slots.start(), next);
                next = slots.end() + 1;
            }
            assert_eq!(next, Slot::COUNT);
        }
    }

    #[test]
    fn sizes_differ_by_one_at_most() {
        for count in counts() {
            let sizes = count.shards().map(|shard| count.slots_of_range(shard).unwrap().len());
            let (least, most) =
                sizes.fold((usize::MAX, 0), |(low, high), size| (low.min(size), high.max(size)));
            assert!(most - least <= 1, "{count} shards: {least} to {most} slots");
        }
    }

    #[test]
    fn the_shard_of_a_slot_has_it_in_its_range() {
        for count in counts() {
            for shard in count.shards() {
                let slots = count.slots_of_range(shard).unwrap();
                for number in [*slots.start(), *slots.end()] {
                    assert_eq!(count.range_of(Slot::new(number).unwrap()), shard);
                }
            }
        }
    }

    #[test]
    fn the_meta_group_owns_nothing() {
        let count = ShardCount::new(64).unwrap();
        assert_eq!(count.slots_of_range(META_GROUP), None);
        assert_eq!(count.slots_of_range(ShardId(65)), None);
    }
}
