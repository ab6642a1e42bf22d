//! The chunks of a string while a command changes it.

use std::collections::BTreeMap;
use std::ops::Range;

use super::{Changed, EXTENT, UNIT, cut, extent_of, unit_of};
use crate::range::overwrite;

/// A long string, of which only some chunks are loaded. No change removes a chunk.
#[derive(Debug, Default)]
pub struct Chunks {
    /// The length of the whole string.
    length: usize,
    /// The loaded chunks by their first byte.
    loaded: BTreeMap<usize, Chunk>,
    changed_bytes: usize,
}

#[derive(Debug, Default)]
struct Chunk {
    bytes: Vec<u8>,
    is_stored: bool,
    is_changed: bool,
}

impl Chunks {
    /// [Cuts](cut) a string into chunks of this length. All count as changed.
    pub fn of(string: &[u8], length: usize) -> Chunks {
        let mut chunks = Chunks::stored(string.len());
        chunks.add(0, string, length);
        chunks
    }

    /// A string of this length whose chunks are in the store.
    pub fn stored(length: usize) -> Chunks {
        Chunks { length, ..Chunks::default() }
    }

    /// The length of the whole string.
    pub fn length(&self) -> usize {
        self.length
    }

    /// The bytes of the loaded chunk in whose units `byte` is.
    fn around(&self, byte: usize) -> Option<Range<usize>> {
        let (first, chunk) = self.loaded.range(..=byte).next_back()?;
        Some(*first..first + chunk.bytes.len()).filter(|bytes| bytes.end > unit_of(byte))
    }

    /// The rest of `bytes` from the first unit on that is not loaded.
    pub fn missing(&self, bytes: &Range<usize>) -> Range<usize> {
        let mut at = unit_of(bytes.start);
        while at < bytes.end
            && let Some(chunk) = self.around(at)
        {
            at = chunk.end.next_multiple_of(UNIT);
        }
        at..bytes.end
    }

    /// Adds a chunk that was read from the store, unless the command has changed it.
    pub fn insert(&mut self, first: usize, bytes: &[u8]) {
        let chunk = self.loaded.entry(first).or_default();
        if !chunk.is_changed {
            // The capacity lets `APPEND` fill the unit.
            chunk.bytes = Vec::with_capacity(bytes.len().max(UNIT));
            chunk.bytes.extend_from_slice(bytes);
            chunk.is_stored = true;
        }
    }

    /// The bytes in this range, up to the end of the string. Their chunks must be loaded.
    pub fn read(&self, bytes: Range<usize>) -> Vec<u8> {
        let from = bytes.start.min(self.length);
        let to = bytes.end.min(self.length);
        let mut read = vec![0; to - from];
        for (first, Chunk { bytes, .. }) in self.loaded.range(extent_of(from)..to) {
            let start = from.max(*first);
            let end = to.min(first + bytes.len());
            if start < end {
                read[start - from..end - from].copy_from_slice(&bytes[start - first..end - first]);
            }
        }
        read
    }

    /// Writes `bytes` from byte `at` on. If the string ends before `at`, zeros fill the gap. The
    /// chunks in the units of these bytes must be loaded.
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

    /// Returns how many of the bytes were written: 0 if the chunk had to be split first.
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
        // Further appends change only the last unit, so the others stay together.
        let kept = if at >= chunk.end { unit_of(offset) } else { UNIT };
        let rest = self.change(chunk.start, |old| old.split_off(kept));
        self.add(chunk.start + kept, &rest, UNIT);
        0
    }

    /// Adds one chunk. Returns how many of the bytes it has.
    fn write_in_gap(&mut self, at: usize, bytes: &[u8]) -> usize {
        let next = self.loaded.range(at..).next().map_or(usize::MAX, |(first, _)| *first);
        let end = (at + bytes.len()).min(next).min(extent_of(at) + EXTENT);
        // An incomplete last unit is a chunk of its own, which the next append can fill.
        let end = if unit_of(end) > at { unit_of(end) } else { end };
        self.change(unit_of(at), |new| overwrite(new, at % UNIT, &bytes[..end - at]));
        end - at
    }

    /// Adds the bytes from `at` on as chunks of this length.
    fn add(&mut self, at: usize, bytes: &[u8], length: usize) {
        for (offset, chunk) in cut(bytes, length) {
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

    /// Length of all [changed](Chunks::changed) chunks.
    pub fn changed_bytes(&self) -> usize {
        self.changed_bytes
    }

    /// The chunks that must be written, in order.
    pub fn changed(&self) -> impl Iterator<Item = Changed<'_>> {
        let changed = self.loaded.iter().filter(|(_, chunk)| chunk.is_changed);
        changed.map(|(at, it)| Changed { position: *at, bytes: &it.bytes, is_stored: it.is_stored })
    }
}
