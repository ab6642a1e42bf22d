//! Removes the records of deleted collections. One batch covers either many small collections or
//! part of a large one.

use aryavarth_types::elements::{CollectionId, CollectionPart, decode_owner};
use aryavarth_types::types::{ValueType, is_root};
use aryavarth_write_path::{QueueState, planted};

use crate::Data;
use crate::bookkeeping::BookkeepingBatch;
use crate::error::CommandError;
use crate::sweep::{REMOVAL_BYTES, batch_limit, queue_for_collection};

/// Maximum number of collections per batch, which bounds the checks made while the write queue is
/// locked.
pub(super) const COLLECTIONS_AT_ONCE: usize = 128;

/// Whether a large collection is still referenced by its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RootStatus {
    /// The key is gone or holds a different value. An expired key counts as gone only once its
    /// record has been removed.
    Missing,
    Of(ValueType),
    /// The key's record has an unknown format. The elements are kept, because a later release may
    /// have written them.
    Unknown,
}

impl RootStatus {
    /// Looks up a collection's root. `owner` is the value of its [`CollectionPart::Owner`] record,
    /// or empty if it has none.
    pub(super) fn read(
        data: &Data,
        id: CollectionId,
        owner: &[u8],
    ) -> Result<RootStatus, CommandError> {
        let Some((keyspace, key)) = decode_owner(owner) else { return Ok(RootStatus::Missing) };
        let Some(of_key) = data.databases.keyspace_by_number(keyspace) else {
            return Ok(RootStatus::Unknown);
        };
        let root = of_key.reader().read_including_expired(key, |entry| {
            match is_root(entry.tag)
                && CollectionId::from_root(entry.value).is_none_or(|it| it == id)
            {
                true => ValueType::from_record(entry.tag, entry.value)
                    .map_or(RootStatus::Unknown, RootStatus::Of),
                false => RootStatus::Missing,
            }
        })?;
        Ok(root.unwrap_or(RootStatus::Missing))
    }
}

/// The result of [`sweep_deleted_collections`].
#[derive(Default)]
pub(crate) struct CollectionSweepOutcome {
    pub batch: Option<BookkeepingBatch>,
    /// Number of records that the batch removes.
    pub records: usize,
    /// The collection that was being swept when the batch reached its size limit. It may have more
    /// records to remove.
    pub unfinished: Option<CollectionId>,
    /// The error that caused a collection to be skipped, if any.
    pub failure: Option<CommandError>,
}

impl CollectionSweepOutcome {
    fn unless_failed<T: Default>(&mut self, result: Result<T, CommandError>) -> T {
        result.map_err(|error| self.failure = Some(error)).unwrap_or_default()
    }
}

/// Pops one or more collections from `candidates`, all of which belong to the same write queue.
/// Removes the records of each one that has been deleted, unless another writer is still using it.
pub(crate) fn sweep_deleted_collections(
    data: &Data,
    candidates: &mut Vec<CollectionId>,
) -> CollectionSweepOutcome {
    let mut removal = CollectionSweepOutcome::default();
    let Some(&last) = candidates.last() else { return removal };
    let queue_id = queue_for_collection(data, last);
    let mut room = batch_limit(data, last);
    let mut found = Vec::new();
    while room > 0
        && found.len() < COLLECTIONS_AT_ONCE
        && let Some(id) =
            candidates.pop_if(|id| *id == last || queue_for_collection(data, *id) == queue_id)
    {
        let keys = removal.unless_failed(keys_without_root(data, id, room));
        room = room.saturating_sub(keys.iter().map(|key| weight(key)).sum());
        found.extend((!keys.is_empty()).then_some((id, keys)));
    }
    let unfinished = found.last().map(|(id, _)| *id).filter(|_| room == 0);
    let mut state = data.write_queues.get(queue_id).lock();
    if found.is_empty()
        || planted::elements_are_not_removed()
        || !data.prepare_write_if_leader(&mut state)
    {
        return removal;
    }
    let term = state.term();
    found.retain(|(id, _)| removal.unless_failed(is_removable(data, &mut state, *id)));
    // Check that this node is still the leader in the same term. Otherwise, another leader could
    // have renamed a collection's key between the reads above.
    if found.is_empty() || !data.prepare_write_if_leader(&mut state) || state.term() != term {
        return removal;
    }
    if state.is_open_batch_full() {
        state.propose_now();
    }
    let batch = BookkeepingBatch::stage(data, state, |state| {
        for (id, keys) in &found {
            keys.iter().for_each(|key| state.stage_element(key, None));
            // Invalidate the cached length, because restoring a backup may bring this collection
            // back.
            state.close_collection(*id);
        }
    });
    CollectionSweepOutcome {
        batch: Some(batch),
        records: found.iter().map(|(_, keys)| keys.len()).sum(),
        unfinished: found.last().map(|(id, _)| *id).filter(|id| Some(*id) == unfinished),
        ..removal
    }
}

/// Returns the first few element keys of a deleted collection. The result is empty if a key still
/// refers to the collection.
///
/// This also preloads the records that [`is_removable`] reads, so that no disk I/O is needed later
/// while the write queue is locked.
fn keys_without_root(
    data: &Data,
    id: CollectionId,
    most: usize,
) -> Result<Vec<Vec<u8>>, CommandError> {
    let first = id.element_key(CollectionPart::Owner, &[]);
    if RootStatus::read(data, id, &value_or_empty(data, &first)?)? != RootStatus::Missing {
        return Ok(Vec::new());
    }
    let mut keys = Vec::new();
    let mut total = 0;
    for key in data.databases.elements_keyspace().range(first..id.collection_end_key()).keys() {
        let key = key?;
        total += weight(&key);
        keys.push(key);
        if total >= most {
            break;
        }
    }
    Ok(keys)
}

/// Returns the weight of `key` for the purpose of the batch limit, measured in elements. A long key
/// counts as several elements, because its tombstone contains the whole key.
fn weight(key: &[u8]) -> usize {
    1 + key.len() / REMOVAL_BYTES
}

/// Returns whether a collection is deleted and not in use. An uncommitted deletion does not count,
/// because it may fail. The key is read again, because a restore may have brought the collection
/// back.
fn is_removable(
    data: &Data,
    state: &mut QueueState,
    id: CollectionId,
) -> Result<bool, CommandError> {
    let key = id.element_key(CollectionPart::Owner, &[]);
    let has_moved = data.write_queues.queue_for_key(&key) != state.queue_id();
    if has_moved
        || state.locks().is_collection_locked(id)
        || state.find_element_change(&key).is_some()
    {
        return Ok(false);
    }
    let owner = value_or_empty(data, &key)?;
    if decode_owner(&owner)
        .is_some_and(|(keyspace, key)| state.find_uncommitted_write(keyspace, key).is_some())
    {
        return Ok(false);
    }
    Ok(RootStatus::read(data, id, &owner)? == RootStatus::Missing)
}

fn value_or_empty(data: &Data, key: &[u8]) -> Result<Vec<u8>, CommandError> {
    let value =
        data.databases.elements_keyspace().reader().read(key, |entry| entry.value.to_vec())?;
    Ok(value.unwrap_or_default())
}
