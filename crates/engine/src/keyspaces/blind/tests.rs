//! Tests how reads and writes interact with blind writes when key hashes collide.

mod maintenance;
mod threads;

use std::sync::Arc;

use super::*;
use crate::disk::sim::{CrashPlan, SimDisk};
use crate::ids::{EntryId, Sequence, ShardId};
use crate::index::HashSeed;
use crate::options::{Durability, Options};
use crate::replicated::{NewEntry, Payload};
use crate::store::changes::meter::{MeteredRecord, RecordMeter, RecordWeight};
use crate::store::contents::StoreContents;
use crate::{KeyspaceNumber, KvStore, ScanPosition, ScanStatus, ValueTag, WriteBatch};

fn options(disk: &SimDisk) -> Options {
    Options::tiny_for_tests()
        .memory_budget(0)
        .durability(Durability::Os)
        .disk(Arc::new(disk.clone()))
}

fn open(disk: &SimDisk) -> KvStore {
    KvStore::open_with("/store", options(disk).with_colliding_hashes()).unwrap()
}

fn after_kill(disk: &SimDisk) -> KvStore {
    open(&disk.crashed_image(CrashPlan::KillProcess))
}

/// Returns three distinct keys that have the same hash.
pub(crate) fn colliding_keys() -> [String; 3] {
    let hash = |key: &str| KeyHash::for_key(HashSeed::COLLIDING, key.as_bytes());
    let mut keys = (0..).map(|n| format!("key-{n}")).filter(|key| hash(key) == hash("key-0"));
    std::array::from_fn(|_| keys.next().unwrap())
}

/// Creates a store in which `key` has the value "old", in a sealed segment that is not in memory.
pub(crate) fn store_with_cold_key(key: &str) -> (SimDisk, KvStore) {
    let disk = SimDisk::new();
    let store = open(&disk);
    store.set(key, "stale").unwrap();
    store.set(key, "old").unwrap();
    store.core().log_end.lock().retire_segment_if_nonempty();
    store.core().syncer.seal_full_segments().unwrap();
    store.checkpoint().unwrap();
    disk.evict_pages();
    (disk, store)
}

/// Creates a store that contains the key `owner`, and then sets the key `writer` to "new". That
/// write displaces the index entry of `owner`.
fn with_displaced(owner: &str, writer: &str) -> (SimDisk, KvStore) {
    let (disk, store) = store_with_cold_key(owner);
    let before = disk.cold_reads();
    assert!(!store.reader().write_requires_disk_read(writer.as_bytes()));
    store.set(writer, "new").unwrap();
    assert_eq!((displaced(&store), disk.cold_reads()), (1, before));
    (disk, store)
}

fn displaced(store: &KvStore) -> usize {
    let KeyIndex::Hashed(index) = &store.contents().keyspaces.default_keyspace().index else {
        unreachable!("the default keyspace is hashed")
    };
    let mut count = 0;
    index.for_each_displaced_entry(|_, _| count += 1);
    count
}

fn value(store: &KvStore, key: &str) -> Option<String> {
    store.get(key).unwrap().map(|value| String::from_utf8(value).unwrap())
}

/// Returns the values of `entries`, sorted and joined with spaces.
fn values(entries: impl Iterator<Item = Result<crate::Entry>>) -> String {
    let mut values: Vec<_> = entries.map(|entry| entry.unwrap().value).collect();
    values.sort();
    String::from_utf8(values.join(&b' ')).unwrap()
}

#[test]
fn a_displaced_key_is_read() {
    let [a, b, c] = colliding_keys();
    let (_disk, store) = with_displaced(&a, &b);
    assert_eq!(value(&store, &a).as_deref(), Some("old"));
    assert_eq!(value(&store, &b).as_deref(), Some("new"));
    assert_eq!(value(&store, &c), None);
    assert!(store.remove(&b).unwrap());
    assert_eq!(value(&store, &a).as_deref(), Some("old"));
}

#[test]
fn a_removed_key_does_not_find_its_displaced_record() {
    let [a, ..] = colliding_keys();
    let (_disk, store) = with_displaced(&a, &a);
    assert!(store.remove(&a).unwrap());
    assert_eq!((value(&store, &a), displaced(&store)), (None, 1));
    assert_eq!(store.len(), 0);
}

#[test]
fn a_displaced_key_is_set_and_removed() {
    let [a, b, _] = colliding_keys();
    let (disk, store) = with_displaced(&a, &b);
    disk.evict_pages();
    assert!(store.reader().write_requires_disk_read(a.as_bytes()));
    store.set(&a, "newer").unwrap();
    assert_eq!((values(store.iter()).as_str(), store.len()), ("new newer", 2));

    let (_disk, store) = with_displaced(&a, &b);
    assert!(store.remove(&a).unwrap());
    assert_eq!((values(store.iter()).as_str(), store.len()), ("new", 1));
}

