//! An editable copy of a leaf, used to split it, merge it, or change its prefix.
//!
//! Each entry stores only a tag: the three key bytes that follow the leaf's prefix. Entries that
//! cannot be told apart in memory are said to *tie*, and searching among them requires reading the
//! log. Shortening the prefix needs no reads but can create ties. Lengthening it can resolve ties
//! but requires reading each key.
//!
//! ```text
//!  prefix "user:0", tags "012" "013" "047"     the keys start with "user:0012", "user:0013", …
//!     │ a key without the prefix is inserted: shorten_prefix, which reads no records
//!     ▼
//!  prefix "user:", tags "001" "001" "004"      two entries tie: a search for them reads records
//!     │ after a split, if entries tie or soon will: extend_prefix, which reads each key once
//!     ▼
//!  prefix "user:001", tags "2…" "3…"
//! ```

use super::KeySource;
use super::bytes::{self, common_prefix_len, key_word_at};
use super::head::{HEAD_WORDS, InlineKeyPrefix, RecordContent, Target};
use super::header::{NodeHeader, Version, WITH_HEADS};
use super::leaf::{
    CAPACITY, CAPACITY_WITH_HEADS, Leaf, MAX_PREFIX_LEN, TAG_BYTES, entry_location, entry_tag,
    first_entry_offset, key_tag_at,
};
use super::sync::AtomicU64;
use super::sync::Ordering::Relaxed;
use crate::ids::Location;

/// When this many entries share a tag (the three key bytes after the leaf's prefix), they are moved
/// to their own leaf, where a longer prefix can distinguish them.
pub const TAG_COLLISION_SPLIT_THRESHOLD: usize = 16;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeafEntries {
    pub prefix: Vec<u8>,
    pub words: Vec<u64>,
    /// The leading key bytes and element count of each entry, or empty if the leaf does not store
    /// them.
    pub heads: Vec<InlineKeyPrefix>,
}

impl LeafEntries {
    pub fn from_leaf(leaf: Leaf<'_>) -> LeafEntries {
        let mut words = Vec::with_capacity(CAPACITY + 1);
        words.extend(leaf.entries());
        LeafEntries {
            prefix: leaf.prefix().collect(),
            words,
            heads: leaf.inline_key_prefixes().collect(),
        }
    }

    /// Creates a leaf with a single entry, using as much of `key` as possible for the prefix.
    pub fn single(key: &[u8], target: Target) -> LeafEntries {
        let prefix = key[..key.len().min(MAX_PREFIX_LEN)].to_vec();
        let mut single = LeafEntries { prefix, ..LeafEntries::default() };
        single.insert(0, key, target);
        single
    }

    pub fn len(&self) -> usize {
        self.words.len()
    }

    /// Inserts `key` at `index`. The key must start with the leaf's prefix.
    pub fn insert(&mut self, index: usize, key: &[u8], Target { location, content }: Target) {
        if content != RecordContent::Plain || !self.heads.is_empty() {
            self.heads.resize(self.len(), InlineKeyPrefix::UNKNOWN);
            self.heads.insert(index, InlineKeyPrefix::new(key, content));
        }
        self.words.insert(index, key_tag_at(key, self.prefix.len()) | location.bits());
    }

    pub fn remove(&mut self, range: std::ops::Range<usize>) {
        if !self.heads.is_empty() {
            self.heads.drain(range.clone());
        }
        self.words.drain(range);
    }

    /// Returns the maximum number of entries that the leaf can hold before it is split.
    pub fn capacity(&self) -> usize {
        if self.heads.is_empty() { CAPACITY } else { CAPACITY_WITH_HEADS }
    }

    /// Returns the total number of elements in the leaf's records.
    pub fn element_count(&self) -> u64 {
        self.heads.iter().map(|head| head.element_count()).sum::<u64>().max(self.len() as u64)
    }

    /// Returns whether two entries can be distinguished only by reading their keys from the log.
    fn is_tie(&self, one: usize, other: usize) -> bool {
        entry_tag(self.words[one]) == entry_tag(self.words[other])
            && self.heads.get(one).is_none_or(|head| head.compare(self.heads[other]).is_none())
    }

