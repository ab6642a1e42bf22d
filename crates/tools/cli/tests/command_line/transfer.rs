//! Tests for `import` and `export`.

use aryavarth::{Keyspace, KvStore, TypedKeyspace, WriteBatch, WriteEffect};
use aryavarth_topology::{ELEMENTS, Slot};
use aryavarth_types::elements::{CollectionId, CollectionPart, encode_position_suffix};
use aryavarth_types::types::ValueType;
use predicates::prelude::PredicateBooleanExt as _;
use predicates::str::contains;
use serde_json::{Value, json};

use crate::{TestDir, error};

/// Asserts that importing a file into an empty store and exporting it again reproduces it byte for
/// byte.
fn assert_round_trip(name: &str, bytes: &[u8], more: &[&str]) {
    let place = TestDir::new();
    place.write(name, bytes);
    place.run(&[&["import", name, "--batch", "3"], more].concat()).success().stderr("");
    let back = format!("back-{name}");
    place.run(&[&["export", &back], more].concat()).success().stderr("");
    assert!(place.read(&back) == bytes, "{name} came back changed");
}

#[test]
fn jsonl_round_trips() {
    let text = concat!(
        r#"{"cmd":"Set","key":"k","value":"v"}"#,
        "\n",
        r#"{"cmd":"Set","key":"a","value":""}"#,
        "\n",
        r#"{"cmd":"Set","key_base64":"/w==","value_base64":"AP8="}"#,
        "\n",
        r#"{"cmd":"Set","key":"clé","value":"tab\tquote\"\n","expires_at":4102444800000}"#,
        "\n",
        r#"{"cmd":"Set","key":"0","value":"\u0000"}"#,
        "\n",
        r#"{"cmd":"Set","key":"h","type":"6","value_base64":"AP8="}"#,
        "\n",
    );
    assert_round_trip("file.jsonl", text.as_bytes(), &[]);
    assert_round_trip("file.json", text.as_bytes(), &[]);
    assert_round_trip("file.txt", text.as_bytes(), &["--format", "jsonl"]);
}

#[test]
fn collections_are_named_and_not_shown() {
    let place = TestDir::new();
    let line = r#"{"cmd":"Set","key":"h","type":"hash","value_base64":"AP8="}"#;
    crate::unreadable::write_unvalidated(
        &place,
        b"h",
        aryavarth_types::types::ValueType::Hash,
        b"\0\xff",
    );
    let refused = place.run(&["get", "h"]).failure();
    let output = String::from_utf8_lossy(&refused.get_output().stderr).into_owned();
    assert!(output.contains("key \"h\" has a value of type hash, not a string"), "{output}");
    assert_eq!(place.json(&["get", "h"])["type"], "hash");
    assert_eq!(place.text(&["list", "--values"]), "h\t(hash)\n");
    assert_eq!(place.text(&["log"]).trim_end(), line);
    place.run(&["export", "h.tsv"]).failure();
}