#[test]
fn one_of_two_entries_is_not_displaced() {
    let [a, b, _] = colliding_keys();
    for key in [&a, &b] {
        let (disk, store) = with_displaced(&a, &b);
        assert_eq!(store.len(), 2);
        disk.evict_pages();
        store.set(key, "newer").unwrap();
        assert_eq!((displaced(&store), store.len()), (0, 2));
    }
}

#[test]
fn a_batch_displaces_only_what_its_other_keys_do_not_need() {
    let [a, b, _] = colliding_keys();
    let (_disk, store) = store_with_cold_key(&a);
    store.write(WriteBatch::new().set(&b, "b").set(&a, "a")).unwrap();
    assert_eq!((values(store.iter()).as_str(), store.len()), ("a b", 2));

    let (_disk, store) = store_with_cold_key(&a);
    store.write(WriteBatch::new().set(&b, "first").set(&b, "b")).unwrap();
    assert_eq!((displaced(&store), values(store.iter()).as_str()), (1, "b old"));
}

#[test]
fn counts_include_a_displaced_key() {
    let [a, b, _] = colliding_keys();
    let counts: [fn(&KvStore) -> u64; 5] = [
        |store| store.len(),
        |store| store.len_excluding([]).unwrap(),
        |store| store.keyspaces()[0].len,
        |store| u64::from(!store.is_empty()),
        |store| u64::from(store.random_key(|| 0).unwrap().is_some()),
    ];
    for count in counts {
        let (_disk, store) = with_displaced(&a, &b);
        store.remove(&b).unwrap();
        assert!(store.len_requires_disk_read() && store.estimated_len() == 0);
        assert_eq!(count(&store), 1);
        assert!(!store.len_requires_disk_read());
    }
}

#[test]
fn verification_waits_for_the_disk_on_any_thread() {
    let [a, b, _] = colliding_keys();
    let (_disk, store) = with_displaced(&a, &b);
    let KeyIndex::Hashed(index) = &store.contents().keyspaces.default_keyspace().index else {
        unreachable!("the default keyspace is hashed")
    };
    let table = store.contents().hash(a.as_bytes()).table();
    let entry = index.entries_including_displaced(table).1[0].entry;
    let verify = || verify_entry(&store.contents().segments, index, table, entry);
    DiskWaitPolicy::Refused.run_with_policy(verify).unwrap();
    assert_eq!(store.estimated_len(), 2);
}

#[test]
fn scans_show_a_displaced_key_and_no_stale_record() {
    let [a, b, _] = colliding_keys();
    for (writer, is_removed, expected) in
        [(&b, false, "new old"), (&b, true, "old"), (&a, false, "new"), (&a, true, "")]
    {
        let (_disk, store) = with_displaced(&a, writer);
        if is_removed {
            store.remove(writer).unwrap();
        }
        assert_eq!(values(store.iter()), expected);
        let mut found = Vec::new();
        let mut position = Some(ScanPosition::START);
        while let Some(at) = position {
            let show =
                |entry: crate::EntryRef<'_>| found.push(Ok(store.contents().copy_entry(entry)));
            position = store.scan(at, 1, show).unwrap().next;
        }
        assert_eq!(values(found.drain(..)), expected);
        let mut scan = store.begin_shard_scan(ShardId(0)..=ShardId(0), Sequence(u64::MAX)).unwrap();
        let mut show =
            |entry: crate::EntryRef<'_>| found.push(Ok(store.contents().copy_entry(entry)));
        while store.scan_shard(&mut scan, 1, |_| true, &mut show).unwrap() != ScanStatus::Complete {
        }
        assert_eq!(values(found.drain(..)), expected);
        assert_eq!(displaced(&store), 1, "scans verify nothing");
    }
}

#[test]
fn a_snapshot_has_a_displaced_key() {
    let [a, b, _] = colliding_keys();
    let changes: [&dyn Fn(&KvStore); 3] =
        [&|_| (), &|store| store.set(&a, "newer").unwrap(), &|store| store.clear().unwrap()];
    for (change, read) in changes.iter().flat_map(|change| (0..3).map(move |read| (change, read))) {
        let (_disk, store) = with_displaced(&a, &b);
        let snapshot = store.snapshot().unwrap();
        change(&store);
        match read {
            0 => assert_eq!(snapshot.get(&store, &a).unwrap().unwrap(), b"old"),
            1 => assert_eq!(snapshot.len(&store).unwrap(), 2),
            _ => assert_eq!(values(snapshot.iter(&store)), "new old"),
        }
    }
    let (_disk, store) = with_displaced(&a, &b);
    assert_eq!(values(store.export().unwrap()), "new old");
}

#[test]
fn clearing_removes_a_displaced_key() {
    let [a, b, _] = colliding_keys();
    let (_disk, store) = with_displaced(&a, &b);
    store.clear().unwrap();
    assert_eq!((value(&store, &a), store.len()), (None, 0));
    assert!(store.contents().keyspaces.backlog.is_empty());
    store.checkpoint().unwrap();
    assert_eq!(store.stats().live_bytes, 0);
}

