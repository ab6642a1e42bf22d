//! Splits a whole value into a root record and blocks of elements, and writes them.
//!
//! The elements may be too large for one batch, so they can be written in earlier batches than the
//! root:
//!
//! ```text
//!  open batch: elements ─ full ─▶ proposed │ elements ─ full ─▶ proposed │ elements, root ─▶ …
//!                                                                                    ▲
//!                                            from here on, commands see the collection
//! ```
//!
//! The root is in the last batch, which makes the collection appear atomically, and the queue stays
//! locked until then. If a batch fails, the log rejects all that follow, and the orphaned elements
//! are removed like those of a deleted collection.
//!
//! Inside a transaction, or once the command has written something else, all writes must go into a
//! single batch. If the elements do not fit, the collection is stored as one record.

use aryavarth::limits::MAX_VALUE_LENGTH;
use aryavarth::{ValueTag, WriteBatch, WriteEffect};
use aryavarth_topology::Slot;
use aryavarth_types::blocks::{
    RecordCallback, RecordSink, write_collection, write_records_to_sink,
};
use aryavarth_types::chunks;
use aryavarth_types::elements::{
    CollectionId, CollectionPart, ElementSink, ElementSplitStatus, MAX_UNSPLIT_LENGTH,
    MIN_SPLIT_LENGTH,
};
use aryavarth_types::types::{self, ValueSplitOutcome, ValueType, is_root};

use super::collections::{Collections, MALFORMED};
use super::encoding_limits;
use crate::error::{CommandError, CommandResult};
use crate::handles::batch_limits::ELEMENT_OVERHEAD;
use crate::handles::changes::ChangeCommands;
use crate::handles::context::{CommandMode, Context, Value};
use crate::handles::elements::Elements;
use crate::handles::write::Event;
use crate::random::random;

/// Maximum total size of a value's element records when they must all go into one batch, in bytes.
const MAX_TOGETHER: u64 = 48 << 20;
/// Number of records after which a batch of elements is proposed. `MAX_PORTION_BYTES` is the
/// corresponding size limit.
const MAX_PORTION: usize = 8192;
const MAX_PORTION_BYTES: u64 = 4 << 20;

/// The reason for writing a whole value, which affects whether it is split into elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::handles) enum WriteReason {
    /// The value replaces whatever the key held before.
    Whole,
    /// A command modified part of the value, possibly creating the value in the process.
    Change,
}

/// Adds a new collection's records to the open batch. If the elements may be committed before the
/// collection's key is written, the batch is proposed whenever it grows large.
struct WriteAheadSink<'h, 'c, 's> {
    cx: &'h mut Context<'c, 's>,
    /// Estimated size of the elements accepted so far, in bytes.
    bytes: usize,
}

impl RecordSink for WriteAheadSink<'_, '_, '_> {
    type Error = CommandError;

    fn admit(&mut self, suffix: &[u8], value: &[u8]) -> CommandResult {
        self.bytes += suffix.len() + value.len() + ELEMENT_OVERHEAD as usize;
        self.cx.charge_write(self.bytes)?;
        self.cx.batch_limits().check_element_fits(value.len())
    }

    fn write(&mut self, key: &[u8], effect: WriteEffect<'_>) -> CommandResult {
        self.cx.work_budget().begin_new_collection_write();
        let state = self.cx.queue();
        state.stage_record(key, effect);
        let (records, bytes) = state.open_batch_size();
        let is_large = records >= MAX_PORTION || bytes >= MAX_PORTION_BYTES;
        if is_large && self.cx.collections().may_write_ahead() {
            self.cx.batch_limits().make_room()?;
        }
        Ok(())
    }
}

/// A sink that buffers records, and fails once they would no longer all fit into the open batch.
struct SingleBatchSink<'h, 'c, 's> {
    cx: &'h mut Context<'c, 's>,
    records: WriteBatch,
    /// Estimated size of the elements accepted so far, in bytes.
    bytes: u64,
    /// Number of bytes that must remain free for the other writes of the command.
    other: u64,
}

