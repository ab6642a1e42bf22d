//! Tests that concurrent transactions are serializable: no update is lost, none sees part of
//! another, and each behaves as if it ran alone.

// These tests measure time with the real clock.
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use aryavarth::disk::sim::SimDisk;
use aryavarth::{Durability, Error, Keyspace, KvStore, Options, Result, Transaction, UnixMillis};
use aryavarth_testkit::linearizability::{Call, ObservedReply, Request, check};

mod in_flight;
mod ranges;
mod turns;

const THREADS: u64 = 4;

/// Runs `test` once on a store that syncs every write and once on a store that does not.
fn with_stores(test: impl Fn(&KvStore)) {
    for durability in [Durability::Always, Durability::Os] {
        let directory = tempfile::tempdir().unwrap();
        let options = Options::default().durability(durability);
        test(&KvStore::open_with(directory.path(), options).unwrap());
    }
}

/// Runs `write` on another thread and waits for it, so that a test can write while a transaction's
/// closure is running.
pub fn run_on_other_thread<T: Send>(write: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| scope.spawn(write).join().unwrap())
}

fn number(value: Option<Vec<u8>>) -> Option<u64> {
    value.map(|bytes| u64::from_le_bytes(bytes.try_into().unwrap()))
}

/// Executes `request` as a read-modify-write transaction on `key`.
fn run(store: &KvStore, keyspace: &Keyspace, key: u64, request: Request) -> ObservedReply {
    let done: Result<ObservedReply> = store.transaction(|tx| {
        let value = number(tx.get(keyspace, [key as u8])?);
        let (answer, new) = request.apply(value);
        match new {
            _ if new == value => {}
            Some(new) => tx.set(keyspace, [key as u8], new.to_le_bytes())?,
            None => tx.remove(keyspace, [key as u8])?,
        }
        Ok(answer)
    });
    done.unwrap()
}

#[test]
fn transactions_on_single_keys_are_linearizable() {
    with_stores(|store| {
        let ordered = store.keyspace("ordered", Keyspace::ordered()).unwrap();
        let begun = Instant::now();
        let calls = Mutex::new(Vec::new());
        let now = || begun.elapsed().as_nanos() as u64;
        std::thread::scope(|scope| {
            for client in 0..THREADS {
                let calls = &calls;
                let ordered = &ordered;
                scope.spawn(move || {
                    let mut random = fastrand::Rng::with_seed(client);
                    for round in 0..150 {
                        let key = random.u64(..4);
                        let value = client << 32 | round;
                        let request = match random.u64(..6) {
                            0 => Request::Read,
                            1 => Request::Set(value),
                            2 => Request::Remove,
                            3 => Request::Claim(value),
                            _ => Request::Add(1),
                        };
                        let keyspace = if key.is_multiple_of(2) { &**store } else { ordered };
                        let begun = now();
                        let answer = run(store, keyspace, key, request);
                        let end = Some((answer, now()));
                        calls.lock().unwrap().push(Call { client, key, request, begun, end });
                    }
                });
            }
        });
        check(&calls.into_inner().unwrap()).unwrap();
    });
}

