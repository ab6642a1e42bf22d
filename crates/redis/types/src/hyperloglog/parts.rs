//! Access to a HyperLogLog's header or a single register without loading the whole value.

use std::ops::Range;

use super::dense::{self, GROUP_BYTES, REGISTERS_PER_GROUP};
use super::{DENSE, ESTIMATE, FORM, HEADER, HyperLogLogError, MAGIC, OUTDATED, SPARSE, hash};

#[derive(Clone, Copy, Debug)]
pub struct Header([u8; HEADER]);

impl Header {
    /// Parses the header from `prefix`, the first bytes of a string whose total length is
    /// `total_length`.
    ///
    /// # Errors
    /// Returns [`HyperLogLogError::OtherString`] if the string is not a HyperLogLog.
    pub fn new(prefix: &[u8], total_length: usize) -> Result<Header, HyperLogLogError> {
        let header = prefix.first_chunk::<HEADER>().filter(|bytes| {
            bytes.starts_with(MAGIC)
                && match bytes[FORM] {
                    DENSE => total_length == HEADER + dense::SIZE,
                    form => form == SPARSE,
                }
        });
        header.copied().map(Header).ok_or(HyperLogLogError::OtherString)
    }

    pub fn is_dense(self) -> bool {
        self.0[FORM] == DENSE
    }

    /// Returns the cached cardinality estimate, or `None` if it is stale.
    pub fn cached_estimate(self) -> Option<u64> {
        let bytes = self.0[ESTIMATE].iter().rev();
        let cached = bytes.fold(0u64, |number, byte| number << 8 | u64::from(*byte));
        (cached & OUTDATED == 0).then_some(cached)
    }

    /// Returns the header bytes with the cached estimate marked as stale.
    pub fn with_stale_estimate(mut self) -> [u8; HEADER] {
        super::mark_estimate_stale(&mut self.0);
        self.0
    }
}

/// The register update that adds one element to a dense HyperLogLog.
#[derive(Clone, Copy, Debug)]
pub struct DenseUpdate {
    index: usize,
    value: u8,
}

impl DenseUpdate {
    pub fn for_element(element: &[u8]) -> DenseUpdate {
        let (index, value) = hash::register_for_element(element);
        DenseUpdate { index, value }
    }

    /// Returns the byte range of the string that contains the affected register.
    pub fn byte_range(self) -> Range<usize> {
        let start = HEADER + self.index / REGISTERS_PER_GROUP * GROUP_BYTES;
        start..start + GROUP_BYTES
    }

    /// Applies the update to the slice identified by [`byte_range`](DenseUpdate::byte_range).
    /// Returns whether the register changed.
    pub fn apply(self, bytes: &mut [u8]) -> bool {
        dense::update_register_max(bytes, self.index % REGISTERS_PER_GROUP, self.value)
    }
}
