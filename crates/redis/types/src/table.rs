//! An insertion-ordered table of named elements, which represents a hash or set while a command
//! modifies it.
//!
//! ```text
//!  bytes   │ the packed collection      │ strings that the command adds …
//!              ▲ name  ▲ value              ▲ name
//!  rows    [ name, content ][ name, content ] …      removed rows are only marked as deleted
//!  index   hash of a name ─▶ row number              built on the second lookup in a large table
//! ```
//!
//! Rows point into one shared buffer, so decoding a collection needs no allocation per element. The
//! hash index is built lazily. A command that changes one element simply scans the names, which is
//! cheaper than building the index, while a command that changes many uses the index and so runs in
//! linear time.

use std::hash::{BuildHasher, RandomState};

use crate::packing::is_same_name;

/// Tables with up to this many rows are always searched linearly, without an index.
const MAX_UNINDEXED_ROWS: usize = 32;
/// Spare capacity of a new buffer in bytes, which suffices for two typical values.
const SPARE_BUFFER_BYTES: usize = 256;

/// The location of a string within a table's buffer.
#[derive(Clone, Copy, Debug, Default)]
pub struct TextSpan {
    start: usize,
    end: usize,
}

impl TextSpan {
    /// Returns the span of `length` bytes that ends at offset `end`.
    pub fn ending_at(end: usize, length: usize) -> TextSpan {
        TextSpan { start: end - length, end }
    }
}

#[derive(Clone, Debug)]
struct Row<T> {
    name: TextSpan,
    content: T,
    is_removed: bool,
}

/// An insertion-ordered map from unique byte-string names to values of type `T`.
#[derive(Clone, Debug, Default)]
pub struct InsertionOrderedMap<T> {
    bytes: Vec<u8>,
    rows: Vec<Row<T>>,
    removed: usize,
    /// Whether this large table has already been scanned once, in which case the next lookup builds
    /// the index.
    was_searched: bool,
    index: Option<Index>,
}

impl<T: Copy> InsertionOrderedMap<T> {
    /// Creates a table with no rows and capacity for `capacity` elements, whose buffer starts as a
    /// copy of `bytes`.
    pub fn with_buffer(bytes: &[u8], capacity: usize) -> InsertionOrderedMap<T> {
        // Reserve some slack, because most commands add an element or two.
        let mut copy = Vec::with_capacity(bytes.len() + 128);
        copy.extend_from_slice(bytes);
        InsertionOrderedMap {
            bytes: copy,
            // Cap the capacity at the input length, so that a corrupt count cannot cause a huge
            // allocation.
            rows: Vec::with_capacity(capacity.min(bytes.len()) + 2),
            removed: 0,
            was_searched: false,
            index: None,
        }
    }

    pub fn len(&self) -> usize {
        self.rows.len() - self.removed
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Appends a string to the table's buffer and returns its span, for use as a name or value.
    pub fn add_text(&mut self, text: &[u8]) -> TextSpan {
        self.bytes.extend_from_slice(text);
        TextSpan::ending_at(self.bytes.len(), text.len())
    }

    /// Appends the concatenation of two strings to the table's buffer and returns its span.
    #[inline]
    pub fn add_joined_text(&mut self, first: &[u8], second: &[u8]) -> TextSpan {
        let length = first.len() + second.len();
        if self.bytes.capacity() == 0 {
            self.bytes = Vec::with_capacity(length + SPARE_BUFFER_BYTES);
        } else if self.bytes.capacity() - self.bytes.len() < length {
            // Grow the buffer explicitly instead of letting `Vec` double it. Otherwise, a very long
            // value would count twice against the memory limit.
            self.bytes.reserve_exact(length + SPARE_BUFFER_BYTES + self.bytes.len() / 4);
        }
        TextSpan { start: self.add_text(first).start, end: self.add_text(second).end }
    }

    #[inline]
    pub fn text(&self, span: TextSpan) -> &[u8] {
        &self.bytes[span.start..span.end]
    }

    /// Appends an element, whose name must not already be in the table.
    pub fn push(&mut self, name: TextSpan, content: T) {
        let row = self.rows.len();
        self.rows.push(Row { name, content, is_removed: false });
        let Some(index) = &mut self.index else { return };
        if index.has_room(row + 1) {
            index.insert(&self.bytes[name.start..name.end], row);
        } else {
            self.build_index();
        }
    }

    /// Returns the row index of the element named `name`, if it exists.
    pub fn find(&mut self, name: &[u8]) -> Option<usize> {
        if self.index.is_none() && self.rows.len() > MAX_UNINDEXED_ROWS {
            if self.was_searched {
                self.build_index();
            }
            self.was_searched = true;
        }
        match &self.index {
            Some(index) => index.candidates(name).find(|row| self.is_named(*row, name)),
            None => (0..self.rows.len()).find(|row| self.is_named(*row, name)),
        }
    }

    fn is_named(&self, row: usize, name: &[u8]) -> bool {
        let row = &self.rows[row];
        !row.is_removed && is_same_name(self.text(row.name), name)
    }

    /// Returns the name in a row found by [`find`](InsertionOrderedMap::find).
    pub fn name(&self, row: usize) -> &[u8] {
        self.text(self.rows[row].name)
    }

    /// Returns the value in a row found by [`find`](InsertionOrderedMap::find).
    pub fn value_at(&self, row: usize) -> T {
        self.rows[row].content
    }

    pub fn replace(&mut self, row: usize, content: T) {
        self.rows[row].content = content;
    }

    /// Removes a row that [`find`](InsertionOrderedMap::find) has returned.
    pub fn remove(&mut self, row: usize) {
        self.rows[row].is_removed = true;
        self.removed += 1;
    }

    /// Keeps only the elements for which `keep` returns `true`, visiting them in insertion order.
    pub fn retain(&mut self, mut keep: impl FnMut(T) -> bool) {
        for row in self.rows.iter_mut().filter(|row| !row.is_removed) {
            row.is_removed = !keep(row.content);
            self.removed += usize::from(row.is_removed);
        }
    }

    /// Iterates over the names and values in insertion order.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], T)> + Clone {
        let rows = self.rows.iter().filter(|row| !row.is_removed);
        rows.map(move |row| (self.text(row.name), row.content))
    }