/// Transactions transfer amounts between keys in two keyspaces. Every transaction and snapshot must
/// see the same total.
#[test]
fn transactions_over_several_keyspaces_keep_the_sum() {
    const KEYS: u64 = 6;
    with_stores(|store| {
        let ordered = store.keyspace("ordered", Keyspace::ordered()).unwrap();
        let keyspace = |key: u64| if key.is_multiple_of(2) { &**store } else { &ordered };
        for key in 0..KEYS {
            keyspace(key).set([key as u8], 100_u64.to_le_bytes()).unwrap();
        }
        let sum = |tx: &mut Transaction| -> Result<u64> {
            (0..KEYS).try_fold(0, |sum, key| {
                Ok(sum + number(tx.get(keyspace(key), [key as u8])?).unwrap())
            })
        };
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let writers: Vec<_> = (0..THREADS)
                .map(|thread| {
                    scope.spawn(move || {
                        let mut random = fastrand::Rng::with_seed(thread);
                        for _ in 0..100 {
                            let from = random.u64(..KEYS);
                            let to = random.u64(..KEYS);
                            let moved: Result<()> = store.transaction(|tx| {
                                // The total must be correct even in an attempt that will conflict
                                // and be retried.
                                assert_eq!(sum(tx)?, KEYS * 100);
                                let left = number(tx.get(keyspace(from), [from as u8])?).unwrap();
                                let moved = left.min(7);
                                tx.set(keyspace(from), [from as u8], (left - moved).to_le_bytes())?;
                                let old = number(tx.get(keyspace(to), [to as u8])?).unwrap();
                                tx.set(keyspace(to), [to as u8], (old + moved).to_le_bytes())
                            });
                            moved.unwrap();
                        }
                    })
                })
                .collect();
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    assert_eq!(store.transaction(sum).unwrap(), KEYS * 100);
                    let snapshot = store.snapshot().unwrap();
                    let all = (0..KEYS).map(|key| snapshot.get(keyspace(key), [key as u8]));
                    assert_eq!(all.map(|it| number(it.unwrap()).unwrap()).sum::<u64>(), KEYS * 100);
                }
            });
            writers.into_iter().for_each(|writer| writer.join().unwrap());
            is_done.store(true, Ordering::Relaxed);
        });
    });
}

/// Each of two transactions writes only if the other's key is absent. In any serial order, exactly
/// one of them writes.
#[test]
fn there_is_no_write_skew() {
    with_stores(|store| {
        let ordered = store.keyspace("ordered", Keyspace::ordered()).unwrap();
        for round in 0..100_u64 {
            let key = |side: u64| [round.to_be_bytes(), side.to_be_bytes()].concat();
            std::thread::scope(|scope| {
                for side in 0..2 {
                    let ordered = &ordered;
                    let key = &key;
                    scope.spawn(move || {
                        let keyspace = if round % 2 == 0 { &**store } else { ordered };
                        let done: Result<()> = store.transaction(|tx| {
                            let is_free = match round % 4 {
                                0 | 1 => !tx.contains(keyspace, key(1 - side))?,
                                _ => tx.iter_prefix(keyspace, round.to_be_bytes())?.count() == 0,
                            };
                            if is_free { tx.set(keyspace, key(side), "") } else { Ok(()) }
                        });
                        done.unwrap();
                    });
                }
            });
        }
        assert_eq!(store.len() + ordered.len(), 100);
    });
}

/// Each transaction counts the keys and inserts the next number, so missing a concurrent insert
/// would write the same key twice.
#[test]
fn a_range_has_no_phantoms() {
    const ADDED: u64 = 50;
    with_stores(|store| {
        let ordered = store.keyspace("ordered", Keyspace::ordered()).unwrap();
        let runs = AtomicU64::new(0);
        std::thread::scope(|scope| {
            for thread in 0..THREADS {
                let ordered = &ordered;
                let runs = &runs;
                scope.spawn(move || {
                    for _ in 0..ADDED {
                        let added: Result<()> = store.transaction(|tx| {
                            runs.fetch_add(1, Ordering::Relaxed);
                            let next = tx.range(ordered, ..)?.count() as u64;
                            // A transaction's reads must include its own writes.
                            tx.set(ordered, next.to_be_bytes(), [thread as u8])?;
                            assert_eq!(tx.range(ordered, ..)?.count() as u64, next + 1);
                            Ok(())
                        });
                        added.unwrap();
                    }
                });
            }
        });
        assert_eq!(ordered.len(), THREADS * ADDED);
        let keys = ordered.range(..).map(|entry| entry.unwrap().key);
        assert!(keys.eq((0..THREADS * ADDED).map(|key| key.to_be_bytes().to_vec())));
    });
}

