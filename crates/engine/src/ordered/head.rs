//! The head of an entry: the start of its key, and the number of elements in its record.
//!
//! ```text
//!  0                        22           23      24
//!  │ key, padded with zeros │ length + 1 │ count │      length 23 stands for all longer keys
//! ```
//!
//! A server stores many collections in one keyspace. The keys of a small collection share more bytes
//! than a tag can distinguish, so their leaves also have heads. Other leaves have none.

use std::cmp::Ordering;
use std::sync::atomic::Ordering::Relaxed;

use super::bytes::word;
use super::sync::AtomicU64;
use crate::ids::{Location, ValueTag};
use crate::log::append::Effect;
use crate::record::{Kind, Record};

pub const HEAD_WORDS: usize = 3;
const KEY_BYTES: usize = 22;

/// What a record contains, according to its tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    /// An ordinary value. It counts as one element, and needs no head.
    Plain,
    Element,
    /// So many elements. A malformed block with none counts as a single element.
    Block(u8),
}

impl Content {
    #[inline]
    fn new(kind: Kind, tag: ValueTag, value: &[u8]) -> Content {
        match (kind, tag, value) {
            (Kind::Set, ValueTag::BLOCK, [count, ..]) => Content::Block(*count),
            (Kind::Set, ValueTag::ELEMENT, _) => Content::Element,
            _ => Content::Plain,
        }
    }

    /// `kind` is that of the record which has the effect.
    #[inline]
    pub fn of_effect(kind: Kind, effect: Effect<'_>) -> Content {
        match effect {
            Effect::Set { value, tag, .. } => Content::new(kind, tag, value),
            Effect::Remove => Content::Plain,
        }
    }

    #[inline]
    pub fn of(record: &Record<'_>) -> Content {
        Content::new(record.kind, record.tag, record.value)
    }
}

/// The record to which an entry refers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Target {
    pub location: Location,
    pub content: Content,
}

impl From<Location> for Target {
    fn from(location: Location) -> Target {
        Target { location, content: Content::Plain }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head(pub [u64; HEAD_WORDS]);

impl Head {
    /// For an entry that is older than the heads of its leaf. Its record is no block.
    pub const UNKNOWN: Head = Head([0; HEAD_WORDS]);

    #[inline]
    pub fn new(key: &[u8], content: Content) -> Head {
        let count = if let Content::Block(count) = content { count.into() } else { 0 };
        let length = key.len().min(KEY_BYTES + 1) as u64 + 1;
        Head([word(key, 0), word(key, 8), word(key, 16) >> 16 << 16 | length << 8 | count])
    }

    #[inline]
    pub fn load(words: &[AtomicU64; HEAD_WORDS]) -> Head {
        Head(words.each_ref().map(|word| word.load(Relaxed)))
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

    /// Number of elements in the record.
    #[inline]
    pub fn elements(self) -> u64 {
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

    /// Passes the known bytes of the key to `take`.
    #[inline]
    pub fn with_start<R>(self, take: impl FnOnce(&[u8]) -> R) -> R {
        let length = self.length().unwrap_or(0).min(KEY_BYTES);
        take(&self.0.map(u64::to_be_bytes).as_flattened()[..length])
    }

    /// The order of the known parts of two keys. `None` if a head is unknown.
    #[inline]
    pub fn compare_start(self, other: Head) -> Option<Ordering> {
        let start = |Head([first, second, third])| (first, second, third >> 8);
        self.length().and(other.length()).map(|_| start(self).cmp(&start(other)))
    }

    /// The order of two keys. `None` if only their records can decide it.
    #[inline]
    pub fn compare(self, other: Head) -> Option<Ordering> {
        self.compare_start(other).filter(|order| order.is_ne() || self.has_whole_key())
    }
}
