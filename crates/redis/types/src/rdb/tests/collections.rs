//! Tests the RDB encoding of collections. The payloads were produced by Redis 7.0.15 and 6.2.14, or
//! built by hand from the source of other releases.

use proptest::prelude::*;

use super::*;
use crate::listpack::{self, ListpackItem};

fn bytes(text: &str) -> Vec<u8> {
    text.as_bytes().to_vec()
}

fn all(texts: &[&str]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| bytes(text)).collect()
}

fn fields(pairs: &[(&str, &str)]) -> Object {
    let field = |(name, value): &(&str, &str)| {
        let name = bytes(name);
        let value = bytes(value);
        HashField { name, value, expires_at: None }
    };
    Object::Hash(pairs.iter().map(field).collect())
}

fn scores(pairs: &[(&str, f64)]) -> Object {
    Object::SortedSet(pairs.iter().map(|(member, score)| (bytes(member), *score)).collect())
}

fn read(payload: &str) -> Object {
    decode(&from_hex(payload), LONGEST).unwrap()
}

#[test]
fn collections_of_redis_are_read() {
    let long = "x".repeat(70);
    let list = Object::List(all(&["a", "-5", "1000000", &long]));
    assert_eq!(
        read(
            "120102c31b405b135b0000000400816102dffb02f240420f04e04678e03c000148ff0a00216f33ceaa520e\
             9d"
        ),
        list
    );
    assert_eq!(
        read(
            "0e01c320405f045f00000015200310040000016103fefb03f040420f05404678e03b000178ff0900463af7\
             1cf41bc4c6"
        ),
        list
    );
    let integers = Object::Set(all(&["-2", "1", "40000", "5000000000"]));
    for payload in [
        "0b280800000004000000feffffffffffffff0100000000000000409c00000000000000f2052a010000000a0081\
         fd2919110543ab",
        "0bc32228040800000004200301feff80000001200b400001409c4005200002f2052a2013000009001125afcbfe\
         4f31bc",
    ] {
        assert_eq!(read(payload), integers);
    }
    assert_eq!(read("0203c007016201610a00039469d4e73b803f"), Object::Set(all(&["7", "b", "a"])));
    let hash = fields(&[("f", "v"), ("n", "12")]);
    assert_eq!(read("1012120000000400816602817602816e020c01ff0a0001369481d35b8974"), hash);
    let ziplist = "0d161600000013000000040000016603017603016e03fdff0900622ff178b338a428";
    assert_eq!(read(ziplist), hash);
    let sorted = scores(&[("7", -7.0), ("a", 1.0), ("b", 2.5), ("c", f64::INFINITY)]);
    for payload in [
        "11212100000008000701dff902816102010181620283322e350481630283696e6604ff0a0013b29611a701bc28",
        "0c25250000001f000000080000f802fef903016103f20201620303322e350501630303696e66ff0900cc2755896c\
         a43d7a",
    ] {
        assert_eq!(read(payload), sorted);
    }
    assert_eq!(
        read(
            "0502c3094041016161e03400016161000000000000f03f0162000000000000f0ff0a00cebae126a5113587"
        ),
        scores(&[(&"a".repeat(65), 1.0), ("b", f64::NEG_INFINITY)])
    );
}

/// Returns a stream with three entries, all pending for the two consumers of one group.
fn stream() -> Stream {
    let id = EntryId::new;
    let entry = |id, pairs: &[(&str, &str)]| {
        let fields = pairs.iter().map(|(name, value)| (bytes(name), bytes(value)));
        StreamEntry { id, fields: fields.collect() }
    };
    let consumer = |name: &str| {
        let seen_at = 1_797_839_261_486;
        Consumer { name: bytes(name), seen_at, active_at: Some(seen_at) }
    };
    let pending = |id, consumer, delivered_at, deliveries| PendingEntry {
        id,
        consumer,
        delivered_at,
        deliveries,
    };
    Stream {
        entries: [
            entry(id(1, 1), &[("a", "1"), ("b", "2")]),
            entry(id(1, 2), &[("a", "x"), ("b", "yy")]),
            entry(id(5, 0), &[("other", "-70000")]),
        ]
        .into_iter()
        .collect(),
        last_id: id(5, 0),
        max_deleted_id: id(0, 0),
        entries_added: 3,
        producers: None,
        groups: vec![ConsumerGroup {
            name: bytes("g"),
            last_id: id(5, 0),
            entries_read: Some(3),
            consumers: vec![consumer("bob"), consumer("eve")],
            pending: vec![
                pending(id(1, 1), 0, 1000, 3),
                pending(id(1, 2), 0, 2000, 300),
                pending(id(5, 0), 1, 3000, 1),
            ],
        }],
    }
}

