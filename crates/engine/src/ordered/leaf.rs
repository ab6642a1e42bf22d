//! Leaf nodes, which hold index entries in key order.
//!
//! ```text
//!  ┌────────┬──────────────────┬─────────┬─────────┬─────┐       entry: 63   40 39         0
//!  │ header │ prefix, in words │ entry 0 │ entry 1 │  …  │              │ tag │ location  │
//!  └────────┴──────────────────┴─────────┴─────────┴─────┘
//! ```
//!
//! All keys in a leaf start with the leaf's prefix. An entry's *tag* holds the next three bytes of
//! its key, padded with zeros. A lookup reads the log only for entries whose tag matches the search
//! key. Some leaves also store a [head](super::head) for each entry, which holds the
//! leading bytes of its key. The heads follow the entries.
//!
//! # Invariants
//! * A published leaf is immutable, except that compaction may rewrite an entry's word (its tag and
//!   location) with a single atomic store.
//! * Entries are sorted by key, and therefore also by tag.
//! * A leaf's block has exactly as many allocation units as its contents require.

use std::cmp::Ordering;
use std::ops::Range;

use super::KeySource;
use super::bytes::{compare_prefix, key_word_at, load, word_count_for_bytes};
use super::cursor::SeekPosition;
use super::head::{HEAD_WORDS, InlineKeyPrefix, KEY_BYTES, RecordContent};
use super::header::{NodeHeader, WITH_HEADS};
use super::inner::Child;
use super::memory::{
    Memory, count_less_than, load_into_cpu_cache, prefetch, words_to_allocation_units,
};
use super::sync::AtomicU64;
use super::sync::Ordering::{Acquire, Relaxed, Release};
use crate::ids::Location;

/// Maximum number of entries in a leaf.
pub const CAPACITY: usize = if cfg!(loom) { 4 } else { 64 };
/// Maximum number of entries in a leaf that also stores each entry's leading key bytes and element
/// count. The limit is lower because such entries are four times as large, and every change copies
/// the leaf.
pub const CAPACITY_WITH_HEADS: usize = CAPACITY / 2;
/// Maximum length of a leaf's prefix in bytes. Keys with a longer common prefix can end up with
/// equal tags.
pub const MAX_PREFIX_LEN: usize = u8::MAX as usize;
/// The typical length of a leaf's prefix in words, used to estimate how much to prefetch.
const USUAL_PREFIX: usize = 2;
/// Number of key bytes stored in an entry's tag.
pub const TAG_BYTES: usize = (u64::BITS - Location::BITS) as usize / 8;

/// Returns the three bytes of `key` starting at offset `at`, in the upper bits of a word.
#[inline]
pub fn key_tag_at(key: &[u8], at: usize) -> u64 {
    key_word_at(key, at) >> Location::BITS << Location::BITS
}

/// Extracts the tag from an entry, leaving it in the upper bits of the word.
#[inline]
pub fn entry_tag(entry: u64) -> u64 {
    entry >> Location::BITS << Location::BITS
}

#[inline]
pub fn entry_location(entry: u64) -> Location {
    Location::from_bits(entry & !(u64::MAX << Location::BITS))
}

/// The result of searching a leaf for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeafPosition {
    /// The key was found at this index.
    Entry(usize),
    /// The key is absent and would be inserted at index `at`. `ties` is the number of entries that
    /// share its tag.
    Gap { at: usize, ties: usize },
    /// The key does not start with the leaf's prefix and sorts before all of its entries.
    Before,
    /// The key does not start with the leaf's prefix and sorts after all of its entries.
    After,
}

#[derive(Clone, Copy, Default)]
pub struct Leaf<'a> {
    prefix_length: usize,
    prefix: &'a [AtomicU64],
    entries: &'a [AtomicU64],
    /// The encoded leading key bytes and element count of each entry, or empty if the leaf does not
    /// store them.
    heads: &'a [[AtomicU64; HEAD_WORDS]],
}

