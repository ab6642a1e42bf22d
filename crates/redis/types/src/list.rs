//! The list type, with its items packed in order into a single record.
//!
//! ```text
//!  [count u32 LE] [length][item][length] [length][item][length] …
//! ```
//!
//! Each item's length is stored as LEB128 before the item, and again with its bytes reversed after
//! it. A list can therefore be read from either end, and reading a few items does not require
//! decoding the rest.

use std::ops::Range;

use aryavarth::UnixMillis;

use super::elements::{
    CollectionPart, Element, ElementSink, ElementSplitStatus, INITIAL_LIST_POSITION,
    LIST_POSITION_GAP, encode_position_suffix,
};
use super::integer;
use super::map::PackedCollection;
use super::packing::{Varint, resize_range};
use super::rdb::Object;
use super::types::{Collection, RedisConvertible, ValueType};
use super::validity::{self, ValueValidationError};

/// Size in bytes of the item count that starts an encoded list.
const COUNT_LENGTH: usize = size_of::<u32>();
/// Maximum size in bytes of a LEB128-encoded item length, which is enough for 32 bits.
const MAX_WIDTH: usize = 5;
/// Maximum size, in bytes, of a list that Redis stores as a `listpack`: the default of
/// `list-max-listpack-size`.
pub const MAX_LISTPACK: usize = 8192;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListEnd {
    Left,
    Right,
}

impl ListEnd {
    /// Returns the ranks of up to `count` elements at this end of a sequence of `length` elements.
    #[inline]
    pub fn outermost_ranks(self, count: usize, length: usize) -> Range<usize> {
        match self {
            ListEnd::Left => 0..count.min(length),
            ListEnd::Right => length.saturating_sub(count)..length,
        }
    }
}

/// A double-ended iterator over consecutive items of a packed list.
#[derive(Clone, Debug, Default)]
pub struct Items<'a> {
    count: usize,
    packed: &'a [u8],
}

impl<'a> Items<'a> {
    /// Creates an iterator over all items of an encoded list.
    pub fn from_packed(bytes: &'a [u8]) -> Items<'a> {
        split(bytes).map_or_else(Items::default, |(count, packed)| Items { count, packed })
    }

    /// Returns the byte offset of the item at `index`, scanning from whichever end is nearer.
    fn offset(&self, index: usize) -> usize {
        let mut rest = self.clone();
        if index <= self.count / 2 {
            (0..index).for_each(|_| _ = rest.next());
            self.packed.len() - rest.packed.len()
        } else {
            (index..self.count).for_each(|_| _ = rest.next_back());
            rest.packed.len()
        }
    }

    fn offsets(&self, range: &Range<usize>) -> Range<usize> {
        let start = self.offset(range.start);
        start..self.offset(range.end).max(start)
    }

    /// Returns the items in an index range, which must be in bounds.
    pub fn range(&self, range: Range<usize>) -> Items<'a> {
        Items { count: range.len(), packed: &self.packed[self.offsets(&range)] }
    }

    /// Iterates over the items starting from the given end of the list.
    pub fn iter_from(self, end: ListEnd) -> impl Iterator<Item = &'a [u8]> {
        let mut items = self;
        std::iter::from_fn(move || match end {
            ListEnd::Left => items.next(),
            ListEnd::Right => items.next_back(),
        })
    }
}

impl<'a> Iterator for Items<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        let (length, width) = unpack_length(self.packed.iter())?;
        let item = self.packed.get(width..width + length)?;
        self.packed = self.packed.get(2 * width + length..)?;
        self.count = self.count.saturating_sub(1);
        Some(item)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.count, Some(self.count))
    }
}

impl ExactSizeIterator for Items<'_> {}

impl DoubleEndedIterator for Items<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        let (length, width) = unpack_length(self.packed.iter().rev())?;
        let start = self.packed.len().checked_sub(2 * width + length)?;
        let item = &self.packed[start + width..start + width + length];
        self.packed = &self.packed[..start];
        self.count = self.count.saturating_sub(1);
        Some(item)
    }
}

/// Splits an encoded list into its item count and packed items. Returns `None` if the data is too
/// short for that count.
fn split(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (count, packed) = bytes.split_first_chunk()?;
    let count = u32::from_le_bytes(*count) as usize;
    (count <= packed.len() / 2).then_some((count, packed))
}

