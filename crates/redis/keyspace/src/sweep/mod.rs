//! The background sweep, which garbage-collects the elements of deleted large collections.
//!
//! Deleting, replacing or expiring a collection removes only its root record, so it takes constant
//! time regardless of the number of elements. The sweep later finds the orphaned elements and
//! removes them. It can be interrupted at any point, because the next sweep finds whatever is left.
//!
//! ```text
//!  DEL key ─▶ removes only the root record
//!  sweep   ─▶ finds collections that no key refers to ─▶ removes their elements
//! ```
//!
//! Checking a live collection costs one index search and one read of its root, without a lock. A
//! sweep starts early if the number of records has grown by half. This bounds the garbage at any
//! deletion rate that the removals can keep up with, at an amortized cost of a few visits per new
//! record.
//!
//! In a cluster, each shard's leader sweeps its collections. The removals go through the shard's
//! log, so all replicas stay identical.
//!
//! The sweep also removes the expired fields of large hashes, and the pending entries of deleted
//! consumer groups in large streams. Its thread keeps the space that is reserved for large trims up
//! to date.

pub(crate) mod deleted;
mod elements;
pub(crate) mod expired_fields;
pub(crate) mod removed_groups;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use aryavarth::{DiskFullness, Entry, SpaceClaim};
use aryavarth_base::clock;
use aryavarth_types::elements::{CollectionId, CollectionPart};
use aryavarth_types::types::ValueType;
use aryavarth_write_path::{BatchError, QueueId, QueueState};
use parking_lot::MutexGuard;

use self::deleted::{COLLECTIONS_AT_ONCE, RootStatus};
use crate::bookkeeping::BookkeepingBatch;
use crate::error::CommandError;
use crate::{Data, trim_reserve};

/// Minimum time between two sweeps.
const PAUSE: Duration = Duration::from_secs(1);
/// The pause between two sweeps, as a multiple of the time that the last one spent working.
const PAUSE_FACTOR: u32 = 50;
/// The pause between two sweeps when the disk is full, as a multiple of the time that the last
/// sweep spent working. The pause is short because writes are rejected until deleted collections
/// have been swept.
const PAUSE_FACTOR_ON_FULL_DISK: u32 = 4;
/// Maximum pause after a sweep that has removed something. Without this limit, clients could delete
/// elements faster than sweeps remove them.
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// Maximum number of elements that one batch removes.
pub const MAX_REMOVALS_PER_BATCH: usize = 512;
/// Upper bound on the bytes written to remove one element, unless its name alone is longer.
const REMOVAL_BYTES: usize = 1 << 10;

/// Spawns the sweep thread, which exits when the server shuts down.
///
/// # Errors
/// Fails if the operating system cannot create the thread.
pub fn start(data: &Arc<Data>) -> std::io::Result<JoinHandle<()>> {
    let data = Arc::downgrade(data);
    std::thread::Builder::new().name("aryavarth-elements".to_owned()).spawn(move || {
        let mut due = Duration::ZERO;
        let mut version = None;
        let mut kept = 0;
        let mut due_on_full_disk = Duration::ZERO;
        while let Some(data) =
            Weak::upgrade(&data).filter(|data| !data.shutdown.wait_timeout(PAUSE))
        {
            trim_reserve::update(&data);
            // Sweep immediately if the index or the in-memory files are full, because writes are
            // rejected until the garbage is gone.
            let is_full = data.is_index_full() || data.limit.is_in_memory_storage_full();
            let is_refusing = data.exceeds_limit() && is_full;
            let is_urgent = is_refusing && version != Some(data.last_sequence());
            let records = data.databases.elements_keyspace().len();
            let is_disk_full = lacks_disk_space(&data);
            let next = if is_disk_full { due_on_full_disk.min(due) } else { due };
            if clock::monotonic_now() < next && !is_urgent && records <= kept + kept / 2 {
                continue;
            }
            version = Some(data.last_sequence());
            let began = clock::monotonic_now();
            let mut waited = Duration::ZERO;
            let mut batches = 0;
            let mut sweep = Sweep::begin(&data);
            while let Some(batch) = sweep.remove_next(&data) {
                let proposed = clock::monotonic_now();
                let queue = data.write_queues.get(batch.batch.queue_id);
                sweep.record_outcome(batch.commit(&data));
                drop(
                    queue.lock_when(|it| {
                        !it.must_wait_for_compaction() || data.shutdown.is_closing()
                    }),
                );
                waited += clock::monotonic_now().saturating_sub(proposed);
                batches += 1;
                trim_reserve::update_if_outdated(&data);
            }
            // Use the record count from before the sweep. Records added since then may have been
            // missed by the sweep, so they must count as growth.
            kept = records.saturating_sub(sweep.removed);
            sweep.end();
            let now = clock::monotonic_now();
            let worked = now.saturating_sub(began + waited);
            due = now + pause_after(worked, batches);
            due_on_full_disk = now + worked * PAUSE_FACTOR_ON_FULL_DISK;
        }
    })
}

