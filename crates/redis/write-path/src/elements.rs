//! Tracks uncommitted changes to large collections, whose elements are stored in separate records,
//! either singly or in blocks.
//!
//! A command sees the committed records merged with the uncommitted changes:
//!
//! ```text
//!  committed     a b c   e f      in the store
//!  uncommitted     b̶   d   f'     in the batches; the newest change to each key wins
//!  a command     a   c d e f'
//! ```
//!
//! The store may already have applied some of these changes. That is harmless, because each change
//! contains a record's full new value rather than a delta.
//!
//! Range reads need the changes [in key order](order). That index is built by the first command
//! that needs it, and is then updated with each change. It is dropped again once commands stop
//! using it, for example because they find all their records in the [cache](open).

mod open;
mod order;

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

use aryavarth::{KeyspaceNumber, WriteBatch, WriteEffect};
use aryavarth_base::containment::without_panic_containment;
use aryavarth_topology::ELEMENTS;
use aryavarth_types::blocks;
use aryavarth_types::elements::CollectionId;
use aryavarth_types::stream::{BlockSummary, StreamId};

pub use self::open::CachedRecord;
use self::open::OpenCollections;
pub use self::order::{ChangedRecord, ChangedRecords};
use self::order::{SortedChangeIndex, UncommittedBatches};
use super::{BatchId, BatchNumber, InFlight, OpenBatch, QueueState, UncommittedWrite};

const KEYSPACE: KeyspaceNumber = ELEMENTS.number;

/// The length and bounds of a collection, including all uncommitted changes. Each queue caches
/// these so that, for example, `RPUSH` need not search for the end of its list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CollectionSummary {
    /// Number of elements in the collection, not counting hash fields that have an expiration time.
    pub count: u64,
    /// Lower and upper bounds on the elements: item positions for a non-empty list, or encoded
    /// scores for a sorted set.
    ///
    /// For a stream, the pair instead holds the ID of its last stored piece, which may since have
    /// been removed.
    pub ends: Option<(u64, u64)>,
    /// The first block of a stream, if `XADD` has read it and no entries have been removed from it
    /// since.
    pub first_block: Option<BlockSummary>,
    /// A lower bound on the position of a stream's first entry, given as the ID of a stored piece.
    /// That piece may itself have been removed since.
    pub first_piece: Option<StreamId>,
    /// The estimate of a HyperLogLog, if `PFCOUNT` has computed it since the last change.
    pub cardinality: Option<u64>,
    /// Whether a hash may have fields that expire.
    pub has_expiring: bool,
    /// The newest batch that changed the collection.
    pub batch: Option<BatchId>,
}

/// An uncommitted change to a single element.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ElementChange<'s> {
    /// The element's new value, or `None` if it was removed.
    pub value: Option<&'s [u8]>,
    pub batch: BatchId,
}

#[derive(Debug, Default)]
pub(super) struct UncommittedElements {
    /// The newest batch that changes any elements, which may already have completed.
    newest: BatchNumber,

    /// An index of the uncommitted changes, sorted by key. It is `None` until a command needs it.
    order: Option<SortedChangeIndex>,
    /// Whether a command has used `order` since it was last empty.
    is_order_used: bool,
    pub(super) open: OpenCollections,
}

type ById<T> = HashMap<CollectionId, T, BuildHasherDefault<IdHasher>>;

/// A pass-through hasher for [`CollectionId`]s, which already contain a random number.
#[derive(Debug, Default)]
struct IdHasher(u64);

impl Hasher for IdHasher {
    /// Ignores the id's hash slot, because its random number suffices as a hash.
    fn write(&mut self, _: &[u8]) {}