/// Decodes a LEB128 length and returns it with the number of bytes it occupied.
fn unpack_length<'a>(bytes: impl Iterator<Item = &'a u8>) -> Option<(usize, usize)> {
    let mut length = 0;
    for (number, byte) in bytes.take(MAX_WIDTH).enumerate() {
        length |= usize::from(byte & 0x7f) << (7 * number);
        if byte & 0x80 == 0 {
            return Some((length, number + 1));
        }
    }
    None
}

/// Returns the number of bytes that `item` occupies in a packed list.
fn packed_size(item: &[u8]) -> usize {
    item.len() + 2 * Varint::new(item.len() as u64).as_bytes().len()
}

/// Replaces the bytes at `offsets` with the encoding of `items`, and returns the number of items.
fn write_items<'i>(
    bytes: &mut Vec<u8>,
    offsets: Range<usize>,
    items: impl Iterator<Item = &'i [u8]> + Clone,
) -> usize {
    let mut gap = resize_range(bytes, offsets, items.clone().map(packed_size).sum());
    let mut count = 0;
    for item in items {
        let length = Varint::new(item.len() as u64);
        let width = length.as_bytes().len();
        let (entry, rest) = gap.split_at_mut(item.len() + 2 * width);
        entry[width..width + item.len()].copy_from_slice(item);
        for (index, byte) in length.as_bytes().iter().enumerate() {
            entry[index] = *byte;
            entry[entry.len() - 1 - index] = *byte;
        }
        gap = rest;
        count += 1;
    }
    count
}

/// Replaces the items at `ranks` of an encoded list with `items`. The ranks must be in bounds.
pub fn splice_packed<'i>(
    bytes: &mut Vec<u8>,
    ranks: Range<usize>,
    items: impl Iterator<Item = &'i [u8]> + Clone,
) {
    let old = Items::from_packed(bytes);
    let offsets = old.offsets(&ranks);
    let kept = old.len() - ranks.len();
    let added = write_items(bytes, COUNT_LENGTH + offsets.start..COUNT_LENGTH + offsets.end, items);
    bytes[..COUNT_LENGTH].copy_from_slice(&((kept + added) as u32).to_le_bytes());
}

/// Removes the items at `ranks` from an encoded list in one pass. The ranks must be ascending and
/// in bounds.
pub fn remove_packed(bytes: &mut Vec<u8>, ranks: impl ExactSizeIterator<Item = usize>) {
    let count = Items::from_packed(bytes).len();
    bytes[..COUNT_LENGTH].copy_from_slice(&((count - ranks.len()) as u32).to_le_bytes());
    let mut read = COUNT_LENGTH;
    let mut written = COUNT_LENGTH;
    let mut next_rank = 0;
    for rank in ranks {
        let rest = Items { count: count - next_rank, packed: &bytes[read..] };
        let removed = rest.offsets(&(rank - next_rank..rank - next_rank + 1));
        if read != written {
            bytes.copy_within(read..read + removed.start, written);
        }
        written += removed.start;
        read += removed.end;
        next_rank = rank + 1;
    }
    bytes.drain(written..read);
}

impl PackedCollection for List {
    type Table = List;

    const EMPTY: &'static [u8] = &[0; COUNT_LENGTH];

    #[inline]
    fn packed_len(packed: &[u8], _: UnixMillis) -> Option<usize> {
        split(packed).map(|(count, _)| count)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct List {
    count: usize,
    packed: Vec<u8>,
}

impl List {
    pub fn items(&self) -> Items<'_> {
        Items { count: self.count, packed: &self.packed }
    }

    pub fn count(&self) -> usize {
        self.count
    }

    /// Returns the encoded length of the list in bytes.
    pub fn stored_len(&self) -> usize {
        COUNT_LENGTH + self.packed.len()
    }

    /// Pushes the items one by one onto the given end of the list. As with `LPUSH`, items pushed on
    /// the left end up in reverse order.
    pub fn push<'i>(
        &mut self,
        end: ListEnd,
        items: impl DoubleEndedIterator<Item = &'i [u8]> + Clone,
    ) {
        let length = self.packed.len();
        self.count += match end {
            ListEnd::Left => write_items(&mut self.packed, 0..0, items.rev()),
            ListEnd::Right => write_items(&mut self.packed, length..length, items),
        };
    }
}

impl Collection for List {
    const TYPE: ValueType = ValueType::List;
    const MAIN: CollectionPart = CollectionPart::Items;