/// Returns whether writes are being rejected for lack of disk space. This can happen even if this
/// node's disk is not full, either because a write is large or because a follower has less free
/// space.
fn lacks_disk_space(data: &Data) -> bool {
    let queues = &data.write_queues;
    let has_refused =
        |id: QueueId| queues.get(id).lock().last_write_error() == Some(BatchError::DiskFull);
    data.store.disk_fullness() >= DiskFullness::Tight
        || queues.active_queue_ids().into_iter().any(has_refused)
}

/// Returns the delay before the next sweep. `batches` is the number of batches that the last sweep
/// proposed, and `worked` is the time that it took, excluding time spent waiting for commits.
fn pause_after(worked: Duration, batches: u64) -> Duration {
    let pause = (worked * PAUSE_FACTOR).max(PAUSE);
    if batches > 0 { pause.min(MAX_PAUSE) } else { pause }
}

/// Runs the sweep loop as an async task on a simulated machine.
#[cfg(feature = "simulated-cluster")]
pub async fn run_simulated(data: Weak<Data>) {
    loop {
        tokio::time::sleep(PAUSE).await;
        let Some(data) = data.upgrade() else { return };
        trim_reserve::update(&data);
        let mut sweep = Sweep::begin(&data);
        while let Some(BookkeepingBatch { batch, .. }) = sweep.remove_next(&data) {
            let outcomes = data.write_queues.get(batch.queue_id).batch_outcomes();
            outcomes.wait_for(batch.number).await;
            let failure = outcomes.batch_error(batch.number);
            sweep.record_outcome(failure.map_or(Ok(()), |error| Err(error.into())));
        }
    }
}

/// A pass over all large collections.
struct Sweep {
    /// The key from which the sweep continues. `None` after the last collection.
    from: Option<Bound<Vec<u8>>>,
    /// The collection that the sweep visited last, if it is a hash. The sweep's next lookup in the
    /// index also reveals whether this hash has expiring fields.
    hash: Option<CollectionId>,
    /// Collections that no key refers to, buffered per write queue until there are enough to fill a
    /// batch.
    rootless: BTreeMap<QueueId, Vec<CollectionId>>,
    /// The deleted collections whose elements are removed next.
    due: Vec<CollectionId>,
    unfinished: Option<Unfinished>,
    /// Number of further expired fields that the sweep may remove before it must wait for a batch
    /// to commit.
    unawaited_fields: usize,
    /// Number of records that this sweep has removed from deleted collections.
    removed: u64,
    /// The first error that prevented this sweep from removing some elements.
    failure: Option<CommandError>,
}

/// A collection that may still have elements for the sweep to remove in another batch.
#[derive(Clone, Copy)]
enum Unfinished {
    Deleted(CollectionId),
    Hash(CollectionId),
    Stream(CollectionId),
}

impl Sweep {
    fn begin(data: &Data) -> Sweep {
        close_collections_of_followed_shards(data);
        Sweep {
            from: Some(Bound::Unbounded),
            hash: None,
            rootless: BTreeMap::new(),
            due: Vec::new(),
            unfinished: None,
            unawaited_fields: 0,
            removed: 0,
            failure: None,
        }
    }

