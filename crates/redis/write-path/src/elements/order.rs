//! An index of each collection's uncommitted records, in key order.
//!
//! A collection's changes are sorted only when a read needs that. A lookup of one element among a
//! few writes scans them instead.
//!
//! # Invariants
//! - Once a collection has been sorted, every record changed by the open batch or a batch in flight
//!   appears in either `set` or `removed`, with its newest change.

use std::cell::{Cell, OnceCell};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Included, Unbounded};

use aryavarth::{Operation, ValueTag, WriteBatch, WriteEffect};
use aryavarth_types::elements::{CollectionId, part_prefix};
use smallvec::SmallVec;

use super::{ById, KEYSPACE};
use crate::{BatchId, BatchNumber, InFlight, QueueState};

/// Number of collections for which the index retains capacity when it is cleared.
const KEPT: usize = 56;
/// Maximum number of writes that a lookup scans instead of sorting them.
const MAX_SCANNED: usize = 6;

/// Identifies an operation by its batch number and its index within that batch.
type OperationPosition = (BatchNumber, usize);
type Keys = BTreeMap<SmallVec<[u8; 32]>, Change>;

#[derive(Debug, Default)]
pub(super) struct SortedChangeIndex(ById<Collection>);

#[derive(Debug, Default)]
struct Collection {
    /// The positions of all uncommitted operations on the collection, oldest first.
    places: SmallVec<[OperationPosition; 4]>,
    sorted: OnceCell<SortedChanges>,
    may_have_removals: bool,
    /// Upper bound on the number of elements in any written record.
    widest: u64,
    /// The parts of the collection that may have changes, as a union of [`part_bit`]s.
    parts: u64,
}

#[derive(Debug, Default)]
struct SortedChanges {
    set: Keys,
    /// The keys of removed records. They are kept separate from `set`, so that a search does not
    /// have to skip over every element recently popped from a list.
    removed: Keys,
    /// Number of the collection's oldest operations that have been merged into `set` and `removed`.
    merged: usize,
}

#[derive(Debug)]
struct Change {
    place: OperationPosition,
    /// The cached number of elements in the committed form of this record, paired with the store
    /// version from which it was read.
    stored: Cell<Option<(u64, u8)>>,
}

fn elements(effect: WriteEffect<'_>) -> u64 {
    match effect {
        WriteEffect::Set { value: [count, ..], tag: ValueTag::BLOCK, .. } => (*count).into(),
        effect => (effect != WriteEffect::Remove).into(),
    }
}

/// Returns a bit that stands for the part of a collection that contains `key`.
fn part_bit(key: &[u8]) -> u64 {
    part_prefix(key).last().map_or(0, |part| 1_u64.rotate_left(u32::from(*part)))
}

impl SortedChanges {
    /// Merges the operations that have been appended to `places` since the last call.
    fn catch_up(&mut self, places: &[OperationPosition], batches: UncommittedBatches<'_>) {
        while let Some(&place) = places.get(self.merged) {
            let Operation { key, effect, .. } = batches.operation(place);
            self.insert(place, key, effect);
            self.merged += 1;
        }
    }

    fn insert(&mut self, place: OperationPosition, key: &[u8], effect: WriteEffect<'_>) {
        let SortedChanges { set, removed, .. } = self;
        let (to, from) =
            if effect == WriteEffect::Remove { (removed, set) } else { (set, removed) };
        from.remove(key);
        to.insert(SmallVec::from_slice(key), Change { place, stored: Cell::new(None) });
    }
}

/// A view of the batches in flight and the open batch, for looking up operations.
#[derive(Clone, Copy)]
pub(super) struct UncommittedBatches<'b>(pub &'b VecDeque<InFlight>, pub &'b WriteBatch);

impl<'b> UncommittedBatches<'b> {
    #[inline]
    fn operation(self, (number, at): OperationPosition) -> Operation<'b> {
        let UncommittedBatches(in_flight, open) = self;
        let batch = in_flight.get(in_flight.partition_point(|it| it.proposed.number < number));
        batch.map_or(open, |it| &it.proposed.batch).operation(at)
    }
}

