//! Compatibility tests with stores checked in as files, which every later release must be able to
//! open.
//!
//! ```text
//!  fixtures/kvs1/<name>/logs/*.log      handwritten KVS1 stores
//!  fixtures/versions/<n>/segments/*     a store whose manifest has version n
//!  fixtures/versions/<n>/expected.txt   contents by keyspace: tag, version, expiry, key, value
//! ```
//!
//! Fixtures with a checkpoint are the files left by a killed process, and the others are backups.
//! Each test works on a copy. Existing fixtures are never rewritten; `make_fixture` adds a
//! directory for each new version.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aryavarth::{
    Compressed, Compression, Entry, Error, Keyspace, KvStore, Options, SetOptions, StoredValue,
    TypedKeyspace, ValueTag, WriteBatch,
};
use tempfile::TempDir;

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../fixtures").join(name)
}

/// Copies a fixture to a temporary directory that the test may modify.
fn copy_of(name: &str) -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    copy_directory(&fixture(name).join("logs"), &copy.path().join("logs"));
    copy
}

fn copy_directory(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for name in files(from) {
        if name != "lock" && name != "reserve" {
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

/// Returns the bytes and the name of each file except the lock.
fn contents(directory: &Path) -> Vec<(Vec<u8>, String)> {
    let names = files(directory).into_iter().filter(|name| name != "lock");
    names.map(|name| (fs::read(directory.join(&name)).unwrap(), name)).collect()
}

// --- The legacy KVS1 format ---

/// Opens a copy of a KVS1 fixture three times, checking its contents and that the original files
/// are preserved.
fn check_kvs1(name: &str, expected: &[(&str, &str)]) {
    let copy = copy_of(&format!("kvs1/{name}"));
    let original = fixture(&format!("kvs1/{name}/logs"));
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
fn kvs1_with_unicode_text() {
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
    // The store opens once the line named in the error has been fixed.
    let repaired = String::from_utf8(original).unwrap().replace(":2}", ":\"2\"}");
    fs::write(copy.path().join("logs/1.log"), repaired).unwrap();
    assert_eq!(KvStore::open(copy.path()).unwrap().len(), 3);
}

#[test]
fn a_converted_store_keeps_its_folder_and_its_copies_have_that_of_new_stores() {
    let copy = copy_of("kvs1/cmd");
    let store = KvStore::open_with(copy.path(), Options::tiny_for_tests()).unwrap();
    store.set("new", "1").unwrap();
    let expected = lines(&store);
    let beside = KvStore::open_with(copy.path(), Options::tiny_for_tests().snapshot()).unwrap();
    assert_eq!(lines(&beside), expected);
    let scratch = tempfile::tempdir().unwrap();
    let backup = scratch.path().join("backup");
    let restored = scratch.path().join("restored");
    store.backup(&backup).unwrap();
    store.close().unwrap();
    aryavarth::restore(&backup, &restored, &Options::tiny_for_tests(), |_| {}).unwrap();
    for directory in [copy.path(), &backup, &restored] {
        let store = KvStore::open_with(directory, Options::tiny_for_tests()).unwrap();
        assert_eq!(lines(&store), expected);
    }
    assert_eq!(files(copy.path()), ["kvs1-originals", "logs"]);
    for directory in [&backup, &restored] {
        assert_eq!(files(directory), ["segments"]);
        let names = files(&directory.join("segments"));
        assert!(names.iter().any(|name| name.ends_with(".seg")), "{names:?}");
        assert!(names.iter().all(|name| !name.ends_with(".log")), "{names:?}");
    }
}

// --- Manifest versions ---

/// The manifest version that this build writes.
const NEWEST: u8 = 11;

fn line(entry: &Entry) -> String {
    let expiry = entry.expires_at.map_or_else(|| "-".to_owned(), |at| at.0.to_string());
    let key = entry.key.escape_ascii();
    let value = entry.value.escape_ascii();
    format!("{} {} {expiry} {key} {value}\n", entry.tag.number(), entry.version)
}

/// Formats the entries of all keyspaces, in the order in which they were written.
fn lines(store: &KvStore) -> String {
    let mut text = String::new();
    for info in store.keyspaces() {
        let keyspace = store.keyspace(&info.name, info.kind).unwrap();
        text += &format!("keyspace {} {}\n", info.name, info.kind);
        text.extend(keyspace.types().map(|types| format!("types {types}\n")));
        text.extend(keyspace.export().unwrap().map(|entry| line(&entry.unwrap())));
    }
    text
}

fn version_of(directory: &Path) -> u8 {
    fs::read(directory.join("segments/manifest")).unwrap()[8]
}

fn copy_of_version(version: u8) -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    copy_directory(
        &fixture(&format!("versions/{version}/segments")),
        &copy.path().join("segments"),
    );
    assert_eq!(version_of(copy.path()), version);
    copy
}

/// Opens a store and compares it with the expected contents of the fixture for `version`.
fn open_and_compare(directory: &Path, version: u8) -> KvStore {
    let expected = fs::read_to_string(fixture(&format!("versions/{version}/expected.txt")));
    let store = KvStore::open_with(directory, Options::tiny_for_tests()).unwrap();
    assert_eq!(lines(&store), expected.unwrap(), "version {version}");
    assert!(store.verify(|_| {}).unwrap().is_intact(), "version {version}");
    store
}

#[test]
fn a_store_of_each_version_opens_and_is_upgraded() {
    for version in 1..=NEWEST {
        let copy = copy_of_version(version);
        let has_checkpoint = copy.path().join("segments/checkpoint").exists();
        let store = open_and_compare(copy.path(), version);
        assert_eq!(store.recovery_report().keys_from_checkpoint > 0, has_checkpoint);
        assert_eq!(version_of(copy.path()), NEWEST);
        store.set("new", "1").unwrap();
        assert!(store.remove("new").unwrap());
        store.close().unwrap();
        open_and_compare(copy.path(), version).compact().unwrap();
        open_and_compare(copy.path(), version);
    }
}

#[test]
fn a_hash_seed_that_cursors_exposed_is_replaced_once() {
    let copy = copy_of_version(10);
    let manifest = copy.path().join("segments/manifest");
    let seed = || fs::read(&manifest).unwrap()[24..32].to_vec();
    let exposed = seed();
    open_and_compare(copy.path(), 10).close().unwrap();
    let secret = seed();
    assert_ne!(secret, exposed);
    open_and_compare(copy.path(), 10).close().unwrap();
    assert_eq!(seed(), secret);
}

#[test]
fn a_checkpoint_of_the_same_store_with_another_hash_seed_is_ignored() {
    let [one, other] = [10, 10].map(copy_of_version);
    for copy in [&one, &other] {
        open_and_compare(copy.path(), 10).checkpoint().unwrap();
    }
    let checkpoint = "segments/checkpoint";
    fs::copy(one.path().join(checkpoint), other.path().join(checkpoint)).unwrap();
    let store = KvStore::open_with(other.path(), Options::tiny_for_tests()).unwrap();
    assert_eq!(store.recovery_report().keys_from_checkpoint, 0);
    assert_eq!(lines(&store), lines(&open_and_compare(one.path(), 10)));
}

/// Rewrites a checkpoint as if a blind write of the key `by` had displaced every entry of the
/// default keyspace.
fn displace_all_entries(checkpoint: &[u8], by: &[u8]) -> Vec<u8> {
    let number = |bytes: &[u8]| u32::from_le_bytes(bytes[..4].try_into().unwrap());
    let (body, trailer) = checkpoint.split_at(checkpoint.len() - 16);
    let (indexes, segments) = body.split_at(number(trailer) as usize);
    let (header, mut rest) = indexes.split_at(32);
    let mut out = header.to_vec();
    let mut displaced: Vec<u8> = Vec::new();
    for table in 0..number(&header[12..]) {
        let end = 4 + 8 * number(rest) as usize;
        for entry in rest[4..end].chunks(8) {
            displaced.extend(0_u16.to_le_bytes());
            displaced.extend((by.len() as u32).to_le_bytes());
            displaced.extend([entry, by].concat());
        }
        rest = &rest[end + 4..];
        out.extend(0_u32.to_le_bytes());
        out.extend(crc32c::crc32c_append(table, &[0; 4]).to_le_bytes());
    }
    out.extend_from_slice(rest);
    let section_header = [65_537, displaced.len() as u64].map(u64::to_le_bytes).concat();
    for block in [section_header, displaced] {
        out.extend_from_slice(&block);
        out.extend(crc32c::crc32c(&block).to_le_bytes());
    }
    let tail = [segments, &(out.len() as u64).to_le_bytes()[..], &trailer[8..12]].concat();
    out.extend_from_slice(&tail);
    out.extend(crc32c::crc32c_append(crc32c::crc32c(header), &tail).to_le_bytes());
    out
}

#[test]
fn keys_displaced_by_another_key_with_the_same_old_tag_survive_the_upgrade() {
    let copy = copy_of_version(10);
    let path = copy.path().join("segments/checkpoint");
    fs::write(&path, displace_all_entries(&fs::read(&path).unwrap(), b"film")).unwrap();
    let store = open_and_compare(copy.path(), 10);
    assert!(store.recovery_report().keys_from_checkpoint > 0, "the whole log was replayed");
    assert!(store.get("key 4").unwrap().is_some());
    store.close().unwrap();
    open_and_compare(copy.path(), 10);
}

#[test]
fn a_store_of_each_version_is_restored_without_a_checkpoint() {
    for version in 1..=NEWEST {
        let copy = copy_of_version(version);
        let _ = fs::remove_file(copy.path().join("segments/checkpoint"));
        let restored = tempfile::tempdir().unwrap();
        aryavarth::restore(copy.path(), restored.path(), &Options::tiny_for_tests(), |_| {})
            .unwrap();
        open_and_compare(restored.path(), version);
    }
}

#[test]
fn a_store_of_an_unknown_version_is_refused_untouched() {
    let copy = copy_of_version(NEWEST);
    let folder = copy.path().join("segments");
    let mut manifest = fs::read(folder.join("manifest")).unwrap();
    manifest[8] += 1;
    manifest.truncate(manifest.len() - 4);
    manifest.extend(crc32c::crc32c(&manifest).to_le_bytes());
    fs::write(folder.join("manifest"), manifest).unwrap();
    fs::write(folder.join("checkpoint.tmp"), "an opening would remove this").unwrap();
    let before = contents(&folder);
    let error = KvStore::open(copy.path()).unwrap_err();
    assert!(matches!(error, Error::NewerFormat { .. }), "{error}");
    assert!(error.to_string().ends_with("use a newer release"), "{error}");
    assert!(contents(&folder) == before, "the files have changed");
}

#[test]
fn a_corrupt_record_stops_the_upgrade_before_any_file_changes() {
    let copy = copy_of_version(10);
    let folder = copy.path().join("segments");
    let path = folder.join("0000000006.seg");
    let mut segment = fs::read(&path).unwrap();
    let value = segment.windows(8).position(|bytes| bytes == b"value 36").unwrap();
    segment[value] ^= 1;
    fs::write(path, segment).unwrap();
    let before = contents(&folder);
    let error = KvStore::open(copy.path()).unwrap_err().to_string();
    assert!(error.contains("not upgraded") && error.contains("export --skip-damaged"), "{error}");
    assert!(contents(&folder) == before, "the files have changed");
}

/// Writes the fixture for the newest version. Older fixtures use a subset of these features.
#[test]
#[ignore = "writes into the source tree"]
fn make_fixture() {
    let directory = tempfile::tempdir().unwrap();
    let options = Options::tiny_for_tests().compression(Compression::Always);
    let store = KvStore::open_with(directory.path(), options).unwrap();
    let events = store.keyspace("events", Keyspace::ordered()).unwrap();
    let users = store.keyspace("users", Keyspace::hashed()).unwrap();
    let write = |number: u8| {
        let tagged = SetOptions::new().tag(ValueTag::new(number % 16));
        let value = format!("value {number} {}", "v".repeat(200));
        store.set_with(format!("key {}", number % 16), value, tagged).unwrap();
        events.set((number % 20).to_string(), number.to_string()).unwrap();
        users.set(format!("user {}", number % 9), number.to_string()).unwrap();
    };
    let scores = store.keyspace("scores", Keyspace::ordered()).unwrap();
    let scores = TypedKeyspace::<(String, u32), i64>::new(scores).unwrap();
    scores.set(&("ann".to_owned(), 7), &-2).unwrap();
    (0..40).for_each(write);
    users.clear().unwrap();
    store.compact().unwrap();
    assert!(store.stats().compressed_bytes > 0);
    events.remove_prefix("1").unwrap();
    events.set_with("block", [3, 0], SetOptions::new().tag(ValueTag::BLOCK)).unwrap();
    store.checkpoint().unwrap();
    (40..44).for_each(write);
    store.set("film", "f".repeat(1000)).unwrap();
    store.expire_in("film", Duration::from_secs(1 << 36)).unwrap();
    let mut batch = WriteBatch::new();
    batch.set("empty", "").set(b"binary \x00\xff", [0xfe, 0]).remove("key 3");
    store.write(&batch).unwrap();
    let target = fixture(&format!("versions/{}", version_of(directory.path())));
    fs::create_dir(&target).expect("this version has no fixture yet");
    copy_directory(&directory.path().join("segments"), &target.join("segments"));
    fs::write(target.join("expected.txt"), lines(&store)).unwrap();
}

// --- typed values ---

#[test]
fn compressed_values_of_0_1_0_are_read() {
    let read = |stored: &[u8]| Compressed::<String>::from_value(stored).unwrap().0;
    assert_eq!(read(b"\0short"), "short");
    assert_eq!(read(b"\x01\x1e\0\0\0\x1fa\x01\0\x05\x50aaaaa"), "a".repeat(30));
}
