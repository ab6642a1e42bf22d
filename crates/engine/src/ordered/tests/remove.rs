//! Tests of when removing a key merges leaves or rebuilds their parent.

use super::*;

/// Removes `key` and returns whether the root was rebuilt, as shown by a new separator block.
fn rebuilds_root(tree: &Tree, log: &Log, key: &[u8]) -> bool {
    let separators = || tree.writer().root.top.expect("the tree has keys").separators;
    let before = separators();
    let mut batch = tree.begin_batch();
    assert!(batch.remove(key, log).expect("the log can be read").is_some());
    batch.commit();
    separators() != before
}

#[test]
fn a_small_leaf_between_full_ones_leaves_its_parent_as_it_is() {
    let tree = Tree::new();
    let mut log = Log::default();
    (0..192_u32).for_each(|n| _ = insert(&tree, &mut log, &n.to_be_bytes()));
    let leaves = || tree.writer().root.top.expect("the tree has keys").size;
    assert_eq!(leaves(), 3);
    for number in 64..127_u32 {
        assert!(!rebuilds_root(&tree, &log, &number.to_be_bytes()), "{number}");
    }
    assert_eq!(leaves(), 3);
    assert!(rebuilds_root(&tree, &log, &127_u32.to_be_bytes()));
    assert_eq!(leaves(), 2);
    check(&tree, &log);
}

#[test]
fn a_small_leaf_is_merged_with_a_neighbor_that_has_room() {
    let tree = Tree::new();
    let mut log = Log::default();
    (0..128_u32).for_each(|n| _ = insert(&tree, &mut log, &n.to_be_bytes()));
    // Shrink the second leaf to 30 entries.
    (64..98_u32).for_each(|n| assert!(!rebuilds_root(&tree, &log, &n.to_be_bytes())));
    let mut first = 0..64_u32;
    assert!(first.any(|n| rebuilds_root(&tree, &log, &n.to_be_bytes())));
    // The two leaves have merged into one, which is now the root.
    assert!(tree.view(&pin()).len() > 30);
    assert_eq!(tree.view(&pin()).root.height, 0);
    check(&tree, &log);
}

#[test]
fn a_merge_blocked_by_tag_collisions_is_rarely_retried() {
    let tree = Tree::new();
    let mut log = Log::default();
    let keys = |start: &[u8]| (0..30_u8).map(|n| [start, &[n]].concat()).collect::<Vec<_>>();
    let [first, second] = [keys(b"aaaaaaaa"), keys(b"bbbbbbbb")];
    first.iter().chain(&second).for_each(|key| _ = insert(&tree, &mut log, key));
    let tries = first[..29].iter().filter(|key| rebuilds_root(&tree, &log, key)).count();
    assert!((1..5).contains(&tries), "{tries}");
    check(&tree, &log);
}
