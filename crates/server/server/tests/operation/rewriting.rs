//! Tests `BGREWRITEAOF`: a copy of `appendonlydir` must either restore all data or be rejected.

use std::fs;
use std::path::Path;

use aryavarth_settings::ConfigSources;
use aryavarth_testkit::{TestServer, eventually};
use redis::{Commands, Connection};

use super::redis_data_files::{connect_when_loaded, directory_with_fixtures};
use super::restored_rdb_files::{APPENDONLY_YES, copy_directory, run_server_once};
use super::saving::info_field;
use super::service::Service;

fn run(client: &mut Connection, lines: &[&str]) {
    for line in lines {
        redis::Cmd::new().arg(Vec::from_iter(line.split(' '))).exec(client).unwrap();
    }
}

fn rewrite(client: &mut Connection, line: &str) {
    run(client, &[line]);
    eventually("the rewrite ends", || info_field(client, "aof_rewrite_in_progress") == "0");
    assert_eq!(info_field(client, "aof_last_bgrewrite_status"), "ok");
}

/// Starts a server on a copy of the append-only files, and returns its keys.
fn restored(path: &Path) -> String {
    let other = directory_with_fixtures(&[]);
    copy_directory(&path.join("appendonlydir"), &other.path().join("appendonlydir"));
    run_server_once(other.path(), APPENDONLY_YES, &[])
}

fn is_outdated(path: &Path) -> bool {
    fs::read(path.join("appendonlydir/appendonly.aof.manifest")).unwrap().starts_with(b"OUTDATED")
}

#[test]
fn a_copy_has_the_base_and_the_later_writes() {
    let no: &[&[&str]] = &[&["appendonly", "no"]];
    for (options, line) in [
        (APPENDONLY_YES, "BGREWRITEAOF"),
        (APPENDONLY_YES, "CONFIG SET auto-aof-rewrite-percentage 0"),
        (no, "CONFIG SET appendonly yes"),
    ] {
        let directory = directory_with_fixtures(&[]);
        let service = Service::start_with_redis_options(directory.path(), options);
        let mut client = connect_when_loaded(&service);
        run(&mut client, &["SET a 1", "SET b 1"]);
        rewrite(&mut client, line);
        assert_eq!(restored(directory.path()), "a b", "{line}");
        run(&mut client, &["DEL a", "PUBLISH news 1", "SELECT 1", "SET c 1", "MOVE c 0"]);
        eventually("the later writes", || info_field(&mut client, "aof_buffer_length") == "0");
        assert_eq!(restored(directory.path()), "b c", "{line}");
        assert_eq!(info_field(&mut client, "connected_slaves"), "0");
        rewrite(&mut client, "BGREWRITEAOF");
        assert_eq!(restored(directory.path()), "b c", "{line}");
        assert!(!directory.path().join("redis-originals").exists());
    }
}

#[test]
fn without_appendonly_there_is_only_the_base() {
    let directory = directory_with_fixtures(&[]);
    let service = Service::start_with_redis_options(directory.path(), &[]);
    let mut client = connect_when_loaded(&service);
    run(&mut client, &["SET a 1"]);
    rewrite(&mut client, "BGREWRITEAOF");
    run(&mut client, &["SET b 1"]);
    assert_eq!(restored(directory.path()), "a");
    assert_eq!(info_field(&mut client, "aof_enabled"), "0");
    // Enable `appendonly` while a rewrite is in progress.
    let mut both = redis::pipe();
    both.cmd("BGREWRITEAOF").cmd("CONFIG").arg(&["SET", "appendonly", "yes"]);
    both.exec(&mut client).unwrap();
    rewrite(&mut client, "PING");
    run(&mut client, &["SET c 1"]);
    eventually("the later write", || restored(directory.path()) == "a b c");
}

#[test]
fn files_that_are_no_longer_appended_to_are_refused() {
    let directory = directory_with_fixtures(&[]);
    let path = directory.path();
    let service = Service::start_with_redis_options(path, APPENDONLY_YES);
    let mut client = connect_when_loaded(&service);
    rewrite(&mut client, "BGREWRITEAOF");
    let value = vec![b'x'; 1 << 20];
    for _ in 0..65 {
        let () = client.set("key", &value).unwrap();
    }
    eventually("too much was written", || is_outdated(path));
    rewrite(&mut client, "BGREWRITEAOF");
    assert!(!is_outdated(path));
    run(&mut client, &["CONFIG SET appendonly no"]);
    eventually("it is off", || is_outdated(path));
    let other = super::redis_data_files::directory_with_fixtures(&[]);
    copy_directory(&path.join("appendonlydir"), &other.path().join("appendonlydir"));
    let error = Service::open_in(other.path(), ConfigSources::default(), &[]).err().unwrap();
    assert!(error.to_string().contains("without BGREWRITEAOF"), "{error}");
}

#[test]
fn after_a_crash_the_store_continues_unless_the_files_were_put_back() {
    for is_put_back in [false, true] {
        let backup = directory_with_fixtures(&[]);
        let directory = directory_with_fixtures(&[]);
        let path = directory.path();
        let folder = directory.path().join("appendonlydir");
        let server = TestServer::new().with_free_tcp_port().set("dir", path.display());
        let url = format!("redis://127.0.0.1:{}/", server.port());
        let server = server.start();
        let mut client = redis::Client::open(url).unwrap().get_connection().unwrap();
        rewrite(&mut client, "BGREWRITEAOF");
        run(&mut client, &["SET a 1"]);
        eventually("the write", || restored(path) == "a");
        copy_directory(&folder, backup.path());
        run(&mut client, &["SET b 1"]);
        server.kill();
        if is_put_back {
            copy_directory(backup.path(), &folder);
        }
        assert_eq!(
            run_server_once(path, APPENDONLY_YES, &[]),
            if is_put_back { "a" } else { "a b" }
        );
        assert_eq!(path.join("redis-originals").exists(), is_put_back);
    }
}

#[test]
fn shutdown_nosave_leaves_all_data_in_the_append_only_files() {
    let directory = directory_with_fixtures(&[]);
    run_server_once(directory.path(), APPENDONLY_YES, &["SET a 1", "SHUTDOWN NOSAVE"]);
    assert!(!directory.path().join("dump.rdb").exists());
    assert_eq!(restored(directory.path()), "a");
}

#[test]
fn a_failed_rewrite_marks_the_base_of_an_earlier_one_as_outdated() {
    let directory = directory_with_fixtures(&[]);
    let service = Service::start_with_redis_options(directory.path(), &[]);
    let mut client = connect_when_loaded(&service);
    rewrite(&mut client, "BGREWRITEAOF");
    fs::create_dir(directory.path().join("appendonlydir/appendonly.aof.tmp")).unwrap();
    run(&mut client, &["SET a 1", "BGREWRITEAOF"]);
    eventually("it fails", || info_field(&mut client, "aof_last_bgrewrite_status") == "err");
    assert!(is_outdated(directory.path()));
    assert!(super::admin::get(&service, "/metrics").1.contains("\naryavarth_save_failed 1\n"));
    service.stop().unwrap_err();
}

#[test]
fn a_failed_rewrite_is_visible() {
    let directory = directory_with_fixtures(&[]);
    let service = Service::start_with_redis_options(directory.path(), &[]);
    fs::create_dir_all(directory.path().join("appendonlydir/appendonly.aof.tmp")).unwrap();
    let mut client = connect_when_loaded(&service);
    run(&mut client, &["BGREWRITEAOF"]);
    eventually("it fails", || info_field(&mut client, "aof_last_bgrewrite_status") == "err");
}
