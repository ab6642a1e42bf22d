//! Tests that concurrent writers cannot starve a transaction, and that direct writes from inside a
//! transaction's closure are rejected.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use aryavarth::disk::sim::SimDisk;
use aryavarth::{Error, Expected, Keyspace, KvStore, Options, Result, Transaction, WriteBatch};

use super::{number, run_on_other_thread, with_stores};

type Write = fn(&KvStore, &Keyspace) -> Result<()>;

/// All kinds of writes that change the key `a`.
const WRITES: &[Write] = &[
    |_, keys| keys.set("a", ""),
    |_, keys| keys.remove("a").map(drop),
    |_, keys| keys.update("a", |_| Some("")).map(drop),
    |_, keys| keys.expire_in("a", Duration::from_secs(100)).map(drop),
    |_, keys| keys.pop_first().map(drop),
    |_, keys| keys.remove_prefix("a").map(drop),
    |_, keys| keys.clear(),
    |_, keys| keys.write(WriteBatch::new().require("a", Expected::Present).remove("a")).map(drop),
    |_, keys| {
        let (done, outcome) = mpsc::channel();
        keys.submit(WriteBatch::new().remove("a"), move |it| done.send(it).unwrap());
        outcome.recv().unwrap().map(drop)
    },
    |store, keys| store.transaction(|tx| tx.remove(keys, "a")),
    |store, _| store.drop_keyspace("keys").map(drop),
];

fn simulated(disk: &SimDisk) -> KvStore {
    KvStore::open_with("/store", Options::tiny_for_tests().disk(Arc::new(disk.clone()))).unwrap()
}

#[test]
fn writes_that_bypass_a_transaction_are_refused() {
    with_stores(|store| {
        let keys = store.keyspace("keys", Keyspace::ordered()).unwrap();
        keys.set("a", "old").unwrap();
        let before = keys.get_entry("a").unwrap();
        let other = KvStore::in_memory().unwrap();
        for write in WRITES {
            let refused = store.transaction(|tx| {
                tx.get(&keys, "a")?;
                other.transaction(|tx| tx.set(&other, "a", "")).unwrap();
                store.keyspace("new", Keyspace::hashed()).unwrap();
                write(store, &keys)
            });
            assert!(matches!(refused, Err(Error::InTransaction)), "{refused:?}");
            assert_eq!(keys.get_entry("a").unwrap(), before);
        }
    });
}

#[test]
fn each_kind_of_write_waits_for_a_turn() {
    with_stores(|store| {
        let keys = store.keyspace("keys", Keyspace::ordered()).unwrap();
        for write in WRITES {
            let mut runs = 0;
            let done = std::thread::scope(|scope| {
                store.transaction(|tx| {
                    runs += 1;
                    tx.get(&keys, "a")?;
                    if runs < 4 {
                        run_on_other_thread(|| keys.set("a", ""))?;
                    } else if runs == 4 {
                        scope.spawn(|| write(store, &keys).unwrap());
                        std::thread::sleep(Duration::from_millis(20));
                    }
                    tx.set(store, "done", "")
                })
            });
            done.unwrap();
            assert_eq!(runs, 4);
        }
    });
}

#[test]
fn a_long_transaction_finishes_beside_writers_and_loses_no_update() {
    const KEYS: u64 = 2000;
    with_stores(|store| {
        let is_done = AtomicBool::new(false);
        let mut runs = 0;
        let raised = |value| (number(value).unwrap_or(0) + 1).to_le_bytes();
        let write = || {
            let keys = (0..KEYS).cycle().take_while(|_| !is_done.load(Ordering::Relaxed));
            keys.fold(0, |count, key| {
                store.update(key.to_be_bytes(), |it| Some(raised(it.map(<[u8]>::to_vec)))).unwrap();
                count + 1
            })
        };
        let updates: u64 = std::thread::scope(|scope| {
            let writers = [scope.spawn(write), scope.spawn(write)];
            let done = store.transaction(|tx| {
                runs += 1;
                (0..KEYS).map(u64::to_be_bytes).try_for_each(|key| {
                    let value = raised(tx.get(store, key)?);
                    tx.set(store, key, value)
                })
            });
            is_done.store(true, Ordering::Relaxed);
            done.unwrap();
            writers.map(|writer| writer.join().unwrap()).iter().sum()
        });
        // Allow one extra attempt per writer, because each may have started a write just before the
        // transaction gained exclusive write access.
        assert!(runs <= 4 + 2, "{runs} runs");
        let values = store.iter().filter_map(|entry| number(Some(entry.unwrap().value)));
        assert_eq!(values.sum::<u64>(), KEYS + updates);
    });
}

