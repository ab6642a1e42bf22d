//! Tests the public API of keyspaces, which the crash tests and the model test also cover.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aryavarth::disk::sim::{CrashPlan, SimDisk};
use aryavarth::limits::MAX_KEYSPACE_NAME_LENGTH;
use aryavarth::{
    Durability, Error, Expected, Keyspace, KeyspaceKind, KvStore, Options, ScanPosition,
    SetOptions, WriteBatch,
};

fn open(disk: &SimDisk) -> KvStore {
    KvStore::open_with("/store", Options::tiny_for_tests().disk(Arc::new(disk.clone()))).unwrap()
}

fn hashed(store: &KvStore, name: &str) -> Keyspace {
    store.keyspace(name, Keyspace::hashed()).unwrap()
}

#[test]
fn equal_keys_in_different_keyspaces_are_different_keys() {
    let disk = SimDisk::new();
    let store = open(&disk);
    store.set("a", "0").unwrap();
    let one = hashed(&store, "one");
    let two = hashed(&store, "two");
    one.set("a", "1").unwrap();
    assert!(two.set_with("a", "2", SetOptions::new().only_if_absent()).unwrap().is_written());
    assert!(two.expire_in("a", Duration::from_secs(60)).unwrap());
    assert!(!two.remove("b").unwrap());
    let value =
        |keyspace: &Keyspace| String::from_utf8(keyspace.get("a").unwrap().unwrap()).unwrap();
    for store in [store.clone(), open(&disk.crashed_image(CrashPlan::LoseUnsynced))] {
        let all = [(*store).clone(), hashed(&store, "one"), hashed(&store, "two")];
        assert_eq!(all.each_ref().map(value), ["0", "1", "2"]);
        assert_eq!(all.each_ref().map(|it| it.len()), [1, 1, 1]);
        assert_eq!(all.each_ref().map(|it| it.iter().count()), [1, 1, 1]);
        assert_eq!(store.stats().keys, 3);
        let names: Vec<_> = store.keyspaces().into_iter().map(|info| info.name).collect();
        assert_eq!(names, ["default", "one", "two"]);
    }
}

#[test]
fn a_thousand_keys_are_iterated_scanned_and_exported() {
    let store = open(&SimDisk::new());
    let keyspace = hashed(&store, "one");
    for number in 0..1000 {
        keyspace.set(format!("key {number}"), "x").unwrap();
    }
    assert_eq!(keyspace.keys().count(), 1000);
    assert_eq!(keyspace.iter_prefix("key 99").count(), 11);
    assert_eq!(keyspace.export().unwrap().count(), 1000);
    let mut position = Some(ScanPosition::START);
    let mut seen = 0;
    while let Some(at) = position {
        position = keyspace.scan(at, 7, |_| seen += 1).unwrap().next;
    }
    assert_eq!(seen, 1000);
    assert_eq!(store.iter().count(), 0);
}

#[test]
fn a_batch_depends_on_conditions_in_several_keyspaces() {
    let store = open(&SimDisk::new());
    let one = hashed(&store, "one");
    let two = hashed(&store, "two");
    two.set("lock", "mine").unwrap();
    let mut batch = WriteBatch::new();
    batch.set("a", "1").in_keyspace(&two).require("lock", Expected::Value(b"mine"));
    batch.remove("lock").in_keyspace(&store).set("a", "0");
    one.write(&batch).unwrap();
    assert_eq!([&one, &two, &*store].map(|keyspace| keyspace.len()), [1, 0, 1]);
    assert!(matches!(one.write(&batch), Err(Error::Mismatch { .. })));
}

#[test]
fn a_cleared_keyspace_frees_its_space_and_stays_empty() {
    for checkpoints in [false, true] {
        let disk = SimDisk::new();
        let store = open(&disk);
        let one = hashed(&store, "one");
        for number in 0..200 {
            one.set(format!("key {number}"), [7; 100]).unwrap();
            store.set(format!("key {number}"), "x").unwrap();
        }
        if checkpoints {
            store.checkpoint().unwrap();
        }
        one.clear().unwrap();
        assert_eq!((one.len(), store.len()), (0, 200));
        assert_eq!(one.get("key 7").unwrap(), None);
        one.set("key 7", "new").unwrap();
        let again = open(&disk.crashed_image(CrashPlan::LoseUnsynced));
        for store in [&store, &again] {
            let one = hashed(store, "one");
            store.compact().unwrap();
            assert!(store.stats().log_bytes < 20_000, "{:?}", store.stats());
            assert_eq!((one.len(), store.len()), (1, 200));
            assert_eq!(one.get("key 7").unwrap().as_deref(), Some(&b"new"[..]));
        }
        store.clear().unwrap();
        assert_eq!((one.len(), store.len()), (1, 0));
        assert_eq!(open(&disk.crashed_image(CrashPlan::LoseUnsynced)).len(), 0);
    }
}