/// The `DUMP` payload that Redis 7.0 produced for the sample stream.
const STREAM: &str = "\
    130110000000000000000100000000000000014047470000001900030100010201816102816202000102010001000101\
    010201050102010001010181780282797903050100010401dfff020101856f7468657206f290eefe040601ff03050001\
    010000030101670500030300000000000000010000000000000001e80300000000000003000000000000000100000000\
    00000002d007000000000000412c00000000000000050000000000000000b80b000000000000010203626f622e0f9297\
    a2010000020000000000000001000000000000000100000000000000010000000000000002036576652e0f9297a20100\
    0001000000000000000500000000000000000a000f978f6edaaedb61";

#[test]
fn a_stream_is_read_and_written_as_by_redis() {
    let payload = from_hex(STREAM);
    assert_eq!(decode(&payload, LONGEST), Ok(Object::Stream(stream())));
    assert_eq!(encode(&Object::Stream(stream())), payload);
}

#[test]
fn a_stream_without_entries_has_its_last_id() {
    let payload = "13000005030000050301010178000081ffffffffffffffff00000a0016935820aa3e2f31";
    let group = ConsumerGroup {
        name: bytes("x"),
        last_id: EntryId::default(),
        entries_read: None,
        consumers: Vec::new(),
        pending: Vec::new(),
    };
    let id = EntryId::new(5, 3);
    let stream = Stream {
        entries: StreamEntries::default(),
        last_id: id,
        max_deleted_id: id,
        entries_added: 1,
        producers: None,
        groups: vec![group.clone()],
    };
    assert_eq!(read(payload), Object::Stream(stream.clone()));
    assert_eq!(encode(&Object::Stream(stream)), from_hex(payload));
    let old = "0f000005030101780000000009000b0f32e901945218";
    let groups = vec![ConsumerGroup { entries_read: Some(0), ..group }];
    let stream = Stream { last_id: id, groups, ..Stream::default() };
    assert_eq!(read(old), Object::Stream(stream));
}

/// Redis 7.2 added the time at which a consumer was last active.
#[test]
fn streams_of_redis_7_2_are_read() {
    let mut expected = stream();
    let group = &mut expected.groups[0];
    group.consumers.truncate(1);
    group.consumers[0].active_at = None;
    group.pending.clear();
    let mut body = encode(&Object::Stream(expected.clone()));
    body.truncate(body.len() - 10);
    body[0] = read::kind::STREAM_3;
    // Insert the last active time just before the only consumer's pending entry count.
    body.splice(body.len() - 1..body.len() - 1, [0xff; 8]);
    assert_eq!(decode(&sealed(&body, 11), LONGEST), Ok(Object::Stream(expected)));
}

/// Each payload encodes the same hash, with one persistent field followed by one that expires.
#[test]
fn hashes_of_redis_7_4_are_read() {
    let field =
        |name, value, expires_at| HashField { name: bytes(name), value: bytes(value), expires_at };
    let expected = Object::Hash(vec![field("a", "1", None), field("b", "x", Some(1000))]);
    let listpack = b"\x12\0\0\0\x06\0\x81a\x02\x01\x01\0\x01\x81b\x02\x81x\x02\xc3\xe8\x02\xff";
    let mut listpack = listpack.to_vec();
    listpack[0] = listpack.len() as u8;
    let string = [&[listpack.len() as u8][..], &listpack].concat();
    let first = 1000_u64.to_le_bytes();
    for body in [
        [&[22][..], b"\x02\0\x01a\xc0\x01\x43\xe8\x01b\x01x"].concat(),
        [&[23][..], &string].concat(),
        [&[24][..], &first, b"\x02\0\x01a\xc0\x01\x01\x01b\x01x"].concat(),
        [&[25][..], &first, &string].concat(),
    ] {
        assert_eq!(decode(&sealed(&body, 12), LONGEST).as_ref(), Ok(&expected), "{}", body[0]);
    }
    assert_eq!(decode(&encode(&expected), LONGEST), Ok(expected));
}

