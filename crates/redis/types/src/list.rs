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

use super::elements::{
    CollectionPart, Element, ElementSink, ElementSplitStatus, INITIAL_LIST_POSITION,
    LIST_POSITION_GAP, encode_position_suffix,
};
use super::integer;
use super::rdb::Object;
use super::types::{Collection, RedisConvertible, ValueType};
use super::validity::{self, ValueValidationError};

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

fn pack(item: &[u8], into: &mut Vec<u8>) {
    let mut bytes = [0; MAX_WIDTH];
    let mut width = 0;
    let mut rest = item.len();
    loop {
        bytes[width] = (rest & 0x7f) as u8;
        rest >>= 7;
        width += 1;
        if rest == 0 {
            break;
        }
        bytes[width - 1] |= 0x80;
    }
    into.extend_from_slice(&bytes[..width]);
    into.extend_from_slice(item);
    into.extend(bytes[..width].iter().rev());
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
        size_of::<u32>() + self.packed.len()
    }

    /// Pushes the items onto `end` one by one, so that the last item ends up outermost.
    pub fn push<'i>(&mut self, end: ListEnd, items: impl DoubleEndedIterator<Item = &'i [u8]>) {
        let mut count = 0;
        let mut add = |item: &[u8], into: &mut Vec<u8>| {
            pack(item, into);
            count += 1;
        };
        match end {
            ListEnd::Right => items.for_each(|item| add(item, &mut self.packed)),
            ListEnd::Left => {
                let mut packed = Vec::new();
                items.rev().for_each(|item| add(item, &mut packed));
                packed.extend_from_slice(&self.packed);
                self.packed = packed;
            }
        }
        self.count += count;
    }

    /// Replaces the items in `range`, which must be in bounds, with `items`.
    pub fn splice<'i>(&mut self, range: Range<usize>, items: impl IntoIterator<Item = &'i [u8]>) {
        let offsets = self.items().offsets(&range);
        let mut packed = Vec::new();
        let mut count = 0;
        for item in items {
            pack(item, &mut packed);
            count += 1;
        }
        self.packed.splice(offsets, packed);
        self.count = self.count - range.len() + count;
    }

    /// Removes up to `count` items from the given end.
    pub fn trim(&mut self, end: ListEnd, count: usize) {
        let count = count.min(self.count);
        let range = match end {
            ListEnd::Left => 0..count,
            ListEnd::Right => self.count - count..self.count,
        };
        self.splice(range, []);
    }

    /// Removes up to `most` occurrences of `item`, starting from `end`. Returns the number removed.
    pub fn remove_occurrences(&mut self, item: &[u8], end: ListEnd, most: usize) -> usize {
        let equal = self.items().filter(|other| *other == item).count();
        let removed = equal.min(most);
        let removals = match end {
            ListEnd::Left => 0..removed,
            ListEnd::Right => equal - removed..equal,
        };
        if removed == 0 {
            return 0;
        }
        let mut kept = Vec::with_capacity(self.packed.len());
        let mut rest = self.items();
        let mut seen = 0;
        loop {
            let before = rest.packed;
            let Some(other) = rest.next() else { break };
            if other == item {
                seen += 1;
                if removals.contains(&(seen - 1)) {
                    continue;
                }
            }
            kept.extend_from_slice(&before[..before.len() - rest.packed.len()]);
        }
        self.packed = kept;
        self.count -= removed;
        removed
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
