//! Removes victims through the write path, if they have not changed since they were chosen.

use std::collections::BTreeMap;

use aryavarth::Effect;

use super::choose::{Victim, Walk, is_lru};
use super::uses::IS_USED;
use crate::config::{EvictionPolicy, KeyEvents};
use crate::server::Server;
use crate::value::elements::{CollectionId, Part};
use crate::write_path::{BatchId, QueueId, State, planted};

/// Maximum number of keys that a step removes. They are checked while their queue is locked.
const AT_ONCE: usize = 256;
/// Number of elements that are measured to estimate the size of a large collection.
const SAMPLES: u64 = 8;

/// What a step has removed.
#[derive(Default)]
pub struct Removed {
    /// The batches with the removals.
    pub batches: Vec<BatchId>,
    /// Number of keys.
    pub keys: u64,
    /// Length of their records.
    pub bytes: u64,
    /// The large collections among them.
    pub collections: Vec<CollectionId>,
}

/// Why no victim can be removed now.
#[derive(Debug)]
pub struct Busy;

/// Removes victims of `walk` until they have at least `wanted` bytes, but only some at once.
///
/// # Errors
/// If a command has locked all keys.
pub fn remove_some(
    server: &Server,
    walk: &mut Walk,
    policy: EvictionPolicy,
    wanted: u64,
) -> Result<Removed, Busy> {
    let (mut by_queue, mut bytes) = (BTreeMap::<QueueId, Vec<Victim>>::new(), 0);
    for _ in 0..AT_ONCE {
        let next = (bytes < wanted).then(|| walk.next_victim()).flatten();
        let Some(mut victim) = next else { break };
        if victim.is_root {
            victim.bytes += elements_size(server, &victim).unwrap_or(0);
        }
        bytes += victim.bytes;
        by_queue.entry(server.write_queues.queue_of(&victim.key)).or_default().push(victim);
    }
    let (mut removed, mut is_busy) = (Removed::default(), false);
    for (queue_id, victims) in by_queue {
        let mut state = server.write_queues.of(queue_id).lock();
        if state.locks().cover_all() {
            is_busy = true;
            walk.put_back(victims.into_iter());
            continue;
        }
        // The leader of another shard evicts its keys.
        if !server.leads(&mut state) {
            continue;
        }
        if state.has_much_gathered() {
            state.propose_gathered();
        }
        let before = removed.keys;
        for victim in victims {
            if !is_lru(policy) || !takes_back_use(server, &victim) {
                remove(server, &mut state, &victim, &mut removed);
            }
        }
        if removed.keys > before {
            removed.batches.push(state.open_batch());
            state.flush();
        }
        server.unlock_written(state);
    }
    if is_busy && removed.keys == 0 { Err(Busy) } else { Ok(removed) }
}

/// Estimates the size of the elements of a large collection from the first ones. `None` if it is gone.
fn elements_size(server: &Server, victim: &Victim) -> Option<u64> {
    let keyspace = server.databases.keyspace(server.databases.of_keyspace(victim.keyspace)?);
    let id = keyspace.reader().read(&victim.key, |entry| CollectionId::of_root(entry.value));
    let id = id.ok().flatten().flatten()?;
    let (elements, range) =
        (server.databases.elements(), id.key(Part::Owner, &[])..id.end_of_all());
    let count = elements.count(range.clone()).ok()?;
    let (mut first, mut bytes) = (elements.range(range), 0);
    let samples = count.min(SAMPLES);
    for _ in 0..samples {
        bytes += first.next_ref().ok()??.stored_bytes();
    }
    Some(count.saturating_mul(bytes) / samples.max(1))
}

/// Whether a key was used since it was chosen. As on the walk, that saves it once.
fn takes_back_use(server: &Server, victim: &Victim) -> bool {
    let Some(database) = server.databases.of_keyspace(victim.keyspace) else { return false };
    let keyspace = server.databases.keyspace(database);
    let is_used = keyspace.mark(&victim.key) & IS_USED != 0;
    if is_used {
        keyspace.change_mark(&victim.key, |mark| mark & !IS_USED);
    }
    is_used
}

/// Adds the removal of a victim to the open batch, unless the key is locked, or was written since it was
/// chosen.
fn remove(server: &Server, state: &mut State, victim: &Victim, removed: &mut Removed) {
    let Victim { keyspace, key, version, .. } = victim;
    let Some(database) = server.databases.of_keyspace(*keyspace) else { return };
    if state.find(*keyspace, key).is_some() || state.locks().cover(key) {
        return;
    }
    let collection = server.databases.keyspace(database).reader().read(key, |entry| {
        let id = CollectionId::of_record(entry.tag, entry.value);
        (entry.version == *version).then_some(id)
    });
    // A record that cannot be read is left to the repair.
    let Ok(Some(Some(collection))) = collection else { return };
    if planted::eviction_is_not_logged() {
        // The key is gone here, and the bug is found once another node leads.
        let _ = server.databases.keyspace(database).remove(key);
        return;
    }
    state.stage(*keyspace, key, Effect::Remove);
    let mut notes = Vec::new();
    server.notifier.note_event(&mut notes, KeyEvents::EVICTED, "evicted", database, key);
    state.annotate(notes);
    removed.keys += 1;
    removed.bytes += victim.bytes;
    removed.collections.extend(collection);
}
