//! Tests of per-key marks and of the log walk that reports them.

use std::ops::ControlFlow;

use crate::store::read::log_walk::{LogPosition, WalkFilter, WalkStep};
use crate::{KvStore, UnixMillis, WriteBatch};

/// Walks the whole log and returns the visited keys with their marks. The `most` argument limits
/// the number of records per step.
fn walk(store: &KvStore, visited: WalkFilter, most: usize) -> Vec<(String, u8)> {
    let mut seen = Vec::new();
    let mut position = LogPosition::default();
    loop {
        let step = position.walk(store, visited, most, |record| {
            seen.push((String::from_utf8(record.key.to_vec()).unwrap(), record.mark));
            ControlFlow::Continue(())
        });
        match step.unwrap() {
            WalkStep::At(next) => position = next,
            WalkStep::End => return seen,
        }
    }
}

#[test]
fn a_walk_visits_current_records_in_the_order_of_their_writes() {
    let store = KvStore::in_memory().unwrap();
    let long = "k".repeat(1000);
    for key in ["a", "b", &long, "c", "a", "d"] {
        store.set(key, "x").unwrap();
    }
    let mut batch = WriteBatch::new();
    batch.set_expiring("e", "x", UnixMillis(store.now().0 + 60_000));
    store.write(&batch).unwrap();
    store.remove("d").unwrap();
    store.update_key_mark(b"c", |_| 31);
    let expected = [("b", 0), (&*long, 0), ("c", 31), ("a", 0), ("e", 0)];
    for most in [1, 2, 100] {
        let seen = walk(&store, WalkFilter::All, most);
        assert!(seen.iter().map(|(key, mark)| (&**key, *mark)).eq(expected), "{seen:?}");
    }
    assert_eq!(walk(&store, WalkFilter::Expiring, 9), [("e".to_owned(), 0)]);
}

#[test]
fn marks_stay_with_their_keys_while_the_index_grows_and_shrinks() {
    const KEYS: usize = 20_000;
    let store = KvStore::in_memory().unwrap();
    let mark_of = |number: usize| (number % 31) as u8 + 1;
    for number in 0..KEYS {
        store.set(number.to_string(), "x").unwrap();
        store.update_key_mark(number.to_string().as_bytes(), |_| mark_of(number));
    }
    let is_marked =
        |number: &usize| store.key_mark(number.to_string().as_bytes()) == mark_of(*number);
    assert_eq!((0..KEYS).filter(is_marked).count(), KEYS);
    (0..KEYS).filter(|number| number % 10 != 0).for_each(|number| {
        store.remove(number.to_string()).unwrap();
    });
    assert!((0..KEYS).step_by(10).all(|number| is_marked(&number)));
    store.set("1", "x").unwrap();
    assert_eq!(store.key_mark(b"1"), 0, "a new key");

    let with_marks = store.stats().index_bytes;
    store.remap_key_marks(&std::array::from_fn(|mark| mark as u8 / 2));
    assert_eq!(store.key_mark(b"30"), mark_of(30) / 2);
    store.reset_key_marks();
    assert_eq!(store.key_mark(b"30"), 0);
    assert!(store.stats().index_bytes < with_marks);
}

#[test]
fn a_mark_takes_about_a_byte() {
    let store = KvStore::in_memory().unwrap();
    const KEYS: u64 = 300_000;
    for first in (0..KEYS).step_by(1000) {
        let mut batch = WriteBatch::new();
        (first..first + 1000).for_each(|number| _ = batch.set(number.to_le_bytes(), ""));
        store.write_unsynced(&batch).unwrap();
    }
    let before = store.stats().index_bytes;
    (0..KEYS).for_each(|number| store.update_key_mark(&number.to_le_bytes(), |_| 1));
    let marks = store.stats().index_bytes - before;
    assert!(marks < KEYS * 5 / 4, "{marks} bytes for {KEYS} keys");
}
