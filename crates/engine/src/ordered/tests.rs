//! Basic tests of the tree, with a fake log and key generators. The submodules compare the tree
//! with a `BTreeMap`, and test snapshots, concurrency and memory usage.

mod defragment;
#[cfg(feature = "server")]
mod elements;
mod memory;
mod model;
mod remove;
mod separators;
mod versions;

use std::cell::Cell;

use super::inner::{Child, InnerNode, inner_node_size_in_units};
use super::leaf::{Leaf, leaf_size_in_units};
use super::view::Root;
use super::*;

/// A fake log that stores only keys. A location is derived from the key's index.
#[derive(Default)]
struct Log {
    keys: Vec<Vec<u8>>,
    reads: Cell<u64>,
    /// If set, the number of reads that succeed before reads start to fail.
    failure: Cell<Option<u64>>,
}

impl Log {
    /// The lowest location that an index accepts.
    const FIRST: u64 = 2;

    fn append(&mut self, key: &[u8]) -> Location {
        self.keys.push(key.to_vec());
        Location::from_bits(self.keys.len() as u64 - 1 + Self::FIRST)
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Unreadable;

impl KeySource for Log {
    type Error = Unreadable;

    fn with_key<T>(&self, at: Location, read: impl Fn(&[u8]) -> T) -> Result<T, Unreadable> {
        self.reads.set(self.reads.get() + 1);
        let left = self.failure.get().map(|reads| reads.checked_sub(1).ok_or(Unreadable));
        self.failure.set(left.transpose()?);
        Ok(read(&self.keys[(at.bits() - Self::FIRST) as usize]))
    }
}

/// Returns the size in bytes of the nodes in the current version. Retired nodes are excluded
/// because concurrently running tests can delay their reclamation.
fn live_bytes(tree: &Tree) -> u64 {
    let writer = tree.writer();
    32 * (writer.arena.units_in_use() - writer.garbage.garbage_size_in_units(&writer.arena))
}

/// A key generator, which returns the nth key of some distribution.
type KeyGenerator = fn(u64) -> Vec<u8>;

fn scattered(number: u64) -> u64 {
    number.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// Builds an element key in the server's format: the hash slot, the collection ID and a hash.
fn element(collection: u64, n: u64) -> Vec<u8> {
    [b"{ab}", &scattered(collection).to_be_bytes()[..], &[1], &scattered(n).to_le_bytes()].concat()
}

const KINDS: [(&str, KeyGenerator); 9] = [
    ("random", |n| scattered(n).to_be_bytes().to_vec()),
    ("in order", |n| n.to_be_bytes().to_vec()),
    ("decimal", |n| format!("user:{n:08}:name").into_bytes()),
    ("collections", |n| {
        let id = scattered(n / 90).to_be_bytes();
        [&id[..2], &id, &[1], &scattered(n).to_le_bytes()].concat()
    }),
    ("long and shared", |n| {
        [vec![b'x'; 400 + (n as usize % 3) * 7], vec![n as u8; 20], n.to_be_bytes().to_vec()]
            .concat()
    }),
    ("zeros", |n| vec![0; n as usize]),
    ("prefixes of each other", |n| {
        let bits = n + 1;
        let length = 63 - bits.leading_zeros();
        (0..length).map(|bit| [0, 255][(bits >> bit) as usize & 1]).collect()
    }),
    ("few bytes, often", |n| {
        let length = n % 23;
        (0..length)
            .map(|at| [0, 1, b'a', 255][(scattered(n / 23) >> (2 * at)) as usize & 3])
            .collect()
    }),
    ("large collections", |n| element(n % 4, n)),
];

/// Checks the invariants of a subtree whose keys must be within `bounds`, and adds its size in
/// allocation units to `used`.
fn check_tree(
    view: TreeView<'_>,
    log: &Log,
    child: Child,
    height: u8,
    bounds: [&[u8]; 2],
    used: &mut u64,
) {
    let [from, to] = bounds;
    assert!(child.entries > 0);
    let Some(below) = height.checked_sub(1) else {
        let leaf = Leaf::load(view.memory, child);
        assert_eq!(leaf.len() as u32, child.entries);
        assert_eq!(
            (0..leaf.len()).map(|at| leaf.inline_key_prefix(at).element_count()).sum::<u64>(),
            child.elements
        );
        *used +=
            u64::from(leaf_size_in_units(header::NodeHeader::load(view.memory.words(child.block))));
        for at in 0..leaf.len() {
            let key = log.with_key(leaf.location(at), <[u8]>::to_vec).expect("it can be read");
            assert!(*from <= *key && (to.is_empty() || *key < *to), "{key:?} {from:?} {to:?}");
            assert!(key.iter().copied().take(leaf.prefix().count()).eq(leaf.prefix()));
            assert_eq!(
                leaf::entry_tag(leaf.entry(at)),
                leaf::key_tag_at(&key, leaf.prefix().count())
            );
        }
        return;
    };
    let inner = InnerNode::load(view.memory, child, height);
    let separators = inner.separators().keys();
    let count = inner.len();
    assert_eq!(separators.len() + 1, count);
    *used +=
        u64::from(inner_node_size_in_units(count, height) + inner.separators().size_in_units());
    assert_eq!(inner.children().map(|child| child.entries).sum::<u32>(), child.entries);
    assert_eq!(inner.children().map(|child| child.elements).sum::<u64>(), child.elements);
    for (at, child) in inner.children().enumerate() {
        let from = if at == 0 { from } else { separators.get(at - 1) };
        let to = if at + 1 == count { to } else { separators.get(at) };
        check_tree(view, log, child, below, [from, to], used);
    }
}

/// Checks the invariants of the whole tree, and that every allocated block is either in the
/// published version or awaiting reclamation.
fn check(tree: &Tree, log: &Log) {
    let guard = pin();
    let mut used = 0;
    let view = tree.view(&guard);
    if let Some(top) = view.root.top {
        check_tree(view, log, top, view.root.height, [&[], &[]], &mut used);
    }
    let writer = tree.writer();
    let root = writer.published.1.map_or(0, |_| u64::from(Root::UNITS));
    assert_eq!(
        writer.arena.units_in_use(),
        used + root + writer.garbage.garbage_size_in_units(&writer.arena)
    );
}

fn insert(tree: &Tree, log: &mut Log, key: &[u8]) -> Option<Location> {
    let location = log.append(key);
    let mut batch = tree.begin_batch();
    let old = batch.insert(key, location, log).expect("the log can be read");
    batch.commit();
    old
}

#[test]
fn an_empty_tree_supports_all_operations_without_allocating() {
    let tree = Tree::default();
    let log = Log::default();
    let guard = pin();
    let view = tree.view(&guard);
    assert_eq!((view.len(), view.is_empty(), tree.memory_usage()), (0, true, 0));
    assert_eq!((view.find(b"a", &log), view.rank(b"a", &log)), (Ok(None), Ok(0)));
    assert_eq!(
        (view.nth(0), view.cursor_at_rank(9).next(), view.cursor_at_rank(9).previous()),
        (None, None, None)
    );
    assert_eq!(view.rank_range(.., &log), Ok(0..0));
    assert_eq!(view.leaves().count(), 0);
    let mut batch = tree.begin_batch();
    assert_eq!(batch.remove(b"a", &log), Ok(None));
    assert_eq!(batch.remove_range(.., &log), Ok(0));
    batch.commit();
    check(&tree, &log);
}

#[test]
fn a_dropped_batch_is_rolled_back() {
    let tree = Tree::new();
    let mut log = Log::default();
    (0..1_000_u32).for_each(|n| _ = insert(&tree, &mut log, &n.to_be_bytes()));
    let mut batch = tree.begin_batch();
    for n in 0..3_000_u32 {
        batch.insert(&n.to_be_bytes(), log.append(&n.to_be_bytes()), &log).unwrap();
    }
    assert_eq!(batch.remove_range(&7_u32.to_be_bytes()[..]..&900_u32.to_be_bytes(), &log), Ok(893));
    assert_eq!((batch.view().len(), tree.view(&pin()).len()), (2_107, 1_000));
    drop(batch);
    assert_eq!(tree.view(&pin()).len(), 1_000);
    check(&tree, &log);
    assert!(tree.view(&pin()).cursor_at_rank(0).map(|at| at.bits() - Log::FIRST).eq(0..1_000));
}

#[test]
fn a_failed_read_changes_nothing() {
    for (_, key) in KINDS {
        let tree = Tree::new();
        let mut log = Log::default();
        for number in 0..600 {
            let location = log.append(&key(number));
            let mut batch = tree.begin_batch();
            for reads in 0.. {
                log.failure.set(Some(reads));
                let before = batch.view().len();
                match batch.insert(&key(number), location, &log) {
                    Ok(_) => break,
                    Err(Unreadable) => assert_eq!(batch.view().len(), before),
                }
            }
            log.failure.set(None);
            batch.commit();
        }
        check(&tree, &log);
    }
}

#[test]
fn keys_that_are_searched_together_reach_their_leaves() {
    for (kind, key) in KINDS {
        let tree = Tree::new();
        let mut log = Log::default();
        let count = if kind == "zeros" { 300 } else { 5_000 };
        let keys: Vec<Vec<u8>> = (0..count).map(key).collect();
        keys.iter().for_each(|key| _ = insert(&tree, &mut log, key));
        let guard = pin();
        let view = tree.view(&guard);
        for keys in keys.chunks(LOOKUP_BATCH_SIZE) {
            let found = view.search_batch(keys.iter().map(|key| &**key));
            assert_eq!(found.len(), keys.len());
            for (key, search) in keys.iter().zip(found) {
                let location = view.find(key, &log).unwrap().unwrap();
                assert!(search.candidate_locations().any(|it| it == location), "{kind}: {key:?}");
            }
        }
    }
}

#[test]
fn a_stale_or_wrong_path_hint_does_not_affect_results() {
    for (kind, key) in KINDS {
        let tree = Tree::new();
        let mut log = Log::default();
        let count = if kind == "zeros" { 300 } else { 6_000 };
        let mut model = std::collections::BTreeMap::new();
        for key in (0..count).step_by(3).map(key) {
            insert(&tree, &mut log, &key);
            model.insert(key.clone(), tree.view(&pin()).find(&key, &log).unwrap().unwrap());
        }
        let keys: Vec<Vec<u8>> = (0..count).map(key).collect();
        let searches = |guard| tree.view(guard).search_batch(keys.iter().map(|key| &**key));
        let guard = pin();
        let ways: Vec<PathHint> = searches(&guard).iter().map(|search| search.way).collect();
        // The batch splits and merges nodes, which makes the path hints stale. Some keys are also
        // deliberately given another key's hint.
        let mut batch = tree.begin_batch();
        for (number, key) in keys.iter().enumerate() {
            batch.set_path_hint(
                ways[if number % 5 == 0 { number * 7 % ways.len() } else { number }],
            );
            let new = log.append(key);
            match model.insert(key.clone(), new) {
                None => assert_eq!(batch.insert(key, new, &log).unwrap(), None, "{kind}"),
                Some(old) if number % 2 == 0 => assert!(batch.replace_record(key, old, new)),
                Some(old) => {
                    assert!(batch.remove_record(key, old), "{kind}");
                    model.remove(key);
                }
            }
        }
        batch.commit();
        let view = tree.view(&guard);
        assert!(view.cursor_at_rank(0).eq(model.values().copied()), "{kind}");
        for (key, location) in &model {
            assert_eq!(view.find(key, &log).unwrap(), Some(*location), "{kind}");
        }
    }
}

#[test]
fn a_known_record_is_replaced_without_a_read() {
    for (kind, key) in KINDS {
        let tree = Tree::new();
        let mut log = Log::default();
        let old: Vec<Location> = (0..200).map(|number| log.append(&key(number))).collect();
        let mut newest = std::collections::BTreeMap::new();
        for (number, old) in (0..).zip(&old) {
            let mut batch = tree.begin_batch();
            batch.insert(&key(number), *old, &log).unwrap();
            batch.commit();
            newest.insert(key(number), *old);
        }
        log.reads.set(0);
        let mut batch = tree.begin_batch();
        for (number, (key, old)) in newest.iter_mut().enumerate() {
            let new = log.append(key);
            assert!(!batch.replace_record(key, new, new) && !batch.remove_record(key, new));
            if number % 3 == 0 {
                assert!(batch.remove_record(key, *old), "{kind}");
            } else {
                assert!(batch.replace_record(key, *old, new), "{kind}");
            }
            assert!(!batch.replace_record(key, *old, new), "{kind}");
            *old = new;
        }
        batch.commit();
        assert_eq!(log.reads.get(), 0, "{kind}");
        let left = newest.values().enumerate().filter(|(number, _)| number % 3 != 0);
        assert!(
            tree.view(&pin()).cursor_at_rank(0).eq(left.map(|(_, location)| *location)),
            "{kind}"
        );
        check(&tree, &log);
    }
}

#[test]
fn a_cold_insert_reads_nearly_nothing() {
    for (kind, key) in &KINDS[..4] {
        let tree = Tree::new();
        let mut log = Log::default();
        (0..100_000).for_each(|number| _ = insert(&tree, &mut log, &key(number)));
        let reads = log.reads.get() as f64 / 100_000.0;
        println!("{kind}: {reads:.2} reads an insert");
        log.reads.set(0);
        let guard = pin();
        (0..100_000)
            .for_each(|n| assert!(tree.view(&guard).find(&key(n), &log).unwrap().is_some()));
        println!("{kind}: {:.2} reads a search", log.reads.get() as f64 / 100_000.0);
        assert!(reads < 1.0, "{kind}: {reads} reads an insert");
        assert!(log.reads.get() < 200_000, "{kind}");
    }
}
