//! Finds the changes in a batch that are overridden by later changes to the same key, and that
//! readers must therefore never see. Most batches are small, so a simple hash table suffices.

use crate::ids::KeyspaceNumber;
use crate::index::{KeyHash, Tag};
use crate::log::commit::RecordIndexUpdate;

/// Returns, for each change, whether a later change to the same key overrides it. Returns an empty
/// vector for fewer than two changes.
pub fn find_superseded_changes<'a>(
    changes: impl Iterator<Item = (&'a [u8], RecordIndexUpdate)> + Clone,
) -> Vec<bool> {
    if changes.clone().nth(1).is_none() {
        return Vec::new();
    }
    let key = |(key, change): (&'a [u8], RecordIndexUpdate)| (change.hash, change.keyspace, key);
    let keys: Vec<(KeyHash, KeyspaceNumber, &[u8])> = changes.map(key).collect();
    let mut superseded = vec![false; keys.len()];
    // An open-addressing table that is at most half full. Each slot holds an index into `keys` plus
    // one, or 0 if it is empty.
    let mut newest = vec![0; (keys.len() * 2).next_power_of_two()];
    for (place, key) in keys.iter().enumerate() {
        let mut slot = key.0.tag().bits() as usize & (newest.len() - 1);
        while let Some(earlier) = usize::checked_sub(newest[slot], 1) {
            if keys[earlier] == *key {
                superseded[earlier] = true;
                break;
            }
            slot = (slot + 1) & (newest.len() - 1);
        }
        newest[slot] = place + 1;
    }
    superseded
}

/// Returns the hash tags that are shared by several keys in a batch, in sorted order. Collisions
/// matter only for blind writes, which do not read the record that they replace, so the result is
/// empty if the batch has none.
pub fn find_colliding_tags(
    changes: impl Iterator<Item = RecordIndexUpdate> + Clone,
    superseded: &[bool],
) -> Vec<Tag> {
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
    use crate::ordered::PathHint;
    use crate::record::RecordKind;

    #[test]
    fn the_last_change_of_each_key_counts() {
        let location = Location::from_bits(0);
        let of = |keys: &[(u16, &'static str)]| {
            let change = |(keyspace, key): &(u16, &'static str)| {
                let keyspace = KeyspaceNumber(*keyspace);
                let hash = KeyHash::for_key(HashSeed(1), key.as_bytes());
                let length = 1;
                let sequence = Sequence(1);
                let kind = RecordKind::Set;
                let old = None;
                let way = PathHint::UNKNOWN;
                let change = RecordIndexUpdate {
                    content: crate::ordered::RecordContent::Plain,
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
            find_superseded_changes(keys.iter().map(change))
        };
        assert!(of(&[]).is_empty() && of(&[(0, "a")]).is_empty());
        let keys = [(0, "a"), (0, "b"), (0, "a"), (1, "a"), (0, "a"), (0, "c")];
        assert_eq!(of(&keys), [true, false, true, false, false, false]);
    }
}
