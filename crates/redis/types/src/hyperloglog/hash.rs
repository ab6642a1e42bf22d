//! Maps an element to a register using MurmurHash64A.

use super::REGISTERS;
use crate::murmur;

const SEED: u64 = 0xadc8_3b19;
/// Number of hash bits that select the register.
const INDEX_BITS: u32 = REGISTERS.trailing_zeros();

/// Returns the register index and value for an element. The value is one more than the number of
/// zero bits that follow the index in the element's hash.
pub(super) fn register_for_element(element: &[u8]) -> (usize, u8) {
    let hash = murmur::hash(element, SEED);
    let rest = hash >> INDEX_BITS | 1 << (64 - INDEX_BITS);
    (hash as usize % REGISTERS, rest.trailing_zeros() as u8 + 1)
}
