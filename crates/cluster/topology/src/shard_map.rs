//! Tracks which shards exist and which slots each one owns.
//!
//! ```text
//!  slot range     1   2   3   4   5   6   7   8
//!  open shards    ●           ●       ●
//!  owning shard   1   1   1   4   4   6   6   6
//! ```
//!
//! The slots are divided into equal, numbered ranges, one for every shard that could ever exist. A
//! shard that exists is called *open*. It owns the range with its own number and all following
//! ranges up to the next open shard. A growing cluster starts with only shard 1. Splitting a shard
//! opens a number inside its ranges, and the new shard takes over from that range onward. A shard's
//! number therefore determines its first slot, and a range only ever moves to a higher-numbered
//! shard.
//!
//! # Invariants
//! - Every slot belongs to exactly one shard, and shard 1 is always open.
//! - Once opened, a shard stays open.

use std::fmt;
use std::ops::RangeInclusive;

use crate::shards::{META_GROUP, Route, ShardCount, ShardId};
use crate::slot::Slot;

const WORDS: usize = ShardCount::MAX.get() as usize / u64::BITS as usize;

/// Whether a cluster has a fixed number of shards or adds them as it grows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sharding {
    /// All shards are created when the cluster is bootstrapped.
    Fixed(ShardCount),
    /// The cluster starts with one shard and splits shards as nodes, data and load grow, up to this
    /// maximum.
    Growing(ShardCount),
}

/// The set of existing data shards, which determines the owner of every slot.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ShardMap {
    sharding: Sharding,
    /// Bitmap of the shards that exist, in which bit 0 represents shard 1.
    open: [u64; WORDS],
}

impl Sharding {
    pub const DEFAULT: Sharding = Sharding::Growing(ShardCount::MAX);

    /// Returns the maximum number of shards.
    pub fn max_shards(self) -> ShardCount {
        match self {
            Sharding::Fixed(count) | Sharding::Growing(count) => count,
        }
    }

    /// Returns the initial shard map for a new cluster.
    pub fn initial_map(self) -> ShardMap {
        let mut map = ShardMap { sharding: self, open: [0; WORDS] };
        match self {
            Sharding::Fixed(count) => count.shards().for_each(|shard| _ = map.add_shard(shard)),
            Sharding::Growing(_) => _ = map.add_shard(ShardId(1)),
        }
        map
    }
}

impl ShardMap {
    /// Returns the maximum number of shards.
    pub fn max_shards(&self) -> ShardCount {
        self.sharding.max_shards()
    }

    pub fn sharding(&self) -> Sharding {
        self.sharding
    }

    /// Creates a shard, which takes its slots from the preceding one. Returns `false` if it already
    /// existed.
    ///
    /// # Panics
    /// Panics if the shard number is not between 1 and the maximum.
    pub fn add_shard(&mut self, shard: ShardId) -> bool {
        assert!((1..=self.max_shards().get()).contains(&shard.0), "there is no shard {shard}");
        let (word, bit) = bit_position(shard);
        let was_closed = self.open[word] & bit == 0;
        self.open[word] |= bit;
        was_closed
    }

    pub fn has_shard(&self, shard: ShardId) -> bool {
        let (word, bit) = bit_position(shard);
        (1..=self.max_shards().get()).contains(&shard.0) && self.open[word] & bit != 0
    }

    pub fn count(&self) -> usize {
        self.open.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Iterates over the existing data shards in slot order.
    pub fn shards(self) -> impl DoubleEndedIterator<Item = ShardId> + Clone {
        let shards = std::iter::successors(Some(ShardId(1)), |shard| self.after(*shard));
        Vec::from_iter(shards).into_iter()
    }

    /// Returns the next existing shard after `shard`.
    fn after(&self, shard: ShardId) -> Option<ShardId> {
        let (mut word, bit) = bit_position(shard);
        let mut bits = self.open[word] & !(bit | (bit - 1));
        while bits == 0 {
            word += 1;
            bits = *self.open.get(word)?;
        }
        Some(shard_at(word, bits.trailing_zeros()))
    }

    /// Iterates over all Raft groups: the meta group first, then the data shards.
    pub fn groups(self) -> impl DoubleEndedIterator<Item = ShardId> + Clone {
        std::iter::once(META_GROUP).chain(self.shards())
    }

    pub fn shard_of(&self, slot: Slot) -> ShardId {
        let (mut word, bit) = bit_position(self.max_shards().range_for_slot(slot));
        let mut bits = self.open[word] & (bit | (bit - 1));
        // The loop terminates because shard 1 always exists.
        while bits == 0 {
            word -= 1;
            bits = self.open[word];
        }
        shard_at(word, bits.ilog2())
    }

    /// Returns the slots that a shard owns, or `None` for the meta group and for shards that do not
    /// exist.
    pub fn shard_slots(&self, shard: ShardId) -> Option<RangeInclusive<u16>> {
        let last = self.slot_range_ids(shard)?.next_back()?;
        Some(
            *self.max_shards().slots_in_range(shard)?.start()
                ..=*self.max_shards().slots_in_range(last)?.end(),
        )
    }

    /// Iterates over the numbers of the slot ranges that a shard owns. The first range has the same
    /// number as the shard itself.
    pub fn slot_range_ids(
        &self,
        shard: ShardId,
    ) -> Option<impl DoubleEndedIterator<Item = ShardId> + ExactSizeIterator + use<>> {
        if !self.has_shard(shard) {
            return None;
        }
        let end = self.after(shard).map_or(self.max_shards().get() + 1, |next| next.0);
        Some((shard.0..end).map(ShardId))
    }

    /// Returns the number of slot ranges that a shard owns, or 0 for the meta group and for shards
    /// that do not exist.
    pub fn slot_range_count(&self, shard: ShardId) -> u16 {
        self.slot_range_ids(shard).map_or(0, |numbers| numbers.len() as u16)
    }

    /// Determines which shard executes a command that accesses `keys`.
    pub fn route<'k>(&self, keys: impl IntoIterator<Item = &'k [u8]>) -> Route {
        let mut slots = keys.into_iter().map(Slot::for_key);
        let Some(slot) = slots.next() else { return Route::NoKeys };
        match slots.all(|other| other == slot) {
            true => Route::Shard(self.shard_of(slot), slot),
            false => Route::CrossSlot,
        }
    }
}

