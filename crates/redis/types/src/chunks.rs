//! Long strings in chunks, so that a command reads and writes only the bytes that it needs.
//!
//! ```text
//!  string   0 … 16383 │ 16384 … │ 16896 … │ zeros │ 20480 … end
//!  chunks   0         │ 16384   │ 16896   │       │ 20480         identified by their first byte
//!           an extent   units, after a small write
//! ```
//!
//! # Invariants
//! - A chunk begins at a multiple of [`UNIT`], and crosses no multiple of [`EXTENT`].
//! - Chunks do not overlap. Bytes that are in no chunk are zeros.
//! - The string ends with its last chunk, which determines the length.
//!
//! A string whose bytes shift has [`fragments`] instead.

pub mod fragments;
mod loaded;
#[cfg(test)]
mod tests;

use aryavarth::limits::MAX_VALUE_LENGTH;

pub use self::loaded::Chunks;
use super::elements::{Element, ElementRef, position, position_suffix};

/// Length of the chunks that small changes write, in bytes.
pub const UNIT: usize = 512;
/// Length of the chunks of a [sparse](is_sparse) string, in bytes.
pub const PAGE: usize = 4 << 10;
/// Maximum length of a chunk, in bytes.
pub const EXTENT: usize = 16 << 10;
/// Minimum length of a string that is divided because it is [sparse](is_sparse), in bytes.
const MIN_SPARSE: usize = 64 << 10;
/// Maximum number of its chunks: 32 MiB.
const MAX_SPARSE_CHUNKS: usize = 8192;

/// A chunk or a fragment that must be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Changed<'a> {
    pub position: usize,
    pub bytes: &'a [u8],
    /// Whether the store has an element at this position.
    pub is_stored: bool,
}

/// The suffix of the key of the chunk at this position.
pub fn suffix(position: usize) -> [u8; 8] {
    position_suffix(position as u64)
}

/// The first byte of the unit that contains a byte.
pub fn unit_of(byte: usize) -> usize {
    byte - byte % UNIT
}

/// The first byte of the extent that contains a byte.
pub fn extent_of(byte: usize) -> usize {
    byte - byte % EXTENT
}

/// Cuts a string into chunks of [`UNIT`], [`PAGE`] or [`EXTENT`] bytes, with their positions.
/// Omits chunks of zeros, except for the last one.
pub fn cut(string: &[u8], length: usize) -> impl Iterator<Item = (usize, &[u8])> {
    let all = (0..).step_by(length).zip(string.chunks(length));
    all.filter(|(first, chunk)| first + chunk.len() == string.len() || !is_zero(chunk))
}

/// Joins all chunks of a string, which must be in order. `None` if they are malformed.
pub fn join(chunks: &mut dyn Iterator<Item = Element>) -> Option<Vec<u8>> {
    let mut string = Vec::new();
    for chunk in chunks {
        string.resize(first(chunk.borrowed(), string.len())?, 0);
        string.extend(chunk.value);
    }
    (!string.is_empty()).then_some(string)
}

fn is_zero(chunk: &[u8]) -> bool {
    chunk.chunks(UNIT).all(|unit| [0; UNIT].starts_with(unit))
}

/// Whether a string is much longer than its chunks together, which one batch can contain.
pub fn is_sparse(string: &[u8]) -> bool {
    let most = (string.len() / PAGE / 2).min(MAX_SPARSE_CHUNKS);
    string.len() >= MIN_SPARSE
        && string.chunks(PAGE).filter(|chunk| !is_zero(chunk)).take(most + 1).count() <= most
}

/// The position in the key of a chunk or a fragment.
pub fn position_of(chunk: ElementRef<'_>) -> Option<usize> {
    position(chunk.suffix())?.try_into().ok()
}

/// The first byte of a chunk or a fragment whose predecessor ends at `end`. `None` if it is
/// malformed, or overlaps the predecessor.
pub fn first(chunk: ElementRef<'_>, end: usize) -> Option<usize> {
    let first = position_of(chunk)?;
    let length = chunk.value.len();
    if fragments::POSITIONS.contains(&first) {
        return fragments::LENGTHS.contains(&length).then_some(end);
    }
    let is_valid = first.is_multiple_of(UNIT)
        && (end..MAX_VALUE_LENGTH).contains(&first)
        && (1..=EXTENT - first % EXTENT).contains(&length);
    is_valid.then_some(first)
}
