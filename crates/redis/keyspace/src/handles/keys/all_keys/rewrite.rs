//! Applies a write, such as a removal or a move, to every key in the shards that this node leads.

use std::collections::BTreeMap;

use crate::Data;
use aryavarth::{
    DiskFullness, Keyspace, KvStore, Operation, ScanPosition, SpaceClaim, Term, WriteBatch,
};
use aryavarth_topology::{Database, ShardId, ShardSlots};

use crate::RequestOrigin;
use crate::error::{CommandError, CommandResult};
use crate::handles::copies::LARGE_WRITE_BYTES;
use crate::scope::KeyScope;

/// On a nearly full disk, one batch uses at most `1 / RESERVED_PART` of the reserved space.
const RESERVED_PART: u64 = 16;
/// Lower bound on the batch size limit on a nearly full disk, in bytes.
const MIN_BYTES: usize = 4 << 10;
/// Maximum overhead of a record in addition to its key and value, in bytes.
pub(super) const RECORD_OVERHEAD: usize = 40;
/// Maximum number of keys per scan step. `STEP_BYTES` limits their total length.
const STEP: usize = 1 << 16;
const STEP_BYTES: usize = 4 << 20;
/// Each batch is charged to the client memory budget this many times, once for each copy of it in
/// memory.
const COPIES: usize = 2;

/// The error returned if this node loses leadership of a shard during the operation.
const LOST: CommandError = CommandError::text("TRYAGAIN Leadership changed; some keys may remain");

/// The shards that this node leads, with their terms. All keys must stay locked while this value is
/// in use.
#[derive(PartialEq, Eq)]
pub struct LeaderShards {
    scope: KeyScope,
    /// The Raft term of each shard that this node leads. Empty on a standalone server.
    terms: BTreeMap<ShardId, Term>,
}

/// Returns every shard in the `id:first-last` format that
/// [`LeaderShards::capture_with_required_shards`] expects.
pub fn all_shard_descriptors(data: &Data) -> Vec<Vec<u8>> {
    shard_slots(data).map(|shard| shard.to_string().into_bytes()).collect()
}

fn shard_slots(data: &Data) -> impl Iterator<Item = ShardSlots> + use<> {
    let map = data.cluster.as_ref().and_then(|cluster| cluster.shard_map());
    map.into_iter().flat_map(ShardSlots::all)
}

impl LeaderShards {
    /// Captures the shards that this node currently leads.
    ///
    /// # Errors
    /// Fails if one of them is not writable right now.
    pub fn capture(data: &Data) -> Result<LeaderShards, CommandError> {
        let scope = KeyScope::leader_shards(data);
        let term = |it: ShardSlots| Some((it.shard, data.cluster.as_ref()?.leased_term(it.shard)?));
        let terms = shard_slots(data).filter_map(term).collect();
        match KeyScope::leads_unavailable_shard(data) || KeyScope::leader_shards(data) != scope {
            true => Err(LOST),
            false => Ok(LeaderShards { scope, terms }),
        }
    }

    /// Captures the shards that this node leads, and checks that they include all of `shards`, each
    /// given as `id:first-last`.
    ///
    /// # Errors
    /// Fails like [`capture`](LeaderShards::capture), or if this node does not lead all of
    /// `shards`.
    pub fn capture_with_required_shards(
        data: &Data,
        shards: &[Vec<u8>],
    ) -> Result<LeaderShards, CommandError> {
        let led = LeaderShards::capture(data)?;
        let own = shard_slots(data).filter(|it| led.terms.contains_key(&it.shard));
        let own: Vec<Vec<u8>> = own.map(|it| it.to_string().into_bytes()).collect();
        let leads_any = data.cluster.is_none() || !own.is_empty();
        if leads_any && shards.iter().all(|it| own.contains(it)) { Ok(led) } else { Err(LOST) }
    }

    /// Returns whether every shard that also appears in `earlier` is still in the same term.
    pub fn has_same_terms_as(&self, earlier: &LeaderShards) -> bool {
        self.terms.iter().all(|(shard, term)| earlier.terms.get(shard).is_none_or(|it| it == term))
    }

