//! Tracks writes that have been appended to the log but not yet applied to the index.

use std::collections::{BTreeSet, HashMap};

use crate::ids::{KeyspaceNumber, Location, Sequence};

/// The newest write to a key that has been appended but not yet applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InFlightWrite {
    pub sequence: Sequence,
    /// The location of the new record, or `None` if the write removes the key.
    pub location: Option<Location>,
}

type Keys = HashMap<Box<[u8]>, InFlightWrite>;

/// The newest in-flight write for every key, across all keyspaces.
#[derive(Clone, Debug, Default)]
pub struct InFlightWrites {
    default: Keys,
    others: HashMap<KeyspaceNumber, Keys>,
}

impl InFlightWrites {
    pub fn is_empty(&self) -> bool {
        self.default.is_empty() && self.others.is_empty()
    }

    /// Returns the number of keys with in-flight writes in all keyspaces.
    pub fn len(&self) -> usize {
        self.default.len() + self.others.values().map(HashMap::len).sum::<usize>()
    }

    pub fn get(&self, keyspace: KeyspaceNumber, key: &[u8]) -> Option<InFlightWrite> {
        self.keys(keyspace)?.get(key).copied()
    }

    fn keys(&self, keyspace: KeyspaceNumber) -> Option<&Keys> {
        match keyspace {
            KeyspaceNumber::DEFAULT => Some(&self.default),
            _ => self.others.get(&keyspace),
        }
    }

    /// Returns the number of keys with in-flight writes in `keyspace`.
    pub fn count(&self, keyspace: KeyspaceNumber) -> usize {
        self.keys(keyspace).map_or(0, HashMap::len)
    }

    /// Returns whether any key with an in-flight write in `keyspace` satisfies `is_wanted`.
    pub fn any_key_matches(
        &self,
        keyspace: KeyspaceNumber,
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> bool {
        self.keys(keyspace).is_some_and(|keys| keys.keys().any(|key| is_wanted(key)))
    }

    /// Iterates over the in-flight writes of a keyspace in arbitrary order.
    pub fn iter_keyspace(
        &self,
        keyspace: KeyspaceNumber,
    ) -> impl Iterator<Item = (&[u8], InFlightWrite)> {
        self.keys(keyspace).into_iter().flatten().map(|(key, effect)| (&**key, *effect))
    }

    /// Returns the keys of a keyspace whose in-flight writes differ between `self` and `other`.
    pub fn differing_keys<'a>(
        &'a self,
        other: &'a InFlightWrites,
        keyspace: KeyspaceNumber,
    ) -> BTreeSet<&'a [u8]> {
        let keys =
            self.iter_keyspace(keyspace).chain(other.iter_keyspace(keyspace)).map(|(key, _)| key);
        keys.filter(|key| self.get(keyspace, key) != other.get(keyspace, key)).collect()
    }

    pub fn insert(&mut self, keyspace: KeyspaceNumber, key: Box<[u8]>, effect: InFlightWrite) {
        let keys = match keyspace {
            KeyspaceNumber::DEFAULT => &mut self.default,
            _ => self.others.entry(keyspace).or_default(),
        };
        keys.insert(key, effect);
    }

    /// Stops tracking a write that has been applied, unless the key has a newer write in flight.
    pub fn remove(&mut self, keyspace: KeyspaceNumber, key: &[u8], applied: Sequence) {
        if self.get(keyspace, key).is_none_or(|effect| effect.sequence != applied) {
            return;
        }
        if keyspace == KeyspaceNumber::DEFAULT {
            remove_from(&mut self.default, key);
        } else if let Some(keys) = self.others.get_mut(&keyspace) {
            remove_from(keys, key);
            if keys.is_empty() {
                self.others.remove(&keyspace);
            }
        }
    }

    /// Discards the in-flight writes whose keys satisfy `is_removed`. The keyspace must not be the
    /// default one.
    pub fn remove_matching(
        &mut self,
        keyspace: KeyspaceNumber,
        is_removed: impl Fn(&[u8]) -> bool,
    ) {
        if let Some(keys) = self.others.get_mut(&keyspace) {
            keys.retain(|key, _| !is_removed(key));
            if keys.is_empty() {
                self.others.remove(&keyspace);
            }
        }
    }

    /// Discards all in-flight writes of a keyspace that is being cleared.
    pub fn clear(&mut self, keyspace: KeyspaceNumber) {
        match keyspace {
            KeyspaceNumber::DEFAULT => self.default.clear(),
            _ => _ = self.others.remove(&keyspace),
        }
    }
}

/// Removes a key, and shrinks the map if a large batch has left it mostly empty. Transactions have
/// to copy the map, so excess capacity slows them down.
fn remove_from(keys: &mut Keys, key: &[u8]) {
    const SMALL: usize = 1 << 14;
    keys.remove(key);
    if keys.capacity() > SMALL.max(8 * keys.len()) {
        keys.shrink_to(2 * keys.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_shrinks_after_a_large_batch() {
        let mut all = InFlightWrites::default();
        let effect = InFlightWrite { sequence: Sequence(1), location: None };
        let keys = (0..100_000_u32).map(u32::to_be_bytes);
        keys.clone().for_each(|key| all.insert(KeyspaceNumber::DEFAULT, key.into(), effect));
        keys.skip(1).for_each(|key| all.remove(KeyspaceNumber::DEFAULT, &key, effect.sequence));
        assert_eq!(all.get(KeyspaceNumber::DEFAULT, &[0; 4]), Some(effect));
        assert!(all.default.capacity() < 20_000);
    }
}
