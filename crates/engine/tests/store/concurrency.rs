//! Tests many concurrent readers and writers while segments fill up, compaction moves records and
//! checkpoints are written.
//!
//! Each value contains its key, a counter and a checksum, so a reader can check whether it is
//! intact and belongs to the requested key. A reader must never see a counter go backwards, a value
//! of another key, a removed key reappear, or a lost increment. The tests perform a fixed amount of
//! work and do not depend on timing.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Barrier, Mutex, mpsc};

use aryavarth::{
    Durability, Error, Expected, KvStore, Maintenance, Options, SetOptions, WriteBatch,
};
use aryavarth_testkit::quick_or_full;

const WRITERS: usize = 8;
const READERS: usize = 8;
const KEYS_A_WRITER: usize = 16;

fn options(durability: Durability) -> Options {
    Options::default()
        .durability(durability)
        .maintenance(Maintenance::Background)
        .segment_size(64 << 10)
        .checkpoint_interval(64 << 10)
        .compaction_trigger(5)
        .compaction_budget(u64::MAX)
}

fn key(writer: usize, number: usize) -> String {
    format!("writer {writer} key {number}")
}

/// Builds a self-checking value from the key, the counter and a checksum. Its length varies with
/// the counter.
fn value(key: &str, counter: u64) -> Vec<u8> {
    let padding = "x".repeat((counter % 7 * 60) as usize);
    let body = format!("{key}|{counter}|{padding}");
    format!("{body}|{:08x}", checksum(body.as_bytes())).into_bytes()
}

/// Verifies that `value` is intact and belongs to `key`, and returns its counter.
fn counter(key: &str, value: &[u8]) -> u64 {
    let text = std::str::from_utf8(value).expect("a value is text");
    let (body, sum) = text.rsplit_once('|').expect("a value ends with its checksum");
    assert_eq!(format!("{:08x}", checksum(body.as_bytes())), sum, "torn: {text}");
    let mut parts = body.split('|');
    assert_eq!(parts.next(), Some(key), "the value is another key's");
    parts.next().and_then(|counter| counter.parse().ok()).expect("a value has a counter")
}

/// Computes an FNV-1a hash, which is sufficient to detect a torn mixture of two values.
fn checksum(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0x811c_9dc5, |sum, byte| (sum ^ u32::from(*byte)).wrapping_mul(0x0100_0193))
}

/// The progress of the writes to one key. `started` is advanced before each write and `done` after
/// its acknowledgment. Even counter values stand for sets, and odd values for removals.
struct Progress {
    is_removed_at_times: bool,
    started: AtomicU64,
    done: AtomicU64,
}

impl Progress {
    fn new(number: usize) -> Progress {
        let started = AtomicU64::new(0);
        let done = AtomicU64::new(0);
        Progress { is_removed_at_times: !number.is_multiple_of(3), started, done }
    }

    /// Asserts that `found` is a valid result for a read that began after write number `before` had
    /// been acknowledged.
    fn check(&self, key: &str, before: u64, found: Option<u64>) {
        let after = self.started.load(Ordering::SeqCst);
        match found {
            Some(counter) => {
                assert!(counter.is_multiple_of(2), "{key}: {counter} was never written");
                assert!(counter >= before, "{key}: {counter}, but {before} was acknowledged");
                assert!(counter <= after, "{key}: {counter}, but only {after} was begun");
            }
            None => {
                let may_be_removed =
                    before % 2 == 1 || (after > before && self.is_removed_at_times);
                assert!(
                    before == 0 || may_be_removed,
                    "{key}: absent, though {before} set it and nothing removed it since"
                );
            }
        }
    }
}

struct Keys {
    progress: Vec<Vec<Progress>>,
    /// Holds the writers back until all readers are running.
    start: Barrier,
}

impl Keys {
    fn new() -> Keys {
        let of_one = || (0..KEYS_A_WRITER).map(Progress::new).collect();
        Keys {
            progress: (0..WRITERS).map(|_| of_one()).collect(),
            start: Barrier::new(WRITERS + READERS),
        }
    }

    /// Runs one writer. No other thread writes its keys, so it knows what each must contain.
    fn write(&self, store: &KvStore, writer: usize, rounds: u64) {
        self.start.wait();
        for counter in 1..=rounds {
            for (number, progress) in self.progress[writer].iter().enumerate() {
                let key = key(writer, number);
                let counter = if progress.is_removed_at_times { counter + 1 } else { 2 * counter };
                progress.started.store(counter, Ordering::SeqCst);
                if counter % 2 == 0 {
                    store.set(&key, value(&key, counter)).unwrap();
                } else {
                    assert!(store.remove(&key).unwrap(), "{key} was set before {counter}");
                }
                progress.done.store(counter, Ordering::SeqCst);
            }
        }
    }

