//! One fixed-size layer of a Bloom filter. It uses double hashing: an item's bits are at
//! `first + n · step`, modulo the number of bits.

use std::ops::Range;

use super::MAX_HALVINGS;
use crate::module::ModuleBody;
use crate::murmur;

const SEED: u64 = 0xc6a4_a793_5bd1_e995;
#[expect(clippy::approx_constant, reason = "sizes are those of Redis only with its 15 digits")]
const LN_2: f64 = 0.693_147_180_559_945;
const LN_2_SQUARED: f64 = 0.480_453_013_918_201;
/// Upper bound for the capacity of a layer, so that the sum over all layers cannot overflow.
const MAX_CAPACITY: u64 = 1 << 50;

/// The two hashes from which all of an item's bit positions are derived.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fingerprint {
    first: u64,
    step: u64,
}

impl Fingerprint {
    pub fn for_item(item: &[u8]) -> Fingerprint {
        let first = murmur::hash(item, SEED);
        Fingerprint { first, step: murmur::hash(item, first) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Layer {
    /// The byte offset at which this layer starts in the concatenated bit arrays of all layers.
    pub start: usize,
    pub length: usize,
    pub items: u64,
    pub capacity: u64,
    pub error_rate: f64,
    /// Number of bits allocated per item of capacity.
    pub bits_per_item: f64,
}

impl Layer {
    /// Creates the smallest layer with this capacity and error rate, rounded up to 64-bit words.
    /// Size limits are not checked.
    pub fn new(capacity: u64, error_rate: f64) -> Layer {
        let bits_per_item = -error_rate.ln() / LN_2_SQUARED;
        let length = ((capacity as f64 * bits_per_item) as usize).max(1).div_ceil(64) * 8;
        Layer { start: 0, length, items: 0, capacity, error_rate, bits_per_item }
    }

    pub fn is_valid(&self) -> bool {
        self.length > 0
            && (self.items.max(1)..=MAX_CAPACITY).contains(&self.capacity)
            && (self.error_rate > 0.0 && self.error_rate < 1.0)
            && (1..=MAX_HALVINGS).contains(&(self.hash_function_count() as usize))
    }

    pub fn byte_range(&self) -> Range<usize> {
        self.start..self.start + self.length
    }

    pub fn bit_count(&self) -> u64 {
        self.length as u64 * 8
    }

    /// Returns the number of hash functions, which is the number of bits that each item sets.
    pub fn hash_function_count(&self) -> u32 {
        (self.bits_per_item * LN_2).ceil() as u32
    }

    pub fn contains<B: ModuleBody>(
        &self,
        body: &mut B,
        item: Fingerprint,
    ) -> Result<bool, B::Error> {
        let mut byte = [0];
        for (at, mask) in self.places(item) {
            body.read(at, &mut byte)?;
            if byte[0] & mask == 0 {
                return Ok(false);
            }
        }
        Ok(true)
    }

    pub fn insert<B: ModuleBody>(
        &mut self,
        body: &mut B,
        item: Fingerprint,
    ) -> Result<(), B::Error> {
        let mut byte = [0];
        for (at, mask) in self.places(item) {
            body.read(at, &mut byte)?;
            body.write(at, &[byte[0] | mask])?;
        }
        self.items += 1;
        Ok(())
    }

    /// Returns the positions of the bits that `item` hashes to. Each position is a byte offset in
    /// the filter's concatenated bit arrays and a bit mask within that byte.
    fn places(&self, item: Fingerprint) -> impl Iterator<Item = (usize, u8)> {
        (0..u64::from(self.hash_function_count())).map(move |number| {
            let bit = item.first.wrapping_add(number.wrapping_mul(item.step)) % self.bit_count();
            (self.start + (bit / 8) as usize, 1 << (bit % 8))
        })
    }
}
