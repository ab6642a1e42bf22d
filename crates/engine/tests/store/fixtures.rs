//! Stores of every format there ever was, kept as files: they must open for ever.
//!
//! ```text
//!  fixtures/kvs1/<name>/logs/*.log    stores of the old format, written by hand
//!  fixtures/v1/logs/*                 a store of format version 1, as a killed process left it
//!  fixtures/v1/expected.txt           what it holds: version, expiry, key, value
//!  fixtures/v4/segments/*             a store whose manifest has version 4, with keyspaces and tags
//!  fixtures/v4/expected.txt           what it holds, by keyspace
//!  fixtures/v5/*                      the same with version 5, after the removal of a range
//! ```
//!
//! Each test works on a copy. The files are never written again when the format changes: a new format
//! gets a new directory beside. (`make_v1_fixture` is how this one was made.)

// The fixtures are files of the real machine.
use std::fs;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aryavarth::{
    Compressed, Durability, Effect, Entry, Error, Keyspace, KvStore, LogOperation, Options,
    Sequence, SetOptions, StoredValue, UnixMillis, ValueTag, WriteBatch,
};
use tempfile::TempDir;

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(name)
}

/// A copy that may be changed.
fn copy_of(name: &str) -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    copy_directory(&fixture(name).join("logs"), &copy.path().join("logs"));
    copy
}

fn copy_directory(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for name in files(from) {
        if name != "lock" {
            fs::copy(from.join(&name), to.join(&name)).unwrap();
        }
    }
}

