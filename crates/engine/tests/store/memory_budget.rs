//! Tests stores that are larger than their memory budget: the record cache, and reads that must not
//! block on the disk.

use std::sync::Arc;

use aryavarth::disk::sim::SimDisk;
use aryavarth::{
    CacheMisses, DiskWaitPolicy, Durability, Error, Keyspace, KvStore, Maintenance, Options,
};

const KEYS: usize = 4000;
/// A memory budget of about one fifth of the log's size.
const BUDGET: u64 = 400 << 10;

fn key(number: usize) -> String {
    format!("session:{number:06}")
}

fn value(number: usize) -> Vec<u8> {
    format!("{number:>480}").into_bytes()
}

/// Returns the numbers of the hot keys. Using every fortieth key puts each on a different page.
fn hot() -> impl Iterator<Item = usize> {
    (0..KEYS).step_by(40)
}

fn options(budget: u64) -> Options {
    let options = Options::default().segment_size(256 << 10).memory_budget(budget);
    options.maintenance(Maintenance::Manual).durability(Durability::Os)
}

/// Creates a filled store with none of its pages in the page cache.
fn cold_store(budget: u64) -> (SimDisk, KvStore) {
    let disk = SimDisk::new();
    let store = KvStore::open_with("/store", options(budget).disk(Arc::new(disk.clone()))).unwrap();
    (0..KEYS).for_each(|number| store.set(key(number), value(number)).unwrap());
    store.set_memory_budget(budget);
    disk.evict_pages();
    (disk, store)
}

/// Reads the hot keys with a cold page cache and returns how many reads had to wait for the disk.
fn waits_for_hot(disk: &SimDisk, store: &KvStore) -> u64 {
    disk.evict_pages();
    let before = disk.cold_reads();
    hot().for_each(|number| assert_eq!(store.get(key(number)).unwrap(), Some(value(number))));
    disk.cold_reads() - before
}

#[test]
fn hot_records_outlast_their_pages() {
    let (disk, store) = cold_store(BUDGET);
    assert!(waits_for_hot(&disk, &store) >= 100);
    assert_eq!(waits_for_hot(&disk, &store), 0);
    let stats = store.stats();
    assert_eq!((stats.cached_records, stats.disk_reads), (100, 100));
}

#[test]
fn nothing_is_cached_while_the_log_fits() {
    let (disk, store) = cold_store(100 * BUDGET);
    waits_for_hot(&disk, &store);
    assert_eq!(store.stats().cache_bytes, 0);
}

#[test]
fn the_cache_keeps_within_a_budget_that_changes() {
    let (disk, store) = cold_store(BUDGET);
    for number in 0..KEYS {
        disk.evict_pages();
        store.get(key(number)).unwrap();
    }
    assert!((BUDGET / 2..BUDGET).contains(&store.cache_bytes()));
    store.set_memory_budget(BUDGET / 4);
    assert!((1..BUDGET / 4).contains(&store.cache_bytes()));
    store.set_memory_budget(u64::MAX);
    assert_eq!(store.cache_bytes(), 0);
}

#[test]
fn iteration_does_not_fill_the_cache() {
    let (_, store) = cold_store(BUDGET);
    assert_eq!(store.iter().count(), KEYS);
    assert_eq!(store.stats().cached_records, 0);
}

#[test]
fn replaced_records_leave_the_cache() {
    let (disk, store) = cold_store(BUDGET);
    waits_for_hot(&disk, &store);
    store.set(key(0), "new").unwrap();
    store.remove(key(40)).unwrap();
    assert_eq!(store.stats().cached_records, 98);
    assert_eq!(
        (store.get(key(0)).unwrap(), store.get(key(40)).unwrap()),
        (Some("new".into()), None)
    );
}

#[test]
fn records_stay_cached_when_compaction_moves_them() {
    let (disk, store) = cold_store(BUDGET);
    waits_for_hot(&disk, &store);
    (1..KEYS).step_by(2).for_each(|number| _ = store.remove(key(number)).unwrap());
    assert!(store.compact().unwrap().segments > 5);
    assert_eq!(waits_for_hot(&disk, &store), 0);
    assert_eq!(store.stats().cached_records, 100);
}

#[test]
fn a_corrupt_record_is_not_cached() {
    let (disk, store) = cold_store(BUDGET);
    let position = |contents: Vec<u8>| contents.windows(480).position(|it| it == value(40));
    let found = disk
        .files()
        .into_iter()
        .find_map(|(path, _)| position(disk.contents(&path)).map(|offset| (path, offset as u64)));
    let (path, offset) = found.unwrap();
    disk.flip_bit(&path, offset, 0);
    for _ in 0..2 {
        disk.evict_pages();
        assert!(store.get(key(40)).unwrap_err().is_corruption());
    }
    assert_eq!(store.stats().cached_records, 0);
}