#[test]
fn reads_include_the_writes_of_the_transaction() {
    let store = KvStore::in_memory().unwrap();
    for kind in [Keyspace::hashed(), Keyspace::ordered()] {
        let keyspace = store.keyspace(&format!("{kind:?}"), kind).unwrap();
        ["a", "b", "c", "e"].iter().for_each(|key| keyspace.set(key, "old").unwrap());
        let seen: Result<Vec<_>> = store.transaction(|tx| {
            tx.remove(&keyspace, "a")?;
            tx.set(&keyspace, "b", "new")?;
            tx.set(&keyspace, "d", "new")?;
            tx.set(&keyspace, "f", "new")?;
            tx.remove(&keyspace, "missing")?;
            assert_eq!(tx.get(&keyspace, "a")?, None);
            assert_eq!(tx.get(&keyspace, "b")?.unwrap(), b"new");
            assert_eq!(keyspace.get("b")?.unwrap(), b"old", "others do not see it yet");
            tx.iter_prefix(&keyspace, "")?.collect()
        });
        let mut seen = seen.unwrap();
        if kind == Keyspace::hashed() {
            seen.sort();
        }
        let text: Vec<_> =
            seen.iter().flat_map(|(key, value)| [key, value]).flatten().copied().collect();
        assert_eq!(text, b"bnewcolddneweoldfnew");
        let stored = store.snapshot().unwrap().iter(&keyspace).count();
        assert_eq!((keyspace.get("a").unwrap(), stored), (None, 5));
    }
}

#[test]
fn a_failed_transaction_writes_nothing() {
    #[derive(Debug, PartialEq)]
    enum Failure {
        TooPoor,
        Store(String),
    }
    impl From<Error> for Failure {
        fn from(error: Error) -> Failure {
            Failure::Store(error.to_string())
        }
    }
    let store = KvStore::in_memory().unwrap();
    let other = KvStore::in_memory().unwrap();
    let failed = store.transaction(|tx| {
        tx.set(&store, "a", "1")?;
        Err::<(), _>(Failure::TooPoor)
    });
    assert_eq!(failed, Err(Failure::TooPoor));
    let refused: Result<()> = store.transaction(|tx| {
        tx.set(&store, "a", "1")?;
        tx.set(&other, "a", "1")
    });
    assert!(matches!(refused, Err(Error::OtherStore)));
    let refused = store.transaction(|tx| tx.range(&store, ..).map(drop));
    assert!(matches!(refused, Err(Error::WrongKind { .. })));
    assert!(store.is_empty() && other.is_empty());
}

#[test]
fn keys_expire_for_transactions_too() {
    let disk = SimDisk::new();
    let options = Options::tiny_for_tests().disk(Arc::new(disk.clone()));
    let store = KvStore::open_with("/store", options).unwrap();
    let soon = UnixMillis(store.now().0 + 100);
    let written: Result<()> = store.transaction(|tx| tx.set_expiring(&store, "lock", "me", soon));
    written.unwrap();
    assert_eq!(store.get_entry("lock").unwrap().unwrap().expires_at, Some(soon));
    let mut runs = 0;
    let is_free = store.transaction(|tx| {
        runs += 1;
        let is_free = !tx.contains(&store, "lock")?;
        // Make the key expire before the first attempt finishes.
        disk.advance_clocks(Duration::from_millis(200));
        Ok::<_, Error>(is_free)
    });
    assert!(is_free.unwrap());
    assert_eq!(runs, 2);
}

