//! The separator keys of an inner node, stored in their own block.
//!
//! ```text
//!  ┌────────┬─────────┬────────┬────────┬─────┬─────────┬─────┬───────┐
//!  │ header │ lengths │ prefix │ head 0 │  …  │ place 0 │  …  │ tails │
//!  └────────┴─────────┴────────┴────────┴─────┴─────────┴─────┴───────┘
//!                          head: 63      8 7      0     place: 63      32 31      0
//!                               │ bytes │ length │            │ in tails │ length │
//! ```
//!
//! The prefix common to all separators is stored once. Each separator then has a *head*: up to
//! seven bytes that follow the prefix, and their count (8 if the separator is longer). Heads
//! compare as integers, so the remaining bytes, the *tail*, are needed only for long separators
//! with equal heads.
//!
//! Equal heads are common in a node that spans several collections, because all separators within
//! one collection have the same head. To keep that case fast, a node with any tails also stores the
//! offset and length of each (`place` in the diagram), and every tail starts on a word boundary.
//!
//! Modifying a leaf copies the [child lists](super::inner) along the path to the root, but not the
//! separators. Successive versions of a node share them until a child is added or removed.

use std::cmp::Ordering;

use super::branch::Keys;
use super::bytes::{
    self, common_prefix_len, compare_prefix, key_word_at, load, word_count_for_bytes,
};
use super::header::{NodeHeader, Version};
use super::memory::{BlockAddress, Memory, copy, count_less_than, words_to_allocation_units};
use super::sync::{AtomicU64, Ordering::Relaxed};

/// Number of key bytes stored inline in a separator's head word.
const HEAD: usize = 7;
/// A special length value for a separator that does not fit into its head word. The remaining
/// bytes, called the tail, are stored separately.
const LONG: u8 = 8;

/// The word offset and byte length of a separator's tail, packed into one word. Zero if the
/// separator has no tail.
#[derive(Clone, Copy)]
struct TailSpan(u64);

impl TailSpan {
    fn new(word: usize, length: usize) -> TailSpan {
        TailSpan((word as u64) << 32 | length as u64)
    }

    fn word(self) -> usize {
        (self.0 >> 32) as usize
    }

    fn length(self) -> usize {
        self.0 as u32 as usize
    }
}

#[derive(Clone, Copy)]
pub struct Separators<'a> {
    prefix_length: usize,
    prefix: &'a [AtomicU64],
    heads: &'a [AtomicU64],
    /// The offset and length of each separator's tail. Empty if no separator has a tail.
    places: &'a [AtomicU64],
    tails: &'a [AtomicU64],
}

/// Packs up to seven bytes of `key`, starting at offset `at`, and a length byte into a head word.
#[inline]
fn head(key: &[u8], at: usize) -> u64 {
    let length = key.len().saturating_sub(at).min(LONG.into());
    key_word_at(key, at) & !0xff | length as u64
}

/// Returns whether `key[start..]` sorts before a tail of `length` bytes with the same first word.
#[inline(never)]
fn is_before_tail(key: &[u8], start: usize, tail: &[AtomicU64], length: usize) -> bool {
    for (number, stored) in (1..).zip(&tail[1..word_count_for_bytes(length)]) {
        let stored = stored.load(Relaxed);
        let word = key_word_at(key, start + 8 * number);
        if word != stored {
            return word < stored;
        }
    }
    // Padding looks like trailing zeros, so the lengths decide.
    key.len() < start + length
}

/// Copies `from` to `to`, inserting the word `new` at index `at`.
fn copy_with(from: &[AtomicU64], at: usize, new: u64, to: &[AtomicU64]) {
    let (before, after) = from.split_at(at.min(from.len()));
    copy(before, &to[..before.len()]);
    to[at].store(new, Relaxed);
    copy(after, &to[at + 1..][..after.len()]);
}