/// Runs `read` without blocking, fetching missing records and retrying as the server does. Returns
/// the result and the number of fetches.
fn without_waiting<T>(
    (disk, store): (&SimDisk, &KvStore),
    read: impl Fn() -> aryavarth::Result<T>,
) -> (T, usize) {
    for fetches in 0..20 {
        let before = disk.cold_reads();
        let result = DiskWaitPolicy::Refused.run_with_policy(&read);
        assert_eq!(disk.cold_reads(), before, "the read has waited");
        if !CacheMisses::has_recorded_misses() {
            return (result.unwrap(), fetches);
        }
        assert!(matches!(result, Err(Error::NotInMemory)));
        store.fetch_missed_records(CacheMisses::take());
    }
    panic!("the fetches do not help");
}

#[test]
fn a_read_that_must_not_wait_succeeds_after_one_fetch() {
    for budget in [0, BUDGET, u64::MAX] {
        let (disk, store) = cold_store(budget);
        let read = without_waiting((&disk, &store), || store.get(key(1234)));
        assert_eq!(read, (Some(value(1234)), 1));
        assert_eq!(without_waiting((&disk, &store), || store.get("missing")), (None, 0));
    }
}

#[test]
fn one_fetch_has_all_records_of_a_scattered_range() {
    let (disk, store) = cold_store(BUDGET);
    let inboxes = store.keyspace("inboxes", Keyspace::ordered()).unwrap();
    for number in 0..KEYS {
        inboxes.set(format!("{:02}{:03}", number % 40, number / 40), value(number)).unwrap();
    }
    disk.evict_pages();
    let read = || {
        inboxes.with_ordered_view(|view| {
            let records = view
                .records_in_range((b"17", b"18"), aryavarth::RangeEnd::Start)?
                .collect::<Result<Vec<_>, _>>()?;
            let mut reader = view.read_batch(&inboxes, records.iter())?;
            records
                .iter()
                .map(|_| reader.read_next(|key, _| key.to_vec()))
                .collect::<Result<Vec<_>, _>>()
        })
    };
    let (entries, fetches) = without_waiting((&disk, &store), read);
    assert_eq!(entries.len(), 100);
    assert!(fetches <= 3, "{fetches} fetches");
}

#[test]
fn a_miss_in_a_segment_that_is_gone_is_ignored() {
    let (_, store) = cold_store(BUDGET);
    assert!(DiskWaitPolicy::Refused.run_with_policy(|| store.get(key(0))).is_err());
    let misses = CacheMisses::take();
    (0..KEYS).for_each(|number| store.set(key(number), "new").unwrap());
    store.compact().unwrap();
    store.fetch_missed_records(misses);
    assert_eq!((store.get(key(0)).unwrap(), store.stats().cached_records), (Some("new".into()), 0));
}

#[test]
fn one_direct_fetch_serves_several_requests_and_leaves_long_records() {
    let (disk, store) = cold_store(BUDGET);
    let lengths = [3000, 20_000, 12 << 20];
    lengths.iter().for_each(|length| store.set(length.to_string(), vec![1; *length]).unwrap());
    store.set_memory_budget(6 << 20);
    assert!(store.uses_direct_io());
    disk.evict_pages();
    let keys = [key(0), key(0), key(999), "3000".into(), "20000".into()];
    let mut all = keys.each_ref().map(|key| {
        assert!(DiskWaitPolicy::Refused.run_with_policy(|| store.get(key)).is_err());
        CacheMisses::take()
    });
    assert!(all.iter().all(CacheMisses::is_single_record));
    store.fetch_with_direct_io(&mut all);
    assert_eq!(all.each_ref().map(CacheMisses::is_empty), [true, true, true, true, false]);
    disk.evict_pages();
    all.into_iter().for_each(|misses| store.fetch_missed_records(misses));
    let length =
        |key| without_waiting((&disk, &store), || store.get(&key).map(|it| it.unwrap().len()));
    assert_eq!(keys.map(length), [480, 480, 480, 3000, 20_000].map(|length| (length, 0)));
}

#[test]
fn the_segment_that_receives_writes_is_not_read_directly() {
    let (disk, store) = cold_store(BUDGET);
    store.set("long", vec![1; 12 << 20]).unwrap();
    store.set("newest", "value").unwrap();
    store.set_memory_budget(6 << 20);
    disk.evict_pages();
    assert!(DiskWaitPolicy::Refused.run_with_policy(|| store.get("newest")).is_err());
    let mut misses = CacheMisses::take();
    store.fetch_with_direct_io([&mut misses]);
    assert!(misses.is_single_record());
    store.fetch_missed_records(misses);
    assert!(DiskWaitPolicy::Refused.run_with_policy(|| store.get("newest")).is_ok());
}

#[test]
fn one_fetch_reads_a_hundred_scattered_records_directly() {
    let (disk, store) = cold_store(BUDGET);
    store.set("long", vec![1; 12 << 20]).unwrap();
    store.set_memory_budget(6 << 20);
    disk.evict_pages();
    DiskWaitPolicy::Refused
        .run_with_policy(|| hot().for_each(|number| assert!(store.get(key(number)).is_err())));
    store.fetch_missed_records(CacheMisses::take());
    assert_eq!((waits_for_hot(&disk, &store), store.stats().cached_records), (0, 100));
}