    /// Calls `write` for each key, and commits the resulting operations in batches. `most` is the
    /// maximum size of a batch in bytes. Returns the first corruption error encountered, if any,
    /// because some keys may have been missed in that case.
    ///
    /// # Errors
    /// Fails if `write` or a batch fails, or if the leadership of a shard changes.
    pub fn rewrite_keys(
        &self,
        data: &Data,
        databases: &[Database],
        most: usize,
        write: impl Fn(&Keyspace, &[u8], &mut WriteBatch) -> CommandResult,
    ) -> Result<Option<aryavarth::Error>, CommandError> {
        let most = most.min(data.max_queued_write_bytes().max(LARGE_WRITE_BYTES));
        // The change stream needs room for its records in the same batch.
        let divisor = if data.change_stream().is_some() { 4 } else { 1 };
        let batch_limit = || most.min(max_batch_bytes(&data.store)) / divisor;
        let mut limit = batch_limit();
        let mut charge = data.new_memory_charge(RequestOrigin::Server);
        let mut step = STEP;
        let queues = &data.write_queues;
        let mut batches: Vec<WriteBatch> = queues.queue_ids().map(|_| WriteBatch::new()).collect();
        let mut held = 0;
        let mut of_key = WriteBatch::new();
        let mut corruption = None;
        for keyspace in databases.iter().map(|database| data.databases.keyspace(*database)) {
            let mut position = Some(ScanPosition::START);
            while let Some(at) = position {
                let mut keys = Vec::new();
                let mut length = 0;
                let fits = move |length| length <= STEP_BYTES || step == 1;
                let scanned = keyspace.scan(at, step, |entry| {
                    length += entry.key.len();
                    if self.scope.contains(entry.key) && fits(length) {
                        keys.push(entry.key.to_vec());
                    }
                })?;
                // Aim for half the byte limit in the next step, because a step that exceeds the
                // limit has to be repeated.
                step = (step * (STEP_BYTES / 2) / length.max(1)).clamp(1, STEP);
                if !fits(length) {
                    continue;
                }
                (position, corruption) = (scanned.next, corruption.or(scanned.corruption));
                for key in keys {
                    of_key.clear();
                    write(keyspace, &key, &mut of_key)?;
                    let bytes = of_key.bytes() as usize + of_key.len() * RECORD_OVERHEAD;
                    if held + bytes > limit {
                        self.commit(data, &mut batches)?;
                        limit = batch_limit();
                        held = 0;
                        charge.release_all();
                    }
                    held += bytes;
                    charge.force_charge(bytes * COPIES);
                    let batch = &mut batches[queues.queue_for_key(&key).index()];
                    for Operation { keyspace, key, effect } in of_key.operations() {
                        batch.in_keyspace(keyspace).push(key, effect);
                    }
                }
            }
        }
        self.commit(data, &mut batches)?;
        let now = LeaderShards::capture(data)?;
        let has_lasted = self.terms.iter().all(|(shard, term)| now.terms.get(shard) == Some(term));
        let is_same_map = self.scope.has_same_shards(&now.scope);
        if has_lasted && is_same_map { Ok(corruption) } else { Err(LOST) }
    }

    /// Proposes the batch of each queue, and waits until all are committed.
    fn commit(&self, data: &Data, batches: &mut [WriteBatch]) -> CommandResult {
        for (queue_id, batch) in data.write_queues.queue_ids().zip(batches) {
            if batch.is_empty() {
                continue;
            }
            let mut state = data.write_queues.get(queue_id).lock();
            let leads = data.prepare_write_if_leader(&mut state);
            let term = data.cluster.as_ref().map(|_| state.term());
            if !leads || term != self.terms.get(&queue_id.shard()).copied() {
                return Err(LOST);
            }
            let proposed = state.propose(std::mem::take(batch));
            drop(state);
            data.await_commit_with_backpressure(proposed)?;
        }
        Ok(())
    }
}

/// Returns the maximum number of bytes to write per batch. On a nearly full disk, batches are kept
/// small so that compaction can free space between them.
fn max_batch_bytes(store: &KvStore) -> usize {
    // Compaction must move all tombstones of a replicated log entry together, which on a full disk
    // is possible only if they fit into the reserved space. If the removals could fill the disk,
    // limit the size of every batch accordingly, including batches written while there is still
    // room.
    let may_fill_disk = |free: u64| store.is_replicated() && free / 2 < store.stats().log_bytes;
    match store.disk_space_stats() {
        Ok(space) if space.fullness > DiskFullness::Ample || may_fill_disk(space.free) => {
            usize::try_from(space.reserved / RESERVED_PART).unwrap_or(usize::MAX).max(MIN_BYTES)
        }
        // Limit the batch even if free space is ample, because the tombstones for many small keys
        // could still use it all up.
        _ => usize::try_from(store.available_space().available_now(SpaceClaim::Growth) / 2)
            .unwrap_or(usize::MAX)
            .max(MIN_BYTES),
    }
}
