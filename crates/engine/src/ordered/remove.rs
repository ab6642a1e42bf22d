//! Removes keys from the tree and merges underfull nodes.

use std::ops::Range;

use super::KeySource;
use super::branch::Branch;
use super::entries::LeafEntries;
use super::inner::{Child, FANOUT, InnerNode};
use super::leaf::{CAPACITY, Leaf, LeafPosition};
use super::writer::{PathStep, Writer};
use crate::ids::Location;

/// A leaf with fewer than this many entries is merged with a neighbor, provided that the merged
/// leaf has room to grow.
const FEW_ENTRIES: usize = CAPACITY / 4;
const MERGED_ENTRIES: usize = CAPACITY * 3 / 4;
/// An inner node with fewer than this many children is merged with a neighbor, provided that the
/// merged node has room to grow.
const FEW_CHILDREN: usize = if FANOUT < 8 { 2 } else { FANOUT / 4 };
const MERGED_CHILDREN: usize = FANOUT * 3 / 4;
/// After a removal, a merge is attempted only if the leaf's entry count is a multiple of this
/// value. Tag collisions can rule out a merge, and retrying after every removal would be too slow.
const MERGE_INTERVAL: usize = 4;

/// Returns the size below which a node of this height is underfull, and the maximum size of a
/// merged node.
fn limits(height: u8) -> (usize, usize) {
    if height == 0 { (FEW_ENTRIES, MERGED_ENTRIES) } else { (FEW_CHILDREN, MERGED_CHILDREN) }
}

/// Returns the number of entries in a leaf, or the number of children of an inner node.
fn node_size(node: Child, height: u8) -> usize {
    if height == 0 { node.entries as usize } else { node.size as usize }
}

impl Writer {
    /// Removes `key` and returns the location of its record.
    ///
    /// # Errors
    /// Fails if a record cannot be read, in which case the tree is unchanged.
    pub fn remove<R: KeySource>(
        &mut self,
        key: &[u8],
        records: &R,
    ) -> Result<Option<Location>, R::Error> {
        let Some(old) = self.descend(key) else { return Ok(None) };
        let leaf = Leaf::load(self.arena.memory(), old);
        let LeafPosition::Entry(at) = leaf.locate(key, records)? else { return Ok(None) };
        let location = leaf.location(at);
        self.remove_at(old, at);
        Ok(Some(location))
    }

    /// Removes `key` if its record is at `location`, and returns whether it was removed.
    pub fn remove_record(&mut self, key: &[u8], location: Location) -> bool {
        let found = self.descend_to_record(key, location);
        found.map(|(leaf, at)| self.remove_at(leaf, at)).is_some()
    }

    /// Removes entry `at` from the leaf at the end of the current search path.
    fn remove_at(&mut self, leaf: Child, at: usize) {
        let left = leaf.entries as usize - 1;
        if left.is_multiple_of(MERGE_INTERVAL) && (left == 0 || self.can_merge_leaf(leaf, left)) {
            self.shrink(leaf, at);
        } else {
            let changed = self.splice(leaf, at, 1, None);
            self.replace_path_child(changed);
        }
    }

    /// Returns whether `leaf` can be merged with a neighbor after a removal. The `left` argument is
    /// the number of entries that will remain in the leaf.
    fn can_merge_leaf(&self, leaf: Child, left: usize) -> bool {
        let has_heads = Leaf::load(self.arena.memory(), leaf).has_inline_key_prefixes();
        (!has_heads || left < FEW_ENTRIES / 2) && self.can_merge(left, 0)
    }

    /// Returns whether the node at the end of the search path is underfull and has a neighbor small
    /// enough to merge with. `size` is the node's number of entries or children.
    fn can_merge(&self, size: usize, height: u8) -> bool {
        let (few, most) = limits(height);
        let Some(&PathStep { node, at }) = self.path.last().filter(|_| size < few) else {
            return false;
        };
        let parent = InnerNode::load(self.arena.memory(), node, height + 1);
        let neighbors = at.saturating_sub(1)..parent.len().min(at + 2);
        let mut neighbors = neighbors.filter(|other| *other != at);
        neighbors.any(|other| size + node_size(parent.child(other), height) <= most)
    }

    /// Removes an entry whose removal leaves the leaf empty, or small enough to merge with a
    /// neighbor. The parent is then rebuilt, and the process continues up the tree for as long as
    /// nodes become empty or can be merged.
    fn shrink(&mut self, leaf: Child, at: usize) {
        let mut entries = self.take_leaf(leaf);
        entries.remove(at..at + 1);
        let mut changed = (entries.len() > 0).then(|| self.store_leaf(&entries));
        let mut height = 0;
        while let Some(PathStep { node, at }) = self.path.pop() {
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
            Some(child) => self.replace_path_child(child),
            None => self.root.top = None,
        }
        self.collapse();
    }

    /// Removes the entries in a range of ranks. The cost does not depend on the size of the range,
    /// because the nodes are freed later.
    pub fn remove_rank_range(&mut self, ranks: Range<u64>) {
        let Some(top) = self.root.top else { return };
        let ranks = ranks.start as u32..ranks.end.min(top.entries.into()) as u32;
        if !ranks.is_empty() {
            self.root.top = self.cut(top, self.root.height, ranks);
            self.collapse();
        }
    }

    /// Removes a range of ranks from a subtree. Returns the remaining subtree, or `None` if it is
    /// now empty.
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
        // The partly emptied children at the two ends of the range are now adjacent, so try to
        // merge them.
        let first = first.unwrap_or(0);
        for at in [first + 1, first] {
            if at < all.len() {
                self.merge_around(&mut all, at, below);
            }
        }
        Some(self.store_branch(&all, height))
    }

    /// Merges child `at` with a neighbor if either is underfull. `height` is the height of the
    /// children.
    fn merge_around(&mut self, all: &mut Branch, at: usize, height: u8) {
        let is_merged = at + 1 < all.len() && self.merge(all, at, height);
        if !is_merged && at > 0 {
            self.merge(all, at - 1, height);
        }
    }

    /// Merges children `at` and `at + 1` if one is underfull and the result is not too large.
    /// Returns whether they were merged.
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
            let mut merged = LeafEntries::from_leaf(Leaf::load(self.arena.memory(), left));
            merged.append(LeafEntries::from_leaf(Leaf::load(self.arena.memory(), right)));
            // Skip the merge if tag collisions would force lookups to read additional records, or
            // if the leaf would be too full.
            if merged.has_many_tag_collisions() || merged.len() > merged.capacity() * 3 / 4 {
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
        all.merge_adjacent_children(at, merged);
        true
    }

    /// Reduces the height of the tree while the root has only one child.
    fn collapse(&mut self) {
        while let Some(top) = self.root.top
            && top.size == 1
        {
            let child = InnerNode::load(self.arena.memory(), top, self.root.height).child(0);
            self.discard_inner_node(top, self.root.height);
            self.root.top = Some(child);
            self.root.height -= 1;
        }
        if self.root.top.is_none() {
            self.root.height = 0;
        }
    }
}
