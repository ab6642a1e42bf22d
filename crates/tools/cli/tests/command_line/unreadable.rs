//! Tests that a single invalid key fails every kind of copy with an error that names it, and that
//! the other keys can still be copied.

use aryavarth::{KvStore, WriteBatch, WriteEffect};
use aryavarth_backup::{
    Archive, BackupSlotRange, LocalDirectoryStorage, OneOffBackup, ShardSnapshotInfo,
};
use aryavarth_resp::{Command, cmd};
use aryavarth_testkit::{Connection, Reply};
use aryavarth_topology::{ChangeStreamPosition, sealed};
use aryavarth_types::listpack::{self, ListpackItem};
use aryavarth_types::rdb;
use aryavarth_types::types::{self, ValueType};
use predicates::Predicate;
use predicates::prelude::PredicateBooleanExt as _;
use predicates::str::contains;

use crate::TestDir;
use crate::ways_out::{reply_to_string, run, run_cli_on_port, start_server};

const SKIP: &str = "--skip-unreadable";

/// Returns the stored form of a stream whose only entry, 5-0, has no fields.
fn stream_without_fields() -> Vec<u8> {
    let numbers = |numbers: &[u64]| numbers.iter().flat_map(|it| it.to_le_bytes()).collect();
    let mut block = listpack::new_empty();
    listpack::append(&mut block, [1, 0, 0, 0, 2, 0, 0, 3].map(ListpackItem::Integer));
    [numbers(&[5, 0, 0, 0, 1]), listpack::EMPTY.to_vec(), numbers(&[5, 0]), block].concat()
}

/// Returns the `DUMP` payload of a stream entry without fields, as an earlier release wrote it to
/// backups and RDB files.
fn invalid_payload() -> Vec<u8> {
    rdb::encode(&types::unpack(ValueType::Stream.tag(), &stream_without_fields()).unwrap())
}

/// Writes a value in its stored form without validating it.
pub fn write_unvalidated(test_dir: &TestDir, key: &[u8], value_type: ValueType, value: &[u8]) {
    let store = KvStore::open(test_dir.store()).unwrap();
    let mut batch = WriteBatch::new();
    batch.push(key, WriteEffect::Set { value, tag: value_type.tag(), expires_at: None });
    store.write(&batch).unwrap();
    store.close().unwrap();
}

/// Returns a store with the keys `a`, `bad` and `z`, as an earlier release could have left it.
fn store_with_invalid_key() -> TestDir {
    let place = TestDir::new();
    place.text(&["set", "a", "1"]);
    write_unvalidated(&place, b"bad", ValueType::Stream, &stream_without_fields());
    place.text(&["set", "z", "2"]);
    place
}

/// Writes a backup named `copy` that contains the given commands for database 0. The argument `BAD`
/// is replaced by an invalid payload.
fn write_backup(place: &TestDir, lines: &[&str]) {
    std::fs::create_dir(place.path("copy")).unwrap();
    let backup =
        OneOffBackup::begin(&Archive::new(LocalDirectoryStorage(place.path("copy")))).unwrap();
    let mut pieces = backup.begin_shard(1, 1);
    for line in lines {
        let word = |word: &str| if word == "BAD" { invalid_payload() } else { word.into() };
        let command = line.split(' ').map(word).fold(Command::default(), Command::arg);
        pieces.add(0, command.to_resp_bytes()).unwrap();
    }
    let settings = String::new();
    let copied = ShardSnapshotInfo {
        position: ChangeStreamPosition::ZERO,
        time: 1,
        slots: BackupSlotRange::ALL,
        settings,
    };
    pieces.complete(copied).unwrap();
    backup.seal().unwrap();
}

fn names_key_and_option() -> impl Predicate<str> {
    contains("key \"bad\"").and(contains(SKIP))
}

fn keys(client: &mut Connection) -> String {
    let all = reply_to_string(&run(client, "KEYS *"));
    let mut all: Vec<&str> = all.split(',').collect();
    all.sort_unstable();
    all.join(" ")
}

