//! The in-memory view of a chunked string while a command modifies it.

use std::collections::BTreeMap;
use std::ops::Range;

use super::{ChangedChunk, EXTENT, UNIT, align_to_extent, align_to_unit, split_into_chunks};
use crate::range::overwrite;

/// A long string of which only some chunks are loaded. Modifications never remove a chunk.
#[derive(Debug, Default)]
pub struct PartiallyLoadedString {
    /// The length of the whole string.
    length: usize,
    /// The loaded chunks, keyed by their starting offset.
    loaded: BTreeMap<usize, Chunk>,
    changed_bytes: usize,
}

#[derive(Debug, Default)]
struct Chunk {
    bytes: Vec<u8>,
    is_stored: bool,
    is_changed: bool,
}

impl PartiallyLoadedString {
    /// [Splits](split_into_chunks) a string into chunks of `length` bytes and marks them all as
    /// changed.
    pub fn from_bytes(string: &[u8], length: usize) -> PartiallyLoadedString {
        let mut chunks = PartiallyLoadedString::new_unloaded(string.len());
        chunks.add(0, string, length);
        chunks
    }

    /// Creates a view of a stored string of `length` bytes, with no chunks loaded yet.
    pub fn new_unloaded(length: usize) -> PartiallyLoadedString {
        PartiallyLoadedString { length, ..PartiallyLoadedString::default() }
    }

    /// Returns the length of the whole string in bytes.
    pub fn length(&self) -> usize {
        self.length
    }

    /// Returns the byte range of the loaded chunk that covers offset `byte`. A chunk is considered
    /// to cover all offsets up to the next multiple of `UNIT` after its last byte.
    fn around(&self, byte: usize) -> Option<Range<usize>> {
        let (first, chunk) = self.loaded.range(..=byte).next_back()?;
        Some(*first..first + chunk.bytes.len()).filter(|bytes| bytes.end > align_to_unit(byte))
    }

    /// Returns the part of the byte range `byte_range` that must still be loaded. It starts at the
    /// first offset that is not loaded, rounded down to a multiple of `UNIT`.
    pub fn unloaded_range(&self, byte_range: &Range<usize>) -> Range<usize> {
        let mut at = align_to_unit(byte_range.start);
        while at < byte_range.end
            && let Some(chunk) = self.around(at)
        {
            at = chunk.end.next_multiple_of(UNIT);
        }
        at..byte_range.end
    }

    /// Caches a chunk read from the store, unless the command has already modified that chunk.
    pub fn insert(&mut self, offset: usize, bytes: &[u8]) {
        let chunk = self.loaded.entry(offset).or_default();
        if !chunk.is_changed {
            // Reserve at least `UNIT` bytes, so that `APPEND` can fill the chunk without
            // reallocating.
            chunk.bytes = Vec::with_capacity(bytes.len().max(UNIT));
            chunk.bytes.extend_from_slice(bytes);
            chunk.is_stored = true;
        }
    }

    /// Reads a byte range, clamped to the end of the string. The chunks that cover it must be
    /// loaded.
    pub fn read(&self, byte_range: Range<usize>) -> Vec<u8> {
        let from = byte_range.start.min(self.length);
        let to = byte_range.end.min(self.length);
        let mut read = vec![0; to - from];
        for (first, Chunk { bytes, .. }) in self.loaded.range(align_to_extent(from)..to) {
            let start = from.max(*first);
            let end = to.min(first + bytes.len());
            if start < end {
                read[start - from..end - from].copy_from_slice(&bytes[start - first..end - first]);
            }
        }
        read
    }

    /// Writes `bytes` at offset `at`. If the string ends before that offset, it is padded with
    /// zeros. All chunks that overlap the affected 512-byte units must already be loaded.
    pub fn write(&mut self, mut at: usize, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let written = match self.around(at) {
                Some(chunk) => self.write_in_chunk(chunk, at, bytes),
                None => self.write_in_gap(at, bytes),
            };
            (at, bytes) = (at + written, &bytes[written..]);
        }
        self.length = self.length.max(at);
    }

    /// Writes into an existing chunk. Returns the number of bytes written, which is 0 if the chunk
    /// had to be split first.
    fn write_in_chunk(&mut self, chunk: Range<usize>, at: usize, bytes: &[u8]) -> usize {
        let part = &bytes[..bytes.len().min(chunk.end.next_multiple_of(UNIT) - at)];
        let offset = at - chunk.start;
        if self.loaded[&chunk.start].bytes.get(offset..offset + part.len()) == Some(part) {
            return part.len();
        }
        if chunk.len() <= UNIT.max(2 * part.len()) {
            self.change(chunk.start, |old| overwrite(old, offset, part));
            return part.len();
        }
        // For an append, split off only the chunk's tail, because further appends will not touch
        // the earlier bytes.
        let kept = if at >= chunk.end { align_to_unit(offset) } else { UNIT };
        let rest = self.change(chunk.start, |old| old.split_off(kept));
        self.add(chunk.start + kept, &rest, UNIT);
        0
    }

    /// Creates a chunk for offset `at`, which no existing chunk covers, and writes a prefix of
    /// `bytes` to it. Returns the number of bytes written.
    fn write_in_gap(&mut self, at: usize, bytes: &[u8]) -> usize {
        let next = self.loaded.range(at..).next().map_or(usize::MAX, |(first, _)| *first);
        let end = (at + bytes.len()).min(next).min(align_to_extent(at) + EXTENT);
        // Put the bytes after the last `UNIT` boundary into a chunk of their own, which the next
        // append can fill.
        let end = if align_to_unit(end) > at { align_to_unit(end) } else { end };
        self.change(align_to_unit(at), |new| overwrite(new, at % UNIT, &bytes[..end - at]));
        end - at
    }

    /// Stores `bytes` at offset `at` as new chunks of `length` bytes each.
    fn add(&mut self, at: usize, bytes: &[u8], length: usize) {
        for (offset, chunk) in split_into_chunks(bytes, length) {
            self.change(at + offset, |new| *new = chunk.to_vec());
        }
    }

    fn change<R>(&mut self, first: usize, change: impl FnOnce(&mut Vec<u8>) -> R) -> R {
        let chunk = self.loaded.entry(first).or_default();
        if std::mem::replace(&mut chunk.is_changed, true) {
            self.changed_bytes -= chunk.bytes.len();
        }
        let result = change(&mut chunk.bytes);
        self.changed_bytes += chunk.bytes.len();
        result
    }

    /// Returns the total length in bytes of all [changed](PartiallyLoadedString::changed_chunks)
    /// chunks.
    pub fn changed_byte_count(&self) -> usize {
        self.changed_bytes
    }

    /// Iterates in offset order over the chunks that must be written back.
    pub fn changed_chunks(&self) -> impl Iterator<Item = ChangedChunk<'_>> {
        let changed = self.loaded.iter().filter(|(_, chunk)| chunk.is_changed);
        changed.map(|(at, it)| ChangedChunk {
            position: *at,
            bytes: &it.bytes,
            is_stored: it.is_stored,
        })
    }
}
