//! The version that a batch builds: which nodes are copied, and which are changed in place.
//!
//! ```text
//!  published   root ─▶ inner ─▶ leaf        A node of an older version is copied before its first
//!                         └───▶ leaf ◀─┐    change. The copy has the version of the batch, so the
//!  batch       root'─▶ inner'─▶ leaf'  │    batch changes it in place from then on.
//!                         └────────────┘
//! ```

use super::branch::Branch;
use super::entries::Entries;
use super::garbage::Garbage;
use super::gather::Gathering;
use super::header::{Header, Version};
use super::inner::{self, Child, FANOUT, Inner, inner_units};
use super::leaf::{Leaf, entries_start, leaf_units};
use super::memory::{Arena, Block, Use, copy};
use super::separators::Encoded;
use super::sync::Ordering::Relaxed;
use super::view::{Root, View};
use super::way::Way;
use crate::ids::Location;

/// An inner node on the way to a leaf, and the child taken.
#[derive(Clone, Copy)]
pub struct Step {
    pub node: Child,
    pub at: usize,
}

/// The writer's part of a tree.
pub struct Writer {
    pub arena: Arena,
    pub garbage: Garbage,
    pub gathering: Gathering,
    /// The published version, and the block that stores it.
    pub published: (Root, Option<Block>),
    /// The version that is being built.
    pub root: Root,
    /// The way to the leaf that is being changed.
    pub path: Vec<Step>,
    /// The way that the next change tries first.
    pub suggested: Way,
}

impl Writer {
    pub fn new() -> Writer {
        let root = Root::EMPTY;
        Writer {
            arena: Arena::new(),
            garbage: Garbage::new(),
            gathering: Gathering::default(),
            published: (root, None),
            root,
            path: Vec::new(),
            suggested: Way::UNKNOWN,
        }
    }

