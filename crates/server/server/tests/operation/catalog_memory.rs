//! Tests the memory budget that function libraries and index definitions share.

use aryavarth_testkit::{Connection, Reply, TestServer, eventually};
use aryavarth_types::catalog::CatalogEntry;
use aryavarth_types::rdb::{Format, RdbWriter};

use super::redis_data_files::connect_when_loaded;
use super::service::Service;

const OVER_BUDGET: &str = "memory budget";

/// Starts a server whose catalog has a budget of 2 MiB.
fn start() -> TestServer {
    TestServer::new().set("script-memory-limit", "8mb").start()
}

fn restart(mut server: TestServer) -> TestServer {
    let mut client = server.client();
    client.send(&["SHUTDOWN"]).unwrap();
    assert_eq!(server.await_exit(), Some(0));
    server.start()
}

fn ask(client: &mut Connection, words: &[&str]) -> String {
    format!("{:?}", client.query(words).unwrap())
}

/// Returns a library whose function of the same name retains a string of `bytes` bytes.
fn retaining(name: &str, bytes: usize) -> String {
    format!(
        "#!lua name={name}\nlocal s = ('x'):rep({bytes}) \
         redis.register_function('{name}', function() return #s end)"
    )
}

#[test]
fn short_libraries_are_charged_for_what_they_retain() {
    let server = start();
    let client = &mut server.client();
    for fields in [
        "function_name = 'f' .. i, description = long, callback = function() end",
        "function_name = own, callback = function() end",
        "function_name = 'f' .. i, callback = function() return own end",
    ] {
        for count in [40, 1024] {
            let code = format!(
                "#!lua name=l\nlocal long = ('x'):rep(60000) \
                 for i = 1, {count} do local own = i .. long \
                 redis.register_function{{{fields}}} end"
            );
            let reply = ask(client, &["FUNCTION", "LOAD", &code]);
            assert!(reply.contains(OVER_BUDGET), "{count} times {fields}: {reply}");
        }
    }
    assert_eq!(client.info_field("aryavarth_catalog_bytes"), "0");
}

#[test]
fn libraries_and_indexes_share_the_budget_and_load_again_within_it() {
    let server = start();
    let client = &mut server.client();
    for name in ["a", "b", "c", "d"] {
        client.call(&[b"FUNCTION", b"LOAD", retaining(name, 440_000).as_bytes()]);
    }
    assert!(ask(client, &["FUNCTION", "LOAD", &retaining("e", 100_000)]).contains(OVER_BUDGET));
    let prefix = "p".repeat(60_000);
    let create = ["FT.CREATE", "i", "PREFIX", "1", &prefix, "SCHEMA", "t", "TAG"];
    assert!(ask(client, &create).contains(OVER_BUDGET));

    let server = restart(server);
    let client = &mut server.client();
    assert_eq!(client.call(&[b"FCALL", b"d", b"0"]), Reply::Integer(440_000));
    client.call(&[b"FUNCTION", b"DELETE", b"d"]);
    assert!(!client.query(&create).unwrap().has_error());
}

#[test]
fn a_new_script_memory_limit_applies_to_existing_interpreters() {
    let server = start();
    let client = &mut server.client();
    let script = "local s = ('x'):rep(1e4):rep(100) local t = {} \
                  for i = 1, 20 do t[i] = i .. s end return #t";
    for (limit, fits) in [("16mb", false), ("64mb", true), ("16mb", false)] {
        client.call(&[b"EVAL", b"return 1", b"0"]);
        client.call(&[b"CONFIG", b"SET", b"script-memory-limit", limit.as_bytes()]);
        let reply = client.query(&["EVAL", script, "0"]).unwrap();
        assert_eq!(reply == Reply::Integer(20), fits, "{limit}: {reply:?}");
    }
}

