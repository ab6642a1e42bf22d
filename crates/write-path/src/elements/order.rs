//! The uncommitted changes of elements in the order of their keys, for ranges and ranks.
//!
//! ```text
//!  batch       7        8        9, the open one
//!  changes     +b -e    +d -b    +f -d
//!  elements    a b c    a c d    a c f
//!                       ▲        ▲
//!                       │        what a command sees
//!                       what the store has, if it has applied batch 8
//! ```
//!
//! To count elements, a command needs to know which changes the store has applied already. The
//! store applies batches as a whole, and in order. So one search for an element that only batch 8
//! has added shows whether batch 8 is applied, and if so, batch 7 is, too.
//!
//! # Invariants
//! - `changes` contains exactly the elements that the open batch and the batches in flight change.

use std::collections::BTreeMap;
use std::ops::Bound;

use aryavarth::{Effect, Operation, OrderedView, WriteBatch};
use aryavarth_values::list::End;

use super::KEYSPACE;
use crate::BatchNumber;
use crate::overlay::Overlay;

/// Stands for no batch. The first one has number 1.
const NONE: BatchNumber = BatchNumber(0);

/// The uncommitted changes of elements in the order of their keys.
#[derive(Debug)]
pub struct ElementOrder {
    changes: BTreeMap<Box<[u8]>, Change>,
    /// The store has applied this batch, and all before it.
    applied: BatchNumber,
    /// The open batch, which the store has not applied.
    pub(super) open: BatchNumber,
    /// Whether a command has used the order since the last batch completed.
    pub(super) is_used: bool,
}

/// The uncommitted changes of one element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Change {
    /// The newest batch that changes the element.
    batch: BatchNumber,
    /// Whether the element exists after all changes.
    exists: bool,
    /// The batches that add or remove the element, the older one first. `None` if they are unknown,
    /// or if there are more than two.
    toggles: Option<[BatchNumber; 2]>,
}

impl ElementOrder {
    /// An order without changes. The store has applied all batches up to `applied`.
    pub(super) fn after(applied: BatchNumber) -> ElementOrder {
        ElementOrder { changes: BTreeMap::new(), applied, open: applied.next(), is_used: false }
    }

    /// Adds a change of the newest batch. `existed` is whether the element existed before, if that
    /// is known.
    pub(super) fn add(
        &mut self,
        batch: BatchNumber,
        key: &[u8],
        existed: Option<bool>,
        exists: bool,
    ) {
        let Some(change) = self.changes.get_mut(key) else {
            let toggled = |existed| if existed == exists { NONE } else { batch };
            let toggles = existed.map(|existed| [NONE, toggled(existed)]);
            self.changes.insert(key.into(), Change { batch, exists, toggles });
            return;
        };
        if change.exists != exists {
            change.toggles = match change.toggles {
                // Together, the changes of the batch neither add nor remove the element.
                Some([older, newer]) if newer == batch => Some([NONE, older]),
                Some([older, newer]) if older <= self.applied => Some([newer, batch]),
                _ => None,
            };
        }
        (change.batch, change.exists) = (batch, exists);
    }

    /// Adds the changes of a batch that is newer than all others. `overlay` belongs to it.
    pub(super) fn add_all(&mut self, number: BatchNumber, batch: &WriteBatch, overlay: &Overlay) {
        for (place, Operation { keyspace, key, effect }) in batch.operations().enumerate() {
            if keyspace == KEYSPACE {
                self.add(number, key, overlay.existed(place), effect != Effect::Remove);
            }
        }
    }

    /// Called when the store has applied a batch that changes the elements with these keys.
    pub(super) fn retire<'k>(&mut self, batch: BatchNumber, keys: impl Iterator<Item = &'k [u8]>) {
        self.applied = batch;
        for key in keys {
            if self.changes.get(key).is_some_and(|change| change.batch == batch) {
                self.changes.remove(key);
            }
        }
    }

    /// The key of the first change in a range that is not empty, or of the last one.
    pub fn next(&self, range: (Bound<&[u8]>, Bound<&[u8]>), end: End) -> Option<&[u8]> {
        let mut changes = self.changes.range::<[u8], _>(range);
        let next = if end == End::Left { changes.next() } else { changes.next_back() };
        next.map(|(key, _)| &**key)
    }

    /// The keys in a range whose elements exist either now or in `view`, but not in both. Also
    /// returns whether they exist now. The second key is excluded.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn differences(
        &self,
        view: &OrderedView<'_>,
        (from, to): (&[u8], &[u8]),
    ) -> aryavarth::Result<Vec<(&[u8], bool)>> {
        let mut version = Version { applied: self.applied, missing: self.open };
        let mut found = Vec::new();
        let range = (Bound::Included(from), Bound::Excluded(to));
        for (key, change) in self.changes.range::<[u8], _>(range) {
            if version.has(view, key, change)? != change.exists {
                found.push((&**key, change.exists));
            }
        }
        Ok(found)
    }
}

