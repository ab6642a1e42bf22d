//! Finds the newest operation on a key in an uncommitted batch.
//!
//! The first lookup builds the index, so plain `SET`s never pay for it.
//!
//! # Invariants
//! - The operations before `indexed` are in `slots`, each key with its newest one.
//! - `slots` is empty or a power of two, at most half full.

use aryavarth::{KeyspaceNumber, Operation, WriteBatch};
use xxhash_rust::xxh3::xxh3_64;

/// Number of operations that are compared one by one rather than indexed.
const FEW: usize = 4;
/// Slots kept between batches.
const SLOTS_KEPT: usize = 1 << 13;

/// A table from keys to operations of one batch.
#[derive(Debug, Default)]
pub struct Overlay {
    slots: Vec<u32>,
    indexed: usize,
}

impl Overlay {
    /// Whether it has allocated no memory.
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Called for the next batch, and after this one has lost operations.
    pub fn clear(&mut self) {
        if self.indexed > 0 {
            self.slots.fill(0);
        }
        self.indexed = 0;
        if self.slots.len() > SLOTS_KEPT {
            self.slots = Vec::new();
        }
    }

    /// The newest operation of `batch` on `key`.
    pub fn find(
        &mut self,
        batch: &WriteBatch,
        keyspace: KeyspaceNumber,
        key: &[u8],
    ) -> Option<usize> {
        if batch.len() - self.indexed > FEW {
            self.index(batch);
        }
        let newest = (self.indexed..batch.len()).rev();
        let found = newest.into_iter().find(|number| is_on(batch, *number, keyspace, key));
        found.or_else(|| {
            if self.indexed == 0 {
                return None;
            }
            let slot = self.slot(batch, keyspace, key);
            (self.slots[slot] as usize).checked_sub(1)
        })
    }

    fn index(&mut self, batch: &WriteBatch) {
        if batch.len() * 2 > self.slots.len() {
            let slots = (batch.len() * 4).next_power_of_two().max(64);
            self.slots.clear();
            self.slots.resize(slots, 0);
            self.indexed = 0;
        }
        for number in self.indexed..batch.len() {
            let Operation { keyspace, key, .. } = batch.operation(number);
            let slot = self.slot(batch, keyspace, key);
            self.slots[slot] = number as u32 + 1;
        }
        self.indexed = batch.len();
    }

    /// The slot of `key`, or the vacant one where it belongs. The same key of several keyspaces has
    /// the same hash, which only costs a few more steps.
    fn slot(&self, batch: &WriteBatch, keyspace: KeyspaceNumber, key: &[u8]) -> usize {
        let mask = self.slots.len() - 1;
        let mut slot = xxh3_64(key) as usize & mask;
        while let Some(number) = (self.slots[slot] as usize).checked_sub(1) {
            if is_on(batch, number, keyspace, key) {
                break;
            }
            slot = (slot + 1) & mask;
        }
        slot
    }
}

/// Whether operation `number` is on this key.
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

    proptest! {
        #[test]
        fn it_finds_what_a_map_would(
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