    /// The version that is being built.
    pub fn view(&self) -> View<'_> {
        View { memory: self.arena.memory(), root: self.root }
    }

    fn version(&self) -> Version {
        self.root.version
    }

    fn header(&self, block: Block) -> Header {
        Header::load(self.arena.memory().words(block))
    }

    /// Remembers the way to the leaf where `key` belongs. `None` if the tree is empty.
    #[inline]
    pub fn descend(&mut self, key: &[u8]) -> Option<Child> {
        let suggested = self.follow_suggestion();
        let is_right = |leaf: &Child| Leaf::load(self.arena.memory(), *leaf).surrounds(key);
        suggested.filter(is_right).or_else(|| self.search(key))
    }

    /// Remembers the way to the entry of `key`, if its record is at `location`. Returns the leaf and
    /// the number of the entry.
    #[inline]
    pub fn descend_to_record(&mut self, key: &[u8], location: Location) -> Option<(Child, usize)> {
        let entry_in = |writer: &Writer, leaf: Option<Child>| {
            Some((leaf?, Leaf::load(writer.arena.memory(), leaf?).find(key, location)?))
        };
        let suggested = self.follow_suggestion();
        entry_in(self, suggested).or_else(|| {
            let leaf = self.search(key);
            entry_in(self, leaf)
        })
    }

    /// Remembers the suggested way, if it leads to a leaf.
    #[inline]
    fn follow_suggestion(&mut self) -> Option<Child> {
        let way = std::mem::replace(&mut self.suggested, Way::UNKNOWN);
        self.path.clear();
        let mut node = self.root.top?;
        for height in (1..=self.root.height).rev() {
            let at = Some(way.child(height)).filter(|at| *at < node.size as usize)?;
            self.path.push(Step { node, at });
            node = Inner::load(self.arena.memory(), node, height).child(at);
        }
        Some(node)
    }

    fn search(&mut self, key: &[u8]) -> Option<Child> {
        self.path.clear();
        let mut node = self.root.top?;
        for height in (1..=self.root.height).rev() {
            let inner = Inner::load(self.arena.memory(), node, height);
            let at = inner.child_of(key);
            self.path.push(Step { node, at });
            node = inner.child(at);
        }
        Some(node)
    }

    /// Frees a block that the new version does not contain.
    pub fn discard(&mut self, block: Block, units: u32) {
        if self.header(block).version == self.version() {
            self.arena.free(block, units);
        } else {
            self.garbage.retire(block, units, self.version());
        }
    }

    // --- leaves ---

    pub fn store_leaf(&mut self, entries: &Entries) -> Child {
        let version = self.version();
        let block = self.arena.take(Use::Leaves, leaf_units(entries.header(version)));
        entries.store(version, self.arena.memory().words(block));
        Child::leaf(block, entries.len())
    }

    /// Copies a leaf and discards it.
    pub fn take_leaf(&mut self, leaf: Child) -> Entries {
        let entries = Entries::of(Leaf::load(self.arena.memory(), leaf));
        self.discard_leaf(leaf);
        entries
    }

    pub fn discard_leaf(&mut self, leaf: Child) {
        self.discard(leaf.block, leaf_units(self.header(leaf.block)));
    }

    /// Replaces `removed` entries at `at` by `entry`. Returns the changed leaf.
    #[inline]
    pub fn splice(&mut self, leaf: Child, at: usize, removed: usize, entry: Option<u64>) -> Child {
        let Child { block, .. } = leaf;
        let (old, version) = (self.header(block), self.version());
        let count = usize::from(old.count) - removed + usize::from(entry.is_some());
        let new = Header { version, count: count as u8, ..old };
        let (old_units, new_units) = (leaf_units(old), leaf_units(new));
        let is_own = old.version == version && old_units == new_units;
        let target = if is_own { block } else { self.arena.take(Use::Leaves, new_units) };
        let (from, to) = (self.arena.memory().words(block), self.arena.memory().words(target));
        let start = entries_start(old);
        let first = start + at;
        let rest = &from[first + removed..start + usize::from(old.count)];
        let end = &to[first + usize::from(entry.is_some())..start + count];
        if is_own && removed == 0 {
            // Entries that move towards the end are copied from there.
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
        Child::leaf(target, count)
    }

    // --- inner nodes ---

    /// Stores up to [`FANOUT`] children in a node of this height.
    pub fn store_branch(&mut self, branch: &Branch, height: u8) -> Child {
        let version = self.version();
        let encoded = Encoded::of(&branch.separators);
        let separators = self.arena.take(Use::Inner, encoded.units());
        let block = self.arena.take(Use::Inner, inner_units(branch.len(), height));
        let memory = self.arena.memory();
        encoded.store(version, memory.words(separators));
        inner::store(branch, height, version, memory.words(block));
        Child { block, entries: branch.entries(), size: branch.len() as u32, separators }
    }

    /// Copies an inner node and discards it.
    pub fn take_branch(&mut self, node: Child, height: u8) -> Branch {
        let branch = Inner::load(self.arena.memory(), node, height).branch();
        self.discard_inner(node, height);
        branch
    }

    pub fn discard_inner(&mut self, node: Child, height: u8) {
        let units = Inner::load(self.arena.memory(), node, height).separators().units();
        self.discard(node.separators, units);
        self.discard(node.block, inner_units(node.size as usize, height));
    }

    /// An inner node that may be changed: the node itself if the batch created it, or a copy.
    #[inline]
    pub fn own_inner(&mut self, node: Child, height: u8) -> Child {
        let version = self.version();
        if self.header(node.block).version == version {
            return node;
        }
        let units = inner_units(node.size as usize, height);
        let block = self.arena.take(Use::Inner, units);
        let memory = self.arena.memory();
        Inner::load(memory, node, height).copy_to(version, memory.words(block));
        self.garbage.retire(node.block, units, version);
        Child { block, ..node }
    }

    /// Replaces the child at the end of the path.
    #[inline]
    pub fn lift(&mut self, mut child: Child) {
        while let Some(Step { node, at }) = self.path.pop() {
            let height = self.root.height - self.path.len() as u8;
            let mut node = self.own_inner(node, height);
            let inner = Inner::load(self.arena.memory(), node, height);
            let before = inner.child(at).entries;
            inner.set_child(at, child);
            node.entries = node.entries - before + child.entries;
            child = node;
        }
        self.root.top = Some(child);
    }

    /// Replaces the child at the end of the path by several.
    pub fn spread(&mut self, mut new: Branch) {
        while new.len() > 1 {
            let height = self.root.height - self.path.len() as u8 + 1;
            let Some(Step { node, at }) = self.path.pop() else {
                self.root.height = height;
                new = self.store_split(&new, new.len() / 2, height);
                continue;
            };
            if let Some(node) = self.split_child(node, at, &new, height) {
                return self.lift(node);
            }
            let mut all = self.take_branch(node, height);
            // Keys that come in order fill the nodes.
            let middle = if at + 1 == all.len() { FANOUT } else { all.len() / 2 };
            all.replace(at, &new);
            new = self.store_split(&all, middle, height);
        }
        self.lift(new.children[0]);
    }

    /// Replaces child `at` by two, if that needs no new arrangement of the node.
    fn split_child(&mut self, node: Child, at: usize, new: &Branch, height: u8) -> Option<Child> {
        let [left, right] = <[Child; 2]>::try_from(&*new.children).ok()?;
        let size = node.size as usize;
        let old = Inner::load(self.arena.memory(), node, height);
        let separator = new.separators.get(0);
        if size >= FANOUT || !old.separators().can_add(separator) {
            return None;
        }
        let entries = node.entries - old.child(at).entries + left.entries + right.entries;
        let units = old.separators().units_with(separator);
        let separators = self.arena.take(Use::Inner, units);
        let block = self.arena.take(Use::Inner, inner_units(size + 1, height));
        let (memory, version) = (self.arena.memory(), self.version());
        let old = Inner::load(memory, node, height);
        old.separators().store_with(at, separator, version, memory.words(separators));
        inner::store_split(old, at, [left, right], version, memory.words(block));
        self.discard_inner(node, height);
        Some(Child { block, entries, size: node.size + 1, separators })
    }

    /// Stores one node, or two that are split at `middle` if there are too many children for one.
    fn store_split(&mut self, all: &Branch, middle: usize, height: u8) -> Branch {
        if all.len() <= FANOUT {
            return Branch::of(self.store_branch(all, height));
        }
        let mut new = Branch::of(self.store_branch(&all.part(0..middle), height));
        let right = self.store_branch(&all.part(middle..all.len()), height);
        new.push(all.separators.get(middle - 1), right);
        new
    }

    // --- whole trees ---

    /// Frees the nodes of a tree that only the current batch has seen.
    pub fn free_own(&mut self, node: Child, height: u8) {
        let header = self.header(node.block);
        if header.version != self.version() {
            return;
        }
        let Some(below) = height.checked_sub(1) else {
            return self.arena.free(node.block, leaf_units(header));
        };
        let inner = Inner::load(self.arena.memory(), node, height);
        let (children, units): (Vec<Child>, _) =
            (inner.children().collect(), inner.separators().units());
        children.into_iter().for_each(|child| self.free_own(child, below));
        if self.header(node.separators).version == self.version() {
            self.arena.free(node.separators, units);
        }
        self.arena.free(node.block, inner_units(node.size as usize, height));
    }
}
