//! Bit operations on strings: `GETBIT`, `SETBIT`, `BITCOUNT`, `BITPOS` and `BITOP`.
//!
//! ```text
//!  byte      0                1
//!  bit   0 1 2 3 4 5 6 7  8 9 …          bit 0 is the highest of the first byte
//! ```
//!
//! Bits past the end of a value read as zero. Long values are processed in 64-bit words or in loops
//! that the compiler vectorizes. `BITCOUNT` and `BITPOS` are implemented in the `span` submodule.

mod span;

use std::collections::HashMap;

pub use self::span::{
    BitSearch, RangeUnit, Span, count_set_bits, count_set_bits_in_chunk, covering_byte_range,
    find_first_bit,
};
use super::integer;

/// The state of a bit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bit {
    Clear,
    Set,
}

impl Bit {
    fn of(number: u8) -> Bit {
        if number == 0 { Bit::Clear } else { Bit::Set }
    }

    /// Returns the bit as the integer 0 or 1, for use in a reply.
    pub fn to_i64(self) -> i64 {
        match self {
            Bit::Clear => 0,
            Bit::Set => 1,
        }
    }
}

/// An invalid argument to a bit command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BitError {
    /// The offset is negative, is not an integer, or exceeds the maximum length of a value.
    #[error("bit offset is not an integer or out of range")]
    Offset,
    /// The bit for `SETBIT` is neither 0 nor 1.
    #[error("bit is not an integer or out of range")]
    Value,
    /// The bit for `BITPOS` is not an integer.
    #[error("value is not an integer or out of range")]
    NotAnInteger,
    /// The bit for `BITPOS` is an integer other than 0 and 1.
    #[error("The bit argument must be 1 or 0.")]
    Sought,
}

/// Parses a bit offset, which must fall within the first `max_string_length` bytes. With a limit of
/// 512 MiB, the largest offset is 2^32 - 1.
///
/// # Errors
/// Returns [`BitError::Offset`] if the text is not an integer in that range.
pub fn parse_offset(text: &[u8], max_string_length: usize) -> Result<u64, BitError> {
    let offset = integer::parse_i64(text).and_then(|offset| u64::try_from(offset).ok());
    offset.filter(|offset| offset >> 3 < max_string_length as u64).ok_or(BitError::Offset)
}

/// Parses the bit that `SETBIT` writes.
///
/// # Errors
/// Returns [`BitError::Value`] unless the text is `0` or `1`.
pub fn parse_bit(text: &[u8]) -> Result<Bit, BitError> {
    match text {
        b"0" => Ok(Bit::Clear),
        b"1" => Ok(Bit::Set),
        _ => Err(BitError::Value),
    }
}

/// Parses the bit that `BITPOS` searches for.
///
/// # Errors
/// Returns [`BitError::NotAnInteger`] for a non-integer, and [`BitError::Sought`] for an integer
/// other than 0 or 1.
pub fn parse_bitpos_bit(text: &[u8]) -> Result<Bit, BitError> {
    match integer::parse_i64(text) {
        Some(0) => Ok(Bit::Clear),
        Some(1) => Ok(Bit::Set),
        Some(_) => Err(BitError::Sought),
        None => Err(BitError::NotAnInteger),
    }
}

/// Returns the bit at `offset`. Bits past the end of the value are clear.
pub fn get_bit(value: &[u8], offset: u64) -> Bit {
    let byte = usize::try_from(offset >> 3).ok().and_then(|place| value.get(place));
    byte.map_or(Bit::Clear, |byte| Bit::of(byte & mask(offset)))
}

/// Writes a bit and returns its previous state, zero-extending the value if necessary. The offset
/// must have been validated by [`parse_offset`].
pub fn set_bit(value: &mut Vec<u8>, offset: u64, bit: Bit) -> Bit {
    let place = (offset >> 3) as usize;
    if value.len() <= place {
        value.resize(place + 1, 0);
    }
    let old = Bit::of(value[place] & mask(offset));
    match bit {
        Bit::Clear => value[place] &= !mask(offset),
        Bit::Set => value[place] |= mask(offset),
    }
    old
}

fn mask(offset: u64) -> u8 {
    0x80 >> (offset & 7)
}

/// A `BITOP` operation. `DIFF`, `DIFF1`, `ANDOR` and `ONE` were introduced in Redis 8.2.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BitOperation {
    /// Sets the bits that are set in all sources.
    And,
    /// Sets the bits that are set in at least one source.
    Or,
    /// Sets the bits that are set in an odd number of sources.
    Xor,
    /// Inverts the bits of the single source.
    Not,
    /// Sets the bits that are set in the first source and in no other.
    Diff,
    /// Sets the bits that are clear in the first source and set in at least one other.
    Diff1,
    /// Sets the bits that are set in the first source and in at least one other.
    AndOr,
    /// Sets the bits that are set in exactly one source.
    One,
}

/// An error in the arguments of `BITOP`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BitOperationError {
    /// An unknown operation.
    #[error("syntax error")]
    Unknown,
    /// `NOT` needs exactly one source.
    #[error("BITOP NOT must be called with a single source key.")]
    NotTakesOne,
    /// The operation needs two sources or more.
    #[error("BITOP {0} must be called with at least two source keys.")]
    TakesTwo(&'static str),
}

