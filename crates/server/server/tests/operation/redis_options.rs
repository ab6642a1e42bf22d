//! Tests Redis configuration options whose effects cannot be shown by a golden script.

use std::fs;
use std::os::unix::fs::MetadataExt;

use aryavarth_testkit::{Connection, Reply, TestServer, eventually};

use super::service::Service;

#[track_caller]
fn assert_refused(client: &mut Connection, words: &[&str], start: &str) {
    let reply = client.query(words).unwrap();
    assert!(
        matches!(&reply, Reply::Error(text) if text.starts_with(start)),
        "{words:?}: {reply:?}"
    );
}

#[test]
fn a_replica_without_its_primary_serves_no_stale_data() {
    let primary = TestServer::new().with_free_tcp_port().start();
    primary.client().call(&[b"SET", b"a", b"1"]);
    let replica = TestServer::new().with_free_tcp_port().set("replica-serve-stale-data", "no");
    let replica = replica.set("replicaof", format!("127.0.0.1 {}", primary.port())).start();
    let mut client = replica.client();
    let mut queued = replica.client();
    let one = Reply::Bulk(b"1".to_vec());
    eventually("the link is up", || client.query(&["GET", "a"]).unwrap() == one);
    queued.call(&[b"MULTI"]);
    queued.call(&[b"GET", b"a"]);
    primary.kill();
    eventually("the link is down", || client.info_field("master_link_status") == "down");
    assert_refused(
        &mut queued,
        &["EXEC"],
        "EXECABORT Transaction discarded because of: MASTERDOWN",
    );
    for words in [
        &["GET", "a"][..],
        &["PING"],
        &["DBSIZE"],
        &["EVAL", "return 1", "0"],
        &["EVAL", "#!lua flags=no-writes\nreturn 1", "0"],
    ] {
        assert_refused(&mut client, words, "MASTERDOWN Link with MASTER is down");
    }
    assert_refused(&mut client, &["SET", "a", "2"], "READONLY");
    let script = |body| format!("#!lua flags=no-writes,allow-stale\nreturn redis.call({body})");
    client.call(&[b"EVAL", script("'ECHO', 'a'").as_bytes(), b"0"]);
    let reads = script("'GET', 'a'");
    assert_refused(
        &mut client,
        &["EVAL", &reads, "0"],
        "ERR Can not execute the command on a stale",
    );
    client.call(&[b"CONFIG", b"SET", b"slave-serve-stale-data", b"yes"]);
    assert_eq!(client.call(&[b"GET", b"a"]), one);
    client.call(&[b"CONFIG", b"SET", b"slave-serve-stale-data", b"no"]);
    client.call(&[b"REPLICAOF", b"NO", b"ONE"]);
    assert_eq!(client.call(&[b"GET", b"a"]), one);
}

#[test]
fn a_truncated_append_only_file_can_stop_the_start() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("appendonly.aof"), "*3\r\n$3\r\nSET\r\n$1\r\na").unwrap();
    let options = [&["appendonly", "yes"][..], &["aof-load-truncated", "no"]];
    let service = Service::start_with_redis_options(directory.path(), &options);
    eventually("the server stops", || service.server().data.shutdown_signal().is_requested());
    assert!(service.stop().unwrap_err().to_string().contains("truncate it at that offset"));
}

#[test]
fn the_slow_log_keeps_as_much_of_a_command_as_is_set() {
    let limits = [("slowlog-entry-max-argc", "3"), ("slowlog-entry-max-string-len", "6")];
    let server = TestServer::new().set_all(&limits).set("slowlog-log-slower-than", 0).start();
    let mut client = server.client();
    client.call(&[b"EXISTS", b"a-long-key", b"b", b"c"]);
    let Reply::Array(entries) = client.call(&[b"SLOWLOG", b"GET", b"1"]) else { panic!() };
    let Reply::Array(entry) = &entries[0] else { panic!() };
    let words = ["EXISTS", "a-long... (4 more bytes)", "... (2 more arguments)"];
    assert_eq!(entry[3], Reply::Array(words.map(|it| Reply::Bulk(it.into())).to_vec()));
}

#[test]
fn clients_learn_the_availability_zone() {
    let server = TestServer::new().set("availability-zone", "north").start();
    let mut client = server.client();
    assert_eq!(client.info_field("availability_zone"), "north");
    let Reply::Array(hello) = client.call(&[b"HELLO"]) else { panic!() };
    assert!(hello.ends_with(&["availability_zone", "north"].map(|it| Reply::Bulk(it.into()))));
}

#[test]
fn the_socket_gets_its_group_or_the_start_fails() {
    // Only root can assign a file to a group that it does not belong to.
    let is_root = rustix::process::geteuid().is_root();
    let group = if is_root { 1 } else { rustix::process::getegid().as_raw() };
    let server = TestServer::new().set("unixsocketgroup", group).start();
    assert_eq!(server.socket().metadata().unwrap().gid(), group);
    let flags = TestServer::new().set("unixsocketgroup", "no-such-group");
    let sources =
        aryavarth_settings::ConfigSources { flags: flags.flags().to_vec(), ..Default::default() };
    let started =
        aryavarth_server::start(aryavarth_settings::Config::load(&sources).unwrap(), &sources);
    assert!(started.err().unwrap().to_string().contains("no-such-group"));
}
