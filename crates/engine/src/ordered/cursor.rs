//! A bidirectional cursor over the entries of the tree.

use std::ops::Bound;

use super::KeySource;
use super::inner::{Child, InnerNode};
use super::leaf::Leaf;
use super::memory::Memory;
use super::view::TreeView;
use crate::ids::Location;

/// A position between two entries, specified relative to a key that need not exist in the tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SeekPosition<'k> {
    /// The position before the first entry.
    Start,
    Before(&'k [u8]),
    Behind(&'k [u8]),
    /// The position after the last entry.
    End,
}

impl<'k> SeekPosition<'k> {
    /// Converts the bounds of a key range to its start and end positions.
    pub fn from_bounds((from, to): (Bound<&'k [u8]>, Bound<&'k [u8]>)) -> [SeekPosition<'k>; 2] {
        let start = match from {
            Bound::Unbounded => SeekPosition::Start,
            Bound::Included(key) => SeekPosition::Before(key),
            Bound::Excluded(key) => SeekPosition::Behind(key),
        };
        let end = match to {
            Bound::Unbounded => SeekPosition::End,
            Bound::Included(key) => SeekPosition::Behind(key),
            Bound::Excluded(key) => SeekPosition::Before(key),
        };
        [start, end]
    }
}

/// A cursor positioned between two entries of a [`TreeView`], or at either end.
pub struct Cursor<'a> {
    memory: Memory<'a>,
    /// The inner nodes from the root to the leaf, and the child taken in each.
    path: Vec<(InnerNode<'a>, usize)>,
    /// The current leaf, or `None` if the tree is empty.
    leaf: Option<Leaf<'a>>,
    /// The index within the leaf of the entry just after the cursor.
    at: usize,
}

impl<'a> Cursor<'a> {
    /// Creates a cursor positioned before the entry with the given `rank`.
    pub(super) fn new(view: &TreeView<'a>, mut rank: u32) -> Cursor<'a> {
        let mut path = Vec::with_capacity(view.root.height.into());
        let mut node = view.root.top;
        for height in view.root.inner_heights() {
            let Some(parent) = node else { break };
            let inner = InnerNode::load(view.memory, parent, height);
            let mut at = 0;
            for count in inner.child_entry_counts().take(inner.len() - 1) {
                let Some(rest) = rank.checked_sub(count) else { break };
                (rank, at) = (rest, at + 1);
            }
            path.push((inner, at));
            node = Some(inner.child(at));
        }
        let leaf = node.map(|leaf| Leaf::load(view.memory, leaf));
        Cursor { memory: view.memory, path, leaf, at: rank as usize }
    }

    /// Creates a cursor positioned at `cut`.
    pub(super) fn at_position<R: KeySource>(
        view: &TreeView<'a>,
        cut: SeekPosition<'_>,
        records: &R,
    ) -> Result<Cursor<'a>, R::Error> {
        let mut path = Vec::with_capacity(view.root.height.into());
        let mut node = view.root.top;
        for height in view.root.inner_heights() {
            let Some(parent) = node else { break };
            let inner = InnerNode::load(view.memory, parent, height);
            let at = match cut {
                SeekPosition::Start => 0,
                SeekPosition::Before(key) | SeekPosition::Behind(key) => inner.child_index_for(key),
                SeekPosition::End => inner.len() - 1,
            };
            node = Some(inner.child(at));
            path.push((inner, at));
        }
        let leaf = node.map(|leaf| Leaf::load(view.memory, leaf));
        let at = leaf.map_or(Ok(0), |leaf| leaf.count_before(cut, records))?;
        Ok(Cursor { memory: view.memory, path, leaf, at })
    }

    /// Returns the number of entries before the cursor.
    pub fn rank(&self) -> u64 {
        let before = |(inner, at): &(InnerNode<'_>, usize)| {
            inner.child_entry_counts().take(*at).sum::<u32>()
        };
        u64::from(self.path.iter().map(before).sum::<u32>()) + self.at as u64
    }

    pub(super) fn leaf(&self) -> Option<Leaf<'a>> {
        self.leaf
    }

    /// Returns the separator key that precedes the current leaf, or an empty key for the first
    /// leaf.
    pub(super) fn separator(&self) -> Vec<u8> {
        let parent = self.path.iter().rfind(|(_, at)| *at > 0);
        parent.map_or(vec![], |(inner, at)| inner.separators().get(*at - 1))
    }

    /// Moves to the next leaf (`step` = 1) or the previous leaf (`step` = -1). Returns `false` if
    /// there is none.
    pub(super) fn move_to_adjacent_leaf(&mut self, step: isize) -> bool {
        let mut up = self.path.len();
        let mut child: Child = loop {
            let Some(parent) = up.checked_sub(1) else { return false };
            up = parent;
            let (inner, at) = &mut self.path[parent];
            if let Some(next) = at.checked_add_signed(step).filter(|next| *next < inner.len()) {
                *at = next;
                break inner.child(next);
            }
        };
        let height = self.path.len() - up - 1;
        for ((inner, at), height) in self.path[up + 1..].iter_mut().zip((1..=height as u8).rev()) {
            *inner = InnerNode::load(self.memory, child, height);
            *at = if step > 0 { 0 } else { inner.len() - 1 };
            child = inner.child(*at);
        }
        self.leaf = Some(Leaf::load(self.memory, child));
        true
    }

    /// Advances both cursors to the end of the current leaf if they are at the same position in the
    /// same leaf. Returns the number of entries skipped.
    pub(super) fn skip_shared_leaf(&mut self, other: &mut Cursor<'_>) -> usize {
        let (Some(leaf), Some(others)) = (&self.leaf, &other.leaf) else { return 0 };
        if self.at != other.at || !leaf.ptr_eq(others) {
            return 0;
        }
        let skipped = leaf.len() - self.at;
        (self.at, other.at) = (leaf.len(), leaf.len());
        skipped
    }

    /// Moves back one entry and returns that entry's location.
    pub fn previous(&mut self) -> Option<Location> {
        let mut leaf = self.leaf?;
        if self.at == 0 {
            if !self.move_to_adjacent_leaf(-1) {
                return None;
            }
            leaf = self.leaf?;
            self.at = leaf.len();
        }
        self.at -= 1;
        Some(leaf.location(self.at))
    }

    #[cfg(feature = "server")]
    #[inline]
    pub fn next_with_key_prefix(&mut self) -> Option<(Location, super::InlineKeyPrefix)> {
        Some((self.next()?, self.leaf?.inline_key_prefix(self.at - 1)))
    }

    #[cfg(feature = "server")]
    #[inline]
    pub fn previous_with_key_prefix(&mut self) -> Option<(Location, super::InlineKeyPrefix)> {
        Some((self.previous()?, self.leaf?.inline_key_prefix(self.at)))
    }

    /// Returns the number of entries in the current leaf between the cursor and `cut`. The result
    /// is negative if `cut` precedes the cursor.
    #[cfg(feature = "server")]
    pub fn distance_to<R: KeySource>(
        &self,
        cut: SeekPosition<'_>,
        records: &R,
    ) -> Result<isize, R::Error> {
        let before = self.leaf.map_or(Ok(0), |leaf| leaf.count_before(cut, records))?;
        Ok(before as isize - self.at as isize)
    }
}

/// Yields the record locations in ascending key order.
impl Iterator for Cursor<'_> {
    type Item = Location;

    #[inline]
    fn next(&mut self) -> Option<Location> {
        let mut leaf = self.leaf?;
        if self.at == leaf.len() {
            if !self.move_to_adjacent_leaf(1) {
                return None;
            }
            leaf = self.leaf?;
            self.at = 0;
        }
        self.at += 1;
        Some(leaf.location(self.at - 1))
    }
}
