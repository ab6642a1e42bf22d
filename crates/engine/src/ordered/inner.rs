//! Inner nodes, which store their children and the number of entries in each child's subtree.
//!
//! ```text
//!  node                  header │ child 0 │ child 1 │ …
//!  a leaf as a child     entries u16, elements u16, block u32
//!  an inner node         entries u32, block u32 │ size u32, separators u32 │ elements u64
//! ```
//!
//! A node's address and size are stored in its parent. A lookup can therefore fetch all of the
//! node's cache lines in parallel, so each level costs the latency of only one memory access.

use super::branch::Branch;
use super::header::{NodeHeader, Version};
use super::memory::{
    BlockAddress, Memory, copy, load_into_cpu_cache, prefetch, words_to_allocation_units,
};
use super::separators::Separators;
use super::sync::AtomicU64;
use super::sync::Ordering::Relaxed;

/// Maximum number of children of an inner node.
pub const FANOUT: usize = if cfg!(loom) { 3 } else { 64 };
/// The offset of the first child within a node, in words.
const CHILDREN: usize = 1;

/// A parent's reference to a subtree, with the subtree's entry and element counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Child {
    pub block: BlockAddress,
    /// Number of entries in the subtree.
    pub entries: u32,
    /// Total number of elements in the subtree's records; see [`head`](super::head).
    pub elements: u64,
    /// Number of direct children of the node, or 0 for a leaf.
    pub size: u32,
    /// The block that holds the node's separator keys. Unused for a leaf.
    pub separators: BlockAddress,
}

impl Child {
    pub fn leaf(block: BlockAddress, entry_count: usize, element_count: u64) -> Child {
        Child {
            block,
            entries: entry_count as u32,
            elements: element_count,
            size: 0,
            separators: BlockAddress::from_bits(0),
        }
    }

    /// Decodes a child reference, which occupies one word for a leaf and three for an inner node.
    #[inline]
    pub fn load(words: &[AtomicU64]) -> Child {
        let halves = |word: u64| (BlockAddress::from_bits(word as u32), (word >> 32) as u32);
        let (block, entries) = halves(words[0].load(Relaxed));
        let [_, second, third] = words else {
            return Child::leaf(block, entries as usize >> 16, u64::from(entries as u16));
        };
        let (separators, size) = halves(second.load(Relaxed));
        Child { block, entries, elements: third.load(Relaxed), size, separators }
    }

    #[inline]
    pub fn store(self, words: &[AtomicU64]) {
        let word =
            |block: BlockAddress, number: u32| u64::from(number) << 32 | u64::from(block.bits());
        let [first, second, third] = words else {
            return words[0]
                .store(word(self.block, self.entries << 16 | self.elements as u32), Relaxed);
        };
        first.store(word(self.block, self.entries), Relaxed);
        second.store(word(self.separators, self.size), Relaxed);
        third.store(self.elements, Relaxed);
    }
}

/// Returns the number of words per child reference in a node of the given height. At height 1, the
/// children are leaves.
#[inline]
fn words_of_child(height: u8) -> usize {
    if height == 1 { 1 } else { 3 }
}

#[derive(Clone, Copy)]
pub struct InnerNode<'a> {
    memory: Memory<'a>,
    node: Child,
    width: usize,
    children: &'a [AtomicU64],
}

impl<'a> InnerNode<'a> {
    #[inline]
    pub fn load(memory: Memory<'a>, node: Child, height: u8) -> InnerNode<'a> {
        let width = words_of_child(height);
        let children = &memory.words(node.block)[CHILDREN..][..node.size as usize * width];
        InnerNode { memory, node, width, children }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.node.size as usize
    }

    #[inline]
    pub fn child(&self, index: usize) -> Child {
        // Constant widths let the compiler specialize the decoding and its bounds checks.
        match self.width {
            1 => Child::load(std::slice::from_ref(&self.children[index])),
            _ => Child::load(&self.children[index * 3..][..3]),
        }
    }

    pub fn children(&self) -> impl Iterator<Item = Child> + use<'a> {
        self.children.chunks_exact(self.width).map(Child::load)
    }