/// What is known of the batches that a version of the store contains.
struct Version {
    /// The version contains this batch, and all before it.
    applied: BatchNumber,
    /// The version does not contain this batch, nor any later one.
    missing: BatchNumber,
}

impl Version {
    /// Whether the version has a changed element. Searches for it only if that does not follow from
    /// what is known.
    fn has(
        &mut self,
        view: &OrderedView<'_>,
        key: &[u8],
        change: &Change,
    ) -> aryavarth::Result<bool> {
        let Some(toggles) = change.toggles else { return view.contains(key) };
        let missing = toggles.iter().filter(|batch| **batch >= self.missing).count();
        // Whether the version has the element if it contains all batches between the two known
        // ones.
        let expected = change.exists ^ (missing == 1);
        let only = match toggles.map(|batch| batch > self.applied && batch < self.missing) {
            [false, false] => return Ok(expected),
            [true, false] => Some(toggles[0]),
            [false, true] => Some(toggles[1]),
            [true, true] => None,
        };
        let has = view.contains(key)?;
        match only {
            Some(batch) if has == expected => self.applied = batch,
            Some(batch) => self.missing = batch,
            None => {}
        }
        Ok(has)
    }
}

#[cfg(test)]
mod tests {
    use aryavarth::{Keyspace, KvStore};

    use super::*;

    const KEYS: [&[u8]; 2] = [b"a", b"z"];

    /// Adds changes of the element `k`: the batch, and whether the element exists after it.
    fn toggles(existed: Option<bool>, changes: &[(u64, bool)]) -> Option<[u64; 2]> {
        let mut order = ElementOrder::after(BatchNumber(4));
        for (batch, exists) in changes {
            order.add(BatchNumber(*batch), b"k", existed, *exists);
        }
        let change = order.changes.values().next().unwrap();
        assert_eq!(Some((change.batch.0, change.exists)), changes.last().copied());
        change.toggles.map(|toggles| toggles.map(|batch| batch.0))
    }

    #[test]
    fn the_batches_that_add_or_remove_an_element_are_known() {
        assert_eq!(toggles(Some(true), &[(5, true), (6, true)]), Some([0, 0]));
        assert_eq!(toggles(Some(true), &[(5, true), (6, false)]), Some([0, 6]));
        assert_eq!(toggles(Some(false), &[(5, true), (5, false), (6, false)]), Some([0, 0]));
        assert_eq!(toggles(Some(false), &[(5, true), (6, false)]), Some([5, 6]));
        assert_eq!(toggles(Some(false), &[(5, true), (6, false), (6, true)]), Some([0, 5]));
        assert_eq!(toggles(Some(false), &[(5, true), (6, false), (7, true)]), None);
        assert_eq!(toggles(None, &[(5, true)]), None);
    }

    #[test]
    fn one_search_decides_for_all_elements_of_a_batch() {
        let store = KvStore::in_memory().unwrap();
        let elements = store.keyspace("elements", Keyspace::ordered()).unwrap();
        let mut order = ElementOrder::after(BatchNumber(4));
        for (batch, key) in [(5, "b"), (5, "c"), (6, "d"), (7, "e")] {
            order.add(BatchNumber(batch), key.as_bytes(), Some(false), true);
        }
        order.open = BatchNumber(7);
        let missing = |order: &ElementOrder| {
            let found = elements.in_order(|view| {
                let found = order.differences(view, (KEYS[0], KEYS[1]))?;
                assert!(found.iter().all(|(_, exists)| *exists));
                Ok(found.iter().map(|(key, _)| char::from(key[0])).collect::<String>())
            });
            found.unwrap()
        };
        assert_eq!(missing(&order), "bcde");
        // The store has `b`, from which follows that it also has `c`.
        elements.set("b", "").unwrap();
        assert_eq!(missing(&order), "de");
        elements.set("d", "").unwrap();
        assert_eq!(missing(&order), "e");
        order.retire(BatchNumber(5), [&b"b"[..], b"c"].into_iter());
        assert_eq!(missing(&order), "e");
        assert_eq!(order.changes.len(), 2);
    }
}
