//! Reads and modifies the elements of a large collection, which are packed into
//! [blocks](aryavarth_types::blocks).
//!
//! A record holds either a block of adjacent short elements or a single element. A command must
//! also see writes that have not been committed yet, so each operation works on one version of the
//! store, overlaid with the uncommitted records. To look up a hash field, for example, it finds the
//! last record at or before the field's key in either source, and searches that block.
//!
//! | module | purpose |
//! |---|---|
//! | this module | finds the record that contains an element |
//! | [`cached`] | skips that search for the records that write commands used last |
//! | [`change`] | adds, replaces and removes an element |
//! | [`scan`], [`element_buffer`] | copy the elements of a range |
//! | [`ranks`] | counts elements, and selects them by rank or at random |
//! | [`whole_records`] | lists the records of a range, so that they can be removed without being read |
//!
//! The store version may already include some of the uncommitted batches, but this never affects a
//! result. A record that none of those batches changes holds the same elements in every version,
//! and no other record starts between those elements.

mod cached;
mod change;
mod element_buffer;
mod ranks;
mod scan;
#[cfg(test)]
mod tests;
mod whole_records;

use std::cell::{Cell, RefCell};

use aryavarth::{
    DiskWaitPolicy, IndexedRecord, Keyspace, OrderedView, Snapshot, with_max_record_length,
};
use aryavarth_base::containment::without_panic_containment;
use aryavarth_types::blocks::Block;
use aryavarth_types::elements::{part_prefix, suffix};
use aryavarth_write_path::{BatchId, CachedRecord, ChangedRecord, ChangedRecords};

pub use self::change::ElementUpdate;
pub use self::element_buffer::{BufferedElement, ElementBuffer};

#[derive(Debug)]
pub enum BlockReadError {
    /// The store failed to read a record. The error is boxed because a large `Result` is slow to
    /// move.
    Store(Box<aryavarth::Error>),
    Malformed,
}

impl From<aryavarth::Error> for BlockReadError {
    #[cold]
    fn from(error: aryavarth::Error) -> BlockReadError {
        BlockReadError::Store(Box::new(error))
    }
}

pub type Result<T> = std::result::Result<T, BlockReadError>;

/// A half-open range of keys: the start is inclusive and the end is exclusive.
pub type ElementKeyRange<'k> = (&'k [u8], &'k [u8]);

/// Read access to the committed element records of all collections.
pub struct CommittedElements<'s> {
    pub keyspace: &'s Keyspace,
    /// The snapshot to read from, or `None` to read the latest records.
    pub snapshot: Option<Snapshot>,
    pub waiting: DiskWaitPolicy,
    /// The length of the longest record that may be read, in bytes.
    pub longest: usize,
}

impl CommittedElements<'_> {
    /// Creates a reader of the latest records, for use on a thread that may block on the disk.
    pub fn latest(keyspace: &Keyspace) -> CommittedElements<'_> {
        CommittedElements {
            keyspace,
            snapshot: None,
            waiting: DiskWaitPolicy::Allowed,
            longest: usize::MAX,
        }
    }

    /// Runs `read` on the committed records merged with the uncommitted changes in `changed`. The
    /// closure may run more than once. Returns its result, plus the uncommitted batch that the
    /// result depends on, if any.
    #[inline]
    pub fn read<T>(
        &self,
        changed: Option<ChangedRecords<'_>>,
        read: impl FnMut(&ElementBlockReader<'_>) -> Result<T>,
    ) -> Result<(T, Option<BatchId>)> {
        self.read_with_copy(None, changed, read)
    }

    /// Like [`read`](CommittedElements::read), but also copies the record that was found into
    /// `copy`, so that it can be cached.
    #[inline]
    fn read_with_copy<T>(
        &self,
        copy: Option<&RefCell<CachedRecord>>,
        changed: Option<ChangedRecords<'_>>,
        mut read: impl FnMut(&ElementBlockReader<'_>) -> Result<T>,
    ) -> Result<(T, Option<BatchId>)> {
        let mut result = None;
        let batch =
            self.visit(copy, changed, &mut |blocks| read(blocks).map(|it| result = Some(it)))?;
        Ok((result.ok_or(BlockReadError::Malformed)?, batch))
    }

    fn visit(
        &self,
        copy: Option<&RefCell<CachedRecord>>,
        changed: Option<ChangedRecords<'_>>,
        visit: &mut dyn FnMut(&ElementBlockReader<'_>) -> Result<()>,
    ) -> Result<Option<BatchId>> {
        let keyspace = self.keyspace;
        let read = |view: &OrderedView<'_>| {
            let depends = Cell::new(changed.and_then(ChangedRecords::newest_batch));
            let blocks = ElementBlockReader { keyspace, view, changed, depends, copy };
            match visit(&blocks) {
                // Pass the error back to the store, which retries if compaction has just removed
                // the file.
                Err(BlockReadError::Store(error)) => Err(*error),
                visited => Ok(visited.map(|()| blocks.depends.get())),
            }
        };
        without_panic_containment(|| match &self.snapshot {
            None => with_max_record_length(self.longest, || {
                self.waiting.run_with_policy(|| keyspace.with_ordered_view(read))
            }),
            Some(snapshot) => snapshot.with_ordered_view(keyspace, read),
        })?
    }
}

pub struct ElementBlockReader<'b> {
    keyspace: &'b Keyspace,
    view: &'b OrderedView<'b>,
    changed: Option<ChangedRecords<'b>>,
    depends: Cell<Option<BatchId>>,
    copy: Option<&'b RefCell<CachedRecord>>,
}

