//! Removes victims through the write path, if they have not changed since they were chosen.

use std::collections::BTreeMap;

use aryavarth::Effect;
use aryavarth_settings::KeyEvents;
use aryavarth_types::elements::CollectionId;
use aryavarth_types::footprint::{self, Measured};
use aryavarth_write_path::{BatchId, QueueId, State, planted};

use super::amount::Amount;
use super::choose::{Victim, Walk};
use super::rank::Ranking;
use super::room::ENTRIES_OF_ELEMENT;
use crate::Data;

/// Maximum number of keys to evict per step, which bounds the work done while a write queue is
/// locked.
const AT_ONCE: usize = 256;

/// The result of one eviction step.
#[derive(Default)]
pub struct Removed {
    /// The proposed batches that contain the removals.
    pub batches: Vec<BatchId>,
    /// Number of keys evicted.
    pub keys: u64,
    /// Total size of the evicted keys, including their elements.
    pub size: Amount,
    /// The evicted large collections, whose elements still have to be removed.
    pub collections: Vec<CollectionId>,
}

/// The error returned when eviction is temporarily suspended or all keys are locked.
#[derive(Debug)]
pub struct Busy;

/// Evicts victims from `walk` until their total size reaches `wanted` or the per-step limit is hit.
///
/// # Errors
/// Fails if a command has locked all keys, or the server has started loading data or replicating
/// from a source.
pub fn remove_some(
    data: &Data,
    walk: &mut Walk,
    ranking: &Ranking,
    wanted: Amount,
) -> Result<Removed, Busy> {
    let mut by_queue = BTreeMap::<QueueId, Vec<(Victim, Amount)>>::new();
    let mut left = wanted;
    for _ in 0..AT_ONCE {
        let next = (!left.is_zero()).then(|| walk.next_victim()).flatten();
        let Some(victim) = next else { break };
        let Some(size) = size(data, &victim) else { continue };
        left = left.above(size);
        by_queue.entry(data.write_queues.queue_of(&victim.key)).or_default().push((victim, size));
    }
    let mut removed = Removed::default();
    let mut is_busy = false;
    for (queue_id, victims) in by_queue {
        let is_suspended = data.host.suspends_eviction();
        let mut state = data.write_queues.of(queue_id).lock();
        if is_suspended || state.locks().cover_all() {
            is_busy = true;
            walk.put_back(victims.into_iter().map(|(victim, _)| victim));
            continue;
        }
        // Only the leader of a shard evicts its keys.
        if !data.leads(&mut state) {
            continue;
        }
        if state.has_much_gathered() {
            state.propose_gathered();
        }
        let before = removed.keys;
        for (victim, size) in victims {
            if !was_used(data, ranking, &victim) {
                remove(data, &mut state, (&victim, size), &mut removed);
            }
        }
        if removed.keys > before {
            removed.batches.push(state.open_batch());
            state.flush();
        }
        data.unlock_written(state);
    }
    if is_busy && removed.keys == 0 { Err(Busy) } else { Ok(removed) }
}

/// Returns the size of a victim including its elements, or `None` if the key no longer exists.
fn size(data: &Data, Victim { keyspace, key, .. }: &Victim) -> Option<Amount> {
    let keyspace = data.databases.keyspace(data.databases.of_keyspace(*keyspace)?);
    let read = keyspace.reader().read(key, |entry| {
        let bytes = footprint::key(key, entry.tag, Measured::of(entry.value));
        let id = CollectionId::of_record(entry.tag, entry.value);
        (bytes + footprint::deadline(entry.expires_at), id)
    });
    let (bytes, id) = read.ok()??;
    let collection = id.and_then(|id| data.limit.size.collection(id)).unwrap_or_default();
    let amount = Amount::of(bytes + collection.bytes, 1 + collection.records);
    Some(Amount { records: 1 + ENTRIES_OF_ELEMENT * collection.records, ..amount })
}

/// Returns whether a key has been accessed since it was selected for eviction.
fn was_used(data: &Data, ranking: &Ranking, victim: &Victim) -> bool {
    data.databases.of_keyspace(victim.keyspace).is_some_and(|database| {
        ranking.usage(data.databases.keyspace(database).mark(&victim.key)) > victim.usage
    })
}

/// Adds the removal of a victim to the open batch, unless the key is locked, or was written since it was
/// chosen.
fn remove(
    data: &Data,
    state: &mut State,
    (victim, size): (&Victim, Amount),
    removed: &mut Removed,
) {
    let Victim { keyspace, key, version, .. } = victim;
    let Some(database) = data.databases.of_keyspace(*keyspace) else { return };
    if state.find(*keyspace, key).is_some() || state.locks().cover(key) {
        return;
    }
    let collection = data.databases.keyspace(database).reader().read(key, |entry| {
        let id = CollectionId::of_record(entry.tag, entry.value);
        (entry.version == *version).then_some(id)
    });
    // Skip keys that have changed or are unreadable. An unreadable record is left for repair to
    // handle.
    let Ok(Some(Some(collection))) = collection else { return };
    if planted::eviction_is_not_logged() {
        // Planted bug: remove the key only locally. The simulation should notice after a failover.
        let _ = data.databases.keyspace(database).remove(key);
        return;
    }
    state.stage(*keyspace, key, Effect::Remove);
    let mut notes = Vec::new();
    data.write_queues.observed().note_event(
        &mut notes,
        KeyEvents::EVICTED,
        "evicted",
        database,
        key,
    );
    state.annotate(notes);
    removed.keys += 1;
    removed.size = removed.size.plus(size);
    removed.collections.extend(collection);
}
