//! Removes keys, and merges nodes that became small.

use std::ops::Range;

use super::Records;
use super::branch::Branch;
use super::entries::Entries;
use super::inner::{Child, FANOUT, Inner};
use super::leaf::{CAPACITY, Leaf, Place};
use super::writer::{Step, Writer};
use crate::ids::Location;

/// A leaf with fewer entries is merged with a neighbor, if both fit into a leaf with room to grow.
const FEW_ENTRIES: usize = CAPACITY / 4;
const MERGED_ENTRIES: usize = CAPACITY * 3 / 4;
/// The same limits for the children of an inner node.
const FEW_CHILDREN: usize = if FANOUT < 8 { 2 } else { FANOUT / 4 };
const MERGED_CHILDREN: usize = FANOUT * 3 / 4;
/// After a remove, a leaf is merged only if its number of entries is a multiple of this. Ties
/// between entries can forbid a merge, and to try it after each remove would take too long.
const MERGE_INTERVAL: usize = 4;

/// The size below which a node of this height is small, and the maximum size of a merged one.
fn limits(height: u8) -> (usize, usize) {
    if height == 0 { (FEW_ENTRIES, MERGED_ENTRIES) } else { (FEW_CHILDREN, MERGED_CHILDREN) }
}

/// Number of entries of a leaf, or of children of an inner node.
fn node_size(node: Child, height: u8) -> usize {
    if height == 0 { node.entries as usize } else { node.size as usize }
}

impl Writer {
    /// Removes `key`. Returns its location.
    ///
    /// # Errors
    /// If a record cannot be read. Nothing is changed then.
    pub fn remove<R: Records>(
        &mut self,
        key: &[u8],
        records: &R,
    ) -> Result<Option<Location>, R::Error> {
        let Some(old) = self.descend(key) else { return Ok(None) };
        let leaf = Leaf::load(self.arena.memory(), old);
        let Place::Entry(at) = leaf.locate(key, records)? else { return Ok(None) };
        let location = leaf.location(at);
        self.remove_at(old, at);
        Ok(Some(location))
    }

    /// Removes `key` if its record is at `location`. Returns whether it was.
    pub fn remove_record(&mut self, key: &[u8], location: Location) -> bool {
        let found = self.descend_to_record(key, location);
        found.map(|(leaf, at)| self.remove_at(leaf, at)).is_some()
    }

    /// Removes an entry of the leaf at the end of the path.
    fn remove_at(&mut self, leaf: Child, at: usize) {
        let left = leaf.entries as usize - 1;
        if left.is_multiple_of(MERGE_INTERVAL) && (left == 0 || self.can_merge_leaf(leaf, left)) {
            self.shrink(leaf, at);
        } else {
            let changed = self.splice(leaf, at, 1, None);
            self.lift(changed);
        }
    }

    /// `left` is the number of entries that remain in the leaf.
    fn can_merge_leaf(&self, leaf: Child, left: usize) -> bool {
        let has_heads = Leaf::load(self.arena.memory(), leaf).has_heads();
        (!has_heads || left < FEW_ENTRIES / 2) && self.can_merge(left, 0)
    }

    /// Whether the node at the end of the path can be merged with a neighbor: it is small, and the
    /// neighbor is not large. `size` is its number of entries or children.
    fn can_merge(&self, size: usize, height: u8) -> bool {
        let (few, most) = limits(height);
        let Some(&Step { node, at }) = self.path.last().filter(|_| size < few) else {
            return false;
        };
        let parent = Inner::load(self.arena.memory(), node, height + 1);
        let neighbors = at.saturating_sub(1)..parent.len().min(at + 2);
        let mut neighbors = neighbors.filter(|other| *other != at);
        neighbors.any(|other| size + node_size(parent.child(other), height) <= most)
    }

