//! The binary format of a block.
//!
//! ```text
//!  count u8 │ flags u8 │ length u8, prefix │ count × (length of middle u8, of value u8) │ elements
//!
//!  element   [arrival u16] │ middle │ value        its suffix is prefix │ middle │ zeros
//!  flags     bit 7: with arrivals; bit 6: ignored, but set in old stores; bits 0-5: number of zeros
//! ```
//!
//! The prefix and trailing zeros shared by all key suffixes are stored only once, so each element
//! keeps just the "middle" of its suffix. A list position therefore takes about two bytes. The
//! optional `arrival` field is the element's insertion order. The table of lengths lets a search
//! decode only the elements that it compares.

use std::cmp::Ordering;
use std::ops::Range;

const WITH_INSERTION_ORDER: u8 = 0x80;
const ZEROS: [u8; 0x3f] = [0; 0x3f];
const HEADER: usize = 3;
/// Binary search switches to a linear scan once no more than this many elements remain.
const LINEAR: usize = 12;
const MAX_COUNT: usize = u8::MAX as usize;

/// An element's position in insertion order, which is tracked only while its collection is
/// [compact](crate::elements::CompactEncodingState).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct InsertionOrder(pub u16);

impl InsertionOrder {
    pub const NONE: InsertionOrder = InsertionOrder(0);

    fn width(self) -> usize {
        if self == InsertionOrder::NONE { 0 } else { size_of::<u16>() }
    }
}

/// An element to be written into a block, with its full key suffix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockItem<'i> {
    pub suffix: &'i [u8],
    pub value: &'i [u8],
    pub arrival: InsertionOrder,
}

/// An element in the form in which a block stores it. The element's key suffix is stored without
/// the prefix and the trailing zeros that the block's elements share.
#[derive(Clone, Copy, Debug)]
pub struct StoredBlockItem<'b> {
    pub middle: &'b [u8],
    pub value: &'b [u8],
    pub arrival: InsertionOrder,
}

#[derive(Clone, Copy, Debug)]
pub struct Block<'b> {
    shape: Shape<'b>,
    lengths: &'b [[u8; 2]],
    elements: &'b [u8],
}

/// The encoding parameters shared by all elements of a block.
#[derive(Clone, Copy, Debug)]
struct Shape<'s> {
    prefix: &'s [u8],
    zeros: usize,
    /// Width in bytes of each element's insertion order field, or 0 if it is omitted.
    width: usize,
}

impl Shape<'_> {
    fn write(self, count: usize, into: &mut Vec<u8>) {
        let flags = self.zeros as u8 | if self.width > 0 { WITH_INSERTION_ORDER } else { 0 };
        into.clear();
        into.reserve(super::MAX_BLOCK_LENGTH + super::MAX_BLOCK_ITEM_LENGTH);
        into.extend_from_slice(&[count as u8, flags, self.prefix.len() as u8]);
        into.extend_from_slice(self.prefix);
    }

    fn middle<'i>(self, item: &BlockItem<'i>) -> &'i [u8] {
        &item.suffix[self.prefix.len()..item.suffix.len() - self.zeros]
    }

    fn write_lengths(self, item: &BlockItem<'_>, into: &mut Vec<u8>) {
        into.extend_from_slice(&[self.middle(item).len() as u8, item.value.len() as u8]);
    }

    fn write_element(self, item: &BlockItem<'_>, into: &mut Vec<u8>) {
        into.extend_from_slice(&item.arrival.0.to_le_bytes()[..self.width]);
        into.extend_from_slice(self.middle(item));
        into.extend_from_slice(item.value);
    }
}

