//! Tests that large values survive being dumped and loaded again.

use aryavarth::{WriteBatch, WriteEffect};

use super::*;
use crate::rdb::{self, EntryId, Format, HashField, RdbItem, RdbWriter, StreamEntry};

const LATER: u64 = 1 << 45;

/// Creates a store with a single key whose value is stored as one record per element.
fn store_with(object: Object) -> KvStore {
    let store = KvStore::in_memory().unwrap();
    store.keyspace_with_number(ELEMENTS.number, ELEMENTS.name, Keyspace::ordered()).unwrap();
    let id = CollectionId::new(Slot::for_key(b"key"), 7);
    let mut batch = WriteBatch::new();
    let tag = object.value_type().root_tag();
    let mut root = id.encode_plain_root().to_vec();
    batch.in_keyspace(ELEMENTS.number);
    match types::pack(object).unwrap() {
        (ValueTag::PLAIN, bytes) => {
            let chunks = (0_u64..).step_by(4096).zip(bytes.chunks(4096));
            for (at, chunk) in chunks.filter(|(_, chunk)| chunk.iter().any(|byte| *byte > 0)) {
                batch.set(id.element_key(CollectionPart::Chunks, &at.to_be_bytes()), chunk);
            }
        }
        (tag, bytes) => {
            let mut put = |part, suffix: &[u8], value: &[u8]| {
                _ = batch.set(id.element_key(part, suffix), value)
            };
            root = types::split_into_elements(tag, &bytes, &mut put).unwrap().encode_root(id);
        }
    }
    batch.in_keyspace(store.number());
    batch.push(b"key", WriteEffect::Set { value: &root, tag, expires_at: Some(UnixMillis(LATER)) });
    store.write(&batch).unwrap();
    store
}

/// Returns a value of about 3 MB for each type.
fn large_values() -> Vec<Object> {
    let texts = || (0..300_u64).map(|number| (number, format!("{number:010000}").into_bytes()));
    let field = |(number, value): (u64, Vec<u8>)| {
        let expires_at = number.is_multiple_of(3).then_some(LATER - number);
        HashField { name: format!("{number:03}").into_bytes(), value, expires_at }
    };
    let entry = |(number, text)| StreamEntry {
        id: EntryId::new(number + 1, 0),
        fields: vec![(b"f".to_vec(), text)],
    };
    let group = rdb::ConsumerGroup {
        name: b"group".to_vec(),
        last_id: EntryId::new(2, 0),
        entries_read: Some(2),
        consumers: vec![rdb::Consumer { name: b"ann".to_vec(), seen_at: 5, active_at: Some(5) }],
        pending: vec![rdb::PendingEntry {
            id: EntryId::new(2, 0),
            consumer: 0,
            delivered_at: 5,
            deliveries: 1,
        }],
    };
    vec![
        Object::String([vec![1; 5000], vec![0; 3 << 20], vec![2; 10]].concat()),
        Object::List(texts().map(|(_, text)| text).collect()),
        Object::Set(texts().map(|(_, text)| text).collect()),
        Object::SortedSet(texts().map(|(number, text)| (text, number as f64)).collect()),
        Object::Hash(texts().map(field).collect()),
        stream_with_divided_blocks(),
        Object::Stream(rdb::Stream {
            entries: texts().map(entry).collect(),
            last_id: EntryId::new(400, 0),
            max_deleted_id: EntryId::new(400, 0),
            entries_added: 301,
            producers: None,
            groups: vec![group],
        }),
    ]
}

/// Builds a stream in which each block is stored as several elements. The dump must not split the
/// elements of one block across pieces.
fn stream_with_divided_blocks() -> Object {
    let entry = |millis| StreamEntry {
        id: EntryId::new(millis, 0),
        fields: vec![(b"f".to_vec(), vec![b'x'; 550])],
    };
    let entries = (1..=5000).map(entry).collect();
    let last_id = EntryId::new(5000, 0);
    Object::Stream(rdb::Stream { entries, last_id, entries_added: 5000, ..rdb::Stream::default() })
}

fn sorted(mut object: Object) -> Object {
    match &mut object {
        Object::Set(members) => members.sort(),
        Object::SortedSet(members) => members.sort_by(|one, other| one.0.cmp(&other.0)),
        Object::Hash(fields) => fields.sort_by(|one, other| one.name.cmp(&other.name)),
        _ => {}
    }
    object
}

