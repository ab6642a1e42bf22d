//! Tests the public API of ordered keyspaces, which the model test and the crash tests also cover.

mod ranges;
#[path = "ordered/removal.rs"]
mod removal;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use aryavarth::disk::sim::{CrashPlan, SimDisk};
use aryavarth::{
    Durability, Entry, EntryId, EntryIndex, EntryRef, Error, Keyspace, KeyspaceNumber, KvStore,
    NewEntry, Options, Payload, RangeEnd, ScanPosition, ScanStatus, Sequence, SetOptions, ShardId,
    WriteBatch,
};

fn open(disk: &SimDisk) -> KvStore {
    KvStore::open_with("/store", Options::tiny_for_tests().disk(Arc::new(disk.clone()))).unwrap()
}

fn ordered(store: &KvStore) -> Keyspace {
    store.keyspace("events", Keyspace::ordered()).unwrap()
}

fn key(number: usize) -> String {
    format!("{number:05}")
}

fn number(entry: Result<Entry, Error>) -> usize {
    String::from_utf8(entry.unwrap().key).unwrap().parse().unwrap()
}

/// Creates a store with 3000 keys, of which every third has expired. Also returns the numbers of
/// the live keys.
fn filled(disk: &SimDisk) -> (KvStore, Vec<usize>) {
    let store = open(disk);
    let events = ordered(&store);
    for at in 0..3000 {
        // Insert the keys in a scrambled order.
        let at = at * 1009 % 3000;
        let options = SetOptions::new();
        let options =
            if at % 3 == 0 { options.expire_in(Duration::from_millis(5)) } else { options };
        events.set_with(key(at), [7; 20], options).unwrap();
    }
    disk.advance_clocks(Duration::from_millis(10));
    (store, (0..3000).filter(|at| at % 3 != 0).collect())
}

#[test]
fn expired_keys_count_until_they_are_removed() {
    let disk = SimDisk::new();
    let (store, expected) = filled(&disk);
    let events = ordered(&store);
    assert_eq!((events.len(), events.count(..).unwrap()), (3000, 3000));
    assert_eq!(events.nth(3).unwrap().map(|entry| entry.key), Some(key(4).into_bytes()));
    let read =
        |rank| events.with_ordered_view(|view| view.entry_at(rank, |entry| entry.key.to_vec()));
    assert_eq!(read(3).unwrap(), None);
    assert_eq!(read(4).unwrap(), Some(key(4).into_bytes()));
    assert_eq!(read(3000).unwrap(), None);
    assert_eq!(store.sweep_expired().unwrap(), 1000);
    for store in [&store, &open(&disk.crashed_image(CrashPlan::LoseUnsynced))] {
        store.sweep_expired().unwrap();
        let events = ordered(store);
        assert_eq!((events.len(), events.count(..).unwrap()), (2000, 2000));
        assert_eq!(events.count(key(0)..key(30)).unwrap(), 20);
        for (rank, at) in expected.iter().enumerate().step_by(97) {
            assert_eq!(events.rank(key(*at)).unwrap(), rank as u64);
            assert_eq!(number(Ok(events.nth(rank as u64).unwrap().unwrap())), *at);
        }
        assert_eq!(events.nth(2000).unwrap(), None);
    }
}

#[test]
fn each_popped_entry_belongs_to_one_thread() {
    let store = open(&SimDisk::new());
    let jobs = ordered(&store);
    (0..400).for_each(|at| jobs.set(key(at), "x").unwrap());
    let pop = || {
        let popped = std::iter::from_fn(|| jobs.pop_first().transpose());
        popped.map(number).collect::<Vec<_>>()
    };
    let mut all = std::thread::scope(|scope| {
        let threads = [(); 3].map(|()| scope.spawn(pop));
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect::<Vec<_>>()
    });
    all.sort_unstable();
    assert!(all.into_iter().eq(0..400));
    assert!(jobs.is_empty() && jobs.pop_last().unwrap().is_none());
}

/// The keys share a longer prefix than the index stores, so lookups have to read records to compare
/// them.
#[test]
fn a_corrupt_record_affects_no_other_key() {
    let disk = SimDisk::new();
    let store = open(&disk);
    let events = ordered(&store);
    let key = |number: usize| format!("{}{number:03}", "long ".repeat(60));
    (0..150).for_each(|at| events.set(key(at), format!("value {at:03}.")).unwrap());
    let corrupt = |text: &[u8]| {
        let place = |path: &std::path::Path| {
            disk.contents(path).windows(text.len()).position(|part| part == text)
        };
        let files = disk.files().into_iter();
        let (path, at) =
            files.filter_map(|(path, _)| place(&path).map(|at| (path, at))).next().unwrap();
        disk.flip_bit(&path, at as u64, 0);
    };
    corrupt(b"value 070.");
    assert!(matches!(events.get(key(70)), Err(Error::Corrupt { .. })));
    for at in (0..150).filter(|at| *at != 70) {
        assert_eq!(events.get(key(at)).unwrap(), Some(format!("value {at:03}.").into_bytes()));
        events.set(key(at), "new").unwrap();
    }
    assert_eq!(events.range(..).filter(|entry| entry.is_err()).count(), 1);
    assert_eq!(events.range(..).rev().filter(|entry| entry.is_ok()).count(), 149);
    let first = |from: usize, to: usize| {
        let from = key(from);
        let to = key(to);
        events.with_ordered_view(|view| {
            let first =
                view.records_in_range((from.as_bytes(), to.as_bytes()), RangeEnd::Start)?.next();
            first.map(|record| view.with_key_and_value(&record?, |key, _| key.to_vec())).transpose()
        })
    };
    assert!(matches!(first(70, 72), Err(Error::Corrupt { .. })));
    assert_eq!(first(69, 71).unwrap(), Some(key(69).into_bytes()));
    assert_eq!(first(71, 72).unwrap(), Some(key(71).into_bytes()));
    // This key sorts next to the corrupt record, so its position cannot be determined without
    // reading that record.
    let next = key(70) + "next";
    assert!(matches!(events.set(&next, "new"), Err(Error::Corrupt { .. })));
    assert!(store.failure().is_none());
    events.set(key(70), "new").unwrap();
    events.set(&next, "new").unwrap();
    assert!(events.range(..).all(|entry| entry.unwrap().value == b"new"));
    assert_eq!(events.len(), 151);
}

