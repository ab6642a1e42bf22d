//! A hash index that finds the newest operation on a key in an uncommitted batch.
//!
//! The index is built lazily by lookups, so plain `SET`s never pay for it.
//!
//! # Invariants
//! - For the operations before `indexed`, `slots` maps each key to its newest operation.
//! - `slots` is either empty, or has a power-of-two length and is at most half full.

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use aryavarth::{KeyspaceNumber, Operation, WriteBatch};
use siphasher::sip::SipHasher13;

/// Maximum number of operations in a batch that is scanned linearly instead of being indexed.
const FEW: usize = 4;
/// Maximum number of hash slots retained for the next batch.
const SLOTS_KEPT: usize = 1 << 13;

/// A hash table that maps keys to their newest operation in one batch.
#[derive(Debug, Default)]
pub struct Overlay {
    slots: Vec<u32>,
    indexed: usize,
    /// The keyspaces of the indexed operations, as a union of [`keyspace_bit`]s. A batch often
    /// changes only elements, and the keys of their collections then need not be hashed.
    keyspaces: u64,
}

impl Overlay {
    /// Returns whether the table has not allocated any memory.
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Resets the index, either for a new batch or after operations were removed from the current
    /// one.
    pub fn clear(&mut self) {
        if self.indexed > 0 {
            // Shrink the table, so that one large batch does not slow down every later reset.
            self.slots.truncate(table_length(self.indexed));
            self.slots.fill(0);
        }
        self.indexed = 0;
        self.keyspaces = 0;
        if self.slots.capacity() > SLOTS_KEPT {
            self.slots = Vec::new();
        }
    }

    /// Returns the index of the newest operation on `key` in `batch`.
    pub fn find(
        &mut self,
        batch: &WriteBatch,
        keyspace: KeyspaceNumber,
        key: &[u8],
    ) -> Option<usize> {
        self.find_with_hash(batch, keyspace, key, &mut None)
    }

    /// Searches like [`find`](Self::find), but caches the key's hash in `hash`, so that a search
    /// through several batches computes it at most once.
    pub fn find_with_hash(
        &mut self,
        batch: &WriteBatch,
        keyspace: KeyspaceNumber,
        key: &[u8],
        hash: &mut Option<u64>,
    ) -> Option<usize> {
        if batch.len() <= FEW {
            return (0..batch.len()).rfind(|number| is_on(batch, *number, keyspace, key));
        }
        self.index(batch);
        if self.keyspaces & keyspace_bit(keyspace) == 0 {
            return None;
        }
        let hash = *hash.get_or_insert_with(|| hash_key(keyspace, key));
        (self.slots[self.slot(batch, keyspace, key, hash)] as usize).checked_sub(1)
    }

    /// Like [`find`](Overlay::find), but ignores the operations before index `first`. If this
    /// returns `None`, the caller must append an operation on `key` to `batch`. That operation is
    /// indexed in advance, so that its key is hashed only once.
    pub fn find_or_index_next(
        &mut self,
        batch: &WriteBatch,
        keyspace: KeyspaceNumber,
        key: &[u8],
        first: usize,
    ) -> Option<usize> {
        if batch.len() <= FEW {
            return (first..batch.len()).rfind(|number| is_on(batch, *number, keyspace, key));
        }
        self.index(batch);
        let slot = self.slot(batch, keyspace, key, hash_key(keyspace, key));
        let found = (self.slots[slot] as usize).checked_sub(1).filter(|number| *number >= first);
        if found.is_none() {
            self.indexed += 1;
            self.slots[slot] = self.indexed as u32;
            self.keyspaces |= keyspace_bit(keyspace);
        }
        found
    }

    #[inline]
    fn index(&mut self, batch: &WriteBatch) {
        if batch.len() * 2 >= self.slots.len() {
            self.slots.clear();
            self.slots.resize(table_length(batch.len()), 0);
            self.indexed = 0;
        }
        for number in self.indexed..batch.len() {
            let Operation { keyspace, key, .. } = batch.operation(number);
            let slot = self.slot(batch, keyspace, key, hash_key(keyspace, key));
            self.slots[slot] = number as u32 + 1;
            self.keyspaces |= keyspace_bit(keyspace);
        }
        self.indexed = batch.len();
    }

