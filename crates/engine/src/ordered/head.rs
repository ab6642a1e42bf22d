//! The *head* of a leaf entry, which stores the first bytes of its key and the number of elements
//! in its record.
//!
//! ```text
//!  0                        22           23      24
//!  │ key, padded with zeros │ length + 1 │ count │      length 23 stands for all longer keys
//! ```
//!
//! The server stores many collections in one keyspace. Several small collections can share a leaf,
//! and the keys within each have such a long common prefix that three-byte tags cannot distinguish
//! them. Leaves with collection elements therefore also store a head for each entry. Other leaves
//! do not.

use std::cmp::Ordering;
use std::sync::atomic::Ordering::Relaxed;

use super::bytes::key_word_at;
use super::sync::AtomicU64;
use crate::ids::{Location, ValueTag};
use crate::log::append::WriteEffect;
use crate::record::{Record, RecordKind};

pub const HEAD_WORDS: usize = 3;
/// Number of leading key bytes that are stored inline.
pub const KEY_BYTES: usize = 22;

/// The kind of data that a record contains, as indicated by its value tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordContent {
    /// An ordinary value, which counts as one element and does not need an `InlineKeyPrefix` in its
    /// leaf.
    Plain,
    Element,
    /// A block with the given number of elements. A malformed block with a count of zero is treated
    /// as a single element.
    Block(u8),
}

impl RecordContent {
    #[inline]
    fn new(kind: RecordKind, tag: ValueTag, value: &[u8]) -> RecordContent {
        match (kind, tag, value) {
            (RecordKind::Set, ValueTag::BLOCK, [count, ..]) => RecordContent::Block(*count),
            (RecordKind::Set, ValueTag::ELEMENT, _) => RecordContent::Element,
            _ => RecordContent::Plain,
        }
    }

    /// Classifies the value written by `effect`, which belongs to a record of the given `kind`.
    #[inline]
    pub fn from_effect(kind: RecordKind, effect: WriteEffect<'_>) -> RecordContent {
        match effect {
            WriteEffect::Set { value, tag, .. } => RecordContent::new(kind, tag, value),
            WriteEffect::Remove => RecordContent::Plain,
        }
    }

    #[inline]
    pub fn from_record(record: &Record<'_>) -> RecordContent {
        RecordContent::new(record.kind, record.tag, record.value)
    }
}

/// The location and content type of the record that an index entry points to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Target {
    pub location: Location,
    pub content: RecordContent,
}

impl From<Location> for Target {
    fn from(location: Location) -> Target {
        Target { location, content: RecordContent::Plain }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InlineKeyPrefix(pub [u64; HEAD_WORDS]);

impl InlineKeyPrefix {
    /// The placeholder for an entry that was inserted before its leaf began storing leading key
    /// bytes and element counts. Such an entry never points to a block of elements.
    pub const UNKNOWN: InlineKeyPrefix = InlineKeyPrefix([0; HEAD_WORDS]);

    #[inline]
    pub fn new(key: &[u8], content: RecordContent) -> InlineKeyPrefix {
        let count = if let RecordContent::Block(count) = content { count.into() } else { 0 };
        let length = key.len().min(KEY_BYTES + 1) as u64 + 1;
        InlineKeyPrefix([
            key_word_at(key, 0),
            key_word_at(key, 8),
            key_word_at(key, 16) >> 16 << 16 | length << 8 | count,
        ])
    }

    #[inline]
    pub fn load(words: &[AtomicU64; HEAD_WORDS]) -> InlineKeyPrefix {
        InlineKeyPrefix(words.each_ref().map(|word| word.load(Relaxed)))
    }

    #[inline]
    pub fn store(self, words: &[AtomicU64]) {
        words.iter().zip(self.0).for_each(|(to, word)| to.store(word, Relaxed));
    }

    #[cfg(feature = "server")]
    #[inline]
    pub fn is_block(self) -> bool {
        self.0[2] as u8 > 0
    }

    /// Returns the number of elements in the record.
    #[inline]
    pub fn element_count(self) -> u64 {
        (self.0[2] & 0xff).max(1)
    }

    #[inline]
    fn length(self) -> Option<usize> {
        usize::from((self.0[2] >> 8) as u8).checked_sub(1)
    }

    #[inline]
    pub fn has_whole_key(self) -> bool {
        self.length().is_some_and(|length| length <= KEY_BYTES)
    }

    /// Calls `on_prefix` with the leading key bytes that are stored inline.
    #[inline]
    pub fn with_key_prefix<R>(self, on_prefix: impl FnOnce(&[u8]) -> R) -> R {
        let length = self.length().unwrap_or(0).min(KEY_BYTES);
        on_prefix(&self.0.map(u64::to_be_bytes).as_flattened()[..length])
    }

    /// Compares the stored leading bytes of two keys. Returns `None` if either head is `UNKNOWN`.
    #[inline]
    pub fn compare_key_prefix(self, other: InlineKeyPrefix) -> Option<Ordering> {
        self.length().and(other.length()).map(|_| {
            let [first, second, third] = self.key_words();
            let others = other.key_words();
            if first != others[0] {
                first.cmp(&others[0])
            } else if second != others[1] {
                second.cmp(&others[1])
            } else {
                third.cmp(&others[2])
            }
        })
    }

    /// Returns the key bytes and their length without the element count, as words that sort like
    /// the keys.
    #[inline]
    pub fn key_words(self) -> [u64; HEAD_WORDS] {
        [self.0[0], self.0[1], self.0[2] >> 8]
    }

    /// Compares two keys using only their leading bytes that are held in memory. Returns `None` if
    /// the full keys must be read from the log to determine the order.
    #[inline]
    pub fn compare(self, other: InlineKeyPrefix) -> Option<Ordering> {
        self.compare_key_prefix(other).filter(|order| order.is_ne() || self.has_whole_key())
    }
}
