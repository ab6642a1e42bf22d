//! The first word of every block.
//!
//! ```text
//! 63                                   16 15          8 7           0
//! ┌──────────────────────────────────────┬─────────────┬─────────────┐
//! │ version: 48                          │ prefix: 8   │ count: 8    │
//! └──────────────────────────────────────┴─────────────┴─────────────┘
//! ```
//!
//! In a leaf, the highest bit of `count` is [`WITH_HEADS`].

use super::sync::AtomicU64;
use super::sync::Ordering::Relaxed;

/// The number of a batch since the tree was created. 48 bits last for eight years at a million
/// batches a second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(pub u64);

/// The bit in the count of a leaf whose entries have [heads](super::head).
pub const WITH_HEADS: u8 = 0x80;

/// What is known of a block without reading more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The batch that created the block.
    pub version: Version,
    /// Bytes of the prefix of a leaf.
    pub prefix: u8,
    /// Number of entries, children or separators.
    pub count: u8,
}

impl Header {
    #[inline]
    pub fn load(block: &[AtomicU64]) -> Header {
        let word = block[0].load(Relaxed);
        Header { version: Version(word >> 16), prefix: (word >> 8) as u8, count: word as u8 }
    }

    #[inline]
    pub fn store(self, block: &[AtomicU64]) {
        let Header { version, prefix, count } = self;
        debug_assert!(version.0 < 1 << 48);
        let word = version.0 << 16 | u64::from(prefix) << 8 | u64::from(count);
        block[0].store(word, Relaxed);
    }
}