#[test]
fn a_transaction_is_repeated_if_a_key_of_a_range_expires_before_its_end() {
    type Count = fn(&mut Transaction, &Keyspace) -> Result<usize>;
    let by_prefix: Count = |tx, leases| Ok(tx.iter_prefix(leases, "lease")?.count());
    let backwards: Count = |tx, leases| Ok(tx.range(leases, ..)?.rev().count());
    let removed: Count = |tx, leases| Ok(tx.remove_range(leases, ..)? as usize);
    let hashed = Keyspace::hashed();
    let ordered = Keyspace::ordered();
    for (kind, count) in
        [(hashed, by_prefix), (ordered, by_prefix), (ordered, backwards), (ordered, removed)]
    {
        let disk = SimDisk::new();
        let options = Options::tiny_for_tests().disk(Arc::new(disk.clone()));
        let store = KvStore::open_with("/store", options).unwrap();
        let leases = store.keyspace("leases", kind).unwrap();
        leases.set("lease", "").unwrap();
        leases.expire_in("lease", Duration::from_millis(100)).unwrap();
        let counted: Result<()> = store.transaction(|tx| {
            let held = count(tx, &leases)?;
            disk.advance_clocks(Duration::from_millis(200));
            tx.set(&store, "held", [held as u8])
        });
        counted.unwrap();
        assert_eq!(store.get("held").unwrap().unwrap(), [0], "{kind:?}");
    }
}

#[test]
fn a_change_of_the_wall_clock_does_not_hide_the_expiry_of_a_key_of_a_range() {
    let disk = SimDisk::new();
    let options = Options::default().disk(Arc::new(disk.clone()));
    let store = KvStore::open_with("/store", options).unwrap();
    store.set("lease", "").unwrap();
    store.expire_in("lease", Duration::from_secs(100)).unwrap();
    let deadline = || store.get_entry("lease").unwrap().unwrap().expires_at;
    let counted: Result<()> = store.transaction(|tx| {
        let held = tx.iter_prefix(&store, "lease")?.count();
        if held > 0 {
            let before = deadline();
            disk.set_wall_clock(UnixMillis(store.now().0 - 3_600_000));
            // Wait until the maintenance thread has noticed the clock change.
            while deadline() == before {
                disk.advance_clocks(Duration::from_millis(10));
                std::thread::sleep(Duration::from_millis(10));
            }
            disk.advance_clocks(Duration::from_secs(200));
        }
        tx.set(&store, "held", [held as u8])
    });
    counted.unwrap();
    assert_eq!(store.get("held").unwrap().unwrap(), [0]);
}

#[test]
fn a_full_disk_is_reported_although_it_ends_the_snapshot() {
    let disk = SimDisk::new();
    let store =
        KvStore::open_with("/store", Options::tiny_for_tests().disk(Arc::new(disk.clone())))
            .unwrap();
    let keyspace = store.keyspace("ordered", Keyspace::ordered()).unwrap();
    (0..2000_u32).for_each(|key| keyspace.set([key.to_be_bytes(); 25].concat(), "").unwrap());
    // Simulate other programs taking all the space that the store frees, including its reserve.
    disk.set_capacity(0);
    let refused = (1..2000_u32).find_map(|key| {
        store.transaction(|tx| tx.remove_range(&keyspace, ..key.to_be_bytes())).err()
    });
    assert!(matches!(refused, Some(Error::DiskFull { .. })), "{refused:?}");
}

#[test]
fn a_keyspace_that_was_dropped_has_no_keys_and_refuses_writes() {
    type Read = fn(&mut Transaction, &Keyspace) -> Result<bool>;
    let by_key: Read = |tx, keyspace| tx.contains(keyspace, "a");
    let by_prefix: Read = |tx, keyspace| Ok(tx.iter_prefix(keyspace, "a")?.count() > 0);
    let store = KvStore::in_memory().unwrap();
    for kind in [Keyspace::hashed(), Keyspace::ordered()] {
        for read in [by_key, by_prefix] {
            let keyspace = store.keyspace("some", kind).unwrap();
            keyspace.set("a", "").unwrap();
            let done: Result<()> = store.transaction(|tx| {
                let is_there = read(tx, &keyspace)?;
                run_on_other_thread(|| store.drop_keyspace("some"))?;
                tx.set(&store, "was there", [is_there.into()])
            });
            done.unwrap();
            assert_eq!(store.get("was there").unwrap().unwrap(), [0], "{kind:?}");
            let refused = store.transaction(|tx| tx.set(&keyspace, "a", ""));
            assert!(matches!(refused, Err(Error::NoKeyspace { .. })));
        }
    }
}

