//! Implements `BITCOUNT` and `BITPOS` over a range of a value, which may be stored in several
//! parts.
//!
//! ```text
//!  value    0000 ffff 0000 0000 ffff
//!  parts    │    ffff │         ffff       missing parts contain only zeros
//!  range         ───────────              overlaps only the first stored part
//! ```
//!
//! A value stored in one piece is treated as a single part, so both layouts give the same results.

use std::ops::Range;

use super::Bit;
use crate::range::absolute_index;

/// Whether the bounds of a range are in bytes or bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RangeUnit {
    Byte,
    Bit,
}

/// An inclusive range within a value. Negative bounds count from the end of the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The first byte or bit.
    pub start: i64,
    /// The last byte or bit. `None` for the end of the value.
    pub end: Option<i64>,
    pub unit: RangeUnit,
}

impl Span {
    /// The whole value.
    pub const ALL: Span = Span { start: 0, end: None, unit: RangeUnit::Byte };

    /// Resolves this span to a range of bit offsets in a value of `length` bytes.
    pub(super) fn bit_range(self, length: usize) -> Range<u64> {
        let total = match self.unit {
            RangeUnit::Byte => length as i64,
            RangeUnit::Bit => length as i64 * 8,
        };
        let start = absolute_index(self.start, total);
        let end = absolute_index(self.end.unwrap_or(total - 1), total).min(total - 1);
        if start > end {
            return 0..0;
        }
        let start = start as u64;
        let end = end as u64 + 1;
        match self.unit {
            RangeUnit::Byte => start * 8..end * 8,
            RangeUnit::Bit => start..end,
        }
    }

    /// Returns the range of bit offsets that `BITCOUNT` examines in a value of `length` bytes.
    pub fn bitcount_range(self, length: usize) -> Range<u64> {
        // As in Redis, `BITCOUNT` always treats two negative bounds in reverse order as an empty
        // range, whereas `BITPOS` may clamp both to 0.
        match (self.start, self.end) {
            (start @ ..0, Some(end @ ..0)) if start > end => 0..0,
            _ => self.bit_range(length),
        }
    }
}

/// Returns the byte range that covers the given bit range.
pub fn covering_byte_range(bits: &Range<u64>) -> Range<usize> {
    (bits.start / 8) as usize..bits.end.div_ceil(8) as usize
}

/// Returns the number of set bits in `span`.
pub fn count_set_bits(value: &[u8], span: Span) -> u64 {
    count_set_bits_in_chunk(value, 0, &span.bitcount_range(value.len()))
}

/// Counts the set bits of `chunk` that fall within `bits`. The chunk starts at byte offset
/// `chunk_offset` of the value, and `bits` is relative to the whole value.
pub fn count_set_bits_in_chunk(chunk: &[u8], chunk_offset: usize, bits: &Range<u64>) -> u64 {
    let Some(Range { start, end }) = bits_of_part(chunk, chunk_offset, bits) else { return 0 };
    let first = (start / 8) as usize;
    let last = ((end - 1) / 8) as usize;
    let whole = count_all(&chunk[first..=last]);
    let before = chunk[first] & !(0xff >> (start & 7));
    let behind = chunk[last] & ((0x80 >> ((end - 1) & 7)) - 1);
    whole - u64::from(before.count_ones() + behind.count_ones())
}

/// Returns the portion of the bit range `bits` that falls within `part`, a slice that starts at
/// byte offset `at` of the value. The result is relative to the start of `part`, or `None` if there
/// is no overlap.
fn bits_of_part(part: &[u8], at: usize, bits: &Range<u64>) -> Option<Range<u64>> {
    let first = at as u64 * 8;
    let start = bits.start.max(first);
    let end = bits.end.min(first + part.len() as u64 * 8);
    (start < end).then(|| start - first..end - first)
}

