//! Serves the reads of write commands from the write queue's cached records.
//!
//! A write command usually changes the record that it has just read, and the next command often
//! needs the same record. Each operation here therefore tries the cache first. On a miss, it
//! searches the index, and caches the record that it finds.

use std::cell::RefCell;

use aryavarth::{DiskWaitPolicy, RangeEnd, Term};
use aryavarth_base::clock;
use aryavarth_base::containment::without_panic_containment;
use aryavarth_types::blocks::{self, Block};
use aryavarth_types::elements::{CollectionId, part_prefix, suffix};
use aryavarth_write_path::{BatchId, CachedRecord, QueueState};

use super::{
    CommittedElements, ElementBlockReader, ElementBuffer, ElementKeyRange, ElementLocation, Record,
    Result, parse, scan,
};

impl CommittedElements<'_> {
    /// Looks up an element like [`ElementBlockReader::get`], for a command that may change it next.
    /// Also returns the uncommitted batch that the result depends on, if any.
    pub fn get_for_update(
        &self,
        state: &mut QueueState,
        (id, key): (CollectionId, &[u8]),
        take: &mut dyn FnMut(&[u8]),
    ) -> Result<(bool, Option<BatchId>)> {
        let Some((record, batch)) = self.cached_record(state, id, key) else {
            return self.read_and_cache(state, id, |reader| reader.get(key, take));
        };
        if !record.is_block() {
            take(record.value());
            return Ok((true, batch));
        }
        let block = parse(record.value())?;
        let found = block.search(suffix(key)).map(|index| take(block.get(index).value));
        Ok((found.is_ok(), batch))
    }

    /// Copies elements like [`ElementBlockReader::scan`], for a command that may change them next.
    /// Also returns the uncommitted batch that the result depends on, if any.
    pub fn scan_for_update(
        &self,
        state: &mut QueueState,
        (id, keys): (CollectionId, ElementKeyRange<'_>),
        from: RangeEnd,
        wanted: usize,
        buffer: &mut ElementBuffer,
    ) -> Result<(bool, Option<BatchId>)> {
        let start = if from == RangeEnd::Start { keys.0 } else { keys.1 };
        if keys.0 < keys.1
            && let Some((record, batch)) = self.cached_record(state, id, start)
            && record.is_block()
            && scan::fill_from_block(record, keys, from, wanted, buffer)?
        {
            return Ok((true, batch));
        }
        self.read_and_cache(state, id, |reader| reader.scan(keys, from, wanted, buffer))
    }

    /// Returns the cached block in which the element with `key` belongs, if there is one, and the
    /// uncommitted batch that the block depends on.
    #[inline]
    pub fn cached_block<'q>(
        &self,
        state: &'q mut QueueState,
        id: CollectionId,
        key: &[u8],
    ) -> Option<(Block<'q>, Option<BatchId>)> {
        let (record, batch) = self.cached_record(state, id, key).filter(|it| it.0.is_block())?;
        Some((Block::parse(record.value())?, batch))
    }

    /// Returns the cached record in which the element with `key` belongs, and the uncommitted batch
    /// that the record depends on, if any.
    #[inline]
    pub(super) fn cached_record<'q>(
        &self,
        state: &'q mut QueueState,
        id: CollectionId,
        key: &[u8],
    ) -> Option<(&'q CachedRecord, Option<BatchId>)> {
        if cfg!(debug_assertions) {
            without_panic_containment(|| self.assert_cache_matches_index(state, id, key));
        }
        let record = state.cached_record(id, key)?;
        Some((record, record.batch.filter(|batch| state.is_uncommitted(batch.number))))
    }

    /// Runs `read` without consulting the record cache, and then caches the record that `read`
    /// used.
    #[inline]
    pub(super) fn read_and_cache<T>(
        &self,
        state: &mut QueueState,
        id: CollectionId,
        read: impl FnMut(&ElementBlockReader<'_>) -> Result<T>,
    ) -> Result<(T, Option<BatchId>)> {
        let copy = RefCell::new(state.take_record_buffer());
        // Nothing is cached after an error, because a failing device may return corrupt bytes.
        let (result, batch) = self.read_with_copy(Some(&copy), state.changed_records(id), read)?;
        let mut record = copy.into_inner();
        record.batch = batch;
        state.cache_record(id, record);
        Ok((result, batch))
    }

    /// Panics if the cache and the index disagree about the record in which `key` belongs.
    fn assert_cache_matches_index(&self, state: &mut QueueState, id: CollectionId, key: &[u8]) {
        // Outside a simulation, a node may lose its leadership and apply the new leader's writes
        // during a command, so the cache may differ from the index. That is harmless, because Raft
        // then rejects the command's batch.
        let may_differ = state.term() != Term(0) && !clock::is_simulated();
        if may_differ || self.waiting == DiskWaitPolicy::Refused {
            return;
        }
        let Some(cached) = state.cached_record(id, key) else { return };
        let cached = (cached.key().to_vec(), cached.value().to_vec(), cached.is_block());
        let indexed = self.read(state.changed_records(id), |reader| match reader.locate(key)? {
            ElementLocation::Single(record) | ElementLocation::Block(record) => reader
                .content(&record, |key, value| {
                    Ok(Some((key.to_vec(), value.to_vec(), record.is_block())))
                }),
            ElementLocation::Removed(_) | ElementLocation::Behind(_) => Ok(None),
        });
        if let Ok((indexed, _)) = indexed {
            assert_eq!(indexed, Some(cached), "a cached record is out of date");
        }
    }
}

