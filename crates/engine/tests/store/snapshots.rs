//! Tests snapshots with concurrent writers, and the resource limits that invalidate a snapshot.

// These tests measure time with the real clock.
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use aryavarth::disk::sim::SimDisk;
use aryavarth::{Durability, Error, Keyspace, KvStore, Options, Snapshot, WriteBatch};

const LONG: usize = 3000;

fn open(disk: &SimDisk, options: Options) -> KvStore {
    KvStore::open_with("/store", options.disk(Arc::new(disk.clone()))).unwrap()
}

/// Fills several segments with records that are immediately overwritten, and compacts them.
fn churn(store: &KvStore) {
    for number in 0..30_u8 {
        store.set("churn", [number; LONG]).unwrap();
    }
    store.compact().unwrap();
}

fn has_ended(snapshot: &Snapshot, keyspace: &Keyspace) -> bool {
    match snapshot.get(keyspace, "key") {
        Ok(value) => {
            assert_eq!(value.as_deref(), Some(&b"old"[..]));
            false
        }
        Err(Error::SnapshotEnded) => true,
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn an_export_has_the_keys_and_values_of_its_beginning() {
    let store = open(&SimDisk::new(), Options::default());
    for kind in [Keyspace::hashed(), Keyspace::ordered()] {
        let keyspace = store.keyspace("exported", kind).unwrap();
        for key in ["kept", "changed", "removed"] {
            keyspace.set(key, "old").unwrap();
        }
        let export = keyspace.export().unwrap();
        keyspace.set("changed", "new").unwrap();
        keyspace.set("added", "new").unwrap();
        keyspace.remove("removed").unwrap();
        let entries: Vec<_> = export.map(Result::unwrap).collect();
        assert!(entries.iter().all(|entry| entry.value == b"old"));
        let keys: Vec<&[u8]> = entries.iter().map(|entry| &entry.key[..]).collect();
        assert_eq!(keys, [&b"kept"[..], b"changed", b"removed"]);
        store.drop_keyspace("exported").unwrap();
    }
}

/// A concurrent writer keeps replacing keys with new ones, including while the export is collecting
/// their locations.
#[test]
fn an_export_beside_a_writer_has_whole_batches() {
    const KEYS: u64 = 2000;
    let store = open(&SimDisk::new(), Options::default().durability(Durability::Os));
    (0..KEYS).for_each(|number| store.set(number.to_be_bytes(), "").unwrap());
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for number in 0..10 * KEYS {
                let mut batch = WriteBatch::new();
                batch.remove(number.to_be_bytes()).set((number + KEYS).to_be_bytes(), "");
                store.write(&batch).unwrap();
            }
        });
        while !writer.is_finished() {
            let number = |key: Vec<u8>| u64::from_be_bytes(key.try_into().unwrap());
            let keys: Vec<u64> =
                store.export().unwrap().map(|it| number(it.unwrap().key)).collect();
            assert!(keys.iter().copied().eq(keys[0]..keys[0] + KEYS));
        }
    });
}

/// A writer transfers amounts between a hashed and an ordered keyspace. Every snapshot must see the
/// same total.
#[test]
fn a_snapshot_has_whole_batches_of_all_keyspaces() {
    const KEYS: u64 = 50;
    let directory = tempfile::tempdir().unwrap();
    let options = Options::default().durability(Durability::Os).segment_size(64 << 10);
    let store = KvStore::open_with(directory.path(), options).unwrap();
    let ordered = store.keyspace("ordered", Keyspace::ordered()).unwrap();
    let move_one = |from: u64, to: u64, moved: u64| {
        let a = (1000 - moved).to_string();
        let b = (1000 + moved).to_string();
        let mut batch = WriteBatch::new();
        batch.set(format!("{from:02}"), a).in_keyspace(&ordered).set(format!("{to:02}"), b);
        store.write(&batch).unwrap();
    };
    (0..KEYS).for_each(|key| move_one(key, key, 0));
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for round in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                move_one(round % KEYS, round % KEYS, round % 1000);
            }
        });
        let number = |value: Vec<u8>| String::from_utf8(value).unwrap().parse::<u64>().unwrap();
        for round in 0..200 {
            let snapshot = store.snapshot().unwrap();
            assert_eq!(snapshot.len(&store).unwrap(), KEYS);
            if round % 20 == 0 {
                store.compact().unwrap();
            }
            let sum = |keyspace: &Keyspace| -> u64 {
                snapshot.iter(keyspace).map(|entry| number(entry.unwrap().value)).sum()
            };
            assert_eq!(sum(&store) + sum(&ordered), KEYS * 2000);
            let key = format!("{:02}", round % KEYS);
            let one = |keyspace| number(snapshot.get(keyspace, &key).unwrap().unwrap());
            assert_eq!(one(&store) + one(&ordered), 2000);
        }
        is_done.store(true, Ordering::Relaxed);
    });
}

