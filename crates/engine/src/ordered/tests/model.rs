//! Randomized tests that compare the tree with a `BTreeMap`.

use std::collections::BTreeMap;

use aryavarth_testkit::sample;
use fastrand::Rng;

use super::*;

type Model = BTreeMap<Vec<u8>, Location>;

fn compare(
    tree: &Tree,
    log: &Log,
    model: &Model,
    random: &mut Rng,
    key: KeyGenerator,
    numbers: u64,
) {
    let guard = pin();
    let view = tree.view(&guard);
    assert_eq!(view.len(), model.len() as u64);
    assert!(view.cursor_at_rank(0).eq(model.values().copied()));
    let mut cursor = view.cursor_at_rank(u64::MAX);
    assert!(std::iter::from_fn(|| cursor.previous()).eq(model.values().rev().copied()));
    for _ in 0..20 {
        let mut keys = [key(random.u64(..numbers)), key(random.u64(..numbers))];
        keys.sort();
        let [from, to] = &keys;
        assert_eq!(view.find(from, log), Ok(model.get(from).copied()));
        let rank = model.range::<Vec<u8>, _>(..from).count() as u64;
        assert_eq!(view.rank(from, log), Ok(rank));
        assert_eq!(view.nth(rank), model.range::<Vec<u8>, _>(from..).next().map(|(_, at)| *at));
        let ranks = view.rank_range(&**from..=&**to, log).expect("the log can be read");
        let expected = model.range::<Vec<u8>, _>(from..=to);
        assert!(
            view.cursor_at_rank(ranks.start)
                .take((ranks.end - ranks.start) as usize)
                .eq(expected.map(|(_, at)| *at))
        );
        let mut cursor = view.seek(SeekPosition::Behind(to), log).expect("the log can be read");
        assert_eq!(
            cursor.previous(),
            model.range::<Vec<u8>, _>(..=to).next_back().map(|(_, at)| *at)
        );
        let mut cursor = view.cursor_at_rank(rank);
        assert_eq!(cursor.next(), view.nth(rank));
        let back = if rank < view.len() { cursor.previous() } else { None };
        assert_eq!(back, view.nth(rank));
    }
}

/// Forces a defragmentation step, even though the tree is too small to trigger one.
fn force_defragmentation(tree: &Tree, random: &mut Rng) {
    let mut writer = tree.writer();
    if !writer.arena.is_draining() {
        let root = writer.published.1;
        writer.arena.drain_sparse_chunks(root);
    }
    drop(writer);
    tree.defragment(random.usize(1..=40), 0);
}

/// Applies random batches, alternating between insert-heavy and removal-heavy phases.
fn run(key: KeyGenerator, seed: u64, numbers: u64, batches: u64) {
    let tree = Tree::new();
    let mut log = Log::default();
    let mut model = Model::new();
    let mut random = Rng::with_seed(seed);
    for number in 0..batches {
        let mut batch = tree.begin_batch();
        let mut next = model.clone();
        let inserts = if number / 60 % 2 == 0 { 7 } else { 2 };
        for _ in 0..random.u64(..60) {
            let key = key(random.u64(..numbers));
            if random.u64(..10) < inserts {
                let location = log.append(&key);
                assert_eq!(batch.insert(&key, location, &log), Ok(next.insert(key, location)));
            } else {
                assert_eq!(batch.remove(&key, &log), Ok(next.remove(&key)));
            }
        }
        if random.u64(..16) == 0 {
            let mut keys = [key(random.u64(..numbers)), key(random.u64(..numbers))];
            keys.sort();
            let [from, to] = &keys;
            let before = next.len();
            next.retain(|key, _| key < from || key >= to);
            let removed = batch.remove_range(&**from..&**to, &log);
            assert_eq!(removed, Ok((before - next.len()) as u64));
        }
        if random.u64(..8) == 0 {
            continue;
        }
        batch.commit();
        model = next;
        let moved = random.usize(..=model.len());
        if let Some((key, old)) = model.iter_mut().nth(moved) {
            let new = log.append(key);
            assert!(tree.relocate(key, *old, new));
            assert!(!tree.relocate(key, *old, new));
            *old = new;
        }
        if random.u64(..3) == 0 {
            force_defragmentation(&tree, &mut random);
        }
        if random.u64(..10) == 0 {
            compare(&tree, &log, &model, &mut random, key, numbers);
            check(&tree, &log);
        }
    }
    compare(&tree, &log, &model, &mut random, key, numbers);
    check(&tree, &log);
    let mut batch = tree.begin_batch();
    batch.remove_range(.., &log).expect("the log can be read");
    batch.commit();
    check(&tree, &log);
    assert!(live_bytes(&tree) < 1 << 10, "removed nodes are kept");
}

#[test]
fn the_tree_matches_a_btree_map() {
    for (kind, key) in KINDS {
        println!("{kind}");
        let numbers = if kind == "zeros" { 300 } else { 4_000 };
        for seed in sample(1..4, 3) {
            run(key, seed, numbers, 400);
        }
    }
}

#[test]
fn a_bulk_loaded_tree_matches_its_source() {
    for (_, key) in KINDS {
        for count in [1, 64, 65, 129, 20_000] {
            let count = if key(0).is_empty() { count.min(500) } else { count };
            let mut log = Log::default();
            let mut model = Model::new();
            for number in 0..count {
                let location = log.append(&key(number));
                model.insert(key(number), location);
            }
            let tree = Tree::new();
            let copy = Tree::new();
            let mut loader = tree.begin_bulk_load();
            model.iter().for_each(|(key, location)| loader.push(key, *location));
            loader.finish();
            let mut loader = copy.begin_bulk_load();
            tree.view(&pin()).leaves().for_each(|leaf| loader.push_leaf(leaf));
            loader.finish();
            for tree in [tree, copy] {
                check(&tree, &log);
                compare(&tree, &log, &model, &mut Rng::with_seed(1), key, count);
                (count..count + 200).for_each(|number| _ = insert(&tree, &mut log, &key(number)));
                check(&tree, &log);
            }
        }
    }
}

#[test]
fn an_unfinished_load_leaves_nothing() {
    let tree = Tree::new();
    let mut log = Log::default();
    let mut loader = tree.begin_bulk_load();
    for number in 0..50_000_u32 {
        loader.push(&number.to_be_bytes(), log.append(&number.to_be_bytes()));
    }
    drop(loader);
    assert!(tree.view(&pin()).is_empty());
    check(&tree, &log);
}
