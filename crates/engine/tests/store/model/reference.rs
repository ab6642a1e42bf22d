//! The in-memory reference model that the store must agree with.

use std::collections::BTreeMap;

use aryavarth::{Entry, Sequence, UnixMillis, ValueTag};

use super::operation::KEYSPACES;

/// An in-memory model of a store, which provides the expected result of each operation.
#[derive(Clone, Debug, Default)]
pub struct ReferenceStore {
    /// The newest entry for every key in each keyspace, including expired entries.
    keyspaces: [BTreeMap<Vec<u8>, Entry>; KEYSPACES.len()],
    /// The index of the selected keyspace, on which the methods operate.
    current: usize,
    /// The version of the newest write.
    newest: u64,
    /// Whether the store may be counting dead records as live, which is possible after a write with
    /// an expiry or after clearing a keyspace.
    is_size_unknown: bool,
}

impl ReferenceStore {
    /// Returns the index of the selected keyspace.
    pub fn selected_keyspace(&self) -> usize {
        self.current
    }

    /// Selects the keyspace for the following operations.
    pub fn select_keyspace(&mut self, keyspace: usize) {
        self.current = keyspace;
    }

    /// Removes all keys of a keyspace.
    pub fn clear(&mut self, keyspace: usize) {
        self.is_size_unknown = true;
        self.keyspaces[keyspace].clear();
    }

    /// Removes the keys that start with `prefix`. `latest_version` is the store's latest version
    /// after the removal.
    pub fn remove_prefix(&mut self, prefix: &str, latest_version: Sequence, now: UnixMillis) {
        self.is_size_unknown = true;
        self.newest = latest_version.0;
        // Keep expired entries, because the store may still count them.
        let is_removed =
            |entry: &Entry| entry.key.starts_with(prefix.as_bytes()) && is_live(entry, now);
        self.keyspaces[self.current].retain(|_, entry| !is_removed(entry));
    }

    /// Swaps the contents of two keyspaces.
    pub fn swap_keyspaces(&mut self, one: usize, other: usize) {
        self.keyspaces.swap(one, other);
    }

    fn entries(&self) -> &BTreeMap<Vec<u8>, Entry> {
        &self.keyspaces[self.current]
    }

    /// Returns the version of the newest write.
    pub fn newest_version(&self) -> Sequence {
        Sequence(self.newest)
    }

    /// Sets a key and returns the version of the write.
    pub fn set(
        &mut self,
        key: Vec<u8>,
        value: Vec<u8>,
        expires_at: Option<UnixMillis>,
    ) -> Sequence {
        self.newest += 1;
        self.is_size_unknown |= expires_at.is_some();
        let version = self.newest_version();
        let entry = Entry { key: key.clone(), value, tag: ValueTag::PLAIN, version, expires_at };
        self.keyspaces[self.current].insert(key, entry);
        version
    }

    /// Removes a key, whether or not it exists, and returns the version of the removal.
    pub fn remove(&mut self, key: &[u8]) -> Sequence {
        self.newest += 1;
        self.keyspaces[self.current].remove(key);
        self.newest_version()
    }

    /// Returns the entry for `key`, unless it has expired by `now`.
    pub fn get(&self, key: &[u8], now: UnixMillis) -> Option<&Entry> {
        self.entries().get(key).filter(|entry| is_live(entry, now))
    }

    /// Returns all entries that are live at `now`, sorted by key.
    pub fn live_entries(&self, now: UnixMillis) -> Vec<Entry> {
        self.entries().values().filter(|entry| is_live(entry, now)).cloned().collect()
    }

    /// Returns all entries that are live at `now`, in the order in which they were written.
    pub fn entries_by_version(&self, now: UnixMillis) -> Vec<Entry> {
        let mut entries = self.live_entries(now);
        entries.sort_by_key(|entry| entry.version);
        entries
    }

    /// Returns the number of keys, including expired ones.
    pub fn len_including_expired(&self) -> u64 {
        self.entries().len() as u64
    }

    /// Returns all entries that the store's live-byte count should cover, or `None` if the model
    /// cannot predict that count exactly.
    pub fn entries_for_size_check(&self) -> Option<impl Iterator<Item = &Entry>> {
        (!self.is_size_unknown).then(|| self.keyspaces.iter().flat_map(BTreeMap::values))
    }
}

fn is_live(entry: &Entry, now: UnixMillis) -> bool {
    entry.expires_at.is_none_or(|at| at > now)
}
