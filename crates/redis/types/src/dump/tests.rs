//! Tests that large values survive being dumped and loaded again.

use aryavarth::{WriteBatch, WriteEffect};

use super::*;
use crate::rdb::{self, EntryId, Format, HashField, RdbItem, RdbWriter, StreamEntry};
use crate::stream::{Groups, IdempotentMessage, IdempotentProducers, StreamId};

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

/// Returns a stream whose groups and producers exceed one piece. Its consumers are interleaved, one
/// of them owns half of the pending entries, and the nameless one holds released entries.
fn stream_with_large_state() -> rdb::Stream {
    let consumer = |number: u64| match number {
        0 => rdb::Consumer { name: Vec::new(), seen_at: 0, active_at: None },
        _ => rdb::Consumer {
            name: format!("consumer {number:030}").into_bytes(),
            seen_at: number,
            active_at: Some(number),
        },
    };
    let pending = |number: u64| rdb::PendingEntry {
        id: EntryId::new(number + 1, 7),
        consumer: if number % 2 == 1 { 101 } else { number as usize % 200 },
        delivered_at: if number.is_multiple_of(200) { 24 - number / 200 } else { LATER + number },
        deliveries: number,
    };
    let group = |number: u8| rdb::ConsumerGroup {
        consumers: (0..200).map(consumer).collect(),
        pending: (0..5000).map(pending).collect(),
        ..rdb::ConsumerGroup::empty(vec![b'a' + number], EntryId::new(5000, 7), Some(5000))
    };
    let message = |number: u64| {
        let producer = format!("producer {:02}", number % 30).into_bytes();
        let name = format!("message {number}").into_bytes();
        (IdempotentMessage { producer, name }, StreamId::new(LATER, number))
    };
    let ids = (0..1500).map(message).collect();
    let producers = IdempotentProducers { ids, added: 1500, duplicates: 2, ..Default::default() };
    rdb::Stream {
        last_id: EntryId::new(5000, 7),
        groups: (0..4).map(group).collect(),
        producers: Some(Box::new(producers)),
        ..rdb::Stream::default()
    }
}

fn rdb_file_of(key: &DumpedKey<'_>, format: Format) -> Vec<u8> {
    let mut writer = RdbWriter::begin(Vec::new(), format, &[]).unwrap();
    writer.append_key(key).unwrap();
    writer.finish().unwrap()
}

/// Returns the pieces of the values in `file`, which is read with 2 MiB of memory.
fn pieces_of(file: &[u8]) -> Vec<rdb::RdbValue> {
    let reader = rdb::RdbReader::open(file, 1 << 30).unwrap().with_memory_limit(2 << 20);
    let mut reader = reader.with_chunked_reading(|| Ok(io::Cursor::new(Vec::<u8>::new())));
    let mut pieces = Vec::new();
    while let Some(RdbItem::Entry(entry) | RdbItem::More(entry)) = reader.read_item().unwrap() {
        pieces.push(entry.value);
    }
    pieces
}

/// Asserts that the fragments among `commands` are small, and that they add up to `expected`.
fn assert_fragments_restore(commands: &[aryavarth_resp::Command], expected: &rdb::Stream) {
    let mut groups = Groups::new();
    let mut producers = IdempotentProducers::default();
    for command in commands {
        let bytes = command.to_resp_bytes();
        let Some(start) = bytes.strip_suffix(b"\r\n$11\r\nMERGEGROUPS\r\n") else { continue };
        let payload = start.splitn(9, |byte| *byte == b'\n').nth(8).unwrap();
        assert!(payload.len() < 100_000);
        let Ok(Object::Stream(fragment)) = rdb::decode(payload, usize::MAX) else { panic!() };
        for part in &fragment.groups {
            let group = groups.entry(part.name.clone()).or_default();
            group.last_id = StreamId::new(part.last_id.millis, part.last_id.number);
            group.entries_read = part.entries_read;
            group.merge_fragment(part);
        }
        if let Some(mut part) = fragment.producers {
            part.ids.append(&mut producers.ids);
            producers = *part;
        }
    }
    let (_, packed) = types::pack(Object::Stream(expected.clone())).unwrap();
    assert!(Stream::parse(&packed).unwrap().groups() == Some(groups));
    assert!(expected.producers.as_deref() == Some(&producers));
}

#[test]
fn large_stream_state_is_saved_backed_up_and_loaded_in_fragments() {
    let stream = stream_with_large_state();
    let store = store_with(Object::Stream(stream.clone()));
    let reader = DumpReader::new(&store).unwrap();
    let key = reader.keys(&store, ALL_SLOTS).next().unwrap().unwrap();
    assert!(matches!(key.value, DumpedValue::Large(_)));
    let value = DumpedValue::Whole(Object::Stream(stream.clone()));
    let whole = DumpedKey { name: key.name.clone(), expires_at: key.expires_at, value };
    for format in [Format::Redis6, Format::Redis7, Format::Redis8_6] {
        assert!(rdb_file_of(&key, format) == rdb_file_of(&whole, format));
    }

    let mut commands = Vec::new();
    let mut collect = |command: aryavarth_resp::Command| {
        commands.push(command);
        Ok(())
    };
    key.emit_restore_commands(&mut collect).unwrap();
    assert_fragments_restore(&commands, &stream);

    commands.clear();
    for piece in pieces_of(&rdb_file_of(&whole, Format::Redis8_6)) {
        match piece {
            rdb::RdbValue::Commands(more) => commands.extend(more),
            other => assert!(matches!(other, rdb::RdbValue::Object(_)), "{other:?}"),
        }
    }
    assert_fragments_restore(&commands, &stream);
}

#[test]
fn inconsistent_large_stream_state_is_reported_as_malformed() {
    let defects: [fn(&mut rdb::ConsumerGroup); 4] = [
        |group| group.name = b"a".to_vec(),
        |group| group.consumers[1].name.clear(),
        |group| group.pending.swap(3, 4),
        |group| group.pending[3].consumer = 999,
    ];
    for defect in defects {
        let mut stream = stream_with_large_state();
        defect(&mut stream.groups[1]);
        let value = DumpedValue::Whole(Object::Stream(stream));
        let key = DumpedKey { name: b"key".to_vec(), expires_at: None, value };
        let pieces = pieces_of(&rdb_file_of(&key, Format::Redis8_6));
        assert!(pieces.len() > 2 && pieces.last() == Some(&rdb::RdbValue::Malformed));
    }
}
