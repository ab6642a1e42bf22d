//! Removes the keys that were chosen for eviction, using the normal write path. A key is skipped if
//! it has changed since it was chosen.

use std::collections::BTreeMap;

use aryavarth::WriteEffect;
use aryavarth_settings::KeyEvents;
use aryavarth_types::elements::CollectionId;
use aryavarth_types::footprint::{self, MeasuredValue};
use aryavarth_write_path::{BatchId, QueueId, QueueState, planted};

use super::amount::DataUsage;
use super::choose::{EvictionCandidate, VictimScan};
use super::machine_limits::INDEX_ENTRIES_PER_ELEMENT;
use super::rank::EvictionRanker;
use crate::Data;

/// Maximum number of keys to evict per step, which bounds the work done while a write queue is
/// locked.
const KEYS_PER_STEP: usize = 256;

/// The result of one eviction step.
#[derive(Default)]
pub struct EvictedKeys {
    /// The proposed batches that contain the removals.
    pub batches: Vec<BatchId>,
    /// Number of keys evicted.
    pub keys: u64,
    /// Total size of the evicted keys, including their elements.
    pub size: DataUsage,
    /// The evicted large collections, whose elements still have to be removed.
    pub collections: Vec<CollectionId>,
}

/// The error returned when eviction is temporarily suspended or all keys are locked.
#[derive(Debug)]
pub struct EvictionBlocked;

/// Evicts victims from `walk` until their total size reaches `wanted` or the per-step limit is hit.
///
/// # Errors
/// Fails if a command has locked all keys, or the server has started loading data or replicating
/// from a source.
pub fn evict_victims(
    data: &Data,
    walk: &mut VictimScan,
    ranking: &EvictionRanker,
    wanted: DataUsage,
) -> Result<EvictedKeys, EvictionBlocked> {
    let mut by_queue = BTreeMap::<QueueId, Vec<(EvictionCandidate, DataUsage)>>::new();
    let mut left = wanted;
    for _ in 0..KEYS_PER_STEP {
        let next = (!left.is_zero()).then(|| walk.next_victim()).flatten();
        let Some(victim) = next else { break };
        let Some(size) = size(data, &victim) else { continue };
        left = left.excess_over(size);
        by_queue
            .entry(data.write_queues.queue_for_key(&victim.key))
            .or_default()
            .push((victim, size));
    }
    let mut removed = EvictedKeys::default();
    let mut is_busy = false;
    for (queue_id, victims) in by_queue {
        let is_suspended = data.host.suspends_eviction();
        let mut state = data.write_queues.get(queue_id).lock();
        if is_suspended || state.locks().are_all_keys_locked() {
            is_busy = true;
            walk.requeue_victims(victims.into_iter().map(|(victim, _)| victim));
            continue;
        }
        // Only the leader of a shard evicts its keys.
        if !data.prepare_write_if_leader(&mut state) {
            continue;
        }
        if state.is_open_batch_full() {
            state.propose_now();
        }
        let before = removed.keys;
        for (victim, size) in victims {
            if !was_used(data, ranking, &victim) {
                remove(data, &mut state, (&victim, size), &mut removed);
            }
        }
        if removed.keys > before {
            removed.batches.push(state.open_batch_id());
            state.flush();
        }
        data.unlock_and_wake_clients(state);
    }
    if is_busy && removed.keys == 0 { Err(EvictionBlocked) } else { Ok(removed) }
}

/// Returns the size of a victim including its elements, or `None` if the key no longer exists.
fn size(
    data: &Data,
    EvictionCandidate { keyspace, key, .. }: &EvictionCandidate,
) -> Option<DataUsage> {
    let keyspace = data.databases.keyspace(data.databases.database_for_keyspace(*keyspace)?);
    let read = keyspace.reader().read(key, |entry| {
        let bytes =
            footprint::key_footprint(key, entry.tag, MeasuredValue::from_bytes(entry.value));
        let id = CollectionId::from_record(entry.tag, entry.value);
        (bytes + footprint::deadline_footprint(entry.expires_at), id)
    });
    let (bytes, id) = read.ok()??;
    let collection = id.and_then(|id| data.limit.size.collection_usage(id)).unwrap_or_default();
    let amount = DataUsage::estimate(bytes + collection.bytes, 1 + collection.records);
    Some(DataUsage { records: 1 + INDEX_ENTRIES_PER_ELEMENT * collection.records, ..amount })
}

/// Returns whether a key has been accessed since it was selected for eviction.
fn was_used(data: &Data, ranking: &EvictionRanker, victim: &EvictionCandidate) -> bool {
    data.databases.database_for_keyspace(victim.keyspace).is_some_and(|database| {
        ranking.access_score(data.databases.keyspace(database).key_mark(&victim.key)) > victim.usage
    })
}

/// Adds the removal of a victim to the open batch, unless the key is locked, or was written since
/// it was chosen.
fn remove(
    data: &Data,
    state: &mut QueueState,
    (victim, size): (&EvictionCandidate, DataUsage),
    removed: &mut EvictedKeys,
) {
    let EvictionCandidate { keyspace, key, version, .. } = victim;
    let Some(database) = data.databases.database_for_keyspace(*keyspace) else { return };
    if state.find_uncommitted_write(*keyspace, key).is_some() || state.locks().is_key_locked(key) {
        return;
    }
    let collection = data.databases.keyspace(database).reader().read(key, |entry| {
        let id = CollectionId::from_record(entry.tag, entry.value);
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
    state.stage_write(*keyspace, key, WriteEffect::Remove);
    let mut notes = Vec::new();
    data.write_queues.observers().record_event(
        &mut notes,
        KeyEvents::EVICTED,
        "evicted",
        database,
        key,
    );
    state.add_annotations(notes);
    removed.keys += 1;
    removed.size = removed.size.plus(size);
    removed.collections.extend(collection);
}
