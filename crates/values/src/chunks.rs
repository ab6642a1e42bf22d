//! Long strings in chunks, so that a command reads and writes only the bytes that it needs.
//!
//! ```text
//!  string   0 … 4095 │ 4096 … 8191 │ zeros │ 12288 … end
//!  chunks   0        │ 4096        │       │ 12288           identified by their first byte
//! ```
//!
//! # Invariants
//! - The last chunk exists, and the string ends with it. So the last chunk determines the length.
//! - Other chunks may be missing or shorter than 4 KiB. Their missing bytes are zeros.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use aryavarth::limits::MAX_VALUE_LENGTH;

use super::elements::{Element, ElementRef, position, position_suffix};
use super::range::overwrite;

/// Maximum length of a chunk, in bytes. A disk writes at least as much for any change.
const LENGTH: usize = 4 << 10;
/// Minimum length of a string that is divided because it is [sparse](is_sparse), in bytes.
const MIN_SPARSE: usize = 64 << 10;
/// Maximum number of its chunks: 32 MiB.
const MAX_SPARSE_CHUNKS: usize = 8192;

/// A long string, of which only some chunks are loaded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chunks {
    /// The length of the whole string.
    length: usize,
    /// The loaded chunks by their first byte.
    loaded: BTreeMap<usize, Vec<u8>>,
    changed: BTreeSet<usize>,
}

/// The range of suffixes of the chunks that contain these bytes. The second suffix is excluded.
pub fn suffixes(bytes: &Range<usize>) -> ([u8; 8], [u8; 8]) {
    (position_suffix(first_of_chunk(bytes.start) as u64), position_suffix(bytes.end as u64))
}

/// Joins all chunks of a string, which must be in order. `None` if they are malformed.
pub fn join(chunks: &mut dyn Iterator<Item = Element>) -> Option<Vec<u8>> {
    let mut string = Vec::new();
    for chunk in chunks {
        let first = first(chunk.borrowed())?;
        if first < string.len() {
            return None;
        }
        string.resize(first, 0);
        string.extend(chunk.value);
    }
    (!string.is_empty()).then_some(string)
}

fn is_zero(chunk: &[u8]) -> bool {
    chunk.iter().all(|byte| *byte == 0)
}

/// Whether a string is much longer than its chunks together, which one batch can contain.
pub fn is_sparse(string: &[u8]) -> bool {
    let most = (string.len() / LENGTH / 2).min(MAX_SPARSE_CHUNKS);
    string.len() >= MIN_SPARSE
        && string.chunks(LENGTH).filter(|chunk| !is_zero(chunk)).take(most + 1).count() <= most
}

/// The first byte of the chunk that contains a byte.
fn first_of_chunk(byte: usize) -> usize {
    byte - byte % LENGTH
}

/// The position of the first byte of a chunk. `None` if the chunk is malformed.
pub fn first(chunk: ElementRef<'_>) -> Option<usize> {
    let first = usize::try_from(position(chunk.suffix())?).ok()?;
    let is_valid = first.is_multiple_of(LENGTH)
        && first < MAX_VALUE_LENGTH
        && (1..=LENGTH).contains(&chunk.value.len());
    is_valid.then_some(first)
}

impl Chunks {
    /// Divides a string. All its chunks count as changed.
    pub fn of(string: &[u8]) -> Chunks {
        let mut chunks = Chunks { length: string.len(), ..Chunks::default() };
        for (first, chunk) in (0..).step_by(LENGTH).zip(string.chunks(LENGTH)) {
            if first + chunk.len() == string.len() || !is_zero(chunk) {
                chunks.loaded.insert(first, chunk.to_vec());
                chunks.changed.insert(first);
            }
        }
        chunks
    }

    /// The string that ends with this chunk. `None` if the chunk is malformed.
    pub fn ending_with(last: Element) -> Option<Chunks> {
        let length = first(last.borrowed())? + last.value.len();
        let mut chunks = Chunks { length, ..Chunks::default() };
        chunks.insert(last)?;
        Some(chunks)
    }

    /// The length of the whole string.
    pub fn length(&self) -> usize {
        self.length
    }

    /// Whether all chunks with these bytes are loaded.
    pub fn has(&self, bytes: &Range<usize>) -> bool {
        let mut needed = (first_of_chunk(bytes.start)..bytes.end).step_by(LENGTH);
        needed.all(|first| self.loaded.contains_key(&first))
    }

    /// Adds a chunk that was read from the store. A chunk that is already loaded remains, as it may
    /// have changed. `None` if the chunk is malformed.
    pub fn insert(&mut self, chunk: Element) -> Option<()> {
        self.loaded.entry(first(chunk.borrowed())?).or_insert(chunk.value);
        Some(())
    }

    /// The bytes in this range, up to the end of the string. Their chunks must be loaded.
    pub fn read(&self, bytes: Range<usize>) -> Vec<u8> {
        let (from, to) = (bytes.start.min(self.length), bytes.end.min(self.length));
        let mut read = vec![0; to - from];
        for (first, chunk) in self.loaded.range(first_of_chunk(from)..to) {
            let (start, end) = (from.max(*first), to.min(first + chunk.len()));
            if start < end {
                read[start - from..end - from].copy_from_slice(&chunk[start - first..end - first]);
            }
        }
        read
    }