    /// Proposes the next batch of garbage removals, which the caller must wait for. Returns `None`
    /// when the sweep is finished.
    fn remove_next(&mut self, data: &Data) -> Option<BookkeepingBatch> {
        while !data.shutdown.is_requested() {
            let outcome = match self.unfinished {
                Some(Unfinished::Hash(id)) => self.remove_fields(data, id),
                Some(Unfinished::Stream(id)) => removed_groups::sweep_pending_entries(data, id),
                Some(Unfinished::Deleted(id)) => {
                    self.due.push(id);
                    Ok(self.remove_due(data))
                }
                None if !self.due.is_empty() => Ok(self.remove_due(data)),
                None => {
                    if let Some(from) = self.from.take() {
                        let visited = self.visit(data, from);
                        self.record_outcome(visited);
                    } else {
                        self.due = self.rootless.pop_first()?.1;
                    }
                    continue;
                }
            };
            match outcome {
                Ok(Some(batch)) => return Some(batch),
                Ok(None) => self.unfinished = None,
                Err(error) => self.record_outcome(Err(error)),
            }
        }
        None
    }

    /// Removes expired fields from a hash. Returns a batch for the caller to wait on, but only
    /// after many fields have been removed, so that several small hashes can share one commit. The
    /// next sweep retries any removal that fails.
    fn remove_fields(
        &mut self,
        data: &Data,
        id: CollectionId,
    ) -> Result<Option<BookkeepingBatch>, CommandError> {
        let Some(removal) = expired_fields::sweep_expired_fields(data, id)? else {
            return Ok(None);
        };
        if !removal.has_more
            && let Some(left) = self.unawaited_fields.checked_sub(removal.fields)
        {
            self.unawaited_fields = left;
            return Ok(None);
        }
        self.unawaited_fields = batch_limit(data, id) / 2;
        Ok(Some(removal.batch))
    }

    fn remove_due(&mut self, data: &Data) -> Option<BookkeepingBatch> {
        let removal = deleted::sweep_deleted_collections(data, &mut self.due);
        self.record_outcome(removal.failure.map_or(Ok(()), Err));
        self.unfinished = removal.unfinished.map(Unfinished::Deleted);
        self.removed += removal.records as u64;
        removal.batch
    }

    /// Finds the next collection and schedules any cleanup that it may need.
    fn visit(&mut self, data: &Data, from: Bound<Vec<u8>>) -> Result<(), CommandError> {
        let first = data.databases.elements_keyspace().first_in((from, Bound::Unbounded))?;
        let Some(Entry { key, value, .. }) = first else { return Ok(()) };
        let Some(id) =
            CollectionId::from_element_key(&key).filter(|id| key < id.collection_end_key())
        else {
            self.from = Some(Bound::Excluded(key));
            return Ok(());
        };
        self.from = Some(Bound::Included(id.collection_end_key()));
        if self.hash.take() == Some(id) {
            self.unfinished = Some(Unfinished::Hash(id));
            return Ok(());
        }
        let queue_id = queue_for_collection(data, id);
        if is_followed(data, queue_id) {
            let last_of_slot = CollectionId::from_bits(id.to_bits() | u128::from(u64::MAX));
            self.from = Some(Bound::Included(last_of_slot.collection_end_key()));
            return Ok(());
        }
        let owner =
            if key == id.element_key(CollectionPart::Owner, &[]) { value.as_slice() } else { &[] };
        match RootStatus::read(data, id, owner)? {
            RootStatus::Missing => {
                let rootless = self.rootless.entry(queue_id).or_default();
                rootless.push(id);
                if rootless.len() == COLLECTIONS_AT_ONCE {
                    self.due.append(rootless);
                }
            }
            RootStatus::Of(ValueType::Hash) => {
                self.hash = Some(id);
                self.from = Some(Bound::Included(id.element_key(CollectionPart::Deadlines, &[])));
            }
            RootStatus::Of(ValueType::Stream) => self.unfinished = Some(Unfinished::Stream(id)),
            RootStatus::Of(_) | RootStatus::Unknown => {}
        }
        Ok(())
    }

    /// Records the first failure. The sweep then continues with the next collection.
    fn record_outcome(&mut self, outcome: Result<(), CommandError>) {
        let Err(error) = outcome else { return };
        self.failure.get_or_insert(error);
        self.unfinished = None;
    }

    fn end(self) {
        if let Some(error) = self.failure {
            tracing::warn!(%error, "failed to remove the elements of deleted collections; retrying");
        }
    }
}

/// Frees the cached summaries of collections whose shards this node does not lead.
fn close_collections_of_followed_shards(data: &Data) {
    for queue_id in data.write_queues.active_queue_ids() {
        if is_followed(data, queue_id) {
            data.write_queues.get(queue_id).lock().close_all_collections();
        }
    }
}

