//! Finds the indexes whose prefixes match a key, using one lookup per distinct prefix length.

use std::collections::BTreeMap;

use aryavarth::KeyspaceNumber;
use aryavarth_topology::reserved::is_reserved;

use super::{IndexInbox, Key};

#[derive(Default)]
pub(super) struct PrefixRoutes {
    all: Vec<IndexInbox>,
    by_length: BTreeMap<usize, BTreeMap<Key, Vec<IndexInbox>>>,
}

impl PrefixRoutes {
    pub fn add(&mut self, prefix: &[u8], inbox: &IndexInbox) {
        let prefixes = self.by_length.entry(prefix.len()).or_default();
        for list in [prefixes.entry(prefix.into()).or_default(), &mut self.all] {
            if !list.contains(inbox) {
                list.push(inbox.clone());
            }
        }
    }

    pub fn remove(&mut self, prefix: &[u8], inbox: &IndexInbox) {
        self.all.retain(|other| other != inbox);
        let prefixes = self.by_length.entry(prefix.len()).or_default();
        let mut list = prefixes.remove(prefix).unwrap_or_default();
        list.retain(|other| other != inbox);
        if !list.is_empty() {
            prefixes.insert(prefix.into(), list);
        } else if prefixes.is_empty() {
            self.by_length.remove(&prefix.len());
        }
    }

    pub fn all_inboxes(&self) -> impl Iterator<Item = &IndexInbox> {
        self.all.iter()
    }

    /// Marks every index as having missed changes, which forces it to be rebuilt.
    pub fn invalidate_all(&self) {
        self.all_inboxes().for_each(|inbox| inbox.lock().has_gap = true);
    }

    /// Returns the indexes that cover `key`. An index appears once for each of its prefixes that
    /// matches.
    pub fn inboxes_for_key(&self, key: &[u8]) -> impl Iterator<Item = &IndexInbox> {
        let lengths = self.by_length.range(..=key.len());
        lengths
            .filter_map(|(length, all)| all.get(&key[..*length]))
            .filter(|_| !is_reserved(key))
            .flatten()
    }

    pub fn route_change(&self, (keyspace, key): (KeyspaceNumber, &[u8])) {
        for mut pending in self.inboxes_for_key(key).map(IndexInbox::lock) {
            if pending.keyspace == keyspace {
                pending.add(key.into());
            }
        }
    }
}
