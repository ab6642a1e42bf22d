//! The body of a value while a command reads and changes it.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::stored::{CHUNK, used_chunks};

/// What a type sees of its body. Bytes that were never written are zeros.
pub trait Body {
    type Error;

    /// Fills `into` with the bytes from `at` on.
    fn read(&mut self, at: usize, into: &mut [u8]) -> Result<(), Self::Error>;

    fn write(&mut self, at: usize, bytes: &[u8]) -> Result<(), Self::Error>;
}

type Chunk = [u8; CHUNK];

/// The chunks that a command has used, by their first byte. The functions call `load` once for each
/// further chunk, with its position.
#[derive(Debug, Default)]
pub struct OpenBody {
    loaded: BTreeMap<usize, Box<Chunk>>,
    changed: BTreeSet<usize>,
}

impl OpenBody {
    /// The body of a packed value. The store has none of its chunks, so they count as changed.
    pub fn of(body: &[u8]) -> OpenBody {
        let loaded: BTreeMap<_, _> = used_chunks(body).map(|(at, it)| (at, Box::new(it))).collect();
        OpenBody { changed: loaded.keys().copied().collect(), loaded }
    }

    pub fn read<E>(
        &mut self,
        at: usize,
        into: &mut [u8],
        mut load: impl FnMut(usize) -> Result<Chunk, E>,
    ) -> Result<(), E> {
        for (start, in_chunk, in_bytes) in parts(at, into.len()) {
            into[in_bytes].copy_from_slice(&self.chunk(start, &mut load)?[in_chunk]);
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
            let (old, new) = (&mut self.chunk(start, &mut load)?[in_chunk], &bytes[in_bytes]);
            if old != new {
                old.copy_from_slice(new);
                self.changed.insert(start);
            }
        }
        Ok(())
    }

    /// The chunks that must be written for a body of this length, with their positions.
    pub fn changed(&self, length: usize) -> impl Iterator<Item = (usize, &[u8])> {
        self.changed.range(..length).map(|start| (*start, &self.loaded[start][..]))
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

/// Divides the `length` bytes from `at` on by chunk. Yields the position of each chunk, and the place
/// of the overlap both in the chunk and in those bytes.
fn parts(at: usize, length: usize) -> impl Iterator<Item = (usize, Range<usize>, Range<usize>)> {
    (at - at % CHUNK..at + length).step_by(CHUNK).map(move |start| {
        let (from, to) = (start.max(at), (start + CHUNK).min(at + length));
        (start, from - start..to - start, from - at..to - at)
    })
}