/// Locks a collection's write queue so that its elements can be removed. Returns `None` if another
/// writer may be using the collection or if another node leads its shard. The removal is then left
/// to a later sweep.
pub fn lock_collection_queue(data: &Data, id: CollectionId) -> Option<MutexGuard<'_, QueueState>> {
    let queue_id = queue_for_collection(data, id);
    let mut state = data.write_queues.get(queue_id).lock();
    let is_free =
        !state.locks().is_collection_locked(id) && data.prepare_write_if_leader(&mut state);
    is_free.then_some(state)
}

/// Returns the maximum number of elements for the next batch to remove. The limit is lower under
/// backpressure. It is also lower on a nearly full disk, where the batch must fit into half of the
/// space reserved for removals.
fn batch_limit(data: &Data, id: CollectionId) -> usize {
    let queue_id = queue_for_collection(data, id);
    let limit =
        data.write_queues.get(queue_id).lock().max_background_writes().min(MAX_REMOVALS_PER_BATCH);
    if data.store.disk_fullness() == DiskFullness::Ample {
        return limit;
    }
    let room = usize::try_from(data.store.available_reserved_bytes(SpaceClaim::Remove))
        .unwrap_or(usize::MAX);
    limit.min((room / 2 / REMOVAL_BYTES).max(1))
}

pub(crate) fn queue_for_collection(data: &Data, id: CollectionId) -> QueueId {
    data.write_queues.queue_for_key(&id.element_key(CollectionPart::Owner, &[]))
}

fn is_followed(data: &Data, queue_id: QueueId) -> bool {
    data.cluster.as_ref().is_some_and(|it| it.leased_term(queue_id.shard()).is_none())
}

#[cfg(test)]
mod tests {
    use aryavarth_write_path::{LockedKeySet, QueueIds};

    use super::*;
    use crate::testing::{RejectingLog, new_test_dataset};
    use crate::write_lock::WriteLock;

    #[test]
    fn a_sweep_that_removes_elements_is_soon_followed_by_another() {
        let hour = Duration::from_secs(3600);
        assert_eq!(pause_after(Duration::ZERO, 1), PAUSE);
        assert_eq!(pause_after(hour, 1), MAX_PAUSE);
        assert_eq!(pause_after(hour, 0), hour * PAUSE_FACTOR);
    }

    #[test]
    fn elements_without_an_owner_are_removed() {
        let (data, _) = new_test_dataset(RejectingLog::new);
        let id = CollectionId::new(aryavarth_topology::Slot::for_key(b"key"), 1);
        let elements = data.databases.elements_keyspace();
        for part in [
            CollectionPart::Items,
            CollectionPart::Stream,
            CollectionPart::Expiring,
            CollectionPart::Deadlines,
        ] {
            elements.set(id.element_key(part, b"suffix"), "").unwrap();
        }
        let mut sweep = Sweep::begin(&data);
        assert!(sweep.remove_next(&data).is_some());
        assert_eq!(elements.len(), 0);
        assert!(sweep.remove_next(&data).is_none());
    }

    /// Adds a large hash with `records` element records plus its owner record, using `number` as
    /// its key.
    fn add_hash(data: &Data, number: u64, records: usize) -> CollectionId {
        let key = number.to_be_bytes();
        let elements = data.databases.elements_keyspace();
        let id = CollectionId::new(aryavarth_topology::Slot::for_key(&key), number);
        let tag = aryavarth::SetOptions::new().tag(ValueType::Hash.root_tag());
        data.store.set_with(key, id.encode_plain_root(), tag).unwrap();
        let owner = aryavarth_types::elements::encode_owner(data.store.number(), &key);
        elements.set(id.element_key(CollectionPart::Owner, &[]), owner).unwrap();
        (0..records).for_each(|it| {
            elements.set(id.element_key(CollectionPart::Names, &it.to_be_bytes()), "").unwrap()
        });
        id
    }

