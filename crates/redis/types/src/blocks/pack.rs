//! Packs the elements of a new collection into blocks and standalone records.

use std::ops::Range;

use aryavarth::WriteEffect;

use super::format::{self, BlockItem, InsertionOrder, common_prefix_length};
use super::{
    MAX_BLOCK_LENGTH, belongs_in_block, block, block_capacity_for, is_in, standalone_element_write,
    supports_block_packing,
};
use crate::elements::{
    CollectionId, CollectionPart, CompactEncodingState, ElementList, part_prefix, suffix,
};

/// Number of element bytes to buffer before packing them into blocks.
const COLLECTED: usize = 64 * MAX_BLOCK_LENGTH;

/// A callback that receives the key and the write operation for each record.
pub type RecordCallback<'e> = dyn FnMut(&[u8], WriteEffect<'_>) + 'e;

/// Returns the shortest key that separates two adjacent blocks. `previous_suffix` is the last key
/// suffix before the boundary, and `next_suffix` is the first one after it. `key` supplies the
/// collection's key prefix.
pub(super) fn separator_key(key: &[u8], previous_suffix: &[u8], next_suffix: &[u8]) -> Vec<u8> {
    [
        part_prefix(key),
        &next_suffix
            [..next_suffix.len().min(common_prefix_length(previous_suffix, next_suffix) + 1)],
    ]
    .concat()
}

/// Packs elements that are supplied in key order into blocks.
#[derive(Default)]
pub struct SortedBlockPacker {
    /// The key of the most recently added element.
    last: Vec<u8>,
    /// The key of the block that will hold the first buffered element.
    key: Vec<u8>,
    bytes: Vec<u8>,
    /// For each buffered element, the ranges of its suffix and value in `bytes`, and its insertion
    /// order.
    collected: Vec<(Range<usize>, Range<usize>, InsertionOrder)>,
}

impl SortedBlockPacker {
    pub fn add(
        &mut self,
        key: Vec<u8>,
        value: &[u8],
        arrival: InsertionOrder,
        emit: &mut RecordCallback<'_>,
    ) {
        if !belongs_in_block(&key, value) {
            emit(&key, standalone_element_write(&key, Some(value)));
            return self.pass(key, emit);
        }
        let is_first = part_prefix(&self.last) != part_prefix(&key);
        if is_first || self.bytes.len() >= COLLECTED {
            self.flush(emit);
        }
        if self.collected.is_empty() {
            self.key =
                separator_key(&key, suffix(&self.last), if is_first { &[] } else { suffix(&key) });
        }
        let [suffix, value] = [suffix(&key), value].map(|bytes| {
            self.bytes.extend_from_slice(bytes);
            self.bytes.len() - bytes.len()..self.bytes.len()
        });
        self.collected.push((suffix, value, arrival));
        self.last = key;
    }

    /// Skips an element that is stored on its own, outside any block. This ends the current block,
    /// because a block's key range must not include such an element.
    fn pass(&mut self, key: Vec<u8>, emit: &mut RecordCallback<'_>) {
        self.flush(emit);
        self.last = key;
    }

    /// Emits the buffered elements as blocks. Must be called after the last element has been added.
    pub fn flush(&mut self, emit: &mut RecordCallback<'_>) {
        let all = &self.bytes;
        let items = self.collected.drain(..).map(|(suffix, value, arrival)| BlockItem {
            suffix: &all[suffix],
            value: &all[value],
            arrival,
        });
        let items: Vec<_> = items.collect();
        // Fill list blocks completely, because lists grow at their ends. Leave slack in other
        // blocks so that the first insertion does not split them.
        let quarters = if is_in(&self.key, &[CollectionPart::Items]) { 4 } else { 3 };
        let capacity =
            items.first().map_or(0, |it| block_capacity_for(&self.key, it.value) * quarters / 4);
        write_blocks(&self.key, &items, (capacity, &mut Vec::new()), emit);
        self.bytes.clear();
    }
}

/// Packs the sorted `items` into as many blocks as necessary and emits them. The first block is
/// stored under `key`.
pub(super) fn write_blocks(
    key: &[u8],
    mut items: &[BlockItem<'_>],
    (capacity, buffer): (usize, &mut Vec<u8>),
    emit: &mut RecordCallback<'_>,
) {
    let mut later = None;
    while !items.is_empty() {
        let count = format::encode_block(items, capacity, buffer);
        emit(later.as_deref().unwrap_or(key), block(buffer));
        later =
            items.get(count).map(|next| separator_key(key, items[count - 1].suffix, next.suffix));
        items = &items[count..];
    }
}

/// Packs elements that are supplied in arbitrary order into blocks.
pub(super) struct BlockPacker {
    id: CollectionId,
    short: ElementList,
    /// The keys of the standalone elements, which blocks must not span.
    singles: ElementList,
}

impl BlockPacker {
    pub fn new(id: CollectionId) -> BlockPacker {
        BlockPacker { id, short: ElementList::default(), singles: ElementList::default() }
    }

    /// Adds an element. It is buffered if it belongs in a block, and emitted immediately otherwise.
    pub fn add(
        &mut self,
        part: CollectionPart,
        suffix: &[u8],
        value: &[u8],
        emit: &mut RecordCallback<'_>,
    ) {
        let key = self.id.element_key(part, suffix);
        if belongs_in_block(&key, value) {
            return self.short.push(part, suffix, value);
        }
        if supports_block_packing(&key) {
            self.singles.push(part, suffix, &[]);
        }
        emit(&key, standalone_element_write(&key, Some(value)));
    }

    /// Sorts the buffered elements and emits them as blocks.
    pub fn finish(mut self, compact: Option<CompactEncodingState>, emit: &mut RecordCallback<'_>) {
        self.short.sort();
        self.singles.sort();
        let has_arrivals = compact.is_some_and(|it| it.last != InsertionOrder::NONE);
        let mut singles = self.singles.iter().map(|(place, _)| place).peekable();
        let mut sorted = SortedBlockPacker::default();
        for (part, BlockItem { suffix, value, arrival }) in self.short.items() {
            while let Some((part, suffix)) = singles.next_if(|single| *single < (part, suffix)) {
                sorted.pass(self.id.element_key(part, suffix), emit);
            }
            let arrival = if has_arrivals && part == CollectionPart::Names {
                arrival
            } else {
                InsertionOrder::NONE
            };
            sorted.add(self.id.element_key(part, suffix), value, arrival, emit);
        }
        sorted.flush(emit);
    }
}