/// The elements of a collection do not fit into the open batch.
struct BatchFull;

impl SingleBatchSink<'_, '_, '_> {
    fn check_room(&mut self) -> Result<(), BatchFull> {
        let fits = self.bytes <= MAX_TOGETHER
            && self.cx.batch_limits().has_room(self.bytes + self.other, 0, 0);
        if fits { Ok(()) } else { Err(BatchFull) }
    }
}

impl RecordSink for SingleBatchSink<'_, '_, '_> {
    type Error = BatchFull;

    fn admit(&mut self, suffix: &[u8], value: &[u8]) -> Result<(), BatchFull> {
        self.bytes += (suffix.len() + value.len()) as u64 + ELEMENT_OVERHEAD;
        self.check_room()
    }

    fn write(&mut self, key: &[u8], effect: WriteEffect<'_>) -> Result<(), BatchFull> {
        self.records.push(key, effect);
        Ok(())
    }
}

impl Collections<'_, '_, '_> {
    /// Writes a value of any type that was copied from another key or received from another
    /// program. A large value is split into elements.
    pub(in crate::handles) fn put_whole_value(
        &mut self,
        key: &[u8],
        value: &Value,
        event: Event,
    ) -> CommandResult {
        let Value { bytes, tag, expires_at } = value;
        let Some(value_type) = ValueType::from_record(*tag, bytes).filter(|_| !is_root(*tag))
        else {
            return self.cx.put(key, value, &[event]);
        };
        let scatter = |put: &mut ElementSink<'_>| match *tag {
            ValueTag::PLAIN if !chunks::is_sparse(bytes) => None,
            ValueTag::PLAIN => {
                let pages = chunks::split_into_chunks(bytes, chunks::PAGE);
                pages.for_each(|(at, chunk)| {
                    put(CollectionPart::Chunks, &chunks::chunk_key_suffix(at), chunk)
                });
                Some(ValueSplitOutcome::new(ElementSplitStatus::Yes, None))
            }
            tag => types::split_into_elements(tag, bytes, put),
        };
        let mut scatter = |put: &mut ElementSink<'_>| {
            scatter(put).unwrap_or(ValueSplitOutcome::new(ElementSplitStatus::No, None))
        };
        match self.split_value(key, value_type, (bytes.len(), WriteReason::Whole), &mut scatter)? {
            Some(root) => ChangeCommands::full_replacement(self.cx, key, value.as_write_effect())
                .record_writes(self.cx, |cx| {
                    cx.put(key, &Value { expires_at: *expires_at, ..root }, &[event])
                }),
            None => self.cx.put(key, value, &[event]),
        }
    }

    /// Writes a value of `length` bytes as separate elements. Returns the metadata record that the
    /// caller must write under the key next, or `None` if the value must remain a single record.
    pub(in crate::handles) fn split_value(
        &mut self,
        key: &[u8],
        value_type: ValueType,
        (length, occasion): (usize, WriteReason),
        scatter: &mut dyn FnMut(&mut ElementSink<'_>) -> ValueSplitOutcome,
    ) -> Result<Option<Value>, CommandError> {
        let left = self.cx.batch_limits().consume_reserved_bytes(key, length);
        if !self.is_worth_splitting(key, value_type, length, occasion)? {
            return Ok(None);
        }
        let id = CollectionId::new(Slot::for_key(key), random());
        self.cx.batch_limits().check_write(key, id.encode_plain_root().len())?;
        self.cx.charge_write(length)?;
        // Allow for the value's two metadata records (root and owner), both of which contain the
        // key.
        let other = left + 2 * (key.len() as u64 + ELEMENT_OVERHEAD);
        let root = match self.may_write_ahead() {
            true => write_collection(id, scatter, &mut WriteAheadSink { cx: self.cx, bytes: 0 })?,
            false => self.write_in_one_batch(id, other, scatter),
        };
        Ok(root.map(|bytes| Value { bytes, tag: value_type.root_tag(), expires_at: None }))
    }

    /// Returns whether a value should be split into elements. A value that is written once and
    /// always read in full is cheapest to store as a single record.
    fn is_worth_splitting(
        &mut self,
        key: &[u8],
        value_type: ValueType,
        length: usize,
        occasion: WriteReason,
    ) -> Result<bool, CommandError> {
        Ok(match length {
            MIN_SPLIT_LENGTH.. => length <= MAX_VALUE_LENGTH,
            _ => {
                length > MAX_UNSPLIT_LENGTH
                    && occasion == WriteReason::Change
                    && self.cx.find_value_prefix(key, |_, _| ())?.is_some()
                    && !encoding_limits::exceeds_default_listpack_limits(
                        &self.cx.data().config().snapshot(),
                        value_type,
                    )
            }
        })
    }

    /// Writes all elements into the open batch, provided that the batch still has room for
    /// additional data afterwards. `other` is the size of that data in bytes.
    fn write_in_one_batch(
        &mut self,
        id: CollectionId,
        other: u64,
        scatter: &mut dyn FnMut(&mut ElementSink<'_>) -> ValueSplitOutcome,
    ) -> Option<Vec<u8>> {
        let mut sink = SingleBatchSink { cx: self.cx, records: WriteBatch::new(), bytes: 0, other };
        sink.check_room().ok()?;
        let root = write_collection(id, scatter, &mut sink).ok()?;
        let records = sink.records;
        self.cx.work_budget().begin_new_collection_write();
        let state = self.cx.queue();
        records.operations().for_each(|it| state.stage_record(it.key, it.effect));
        root
    }

    /// Returns whether the elements of a new collection may be committed first, in batches that
    /// precede the one that writes the collection's key.
    fn may_write_ahead(&self) -> bool {
        self.cx.mode == CommandMode::Single && !self.cx.access.has_written()
    }

    /// Adds element records to the open batch before the collection's key has been written,
    /// proposing the batch whenever it grows large.
    pub(in crate::handles) fn stage_new_collection_elements(
        &mut self,
        write: impl FnOnce(&mut RecordCallback<'_>),
    ) -> CommandResult {
        write_records_to_sink(&mut WriteAheadSink { cx: self.cx, bytes: 0 }, write)
    }

    /// Prepares a copy of `value`, which was just read from the key `from`, and returns the record
    /// that the caller must write to `to` next. Returns `None` if the value no longer exists.
    ///
    /// A large value is copied element by element, so a sparse string stays sparse.
    pub(crate) fn prepare_copy(
        &mut self,
        from: &[u8],
        value: Value,
        to: &[u8],
    ) -> Result<Option<Value>, CommandError> {
        if !is_root(value.tag) {
            return Ok(Some(value));
        }
        let value = self.lock_root(from, value)?;
        let Some(root) = value.as_ref().filter(|value| is_root(value.tag)) else {
            return Ok(value);
        };
        let source = CollectionId::from_root(&root.bytes).ok_or(MALFORMED)?;
        let copy = CollectionId::new(Slot::for_key(to), random());
        self.cx.batch_limits().check_write(to, root.bytes.len())?;
        if !self.may_write_ahead() {
            let (elements, bytes) =
                Elements::open_all_parts(self.cx, source).element_count_and_size()?;
            if bytes > MAX_TOGETHER
                || !self.cx.batch_limits().has_room_for_elements(elements + 2, bytes as usize)?
            {
                return self.whole_value(from);
            }
        }
        Elements::open_all_parts(self.cx, source).copy_to(copy)?;
        Ok(Some(Value { bytes: copy.rewrite_root_id(&root.bytes), ..*root }))
    }
}
