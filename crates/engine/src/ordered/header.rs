//! The 64-bit header at the start of every block of tree memory.
//!
//! ```text
//! 63                                   16 15          8 7           0
//! ┌──────────────────────────────────────┬─────────────┬─────────────┐
//! │ version: 48                          │ prefix: 8   │ count: 8    │
//! └──────────────────────────────────────┴─────────────┴─────────────┘
//! ```
//!
//! In a leaf, the highest bit of `count` is the [`WITH_HEADS`] flag.

use super::sync::AtomicU64;
use super::sync::Ordering::Relaxed;

/// A version of the tree, counted in batches since its creation. Headers store 48 bits of it,
/// enough for eight years at a million batches per second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(pub u64);

/// A flag in a leaf's count field, set if the leaf stores each entry's leading key bytes and
/// element count (its [head](super::head)).
pub const WITH_HEADS: u8 = 0x80;

/// The metadata stored in the first word of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeHeader {
    /// The version of the batch that created the block.
    pub version: Version,
    /// The length in bytes of a leaf's common key prefix.
    pub prefix: u8,
    /// Number of entries, children or separators.
    pub count: u8,
}

impl NodeHeader {
    #[inline]
    pub fn load(block: &[AtomicU64]) -> NodeHeader {
        let word = block[0].load(Relaxed);
        NodeHeader { version: Version(word >> 16), prefix: (word >> 8) as u8, count: word as u8 }
    }

    #[inline]
    pub fn store(self, block: &[AtomicU64]) {
        let NodeHeader { version, prefix, count } = self;
        debug_assert!(version.0 < 1 << 48);
        let word = version.0 << 16 | u64::from(prefix) << 8 | u64::from(count);
        block[0].store(word, Relaxed);
    }
}