impl<'b> Block<'b> {
    /// Parses an encoded block. Returns `None` if it is malformed.
    #[inline]
    pub fn parse(bytes: &'b [u8]) -> Option<Block<'b>> {
        Block::parse_header(bytes).filter(|it| it.offset(it.element_count()) == it.elements.len())
    }

    /// Parses a block without checking that the lengths of its elements add up.
    #[inline]
    fn parse_header(bytes: &'b [u8]) -> Option<Block<'b>> {
        let (&[count, flags, prefix], rest) = bytes.split_first_chunk()?;
        let (prefix, rest) = rest.split_at_checked(prefix.into())?;
        let (lengths, elements) = rest.split_at_checked(2 * usize::from(count))?;
        let width = if flags & WITH_INSERTION_ORDER == 0 { 0 } else { size_of::<u16>() };
        let shape = Shape { prefix, zeros: usize::from(flags) & ZEROS.len(), width };
        (count > 0).then_some(Block { shape, lengths: lengths.as_chunks().0, elements })
    }

    /// Returns the number of elements in the block.
    #[inline]
    pub fn element_count(&self) -> usize {
        self.lengths.len()
    }

    /// Returns the encoded length of the block in bytes.
    pub fn encoded_length(&self) -> usize {
        HEADER + self.shape.prefix.len() + 2 * self.element_count() + self.elements.len()
    }

    #[inline]
    fn offset(&self, number: usize) -> usize {
        self.bytes_of(0..number)
    }

    #[inline]
    fn bytes_of(&self, numbers: Range<usize>) -> usize {
        let lengths = &self.lengths[numbers];
        let sum: u32 =
            lengths.iter().map(|[middle, value]| u32::from(*middle) + u32::from(*value)).sum();
        sum as usize + lengths.len() * self.shape.width
    }

    /// Decodes the first element of `rest` and advances past it.
    #[inline]
    fn take(&self, rest: &mut &'b [u8], [middle, value]: [u8; 2]) -> StoredBlockItem<'b> {
        let (arrival, bytes) = rest.split_at(self.shape.width);
        let (middle, bytes) = bytes.split_at(middle.into());
        let (value, behind) = bytes.split_at(value.into());
        *rest = behind;
        StoredBlockItem {
            middle,
            value,
            arrival: InsertionOrder(arrival.try_into().map_or(0, u16::from_le_bytes)),
        }
    }

    /// Returns the element at `index`, which must be in bounds.
    #[inline]
    pub fn get(&self, index: usize) -> StoredBlockItem<'b> {
        self.take(&mut &self.elements[self.offset(index)..], self.lengths[index])
    }

    /// Iterates over the elements in an index range, which must be in bounds.
    #[inline]
    pub fn iter_range(&self, indexes: Range<usize>) -> impl Iterator<Item = StoredBlockItem<'b>> {
        let mut rest = &self.elements[self.offset(indexes.start)..];
        self.lengths[indexes].iter().map(move |lengths| self.take(&mut rest, *lengths))
    }

    /// Returns the encoded bytes of a range of elements. Each element ends with the unshared part
    /// of its key suffix, followed by its value.
    #[inline]
    pub fn encoded_range(&self, indexes: Range<usize>) -> &'b [u8] {
        &self.elements[self.offset(indexes.start)..][..self.bytes_of(indexes)]
    }

    /// Returns the block's encoding parameters: the leading bytes that all of its key suffixes have
    /// in common, the number of trailing zeros that they have in common, and the width in bytes of
    /// the insertion order field.
    #[inline]
    pub fn encoding_parameters(&self) -> (&'b [u8], usize, usize) {
        (self.shape.prefix, self.shape.zeros, self.shape.width)
    }

