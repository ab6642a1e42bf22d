//! Tests the compression of values during compaction. With `ARYAVARTH_COMPRESSION=always`, the
//! crash and fault tests also run on compressed values.

mod corruption;
mod fixture;

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use aryavarth::disk::sim::{CrashPlan, SimDisk};
use aryavarth::{Compression, Error, Keyspace, KvStore, Maintenance, Options, restore};
use aryavarth_testkit::eventually;

const KEYS: u64 = 600;

fn options(disk: &SimDisk, compression: Compression) -> Options {
    let options = Options::tiny_for_tests().segment_size(128 << 10).compression(compression);
    options.durability(aryavarth::Durability::Os).disk(Arc::new(disk.clone()))
}

fn open(disk: &SimDisk, compression: Compression) -> KvStore {
    KvStore::open_with("/store", options(disk, compression)).unwrap()
}

fn random(seed: u64) -> u64 {
    let mixed = (seed ^ seed >> 30).wrapping_add(1).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb)
}

fn key(number: u64) -> String {
    format!("session:{number:09}")
}

/// Returns a value of about 300 bytes with no internal repetition, so that it only compresses with
/// a dictionary.
fn value_of_kind(kind: u64, number: u64) -> Vec<u8> {
    let field =
        |field| format!("{:x}={:x};", random(kind << 8 | field), random(number + field) >> 52);
    (0..14).map(field).collect::<String>().into_bytes()
}

fn value(number: u64) -> Vec<u8> {
    value_of_kind(0, number)
}

fn fill(keyspace: &Keyspace) {
    (0..KEYS).for_each(|number| keyspace.set(key(number), value(number)).unwrap());
}

fn check(keyspace: &Keyspace) {
    (0..KEYS)
        .for_each(|number| assert_eq!(keyspace.get(key(number)).unwrap(), Some(value(number))));
}

/// Creates a store in which all values are compressed.
fn compressed(disk: &SimDisk) -> KvStore {
    let store = open(disk, Compression::Always);
    fill(&store);
    let plain = store.stats().log_bytes;
    store.compact().unwrap();
    let stats = store.stats();
    assert!(stats.log_bytes * 2 < plain && stats.compressed_bytes == stats.log_bytes, "{stats:?}");
    store
}

fn has_compression_flag(disk: &SimDisk) -> bool {
    disk.contents(Path::new("/store/segments/manifest"))[10] == 1
}

fn segments(disk: &SimDisk) -> Vec<PathBuf> {
    let paths = disk.files().into_iter().map(|(path, _)| path);
    paths.filter(|path| path.extension().is_some_and(|it| it == "seg")).collect()
}

#[test]
fn compressed_values_are_read_in_every_way() {
    let disk = SimDisk::new();
    let store = compressed(&disk);
    assert!(has_compression_flag(&disk));
    check(&store);
    let exported = store.export().unwrap().map(|entry| entry.unwrap().value);
    assert!(exported.eq((0..KEYS).map(value)));
    assert_eq!(*store.get_pinned(key(1)).unwrap().unwrap(), value(1));
    assert!(store.verify(|_| {}).unwrap().is_intact());
    assert_eq!(store.compact().unwrap().segments, 0);
    let beside = options(&disk, Compression::Never).snapshot();
    check(&KvStore::open_with("/store", beside).unwrap());
    check(&open(&disk.crashed_image(CrashPlan::LoseUnsynced), Compression::Never));
    store.backup("/backup").unwrap();
    let plain = options(&disk, Compression::Never);
    restore("/backup", "/restored", &plain, |_| {}).unwrap();
    check(&KvStore::open_with("/restored", plain).unwrap());
}

/// Tests compression with a segment that is much larger than the training sample, and a dictionary
/// that spans several pages.
#[test]
fn json_sessions_take_a_third_of_their_space() {
    let session = |number: u64| {
        let draw = |field: u64| random(number << 8 | field);
        let item = |it: u64| {
            let id = draw(it) >> 16;
            let quantity = draw(it + 1) % 9;
            let price = draw(it + 2) % 99_999;
            format!(
                r#"{{"product_id":"{id:x}","quantity":{quantity},"price_cents":{price},"currency":"EUR"}}"#
            )
        };
        let cart: Vec<_> = (0..2 + draw(0) % 3).map(|it| item(10 + 3 * it)).collect();
        let token = [draw(1), draw(2)];
        let mail = draw(3) >> 24;
        let time = draw(4) % 99_999_999;
        format!(
            r#"{{"user_id":{number},"token":"{:016x}{:016x}","email":"u{mail:x}@example.org","created_at":17{time},"roles":["member"],"agent":"Mozilla/5.0 (X11; Linux x86_64) Gecko/20100101 Firefox/{}.0","cart":[{}]}}"#,
            token[0],
            token[1],
            100 + draw(5) % 40,
            cart.join(",")
        )
    };
    let disk = SimDisk::new();
    let options = options(&disk, Compression::Always).segment_size(4 << 20);
    let store = KvStore::open_with("/store", options).unwrap();
    (0..12_000).for_each(|number| store.set(key(number), session(number)).unwrap());
    let plain = store.stats().log_bytes;
    store.compact().unwrap();
    assert!(store.stats().log_bytes * 3 < plain, "{plain} {:?}", store.stats());
    store.checkpoint().unwrap();
    store.close().unwrap();
    disk.flip_bit(&segments(&disk)[0], 5000, 0);
    let store = open(&disk, Compression::Never);
    assert_eq!(store.get(key(7777)).unwrap(), Some(session(7777).into_bytes()));
}

