//! Maps an element to a register, by the hash MurmurHash64A.

use super::REGISTERS;
use crate::murmur;

const SEED: u64 = 0xadc8_3b19;
/// Number of bits that choose the register.
const INDEX_BITS: u32 = REGISTERS.trailing_zeros();

/// The register of an element, and its value for this register: one more than the number of zeros
/// that follow the index in the hash.
pub(super) fn register(element: &[u8]) -> (usize, u8) {
    let hash = murmur::hash(element, SEED);
    let rest = hash >> INDEX_BITS | 1 << (64 - INDEX_BITS);
    (hash as usize % REGISTERS, rest.trailing_zeros() as u8 + 1)
}