impl BitOperation {
    /// Parses an operation name and validates the number of sources.
    ///
    /// # Errors
    /// Fails if the operation is unknown or requires a different number of sources.
    pub fn parse(name: &[u8], source_count: usize) -> Result<BitOperation, BitOperationError> {
        let operation = match name.to_ascii_lowercase().as_slice() {
            b"and" => BitOperation::And,
            b"or" => BitOperation::Or,
            b"xor" => BitOperation::Xor,
            b"not" => BitOperation::Not,
            b"diff" => BitOperation::Diff,
            b"diff1" => BitOperation::Diff1,
            b"andor" => BitOperation::AndOr,
            b"one" => BitOperation::One,
            _ => return Err(BitOperationError::Unknown),
        };
        match operation {
            BitOperation::Not if source_count != 1 => Err(BitOperationError::NotTakesOne),
            BitOperation::Diff if source_count < 2 => Err(BitOperationError::TakesTwo("DIFF")),
            BitOperation::Diff1 if source_count < 2 => Err(BitOperationError::TakesTwo("DIFF1")),
            BitOperation::AndOr if source_count < 2 => Err(BitOperationError::TakesTwo("ANDOR")),
            _ => Ok(operation),
        }
    }

    /// Removes repeated operands that cannot affect the result, keeping at most two copies of each.
    /// This prevents a client from multiplying the work by repeating the key of a long string.
    pub fn deduplicate_operands(self, operands: &[usize]) -> Vec<usize> {
        let mut counts = HashMap::new();
        let mut seen = HashMap::new();
        operands.iter().for_each(|operand| *counts.entry(*operand).or_insert(0) += 1);
        let matters = |operand: &usize| {
            // Under XOR, two identical operands cancel out, but they still determine the length of
            // the result.
            let most = if self == BitOperation::Xor { 2 - counts[operand] % 2 } else { 2 };
            let seen = seen.entry(*operand).or_insert(0);
            *seen += 1;
            *seen <= most
        };
        operands.iter().copied().filter(matters).collect()
    }
}

/// Number of result bytes computed at a time, chosen so that they stay in the CPU cache.
const BLOCK: usize = 4096;

/// Applies a bitwise operation to the sources. The result is as long as the longest source, and
/// shorter sources are padded with zeros. If the result is empty, the caller must delete the
/// destination key.
///
/// The number of sources must be one that [`BitOperation::parse`] accepts.
pub fn apply_bit_operation(operation: BitOperation, sources: &[&[u8]]) -> Vec<u8> {
    let length = sources.iter().map(|source| source.len()).max().unwrap_or(0);
    let mut result = vec![0; length];
    let Some((first, others)) = sources.split_first() else { return result };
    for (number, block) in result.chunks_mut(BLOCK).enumerate() {
        let start = number * BLOCK;
        let end = number * BLOCK + block.len();
        let part = |source: &[u8]| source.len().min(start)..source.len().min(end);
        let parts = others.iter().map(|source| &source[part(source)]);
        combine_block(operation, block, &first[part(first)], parts);
    }
    result
}

/// Computes one block of the result from the corresponding source slices. `block` must be zeroed
/// and at least as long as each slice.
fn combine_block<'a>(
    operation: BitOperation,
    block: &mut [u8],
    first: &[u8],
    others: impl Iterator<Item = &'a [u8]>,
) {
    match operation {
        BitOperation::And => {
            block[..first.len()].copy_from_slice(first);
            for other in others {
                block[other.len()..].fill(0);
                each(block, other, |byte, other| byte & other);
            }
        }
        BitOperation::Or => {
            block[..first.len()].copy_from_slice(first);
            others.for_each(|other| each(block, other, |byte, other| byte | other));
        }
        BitOperation::Xor => {
            block[..first.len()].copy_from_slice(first);
            others.for_each(|other| each(block, other, |byte, other| byte ^ other));
        }
        BitOperation::Not => {
            block.fill(0xff);
            each(block, first, |_, first| !first);
        }
        BitOperation::Diff | BitOperation::Diff1 | BitOperation::AndOr => {
            others.for_each(|other| each(block, other, |byte, other| byte | other));
            match operation {
                BitOperation::Diff1 => each(block, first, |any, first| any & !first),
                BitOperation::Diff => {
                    each(block, first, |any, first| first & !any);
                    block[first.len()..].fill(0);
                }
                _ => {
                    each(block, first, |any, first| first & any);
                    block[first.len()..].fill(0);
                }
            }
        }
        BitOperation::One => set_in_one(block, first, others),
    }
}

fn set_in_one<'a>(block: &mut [u8], first: &[u8], others: impl Iterator<Item = &'a [u8]>) {
    let mut twice = [0; BLOCK];
    block[..first.len()].copy_from_slice(first);
    for other in others {
        for ((byte, twice), other) in block.iter_mut().zip(&mut twice).zip(other) {
            *twice |= *byte & other;
            *byte |= other;
        }
    }
    each(block, &twice, |byte, twice| byte & !twice);
}

fn each(block: &mut [u8], other: &[u8], change: impl Fn(u8, u8) -> u8) {
    for (byte, other) in block.iter_mut().zip(other) {
        *byte = change(*byte, *other);
    }
}

#[cfg(test)]
mod tests;