#[derive(Clone, Copy)]
enum Record<'b> {
    Changed(ChangedRecord<'b>),
    Stored(IndexedRecord),
}

impl Record<'_> {
    fn is_block(&self) -> bool {
        match self {
            Record::Changed(record) => record.is_block,
            Record::Stored(record) => record.is_block(),
        }
    }

    fn elements(&self) -> u64 {
        match self {
            Record::Changed(record) => record.elements,
            Record::Stored(record) => record.element_count(),
        }
    }
}

/// The result of searching for the record that contains an element, or would contain it.
enum ElementLocation<'b> {
    /// The element is stored in this record of its own.
    Single(Record<'b>),
    /// The element is in this block, if it exists at all.
    Block(Record<'b>),
    /// The element does not exist, because the block that would contain it has been removed.
    Removed(IndexedRecord),
    /// The element does not exist, and no block covers its key. This variant holds the preceding
    /// record, if there is one. That record either stores a single element or has a smaller key
    /// prefix.
    Behind(Option<Record<'b>>),
}

fn parse(bytes: &[u8]) -> Result<Block<'_>> {
    Block::parse(bytes).ok_or(BlockReadError::Malformed)
}

/// Returns whether `record` is a block that contains an element at or after `key`.
fn reaches(record: &ChangedRecord<'_>, key: &[u8]) -> bool {
    record.is_block && Block::has_element_at_or_after(record.value, suffix(key))
}

impl<'b> ElementBlockReader<'b> {
    /// Passes the key and value of a record to `take`, and returns the result. `take` may be called
    /// twice, in which case the result of the second call is returned.
    #[inline]
    fn content<T>(
        &self,
        record: &Record<'_>,
        mut take: impl FnMut(&[u8], &[u8]) -> Result<T>,
    ) -> Result<T> {
        match record {
            Record::Changed(record) => take(record.key, record.value),
            Record::Stored(record) => self.view.with_key_and_value(record, take)?,
        }
    }

    /// Returns whether a stored record has been replaced or removed by an uncommitted write.
    #[inline]
    fn is_outdated(&self, record: &IndexedRecord) -> Result<bool> {
        let Some(changed) = self.changed else { return Ok(false) };
        Ok(self.view.with_key(record, |key| changed.contains(key))?)
    }

    /// Finds the record in which the element with `key` belongs. The search never iterates over
    /// removed records, however many precede the element.
    fn locate(&self, key: &[u8]) -> Result<ElementLocation<'b>> {
        let part = part_prefix(key);
        let changed = self
            .changed
            .and_then(|it| it.find_at_or_before(key))
            .filter(|it| it.key.starts_with(part));
        let in_changed = |record: ChangedRecord<'b>| match record.is_block {
            true => ElementLocation::Block(Record::Changed(record)),
            false if record.key == key => ElementLocation::Single(Record::Changed(record)),
            false => ElementLocation::Behind(Some(Record::Changed(record))),
        };
        if let Some(record) = changed.filter(|it| it.key == key || reaches(it, key)) {
            return Ok(in_changed(record));
        }
        let Some((stored, is_equal)) = self.view.floor_record(key)? else {
            return Ok(changed.map_or(ElementLocation::Behind(None), in_changed));
        };
        if let Some(record) = changed
            && self.view.compare(&stored, record.key)?.is_le()
        {
            return Ok(in_changed(record));
        }
        let record = Record::Stored(stored);
        if !stored.is_block_with_prefix(part) {
            let exists = is_equal && !self.changed.is_some_and(|it| it.is_removed(key));
            return Ok(if exists {
                ElementLocation::Single(record)
            } else {
                ElementLocation::Behind(Some(record))
            });
        }
        Ok(match changed {
            _ if !self.changed.is_some_and(ChangedRecords::has_removed_records)
                || !self.is_outdated(&stored)? =>
            {
                ElementLocation::Block(record)
            }
            // The removed block was merged into the preceding one.
            Some(before) if self.view.with_key(&stored, |key| reaches(&before, key))? => {
                in_changed(before)
            }
            _ => ElementLocation::Removed(stored),
        })
    }

    /// Passes the value of an element to `on_value`, which may be called twice. Returns whether the
    /// element exists.
    pub fn get(&self, key: &[u8], on_value: &mut dyn FnMut(&[u8])) -> Result<bool> {
        let (ElementLocation::Single(record) | ElementLocation::Block(record)) =
            self.locate(key)?
        else {
            return Ok(false);
        };
        let (exists, is_within) = self.content_for_cache(&record, key, |_, value| {
            if !record.is_block() {
                on_value(value);
                return Ok((true, true));
            }
            let block = parse(value)?;
            let found = block.search(suffix(key)).map(|at| on_value(block.get(at).value));
            Ok((found.is_ok(), found != Err(block.element_count())))
        })?;
        if is_within && matches!(record, Record::Stored(_)) {
            self.depends.set(None);
        }
        Ok(exists)
    }

    /// Returns the block that starts before `key`, if it may contain elements at or after `key`.
    fn block_spanning(&self, key: &[u8]) -> Result<Option<Record<'b>>> {
        if suffix(key).is_empty() || !aryavarth_types::blocks::supports_block_packing(key) {
            return Ok(None);
        }
        let ElementLocation::Block(record) = self.locate(key)? else { return Ok(None) };
        Ok(self.is_before(&record, key)?.then_some(record))
    }

    fn is_before(&self, record: &Record<'_>, key: &[u8]) -> Result<bool> {
        Ok(match record {
            Record::Changed(record) => record.key < key,
            Record::Stored(record) => self.view.compare(record, key)?.is_lt(),
        })
    }
}
