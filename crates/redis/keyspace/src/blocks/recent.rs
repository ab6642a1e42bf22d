//! Caches the block that a write command accessed last. The command's next change usually affects
//! the same block, so the cache saves a second search.
//!
//! # Invariants
//! - The cached copy is discarded before each command, and on any other change to the same part of
//!   the collection.

use aryavarth_types::blocks::{self, Block};
use aryavarth_types::elements::{part_prefix, suffix};

#[derive(Debug, Default)]
pub struct CachedBlock {
    /// The concatenation of the block's key, its contents, and the key of an element known to
    /// belong in it.
    bytes: Vec<u8>,
    ends: (usize, usize),
}

impl CachedBlock {
    #[inline]
    pub fn clear(&mut self) {
        self.bytes.clear();
    }

    pub(super) fn set(&mut self, key: &[u8], block: &[u8], sought: &[u8]) {
        self.clear();
        self.bytes.reserve(blocks::MAX_BLOCK_LENGTH + 256);
        [key, block, sought].iter().for_each(|part| self.bytes.extend_from_slice(part));
        self.ends = (key.len(), key.len() + block.len());
    }

    pub(super) fn is_in_same_collection_part(&self, key: &[u8]) -> bool {
        self.bytes.starts_with(part_prefix(key))
    }

    /// Returns the cached block and its key, if the element with `key` is known to belong in it.
    pub(super) fn block_for(&self, key: &[u8]) -> Option<(&[u8], Block<'_>)> {
        let (record, sought) = self
            .bytes
            .split_at_checked(self.ends.1)
            .filter(|_| self.is_in_same_collection_part(key))?;
        let (own, bytes) = record.split_at(self.ends.0);
        let block = Block::parse(bytes)?;
        (sought == key || (own <= key && block.rank(suffix(key)) < block.element_count()))
            .then_some((own, block))
    }
}
