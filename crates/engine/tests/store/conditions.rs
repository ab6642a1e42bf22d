//! Tests conditional writes, whose conditions are checked against the latest state atomically with
//! the write.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use aryavarth::disk::sim::SimDisk;
use aryavarth::{
    Durability, Error, Expected, KvStore, Options, SetOptions, SetOutcome, WriteBatch,
};

const THREADS: u64 = 8;

fn store(durability: Durability) -> (tempfile::TempDir, KvStore) {
    let directory = tempfile::tempdir().unwrap();
    let options = Options::default().durability(durability);
    let store = KvStore::open_with(directory.path(), options).unwrap();
    (directory, store)
}

fn count(value: Option<&[u8]>) -> u64 {
    value.map_or(0, |bytes| u64::from_le_bytes(bytes.try_into().unwrap()))
}

#[test]
fn a_batch_is_written_only_if_all_its_conditions_hold() {
    let (_directory, store) = store(Durability::Always);
    let mut batch = WriteBatch::new();
    batch.require("event/1", Expected::Absent).set("event/1", "").set("last", "1");
    let version = store.write(&batch).unwrap();
    let refused = store.write(&batch).unwrap_err();
    let Error::Mismatch { key, current: Some(current) } = &refused else { panic!("{refused}") };
    assert_eq!((&key[..], &current.key[..]), (&b"event/1"[..], &b"event/1"[..]));
    assert!(refused.to_string().contains("event/1"));

    batch.clear();
    batch.require("last", Expected::Version(version)).require("missing", Expected::Present);
    batch.set("last", "2");
    let refused = store.write(&batch);
    assert!(matches!(refused, Err(Error::Mismatch { current: None, .. })), "{refused:?}");
    assert_eq!(store.get("last").unwrap().unwrap(), b"1");

    batch.clear();
    batch.require("last", Expected::Value(b"1")).remove("last");
    store.write(&batch).unwrap();
    assert_eq!(store.get("last").unwrap(), None);
}

#[test]
fn a_batch_of_conditions_alone_is_a_check() {
    let (_directory, store) = store(Durability::Always);
    let mut check = WriteBatch::new();
    check.require("a", Expected::Present);
    assert!(matches!(store.write(&check), Err(Error::Mismatch { .. })));
    store.set("a", "1").unwrap();
    let version = store.get_entry("a").unwrap().unwrap().version;
    assert_eq!(store.write(&check).unwrap(), version);
}

#[test]
fn a_submitted_batch_is_checked_in_the_order_of_submission() {
    for durability in [Durability::Always, Durability::Os] {
        let (_directory, store) = store(durability);
        let (sender, receiver) = mpsc::channel();
        for number in 0..20 {
            let mut batch = WriteBatch::new();
            let name = number.to_string();
            batch.require("first", Expected::Absent).set("first", &name).set(&name, "");
            let sender = sender.clone();
            store.submit(&batch, move |outcome| sender.send((number, outcome)).unwrap());
        }
        drop(sender);
        let outcomes: Vec<_> = receiver.iter().collect();
        assert_eq!(outcomes.len(), 20);
        for (number, outcome) in outcomes {
            match outcome {
                Ok(_) => assert_eq!(number, 0),
                Err(Error::Mismatch { current, .. }) => assert_eq!(current.unwrap().value, b"0"),
                Err(error) => panic!("{error}"),
            }
        }
        assert_eq!(store.len(), 2);
    }
}

#[test]
fn money_that_threads_transfer_at_once_is_neither_lost_nor_made() {
    for durability in [Durability::Always, Durability::Os] {
        let (_directory, store) = store(durability);
        let accounts = ["a", "b", "c"];
        accounts.iter().for_each(|account| store.set(account, 100_u64.to_le_bytes()).unwrap());
        std::thread::scope(|scope| {
            for thread in 0..THREADS as usize {
                let from = accounts[thread % 3];
                let to = accounts[(thread + 1) % 3];
                let store = &store;
                scope.spawn(move || (0..10).for_each(|_| transfer(store, from, to)));
            }
        });
        let balances = accounts.map(|account| count(store.get(account).unwrap().as_deref()));
        assert_eq!(balances.iter().sum::<u64>(), 300, "{balances:?}, {durability:?}");
    }
}

/// Returns a 20 kB value that starts with `count`.
fn long_count(count: u64) -> Vec<u8> {
    let mut value = vec![7; 20_000];
    value[..8].copy_from_slice(&count.to_le_bytes());
    value
}

/// Increments the counter in the long value, on the condition that the entire value is unchanged
/// since it was read.
fn increment_long_value(store: &KvStore, in_batch: bool) {
    loop {
        let old = store.get("long").unwrap().unwrap();
        let new = long_count(count(Some(&old[..8])) + 1);
        let expected = Expected::Value(&old);
        let is_written = if in_batch {
            let mut batch = WriteBatch::new();
            match store.write(batch.require("long", expected).set("long", new)) {
                Err(Error::Mismatch { current, .. }) => {
                    assert!(current.unwrap().value != old);
                    false
                }
                written => {
                    written.unwrap();
                    true
                }
            }
        } else {
            store.compare_and_swap("long", expected, Some(&new[..])).unwrap().is_written()
        };
        if is_written {
            return;
        }
    }
}