#[test]
fn a_dropped_keyspace_refuses_writes_and_its_number_is_not_given_away() {
    let store = open(&SimDisk::new());
    let old = hashed(&store, "one");
    old.set("a", "1").unwrap();
    assert!(store.drop_keyspace("one").unwrap());
    assert_eq!((old.name(), old.get("a").unwrap()), (None, None));
    assert!(matches!(old.set("a", "2"), Err(Error::NoKeyspace { .. })));
    assert!(matches!(old.clear(), Err(Error::NoKeyspace { .. })));
    for round in 0..20_u8 {
        let new = hashed(&store, "one");
        assert_ne!(new.number(), old.number());
        assert_eq!(new.len(), 0);
        new.set("a", "3").unwrap();
        store.set("a", [round; 1000]).unwrap();
        store.compact().unwrap();
        store.drop_keyspace("one").unwrap();
    }
    assert!(matches!(store.drop_keyspace("default"), Err(Error::DefaultKeyspace)));
}

#[test]
fn keyspaces_exchange_their_names() {
    let disk = SimDisk::new();
    let store = open(&disk);
    let one = hashed(&store, "one");
    one.set("a", "1").unwrap();
    assert!(store.swap_keyspaces("one", "default").unwrap());
    assert!(!store.swap_keyspaces("one", "missing").unwrap());
    assert_eq!(one.name().as_deref(), Some("default"));
    for store in [store, open(&disk.crashed_image(CrashPlan::LoseUnsynced))] {
        assert_eq!((hashed(&store, "default").len(), hashed(&store, "one").len()), (1, 0));
        assert_eq!(store.len(), 0);
    }
}

#[test]
fn names_have_a_limit() {
    let store = open(&SimDisk::new());
    let longest = "x".repeat(MAX_KEYSPACE_NAME_LENGTH);
    assert_eq!(hashed(&store, &longest).name().as_deref(), Some(&*longest));
    for name in [String::new(), longest + "x"] {
        let refused = store.keyspace(&name, Keyspace::hashed());
        assert!(matches!(refused, Err(Error::TooLarge { .. })), "{refused:?}");
    }
}

/// Once a reader has seen part of a batch, it must see all of it, including the writes to other
/// keyspaces.
#[test]
fn readers_see_a_batch_in_all_keyspaces_at_once() {
    let hashed = Keyspace::hashed();
    let ordered = Keyspace::ordered();
    for kinds in [[hashed, hashed], [hashed, ordered], [ordered, hashed], [ordered, ordered]] {
        check_atomic_visibility(kinds);
    }
}

fn check_atomic_visibility(kinds: [KeyspaceKind; 2]) {
    let options =
        Options::tiny_for_tests().durability(Durability::Os).disk(Arc::new(SimDisk::new()));
    let store = KvStore::open_with("/store", options).unwrap();
    let one = store.keyspace("one", kinds[0]).unwrap();
    let two = store.keyspace("two", kinds[1]).unwrap();
    let is_over = AtomicBool::new(false);
    let number = |keyspace: &Keyspace| -> u64 {
        let value = keyspace.get("n").unwrap();
        value.map_or(0, |bytes| u64::from_le_bytes(bytes.try_into().unwrap()))
    };
    std::thread::scope(|scope| {
        let reader = || {
            while !is_over.load(Ordering::Relaxed) {
                for (first, second) in [(&one, &two), (&two, &one)] {
                    let seen = number(first);
                    let then = number(second);
                    assert!(then >= seen, "{then} after {seen}");
                }
            }
        };
        let readers = [scope.spawn(reader), scope.spawn(reader)];
        for round in 1..=5000_u64 {
            let mut batch = WriteBatch::new();
            batch.set("n", round.to_le_bytes()).in_keyspace(&two).set("n", round.to_le_bytes());
            one.write(&batch).unwrap();
        }
        is_over.store(true, Ordering::Relaxed);
        for reader in readers {
            reader.join().unwrap();
        }
    });
}

#[test]
fn a_batch_for_a_keyspace_of_another_store_is_refused() {
    let one = KvStore::in_memory().unwrap();
    let other = KvStore::in_memory().unwrap();
    let [mine, theirs] =
        [&one, &other].map(|store| store.keyspace("events", Keyspace::hashed()).unwrap());
    let mut batch = WriteBatch::new();
    batch.set("a", "1").in_keyspace(&theirs).set("b", "2");
    assert!(matches!(one.write(&batch), Err(Error::OtherStore)));
    assert!(matches!(mine.write(&batch), Err(Error::OtherStore)));
    let (sender, receiver) = std::sync::mpsc::channel();
    one.submit(&batch, move |outcome| sender.send(outcome).unwrap());
    assert!(matches!(receiver.recv().unwrap(), Err(Error::OtherStore)));
    assert!(one.is_empty() && mine.is_empty());
    other.write(&batch).unwrap();
    assert_eq!((other.len(), theirs.len()), (1, 1));
    // A batch that refers to keyspaces of two stores is rejected by both, even if one keyspace
    // appears only in a condition.
    batch.clear();
    batch.in_keyspace(&theirs).require("b", Expected::Present).in_keyspace(&mine).set("c", "3");
    assert!(matches!(one.write(&batch), Err(Error::OtherStore)));
    assert!(matches!(other.write(&batch), Err(Error::OtherStore)));
    batch.clear();
    batch.in_keyspace(&mine).set("c", "3");
    one.write(&batch).unwrap();
}
