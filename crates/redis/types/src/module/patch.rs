//! Patches for the chunks of a module-type value. A patch lists the few bits that have changed
//! since its chunk was last written.
//!
//! Adding an item to a Bloom filter changes one bit in each of several chunks. To reduce write
//! amplification, only the patches of those chunks are written, and a chunk itself is rewritten
//! only when its patch is full.
//!
//! ```text
//!  patch   number of an inverted bit, u16 │ …      at the position of its chunk plus 1
//! ```

use super::stored::CHUNK;

/// A patch is stored at its chunk's position plus this offset.
pub const PATCH_OFFSET: usize = 1;
/// Maximum length of a patch in bytes, chosen to minimize the average bytes written per changed
/// bit.
const LONGEST: usize = 48;

#[derive(Clone, Copy, Debug)]
pub struct ChunkPatch {
    bytes: [u8; LONGEST],
    length: usize,
}

impl ChunkPatch {
    pub const EMPTY: ChunkPatch = ChunkPatch { bytes: [0; LONGEST], length: 0 };

    /// Decodes a stored patch. Returns `None` if it is malformed.
    pub fn decode(bytes: &[u8]) -> Option<ChunkPatch> {
        let mut patch = ChunkPatch::EMPTY;
        patch.push(bytes)?;
        (bytes.len().is_multiple_of(2) && patch.flipped_bits().all(|(at, _)| at < CHUNK))
            .then_some(patch)
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }

    /// Iterates over the flipped bits, yielding the byte offset in the chunk and the bit mask for
    /// each.
    pub(super) fn flipped_bits(&self) -> impl Iterator<Item = (usize, u8)> {
        let numbers = self.as_bytes().as_chunks().0.iter().map(|it| u16::from_le_bytes(*it));
        numbers.map(|number| (usize::from(number / 8), 1 << (number % 8)))
    }

    /// Records the bits that differ between `old` and `new` at `offset`. Returns `None` if the
    /// patch would overflow.
    pub(super) fn with_change(
        mut self,
        offset: usize,
        old: &[u8],
        new: &[u8],
    ) -> Option<ChunkPatch> {
        for (offset, (old, new)) in (offset..).zip(old.iter().zip(new)) {
            let mut inverted = old ^ new;
            while inverted != 0 {
                self.push(&(8 * offset as u16 + inverted.trailing_zeros() as u16).to_le_bytes())?;
                inverted &= inverted - 1;
            }
        }
        Some(self)
    }

    fn push(&mut self, bytes: &[u8]) -> Option<()> {
        self.bytes.get_mut(self.length..self.length + bytes.len())?.copy_from_slice(bytes);
        self.length += bytes.len();
        Some(())
    }
}