    /// Iterates over the number of entries in each child's subtree.
    #[inline]
    pub fn child_entry_counts(&self) -> impl Iterator<Item = u32> + use<'a> {
        let shift = if self.width == 1 { 48 } else { 32 };
        self.children
            .iter()
            .step_by(self.width)
            .map(move |word| (word.load(Relaxed) >> shift) as u32)
    }

    /// Loads the node into the CPU cache if its children are leaves. Higher nodes are so few that
    /// they are in the cache already.
    #[inline]
    fn touch(&self) {
        if self.width == 1 {
            load_into_cpu_cache(self.children);
            load_into_cpu_cache(&self.memory.words(self.node.separators)[..self.len()]);
        }
    }

    /// Prefetches the node into the CPU cache if its children are leaves. Unlike `touch`, this does
    /// not wait for the memory loads.
    #[inline]
    pub fn prefetch(&self) {
        if self.width == 1 {
            prefetch(self.children);
            prefetch(&self.memory.words(self.node.separators)[..self.len()]);
        }
    }

    /// Returns the index of the child whose key range covers `key`.
    #[inline]
    pub fn child_index_for(&self, key: &[u8]) -> usize {
        self.touch();
        self.separators().child_index_for(key)
    }

    /// Overwrites a child reference in place. The node must not be visible to readers.
    #[inline]
    pub fn set_child(&self, index: usize, child: Child) {
        match self.width {
            1 => child.store(std::slice::from_ref(&self.children[index])),
            _ => child.store(&self.children[index * 3..][..3]),
        }
    }

    #[inline]
    pub fn separators(&self) -> Separators<'a> {
        Separators::load(self.memory, self.node.separators, self.len() - 1)
    }

    pub fn as_branch(&self) -> Branch {
        Branch { children: self.children().collect(), separators: self.separators().keys() }
    }

    /// Copies the node to a new block. The copy shares its separators with the original.
    #[inline]
    pub fn copy_to(&self, version: Version, block: &[AtomicU64]) {
        NodeHeader { version, prefix: 0, count: self.len() as u8 }.store(block);
        copy(self.children, &block[CHILDREN..][..self.children.len()]);
    }
}

/// Copies `node` to a new block, replacing the child at index `at` with its two halves.
pub fn store_with_split_child(
    node: InnerNode<'_>,
    at: usize,
    [left, right]: [Child; 2],
    version: Version,
    block: &[AtomicU64],
) {
    NodeHeader { version, prefix: 0, count: node.len() as u8 + 1 }.store(block);
    let (before, after) = node.children.split_at(at * node.width);
    let (start, rest) = block[CHILDREN..].split_at(before.len());
    let (new, end) = rest.split_at(2 * node.width);
    copy(before, start);
    left.store(&new[..node.width]);
    right.store(&new[node.width..]);
    copy(&after[node.width..], &end[..after.len() - node.width]);
}

/// Returns the size of an inner node in allocation units, excluding its separators.
#[inline]
pub fn inner_node_size_in_units(child_count: usize, height: u8) -> u32 {
    words_to_allocation_units(CHILDREN + child_count * words_of_child(height))
}

/// Writes the header and children of a new inner node to `block`.
pub fn store(branch: &Branch, height: u8, version: Version, block: &[AtomicU64]) {
    debug_assert!(branch.len() <= FANOUT);
    debug_assert_eq!(branch.separators.len() + 1, branch.len(), "separators lie between children");
    NodeHeader { version, prefix: 0, count: branch.len() as u8 }.store(block);
    let words = block[CHILDREN..].chunks_exact(words_of_child(height));
    branch.children.iter().zip(words).for_each(|(child, to)| child.store(to));
}
