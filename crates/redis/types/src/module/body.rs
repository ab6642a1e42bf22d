//! Caches chunks of a module value's bulk data (its *body*) while a command reads and modifies
//! them.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::patch::{ChunkPatch, PATCH_OFFSET};
use super::stored::{CHUNK, nonzero_chunks};

/// Random access to the bulk data of a module-type value, such as the bit arrays of a Bloom filter.
/// Bytes that were never written read as zeros.
pub trait ModuleBody {
    type Error;

    /// Fills `into` with the bytes starting at offset `at`.
    fn read(&mut self, at: usize, into: &mut [u8]) -> Result<(), Self::Error>;

    fn write(&mut self, at: usize, bytes: &[u8]) -> Result<(), Self::Error>;
}

/// A chunk of a module value's raw bytes. If a patch of changed bits is stored for the chunk, it
/// has already been applied.
#[derive(Debug)]
pub struct Chunk {
    bytes: [u8; CHUNK],
    /// The bits in which this chunk differs from its stored record, or `None` if the whole record
    /// must be rewritten.
    patch: Option<ChunkPatch>,
    has_stored_patch: bool,
}

impl Chunk {
    pub const MISSING: Chunk =
        Chunk { bytes: [0; CHUNK], patch: Some(ChunkPatch::EMPTY), has_stored_patch: false };

    pub fn from_stored(mut bytes: [u8; CHUNK], patch: ChunkPatch) -> Chunk {
        patch.flipped_bits().for_each(|(at, mask)| bytes[at] ^= mask);
        Chunk { bytes, patch: Some(patch), has_stored_patch: !patch.as_bytes().is_empty() }
    }

    /// Returns the position and contents of each element that must be written to store this
    /// modified chunk. `start` is the chunk's position.
    fn elements(&self, start: usize) -> impl Iterator<Item = (usize, &[u8])> {
        let whole = self.patch.is_none().then_some((start, &self.bytes[..]));
        let patch =
            self.patch.as_ref().map(ChunkPatch::as_bytes).or(self.has_stored_patch.then_some(&[]));
        whole.into_iter().chain(patch.map(|patch| (start + PATCH_OFFSET, patch)))
    }
}

/// A cache of the body chunks that a command has accessed, keyed by offset. Its methods call `load`
/// once for each chunk that is not cached yet.
#[derive(Debug, Default)]
pub struct BodyChunkCache {
    loaded: BTreeMap<usize, Box<Chunk>>,
    changed: BTreeSet<usize>,
}

impl BodyChunkCache {
    /// Opens the body of a packed value. None of its chunks are stored separately yet, so all
    /// non-zero chunks are marked as changed.
    pub fn from_packed_body(body: &[u8]) -> BodyChunkCache {
        let unstored = |bytes| Box::new(Chunk { bytes, patch: None, has_stored_patch: false });
        let loaded: BTreeMap<_, _> =
            nonzero_chunks(body).map(|(at, it)| (at, unstored(it))).collect();
        BodyChunkCache { changed: loaded.keys().copied().collect(), loaded }
    }

    pub fn read<E>(
        &mut self,
        at: usize,
        into: &mut [u8],
        mut load: impl FnMut(usize) -> Result<Chunk, E>,
    ) -> Result<(), E> {
        for (start, in_chunk, in_bytes) in parts(at, into.len()) {
            into[in_bytes].copy_from_slice(&self.chunk(start, &mut load)?.bytes[in_chunk]);
        }
        Ok(())
    }

    pub fn write<E>(
        &mut self,
        at: usize,
        bytes: &[u8],
        mut load: impl FnMut(usize) -> Result<Chunk, E>,
    ) -> Result<(), E> {
        for (start, in_chunk, in_bytes) in parts(at, bytes.len()) {
            let chunk = self.chunk(start, &mut load)?;
            let offset = in_chunk.start;
            let old = &mut chunk.bytes[in_chunk];
            let new = &bytes[in_bytes];
            if old != new {
                chunk.patch = chunk.patch.and_then(|patch| patch.with_change(offset, old, new));
                old.copy_from_slice(new);
                self.changed.insert(start);
            }
        }
        Ok(())
    }

    /// Iterates over the positions and contents of the chunks and patches to write for a body of
    /// `length` bytes.
    pub fn changed_chunks(&self, length: usize) -> impl Iterator<Item = (usize, &[u8])> {
        self.changed.range(..length).flat_map(|start| self.loaded[start].elements(*start))
    }

    fn chunk<E>(
        &mut self,
        start: usize,
        load: impl FnOnce(usize) -> Result<Chunk, E>,
    ) -> Result<&mut Chunk, E> {
        Ok(match self.loaded.entry(start) {
            Entry::Occupied(chunk) => chunk.into_mut(),
            Entry::Vacant(place) => place.insert(Box::new(load(start)?)),
        })
    }
}

/// Splits the `length` bytes at offset `at` along chunk boundaries. For each piece, yields the
/// offset of its chunk, its range within that chunk, and its range relative to `at`.
fn parts(at: usize, length: usize) -> impl Iterator<Item = (usize, Range<usize>, Range<usize>)> {
    (at - at % CHUNK..at + length).step_by(CHUNK).map(move |start| {
        let from = start.max(at);
        let to = (start + CHUNK).min(at + length);
        (start, from - start..to - start, from - at..to - at)
    })
}
