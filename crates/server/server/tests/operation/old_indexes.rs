//! Tests that the search indexes defined in Redis Stack data files are created on first startup.
//!
//! The files in `tests/redis-stack-*` were written by those Redis Stack releases after running the
//! commands in the text file of the same name.

use std::fs;
use std::path::{Path, PathBuf};

use aryavarth_testkit::eventually;
use aryavarth_types::rdb::{RdbItem, RdbReader};
use redis::{Connection, Value};
use tempfile::TempDir;

use super::redis_data_files::{APPEND_ONLY, connect_when_loaded};
use super::replica::run;
use super::service::Service;

fn fixture(release: &str, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/redis-stack-{release}/{name}"))
}

fn with_dump(bytes: &[u8]) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("dump.rdb"), bytes).unwrap();
    directory
}

fn names(client: &mut Connection) -> Vec<String> {
    redis::cmd("FT._LIST").query(client).unwrap()
}

fn definition(client: &mut Connection, name: &str) -> Vec<(String, Value)> {
    let mut info: Vec<(String, Value)> = redis::cmd("FT.INFO").arg(name).query(client).unwrap();
    let parts = ["index_", "attributes", "stopwords_list", "num_docs"];
    info.retain(|(name, _)| parts.iter().any(|part| name.starts_with(part)));
    info
}

/// Asserts that a server's search indexes match those created by running the commands in the file
/// `commands`.
fn assert_same_indexes(loaded: &mut Connection, commands: &Path, aliases: &[&str]) {
    let model = Service::start(&[]);
    let mut model = connect_when_loaded(&model);
    for line in fs::read_to_string(commands).unwrap().lines().filter(|it| *it != "BGREWRITEAOF") {
        run(&mut model, line).unwrap();
    }
    let wanted = names(&mut model);
    assert_eq!(names(loaded), wanted);
    for name in wanted.iter().map(String::as_str).chain(aliases.iter().copied()) {
        assert_eq!(definition(loaded, name), definition(&mut model, name), "{name}");
    }
}

fn refusal(directory: &TempDir) -> String {
    let service = Service::start_in(directory.path()).unwrap();
    eventually("the server stops", || service.server().data.shutdown_signal().is_requested());
    service.stop().unwrap_err().to_string()
}

#[test]
fn an_rdb_file_brings_the_same_indexes_as_its_commands() {
    for release in ["7.2", "7.4"] {
        let directory = with_dump(&fs::read(fixture(release, "indexes.rdb")).unwrap());
        let service = Service::start_in(directory.path()).unwrap();
        let mut loaded = connect_when_loaded(&service);
        assert_same_indexes(&mut loaded, &fixture(release, "indexes.txt"), &["library", "shelf"]);
        assert!(run(&mut loaded, "FT.SEARCH json @tags:{a\\,b}").unwrap().contains("user:1"));
        // Use `FT._DUMP`, because `FT.INFO` does not show the `EF_RUNTIME` option.
        let dump: Vec<Vec<String>> = redis::cmd("FT._DUMP").query(&mut loaded).unwrap();
        assert!(dump.concat().join(" ").contains("EF_RUNTIME 33"));
    }
}

#[test]
fn append_only_files_create_change_and_drop_indexes() {
    let directory = tempfile::tempdir().unwrap();
    fs::create_dir(directory.path().join("appendonlydir")).unwrap();
    for name in APPEND_ONLY {
        fs::copy(fixture("7.4", name), directory.path().join(name)).unwrap();
    }
    let service = Service::start_in(directory.path()).unwrap();
    let mut loaded = connect_when_loaded(&service);
    assert_same_indexes(&mut loaded, &fixture("7.4", "appendonly.txt"), &["current"]);
    run(&mut loaded, "FT.INFO stale").unwrap_err();
    run(&mut loaded, "FT.INFO removed").unwrap_err();
}

#[test]
fn unsupported_options_stop_the_start_unless_the_operator_accepts_the_loss() {
    let directory = with_dump(&fs::read(fixture("7.4", "unsupported.rdb")).unwrap());
    let error = refusal(&directory);
    for part in ["TEMPORARY of the search index \"temporary\"", "kept: 3", "SKIP_UNREADABLE"] {
        assert!(error.contains(part), "{error}");
    }
    let service =
        Service::start_with_redis_options(directory.path(), &[&["skip-unreadable", "yes"]]);
    assert_eq!(
        names(&mut connect_when_loaded(&service)),
        ["kept", "phonetic", "synonyms", "temporary"]
    );
}

/// This file was written by Redis 8.8 with the search module of Redis Stack 7.4.
#[test]
fn synonyms_and_dictionaries_are_loaded() {
    let directory = with_dump(&fs::read(fixture("7.4", "word_lists.rdb")).unwrap());
    let service = Service::start_in(directory.path()).unwrap();
    let mut loaded = connect_when_loaded(&service);
    let dump: Vec<Vec<String>> = redis::cmd("FT._DUMP").query(&mut loaded).unwrap();
    assert_eq!(dump[0][..11].join(" "), "i SYNONYMS 8 boy one child one child two girl two");
    assert_eq!(dump[1], ["names", "DICTIONARY", "Ada", "grace"]);
    assert_eq!(dump[2], ["places", "DICTIONARY", "café"]);
}

#[test]
fn an_unknown_encoding_stops_the_start() {
    let mut bytes = fs::read(fixture("7.4", "indexes.rdb")).unwrap();
    let id = bytes.windows(8).position(|it| it == b"\x7e\xdf\xe2\x9d\xd7\xb1\xd0\x17").unwrap();
    bytes[id + 7] = 99;
    let error = refusal(&with_dump(&bytes));
    let wanted = "26 search indexes in an unknown encoding (version 99); `aryavarth migrate`";
    assert!(error.contains(wanted), "{error}");
}

/// Index definitions must be loaded after function libraries. A Redis server that once replicated
/// from this server still holds older index definitions in the form of libraries, and those must
/// not override the current definitions.
#[test]
fn indexes_load_after_libraries_even_without_keys() {
    let whole = fs::read(fixture("7.4", APPEND_ONLY[1])).unwrap();
    let bytes = [&whole[..whole.len() - 9], b"\xf5\x01x\xff", &[0; 8]].concat();
    let mut reader = RdbReader::open_aof_base(&bytes[..], 1 << 20).unwrap();
    let items: Vec<RdbItem> = std::iter::from_fn(|| reader.read_item().unwrap()).collect();
    assert!(
        matches!(items[..], [RdbItem::Library(_), RdbItem::Index(_), RdbItem::Index(_)]),
        "{items:?}"
    );
}