/// Imports an RDB fixture that is shared with the tests of the value types.
#[test]
fn an_rdb_file_is_loaded() {
    let place = TestDir::new();
    let dump = include_bytes!("../../../../redis/types/tests/rdb_files/all-types.rdb");
    // The misleading extension shows that RDB files are detected by content.
    place.write("backup.jsonl", dump);
    let output = place.run(&["import", "backup.jsonl"]).success();
    output.stdout("imported 15 records; skipped 1 expired key\n").stderr("");
    for (key, value) in [
        ("text", json!("hello")),
        ("number", json!("-70000")),
        ("until", json!("soon")),
        ("list", json!(["a", "5", "x".repeat(70)])),
        ("integers", json!(["1", "2", "300000"])),
        ("zset", json!([["ann", 1], ["bob", 2.5], ["eve", "inf"]])),
        ("hash", json!({ "name": "john", "age": "33" })),
    ] {
        let entry = place.json(&["get", key]);
        assert_eq!(entry["value"], value, "{key}");
        let expires_at = if key == "until" { json!(4_102_444_800_000_u64) } else { json!(null) };
        assert_eq!(entry["expires_at"], expires_at, "{key}");
    }
    assert_eq!(place.json(&["get", "bytes"])["value_base64"], "/wA=");
    let stream = place.json(&["get", "stream"])["value"].clone();
    assert_eq!(stream["entries"][0], json!(["1-1", ["a", "1", "b", "2"]]));
    assert_eq!(stream["groups"][0]["consumers"][0]["pending"], json!([["1-1", 1000, 3]]));
    assert_eq!(place.text(&["--keyspace", "db3", "get", "third"]), "3\n");
    // An RDB export includes all databases and the large collections.
    assert_eq!(place.text(&["export", "dump.rdb"]), "exported 15 records\n");
    let copy = TestDir::new();
    copy.write("dump.rdb", place.read("dump.rdb"));
    assert_eq!(copy.text(&["import", "dump.rdb"]), "imported 15 records\n");
    copy.text(&["export", "copy.jsonl"]);
    assert_eq!(copy.text(&["--keyspace", "db3", "get", "third"]), "3\n");
    // A second export after a round trip through `import` must match the first.
    place.text(&["export", "all.jsonl"]);
    let other = place.path("other");
    let at_other = |arguments: &[&str]| {
        let mut command = crate::aryavarth();
        command.current_dir(place.directory.path()).arg("--dir").arg(&other).args(arguments);
        command.assert().success()
    };
    at_other(&["import", "all.jsonl"]);
    at_other(&["export", "again.jsonl"]);
    let lines = |name: &str| {
        let text = String::from_utf8(place.read(name)).unwrap();
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect::<Vec<Value>>()
    };
    assert_eq!(lines("again.jsonl"), lines("all.jsonl"));
    let sorted = |place: &TestDir, name: &str| {
        let text = String::from_utf8(place.read(name)).unwrap();
        let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
        lines.sort_unstable();
        lines
    };
    assert_eq!(sorted(&copy, "copy.jsonl"), sorted(&place, "all.jsonl"));
}

#[test]
fn parts_of_an_rdb_file() {
    let place = TestDir::new();
    let dump = include_bytes!("../../../../redis/types/tests/rdb_files/uncompressed.rdb");
    place.write("dump.rdb", dump);
    place.run(&["import", "dump.rdb", "--db", "3"]).success().stdout("imported 2 records\n");
    assert_eq!(place.text(&["get", "third"]), "3\n");
    let piped = place.aryavarth(&["import", "-", "--match", "h*"]).write_stdin(&dump[..]).assert();
    piped.success().stdout("imported 2 records\n");
    assert_eq!(place.text(&["list", "--prefix", "h3", "--values"]), "h3\t{\"f\":\"v\"}\n");
    place.text(&["keyspaces", "create", "own"]);
    let output = place.run(&["--keyspace", "own", "import", "dump.rdb"]).code(2);
    output.stderr(contains("choose one with --db"));
    // The keys that precede the truncation point are still imported.
    place.write("cut.rdb", &dump[..dump.len() - 20]);
    let output = place.run(&["import", "cut.rdb"]).code(9).stdout("");
    let offset = format!("cut.rdb: truncated at offset {}", dump.len() - 20);
    output.stderr(contains("after 14 records: ").and(contains(offset)));
    let mut corrupt =
        include_bytes!("../../../../redis/types/tests/rdb_files/all-types.rdb").to_vec();
    *corrupt.last_mut().unwrap() ^= 1;
    place.write("corrupt.rdb", corrupt);
    let output = place.run(&["import", "corrupt.rdb"]).code(9);
    output.stderr(contains("after 15 records: ").and(contains("the checksum at offset")));
}

#[test]
fn tsv_round_trips() {
    assert_round_trip("file.tsv", b"k\tv\nempty\t\n\\t\\n\t\\r\\\\\nbytes\t\xff\x00\x01\n", &[]);
    // Only the first U+FEFF is a byte order mark. The others are part of the keys.
    assert_round_trip("file.tsv", "\u{feff}\u{feff}k\tv\n\u{feff}l\tv\n".as_bytes(), &[]);
}