#[test]
fn keys_that_expire_all_the_time_do_not_starve_a_transaction() {
    let disk = SimDisk::new();
    let store = simulated(&disk);
    for key in 0..20 {
        store.set([key], "").unwrap();
        store.expire_in([key], Duration::from_millis(u64::from(key) * 100 + 50)).unwrap();
    }
    let seen = store.transaction(|tx| {
        let seen = tx.iter_prefix(&store, "")?.count();
        disk.advance_clocks(Duration::from_millis(100));
        tx.set(&store, "done", "").map(|()| seen)
    });
    assert_eq!(seen.unwrap(), 16);
}

#[test]
fn a_lease_that_expires_during_a_turn_is_a_conflict() -> Result<()> {
    let reads: [fn(&mut Transaction, &Keyspace) -> Result<bool>; 2] = [
        |tx, keys| tx.contains(keys, "lease"),
        |tx, keys| Ok(tx.iter_prefix(keys, "lease")?.next().is_some()),
    ];
    for has_lease in reads {
        let disk = SimDisk::new();
        let store = simulated(&disk);
        let mut runs = 0;
        store.set("lease", "")?;
        store.transaction(|tx| {
            runs += 1;
            if !has_lease(tx, &store)? {
                return Ok(());
            }
            match runs {
                ..4 => {
                    _ = run_on_other_thread(|| store.expire_in("lease", Duration::from_secs(1)))?
                }
                _ => disk.advance_clocks(Duration::from_secs(2)),
            }
            tx.set(&store, "result", "")
        })?;
        assert_eq!(store.get("result")?, None);
    }
    Ok(())
}

#[test]
fn a_transaction_that_waits_for_a_conflicting_writer_gives_up() {
    let store = simulated(&SimDisk::new());
    let mut runs = 0;
    let endless = store.transaction(|tx| {
        runs += 1;
        // Clearing the keyspace must cause a conflict too, even though it appends nothing to the
        // log.
        let is_there = tx.contains(&store, "a")?;
        run_on_other_thread(|| if is_there { store.clear() } else { store.set("a", "") })?;
        tx.set(&store, "b", "")
    });
    assert!(matches!(endless, Err(Error::Conflict)));
    assert_eq!((runs, store.get("b").unwrap()), (6, None));
}

#[test]
fn a_thread_can_write_after_a_panic_in_its_turn() {
    let store = KvStore::in_memory().unwrap();
    let mut runs = 0;
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        store.transaction(|tx| {
            runs += 1;
            assert!(runs < 4, "planted");
            tx.get(&store, "a")?;
            run_on_other_thread(|| store.set("a", ""))?;
            tx.set(&store, "b", "")
        })
    }));
    assert!(outcome.is_err());
    store.set("c", "").unwrap();
}

#[test]
fn a_slow_update_finishes_beside_a_writer_and_refuses_direct_writes() {
    let store = KvStore::in_memory().unwrap();
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            (0..10_000).any(|_| {
                store.set("a", "").unwrap();
                std::thread::sleep(Duration::from_millis(1));
                is_done.load(Ordering::Relaxed)
            })
        });
        let updated = store.update("a", |_| {
            assert!(matches!(store.set("a", "direct"), Err(Error::InTransaction)));
            std::thread::sleep(Duration::from_millis(50));
            Some("updated")
        });
        is_done.store(true, Ordering::Relaxed);
        assert!(updated.is_ok() && writer.join().unwrap());
    });
}

#[test]
fn an_update_writes_before_the_writers_that_have_waited_for_its_turn() {
    let store = KvStore::in_memory().unwrap();
    for _ in 0..20 {
        let mut runs = 0;
        let updated = std::thread::scope(|scope| {
            store.update("a", |_| {
                runs += 1;
                if runs < 9 {
                    run_on_other_thread(|| store.set("a", "")).unwrap();
                } else if runs == 9 {
                    (0..8).for_each(|_| _ = scope.spawn(|| store.set("a", "").unwrap()));
                    std::thread::sleep(Duration::from_millis(5));
                }
                Some("updated")
            })
        });
        assert_eq!((updated.unwrap(), runs), (Some("updated"), 9));
    }
}

#[test]
fn an_update_that_waits_for_a_conflicting_writer_gives_up() {
    let store = simulated(&SimDisk::new());
    let mut runs = 0;
    let endless = store.update("a", |_| {
        runs += 1;
        assert!(runs <= 8 + 3);
        run_on_other_thread(|| store.set("a", "")).unwrap();
        Some("updated")
    });
    assert!(matches!(endless, Err(Error::Conflict)));
}