    /// Writes `bytes` from byte `at` on. If the string ends before `at`, zeros fill the gap. The
    /// chunks that contain these bytes must be loaded.
    pub fn write(&mut self, at: usize, bytes: &[u8]) {
        let (mut at, mut rest) = (at, bytes);
        while !rest.is_empty() {
            let first = first_of_chunk(at);
            let (part, behind) = rest.split_at(rest.len().min(first + LENGTH - at));
            overwrite(self.loaded.entry(first).or_default(), at - first, part);
            self.changed.insert(first);
            (at, rest) = (at + part.len(), behind);
        }
        self.length = self.length.max(at);
    }

    /// Maximum length of all [changed](Chunks::changed) chunks.
    pub fn changed_bytes(&self) -> usize {
        self.changed.len() * LENGTH
    }

    /// The chunks that must be written, with the suffixes of their keys.
    pub fn changed(&self) -> impl Iterator<Item = ([u8; 8], &[u8])> {
        let changed = self.changed.iter();
        changed.filter_map(move |first| {
            Some((position_suffix(*first as u64), self.loaded.get(first)?.as_slice()))
        })
    }
}

#[cfg(test)]
mod tests {
    use aryavarth_topology::Slot;
    use proptest::prelude::*;

    use super::*;
    use crate::elements::{CollectionId, Part};

    /// The chunks in a store, by suffix.
    type Stored = BTreeMap<[u8; 8], Vec<u8>>;

    fn element(suffix: [u8; 8], value: &[u8]) -> Element {
        let id = CollectionId::new(Slot::of(b"key"), 1);
        Element { key: id.key(Part::Chunks, &suffix), value: value.to_vec() }
    }

    fn save(chunks: &Chunks, stored: &mut Stored) {
        stored.extend(chunks.changed().map(|(suffix, chunk)| (suffix, chunk.to_vec())));
    }

    fn join_all(stored: &Stored) -> Option<Vec<u8>> {
        join(&mut stored.iter().map(|(suffix, chunk)| element(*suffix, chunk)))
    }

    /// The string with the chunks that contain `bytes`.
    fn open(stored: &Stored, bytes: &Range<usize>) -> Chunks {
        let (suffix, last) = stored.last_key_value().unwrap();
        let mut chunks = Chunks::ending_with(element(*suffix, last)).unwrap();
        let (from, to) = suffixes(bytes);
        for (suffix, chunk) in stored.range(from..to) {
            chunks.insert(element(*suffix, chunk)).unwrap();
        }
        chunks
    }

    #[test]
    fn a_change_writes_one_chunk() {
        let mut stored = Stored::new();
        save(&Chunks::of(&[7; 3 * LENGTH]), &mut stored);
        assert_eq!(stored.len(), 3);
        let mut chunks = open(&stored, &(5000..5001));
        assert!(chunks.has(&(4096..8192)) && !chunks.has(&(4095..8192)));
        chunks.write(5000, b"x");
        assert_eq!(chunks.changed().count(), 1);
        // The end of the string is in the next chunk.
        chunks.write(3 * LENGTH, b"y");
        assert_eq!((chunks.changed().count(), chunks.length()), (2, 3 * LENGTH + 1));
    }

    #[test]
    fn zeros_take_no_chunks() {
        let mut string = vec![0; 100 * LENGTH];
        assert_eq!(Chunks::of(&string).changed().count(), 1);
        string[LENGTH] = 1;
        let mut chunks = Chunks::of(&string);
        chunks.write(10_000 * LENGTH, b"x");
        assert_eq!(chunks.changed().count(), 3);
        assert_eq!(chunks.read(LENGTH..LENGTH + 2), [1, 0]);
    }

    #[test]
    fn malformed_chunks_are_refused() {
        let at = |first: usize| position_suffix(first as u64);
        for chunk in [
            element(at(1), b"x"),
            element(at(MAX_VALUE_LENGTH), b"x"),
            element(at(0), b""),
            element(at(0), &[1; LENGTH + 1]),
        ] {
            assert_eq!(join(&mut [chunk.clone()].into_iter()), None);
            assert_eq!(Chunks::ending_with(chunk), None);
        }
        assert_eq!(join(&mut std::iter::empty()), None);
    }

    proptest! {
        #[test]
        fn chunks_are_like_a_vector(
            string in prop::collection::vec(0..2_u8, 1..3 * LENGTH),
            writes in prop::collection::vec(
                (0..8 * LENGTH, prop::collection::vec(any::<u8>(), 0..2 * LENGTH)),
                0..8,
            ),
        ) {
            let (mut expected, mut stored) = (string, Stored::new());
            save(&Chunks::of(&expected), &mut stored);
            for (at, bytes) in writes.iter().filter(|(_, bytes)| !bytes.is_empty()) {
                let range = *at..at + bytes.len();
                let mut chunks = open(&stored, &range);
                let known = range.start.min(expected.len())..range.end.min(expected.len());
                let found = chunks.read(range.clone()).to_vec();
                prop_assert_eq!(found, &expected[known]);
                chunks.write(*at, bytes);
                overwrite(&mut expected, *at, bytes);
                prop_assert_eq!(chunks.length(), expected.len());
                let found = chunks.read(range).to_vec();
                prop_assert_eq!(&found, bytes);
                save(&chunks, &mut stored);
                let joined = join_all(&stored);
                prop_assert_eq!(joined.as_ref(), Some(&expected));
            }
        }
    }
}
