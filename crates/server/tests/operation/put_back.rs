//! An RDB file that an operator puts beside a store: it is loaded, or the start is refused.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use aryavarth_settings::Sources;
use aryavarth_testkit::{TestServer, eventually};
use redis::Commands;

use super::old_data::{client, directory};
use super::service::Service;

const NO_SAVE: &[&[&str]] = &[&["save", ""]];

/// Starts a server, runs commands, and stops it. Returns the keys that it had at the start.
fn serve(path: &Path, options: &[&[&str]], lines: &[&str]) -> String {
    let service = Service::start_with_redis_options(path, options);
    let mut client = client(&service);
    let mut keys: Vec<String> = client.keys("*").unwrap();
    for line in lines {
        redis::Cmd::new().arg(Vec::from_iter(line.split(' '))).exec(&mut client).unwrap();
    }
    service.end().unwrap();
    keys.sort();
    keys.join(" ")
}

/// The RDB file of another store, with the key `backup`.
fn backup() -> Vec<u8> {
    let directory = directory(&[]);
    serve(directory.path(), &[], &["SET backup 1", "SAVE"]);
    fs::read(directory.path().join("dump.rdb")).unwrap()
}

fn files(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| files(&entry.unwrap().path())).collect(),
        Err(_) => BTreeMap::from([(path.to_owned(), fs::read(path).unwrap())]),
    }
}

#[track_caller]
fn assert_refused(path: &Path, settings: &[(&str, &str)], advice: &str) {
    let before = files(path);
    let error = Service::open_in(path, Sources::default(), settings).err().unwrap().to_string();
    assert!(error.contains("dump.rdb") && error.contains(advice), "{error}");
    assert!(files(path) == before, "a refusal changed the directory");
}

#[test]
fn the_file_of_another_store_replaces_an_empty_or_saved_store() {
    let backup = backup();
    for lines in [&[][..], &["SET old 1", "FLUSHALL"], &["SET old 1", "SAVE"]] {
        let directory = directory(&[]);
        let path = directory.path();
        serve(path, &[], lines);
        fs::write(path.join("dump.rdb"), &backup).unwrap();
        assert_eq!(serve(path, NO_SAVE, &["SET later 1"]), "backup", "{lines:?}");
        assert_eq!(serve(path, &[], &[]), "backup later", "{lines:?}");
    }
}

#[test]
fn an_earlier_file_of_the_same_store_is_loaded_each_time() {
    let directory = directory(&[]);
    let path = directory.path();
    let service = Service::start_with_redis_options(path, &[]);
    redis::pipe().set("night", 1).cmd("SAVE").exec(&mut client(&service)).unwrap();
    let last_night = fs::read(path.join("dump.rdb")).unwrap();
    redis::pipe().del("night").set("day", 1).exec(&mut client(&service)).unwrap();
    service.end().unwrap();
    for _ in 0..2 {
        fs::write(path.join("dump.rdb"), &last_night).unwrap();
        assert_eq!(serve(path, &[], &["SET day 2"]), "night");
    }
}

#[test]
fn unsaved_writes_are_never_replaced() {
    let directory = directory(&[]);
    let path = directory.path();
    serve(path, NO_SAVE, &["SET a 1", "SAVE"]);
    let earlier = fs::read(path.join("dump.rdb")).unwrap();
    serve(path, NO_SAVE, &["SET b 1", "SAVE", "SET c 1"]);
    assert_eq!(serve(path, NO_SAVE, &[]), "a b c");
    for file in [earlier, backup()] {
        fs::write(path.join("dump.rdb"), file).unwrap();
        assert_refused(path, &[], "segments to another directory");
    }
    fs::remove_file(path.join("dump.rdb")).unwrap();
    assert_eq!(serve(path, &[], &[]), "a b c");
}

