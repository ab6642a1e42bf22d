//! This node's mapping from hash slots to the shards that own them.
//!
//! A split always moves slots to a shard with a higher number, so the mapping is the same
//! regardless of the order in which this node learns of splits.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU16, AtomicU32, Ordering};

use parking_lot::{Mutex, MutexGuard};

use crate::{META_GROUP, ShardCount, ShardId, ShardMap, Sharding, Slot};

#[derive(Debug)]
pub struct SlotOwners {
    most: OnceLock<ShardCount>,
    /// The owning shard of each slot. Every command reads this table, without taking a lock.
    owners: Box<[AtomicU16]>,
    /// The slot ownership organized by shard. Its lock is held while `owners` is updated.
    map: Mutex<Option<ShardMap>>,
    splits: AtomicU32,
}

impl Default for SlotOwners {
    fn default() -> SlotOwners {
        SlotOwners {
            most: OnceLock::new(),
            owners: (0..Slot::COUNT).map(|_| AtomicU16::new(1)).collect(),
            map: Mutex::default(),
            splits: AtomicU32::new(0),
        }
    }
}

impl SlotOwners {
    /// Returns the maximum number of shards, or `None` if this node does not belong to a cluster
    /// yet.
    #[inline]
    pub fn max_shards(&self) -> Option<ShardCount> {
        self.most.get().copied()
    }

    /// Sets the cluster's sharding scheme. Only the first call has an effect, because the scheme
    /// never changes.
    pub fn set_sharding(&self, sharding: Sharding) {
        if self.most.set(sharding.max_shards()).is_ok() {
            let first = sharding.initial_map();
            *self.lock() = Some(first);
            first.shards().for_each(|shard| self.note_owner(&first, shard));
        }
    }

    /// Records that these shards exist. Returns whether one of them is new.
    pub fn add_shards(&self, shards: impl IntoIterator<Item = ShardId>) -> bool {
        let mut map = self.lock();
        let Some(map) = map.as_mut() else { return false };
        let mut is_news = false;
        // Process the shards in reverse order, so that the owner of each slot is written only once.
        for shard in Vec::from_iter(shards).into_iter().rev() {
            if (1..=map.max_shards().get()).contains(&shard.0) && map.add_shard(shard) {
                self.note_owner(map, shard);
                // Increment the counter after updating the owners, so that a reader that saw the
                // old count checks the owner again.
                self.splits.fetch_add(1, Ordering::SeqCst);
                is_news = true;
            }
        }
        is_news
    }

    fn note_owner(&self, map: &ShardMap, shard: ShardId) {
        for slot in map.shard_slots(shard).into_iter().flatten() {
            self.owners[usize::from(slot)].store(shard.0, Ordering::SeqCst);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<ShardMap>> {
        self.map.lock()
    }

    /// Returns the map of existing shards, or `None` if this node does not belong to a cluster yet.
    pub fn shard_map(&self) -> Option<ShardMap> {
        *self.lock()
    }

    /// Returns whether `shard` is known to exist.
    pub fn has_shard(&self, shard: ShardId) -> bool {
        self.shard_map().is_some_and(|map| map.has_shard(shard))
    }

    /// Returns the shard that owns `slot`, or `None` if this node does not belong to a cluster yet.
    #[inline]
    pub fn shard_of(&self, slot: Slot) -> Option<ShardId> {
        self.max_shards()?;
        Some(self.owner_of(slot))
    }

    /// Returns the shard that owns `slot`. The result is meaningful only once this node belongs to
    /// a cluster.
    #[inline]
    pub fn owner_of(&self, slot: Slot) -> ShardId {
        ShardId(self.owners[usize::from(slot.number())].load(Ordering::SeqCst))
    }

    /// Returns the number of shard splits that this node has learned of.
    #[inline]
    pub fn split_count(&self) -> u32 {
        self.splits.load(Ordering::SeqCst)
    }
}

/// Returns the slots that `shard` retains after the shards in `split_off` were split from it, or
/// `None` for the meta group.
pub fn slots_after_splits(
    slots: &SlotOwners,
    shard: ShardId,
    split_off: &BTreeSet<ShardId>,
) -> Option<RangeInclusive<u16>> {
    let now = slots.shard_map().filter(|_| shard != META_GROUP)?;
    let mut own = now.sharding().initial_map();
    [shard].iter().chain(split_off).for_each(|shard| _ = own.add_shard(*shard));
    own.shard_slots(shard)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_moves_to_later_shards_in_any_order_of_the_news() {
        let last = Slot::new(Slot::COUNT - 1).unwrap();
        for order in [[22, 43], [43, 22]] {
            let slots = SlotOwners::default();
            assert!(!slots.add_shards([ShardId(43)]) && slots.shard_of(last).is_none());
            slots.set_sharding(Sharding::DEFAULT);
            assert_eq!(slots.shard_of(last), Some(ShardId(1)));
            for shard in order.map(ShardId) {
                let before = slots.split_count();
                assert!(
                    slots.add_shards([shard])
                        && !slots.add_shards([shard, ShardId(1), ShardId(1025)])
                );
                assert_eq!(slots.split_count(), before + 1);
            }
            for slot in 0..Slot::COUNT {
                let slot = Slot::new(slot).unwrap();
                assert_eq!(slots.owner_of(slot), slots.shard_map().unwrap().shard_of(slot));
            }
            assert_eq!(slots.owner_of(last), ShardId(43));
        }
    }
}
