//! Compares the tree with a `BTreeMap`, using a mix of plain entries and collection elements.

use std::collections::BTreeMap;

use fastrand::Rng;

use super::{KINDS, Log, check, element};
use crate::ordered::{InlineKeyPrefix, RecordContent, Target, Tree, pin};

fn compare(tree: &Tree, log: &Log, model: &BTreeMap<Vec<u8>, Target>, absent: &[Vec<u8>]) {
    check(tree, log);
    let guard = pin();
    let mut before = 0;
    let view = tree.view(&guard);
    for (key, target) in model {
        let count = InlineKeyPrefix::new(key, target.content).element_count();
        assert_eq!(view.count_elements_before(key, log), Ok(before));
        before += count;
        let ((location, _), number) = view.nth_element(before - 1).expect("it exists");
        assert_eq!((location, number as u64), (target.location, count - 1));
        assert!(view.contains(key, target.location));
        let found = view.search(key).expect("the tree is not empty");
        assert!(found.candidate_locations().any(|it| it == target.location));
    }
    assert_eq!(view.nth_element(before), None);
    for key in absent {
        let found = view
            .floor_entry(key, log)
            .expect("the log can be read")
            .map(|((at, _), is_equal)| (at, is_equal));
        let expected = model.range::<Vec<u8>, _>(..=key).next_back();
        assert_eq!(found, expected.map(|(other, target)| (target.location, other == key)));
    }
}

#[test]
fn elements_are_counted_through_all_changes_and_a_checkpoint() {
    for (seed, (kind, key)) in (0..).zip(KINDS) {
        let tree = Tree::new();
        let mut log = Log::default();
        let mut model = BTreeMap::new();
        let keys: Vec<_> = (0..if kind == "zeros" { 300 } else { 4000 }).map(key).collect();
        let mut random = Rng::with_seed(seed);
        // Each pair describes one phase of the test: how many of every ten changes are inserts, and
        // how many of every ten inserts are collection elements.
        for (inserts, heads) in [(9, 0), (9, 1), (9, 10), (1, 10), (0, 0), (7, 5)] {
            for _ in 0..keys.len() / 10 {
                let mut batch = tree.begin_batch();
                for _ in 0..10 {
                    let key = random.choice(&keys).unwrap();
                    let content = match random.u8(..10) {
                        number if number >= heads => RecordContent::Plain,
                        1 => RecordContent::Element,
                        _ => RecordContent::Block(random.u8(1..)),
                    };
                    let target = Target { location: log.append(key), content };
                    let (found, expected) = match random.u8(..10) < inserts {
                        true => {
                            (batch.insert(key, target, &log), model.insert(key.clone(), target))
                        }
                        false => (batch.remove(key, &log), model.remove(key)),
                    };
                    assert_eq!(found, Ok(expected.map(|old| old.location)), "{kind}");
                }
                batch.commit();
            }
            compare(&tree, &log, &model, &keys);
        }
        let copy = Tree::new();
        let mut loader = copy.begin_bulk_load();
        tree.view(&pin()).leaves().for_each(|leaf| loader.push_leaf(leaf));
        loader.finish();
        compare(&copy, &log, &model, &keys);
    }
}

#[test]
fn the_blocks_of_small_collections_are_found_without_a_read() {
    let tree = Tree::new();
    let mut log = Log::default();
    let mut batch = tree.begin_batch();
    for number in 0..10_000 {
        let key = element(number % 1000, number);
        let target = Target { location: log.append(&key), content: RecordContent::Block(9) };
        batch.insert(&key, target, &log).unwrap();
        assert!(batch.view().candidate_locations(&key).eq([target.location]));
        batch.view().floor_entry(&element(number % 1000, !number), &log).unwrap();
    }
    assert_eq!(log.reads.get(), 0);
}

fn insert_blocks(tree: &Tree, log: &mut Log, numbers: impl IntoIterator<Item = u64>) {
    let mut batch = tree.begin_batch();
    for key in numbers.into_iter().map(u64::to_be_bytes) {
        let target = Target { location: log.append(&key), content: RecordContent::Block(9) };
        batch.insert(&key, target, log).expect("the log can be read");
    }
    batch.commit();
}

#[test]
fn a_remembered_path_is_used_only_while_it_leads_to_its_key() {
    let tree = Tree::new();
    let mut log = Log::default();
    insert_blocks(&tree, &mut log, (0..200).step_by(2));
    let key = 100_u64.to_be_bytes();
    let guard = pin();
    let recent = |tree: &Tree| tree.view(&guard).find_recent(&key)?.candidate_locations().next();
    let remove = |number: u64, log: &Log| {
        let mut batch = tree.begin_batch();
        assert!(batch.remove(&number.to_be_bytes(), log).unwrap().is_some());
        batch.commit();
    };
    let read = tree.view(&guard).floor_entry(&101_u64.to_be_bytes(), &log);
    let ((old, _), _) = read.unwrap().unwrap();
    assert_eq!(recent(&tree), Some(old));

    let moved = log.append(&key);
    assert!(tree.relocate(&key, old, moved));
    assert_eq!(recent(&tree), Some(moved));
    remove(98, &log);
    assert_eq!(recent(&tree), Some(moved), "the entry has shifted within its leaf");

    let other = Tree::new();
    insert_blocks(&other, &mut log, (1..200).step_by(2));
    assert_eq!(recent(&other), None);
    remove(100, &log);
    assert_eq!(recent(&tree), None);
}

#[test]
fn a_batch_of_remembered_and_searched_keys_replaces_the_right_entries() {
    let tree = Tree::new();
    let mut log = Log::default();
    insert_blocks(&tree, &mut log, 0..3_000);
    let guard = pin();
    let before = tree.view(&guard);
    let keys: Vec<_> = (0..30).map(|number| u64::to_be_bytes(number * 20)).collect();
    before.search_batch(keys.iter().step_by(3).map(|key| &key[..]));
    let found = before.search_batch(keys.iter().map(|key| &key[..]));
    let mut batch = tree.begin_batch();
    for (key, search) in keys.iter().zip(&found) {
        let old = search.candidate_locations().next().unwrap();
        let new = Target { location: log.append(key), content: RecordContent::Block(10) };
        batch.set_path_hint(search.way);
        assert!(batch.replace_record(key, old, new));
        assert_eq!(batch.view().find(key, &log), Ok(Some(new.location)));
        assert_eq!(before.find(key, &log), Ok(Some(old)), "readers keep the published leaf");
    }
    assert_eq!(batch.view().count_elements_before(&[255], &log), Ok(3_000 * 9 + 30));
    batch.commit();
    check(&tree, &log);
}
