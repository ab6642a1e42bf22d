//! Tests corrupt records on disk: reading one returns an error, a transaction is never partially
//! applied, and overwriting the key repairs it.

use aryavarth::Durability;
use aryavarth::disk::sim::SimDisk;
use redis::Value;

use crate::machine::{SimDiskServer, error_code, run};

/// Flips one bit in every occurrence of `value` in the log.
fn corrupt(disk: &SimDisk, value: &[u8]) {
    let mut found = 0;
    for (path, _) in disk.files() {
        let contents = disk.contents(&path);
        for place in 0..contents.len().saturating_sub(value.len()) {
            if contents[place..].starts_with(value) {
                disk.flip_bit(&path, place as u64, 0);
                found += 1;
            }
        }
    }
    assert!(found > 0, "the value is in the log");
}

#[test]
fn a_transaction_on_a_corrupt_key_is_refused_whole() {
    let disk = SimDisk::new();
    let machine = SimDiskServer::start(&disk, Durability::Always);
    let mut client = machine.client();
    run(&mut client, "SET from 100").unwrap();
    run(&mut client, "SET to 7300412").unwrap();
    corrupt(&disk, b"7300412");
    assert_eq!(error_code(&run(&mut client, "GET to").unwrap_err()), "IOERR");

    let mut pay = || {
        for line in ["MULTI", "DECRBY from 30", "INCRBY to 30"] {
            run(&mut client, line).unwrap();
        }
        run(&mut client, "EXEC")
    };
    let error = pay().unwrap_err();
    assert_eq!(error_code(&error), "EXECABORT", "{error}");
    assert!(error.to_string().contains("IOERR corruption in "), "{error}");
    let mut other = machine.client();
    assert_eq!(run(&mut other, "GET from").unwrap(), Value::BulkString(b"100".to_vec()));

    run(&mut other, "SET to 50").unwrap();
    assert_eq!(pay().unwrap(), Value::Array(vec![Value::Int(70), Value::Int(80)]));
}

#[test]
fn several_keys_are_removed_or_none() {
    let disk = SimDisk::new();
    let machine = SimDiskServer::start(&disk, Durability::Always);
    let mut client = machine.client();
    run(&mut client, "SET whole 100").unwrap();
    run(&mut client, "SET corrupt 7300412").unwrap();
    corrupt(&disk, b"7300412");
    assert_eq!(error_code(&run(&mut client, "DEL whole corrupt").unwrap_err()), "IOERR");
    assert_eq!(run(&mut client, "GET whole").unwrap(), Value::BulkString(b"100".to_vec()));
    assert_eq!(run(&mut client, "DEL whole whole").unwrap(), Value::Int(1));
}

#[test]
fn a_field_remains_if_the_last_deadline_of_its_hash_cannot_be_read() {
    let disk = SimDisk::new();
    let machine = SimDiskServer::start(&disk, Durability::Always);
    let mut client = machine.client();
    let early = 4_102_444_700_000_u64;
    let late = 4_102_444_800_000_u64;
    let long = "x".repeat(9000);
    run(&mut client, &format!("HSETEX h PXAT {early} FIELDS 2 a 1 long {long}")).unwrap();
    // Use a long field name, which forces the field's expiration time to be stored in a separate
    // record.
    run(&mut client, &format!("HSETEX h PXAT {late} FIELDS 1 last{long} 2")).unwrap();
    corrupt(&disk, &[&late.to_be_bytes()[..], b"last"].concat());
    assert_eq!(error_code(&run(&mut client, "HDEL h a").unwrap_err()), "IOERR");
    assert_eq!(run(&mut client, "HGET h a").unwrap(), Value::BulkString(b"1".to_vec()));
}

#[test]
fn a_corrupt_document_does_not_abort_a_transaction_that_only_reads() {
    let disk = SimDisk::new();
    let machine = SimDiskServer::start(&disk, Durability::Always);
    let mut client = machine.client();
    for line in
        ["HSET a t 7300412", "FT.CREATE i SCHEMA t TAG", "FT.SEARCH i *", "MULTI", "FT.SEARCH i *"]
    {
        run(&mut client, line).unwrap();
    }
    corrupt(&disk, b"7300412");
    let reply = format!("{:?}", run(&mut client, "EXEC"));
    assert!(reply.contains("corruption in ") && !reply.contains("discarded"), "{reply}");
}
