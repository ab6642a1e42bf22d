//! A bounded cache of the collections that commands have used recently.
//!
//! The elements of all collections share one ordered index, and searching it costs more than
//! changing a block. Queues, streams and counters change the same few records again and again, so
//! each write queue keeps such collections *open*: it remembers their length and bounds, and holds
//! a copy of the records that write commands used last. For example, a list that serves as a job
//! queue has its first and last blocks here, and `LPUSH` and `RPOP` need the index only when one of
//! these blocks is full or empty.
//!
//! The cache holds the contents of records rather than their locations, so compaction, which
//! moves records without changing them, does not affect it.
//!
//! # Invariants
//! - A cached record equals the newest version of that record, whether committed or not. This holds
//!   because every staged record passes through [`OpenCollections::write_through`], and everything
//!   else that changes elements (a rollback, a failed batch, a batch built elsewhere, the repair of
//!   a divergent replica, or a new Raft term) closes all collections.

use aryavarth::{ValueTag, WriteEffect};
use aryavarth_types::blocks::{self, Block};
use aryavarth_types::elements::{CollectionId, CollectionPart, ElementRef, part_prefix, suffix};

use super::{ById, CollectionSummary};
use crate::{BatchId, QueueId, QueueState};

/// Maximum number of open collections in a queue.
const MAX_COLLECTIONS: usize = 1024;
/// Maximum combined length of a cached record's key and value, in bytes.
const MAX_RECORD_BYTES: usize = 1024;
/// Maximum number of cached records in the first write queue, which handles all data unless the
/// server is sharded. If the limit is exceeded, all cached records are dropped.
const MAX_RECORDS: usize = 2048;
/// Maximum number of cached records in each write queue other than the first. If the limit is
/// exceeded, all cached records are dropped. It is low because a node can have hundreds of shards.
const MAX_RECORDS_PER_SHARD: usize = 64;

/// A copy of one record of an open collection: either a block or a single element.
#[derive(Debug, Default)]
pub struct CachedRecord {
    /// The record's key, followed by its value. Empty if no record has been copied.
    bytes: Vec<u8>,
    key_length: usize,
    is_block: bool,
    /// Whether the record is known to be the last one in its part of the collection.
    pub is_last: bool,
    /// The batch that a reply must wait for if it uses this record. The batch may have completed.
    pub batch: Option<BatchId>,
}

impl CachedRecord {
    /// Copies a record into this buffer, or empties the buffer if the record is too long to cache.
    #[inline]
    pub fn copy_from(&mut self, key: &[u8], value: &[u8], is_block: bool) {
        self.bytes.clear();
        let length = key.len() + value.len();
        if length <= MAX_RECORD_BYTES {
            // Round the capacity up, so that a growing block is rarely reallocated.
            self.bytes.reserve_exact(length.next_multiple_of(MAX_RECORD_BYTES / 4));
            self.bytes.extend_from_slice(key);
            self.bytes.extend_from_slice(value);
            self.key_length = key.len();
            self.is_block = is_block;
        }
    }

    #[inline]
    pub fn key(&self) -> &[u8] {
        &self.bytes[..self.key_length]
    }

    #[inline]
    pub fn value(&self) -> &[u8] {
        &self.bytes[self.key_length..]
    }

    #[inline]
    pub fn is_block(&self) -> bool {
        self.is_block
    }

    /// Returns whether the element with `key` is known to belong in this record.
    #[inline]
    fn covers(&self, key: &[u8]) -> bool {
        if !self.is_block {
            return self.key() == key;
        }
        self.is_in_part_of(key)
            && self.key() <= key
            && (self.is_last || Block::has_element_at_or_after(self.value(), suffix(key)))
    }

    /// Returns whether this record and `key` are in the same `CollectionPart`. Both must belong to
    /// the same collection.
    #[inline]
    fn is_in_part_of(&self, key: &[u8]) -> bool {
        part_prefix(&self.bytes).last() == part_prefix(key).last()
    }
}

/// Returns how many records to cache for the part of a collection that contains `key`.
fn records_per_part(key: &[u8]) -> usize {
    if blocks::is_ordered_by_hash(key) {
        // Successive commands rarely use the same block, unless they name the same element.
        1
    } else if (ElementRef { key, value: &[] }).belongs_to_part(CollectionPart::Stream) {
        // Leave room for a stream's metadata, its first and last entries, a group, a consumer and
        // some pending entries.
        8
    } else {
        2
    }
}

