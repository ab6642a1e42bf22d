//! Tests logical `backup` and `restore` with a directory or a standalone server.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use predicates::prelude::PredicateBooleanExt as _;
use predicates::str::contains;

use crate::TestDir;
use crate::ways_out::{reply_to_string, run, run_cli_on_port, start_server};

/// Returns `path` and all of its descendants.
fn tree(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path).into_iter().flatten();
    entries.flat_map(|entry| tree(&entry.unwrap().path())).chain([path.to_owned()]).collect()
}

#[test]
fn a_backup_is_private_and_replaces_nothing() {
    aryavarth_testkit::binary_path("aryavarth-server");
    let place = TestDir::new();
    let to = TestDir::new();
    place.text(&["set", "k", "v"]);
    let url = format!("file://{}", place.path("my%20copy").display());
    place.run(&["backup", &url]).success().stdout(contains("backed up 1 key"));
    for path in tree(&place.path("my copy")) {
        assert_eq!(path.metadata().unwrap().mode() & 0o077, 0, "{path:?}");
    }
    place.run(&["backup", "my copy"]).code(10);
    place.run(&["restore", "my copy"]).code(10);
    place.run(&["restore", "my copy", "--replace"]).code(2);
    assert!(place.text(&["backups", "my copy"]).ends_with("all checksums match\n"));
    to.run(&["restore", &url, "--until", "2030-01-01T00:00:00Z"]).code(2);
    assert_eq!(to.json(&["restore", &url])["keys"], 1);
    assert_eq!(to.text(&["get", "k"]), "v\n");
}

#[test]
fn an_empty_store_has_a_backup() {
    aryavarth_testkit::binary_path("aryavarth-server");
    let place = TestDir::new();
    let to = TestDir::new();
    place.text(&["set", "k", "v"]);
    place.text(&["rm", "k"]);
    place.text(&["backup", to.path("copy").to_str().unwrap()]);
    assert_eq!(to.json(&["restore", "copy"])["keys"], 0);
}

#[test]
fn keyspaces_of_an_application_need_hard_links() {
    let place = TestDir::new();
    place.text(&["keyspaces", "create", "people"]);
    place.text(&["--keyspace", "people", "set", "a", "1"]);
    let refused = place.run(&["backup", "copy"]).code(9);
    refused.stderr(contains("1 keyspace").and(contains("--hard-links")));
    assert!(!place.path("copy").exists());
}

#[test]
fn a_server_keeps_its_data_unless_all_of_a_backup_arrives() {
    let place = TestDir::new();
    let (_server, mut client, port) = start_server(&place, &[]);
    // Write enough data for several backup pieces, so that the server has already received some
    // when the corruption is detected.
    (0..20).for_each(|key| _ = client.call(&[b"SET", &[key], &vec![key; 1 << 20]]));
    run_cli_on_port(port, &place, &["backup", "copy"]).success();
    run(&mut client, "FLUSHALL");
    run(&mut client, "SELECT 5");
    run(&mut client, "SET old 1");
    run_cli_on_port(port, &place, &["restore", "copy"]).code(10).stderr(contains("--replace"));
    let files = tree(&place.path("copy")).into_iter().filter(|path| path.is_file());
    for file in files {
        let whole = fs::read(&file).unwrap();
        fs::write(&file, &whole[1..]).unwrap();
        crate::aryavarth().arg("--dir").arg(place.path("copy")).arg("verify").assert().code(3);
        // Skip the file that marks the backup as complete. A restore only reads its name, so
        // corrupting it has no effect.
        if !file.to_str().unwrap().contains("/seal") {
            run_cli_on_port(port, &place, &["restore", "copy", "--replace"])
                .code(3)
                .stderr(contains("corrupt"));
        }
        fs::remove_file(&file).unwrap();
        run_cli_on_port(port, &place, &["restore", "copy", "--replace"])
            .code(3)
            .stderr(contains("incomplete"));
        fs::write(&file, whole).unwrap();
        assert_eq!(reply_to_string(&run(&mut client, "GET old")), "1");
    }
    run_cli_on_port(port, &place, &["count"]).stdout("0\n");
    run_cli_on_port(port, &place, &["restore", "copy", "--replace"]).success();
    assert_eq!(reply_to_string(&run(&mut client, "DBSIZE")), ":0");
    run_cli_on_port(port, &place, &["count"]).stdout("20\n");

    run(&mut client, "FLUSHALL");
    let library = b"#!lua name=l\nredis.register_function('f', function() return 1 end)";
    client.call(&[b"FUNCTION", b"LOAD", library]);
    run_cli_on_port(port, &place, &["restore", "copy"]).code(10).stderr(contains("has functions"));
}

