//! Tests that with `changes-keep`, replicas can resume replication from the change stream.

use std::io::{Read, Write};
use std::path::Path;

use aryavarth_settings::ConfigSources;

use super::{Replica, client, eventually, info, run};
use crate::operation::service::Service;

fn start(directory: &Path, keep: &str) -> Service {
    // Use very long intervals, because a primary's ping would advance the offsets and the fake
    // replicas send no heartbeats.
    let settings =
        [("changes-keep", keep), ("repl-ping-replica-period", "3000"), ("repl-timeout", "6000")];
    Service::open_in(directory, ConfigSources::default(), &settings).unwrap()
}

fn send(service: &Service, lines: &str) {
    let mut user = client(service);
    lines.split(", ").for_each(|line| drop(run::<redis::Value>(&mut user, line)));
}

/// Attempts a partial resynchronization from `offset`. Returns the new connection, or `None` if the
/// server cannot resume.
fn resume(service: &Service, id: &str, offset: usize) -> Option<Replica> {
    let (replica, answer) = Replica::connect(service, &format!("{id} {}", offset + 1));
    Some(Replica { id: answer.strip_prefix("+CONTINUE ")?.to_owned(), offset, ..replica })
}

/// Starts a server, replicates one write, and shuts the server down. Returns the replica.
fn followed_until_the_end(directory: &Path) -> Replica {
    let service = start(directory, "1h");
    let mut replica = Replica::begin(&service);
    send(&service, "SET a 1");
    replica.expect("SELECT 0, SET a 1");
    service.stop().unwrap();
    replica
}

#[test]
fn a_replica_resumes_after_a_restart_from_any_command() {
    let directory = tempfile::tempdir().unwrap();
    let service = start(directory.path(), "1h");
    let mut old = Replica::begin(&service);
    let mut user = service.connect();
    let mut stream = Vec::new();
    for (line, commands) in [
        ("RPUSH l a", "MULTI, SELECT 0, DEL l, RPUSH l a, EXEC"),
        ("PUBLISH news hello", "PUBLISH news hello"),
        ("SWAPDB 0 2", "SELECT 2, SWAPDB 0 2"),
        ("FLUSHALL", "SELECT 2, DEL l, FLUSHALL"),
        ("WAIT 1 0", "REPLCONF GETACK *"),
    ] {
        write!(user, "{line}\r\n").unwrap();
        for command in commands.split(", ") {
            stream.push((old.offset, command));
            old.expect(command);
        }
    }
    old.acknowledge();
    service.stop().unwrap();
    let service = start(directory.path(), "1h");
    send(&service, "SET b 2");
    stream.push((old.offset, "SELECT 0, SET b 2"));
    let mut replicas = Vec::new();
    for (at, (offset, _)) in stream.iter().enumerate() {
        let first = resume(&service, &old.id, *offset).unwrap();
        assert_ne!(first.id, old.id);
        // Resume again, as if the connection had broken just after the replica learned the new
        // replication ID.
        let mut replica = resume(&service, &first.id, *offset).unwrap();
        stream[at..].iter().for_each(|(_, command)| replica.expect(command));
        replicas.push(replica);
    }
    send(&service, "SET c 3");
    replicas.iter_mut().for_each(|replica| replica.expect("SELECT 0, SET c 3"));
    replicas.iter_mut().for_each(Replica::acknowledge);
    assert_eq!(run::<usize>(&mut client(&service), "WAIT 13 0"), replicas.len());
    let changes = format!("{:?}", run::<redis::Value>(&mut client(&service), "CHANGES 0"));
    assert!(changes.contains("RPUSH") && !changes.contains("PUBLISH"), "{changes}");
}

#[test]
fn a_replica_resumes_beyond_the_backlog_with_the_same_bytes() {
    let service = Service::start(&[("changes-keep", "1h")]);
    let mut user = client(&service);
    let mut live = Replica::begin(&service);
    let value = "v".repeat(600 << 10);
    send(&service, &format!("FUNCTION FLUSH, MSET a {value} b {value} c {value}"));
    let end: usize = info(&mut user, "master_repl_offset").parse().unwrap();
    let [mut wanted, mut found] = [(); 2].map(|()| vec![0; end - live.offset]);
    live.input.read_exact(&mut wanted).unwrap();
    assert!(wanted.windows(8).any(|word| word == b"FUNCTION"));
    assert!(info(&mut user, "repl_backlog_histlen").parse::<usize>().unwrap() < wanted.len());
    resume(&service, &live.id, live.offset).unwrap().input.read_exact(&mut found).unwrap();
    assert!(found == wanted);
}

#[test]
fn a_replica_with_a_write_that_the_store_lacks_gets_a_snapshot() {
    let [directory, parent] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let service = start(directory.path(), "1h");
    let copy = parent.path().join("copy");
    let mut replica = Replica::begin(&service);
    let shared = replica.offset;
    service.server().data.copy_store(&copy).unwrap();
    send(&service, "SET a 1");
    replica.expect("SELECT 0, SET a 1");
    let restored = start(&copy, "1h");
    // Make a different write on the restored copy that ends at the same replication offset.
    send(&restored, "SET a 2");
    assert!(resume(&restored, &replica.id, replica.offset).is_none());
    assert!(resume(&restored, &replica.id, 1 << 40).is_none());
    resume(&restored, &replica.id, shared).unwrap().expect("SELECT 0, SET a 2");
}

#[test]
fn a_replica_does_not_resume_across_a_write_that_it_cannot_get() {
    for (keep, lines) in [
        ("0s", "SET b 2"),
        ("0s", "SWAPDB 0 1"),
        ("0s", "FLUSHDB"),
        ("0s", "FLUSHALL"),
        ("1h", "BF.ADD f a"),
        ("1h", "HSET h f 1, HEXPIRE h 1000 FIELDS 1 f, DEL h"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let replica = followed_until_the_end(directory.path());
        let service = start(directory.path(), keep);
        send(&service, lines);
        service.stop().unwrap();
        assert!(resume(&start(directory.path(), "1h"), &replica.id, replica.offset).is_none());
    }
}

#[test]
fn a_replica_does_not_resume_across_expired_changes() {
    let directory = tempfile::tempdir().unwrap();
    let replica = followed_until_the_end(directory.path());
    let service = start(directory.path(), "1s");
    send(&service, "SET missed 2");
    eventually("the change has expired", || {
        !format!("{:?}", run::<redis::Value>(&mut client(&service), "CHANGES 0")).contains("missed")
    });
    assert!(resume(&service, &replica.id, replica.offset).is_none());
}

#[test]
fn a_connected_replica_gets_what_is_too_long_to_be_stored() {
    let directory = tempfile::tempdir().unwrap();
    let service = start(directory.path(), "1h");
    let mut replica = Replica::begin(&service);
    let before = replica.offset;
    let value = "v".repeat(33 << 20);
    redis::cmd("SET").arg("a").arg(&value).exec(&mut client(&service)).unwrap();
    replica.expect("SELECT 0");
    assert!(replica.command() == format!("SET a {value}"));
    send(&service, "PUBLISH news hello");
    replica.expect("PUBLISH news hello");
    send(&service, "DEL a");
    service.stop().unwrap();
    let service = start(directory.path(), "1h");
    for offset in [before, replica.offset] {
        assert!(resume(&service, &replica.id, offset).is_none());
    }
}