impl ElementBlockReader<'_> {
    /// Reads a record like [`content`](ElementBlockReader::content), and copies it for the cache if
    /// the caller asked for that. `sought` is the key whose search led to the record.
    #[inline]
    pub(super) fn content_for_cache<T>(
        &self,
        record: &Record<'_>,
        sought: &[u8],
        mut take: impl FnMut(&[u8], &[u8]) -> Result<T>,
    ) -> Result<T> {
        let mut copy = self.copy.map(RefCell::borrow_mut);
        let mut ends_before_sought = false;
        let taken = self.content(record, |key, value| {
            if let Some(copy) = &mut copy {
                copy.copy_from(key, value, record.is_block());
                ends_before_sought = record.is_block()
                    && !blocks::is_ordered_by_hash(key)
                    && sought.starts_with(part_prefix(key))
                    && !Block::has_element_at_or_after(value, suffix(sought));
            }
            take(key, value)
        })?;
        if let Some(copy) = &mut copy {
            // A search for a key past the end of a block usually means that the collection is being
            // used as a queue. Record whether this is the last block, because only then can later
            // commands use the cached copy for such keys.
            copy.is_last = ends_before_sought && self.is_last_in_part(record).unwrap_or(false);
        }
        Ok(taken)
    }

    /// Returns whether `record` is the last record in its part of the collection. Returns `false`
    /// if a later record has been removed but that removal has not been committed yet.
    fn is_last_in_part(&self, record: &Record<'_>) -> Result<bool> {
        let [from, to] = match record {
            Record::Changed(record) => rest_of_part(record.key),
            Record::Stored(record) => self.view.with_key(record, rest_of_part)?,
        };
        let keys = (&from[..], &to[..]);
        Ok(self.changes(keys).next().is_none()
            && self.view.records_in_range(keys, RangeEnd::Start)?.next().is_none())
    }
}

/// Returns the half-open range of the keys that follow `key` in its part of the collection.
pub(super) fn rest_of_part(key: &[u8]) -> [Vec<u8>; 2] {
    let mut end = part_prefix(key).to_vec();
    if let Some(part) = end.last_mut() {
        *part += 1;
    }
    [[key, &[0]].concat(), end]
}