    fn decode(bytes: &[u8]) -> Option<List> {
        split(bytes).map(|(count, packed)| List { count, packed: packed.to_vec() })
    }

    fn encode(&self, into: &mut Vec<u8>) {
        into.reserve(self.stored_len());
        // The count fits in a `u32`, because a list has fewer items than bytes and fewer than 2^32
        // bytes.
        into.extend_from_slice(&(self.count as u32).to_le_bytes());
        into.extend_from_slice(&self.packed);
    }

    fn is_empty(&self) -> bool {
        self.count == 0
    }

    fn scatter(&self, put: &mut ElementSink<'_>) -> ElementSplitStatus {
        let positions = (INITIAL_LIST_POSITION..).step_by(LIST_POSITION_GAP as usize);
        positions
            .zip(self.items())
            .for_each(|(at, item)| put(CollectionPart::Items, &encode_position_suffix(at), item));
        ElementSplitStatus::Yes
    }

    fn gather(elements: &mut dyn Iterator<Item = Element>) -> Option<List> {
        let mut list = List::default();
        elements.for_each(|item| list.push(ListEnd::Right, [item.value.as_slice()].into_iter()));
        Some(list)
    }
}

impl List {
    /// Returns whether Redis would store this list as a `listpack`.
    fn is_compact(&self) -> bool {
        // A listpack's header and terminator take 7 bytes.
        let mut size = 7;
        self.items().all(|item| {
            size += listpack_size(item);
            size <= MAX_LISTPACK
        })
    }
}

impl RedisConvertible for List {
    fn encoding(&self) -> &'static str {
        if self.is_compact() { "listpack" } else { "quicklist" }
    }

    fn into_object(self) -> Object {
        Object::List(self.items().map(<[u8]>::to_vec).collect())
    }

    fn from_object(object: Object) -> Option<List> {
        let Object::List(items) = object else { return None };
        let mut list = List::default();
        list.push(ListEnd::Right, items.iter().map(Vec::as_slice));
        Some(list)
    }

    /// Validates the item count and the lengths stored before and after each item.
    fn admit(self) -> Result<List, ValueValidationError> {
        let mut rest = &self.packed[..];
        let mut count = 0;
        while let Some((length, width)) = unpack_length(rest.iter()) {
            let (Some(before), Some(behind)) =
                (rest.get(..width), rest.get(width + length..2 * width + length))
            else {
                return Err(ValueValidationError::Malformed);
            };
            validity::ensure_valid(
                before.iter().eq(behind.iter().rev()),
                ValueValidationError::Malformed,
            )?;
            rest = &rest[2 * width + length..];
            count += 1;
        }
        validity::ensure_valid(
            rest.is_empty() && count == self.count,
            ValueValidationError::Malformed,
        )?;
        validity::check_not_empty(count).map(|()| self)
    }
}

/// Returns the number of bytes that an item occupies in a Redis `listpack`.
fn listpack_size(item: &[u8]) -> usize {
    let size = match integer::parse_i64(item) {
        Some(0..=127) => 1,
        Some(-4096..=4095) => 2,
        Some(-0x8000..=0x7fff) => 3,
        Some(-0x80_0000..=0x7f_ffff) => 4,
        Some(-0x8000_0000..=0x7fff_ffff) => 5,
        Some(_) => 9,
        None if item.len() < 64 => 1 + item.len(),
        None if item.len() < 4096 => 2 + item.len(),
        None => 5 + item.len(),
    };
    // Each item is followed by its own size, encoded with 7 bits per byte.
    size + if size < 128 { 1 } else { 2 }
}

/// Converts the inclusive indexes `start` and `stop` into a range within a list of `count` items.
/// Negative indexes count from the end.
pub fn resolve_range(start: i64, stop: i64, count: usize) -> Range<usize> {
    let count = count as i64;
    let from_front = |index: i64| if index < 0 { index.saturating_add(count) } else { index };
    let start = from_front(start).max(0);
    let stop = from_front(stop).min(count - 1);
    if start > stop { 0..0 } else { start as usize..stop as usize + 1 }
}

/// Resolves an index into a list of `count` items, where negative values count from the end.
/// Returns `None` if it is out of range.
pub fn resolve_index(index: i64, count: usize) -> Option<usize> {
    let index = if index < 0 { index.checked_add_unsigned(count as u64)? } else { index };
    usize::try_from(index).ok().filter(|index| *index < count)
}

#[cfg(test)]
mod tests;
