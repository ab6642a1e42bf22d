//! An inner node: its children, and how many entries are below each.
//!
//! ```text
//!  ┌────────┬─────────┬─────────┬─────┐    child: 63     32 31    0   63  32 31        0
//!  │ header │ child 0 │ child 1 │  …  │           │ entries │ block │ │ size │ separators │
//!  └────────┴─────────┴─────────┴─────┘           └ of a leaf ──────┘ └ of an inner node ┘
//! ```
//!
//! What a search needs of a node stands in its parent. So all of the node is loaded into the CPU
//! cache at once, and a level costs one access to memory.

use super::branch::Branch;
use super::header::{Header, Version};
use super::memory::{Block, Memory, copy, prefetch, touch, units};
use super::separators::Separators;
use super::sync::{AtomicU64, Ordering::Relaxed};

/// Maximum number of children.
pub const FANOUT: usize = if cfg!(loom) { 3 } else { 64 };
/// The word of the first child.
const CHILDREN: usize = 1;

/// A subtree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Child {
    pub block: Block,
    /// Number of entries in it.
    pub entries: u32,
    /// Number of children. 0 for a leaf.
    pub size: u32,
    /// The separators between the children. Unused for a leaf.
    pub separators: Block,
}

impl Child {
    pub fn leaf(block: Block, entries: usize) -> Child {
        Child { block, entries: entries as u32, size: 0, separators: Block::from_bits(0) }
    }

    /// Loads a child from one word if it is a leaf, and from two otherwise.
    #[inline]
    pub fn load(words: &[AtomicU64]) -> Child {
        let halves = |word: u64| (Block::from_bits(word as u32), (word >> 32) as u32);
        let (block, entries) = halves(words[0].load(Relaxed));
        let (separators, size) = halves(words.get(1).map_or(0, |word| word.load(Relaxed)));
        Child { block, entries, size, separators }
    }

    #[inline]
    pub fn store(self, words: &[AtomicU64]) {
        let word = |block: Block, number: u32| u64::from(number) << 32 | u64::from(block.bits());
        words[0].store(word(self.block, self.entries), Relaxed);
        if let Some(second) = words.get(1) {
            second.store(word(self.separators, self.size), Relaxed);
        }
    }
}

/// Words of each child in a node of this height. The children of height 1 are leaves.
#[inline]
fn words_of_child(height: u8) -> usize {
    if height == 1 { 1 } else { 2 }
}

#[derive(Clone, Copy)]
pub struct Inner<'a> {
    memory: Memory<'a>,
    node: Child,
    width: usize,
    children: &'a [AtomicU64],
}

impl<'a> Inner<'a> {
    #[inline]
    pub fn load(memory: Memory<'a>, node: Child, height: u8) -> Inner<'a> {
        let width = words_of_child(height);
        let children = &memory.words(node.block)[CHILDREN..][..node.size as usize * width];
        Inner { memory, node, width, children }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.node.size as usize
    }

    #[inline]
    pub fn child(&self, at: usize) -> Child {
        Child::load(&self.children[at * self.width..][..self.width])
    }

    pub fn children(&self) -> impl Iterator<Item = Child> + use<'a> {
        self.children.chunks_exact(self.width).map(Child::load)
    }

    /// The number of entries below each child.
    #[inline]
    pub fn counts(&self) -> impl Iterator<Item = u32> + use<'a> {
        self.children.iter().step_by(self.width).map(|word| (word.load(Relaxed) >> 32) as u32)
    }

    /// Loads the node into the CPU cache if its children are leaves. Higher nodes are so few that
    /// they are in the cache already.
    #[inline]
    fn touch(&self) {
        if self.width == 1 {
            touch(self.children);
            touch(&self.memory.words(self.node.separators)[..self.len()]);
        }
    }

    /// As `touch`, but does not wait.
    #[inline]
    pub fn prefetch(&self) {
        if self.width == 1 {
            prefetch(self.children);
            prefetch(&self.memory.words(self.node.separators)[..self.len()]);
        }
    }

    /// The number of the child that may have `key`.
    #[inline]
    pub fn child_of(&self, key: &[u8]) -> usize {
        self.touch();
        self.separators().child_of(key)
    }

    /// Changes a child. Only for a node that no reader can see.
    #[inline]
    pub fn set_child(&self, at: usize, child: Child) {
        child.store(&self.children[at * self.width..][..self.width]);
    }

    #[inline]
    pub fn separators(&self) -> Separators<'a> {
        Separators::load(self.memory, self.node.separators, self.len() - 1)
    }

    pub fn branch(&self) -> Branch {
        Branch { children: self.children().collect(), separators: self.separators().keys() }
    }

    /// Copies the node to a new block. Both share the separators.
    #[inline]
    pub fn copy_to(&self, version: Version, block: &[AtomicU64]) {
        Header { version, prefix: 0, count: self.len() as u8 }.store(block);
        copy(self.children, &block[CHILDREN..][..self.children.len()]);
    }
}

/// Stores a copy of `node` in a new block, with two children instead of child `at`.
pub fn store_split(
    node: Inner<'_>,
    at: usize,
    [left, right]: [Child; 2],
    version: Version,
    block: &[AtomicU64],
) {
    Header { version, prefix: 0, count: node.len() as u8 + 1 }.store(block);
    let (before, after) = node.children.split_at(at * node.width);
    let (start, rest) = block[CHILDREN..].split_at(before.len());
    let (new, end) = rest.split_at(2 * node.width);
    copy(before, start);
    left.store(&new[..node.width]);
    right.store(&new[node.width..]);
    copy(&after[node.width..], &end[..after.len() - node.width]);
}

/// Units of an inner node, without its separators.
#[inline]
pub fn inner_units(size: usize, height: u8) -> u32 {
    units(CHILDREN + size * words_of_child(height))
}

/// Stores the children of a new node.
pub fn store(branch: &Branch, height: u8, version: Version, block: &[AtomicU64]) {
    debug_assert!(branch.len() <= FANOUT);
    debug_assert_eq!(branch.separators.len() + 1, branch.len(), "separators lie between children");
    Header { version, prefix: 0, count: branch.len() as u8 }.store(block);
    let words = block[CHILDREN..].chunks_exact(words_of_child(height));
    branch.children.iter().zip(words).for_each(|(child, to)| child.store(to));
}
