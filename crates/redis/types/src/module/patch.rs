//! The few bits in which a chunk of a body differs from its record.
//!
//! An item of a Bloom filter changes one bit in each of several chunks. So it writes their patches,
//! and a chunk itself only when its patch is full.
//!
//! ```text
//!  patch   number of an inverted bit, u16 │ …      at the position of its chunk plus 1
//! ```

use super::stored::CHUNK;

/// The distance of a patch from the position of its chunk.
pub const PATCH_OFFSET: usize = 1;
/// Maximum length of a patch, in bytes. It minimizes the mean of the bytes written for a bit.
const LONGEST: usize = 48;

#[derive(Clone, Copy, Debug)]
pub struct Patch {
    bytes: [u8; LONGEST],
    length: usize,
}

impl Patch {
    pub const EMPTY: Patch = Patch { bytes: [0; LONGEST], length: 0 };

    /// `None` if the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Option<Patch> {
        let mut patch = Patch::EMPTY;
        patch.push(bytes)?;
        (bytes.len().is_multiple_of(2) && patch.bits().all(|(at, _)| at < CHUNK)).then_some(patch)
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }

    /// For each inverted bit: its byte in the chunk, and its mask.
    pub(super) fn bits(&self) -> impl Iterator<Item = (usize, u8)> {
        let numbers = self.as_bytes().as_chunks().0.iter().map(|it| u16::from_le_bytes(*it));
        numbers.map(|number| (usize::from(number / 8), 1 << (number % 8)))
    }

    /// Adds a change of the bytes from `at` on. `None` if it does not fit.
    pub(super) fn with_change(mut self, at: usize, old: &[u8], new: &[u8]) -> Option<Patch> {
        for (at, (old, new)) in (at..).zip(old.iter().zip(new)) {
            let mut inverted = old ^ new;
            while inverted != 0 {
                self.push(&(8 * at as u16 + inverted.trailing_zeros() as u16).to_le_bytes())?;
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
