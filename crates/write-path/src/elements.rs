//! Uncommitted changes of the elements of large collections.
//!
//! ```text
//!  committed     a b c   e f      in the store
//!  uncommitted     b̶   d   f'     in the batches; the newest change of each key counts
//!  a command     a   c d e f'
//! ```
//!
//! The store may have applied some of the changes already. That makes no difference, because a change
//! contains the new value of an element, not a difference.
//!
//! Most commands need single elements, and find their changes in the batches. Ranges and ranks need
//! the changes [in order](order). The first command that needs this order creates it, and each
//! change updates it. It is dropped when no command has used it between the ends of two batches.

mod order;

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::ops::Bound;

use aryavarth::{Effect, KeyspaceNumber, Operation, WriteBatch};
use aryavarth_containment::uncontained;
use aryavarth_topology::ELEMENTS;
use aryavarth_values::elements::{CollectionId, is_inserted_item};
use aryavarth_values::list::End;
use aryavarth_values::stream::{BlockSummary, StreamId};

pub use self::order::ElementOrder;
use super::replaced::effect_of;
use super::{BatchId, BatchNumber, InFlight, Open, State, Uncommitted};

const KEYSPACE: KeyspaceNumber = ELEMENTS.number;
/// Maximum number of collections with a cached summary.
const MAX_SUMMARIES: usize = 1024;

/// The length and the ends of a collection after all uncommitted changes. Each queue caches them, so
/// that `RPUSH` need not search for the end of the list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Number of elements in its main part.
    pub count: u64,
    /// Two positions of a list that is not empty, or two packed scores of a sorted set. No element
    /// is before the first or behind the second. Of a stream, the two parts of the id of its last
    /// piece, which may have been removed.
    pub ends: Option<(u64, u64)>,
    /// The first block of a stream, if `XADD` has read it and it has lost no entries since.
    pub first_block: Option<BlockSummary>,
    /// A piece of a stream before which there are no entries. It may have been removed.
    pub first_piece: Option<StreamId>,
    /// Whether a hash may have fields that expire.
    pub has_expiring: bool,
    /// The newest batch that has changed it.
    pub batch: Option<BatchId>,
}

/// An uncommitted change of an element. `V` is `&[u8]` if the value is borrowed from the queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ElementChange<V = Vec<u8>> {
    /// `None` if the element is removed.
    pub value: Option<V>,
    pub batch: BatchId,
}

#[derive(Debug, Default)]
pub(super) struct UncommittedElements {
    /// The newest batch that changes elements. It may have completed.
    newest: BatchNumber,
    /// The newest batch that may change an [inserted item](is_inserted_item) of a list.
    newest_insertion: BatchNumber,
    /// `None` until a command needs it.
    order: Option<ElementOrder>,
    summaries: HashMap<CollectionId, Summary, BuildHasherDefault<IdHasher>>,
}

/// Hashes [`CollectionId`]s, which contain random numbers.
#[derive(Debug, Default)]
struct IdHasher(u64);

impl Hasher for IdHasher {
    /// Ignores the slot.
    fn write(&mut self, _: &[u8]) {}

