//! Builds the next version of the tree using copy-on-write.
//!
//! Published nodes are shared with readers, so a batch copies the path from the root to each leaf
//! that it modifies. Nodes that the batch created are still private and can be modified in place.
//!
//! ```text
//!  published   root ─▶ inner ─▶ leaf        A node of an older version is copied before its first
//!                         └───▶ leaf ◀─┐    change. The copy has the version of the batch, so the
//!  batch       root'─▶ inner'─▶ leaf'  │    batch changes it in place from then on.
//!                         └────────────┘
//! ```

use std::ops::Range;

use super::branch::Branch;
use super::defragment::DefragmentationState;
use super::entries::LeafEntries;
use super::garbage::GarbageQueue;
use super::head::{HEAD_WORDS, InlineKeyPrefix, RecordContent, Target};
use super::header::{NodeHeader, Version, WITH_HEADS};
use super::inner::{self, Child, FANOUT, InnerNode, inner_node_size_in_units};
use super::leaf::{
    Leaf, entry_tag, first_entry_offset, has_inline_key_prefixes, key_tag_at, leaf_size_in_units,
};
use super::memory::{Arena, BlockAddress, PoolKind, copy};
use super::path_hint::PathHint;
use super::separators::EncodedSeparators;
use super::sync::Ordering::Relaxed;
use super::view::{Root, TreeView};
use crate::ids::Location;

/// One step of a root-to-leaf path: an inner node and the index of the child that was followed.
#[derive(Clone, Copy)]
pub struct PathStep {
    pub node: Child,
    pub at: usize,
}

/// The mutable state of a tree, protected by the writer mutex.
pub struct Writer {
    pub arena: Arena,
    pub garbage: GarbageQueue,
    pub gathering: DefragmentationState,
    /// The root of the published version, and the block that stores it.
    pub published: (Root, Option<BlockAddress>),
    /// The root of the version that the current batch is building.
    pub root: Root,
    /// The path from the root to the leaf being modified.
    pub path: Vec<PathStep>,
    /// A guess at the path to the leaf that will be modified next. The writer tries it before
    /// searching the tree.
    pub suggested: PathHint,
}

impl Writer {
    pub fn new() -> Writer {
        let root = Root::EMPTY;
        Writer {
            arena: Arena::new(),
            garbage: GarbageQueue::new(),
            gathering: DefragmentationState::default(),
            published: (root, None),
            root,
            path: Vec::new(),
            suggested: PathHint::UNKNOWN,
        }
    }

