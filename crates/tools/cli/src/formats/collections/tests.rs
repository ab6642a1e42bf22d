//! Tests that values of every type round-trip through JSON.

use aryavarth_types::rdb::{Consumer, ConsumerGroup, EntryId, PendingEntry, Stream, StreamEntry};
use aryavarth_types::types;
use serde_json::json;

use super::*;

const FAR: u64 = 4_102_444_800_000;

fn bytes(texts: &[&[u8]]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| text.to_vec()).collect()
}

fn field(name: &[u8], value: &[u8], expires_at: Option<u64>) -> HashField {
    HashField { name: name.to_vec(), value: value.to_vec(), expires_at }
}

fn stream() -> Stream {
    let pending = |id, consumer| PendingEntry { id, consumer, delivered_at: FAR, deliveries: 2 };
    let first = EntryId::new(1, 1);
    let second = EntryId::new(5, 0);
    let entry = |id, name: &[u8]| StreamEntry {
        id,
        fields: vec![(name.to_vec(), b"1".to_vec()), (b"a".to_vec(), b"2".to_vec())],
    };
    let consumer = |name: &[u8], active_at| Consumer { name: name.to_vec(), seen_at: 7, active_at };
    Stream {
        entries: [entry(first, b"a"), entry(second, b"\xff")].into_iter().collect(),
        last_id: EntryId::new(6, 0),
        max_deleted_id: EntryId::new(6, 0),
        entries_added: 3,
        producers: None,
        groups: vec![ConsumerGroup {
            name: b"g".to_vec(),
            last_id: second,
            entries_read: None,
            consumers: vec![consumer(b"ann", Some(8)), consumer(b"bob", None)],
            pending: vec![pending(first, 1), pending(second, 0)],
        }],
    }
}

#[test]
fn each_type_has_its_form() {
    let scores = [1.0, -2.5, f64::INFINITY, -0.0, 1e300, 0.1 + 0.2, 9_007_199_254_740_992.0];
    let scores = scores.into_iter().enumerate();
    let scores = scores.map(|(number, score)| (number.to_string().into_bytes(), score)).collect();
    let cases = [
        (Object::List(bytes(&[b"a", b"a", b"\xff"])), json!(["a", "a", { "base64": "/w==" }])),
        (Object::Set(bytes(&[b"a", b""])), json!(["a", ""])),
        (
            Object::SortedSet(scores),
            json!([
                ["0", 1],
                ["1", -2.5],
                ["2", "inf"],
                ["3", -0.0],
                ["4", 1e300],
                ["5", 0.30000000000000004],
                ["6", 9007199254740992.0]
            ]),
        ),
        (
            Object::Hash(vec![field(b"base64", b"x", None), field(b"b", b"\xff", None)]),
            json!({ "base64": "x", "b": { "base64": "/w==" } }),
        ),
        (
            Object::Hash(vec![field(b"a", b"x", None), field(b"b", b"y", Some(FAR))]),
            json!([["a", "x"], ["b", "y", FAR]]),
        ),
        (Object::Hash(vec![field(b"\xff", b"x", None)]), json!([[{ "base64": "/w==" }, "x"]])),
        (
            Object::Stream(stream()),
            json!({
                "entries": [["1-1", ["a", "1", "a", "2"]], ["5-0", [{ "base64": "/w==" }, "1", "a", "2"]]],
                "last_id": "6-0", "max_deleted_id": "6-0", "entries_added": 3,
                "groups": [{
                    "name": "g", "last_id": "5-0", "entries_read": null,
                    "consumers": [
                        { "name": "ann", "seen_at": 7, "active_at": 8, "pending": [["5-0", FAR, 2]] },
                        { "name": "bob", "seen_at": 7, "active_at": null, "pending": [["1-1", FAR, 2]] },
                    ],
                }],
            }),
        ),
    ];
    for (object, expected) in cases {
        let json = to_json(object.clone());
        assert_eq!(json, expected);
        let text = json.to_string();
        let read = from_json(object.value_type(), serde_json::from_str(&text).unwrap()).unwrap();
        // Compare hashes regardless of order, because JSON object keys are sorted and the packed
        // form is not.
        let same = match (&read, &object) {
            (Object::Hash(read), Object::Hash(fields)) => {
                read.len() == fields.len() && read.iter().all(|field| fields.contains(field))
            }
            _ => read == object,
        };
        assert!(same, "{text}: {read:?}");
        assert!(types::pack(read).is_ok(), "{text} can be stored");
    }
}

#[test]
fn errors_describe_the_problem() {
    for (value_type, json, complaint) in [
        (ValueType::List, json!(["a", 1]), "1 is not a string"),
        (ValueType::Set, json!({ "a": "b" }), "expected a sequence"),
        (ValueType::Set, json!([{ "base64": "?" }]), "not base64"),
        (ValueType::SortedSet, json!([["a", "x"]]), "\"x\" is not a score"),
        (ValueType::SortedSet, json!([["a"]]), "invalid length 1"),
        (ValueType::Hash, json!({ "a": 1 }), "1 is not a string"),
        (ValueType::Hash, json!([["a", "b", "c"]]), "u64"),
        (ValueType::Hash, json!([["a"]]), "invalid length 1"),
        (ValueType::Stream, json!({ "entries": [["x", ["a", "b"]]] }), "\"x\" is not an id"),
        (ValueType::Stream, json!({ "entries": [["1-1", ["a"]]] }), "names and values"),
        (ValueType::Stream, json!({ "entries": [] }), "missing field"),
    ] {
        let detail = from_json(value_type, json.clone()).unwrap_err();
        assert!(detail.contains(complaint), "{json}: {detail}");
    }
}