    fn write_u64(&mut self, number: u64) {
        self.0 = number;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

impl UncommittedElements {
    /// Indexes the element changes of a batch that was built outside this queue. All open
    /// collections are closed, because the batch did not update their cached state.
    pub(super) fn index_external_batch(&mut self, open: &OpenBatch) {
        let OpenBatch { number, batch, .. } = open;
        if batch.operations().any(|operation| operation.keyspace == KEYSPACE) {
            self.newest = *number;
            if let Some(order) = &mut self.order {
                order.add_batch(*number, batch);
            }
            self.open.close_all();
        }
    }

    /// Removes a completed batch from the index of uncommitted changes.
    ///
    /// If the batch failed, the index may be incorrect afterwards. That is harmless, because every
    /// batch and reply that depends on the failed batch fails too.
    pub(super) fn remove_completed_batch(&mut self, batch: &WriteBatch, number: BatchNumber) {
        match &mut self.order {
            Some(order) if self.newest > number => order.remove_completed_batch(number, batch),
            Some(order) if self.is_order_used => {
                order.clear();
                self.is_order_used = false;
            }
            Some(_) => self.order = None,
            None => {}
        }
    }

    /// Invalidates the key-order index after operations have moved within their batch.
    pub(super) fn invalidate_key_order(&mut self) {
        self.order = None;
    }

    /// Invalidates the index and the open collections after uncommitted changes were rolled back.
    pub(super) fn invalidate(&mut self) {
        self.order = None;
        self.open.close_all();
    }
}

impl QueueState {
    /// Sets a single element in the open batch, or removes a record if `value` is `None`.
    pub fn stage_element(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.stage_record(key, blocks::standalone_element_write(key, value));
    }

    /// Stages a change to a collection's record in the open batch. It replaces any change to that
    /// record since the last savepoint, so that a block that receives many elements is written only
    /// once.
    pub fn stage_record(&mut self, key: &[u8], effect: WriteEffect<'_>) {
        without_panic_containment(|| self.add_change(key, effect));
    }

    fn add_change(&mut self, key: &[u8], effect: WriteEffect<'_>) {
        let OpenBatch { number, batch, overlay, fixed, before_request, replaced, .. } =
            &mut self.open;
        let earlier = overlay.find_or_index_next(batch, KEYSPACE, key, *fixed);
        if let Some(operation) = earlier {
            if operation < *before_request {
                replaced.save(batch, operation);
            }
            batch.replace(operation, effect);
        } else {
            batch.in_keyspace(KEYSPACE).push(key, effect);
        }
        self.elements.newest = *number;
        let id = BatchId { queue_id: self.queue_id, number: *number };
        self.elements.open.write_through(key, effect, id);
        if let Some(order) = &mut self.elements.order {
            order.add((*number, earlier.unwrap_or(batch.len() - 1)), key, effect);
        }
    }

    /// Returns whether any elements may have uncommitted changes.
    fn has_elements(&self) -> bool {
        self.is_uncommitted(self.elements.newest)
    }

    /// Returns the newest uncommitted change to an element. The element must be of a kind that is
    /// never stored in a block.
    pub fn find_element_change(&mut self, key: &[u8]) -> Option<ElementChange<'_>> {
        if !self.has_elements() {
            return None;
        }
        let UncommittedWrite { batch, effect, .. } = self.find_uncommitted_write(KEYSPACE, key)?;
        let value = match effect {
            WriteEffect::Set { value, .. } => Some(value),
            WriteEffect::Remove => None,
        };
        Some(ElementChange { value, batch })
    }

    /// Returns the index of uncommitted changes, which is built if necessary, and the batches that
    /// it refers to. Returns `None` if no element has uncommitted changes.
    #[inline]
    fn change_index(&mut self) -> Option<(&mut SortedChangeIndex, UncommittedBatches<'_>)> {
        if !self.has_elements() {
            return None;
        }
        self.elements.is_order_used = true;
        let order = self.elements.order.get_or_insert_with(|| {
            let mut order = SortedChangeIndex::default();
            for InFlight { proposed, .. } in &self.in_flight {
                order.add_batch(proposed.number, &proposed.batch);
            }
            order.add_batch(self.open.number, &self.open.batch);
            order
        });
        Some((order, UncommittedBatches(&self.in_flight, &self.open.batch)))
    }

    /// Returns the uncommitted records of a collection, or `None` if there are none.
    pub fn changed_records(&mut self, id: CollectionId) -> Option<ChangedRecords<'_>> {
        let (order, batches) = self.change_index()?;
        order.sort_collection_changes(id, batches).then_some(())?;
        self.elements.order.as_ref()?.collection_changes(self, id)
    }

    /// Returns whether the part of a collection that contains `key` may have uncommitted changes.
    /// Unlike [`changed_records`](QueueState::changed_records), this does not sort them.
    pub fn may_have_changes_in_part(&mut self, id: CollectionId, key: &[u8]) -> bool {
        self.change_index().is_some_and(|(order, _)| order.may_have_changes_in_part(id, key))
    }

    /// Returns whether a batch is still open or in flight.
    #[inline]
    pub fn is_uncommitted(&self, number: BatchNumber) -> bool {
        number >= self.oldest_uncommitted()
    }

