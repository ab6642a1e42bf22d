//! The parts of a HyperLogLog that a command can use without the rest: the header, and one register.

use std::ops::Range;

use super::dense::{self, GROUP, GROUP_BYTES};
use super::{DENSE, ESTIMATE, FORM, HEADER, HyperLogLogError, MAGIC, OUTDATED, SPARSE, hash};

#[derive(Clone, Copy, Debug)]
pub struct Header([u8; HEADER]);

impl Header {
    /// The header of a string of `length` bytes that begins with `start`.
    ///
    /// # Errors
    /// [`HyperLogLogError::OtherString`].
    pub fn new(start: &[u8], length: usize) -> Result<Header, HyperLogLogError> {
        let header = start.first_chunk::<HEADER>().filter(|bytes| {
            bytes.starts_with(MAGIC)
                && match bytes[FORM] {
                    DENSE => length == HEADER + dense::SIZE,
                    form => form == SPARSE,
                }
        });
        header.copied().map(Header).ok_or(HyperLogLogError::OtherString)
    }

    pub fn is_dense(self) -> bool {
        self.0[FORM] == DENSE
    }

    /// `None` if the estimate is outdated.
    pub fn cached_estimate(self) -> Option<u64> {
        let bytes = self.0[ESTIMATE].iter().rev();
        let cached = bytes.fold(0u64, |number, byte| number << 8 | u64::from(*byte));
        (cached & OUTDATED == 0).then_some(cached)
    }

    /// The bytes of the header with an outdated estimate.
    pub fn outdated(mut self) -> [u8; HEADER] {
        super::outdate(&mut self.0);
        self.0
    }
}

/// The addition of an element to a dense HyperLogLog.
#[derive(Clone, Copy, Debug)]
pub struct DenseUpdate {
    index: usize,
    value: u8,
}

impl DenseUpdate {
    pub fn of(element: &[u8]) -> DenseUpdate {
        let (index, value) = hash::register(element);
        DenseUpdate { index, value }
    }

    /// The bytes of the string that contain the register.
    pub fn bytes(self) -> Range<usize> {
        let start = HEADER + self.index / GROUP * GROUP_BYTES;
        start..start + GROUP_BYTES
    }

    /// Raises the register in these [`bytes`](DenseUpdate::bytes). Returns whether it was lower.
    pub fn apply(self, bytes: &mut [u8]) -> bool {
        dense::raise(bytes, self.index % GROUP, self.value)
    }
}
