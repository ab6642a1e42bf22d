//! Tests the RDB reader on files written by Redis 7.0.15, and on fragments in the formats of other
//! releases.
#![allow(clippy::unwrap_used, reason = "a test may stop at the first surprise")]

use std::collections::BTreeMap;

use aryavarth_testkit::sample_in_round;
use aryavarth_types::rdb::{
    EntryId, HashField, Object, RdbEntry, RdbError, RdbItem, RdbReader, RdbValue,
    UnsupportedRdbData, is_rdb_file,
};
use aryavarth_types::validity::ValueValidationError;
use proptest::prelude::*;

const ALL_TYPES: &[u8] = include_bytes!("rdb_files/all-types.rdb");
/// The keys of `all-types.rdb`, saved with `rdbcompression no` and `rdbchecksum no`.
const UNCOMPRESSED: &[u8] = include_bytes!("rdb_files/uncompressed.rdb");
/// An RDB file that records the idle time of each key.
const IDLE: &[u8] = include_bytes!("rdb_files/idle.rdb");

const LONGEST: usize = 1 << 20;
/// A far-future deadline: 2100-01-01 in Unix milliseconds.
const FAR: u64 = 4_102_444_800_000;

fn read(bytes: &[u8], longest: usize) -> Result<Vec<RdbItem>, RdbError> {
    let mut reader = RdbReader::open(bytes, longest)?;
    let mut items = Vec::new();
    while let Some(item) = reader.read_item()? {
        items.push(item);
    }
    assert!(reader.offset() <= bytes.len() as u64);
    Ok(items)
}

/// Reads all entries of an RDB file, keyed by database number and key name.
fn entries(bytes: &[u8]) -> BTreeMap<(u64, String), RdbEntry> {
    entries_of(read(bytes, LONGEST).unwrap())
}

fn entries_of(items: Vec<RdbItem>) -> BTreeMap<(u64, String), RdbEntry> {
    let mut database = u64::MAX;
    let mut found = BTreeMap::new();
    for item in items {
        match item {
            RdbItem::Database(number) => database = number,
            RdbItem::Entry(entry) => {
                let key = String::from_utf8(entry.key.clone()).unwrap();
                found.insert((database, key), *entry);
            }
            RdbItem::Library(_) => assert_eq!(database, u64::MAX, "libraries are first"),
            RdbItem::Index(index) => panic!("{index:?}"),
            RdbItem::Dictionary(dictionary) => panic!("{dictionary:?}"),
            RdbItem::Unsupported(data) => panic!("{data}"),
            RdbItem::More(_) => panic!("the reader has no pieces"),
        }
    }
    found
}

fn texts(texts: &[&[u8]]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| text.to_vec()).collect()
}

fn field(name: &[u8], value: &[u8], expires_at: Option<u64>) -> HashField {
    HashField { name: name.to_vec(), value: value.to_vec(), expires_at }
}

#[test]
fn all_types_are_read() {
    let long = |letter: u8| vec![letter; 70];
    let expected = [
        (0, "text", Object::String(b"hello".to_vec())),
        (0, "number", Object::String(b"-70000".to_vec())),
        (0, "bytes", Object::String(b"\xff\0".to_vec())),
        (0, "repeated", Object::String(b"abc".repeat(100))),
        (0, "until", Object::String(b"soon".to_vec())),
        (0, "gone", Object::String(b"x".to_vec())),
        (0, "list", Object::List(texts(&[b"a", b"5", &long(b'x')]))),
        (0, "integers", Object::Set(texts(&[b"1", b"2", b"300000"]))),
        (
            0,
            "zset",
            Object::SortedSet(vec![
                (b"ann".to_vec(), 1.0),
                (b"bob".to_vec(), 2.5),
                (b"eve".to_vec(), f64::INFINITY),
            ]),
        ),
        (0, "skiplist", Object::SortedSet(vec![(long(b'y'), 1.0)])),
        (0, "hash", Object::Hash(vec![field(b"name", b"john", None), field(b"age", b"33", None)])),
        (0, "table", Object::Hash(vec![field(b"long", &long(b'z'), None)])),
        (3, "third", Object::String(b"3".to_vec())),
        (3, "h3", Object::Hash(vec![field(b"f", b"v", None)])),
    ];
    for bytes in [ALL_TYPES, UNCOMPRESSED] {
        let found = entries(bytes);
        assert_eq!(found.len(), expected.len() + 2, "also a set and a stream");
        for (database, key, object) in &expected {
            let entry = &found[&(*database, (*key).to_owned())];
            assert_eq!(entry.value, RdbValue::Object(object.clone()), "{key}");
            match *key {
                "until" => assert_eq!(entry.expires_at, Some(FAR)),
                "gone" => assert!(entry.expires_at.is_some_and(|at| at < FAR)),
                _ => assert_eq!(entry.expires_at, None, "{key}"),
            }
        }
        // Redis writes the members of this set in any order.
        let RdbValue::Object(Object::Set(mut set)) = found[&(0, "set".to_owned())].value.clone()
        else {
            panic!("not a set")
        };
        set.sort();
        assert_eq!(set, texts(&[b"a", b"\xff"]));
        let RdbValue::Object(Object::Stream(stream)) = &found[&(0, "stream".to_owned())].value
        else {
            panic!("not a stream")
        };
        let ids: Vec<EntryId> = stream.entries.iter().map(|entry| entry.id).collect();
        assert_eq!(ids, [EntryId::new(1, 1), EntryId::new(5, 0)]);
        assert_eq!((stream.max_deleted_id, stream.entries_added), (EntryId::new(1, 2), 3));
        let group = &stream.groups[0];
        assert_eq!((&group.name[..], &group.consumers[0].name[..]), (&b"group"[..], &b"ann"[..]));
        assert_eq!((group.pending[0].delivered_at, group.pending[0].deliveries), (1000, 3));
    }
}