#[test]
fn no_dictionary_keeps_a_part_of_a_removed_value() {
    let token = |number: u64| format!("{:016x}{:016x}", random(number + KEYS), random(!number));
    let session = |number| [&value(0)[..150], token(number).as_bytes(), &value(0)[150..]].concat();
    let disk = SimDisk::new();
    let store = open(&disk, Compression::Always);
    (0..KEYS).for_each(|number| store.set(key(number), session(number)).unwrap());
    store.compact().unwrap();
    let removed = || (0..KEYS).filter(|number| number % 3 != 0);
    removed().for_each(|number| assert!(store.remove(key(number)).unwrap()));
    store.compact().unwrap();
    assert!(store.stats().compressed_bytes > 0);
    let files: Vec<u8> = segments(&disk).iter().flat_map(|path| disk.contents(path)).collect();
    let pieces: HashSet<_> = files.windows(10).collect();
    let is_left = |it: &String| it.as_bytes().windows(10).any(|piece| pieces.contains(piece));
    assert_eq!(removed().map(token).filter(is_left).count(), 0);
}

#[test]
fn a_cold_read_needs_only_its_record() {
    let disk = SimDisk::new();
    compressed(&disk).close().unwrap();
    let store = open(&disk, Compression::Always);
    disk.evict_pages();
    let before = disk.cold_reads();
    assert_eq!(store.get(key(300)).unwrap(), Some(value(300)));
    assert_eq!(disk.cold_reads() - before, 1);
}

#[test]
fn values_of_all_lengths_return() {
    let disk = SimDisk::new();
    let store = open(&disk, Compression::Always);
    let lengths = [0, 63, 64, 65, 4096, 65_534, 65_535, 65_536, 200_000];
    let long = |length| value(7).into_iter().cycle().take(length).collect::<Vec<_>>();
    for length in lengths {
        store.set(length.to_string(), long(length)).unwrap();
        fill(&store);
    }
    store.compact().unwrap();
    assert!(store.stats().log_bytes < 380_000, "{:?}", store.stats());
    for length in lengths {
        assert_eq!(store.get(length.to_string()).unwrap(), Some(long(length)));
    }
}

#[test]
fn a_new_deadline_refers_to_a_compressed_value() {
    let disk = SimDisk::new();
    let store = compressed(&disk);
    let before = store.stats().log_bytes;
    (0..KEYS).for_each(|it| assert!(store.expire_in(key(it), Duration::from_secs(60)).unwrap()));
    assert!(store.stats().log_bytes - before < KEYS * 100);
    check(&store);
    assert_eq!(*store.get_pinned(key(1)).unwrap().unwrap(), value(1));
    (KEYS - 9..KEYS).for_each(|number| store.set(key(number), value(number)).unwrap());
    assert!(store.compact().unwrap().segments > 0);
    check(&store);
    check(&open(&disk.crashed_image(CrashPlan::LoseUnsynced), Compression::Always));
}

#[test]
fn nothing_is_rewritten_that_would_not_shrink() {
    let disk = SimDisk::new();
    let store = open(&disk, Compression::Always);
    for number in 0..KEYS {
        let noise = (0..40).flat_map(|word| random(number * 40 + word).to_le_bytes());
        store.set(key(number), noise.collect::<Vec<_>>()).unwrap();
    }
    fill(&store.keyspace("ordered", Keyspace::ordered()).unwrap());
    assert_eq!(store.compact().unwrap().segments, 0);
    store.close().unwrap();
    assert_eq!(open(&disk, Compression::Always).compact().unwrap().segments, 0);
    assert!(!has_compression_flag(&disk));
}

