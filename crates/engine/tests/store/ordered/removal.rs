//! Tests the removal of ranges and prefixes. With the options used here, a removal of three or more
//! keys is recorded in the manifest, and smaller ones use a batch.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use aryavarth::disk::sim::{CrashPlan, SimDisk};
use aryavarth::{Error, Keyspace, KvStore};

use super::{key, open, ordered};

/// Creates a store with the keys 0 to 999 in an ordered keyspace.
fn numbered(disk: &SimDisk) -> (KvStore, Keyspace) {
    let store = open(disk);
    let events = ordered(&store);
    (0..1000).for_each(|at| events.set(key(at), [7; 50]).unwrap());
    (store, events)
}

fn keys(events: &Keyspace) -> Vec<String> {
    events.range(..).keys().map(|key| String::from_utf8(key.unwrap()).unwrap()).collect()
}

fn manifest(disk: &SimDisk) -> Vec<u8> {
    disk.contents(Path::new("/store/segments/manifest"))
}

#[test]
fn a_removed_range_stays_removed_and_takes_new_keys() {
    for with_checkpoint in [false, true] {
        let disk = SimDisk::new();
        let (store, events) = numbered(&disk);
        if with_checkpoint {
            store.checkpoint().unwrap();
        }
        assert_eq!(events.remove_range(key(100)..key(900)).unwrap(), 800);
        assert_eq!(events.remove_range(key(100)..key(900)).unwrap(), 0);
        events.set(key(500), "new").unwrap();
        let expected: Vec<_> = (0..100).chain([500]).chain(900..1000).map(key).collect();
        assert_eq!(keys(&events), expected);
        let reopened = disk.crashed_image(CrashPlan::LoseUnsynced);
        let store = open(&reopened);
        assert_eq!(keys(&ordered(&store)), expected);
        store.compact().unwrap();
        assert_eq!(store.stats().live_bytes, 200 * 88 + 40, "all others are known to be stale");
        store.checkpoint().unwrap();
        store.close().unwrap();
        let store = open(&reopened);
        assert_eq!(keys(&ordered(&store)), expected);
        assert!(store.stats().log_bytes < 200 * 200, "{:?}", store.stats());
    }
}

#[test]
fn a_snapshot_keeps_what_is_removed() {
    let disk = SimDisk::new();
    let (store, events) = numbered(&disk);
    let snapshot = store.snapshot().unwrap();
    assert_eq!(events.remove_prefix("00").unwrap(), 1000);
    store.compact().unwrap();
    assert_eq!((events.len(), snapshot.range(&events, ..).count()), (0, 1000));
    assert_eq!(snapshot.get(&events, key(7)).unwrap(), Some(vec![7; 50]));
}

#[test]
fn only_ordered_keyspaces_have_ranges() {
    let store = open(&SimDisk::new());
    assert!(matches!(store.remove_prefix("a"), Err(Error::WrongKind { .. })));
    assert!(matches!(store.remove_range("a".."b"), Err(Error::WrongKind { .. })));
}

#[test]
fn a_transaction_removes_a_range() {
    let disk = SimDisk::new();
    let (store, events) = numbered(&disk);
    let mut runs = 0;
    let removed = store.transaction(|tx| {
        runs += 1;
        tx.set(&events, "00010x", "own")?;
        let removed = tx.remove_range(&events, key(10)..key(20))?;
        tx.set(&store, "removed", removed.to_string())?;
        tx.set(&events, key(15), "new")?;
        if runs == 1 {
            crate::transactions::run_on_other_thread(|| events.set(key(19) + "x", "in the way"))?;
        }
        Ok::<_, Error>(removed)
    });
    assert_eq!((removed.unwrap(), runs), (12, 2));
    assert_eq!(store.get("removed").unwrap(), Some(b"12".to_vec()));
    assert_eq!(events.count(key(10)..key(20)).unwrap(), 1);
}

/// A write that is in flight during a range removal must take effect either before or after the
/// removal. The order must be the same in memory and on disk.
#[test]
fn a_range_removal_is_atomic_with_concurrent_writes() {
    let disk = SimDisk::new();
    let store = open(&disk);
    let events = ordered(&store);
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for thread in 0..3 {
            let events = &events;
            let is_over = &is_over;
            scope.spawn(move || {
                for round in 0.. {
                    if is_over.load(Ordering::Relaxed) {
                        break;
                    }
                    events.set(format!("{thread}/{}", round % 40), [thread; 30]).unwrap();
                }
            });
        }
        for round in 0..300 {
            events.remove_prefix(["0/", "1/", "2/1", ""][round % 4]).unwrap();
            if round % 50 == 0 {
                store.checkpoint().unwrap();
                store.compact().unwrap();
            }
        }
        is_over.store(true, Ordering::Relaxed);
    });
    let reopened = open(&disk.crashed_image(CrashPlan::LoseUnsynced));
    assert_eq!(keys(&ordered(&reopened)), keys(&events));
}

#[test]
fn the_manifest_stays_short() {
    let disk = SimDisk::new();
    let store = open(&disk);
    let events = ordered(&store);
    events.set("a", "oldest").unwrap();
    for day in 100..200 {
        (0..5).for_each(|at| events.set(format!("{day}/{at}"), "1").unwrap());
        assert_eq!(events.remove_prefix(format!("{day}/")).unwrap(), 5);
    }
    assert!(manifest(&disk).len() < 1000, "{}", manifest(&disk).len());
    // Fill up the manifest's list of removed ranges by removing long prefixes. Live keys between
    // the prefixes keep the ranges from being merged. Once the list is full, each removed key gets
    // a tombstone.
    let prefix = |at: usize| format!("{at}{}", "x".repeat(50_000));
    for at in 1..8 {
        (0..4).for_each(|number| events.set(format!("{}{number}", prefix(at)), "1").unwrap());
        events.set(format!("{at}y"), "between").unwrap();
    }
    for at in 1..8 {
        assert_eq!(events.remove_prefix(prefix(at)).unwrap(), 4);
    }
    let length = manifest(&disk).len();
    assert!((200_000..400_000).contains(&length), "{length}");
    let expected = ["1y", "2y", "3y", "4y", "5y", "6y", "7y", "a"];
    assert_eq!(keys(&events), expected);
    let reopened = open(&disk.crashed_image(CrashPlan::LoseUnsynced));
    assert_eq!(keys(&ordered(&reopened)), expected);
    // A removed range is dropped from the manifest once compaction has discarded its records.
    for round in 0..3 {
        expected.iter().for_each(|key| events.set(key, [round; 10]).unwrap());
        store.compact().unwrap();
    }
    store.keyspace("new", Keyspace::hashed()).unwrap();
    assert!(manifest(&disk).len() < length, "{}", manifest(&disk).len());
}
