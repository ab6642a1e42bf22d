//! Loom tests that explore every interleaving of a reader and a writer, using trees with tiny
//! nodes.
//!
//! Run with `RUSTFLAGS="--cfg loom" cargo test --release --lib loom_tests`.

use std::convert::Infallible;

use loom::sync::Arc;
use loom::thread;

use super::*;

/// A stand-in for the log that derives each one-byte key from its location.
struct NoLog;

impl KeySource for NoLog {
    type Error = Infallible;

    fn with_key<T>(&self, at: Location, read: impl Fn(&[u8]) -> T) -> Result<T, Infallible> {
        Ok(read(&[(at.bits() / 10) as u8]))
    }
}

/// Returns a fake record location that encodes `key` and `version`.
fn location(key: u8, version: u64) -> Location {
    Location::from_bits(u64::from(key) * 10 + version)
}

fn insert(batch: &mut Batch<'_>, key: u8, version: u64) {
    let Ok(_) = batch.insert(&[key], location(key, version), &NoLog);
}

fn find(view: &TreeView<'_>, key: u8) -> Option<u64> {
    let Ok(found) = view.find(&[key], &NoLog);
    found.map(|found| found.bits() - u64::from(key) * 10)
}

/// Runs every interleaving of `write` and `read` on a tree that initially holds version 0 of each
/// of `keys`.
fn explore(keys: &'static [u8], write: fn(&Tree), read: fn(&Tree)) {
    loom::model(move || {
        let tree = Arc::new(Tree::new());
        let mut batch = tree.begin_batch();
        keys.iter().for_each(|key| insert(&mut batch, *key, 0));
        batch.commit();
        let reading = thread::spawn({
            let tree = Arc::clone(&tree);
            move || read(&tree)
        });
        write(&tree);
        reading.join().expect("the reader found what it should");
    });
}

#[test]
fn a_batch_becomes_visible_atomically() {
    explore(
        &[1, 2, 3],
        |tree| {
            let mut batch = tree.begin_batch();
            insert(&mut batch, 1, 1);
            insert(&mut batch, 3, 1);
            batch.commit();
        },
        |tree| {
            let guard = pin();
            let view = tree.view(&guard);
            let first = find(&view, 1).expect("it exists all the time");
            assert_eq!(find(&view, 3), Some(first));
            let later = find(&tree.view(&guard), 1).expect("it exists all the time");
            assert!(later >= first);
        },
    );
}

#[test]
fn a_reader_finds_all_keys_while_leaves_split_and_the_memory_grows() {
    explore(
        &[10, 20, 30, 40],
        |tree| {
            for key in 41..46 {
                let mut batch = tree.begin_batch();
                insert(&mut batch, key, 0);
                batch.commit();
            }
        },
        |tree| {
            let guard = pin();
            let view = tree.view(&guard);
            assert!([10, 20, 30, 40].iter().all(|key| find(&view, *key) == Some(0)));
            let count = view.cursor_at_rank(0).count() as u64;
            assert!(count == view.len() && (4..=9).contains(&count));
        },
    );
}

#[test]
fn an_abandoned_batch_is_never_seen() {
    explore(
        &[1, 2],
        |tree| {
            insert(&mut tree.begin_batch(), 1, 1);
            let mut batch = tree.begin_batch();
            insert(&mut batch, 2, 2);
            batch.commit();
        },
        |tree| {
            let guard = pin();
            let view = tree.view(&guard);
            assert_eq!(find(&view, 1), Some(0));
            assert!(matches!(find(&view, 2), Some(0 | 2)));
        },
    );
}

/// Writing a relocated record must happen-before any read that observes its new location.
#[test]
fn a_reader_that_finds_a_moved_record_sees_it() {
    loom::model(|| {
        let tree = Arc::new(Tree::new());
        let record = Arc::new(AtomicU64::new(0));
        let mut batch = tree.begin_batch();
        insert(&mut batch, 1, 0);
        batch.commit();
        let reading = thread::spawn({
            let tree = Arc::clone(&tree);
            let record = Arc::clone(&record);
            move || {
                let guard = pin();
                let view = tree.view(&guard);
                let found = view.nth(0).expect("it exists all the time");
                if found == location(1, 1) {
                    assert_eq!(record.load(Ordering::Relaxed), 7);
                    assert_eq!(view.nth(0), Some(found));
                }
            }
        });
        record.store(7, Ordering::Relaxed);
        assert!(tree.relocate(&[1], location(1, 0), location(1, 1)));
        reading.join().expect("the reader found what it should");
    });
}
