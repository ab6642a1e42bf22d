//! Derives keys and values from a key number, so that the data read back from a store can be
//! verified.

use fastrand::Rng;

use crate::random::mix;

const POOL: usize = 1 << 20;
const SALT: u64 = 0x6a09_e667_f3bc_c908;

/// Minimum value size in bytes, which is enough to hold the key's number.
pub const MIN_VALUE: usize = 8;
/// Minimum key size in bytes, which is enough for two scrambled 64-bit words.
pub const MIN_KEY: usize = 16;

/// Generates keys and values of fixed sizes.
///
/// A key consists of its number scrambled into 16 bytes, followed by padding. A value starts with
/// the number of its key and, if there is room, its version. The remainder is incompressible.
pub struct Data {
    key_len: usize,
    value_len: usize,
    pool: Vec<u8>,
    /// The mean distance between the 64-bit prefixes of adjacent keys, or `None` if keys are not
    /// sorted by number.
    gap: Option<u64>,
}

impl Data {
    /// Creates a generator for keys and values with the given lengths in bytes.
    pub fn new(key_len: usize, value_len: usize) -> Self {
        assert!(key_len >= MIN_KEY && value_len >= MIN_VALUE, "keys or values too small");
        let mut rng = Rng::with_seed(SALT);
        let words = (POOL + value_len).div_ceil(8);
        let pool = (0..words).flat_map(|_| rng.u64(..).to_le_bytes()).collect();
        Self { key_len, value_len, pool, gap: None }
    }

    /// Creates a generator whose keys, numbered `0..keys`, sort in the order of their numbers.
    pub fn in_order(key_len: usize, value_len: usize, keys: u64) -> Self {
        Self { gap: Some(u64::MAX / keys), ..Self::new(key_len, value_len) }
    }

    /// Returns the combined size of one key and its value, in bytes.
    pub fn pair_len(&self) -> usize {
        self.key_len + self.value_len
    }

    /// Writes key number `i` to `out`.
    pub fn key<'a>(&self, i: u64, out: &'a mut Vec<u8>) -> &'a [u8] {
        out.resize(self.key_len, b'.');
        let first = match self.gap {
            None => mix(i),
            // Ordered keys are spaced `gap` apart. Add a random offset smaller than `gap`, so that
            // they look as random as unordered keys.
            Some(gap) => i * gap + ((u128::from(mix(i)) * u128::from(gap)) >> 64) as u64,
        };
        out[..8].copy_from_slice(&first.to_be_bytes());
        out[8..16].copy_from_slice(&mix(i ^ SALT).to_be_bytes());
        out
    }

    /// Writes the value of key number `i` at `version` to `out`.
    pub fn value<'a>(&self, i: u64, version: u32, out: &'a mut Vec<u8>) -> &'a [u8] {
        let from = (mix(i ^ u64::from(version)) as usize) % POOL;
        out.clear();
        out.extend_from_slice(&self.pool[from..from + self.value_len]);
        out[..8].copy_from_slice(&i.to_le_bytes());
        if let Some(place) = out.get_mut(8..12) {
            place.copy_from_slice(&version.to_le_bytes());
        }
        out
    }

    /// Returns whether `value` has the expected length and belongs to key number `i`.
    pub fn matches(&self, i: u64, value: &[u8]) -> bool {
        value.len() == self.value_len && value[..8] == i.to_le_bytes()
    }

    /// Returns the key number embedded in `value`.
    pub fn number(value: &[u8]) -> Option<u64> {
        value.get(..8)?.try_into().ok().map(u64::from_le_bytes)
    }

    /// Returns the version embedded in `value`, if it is long enough to hold one.
    pub fn version(value: &[u8]) -> Option<u32> {
        value.get(8..12)?.try_into().ok().map(u32::from_le_bytes)
    }

    /// Returns whether `value` is byte-for-byte the value of key `i` at its embedded version.
    pub fn is_intact(&self, i: u64, value: &[u8]) -> bool {
        let version = Self::version(value).unwrap_or_default();
        let mut expected = Vec::new();
        self.matches(i, value)
            && (value.len() < 12 || self.value(i, version, &mut expected) == value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_answer_for_their_key_only() {
        let data = Data::new(16, 100);
        let mut value = Vec::new();
        data.value(7, 3, &mut value);
        assert!(data.matches(7, &value) && data.is_intact(7, &value));
        assert!(!data.matches(8, &value));
        assert_eq!((Data::number(&value), Data::version(&value)), (Some(7), Some(3)));
        value[50] ^= 1;
        assert!(!data.is_intact(7, &value));
    }

    #[test]
    fn keys_have_their_length() {
        let mut key = Vec::new();
        assert_eq!(Data::new(64, 8).key(1, &mut key).len(), 64);
    }

    #[test]
    fn keys_can_have_the_order_of_their_numbers() {
        let data = Data::in_order(16, 8, 1000);
        let mut key = Vec::new();
        let keys: Vec<_> = (0..1000).map(|i| data.key(i, &mut key).to_vec()).collect();
        assert!(keys.is_sorted_by(|a, b| a < b));
    }
}
