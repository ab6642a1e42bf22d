//! Tests that a scan restricted to some sections of the keyspace finds all of their records while
//! reading little else.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use aryavarth::disk::Disk;
use aryavarth::disk::sim::{CrashPlan, Random, SimDisk};
use aryavarth::{Durability, Error, KvStore, Options, Result, ScanStatus, Sequence, ShardId};
use aryavarth_testkit::quick_or_full;

/// The sections to scan, which contain one sixteenth of the keys.
const WANTED: Range<u16> = 32..48;
const KEYS: u32 = 40_000;

type Keys = BTreeSet<Vec<u8>>;

/// Returns the key for `number`, such that consecutive numbers fall into distant sections.
fn key(number: u32) -> Vec<u8> {
    (number * 101).to_le_bytes().to_vec()
}

fn is_wanted(key: &[u8]) -> bool {
    WANTED.contains(&key[0].into())
}

fn open(disk: &SimDisk, segment_size: u64) -> KvStore {
    let options = Options::tiny_for_tests().segment_size(segment_size).durability(Durability::Os);
    let store = KvStore::open_with("/store", options.disk(Arc::new(disk.clone()))).unwrap();
    store.enable_section_index(|key| key[0].into());
    store
}

/// Creates a filled store whose section indexes have been built.
fn filled(disk: &SimDisk) -> KvStore {
    let store = open(disk, 1 << 20);
    (0..KEYS).for_each(|number| store.set(key(number), format!("{number:>200}.")).unwrap());
    store.compact().unwrap();
    assert_eq!(scan(&store).unwrap(), expected(&store));
    store
}

fn expected(store: &KvStore) -> Keys {
    store.iter().map(|entry| entry.unwrap().key).filter(|key| is_wanted(key)).collect()
}

fn scan_in_steps(store: &KvStore, bytes: u64, mut between: impl FnMut()) -> Result<Keys> {
    let scan = store.begin_shard_scan(ShardId(1)..=ShardId(1), Sequence(u64::MAX))?;
    let mut scan = scan.restrict_to_sections(vec![WANTED]);
    let mut keys = Keys::new();
    while store.scan_shard(&mut scan, bytes, is_wanted, |it| _ = keys.insert(it.key.to_vec()))?
        == ScanStatus::InProgress
    {
        between();
    }
    Ok(keys)
}

fn scan(store: &KvStore) -> Result<Keys> {
    scan_in_steps(store, 100_000, || ())
}

fn files(disk: &SimDisk, ending: &str) -> Vec<PathBuf> {
    let paths = disk.files().into_iter().map(|(path, _)| path);
    paths.filter(|path| path.extension().is_some_and(|it| it == ending)).collect()
}

/// Asserts that a scan finds all `expected` keys and reads less than `1 / part` of the log. `bytes`
/// must return the total number of bytes read so far.
#[track_caller]
fn assert_reads(store: &KvStore, expected: &Keys, bytes: impl Fn() -> u64, part: u64) {
    let before = bytes();
    assert_eq!(&scan(store).unwrap(), expected);
    let read = bytes() - before;
    let log = store.stats().log_bytes;
    eprintln!("{read} of {log} bytes");
    assert!(read < log / part, "{read} of {log} bytes");
}

#[test]
fn a_scan_reads_its_share_of_the_log_also_after_a_restart() {
    let disk = SimDisk::new();
    let store = filled(&disk);
    let keys = expected(&store);
    assert_reads(&store, &keys, || disk.bytes_read(), 14);
    store.close().unwrap();
    // Allow more reads after a restart, because the open segment has to be indexed again.
    assert_reads(&open(&disk, 1 << 20), &keys, || disk.bytes_read(), 5);
}

#[test]
fn after_compaction_the_records_of_a_section_share_their_pages() {
    let disk = SimDisk::new();
    let store = filled(&disk);
    (0..KEYS).step_by(3).for_each(|number| assert!(store.remove(key(number)).unwrap()));
    store.compact().unwrap();
    scan(&store).unwrap();
    let keys = expected(&store);
    disk.evict_pages();
    assert_reads(&store, &keys, || disk.bytes_loaded(), 10);
    let segments = files(&disk, "seg");
    assert!(files(&disk, "idx").iter().all(|it| segments.contains(&it.with_extension("seg"))));
}

