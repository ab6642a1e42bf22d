//! Hashes a key to determine its table and tag in the index.
//!
//! ```text
//! 63          52 51                      28 27                         0
//! ┌─────────────┬──────────────────────────┬────────────────────────────┐
//! │ table: 12   │ tag: 24                  │ not used                   │
//! └─────────────┴──────────────────────────┴────────────────────────────┘
//! ```
//!
//! The tag is stored in the slot and also determines the key's home bucket, so a table can be
//! resized without reading any keys.
//!
//! Scan cursors and the order of keys expose the table and the tag. The hash must therefore be a
//! pseudorandom function, whose outputs reveal nothing about the seed. It is SipHash-1-3.

use siphasher::sip::SipHasher13;

/// Number of hash bits that select the table. Model checking uses only two tables.
const TABLE_BITS: u32 = if cfg!(loom) { 1 } else { 12 };
const TAG_BITS: u32 = 24;
/// A small index ignores this many low-order bits of the table number, so that it uses only 64
/// tables.
pub const SHARED_BITS: u32 = TABLE_BITS.saturating_sub(6);

/// A random seed for each store, so that an attacker cannot choose keys that collide in one bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashSeed(pub u64);

#[cfg(feature = "simulation")]
impl HashSeed {
    /// A test seed that masks each hash down to one table bit, two tag bits and one bit that the
    /// index does not store, so that every kind of collision occurs.
    pub const COLLIDING: HashSeed = HashSeed(1 << 52 | 3 << 28 | 1);
}

/// The hash of a key, computed with the store's seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyHash(u64);

impl KeyHash {
    #[inline]
    pub fn for_key(seed: HashSeed, key: &[u8]) -> KeyHash {
        let hash = SipHasher13::new_with_keys(seed.0, 0).hash(key);
        #[cfg(feature = "simulation")]
        if seed == HashSeed::COLLIDING {
            return KeyHash(hash & seed.0);
        }
        KeyHash(hash)
    }

    #[inline]
    pub fn table(self) -> TableNumber {
        TableNumber((self.0 >> (u64::BITS - TABLE_BITS)) as u16)
    }

    /// Returns the smallest hash that maps to `table`.
    pub fn first_in_table(table: TableNumber) -> KeyHash {
        KeyHash(u64::from(table.0) << (u64::BITS - TABLE_BITS))
    }

    /// Returns the part of the hash that is stored in an index slot.
    #[inline]
    pub fn tag(self) -> Tag {
        let high = (self.0 << TABLE_BITS) >> (u64::BITS - TAG_BITS);
        Tag(high as u32)
    }

    #[cfg(test)]
    pub fn from_parts(table: TableNumber, tag: Tag) -> KeyHash {
        let table = u64::from(table.0);
        let tag = u64::from(tag.0);
        KeyHash(table << (u64::BITS - TABLE_BITS) | tag << (u64::BITS - TABLE_BITS - TAG_BITS))
    }
}

/// Identifies a table of the hash index, from 0 to 4095.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TableNumber(u16);

impl TableNumber {
    /// Number of tables.
    pub const COUNT: usize = 1 << TABLE_BITS;
    pub const FIRST: TableNumber = TableNumber(0);

    pub fn new(number: usize) -> Option<TableNumber> {
        (number < Self::COUNT).then_some(TableNumber(number as u16))
    }

    pub fn all() -> impl ExactSizeIterator<Item = TableNumber> {
        (0..Self::COUNT as u16).map(TableNumber)
    }

    #[inline]
    pub fn get(self) -> usize {
        usize::from(self.0)
    }

    /// Returns this table number with its lowest `bits` bits cleared.
    #[inline]
    pub fn clear_low_bits(self, bits: u32) -> TableNumber {
        TableNumber(self.0 >> bits << bits)
    }
}

/// The 24 bits of a key's hash that its slot stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Tag(u32);

impl Tag {
    pub const BITS: u32 = TAG_BITS;

    /// Extracts a tag from the low 24 bits of `bits`.
    #[inline]
    pub fn from_low_bits(bits: u64) -> Tag {
        Tag(bits as u32 & ((1 << Self::BITS) - 1))
    }

    #[inline]
    pub fn bits(self) -> u64 {
        u64::from(self.0)
    }

    /// Returns the bucket at which probing for this tag starts, in a table of `bucket_count`
    /// buckets. The mapping preserves the order of tags.
    #[inline]
    pub fn home_bucket(self, bucket_count: usize) -> usize {
        debug_assert!(bucket_count as u64 <= 1 << (u64::BITS - Self::BITS));
        ((self.bits() * bucket_count as u64) >> Self::BITS) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_of_a_hash_are_its_high_bits_in_order() {
        let hash = KeyHash(0xabc1_2345_6fff_ffff);
        assert_eq!(hash.table(), TableNumber(0xabc));
        assert_eq!(hash.tag(), Tag(0x12_3456));
        assert_eq!(KeyHash::from_parts(hash.table(), hash.tag()).0, 0xabc1_2345_6000_0000);
    }

    #[test]
    fn the_hash_depends_on_key_and_seed() {
        // Checkpoints store tags derived from key hashes, so another function needs a new format.
        assert_eq!(KeyHash::for_key(HashSeed(0), b""), KeyHash(0xd1fb_a762_150c_532c));
        assert_ne!(KeyHash::for_key(HashSeed(1), b"a"), KeyHash::for_key(HashSeed(2), b"a"));
        assert_ne!(KeyHash::for_key(HashSeed(1), b"a"), KeyHash::for_key(HashSeed(1), b"b"));
    }

    #[test]
    fn homes_ascend_with_the_tag_and_reach_every_bucket() {
        for buckets in [1, 2, 3, 7, 400, 1 << 20] {
            let homes: Vec<usize> = (0..1 << 12)
                .map(|high| Tag::from_low_bits(high << 12).home_bucket(buckets))
                .collect();
            assert!(homes.is_sorted());
            assert_eq!(homes[0], 0);
            assert_eq!(Tag::from_low_bits(u64::MAX).home_bucket(buckets), buckets - 1);
        }
    }

    #[test]
    fn there_are_as_many_tables_as_numbers() {
        assert_eq!(TableNumber::all().len(), TableNumber::COUNT);
        assert!(TableNumber::new(TableNumber::COUNT).is_none());
        assert_eq!(TableNumber::new(4095), TableNumber::all().last());
    }
}