impl From<Sharding> for ShardMap {
    fn from(sharding: Sharding) -> ShardMap {
        sharding.initial_map()
    }
}

impl From<ShardCount> for ShardMap {
    fn from(count: ShardCount) -> ShardMap {
        Sharding::Fixed(count).initial_map()
    }
}

impl fmt::Debug for ShardMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "of {}: ", self.max_shards())?;
        f.debug_set().entries(self.shards().map(|shard| shard.0)).finish()
    }
}

fn shard_at(word: usize, bit: u32) -> ShardId {
    ShardId((word as u32 * u64::BITS + bit + 1) as u16)
}

fn bit_position(shard: ShardId) -> (usize, u64) {
    let index = usize::from(shard.0.wrapping_sub(1)) % (WORDS * u64::BITS as usize);
    (index / u64::BITS as usize, 1 << (index % u64::BITS as usize))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn growing(most: u16, opened: &[u16]) -> ShardMap {
        let mut map = Sharding::Growing(ShardCount::new(most).unwrap()).initial_map();
        opened.iter().for_each(|number| assert!(map.add_shard(ShardId(*number))));
        map
    }

    #[test]
    fn an_open_shard_owns_all_ranges_up_to_the_next() {
        let map = growing(8, &[6, 4]);
        assert_eq!(map.shards().collect::<Vec<_>>(), [1, 4, 6].map(ShardId));
        assert_eq!(map.shard_slots(ShardId(1)), Some(0..=6143));
        assert_eq!(map.shard_slots(ShardId(4)), Some(6144..=10239));
        assert_eq!(map.shard_slots(ShardId(6)), Some(10240..=16383));
        for closed in [0, 2, 5, 7, 8, 9, 1024, u16::MAX] {
            assert_eq!(map.shard_slots(ShardId(closed)), None, "{closed}");
        }
        assert_eq!(map.slot_range_ids(ShardId(4)).unwrap().len(), 2);
        assert_eq!(format!("{map:?}"), "of 8: {1, 4, 6}");
    }

    #[test]
    fn every_slot_is_in_the_range_of_its_shard() {
        for map in [growing(64, &[]), growing(64, &[64, 2]), growing(1024, &[512, 1024, 513])] {
            let mut next = 0;
            for shard in map.shards() {
                let slots = map.shard_slots(shard).unwrap();
                assert_eq!(*slots.start(), next);
                next = slots.end() + 1;
                for number in [*slots.start(), *slots.end()] {
                    assert_eq!(map.shard_of(Slot::new(number).unwrap()), shard);
                }
            }
            assert_eq!(next, Slot::COUNT);
        }
    }

    #[test]
    fn a_fixed_sharding_has_all_shards() {
        let count = ShardCount::new(1024).unwrap();
        let map = ShardMap::from(count);
        assert_eq!((map.count(), map.sharding()), (1024, Sharding::Fixed(count)));
        for shard in count.shards() {
            assert_eq!(map.shard_slots(shard), count.slots_in_range(shard));
        }
        assert_eq!(growing(2, &[2]).sharding(), Sharding::Growing(ShardCount::new(2).unwrap()));
    }

    #[test]
    fn opening_an_open_shard_changes_nothing() {
        let mut map = growing(8, &[5]);
        assert!(!map.add_shard(ShardId(5)) && map.add_shard(ShardId(2)));
        assert_eq!(map.count(), 3);
    }

    #[test]
    fn keys_of_one_slot_have_one_route() {
        let map = growing(64, &[]);
        let route = |keys: &[&str]| map.route(keys.iter().map(|key| key.as_bytes()));
        let slot = Slot::for_key(b"user");
        assert_eq!(route(&[]), Route::NoKeys);
        assert_eq!(route(&["{user}.a", "{user}.b", "user"]), Route::Shard(ShardId(1), slot));
        // Keys in different slots are rejected even if one shard owns both slots.
        assert_eq!(route(&["foo", "bar"]), Route::CrossSlot);
    }
}