    /// Runs one reader, which checks random keys of all writers until it is stopped.
    fn read(&self, store: &KvStore, reader: usize, stop: &AtomicBool) {
        let mut newest = BTreeMap::new();
        let mut random = fastrand::Rng::with_seed(reader as u64);
        self.start.wait();
        while !stop.load(Ordering::Relaxed) {
            let writer = random.usize(..WRITERS);
            let number = random.usize(..KEYS_A_WRITER);
            let progress = &self.progress[writer][number];
            let key = key(writer, number);
            let before = progress.done.load(Ordering::SeqCst);
            let found = store.get(&key).unwrap().map(|value| counter(&key, &value));
            progress.check(&key, before, found);
            if let Some(counter) = found {
                let newest = newest.entry((writer, number)).or_insert(0);
                assert!(counter >= *newest, "{key} went back from {newest} to {counter}");
                *newest = counter;
            }
        }
    }

    /// Checks that every key reflects its last write.
    fn check_final_state(&self, store: &KvStore) {
        let mut expected = 0;
        for (writer, keys) in self.progress.iter().enumerate() {
            for (number, progress) in keys.iter().enumerate() {
                let key = key(writer, number);
                let last = progress.done.load(Ordering::SeqCst);
                let found = store.get(&key).unwrap().map(|value| counter(&key, &value));
                assert_eq!(found, (last % 2 == 0).then_some(last), "{key}");
                expected += u64::from(found.is_some());
            }
        }
        assert_eq!(store.len(), expected);
        assert_eq!(store.iter().filter(|entry| entry.is_ok()).count() as u64, expected);
    }
}

fn writers_and_readers(durability: Durability, rounds: u64) {
    let directory = tempfile::tempdir().unwrap();
    let store = KvStore::open_with(directory.path(), options(durability)).unwrap();
    let keys = Keys::new();
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| {
                scope.spawn({
                    let keys = &keys;
                    let store = &store;
                    move || keys.write(store, writer, rounds)
                })
            })
            .collect();
        let readers: Vec<_> = (0..READERS)
            .map(|reader| {
                scope.spawn({
                    let keys = &keys;
                    let store = &store;
                    let stop = &stop;
                    move || keys.read(store, reader, stop)
                })
            })
            .collect();
        let upkeep = scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                store.checkpoint().unwrap();
                store.compact().unwrap();
            }
        });
        let written: Vec<_> = writers.into_iter().map(|writer| writer.join()).collect();
        stop.store(true, Ordering::Relaxed);
        for outcome in written {
            outcome.unwrap();
        }
        for reader in readers {
            reader.join().unwrap();
        }
        upkeep.join().unwrap();
    });
    keys.check_final_state(&store);
    store.close().unwrap();
    let store = KvStore::open_with(directory.path(), options(durability)).unwrap();
    keys.check_final_state(&store);
    store.compact().unwrap();
    keys.check_final_state(&store);
    assert!(store.verify(|_| {}).unwrap().is_intact());
}

#[test]
fn readers_never_see_the_past_while_writes_go_to_the_system() {
    writers_and_readers(Durability::Os, quick_or_full(40, 400));
}

#[test]
fn readers_never_see_the_past_while_writes_are_synced() {
    writers_and_readers(Durability::Always, quick_or_full(4, 25));
}

/// Increments a stored counter with compare-and-swap, retrying on conflicts.
fn increment(store: &KvStore, key: &str, expect: fn(&aryavarth::Entry) -> Expected<'_>) {
    loop {
        let entry = store.get_entry(key).unwrap().expect("the counter is never removed");
        let new = value(key, counter(key, &entry.value) + 1);
        let swap = store.compare_and_swap(key, expect(&entry), Some(&new)).unwrap();
        if swap.is_written() {
            return;
        }
    }
}