#[derive(Debug)]
struct NoSums;

impl RecordMeter for NoSums {
    fn covers(&self, _: KeyspaceNumber) -> bool {
        false
    }
    fn longest_needed(&self, _: ValueTag) -> usize {
        0
    }
    fn weigh(&self, _: &MeteredRecord<'_>) -> RecordWeight {
        unreachable!("it covers no keyspace")
    }
    fn count(&self, _: &[RecordWeight], _: &[RecordWeight]) {}
    fn clear(&self, _: KeyspaceNumber) {}
    fn reset(&self) {}
}

/// Each condition that forbids a write from displacing an index entry is tested twice. In one case,
/// the condition arises before the write looks up its key. In the other, it arises after the lookup
/// but before the write is applied.
#[test]
fn nothing_is_displaced_while_others_need_all_entries() {
    let [a, b, _] = colliding_keys();
    for (obstacle, is_late) in (0..5).flat_map(|obstacle| [(obstacle, false), (obstacle, true)]) {
        let (_disk, store) = store_with_cold_key(&a);
        let StoreContents { segments, keyspaces, .. } = store.contents();
        let first = segments.all().remove(0);
        let mut batch = WriteBatch::new();
        batch.set(&b, "new");
        let appended = is_late.then(|| store.append(&batch).unwrap());
        let _snapshot = (obstacle == 0).then(|| store.snapshot().unwrap());
        let _pause =
            (obstacle == 1).then(|| keep_index_complete(segments, keyspaces.default_keyspace()));
        let _rewrite = (obstacle == 2).then(|| RewriteGuard::begin(segments, keyspaces, &first));
        match obstacle {
            3 => store.set_meter(Some(Arc::new(NoSums))),
            4 => first.set_has_deadline_records(),
            _ => {}
        }
        assert!(store.reader().write_requires_disk_read(b.as_bytes()), "{obstacle}");
        store.apply(&batch, appended.unwrap_or_else(|| store.append(&batch).unwrap())).unwrap();
        assert_eq!(displaced(&store), 0, "{obstacle}");
    }
}

#[test]
fn nothing_is_displaced_without_need() {
    let [a, b, _] = colliding_keys();
    let obstacles: [&dyn Fn(&KvStore); 2] =
        [&|store| store.set_memory_budget(1 << 30), &|store| _ = store.get(&a)];
    for obstacle in obstacles {
        let (_disk, store) = store_with_cold_key(&a);
        obstacle(&store);
        store.set(&b, "new").unwrap();
        assert_eq!(displaced(&store), 0);
    }
}

#[test]
fn the_memory_of_displaced_entries_is_limited() {
    let disk = SimDisk::new();
    let key = [7; 60_000];
    let store = open(&disk);
    for _ in 0..25 {
        disk.evict_pages();
        store.set(key, "").unwrap();
    }
    assert_eq!(
        displaced(&store) as u64,
        MIN_BACKLOG_BYTES.div_ceil(DisplacedEntry::estimated_memory(&key))
    );
    let StoreContents { segments, keyspaces, .. } = store.contents();
    verify_blind_writes_if_due(segments, keyspaces);
    assert!(keyspaces.backlog.is_empty());
}

#[test]
fn an_entry_is_applied_without_reading_the_old_record() {
    let [a, b, _] = colliding_keys();
    let long = "n".repeat(crate::limits::LONG_VALUE);
    for (writer, expected) in [(&a, long.clone()), (&b, format!("{long} old"))] {
        let (disk, store) = store_with_cold_key(&a);
        let log = store.create_replica(ShardId(1)).unwrap();
        let id = EntryId::new(1, 0);
        let mut batch = WriteBatch::new();
        batch.set(writer, &long);
        log.append(&[NewEntry { id, payload: Payload::Effects(&batch) }]).unwrap();
        assert!(!store.reader().write_requires_disk_read(writer.as_bytes()));
        log.apply(id.index).unwrap();
        assert_eq!((store.keyspaces_with_estimated_len()[0].len, displaced(&store)), (1, 1));
        store.checkpoint().unwrap();
        assert_eq!(values(store.iter()), expected);
        assert_eq!(values(after_kill(&disk).iter()), expected);
    }
}

#[test]
fn a_corrupt_value_that_a_set_has_skipped_hides_no_key() {
    let [a, ..] = colliding_keys();
    let (disk, store) = with_displaced(&a, &a);
    let path = store.contents().segments.all()[0].path.clone();
    let place = disk.contents(&path).windows(3).position(|bytes| bytes == b"old").unwrap();
    disk.flip_bit(&path, place as u64, 0);
    let mut scrub = store.begin_scrub().unwrap();
    let mut found = Vec::new();
    store.scrub(&mut scrub, 1 << 20, |place| found.push(place.content)).unwrap();
    assert_eq!(found, [crate::CorruptContent::Unused]);
}
