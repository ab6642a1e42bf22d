//! Seeded random numbers for simulations (SplitMix64).
//!
//! Recorded seeds and golden outputs depend on the sequence, so it must never change. A published
//! generator, such as that of `fastrand`, may change between versions.

use std::ops::RangeInclusive;
use std::time::Duration;

/// A random number generator. The same seed gives the same numbers on all systems.
#[derive(Clone, Debug, Default)]
pub struct Random {
    state: u64,
}

impl Random {
    /// Creates a generator from `seed`.
    pub fn new(seed: u64) -> Random {
        Random { state: seed }
    }

    /// Creates a new generator that is seeded from this one.
    pub fn fork(&mut self) -> Random {
        Random::new(self.u64())
    }

    /// Returns a random `u64`.
    pub fn u64(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a random number less than `end`, which must not be 0.
    pub fn below(&mut self, end: u64) -> u64 {
        self.u64() % end
    }

    /// Returns a random number in `range`.
    pub fn within(&mut self, range: &RangeInclusive<u64>) -> u64 {
        range.start() + self.below(range.end() - range.start() + 1)
    }

    /// Returns a random duration in `range`, which is given in milliseconds.
    pub fn millis(&mut self, range: RangeInclusive<u64>) -> Duration {
        Duration::from_millis(self.within(&range))
    }

    /// Returns `true` with a probability of one half.
    pub fn coin_flip(&mut self) -> bool {
        self.u64() >> 63 == 1
    }

    /// Returns `true` with a probability of `per_mille` in 1000.
    pub fn chance(&mut self, per_mille: u64) -> bool {
        self.below(1000) < per_mille
    }

    /// Returns a random element of `items`, which must not be empty.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.below(items.len() as u64) as usize]
    }

    /// Returns up to `count` distinct elements of `items`, in random order.
    pub fn choose_multiple<T: Copy>(&mut self, count: usize, items: &[T]) -> Vec<T> {
        let mut rest = items.to_vec();
        let mut chosen = Vec::new();
        while chosen.len() < count && !rest.is_empty() {
            let place = self.below(rest.len() as u64) as usize;
            chosen.push(rest.remove(place));
        }
        chosen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sequence_of_a_seed_never_changes() {
        let mut random = Random::new(0);
        assert_eq!(random.u64(), 0xe220_a839_7b1d_cdaf);
        assert_eq!(random.u64(), 0x6e78_9e6a_a1b9_65f4);
    }
}
