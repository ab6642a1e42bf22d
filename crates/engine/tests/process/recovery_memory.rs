//! Tests the index's memory usage after recovery. This must run alone, because other tests' threads
//! could delay the reclamation of old nodes.

use std::sync::Arc;

use aryavarth::disk::sim::{CrashPlan, SimDisk};
use aryavarth::{Durability, Keyspace, KvStore, Options, WriteBatch};

fn open(disk: &SimDisk) -> KvStore {
    let options = Options::tiny_for_tests().durability(Durability::Os).disk(Arc::new(disk.clone()));
    KvStore::open_with("/store", options).unwrap()
}

/// Each change to an ordered index retires almost a kilobyte of nodes, so replay must free them as
/// it goes.
#[test]
fn old_nodes_are_freed_while_many_removes_are_replayed() {
    let _alone = crate::lock_process();
    let disk = SimDisk::new();
    let store = open(&disk);
    let events = store.keyspace("events", Keyspace::ordered()).unwrap();
    let mut added = WriteBatch::new();
    let mut removed = WriteBatch::new();
    for number in 0..50_000_u32 {
        added.set(number.to_be_bytes(), "");
        removed.remove(number.to_be_bytes());
    }
    events.write(&added).unwrap();
    events.write(&removed).unwrap();
    let stats = open(&disk.crashed_image(CrashPlan::KillProcess)).stats();
    assert_eq!(stats.keys, 0);
    assert!(stats.index_bytes < 8 << 20, "{} bytes", stats.index_bytes);
}
