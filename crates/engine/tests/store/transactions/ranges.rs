//! Tests the results, conflicts and cost of range scans inside transactions.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use aryavarth::disk::sim::SimDisk;
use aryavarth::{Error, Keyspace, KvStore, Options, Result};

use super::run_on_other_thread;

#[test]
fn a_range_conflicts_only_as_far_as_it_was_read() {
    // Each case gives the number of entries read from the start and from the end of `b..=h`, and
    // the keys on which a concurrent write must conflict.
    let cases = [
        (0, 0, ""),
        (1, 0, "bc"),
        (2, 0, "bcde"),
        (0, 1, "gh"),
        (1, 1, "bcgh"),
        (2, 1, "bcdegh"),
        (3, 0, "bcdefg"),
        (4, 0, "bcdefgh"),
        (2, 2, "bcdefgh"),
    ];
    let store = KvStore::in_memory().unwrap();
    let keys = store.keyspace("keys", Keyspace::ordered()).unwrap();
    for (forward, backward, expected) in cases {
        let conflicts = |written: &char| {
            keys.clear().unwrap();
            ["c", "d", "g"].iter().for_each(|key| keys.set(key, "").unwrap());
            let mut runs = 0;
            let done: Result<()> = store.transaction(|tx| {
                runs += 1;
                tx.remove(&keys, "d")?;
                tx.set(&keys, "e", "")?;
                let mut range = tx.range(&keys, "b"..="h")?;
                range.by_ref().take(forward).for_each(drop);
                range.rev().take(backward).for_each(drop);
                if runs == 1 {
                    run_on_other_thread(|| keys.set(written.to_string(), ""))?;
                }
                Ok(())
            });
            done.unwrap();
            runs > 1
        };
        assert_eq!(('a'..='i').filter(conflicts).collect::<String>(), expected);
    }
}

#[test]
fn iterators_between_writes_agree_with_copies_of_a_map() {
    let store = KvStore::in_memory().unwrap();
    let keys = store.keyspace("keys", Keyspace::ordered()).unwrap();
    let mut model = BTreeMap::new();
    let mut random = fastrand::Rng::with_seed(1);
    // The generated keys include the empty key, and adjacent pairs with no possible key between
    // them.
    let any_key = |random: &mut fastrand::Rng| -> Vec<u8> {
        (0..random.u8(..4)).map(|_| random.u8(..3)).collect()
    };
    for _ in 0..300 {
        let done: Result<()> = store.transaction(|tx| {
            let mut open = Vec::new();
            let sets = random.u8(1..7);
            for step in 0..200 {
                let key = any_key(&mut random);
                match random.u8(..20) {
                    choice if choice < sets => {
                        tx.set(&keys, &key, [step])?;
                        model.insert(key, vec![step]);
                    }
                    0..7 => {
                        tx.remove(&keys, &key)?;
                        model.remove(&key);
                    }
                    7..11 => {
                        let range = key..=any_key(&mut random);
                        let copy = model.clone().into_iter().filter(|(key, _)| range.contains(key));
                        open.truncate(random.usize(..4));
                        open.push((copy.collect::<VecDeque<_>>(), tx.range(&keys, range)?));
                    }
                    choice => match random.choice(&mut open) {
                        Some((copy, range)) if choice < 15 => {
                            assert_eq!(range.next().transpose()?, copy.pop_front())
                        }
                        Some((copy, range)) => {
                            assert_eq!(range.next_back().transpose()?, copy.pop_back())
                        }
                        None => assert_eq!(tx.get(&keys, &key)?.as_ref(), model.get(&key)),
                    },
                }
            }
            Ok(())
        });
        done.unwrap();
        assert!(keys.iter().map(Result::unwrap).map(|it| (it.key, it.value)).eq(model.clone()));
    }
}

/// This test would take minutes if each range scan copied or searched all of the transaction's
/// writes.
#[test]
fn each_of_many_rows_gets_the_number_after_the_last_one() {
    let store = KvStore::in_memory().unwrap();
    let rows = store.keyspace("rows", Keyspace::ordered()).unwrap();
    let done = store.transaction(|tx| {
        (0..50_000_u32).map(u32::to_be_bytes).try_for_each(|key| {
            tx.set(&rows, key, "")?;
            assert_eq!(tx.range(&rows, ..)?.next_back().unwrap()?.0, key);
            Ok::<_, Error>(())
        })
    });
    done.unwrap();
}

#[test]
fn draining_a_queue_does_not_read_the_removed_keys_again_and_again() {
    let reads = |count: u32, jobs_per_range: u32| {
        let disk = SimDisk::new();
        let options = Options::tiny_for_tests().disk(Arc::new(disk.clone()));
        let store = KvStore::open_with("/store", options).unwrap();
        let jobs = store.keyspace("jobs", Keyspace::ordered()).unwrap();
        (0..count).for_each(|key| jobs.set(key.to_be_bytes(), "").unwrap());
        let before = disk.device_call_count();
        let done = store.transaction(|tx| {
            (0..count).step_by(jobs_per_range as usize).try_for_each(|first| {
                let mut range = tx.range(&jobs, ..)?;
                (first..first + jobs_per_range).try_for_each(|step| {
                    let job = if step % 2 == 0 { range.next() } else { range.next_back() };
                    tx.remove(&jobs, job.unwrap()?.0)
                })
            })
        });
        done.unwrap();
        assert!(jobs.is_empty());
        disk.device_call_count() - before
    };
    for jobs_per_range in [1, 2] {
        let few = reads(200, jobs_per_range);
        let many = reads(800, jobs_per_range);
        assert!(many < 5 * few, "{few} and {many} calls of the disk");
    }
}
