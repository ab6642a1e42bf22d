//! Tests which function libraries and search indexes are carried over by export, import and
//! restore.

use std::fs;

use aryavarth::KvStore;
use aryavarth_testkit::{TestServer, free_port};
use aryavarth_topology::reserved::FUNCTIONS;
use aryavarth_types::catalog::{self, CatalogEntry, IndexEntry};
use aryavarth_types::rdb;
use predicates::prelude::PredicateBooleanExt as _;
use predicates::str::contains;

use crate::TestDir;
use crate::ways_out::{reply_to_string, run, run_cli_on_port, start_server};

fn index(name: &str, field: &str) -> String {
    let arguments = format!(r#"["PREFIX","1","{name}:","SCHEMA",{field},"TAG"]"#);
    let value = format!(r#"{{"aliases":["all-{name}"],"arguments":{arguments}}}"#);
    format!("{{\"cmd\":\"Index\",\"key\":\"{name}\",\"value\":{value}}}\n")
}

fn code(name: &str, rest: &str) -> String {
    format!(
        "#!lua name={name}\nredis.register_function('{name}', function() return 1 end) --{rest}"
    )
}

fn library(comment: &str) -> String {
    format!("{{\"cmd\":\"Function\",\"value\":{:?}}}\n", code("one", comment))
}

fn file(place: &TestDir, name: &str, lines: &str) -> String {
    fs::write(place.path(name), lines).unwrap();
    place.path(name).display().to_string()
}

#[test]
fn an_import_brings_the_indexes_of_redis_stack_and_names_each_loss() {
    let file = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../server/server/tests/redis-stack-7.4/unsupported.rdb"
    );
    let place = TestDir::new();
    let losses = contains("GEOSHAPE").and(contains("PHONETIC of the search index"));
    place.run(&["import", file]).success().stderr(losses);
    place.run(&["export", "-"]).success().stdout(contains("kept").and(contains("shapes").not()));
    place.run(&["export", "-"]).success().stdout(contains(r#""synonyms":[["#));
    TestDir::new().run(&["import", "--strict", file]).code(9);
}

#[test]
fn an_import_replaces_no_definition_unasked() {
    let old = library("old") + &index("a", r#"{"base64":"/w=="}"#);
    let new = library("new") + &index("a", "\"new\"");
    let directory = TestDir::new();
    let served = TestDir::new();
    let (_server, _, port) = start_server(&served, &[]);
    let old_file = file(&directory, "old.jsonl", &old);
    let new_file = file(&directory, "new.jsonl", &new);
    for port in [None, Some(port)] {
        let target = |words: &[&str]| match port {
            Some(port) => run_cli_on_port(port, &served, words).success(),
            None => directory.run(words).success(),
        };
        (0..2).for_each(|_| _ = target(&["import", &old_file]).stderr(""));
        target(&["import", &new_file])
            .stderr(contains("index \"a\"").and(contains("library \"one\"")));
        target(&["export", "-"]).stdout(old.clone());
        target(&["import", &new_file, "--replace-definitions"]).stderr("");
        target(&["export", "-"]).stdout(new.clone());
    }
}

#[test]
fn a_partial_export_or_restore_includes_its_indexes() {
    let place = TestDir::new();
    let indexes = index("a", "\"n\"") + &index("b", "\"n\"");
    let all = file(&place, "all.jsonl", &(library("") + &indexes));
    place.text(&["import", &all]);
    assert_eq!(place.text(&["--keyspace", "default", "export", "-"]), indexes);
    let (_server, _, port) = start_server(&place, &[]);
    let in_database = |number: u8, words: &[&str]| {
        let url = format!("redis://127.0.0.1:{port}/{number}");
        crate::aryavarth().args(["--addr", &url]).args(words).assert().success()
    };
    in_database(0, &["export", "-"]).stdout(indexes);
    in_database(1, &["export", "-"]).stdout("");
    in_database(1, &["import", &all]).stderr(contains("only database 0"));
    let to = TestDir::new();
    run_cli_on_port(port, &to, &["backup", "copy"]).success();
    to.text(&["restore", "copy", "--prefix", "b:1"]);
    assert_eq!(to.text(&["export", "-"]), index("b", "\"n\""));
}

#[test]
fn a_store_with_the_rdb_form_opens_and_is_converted_by_a_change() {
    let place = TestDir::new();
    let code = "#!lua name=aryavarth_index_0\nlocal aliases = {\"alias\"}\n\
                local command = {\"FT.CREATE\", \"i\", \"SCHEMA\", \"n\", \"TAG\"}";
    let store = || KvStore::open(place.store()).unwrap();
    store().set(FUNCTIONS, rdb::encode_functions(&[CatalogEntry::Library(code.into())])).unwrap();
    let (server, mut client, _) = start_server(&place, &[]);
    assert_eq!(reply_to_string(&run(&mut client, "FT.ALIASDEL alias")), "+OK");
    assert_eq!(server.terminate(), Some(0));
    let stored = store().get(FUNCTIONS).unwrap().unwrap();
    assert!(matches!(catalog::decode(&stored).unwrap()[..], [CatalogEntry::Index(_)]));
    assert!(!stored.windows(3).any(|part| part == b"lua"));
}

#[test]
fn an_import_refuses_an_invalid_definition() {
    let directory = TestDir::new();
    let served = TestDir::new();
    let (_server, _, port) = start_server(&served, &[]);
    let valid = index("a", "\"n\"");
    let invalid = index("b", "\"n\"").replace("SCHEMA", "OTHER");
    let all = file(&directory, "all.jsonl", &(valid.clone() + &invalid));
    directory.run(&["import", &all]).code(9).stderr(contains("index \"b\" is invalid"));
    assert_eq!(directory.text(&["export", "-"]), valid);
    run_cli_on_port(port, &served, &["import", &all]).failure();
    run_cli_on_port(port, &served, &["export", "-"]).stdout(valid);
}

#[test]
fn a_stored_invalid_definition_gets_into_no_backup() {
    let place = TestDir::new();
    let words = ["b", "0", "OTHER", "n", "TAG"].map(str::as_bytes);
    let invalid = CatalogEntry::Index(IndexEntry::from_arguments(words.into_iter()).unwrap());
    KvStore::open(place.store()).unwrap().set(FUNCTIONS, catalog::encode(&[invalid])).unwrap();
    let copy = place.path("copy").display().to_string();
    place.run(&["backup", &copy]).code(9).stderr(contains("index \"b\" is invalid"));
    // A running server ignores the invalid definition, so a backup taken through the server
    // succeeds.
    let (_server, _, port) = start_server(&place, &[]);
    let to = TestDir::new();
    run_cli_on_port(port, &to, &["backup", "copy"]).success();
    to.text(&["restore", "copy"]);
    assert_eq!(to.text(&["export", "-"]), "");
}

#[test]
fn an_export_fails_if_the_server_hides_its_functions() {
    let place = TestDir::new();
    place.text(&["import", &file(&place, "all.jsonl", &library(""))]);
    let port = free_port("127.0.0.1");
    let setup = TestServer::new().set("dir", place.store().display()).set("port", port);
    let link = setup.path().join("redis-server");
    let as_redis = format!(r#"ln -s "$0" {0}; exec {0} "$@""#, link.display());
    let _server = setup
        .start_with_shell_prelude(&as_redis, &["--bind 127.0.0.1", "--rename-command FUNCTION ''"]);
    run_cli_on_port(port, &place, &["export", "-"]).code(9).stderr(contains("unknown command"));
}

#[test]
fn an_export_fails_if_the_server_cannot_show_its_catalog() {
    let place = TestDir::new();
    KvStore::open(place.store()).unwrap().set(FUNCTIONS, "corrupt").unwrap();
    let (_server, _, port) = start_server(&place, &[]);
    run_cli_on_port(port, &place, &["export", "all.jsonl"]).code(9).stderr(contains("are invalid"));
    run_cli_on_port(port, &place, &["export", "all.jsonl", "--allow-loss"]).success();
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn all_accepted_functions_can_be_restored() {
    let place = TestDir::new();
    let (_server, mut client, port) = start_server(&place, &[]);
    for name in ["a", "b", "c"] {
        let code = code(name, &"x".repeat(6_000_000));
        assert_eq!(reply_to_string(&client.call(&[b"FUNCTION", b"LOAD", code.as_bytes()])), name);
    }
    run_cli_on_port(port, &place, &["backup", "copy"]).success();
    run(&mut client, "FUNCTION FLUSH");
    run_cli_on_port(port, &place, &["restore", "copy", "--replace"]).success();
    assert_eq!(reply_to_string(&run(&mut client, "FCALL c 0")), ":1");
}

#[test]
fn a_replica_gets_the_definitions_and_the_keys_of_a_transaction() {
    let places = [TestDir::new(), TestDir::new()];
    let (_primary, mut primary, port) = start_server(&places[0], &[]);
    let (_replica, mut replica, _) = start_server(&places[1], &[]);
    run(&mut replica, &format!("REPLICAOF 127.0.0.1 {port}"));
    aryavarth_testkit::eventually("the link is up", || {
        replica.info_field("master_link_status") == "up"
    });
    for line in ["MULTI", "HSET a n 1", "FT.CREATE i SCHEMA n TAG", "HSET b n 2", "EXEC"] {
        run(&mut primary, line);
    }
    assert_eq!(reply_to_string(&run(&mut primary, "WAIT 1 50000")), ":1");
    assert!(reply_to_string(&run(&mut replica, "FT.SEARCH i * LIMIT 0 0")).contains(":2"));
    assert_eq!(primary.info_field("sync_full"), "1");
}
