//! Writes the records of a new collection.

use std::ops::Range;

use aryavarth::Effect;

use super::format::{self, Arrival, Item, common};
use super::{LONGEST, accept, are_in_part_of, block, capacity, is_in, single};
use crate::elements::{CollectionId, Compact, ElementList, Part, part_prefix, suffix};

/// Bytes of elements that are collected before blocks are cut from them.
const COLLECTED: usize = 64 * LONGEST;

/// Receives the key and the effect of each record.
pub type Emit<'e> = dyn FnMut(&[u8], Effect<'_>) + 'e;

/// The key of a block that begins with `next`, in the part of `key`: the shortest one behind `before`.
pub(super) fn key_between(key: &[u8], before: &[u8], next: &[u8]) -> Vec<u8> {
    [part_prefix(key), &next[..next.len().min(common(before, next) + 1)]].concat()
}

/// Packs elements that come in the order of their keys.
#[derive(Default)]
pub struct SortedPacker {
    /// The key of the last element.
    last: Vec<u8>,
    /// The key of the block for the first collected element.
    key: Vec<u8>,
    bytes: Vec<u8>,
    /// The suffix and the value of each collected element in `bytes`.
    collected: Vec<(Range<usize>, Range<usize>, Arrival)>,
}

impl SortedPacker {
    pub fn add(&mut self, key: Vec<u8>, value: &[u8], arrival: Arrival, emit: &mut Emit<'_>) {
        if !accept(&key, value) {
            emit(&key, single(&key, Some(value)));
            return self.pass(key, emit);
        }
        let is_first = part_prefix(&self.last) != part_prefix(&key);
        if is_first || self.bytes.len() >= COLLECTED {
            self.flush(emit);
        }
        if self.collected.is_empty() {
            self.key =
                key_between(&key, suffix(&self.last), if is_first { &[] } else { suffix(&key) });
        }
        let [suffix, value] = [suffix(&key), value].map(|bytes| {
            self.bytes.extend_from_slice(bytes);
            self.bytes.len() - bytes.len()..self.bytes.len()
        });
        self.collected.push((suffix, value, arrival));
        self.last = key;
    }

    /// Passes a single element, across which no block may reach.
    fn pass(&mut self, key: Vec<u8>, emit: &mut Emit<'_>) {
        self.flush(emit);
        self.last = key;
    }

    /// Emits the collected elements. Called at the end.
    pub fn flush(&mut self, emit: &mut Emit<'_>) {
        let all = &self.bytes;
        let items = self.collected.drain(..).map(|(suffix, value, arrival)| Item {
            suffix: &all[suffix],
            value: &all[value],
            arrival,
        });
        let items: Vec<_> = items.collect();
        // A list grows at its ends. Elsewhere, the first insertion would split a full block.
        let quarters = if is_in(&self.key, &[Part::Items]) { 4 } else { 3 };
        let capacity = items.first().map_or(0, |it| capacity(&self.key, it.value) * quarters / 4);
        write(&self.key, &items, (capacity, &mut Vec::new()), emit);
        self.bytes.clear();
    }
}

/// Emits as many blocks as the sorted items need. The first one has this key.
pub(super) fn write(
    key: &[u8],
    mut items: &[Item<'_>],
    (capacity, buffer): (usize, &mut Vec<u8>),
    emit: &mut Emit<'_>,
) {
    let mut later = None;
    while !items.is_empty() {
        let count = format::write(items, capacity, buffer);
        emit(later.as_deref().unwrap_or(key), block(buffer));
        later = items.get(count).map(|next| key_between(key, items[count - 1].suffix, next.suffix));
        items = &items[count..];
    }
}

/// Packs elements that come in any order.
pub(super) struct Packer {
    id: CollectionId,
    short: ElementList,
    /// The places of single elements.
    singles: ElementList,
}

impl Packer {
    pub fn new(id: CollectionId) -> Packer {
        Packer { id, short: ElementList::default(), singles: ElementList::default() }
    }

    /// Emits a long element at once.
    pub fn add(&mut self, part: Part, suffix: &[u8], value: &[u8], emit: &mut Emit<'_>) {
        let key = self.id.key(part, suffix);
        if accept(&key, value) {
            return self.short.push(part, suffix, value);
        }
        if are_in_part_of(&key) {
            self.singles.push(part, suffix, &[]);
        }
        emit(&key, single(&key, Some(value)));
    }

    /// Emits the blocks.
    pub fn finish(mut self, compact: Option<Compact>, emit: &mut Emit<'_>) {
        self.short.sort();
        self.singles.sort();
        let has_arrivals = compact.is_some_and(|it| it.last != Arrival::NONE);
        let mut singles = self.singles.iter().map(|(place, _)| place).peekable();
        let mut sorted = SortedPacker::default();
        for (part, Item { suffix, value, arrival }) in self.short.items() {
            while let Some((part, suffix)) = singles.next_if(|single| *single < (part, suffix)) {
                sorted.pass(self.id.key(part, suffix), emit);
            }
            let arrival = if has_arrivals && part == Part::Names { arrival } else { Arrival::NONE };
            sorted.add(self.id.key(part, suffix), value, arrival, emit);
        }
        sorted.flush(emit);
    }
}