#[test]
fn an_invalid_value_is_refused_in_each_format() {
    let place = TestDir::new();
    let (_server, mut client, _) = start_server(&place, &[]);
    let stored =
        sealed::encode_restore_payload(b"k", &stream_without_fields(), ValueType::Stream.tag());
    for payload in [stored, invalid_payload()] {
        let restore = cmd("RESTORE").arg("k").number_arg(0).arg(payload).to_resp_bytes();
        assert!(
            client.send_and_receive(&restore, 1)
                == [Reply::Error("ERR Bad data format".to_owned())]
        );
    }
    let offline = TestDir::new();
    offline.write("h.jsonl", r#"{"cmd":"Set","key":"bad","type":"hash","value_base64":"AP8="}"#);
    offline.run(&["import", "h.jsonl"]).code(9).stderr(names_key_and_option());
}

#[test]
fn a_stored_invalid_key_fails_each_copy_until_it_is_deleted() {
    let place = store_with_invalid_key();
    place.run(&["backup", "copy"]).code(9).stderr(contains("key \"bad\""));
    for file in ["all.jsonl", "all.rdb"] {
        place.run(&["export", file]).code(9).stderr(names_key_and_option());
        assert!(!place.path(file).exists());
        place.run(&["export", file, SKIP]).success().stderr(contains("key \"bad\""));
        assert_eq!(
            TestDir::new().json(&["import", place.path(file).to_str().unwrap()])["records"],
            2
        );
    }
    let (_server, mut client, port) = start_server(&place, &[]);
    assert!(format!("{:?}", client.query(&["SAVE"])).contains("has no fields"));
    assert!(!place.path("store/dump.rdb").exists());
    run_cli_on_port(port, &place, &["backup", "copy"]).code(14).stderr(contains("key \"bad\""));
    run_cli_on_port(port, &place, &["export", "live.jsonl"]).code(9).stderr(names_key_and_option());
    assert_eq!(reply_to_string(&run(&mut client, "DEL bad")), ":1");
    assert_eq!(reply_to_string(&run(&mut client, "SAVE")), "+OK");
    run_cli_on_port(port, &place, &["backup", "copy"]).success();
}

#[test]
fn a_restore_names_an_invalid_key_and_can_leave_it_out() {
    let place = TestDir::new();
    // The first command for the key `half` succeeds and the second fails, so the partial value must
    // be removed.
    let lines =
        ["SET a 1", "RESTORE bad 0 BAD", "XADD half 2-0 f v", "XADD half 1-0 f v", "SET z 2"];
    write_backup(&place, &lines);
    place.run(&["restore", "copy"]).code(9).stderr(names_key_and_option());
    let warnings = || contains("key \"bad\"").and(contains("key \"half\""));
    let restored = place.run(&["restore", "copy", SKIP]).success().stderr(warnings());
    restored.stdout(contains("restored 2 keys").and(contains("skipped 2 unreadable keys")));
    let (_server, mut client, port) = start_server(&place, &[]);
    assert_eq!(keys(&mut client), "a z");
    run(&mut client, "RENAME a old");
    run_cli_on_port(port, &place, &["restore", "copy", "--replace"])
        .code(9)
        .stderr(names_key_and_option());
    assert_eq!(keys(&mut client), "old z");
    run_cli_on_port(port, &place, &["restore", "copy", "--replace", SKIP])
        .success()
        .stderr(warnings());
    assert_eq!(keys(&mut client), "a z");
    let files = store_with_invalid_key();
    let store = files.store();
    let restore = ["restore", store.to_str().unwrap(), "--replace", SKIP];
    run_cli_on_port(port, &place, &restore[..3]).code(9).stderr(names_key_and_option());
    run_cli_on_port(port, &place, &restore).success().stderr(contains("key \"bad\""));
}

/// The log of a continuous backup can rename, copy, move or rewrite a key after it was skipped.
#[test]
fn a_restore_follows_a_skipped_key_through_later_commands() {
    let place = TestDir::new();
    let lines = [
        "RESTORE rewritten 0 BAD",
        "DEL rewritten",
        "XADD rewritten 1-0 f v",
        "RESTORE bad 0 BAD",
        "XADD bad 6-0 f v",
        "RENAME bad renamed",
        "RPUSH bad healthy",
        "SET twin healthy",
        "COPY renamed twin DB 2 REPLACE",
        "RESTORE moved 0 BAD",
        "XADD moved 6-0 f v",
        "MOVE moved 2",
        "SWAPDB 0 1",
        "SET renamed other",
    ];
    write_backup(&place, &lines);
    let warning = contains("key \"renamed\" of database 1").and(contains("rewritten").not());
    place.run(&["restore", "copy", SKIP]).success().stderr(warning);
    let (_server, mut client, _) = start_server(&place, &[]);
    assert_eq!(keys(&mut client), "renamed");
    run(&mut client, "SELECT 1");
    assert_eq!(keys(&mut client), "bad rewritten twin");
    run(&mut client, "SELECT 2");
    assert_eq!(keys(&mut client), "");
}

#[test]
fn an_import_names_an_invalid_key_and_can_leave_it_out() {
    let payload = invalid_payload();
    let (kind, value) = payload[..payload.len() - 10].split_at(1);
    let rdb = [
        b"REDIS0010\0\x01a\x011\x02\x05empty\0",
        kind,
        b"\x03bad",
        value,
        b"\0\x01z\x012\xff",
        &[0; 8],
    ];
    let jsonl = r#"{"cmd":"Set","key":"a","value":"1"}
        {"cmd":"Set","key":"bad","type":"set","value":["x","x"]}
        {"cmd":"Set","key":"z","value":"2"}"#;
    for (file, bytes) in [("all.rdb", rdb.concat()), ("all.jsonl", jsonl.into())] {
        let place = TestDir::new();
        place.write(file, bytes);
        place.run(&["import", file]).code(9).stderr(names_key_and_option());
        place.run(&["import", file, SKIP]).success().stderr(contains("key \"bad\""));
        assert_eq!(place.text(&["list"]), "a\nz\n");
    }
}

/// A restore rebuilds large values with ordinary commands. It must succeed even if those commands
/// need arguments that would be rejected if a client sent them.
#[test]
fn large_values_with_extreme_contents_are_restored() {
    let place = TestDir::new();
    let (_server, mut client, port) = start_server(&place, &[]);
    let long = vec![b'v'; 600_000];
    run(&mut client, "XADD s 1-0 f v");
    run(&mut client, &format!("XSETID s 1-0 ENTRIESADDED {}", i64::MAX));
    (0..5).for_each(|_| _ = client.call(&[b"XADD", b"s", b"*", b"f", &long]));
    run(&mut client, "SETBIT bits 30000000 1");
    let read = |client: &mut Connection| ["DUMP s", "STRLEN bits"].map(|it| run(client, it));
    let before = read(&mut client);
    run_cli_on_port(port, &place, &["backup", "copy"]).success();
    run(&mut client, "CONFIG SET proto-max-bulk-len 1mb");
    run_cli_on_port(port, &place, &["restore", "copy", "--replace"]).success();
    assert!(read(&mut client) == before);
}
