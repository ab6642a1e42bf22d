//! The block that a writing command has read or written last. Its next change is usually there, and
//! then needs no second search.
//!
//! # Invariants
//! - The copy is dropped before each command, and with each other change in its part.

use aryavarth_types::blocks::{self, Block};
use aryavarth_types::elements::{part_prefix, suffix};

#[derive(Debug, Default)]
pub struct Recent {
    /// The key of the block, its bytes, and the key of an element that belongs into it.
    bytes: Vec<u8>,
    ends: (usize, usize),
}

impl Recent {
    #[inline]
    pub fn clear(&mut self) {
        self.bytes.clear();
    }

    pub(super) fn set(&mut self, key: &[u8], block: &[u8], sought: &[u8]) {
        self.clear();
        self.bytes.reserve(blocks::LONGEST + 256);
        [key, block, sought].iter().for_each(|part| self.bytes.extend_from_slice(part));
        self.ends = (key.len(), key.len() + block.len());
    }

    pub(super) fn is_in_part_of(&self, key: &[u8]) -> bool {
        self.bytes.starts_with(part_prefix(key))
    }

    /// The block with its key, if the element with this key is known to belong there.
    pub(super) fn home_of(&self, key: &[u8]) -> Option<(&[u8], Block<'_>)> {
        let (record, sought) =
            self.bytes.split_at_checked(self.ends.1).filter(|_| self.is_in_part_of(key))?;
        let (own, bytes) = record.split_at(self.ends.0);
        let block = Block::parse(bytes)?;
        (sought == key || (own <= key && block.rank(suffix(key)) < block.count()))
            .then_some((own, block))
    }
}