/// The batches span two keyspaces and contain more changes than the store looks up in one pass.
/// Each batch overwrites and removes keys from earlier batches, and writes some keys twice.
#[test]
fn long_batches_change_the_right_keys() {
    for durability in [Durability::Always, Durability::Os] {
        let options =
            Options::tiny_for_tests().durability(durability).disk(Arc::new(SimDisk::new()));
        let store = KvStore::open_with("/store", options).unwrap();
        let events = ordered(&store);
        let mut expected = BTreeMap::new();
        for round in 0..100 {
            let mut batch = WriteBatch::new();
            for change in 0..150 {
                let number = (round * 150 + change) * 7919 % 6007;
                let value = round.to_string();
                batch.in_keyspace(&events);
                if change % 7 == 0 {
                    batch.set(key(number), "replaced").remove(key(number));
                    expected.remove(&number);
                } else {
                    batch.set(key(number), &value);
                    expected.insert(number, value.into_bytes());
                }
                if change % 50 == 0 {
                    batch.in_keyspace(&store).set(key(change), round.to_string());
                }
            }
            store.write(&batch).unwrap();
        }
        assert_eq!((events.len(), store.len()), (expected.len() as u64, 3));
        let entries = events.range(..).map(|entry| entry.map(|it| (it.key, it.value)).unwrap());
        let expected = expected.into_iter().map(|(at, value)| (key(at).into_bytes(), value));
        assert!(entries.eq(expected));
        assert_eq!(store.get(key(100)).unwrap().as_deref(), Some(&b"99"[..]));
    }
}

#[test]
fn a_replicated_log_writes_to_an_ordered_keyspace() {
    let disk = SimDisk::new();
    let store = open(&disk);
    let number = KeyspaceNumber(9);
    let events = store.keyspace_with_number(number, "events", Keyspace::ordered()).unwrap();
    let log = store.create_replica(ShardId(3)).unwrap();
    for index in 0..50_u64 {
        let mut batch = WriteBatch::new();
        batch.set("hashed", index.to_le_bytes()).in_keyspace(&events);
        batch.set(key(index as usize), [1; 100]);
        if index % 2 == 1 {
            batch.remove(key(index as usize - 1));
        }
        let id = EntryId::new(1, index);
        log.append(&[NewEntry { id, payload: Payload::Effects(&batch) }]).unwrap();
    }
    assert!(events.is_empty());
    log.apply(EntryIndex(49)).unwrap();
    let expected = || (1..50).step_by(2);
    assert!(events.iter().map(self::number).eq(expected()));
    store.sync().unwrap();
    // Scan the shard as when sending a snapshot to another replica.
    let mut scan = store.begin_shard_scan(ShardId(3)..=ShardId(3), Sequence(u64::MAX)).unwrap();
    let mut sent = Vec::new();
    let mut show = |entry: EntryRef<'_>| sent.push((entry.keyspace, entry.key.to_vec()));
    while store.scan_shard(&mut scan, 1000, |_| true, &mut show).unwrap() != ScanStatus::Complete {}
    sent.sort();
    sent.dedup();
    assert_eq!(sent.iter().filter(|(keyspace, _)| *keyspace == number).count(), 25);
    drop((log, store));
    let store = open(&disk.crashed_image(CrashPlan::LoseUnsynced));
    store.create_replica(ShardId(3)).unwrap().apply(EntryIndex(49)).unwrap();
    assert!(ordered(&store).iter().map(self::number).eq(expected()));
}

#[test]
fn each_kind_refuses_what_only_the_other_can_do() {
    let store = open(&SimDisk::new());
    let events = ordered(&store);
    assert!(matches!(store.first(), Err(Error::WrongKind { .. })));
    assert!(matches!(store.count(..), Err(Error::WrongKind { .. })));
    assert!(matches!(store.range(.."a").next(), Some(Err(Error::WrongKind { .. }))));
    assert!(matches!(events.scan(ScanPosition::START, 1, |_| ()), Err(Error::WrongKind { .. })));
    let other = store.keyspace("events", Keyspace::hashed());
    assert!(matches!(other, Err(Error::KeyspaceKind { .. })), "{other:?}");
}