impl SortedChangeIndex {
    /// Adds a change from the newest batch. The change may have replaced an earlier operation at
    /// the same position in that batch.
    pub fn add(&mut self, position: OperationPosition, key: &[u8], effect: WriteEffect<'_>) {
        let Some(id) = CollectionId::from_element_key(key) else { return };
        let collection = self.0.entry(id).or_default();
        collection.widest = elements(effect).max(collection.widest);
        collection.parts |= part_bit(key);
        collection.may_have_removals |= effect == WriteEffect::Remove;
        if collection.places.last().is_none_or(|last| *last < position) {
            collection.places.push(position);
        } else if let Some(sorted) = collection.sorted.get_mut()
            && collection.places.get(sorted.merged).is_none_or(|first| position < *first)
            && (effect == WriteEffect::Remove || !sorted.removed.is_empty())
        {
            // Reindex the record, because a removal may have replaced a value, or vice versa.
            sorted.insert(position, key, effect);
        }
    }

    /// Merges a collection's latest changes into its sorted maps, if it has any yet, and returns
    /// whether the collection has uncommitted changes. The merge is done lazily because most
    /// collections are not read again before their changes commit.
    pub fn sort_collection_changes(
        &mut self,
        id: CollectionId,
        batches: UncommittedBatches<'_>,
    ) -> bool {
        let Some(collection) = self.0.get_mut(&id) else { return false };
        if let Some(sorted) = collection.sorted.get_mut() {
            sorted.catch_up(&collection.places, batches);
        }
        true
    }

    pub fn may_have_changes_in_part(&self, id: CollectionId, key: &[u8]) -> bool {
        self.0.get(&id).is_some_and(|collection| collection.parts & part_bit(key) != 0)
    }

    /// Clears the index, retaining a small capacity for the next batch.
    pub fn clear(&mut self) {
        self.0.clear();
        self.0.shrink_to(KEPT);
    }

    /// Adds the changes of a batch that is newer than all others.
    pub fn add_batch(&mut self, number: BatchNumber, batch: &WriteBatch) {
        for (at, it) in batch.operations().enumerate().filter(|(_, it)| it.keyspace == KEYSPACE) {
            self.add((number, at), it.key, it.effect);
        }
    }

    /// Removes the changes of the oldest batch.
    pub fn remove_completed_batch(&mut self, number: BatchNumber, batch: &WriteBatch) {
        for Operation { key, .. } in batch.operations().filter(|it| it.keyspace == KEYSPACE) {
            let Some(id) = CollectionId::from_element_key(key) else { continue };
            let Some(Collection { places, sorted, .. }) = self.0.get_mut(&id) else {
                continue;
            };
            if places.last().is_none_or(|(newest, _)| *newest <= number) {
                self.0.remove(&id);
                continue;
            }
            if places[0].0 <= number {
                let completed = places.partition_point(|place| place.0 <= number);
                places.drain(..completed);
                if let Some(sorted) = sorted.get_mut() {
                    sorted.merged = sorted.merged.saturating_sub(completed);
                }
            }
            let Some(SortedChanges { set, removed, .. }) = sorted.get_mut() else { continue };
            for keys in [set, removed] {
                if keys.get(key).is_some_and(|change| change.place.0 == number) {
                    keys.remove(key);
                }
            }
        }
    }

    pub fn collection_changes<'s>(
        &'s self,
        state: &'s QueueState,
        id: CollectionId,
    ) -> Option<ChangedRecords<'s>> {
        self.0.get(&id).map(|collection| ChangedRecords { state, collection })
    }
}

/// A view of one collection's uncommitted records. Key ranges are half-open, and their end must not
/// be less than their start.
#[derive(Clone, Copy)]
pub struct ChangedRecords<'s> {
    state: &'s QueueState,
    collection: &'s Collection,
}

/// The newest uncommitted change to one record of a collection.
#[derive(Clone, Copy, Debug)]
pub struct ChangedRecord<'s> {
    pub key: &'s [u8],
    /// The record's new value, which is empty if it was removed.
    pub value: &'s [u8],
    pub is_block: bool,
    /// Number of elements in the record.
    pub elements: u64,
    /// The record's entry in the sorted maps, or `None` if it was found by a scan.
    change: Option<&'s Change>,
}