    /// Removes an entry from a leaf that becomes empty or can be merged. Rebuilds its parent, and
    /// further nodes above as long as they become empty or can be merged.
    fn shrink(&mut self, leaf: Child, at: usize) {
        let mut entries = self.take_leaf(leaf);
        entries.remove(at..at + 1);
        let mut changed = (entries.len() > 0).then(|| self.store_leaf(&entries));
        let mut height = 0;
        while let Some(Step { node, at }) = self.path.pop() {
            let mut all = self.take_branch(node, height + 1);
            match changed {
                None => all.remove(at..at + 1),
                Some(child) => {
                    all.children[at] = child;
                    self.merge_around(&mut all, at, height);
                }
            }
            height += 1;
            changed = (all.len() > 0).then(|| self.store_branch(&all, height));
            if changed.is_some() && !self.can_merge(all.len(), height) {
                break;
            }
        }
        match changed {
            Some(child) => self.lift(child),
            None => self.root.top = None,
        }
        self.collapse();
    }

    /// Removes the entries with these ranks. Costs the same for any number of entries: their nodes
    /// are freed later.
    pub fn remove_ranks(&mut self, ranks: Range<u64>) {
        let Some(top) = self.root.top else { return };
        let ranks = ranks.start as u32..ranks.end.min(top.entries.into()) as u32;
        if !ranks.is_empty() {
            self.root.top = self.cut(top, self.root.height, ranks);
            self.collapse();
        }
    }

    /// Removes a part of a subtree. Returns the rest.
    fn cut(&mut self, child: Child, height: u8, ranks: Range<u32>) -> Option<Child> {
        if ranks.start == 0 && ranks.end == child.entries {
            self.garbage.retire_tree(child, height, self.root.version);
            return None;
        }
        let Some(below) = height.checked_sub(1) else {
            let mut entries = self.take_leaf(child);
            entries.remove(ranks.start as usize..ranks.end as usize);
            return Some(self.store_leaf(&entries));
        };
        let mut all = self.take_branch(child, height);
        let mut start = 0;
        let mut emptied = 0..0;
        let mut first = None;
        for at in 0..all.len() {
            let child = all.children[at];
            let end = start + child.entries;
            let from = ranks.start.clamp(start, end);
            let to = ranks.end.clamp(start, end);
            if from < to {
                first = first.or(Some(at));
                match self.cut(child, below, from - start..to - start) {
                    Some(rest) => all.children[at] = rest,
                    None if emptied.is_empty() => emptied = at..at + 1,
                    None => emptied.end = at + 1,
                }
            }
            start = end;
        }
        if !emptied.is_empty() {
            all.remove(emptied);
        }
        // The remains of a child at each end of the range are neighbors now.
        let first = first.unwrap_or(0);
        for at in [first + 1, first] {
            if at < all.len() {
                self.merge_around(&mut all, at, below);
            }
        }
        Some(self.store_branch(&all, height))
    }

    /// Merges child `at` with a neighbor if it is small. `height` is that of the children.
    fn merge_around(&mut self, all: &mut Branch, at: usize, height: u8) {
        let is_merged = at + 1 < all.len() && self.merge(all, at, height);
        if !is_merged && at > 0 {
            self.merge(all, at - 1, height);
        }
    }

    /// Merges child `at` and the next one if one of them is small, and the other not large.
    fn merge(&mut self, all: &mut Branch, at: usize, height: u8) -> bool {
        let left = all.children[at];
        let right = all.children[at + 1];
        let left_size = node_size(left, height);
        let right_size = node_size(right, height);
        let (few, most) = limits(height);
        if left_size.min(right_size) >= few || left_size + right_size > most {
            return false;
        }
        let merged = if height == 0 {
            let mut merged = Entries::of(Leaf::load(self.arena.memory(), left));
            merged.append(Entries::of(Leaf::load(self.arena.memory(), right)));
            // Searches would read records, which they did not before.
            if merged.has_many_ties() || merged.len() > merged.capacity() * 3 / 4 {
                return false;
            }
            self.discard_leaf(left);
            self.discard_leaf(right);
            self.store_leaf(&merged)
        } else {
            let mut merged = self.take_branch(left, height);
            merged.append(all.separators.get(at), &self.take_branch(right, height));
            self.store_branch(&merged, height)
        };
        all.join(at, merged);
        true
    }

    /// Removes roots with a single child.
    fn collapse(&mut self) {
        while let Some(top) = self.root.top
            && top.size == 1
        {
            let child = Inner::load(self.arena.memory(), top, self.root.height).child(0);
            self.discard_inner(top, self.root.height);
            self.root.top = Some(child);
            self.root.height -= 1;
        }
        if self.root.top.is_none() {
            self.root.height = 0;
        }
    }
}
