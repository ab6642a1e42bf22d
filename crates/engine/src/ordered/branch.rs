//! Children and the separators between them, while inner nodes are rebuilt.

use std::ops::Range;

use super::inner::Child;

/// Strings in order, in one allocation.
#[derive(Clone, Debug, Default)]
pub struct Keys {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Keys {
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    pub fn get(&self, at: usize) -> &[u8] {
        let start = at.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.bytes[start..self.ends[at]]
    }

    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.len()).map(|at| self.get(at))
    }

    pub fn push(&mut self, key: &[u8]) {
        self.push_parts(key, &[], &[]);
    }

    /// Adds a string that consists of three parts.
    pub fn push_parts(&mut self, start: &[u8], middle: &[u8], end: &[u8]) {
        self.bytes.extend_from_slice(start);
        self.bytes.extend_from_slice(middle);
        self.bytes.extend_from_slice(end);
        self.ends.push(self.bytes.len());
    }

    fn push_all(&mut self, keys: &Keys, range: Range<usize>) {
        range.for_each(|at| self.push(keys.get(at)));
    }
}

/// The children of an inner node, or more than fit into one.
///
/// # Invariants
/// * There is one separator between each two children. It is greater than all keys of the first,
///   and not greater than any key of the second.
#[derive(Clone, Debug, Default)]
pub struct Branch {
    pub children: Vec<Child>,
    pub separators: Keys,
}

impl Branch {
    pub fn of(child: Child) -> Branch {
        Branch { children: vec![child], separators: Keys::default() }
    }

    pub fn len(&self) -> usize {
        self.children.len()
    }

    /// Number of entries below.
    pub fn entries(&self) -> u32 {
        self.children.iter().map(|child| child.entries).sum()
    }

    pub fn elements(&self) -> u64 {
        self.children.iter().map(|child| child.elements).sum()
    }

    /// Adds a child. `separator` is ignored if it is the first.
    pub fn push(&mut self, separator: &[u8], child: Child) {
        if !self.children.is_empty() {
            self.separators.push(separator);
        }
        self.children.push(child);
    }

    /// Replaces child `at` by other children, at least one.
    pub fn replace(&mut self, at: usize, new: &Branch) {
        let mut separators = Keys::default();
        separators.push_all(&self.separators, 0..at);
        separators.push_all(&new.separators, 0..new.separators.len());
        separators.push_all(&self.separators, at..self.separators.len());
        self.children.splice(at..=at, new.children.iter().copied());
        self.separators = separators;
    }

    /// Removes children. Their range belongs to a neighbour from then on.
    pub fn remove(&mut self, range: Range<usize>) {
        let mut separators = Keys::default();
        let end = self.separators.len();
        // A last child has no separator behind it.
        let is_last = range.end == self.len();
        separators.push_all(&self.separators, 0..range.start.saturating_sub(is_last.into()));
        separators.push_all(&self.separators, range.end.min(end)..end);
        self.children.drain(range);
        self.separators = separators;
    }

    /// Replaces child `at` and the next one by `merged`, which has the children of both.
    pub fn join(&mut self, at: usize, merged: Child) {
        let mut separators = Keys::default();
        separators.push_all(&self.separators, 0..at);
        separators.push_all(&self.separators, at + 1..self.separators.len());
        self.separators = separators;
        self.children[at] = merged;
        self.children.remove(at + 1);
    }

    /// The children in `range`, with the separators between them.
    pub fn part(&self, range: Range<usize>) -> Branch {
        let mut separators = Keys::default();
        separators.push_all(&self.separators, range.start..range.end - 1);
        Branch { children: self.children[range].to_vec(), separators }
    }

    /// Adds the children of the next node, which `separator` divides from these.
    pub fn append(&mut self, separator: &[u8], next: &Branch) {
        self.separators.push(separator);
        self.separators.push_all(&next.separators, 0..next.separators.len());
        self.children.extend_from_slice(&next.children);
    }
}
