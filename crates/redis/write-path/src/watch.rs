//! Implements `WATCH` by detecting writes to the keys that clients are watching.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use aryavarth::{Keyspace, KeyspaceNumber};

/// A shared flag that is raised when a watched key is written, which aborts the watching client's
/// transaction.
#[derive(Clone, Debug, Default)]
pub struct WatchFlag(Arc<AtomicBool>);

impl WatchFlag {
    pub fn is_triggered(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }

    fn lower(&self) {
        self.0.store(false, Ordering::Release);
    }

    pub fn trigger(&self) {
        self.0.store(true, Ordering::Release);
    }
}

impl PartialEq for WatchFlag {
    fn eq(&self, other: &WatchFlag) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for WatchFlag {}

impl Hash for WatchFlag {
    fn hash<H: Hasher>(&self, state: &mut H) {
        Arc::as_ptr(&self.0).hash(state);
    }
}

/// Maps each watched key to the flags of its watchers. The flags are kept in a set because
/// thousands of clients may watch the same key.
type Flags = HashMap<Box<[u8]>, HashSet<WatchFlag>>;

/// The keys that clients are watching with `WATCH`. The table is nearly always empty, in which case
/// it adds no cost to writes.
#[derive(Debug, Default)]
pub struct Watches {
    /// The watched keys of each keyspace. Keyspaces without watched keys have no entry.
    by_keyspace: BTreeMap<KeyspaceNumber, Flags>,
    /// The watch flags that writes in the open batch have set, in order. They are kept so that a
    /// rollback can clear them again.
    raised: Vec<WatchFlag>,
}

impl Watches {
    pub fn add(&mut self, keyspace: KeyspaceNumber, key: &[u8], flag: &WatchFlag) {
        // No request is running, so the watches triggered so far can no longer be rolled back.
        // Clear the list of them now, because writes that are made without a batch could otherwise
        // make it grow indefinitely.
        self.finalize_triggered_watches();
        let by_key = self.by_keyspace.entry(keyspace).or_default();
        match by_key.get_mut(key) {
            Some(flags) => _ = flags.insert(flag.clone()),
            None => _ = by_key.insert(key.into(), HashSet::from([flag.clone()])),
        }
    }

    /// Removes the flag from `key` in all keyspaces.
    pub fn remove(&mut self, key: &[u8], flag: &WatchFlag) {
        self.by_keyspace.retain(|_, by_key| {
            if let Some(flags) = by_key.get_mut(key) {
                flags.remove(flag);
                if flags.is_empty() {
                    by_key.remove(key);
                }
            }
            !by_key.is_empty()
        });
    }

    /// Marks every watched key as modified by setting its watchers' flags. The flags stay set, so
    /// the watches are no longer needed and are dropped.
    pub fn trigger_all_watches(&mut self) {
        self.finalize_triggered_watches();
        let all = std::mem::take(&mut self.by_keyspace).into_values();
        all.flat_map(HashMap::into_values).flatten().for_each(|flag| flag.trigger());
    }

    #[inline]
    pub fn record_write(&mut self, keyspace: KeyspaceNumber, key: &[u8]) {
        if !self.by_keyspace.is_empty() {
            self.raise(keyspace, key);
        }
    }

    fn raise(&mut self, keyspace: KeyspaceNumber, key: &[u8]) {
        let flags = self.by_keyspace.get(&keyspace).and_then(|by_key| by_key.get(key));
        for flag in flags.into_iter().flatten().filter(|flag| !flag.is_triggered()) {
            flag.trigger();
            self.raised.push(flag.clone());
        }
    }

    /// Returns the number of flags raised by writes in the open batch.
    pub fn triggered_watch_count(&self) -> usize {
        self.raised.len()
    }

    /// Clears the watch flags that were set by writes that have been rolled back. Only the first
    /// `keep_count` triggered flags stay set.
    ///
    /// No transaction can have observed these flags: all keys that a transaction watches belong to
    /// this write queue, which has stayed locked.
    pub fn roll_back(&mut self, keep_count: usize) {
        self.raised.iter().skip(keep_count).for_each(WatchFlag::lower);
        self.raised.truncate(keep_count);
    }

    /// Makes all triggered watches final. Called once the writes that triggered them can no longer
    /// be rolled back.
    pub fn finalize_triggered_watches(&mut self) {
        self.raised.clear();
    }

    /// Updates the watches when two databases are swapped. If a watched key exists in either
    /// keyspace, it counts as modified and its watches are triggered. The remaining watches move to
    /// the other keyspace.
    pub fn swap_keyspaces(&mut self, one: &Keyspace, other: &Keyspace) {
        // If a key cannot be read, assume that it exists.
        let exists =
            |key: &[u8]| [one, other].iter().any(|keyspace| keyspace.contains(key).unwrap_or(true));
        let mut take = |keyspace: &Keyspace| {
            let mut by_key = self.by_keyspace.remove(&keyspace.number()).unwrap_or_default();
            by_key.retain(|key, flags| {
                let is_touched = exists(key);
                if is_touched {
                    flags.iter().for_each(WatchFlag::trigger);
                }
                !is_touched
            });
            by_key
        };
        let taken = [(other.number(), take(one)), (one.number(), take(other))];
        self.by_keyspace.extend(taken.into_iter().filter(|(_, by_key)| !by_key.is_empty()));
    }
}

#[cfg(test)]
mod tests {
    use aryavarth::KvStore;

    use super::*;

    #[test]
    fn a_watched_key_belongs_to_its_database() {
        let store = KvStore::in_memory().unwrap();
        let other = store.keyspace("db1", Keyspace::hashed()).unwrap();
        other.set("there", "x").unwrap();
        let flags = [(); 3].map(|()| WatchFlag::default());
        let mut watches = Watches::default();
        watches.add(store.number(), b"missing", &flags[0]);
        watches.add(store.number(), b"there", &flags[1]);
        watches.add(other.number(), b"missing", &flags[2]);
        let raised = || flags.each_ref().map(WatchFlag::is_triggered);
        watches.record_write(other.number(), b"there");
        assert_eq!(raised(), [false; 3]);
        watches.swap_keyspaces(&store, &other);
        assert_eq!(raised(), [false, true, false], "the key exists in the other database");
        watches.record_write(store.number(), b"missing");
        assert_eq!(raised(), [false, true, true], "the watches have moved along");
        watches.remove(b"missing", &flags[0]);
        watches.record_write(other.number(), b"missing");
        assert!(!flags[0].is_triggered());
    }
}
