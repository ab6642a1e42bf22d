//! Tests that search indexes can exceed their memory limit, survive a restart, and recover from
//! corrupt files.
#![allow(clippy::disallowed_methods, reason = "the tests change files from outside")]

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use aryavarth_testkit::{Connection, Reply, TestServer, eventually};

use super::search::{assert_error, first_index_stat, run, run_command, run_pipeline};

const DOCUMENTS: i64 = 1500;
const BUILDING: &str = "building search index";

fn filled(server: TestServer) -> TestServer {
    let server = server.set("search-max-memory", "1mb").start();
    let client = &mut server.client();
    let vector = "VECTOR FLAT 6 TYPE UINT8 DIM 4 DISTANCE_METRIC L2";
    run(client, &format!("FT.CREATE i SCHEMA t TEXT n NUMERIC v {vector}"));
    let words = |key| String::from_iter((0..10).map(|word| format!(",w{key}x{word}")));
    run_pipeline(
        client,
        (0..DOCUMENTS).map(|key| format!("HSET {key} n {key} v {key:04} t all{}", words(key))),
    );
    assert_eq!(count(client, "all"), DOCUMENTS);
    server
}

fn count(client: &mut Connection, query: &str) -> i64 {
    match run_command(client, &format!("FT.SEARCH i {query} LIMIT 0 0")) {
        Reply::Array(parts) if let [Reply::Integer(count)] = parts[..] => count,
        other => panic!("{other:?}"),
    }
}

fn files(server: &TestServer) -> Vec<PathBuf> {
    let entries = fs::read_dir(server.store_path().join("search")).into_iter().flatten();
    entries.map(|entry| entry.unwrap().path()).collect()
}

fn builds(server: &TestServer) -> usize {
    server.log().text().matches(BUILDING).count()
}

#[test]
fn an_index_continues_after_a_stop_and_a_kill() {
    let mut server = filled(TestServer::new());
    assert_eq!(builds(&server), 1);
    server.client().send(&["SHUTDOWN"]).unwrap();
    assert_eq!(server.await_exit(), Some(0));
    server = server.start();
    let before = builds(&server);
    ["DEL 1", "HSET 2 t changed", "RENAME 3 moved", "PEXPIRE 4 1"]
        .iter()
        .for_each(|it| run(&mut server.client(), it));
    server.crash();

    server = server.start();
    let client = &mut server.client();
    assert_eq!(
        ["all", "changed", "w3x0", "@n:[0,9]"].map(|it| count(client, it)),
        [DOCUMENTS - 3, 1, 1, 8]
    );
    let nearest = [
        "FT.SEARCH",
        "i",
        "*=>[KNN 1 @v $v]",
        "PARAMS",
        "2",
        "v",
        "0777",
        "NOCONTENT",
        "DIALECT",
        "2",
    ];
    assert_eq!(
        client.query(&nearest).unwrap(),
        Reply::Array(vec![Reply::Integer(1), Reply::Bulk("777".into())])
    );
    assert_eq!((before, builds(&server)), (1, 1), "{}", server.log().text());

    run(client, "FLUSHALL");
    eventually("the files stay", || files(&server).is_empty());
}

#[test]
fn a_file_that_changes_below_the_server_is_rebuilt() {
    let server = filled(TestServer::new());
    for path in files(&server).iter().filter(|it| it.extension().unwrap() == "pos") {
        // Ignore errors, because a merge may already have removed the file.
        let _ = fs::File::options()
            .write(true)
            .open(path)
            .and_then(|it| it.write_all_at(b"corrupt", 0));
    }
    eventually("no corruption is logged", || server.log().text().contains("search index corrupt"));
    assert_eq!(count(&mut server.client(), "all"), DOCUMENTS);
}

#[test]
fn a_corrupt_name_deletes_no_other_key() {
    let server = TestServer::new().set("search-buffer-size", "1kb").start();
    let client = &mut server.client();
    for line in [
        "SET other:1 x",
        "HSET filed:1 t x",
        "FT.CREATE i PREFIX 1 filed: SCHEMA t TAG",
        "FT.SEARCH i *",
    ] {
        run(client, line);
    }
    let path = files(&server).into_iter().find(|it| it.extension().unwrap() == "columns").unwrap();
    let offset = fs::read(&path).unwrap().windows(5).position(|it| it == b"filed").unwrap();
    fs::File::options()
        .write(true)
        .open(path)
        .unwrap()
        .write_all_at(b"other", offset as u64)
        .unwrap();
    run(client, "FT.DROPINDEX i DD");
    assert_eq!(run_command(client, "KEYS *"), Reply::Array(vec![Reply::Bulk("other:1".into())]));
}

#[test]
fn a_server_that_keeps_nothing_writes_no_files_until_it_keeps_data() {
    let server = filled(TestServer::new().set("save", "").set("appendonly", "no"));
    let client = &mut server.client();
    assert_eq!((first_index_stat(client, "files"), files(&server).len()), (0, 0));
    run(client, "CONFIG SET appendonly yes");
    eventually("no files are written", || first_index_stat(client, "files") > 0);
    assert_eq!(count(client, "all"), DOCUMENTS);
}

#[test]
fn many_indexes_get_their_keys_from_one_scan_and_from_writes() {
    let server = TestServer::new().start();
    let client = &mut server.client();
    run_pipeline(client, (0..3000).map(|key| format!("HSET {key} t old")));
    run(client, &format!("HSET 123 other {}", "x".repeat(5000)));
    let prefixes = ["1", "1", "1", "12", "12", "123", "2", "x"];
    run_pipeline(
        client,
        prefixes
            .iter()
            .enumerate()
            .map(|(name, it)| format!("FT.CREATE {name} PREFIX 1 {it} SCHEMA t TAG")),
    );
    let check = |client: &mut Connection, tag: &str, keys: &[usize]| {
        for (name, prefix) in prefixes.iter().enumerate() {
            let wanted = keys.iter().filter(|key| key.to_string().starts_with(prefix)).count();
            let found = run_command(client, &format!("FT.SEARCH {name} @t:{{{tag}}} LIMIT 0 0"));
            assert_eq!(found, Reply::Array(vec![Reply::Integer(wanted as i64)]), "{prefix}");
        }
    };
    check(client, "old", &Vec::from_iter(0..3000));
    let changed = [1, 123, 1234, 2];
    run_pipeline(client, changed.iter().map(|key| format!("HSET {key} t new")));
    check(client, "new", &changed);
}

#[test]
fn index_files_stay_in_proportion_to_the_data() {
    let server =
        TestServer::new().set("search-max-memory", "256mb").set("search-timeout", 0).start();
    let client = &mut server.client();
    let fields =
        String::from_iter((0..100).map(|it| format!(" t AS t{it} TAG SORTABLE UNF NOINDEX")));
    run(client, &format!("FT.CREATE bloated SCHEMA{fields}"));
    run(client, "FT.CREATE i SCHEMA n TAG");
    // Each key of 50 kB adds 5 MB of sort keys.
    run_pipeline(client, (0..12).map(|key| format!("HSET {key} n 1 t {}", "x".repeat(50_000))));
    assert_error(&run_command(client, "FT.SEARCH bloated * LIMIT 0 0"), "OOM The index files");
    assert_eq!(first_index_stat(client, "too_large"), 1);
    assert_eq!(count(client, "*"), 12);
    eventually("the files stay", || {
        let sizes = files(&server).into_iter().filter_map(|it| Some(it.metadata().ok()?.len()));
        sizes.sum::<u64>() < 100_000
    });
    run(client, "FT.DROPINDEX bloated DD");
    assert_eq!(count(client, "*"), 0);
}
