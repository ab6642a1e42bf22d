//! A buffer of range entries that were read from one version of the index. All keys and values
//! share a single allocation.

use std::ops::Range;

use crate::error::Error;
use crate::ids::{KeyspaceNumber, Sequence, UnixMillis, ValueTag};
use crate::record::{PlainSetRecord, Record};
use crate::store::read::iterate::ValueMode;
use crate::store::read::reader::EntryRef;

/// Total size of keys and values, in bytes, at which the buffer is full.
const MOST_BYTES: usize = 1 << 20;

/// The assumed size of one key and value in bytes, used when reserving memory.
const USUAL_LENGTH: usize = 128;

/// A buffer of entries, in the order in which they were read.
#[derive(Debug, Default)]
pub struct RangeBuffer {
    /// The buffered entries and read errors. Errors are boxed because moving a large `Result` is
    /// slow.
    entries: Vec<Result<BufferedEntry, Box<Error>>>,
    /// The indexes of the entries that have not been consumed yet.
    left: Range<usize>,
    /// The keys and values of the entries.
    bytes: Vec<u8>,
    /// The position of the last record's key in `bytes`, or `None` if that key could not be read.
    last_key: Option<Range<usize>>,
}

/// An entry stored in a [`RangeBuffer`]. Its key occupies the bytes `start..middle`, and its value
/// `middle..end`.
#[derive(Clone, Copy, Debug, Default)]
pub struct BufferedEntry {
    start: usize,
    middle: usize,
    end: usize,
    tag: ValueTag,
    version: Sequence,
    expires_at: Option<UnixMillis>,
}

impl RangeBuffer {
    /// Empties the buffer, keeping its allocated memory.
    pub fn clear(&mut self) {
        self.entries.clear();
        self.left = 0..0;
        self.bytes.clear();
        self.last_key = None;
    }

    /// Appends a record's bytes to the buffer. Pass the result to [`push`](RangeBuffer::push) to
    /// add it as an entry.
    #[inline]
    pub fn copy_record(&mut self, record: &Record<'_>, values: ValueMode) -> BufferedEntry {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(record.key);
        let middle = self.bytes.len();
        if values == ValueMode::Copied {
            self.bytes.extend_from_slice(record.value);
        }
        let Record { tag, sequence: version, expires_at, .. } = *record;
        BufferedEntry { start, middle, end: self.bytes.len(), tag, version, expires_at }
    }

    /// Appends a simple record like [`copy_record`](RangeBuffer::copy_record), using a single memory copy for its
    /// key and value.
    #[inline]
    pub fn copy_plain_record(
        &mut self,
        record: PlainSetRecord<'_>,
        values: ValueMode,
    ) -> BufferedEntry {
        let PlainSetRecord { content, key_length, tag, sequence: version } = record;
        let start = self.bytes.len();
        let length = if values == ValueMode::Copied { content.len() } else { key_length };
        self.bytes.extend_from_slice(&content[..length]);
        let middle = start + key_length;
        let end = start + length;
        BufferedEntry { start, middle, end, tag, version, expires_at: None }
    }

    /// Reserves space for `additional_records` more records of typical size.
    pub fn reserve(&mut self, additional_records: usize) {
        self.entries.reserve(additional_records);
        self.bytes.reserve(additional_records * USUAL_LENGTH);
    }

    /// Discards the bytes after `length`, which must be an earlier [length](RangeBuffer::length) of
    /// the buffer.
    pub fn truncate(&mut self, length: usize) {
        self.bytes.truncate(length);
    }

    /// Returns the total size of the buffered keys and values in bytes.
    #[inline]
    pub fn length(&self) -> usize {
        self.bytes.len()
    }

    /// Adds the most recently copied record as an entry.
    #[inline]
    pub fn push(&mut self, entry: BufferedEntry) {
        self.last_key = Some(entry.start..entry.middle);
        self.entries.push(Ok(entry));
        self.left.end += 1;
    }

    /// Skips an expired record, saving its key so that reading can resume after it.
    pub fn skip(&mut self, key: &[u8]) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(key);
        self.last_key = Some(start..self.bytes.len());
    }

    /// Adds an error, for a record whose key cannot be read.
    pub fn push_error(&mut self, error: Error) {
        self.last_key = None;
        self.entries.push(Err(Box::new(error)));
        self.left.end += 1;
    }

    /// Returns the key of the last record, or `None` if it was unreadable or there is no record.
    #[inline]
    pub fn last_key(&self) -> Option<&[u8]> {
        self.last_key.clone().map(|key| &self.bytes[key])
    }

    /// Returns whether the buffer has reached its size limit and ends with a readable key.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.bytes.len() >= MOST_BYTES && self.last_key.is_some()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.left.is_empty()
    }

    /// Consumes the first remaining entry and returns its index.
    #[inline]
    pub fn take_first(&mut self) -> Option<Result<usize, Box<Error>>> {
        self.left.next().map(|number| self.check(number))
    }

    /// Consumes the last remaining entry and returns its index.
    #[inline]
    pub fn take_last(&mut self) -> Option<Result<usize, Box<Error>>> {
        self.left.next_back().map(|number| self.check(number))
    }

    #[inline]
    fn check(&mut self, number: usize) -> Result<usize, Box<Error>> {
        let entry = &mut self.entries[number];
        if entry.is_ok() {
            return Ok(number);
        }
        std::mem::replace(entry, Ok(BufferedEntry::default())).map(|_| number)
    }

    /// Returns the entry at `index`, or an empty entry if it was unreadable or does not
    /// exist.
    #[inline]
    pub fn entry(&self, index: usize, keyspace: KeyspaceNumber) -> EntryRef<'_> {
        let entry = self.entries.get(index).and_then(|entry| entry.as_ref().ok());
        let BufferedEntry { start, middle, end, tag, version, expires_at } =
            entry.copied().unwrap_or_default();
        let key = &self.bytes[start..middle];
        let value = &self.bytes[middle..end];
        EntryRef { keyspace, key, value, tag, version, expires_at }
    }
}
