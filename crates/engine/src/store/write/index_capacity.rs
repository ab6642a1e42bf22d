//! Rejects writes that would overflow an ordered index, before they are logged.

use crate::error::{Error, Result};
use crate::ids::KeyspaceNumber;
use crate::log::{Operation, WriteEffect};
use crate::reclaim::pin;
use crate::store::contents::{StoreContents, retry_if_file_missing};

/// The exact capacity check is skipped if an index has room for all the keys in a batch plus this
/// many more. This margin far exceeds the number of keys that can be in flight.
const AMPLE: u64 = 1 << 26;

impl StoreContents {
    /// Checks that all of a batch's keyspaces exist and that their indexes have capacity for its
    /// new keys.
    ///
    /// `is_new` receives an operation and its index, and returns whether it creates a key.
    /// `in_flight` returns the number of keys that earlier writes may still add.
    ///
    /// # Errors
    /// Returns [`Error::NoKeyspace`] or [`Error::KeyspaceFull`] if a check fails, or any error from
    /// `is_new`.
    pub fn check_keyspaces_and_capacity<'o>(
        &self,
        operations: impl ExactSizeIterator<Item = Operation<'o>> + Clone,
        is_new: impl Fn(usize, Operation<'o>) -> Result<bool>,
        in_flight: impl Fn(KeyspaceNumber) -> usize,
    ) -> Result<()> {
        let enough = AMPLE + operations.len() as u64;
        let mut scarce: Vec<(KeyspaceNumber, u64)> = Vec::new();
        let mut last = KeyspaceNumber::DEFAULT;
        for Operation { keyspace: number, .. } in operations.clone() {
            if number == KeyspaceNumber::DEFAULT || number == last {
                continue;
            }
            last = number;
            let room = self.keyspace(number, &pin())?.index.remaining_capacity();
            if room < enough && scarce.iter().all(|(other, _)| *other != number) {
                scarce.push((number, room));
            }
        }
        for (number, room) in scarce {
            let mut new = 0;
            for (place, operation) in operations.clone().enumerate() {
                let is_set =
                    operation.keyspace == number && operation.effect != WriteEffect::Remove;
                new += u64::from(is_set && is_new(place, operation)?);
            }
            if new > 0 && new + in_flight(number) as u64 > room {
                return Err(Error::KeyspaceFull { number });
            }
        }
        Ok(())
    }

    /// Checks that the indexes have capacity for the new keys of a batch that will be logged later.
    ///
    /// # Errors
    /// Returns [`Error::KeyspaceFull`] or [`Error::NoKeyspace`] if the check fails, or any error
    /// from [`find`](StoreContents::find).
    pub fn check_index_capacity<'o>(
        &self,
        operations: impl ExactSizeIterator<Item = Operation<'o>> + Clone,
    ) -> Result<()> {
        let is_new = |_: usize, operation: Operation<'o>| -> Result<bool> {
            let Operation { keyspace, key, .. } = operation;
            let guard = pin();
            let keyspace = self.keyspace(keyspace, &guard)?;
            let found = retry_if_file_missing(|| self.find(&guard, keyspace, self.hash(key), key))?;
            Ok(found.is_none())
        };
        self.check_keyspaces_and_capacity(operations, is_new, |_| 0)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use super::*;
    use crate::disk::sim::{CrashPlan, SimDisk};
    use crate::options::{Durability, Options};
    use crate::ordered::{Limits, with_limits};
    use crate::store::write::batch::WriteBatch;
    use crate::store::{Keyspace, KvStore};

    const LIMITS: Limits = Limits { keys: 320, ..Limits::MAX };
    /// Number of keys that writes may add.
    const MAX_KEYS: u64 = 310;

    fn open(disk: &SimDisk, durability: Durability) -> (KvStore, Keyspace) {
        let options = Options::tiny_for_tests().durability(durability).disk(Arc::new(disk.clone()));
        let store = KvStore::open_with("/store", options).unwrap();
        let keys = store.keyspace("keys", Keyspace::ordered()).unwrap();
        (store, keys)
    }

    fn is_full<T>(outcome: Result<T>) -> bool {
        matches!(outcome, Err(Error::KeyspaceFull { .. }))
    }

    fn check_refusals(durability: Durability) {
        let (store, keys) = open(&SimDisk::new(), durability);
        let first_refused = (0..1_000_u64).find(|n| keys.set(n.to_be_bytes(), "1").is_err());
        assert_eq!(first_refused, Some(MAX_KEYS));
        assert!(is_full(keys.set("new", "1")));
        let old = 0_u64.to_be_bytes();
        let mut batch = WriteBatch::new();
        batch.set("elsewhere", "1").in_keyspace(&keys).set(old, "2").set("new", "1");
        assert!(is_full(store.write(&batch)));
        assert_eq!((store.len(), keys.len()), (0, MAX_KEYS), "nothing of the batch was written");
        assert_eq!(keys.get(old).unwrap().as_deref(), Some(&b"1"[..]));

        keys.set(old, "2").unwrap();
        store.set("elsewhere", "1").unwrap();
        store.compact().unwrap();
        assert!(is_full(keys.set("new", "1")));
        assert!(keys.remove(old).unwrap());
        keys.set("new", "1").unwrap();
        assert_eq!(keys.len(), MAX_KEYS);
    }

    #[test]
    fn a_full_index_refuses_new_keys_and_nothing_else() {
        let durabilities = [Durability::Always, Durability::Os];
        with_limits(LIMITS, || durabilities.into_iter().for_each(check_refusals));
    }

    #[test]
    fn a_store_with_a_full_index_is_recovered_whatever_was_removed() {
        with_limits(LIMITS, || {
            let disk = SimDisk::new();
            let (store, keys) = open(&disk, Durability::Os);
            let mut existing = BTreeSet::new();
            for step in 1..=6_000_u64 {
                // Alternately add and remove every key, so that the log accumulates more tombstones
                // than the index can hold.
                let key = (step * 7_919 % 1_000).to_be_bytes();
                if existing.remove(&key) {
                    assert!(keys.remove(key).unwrap());
                } else if existing.len() as u64 == MAX_KEYS {
                    assert!(is_full(keys.set(key, "1")));
                } else {
                    keys.set(key, "1").unwrap();
                    existing.insert(key);
                }
                if step % 2_000 == 0 {
                    store.compact().unwrap();
                }
                if step % 500 == 0 {
                    let image = disk.crashed_image(CrashPlan::KillProcess);
                    let (_store, recovered) = open(&image, Durability::Os);
                    assert_eq!(recovered.len(), existing.len() as u64, "after {step} steps");
                    assert!(existing.iter().all(|key| recovered.contains(key).unwrap()));
                }
            }
        });
    }
}
