//! Tests failed disk syncs. Clients that were waiting for the sync are told that the outcome is
//! unknown, later writes are rejected, and reads keep working.

use aryavarth::Durability;
use aryavarth::disk::sim::{CallKind, Fault, SimDisk, SyncFailureMode};
use aryavarth_testkit::wait_for_value;
use aryavarth_write_path::QueueId;
use redis::Value;

use crate::machine::{SimDiskServer, error_code, run};

#[test]
fn a_failed_sync_is_reported_to_waiting_clients_and_stops_later_writes() {
    for kept in [SyncFailureMode::Dropped, SyncFailureMode::Kept] {
        let disk = SimDisk::new();
        let machine = SimDiskServer::start(&disk, Durability::Always);
        let mut client = machine.client();
        run(&mut client, "SET before 1").unwrap();
        disk.fail_next(CallKind::Sync, Fault::SyncFails(kept));
        let error = run(&mut client, "INCR before").unwrap_err();
        assert_eq!(error_code(&error), "UNKNOWN", "{error}");
        for line in ["SET later 1", "DEL before", "EXPIRE before 100", "INCR before"] {
            let error = run(&mut client, line).unwrap_err();
            assert_eq!(error_code(&error), "READONLY", "{line}: {error}");
        }
        assert_eq!(run(&mut client, "GET before").unwrap(), Value::BulkString(b"1".to_vec()));
        assert_eq!(run(&mut client, "GET later").unwrap(), Value::Nil);
        let write_queues = machine.server().data.queues_for_tests();
        assert!(
            write_queues.get(QueueId::FIRST).lock().fence_error().is_some(),
            "health reports it"
        );
    }
}

#[test]
fn no_write_counts_as_synced_after_a_failed_sync() {
    let disk = SimDisk::new();
    let machine = SimDiskServer::start(&disk, Durability::Always);
    let mut client = machine.client();
    let counts = |local| Value::Array(vec![Value::Int(local), Value::Int(0)]);
    run(&mut client, "SET a 1").unwrap();
    for line in ["WAITAOF 0 0 0", "WAITAOF 1 0 0"] {
        assert_eq!(run(&mut client, line).unwrap(), counts(1), "{line}");
    }
    disk.fail_next(CallKind::Sync, Fault::SyncFails(SyncFailureMode::Dropped));
    let error = run(&mut client, "SET a 2").unwrap_err();
    assert_eq!(error_code(&error), "UNKNOWN", "{error}");
    for line in ["WAITAOF 0 0 0", "WAITAOF 1 0 0"] {
        assert_eq!(run(&mut client, line).unwrap(), counts(0), "{line}");
    }
}

#[test]
fn only_replies_that_depend_on_a_failed_write_are_errors() {
    let disk = SimDisk::new();
    let machine = SimDiskServer::start(&disk, Durability::Always);
    let mut client = machine.client();
    run(&mut client, "SET a 1").unwrap();
    disk.fail_next(CallKind::Sync, Fault::SyncFails(SyncFailureMode::Dropped));
    let mut pipeline = redis::pipe();
    pipeline.cmd("GET").arg("a").cmd("SET").arg("a").arg("2").cmd("GET").arg("a");
    pipeline.cmd("GET").arg("b").cmd("PING");
    let packed = pipeline.get_packed_pipeline();
    let replies = raw(&machine, &packed, 5);
    assert_eq!(replies[0], "$1\r\n1\r\n");
    assert!(replies[1].starts_with("-UNKNOWN "), "{replies:?}");
    // The second `GET` also fails, because it observed a write that may never have become durable.
    assert!(replies[2].starts_with("-UNKNOWN "), "{replies:?}");
    assert_eq!(replies[3..], ["$-1\r\n", "+PONG\r\n"]);
}

#[test]
fn with_an_interval_a_failed_sync_fences_too() {
    let disk = SimDisk::new();
    let interval = std::time::Duration::from_millis(1);
    let machine = SimDiskServer::start(&disk, Durability::Interval(interval));
    let mut client = machine.client();
    // Do one write before injecting the fault, because the first write creates a segment, which
    // performs extra syncs.
    run(&mut client, "SET a 0").unwrap();
    disk.fail_next(CallKind::Sync, Fault::SyncFails(SyncFailureMode::Dropped));
    // Retry until a write is rejected, because the sync that fails may belong to an earlier write.
    let refused = wait_for_value("a sync fails", || run(&mut client, "SET a 1").err());
    assert_eq!(error_code(&refused), "READONLY");
    assert!(matches!(run(&mut client, "GET a").unwrap(), Value::BulkString(_)));
}

/// Sends raw bytes and returns the given number of replies in their wire format.
fn raw(machine: &SimDiskServer, request: &[u8], replies: usize) -> Vec<String> {
    use std::io::{BufRead, BufReader, Read, Write};
    let mut socket = std::os::unix::net::UnixStream::connect(machine.socket()).unwrap();
    socket.write_all(request).unwrap();
    let mut reader = BufReader::new(socket);
    let mut read = || {
        let mut reply = String::new();
        reader.read_line(&mut reply).unwrap();
        if let Some(length) = reply.strip_prefix('$').and_then(|l| l.trim().parse::<usize>().ok()) {
            let mut value = vec![0; length + 2];
            reader.read_exact(&mut value).unwrap();
            reply.push_str(&String::from_utf8(value).unwrap());
        }
        reply
    };
    (0..replies).map(|_| read()).collect()
}