#[test]
fn old_and_rare_forms_are_read() {
    let read = |body: &[u8]| decode(&sealed(body, 6), LONGEST);
    let zipmap = b"\x09\x0b\x01\x03foo\x03\0bar\xff\xff";
    // The last byte is ignored because it follows the end of the value.
    assert_eq!(read(zipmap), Ok(fields(&[("foo", "bar")])));
    let text = scores(&[("a", 2.5), ("b", f64::INFINITY), ("c", f64::NEG_INFINITY)]);
    assert_eq!(read(b"\x03\x03\x01a\x032.5\x01b\xfe\x01c\xff"), Ok(text));
    assert_eq!(read(b"\x12\x02\x01\x01a\x01\x01b"), Ok(Object::List(all(&["a", "b"]))));
    let set = b"\x14\x0c\x0c\0\0\0\x02\0\x81a\x02\x05\x01\xff";
    assert_eq!(read(set), Ok(Object::Set(all(&["a", "5"]))));
}

#[test]
fn impossible_collections_are_refused() {
    for body in [
        &b"\x01\0"[..],
        b"\x02\0",
        b"\x04\0",
        b"\x05\0",
        b"\x02\x02\x01a\x01a",
        b"\x04\x02\x01a\x01b\x01a\x01c",
        b"\x03\x01\x01a\xfd",
        b"\x03\x01\x01a\x01x",
        b"\x01\x05\x01a",
        b"\x01\x81\x7f\0\0\0\0\0\0\0\x01a",
        b"\x12\x01\x03\x01a",
        b"\x0f\0\x01\0\0\0",
    ] {
        let refused = decode(&sealed(body, 11), LONGEST);
        assert_eq!(refused, Err(DumpError::Format), "{}", body.escape_ascii());
    }
}

/// Builds a stream node whose entries all share one field name.
fn node(name: &[u8], entries: u64) -> Vec<u8> {
    let mut node = listpack::new_empty();
    let count = entries as i64;
    let value = ListpackItem::Text(b"v");
    let names = [
        ListpackItem::Integer(count),
        ListpackItem::Integer(0),
        ListpackItem::Integer(1),
        ListpackItem::Text(name),
    ];
    let entries = (0..count).flat_map(|number| {
        [
            ListpackItem::Integer(2),
            ListpackItem::Integer(0),
            ListpackItem::Integer(number),
            value,
            ListpackItem::Integer(4),
        ]
    });
    listpack::append(&mut node, names.into_iter().chain([ListpackItem::Integer(0)]).chain(entries));
    node
}

/// Decodes a payload with a budget of `memory` bytes.
fn decode_within(payload: &[u8], memory: usize) -> Result<Object, DumpError> {
    let mut left = memory;
    decode_with_memory_accounting(payload, 1 << 29, &mut |bytes| {
        left = left.saturating_sub(bytes);
        left > 0
    })
}

#[test]
fn a_short_payload_needs_little_memory() {
    let stream = |name: &[u8], entries| {
        let mut body = vec![read::kind::STREAM_2, 1];
        string::write_string(&mut body, &1_u128.to_be_bytes());
        string::write_string(&mut body, &node(name, entries));
        string::write_length(&mut body, entries);
        for number in [0, entries, 0, 1, 0, 0, entries, 0] {
            string::write_length(&mut body, number);
        }
        decode_within(&sealed(&body, 11), 64 << 20)
    };
    for (length, entries) in [(4, 50), (4, 50_000), (300_000, 100)] {
        let Ok(Object::Stream(read)) = stream(&vec![b'x'; length], entries) else {
            panic!("the node is valid")
        };
        assert_eq!(read.entries.len() as u64, entries);
    }
    // Splitting this node would copy the long field name into every new node, exceeding the budget.
    assert_eq!(stream(&[b'x'; 300_000], 50_000), Err(DumpError::Memory));
}

/// Builds a `DUMP` payload that contains a compressed listpack of zeros. `groups` is the number of
/// 3-byte sequences in the compressed data, each of which expands to 132 items.
fn zeros(groups: usize) -> Vec<u8> {
    let length = 6 + 2 + 264 * groups + 1;
    let header = (length as u32).to_le_bytes();
    let packed =
        [&[7][..], &header, &[0xff, 0xff, 0, 1], &[0xe0, 0xff, 1].repeat(groups), &[0, 0xff]]
            .concat();
    let mut body = vec![read::kind::LIST_OF_LISTPACKS, 1, 2, COMPRESSED];
    string::write_length(&mut body, packed.len() as u64);
    string::write_length(&mut body, length as u64);
    sealed(&[&body[..], &packed].concat(), 11)
}