/// If a write to the uncached record with `key` extends a queue or a stream, returns the index of
/// the cached record that was its tail until now. The new record replaces that one in the cache,
/// because the next append needs only the new tail.
fn previous_tail(records: &[CachedRecord], key: &[u8], effect: WriteEffect<'_>) -> Option<usize> {
    let WriteEffect::Set { tag, .. } = effect else { return None };
    let tail = if tag == ValueTag::BLOCK {
        records.iter().position(|record| record.is_last && record.is_in_part_of(key))
    } else if blocks::is_stream_piece(key) {
        let pieces =
            (0..records.len()).filter(|index| blocks::is_stream_piece(records[*index].key()));
        pieces.max_by_key(|index| records[*index].key())
    } else {
        None
    };
    tail.filter(|index| records[*index].key() < key)
}

#[derive(Debug, Default)]
struct OpenCollection {
    summary: Option<CollectionSummary>,
    /// The cached records, starting with the one that was most recently added or written.
    records: Vec<CachedRecord>,
}

/// The open collections of one write queue.
#[derive(Debug, Default)]
pub(crate) struct OpenCollections {
    by_id: ById<OpenCollection>,
    /// Total number of cached records.
    records: usize,
    /// The buffer of an evicted record, which is reused for the next one.
    spare: Vec<u8>,
}

impl OpenCollections {
    /// Closes all collections and frees their memory.
    pub fn close_all(&mut self) {
        if !self.by_id.is_empty() {
            *self = OpenCollections::default();
        }
    }

    fn open(&mut self, id: CollectionId) -> &mut OpenCollection {
        if self.by_id.len() >= MAX_COLLECTIONS && !self.by_id.contains_key(&id) {
            self.by_id.clear();
            self.records = 0;
        }
        self.by_id.entry(id).or_default()
    }

    /// Updates the cache for a change to the record with `key`, which was staged in `batch`.
    #[inline]
    pub fn write_through(&mut self, key: &[u8], effect: WriteEffect<'_>, batch: BatchId) {
        let id = CollectionId::from_element_key(key);
        let Some(collection) = id.and_then(|id| self.by_id.get_mut(&id)) else { return };
        if let Some(summary) = &mut collection.summary {
            summary.cardinality = None;
        }
        let records = &mut collection.records;
        let cached = records.iter().position(|record| record.key() == key);
        let Some(index) = cached.or_else(|| previous_tail(records, key, effect)) else {
            for record in records.iter_mut().filter(|it| it.is_last && it.is_in_part_of(key)) {
                record.is_last = key < record.key();
            }
            return;
        };
        match effect {
            WriteEffect::Set { value, tag, .. } if key.len() + value.len() <= MAX_RECORD_BYTES => {
                records[index].copy_from(key, value, tag == ValueTag::BLOCK);
                records[index].batch = Some(batch);
                (0..index).rev().for_each(|before| records.swap(before, before + 1));
            }
            _ => {
                self.spare = records.remove(index).bytes;
                self.records -= 1;
            }
        }
    }

    fn insert(&mut self, id: CollectionId, record: CachedRecord, max_records: usize) {
        if self.records > max_records {
            self.by_id.values_mut().for_each(|collection| collection.records = Vec::new());
            self.records = 0;
        }
        let records = &mut self.open(id).records;
        let key = record.key();
        let mut same_part = (0..records.len()).filter(|index| records[*index].is_in_part_of(key));
        let same_key = same_part.clone().find(|index| records[*index].key() == key);
        let evicted = same_key.or_else(|| same_part.nth(records_per_part(key) - 1));
        let evicted = evicted.map(|index| records.remove(index));
        records.insert(0, record);
        match evicted {
            Some(evicted) => self.spare = evicted.bytes,
            None => self.records += 1,
        }
    }
}

impl QueueState {
    /// Returns the cached record in which the element with `key` belongs, if there is one.
    #[inline]
    pub fn cached_record(&self, id: CollectionId, key: &[u8]) -> Option<&CachedRecord> {
        self.elements.open.by_id.get(&id)?.records.iter().find(|record| record.covers(key))
    }