#[test]
fn limits_of_clients_do_not_apply_to_a_restore() {
    let place = TestDir::new();
    let to = TestDir::new();
    let (_server, mut client, port) = start_server(&place, &[]);
    let value: Vec<u8> = std::iter::repeat_with(|| fastrand::u8(..)).take(3 << 20).collect();
    client.call(&[b"SET", b"long", &value]);
    run_cli_on_port(port, &place, &["backup", to.path("copy").to_str().unwrap()]).success();
    let (_server, mut client, port) = start_server(&to, &[]);
    let limits = "CONFIG SET proto-max-bulk-len 1mb client-query-buffer-limit 1mb";
    assert_eq!(reply_to_string(&run(&mut client, limits)), "+OK");
    run_cli_on_port(port, &to, &["restore", "copy"]).success();
    assert!(run(&mut client, "GET long") == aryavarth_testkit::Reply::Bulk(value));
}

#[test]
fn a_backup_and_a_restore_touch_only_what_was_named() {
    let place = TestDir::new();
    let to = TestDir::new();
    let (_server, mut client, port) = start_server(&place, &[]);
    let library = b"#!lua name=l\nredis.register_function('f', function() return 1 end)";
    client.call(&[b"FUNCTION", b"LOAD", library]);
    run(&mut client, "MSET user:1 ann other 2");
    for mistyped in ["s3//bucket/a", "s3:bucket", "gs;//bucket", " s3://bucket"] {
        run_cli_on_port(port, &to, &["backup", mistyped]).code(2).stderr(contains("URL"));
    }
    run_cli_on_port(port, &to, &["backup", "copy"]).success();
    let url = format!("redis://127.0.0.1:{port}/3");
    let copy = to.path("copy");
    let old = format!("127.0.0.1:{port}");
    for words in [["restore", copy.to_str().unwrap()], ["migrate", &old]] {
        let refused =
            crate::aryavarth().args(["--addr", &url]).args(words).arg("--replace").assert();
        refused.code(2).stderr(contains("all databases"));
    }
    to.text(&["restore", "copy", "--prefix", "user:"]);
    assert_eq!(to.text(&["export", "-"]).lines().count(), 1);
}

#[test]
fn a_backup_is_consistent_even_if_writes_exceed_the_snapshot_limit() {
    const KEYS: u64 = 200;
    let place = TestDir::new();
    let to = TestDir::new();
    let (_server, mut client, port) = start_server(&place, &["--snapshot-memory", "1"]);
    let padding = "x".repeat(100_000);
    run(&mut client, "SELECT 2");
    (0..KEYS).for_each(|key| _ = run(&mut client, &format!("SET {key} {padding}")));
    (0..30).for_each(|item| _ = run(&mut client, &format!("RPUSH list {item}{padding}")));
    run(&mut client, "SWAPDB 2 0");
    run(&mut client, "SELECT 0");
    let counters = |value: u64| (0..50).map(|it| format!(" n{it} {value}")).collect::<String>();
    run(&mut client, &format!("MSET{}", counters(0)));
    let is_done = AtomicBool::new(false);
    let ended = std::thread::scope(|scope| {
        scope.spawn(|| {
            let values = (1..).take_while(|_| !is_done.load(Ordering::Relaxed));
            values.for_each(|value| _ = run(&mut client, &format!("MSET{}", counters(value))));
        });
        let ended = run_cli_on_port(port, &to, &["backup", "copy"]);
        is_done.store(true, Ordering::Relaxed);
        ended
    });
    ended.success().stderr(contains("limits of a snapshot"));
    assert!(!place.path("store/backup-copy").exists());
    assert!(!to.text(&["backups", "copy"]).contains("incomplete"));
    assert_eq!(to.json(&["restore", "copy"])["keys"], KEYS + 51);
    let (_server, mut client, _) = start_server(&to, &[]);
    let first = reply_to_string(&run(&mut client, "GET n0"));
    (1..50).for_each(|it| {
        assert_eq!(reply_to_string(&run(&mut client, &format!("GET n{it}"))), first)
    });
    assert_eq!(reply_to_string(&run(&mut client, "LLEN list")), ":30");
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_collection_may_be_longer_than_any_value() {
    let place = TestDir::new();
    let to = TestDir::new();
    let (_server, mut client, port) = start_server(&place, &[]);
    let item = |number: u32| number.to_be_bytes().repeat(1 << 18);
    (0..530).for_each(|number| _ = client.call(&[b"RPUSH", b"list", &item(number)]));
    run_cli_on_port(port, &to, &["backup", "copy"]).success();
    run(&mut client, "LPOP list");
    run_cli_on_port(port, &to, &["restore", "copy", "--replace"]).success();
    assert_eq!(reply_to_string(&run(&mut client, "LLEN list")), ":530");
    assert!(run(&mut client, "LINDEX list 529") == aryavarth_testkit::Reply::Bulk(item(529)));
}
