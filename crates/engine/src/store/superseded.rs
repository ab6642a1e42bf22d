//! Finds changes in a batch that later changes of the same key replace. Readers must not see them.
//! Uses a small hash table, as most batches are small.

use crate::ids::KeyspaceNumber;
use crate::index::{KeyHash, Tag};
use crate::log::commit::Change;

/// Whether each change is replaced by a later one of the same key. Empty for a single change.
pub fn superseded<'a>(changes: impl Iterator<Item = (&'a [u8], Change)> + Clone) -> Vec<bool> {
    if changes.clone().nth(1).is_none() {
        return Vec::new();
    }
    let key = |(key, change): (&'a [u8], Change)| (change.hash, change.keyspace, key);
    let keys: Vec<(KeyHash, KeyspaceNumber, &[u8])> = changes.map(key).collect();
    let mut superseded = vec![false; keys.len()];
    // Indexes in `keys` plus one. At most half of the table is used.
    let mut newest = vec![0; (keys.len() * 2).next_power_of_two()];
    for (place, key) in keys.iter().enumerate() {
        let mut slot = key.0.tag().bits() as usize % newest.len();
        while let Some(earlier) = usize::checked_sub(newest[slot], 1) {
            if keys[earlier] == *key {
                superseded[earlier] = true;
                break;
            }
            slot = (slot + 1) % newest.len();
        }
        newest[slot] = place + 1;
    }
    superseded
}

/// The tags that several keys of a batch have, sorted. Empty if no change is blind.
pub fn shared_tags(changes: impl Iterator<Item = Change> + Clone, superseded: &[bool]) -> Vec<Tag> {
    if !changes.clone().any(|change| change.is_blind) {
        return Vec::new();
    }
    let applied = changes.zip(superseded).filter(|(_, is_superseded)| !**is_superseded);
    let mut tags: Vec<Tag> = applied.map(|(change, _)| change.hash.tag()).collect();
    tags.sort_unstable();
    tags.windows(2).filter(|pair| pair[0] == pair[1]).map(|pair| pair[0]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{Location, Sequence};
    use crate::index::HashSeed;
    use crate::ordered::Way;
    use crate::record::Kind;

    #[test]
    fn the_last_change_of_each_key_counts() {
        let location = Location::from_bits(0);
        let of = |keys: &[(u16, &'static str)]| {
            let change = |(keyspace, key): &(u16, &'static str)| {
                let keyspace = KeyspaceNumber(*keyspace);
                let hash = KeyHash::of(HashSeed(1), key.as_bytes());
                let length = 1;
                let sequence = Sequence(1);
                let kind = Kind::Set;
                let old = None;
                let way = Way::UNKNOWN;
                let change = Change {
                    content: crate::ordered::Content::Plain,
                    keyspace,
                    hash,
                    location,
                    length,
                    sequence,
                    kind,
                    old,
                    way,
                    is_blind: false,
                };
                (key.as_bytes(), change)
            };
            superseded(keys.iter().map(change))
        };
        assert!(of(&[]).is_empty() && of(&[(0, "a")]).is_empty());
        let keys = [(0, "a"), (0, "b"), (0, "a"), (1, "a"), (0, "a"), (0, "c")];
        assert_eq!(of(&keys), [true, false, true, false, false, false]);
    }
}