    /// Returns the number of the oldest batch in flight, or of the open batch if there is none.
    fn oldest_uncommitted(&self) -> BatchNumber {
        self.in_flight.front().map_or(self.open.number, |it| it.proposed.number)
    }

    /// Returns whether the observer must be notified of every changed key, even if only its
    /// elements changed.
    pub fn observes_all_changes(&self) -> bool {
        self.observed.observes_all_batches()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use aryavarth_topology::Slot;
    use aryavarth_types::elements::CollectionPart;

    use super::*;
    use crate::fake::fake_write_queues;
    use crate::{BatchError, Log, ProposalStatus, ProposedBatch, QueueId, WatchFlag, WriteQueue};

    /// Returns the keys of a list's uncommitted records, with the removed ones last.
    fn changed_items(state: &mut QueueState, id: CollectionId) -> Vec<Vec<u8>> {
        let Some(changed) = state.changed_records(id) else { return Vec::new() };
        let from = id.element_key(CollectionPart::Items, &[]);
        let to = id.part_end_key(CollectionPart::Items);
        let all =
            changed.writes_in_range((&from, &to)).chain(changed.removals_in_range((&from, &to)));
        all.map(|record| record.key.to_vec()).collect()
    }

    #[test]
    fn the_changes_of_a_script_are_seen_while_they_are_in_flight() {
        let write_queues = fake_write_queues(1);
        let id = CollectionId::new(Slot::for_key(b"key"), 1);
        let mut state = write_queues.get(QueueId::FIRST).lock();
        let key = id.element_key(CollectionPart::Items, b"1");
        let mut batch = WriteBatch::new();
        batch.in_keyspace(KEYSPACE).set(&key, "x");
        let summary = CollectionSummary { count: 7, ..CollectionSummary::default() };
        for cached in [None, Some(summary)] {
            cached.iter().for_each(|summary| state.cache_summary(id, *summary));
            let proposed = state.propose(batch.clone());
            assert_eq!(changed_items(&mut state, id), [&key[..]]);
            assert_eq!(state.find_element_change(&key).map(|change| change.batch), Some(proposed));
            assert_eq!(state.with_cached_summary(id, |summary| *summary), None);
            drop(state);
            write_queues.get(QueueId::FIRST).on_batches_completed(proposed.number);
            state = write_queues.get(QueueId::FIRST).lock();
            assert!(changed_items(&mut state, id).is_empty());
        }
    }

    #[test]
    fn a_lookup_finds_the_newest_write_before_and_after_sorting() {
        let write_queues = fake_write_queues(1);
        let id = CollectionId::new(Slot::for_key(b"key"), 1);
        let mut state = write_queues.get(QueueId::FIRST).lock();
        let key = |suffix: u8| id.element_key(CollectionPart::Items, &[suffix]);
        let steps: [(u8, Option<&str>, Option<&str>); 6] = [
            (9, Some("later"), None),
            (3, Some("old"), Some("old")),
            (3, Some("new"), Some("new")),
            (1, Some("earlier"), Some("new")),
            (3, None, Some("earlier")),
            (5, Some("equal"), Some("equal")),
        ];
        for (suffix, value, expected) in steps {
            state.stage_element(&key(suffix), value.map(str::as_bytes));
            let found = state.changed_records(id).unwrap().find_at_or_before(&key(5));
            assert_eq!(found.map(|record| record.value), expected.map(str::as_bytes));
            state.propose_now();
        }
    }

    #[test]
    fn a_rollback_restores_earlier_changes() {
        let write_queues = fake_write_queues(1);
        let id = CollectionId::new(Slot::for_key(b"key"), 1);
        let mut state = write_queues.get(QueueId::FIRST).lock();
        let [first, second] =
            [b"1", b"2"].map(|suffix| id.element_key(CollectionPart::Items, suffix));
        state.stage_element(&first, Some(b"x"));
        let savepoint = state.savepoint();
        state.stage_element(&first, None);
        state.stage_element(&second, Some(b"x"));
        state.roll_back(savepoint);
        assert_eq!(changed_items(&mut state, id), [&first[..]]);
        assert_eq!(
            state.find_element_change(&first).and_then(|change| change.value),
            Some(&b"x"[..])
        );
    }

    #[test]
    fn an_undone_request_restores_the_changes_that_it_has_replaced() {
        let write_queues = fake_write_queues(1);
        let id = CollectionId::new(Slot::for_key(b"key"), 1);
        let mut state = write_queues.get(QueueId::FIRST).lock();
        let [first, second, third] =
            [b"1", b"2", b"3"].map(|suffix| id.element_key(CollectionPart::Items, suffix));
        state.stage_element(&first, Some(b"a"));
        state.stage_element(&second, Some(b"b"));
        let before = state.open_batch_size();
        let start = state.begin_request();
        state.stage_element(&first, Some(b"c"));
        state.stage_element(&second, Some(b"longer"));
        state.stage_element(&second, None);
        assert_eq!(state.open_batch_size().0, 2);
        state.stage_element(&third, Some(b"d"));
        state.stage_element(&second, Some(b"e"));
        state.stage_element(&first, Some(b"longer"));
        state.roll_back_request(start);
        assert_eq!(state.open_batch_size().0, before.0);
        for (key, value) in [(first, Some(&b"a"[..])), (second, Some(b"b")), (third, None)] {
            assert_eq!(state.find_element_change(&key).and_then(|change| change.value), value);
        }
    }

    #[test]
    fn a_completed_batch_is_removed_from_the_index() {
        let write_queues = fake_write_queues(1);
        let id = CollectionId::new(Slot::for_key(b"key"), 1);
        let queue = write_queues.get(QueueId::FIRST);
        for suffix in [1, 2, 1, 3] {
            let mut state = queue.lock();
            state.stage_element(&id.element_key(CollectionPart::Items, &[suffix]), Some(b"x"));
            state.propose_now();
        }
        for (completed, left) in (1..).zip([3, 2, 1, 0]) {
            queue.on_batches_completed(BatchNumber(completed));
            assert_eq!(changed_items(&mut queue.lock(), id).len(), left);
        }
    }

    #[test]
    fn the_index_is_kept_only_while_commands_use_it() {
        let write_queues = fake_write_queues(1);
        let id = CollectionId::new(Slot::for_key(b"key"), 1);
        let queue = write_queues.get(QueueId::FIRST);
        for (number, is_used) in (1..).zip([true, false, true]) {
            let mut state = queue.lock();
            state.stage_element(&id.element_key(CollectionPart::Items, b"1"), Some(b"x"));
            if is_used {
                assert_eq!(changed_items(&mut state, id).len(), 1);
            }
            state.propose_now();
            drop(state);
            queue.on_batches_completed(BatchNumber(number));
            assert_eq!(queue.lock().elements.order.is_some(), is_used);
        }
    }

    #[test]
    fn each_live_element_has_exactly_one_sample_index() {
        let write_queues = fake_write_queues(1);
        let id = CollectionId::new(Slot::for_key(b"key"), 1);
        let mut state = write_queues.get(QueueId::FIRST).lock();
        let [first, second, third] =
            [b"1", b"2", b"3"].map(|suffix| id.element_key(CollectionPart::Items, suffix));
        state.stage_element(&first, Some(b"1"));
        state.stage_element(&second, Some(b"1"));
        state.propose_now();
        state.stage_element(&third, Some(b"1"));
        state.stage_element(&first, Some(b"2"));
        state.stage_element(&second, None);
        state.stage_element(&third, Some(b"long"));
        let changed = state.changed_records(id).unwrap();
        let drawn =
            (0..changed.sample_space_size()).filter_map(|lot| changed.record_at_sample_index(lot));
        assert!(drawn.map(|(record, _)| record.key).eq([&third, &first]));
    }

    struct Full;

    impl Log for Full {
        fn propose(&self, _: &Arc<ProposedBatch>) -> Result<ProposalStatus, BatchError> {
            Err(BatchError::DiskFull)
        }

        fn complete_after(&self, _: BatchNumber) {}
    }

    #[test]
    fn a_refused_change_of_an_element_triggers_watches() {
        let queue = WriteQueue::new(QueueId::FIRST, Arc::new(Full), Arc::default());
        let mut state = queue.lock();
        let flag = WatchFlag::default();
        let id = CollectionId::new(Slot::for_key(b"key"), 1);
        state.stage_element(&id.element_key(CollectionPart::Items, b"1"), Some(b"x"));
        state.watch(KeyspaceNumber::DEFAULT, b"key", &flag);
        assert!(!flag.is_triggered());
        assert_eq!(state.flush_for_large_command(), Err(BatchError::DiskFull));
        assert!(flag.is_triggered());
        assert_eq!(state.find_element_change(&id.element_key(CollectionPart::Items, b"1")), None);
    }
}