#[test]
fn a_stored_library_above_the_budget_is_reported_and_kept() {
    let server = start();
    let client = &mut server.client();
    client.call(&[b"CONFIG", b"SET", b"script-memory-limit", b"64mb"]);
    client.call(&[b"FUNCTION", b"LOAD", retaining("large", 3_000_000).as_bytes()]);
    client.call(&[b"FUNCTION", b"LOAD", retaining("small", 1).as_bytes()]);
    client.call(&[b"CONFIG", b"SET", b"script-memory-limit", b"8mb"]);

    let server = restart(server);
    let client = &mut server.client();
    assert_eq!(client.call(&[b"FCALL", b"small", b"0"]), Reply::Integer(1));
    client.call(&[b"FUNCTION", b"DELETE", b"small"]);

    let server = restart(server);
    let client = &mut server.client();
    assert!(ask(client, &["FCALL", "large", "0"]).contains("FUNCTION DELETE"));
    let unknown = ask(client, &["FCALL", "misspelled", "0"]);
    assert!(unknown.contains("ERR Function not found"), "{unknown}");
    assert!(unknown.contains("1 in total"), "{unknown}");
    assert_eq!(client.info_field("aryavarth_libraries_over_budget"), "1");
    let Reply::Bulk(dump) = client.call(&[b"FUNCTION", b"DUMP"]) else { panic!("no payload") };
    assert!(ask(client, &["FUNCTION", "LOAD", &retaining("new", 1)]).contains(OVER_BUDGET));
    client.call(&[b"CONFIG", b"SET", b"script-memory-limit", b"64mb"]);
    client.call(&[b"FUNCTION", b"RESTORE", &dump, b"FLUSH"]);
    assert_eq!(client.call(&[b"FCALL", b"large", b"0"]), Reply::Integer(3_000_000));
}

/// Starts a server whose catalog has a budget of 2 MiB, from a dump with `count` libraries that
/// each retain `bytes` bytes.
fn start_from_dump(count: usize, bytes: usize) -> (tempfile::TempDir, Service) {
    let library = |number| CatalogEntry::Library(retaining(&format!("f{number}"), bytes).into());
    let mut writer = RdbWriter::begin(Vec::new(), Format::Redis7, &[]).unwrap();
    writer.write_catalog(&(0..count).map(library).collect::<Vec<_>>()).unwrap();
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("dump.rdb"), writer.finish().unwrap()).unwrap();
    let service =
        Service::start_with_redis_options(directory.path(), &[&["script-memory-limit", "8mb"]]);
    (directory, service)
}

#[test]
fn a_dump_above_the_budget_stops_the_start_with_advice() {
    let (_directory, service) = start_from_dump(15, 440_000);
    eventually("the server stops", || service.server().data.shutdown_signal().is_requested());
    let error = service.stop().unwrap_err().to_string();
    for part in ["dump.rdb", OVER_BUDGET, "script-memory-limit"] {
        assert!(error.contains(part), "{error}");
    }
}

#[test]
fn the_libraries_of_a_dump_are_stored_together() {
    let (_directory, service) = start_from_dump(100, 7);
    let mut client = connect_when_loaded(&service);
    assert_eq!(redis::cmd("FCALL").arg("f99").arg(0).query::<i64>(&mut client).unwrap(), 7);
    assert!(service.server().data.last_sequence().0 < 100);
}

#[test]
fn functions_whose_names_differ_in_case_are_found_and_removed_separately() {
    let server = start();
    let client = &mut server.client();
    client.call(&[b"FUNCTION", b"LOAD", retaining("Ab", 1).as_bytes()]);
    client.call(&[b"FUNCTION", b"LOAD", retaining("aB", 2).as_bytes()]);
    assert_eq!(client.call(&[b"FCALL", b"aB", b"0"]), Reply::Integer(2));
    assert_eq!(client.call(&[b"FCALL", b"AB", b"0"]), Reply::Integer(1));
    client.call(&[b"FUNCTION", b"DELETE", b"Ab"]);
    assert_eq!(client.call(&[b"FCALL", b"AB", b"0"]), Reply::Integer(2));
    assert!(ask(client, &["FCALL", "a", "0"]).contains("not found"));
}

#[test]
fn the_limits_are_derived_from_the_total_memory() {
    let server = TestServer::new().set("memory", "64mb").start();
    let mut client = server.client();
    assert_eq!(client.info_field("aryavarth_catalog_limit_bytes"), (4 << 20).to_string());
    for field in ["aryavarth_index_limit_bytes", "aryavarth_memory_budget_bytes"] {
        eventually(field, || {
            (1..=64 << 20).contains(&client.info_field(field).parse::<u64>().unwrap())
        });
    }
    let script = "local t = {} for i = 1, 20 do t[i] = ('x'):rep(2^20 + i) end";
    let reply = ask(&mut client, &["EVAL", script, "0"]);
    assert!(reply.contains("not enough memory"), "{reply}");
}