#[test]
fn conditions_on_long_values_lose_no_write() {
    for durability in [Durability::Always, Durability::Os] {
        let (_directory, store) = store(durability);
        store.set("long", long_count(0)).unwrap();
        std::thread::scope(|scope| {
            for thread in 0..THREADS {
                let store = &store;
                scope.spawn(move || {
                    (0..10).for_each(|_| increment_long_value(store, thread % 2 == 0))
                });
            }
        });
        assert!(store.get("long").unwrap().unwrap() == long_count(10 * THREADS));

        let (sender, receiver) = mpsc::channel();
        let mut batch = WriteBatch::new();
        batch.require("long", Expected::Value(&long_count(0))).remove("long");
        store.submit(&batch, move |outcome| sender.send(outcome).unwrap());
        let Err(Error::Mismatch { current, .. }) = receiver.recv().unwrap() else {
            panic!("the condition does not hold");
        };
        assert!(current.unwrap().value == long_count(10 * THREADS));
    }
}

#[test]
fn the_first_condition_that_does_not_hold_is_reported_whatever_is_compared_first() {
    let (_directory, store) = store(Durability::Os);
    let keys = ["a", "b", "c"];
    keys.iter().for_each(|key| store.set(key, long_count(1)).unwrap());
    let unmet = |counts: [u64; 3], last: Expected<'_>| {
        let mut batch = WriteBatch::new();
        for (key, count) in keys.iter().zip(counts) {
            batch.require(key, Expected::Value(&long_count(count)));
        }
        match store.write(batch.require("missing", last).set("written", "")) {
            Err(Error::Mismatch { key, .. }) => Some(String::from_utf8(key).unwrap()),
            written => written.map(|_| None).unwrap(),
        }
    };
    assert_eq!(unmet([1, 2, 2], Expected::Present).as_deref(), Some("b"));
    assert_eq!(unmet([1, 1, 1], Expected::Present).as_deref(), Some("missing"));
    assert!(!store.contains("written").unwrap());
    assert_eq!(unmet([1, 1, 1], Expected::Absent), None);
}

/// Transfers 1 from one account to another, unless the source account is empty.
fn transfer(store: &KvStore, from: &str, to: &str) {
    loop {
        let [source, target] = [from, to].map(|key| store.get_entry(key).unwrap().unwrap());
        let Some(left) = count(Some(&source.value)).checked_sub(1) else { return };
        let mut batch = WriteBatch::new();
        batch
            .require(from, Expected::Version(source.version))
            .require(to, Expected::Version(target.version))
            .set(from, left.to_le_bytes())
            .set(to, (count(Some(&target.value)) + 1).to_le_bytes());
        match store.write(&batch) {
            Err(Error::Mismatch { .. }) => {}
            written => {
                written.unwrap();
                return;
            }
        }
    }
}

#[test]
fn no_update_of_a_counter_is_lost() {
    for durability in [Durability::Always, Durability::Os] {
        let (_directory, store) = store(durability);
        let calls = AtomicU64::new(0);
        std::thread::scope(|scope| {
            for _ in 0..THREADS {
                scope.spawn(|| {
                    for _ in 0..50 {
                        let add_one = |current: Option<&[u8]>| {
                            calls.fetch_add(1, Ordering::Relaxed);
                            Some((count(current) + 1).to_le_bytes())
                        };
                        store.update("counter", add_one).unwrap();
                    }
                });
            }
        });
        assert_eq!(count(store.get("counter").unwrap().as_deref()), THREADS * 50);
        assert!(calls.into_inner() >= THREADS * 50);
    }
}

#[test]
fn an_update_may_read_the_store_remove_the_key_and_keep_its_expiry() {
    let disk = SimDisk::new();
    let options = Options::tiny_for_tests().disk(Arc::new(disk.clone()));
    let store = KvStore::open_with("/store", options).unwrap();
    store.set_with("k", "1", SetOptions::new().expire_in(Duration::from_secs(9))).unwrap();
    store.update("other", |_| Some("x")).unwrap();
    let updated = store.update("k", |current| {
        let other = store.get("other").unwrap();
        Some([current.unwrap(), &other.unwrap()].concat())
    });
    assert_eq!(updated.unwrap().unwrap(), b"1x");
    disk.advance_clocks(Duration::from_secs(10));
    assert_eq!(store.get("k").unwrap(), None);
    assert_eq!(store.update("other", |_| None::<&str>).unwrap(), None);
    assert_eq!(store.update("other", |current| current.map(|_| "seen")).unwrap(), None);
    assert_eq!(store.get("other").unwrap(), None);
}

#[test]
fn a_swap_keeps_or_sets_the_expiry_and_returns_what_is_there() {
    let disk = SimDisk::new();
    let options = Options::tiny_for_tests().disk(Arc::new(disk.clone()));
    let store = KvStore::open_with("/store", options).unwrap();
    let seconds = Duration::from_secs;
    store.set_with("lock", "me", SetOptions::new().expire_in(seconds(10))).unwrap();
    let if_mine = SetOptions::new().only_if(Expected::Value(b"me"));
    assert!(store.set_with("lock", "me", if_mine.keep_expiry()).unwrap().is_written());
    disk.advance_clocks(seconds(9));
    assert!(store.set_with("lock", "me", if_mine.expire_in(seconds(10))).unwrap().is_written());
    disk.advance_clocks(seconds(9));
    let if_yours = SetOptions::new().only_if(Expected::Value(b"you"));
    let current = store.get_entry("lock").unwrap();
    assert!(current.is_some());
    assert_eq!(store.set_with("lock", "you", if_yours).unwrap(), SetOutcome::Declined(current));
    disk.advance_clocks(seconds(1));
    assert_eq!(store.set_with("lock", "me", if_mine).unwrap(), SetOutcome::Declined(None));
}
