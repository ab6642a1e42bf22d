//! Tests that defragmentation releases memory and that all keys stay reachable while it runs.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use fastrand::Rng;

use super::*;
use crate::reclaim::collect;

/// The percentage of free memory that is tolerated before defragmentation starts.
const TOLERATED: u64 = 20;

fn key(number: u64) -> Vec<u8> {
    KINDS[0].1(number)
}

/// Frees all retired nodes, retrying because concurrently running tests can delay reclamation.
fn free_old(tree: &Tree) {
    let is_done = (0..60_000).any(|_| {
        let has_more = tree.free_obsolete_nodes(10_000);
        if !has_more && tree.writer().garbage.len() > 0 {
            collect();
            thread::sleep(Duration::from_millis(1));
        }
        tree.writer().garbage.len() == 0
    });
    assert!(is_done, "old nodes are kept");
}

/// Builds a fragmented tree by holding a snapshot while most of its leaves are replaced.
fn with_gaps(keys: u64) -> (Tree, Log) {
    let tree = Tree::new();
    let mut log = Log::default();
    // A leaf holds about 45 keys, so inserting the final 1/30 of the keys modifies most leaves.
    let last = keys / 30;
    (0..keys - last).for_each(|n| _ = insert(&tree, &mut log, &key(n)));
    free_old(&tree);
    let snapshot = tree.snapshot();
    (keys - last..keys).for_each(|n| _ = insert(&tree, &mut log, &key(n)));
    drop(snapshot);
    free_old(&tree);
    (tree, log)
}

/// Returns whether the allocated memory is close to the size of the live nodes.
fn is_compact(tree: &Tree) -> bool {
    (tree.memory_usage() as u64) < live_bytes(tree) * 13 / 10 + (1 << 20)
}

/// Runs defragmentation to completion and returns the number of batches that it committed.
fn defragment_fully(tree: &Tree) -> u64 {
    let version = |tree: &Tree| tree.writer().published.0.version.0;
    let before = version(tree);
    for _ in 0..100_000 {
        free_old(tree);
        if !tree.defragment(128, TOLERATED) {
            return version(tree) - before;
        }
    }
    panic!("it does not end");
}

#[test]
fn chunks_are_returned_after_a_snapshot_and_after_removes() {
    const KEYS: u64 = 800_000;
    let (tree, log) = with_gaps(KEYS);
    assert!(!is_compact(&tree), "{} bytes for {}", tree.memory_usage(), live_bytes(&tree));
    let batches = defragment_fully(&tree);
    assert!(is_compact(&tree), "{} bytes for {}", tree.memory_usage(), live_bytes(&tree));
    assert!((1..1_000).contains(&batches), "{batches} batches");
    check(&tree, &log);

    for n in (0..KEYS).step_by(2) {
        let mut batch = tree.begin_batch();
        assert!(batch.remove(&key(n), &log).unwrap().is_some());
        batch.commit();
    }
    defragment_fully(&tree);
    assert!(is_compact(&tree), "{} bytes for {}", tree.memory_usage(), live_bytes(&tree));
    check(&tree, &log);
    assert_eq!(tree.view(&pin()).len(), KEYS / 2);
    assert_eq!(defragment_fully(&tree), 0, "nothing is left to do");
}

#[test]
fn keys_and_moved_records_are_found_while_nodes_move() {
    const KEYS: u64 = 400_000;
    let (tree, mut log) = with_gaps(KEYS);
    let mut random = Rng::with_seed(11);
    let mut moved = BTreeMap::new();
    let relocate = |tree: &Tree, log: &mut Log, number: u64| {
        let old = tree.view(&pin()).find(&key(number), log).unwrap().unwrap();
        let new = log.append(&key(number));
        assert!(tree.relocate(&key(number), old, new));
        new
    };
    let mut steps = 0;
    while tree.defragment(20, TOLERATED) {
        steps += 1;
        assert!(steps < 100_000, "it does not end");
        for _ in 0..10 {
            let number = random.u64(..KEYS);
            moved.insert(number, relocate(&tree, &mut log, number));
        }
        if steps % 20 == 0 {
            let snapshot = tree.snapshot();
            assert!(!tree.defragment(20, TOLERATED), "copies would need more memory");
            let number = random.u64(..KEYS);
            // This insert copies the leaf, so the snapshot no longer shares it with the current
            // version.
            insert(&tree, &mut log, &key(number));
            let new = relocate(&tree, &mut log, number);
            moved.insert(number, new);
            assert_eq!(tree.view(&pin()).find(&key(number), &log), Ok(Some(new)));
            let other = random.u64(..KEYS);
            let new = relocate(&tree, &mut log, other);
            moved.insert(other, new);
            assert!(snapshot.view(&pin()).contains(&key(other), new) || other == number);
            assert_eq!(snapshot.view(&pin()).len(), KEYS);
        }
        free_old(&tree);
    }
    assert!(steps > 20, "only {steps} steps");
    let guard = pin();
    for number in 0..KEYS {
        let found = tree.view(&guard).find(&key(number), &log).unwrap();
        assert!(found.is_some(), "{number}");
        assert!(moved.get(&number).is_none_or(|new| found == Some(*new)), "{number}");
    }
    drop(guard);
    check(&tree, &log);
}