/// Compares the fastest of many attempts, because concurrently running tests disturb the timing.
#[test]
fn a_snapshot_begins_as_quickly_whatever_the_number_of_keys() {
    let store = KvStore::in_memory().unwrap();
    let ordered = store.keyspace("ordered", Keyspace::ordered()).unwrap();
    for first in (0..50_000_u32).step_by(1000) {
        let mut batch = WriteBatch::new();
        (first..first + 1000).for_each(|key| _ = batch.set(key.to_be_bytes(), ""));
        store.write(&batch).unwrap();
        ordered.write(&batch).unwrap();
    }
    assert_eq!(store.snapshot().unwrap().len(&ordered).unwrap(), 50_000);
    let empty = KvStore::in_memory().unwrap();
    empty.keyspace("ordered", Keyspace::ordered()).unwrap();
    let fastest = |store: &KvStore| {
        let begin = |_| {
            let begun = Instant::now();
            let _snapshot = store.snapshot().unwrap();
            begun.elapsed()
        };
        (0..1000).map(begin).min().unwrap()
    };
    let with_keys = fastest(&store);
    let without = fastest(&empty);
    assert!(with_keys <= 20 * without, "{with_keys:?} with keys, {without:?} without");
}

#[test]
fn files_are_kept_for_a_snapshot_and_deleted_after_it() {
    let disk = SimDisk::new();
    let store = open(&disk, Options::tiny_for_tests());
    store.set("key", "old").unwrap();
    churn(&store);
    let files = disk.files().len();
    let snapshot = store.snapshot().unwrap();
    store.remove("key").unwrap();
    churn(&store);
    churn(&store);
    assert!(disk.files().len() > files);
    assert!(!has_ended(&snapshot, &store));
    let clone = snapshot.clone();
    drop(snapshot);
    assert!(!has_ended(&clone, &store));
    drop(clone);
    assert!(disk.files().len() <= files + 1, "{} files", disk.files().len());
}

#[test]
fn a_snapshot_ends_when_it_needs_too_much_space() {
    let disk = SimDisk::new();
    let store = open(&disk, Options::tiny_for_tests().snapshot_space(40_000));
    store.set("key", "old").unwrap();
    let first = store.snapshot().unwrap();
    let is_over = |_| {
        store.set("key", "new").unwrap();
        churn(&store);
        has_ended(&first, &store)
    };
    assert!((0..20).any(is_over));
    assert!(matches!(first.iter(&store).next(), Some(Err(Error::SnapshotEnded))));
    store.set("key", "old").unwrap();
    assert!(!has_ended(&store.snapshot().unwrap(), &store), "later ones are valid");
}

#[test]
fn a_snapshot_ends_after_its_time() {
    let disk = SimDisk::new();
    let store = open(&disk, Options::tiny_for_tests().snapshot_time(Duration::from_secs(60)));
    let ordered = store.keyspace("ordered", Keyspace::ordered()).unwrap();
    store.set("key", "old").unwrap();
    ordered.set("key", "old").unwrap();
    let first = store.snapshot().unwrap();
    disk.advance_clocks(Duration::from_secs(50));
    let second = store.snapshot().unwrap();
    disk.advance_clocks(Duration::from_secs(20));
    churn(&store);
    assert!(has_ended(&first, &store) && has_ended(&first, &ordered));
    assert!(matches!(first.range(&ordered, ..).next(), Some(Err(Error::SnapshotEnded))));
    assert!(!has_ended(&second, &store) && !has_ended(&second, &ordered));
}

#[test]
fn snapshots_end_when_too_many_keys_have_changed() {
    let store = open(&SimDisk::new(), Options::tiny_for_tests().snapshot_memory(10_000));
    store.set("key", "old").unwrap();
    let snapshot = store.snapshot().unwrap();
    // Repeated writes to the same key count only once towards the limit.
    (0..500).for_each(|_| store.set("other", "").unwrap());
    assert!(!has_ended(&snapshot, &store));
    (0..500).for_each(|number| store.set(format!("{number}"), "").unwrap());
    assert!(has_ended(&snapshot, &store));
    drop(snapshot);
    let snapshot = store.snapshot().unwrap();
    store.set("key", "new").unwrap();
    assert!(!has_ended(&snapshot, &store), "the memory was returned");
}