    /// Returns a view of the uncommitted version.
    pub fn view(&self) -> TreeView<'_> {
        TreeView { memory: self.arena.memory(), root: self.root }
    }

    fn version(&self) -> Version {
        self.root.version
    }

    fn header(&self, block: BlockAddress) -> NodeHeader {
        NodeHeader::load(self.arena.memory().words(block))
    }

    /// Finds the leaf whose range covers `key` and records the path to it. Returns `None` if the
    /// tree is empty.
    #[inline]
    pub fn descend(&mut self, key: &[u8]) -> Option<Child> {
        if let Some(child) = self.follow_suggestion()
            && let leaf = Leaf::load_prefetched(self.arena.memory(), child)
            && leaf.is_key_strictly_inside(key)
        {
            debug_assert!(self.view().search_reaches(key, &leaf));
            return Some(child);
        }
        self.search(key)
    }

    /// Finds the entry for `key` that points to `location` and records the path to it. Returns the
    /// leaf and the entry's index.
    #[inline]
    pub fn descend_to_record(&mut self, key: &[u8], location: Location) -> Option<(Child, usize)> {
        let hinted = self.suggested.entry_index();
        if let Some(child) = self.follow_suggestion() {
            let leaf = Leaf::load_prefetched(self.arena.memory(), child);
            // An earlier change may have shifted the entry within its leaf.
            let is_unmoved = leaf.has_record_at(hinted, key, location);
            if let Some(at) = is_unmoved.then_some(hinted).or_else(|| leaf.find(key, location)) {
                debug_assert!(self.view().search_reaches(key, &leaf));
                debug_assert_eq!(leaf.find(key, location), Some(at));
                return Some((child, at));
            }
        }
        let child = self.search(key)?;
        Some((child, Leaf::load(self.arena.memory(), child).find(key, location)?))
    }

    /// Follows the path hint and records the path. Returns `None` if the hint does not lead to a
    /// leaf.
    #[inline(always)]
    fn follow_suggestion(&mut self) -> Option<Child> {
        let way = std::mem::replace(&mut self.suggested, PathHint::UNKNOWN);
        self.path.clear();
        let mut node = self.root.top?;
        let memory = self.arena.memory();
        for height in self.root.inner_heights() {
            let at = Some(way.child_index_at(height)).filter(|at| *at < node.size as usize)?;
            self.path.push(PathStep { node, at });
            node = InnerNode::load(memory, node, height).child(at);
        }
        Some(node)
    }

    fn search(&mut self, key: &[u8]) -> Option<Child> {
        self.path.clear();
        let mut node = self.root.top?;
        for height in self.root.inner_heights() {
            let inner = InnerNode::load(self.arena.memory(), node, height);
            let at = inner.child_index_for(key);
            self.path.push(PathStep { node, at });
            node = inner.child(at);
        }
        Some(node)
    }

    /// Discards a block that the new version no longer needs. It is freed immediately if this batch
    /// created it, and queued for reclamation otherwise.
    pub fn discard(&mut self, block: BlockAddress, units: u32) {
        if self.header(block).version == self.version() {
            self.arena.free(block, units);
        } else {
            self.garbage.retire(block, units, self.version());
        }
    }

    // --- leaves ---

    pub fn store_leaf(&mut self, entries: &LeafEntries) -> Child {
        let version = self.version();
        let block = self
            .arena
            .allocate_block(PoolKind::Leaves, leaf_size_in_units(entries.header(version)));
        entries.store(version, self.arena.memory().words(block));
        Child::leaf(block, entries.len(), entries.element_count())
    }

    /// Returns an editable copy of a leaf and discards the original.
    pub fn take_leaf(&mut self, leaf: Child) -> LeafEntries {
        let entries = LeafEntries::from_leaf(Leaf::load(self.arena.memory(), leaf));
        self.discard_leaf(leaf);
        entries
    }

    pub fn discard_leaf(&mut self, leaf: Child) {
        self.discard(leaf.block, leaf_size_in_units(self.header(leaf.block)));
    }

    /// Points entry `at`, which belongs to `key`, to a new record. Returns the updated leaf.
    #[inline]
    pub fn replace_entry(
        &mut self,
        mut leaf: Child,
        at: usize,
        key: &[u8],
        target: Target,
    ) -> Child {
        let old = self.header(leaf.block);
        let has_heads = has_inline_key_prefixes(old);
        if !has_heads && target.content != RecordContent::Plain {
            return self.splice(leaf, at, 1, Some((key, target)));
        }
        let version = self.version();
        if old.version != version {
            let units = leaf_size_in_units(old);
            self.garbage.retire(leaf.block, units, version);
            leaf.block = self.arena.duplicate(PoolKind::Leaves, leaf.block, units);
        }
        let words = self.arena.memory().words(leaf.block);
        NodeHeader { version, ..old }.store(words);
        let (entries, heads) = words[first_entry_offset(old)..].split_at(leaf.entries as usize);
        entries[at].store(entry_tag(entries[at].load(Relaxed)) | target.location.bits(), Relaxed);
        if has_heads {
            let stored = &heads.as_chunks::<HEAD_WORDS>().0[at];
            let head = InlineKeyPrefix::new(key, target.content);
            leaf.elements -= InlineKeyPrefix::load(stored).element_count();
            leaf.elements += head.element_count();
            head.store(stored);
        }
        leaf
    }

    /// Edits a leaf at index `at`. Deletes the entry there if `removed` is 1 rather than 0, and
    /// then inserts the `new` entry if one is given. Returns the updated leaf.
    #[inline]
    pub fn splice(
        &mut self,
        leaf: Child,
        at: usize,
        removed: usize,
        new: Option<(&[u8], Target)>,
    ) -> Child {
        let Child { block, .. } = leaf;
        let old = self.header(block);
        let version = self.version();
        if has_inline_key_prefixes(old) {
            return self.splice_with_heads(leaf, at..at + removed, new);
        }
        if let Some((key, target)) =
            new.filter(|(_, target)| target.content != RecordContent::Plain)
        {
            let mut entries = self.take_leaf(leaf);
            entries.remove(at..at + removed);
            entries.insert(at, key, target);
            return self.store_leaf(&entries);
        }
        let entry =
            new.map(|(key, target)| key_tag_at(key, old.prefix.into()) | target.location.bits());
        let count = usize::from(old.count) - removed + usize::from(entry.is_some());
        let new = NodeHeader { version, count: count as u8, ..old };
        let old_units = leaf_size_in_units(old);
        let new_units = leaf_size_in_units(new);
        let is_own = old.version == version && old_units == new_units;
        let target =
            if is_own { block } else { self.arena.allocate_block(PoolKind::Leaves, new_units) };
        let from = self.arena.memory().words(block);
        let to = self.arena.memory().words(target);
        let start = first_entry_offset(old);
        let first = start + at;
        let rest = &from[first + removed..start + usize::from(old.count)];
        let end = &to[first + usize::from(entry.is_some())..start + count];
        if is_own && removed == 0 {
            // The source and destination overlap, so copy backwards when shifting entries to the
            // right.
            let pairs = rest.iter().zip(end).rev();
            pairs.for_each(|(from, to)| to.store(from.load(Relaxed), Relaxed));
        } else {
            copy(rest, end);
        }
        if !is_own {
            copy(&from[1..first], &to[1..first]);
        }
        if let Some(entry) = entry {
            to[first].store(entry, Relaxed);
        }
        new.store(to);
        if !is_own {
            self.discard(block, old_units);
        }
        Child::leaf(target, count, count as u64)
    }

    fn splice_with_heads(
        &mut self,
        leaf: Child,
        removed: Range<usize>,
        added: Option<(&[u8], Target)>,
    ) -> Child {
        let old = self.header(leaf.block);
        let before = leaf.entries as usize;
        let count = before - removed.len() + usize::from(added.is_some());
        let new = NodeHeader { version: self.version(), count: count as u8 | WITH_HEADS, ..old };
        let block = self.arena.allocate_block(PoolKind::Leaves, leaf_size_in_units(new));
        let from = self.arena.memory().words(leaf.block);
        let to = self.arena.memory().words(block);
        let start = first_entry_offset(old);
        let at = removed.start;
        let behind = count + removed.end - before;
        let old_heads = from[start + before..][..before * HEAD_WORDS].as_chunks().0;
        let new_heads = to[start + count..][..count * HEAD_WORDS].as_chunks::<HEAD_WORDS>().0;
        let lost = old_heads[removed.clone()]
            .iter()
            .map(|head| InlineKeyPrefix::load(head).element_count());
        let mut elements = leaf.elements - lost.sum::<u64>();
        new.store(to);
        copy(&from[1..start + at], &to[1..start + at]);
        copy(&from[start + removed.end..start + before], &to[start + behind..start + count]);
        copy(old_heads[..at].as_flattened(), new_heads[..at].as_flattened());
        copy(old_heads[removed.end..].as_flattened(), new_heads[behind..].as_flattened());
        if let Some((key, Target { location, content })) = added {
            let head = InlineKeyPrefix::new(key, content);
            to[start + at].store(key_tag_at(key, old.prefix.into()) | location.bits(), Relaxed);
            head.store(&new_heads[at]);
            elements += head.element_count();
        }
        self.discard(leaf.block, leaf_size_in_units(old));
        Child::leaf(block, count, elements)
    }

    // --- inner nodes ---

    /// Allocates an inner node of the given height for `branch`, which may have up to [`FANOUT`]
    /// children.
    pub fn store_branch(&mut self, branch: &Branch, height: u8) -> Child {
        let version = self.version();
        let encoded = EncodedSeparators::from_keys(&branch.separators);
        let separators = self.arena.allocate_block(PoolKind::Inner, encoded.size_in_units());
        let block = self
            .arena
            .allocate_block(PoolKind::Inner, inner_node_size_in_units(branch.len(), height));
        let memory = self.arena.memory();
        encoded.store(version, memory.words(separators));
        inner::store(branch, height, version, memory.words(block));
        Child {
            block,
            entries: branch.total_entry_count(),
            elements: branch.element_count(),
            size: branch.len() as u32,
            separators,
        }
    }

    /// Returns an editable copy of an inner node and discards the original.
    pub fn take_branch(&mut self, node: Child, height: u8) -> Branch {
        let branch = InnerNode::load(self.arena.memory(), node, height).as_branch();
        self.discard_inner_node(node, height);
        branch
    }

    pub fn discard_inner_node(&mut self, node: Child, height: u8) {
        let units = InnerNode::load(self.arena.memory(), node, height).separators().size_in_units();
        self.discard(node.separators, units);
        self.discard(node.block, inner_node_size_in_units(node.size as usize, height));
    }

    /// Returns a writable version of an inner node: the node itself if this batch created it, or a
    /// copy otherwise.
    #[inline]
    pub fn make_inner_node_writable(&mut self, node: Child, height: u8) -> Child {
        let is_private = self.header(node.block).version == self.version();
        if is_private { node } else { Child { block: self.copy_inner_node(node, height), ..node } }
    }

    /// Copies a published inner node into the current version, and retires the original.
    #[inline(never)]
    fn copy_inner_node(&mut self, node: Child, height: u8) -> BlockAddress {
        let version = self.version();
        let units = inner_node_size_in_units(node.size as usize, height);
        let block = self.arena.allocate_block(PoolKind::Inner, units);
        let memory = self.arena.memory();
        InnerNode::load(memory, node, height).copy_to(version, memory.words(block));
        self.garbage.retire(node.block, units, version);
        block
    }

    /// Replaces the child at the end of the search path and updates its ancestors up to the root.
    #[inline]
    pub fn replace_path_child(&mut self, mut child: Child) {
        while let Some(PathStep { node, at }) = self.path.pop() {
            let height = self.root.height - self.path.len() as u8;
            let mut node = self.make_inner_node_writable(node, height);
            let inner = InnerNode::load(self.arena.memory(), node, height);
            let before = inner.child(at);
            inner.set_child(at, child);
            node.entries = node.entries - before.entries + child.entries;
            node.elements = node.elements - before.elements + child.elements;
            child = node;
        }
        self.root.top = Some(child);
    }

    /// Replaces the child at the end of the search path with the children of `replacement`,
    /// splitting ancestors as needed.
    pub fn propagate_split(&mut self, mut replacement: Branch) {
        while replacement.len() > 1 {
            let height = self.root.height - self.path.len() as u8 + 1;
            let Some(PathStep { node, at }) = self.path.pop() else {
                self.root.height = height;
                replacement = self.store_split(&replacement, replacement.len() / 2, height);
                continue;
            };
            if let Some(node) = self.split_child(node, at, &replacement, height) {
                return self.replace_path_child(node);
            }
            let mut all = self.take_branch(node, height);
            // When appending at the right edge, keep the left node full so that sequential inserts
            // produce full nodes.
            let middle = if at + 1 == all.len() { FANOUT } else { all.len() / 2 };
            all.replace(at, &replacement);
            replacement = self.store_split(&all, middle, height);
        }
        self.replace_path_child(replacement.children[0]);
    }

    /// Replaces child `at` with two children on a fast path. Returns `None` if the node would have
    /// to be split or re-encoded.
    fn split_child(&mut self, node: Child, at: usize, new: &Branch, height: u8) -> Option<Child> {
        let [left, right] = <[Child; 2]>::try_from(&*new.children).ok()?;
        let size = node.size as usize;
        let old = InnerNode::load(self.arena.memory(), node, height);
        let separator = new.separators.get(0);
        if size >= FANOUT || !old.separators().can_add(separator) {
            return None;
        }
        let entries = node.entries - old.child(at).entries + left.entries + right.entries;
        let elements = node.elements - old.child(at).elements + left.elements + right.elements;
        let units = old.separators().size_in_units_with_key(separator);
        let separators = self.arena.allocate_block(PoolKind::Inner, units);
        let block =
            self.arena.allocate_block(PoolKind::Inner, inner_node_size_in_units(size + 1, height));
        let memory = self.arena.memory();
        let version = self.version();
        let old = InnerNode::load(memory, node, height);
        old.separators().store_with_inserted_key(at, separator, version, memory.words(separators));
        inner::store_with_split_child(old, at, [left, right], version, memory.words(block));
        self.discard_inner_node(node, height);
        Some(Child { block, entries, elements, size: node.size + 1, separators })
    }

    /// Stores the children in one node, or in two nodes split at `middle` if they do not fit in
    /// one.
    fn store_split(&mut self, all: &Branch, middle: usize, height: u8) -> Branch {
        if all.len() <= FANOUT {
            return Branch::with_single_child(self.store_branch(all, height));
        }
        let mut new =
            Branch::with_single_child(self.store_branch(&all.copy_range(0..middle), height));
        let right = self.store_branch(&all.copy_range(middle..all.len()), height);
        new.push(all.separators.get(middle - 1), right);
        new
    }

    // --- whole trees ---

    /// Frees the nodes of a subtree that the current batch created, which no reader has seen.
    pub fn free_unpublished_nodes(&mut self, node: Child, height: u8) {
        let header = self.header(node.block);
        if header.version != self.version() {
            return;
        }
        let Some(below) = height.checked_sub(1) else {
            return self.arena.free(node.block, leaf_size_in_units(header));
        };
        let inner = InnerNode::load(self.arena.memory(), node, height);
        let children: Vec<Child> = inner.children().collect();
        let units = inner.separators().size_in_units();
        children.into_iter().for_each(|child| self.free_unpublished_nodes(child, below));
        if self.header(node.separators).version == self.version() {
            self.arena.free(node.separators, units);
        }
        self.arena.free(node.block, inner_node_size_in_units(node.size as usize, height));
    }
}