#[test]
fn a_deadline_that_has_passed_removes_the_key_at_once() {
    let store = KvStore::in_memory().unwrap();
    store.set("a", "old").unwrap();
    let seen = store.transaction(|tx| {
        tx.set_expiring(&store, "a", "new", UnixMillis(1))?;
        tx.get(&store, "a")
    });
    assert_eq!((seen.unwrap(), store.get("a").unwrap()), (None, None));
}

#[test]
fn a_transaction_is_repeated_if_the_snapshots_of_others_exceed_a_limit() {
    let options = Options::tiny_for_tests().disk(Arc::new(SimDisk::new())).snapshot_memory(1 << 16);
    let store = KvStore::open_with("/store", options.durability(Durability::Os)).unwrap();
    let ordered = store.keyspace("ordered", Keyspace::ordered()).unwrap();
    let exceed_limit = || (0..4000_u32).try_for_each(|key| store.set(key.to_be_bytes(), ""));
    let old = store.snapshot().unwrap();
    let mut runs = 0;
    let done: Result<()> = store.transaction(|tx| {
        runs += 1;
        if runs == 1 {
            run_on_other_thread(exceed_limit)?;
        }
        let count = tx.range(&ordered, ..)?.collect::<Result<Vec<_>>>()?.len();
        tx.set(&ordered, "count", [count as u8])
    });
    done.unwrap();
    assert_eq!(runs, 2);
    assert!(matches!(old.get(&store, "a"), Err(Error::SnapshotEnded)));
}

#[test]
fn a_transaction_whose_snapshot_always_ends_is_not_repeated_for_long() {
    let disk = SimDisk::new();
    let store =
        KvStore::open_with("/store", Options::tiny_for_tests().disk(Arc::new(disk.clone())))
            .unwrap();
    let endless = store.transaction(|tx| {
        disk.advance_clocks(Duration::from_secs(7200));
        // Taking a new snapshot enforces the time limit on all existing ones.
        drop(store.snapshot()?);
        tx.get(&store, "a")
    });
    assert!(matches!(endless, Err(Error::SnapshotEnded)));
}

#[test]
fn a_range_is_read_from_both_ends() {
    let store = KvStore::in_memory().unwrap();
    let keyspace = store.keyspace("ordered", Keyspace::ordered()).unwrap();
    ["b", "c", "e", "f", "h"].iter().for_each(|key| keyspace.set(key, "-").unwrap());
    // Each bit of `ends` selects the end from which the next entry is taken.
    for ends in 0..1 << 7 {
        let read = store.transaction(|tx| {
            ["a", "d", "e", "i"].iter().try_for_each(|key| tx.set(&keyspace, key, "+"))?;
            ["c", "g", "h"].iter().try_for_each(|key| tx.remove(&keyspace, key))?;
            let mut range = tx.range(&keyspace, ..)?;
            let mut front = vec![];
            let mut back = vec![];
            for step in 0..7 {
                match ends >> step & 1 {
                    0 => front.extend(range.next().transpose()?),
                    _ => back.extend(range.next_back().transpose()?),
                }
            }
            let all = front.into_iter().chain(back.into_iter().rev());
            let text: Vec<u8> = all.flat_map(|(key, value)| [key, value].concat()).collect();
            assert_eq!(text, b"a+b-d+e+f-i+", "{ends:b}");
            // Abort the transaction so that nothing is written.
            Err::<(), _>(Error::Closed)
        });
        assert!(matches!(read, Err(Error::Closed)));
    }
}