#[test]
fn compressed_items_are_charged() {
    let payload = zeros(1000);
    for read in [decode(&payload, LONGEST), decode_within(&payload, 32 << 20)] {
        let Ok(Object::List(items)) = read else { panic!("the list is valid") };
        assert_eq!((items.len(), &items[132_000][..]), (132_001, &b"0"[..]));
    }
    assert_eq!(decode_within(&payload, 4 << 20), Err(DumpError::Memory));
}

#[test]
fn each_part_of_a_stream_is_checked() {
    let body = from_hex(STREAM);
    let body = &body[..body.len() - 10];
    let changed = |from: &[u8], to: &[u8]| {
        let place = body.windows(from.len()).position(|part| part == from).unwrap();
        let body = [&body[..place], to, &body[place + from.len()..]].concat();
        decode(&sealed(&body, 11), LONGEST).is_ok()
    };
    assert!(changed(b"bob", b"bob"));
    for (from, to) in [
        // Test a duplicate consumer name, an entry owned by two consumers, and an entry owned by
        // none.
        (&b"\x03eve"[..], &b"\x03bob"[..]),
        (b"\x01\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\0", b"\x01\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x01"),
        (b"\x01\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\0", b"\0"),
        // Corrupt the entry count, the deleted count, and the terminator after the field names.
        (b"\x19\0\x03\x01\0\x01", b"\x19\0\x02\x01\0\x01"),
        (b"\x19\0\x03\x01\0\x01", b"\x19\0\x03\x01\x01\x01"),
        (b"\x81b\x02\0\x01", b"\x81b\x02\x01\x01"),
        // Corrupt the count of listpack items at the end of an entry.
        (b"\x05\x01\x02\x01\0\x01\x01", b"\x04\x01\x02\x01\0\x01\x01"),
    ] {
        assert!(!changed(from, to), "{}", to.escape_ascii());
    }
}

fn strings() -> impl Strategy<Value = Vec<Vec<u8>>> {
    prop::collection::hash_set(prop::collection::vec(any::<u8>(), 0..90), 1..9)
        .prop_map(|strings| strings.into_iter().collect())
}

proptest! {
    #[test]
    fn collections_round_trip(strings in strings(), number in any::<i32>()) {
        let score = f64::from(number) / 3.0;
        let field = |(place, name): (usize, &Vec<u8>)| {
            let expires_at = (number % 2 == 0 && place > 0).then_some(place as u64);
            HashField { name: name.clone(), value: number.to_string().into_bytes(), expires_at }
        };
        for object in [
            Object::List(strings.clone()),
            Object::Set(strings.clone()),
            Object::SortedSet(strings.iter().map(|name| (name.clone(), score)).collect()),
            Object::Hash(strings.iter().enumerate().map(field).collect()),
        ] {
            prop_assert_eq!(decode(&encode(&object), LONGEST), Ok(object));
        }
    }

    #[test]
    fn long_streams_round_trip(lengths in prop::collection::vec(0_usize..300, 0..250)) {
        let entry = |(place, length): (usize, &usize)| {
            let name = if length % 7 == 0 { "other" } else { "name" };
            let id = EntryId::new(place as u64 / 3, place as u64 + 1);
            StreamEntry { id, fields: vec![(bytes(name), vec![b'x'; *length])] }
        };
        let entries: Vec<_> = lengths.iter().enumerate().map(entry).collect();
        let last_id = entries.last().map(|entry| entry.id).unwrap_or_default();
        let entries_added = entries.len() as u64;
        let entries = entries.into_iter().collect();
        let stream = Object::Stream(Stream { entries, last_id, entries_added, ..Stream::default() });
        prop_assert_eq!(decode(&encode(&stream), LONGEST), Ok(stream));
    }

    #[test]
    fn no_collection_makes_it_panic(kind in 0_u8..28, body: Vec<u8>) {
        let _ = decode(&sealed(&[&[kind][..], &body].concat(), 12), LONGEST);
    }
}
