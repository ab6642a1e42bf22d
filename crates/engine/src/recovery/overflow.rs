//! Temporary storage for keys that do not fit in an ordered index during replay.
//!
//! ```text
//!  replay:  new key ─▶ index, with tombstones ── full ──▶ overflow
//!                                                            │
//!  end:                index, without tombstones ◀───────────┘
//! ```
//!
//! Tombstones stay in the index until replay finishes, because they must shadow older records.
//! Compaction can also move a tombstone after keys that were added later. Replay may therefore need
//! to hold more keys than the store ever contained at one time.

use std::collections::HashMap;

use super::Recovery;
use crate::error::{Error, Result};
use crate::ids::{KeyspaceNumber, Location};
use crate::index::KeyHash;
use crate::keyspaces::key_index::KeyIndex;
use crate::log::keys::LogKeyReader;
use crate::ordered::Target;
use crate::reclaim::pin;

/// The newest record of each key that did not fit in its index. Empty unless an index is full.
#[derive(Default)]
pub struct IndexOverflow(HashMap<KeyspaceNumber, HashMap<Box<[u8]>, Target>>);

impl IndexOverflow {
    pub fn get(&self, keyspace: KeyspaceNumber, key: &[u8]) -> Option<Location> {
        self.0.get(&keyspace)?.get(key).map(|target| target.location)
    }

    pub fn get_mut(&mut self, keyspace: KeyspaceNumber, key: &[u8]) -> Option<&mut Target> {
        self.0.get_mut(&keyspace)?.get_mut(key)
    }

    pub fn insert(&mut self, keyspace: KeyspaceNumber, key: &[u8], target: Target) {
        self.0.entry(keyspace).or_default().insert(key.into(), target);
    }

    /// Removes `key` if its record is at `location`, and returns whether it was removed.
    fn remove(&mut self, keyspace: KeyspaceNumber, key: &[u8], location: Location) -> bool {
        let Some(keys) = self.0.get_mut(&keyspace) else { return false };
        keys.get(key).is_some_and(|it| it.location == location) && keys.remove(key).is_some()
    }
}

impl Recovery<'_> {
    /// Finishes replay by removing all tombstones from the indexes and inserting the overflowed
    /// keys.
    ///
    /// # Errors
    /// Fails if a tombstone can no longer be read. Returns [`Error::KeyspaceFull`] if the live keys
    /// alone do not fit, although writes are rejected long before that can happen.
    pub(super) fn remove_tombstones(&mut self) -> Result<()> {
        let mut key = Vec::new();
        for (segment, offsets) in std::mem::take(&mut self.tombstones) {
            let segment = self.segments.get_by_id(segment).expect("the replay removes no segment");
            for offset in offsets.into_iter().map(u64::from) {
                // Pin once per iteration, here and in the next loop. Each change to an ordered
                // index retires nodes, which cannot be freed while this thread stays pinned.
                let guard = pin();
                let location = segment.location(offset);
                let number = segment.with_record(&guard, offset, |_, record| {
                    record.key.clone_into(&mut key);
                    record.keyspace
                })?;
                if !self.overflow.remove(number, &key, location)
                    && let Some(keyspace) = self.keyspaces.get(number, &guard)
                {
                    let hash = KeyHash::for_key(self.segments.hash_seed, &key);
                    keyspace.index.remove(hash, &key, location);
                }
            }
        }
        for (number, keys) in std::mem::take(&mut self.overflow).0 {
            for (key, target) in keys {
                let guard = pin();
                let Some(keyspace) = self.keyspaces.get(number, &guard) else { continue };
                if matches!(&keyspace.index, KeyIndex::Ordered(tree) if tree.is_at_key_limit()) {
                    return Err(Error::KeyspaceFull { number });
                }
                let hash = KeyHash::for_key(self.segments.hash_seed, &key);
                let records = LogKeyReader { segments: &self.segments, guard: &guard };
                match keyspace.index.insert(hash, &key, target, &records) {
                    Err(error) if error.is_corruption() => self.handle_corruption(error)?,
                    inserted => inserted?,
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;
    use std::sync::Arc;

    use crate::compaction::CompactionGoal;
    use crate::disk::sim::{CrashPlan, SimDisk};
    use crate::options::{Durability, Options};
    use crate::ordered::{Limits, with_limits};
    use crate::store::write::batch::WriteBatch;
    use crate::store::{Keyspace, KvStore};

    const KEYS: u32 = 300;
    /// Limits the index to 320 keys. Writes can add 310 of them, and the other 10 are held in
    /// reserve.
    const LIMITS: Limits = Limits { keys: 320, ..Limits::MAX };
    /// A value length that exceeds the combined size of all the test's other records.
    const LONG: usize = 64 << 10;

    fn open(disk: &SimDisk) -> (KvStore, Keyspace) {
        let options = Options::tiny_for_tests().segment_size(1 << 20).durability(Durability::Os);
        let store = KvStore::open_with("/store", options.disk(Arc::new(disk.clone()))).unwrap();
        let keys = store.keyspace("keys", Keyspace::ordered()).unwrap();
        (store, keys)
    }

    /// Replay reads the old keys, then the new keys, and only then the old keys' tombstones, so the
    /// index temporarily overflows.
    #[test]
    fn keys_are_recovered_although_the_tombstones_of_older_ones_follow_them() {
        with_limits(LIMITS, || {
            let disk = SimDisk::new();
            let (store, keys) = open(&disk);
            let write = |numbers: Range<u32>, change: fn(&mut WriteBatch, [u8; 4])| {
                let mut batch = WriteBatch::new();
                numbers.for_each(|number| change(&mut batch, number.to_be_bytes()));
                keys.write(&batch).unwrap();
                store.core().log_end.lock().retire_segment_if_nonempty();
                store.core().syncer.seal_full_segments().unwrap();
            };
            store.set("kept", vec![1; LONG]).unwrap();
            write(0..KEYS, |batch, key| _ = batch.set(key, "old"));
            store.set("replaced", vec![1; LONG]).unwrap();
            write(0..KEYS, |batch, key| _ = batch.remove(key));
            store.set("replaced", "").unwrap();
            write(KEYS..2 * KEYS, |batch, key| _ = batch.set(key, "new"));
            // Compact the segment that holds the tombstones. It is selected because most of it is
            // stale.
            assert_eq!(
                store.core().compactor.run_background(CompactionGoal::Idle).unwrap().segments,
                1
            );

            let (_store, recovered) = open(&disk.crashed_image(CrashPlan::KillProcess));
            assert_eq!(recovered.len(), u64::from(KEYS));
            let is_there = |number: u32| recovered.contains(number.to_be_bytes()).unwrap();
            assert!((KEYS..2 * KEYS).all(is_there));
        });
    }
}
