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

/// Maximum number of keys that a step removes. They are checked while their queue is locked.
const AT_ONCE: usize = 256;

/// What a step has removed.
#[derive(Default)]
pub struct Removed {
    /// The batches with the removals.
    pub batches: Vec<BatchId>,
    /// Number of keys.
    pub keys: u64,
    /// Their size, with their elements.
    pub size: Amount,
    /// The large collections among them.
    pub collections: Vec<CollectionId>,
}

/// Why no victim can be removed now.
#[derive(Debug)]
pub struct Busy;

/// Removes victims of `walk` until they amount to `wanted`, but only some at once.
///
/// # Errors
/// If a command has locked all keys, or the server has begun to load or follow.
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
        // The leader of another shard evicts its keys.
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

/// The size of a victim with its elements. `None` if it is gone.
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

/// Whether a key was used since it was chosen.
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
    // A record that cannot be read is left to the repair.
    let Ok(Some(Some(collection))) = collection else { return };
    if planted::eviction_is_not_logged() {
        // The key is gone here, and the bug is found once another node leads.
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
