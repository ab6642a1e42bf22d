//! Tests the order in which compaction writes the records of ordered keyspaces.

use super::*;
use crate::ids::Location;
use crate::index::TableNumber;
use crate::reclaim::pin;
use crate::store::Keyspace;

const KEYS: usize = 1000;
/// Enough keys to require several disk requests, which makes defragmentation worthwhile.
const MANY_KEYS: usize = 4000;

fn open_with_segments(disk: &SimDisk, bytes: u64) -> KvStore {
    let options = Options::tiny_for_tests().segment_size(bytes).disk(Arc::new(disk.clone()));
    KvStore::open_with("/store", options).unwrap()
}

fn shuffled(keys: usize) -> impl Iterator<Item = usize> {
    (0..keys).map(move |number| number * 389 % keys)
}

fn ordered(store: &KvStore, name: &str) -> Keyspace {
    store.keyspace(name, Keyspace::ordered()).unwrap()
}

/// Returns the locations of the keyspace's records in key order.
fn locations(store: &KvStore, keyspace: &Keyspace) -> Vec<Location> {
    let guard = pin();
    let state = store.contents().keyspace(keyspace.number(), &guard).unwrap();
    state.index.locations(TableNumber::all().next().unwrap())
}

/// Counts the records that are stored directly after the record of the previous key. Every record
/// is 48 bytes long.
fn neighbours(store: &KvStore, keyspace: &Keyspace) -> usize {
    let follows = |pair: &&[Location]| pair[1].bits() == pair[0].bits() + 48 / 8;
    locations(store, keyspace).windows(2).filter(follows).count()
}

fn set(keyspace: &Keyspace, number: usize, value: &str) {
    keyspace.set(format!("key {number:06}"), format!("{value:8}")).unwrap();
}

fn values(keyspace: &Keyspace) -> Vec<(Vec<u8>, Vec<u8>)> {
    keyspace.range(..).map(Result::unwrap).map(|entry| (entry.key, entry.value)).collect()
}

#[test]
fn survivors_of_each_ordered_keyspace_are_neighbours() {
    let disk = SimDisk::new();
    let store = open_with_segments(&disk, 1 << 20);
    let keyspaces = [ordered(&store, "one"), ordered(&store, "two")];
    for value in ["old", "new"] {
        for number in shuffled(KEYS) {
            keyspaces.iter().chain([&*store]).for_each(|keyspace| set(keyspace, number, value));
        }
    }
    assert!(keyspaces[0].remove("key 000500").unwrap());
    let before = keyspaces.each_ref().map(values);
    assert_eq!(store.compact().unwrap().segments, 1);
    assert_eq!(keyspaces.each_ref().map(|it| neighbours(&store, it)), [KEYS - 2, KEYS - 1]);
    assert_eq!(keyspaces.each_ref().map(values), before);
    let again = reread(&disk).unwrap();
    assert_eq!(["one", "two"].map(|name| values(&ordered(&again, name))), before);
    assert_eq!(again.len(), KEYS as u64);
}

#[test]
fn keys_that_exceed_the_memory_are_sorted_in_several_runs() {
    let store = open_with_segments(&SimDisk::new(), 64 << 10);
    let keyspace = ordered(&store, "one");
    shuffled(KEYS).for_each(|number| set(&keyspace, number, "value"));
    let before = values(&keyspace);
    assert_eq!(store.compact().unwrap().segments, 1);
    let mut ranks: Vec<_> = locations(&store, &keyspace).into_iter().zip(0..).collect();
    ranks.sort_unstable();
    assert_eq!(ranks.chunk_by(|one, next| one.1 < next.1).count(), 2);
    assert_eq!(values(&keyspace), before);
}

#[test]
fn a_full_compaction_sorts_a_random_load_once_and_leaves_a_sorted_one() {
    let store = open_with_segments(&SimDisk::new(), 1 << 20);
    let sorted = ordered(&store, "sorted");
    let random = ordered(&store, "random");
    (0..MANY_KEYS).for_each(|number| set(&sorted, number, "value"));
    assert_eq!(store.compact().unwrap().segments, 0);
    shuffled(MANY_KEYS).for_each(|number| set(&random, number, "value"));
    assert_eq!(store.compact().unwrap().segments, 1);
    assert_eq!(neighbours(&store, &random), MANY_KEYS - 1);
    assert_eq!(store.compact().unwrap().segments, 0);
}

#[test]
fn a_random_load_stays_while_its_changes_are_kept() {
    let options =
        Options::tiny_for_tests().segment_size(1 << 20).keep_changes(Duration::from_secs(60));
    let store = KvStore::open_with("/store", options.disk(Arc::new(SimDisk::new()))).unwrap();
    let keyspace = ordered(&store, "one");
    shuffled(MANY_KEYS).for_each(|number| set(&keyspace, number, "value"));
    assert_eq!(store.compact().unwrap().segments, 0);
}

#[test]
fn a_segment_without_stale_data_is_not_sorted_while_a_snapshot_would_keep_it() {
    let store = open_with_segments(&SimDisk::new(), 1 << 20);
    let keyspace = ordered(&store, "one");
    shuffled(MANY_KEYS).for_each(|number| set(&keyspace, number, "only"));
    let snapshot = store.snapshot().unwrap();
    assert_eq!(store.compact().unwrap().segments, 0);
    drop(snapshot);
    assert_eq!(store.compact().unwrap().segments, 1);
}