fn count_all(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks::<8>();
    let words: u64 = words.iter().map(|word| ones(u64::from_ne_bytes(*word).count_ones())).sum();
    words + rest.iter().map(|byte| ones(byte.count_ones())).sum::<u64>()
}

fn ones(count: u32) -> u64 {
    u64::from(count)
}

/// Returns the offset of the first bit in `span` that equals `sought`, counted from the start of
/// the value. `value` is `None` if the key does not exist.
///
/// If the span is open-ended, a search for a clear bit can also match just past the end of the
/// value. A missing key has a clear bit at offset 0, whereas an empty value has none.
pub fn find_first_bit(value: Option<&[u8]>, sought: Bit, span: Span) -> Option<u64> {
    let Some(value) = value else { return (sought == Bit::Clear).then_some(0) };
    let mut search = BitSearch::new(value.len(), sought, span);
    search.search_chunk(value, 0).or_else(|| search.result_if_not_found())
}

/// An incremental version of [`find_first_bit`], for a value that is stored in chunks. The caller
/// supplies the chunks in order.
#[derive(Clone, Debug)]
pub struct BitSearch {
    sought: Bit,
    /// The range of bits that remains to be searched.
    rest: Range<u64>,
    /// The result if no bit of the range matches.
    otherwise: Option<u64>,
}

impl BitSearch {
    /// Starts a search in a value of `length` bytes.
    pub fn new(length: usize, sought: Bit, span: Span) -> BitSearch {
        let rest = span.bit_range(length);
        let finds_end = sought == Bit::Clear && span.end.is_none() && !rest.is_empty();
        BitSearch { sought, rest, otherwise: finds_end.then_some(length as u64 * 8) }
    }

    /// Returns the byte range that remains to be searched.
    pub fn remaining_byte_range(&self) -> Range<usize> {
        covering_byte_range(&self.rest)
    }

    /// Searches the next part, which starts at byte offset `byte_offset`. Any gap since the
    /// previous part counts as clear bits.
    pub fn search_chunk(&mut self, part: &[u8], byte_offset: usize) -> Option<u64> {
        let first = byte_offset as u64 * 8;
        if self.sought == Bit::Clear && self.rest.start < first.min(self.rest.end) {
            return Some(self.rest.start);
        }
        let Range { start, end } = bits_of_part(part, byte_offset, &self.rest)?;
        self.rest.start = first + end;
        let part = &part[..end.div_ceil(8) as usize];
        let found = first_at_or_after(part, self.sought, start).filter(|found| *found < end);
        found.map(|found| first + found)
    }

    /// Returns the final result once [`search_chunk`](BitSearch::search_chunk) has found no match
    /// in any part.
    pub fn result_if_not_found(&self) -> Option<u64> {
        match self.sought {
            Bit::Clear if !self.rest.is_empty() => Some(self.rest.start),
            _ => self.otherwise,
        }
    }
}

/// Returns the offset of the first `sought` bit at or after `start`, which must be within the
/// value.
fn first_at_or_after(value: &[u8], sought: Bit, start: u64) -> Option<u64> {
    // Inverts the bits if needed, so that the search is always for a set bit.
    let flip = match sought {
        Bit::Clear => u64::MAX,
        Bit::Set => 0,
    };
    let first = (start / 8) as usize;
    let byte = (value[first] ^ flip as u8) & (0xff >> (start & 7));
    if byte != 0 {
        return Some(first as u64 * 8 + u64::from(byte.leading_zeros()));
    }
    let (words, rest) = value[first + 1..].as_chunks::<8>();
    let mut place = (first as u64 + 1) * 8;
    for word in words {
        let word = u64::from_be_bytes(*word) ^ flip;
        if word != 0 {
            return Some(place + u64::from(word.leading_zeros()));
        }
        place += 64;
    }
    for byte in rest {
        let byte = byte ^ flip as u8;
        if byte != 0 {
            return Some(place + u64::from(byte.leading_zeros()));
        }
        place += 8;
    }
    None
}