    /// Returns the key bytes that are held in memory: the prefix followed by the tag. Trailing
    /// zeros may be padding.
    fn known_key_bytes(&self, at: usize) -> impl Iterator<Item = u8> {
        let tag = self.words[at].to_be_bytes();
        self.prefix.iter().copied().chain(tag.into_iter().take(TAG_BYTES))
    }

    /// Shortens the prefix to `length` bytes.
    pub fn shorten_prefix(&mut self, length: usize) {
        let Some(cut) = self.prefix.len().checked_sub(length).filter(|cut| *cut > 0) else {
            return;
        };
        let removed = key_word_at(&self.prefix, length);
        for entry in &mut self.words {
            let tag = match cut < TAG_BYTES {
                true => removed | entry_tag(*entry) >> (8 * cut),
                false => removed,
            };
            *entry = entry_tag(tag) | entry_location(*entry).bits();
        }
        self.prefix.truncate(length);
    }

    /// Returns the number of entries that cannot be distinguished from their predecessor without
    /// reading the log.
    fn ties(&self) -> usize {
        (1..self.len()).filter(|at| self.is_tie(at - 1, *at)).count()
    }

    /// Returns whether so many entries share a tag that a lookup would have to read several
    /// records.
    pub fn has_many_tag_collisions(&self) -> bool {
        (TAG_COLLISION_SPLIT_THRESHOLD..=self.len())
            .any(|end| self.is_tie(end - TAG_COLLISION_SPLIT_THRESHOLD, end - 1))
    }

    /// Returns whether the leaf's common prefix should be lengthened to tell its keys apart better.
    /// The threshold is low, so that the prefix is lengthened while only a few keys have to be read
    /// from the log. For uniformly distributed keys, it is reached when one tag in 64 would
    /// collide.
    fn is_coarse(&self) -> bool {
        let first = self.words[0];
        let last = self.words[self.len() - 1];
        let span = (entry_tag(last) - entry_tag(first)) >> Location::BITS;
        (self.heads.is_empty() && span < 64 * self.len() as u64) || self.ties() * 8 >= self.len()
    }

    /// Extends the leaf's prefix to the longest common prefix of its keys, if that lets the leaf
    /// tell more keys apart. Read errors are ignored, because keeping the old prefix only makes
    /// lookups read more records.
    pub fn extend_prefix<R: KeySource>(&mut self, key_source: &R) {
        let _ = self.try_extend_prefix(key_source);
    }

    fn try_extend_prefix<R: KeySource>(&mut self, records: &R) -> Result<(), R::Error> {
        if !self.is_coarse() {
            return Ok(());
        }
        let first = entry_location(self.words[0]);
        let last = entry_location(self.words[self.len() - 1]);
        let mut prefix = records.with_key(first, <[u8]>::to_vec)?;
        let shared = records.with_key(last, |last| common_prefix_len(&prefix, last))?;
        prefix.truncate(shared.min(MAX_PREFIX_LEN));
        if prefix.len() <= self.prefix.len() {
            return Ok(());
        }
        records.announce(self.words.iter().map(|entry| entry_location(*entry)));
        let refined = self.words.iter().map(|entry| {
            let location = entry_location(*entry);
            Ok(records.with_key(location, |key| key_tag_at(key, prefix.len()))? | location.bits())
        });
        self.words = refined.collect::<Result<_, _>>()?;
        self.prefix = prefix;
        Ok(())
    }

    /// Returns the number of leading key bytes needed to distinguish entry `at` from its
    /// predecessor, or `None` if their tags are equal.
    fn difference(&self, at: usize) -> Option<usize> {
        let different = entry_tag(self.words[at - 1]) ^ entry_tag(self.words[at]);
        (different != 0).then(|| self.prefix.len() + different.leading_zeros() as usize / 8 + 1)
    }

    /// Returns the shortest byte string that is greater than the key at `index - 1`, and less than
    /// or equal to the key at `index`.
    ///
    /// # Errors
    /// Fails if the full keys are needed and a record cannot be read.
    pub fn separator<R: KeySource>(&self, index: usize, records: &R) -> Result<Vec<u8>, R::Error> {
        if let Some(length) = self.difference(index) {
            // The last of these `length` bytes is greater than the corresponding byte of the
            // previous key, so it cannot be zero padding.
            return Ok(self.known_key_bytes(index).take(length).collect());
        }
        if let Some(separator) = self.separator_of_heads(index) {
            return Ok(separator);
        }
        let before = records.with_key(entry_location(self.words[index - 1]), <[u8]>::to_vec)?;
        records.with_key(entry_location(self.words[index]), |key| {
            key[..=common_prefix_len(&before, key)].to_vec()
        })
    }