impl<'a> Separators<'a> {
    #[inline(always)]
    pub fn load(memory: Memory<'a>, block: BlockAddress, count: usize) -> Separators<'a> {
        let block = memory.words(block);
        let lengths = block[1].load(Relaxed);
        let prefix_length = (lengths >> 32) as usize;
        let tails = lengths as u32 as usize;
        let (prefix, rest) = block[2..].split_at(word_count_for_bytes(prefix_length));
        let (heads, rest) = rest.split_at(count);
        let (places, rest) = rest.split_at(if tails > 0 { count } else { 0 });
        Separators { prefix_length, prefix, heads, places, tails: &rest[..tails] }
    }

    pub fn size_in_units(&self) -> u32 {
        let lists = [self.prefix, self.heads, self.places, self.tails];
        words_to_allocation_units(2 + lists.iter().map(|words| words.len()).sum::<usize>())
    }

    /// Returns whether `key` can be added as a separator without changing the common prefix.
    pub fn can_add(&self, key: &[u8]) -> bool {
        !self.heads.is_empty() && compare_prefix(key, self.prefix, self.prefix_length).is_eq()
    }

    /// Returns the bytes of `key` that follow the common prefix and the seven-byte head.
    fn tail_of<'k>(&self, key: &'k [u8]) -> &'k [u8] {
        key.get(self.prefix_length + HEAD..).unwrap_or(&[])
    }

    /// Returns the number of allocation units needed after adding `key` as a separator.
    pub fn size_in_units_with_key(&self, key: &[u8]) -> u32 {
        let count = self.heads.len() + 1;
        let tail = word_count_for_bytes(self.tail_of(key).len());
        let tails = self.tails.len() + tail;
        let places = if tails > 0 { count } else { 0 };
        words_to_allocation_units(2 + self.prefix.len() + count + places + tails)
    }

    /// Copies the separators to a new block, inserting `key` at index `at`. The tail (the trailing
    /// bytes) of `key` is stored after the tails of the existing separators.
    pub fn store_with_inserted_key(
        &self,
        at: usize,
        key: &[u8],
        version: Version,
        block: &[AtomicU64],
    ) {
        let count = self.heads.len() + 1;
        let tail = self.tail_of(key);
        let tails = self.tails.len() + word_count_for_bytes(tail.len());
        NodeHeader { version, prefix: 0, count: count as u8 }.store(block);
        block[1].store((self.prefix_length as u64) << 32 | tails as u64, Relaxed);
        let (prefix, rest) = block[2..].split_at(self.prefix.len());
        let (heads, rest) = rest.split_at(count);
        copy(self.prefix, prefix);
        copy_with(self.heads, at, head(key, self.prefix_length), heads);
        if tails == 0 {
            return;
        }
        let (places, rest) = rest.split_at(count);
        if self.places.is_empty() {
            places.iter().for_each(|place| place.store(0, Relaxed));
        }
        let place = if tail.is_empty() { 0 } else { self.tails.len() };
        copy_with(self.places, at, TailSpan::new(place, tail.len()).0, places);
        copy(self.tails, &rest[..self.tails.len()]);
        bytes::store(&rest[self.tails.len()..], tail);
    }

    /// Returns the index of the child whose range covers `key`, which is the number of separators
    /// less than or equal to it.
    #[inline(always)]
    pub fn child_index_for(&self, key: &[u8]) -> usize {
        match compare_prefix(key, self.prefix, self.prefix_length) {
            Ordering::Less => return 0,
            Ordering::Greater => return self.heads.len(),
            Ordering::Equal => {}
        }
        let wanted = head(key, self.prefix_length);
        let first = count_less_than(self.heads, wanted);
        if self.heads.get(first).is_none_or(|head| head.load(Relaxed) != wanted) {
            return first;
        }
        self.past_equal_heads(first, wanted, key)
    }

    /// The slow path of [`child_index_for`](Separators::child_index_for), used when the leading
    /// bytes (the head) of `key` match those of one or more separators. It compares the remaining
    /// bytes (the tails). `first` is the index of the first matching separator.
    #[inline(always)]
    fn past_equal_heads(&self, first: usize, wanted: u64, key: &[u8]) -> usize {
        let start = self.prefix_length + HEAD;
        if key.len() <= start {
            // The head holds all of the key, which therefore equals the separator.
            return first + 1;
        }
        let first_word = key_word_at(key, start);
        let mut from = first;
        let mut to = first + count_less_than(&self.heads[first..], wanted + 1);
        while from < to {
            let middle = (from + to) / 2;
            let span = TailSpan(self.places[middle].load(Relaxed));
            // The first word of the tail usually decides.
            let stored = self.tails[span.word()].load(Relaxed);
            let is_before = match first_word == stored {
                true => is_before_tail(key, start, &self.tails[span.word()..], span.length()),
                false => first_word < stored,
            };
            if is_before {
                to = middle;
            } else {
                from = middle + 1;
            }
        }
        from
    }

    /// Returns a copy of the full separator key at `index`.
    pub fn get(&self, index: usize) -> Vec<u8> {
        let head = self.heads[index].load(Relaxed).to_be_bytes();
        let length = HEAD.min(head[HEAD].into());
        let start = load(self.prefix, 0, self.prefix_length).chain(head.into_iter().take(length));
        let (tail, length) = self.tail(index);
        start.chain(load(tail, 0, length)).collect()
    }

    /// Returns the 64-bit words that hold the tail (the trailing bytes) of the separator at index
    /// `at`, and the tail's length in bytes.
    #[inline]
    fn tail(&self, at: usize) -> (&'a [AtomicU64], usize) {
        let place = TailSpan(self.places.get(at).map_or(0, |place| place.load(Relaxed)));
        (&self.tails[place.word()..], place.length())
    }

    /// Returns copies of all separator keys.
    pub fn keys(&self) -> Keys {
        let prefix: Vec<u8> = load(self.prefix, 0, self.prefix_length).collect();
        let mut keys = Keys::default();
        for (at, head) in self.heads.iter().enumerate() {
            let head = head.load(Relaxed).to_be_bytes();
            let (tail, length) = self.tail(at);
            let tail: Vec<u8> = load(tail, 0, length).collect();
            keys.push_concatenated(&prefix, &head[..HEAD.min(head[HEAD].into())], &tail);
        }
        keys
    }
}