impl<'s> ChangedRecord<'s> {
    #[inline]
    fn new(operation: Operation<'s>, change: Option<&'s Change>) -> ChangedRecord<'s> {
        let Operation { key, effect, .. } = operation;
        let (value, is_block) = match effect {
            WriteEffect::Set { value, tag, .. } => (value, tag == ValueTag::BLOCK),
            WriteEffect::Remove => (&[][..], false),
        };
        ChangedRecord { key, value, is_block, elements: elements(effect), change }
    }

    /// Returns how many elements this record contains in the given store version, calling `count`
    /// unless the answer is cached.
    ///
    /// # Errors
    /// Returns any error from `count`.
    pub fn stored_element_count<E>(
        &self,
        version: u64,
        count: impl FnOnce() -> Result<u64, E>,
    ) -> Result<u64, E> {
        let Some(change) = self.change else { return count() };
        match change.stored.get() {
            Some((known, stored)) if known == version => Ok(stored.into()),
            _ => count().inspect(|stored| change.stored.set(Some((version, *stored as u8)))),
        }
    }
}

impl<'s> ChangedRecords<'s> {
    #[inline]
    fn batches(self) -> UncommittedBatches<'s> {
        UncommittedBatches(&self.state.in_flight, &self.state.open.batch)
    }

    fn sorted(self) -> &'s SortedChanges {
        self.collection.sorted.get_or_init(|| {
            let mut sorted = SortedChanges::default();
            sorted.catch_up(&self.collection.places, self.batches());
            sorted
        })
    }

    #[inline]
    fn record(self, change: &'s Change) -> ChangedRecord<'s> {
        ChangedRecord::new(self.batches().operation(change.place), Some(change))
    }

    /// Returns the newest batch that changes the collection.
    pub fn newest_batch(self) -> Option<BatchId> {
        self.collection.places.last().map(|(number, _)| self.state.id(*number))
    }

    pub fn has_removed_records(self) -> bool {
        self.collection.may_have_removals && !self.sorted().removed.is_empty()
    }

    pub fn is_removed(self, key: &[u8]) -> bool {
        self.collection.may_have_removals && self.sorted().removed.contains_key(key)
    }

    /// Returns whether the record has an uncommitted write or removal.
    pub fn contains(self, key: &[u8]) -> bool {
        self.sorted().set.contains_key(key) || self.is_removed(key)
    }

    /// Returns the written record with the greatest key that is less than or equal to `key`.
    pub fn find_at_or_before(self, key: &[u8]) -> Option<ChangedRecord<'s>> {
        let Collection { places, sorted, may_have_removals, .. } = self.collection;
        if sorted.get().is_none() && !*may_have_removals && places.len() <= MAX_SCANNED {
            let writes = places.iter().map(|place| self.batches().operation(*place));
            // Among writes to the same key, `max_by_key` returns the last, which is the newest.
            let last = writes.filter(|write| write.key <= key).max_by_key(|write| write.key);
            return last.map(|write| ChangedRecord::new(write, None));
        }
        let last = self.sorted().set.range::<[u8], _>((Unbounded, Included(key))).next_back();
        last.map(|(_, change)| self.record(change))
    }

    pub fn writes_in_range(
        self,
        range: (&[u8], &[u8]),
    ) -> impl DoubleEndedIterator<Item = ChangedRecord<'s>> + use<'s> {
        self.between(&self.sorted().set, range)
    }

    pub fn removals_in_range(
        self,
        range: (&[u8], &[u8]),
    ) -> impl Iterator<Item = ChangedRecord<'s>> + use<'s> {
        self.between(&self.sorted().removed, range)
    }

    fn between(
        self,
        keys: &'s Keys,
        (from, to): (&[u8], &[u8]),
    ) -> impl DoubleEndedIterator<Item = ChangedRecord<'s>> + use<'s> {
        keys.range::<[u8], _>((Included(from), Excluded(to))).map(move |(_, it)| self.record(it))
    }

    /// Returns the size of the range from which to draw a random index when sampling an element.
    /// Each uncommitted element corresponds to exactly one index, but some indexes correspond to no
    /// element.
    pub fn sample_space_size(self) -> u64 {
        self.collection.places.len() as u64 * self.collection.widest
    }

    /// Maps the sample index `sample_index` to a record and to the position of an element within
    /// that record. Returns `None` if the index does not correspond to any element.
    pub fn record_at_sample_index(self, sample_index: u64) -> Option<(ChangedRecord<'s>, usize)> {
        let Collection { places, widest, .. } = self.collection;
        let place = *places.get(sample_index.checked_div(*widest)? as usize)?;
        let number = sample_index % widest;
        let key = self.batches().operation(place).key;
        let record = self.record(self.sorted().set.get(key).filter(|it| it.place == place)?);
        (number < record.elements).then_some((record, number as usize))
    }
}