#[test]
fn other_data_gets_another_dictionary() {
    let store = compressed(&SimDisk::new());
    let first = store.stats().log_bytes;
    (KEYS..2 * KEYS).for_each(|it| store.set(key(it), value_of_kind(1, it)).unwrap());
    store.compact().unwrap();
    assert!(store.stats().log_bytes < first * 9 / 4, "{first} {:?}", store.stats());
    check(&store);
}

#[test]
fn auto_compresses_under_memory_pressure_and_only_the_never_option_undoes_it() {
    let disk = SimDisk::new();
    let store = open(&disk, Compression::Auto);
    fill(&store);
    let rewrite = |store: &KvStore, step| {
        // Create stale records in every segment, so that compaction rewrites them all.
        (0..KEYS).step_by(step).for_each(|number| store.set(key(number), value(number)).unwrap());
        store.compact().unwrap();
        check(store);
        store.stats().compressed_bytes
    };
    assert_eq!((rewrite(&store, 7), has_compression_flag(&disk)), (0, false));
    store.set_memory_budget(100_000);
    assert!(rewrite(&store, 11) > 0);
    store.set_memory_budget(u64::MAX);
    assert!(rewrite(&store, 13) > 0);
    store.close().unwrap();
    assert_eq!(rewrite(&open(&disk, Compression::Never), 2), 0);
}

#[test]
fn hot_records_stay_cached_when_compression_lowers_the_cache_capacity() {
    const HOT_KEYS: u64 = 1200;
    let disk = SimDisk::new();
    let options = options(&disk, Compression::Always).segment_size(4 << 20);
    let store = KvStore::open_with("/store", options).unwrap();
    // These values are too long to be compressed, so they keep the log larger than the budget.
    for name in ["first", "second"] {
        store.set(name, vec![1; 12 << 20]).unwrap();
    }
    let long_value = |number| value(number).repeat(27);
    (0..HOT_KEYS).for_each(|number| store.set(key(number), long_value(number)).unwrap());
    let count_disk_reads = || {
        disk.evict_pages();
        let before = disk.cold_reads();
        for number in 0..HOT_KEYS {
            assert_eq!(store.get(key(number)).unwrap(), Some(long_value(number)));
        }
        disk.cold_reads() - before
    };
    store.set_memory_budget(18 << 20);
    assert!(count_disk_reads() > 0);
    // This second pass caches any record that the first one found in the page cache.
    count_disk_reads();
    // A server sets the budget periodically, which also records the cache's peak usage.
    store.set_memory_budget(18 << 20);
    assert!(store.cache_bytes() > 8 << 20);

    store.compact().unwrap();
    // A server's budget falls because the allocator retains the uncompressed records' memory.
    store.set_memory_budget(12 << 20);
    assert_eq!(count_disk_reads(), 0);

    store.set(key(0), "new").unwrap();
    assert_eq!(store.get(key(0)).unwrap(), Some("new".into()));
}

#[test]
fn the_background_compresses_segments_without_stale_data() {
    let options = options(&SimDisk::new(), Compression::Auto).memory_budget(100_000);
    let options = options.maintenance(Maintenance::Background).compaction_budget(u64::MAX);
    let store = KvStore::open_with("/store", options).unwrap();
    fill(&store);
    eventually("a segment is compressed", || store.stats().compressed_bytes > 0);
    check(&store);
}

#[test]
fn a_dictionary_is_removed_with_the_last_value() {
    let store = compressed(&SimDisk::new());
    (0..KEYS).for_each(|number| assert!(store.remove(key(number)).unwrap()));
    store.compact().unwrap();
    assert_eq!(store.stats().log_bytes, 0);
}

/// Compaction on a full disk must work with any compression setting, even though copying the
/// records without compression would use more space than the compaction frees.
#[test]
fn a_full_disk_is_emptied_whatever_the_option() {
    for compression in [Compression::Never, Compression::Auto, Compression::Always] {
        let disk = SimDisk::new();
        disk.set_capacity(700_000);
        let store = open(&disk, Compression::Always);
        let mut count = 0;
        for _ in 0..40 {
            for _ in 0..200 {
                match store.set(key(count), value(count)) {
                    Err(Error::DiskFull { .. }) => break,
                    set => count += set.map(|()| 1).unwrap(),
                }
            }
            let _ = store.compact();
        }
        assert!(count * 300 > 700_000, "only {count} values fit");
        store.close().unwrap();
        let store = open(&disk, compression);
        for number in (0..7).flat_map(|first| (first..count).step_by(7)) {
            assert_eq!(store.get(key(number)).unwrap(), Some(value(number)));
            assert!(store.remove(key(number)).unwrap());
        }
    }
}