    fn write_u64(&mut self, number: u64) {
        self.0 = number;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

impl UncommittedElements {
    /// Called when the open batch was created outside of this queue, without
    /// [`State::cache_summary`].
    pub(super) fn take_over(&mut self, open: &Open) {
        let Open { number, batch, overlay, .. } = open;
        if batch.operations().any(|operation| operation.keyspace == KEYSPACE) {
            (self.newest, self.newest_insertion) = (*number, *number);
            if let Some(order) = &mut self.order {
                order.add_all(*number, batch, overlay);
            }
            self.clear_summaries();
        }
    }

    /// Called when a batch is no longer in flight. If the batch has failed, the order is wrong from
    /// then on. That does no harm: all batches that are computed from it fail, too, and so do the
    /// replies that depend on them.
    pub(super) fn retire(&mut self, batch: &WriteBatch, number: BatchNumber) {
        let Some(order) = &mut self.order else { return };
        let is_used = std::mem::take(&mut order.is_used);
        if !is_used || self.newest <= number {
            self.order = None;
            return;
        }
        let elements = batch.operations().filter(|operation| operation.keyspace == KEYSPACE);
        order.retire(number, elements.map(|operation| operation.key));
    }

    /// Called after uncommitted changes were taken back.
    pub(super) fn forget(&mut self) {
        self.order = None;
        self.clear_summaries();
    }

    /// Called when changes have failed, or other writers may have changed collections.
    pub(super) fn clear_summaries(&mut self) {
        if !self.summaries.is_empty() {
            // Frees the memory, too: this node may not lead the shard any more.
            self.summaries = HashMap::default();
        }
    }
}

impl State {
    /// Sets an element in the open batch, or removes it if `value` is `None`. If possible, this
    /// replaces an earlier change of the element: if many entries are added to the block of a stream,
    /// the block is written once.
    pub fn stage_element(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.change_element(key, value, None);
    }

    /// As [`stage_element`](State::stage_element). `existed` is whether the element existed before,
    /// if the caller knows it. Then no command needs to search for it.
    pub fn change_element(&mut self, key: &[u8], value: Option<&[u8]>, existed: Option<bool>) {
        uncontained(|| self.add_change(key, value, existed));
    }

    fn add_change(&mut self, key: &[u8], value: Option<&[u8]>, existed: Option<bool>) {
        let effect = effect_of(value);
        let replaced = self.replaced_element(key, effect, existed);
        if let Some(operation) = replaced.filter(|it| *it < self.open.before_request) {
            self.open.replaced.save(&self.open.batch, operation);
        }
        let Open { number, batch, overlay, .. } = &mut self.open;
        if !replaced.is_some_and(|operation| batch.replace(operation, effect)) {
            if let Some(existed) = existed {
                overlay.note_existed(batch.len(), existed);
            }
            batch.in_keyspace(KEYSPACE).push(key, effect);
        }
        self.elements.newest = *number;
        if is_inserted_item(key) {
            self.elements.newest_insertion = *number;
        }
        if let Some(order) = &mut self.elements.order {
            order.add(*number, key, existed, effect != Effect::Remove);
        }
    }

    /// The operation of the open batch that another change of the same element may replace.
    fn replaced_element(
        &mut self,
        key: &[u8],
        effect: Effect<'_>,
        existed: Option<bool>,
    ) -> Option<usize> {
        let Open { batch, fixed, overlay, .. } = &mut self.open;
        let last = batch.len().checked_sub(1).filter(|last| *last >= *fixed)?;
        let operation = batch.operation(last);
        if operation.keyspace == KEYSPACE && operation.key == key {
            return Some(last);
        }
        // A batch can replace a removal, or replace by a removal, only its last operation.
        if effect == Effect::Remove || existed == Some(false) {
            return None;
        }
        overlay.find(batch, KEYSPACE, key).filter(|operation| *operation >= *fixed)
    }

    /// Whether there may be uncommitted changes of elements.
    fn has_elements(&self) -> bool {
        self.is_uncommitted(self.elements.newest)
    }

    /// Whether there may be uncommitted changes of [inserted items](is_inserted_item) of any list.
    pub fn has_inserted_items(&self) -> bool {
        self.is_uncommitted(self.elements.newest_insertion)
    }

    /// The newest uncommitted change of an element.
    pub fn find_element(&mut self, key: &[u8]) -> Option<ElementChange<&[u8]>> {
        if !self.has_elements() {
            return None;
        }
        let Uncommitted { batch, effect, .. } = self.find(KEYSPACE, key)?;
        let value = match effect {
            Effect::Set { value, .. } => Some(value),
            Effect::Remove => None,
        };
        Some(ElementChange { value, batch })
    }

    /// The first uncommitted change in a range of keys that is not empty, or the last one. Also
    /// returns its key.
    pub fn next_element(
        &mut self,
        range: (Bound<&[u8]>, Bound<&[u8]>),
        end: End,
    ) -> Option<(Vec<u8>, ElementChange)> {
        let key = self.element_order()?.next(range, end)?.to_vec();
        let ElementChange { value, batch } = self.find_element(&key)?;
        let value = value.map(<[u8]>::to_vec);
        Some((key, ElementChange { value, batch }))
    }

    /// The uncommitted changes of elements in the order of their keys. `None` if there are none.
    pub fn element_order(&mut self) -> Option<&ElementOrder> {
        if !self.has_elements() {
            return None;
        }
        let known = self.elements.order.take();
        let order = known.unwrap_or_else(|| self.order_elements());
        let order = self.elements.order.insert(order);
        (order.open, order.is_used) = (self.open.number, true);
        Some(order)
    }

    fn order_elements(&self) -> ElementOrder {
        let mut order = ElementOrder::after(BatchNumber(self.oldest_uncommitted().0 - 1));
        for InFlight { proposed, overlay, .. } in &self.in_flight {
            order.add_all(proposed.number, &proposed.batch, overlay);
        }
        let Open { number, batch, overlay, .. } = &self.open;
        order.add_all(*number, batch, overlay);
        order
    }

    /// Number of uncommitted effects, also on other keys than those of elements.
    pub fn uncommitted_len(&self) -> usize {
        let in_flight: usize = self.in_flight.iter().map(|it| it.proposed.batch.len()).sum();
        in_flight + self.open.batch.len()
    }

    /// The key of the element that an uncommitted effect sets. `None` if the effect does something
    /// else, or a later one changes the same element. The oldest effect has place 0.
    pub fn element_set_at(&mut self, mut place: usize) -> Option<Vec<u8>> {
        let in_flight = self.in_flight.iter().map(|it| (it.proposed.number, &*it.proposed.batch));
        let open = (self.open.number, &self.open.batch);
        let (number, batch) = in_flight.chain([open]).find(|(_, batch)| {
            let is_in_batch = place < batch.len();
            if !is_in_batch {
                place -= batch.len();
            }
            is_in_batch
        })?;
        let Operation { keyspace, key, effect } = batch.operation(place);
        if keyspace != KEYSPACE || effect == Effect::Remove {
            return None;
        }
        let key = key.to_vec();
        let newest = self.find(KEYSPACE, &key)?;
        let is_newest = newest.batch.number == number && newest.operation == place;
        is_newest.then_some(key)
    }

    /// Passes the cached summary of a collection to `read`. Also returns the batch that has changed
    /// it, unless that has completed: then a reply need not wait for it.
    #[inline]
    pub fn read_summary<R>(
        &self,
        id: CollectionId,
        read: impl FnOnce(&Summary) -> R,
    ) -> Option<(R, Option<BatchId>)> {
        let summary = self.elements.summaries.get(&id)?;
        Some((read(summary), summary.batch.filter(|batch| self.is_uncommitted(batch.number))))
    }

    /// Whether a batch is open or in flight.
    fn is_uncommitted(&self, number: BatchNumber) -> bool {
        number >= self.oldest_uncommitted()
    }

    /// The oldest batch in flight, or the open one.
    pub fn oldest_uncommitted(&self) -> BatchNumber {
        self.in_flight.front().map_or(self.open.number, |it| it.proposed.number)
    }

    /// Caches the summary of a collection. The caller must update it with each change.
    pub fn cache_summary(&mut self, id: CollectionId, summary: Summary) {
        let summaries = &mut self.elements.summaries;
        if summaries.len() >= MAX_SUMMARIES && !summaries.contains_key(&id) {
            summaries.clear();
        }
        summaries.insert(id, summary);
    }

    /// The cached summary of a collection, to update it.
    #[inline]
    pub fn summary_mut(&mut self, id: CollectionId) -> Option<&mut Summary> {
        self.elements.summaries.get_mut(&id)
    }

    /// Called when a collection was removed, or changed without an update of its summary.
    pub fn drop_summary(&mut self, id: CollectionId) {
        self.elements.summaries.remove(&id);
    }

    /// Called when another node may have changed collections.
    pub fn clear_summaries(&mut self) {
        self.elements.clear_summaries();
    }

    /// Whether the observer must be notified of all changed keys, also if only elements change.
    pub fn notes_changes(&self) -> bool {
        self.observed.wants_all()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use aryavarth_topology::Slot;
    use aryavarth_values::elements::Part;

    use super::*;
    use crate::Accepted;
    use crate::BatchError;
    use crate::Log;
    use crate::Proposed;
    use crate::QueueId;
    use crate::WatchFlag;
    use crate::WriteQueue;
    use crate::fake::write_queues;

    /// The keys of all items of the list with uncommitted changes.
    fn changed_items(state: &mut State, id: CollectionId) -> Vec<Vec<u8>> {
        let (mut keys, mut from, to) = (Vec::new(), id.key(Part::Items, &[]), id.end(Part::Items));
        while let Some((key, change)) =
            state.next_element((Bound::Excluded(&from), Bound::Excluded(&to)), End::Left)
        {
            let ElementChange { value, batch } = &change;
            let change = ElementChange { value: value.as_deref(), batch: *batch };
            assert_eq!(state.find_element(&key), Some(change));
            keys.push(key.clone());
            from = key;
        }
        keys
    }

    #[test]
    fn the_changes_of_a_script_are_seen_while_they_are_in_flight() {
        let (write_queues, id) = (write_queues(1), CollectionId::new(Slot::of(b"key"), 1));
        let mut state = write_queues.of(QueueId::FIRST).lock();
        let key = id.key(Part::Items, b"1");
        let mut batch = WriteBatch::new();
        batch.in_keyspace(KEYSPACE).set(&key, "x");
        let summary = Summary { count: 7, ..Summary::default() };
        for cached in [None, Some(summary)] {
            cached.iter().for_each(|summary| state.cache_summary(id, *summary));
            let proposed = state.propose(batch.clone());
            assert_eq!(changed_items(&mut state, id), [&key[..]]);
            assert_eq!(state.find_element(&key).map(|change| change.batch), Some(proposed));
            assert_eq!(state.read_summary(id, |summary| *summary), None);
            drop(state);
            write_queues.of(QueueId::FIRST).completed(proposed.number);
            state = write_queues.of(QueueId::FIRST).lock();
            assert!(changed_items(&mut state, id).is_empty());
        }
    }

    #[test]
    fn changes_that_are_taken_back_uncover_earlier_ones() {
        let (write_queues, id) = (write_queues(1), CollectionId::new(Slot::of(b"key"), 1));
        let mut state = write_queues.of(QueueId::FIRST).lock();
        let [first, second] = [b"1", b"2"].map(|suffix| id.key(Part::Items, suffix));
        state.stage_element(&first, Some(b"x"));
        let savepoint = state.savepoint();
        state.stage_element(&first, None);
        state.stage_element(&second, Some(b"x"));
        state.roll_back(savepoint);
        assert_eq!(changed_items(&mut state, id), [&first[..]]);
        assert_eq!(state.find_element(&first).and_then(|change| change.value), Some(&b"x"[..]));
    }

    #[test]
    fn an_undone_request_restores_the_changes_that_it_has_replaced() {
        let (write_queues, id) = (write_queues(1), CollectionId::new(Slot::of(b"key"), 1));
        let mut state = write_queues.of(QueueId::FIRST).lock();
        let [first, second, third] = [b"1", b"2", b"3"].map(|suffix| id.key(Part::Items, suffix));
        state.stage_element(&first, Some(b"a"));
        state.stage_element(&second, Some(b"b"));
        let (before, start) = (state.gathered(), state.begin_request());
        state.stage_element(&first, Some(b"c"));
        state.stage_element(&second, Some(b"longer"));
        state.stage_element(&second, None);
        assert_eq!(state.gathered().0, 2);
        state.stage_element(&third, Some(b"d"));
        state.stage_element(&second, Some(b"e"));
        state.stage_element(&first, Some(b"longer"));
        state.undo_request(start);
        assert_eq!(state.gathered(), before);
        for (key, value) in [(first, Some(&b"a"[..])), (second, Some(b"b")), (third, None)] {
            assert_eq!(state.find_element(&key).and_then(|change| change.value), value);
        }
    }

    #[test]
    fn an_order_that_no_command_uses_is_dropped() {
        let (write_queues, id) = (write_queues(1), CollectionId::new(Slot::of(b"key"), 1));
        let queue = write_queues.of(QueueId::FIRST);
        let propose = |suffix: &[u8]| {
            let mut state = queue.lock();
            state.stage_element(&id.key(Part::Items, suffix), Some(b"x"));
            state.propose_gathered();
        };
        (1..5).for_each(|number| propose(&[number]));
        let order = || queue.lock().elements.order.as_ref().map(|order| order.is_used);
        assert_eq!(order(), None);
        assert_eq!(changed_items(&mut queue.lock(), id).len(), 4);
        assert_eq!(order(), Some(true));
        queue.completed(BatchNumber(1));
        assert_eq!(order(), Some(false));
        assert_eq!(changed_items(&mut queue.lock(), id).len(), 3);
        queue.completed(BatchNumber(2));
        queue.completed(BatchNumber(3));
        assert_eq!(order(), None);
        assert_eq!(changed_items(&mut queue.lock(), id).len(), 1);
    }

    #[test]
    fn each_element_that_exists_is_set_at_one_place() {
        let write_queues = write_queues(1);
        let mut state = write_queues.of(QueueId::FIRST).lock();
        state.stage_element(b"a", Some(b"1"));
        state.stage_element(b"b", Some(b"1"));
        state.stage(KeyspaceNumber::DEFAULT, b"c", Effect::Remove);
        state.propose_gathered();
        state.stage_element(b"d", Some(b"1"));
        state.stage_element(b"a", Some(b"2"));
        state.stage_element(b"b", None);
        state.stage_element(b"d", Some(b"long"));
        assert_eq!(state.uncommitted_len(), 7);
        let places: Vec<_> = (0..8).filter_map(|place| state.element_set_at(place)).collect();
        assert_eq!(places, [b"a", b"d"]);
    }

    struct Full;

    impl Log for Full {
        fn propose(&self, _: &Arc<Proposed>) -> Result<Accepted, BatchError> {
            Err(BatchError::DiskFull)
        }

        fn complete_after(&self, _: BatchNumber) {}
    }

    #[test]
    fn a_refused_change_of_an_element_triggers_watches() {
        let queue = WriteQueue::new(QueueId::FIRST, Arc::new(Full), Arc::default());
        let (mut state, flag) = (queue.lock(), WatchFlag::default());
        let id = CollectionId::new(Slot::of(b"key"), 1);
        state.stage_element(&id.key(Part::Items, b"1"), Some(b"x"));
        state.watch(KeyspaceNumber::DEFAULT, b"key", &flag);
        assert!(!flag.is_raised());
        assert_eq!(state.make_room(), Err(BatchError::DiskFull));
        assert!(flag.is_raised());
        assert_eq!(state.find_element(&id.key(Part::Items, b"1")), None);
    }
}
