//! Reads the entries of a packed sorted set without decoding all of them.

use std::ops::Range;

use super::interval::Interval;
use crate::packing::{is_same_name, read_bytes, read_length, write_varint};

/// The format byte of a sorted set that Redis would store as a listpack.
pub(super) const LISTPACK: u8 = 0;
/// The format byte of a sorted set that Redis would store as a skip list.
pub(super) const SKIPLIST: u8 = 1;

/// An iterator over the members and scores of a packed sorted set, in ascending order.
#[derive(Clone, Debug)]
pub struct Entries<'a> {
    is_compact: bool,
    /// Number of entries that have not been read yet.
    left: usize,
    pub(super) rest: &'a [u8],
}

impl<'a> Entries<'a> {
    /// Creates an iterator over a packed sorted set. Malformed input yields no entries.
    pub fn from_packed(packed: &'a [u8]) -> Entries<'a> {
        Entries::try_from_packed(packed).unwrap_or(Entries { is_compact: true, left: 0, rest: &[] })
    }

    #[inline]
    pub(super) fn try_from_packed(packed: &'a [u8]) -> Option<Entries<'a>> {
        let (form, mut rest) = packed.split_first()?;
        let left = read_length(&mut rest)?;
        (*form <= SKIPLIST).then_some(Entries { is_compact: *form == LISTPACK, left, rest })
    }

    /// Returns the number of remaining entries.
    pub fn len(&self) -> usize {
        self.left
    }

    pub fn is_empty(&self) -> bool {
        self.left == 0
    }

    /// Returns whether Redis would store this set as a listpack, in which case `ZSCAN` returns all
    /// members in one call.
    pub fn is_compact(&self) -> bool {
        self.is_compact
    }

    /// Scans for `member` and returns its score.
    pub fn score(&self, member: &[u8]) -> Option<f64> {
        self.clone().find(|(other, _)| is_same_name(other, member)).map(|(_, score)| score)
    }

    /// Returns the ranks of the first run of entries whose `key` (the score or the name) is within
    /// `interval`.
    pub fn ranks_within<T: PartialOrd>(
        self,
        interval: &Interval<T>,
        key: impl Fn((&'a [u8], f64)) -> T,
    ) -> Range<usize> {
        let mut keys = self.map(key).peekable();
        let start = std::iter::from_fn(|| keys.next_if(|key| interval.starts_after(key))).count();
        start..start + keys.take_while(|key| !interval.ends_before(key)).count()
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = (&'a [u8], f64);

    #[inline]
    fn next(&mut self) -> Option<(&'a [u8], f64)> {
        self.left = self.left.checked_sub(1)?;
        let (score, mut rest) = self.rest.split_first_chunk::<8>()?;
        let length = read_length(&mut rest)?;
        let member = read_bytes(&mut rest, length)?;
        self.rest = rest;
        Some((member, f64::from_le_bytes(*score)))
    }
}

/// Writes the encoding byte and entry count that start a packed sorted set.
pub fn write_header(into: &mut Vec<u8>, is_compact: bool, count: usize) {
    into.push(if is_compact { LISTPACK } else { SKIPLIST });
    write_varint(into, count as u64);
}

/// Appends a member to a packed sorted set. Members must be written in ascending order.
pub fn write_entry(into: &mut Vec<u8>, member: &[u8], score: f64) {
    into.extend_from_slice(&score.to_le_bytes());
    write_varint(into, member.len() as u64);
    into.extend_from_slice(member);
}
