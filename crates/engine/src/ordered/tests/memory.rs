//! Tests of the tree's memory usage per key.

use aryavarth_testkit::sample;

use super::*;

#[test]
fn a_key_costs_eleven_bytes() {
    for (kind, key) in [KINDS[0], KINDS[3]] {
        let tree = Tree::new();
        let mut log = Log::default();
        for keys in sample([500_000, 600_000, 700_000, 800_000], 4) {
            (log.keys.len() as u64..keys).for_each(|n| _ = insert(&tree, &mut log, &key(n)));
            let bytes_a_key = live_bytes(&tree) as f64 / keys as f64;
            assert!((8.0..11.5).contains(&bytes_a_key), "{kind}: {bytes_a_key} bytes a key");
        }
    }
}

#[test]
fn memory_usage_shrinks_when_keys_are_removed() {
    let tree = Tree::new();
    let mut log = Log::default();
    let key = KINDS[0].1;
    (0..300_000).for_each(|n| _ = insert(&tree, &mut log, &key(n)));
    for n in (0..300_000).filter(|n| n % 10 > 0) {
        let mut batch = tree.begin_batch();
        assert!(batch.remove(&key(n), &log).unwrap().is_some());
        batch.commit();
    }
    check(&tree, &log);
    assert!(live_bytes(&tree) < 14 * tree.view(&pin()).len());
}

#[test]
fn a_tree_without_memory_has_no_room_until_keys_are_removed() {
    with_limits(Limits { chunks: 8, ..Limits::MAX }, || {
        let tree = Tree::new();
        let mut log = Log::default();
        let last = (0..1_000_000).find(|n| {
            insert(&tree, &mut log, &KINDS[0].1(*n));
            tree.remaining_capacity() == 0
        });
        assert!(last.is_some_and(|last| last > 100), "{last:?}");
        let mut batch = tree.begin_batch();
        batch.clear();
        batch.commit();
        // Retry, because concurrently running tests can delay the reclamation of old nodes.
        aryavarth_testkit::eventually("the tree has room", || {
            crate::reclaim::collect();
            tree.free_obsolete_nodes(100_000);
            tree.remaining_capacity() > 0
        });
    });
}