    #[test]
    fn a_batch_removes_many_small_collections_or_a_part_of_a_large_one() {
        for (collections, records, batches) in
            [(300, 2, 3), (2, MAX_REMOVALS_PER_BATCH - 1, 2), (2, MAX_REMOVALS_PER_BATCH, 3)]
        {
            let (data, _) = new_test_dataset(RejectingLog::new);
            let ids: Vec<_> = (0..2 * collections).map(|it| add_hash(&data, it, records)).collect();
            (0..collections).for_each(|it| assert!(data.store.remove(it.to_be_bytes()).unwrap()));
            let mut sweep = Sweep::begin(&data);
            assert_eq!(std::iter::from_fn(|| sweep.remove_next(&data)).count(), batches);
            assert_eq!(sweep.removed, data.databases.elements_keyspace().len());
            for (number, id) in (0..).zip(ids) {
                let left = data
                    .databases
                    .elements_keyspace()
                    .range(id.element_key(CollectionPart::Owner, &[])..id.collection_end_key());
                assert_eq!(left.count(), if number < collections { 0 } else { records + 1 });
            }
        }
    }

    #[test]
    fn a_live_hash_costs_one_search_unless_it_has_deadlines() {
        let (data, _) = new_test_dataset(RejectingLog::new);
        let ids: Vec<_> = (0..10).map(|number| add_hash(&data, number, 3)).collect();
        data.databases
            .elements_keyspace()
            .set(ids[4].element_key(CollectionPart::Deadlines, b"field"), "")
            .unwrap();
        let mut sweep = Sweep::begin(&data);
        let mut searches = 0;
        let mut found = Vec::new();
        while let Some(from) = sweep.from.take() {
            sweep.visit(&data, from).unwrap();
            found.extend(sweep.unfinished.take());
            searches += 1;
        }
        assert!(matches!(found[..], [Unfinished::Hash(id)] if id == ids[4]));
        assert_eq!(searches, ids.len() + 2);
    }

    #[test]
    fn elements_remain_if_a_later_release_wrote_their_root() {
        let id = CollectionId::new(aryavarth_topology::Slot::for_key(b"key"), 1);
        // Try an unknown module type, an unknown root format and an unknown value tag.
        for (tag, first_byte) in [(15, 200), (12, 3), (14, 0)] {
            let (data, _) = new_test_dataset(RejectingLog::new);
            let root = [&[first_byte][..], &id.encode_plain_root()[1..], b"state"].concat();
            let tag = aryavarth::SetOptions::new().tag(aryavarth::ValueTag::new(tag));
            data.store.set_with("key", root, tag).unwrap();
            let elements = data.databases.elements_keyspace();
            let owner = aryavarth_types::elements::encode_owner(data.store.number(), b"key");
            elements.set(id.element_key(CollectionPart::Owner, &[]), owner).unwrap();
            elements.set(id.element_key(CollectionPart::Body, b"chunk"), "").unwrap();
            assert!(Sweep::begin(&data).remove_next(&data).is_none(), "{first_byte}");
            data.store.remove("key").unwrap();
            assert!(Sweep::begin(&data).remove_next(&data).is_some());
            assert_eq!(elements.len(), 0);
        }
    }

    /// A command writes a new collection's elements before the key that refers to them. The sweep
    /// must not mistake those elements for garbage.
    #[test]
    fn elements_remain_while_a_command_writes_the_collection() {
        let (data, _) = new_test_dataset(RejectingLog::new);
        let ids = [1, 2].map(|it| CollectionId::new(aryavarth_topology::Slot::for_key(b"key"), it));
        let keys = ids.map(|id| id.element_key(CollectionPart::Names, b"member"));
        let elements = data.databases.elements_keyspace();
        keys.iter().for_each(|key| elements.set(key, "").unwrap());
        let remaining = || {
            let mut sweep = Sweep::begin(&data);
            while sweep.remove_next(&data).is_some() {}
            keys.each_ref().map(|key| elements.contains(key).unwrap())
        };
        let locked = LockedKeySet::from_keys([&b"key"[..]]);
        let lock = WriteLock::acquire(&data, QueueIds::single(QueueId::FIRST), locked).unwrap();
        assert_eq!(remaining(), [true, true], "the command may use any collection");
        lock.restrict_to_collections(QueueId::FIRST, Vec::new());
        lock.add_collection(QueueId::FIRST, ids[0]);
        assert_eq!(remaining(), [true, false]);
        drop(lock);
        assert_eq!(remaining(), [false, false]);
    }
}