#[test]
fn no_increment_is_lost() {
    const INCREMENTS: u64 = 40;
    for durability in [Durability::Os, Durability::Always] {
        let directory = tempfile::tempdir().unwrap();
        let store = KvStore::open_with(directory.path(), options(durability)).unwrap();
        let counters = ["first", "second", "third"];
        for key in counters {
            store.set(key, value(key, 0)).unwrap();
        }
        let stop = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let threads: Vec<_> = (0..WRITERS)
                .map(|thread| {
                    scope.spawn({
                        let store = &store;
                        move || {
                            for _ in 0..INCREMENTS {
                                for key in counters {
                                    match thread % 2 {
                                        0 => increment(store, key, |e| Expected::Value(&e.value)),
                                        _ => {
                                            increment(store, key, |e| Expected::Version(e.version))
                                        }
                                    }
                                }
                            }
                        }
                    })
                })
                .collect();
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    store.compact().unwrap();
                }
            });
            let outcomes: Vec<_> = threads.into_iter().map(|thread| thread.join()).collect();
            stop.store(true, Ordering::Relaxed);
            outcomes.into_iter().for_each(|outcome| outcome.unwrap());
        });
        for key in counters {
            let found = counter(key, &store.get(key).unwrap().unwrap());
            assert_eq!(found, INCREMENTS * WRITERS as u64, "{key}, {durability:?}");
        }
    }
}

#[test]
fn only_one_takes_a_key_that_is_absent() {
    let directory = tempfile::tempdir().unwrap();
    let store = KvStore::open_with(directory.path(), options(Durability::Always)).unwrap();
    for round in 0..20 {
        let key = format!("lock {round}");
        let once = SetOptions::new().only_if_absent();
        let outcomes = Mutex::new(Vec::new());
        std::thread::scope(|scope| {
            for thread in 0..WRITERS {
                let store = &store;
                let outcomes = &outcomes;
                let key = &key;
                scope.spawn(move || {
                    let outcome = store.set_with(key, thread.to_string(), once).unwrap();
                    // A writer whose condition failed must be able to read the winning writer's
                    // value, because that write is durable and applied by now.
                    let seen = store.get(key).unwrap().expect("somebody has won");
                    outcomes.lock().unwrap().push((thread, outcome, seen));
                });
            }
        });
        let outcomes = outcomes.into_inner().unwrap();
        let winner: Vec<_> =
            outcomes.iter().filter(|(_, outcome, _)| outcome.is_written()).collect();
        assert_eq!(winner.len(), 1, "{outcomes:?}");
        let name = winner[0].0.to_string().into_bytes();
        assert!(outcomes.iter().all(|(_, _, seen)| *seen == name), "{outcomes:?}");
    }
}

#[test]
fn iteration_returns_every_lasting_key_exactly_once() {
    const LASTING: usize = 400;
    const ITERATIONS: usize = 30;
    let directory = tempfile::tempdir().unwrap();
    let store = KvStore::open_with(directory.path(), options(Durability::Os)).unwrap();
    for number in 0..LASTING {
        let key = format!("lasting {number}");
        store.set(&key, value(&key, 0)).unwrap();
    }
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let store = &store;
        for writer in 0..4 {
            let stop = &stop;
            scope.spawn(move || {
                let mut round = 0;
                while !stop.load(Ordering::Relaxed) {
                    round += 1;
                    for number in (writer..LASTING).step_by(4) {
                        let key = format!("lasting {number}");
                        store.set(&key, value(&key, round)).unwrap();
                        let key = format!("passing {number}");
                        match round % 2 {
                            1 => store.set(&key, value(&key, round)).unwrap(),
                            _ => assert!(store.remove(&key).unwrap()),
                        }
                    }
                }
            });
        }
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                store.compact().unwrap();
            }
        });
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            for _ in 0..ITERATIONS {
                iterate_once(store, LASTING);
            }
        }));
        stop.store(true, Ordering::Relaxed);
        outcome.unwrap();
    });
}

fn iterate_once(store: &KvStore, lasting: usize) {
    let mut seen = BTreeMap::new();
    for entry in store.iter() {
        let entry = entry.unwrap();
        let key = String::from_utf8(entry.key).unwrap();
        counter(&key, &entry.value);
        *seen.entry(key).or_insert(0) += 1;
    }
    let twice: Vec<_> = seen.iter().filter(|(_, times)| **times != 1).collect();
    assert!(twice.is_empty(), "returned more than once: {twice:?}");
    let found = seen.keys().filter(|key| key.starts_with("lasting")).count();
    assert_eq!(found, lasting, "some lasting key was not returned");
}

