//! Removes the records of deleted collections. One batch covers either many small collections or
//! part of a large one.

use aryavarth_types::elements::{CollectionId, Part, read_owner};
use aryavarth_types::types::{ValueType, is_root};
use aryavarth_write_path::{State, planted};

use crate::Data;
use crate::bookkeeping::Bookkeeping;
use crate::error::CommandError;
use crate::sweep::{REMOVAL_BYTES, batch_limit, queue_of};

/// Maximum number of collections per batch, which bounds the checks made while the write queue is
/// locked.
pub(super) const COLLECTIONS_AT_ONCE: usize = 128;

/// Whether a collection's key still holds its root record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Root {
    /// The key is gone or holds a different value. An expired root counts as missing only once its
    /// record has been removed.
    Missing,
    Of(ValueType),
    /// The root is not recognized. The elements are kept, because a later release may have written
    /// them.
    Unknown,
}

impl Root {
    /// Looks up a collection's root. `owner` is the value of its [`Part::Owner`] record, or empty
    /// if it has none.
    pub(super) fn read(data: &Data, id: CollectionId, owner: &[u8]) -> Result<Root, CommandError> {
        let Some((keyspace, key)) = read_owner(owner) else { return Ok(Root::Missing) };
        let Some(of_key) = data.databases.numbered(keyspace) else { return Ok(Root::Unknown) };
        let root = of_key.reader().read_expired(key, |entry| {
            match is_root(entry.tag) && CollectionId::of_root(entry.value).is_none_or(|it| it == id)
            {
                true => ValueType::of(entry.tag, entry.value).map_or(Root::Unknown, Root::Of),
                false => Root::Missing,
            }
        })?;
        Ok(root.unwrap_or(Root::Missing))
    }
}

/// The result of [`remove_some`].
#[derive(Default)]
pub(crate) struct Removal {
    pub batch: Option<Bookkeeping>,
    /// Number of records that the batch removes.
    pub records: usize,
    /// The collection that was cut off by the batch limit and may have more records.
    pub unfinished: Option<CollectionId>,
    /// The error that caused a collection to be skipped, if any.
    pub failure: Option<CommandError>,
}

impl Removal {
    fn unless_failed<T: Default>(&mut self, result: Result<T, CommandError>) -> T {
        result.map_err(|error| self.failure = Some(error)).unwrap_or_default()
    }
}

/// Pops one or more collections that share a write queue from `candidates`, and removes the records
/// of those that are deleted and not in use by another writer.
pub(crate) fn remove_some(data: &Data, candidates: &mut Vec<CollectionId>) -> Removal {
    let mut removal = Removal::default();
    let Some(&last) = candidates.last() else { return removal };
    let queue_id = queue_of(data, last);
    let mut room = batch_limit(data, last);
    let mut found = Vec::new();
    while room > 0
        && found.len() < COLLECTIONS_AT_ONCE
        && let Some(id) = candidates.pop_if(|id| *id == last || queue_of(data, *id) == queue_id)
    {
        let keys = removal.unless_failed(keys_without_root(data, id, room));
        room = room.saturating_sub(keys.iter().map(|key| weight(key)).sum());
        found.extend((!keys.is_empty()).then_some((id, keys)));
    }
    let unfinished = found.last().map(|(id, _)| *id).filter(|_| room == 0);
    let mut state = data.write_queues.of(queue_id).lock();
    if found.is_empty() || planted::elements_are_not_removed() || !data.leads(&mut state) {
        return removal;
    }
    let term = state.term();
    found.retain(|(id, _)| removal.unless_failed(is_removable(data, &mut state, *id)));
    // Recheck leadership, because another leader could have moved a root between the reads.
    if found.is_empty() || !data.leads(&mut state) || state.term() != term {
        return removal;
    }
    if state.has_much_gathered() {
        state.propose_gathered();
    }
    let batch = Bookkeeping::stage(data, state, |state| {
        for (id, keys) in &found {
            keys.iter().for_each(|key| state.stage_element(key, None));
            // Invalidate the cached length, because restoring a backup may bring this collection
            // back.
            state.drop_summary(*id);
        }
    });
    Removal {
        batch: Some(batch),
        records: found.iter().map(|(_, keys)| keys.len()).sum(),
        unfinished: found.last().map(|(id, _)| *id).filter(|id| Some(*id) == unfinished),
        ..removal
    }
}

/// Returns the first element keys of a collection, or nothing if it still has a root. Also preloads
/// the records that [`is_removable`] reads, to avoid disk I/O while the queue is locked.
fn keys_without_root(
    data: &Data,
    id: CollectionId,
    most: usize,
) -> Result<Vec<Vec<u8>>, CommandError> {
    let first = id.key(Part::Owner, &[]);
    if Root::read(data, id, &value_or_empty(data, &first)?)? != Root::Missing {
        return Ok(Vec::new());
    }
    let mut keys = Vec::new();
    let mut total = 0;
    for key in data.databases.elements().range(first..id.end_of_all()).keys() {
        let key = key?;
        total += weight(&key);
        keys.push(key);
        if total >= most {
            break;
        }
    }
    Ok(keys)
}

/// Returns how many elements a key counts as towards the batch limit. Long keys count as several,
/// because a tombstone contains its key.
fn weight(key: &[u8]) -> usize {
    1 + key.len() / REMOVAL_BYTES
}

/// Returns whether a collection is deleted and not in use. An uncommitted deletion does not count,
/// because it may fail. The root is read again because a restore may have brought it back.
fn is_removable(data: &Data, state: &mut State, id: CollectionId) -> Result<bool, CommandError> {
    let key = id.key(Part::Owner, &[]);
    let has_moved = data.write_queues.queue_of(&key) != state.queue_id();
    if has_moved || state.locks().cover_collection(id) || state.find_element(&key).is_some() {
        return Ok(false);
    }
    let owner = value_or_empty(data, &key)?;
    if read_owner(&owner).is_some_and(|(keyspace, key)| state.find(keyspace, key).is_some()) {
        return Ok(false);
    }
    Ok(Root::read(data, id, &owner)? == Root::Missing)
}

fn value_or_empty(data: &Data, key: &[u8]) -> Result<Vec<u8>, CommandError> {
    let value = data.databases.elements().reader().read(key, |entry| entry.value.to_vec())?;
    Ok(value.unwrap_or_default())
}