    fn separator_of_heads(&self, at: usize) -> Option<Vec<u8>> {
        let before = *self.heads.get(at - 1)?;
        let head = self.heads[at];
        before.compare(head)?;
        head.with_key_prefix(|key| {
            key.get(..=before.with_key_prefix(|it| common_prefix_len(it, key))).map(Vec::from)
        })
    }

    /// Chooses a split point near the middle of the leaf. Prefers one with a short separator key,
    /// such as the boundary between two collections.
    pub fn choose_split_point(&self) -> usize {
        let middle = self.len() / 2;
        let length = self.len();
        let best = |from: usize, to: usize| {
            let cuts = (from.max(1)..to).filter_map(|at| self.difference(at).map(|d| (at, d)));
            cuts.min_by_key(|(at, difference)| (*difference, at.abs_diff(middle))).map(|(at, _)| at)
        };
        let near = best(middle - length / 8, middle + length / 8 + 1);
        near.or_else(|| best(length / 4, length - length / 4)).unwrap_or(middle)
    }

    /// Chooses a split point like [`choose_split_point`](LeafEntries::choose_split_point), but avoids points whose
    /// separator depends on an unreadable record.
    ///
    /// # Errors
    /// Fails if every split point depends on an unreadable record.
    pub fn find_readable_split_point<R: KeySource>(
        &self,
        key_source: &R,
    ) -> Result<usize, R::Error> {
        let middle = self.choose_split_point();
        let Err(error) = self.separator(middle, key_source) else { return Ok(middle) };
        let others = 1..self.len();
        let readable = others.filter(|at| self.separator(*at, key_source).is_ok());
        readable.min_by_key(|at| at.abs_diff(middle)).ok_or(error)
    }

    /// Returns the range of neighboring entries whose keys cannot be distinguished from the key of
    /// entry `index` without reading the log. The range includes `index`.
    pub fn ambiguous_entry_range(&self, index: usize) -> std::ops::Range<usize> {
        let is_tie = |other: &usize| self.is_tie(index, *other);
        let before = (0..index).rev().take_while(is_tie).count();
        index - before..index + 1 + (index + 1..self.len()).take_while(is_tie).count()
    }

    /// Removes and returns the entries from index `at` to the end.
    pub fn split_off(&mut self, at: usize) -> LeafEntries {
        let heads = self.heads.split_off(at.min(self.heads.len()));
        LeafEntries { prefix: self.prefix.clone(), words: self.words.split_off(at), heads }
    }

    /// Appends the entries of the next leaf, shortening the prefix to the part that both leaves
    /// share.
    pub fn append(&mut self, mut next: LeafEntries) {
        let shared = common_prefix_len(&self.prefix, &next.prefix);
        self.shorten_prefix(shared);
        next.shorten_prefix(shared);
        if !self.heads.is_empty() || !next.heads.is_empty() {
            self.heads.resize(self.len(), InlineKeyPrefix::UNKNOWN);
            next.heads.resize(next.len(), InlineKeyPrefix::UNKNOWN);
            self.heads.append(&mut next.heads);
        }
        self.words.append(&mut next.words);
    }

    pub fn header(&self, version: Version) -> NodeHeader {
        let flag = if self.heads.is_empty() { 0 } else { WITH_HEADS };
        NodeHeader { version, prefix: self.prefix.len() as u8, count: self.len() as u8 | flag }
    }

    pub fn store(&self, version: Version, block: &[AtomicU64]) {
        let header = self.header(version);
        header.store(block);
        bytes::store(&block[1..], &self.prefix);
        for (to, entry) in block[first_entry_offset(header)..].iter().zip(&self.words) {
            to.store(*entry, Relaxed);
        }
        let heads = block[first_entry_offset(header) + self.len()..].chunks_exact(HEAD_WORDS);
        self.heads.iter().zip(heads).for_each(|(head, to)| head.store(to));
    }
}