/// Each batch transfers an amount between two accounts, and the total must be preserved.
#[test]
fn batches_of_many_threads_keep_the_sum() {
    const ACCOUNTS: u64 = 8;
    let directory = tempfile::tempdir().unwrap();
    let options = options(Durability::Always);
    let store = KvStore::open_with(directory.path(), options.clone()).unwrap();
    let balances = Mutex::new(vec![100i64; ACCOUNTS as usize]);
    let (sender, receiver) = mpsc::channel();
    std::thread::scope(|scope| {
        for thread in 0..WRITERS as u64 {
            let store = &store;
            let balances = &balances;
            let sender = sender.clone();
            scope.spawn(move || {
                for step in 0..60 {
                    let from = (thread + step) % ACCOUNTS;
                    let to = (thread * 3 + step * 5) % ACCOUNTS;
                    let mut batch = WriteBatch::new();
                    // Submit while holding the lock, so that the model and the store apply the
                    // transfers in the same order.
                    let mut balances = balances.lock().unwrap();
                    balances[from as usize] -= 1;
                    balances[to as usize] += 1;
                    for account in [from, to] {
                        let balance = balances[account as usize].to_string();
                        batch.set(format!("account {account}"), balance);
                    }
                    let sender = sender.clone();
                    store.submit(&batch, move |outcome| sender.send(outcome.unwrap()).unwrap());
                }
            });
        }
    });
    drop(sender);
    let versions: Vec<_> = receiver.iter().collect();
    assert_eq!(versions.len(), WRITERS * 60);
    assert!(versions.is_sorted(), "batches are acknowledged in the order of the log");
    let expected = balances.into_inner().unwrap();
    assert_eq!(expected.iter().sum::<i64>(), 100 * ACCOUNTS as i64);
    let check = |store: &KvStore| {
        for (account, balance) in expected.iter().enumerate() {
            let found = store.get(format!("account {account}")).unwrap().unwrap();
            assert_eq!(String::from_utf8(found).unwrap(), balance.to_string(), "account {account}");
        }
    };
    check(&store);
    store.close().unwrap();
    check(&KvStore::open_with(directory.path(), options).unwrap());
}

/// A store may be closed at any time. Acknowledged writes must be kept, and all others must be
/// rejected.
#[test]
fn closing_while_threads_write_loses_nothing_acknowledged() {
    for (round, durability) in
        [Durability::Os, Durability::Always].into_iter().cycle().take(12).enumerate()
    {
        let directory = tempfile::tempdir().unwrap();
        let maintenance = if round % 4 < 2 { Maintenance::Background } else { Maintenance::Manual };
        let options = options(durability).maintenance(maintenance);
        let store = KvStore::open_with(directory.path(), options.clone()).unwrap();
        let acknowledged = AtomicU64::new(0);
        let threads = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..WRITERS)
                .map(|thread| {
                    let store = store.clone();
                    let acknowledged = &acknowledged;
                    scope.spawn(move || {
                        let key = format!("thread {thread}");
                        for counter in 1.. {
                            match store.set(&key, value(&key, counter)) {
                                Ok(()) => _ = acknowledged.fetch_add(1, Ordering::SeqCst),
                                Err(Error::Closed) => return counter - 1,
                                Err(error) => panic!("{error}"),
                            }
                        }
                        unreachable!("the loop ends when the store is closed")
                    })
                })
                .collect();
            while acknowledged.load(Ordering::SeqCst) < 50 * (round as u64 + 1) {
                std::thread::yield_now();
            }
            store.clone().close().unwrap();
            // The store can be reopened even before the writer threads have noticed that it was
            // closed.
            let next = KvStore::open_with(directory.path(), options.clone()).unwrap();
            next.set("next", "1").unwrap();
            let threads: Vec<_> = threads.into_iter().map(|t| t.join()).collect();
            next.close().unwrap();
            threads
        });
        let store = KvStore::open_with(directory.path(), options).unwrap();
        for (thread, last) in threads.into_iter().enumerate() {
            let key = format!("thread {thread}");
            let last = last.unwrap();
            let found = store.get(&key).unwrap().map_or(0, |value| counter(&key, &value));
            assert_eq!(found, last, "{key}, round {round}, {durability:?}");
        }
    }
}

/// A batch may remove a key and set it again many operations later. Readers must never see the
/// intermediate states.
#[test]
fn readers_see_only_the_final_write_of_a_batch_to_a_key() {
    for durability in [Durability::Os, Durability::Always] {
        let directory = tempfile::tempdir().unwrap();
        let store = KvStore::open_with(directory.path(), options(durability)).unwrap();
        store.set("key", "last").unwrap();
        let stop = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let reader = scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    assert_eq!(store.get("key").unwrap().as_deref(), Some(&b"last"[..]));
                }
            });
            for _ in 0..quick_or_full(30, 200) {
                let mut batch = WriteBatch::new();
                batch.remove("key").set("key", "first");
                for number in 0..500 {
                    batch.set(format!("other {number}"), "x");
                }
                batch.set("key", "last");
                store.write(&batch).unwrap();
            }
            stop.store(true, Ordering::Relaxed);
            reader.join().unwrap();
        });
    }
}