    /// Returns an empty buffer for a record that is going to be
    /// [cached](QueueState::cache_record).
    #[inline]
    pub fn take_record_buffer(&mut self) -> CachedRecord {
        let mut bytes = std::mem::take(&mut self.elements.open.spare);
        bytes.clear();
        CachedRecord { bytes, ..CachedRecord::default() }
    }

    /// Caches `record`, which must be a copy of the record's newest version. If `record` is empty,
    /// nothing is cached and its allocation is kept for reuse.
    pub fn cache_record(&mut self, id: CollectionId, record: CachedRecord) {
        if record.bytes.is_empty() {
            self.elements.open.spare = record.bytes;
        } else if self.queue_id == QueueId::FIRST {
            self.elements.open.insert(id, record, MAX_RECORDS);
        } else {
            self.elements.open.insert(id, record, MAX_RECORDS_PER_SHARD);
        }
    }

    /// Calls `read` with the cached summary of a collection, if there is one. If the collection's
    /// last change is still uncommitted, also returns the batch of that change, which the reply
    /// must wait for.
    #[inline]
    pub fn with_cached_summary<R>(
        &self,
        id: CollectionId,
        read: impl FnOnce(&CollectionSummary) -> R,
    ) -> Option<(R, Option<BatchId>)> {
        let summary = self.elements.open.by_id.get(&id)?.summary.as_ref()?;
        Some((read(summary), summary.batch.filter(|batch| self.is_uncommitted(batch.number))))
    }

    /// Caches the summary of a collection. The caller must update it with each change.
    pub fn cache_summary(&mut self, id: CollectionId, summary: CollectionSummary) {
        self.elements.open.open(id).summary = Some(summary);
    }

    /// Returns the cached summary of a collection for updating.
    #[inline]
    pub fn summary_mut(&mut self, id: CollectionId) -> Option<&mut CollectionSummary> {
        self.elements.open.by_id.get_mut(&id)?.summary.as_mut()
    }

    /// Drops the cached state of a collection that was removed, or changed without updating its
    /// summary.
    pub fn close_collection(&mut self, id: CollectionId) {
        let open = &mut self.elements.open;
        open.records -= open.by_id.remove(&id).map_or(0, |closed| closed.records.len());
    }

    /// Drops the cached state of all collections, because another writer may have changed them.
    pub fn close_all_collections(&mut self) {
        self.elements.open.close_all();
    }
}

#[cfg(test)]
mod tests {
    use aryavarth_topology::Slot;
    use aryavarth_types::stream::{StreamId, piece_key};

    use super::*;
    use crate::fake::fake_write_queues;

    #[test]
    fn a_new_stream_piece_replaces_the_previous_one() {
        let write_queues = fake_write_queues(1);
        let mut state = write_queues.get(QueueId::FIRST).lock();
        let id = CollectionId::new(Slot::for_key(b"key"), 1);
        let [old, new] = [StreamId::MIN, StreamId::MAX].map(|first| piece_key(id, first));
        let mut record = CachedRecord::default();
        record.copy_from(&old, b"old", false);
        state.cache_record(id, record);
        state.stage_element(&new, Some(b"new"));
        assert_eq!(state.cached_record(id, &new).map(CachedRecord::value), Some(&b"new"[..]));
        assert!(state.cached_record(id, &old).is_none());
    }

    #[test]
    fn the_cache_stays_within_its_limits() {
        let mut open = OpenCollections::default();
        for step in 0..20_000_u64 {
            let id = CollectionId::new(Slot::for_key(b"key"), step / 10);
            let mut record = CachedRecord::default();
            let key = id.element_key(CollectionPart::Stream, &step.to_be_bytes());
            record.copy_from(&key, b"value", false);
            open.insert(id, record, MAX_RECORDS);
            assert!(open.by_id[&id].records.len() <= records_per_part(&key));
            assert!(open.records <= MAX_RECORDS + 1 && open.by_id.len() <= MAX_COLLECTIONS);
        }
        assert_eq!(open.records, open.by_id.values().map(|it| it.records.len()).sum::<usize>());
    }
}
