//! Tests of snapshots and of readers that run concurrently with the writer.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread;

use fastrand::Rng;

use super::*;

fn locations(view: TreeView<'_>) -> Vec<Location> {
    view.cursor_at_rank(0).collect()
}

#[test]
fn a_snapshot_stays_as_it_is_while_the_tree_changes() {
    let tree = Tree::new();
    let mut log = Log::default();
    let mut random = Rng::with_seed(5);
    let mut snapshots = Vec::new();
    for round in 0..12_000 {
        let key = random.u32(..3_000).to_be_bytes();
        let mut batch = tree.begin_batch();
        match random.u64(..3) {
            0 => _ = batch.remove(&key, &log).unwrap(),
            _ => _ = batch.insert(&key, log.append(&key), &log).unwrap(),
        }
        if round % 2_000 == 1_999 {
            batch
                .remove_range(&key[..]..&(u32::from_be_bytes(key) + 900).to_be_bytes(), &log)
                .unwrap();
        }
        batch.commit();
        if round % 500 == 0 {
            let snapshot = tree.snapshot();
            let seen = locations(snapshot.view(&pin()));
            snapshots.push((snapshot, seen));
        }
        if round % 700 == 0 && snapshots.len() > 3 {
            snapshots.remove(random.usize(..snapshots.len()));
        }
        if round % 400 == 0 {
            for (snapshot, seen) in &snapshots {
                assert_eq!(locations(snapshot.view(&pin())), *seen);
            }
        }
    }
    snapshots.clear();
    (0..1_000).for_each(|_| _ = tree.free_obsolete_nodes(1_000));
    check(&tree, &log);
}

#[test]
fn a_snapshot_keeps_only_its_own_nodes() {
    let tree = Tree::new();
    let mut log = Log::default();
    let mut set_all =
        || (0..20_000_u32).for_each(|n| _ = insert(&tree, &mut log, &n.to_be_bytes()));
    set_all();
    let one_version = live_bytes(&tree);
    let _snapshot = tree.snapshot();
    (0..3).for_each(|_| set_all());
    // Retry, because concurrently running tests can delay the reclamation of old nodes.
    aryavarth_testkit::eventually("only two versions are left", || {
        crate::reclaim::collect();
        tree.free_obsolete_nodes(1_000_000);
        32 * tree.writer().arena.units_in_use() < 3 * one_version
    });
}

#[test]
fn a_moved_record_is_found_in_every_version() {
    let tree = Tree::new();
    let mut log = Log::default();
    (0..1_000_u32).for_each(|n| _ = insert(&tree, &mut log, &n.to_be_bytes()));
    let snapshot = tree.snapshot();
    let key = 500_u32.to_be_bytes();
    let next = 501_u32.to_be_bytes();
    let old = tree.view(&pin()).find(&key, &log).unwrap().unwrap();
    insert(&tree, &mut log, &next);
    let new = log.append(&key);
    assert!(tree.relocate(&key, old, new));
    assert_eq!(tree.view(&pin()).find(&key, &log), Ok(Some(new)));
    assert_eq!(snapshot.view(&pin()).find(&key, &log), Ok(Some(new)));
    // Once the key is removed, only the snapshot refers to the key's record. Relocating the record
    // must still update the snapshot's entry.
    let mut batch = tree.begin_batch();
    batch.remove(&key, &log).unwrap();
    batch.commit();
    let newest = log.append(&key);
    assert!(!tree.relocate(&key, new, newest));
    assert_eq!(tree.view(&pin()).find(&key, &log), Ok(None));
    assert!(snapshot.view(&pin()).contains(&key, newest));
}

/// Each batch increments the record location of one key and decrements that of another, so readers
/// must always see the same sum of locations. Compaction is simulated by toggling a bit of the
/// location, which the readers ignore.
#[test]
fn readers_see_whole_batches_while_nodes_are_reused() {
    const KEYS: u32 = 3_000;
    const MOVED: u64 = 1 << 39;
    let tree = Tree::new();
    // No real log is needed, because each location encodes its key.
    struct NoLog;
    impl KeySource for NoLog {
        type Error = ();
        fn with_key<T>(&self, at: Location, read: impl Fn(&[u8]) -> T) -> Result<T, ()> {
            let number = (at.bits() & !MOVED) >> 24;
            Ok(read(&(number as u32).to_be_bytes()))
        }
    }
    let location = |key: u32, value: u64| Location::from_bits(u64::from(key) << 24 | value);
    let mut batch = tree.begin_batch();
    for key in 0..KEYS {
        batch.insert(&key.to_be_bytes(), location(key, 1_000_000), &NoLog).unwrap();
    }
    batch.commit();
    let is_done = AtomicBool::new(false);
    let reads = AtomicU32::new(0);
    thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    let guard = pin();
                    let values =
                        tree.view(&guard).cursor_at_rank(0).map(|at| at.bits() & 0xff_ffff);
                    assert_eq!(values.sum::<u64>(), u64::from(KEYS) * 1_000_000);
                    reads.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let mut random = Rng::with_seed(3);
        let mut batches = 0;
        while batches < 20_000 || reads.load(Ordering::Relaxed) < 200 {
            batches += 1;
            let from = random.u32(..KEYS);
            let to = random.u32(..KEYS);
            if from == to {
                continue;
            }
            let mut batch = tree.begin_batch();
            for (key, change) in [(from, 1_u64.wrapping_neg()), (to, 1)] {
                let old = batch.view().find(&key.to_be_bytes(), &NoLog).unwrap().unwrap();
                let new = Location::from_bits(old.bits().wrapping_add(change));
                batch.insert(&key.to_be_bytes(), new, &NoLog).unwrap();
            }
            batch.commit();
            let old = tree.view(&pin()).find(&to.to_be_bytes(), &NoLog).unwrap().unwrap();
            let new = Location::from_bits(old.bits() ^ MOVED);
            assert!(tree.relocate(&to.to_be_bytes(), old, new));
        }
        is_done.store(true, Ordering::Relaxed);
    });
}

#[test]
fn old_nodes_are_freed_after_deferred_actions_ran_out_of_order() {
    use crate::reclaim::{collect, wait_for_readers};
    let await_actions = || aryavarth_testkit::eventually("readers leave", wait_for_readers);
    let tree = Tree::new();
    let mut log = Log::default();
    let mut retire_nodes = || {
        insert(&tree, &mut log, b"key");
        let mut batch = tree.begin_batch();
        batch.clear();
        batch.commit();
    };
    retire_nodes();
    await_actions();
    tree.free_obsolete_nodes(0);
    await_actions();

    // Make the deferred actions of two tree versions become runnable at the same time. The nested
    // `collect` call then runs the newer version's action first.
    let guard = crossbeam_epoch::pin();
    collect();
    guard.defer(collect);
    tree.free_obsolete_nodes(0);
    retire_nodes();
    drop(guard);
    await_actions();

    aryavarth_testkit::eventually("old nodes are freed", || {
        collect();
        tree.free_obsolete_nodes(1_000);
        tree.writer().garbage.len() == 0
    });
}

#[test]
fn the_size_is_known_while_a_batch_is_open() {
    let tree = Tree::new();
    let mut log = Log::default();
    let (sender, size) = std::sync::mpsc::channel();
    thread::scope(|scope| {
        let mut batch = tree.begin_batch();
        batch.insert(b"key", log.append(b"key"), &log).unwrap();
        scope.spawn(|| sender.send(tree.memory_usage()));
        assert!(size.recv_timeout(std::time::Duration::from_secs(60)).unwrap() > 0);
    });
}
