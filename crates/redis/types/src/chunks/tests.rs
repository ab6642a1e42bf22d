//! Tests chunked and fragmented strings against a plain byte vector as the model.

use std::collections::BTreeMap;
use std::ops::Range;

use aryavarth_topology::Slot;
use proptest::prelude::*;

use super::*;
use crate::elements::{CollectionId, CollectionPart};
use crate::range::overwrite;

/// The chunks in a store, by position.
type Stored = BTreeMap<usize, Vec<u8>>;

fn element(position: usize, value: &[u8]) -> Element {
    let id = CollectionId::new(Slot::for_key(b"key"), 1);
    Element {
        key: id.element_key(CollectionPart::Chunks, &chunk_key_suffix(position)),
        value: value.to_vec(),
    }
}

fn save<'a>(changed: impl IntoIterator<Item = ChangedChunk<'a>>, stored: &mut Stored) {
    for ChangedChunk { position, bytes, is_stored } in changed {
        assert_eq!(stored.insert(position, bytes.to_vec()).is_some(), is_stored);
    }
}

fn join_all(stored: &Stored) -> Option<Vec<u8>> {
    join_chunks(&mut stored.iter().map(|(position, chunk)| element(*position, chunk)))
}

fn load(chunks: &mut PartiallyLoadedString, stored: &Stored, bytes: &Range<usize>) {
    let Range { start, end } = chunks.unloaded_range(bytes);
    let needed = stored.range(..end).filter(|(first, chunk)| *first + chunk.len() > start);
    needed.for_each(|(first, chunk)| chunks.insert(*first, chunk));
}

#[test]
fn a_change_writes_one_unit_after_its_extent_was_split() {
    let mut stored = Stored::new();
    let mut length = 2 * EXTENT + 1100;
    save(PartiallyLoadedString::from_bytes(&vec![7; length], EXTENT).changed_chunks(), &mut stored);
    for (at, records, bytes) in
        [(5000, 32, EXTENT), (9000, 1, UNIT), (9000, 0, 0), (length, 2, 1101), (length + 1, 1, 78)]
    {
        let mut chunks = PartiallyLoadedString::new_unloaded(length);
        load(&mut chunks, &stored, &(at..at + 1));
        chunks.write(at, b"x");
        assert_eq!(
            (chunks.changed_chunks().count(), chunks.changed_byte_count()),
            (records, bytes)
        );
        save(chunks.changed_chunks(), &mut stored);
        length = chunks.length();
    }
}

#[test]
fn zeros_take_no_chunks() {
    let mut string = vec![0; 100 * PAGE];
    assert_eq!(split_into_chunks(&string, PAGE).count(), 1);
    string[PAGE] = 1;
    let mut chunks = PartiallyLoadedString::from_bytes(&string, PAGE);
    chunks.write(10_000 * PAGE, b"x");
    assert_eq!(chunks.changed_chunks().count(), 3);
    assert_eq!(chunks.read(PAGE..PAGE + 2), [1, 0]);
}

#[test]
fn malformed_chunks_are_refused() {
    for chunks in [
        vec![element(1, b"x")],
        vec![element(MAX_VALUE_LENGTH, b"x")],
        vec![element(0, b"")],
        vec![element(0, &[1; EXTENT + 1])],
        vec![element(UNIT, &[1; EXTENT])],
        vec![element(0, &[1; UNIT + 1]), element(UNIT, b"x")],
        vec![element(fragments::FRAGMENT_POSITIONS.start, &[1; PAGE])],
        vec![element(fragments::FRAGMENT_POSITIONS.end, b"x")],
        vec![],
    ] {
        assert_eq!(join_chunks(&mut chunks.into_iter()), None);
    }
}

proptest! {
    #[test]
    fn chunks_are_like_a_vector(
        length in 1..3 * EXTENT,
        cut_into in prop::sample::select(&[UNIT, PAGE, EXTENT][..]),
        writes in prop::collection::vec(
            (0..4 * EXTENT, prop_oneof![1..2 * UNIT, 1..2 * EXTENT], 0..3_u8),
            0..24,
        ),
    ) {
        let mut expected = vec![1; length];
        let mut stored = Stored::new();
        save(PartiallyLoadedString::from_bytes(&expected, cut_into).changed_chunks(), &mut stored);
        for command in writes.chunks(3) {
            let mut chunks = PartiallyLoadedString::new_unloaded(expected.len());
            for &(at, length, byte) in command {
                let range = at..at + length;
                let bytes = vec![byte; length];
                load(&mut chunks, &stored, &range);
                let known = range.start.min(expected.len())..range.end.min(expected.len());
                prop_assert_eq!(chunks.read(range.clone()), &expected[known]);
                chunks.write(at, &bytes);
                overwrite(&mut expected, at, &bytes);
                prop_assert_eq!((chunks.length(), chunks.read(range)), (expected.len(), bytes));
            }
            save(chunks.changed_chunks(), &mut stored);
            prop_assert_eq!(&join_all(&stored).unwrap(), &expected);
        }
    }

    #[test]
    fn fragments_are_like_a_vector(
        splices in prop::collection::vec((0..4000_usize, 0..900_usize, 20..900_usize, 0..3_u8), 1..9),
    ) {
        let mut old = vec![1; 1000];
        let mut stored = Stored::new();
        for (at, removed, added, byte) in splices {
            let mut new = old.clone();
            let at = at % old.len();
            drop(new.splice(at..old.len().min(at + removed), vec![byte; added]));
            let ranges = stored.values().scan(0, |end, fragment| {
                *end += fragment.len();
                Some(*end - fragment.len()..*end)
            });
            let ranges: Vec<_> = ranges.collect();
            save(fragments::changed_fragments(&old, &ranges, &new).unwrap(), &mut stored);
            prop_assert_eq!(&join_all(&stored).unwrap(), &new);
            old = new;
        }
    }
}
