//! Tests transient failures, such as briefly running out of file descriptors. Writes must resume
//! afterwards, and acknowledged writes must be kept.

use std::path::Path;
use std::sync::Arc;

use aryavarth::disk::sim::{CallKind, CrashPlan, Fault, SimDisk, SyncFailureMode};
use aryavarth::disk::{Access, Disk};
use aryavarth::{Durability, Error, Options, restore};

use crate::common::run::reopen;
use crate::common::{KvStore, STORE, options};

#[test]
fn a_transient_failure_to_create_a_file_fails_only_one_write() {
    for durability in [Durability::Always, Durability::Os] {
        let disk = SimDisk::new();
        let store = reopen(&disk, durability).unwrap();
        let mut failed = 0;
        for number in 0..100_u8 {
            disk.fail_next(CallKind::Open, Fault::Error(std::io::ErrorKind::Other));
            while store.set([number], [7; 100]).is_err() {
                failed += 1;
            }
        }
        assert!(failed > 1, "segments are made");
        // Use up the remaining injected faults.
        while disk.open(Path::new("/other"), Access::CreateNew { capacity: 1 }).is_err() {}
        store.close().unwrap();
        let cut = disk.crashed_image(CrashPlan::LoseUnsynced);
        assert_eq!(reopen(&cut, durability).unwrap().len(), 100);
    }
}

/// A repair syncs the same segment that ordinary writes are appended to. If that sync fails even
/// once, later syncs must report the failure.
#[test]
fn a_sync_that_fails_during_a_repair_is_not_forgotten() {
    let disk = SimDisk::new();
    let options = options(&disk, Durability::Os);
    // Only records of the default keyspace can be repaired.
    let store = aryavarth::KvStore::open_with(STORE, options).unwrap();
    store.set("a", "the value").unwrap();
    store.sync().unwrap();
    store.set("b", "another").unwrap();
    let log = Path::new(STORE).join("segments/0000000001.seg");
    let place = disk.contents(&log).windows(9).position(|part| part == b"the value").unwrap();
    disk.flip_bit(&log, place as u64, 0);
    let corruption = store.get("a").unwrap_err();
    disk.fail_next(CallKind::Sync, Fault::SyncFails(SyncFailureMode::Dropped));
    assert!(store.repair_record(&corruption, b"a", b"the value").is_err());
    assert!(matches!(store.sync(), Err(Error::Fenced { .. } | Error::OutcomeUnknown { .. })));
}

#[test]
fn a_backup_with_a_corrupt_checkpoint_is_restored() {
    let disk = SimDisk::new();
    let options = Options::tiny_for_tests().disk(Arc::new(disk.clone()));
    let store = KvStore::open_with(STORE, options.clone()).unwrap();
    (0..50_u8).for_each(|number| store.set([number], "x").unwrap());
    store.checkpoint().unwrap();
    store.backup("/backup").unwrap();
    disk.flip_bit(Path::new("/backup/segments/checkpoint"), 40, 0);
    restore("/backup", "/restored", &options, |_| {}).unwrap();
    assert_eq!(KvStore::open_with("/restored", options).unwrap().len(), 50);
}