/// Separator keys that have been encoded and are ready to be written to a block.
pub struct EncodedSeparators<'k> {
    prefix: &'k [u8],
    heads: Vec<u64>,
    /// The offset and length of each separator's tail. Empty if no separator has a tail.
    places: Vec<u64>,
    tails: Vec<u64>,
}

impl<'k> EncodedSeparators<'k> {
    pub fn from_keys(keys: &'k Keys) -> EncodedSeparators<'k> {
        let prefix = match keys.len().checked_sub(1) {
            Some(last) => &keys.get(0)[..common_prefix_len(keys.get(0), keys.get(last))],
            None => &[][..],
        };
        let start = prefix.len() + HEAD;
        let heads = keys.iter().map(|key| head(key, prefix.len())).collect();
        let mut places = Vec::new();
        let mut tails = Vec::new();
        if keys.iter().any(|key| key.len() > start) {
            places.reserve_exact(keys.len());
            for key in keys.iter() {
                let length = key.len().saturating_sub(start);
                let place = if length > 0 { tails.len() } else { 0 };
                places.push(TailSpan::new(place, length).0);
                tails.extend(
                    (0..word_count_for_bytes(length)).map(|at| key_word_at(key, start + 8 * at)),
                );
            }
        }
        EncodedSeparators { prefix, heads, places, tails }
    }

    pub fn size_in_units(&self) -> u32 {
        let lists = [&self.heads, &self.places, &self.tails];
        words_to_allocation_units(
            2 + word_count_for_bytes(self.prefix.len())
                + lists.iter().map(|words| words.len()).sum::<usize>(),
        )
    }

    pub fn store(&self, version: Version, block: &[AtomicU64]) {
        NodeHeader { version, prefix: 0, count: self.heads.len() as u8 }.store(block);
        block[1].store((self.prefix.len() as u64) << 32 | self.tails.len() as u64, Relaxed);
        let (prefix, rest) = block[2..].split_at(word_count_for_bytes(self.prefix.len()));
        bytes::store(prefix, self.prefix);
        let all = self.heads.iter().chain(&self.places).chain(&self.tails);
        rest.iter().zip(all).for_each(|(to, word)| to.store(*word, Relaxed));
    }
}
