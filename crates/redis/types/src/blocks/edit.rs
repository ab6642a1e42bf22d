//! Computes the records that replace a block when its elements change.
//!
//! Inserting into a full block splits it. An element added at either end gets a block of its own,
//! so that the blocks stay full when a collection is used as a queue. If the element is inserted in
//! the middle, or if the elements are ordered by hash, the block is split in half.
//!
//! ```text
//!  a full block   b c d e      + f ─▶ b c d e │ f       append: only the new block is written
//!                              + a ─▶ a │ b c d e       prepend: the old block stays full
//!                              + x ─▶ b c │ x d e       middle or hash order: split in half
//! ```

use aryavarth::WriteBatch;

use super::format::{self, Block, BlockItem};
use super::pack::{self, separator_key};
use super::{MAX_BLOCK_ITEM_LENGTH, block, block_capacity_for, is_ordered_by_hash};

/// Collects the records to write for one change to a block. Its buffers are reused across changes.
///
/// The editing methods take a block together with its key, and return `None` if the block is
/// malformed.
#[derive(Debug, Default)]
pub struct BlockEdit {
    records: WriteBatch,
    bytes: Vec<u8>,
    /// The indexes of the elements that are being removed.
    removed: Vec<usize>,
}

/// How full a block is after elements have been removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FillLevel {
    Enough,
    /// The block has just dropped below a quarter of its capacity, so it should be
    /// [merged](BlockEdit::merge) with a neighbour.
    Low,
}

type Keyed<'k> = (&'k [u8], Block<'k>);

impl BlockEdit {
    pub fn clear(&mut self) {
        self.records.clear();
    }

    pub fn records(&self) -> &WriteBatch {
        &self.records
    }

    /// Discards all records except the first `count`.
    pub fn truncate(&mut self, count: usize) {
        self.records.truncate(count);
    }

    /// Removes an element that is stored in a record of its own.
    pub fn remove_standalone(&mut self, key: &[u8]) {
        self.records.remove(key);
    }

    /// Creates a block at `key` that contains only `item`.
    pub fn create(&mut self, key: &[u8], item: BlockItem<'_>) {
        self.write(key, &[item], usize::MAX);
    }

    /// Inserts an element or replaces its value, splitting the block if it overflows. A replaced
    /// element keeps its insertion order.
    pub fn set(&mut self, (key, old): Keyed<'_>, mut item: BlockItem<'_>) -> Option<()> {
        let found = old.search(item.suffix);
        let place = found.map_or_else(|at| at..at, |at| at..at + 1);
        item.arrival = found.map_or(item.arrival, |at| old.get(at).arrival);
        let capacity = block_capacity_for(key, item.value).max(old.encoded_length());
        let is_at_end =
            !is_ordered_by_hash(key) && found.is_err_and(|at| at == 0 || at == old.element_count());
        if old.splice(place.clone(), &item, &mut self.bytes).is_some() {
            if self.bytes.len() <= capacity {
                self.records.push(key, block(&self.bytes));
                return Some(());
            }
            if is_at_end {
                self.add_beside((key, old), item, place.start);
                return Some(());
            }
        }
        let mut suffixes = Vec::new();
        let mut items = decode(&[old], &mut suffixes)?;
        items.splice(place, [item]);
        if format::encode_block(&items, capacity, &mut self.bytes) == items.len() {
            self.records.push(key, block(&self.bytes));
            return Some(());
        }
        let cut = match found {
            Err(at) if is_at_end => at.max(1),
            _ => items.len() / 2,
        };
        let (left, right) = items.split_at(cut);
        if cut < old.element_count() || found != Err(cut) {
            self.write(key, left, capacity);
        }
        self.write(&separator_key(key, left[cut - 1].suffix, right[0].suffix), right, capacity);
        Some(())
    }

    /// Gives `item` a block of its own next to a full block, which is not decoded. The new block
    /// comes first if `rank`, the number of elements before the item, is 0.
    fn add_beside(&mut self, (key, full): Keyed<'_>, item: BlockItem<'_>, rank: usize) {
        self.bytes.clear();
        full.write_suffix(&full.get(rank.saturating_sub(1)), &mut self.bytes);
        if rank == 0 {
            let separator = separator_key(key, item.suffix, &self.bytes);
            self.create(key, item);
            full.copy_without(&[], &mut self.bytes);
            self.records.push(&separator, block(&self.bytes));
        } else {
            let separator = separator_key(key, &self.bytes, item.suffix);
            self.create(&separator, item);
        }
    }