#[test]
fn the_log_says_how_to_go_back_to_the_file_that_was_saved_last() {
    let directory = directory(&[]);
    let path = directory.path();
    serve(path, NO_SAVE, &["SET a 1", "SAVE", "DEL a"]);
    let server = TestServer::new().set("dir", path.display()).start();
    eventually("the advice", || server.log().text().contains("RDB file not loaded"));
    server.kill();
    fs::remove_dir_all(path.join("segments")).unwrap();
    assert_eq!(serve(path, &[], &[]), "a");
}

#[test]
fn a_file_that_would_not_be_loaded_stops_the_start() {
    let directory = directory(&[]);
    let path = directory.path();
    serve(path, &[&["appendonly", "yes"]], &["SET old 1"]);
    fs::write(path.join("dump.rdb"), backup()).unwrap();
    assert_refused(path, &[], "and the append-only files");
    fs::remove_dir_all(path.join("appendonlydir")).unwrap();
    assert_refused(path, &[("replicaof", "127.0.0.1 1")], "without `replicaof`");
    assert_eq!(serve(path, &[], &[]), "backup");
}

#[test]
fn the_store_returns_if_the_file_cannot_be_loaded() {
    let directory = directory(&[]);
    let path = directory.path();
    serve(path, &[], &["SET old 1", "SAVE"]);
    let backup = backup();
    fs::write(path.join("dump.rdb"), &backup[..backup.len() - 12]).unwrap();
    let before = files(path);
    let service = Service::start_in(path).unwrap();
    eventually("the load fails", || service.server().data.shutdown().is_requested());
    service.end().unwrap_err();
    assert!(files(path) == before);
}

#[test]
fn the_store_returns_after_a_start_that_ended_before_its_load() {
    let directory = directory(&[]);
    let path = directory.path();
    serve(path, &[], &["SET old 1", "SAVE"]);
    fs::write(path.join("dump.rdb"), backup()).unwrap();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    assert!(Service::open_in(path, Sources::default(), &[("port", &port)]).is_err());
    fs::remove_file(path.join("dump.rdb")).unwrap();
    assert_eq!(serve(path, &[], &[]), "old");
}

#[test]
fn a_restored_store_is_not_replaced_by_the_file_of_its_predecessor() {
    let restored = directory(&[]);
    serve(restored.path(), &[], &["SET restored 1", "SAVE"]);
    let directory = directory(&[]);
    let path = directory.path();
    serve(path, &[], &["SAVE"]);
    fs::remove_dir_all(path.join("segments")).unwrap();
    fs::rename(restored.path().join("segments"), path.join("segments")).unwrap();
    assert_refused(path, &[], "diverged");
}

#[test]
fn a_save_keeps_each_file_that_appeared_meanwhile() {
    let directory = directory(&[]);
    let path = directory.path();
    let service = Service::start_in(path).unwrap();
    let put = [backup(), b"REDIS0010".to_vec()];
    for file in &put {
        fs::write(path.join("dump.rdb"), file).unwrap();
        redis::pipe().cmd("SAVE").cmd("SAVE").exec(&mut client(&service)).unwrap();
    }
    assert_eq!(Vec::from_iter(files(&path.join("redis-originals")).into_values()), put);
}

#[test]
fn two_servers_in_one_directory_each_get_their_own_file() {
    let directory = directory(&[]);
    let named = |name, lines: &[&str]| serve(directory.path(), &[&["dbfilename", name]], lines);
    named("a.rdb", &["SET a 1", "SAVE"]);
    named("b.rdb", &["FLUSHALL", "SET b 1", "SAVE"]);
    assert_eq!(named("a.rdb", &[]), "a");
    assert_eq!(named("b.rdb", &[]), "b");
}

#[test]
fn a_store_from_before_the_list_of_known_files_continues() {
    let directory = directory(&[]);
    let path = directory.path();
    serve(path, NO_SAVE, &["SET a 1", "SAVE", "SET b 1"]);
    fs::remove_file(path.join("segments/known-files")).unwrap();
    fs::write(path.join("redis-files-seen"), "").unwrap();
    assert_eq!(serve(path, NO_SAVE, &[]), "a b");
    fs::write(path.join("dump.rdb"), backup()).unwrap();
    assert_refused(path, &[], "diverged");
}
