//! Entries of a range that were read at one moment. Their keys and values are in one buffer, without
//! an allocation for each.

use std::ops::Range;

use crate::error::Error;
use crate::ids::{KeyspaceNumber, Sequence, UnixMillis, ValueTag};
use crate::record::{PlainSet, Record};
use crate::store::iterate::Values;
use crate::store::reader::EntryRef;

/// Bytes of keys and values after which a stretch is full.
const MOST_BYTES: usize = 1 << 20;

/// Bytes of the key and value of a record for which memory is reserved.
const USUAL_LENGTH: usize = 128;

/// The entries, in the order in which they were read.
#[derive(Debug, Default)]
pub struct Stretch {
    /// An error is boxed because moving a large `Result` takes time.
    entries: Vec<Result<Copied, Box<Error>>>,
    /// The entries that were not taken yet.
    left: Range<usize>,
    /// The keys and values of the entries.
    bytes: Vec<u8>,
    /// The key of the last record. `None` if it cannot be read.
    last_key: Option<Range<usize>>,
}

/// An entry whose key and value are in the bytes of a [`Stretch`]: from `start` to `middle`, and
/// from there to `end`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Copied {
    start: usize,
    middle: usize,
    end: usize,
    tag: ValueTag,
    version: Sequence,
    expires_at: Option<UnixMillis>,
}

impl Stretch {
    /// Removes everything, but keeps the memory.
    pub fn clear(&mut self) {
        self.entries.clear();
        self.left = 0..0;
        self.bytes.clear();
        self.last_key = None;
    }

    /// Copies a record behind the others. It becomes an entry with [`push`](Stretch::push).
    #[inline]
    pub fn copy(&mut self, record: &Record<'_>, values: Values) -> Copied {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(record.key);
        let middle = self.bytes.len();
        if values == Values::Copied {
            self.bytes.extend_from_slice(record.value);
        }
        let Record { tag, sequence: version, expires_at, .. } = *record;
        Copied { start, middle, end: self.bytes.len(), tag, version, expires_at }
    }

    /// As [`copy`](Stretch::copy), with one move of memory.
    #[inline]
    pub fn copy_plain(&mut self, record: PlainSet<'_>, values: Values) -> Copied {
        let PlainSet { content, key_length, tag, sequence: version } = record;
        let start = self.bytes.len();
        let length = if values == Values::Copied { content.len() } else { key_length };
        self.bytes.extend_from_slice(&content[..length]);
        let middle = start + key_length;
        let end = start + length;
        Copied { start, middle, end, tag, version, expires_at: None }
    }

    /// Reserves memory for more records of the usual length.
    pub fn reserve(&mut self, records: usize) {
        self.entries.reserve(records);
        self.bytes.reserve(records * USUAL_LENGTH);
    }

    /// Removes all copies from `start` on, a former [length](Stretch::length).
    pub fn truncate(&mut self, start: usize) {
        self.bytes.truncate(start);
    }

    /// Number of bytes of keys and values.
    #[inline]
    pub fn length(&self) -> usize {
        self.bytes.len()
    }

    /// Adds the entry of the record that was copied last.
    #[inline]
    pub fn push(&mut self, entry: Copied) {
        self.last_key = Some(entry.start..entry.middle);
        self.entries.push(Ok(entry));
        self.left.end += 1;
    }

    /// Ends with a record that is not shown, because it has expired. Its key is copied.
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

    /// The key of the last record. `None` if it cannot be read, or if there is no record.
    #[inline]
    pub fn last_key(&self) -> Option<&[u8]> {
        self.last_key.clone().map(|key| &self.bytes[key])
    }

    /// Whether no more should be read, to save memory.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.bytes.len() >= MOST_BYTES && self.last_key.is_some()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.left.is_empty()
    }

    /// Takes the first entry that is left. Returns its number.
    #[inline]
    pub fn take_first(&mut self) -> Option<Result<usize, Box<Error>>> {
        self.left.next().map(|number| self.check(number))
    }

    /// Takes the last entry that is left. Returns its number.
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
        std::mem::replace(entry, Ok(Copied::default())).map(|_| number)
    }

    /// The entry with this number. It is empty if it could not be read, or does not exist.
    #[inline]
    pub fn entry(&self, number: usize, keyspace: KeyspaceNumber) -> EntryRef<'_> {
        let entry = self.entries.get(number).and_then(|entry| entry.as_ref().ok());
        let Copied { start, middle, end, tag, version, expires_at } =
            entry.copied().unwrap_or_default();
        let key = &self.bytes[start..middle];
        let value = &self.bytes[middle..end];
        EntryRef { keyspace, key, value, tag, version, expires_at }
    }
}
