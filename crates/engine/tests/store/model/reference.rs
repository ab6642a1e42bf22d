//! The map that the store must agree with.

use std::collections::BTreeMap;

use aryavarth::{Entry, Sequence, UnixMillis, ValueTag};

use super::operation::KEYSPACES;

/// What a store has to answer.
#[derive(Clone, Debug, Default)]
pub struct Reference {
    /// Of each keyspace every key with its newest value, expired or not.
    keyspaces: [BTreeMap<Vec<u8>, Entry>; KEYSPACES.len()],
    /// The keyspace that the methods use.
    current: usize,
    /// The version of the newest write.
    newest: u64,
    /// Whether the store may count records as live that are not: since a write with an expiry, or
    /// since a keyspace was cleared.
    is_size_unknown: bool,
}

impl Reference {
    /// The number of the keyspace in use.
    pub fn current(&self) -> usize {
        self.current
    }

    /// Uses another keyspace from now on.
    pub fn select(&mut self, keyspace: usize) {
        self.current = keyspace;
    }

    /// Removes all keys of a keyspace.
    pub fn clear(&mut self, keyspace: usize) {
        self.is_size_unknown = true;
        self.keyspaces[keyspace].clear();
    }

    /// Removes the keys with a prefix. `newest` is the version of the newest write afterwards.
    pub fn remove_prefix(&mut self, prefix: &str, newest: Sequence, now: UnixMillis) {
        self.is_size_unknown = true;
        self.newest = newest.0;
        // The store may still count those that have expired.
        let is_removed =
            |entry: &Entry| entry.key.starts_with(prefix.as_bytes()) && is_live(entry, now);
        self.keyspaces[self.current].retain(|_, entry| !is_removed(entry));
    }

    /// Exchanges the keys of two keyspaces.
    pub fn exchange(&mut self, one: usize, other: usize) {
        self.keyspaces.swap(one, other);
    }

    fn entries(&self) -> &BTreeMap<Vec<u8>, Entry> {
        &self.keyspaces[self.current]
    }

    /// The version of the newest write.
    pub fn newest(&self) -> Sequence {
        Sequence(self.newest)
    }

    /// Sets a key; returns the version.
    pub fn set(
        &mut self,
        key: Vec<u8>,
        value: Vec<u8>,
        expires_at: Option<UnixMillis>,
    ) -> Sequence {
        self.newest += 1;
        self.is_size_unknown |= expires_at.is_some();
        let version = self.newest();
        let entry = Entry { key: key.clone(), value, tag: ValueTag::PLAIN, version, expires_at };
        self.keyspaces[self.current].insert(key, entry);
        version
    }

    /// Removes a key, whether or not it is there; returns the version of the removal.
    pub fn remove(&mut self, key: &[u8]) -> Sequence {
        self.newest += 1;
        self.keyspaces[self.current].remove(key);
        self.newest()
    }

    /// The entry of a key at a moment.
    pub fn get(&self, key: &[u8], now: UnixMillis) -> Option<&Entry> {
        self.entries().get(key).filter(|entry| is_live(entry, now))
    }

    /// All entries of a moment, by key.
    pub fn live(&self, now: UnixMillis) -> Vec<Entry> {
        self.entries().values().filter(|entry| is_live(entry, now)).cloned().collect()
    }

    /// All entries of a moment, in order of writing.
    pub fn by_version(&self, now: UnixMillis) -> Vec<Entry> {
        let mut entries = self.live(now);
        entries.sort_by_key(|entry| entry.version);
        entries
    }

    /// The number of keys, those that have expired included.
    pub fn most_keys(&self) -> u64 {
        self.entries().len() as u64
    }

    /// The entries of all keyspaces, if the store must count exactly their records as live.
    pub fn counted_entries(&self) -> Option<impl Iterator<Item = &Entry>> {
        (!self.is_size_unknown).then(|| self.keyspaces.iter().flat_map(BTreeMap::values))
    }
}

fn is_live(entry: &Entry, now: UnixMillis) -> bool {
    entry.expires_at.is_none_or(|at| at > now)
}