    fn build_index(&mut self) {
        let mut index = Index::for_rows(self.rows.len());
        for (number, row) in self.rows.iter().enumerate().filter(|(_, row)| !row.is_removed) {
            index.insert(self.text(row.name), number);
        }
        self.index = Some(index);
    }
}

/// A hash table with linear probing. Its hashes are keyed, so that clients cannot choose names that
/// collide.
#[derive(Clone, Debug)]
struct Index {
    hasher: RandomState,
    /// Each slot holds a row index plus one, or 0 if it is free. At most half of the slots are
    /// occupied.
    slots: Vec<u32>,
}

impl Index {
    /// Creates an empty index with capacity for at least twice `count` rows.
    fn for_rows(count: usize) -> Index {
        let slots = vec![0; (4 * count).next_power_of_two()];
        Index { hasher: RandomState::new(), slots }
    }

    fn has_room(&self, rows: usize) -> bool {
        2 * rows <= self.slots.len()
    }

    fn insert(&mut self, name: &[u8], row: usize) {
        let mask = self.slots.len() - 1;
        let mut slot = self.hasher.hash_one(name) as usize & mask;
        while self.slots[slot] != 0 {
            slot = (slot + 1) & mask;
        }
        // The cast cannot overflow, because a record holds fewer than 2³² elements.
        self.slots[slot] = row as u32 + 1;
    }

    /// Iterates over the rows in the probe sequence for `name`.
    fn candidates(&self, name: &[u8]) -> impl Iterator<Item = usize> {
        let first = self.hasher.hash_one(name) as usize;
        let count = self.slots.len();
        let slots = (0..count).map(move |step| self.slots[first.wrapping_add(step) & (count - 1)]);
        slots.take_while(|slot| *slot != 0).map(|slot| slot as usize - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(table: &mut InsertionOrderedMap<usize>, name: usize) {
        let span = table.add_text(name.to_string().as_bytes());
        table.push(span, name);
    }

    #[test]
    fn long_tables_find_all_names() {
        let mut table = InsertionOrderedMap::default();
        for name in 0..10_000 {
            assert_eq!(table.find(name.to_string().as_bytes()), None);
            add(&mut table, name);
        }
        for name in (0..10_000).step_by(2) {
            let row = table.find(name.to_string().as_bytes()).unwrap();
            assert_eq!(table.value_at(row), name);
            table.remove(row);
            assert_eq!(table.find(name.to_string().as_bytes()), None);
        }
        add(&mut table, 0);
        assert!(table.find(b"0").is_some());
        assert_eq!(table.len(), 5001);
        table.retain(|content| content % 1000 < 2);
        let names: Vec<_> = table.iter().map(|(_, content)| content).collect();
        assert_eq!(names, [1, 1001, 2001, 3001, 4001, 5001, 6001, 7001, 8001, 9001, 0]);
    }
}
