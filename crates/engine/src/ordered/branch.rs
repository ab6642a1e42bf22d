//! An editable list of children and separator keys, used while rebuilding inner nodes.

use std::ops::Range;

use super::inner::Child;

/// An ordered list of byte strings, stored contiguously in one buffer.
#[derive(Clone, Debug, Default)]
pub struct Keys {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Keys {
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    pub fn get(&self, index: usize) -> &[u8] {
        let start = index.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.bytes[start..self.ends[index]]
    }

    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.len()).map(|at| self.get(at))
    }

    pub fn push(&mut self, key: &[u8]) {
        self.push_concatenated(key, &[], &[]);
    }

    /// Appends the concatenation of `start`, `middle` and `end` as a single key.
    pub fn push_concatenated(&mut self, start: &[u8], middle: &[u8], end: &[u8]) {
        self.bytes.extend_from_slice(start);
        self.bytes.extend_from_slice(middle);
        self.bytes.extend_from_slice(end);
        self.ends.push(self.bytes.len());
    }

    fn push_all(&mut self, keys: &Keys, range: Range<usize>) {
        range.for_each(|at| self.push(keys.get(at)));
    }
}

/// An editable copy of an inner node. It may temporarily hold more children than fit in one node.
///
/// # Invariants
/// * There is one separator between each pair of adjacent children. It is greater than every key in
///   the left child, and less than or equal to every key in the right child.
#[derive(Clone, Debug, Default)]
pub struct Branch {
    pub children: Vec<Child>,
    pub separators: Keys,
}

impl Branch {
    pub fn with_single_child(child: Child) -> Branch {
        Branch { children: vec![child], separators: Keys::default() }
    }

    pub fn len(&self) -> usize {
        self.children.len()
    }

    /// Returns the total number of entries in the children's subtrees.
    pub fn total_entry_count(&self) -> u32 {
        self.children.iter().map(|child| child.entries).sum()
    }

    pub fn element_count(&self) -> u64 {
        self.children.iter().map(|child| child.elements).sum()
    }

    /// Appends a child. `separator` is ignored for the first child.
    pub fn push(&mut self, separator: &[u8], child: Child) {
        if !self.children.is_empty() {
            self.separators.push(separator);
        }
        self.children.push(child);
    }

    /// Replaces the child at `index` with the children of `replacement`, which must not be empty.
    pub fn replace(&mut self, index: usize, replacement: &Branch) {
        let mut separators = Keys::default();
        separators.push_all(&self.separators, 0..index);
        separators.push_all(&replacement.separators, 0..replacement.separators.len());
        separators.push_all(&self.separators, index..self.separators.len());
        self.children.splice(index..=index, replacement.children.iter().copied());
        self.separators = separators;
    }

    /// Removes the children in `range`. A neighbouring child takes over their key range.
    pub fn remove(&mut self, range: Range<usize>) {
        let mut separators = Keys::default();
        let end = self.separators.len();
        // The last child has no separator after it, so remove the one before the range instead.
        let is_last = range.end == self.len();
        separators.push_all(&self.separators, 0..range.start.saturating_sub(is_last.into()));
        separators.push_all(&self.separators, range.end.min(end)..end);
        self.children.drain(range);
        self.separators = separators;
    }

    /// Replaces the children at `left_index` and `left_index + 1` with `merged`, which holds the
    /// contents of both.
    pub fn merge_adjacent_children(&mut self, left_index: usize, merged: Child) {
        let mut separators = Keys::default();
        separators.push_all(&self.separators, 0..left_index);
        separators.push_all(&self.separators, left_index + 1..self.separators.len());
        self.separators = separators;
        self.children[left_index] = merged;
        self.children.remove(left_index + 1);
    }

    /// Returns a copy of the children in `range` and the separators between them.
    pub fn copy_range(&self, range: Range<usize>) -> Branch {
        let mut separators = Keys::default();
        separators.push_all(&self.separators, range.start..range.end - 1);
        Branch { children: self.children[range].to_vec(), separators }
    }

    /// Appends the children of the right sibling `next`. `separator` is the key that separates the
    /// two nodes.
    pub fn append(&mut self, separator: &[u8], next: &Branch) {
        self.separators.push(separator);
        self.separators.push_all(&next.separators, 0..next.separators.len());
        self.children.extend_from_slice(&next.children);
    }
}