#[test]
fn a_full_disk_ends_snapshots_rather_than_refuse_removes() {
    let disk = SimDisk::new();
    let store = open(&disk, Options::tiny_for_tests());
    store.set("key", "old").unwrap();
    let snapshot = store.snapshot().unwrap();
    churn(&store);
    let used: u64 = disk.files().iter().map(|(_, length)| length).sum();
    disk.set_capacity(used + 50_000);
    assert!((0..200).any(|number| store.set(format!("{number}"), [0; 500]).is_err()));
    assert!(!has_ended(&snapshot, &store));
    let mut batch = WriteBatch::new();
    batch.remove("missing");
    (0..3000).for_each(|_| _ = store.write(&batch).unwrap());
    assert!(has_ended(&snapshot, &store));
}

#[test]
fn cleared_and_dropped_keyspaces_stay_in_a_snapshot() {
    let store = open(&SimDisk::new(), Options::tiny_for_tests());
    for kind in [Keyspace::hashed(), Keyspace::ordered()] {
        let keyspace = store.keyspace("some", kind).unwrap();
        for number in 0..300 {
            keyspace.set(format!("{number}"), "old").unwrap();
        }
        keyspace.set("key", "old").unwrap();
        let snapshot = store.snapshot().unwrap();
        keyspace.set("7", "new").unwrap();
        keyspace.set("new", "new").unwrap();
        keyspace.clear().unwrap();
        keyspace.set("8", "newer").unwrap();
        let later = store.snapshot().unwrap();
        store.drop_keyspace("some").unwrap();
        let next = store.keyspace("some", kind).unwrap();
        next.set("key", "new").unwrap();
        churn(&store);
        assert!(!has_ended(&snapshot, &keyspace));
        assert_eq!(snapshot.iter(&keyspace).count(), 301);
        assert!(snapshot.iter(&keyspace).all(|entry| entry.unwrap().value == b"old"));
        assert_eq!(snapshot.get(&keyspace, "new").unwrap(), None);
        let entries: Vec<_> = later.iter(&keyspace).map(|entry| entry.unwrap().value).collect();
        assert_eq!(entries, [b"newer"]);
        // The recreated keyspace did not exist when the snapshot was taken, so it appears empty.
        assert_eq!((snapshot.get(&next, "key").unwrap(), snapshot.iter(&next).count()), (None, 0));
        store.drop_keyspace("some").unwrap();
    }
}

#[test]
fn counts_and_ranks_are_those_of_the_beginning() {
    let disk = SimDisk::new();
    let store = open(&disk, Options::tiny_for_tests().snapshot_time(Duration::from_secs(60)));
    let keyspace = store.keyspace("ordered", Keyspace::ordered()).unwrap();
    ["b", "d", "f"].iter().for_each(|key| keyspace.set(key, "old").unwrap());
    let snapshot = store.snapshot().unwrap();
    ["a", "c", "d"].iter().for_each(|key| keyspace.set(key, "new").unwrap());
    keyspace.remove("f").unwrap();
    churn(&store);
    assert_eq!(snapshot.count(&keyspace, "c"..).unwrap(), 2);
    assert_eq!(snapshot.count(&keyspace, "e".."c").unwrap(), 0);
    assert_eq!(["a", "d", "z"].map(|key| snapshot.rank(&keyspace, key).unwrap()), [0, 1, 3]);
    let nth = |rank| snapshot.nth(&keyspace, rank).unwrap().map(|it| [it.key, it.value].concat());
    assert_eq!([1, 2, 3].map(nth), [Some(b"dold".to_vec()), Some(b"fold".to_vec()), None]);

    let later = store.keyspace("later", Keyspace::ordered()).unwrap();
    later.set("a", "").unwrap();
    assert_eq!((snapshot.count(&later, ..).unwrap(), snapshot.nth(&later, 0).unwrap()), (0, None));
    assert!(matches!(snapshot.rank(&store, "a"), Err(Error::WrongKind { .. })));
    disk.advance_clocks(Duration::from_secs(61));
    churn(&store);
    assert!(matches!(snapshot.count(&keyspace, ..), Err(Error::SnapshotEnded)));
}

#[test]
fn a_keyspace_of_another_store_is_refused() {
    let one = KvStore::in_memory().unwrap();
    let other = KvStore::in_memory().unwrap();
    let snapshot = one.snapshot().unwrap();
    assert!(matches!(snapshot.get(&other, "a"), Err(Error::OtherStore)));
    assert!(matches!(snapshot.len(&other), Err(Error::OtherStore)));
    let mut entries = snapshot.iter(&other);
    assert!(matches!(entries.next(), Some(Err(Error::OtherStore))));
    assert!(entries.next().is_none());
}