    /// Removes the element with the key suffix `suffix`, if it is present. `following` lists
    /// further suffixes to remove. They are processed until one is missing from this block or is
    /// out of order.
    ///
    /// Returns the number of further elements that were removed, and how full the block is
    /// afterwards.
    pub fn remove(
        &mut self,
        (key, old): Keyed<'_>,
        suffix: &[u8],
        following: &[&[u8]],
    ) -> (usize, FillLevel) {
        let Ok(first) = old.search(suffix) else { return (0, FillLevel::Enough) };
        self.removed.clear();
        self.removed.push(first);
        for suffix in following {
            match old.search(suffix) {
                Ok(index) if self.removed.last() < Some(&index) => self.removed.push(index),
                _ => break,
            }
        }
        let additional = self.removed.len() - 1;
        if self.removed.len() == old.element_count() {
            self.records.remove(key);
            return (additional, FillLevel::Enough);
        }
        old.copy_without(&self.removed, &mut self.bytes);
        self.records.push(key, block(&self.bytes));
        let low = block_capacity_for(key, old.get(first).value) / 4;
        let has_fallen = self.bytes.len() < low && old.encoded_length() >= low;
        (additional, if has_fallen { FillLevel::Low } else { FillLevel::Enough })
    }

    /// Splits the block to make room for a standalone element with the suffix `standalone_suffix`.
    /// That element is removed from the block, and all later elements move to a new block.
    pub fn split_at_suffix(
        &mut self,
        (key, old): Keyed<'_>,
        standalone_suffix: &[u8],
    ) -> Option<()> {
        let place = old.search(standalone_suffix).map_or_else(|at| at..at, |at| at..at + 1);
        if place.start == old.element_count() {
            return Some(());
        }
        let mut suffixes = Vec::new();
        let items = decode(&[old], &mut suffixes)?;
        if place.start == 0 {
            self.records.remove(key);
        }
        self.write(key, &items[..place.start], usize::MAX);
        if let right @ [first, ..] = &items[place.end..] {
            self.write(&separator_key(key, standalone_suffix, first.suffix), right, usize::MAX);
        }
        Some(())
    }

    /// Merges two adjacent blocks if the result still has room to grow.
    pub fn merge(&mut self, (key, left): Keyed<'_>, (next, right): Keyed<'_>) -> Option<()> {
        let capacity = block_capacity_for(key, left.get(0).value) * 3 / 4;
        if left.encoded_length() + right.encoded_length() <= capacity {
            let mut suffixes = Vec::new();
            let items = decode(&[left, right], &mut suffixes)?;
            if format::encode_block(&items, capacity, &mut self.bytes) == items.len() {
                self.records.push(key, block(&self.bytes));
                self.records.remove(next);
            }
        }
        Some(())
    }

    fn write(&mut self, key: &[u8], items: &[BlockItem<'_>], capacity: usize) {
        pack::write_blocks(key, items, (capacity, &mut self.bytes), &mut |key, it| {
            _ = self.records.push(key, it)
        });
    }
}

/// Decodes all elements of the given blocks. Returns `None` if an element is too long to be
/// re-encoded.
fn decode<'i>(blocks: &[Block<'i>], suffixes: &'i mut Vec<u8>) -> Option<Vec<BlockItem<'i>>> {
    let mut found = Vec::with_capacity(blocks.iter().map(Block::element_count).sum::<usize>() + 1);
    suffixes.reserve(super::MAX_BLOCK_LENGTH);
    for block in blocks {
        for element in block.all_elements() {
            let start = suffixes.len();
            block.write_suffix(&element, suffixes);
            found.push((start..suffixes.len(), element.value, element.arrival));
        }
    }
    let are_short = found.iter().all(|(suffix, ..)| suffix.len() <= MAX_BLOCK_ITEM_LENGTH);
    let suffixes = &*suffixes;
    let items = found.into_iter().map(|(at, value, arrival)| BlockItem {
        suffix: &suffixes[at],
        value,
        arrival,
    });
    are_short.then(|| items.collect())
}
