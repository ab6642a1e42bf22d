//! Stores long strings in chunks, so that a command reads and writes only the bytes that it needs.
//!
//! Large chunks keep the number of records low, but make small updates expensive. A chunk therefore
//! starts out with up to 16 KiB (an *extent*), and the first small write to it splits it into
//! chunks of 512 bytes (*units*). After that, changing one byte in that range rewrites only one
//! unit.
//!
//! ```text
//!  string   0 … 16383 │ 16384 … │ 16896 … │ zeros │ 20480 … end
//!  chunks   0         │ 16384   │ 16896   │       │ 20480         keyed by starting offset
//!           an extent   units, after a small write
//! ```
//!
//! # Invariants
//! - A chunk starts at a multiple of [`UNIT`] and never crosses a multiple of [`EXTENT`].
//! - Chunks do not overlap. Bytes not covered by any chunk read as zeros.
//! - The end of the last chunk determines the length of the string.
//!
//! A string in which insertions shift the following bytes is stored as [`fragments`] instead.

pub mod fragments;
mod loaded;
#[cfg(test)]
mod tests;

use aryavarth::limits::MAX_VALUE_LENGTH;

pub use self::loaded::PartiallyLoadedString;
use super::elements::{Element, ElementRef, decode_position_suffix, encode_position_suffix};

/// Chunk size in bytes used for small writes.
pub const UNIT: usize = 512;
/// Length of the chunks of a [sparse](is_sparse) string, in bytes.
pub const PAGE: usize = 4 << 10;
/// Maximum length of a chunk, in bytes.
pub const EXTENT: usize = 16 << 10;
/// Minimum length in bytes for a string to be treated as [sparse](is_sparse) and split into chunks.
const MIN_SPARSE: usize = 64 << 10;
/// Maximum number of non-zero chunks in a sparse string, equivalent to 32 MiB.
const MAX_SPARSE_CHUNKS: usize = 8192;

/// A chunk or a fragment that must be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangedChunk<'a> {
    pub position: usize,
    pub bytes: &'a [u8],
    /// Whether the store already contains an element at this position.
    pub is_stored: bool,
}

/// Returns the key suffix of the chunk at `position`.
pub fn chunk_key_suffix(position: usize) -> [u8; 8] {
    encode_position_suffix(position as u64)
}

/// Rounds a byte offset down to a multiple of `UNIT`.
pub fn align_to_unit(offset: usize) -> usize {
    offset - offset % UNIT
}

/// Rounds a byte offset down to a multiple of `EXTENT`.
pub fn align_to_extent(offset: usize) -> usize {
    offset - offset % EXTENT
}

/// Splits a string into chunks of [`UNIT`], [`PAGE`] or [`EXTENT`] bytes and yields each with its
/// offset. All-zero chunks are omitted, except for the last chunk.
pub fn split_into_chunks(
    string: &[u8],
    chunk_length: usize,
) -> impl Iterator<Item = (usize, &[u8])> {
    let all = (0..).step_by(chunk_length).zip(string.chunks(chunk_length));
    all.filter(|(first, chunk)| first + chunk.len() == string.len() || !is_zero(chunk))
}

/// Reassembles a string from all of its chunks, which must be in order. Returns `None` if they are
/// malformed.
pub fn join_chunks(chunks: &mut dyn Iterator<Item = Element>) -> Option<Vec<u8>> {
    let mut string = Vec::new();
    for chunk in chunks {
        string.resize(chunk_start_offset(chunk.as_element_ref(), string.len())?, 0);
        string.extend(chunk.value);
    }
    (!string.is_empty()).then_some(string)
}

fn is_zero(chunk: &[u8]) -> bool {
    chunk.chunks(UNIT).all(|unit| [0; UNIT].starts_with(unit))
}

/// Returns whether a long string consists mostly of zeros, with few enough non-zero chunks to fit
/// in one batch.
pub fn is_sparse(string: &[u8]) -> bool {
    let most = (string.len() / PAGE / 2).min(MAX_SPARSE_CHUNKS);
    string.len() >= MIN_SPARSE
        && string.chunks(PAGE).filter(|chunk| !is_zero(chunk)).take(most + 1).count() <= most
}

/// Returns the position encoded in the key of a chunk or fragment.
pub fn chunk_position(chunk: ElementRef<'_>) -> Option<usize> {
    decode_position_suffix(chunk.suffix())?.try_into().ok()
}

/// Returns the string offset at which a chunk or fragment starts, given that its predecessor ends
/// at `end`. Returns `None` if it is malformed or overlaps the predecessor.
pub fn chunk_start_offset(chunk: ElementRef<'_>, end: usize) -> Option<usize> {
    let first = chunk_position(chunk)?;
    let length = chunk.value.len();
    if fragments::FRAGMENT_POSITIONS.contains(&first) {
        return fragments::LENGTHS.contains(&length).then_some(end);
    }
    let is_valid = first.is_multiple_of(UNIT)
        && (end..MAX_VALUE_LENGTH).contains(&first)
        && (1..=EXTENT - first % EXTENT).contains(&length);
    is_valid.then_some(first)
}
