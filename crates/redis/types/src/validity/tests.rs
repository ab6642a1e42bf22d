//! Tests that all formats agree on which values are valid.

use super::*;
use crate::listpack::{self, ListpackItem};
use crate::rdb::{self, EntryId, HashField};
use crate::stream::{self, StreamId};
use crate::types::{self, Collection, ValueType};

/// Returns a stream in its stored form, with one block that begins at the id 5-0.
fn stored_stream(last_id: u64, block: &[u8]) -> Vec<u8> {
    let numbers = |numbers: &[u64]| numbers.iter().flat_map(|it| it.to_le_bytes()).collect();
    let header: Vec<u8> = numbers(&[last_id, 0, 0, 0, 1]);
    [&header[..], listpack::EMPTY, &numbers(&[5, 0]), block].concat()
}

/// Builds a listpack from the space-separated `items`. A leading `'` forces an item to be stored as
/// a string.
fn block(items: &str) -> Vec<u8> {
    let mut pack = listpack::new_empty();
    let items = items.split(' ').map(|word| match word.strip_prefix('\'') {
        Some(text) => ListpackItem::Text(text.as_bytes()),
        None => ListpackItem::from_bytes(word.as_bytes()),
    });
    listpack::append(&mut pack, items);
    pack
}

/// Asserts that a stored value round-trips through every format, and returns it in decoded form.
fn read_back(value_type: ValueType, stored: &[u8]) -> Object {
    let object = types::unpack(value_type.tag(), stored).unwrap();
    assert_eq!(validate_object(&object), Ok(()));
    let admitted = types::validate_stored_value(value_type.tag(), stored.to_vec()).unwrap();
    assert_eq!(types::unpack(value_type.tag(), &admitted).as_ref(), Some(&object));
    let decoded = rdb::decode(&rdb::encode(&object), usize::MAX).unwrap();
    assert_eq!(decoded, object);
    types::pack(decoded).unwrap();
    object
}

#[test]
fn all_formats_refuse_the_same_values() {
    use ValueType::{Hash, List, Set, SortedSet, Stream};
    let stream = |last_id, items| stored_stream(last_id, &block(items));
    // The group `g` has the consumer `c`, and a pending entry with the id 0-0.
    let zero_is_pending = [&[0; 40][..], &block("g 0 0 -1 1 c 5 5 1 0 0 0 5 1")].concat();
    for (value_type, stored, defect) in [
        (Stream, zero_is_pending, ValueValidationError::UnorderedIds),
        (List, b"\0\0\0\0".to_vec(), ValueValidationError::Empty),
        (Set, b"\x01\x02\x01a\x01a".to_vec(), ValueValidationError::RepeatedName),
        (SortedSet, b"\0\x01\0\0\0\0\0\0\xf8\x7f\x01a".to_vec(), ValueValidationError::NotANumber),
        (Hash, b"\0\x02\x01\x01ab\x01\x01ac".to_vec(), ValueValidationError::RepeatedName),
        (Stream, stream(5, "1 0 0 0 2 0 0 3"), ValueValidationError::EntryWithoutFields),
        (Stream, stream(5, "1 0 1 f 0 0 0 0 0 4"), ValueValidationError::EntryWithoutFields),
        (Stream, stream(4, "1 0 1 f 0 2 0 0 v 4"), ValueValidationError::UnorderedIds),
        (Stream, stream(6, "2 0 1 f 0 2 1 0 v 4 2 0 0 v 4"), ValueValidationError::Malformed),
        // Redis 8.8 rejects an entry count that is encoded as a string.
        (Stream, stream(5, "'1 0 1 f 0 2 0 0 v 4"), ValueValidationError::Malformed),
    ] {
        let tag = value_type.tag();
        let shown = stored.escape_ascii().to_string();
        let object = types::unpack(tag, &stored).unwrap();
        assert_eq!(types::validate_stored_value(tag, stored), Err(defect), "{shown}");
        assert_eq!(validate_object(&object), Err(defect), "{shown}");
        assert!(rdb::decode(&rdb::encode(&object), usize::MAX).is_err(), "{shown}");
        assert_eq!(types::pack(object), Err(defect), "{shown}");
    }
}

#[test]
fn deleting_an_entry_without_fields_repairs_its_stream() {
    let stored = stored_stream(6, &block("2 0 1 f 0 2 0 0 v 4 0 1 0 0 4"));
    let mut stream = stream::Stream::decode(&stored).unwrap();
    assert!(stream.delete(StreamId::new(6, 0)));
    let mut repaired = Vec::new();
    stream.encode(&mut repaired);
    read_back(ValueType::Stream, &repaired);
}

/// `XSETID` can lower the last id below that of a deleted entry, which stays in its block.
#[test]
fn the_ids_of_deleted_entries_can_be_used_again() {
    let id = |millis| StreamId::new(millis, 0);
    let mut stream = stream::Stream::default();
    for millis in [1, 1000] {
        stream.append(id(millis), &[b"f", b"v"]);
    }
    stream.delete(id(1000));
    stream.set_last_id(id(1));
    // Append enough entries to fill the block that contains the deleted entry and to start a new
    // block.
    for last in 1..150 {
        let mut stored = Vec::new();
        stream.encode(&mut stored);
        let Object::Stream(copy) = read_back(ValueType::Stream, &stored) else { panic!() };
        assert!(copy.entries.iter().map(|it| it.id).eq((1..=last).map(|it| EntryId::new(it, 0))));
        assert_eq!(stream.range(id(1), id(last)).count() as u64, last);
        assert_eq!(stream.range_rev(id(1), id(last)).count() as u64, last);
        stream.append(id(last + 1), &[b"f", b"v"]);
    }
}

/// Redis 7.2 writes a three-byte trailing length after a 16,383-byte item, but Redis 8.8 accepts
/// only the two-byte form.
#[test]
fn a_padded_length_in_a_stream_is_read_but_not_written() {
    let minimal = block(&format!("1 0 1 f 0 2 0 0 {} 4", "v".repeat(16_378)));
    let (start, end) = minimal.split_at(minimal.len() - 5);
    assert_eq!(end, b"\x7f\xff\x04\x01\xff");
    let mut padded = [start, b"\0\xff\xff\x04\x01\xff"].concat();
    padded[0] += 1;
    let payload = |block| rdb::encode(&read_back(ValueType::Stream, &stored_stream(5, block)));
    assert!(payload(&padded) == payload(&minimal));
}

#[test]
fn deadlines_of_fields_are_stored_within_the_range_of_all_formats() {
    let hash = |at| {
        Object::Hash(vec![HashField {
            name: b"a".into(),
            value: b"b".into(),
            expires_at: Some(at),
        }])
    };
    for (given, stored) in [(0, 1), (u64::MAX, crate::hash::LATEST_DEADLINE)] {
        let (_, packed) = types::pack(hash(given)).unwrap();
        assert_eq!(read_back(ValueType::Hash, &packed), hash(stored));
    }
}

#[test]
fn keys_are_named_so_that_they_can_be_typed() {
    assert_eq!(format_key_for_message("clé".as_bytes()), "key \"clé\"");
    assert_eq!(format_key_for_message(b"a\xff"), "key \"a\\xff\"");
    assert!(format_key_for_message(&[b'k'; 101]).ends_with("k\"…"));
}
