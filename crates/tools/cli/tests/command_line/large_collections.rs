//! Tests the CLI on large values that a server has split up: collections stored as separate
//! elements, and a string stored in chunks.

use std::path::Path;

use aryavarth::{Keyspace, KeyspaceNumber, KvStore, WriteBatch, WriteEffect};
use aryavarth_testkit::{Connection, Reply};
use aryavarth_topology::{ELEMENTS, Slot};
use aryavarth_types::elements::{
    CollectionId, CollectionPart, encode_name_suffix, encode_owner, encode_position_suffix,
};
use aryavarth_types::types::ValueType;
use serde_json::{Value, json};

use crate::TestDir;

/// Creates a store containing the hash `user` and the list `queue`, in the layout that a server
/// uses for large collections.
pub fn create_store_with_collections(directory: &Path) {
    let store = KvStore::open(directory).unwrap();
    store.keyspace_with_number(ELEMENTS.number, ELEMENTS.name, Keyspace::ordered()).unwrap();
    let fields = [("name", "john"), ("city", "pune")];
    let fields = fields.map(|(name, value)| (encode_name_suffix(name.as_bytes()), value));
    let items = [(1, "a"), (2, "b")]
        .map(|(position, item)| (encode_position_suffix(position).to_vec(), item));
    write(&store, "user", (ValueType::Hash, CollectionPart::Names), &fields);
    write(&store, "queue", (ValueType::List, CollectionPart::Items), &items);
    store.close().unwrap();
}

fn write(
    store: &KvStore,
    key: &str,
    (value_type, part): (ValueType, CollectionPart),
    elements: &[(Vec<u8>, &str)],
) {
    let id = CollectionId::new(Slot::for_key(key.as_bytes()), elements.len() as u64);
    let mut batch = WriteBatch::new();
    let own = batch.in_keyspace(ELEMENTS.number);
    own.set(
        id.element_key(CollectionPart::Owner, &[]),
        encode_owner(KeyspaceNumber::DEFAULT, key.as_bytes()),
    );
    for (suffix, value) in elements {
        own.set(id.element_key(part, suffix), value);
    }
    let root = id.encode_plain_root();
    let tag = value_type.root_tag();
    let root = WriteEffect::Set { value: &root, tag, expires_at: None };
    batch.in_keyspace(KeyspaceNumber::DEFAULT).push(key.as_bytes(), root);
    store.write(&batch).unwrap();
}

fn call(connection: &mut Connection, request: &str) -> String {
    let words: Vec<&[u8]> = request.split(' ').map(str::as_bytes).collect();
    match connection.call(&words) {
        Reply::Simple(text) => format!("+{text}"),
        Reply::Integer(number) => format!(":{number}"),
        other => panic!("{request}: {other:?}"),
    }
}

/// Parses an export and sorts its records by key. Set members are sorted too, because their order
/// is unspecified.
fn records(bytes: &[u8]) -> Vec<Value> {
    let lines = std::str::from_utf8(bytes).unwrap().lines();
    let mut records: Vec<Value> = lines.map(|line| serde_json::from_str(line).unwrap()).collect();
    for record in records.iter_mut().filter(|record| record["type"] == "set") {
        record["value"].as_array_mut().unwrap().sort_by_key(Value::to_string);
    }
    records.sort_by_key(|record| record["key"].to_string());
    records
}

#[test]
fn verify_finds_a_collection_that_contradicts_itself() {
    let place = TestDir::new();
    let store = KvStore::open(place.store()).unwrap();
    store.keyspace_with_number(ELEMENTS.number, ELEMENTS.name, Keyspace::ordered()).unwrap();
    // Write a sorted set member without its entry in the score index.
    write(
        &store,
        "ranks",
        (ValueType::SortedSet, CollectionPart::Names),
        &[(encode_name_suffix(b"a"), "12345678")],
    );
    store.close().unwrap();
    let verified = place.run(&["verify"]).failure();
    let text = String::from_utf8_lossy(&verified.get_output().stdout);
    let line = "ranks\" in keyspace default: its members and its index of scores differ\n";
    assert!(text.contains(line) && text.ends_with("corrupt\n"), "{text}");
}

#[test]
fn large_collections_are_reassembled() {
    let place = TestDir::new();
    let long = "x".repeat(100);
    let server = place.serve(&[]);
    let mut connection = server.client();
    for number in 0..100 {
        call(&mut connection, &format!("HSET hash field{number} {long}"));
        call(&mut connection, &format!("RPUSH list {number} {long}"));
        call(&mut connection, &format!("SADD set {number}{long}"));
        call(&mut connection, &format!("ZADD zset {number} {number}{long}"));
    }
    let text = "y".repeat(100_000);
    assert_eq!(call(&mut connection, &format!("SETRANGE string 0 {text}")), ":100000");
    assert_eq!(call(&mut connection, "EXPIREAT hash 4102444800"), ":1");
    drop(connection);
    assert_eq!(server.terminate(), Some(0));

    let elements: u64 = place.text(&["--keyspace", "elements", "count"]).trim().parse().unwrap();
    assert!(elements >= 100, "the server has stored large collections as one record");
    assert_eq!(place.text(&["count"]), "5\n");
    assert!(place.text(&["verify"]).ends_with("all intact\n"));
    assert_eq!(place.json(&["stats"])["keys"], 5);
    assert_eq!(place.text(&["get", "string"]), format!("{text}\n"));
    assert!(!place.text(&["keyspaces"]).contains("elements"));
    let hash = place.json(&["get", "hash"]);
    assert_eq!(hash["type"], "hash");
    // Allow some slack, because the store's clock may differ slightly from the wall clock.
    assert!(hash["expires_at"].as_u64().unwrap().abs_diff(4_102_444_800_000) < 60_000);
    assert_eq!(hash["value"].as_object().unwrap().len(), 100);
    assert_eq!(hash["value"]["field7"], long);
    let list = place.json(&["get", "list"])["value"].clone();
    assert_eq!((list.as_array().unwrap().len(), &list[198]), (200, &json!("99")));
    let log = place.text(&["log"]);
    assert!(!log.contains("base64") && log.contains(&format!("[\"99{long}\",99]")));

    // The export contains the complete collections, and importing it splits them into elements
    // again.
    assert_eq!(place.text(&["export", "all.jsonl"]), "exported 5 records\n");
    let all = place.read("all.jsonl");
    let other = TestDir::new();
    other.write("all.jsonl", &all);
    assert_eq!(other.text(&["import", "all.jsonl"]), "imported 5 records\n");
    assert_eq!(records(other.text(&["export", "-"]).as_bytes()), records(&all));
    let server = other.serve(&[]);
    let mut connection = server.client();
    assert_eq!(call(&mut connection, "HSET hash more 1"), ":1");
    assert_eq!(call(&mut connection, "HLEN hash"), ":101");
    drop(connection);
    assert_eq!(server.terminate(), Some(0));
    // The count includes the blocks that hold the 601 fields, items and members, plus one metadata
    // record per collection.
    assert_eq!(other.text(&["--keyspace", "elements", "count"]), "174\n");
    assert_eq!(other.json(&["get", "hash"])["value"]["more"], "1");
}