#[test]
fn a_snapshot_reads_only_the_keys_of_its_sections() {
    let disk = SimDisk::new();
    let store = filled(&disk);
    let keys = expected(&store);
    let snapshot = store.snapshot().unwrap();
    (0..KEYS).step_by(201).for_each(|number| assert!(store.remove(key(number)).unwrap()));
    let read = || snapshot.iter_sections(&store, WANTED).map(|entry| entry.unwrap().key);
    let before = disk.bytes_read();
    assert_eq!(read().filter(|key| is_wanted(key)).collect::<Keys>(), keys);
    let between = disk.bytes_read();
    assert_eq!(snapshot.iter(&store).count(), KEYS as usize);
    let some = between - before;
    let all = disk.bytes_read() - between;
    eprintln!("{some} of {all} bytes");
    assert!(some < all / 8, "{some} of {all} bytes");
    store.compact().unwrap();
    assert_eq!(read().filter(|key| is_wanted(key)).collect::<Keys>(), keys);
}

#[test]
fn corrupt_missing_and_foreign_indexes_are_rebuilt() {
    let disk = SimDisk::new();
    let store = filled(&disk);
    let keys = expected(&store);
    let indexes = files(&disk, "idx");
    disk.flip_bit(&indexes[0], 9, 0);
    disk.flip_bit(&indexes[1], 36, 5);
    (1000..30_000).step_by(500).for_each(|place| disk.flip_bit(&indexes[2], place, 3));
    disk.rename(&indexes[3], &indexes[4]).unwrap();
    (0..2).for_each(|_| assert_eq!(scan(&store).unwrap(), keys));
    assert_reads(&store, &keys, || disk.bytes_read(), 14);
}

#[test]
fn a_full_disk_needs_no_index() {
    let disk = SimDisk::new();
    let store = filled(&disk);
    files(&disk, "idx").iter().for_each(|path| disk.remove(path).unwrap());
    disk.fill();
    (0..3).for_each(|_| assert_eq!(scan(&store).unwrap(), expected(&store)));
}

#[test]
fn a_corrupt_record_is_reported_whether_it_was_indexed_or_not() {
    let disk = SimDisk::new();
    let store = filled(&disk);
    let value = format!(" {}.", (0..).find(|number| is_wanted(&key(*number))).unwrap());
    let path = files(&disk, "seg").into_iter().min().unwrap();
    let place = disk.contents(&path).windows(value.len()).position(|it| it == value.as_bytes());
    disk.flip_bit(&path, place.unwrap() as u64, 0);
    assert!(matches!(scan(&store), Err(Error::Corrupt { .. })));
    disk.remove(&path.with_extension("idx")).unwrap();
    (0..3).for_each(|_| assert!(matches!(scan(&store), Err(Error::Corrupt { .. }))));
}

#[test]
fn writes_compaction_and_crashes_hide_no_unchanged_key() {
    let mut disk = SimDisk::new();
    let mut random = Random::new(1);
    for round in 0..quick_or_full(12, 60) {
        let store = open(&disk, 16 << 10);
        let mut unchanged = expected(&store);
        let mut steps = 0..40;
        let disturb = || {
            let Some(_) = steps.next() else { return };
            for _ in 0..10 {
                let key = key(random.below(2000) as u32);
                match random.below(4) {
                    0 => _ = store.remove(&key).unwrap(),
                    _ => store.set(&key, vec![7; random.below(300) as usize]).unwrap(),
                }
                unchanged.remove(&key);
            }
            if random.below(15) == 0 {
                store.compact().unwrap();
            }
        };
        store.set("first", "").unwrap();
        let shown = scan_in_steps(&store, [1, 3000, 20_000][round % 3], disturb).unwrap();
        assert!(shown.is_superset(&unchanged), "round {round}");
        assert_eq!(scan(&store).unwrap(), expected(&store), "round {round}");
        disk = disk.crashed_image([CrashPlan::KillProcess, CrashPlan::LoseUnsynced][round % 2]);
    }
    assert!(files(&disk, "seg").len() > 5);
}