impl<'a> Leaf<'a> {
    /// Opens a leaf for a search, fetching the cache lines of its entries in parallel.
    #[inline]
    pub fn load(memory: Memory<'a>, leaf: Child) -> Leaf<'a> {
        load_into_cpu_cache(&memory.words(leaf.block)[..=leaf.entries as usize]);
        Leaf::load_prefetched(memory, leaf)
    }

    /// Opens a leaf that is expected to be in the CPU cache already.
    #[inline(always)]
    pub fn load_prefetched(memory: Memory<'a>, leaf: Child) -> Leaf<'a> {
        let block = memory.words(leaf.block);
        let count = leaf.entries as usize;
        let header = NodeHeader::load(block);
        let prefix_length = header.prefix.into();
        let (prefix, entries) = block[1..].split_at(word_count_for_bytes(prefix_length));
        let (entries, rest) = entries.split_at(count);
        let heads = if has_inline_key_prefixes(header) {
            rest[..count * HEAD_WORDS].as_chunks().0
        } else {
            &[]
        };
        Leaf { prefix_length, prefix, entries, heads }
    }

    /// Prefetches a leaf into the CPU cache.
    #[inline]
    pub fn prefetch(memory: Memory<'_>, leaf: Child) {
        let block = memory.words(leaf.block);
        // Assume a typical prefix length, because the actual one is in the header, which has not
        // been loaded yet.
        prefetch(&block[..block.len().min(1 + USUAL_PREFIX + leaf.entries as usize)]);
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns whether `self` and `other` refer to the same node in memory.
    pub fn ptr_eq(&self, other: &Leaf<'_>) -> bool {
        std::ptr::eq(self.entries, other.entries)
    }

    pub fn prefix(&self) -> impl Iterator<Item = u8> {
        load(self.prefix, 0, self.prefix_length)
    }

    #[inline]
    pub fn entry(&self, index: usize) -> u64 {
        self.entries[index].load(Relaxed)
    }

    /// Returns the record location of entry `index`. The acquire load ensures that the record's
    /// contents are visible to this thread.
    #[inline]
    pub fn location(&self, index: usize) -> Location {
        entry_location(self.entries[index].load(Acquire))
    }

    pub fn entries(&self) -> impl Iterator<Item = u64> + use<'a> {
        self.entries.iter().map(|entry| entry.load(Acquire))
    }

    #[inline]
    pub fn has_inline_key_prefixes(&self) -> bool {
        !self.heads.is_empty()
    }

    #[inline]
    pub fn inline_key_prefix(&self, index: usize) -> InlineKeyPrefix {
        self.heads.get(index).map_or(InlineKeyPrefix::UNKNOWN, InlineKeyPrefix::load)
    }

    pub fn inline_key_prefixes(&self) -> impl Iterator<Item = InlineKeyPrefix> + use<'a> {
        self.heads.iter().map(InlineKeyPrefix::load)
    }

    #[inline]
    pub fn is_full(&self) -> bool {
        self.len() >= if self.has_inline_key_prefixes() { CAPACITY_WITH_HEADS } else { CAPACITY }
    }

    /// Searches the leaf for `key`, returning its position or insertion point.
    ///
    /// # Errors
    /// Fails if a record with the same tag cannot be read.
    #[inline]
    pub fn locate<R: KeySource>(&self, key: &[u8], records: &R) -> Result<LeafPosition, R::Error> {
        match compare_prefix(key, self.prefix, self.prefix_length) {
            Ordering::Less => return Ok(LeafPosition::Before),
            Ordering::Greater => return Ok(LeafPosition::After),
            Ordering::Equal => {}
        }
        let (first, ties) = self.ties_with(key);
        let mut from = first;
        let mut to = first + ties;
        while from < to {
            let middle = from + (to - from) / 2;
            let head = self.heads.get(middle).map(InlineKeyPrefix::load);
            let known =
                head.and_then(|head| head.compare(InlineKeyPrefix::new(key, RecordContent::Plain)));
            match known.map_or_else(|| records.compare(self.location(middle), key), Ok) {
                Ok(Ordering::Less) => from = middle + 1,
                Ok(Ordering::Greater) => to = middle,
                Ok(Ordering::Equal) => return Ok(LeafPosition::Entry(middle)),
                Err(error) => {
                    return self.search_all(first..first + ties, key, records).ok_or(error);
                }
            }
        }
        Ok(LeafPosition::Gap { at: from, ties })
    }

    /// Returns the number of entries in this leaf that precede `cut`, which may be outside the
    /// leaf.
    #[inline]
    pub fn count_before<R: KeySource>(
        &self,
        cut: SeekPosition<'_>,
        records: &R,
    ) -> Result<usize, R::Error> {
        let (key, is_behind) = match cut {
            SeekPosition::Start => return Ok(0),
            SeekPosition::Before(key) => (key, false),
            SeekPosition::Behind(key) => (key, true),
            SeekPosition::End => return Ok(self.len()),
        };
        Ok(match self.locate(key, records)? {
            LeafPosition::Entry(at) => at + usize::from(is_behind),
            LeafPosition::Gap { at, .. } => at,
            LeafPosition::Before => 0,
            LeafPosition::After => self.len(),
        })
    }

    /// Searches linearly for `key`, skipping unreadable records. This is the fallback when binary
    /// search hits a read error.
    #[cold]
    fn search_all<R: KeySource>(
        &self,
        mut places: Range<usize>,
        key: &[u8],
        records: &R,
    ) -> Option<LeafPosition> {
        let is_it = |at: &usize| {
            records.compare(self.location(*at), key).is_ok_and(|ordering| ordering.is_eq())
        };
        places.find(is_it).map(LeafPosition::Entry)
    }

    /// Returns the range of entries that may match `key`, judging only by the key bytes held in
    /// memory.
    #[inline]
    pub fn candidate_range(&self, key: &[u8]) -> Range<usize> {
        if compare_prefix(key, self.prefix, self.prefix_length).is_ne() {
            return 0..0;
        }
        let (first, ties) = self.ties_with(key);
        first..first + ties
    }

    /// Returns the start index and number of the entries that cannot be distinguished from `key`
    /// without reading the log. The key must start with the leaf's prefix.
    #[inline]
    fn ties_with(&self, key: &[u8]) -> (usize, usize) {
        if !self.has_inline_key_prefixes() {
            return self.with_tag(key_tag_at(key, self.prefix_length));
        }
        let wanted = InlineKeyPrefix::new(key, RecordContent::Plain);
        let mut from = 0;
        let mut to = self.heads.len();
        while from < to {
            let middle = (from + to) / 2;
            match InlineKeyPrefix::load(&self.heads[middle]).compare(wanted) {
                Some(Ordering::Less) => from = middle + 1,
                Some(Ordering::Greater) => to = middle,
                Some(Ordering::Equal) => return (middle, 1),
                None => return self.ties_within(from..to, key),
            }
        }
        (from, 0)
    }

    /// Continues [`ties_with`](Leaf::ties_with) in the remaining `range` when the heads alone do
    /// not determine the position of `key`.
    #[inline(never)]
    fn ties_within(&self, range: Range<usize>, key: &[u8]) -> (usize, usize) {
        let tag = key_tag_at(key, self.prefix_length);
        let wanted = InlineKeyPrefix::new(key, RecordContent::Plain);
        let entries = &self.entries[range.clone()];
        let mut from = range.start + count_less_than(entries, tag);
        let mut to = range.start + entries.partition_point(|it| entry_tag(it.load(Relaxed)) <= tag);
        let compare = |at: usize| self.inline_key_prefix(at).compare_key_prefix(wanted);
        while from < to && compare(from) == Some(Ordering::Less) {
            from += 1;
        }
        while from < to && compare(to - 1) == Some(Ordering::Greater) {
            to -= 1;
        }
        (from, to - from)
    }

    /// Returns the start index and length of the run of entries with the given `tag`.
    #[inline]
    fn with_tag(&self, tag: u64) -> (usize, usize) {
        let first = count_less_than(self.entries, tag);
        let ties = self.entries[first..].iter().take_while(|e| entry_tag(e.load(Relaxed)) == tag);
        (first, ties.count())
    }

    /// Returns whether the key bytes held in memory are enough to prove that `key` falls strictly
    /// between the leaf's first and last keys.
    #[inline]
    pub fn is_key_strictly_inside(&self, key: &[u8]) -> bool {
        if let [first, .., last] = self.heads {
            let wanted = InlineKeyPrefix::new(key, RecordContent::Plain);
            if InlineKeyPrefix::load(first).compare_key_prefix(wanted) == Some(Ordering::Less)
                && wanted.compare_key_prefix(InlineKeyPrefix::load(last)) == Some(Ordering::Less)
            {
                return true;
            }
        }
        let wanted = key_tag_at(key, self.prefix_length);
        let [first, .., last] = self.entries else { return false };
        (entry_tag(first.load(Relaxed)) < wanted && wanted < entry_tag(last.load(Relaxed)))
            && compare_prefix(key, self.prefix, self.prefix_length).is_eq()
    }

    /// Returns whether entry `index` exists, points to `location` and has the tag of `key`.
    #[inline]
    pub fn has_record_at(&self, index: usize, key: &[u8], location: Location) -> bool {
        index < self.len()
            && self.entry(index) == key_tag_at(key, self.prefix_length) | location.bits()
    }

    /// Returns the index of the entry for `key` that points to `location`, without reading the log.
    pub fn find(&self, key: &[u8], location: Location) -> Option<usize> {
        if self.has_inline_key_prefixes() && key.len() <= KEY_BYTES {
            // Such a leaf has few entries, so scanning their locations is faster than a search.
            let has_location = |entry: &AtomicU64| entry_location(entry.load(Relaxed)) == location;
            let at = self.entries.iter().position(has_location)?;
            let wanted = InlineKeyPrefix::new(key, RecordContent::Plain);
            if self.inline_key_prefix(at).compare(wanted) == Some(Ordering::Equal) {
                return Some(at);
            }
        }
        self.candidate_range(key).find(|at| entry_location(self.entry(*at)) == location)
    }

    /// Updates an entry's location in place. The change is visible in every version of the tree
    /// that shares this leaf.
    pub fn set_location(&self, index: usize, location: Location) {
        self.entries[index].store(entry_tag(self.entry(index)) | location.bits(), Release);
    }
}

/// Returns the size, in allocation units, of a leaf with the given header.
#[inline]
pub fn leaf_size_in_units(header: NodeHeader) -> u32 {
    let width = if has_inline_key_prefixes(header) { 1 + HEAD_WORDS } else { 1 };
    words_to_allocation_units(
        first_entry_offset(header) + width * usize::from(header.count & !WITH_HEADS),
    )
}

#[inline]
pub fn has_inline_key_prefixes(header: NodeHeader) -> bool {
    header.count & WITH_HEADS != 0
}

/// Returns the offset of the first entry within a leaf, in words.
#[inline]
pub fn first_entry_offset(header: NodeHeader) -> usize {
    1 + word_count_for_bytes(header.prefix.into())
}