#[test]
fn files_with_libraries_and_idle_times_are_read() {
    let first = read(ALL_TYPES, LONGEST).unwrap().remove(0);
    assert!(matches!(first, RdbItem::Library(code) if code.starts_with(b"#!lua name=mylib\n")));
    let found = entries(IDLE);
    assert_eq!(found[&(0, "a".to_owned())].expires_at, None);
    assert_eq!(found[&(0, "b".to_owned())].expires_at, Some(FAR));
}

/// Builds an RDB file from `items`, followed by a sentinel key named `end` and a zero checksum.
fn file(header: &[u8], items: &[u8]) -> Vec<u8> {
    [header, items, b"\0\x03end\x01v\xff", &[0; 8]].concat()
}

/// Reads the values in `items`, asserting that the sentinel key after them is reached.
fn values(header: &[u8], items: &[u8]) -> Vec<RdbValue> {
    values_of(read(&file(header, items), LONGEST).unwrap())
}

fn values_of(items: Vec<RdbItem>) -> Vec<RdbValue> {
    let mut entries: Vec<RdbEntry> = items
        .into_iter()
        .map(|item| match item {
            RdbItem::Entry(entry) => *entry,
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(entries.pop().unwrap().key, b"end");
    entries.into_iter().map(|entry| entry.value).collect()
}

#[test]
fn values_of_other_releases_end_where_they_should() {
    let moment = 1000_u64.to_le_bytes();
    let listpack = b"\x10\x10\0\0\0\x03\0\x81a\x02\x81x\x02\xc3\xe8\x02\xff";
    let stream = b"\0\0\x05\x03\0\0\0\0\x01\x01\x01x\0\0\0\0\x01\x01c";
    let stream = [&stream[..], &moment, &moment, b"\0"].concat();
    let producers = b"\x05\x05\x01\x01p\x01\x01i\x05\x03\0\0";
    for (number, value) in [
        (1, b"\x02\x01a\x01b".to_vec()),
        (3, b"\x03\x01a\x032.5\x01b\xfe\x01c\xff".to_vec()),
        (9, b"\x0b\x01\x03foo\x03\0bar\xff".to_vec()),
        (14, b"\x01\x0e\x0e\0\0\0\x0a\0\0\0\x01\0\0\x01a\xff".to_vec()),
        (15, b"\0\0\x05\x03\x01\x01x\0\0\0\0".to_vec()),
        (18, b"\x02\x01\x01a\x01\x01b".to_vec()),
        (21, stream.clone()),
        (22, b"\x02\0\x01a\x01b\x05\x01c\x01d".to_vec()),
        (23, listpack.to_vec()),
        (24, [&moment[..], b"\x02\0\x01a\x01b\x01\x01c\x01d"].concat()),
        (25, [&moment[..], listpack].concat()),
        (26, [&stream[..], producers].concat()),
    ] {
        let file = file(b"REDIS0013", &[&[number, 1, b'k'][..], &value].concat());
        let found = values_of(read(&file, LONGEST).unwrap());
        assert!(matches!(&found[..], [RdbValue::Object(_)]), "{number}: {found:?}");
    }
    // Valkey 9 also supports expiring fields. It stores the deadline after the value, with -1
    // meaning no expiration.
    let hash = [&b"\x16\x01k\x02\x01a\x01b"[..], &moment, b"\x01c\x01d", &[0xff; 8]].concat();
    let fields = vec![field(b"a", b"b", Some(1000)), field(b"c", b"d", None)];
    assert_eq!(values(b"VALKEY080", &hash), [RdbValue::Object(Object::Hash(fields))]);
}

#[test]
fn unknown_modules_are_reported_and_skipped() {
    let parts = b"\x02\x05\x01\x40\x50\x03abcd\x0412345678\x05\x02xy\0";
    let id = b"\x81\xbd\xe7\x2d\xa2\xbb\x1e\xb4\x01";
    let value = [&b"\x07\x01k"[..], id, parts].concat();
    let settings = [&b"\xf7"[..], id, b"\x02\x01", parts].concat();
    // Precede the key with an access frequency, cluster slot information and module metadata.
    let before = [&b"\xf9\x07\xf4\x01\x01\0\xf3\x01name"[..], parts].concat();
    let items = [&settings[..], &before, &value].concat();
    let items = read(&file(b"REDIS0013", &items), LONGEST).unwrap();
    let [RdbItem::Unsupported(data), RdbItem::Entry(entry), _, RdbItem::Unsupported(metadata)] =
        &items[..]
    else {
        panic!("{items:?}")
    };
    assert_eq!(*data, UnsupportedRdbData::ModuleData("vectorset".to_owned()));
    assert_eq!(entry.value, RdbValue::Unsupported("vectorset".to_owned()));
    assert_eq!(*metadata, UnsupportedRdbData::KeyMetadata(1));
}

#[test]
fn unknown_search_indexes_are_reported_unless_there_are_none() {
    let indexes = b"\xf7\x81\x7e\xdf\xe2\x9d\xd7\xb1\xd0\x18\x02\x01";
    let two = [&indexes[..], b"\x02\x02\x05\x01a\x05\x01b\0"].concat();
    let items = read(&file(b"REDIS0012", &two), LONGEST).unwrap();
    assert_eq!(
        items[0],
        RdbItem::Unsupported(UnsupportedRdbData::SearchIndexes { count: 2, version: 24 })
    );
    assert_eq!(values(b"REDIS0012", &[&indexes[..], b"\x02\0\0"].concat()), []);
}

#[test]
fn a_slot_import_is_reported_and_skipped() {
    let items = read(&file(b"VALKEY080", b"\xf3\x03job\x02\0\x05\x07\x40\x80"), LONGEST).unwrap();
    assert!(matches!(
        items[..],
        [RdbItem::Unsupported(UnsupportedRdbData::SlotImport), RdbItem::Entry(_)]
    ));
}

#[test]
fn a_short_value_with_many_elements_has_limited_memory() {
    // A list of 65,536 empty items.
    let list = [&b"\x01\x01k\x80\0\x01\0\0"[..], &[0; 1 << 16]].concat();
    let file = file(b"REDIS0009", &list);
    let is_too_long = |memory| {
        let item = RdbReader::open(&file[..], LONGEST)
            .unwrap()
            .with_memory_limit(memory)
            .read_item()
            .unwrap();
        matches!(item, Some(RdbItem::Entry(entry)) if entry.value == RdbValue::TooLong)
    };
    assert_eq!([2 << 20, 8 << 20].map(is_too_long), [true, false]);
}

#[test]
fn long_and_malformed_values_are_skipped() {
    let long = [&b"\0\x01k\x7f\xff"[..], &[b'x'; 0x3fff]].concat();
    let items = read(&file(b"REDIS0009", &long), 100).unwrap();
    assert!(
        matches!(&items[0], RdbItem::Entry(it) if matches!(**it, RdbEntry { value: RdbValue::TooLong, .. }))
    );
    assert_eq!(items.len(), 2);
    for (bytes, value) in [
        (&b"\x01\x01k\0"[..], RdbValue::Invalid(ValueValidationError::Empty)),
        (b"\x10\x01k\x01a", RdbValue::Malformed),
        (b"\x02\x01k\x02\x01a\x01a", RdbValue::Invalid(ValueValidationError::RepeatedName)),
    ] {
        assert_eq!(values(b"REDIS0009", bytes), [value]);
    }
}

#[test]
fn old_deadlines_are_in_seconds() {
    let items = read(&file(b"REDIS0006", b"\xfd\x02\0\0\0\0\x01k\x01v"), LONGEST).unwrap();
    assert!(
        matches!(&items[0], RdbItem::Entry(it) if matches!(**it, RdbEntry { expires_at: Some(2000), .. }))
    );
    assert!(
        matches!(&items[1], RdbItem::Entry(it) if matches!(**it, RdbEntry { expires_at: None, .. }))
    );
}

/// Uses a file in the Redis 2.4 format, which contains a zipmap and has no checksum.
#[test]
fn old_files_have_no_checksum() {
    let old = b"REDIS0002\xfe\0\x09\x01h\x07\x01\x01f\x01\0v\xff\x00\x01k\x01v\xff";
    let items = read(old, LONGEST).unwrap();
    let hash = Object::Hash(vec![field(b"f", b"v", None)]);
    let expected = [(b"h", hash), (b"k", Object::String(b"v".to_vec()))];
    let expected = expected.map(|(key, object)| {
        let key = key.to_vec();
        let value = RdbValue::Object(object);
        RdbItem::Entry(Box::new(RdbEntry { key, value, expires_at: None }))
    });
    assert_eq!(items, [&[RdbItem::Database(0)][..], &expected].concat());
    // A checksummed file whose version was corrupted to an older one must be rejected.
    for version in [b"REDIS0002", b"REDIS0004"] {
        let changed = [&version[..], &file(b"REDIS0011", b"")[9..]].concat();
        assert!(read(&changed, LONGEST).is_err());
    }
    let error = read(&[&b"REDIS0005"[..], &old[9..]].concat(), LONGEST).unwrap_err();
    assert!(matches!(error, RdbError::Truncated { .. }), "{error}");
}

#[test]
fn files_of_other_kinds_are_refused() {
    assert!(is_rdb_file(ALL_TYPES) && is_rdb_file(b"VALKEY080") && is_rdb_file(b"REDIS0013"));
    for start in [&b""[..], b"REDIS", b"REDIS is", b"REDIS+011", b"VALKEY", b"VALKEY is"] {
        assert!(!is_rdb_file(start), "{}", start.escape_ascii());
    }
    assert!(matches!(read(b"{\"cmd\":\"Set\"}", LONGEST), Err(RdbError::Foreign)));
    for (number, header) in [(6, b"REDIS0011"), (29, b"REDIS0014"), (24, b"VALKEY080")] {
        let error = read(&file(header, &[number, 1, b'k']), LONGEST).unwrap_err();
        assert!(matches!(error, RdbError::Unknown { offset: 9, .. }), "{error}");
    }
    let base = b"\xfa\x08aof-base\xc0\x01";
    let error = read(&file(b"REDIS0011", base), LONGEST).unwrap_err();
    assert!(matches!(error, RdbError::AppendOnly), "{error}");
}

#[test]
fn every_truncation_is_detected() {
    for bytes in [ALL_TYPES, UNCOMPRESSED, IDLE] {
        for end in 0..bytes.len() {
            let error = read(&bytes[..end], LONGEST).unwrap_err();
            let is_at_end = matches!(error, RdbError::Truncated { offset } if offset == end as u64);
            assert!(is_at_end, "{end} bytes: {error}");
        }
    }
}

#[test]
fn every_flipped_bit_is_found() {
    for place in 0..ALL_TYPES.len() {
        for bit in sample_in_round(0..8, 8, place as u64) {
            let mut corrupt = ALL_TYPES.to_vec();
            corrupt[place] ^= 1 << bit;
            assert!(read(&corrupt, LONGEST).is_err(), "bit {bit} of byte {place}");
        }
    }
}

proptest! {
    #[test]
    fn arbitrary_input_does_not_panic(items in prop::collection::vec(any::<u8>(), 0..200), version in 1..14) {
        let header = format!("REDIS{version:04}");
        let _ = read(&file(header.as_bytes(), &items), LONGEST);
        let _ = read(&file(b"VALKEY080", &items), LONGEST);
    }
}

#[test]
fn released_entries_of_redis_8_8_can_be_claimed_at_once() {
    let items = read(include_bytes!("rdb_files/redis-8.8.rdb"), LONGEST).unwrap();
    let found = entries_of(items);
    assert_eq!(found.len(), 2);
    let RdbValue::Object(Object::Stream(stream)) = &found[&(0, "s".to_owned())].value else {
        panic!("no stream");
    };
    let [used, unused] = &stream.groups[..] else { panic!("not two groups") };
    let pending = used.pending.iter().map(|entry| {
        (entry.id.millis, &used.consumers[entry.consumer].name[..], entry.delivered_at < 2)
    });
    let expected = [(1, &b""[..], true), (2, b"ann", false), (3, b"", true)];
    assert_eq!(pending.collect::<Vec<_>>(), expected);
    assert!(unused.consumers.is_empty());
}