    pub fn all_elements(&self) -> impl Iterator<Item = StoredBlockItem<'b>> {
        self.iter_range(0..self.element_count())
    }

    /// Reconstructs the full key suffix of an element of this block and appends it to `into`.
    #[inline]
    pub fn write_suffix(&self, element: &StoredBlockItem<'_>, into: &mut Vec<u8>) {
        for part in [self.shape.prefix, element.middle, &ZEROS[..self.shape.zeros]] {
            if !part.is_empty() {
                into.extend_from_slice(part);
            }
        }
    }

    /// Returns the index of the element with this key suffix.
    ///
    /// # Errors
    /// If there is no such element, returns the index at which it would be inserted.
    #[inline]
    pub fn search(&self, suffix: &[u8]) -> Result<usize, usize> {
        let Shape { prefix, zeros, width } = self.shape;
        let (shared, wanted) = suffix.split_at(common_prefix_length(prefix, suffix));
        if let Some(byte) = prefix.get(shared.len()) {
            return Err(if wanted.first() < Some(byte) { 0 } else { self.element_count() });
        }
        // `start` is the byte offset of the element at index `low`.
        let mut low = 0_usize;
        let mut high = self.element_count();
        let mut start = 0;
        while high - low > LINEAR {
            let number = low.midpoint(high);
            let at = start + self.bytes_of(low..number) + width;
            let [middle, value] = self.lengths[number].map(usize::from);
            match compare(&self.elements[at..at + middle], zeros, wanted) {
                Ordering::Less => (low, start) = (number + 1, at + middle + value),
                Ordering::Greater => high = number,
                Ordering::Equal => return Ok(number),
            }
        }
        // Scan short ranges linearly, because a few comparisons are cheaper than summing the
        // lengths of the skipped elements.
        for (number, &[middle, value]) in (low..).zip(&self.lengths[low..high]) {
            let end = start + width + usize::from(middle);
            match compare(&self.elements[start + width..end], zeros, wanted) {
                Ordering::Less => start = end + usize::from(value),
                Ordering::Greater => return Err(number),
                Ordering::Equal => return Ok(number),
            }
        }
        Err(high)
    }

    /// Returns whether the last element of the encoded block `bytes` has a key suffix greater than
    /// or equal to `suffix`. This is cheaper than [parsing](Block::parse) the block, because it
    /// ignores all other elements. The result is unspecified if the block is malformed.
    #[inline]
    pub fn has_element_at_or_after(bytes: &[u8], suffix: &[u8]) -> bool {
        let Some(Block { shape, lengths, elements }) = Block::parse_header(bytes) else {
            return false;
        };
        let (shared, wanted) = suffix.split_at(common_prefix_length(shape.prefix, suffix));
        if let Some(byte) = shape.prefix.get(shared.len()) {
            return wanted.first() < Some(byte);
        }
        let [middle, value] = lengths[lengths.len() - 1].map(usize::from);
        let start = elements.len().checked_sub(middle + value);
        start.is_some_and(|at| compare(&elements[at..at + middle], shape.zeros, wanted).is_ge())
    }

    /// Returns the number of elements whose key suffix sorts before `suffix`.
    #[inline]
    pub fn rank(&self, suffix: &[u8]) -> usize {
        self.search(suffix).unwrap_or_else(|number| number)
    }

    /// Writes a copy of the block without the elements at `indexes`, which must be strictly
    /// ascending and leave at least one element.
    pub(super) fn copy_without(&self, indexes: &[usize], into: &mut Vec<u8>) {
        self.shape.write(self.element_count() - indexes.len(), into);
        let mut next = 0;
        for &index in indexes {
            into.extend_from_slice(self.lengths[next..index].as_flattened());
            next = index + 1;
        }
        into.extend_from_slice(self.lengths[next..].as_flattened());

        let mut next = 0;
        let mut rest = self.elements;
        for &index in indexes {
            let (kept, after) = rest.split_at(self.bytes_of(next..index));
            into.extend_from_slice(kept);
            next = index + 1;
            rest = &after[self.bytes_of(index..next)..];
        }
        into.extend_from_slice(rest);
    }

    /// Writes a copy of the block in which a range of elements is replaced by `item`. `numbers` is
    /// the range of indexes to replace. Returns `None` if the item does not fit the block's shared
    /// encoding.
    pub(super) fn splice(
        &self,
        numbers: Range<usize>,
        item: &BlockItem<'_>,
        into: &mut Vec<u8>,
    ) -> Option<()> {
        let shape = self.shape;
        let count = self.element_count() - numbers.len() + 1;
        let zeros =
            item.suffix.get(shape.prefix.len()..)?.iter().rev().take_while(|byte| **byte == 0);
        (common_prefix_length(shape.prefix, item.suffix) == shape.prefix.len()
            && zeros.count() >= shape.zeros)
            .then_some(())?;
        (item.arrival.width() <= shape.width && count <= MAX_COUNT).then_some(())?;
        shape.write(count, into);
        into.extend_from_slice(self.lengths[..numbers.start].as_flattened());
        shape.write_lengths(item, into);
        into.extend_from_slice(self.lengths[numbers.end..].as_flattened());
        let (before, rest) = self.elements.split_at(self.offset(numbers.start));
        into.extend_from_slice(before);
        shape.write_element(item, into);
        into.extend_from_slice(&rest[self.bytes_of(numbers)..]);
        Some(())
    }
}

/// Compares `middle`, followed by `zeros` zero bytes, with `wanted`. The first byte usually decides
/// the result.
#[inline]
fn compare(middle: &[u8], zeros: usize, wanted: &[u8]) -> Ordering {
    match (middle, wanted) {
        ([one, ..], [other, ..]) if one != other => one.cmp(other),
        _ => {
            let (start, rest) = wanted.split_at(middle.len().min(wanted.len()));
            middle.cmp(start).then_with(|| ZEROS[..zeros].iter().cmp(rest))
        }
    }
}

/// Returns the length of the common prefix of two byte strings.
#[inline]
pub(super) fn common_prefix_length(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(one, other)| one == other).count()
}

/// Encodes a block with as many of the sorted `items` as fit in `capacity` bytes, but at least one.
/// Returns the number of items written.
pub(super) fn encode_block(items: &[BlockItem<'_>], capacity: usize, into: &mut Vec<u8>) -> usize {
    let Some(first) = items.first() else { return 0 };
    let mut shape = Shape { prefix: first.suffix, zeros: 0, width: 0 };
    let mut count = 0;
    let mut bytes = 0;
    let mut shortest = usize::MAX;
    let mut zeros = ZEROS.len();
    for BlockItem { suffix, value, arrival } in items.iter().take(MAX_COUNT) {
        let prefix = &shape.prefix[..common_prefix_length(shape.prefix, suffix)];
        zeros = suffix.iter().rev().take(zeros).take_while(|byte| **byte == 0).count();
        shortest = shortest.min(suffix.len());
        bytes += suffix.len() + value.len();
        let zeros = zeros.min(shortest - prefix.len());
        let width = shape.width.max(arrival.width());
        let all = HEADER + prefix.len() + bytes + (count + 1) * (2 + width);
        if count > 0 && all - (count + 1) * (prefix.len() + zeros) > capacity {
            break;
        }
        (shape, count) = (Shape { prefix, zeros, width }, count + 1);
    }
    shape.write(count, into);
    items[..count].iter().for_each(|item| shape.write_lengths(item, into));
    items[..count].iter().for_each(|item| shape.write_element(item, into));
    count
}
