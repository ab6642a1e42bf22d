//! Tests a full disk: writes that add data are rejected with an explanation, reads and deletes keep
//! working, and writes resume automatically once there is space.

use std::time::Duration;

use aryavarth::Durability;
use aryavarth::disk::sim::SimDisk;
use aryavarth_testkit::{TIMEOUT, eventually, sample_in_round};
use redis::{Connection, Value};

use crate::machine::{SimDiskServer, error_code, run};

pub fn fill_disk(client: &mut Connection, value_length: usize) -> u32 {
    let value = "x".repeat(value_length);
    for number in 0..100_000 {
        if let Err(error) = run(client, &format!("SET filler:{number} {value}")) {
            assert_eq!(error_code(&error), "MISCONF", "{error}");
            return number;
        }
    }
    panic!("the disk never got full");
}

#[test]
fn reads_and_deletes_keep_working_and_writes_resume() {
    for durability in [Durability::Always, Durability::Os] {
        let disk = SimDisk::new();
        disk.set_capacity(600 << 10);
        let mut machine = SimDiskServer::start(&disk, durability);
        let mut client = machine.client();
        run(&mut client, "SET kept 1").unwrap();
        let stored = fill_disk(&mut client, 1000);
        assert!(stored > 100, "only {stored} fitted");
        // Use a long value, because a short one might still fit.
        let long = "x".repeat(50_000);
        assert_eq!(
            error_code(&run(&mut client, &format!("SET filler:0 {long}")).unwrap_err()),
            "MISCONF"
        );
        assert_eq!(run(&mut client, "GET kept").unwrap(), Value::BulkString(b"1".to_vec()));
        assert_eq!(run(&mut client, "DEL filler:1").unwrap(), Value::Int(1));
        assert_eq!(run(&mut client, "EXISTS filler:1 filler:2").unwrap(), Value::Int(1));
        // A transaction that adds data is rejected as a whole.
        run(&mut client, "MULTI").unwrap();
        for line in ["DEL kept".to_owned(), format!("SET more {long}")] {
            let queued = Value::SimpleString("QUEUED".to_owned());
            assert_eq!(run(&mut client, &line).unwrap(), queued);
        }
        let refused = run(&mut client, "EXEC").unwrap_err();
        // The transaction is aborted before it runs if the disk was recently full. Otherwise it
        // fails when the log rejects the write.
        assert!(["EXECABORT", "MISCONF"].contains(&error_code(&refused).as_str()), "{refused}");
        assert!(refused.to_string().contains("MISCONF"), "{refused}");
        assert_eq!(run(&mut client, "EXISTS kept").unwrap(), Value::Int(1));
        disk.set_capacity(100 << 20);
        retry_until_stored(&mut client, "SET filler:0 y");
        assert_eq!(run(&mut client, "GET filler:0").unwrap(), Value::BulkString(b"y".to_vec()));
        machine.stop();
    }
}

/// Retries a write until the disk has space for it.
fn retry_until_stored(client: &mut Connection, line: &str) {
    eventually("writes resume", || {
        run(client, line)
            .inspect_err(|error| assert_eq!(error_code(error), "MISCONF", "{error}"))
            .is_ok()
    });
}

fn info(client: &mut Connection, name: &str) -> String {
    let text: String = redis::cmd("INFO").arg("persistence").query(client).unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    line.unwrap_or_else(|| panic!("{name} is not in {text}")).to_owned()
}

/// Guards against a deadlock in which one worker holds the write queue and waits for readers while
/// the other waits for that queue.
#[test]
fn clients_of_two_workers_empty_a_full_disk_together() {
    const CLIENTS: u32 = 4;
    let disk = SimDisk::new();
    disk.set_capacity(600 << 10);
    let machine = SimDiskServer::start_with(&disk, |config| {
        (config.durability, config.io_threads) = (Durability::Os, 2);
    });
    let stored = fill_disk(&mut machine.client(), 100);
    std::thread::scope(|scope| {
        for start in 0..CLIENTS {
            let mut client = machine.client();
            client.set_read_timeout(Some(TIMEOUT)).unwrap();
            scope.spawn(move || {
                for number in (start..stored).step_by(CLIENTS as usize) {
                    let deleted = run(&mut client, &format!("DEL filler:{number}"));
                    assert_eq!(deleted.unwrap(), Value::Int(1), "filler:{number}");
                }
            });
        }
    });
}

/// `FLUSHALL` has to wait for the reader. Its deletions need several times the reserved disk space,
/// and no space can be reclaimed while the reader is open.
#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn flushall_waits_for_a_slow_reader() {
    let disk = SimDisk::new();
    disk.set_capacity(600 << 10);
    let machine = SimDiskServer::start_with(&disk, |config| {
        (config.durability, config.segment_size.0) = (Durability::Os, 4 << 20);
    });
    let mut client = machine.client();
    fill_disk(&mut client, 100);
    let reader = machine.server().data.store_for_tests().reader();
    let flush = std::thread::spawn(move || run(&mut client, "FLUSHALL"));
    // Keep the reader open long enough that `FLUSHALL` would fail if it did not wait for readers.
    std::thread::sleep(Duration::from_secs(6));
    drop(reader);
    flush.join().unwrap().unwrap();
    assert_eq!(run(&mut machine.client(), "DBSIZE").unwrap(), Value::Int(0));
}

/// The store is the only user of the disk, so deleting data is the only way to free space.
#[test]
fn a_full_disk_is_emptied_by_deletes_and_by_flushall() {
    for durability in sample_in_round([Durability::Always, Durability::Os], 2, 1) {
        let disk = SimDisk::new();
        disk.set_capacity(3 << 20);
        let mut machine = SimDiskServer::start(&disk, durability);
        let mut client = machine.client();
        let stored = fill_disk(&mut client, 1000);
        // Retry, because a segment that is sealed late may free enough space for one more filler
        // key.
        eventually("the disk counts as full", || {
            run(&mut client, &format!("SET long {}", "x".repeat(50_000))).unwrap_err();
            info(&mut client, "aryavarth_disk_full") == "1"
        });
        for start in 0..7 {
            for number in (start..stored).step_by(7) {
                let deleted = run(&mut client, &format!("DEL filler:{number}"));
                assert_eq!(deleted.unwrap(), Value::Int(1), "filler:{number}");
            }
        }
        assert_eq!(run(&mut client, "DBSIZE").unwrap(), Value::Int(0));
        retry_until_stored(&mut client, &format!("SET filler:0 {}", "y".repeat(1000)));
        fill_disk(&mut client, 1000);
        run(&mut client, "FLUSHALL").unwrap();
        assert_eq!(run(&mut client, "DBSIZE").unwrap(), Value::Int(0));
        retry_until_stored(&mut client, &format!("SET filler:0 {}", "z".repeat(1000)));
        // Wait for background compaction to reclaim the space.
        eventually("the disk has room", || info(&mut client, "aryavarth_disk_full") == "0");
        machine.stop();
    }
}