fn files(directory: &Path) -> Vec<String> {
    let mut names: Vec<String> = fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

// --- KVS1 ---

/// Opens a copy of a KVS1 store, again and again, and compares.
fn check_kvs1(name: &str, expected: &[(&str, &str)]) {
    let (copy, original) =
        (copy_of(&format!("kvs1/{name}")), fixture(&format!("kvs1/{name}/logs")));
    for opening in 1..=3 {
        let store = KvStore::open(copy.path()).unwrap();
        let mut found: Vec<_> = store
            .iter()
            .map(|entry| entry.unwrap())
            .map(|entry| {
                (String::from_utf8(entry.key).unwrap(), String::from_utf8(entry.value).unwrap())
            })
            .collect();
        found.sort();
        let mut expected: Vec<_> =
            expected.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        expected.sort();
        assert_eq!(found, expected, "{name}, opening {opening}");
        assert!(store.verify(|_| {}).unwrap().is_intact());
        store.close().unwrap();
        let kept = copy.path().join("kvs1-originals");
        assert_eq!(files(&kept), files(&original), "{name}: the originals are kept");
        for file in files(&kept) {
            assert_eq!(
                fs::read(kept.join(&file)).unwrap(),
                fs::read(original.join(&file)).unwrap()
            );
            assert!(!copy.path().join("logs").join(&file).exists(), "{file} is out of the way");
        }
    }
}

#[test]
fn kvs1_with_the_command_as_a_field() {
    check_kvs1("cmd", &[("name", "jane"), ("empty", "")]);
}

#[test]
fn kvs1_with_the_command_as_the_outer_name() {
    check_kvs1("tagged", &[("city", "mumbai")]);
}

#[test]
fn kvs1_in_every_spelling_in_the_order_of_the_numbers() {
    check_kvs1("mixed", &[("a", "from 10"), ("b", "from 2"), ("d", "last")]);
}

#[test]
fn kvs1_with_a_torn_last_line() {
    check_kvs1("torn", &[("a", "1"), ("b", "2")]);
}

#[test]
fn kvs1_with_text_of_all_the_world() {
    let expected =
        [("नमस्ते", "दुनिया"), ("\0\n\t", "🦀 🦀"), ("quote\"back\\slash", "line 1\nline 2")];
    check_kvs1("unicode", &expected);
}

#[test]
fn kvs1_with_a_line_that_is_no_command_is_left_alone() {
    let copy = copy_of("kvs1/broken");
    for _ in 0..2 {
        match KvStore::open(copy.path()) {
            Err(Error::Kvs1 { path, line, .. }) => {
                assert_eq!((path, line), (copy.path().join("logs/1.log"), 2));
            }
            other => panic!("{other:?}"),
        }
    }
    let original = fs::read(fixture("kvs1/broken/logs/1.log")).unwrap();
    assert_eq!(fs::read(copy.path().join("logs/1.log")).unwrap(), original);
    assert!(!copy.path().join("kvs1-originals").exists());
    // Repaired as the error says, it opens.
    let repaired = String::from_utf8(original).unwrap().replace(":2}", ":\"2\"}");
    fs::write(copy.path().join("logs/1.log"), repaired).unwrap();
    assert_eq!(KvStore::open(copy.path()).unwrap().len(), 3);
}

// --- version 1 ---

fn line(entry: &Entry) -> String {
    let expiry = entry.expires_at.map_or_else(|| "-".to_owned(), |at| at.0.to_string());
    let (key, value) = (entry.key.escape_ascii(), entry.value.escape_ascii());
    format!("{} {expiry} {key} {value}\n", entry.version)
}

/// All keys in order of writing, one a line.
fn lines(store: &KvStore) -> String {
    store.export().unwrap().map(|entry| line(&entry.unwrap())).collect()
}

fn expected_v1() -> String {
    fs::read_to_string(fixture("v1/expected.txt")).unwrap()
}

#[test]
fn v1_opens_with_its_checkpoint() {
    let copy = copy_of("v1");
    let store = KvStore::open_with(copy.path(), Options::tiny()).unwrap();
    let report = store.recovery_report();
    assert!(report.keys_from_checkpoint > 0, "{report:?}");
    assert!(report.records_replayed > 0, "{report:?}");
    assert_eq!(lines(&store), expected_v1());
    assert!(store.verify(|_| {}).unwrap().is_intact());
}

#[test]
fn v1_opens_without_its_checkpoint() {
    let copy = copy_of("v1");
    fs::remove_file(copy.path().join("logs/checkpoint")).unwrap();
    let store = KvStore::open(copy.path()).unwrap();
    assert_eq!(store.recovery_report().keys_from_checkpoint, 0);
    assert_eq!(lines(&store), expected_v1());
}

#[test]
fn v1_is_a_store_to_go_on_with() {
    let copy = copy_of("v1");
    let store = KvStore::open_with(copy.path(), Options::tiny()).unwrap();
    let newest = store.export().unwrap().last().unwrap().unwrap().version;
    store.set("new", "1").unwrap();
    assert!(store.get_entry("new").unwrap().unwrap().version > newest);
    store.compact().unwrap();
    store.checkpoint().unwrap();
    store.close().unwrap();
    let store = KvStore::open_with(copy.path(), Options::tiny()).unwrap();
    assert!(store.remove("new").unwrap());
    assert_eq!(lines(&store), expected_v1());
}

#[test]
fn v1_keeps_its_folder_and_its_copies_have_that_of_new_stores() {
    let (copy, scratch) = (copy_of("v1"), tempfile::tempdir().unwrap());
    let store = KvStore::open_with(copy.path(), Options::tiny()).unwrap();
    store.set("new", "1").unwrap();
    store.sync().unwrap();
    let expected = lines(&store);
    assert_ne!(expected, expected_v1());
    let beside = KvStore::open_with(copy.path(), Options::tiny().snapshot()).unwrap();
    assert_eq!(lines(&beside), expected);
    let (backup, restored) = (scratch.path().join("backup"), scratch.path().join("restored"));
    store.backup(&backup).unwrap();
    store.close().unwrap();
    aryavarth::restore(&backup, &restored, &Options::tiny(), |_| {}).unwrap();
    for directory in [copy.path(), &backup, &restored] {
        let store = KvStore::open_with(directory, Options::tiny()).unwrap();
        assert_eq!(lines(&store), expected);
    }
    assert_eq!(files(copy.path()), ["logs"]);
    for directory in [&backup, &restored] {
        assert_eq!(files(directory), ["segments"]);
        let names = files(&directory.join("segments"));
        assert!(names.iter().any(|name| name.ends_with(".seg")), "{names:?}");
        assert!(names.iter().all(|name| !name.ends_with(".log")), "{names:?}");
    }
}

#[test]
fn v1_shows_its_records() {
    let copy = copy_of("v1");
    let (mut sets, mut removes, mut batches) = (0, 0, 0);
    let mut newest = Sequence(0);
    aryavarth::read_log(copy.path(), &Options::default(), |record| {
        match record.operation {
            LogOperation::Set { .. } => sets += 1,
            LogOperation::Remove { .. } => removes += 1,
            other => panic!("no replicated log is here: {other:?}"),
        }
        batches += u32::from(record.batch == aryavarth::BatchPlace::Last);
        newest = newest.max(record.sequence);
        ControlFlow::Continue(())
    })
    .unwrap();
    assert!(sets > 40 && removes > 1 && batches > 0, "{sets} {removes} {batches}");
    assert!(newest > Sequence(100));
}

#[test]
fn v1_has_what_it_is_meant_to_have() {
    let logs = fixture("v1/logs");
    let manifest = fs::read(logs.join("manifest")).unwrap();
    assert_eq!(&manifest[..12], b"ARYAMAN\0\x01\0\0\0");
    // The documented layout: entries of 32 bytes from 64 on; role at 24, state at 25.
    let kinds: Vec<_> =
        manifest[64..manifest.len() - 4].chunks(32).map(|entry| (entry[24], entry[25])).collect();
    let (log, survivors, open, sealed) = (1, 2, 0, 1);
    assert!(kinds.iter().filter(|kind| **kind == (log, sealed)).count() >= 2, "{kinds:?}");
    assert!(kinds.contains(&(survivors, sealed)), "{kinds:?}");
    assert!(kinds.contains(&(log, open)), "{kinds:?}");
    assert!(logs.join("checkpoint").exists());
    assert!(!logs.join("lock").exists(), "a lock belongs to a process");
}

/// How the files of `v1` were made, when the folder of new stores was `logs`. They are not to be
/// made again once this format is released.
#[test]
#[ignore = "writes into the source tree"]
fn make_v1_fixture() {
    let directory = tempfile::tempdir().unwrap();
    let options = Options::tiny().durability(Durability::Os);
    let store = KvStore::open_with(directory.path(), options).unwrap();
    let value = |number: u32| format!("value {number} {}", "v".repeat(number as usize % 90));
    for number in 0..120u32 {
        store.set(format!("key {}", number % 50), value(number)).unwrap();
        if number % 11 == 0 {
            store.remove(format!("key {}", number % 7)).unwrap();
        }
    }
    store.compact().unwrap();
    let far = SetOptions::new().expire_at(UnixMillis(99_999_999_999_999));
    store.set_with("expires far from now", "1", far).unwrap();
    let at_once = SetOptions::new().expire_in(Duration::ZERO);
    store.set_with("expired at once", "1", at_once).unwrap();
    for number in 120..200 {
        store.set(format!("key {}", number % 60), value(number)).unwrap();
    }
    store.checkpoint().unwrap();
    // What the checkpoint does not cover.
    let mut batch = WriteBatch::new();
    batch.set("batch a", "1").set(b"binary \x00\xff", [0xfe, 0]).remove("key 3");
    store.write(&batch).unwrap();
    store.set("empty", "").unwrap();
    store.remove("key 4").unwrap();
    store.set("last", "1").unwrap();
    let (segments, target) = (directory.path().join("segments"), fixture("v1"));
    let _ = fs::remove_dir_all(&target);
    copy_directory(&segments, &target.join("segments"));
    fs::write(target.join("expected.txt"), lines(&store)).unwrap();
}

// --- version 4 of the manifest ---

/// The entries of all keyspaces, with their tags.
fn lines_of_keyspaces(store: &KvStore) -> String {
    let mut text = String::new();
    for info in store.keyspaces() {
        let keyspace = store.keyspace(&info.name, info.kind).unwrap();
        text += &format!("keyspace {} {}\n", info.name, info.kind);
        for entry in keyspace.export().unwrap() {
            let entry = entry.unwrap();
            text += &format!("{} {}", entry.tag.number(), line(&entry));
        }
    }
    text
}

#[test]
fn v4_opens_with_its_keyspaces_and_goes_on() {
    let expected = fs::read_to_string(fixture("v4/expected.txt")).unwrap();
    for with_checkpoint in [true, false] {
        let copy = tempfile::tempdir().unwrap();
        copy_directory(&fixture("v4/segments"), &copy.path().join("segments"));
        let manifest = copy.path().join("segments/manifest");
        assert_eq!(fs::read(&manifest).unwrap()[8], 4);
        if !with_checkpoint {
            fs::remove_file(copy.path().join("segments/checkpoint")).unwrap();
        }
        let store = KvStore::open_with(copy.path(), Options::tiny()).unwrap();
        assert_eq!(lines_of_keyspaces(&store), expected);
        assert!(store.verify(|_| {}).unwrap().is_intact());
        // What only later versions can store.
        let events = store.keyspace("events", Keyspace::ordered()).unwrap();
        let others = events.len() - events.count("1".."2").unwrap();
        assert!(events.remove_prefix("1").unwrap() > 3);
        store.close().unwrap();
        assert_eq!(fs::read(&manifest).unwrap()[8], 5);
        let store = KvStore::open_with(copy.path(), Options::tiny()).unwrap();
        assert_eq!(store.keyspace("events", Keyspace::ordered()).unwrap().len(), others);
    }
}

/// How the files of `v4` were made. They are not to be made again once this format is released.
#[test]
#[ignore = "writes into the source tree"]
fn make_v4_fixture() {
    let directory = tempfile::tempdir().unwrap();
    let options = Options::tiny().durability(Durability::Os);
    let store = KvStore::open_with(directory.path(), options).unwrap();
    let events = store.keyspace("events", Keyspace::ordered()).unwrap();
    let users = store.keyspace("users", Keyspace::hashed()).unwrap();
    let fill = |from: u32, to: u32| {
        for number in from..to {
            let value = format!("value {number} {}", "v".repeat(number as usize % 70));
            events.set((number % 40).to_string(), &value).unwrap();
            users.set(format!("user {}", number % 9), &value).unwrap();
            let tag = ValueTag::new((number % 16) as u8);
            let effect = Effect::Set { value: value.as_bytes(), tag, expires_at: None };
            let mut batch = WriteBatch::new();
            batch.push(format!("key {}", number % 9).as_bytes(), effect);
            store.write(&batch).unwrap();
        }
    };
    fill(0, 60);
    users.clear().unwrap();
    store.compact().unwrap();
    fill(60, 80);
    store.checkpoint().unwrap();
    events.remove("7").unwrap();
    fill(80, 90);
    let target = fixture("v4");
    let _ = fs::remove_dir_all(&target);
    copy_directory(&directory.path().join("segments"), &target.join("segments"));
    fs::remove_file(target.join("segments/reserve")).unwrap();
    fs::write(target.join("expected.txt"), lines_of_keyspaces(&store)).unwrap();
}

// --- version 5 of the manifest ---

fn open_copy(name: &str) -> (TempDir, KvStore) {
    let copy = tempfile::tempdir().unwrap();
    copy_directory(&fixture(name).join("segments"), &copy.path().join("segments"));
    let store = KvStore::open_with(copy.path(), Options::tiny()).unwrap();
    (copy, store)
}

#[test]
fn v5_opens_with_its_removed_range_and_goes_on() {
    let expected = fs::read_to_string(fixture("v5/expected.txt")).unwrap();
    let (copy, store) = open_copy("v5");
    let version = || fs::read(copy.path().join("segments/manifest")).unwrap()[8];
    assert_eq!((version(), &lines_of_keyspaces(&store)), (5, &expected));
    // What only later versions can store.
    store.set_with("filter", "1", SetOptions::new().tag(ValueTag::new(7))).unwrap();
    store.remove("filter").unwrap();
    store.close().unwrap();
    let store = KvStore::open_with(copy.path(), Options::tiny()).unwrap();
    assert_eq!((version(), lines_of_keyspaces(&store)), (6, expected));
}

/// How the files of `v5` were made. They are not to be made again once this format is released.
#[test]
#[ignore = "writes into the source tree"]
fn make_v5_fixture() {
    let ((directory, store), target) = (open_copy("v4"), fixture("v5"));
    store.keyspace("events", Keyspace::ordered()).unwrap().remove_prefix("1").unwrap();
    let _ = fs::remove_dir_all(&target);
    copy_directory(&directory.path().join("segments"), &target.join("segments"));
    let _ = fs::remove_file(target.join("segments/reserve"));
    fs::write(target.join("expected.txt"), lines_of_keyspaces(&store)).unwrap();
}

// --- typed values ---

#[test]
fn compressed_values_of_0_1_0_are_read() {
    let read = |stored: &[u8]| Compressed::<String>::from_value(stored).unwrap().0;
    assert_eq!(read(b"\0short"), "short");
    assert_eq!(read(b"\x01\x1e\0\0\0\x1fa\x01\0\x05\x50aaaaa"), "a".repeat(30));
}
