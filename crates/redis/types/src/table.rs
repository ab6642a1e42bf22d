//! Named elements in the order of their insertion: a hash or a set while a command changes it.
//!
//! ```text
//!  bytes   │ the packed collection      │ strings that the command adds …
//!              ▲ name  ▲ value              ▲ name
//!  rows    [ name, content ][ name, content ] …      a removed row stays, and is marked
//!  index   hash of a name ─▶ number of a row         built by the second search of a long table
//! ```
//!
//! So a collection is read without an allocation for each element. A command that changes one
//! element searches all names, which costs less than an index. A command that changes many needs
//! linear time.

use std::hash::{BuildHasher, RandomState};

/// Maximum number of rows that are always searched without an index.
const SHORT: usize = 32;

/// A string in the bytes of a table.
#[derive(Clone, Copy, Debug, Default)]
pub struct Span {
    start: usize,
    end: usize,
}

impl Span {
    /// The span of `length` bytes that ends at `end`.
    pub fn before(end: usize, length: usize) -> Span {
        Span { start: end - length, end }
    }
}

#[derive(Clone, Debug)]
struct Row<T> {
    name: Span,
    content: T,
    is_removed: bool,
}

/// Elements with a name and a content. No two have the same name.
#[derive(Clone, Debug, Default)]
pub struct Table<T> {
    bytes: Vec<u8>,
    rows: Vec<Row<T>>,
    removed: usize,
    /// Whether a long table was searched without an index.
    was_searched: bool,
    index: Option<Index>,
}

impl<T: Copy> Table<T> {
    /// An empty table with the strings in `bytes`, and memory for `length` elements.
    pub fn over(bytes: &[u8], length: usize) -> Table<T> {
        // Most commands add an element or two.
        let mut copy = Vec::with_capacity(bytes.len() + 128);
        copy.extend_from_slice(bytes);
        Table {
            bytes: copy,
            // Each element has a byte or more, so malformed lengths allocate little.
            rows: Vec::with_capacity(length.min(bytes.len()) + 2),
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

    /// Adds a string, to which a name or a content can refer.
    pub fn add_text(&mut self, text: &[u8]) -> Span {
        self.bytes.extend_from_slice(text);
        Span::before(self.bytes.len(), text.len())
    }

    #[inline]
    pub fn text(&self, span: Span) -> &[u8] {
        &self.bytes[span.start..span.end]
    }

    /// Adds an element whose name the table lacks.
    pub fn push(&mut self, name: Span, content: T) {
        let row = self.rows.len();
        self.rows.push(Row { name, content, is_removed: false });
        let Some(index) = &mut self.index else { return };
        if index.has_room(row + 1) {
            index.insert(&self.bytes[name.start..name.end], row);
        } else {
            self.build_index();
        }
    }

    /// The row of the element with this name.
    pub fn find(&mut self, name: &[u8]) -> Option<usize> {
        if self.index.is_none() && self.rows.len() > SHORT {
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
        !row.is_removed && self.text(row.name) == name
    }

    /// The name of a row that [`find`](Table::find) has returned.
    pub fn name(&self, row: usize) -> &[u8] {
        self.text(self.rows[row].name)
    }

    /// The content of a row that [`find`](Table::find) has returned.
    pub fn content(&self, row: usize) -> T {
        self.rows[row].content
    }

    pub fn replace(&mut self, row: usize, content: T) {
        self.rows[row].content = content;
    }

    /// Removes a row that [`find`](Table::find) has returned.
    pub fn remove(&mut self, row: usize) {
        self.rows[row].is_removed = true;
        self.removed += 1;
    }

    /// Removes all elements that `keep` does not accept. It is called in the order of insertion.
    pub fn retain(&mut self, mut keep: impl FnMut(T) -> bool) {
        for row in self.rows.iter_mut().filter(|row| !row.is_removed) {
            row.is_removed = !keep(row.content);
            self.removed += usize::from(row.is_removed);
        }
    }

    /// The names and contents, in the order of insertion.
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
    /// Numbers of rows, plus one; 0 for a free slot. At most half of the slots are taken.
    slots: Vec<u32>,
}

impl Index {
    /// An empty index, with room for twice as many rows.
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
        // No record has 2³² elements.
        self.slots[slot] = row as u32 + 1;
    }

    /// The rows that may have this name.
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

    fn add(table: &mut Table<usize>, name: usize) {
        let span = table.add_text(name.to_string().as_bytes());
        table.push(span, name);
    }

    #[test]
    fn long_tables_find_all_names() {
        let mut table = Table::default();
        for name in 0..10_000 {
            assert_eq!(table.find(name.to_string().as_bytes()), None);
            add(&mut table, name);
        }
        for name in (0..10_000).step_by(2) {
            let row = table.find(name.to_string().as_bytes()).unwrap();
            assert_eq!(table.content(row), name);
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