    /// Returns the slot that holds `key`, or the vacant slot where it belongs.
    fn slot(&self, batch: &WriteBatch, keyspace: KeyspaceNumber, key: &[u8], hash: u64) -> usize {
        let mask = self.slots.len() - 1;
        let mut slot = hash as usize & mask;
        while let Some(number) = (self.slots[slot] as usize).checked_sub(1) {
            if is_on(batch, number, keyspace, key) {
                break;
            }
            slot = (slot + 1) & mask;
        }
        slot
    }
}

/// Hashes a key under a secret that all overlays of the process share.
fn hash_key(keyspace: KeyspaceNumber, key: &[u8]) -> u64 {
    static SECRET: LazyLock<[u64; 2]> =
        LazyLock::new(|| [0_u8, 1].map(|half| RandomState::new().hash_one(half)));
    let [first, second] = *SECRET;
    SipHasher13::new_with_keys(first, second ^ u64::from(keyspace.0)).hash(key)
}

/// Returns a bit that stands for `keyspace`. Several keyspaces may share a bit.
fn keyspace_bit(keyspace: KeyspaceNumber) -> u64 {
    1_u64.rotate_left(u32::from(keyspace.0))
}

/// Returns the number of slots to use for a batch with this many operations.
fn table_length(operations: usize) -> usize {
    (operations * 4).next_power_of_two().max(64)
}

/// Returns whether the operation at index `number` targets `key` in `keyspace`.
#[inline]
fn is_on(batch: &WriteBatch, number: usize, keyspace: KeyspaceNumber, key: &[u8]) -> bool {
    let operation = batch.operation(number);
    operation.key == key && operation.keyspace == keyspace
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_table_follows_the_size_of_the_batches() {
        let mut overlay = Overlay::default();
        for (operations, slots) in [(200_u8, 1024), (10, 64), (100, 512)] {
            let mut batch = WriteBatch::new();
            for key in 0..operations {
                batch.in_keyspace(KeyspaceNumber::DEFAULT).set([key], "x");
            }
            assert_eq!(overlay.find(&batch, KeyspaceNumber::DEFAULT, &[7]), Some(7));
            overlay.clear();
            assert_eq!(overlay.slots, vec![0; slots]);
        }
    }

    #[test]
    fn crafted_keys_do_not_form_long_probe_sequences() {
        let mut batch = WriteBatch::new();
        let keys = (0..u32::MAX).map(u32::to_le_bytes);
        let colliding = keys.filter(|key| xxhash_rust::xxh3::xxh3_64(key) % 2048 < 16);
        for (number, key) in (0..256).zip(colliding) {
            batch.in_keyspace(KeyspaceNumber::DEFAULT).set(key, "x");
            batch.in_keyspace(KeyspaceNumber(number)).set("in each keyspace", "x");
        }
        let mut overlay = Overlay::default();
        overlay.index(&batch);
        assert_eq!(overlay.slots.len(), 2048);
        assert!(overlay.slots.split(|slot| *slot == 0).all(|run| run.len() < 64));
    }

    proptest! {
        #[test]
        fn lookups_agree_with_a_hash_map(
            steps in prop::collection::vec((0_u16..2, 0_u8..20, prop::bool::ANY), 0..400),
        ) {
            let mut overlay = Overlay::default();
            let mut batch = WriteBatch::new();
            let mut model = HashMap::new();
            for (keyspace, key, ask) in steps {
                let keyspace = KeyspaceNumber(keyspace);
                if ask {
                    let expected = model.get(&(keyspace, key)).copied();
                    prop_assert_eq!(overlay.find(&batch, keyspace, &[key]), expected);
                } else {
                    model.insert((keyspace, key), batch.len());
                    batch.in_keyspace(keyspace).set([key], "x");
                }
            }
            batch.clear();
            overlay.clear();
            prop_assert_eq!(overlay.find(&batch, KeyspaceNumber::DEFAULT, &[1]), None);
        }
    }
}