#[test]
fn large_values_round_trip_in_bounded_pieces() {
    for object in large_values() {
        let name = object.value_type().name();
        let store = store_with(object.clone());
        let reader = DumpReader::new(&store).unwrap();
        let key = reader.keys(&store, ALL_SLOTS).next().unwrap().unwrap();
        let mut lengths = Vec::new();
        let mut measure = |command: aryavarth_resp::Command| {
            lengths.push(command.to_resp_bytes().len());
            Ok(())
        };
        key.emit_restore_commands(&mut measure).unwrap();
        assert!(lengths.len() > 3 && lengths.iter().all(|it| *it < 1_100_000), "{name}");
        for format in [Format::Redis7_4, Format::Valkey9] {
            let mut writer = RdbWriter::begin(Vec::new(), format, &[]).unwrap();
            writer.append_key(&key).unwrap();
            let file = writer.finish().unwrap();
            let mut file = rdb::RdbReader::open(&file[..], 1 << 30).unwrap();
            let Some(RdbItem::Entry(entry)) = file.read_item().unwrap() else { panic!("{name}") };
            let rdb::RdbValue::Object(read) = entry.value else { panic!("{name} is malformed") };
            assert!(sorted(read) == object && entry.expires_at == Some(LATER), "{name}");
            assert_eq!(file.read_item().unwrap(), None);
        }
    }
}

#[test]
fn expired_fields_are_neither_read_nor_counted() {
    let field =
        |name: &str, expires_at| HashField { name: name.into(), value: vec![0; 99], expires_at };
    let alive = vec![field("a", None), field("b", Some(LATER))];
    let store = store_with(Object::Hash([&alive[..], &[field("c", Some(5))]].concat()));
    let reader = DumpReader::new(&store).unwrap();
    let entry = store.get_entry("key").unwrap().unwrap();
    assert_eq!(reader.count_field_deadlines(&entry).unwrap(), 1);
    let DumpedValue::Whole(read) = reader.decode_key(entry).unwrap().unwrap().value else {
        panic!("large")
    };
    assert_eq!(sorted(read), Object::Hash(alive));
    assert_eq!(reader.keys(&store, 0..=0).count(), 0);
}

#[test]
fn a_packed_collection_has_a_maximum_length() {
    let store = store_with(Object::List(vec![vec![b'x'; 5000]; 3]));
    let reader = DumpReader::new(&store).unwrap();
    let root = store.get_entry("key").unwrap().unwrap();
    let pack = |limit| reader.read_packed_value(root.tag, &root.value, limit);
    let packed = pack(20_000).unwrap().unwrap();
    for limit in [packed.len() - 1, 200] {
        assert_eq!(pack(limit).unwrap_err().kind(), ErrorKind::FileTooLarge);
    }
    assert_eq!(pack(packed.len()).unwrap(), Some(packed));
    let other = CollectionId::new(Slot::for_key(b"key"), 8);
    assert_eq!(reader.read_packed_value(root.tag, &other.encode_plain_root(), 400).unwrap(), None);
}

#[test]
fn chunked_module_values_round_trip() {
    for zeros in [0, 3 << 20] {
        let object = crate::module::tests::test_module_object(
            [vec![1; 5000], vec![0; zeros], vec![2]].concat(),
        );
        let store = store_with(object.clone());
        let reader = DumpReader::new(&store).unwrap();
        let root = store.get_entry("key").unwrap().unwrap();
        let packed = reader.read_packed_value(root.tag, &root.value, usize::MAX).unwrap();
        assert!(packed == types::pack(object.clone()).ok().map(|(_, bytes)| bytes));
        assert_eq!(
            reader.read_packed_value(root.tag, &root.value, 5000).unwrap_err().kind(),
            ErrorKind::FileTooLarge
        );
        let mut writer = RdbWriter::begin(Vec::new(), Format::Redis7, &[]).unwrap();
        writer.append_key(&reader.decode_key(root).unwrap().unwrap()).unwrap();
        let file = writer.finish().unwrap();
        let mut file = rdb::RdbReader::open(&file[..], 1 << 30).unwrap();
        let Some(RdbItem::Entry(entry)) = file.read_item().unwrap() else { panic!("no key") };
        assert!(entry.value == rdb::RdbValue::Object(object) && entry.expires_at == Some(LATER));
        assert_eq!(file.read_item().unwrap(), None);
    }
}