#[test]
fn lines_round_trip() {
    let mut text = b"first\n\n\xff\xfe not text\n  spaces \r\n".to_vec();
    text.extend_from_slice(&b"x".repeat(3 << 20));
    text.push(b'\n');
    for number in 0..2000 {
        text.extend_from_slice(format!("line {number}\n").as_bytes());
    }
    assert_round_trip("words.txt", &text, &[]);
    assert_round_trip("words.jsonl", &text, &["--format", "lines"]);
}

#[test]
fn files_of_other_kinds_are_not_stored_as_lines() {
    let place = TestDir::new();
    let json = "{\"cmd\":\"Set\",\"key\":\"k\",\"value\":\"v\"}\n";
    for (bytes, advice) in [
        (&b"REDIS0011\xfa\x0caof-preamble\x011"[..], "import --from redis://"),
        (&b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n"[..], "import --from redis://"),
        (&b"\x1f\x8b\x08\x00\x00"[..], "unpack it"),
        (&b"PK\x03\x04\x00\x00"[..], "unpack it"),
        (json.as_bytes(), "--format jsonl"),
    ] {
        for name in ["dump.txt", "dump.rdb"] {
            place.write(name, bytes);
            place.run(&["import", name]).code(9).stdout("").stderr(contains(advice));
        }
    }
    assert!(!place.store().exists());
    place.run(&["import", "dump.txt", "--format", "lines"]).success();
    assert_eq!(place.text(&["get", "1"]), json);
    place.text(&["backup", "--hard-links", "copy"]);
    let output = place.run(&["import", "copy"]).code(9);
    output.stderr(contains("restore copy`").and(contains("--dir copy export")));
}

#[test]
fn a_missing_last_newline_is_added() {
    let place = TestDir::new();
    place.write("a.txt", "one\ntwo");
    assert_eq!(place.text(&["import", "a.txt"]), "imported 2 records\n");
    assert_eq!(place.text(&["get", "2"]), "two\n");
    assert_eq!(place.text(&["export", "b.txt"]), "exported 2 records\n");
    assert_eq!(place.read("b.txt"), b"one\ntwo\n");
}

#[test]
fn standard_streams_are_jsonl() {
    let place = TestDir::new();
    let text = "{\"set\":{\"key\":\"a\",\"value\":\"1\"}}\n\n\
                {\"cmd\":\"SET\",\"key\":\"b\",\"value\":\"2\"}\n{\"cmd\":\"rm\",\"key\":\"a\"}\n";
    place.aryavarth(&["import", "-"]).write_stdin(text).assert().success();
    assert_eq!(place.text(&["export", "-"]), "{\"cmd\":\"Set\",\"key\":\"b\",\"value\":\"2\"}\n");
    assert_eq!(place.text(&["export", "-", "--format", "tsv"]), "b\t2\n");
    let both = place.run(&["--json", "export", "-"]).success();
    let report: Value = serde_json::from_slice(&both.get_output().stderr).unwrap();
    assert_eq!(report, json!({ "records": 1, "damaged": 0 }));
}

#[test]
fn everything_moves_to_another_store() {
    let place = TestDir::new();
    place.text(&["set", "--key-base64", "/wA=", "binary key"]);
    place.text(&["set", "soon", "gone", "--ttl", "1h"]);
    place.aryavarth(&["set", "bytes", "-"]).write_stdin([0, 255, 10, 13]).assert().success();
    place.text(&["export", "all.jsonl"]);
    let other = place.path("other");
    let import = ["--dir", other.to_str().unwrap(), "import", "all.jsonl"];
    crate::aryavarth().current_dir(place.directory.path()).args(import).assert().success();
    let export = ["--dir", other.to_str().unwrap(), "export", "-"];
    let out = crate::aryavarth().args(export).assert().success();
    assert_eq!(out.get_output().stdout, place.read("all.jsonl"));
}

#[test]
fn batches_are_acknowledged() {
    let place = TestDir::new();
    place.write("a.txt", "1\n2\n3\n4\n5\n");
    let import = ["import", "a.txt", "--batch", "2", "--acknowledge"];
    assert_eq!(place.text(&import), "2\n4\n5\n");
    let lines = place.text(&[&["--json"], &import[..]].concat());
    let objects: Vec<Value> = lines.lines().map(|l| serde_json::from_str(l).unwrap()).collect();
    assert_eq!(objects[0], json!({ "acknowledged": 2 }));
    assert_eq!(objects[3], json!({ "records": 5, "batches": 3 }));
    place.run(&["import", "a.txt", "--batch", "0"]).code(2);
}

#[test]
fn a_bad_line_is_named_and_what_is_before_it_is_stored() {
    let place = TestDir::new();
    place.write("a.tsv", "a\t1\nb\t2\nc 3\nd\t4\n");
    let refused = "a.tsv:3: expected a key, one tab and a value";
    place.run(&["import", "a.tsv"]).code(9).stdout("").stderr(contains(refused));
    assert_eq!(place.text(&["count"]), "2\n");
    place.write("a.jsonl", "{\"cmd\":\"Set\",\"key\":\"a\",\"value\":1}\n");
    let refused = place.run(&["--json", "import", "a.jsonl"]).code(9);
    let error = error(&refused);
    assert_eq!(error["kind"], "input");
    let message = error["message"].as_str().unwrap();
    assert!(message.contains("a.jsonl:1: \"value\" is a number"), "{message}");
    assert!(message.ends_with("stored before this line: 0 records"), "{message}");
}

#[test]
fn keys_out_of_bounds_are_bad_lines() {
    let place = TestDir::new();
    place.write("long.tsv", format!("{}\tv\n", "k".repeat(70_000)));
    place.run(&["import", "long.tsv"]).code(9).stderr(contains("the key is 70000 bytes"));
    place.run(&["set", &"k".repeat(70_000), "v"]).code(9);
}

#[test]
fn a_failed_import_or_export_leaves_files_alone() {
    let place = TestDir::new();
    place.run(&["import", "absent.txt"]).code(6).stderr(contains("cannot open absent.txt"));
    assert!(!place.store().exists());
    place.text(&["set", "k", "two\nlines"]);
    place.write("out.txt", "precious");
    place.run(&["export", "out.txt"]).code(9).stderr(contains("use jsonl or tsv"));
    assert_eq!(place.read("out.txt"), b"precious");
    place.run(&["export", "absent/out.tsv"]).code(6);
}

#[test]
fn a_large_collection_of_a_server_is_exported_with_its_elements() {
    let place = TestDir::new();
    let store = KvStore::open(place.store()).unwrap();
    let kind = Keyspace::ordered();
    let elements = store.keyspace_with_number(ELEMENTS.number, ELEMENTS.name, kind).unwrap();
    let id = CollectionId::new(Slot::for_key(b"queue"), 1);
    let mut batch = WriteBatch::new();
    let tag = ValueType::List.root_tag();
    batch
        .push(b"queue", WriteEffect::Set { value: &id.encode_plain_root(), tag, expires_at: None });
    batch.in_keyspace(&elements);
    for (position, item) in [(3, "c"), (1, "a"), (2, "b")] {
        batch.set(id.element_key(CollectionPart::Items, &encode_position_suffix(position)), item);
    }
    store.write(&batch).unwrap();
    store.close().unwrap();

    assert_eq!(place.json(&["get", "queue"])["value"], json!(["a", "b", "c"]));
    place.text(&["export", "all.jsonl"]);
    let line = r#"{"cmd":"Set","key":"queue","type":"list","value":["a","b","c"]}"#;
    assert_eq!(String::from_utf8(place.read("all.jsonl")).unwrap(), format!("{line}\n"));
}

#[test]
fn recorded_types_are_not_lost_silently() {
    let place = TestDir::new();
    let store = KvStore::open(place.store()).unwrap();
    TypedKeyspace::<u64, u64>::new(Keyspace::clone(&store)).unwrap().set(&1, &2).unwrap();
    store.close().unwrap();
    let loss = || contains("the recorded types of 1 keyspace").and(contains("--hard-links"));
    for file in ["all.jsonl", "all.rdb"] {
        place.run(&["export", file]).code(9).stderr(loss());
        place.run(&["--keyspace", "default", "export", file]).code(9).stderr(loss());
        place.run(&["export", file, "--allow-loss"]).success().stderr(loss());
    }
    place.run(&["backup", "copy"]).code(9).stderr(loss());
}
