//! The dense HyperLogLog encoding, which packs 6 bits per register, starting at the least
//! significant bit of each byte.
//!
//! ```text
//!  byte      0         1         2
//!       11000000  22221111  33333322     the number of the register that each bit belongs to
//! ```

use super::REGISTERS;

const BITS: usize = 6;
const MASK: u16 = (1 << BITS) - 1;
/// The smallest number of 6-bit registers that fills a whole number of bytes.
pub(super) const REGISTERS_PER_GROUP: usize = 4;
pub(super) const GROUP_BYTES: usize = REGISTERS_PER_GROUP * BITS / 8;
/// The size of all registers, in bytes.
pub(super) const SIZE: usize = REGISTERS * BITS / 8;

/// Returns the two bytes that contain a register, and the register's bit offset within them. For
/// the last register, the missing second byte reads as 0.
fn word(bytes: &[u8], index: usize) -> (u16, usize) {
    let byte = index * BITS / 8;
    let second = bytes.get(byte + 1).copied().unwrap_or(0);
    (u16::from_le_bytes([bytes[byte], second]), index * BITS % 8)
}

pub(super) fn get_register(bytes: &[u8], index: usize) -> u8 {
    let (word, shift) = word(bytes, index);
    (word >> shift & MASK) as u8
}

/// Raises a register to at least `value` and returns whether it changed.
pub(super) fn update_register_max(bytes: &mut [u8], index: usize, value: u8) -> bool {
    if get_register(bytes, index) >= value {
        return false;
    }
    let (word, shift) = word(bytes, index);
    let [first, second] = (word & !(MASK << shift) | u16::from(value) << shift).to_le_bytes();
    let byte = index * BITS / 8;
    bytes[byte] = first;
    if let Some(place) = bytes.get_mut(byte + 1) {
        *place = second;
    }
    true
}

/// Merges the dense-encoded `bytes` into `registers`, keeping the maximum of each register.
pub(super) fn merge(bytes: &[u8], registers: &mut [u8; REGISTERS]) {
    let groups = bytes.as_chunks::<GROUP_BYTES>().0.iter();
    for (group, registers) in groups.zip(registers.as_chunks_mut::<REGISTERS_PER_GROUP>().0) {
        for (index, register) in registers.iter_mut().enumerate() {
            *register = get_register(group, index).max(*register);
        }
    }
}

/// Counts how many registers hold each possible value.
pub(super) fn histogram(bytes: &[u8]) -> [u32; 64] {
    // Use several histograms, because adjacent registers are often equal and consecutive increments
    // of one counter stall the CPU.
    let mut counts = [[0; 64]; REGISTERS_PER_GROUP];
    for &[low, middle, high] in bytes.as_chunks::<GROUP_BYTES>().0 {
        let group = u32::from_le_bytes([low, middle, high, 0]) as usize;
        for (index, counts) in counts.iter_mut().enumerate() {
            counts[group >> (index * BITS) & usize::from(MASK)] += 1;
        }
    }
    std::array::from_fn(|value| counts.iter().map(|counts| counts[value]).sum())
}

/// Appends all registers in the dense encoding.
pub(super) fn write_registers(into: &mut Vec<u8>, registers: &[u8; REGISTERS]) {
    let start = into.len();
    into.resize(start + SIZE, 0);
    for (index, value) in registers.iter().enumerate() {
        update_register_max(&mut into[start..], index, *value);
    }
}
