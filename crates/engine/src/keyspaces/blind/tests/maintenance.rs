//! Tests how blind writes interact with compaction, checkpoints, expiry, recovery and corruption.

use std::time::Duration;

use super::*;
use crate::compaction::CompactionGoal;
use crate::record::encoded_length;

fn compact_one(store: &KvStore) -> u64 {
    store.core().compactor.run_background(CompactionGoal::Full).unwrap().segments
}

#[test]
fn compaction_keeps_a_displaced_key() {
    let [a, b, _] = colliding_keys();
    for (writer, expected) in [(&b, "new old"), (&a, "new")] {
        let (disk, store) = with_displaced(&a, writer);
        assert_eq!((compact_one(&store), displaced(&store)), (1, 0));
        assert_eq!(values(store.iter()), expected);
        assert_eq!(values(after_kill(&disk).iter()), expected);
    }
}

/// Creates a store whose first segment is sealed and not in memory. The segment contains three
/// chunks of ascending keys, followed by the key "last".
fn with_long_segment() -> (SimDisk, KvStore) {
    let disk = SimDisk::new();
    let options = options(&disk).segment_size(4 * MIN_CHUNK_BYTES);
    let store = KvStore::open_with("/store", options).unwrap();
    store.set("last", vec![0; 100_000]).unwrap();
    (0..900_u16).for_each(|key| store.set(key.to_be_bytes(), [1; 3000]).unwrap());
    store.set("last", "old").unwrap();
    store.core().log_end.lock().retire_segment_if_nonempty();
    store.core().syncer.seal_full_segments().unwrap();
    store.checkpoint().unwrap();
    disk.evict_pages();
    (disk, store)
}

#[test]
fn sets_are_blind_until_a_rewrite_reaches_their_records() {
    let (disk, store) = with_long_segment();
    let StoreContents { segments, keyspaces, .. } = store.contents();
    let first = segments.all().remove(0);
    let rewriting = RewriteGuard::begin(segments, keyspaces, &first).unwrap();
    let needs_disk = |key: u16| store.reader().write_requires_disk_read(&key.to_be_bytes());
    disk.evict_pages();
    assert_eq!([0, 450, 899].map(needs_disk), [true, false, false]);
    store.set("last", "new").unwrap();
    rewriting.advance_to(MIN_CHUNK_BYTES).unwrap();
    disk.evict_pages();
    assert_eq!(([0, 450, 899].map(needs_disk), displaced(&store)), ([true, true, false], 1));
    rewriting.advance_to(first.end_offset()).unwrap();
    assert_eq!(displaced(&store), 0);
}

#[test]
fn a_rewrite_verifies_and_sorts_one_chunk_at_a_time() {
    let (disk, store) = with_long_segment();
    // These sections are in reverse key order, so if the whole segment were sorted at once, all of
    // its keys would end up reversed.
    store.enable_section_index(|key| !u16::from_be_bytes([key[0], key[1]]));
    store.set("last", "new").unwrap();
    assert_eq!(displaced(&store), 1);
    assert_eq!((compact_one(&store), displaced(&store)), (1, 0));
    let offset = |key: u16| {
        let contents = store.contents();
        let key = key.to_be_bytes();
        let keyspace = contents.keyspaces.default_keyspace();
        contents.find(&pin(), keyspace, contents.hash(&key), &key).unwrap().unwrap().0.offset()
    };
    assert!([1, 0, 451, 450, 899, 898].map(offset).is_sorted());
    let image = disk.crashed_image(CrashPlan::KillProcess);
    let reopened = KvStore::open_with("/store", options(&image)).unwrap();
    assert_eq!((reopened.len(), value(&reopened, "last").as_deref()), (901, Some("new")));
}

#[test]
fn a_checkpoint_has_a_displaced_key_and_counts_a_stale_record() {
    let [a, b, _] = colliding_keys();
    for (writer, expected) in [(&b, "new old"), (&a, "new")] {
        let (disk, store) = with_displaced(&a, writer);
        let before = disk.cold_reads();
        store.checkpoint().unwrap();
        assert_eq!((displaced(&store), disk.cold_reads()), (1, before));
        let reopened = after_kill(&disk);
        assert_eq!(reopened.recovery_report().records_replayed, 0);
        assert_eq!(values(reopened.iter()), expected);
        assert_eq!(reopened.len(), store.len());
        assert_eq!(reopened.stats().stale_bytes, store.stats().stale_bytes);
    }
}

#[test]
fn the_displaced_key_of_a_checkpoint_is_replaced_removed_and_cleared() {
    let [a, b, _] = colliding_keys();
    let changes: [&dyn Fn(&KvStore); 4] = [
        &|store| store.set(&a, "newer").unwrap(),
        &|store| _ = store.remove(&a).unwrap(),
        &|store| store.clear().unwrap(),
        &|store| assert_eq!(compact_one(store), 1),
    ];
    for (change, expected) in changes.into_iter().zip(["new newer", "new", "", "new old"]) {
        let (disk, store) = with_displaced(&a, &b);
        store.checkpoint().unwrap();
        change(&store);
        assert_eq!(values(after_kill(&disk).iter()), expected);
    }
}

#[test]
fn a_store_with_background_work_verifies_after_it_has_opened() {
    let [a, b, _] = colliding_keys();
    let (disk, store) = with_displaced(&a, &b);
    store.checkpoint().unwrap();
    let disk = disk.crashed_image(CrashPlan::KillProcess);
    let options =
        options(&disk).with_colliding_hashes().maintenance(crate::Maintenance::Background);
    let store = KvStore::open_with("/store", options).unwrap();
    assert_eq!((displaced(&store), values(store.iter()).as_str()), (1, "new old"));
    aryavarth_testkit::eventually("the entry is restored", || store.estimated_len() == 2);
}

#[test]
fn a_displaced_key_expires() {
    let [a, b, _] = colliding_keys();
    let disk = SimDisk::new();
    let store = open(&disk);
    store.set_with(&a, "old", crate::SetOptions::new().expire_in(Duration::from_secs(1))).unwrap();
    disk.evict_pages();
    store.set(&b, "new").unwrap();
    disk.advance_clocks(Duration::from_secs(2));
    assert_eq!((displaced(&store), value(&store, &a)), (1, None));
    assert_eq!((store.sweep_expired().unwrap(), store.len()), (1, 1));
}

#[test]
fn the_replay_finds_a_key_that_it_has_displaced() {
    let [a, b, _] = colliding_keys();
    let (disk, store) = with_displaced(&a, &b);
    let reopened = after_kill(&disk);
    assert_eq!((displaced(&reopened), values(reopened.iter()).as_str()), (0, "new old"));
    store.set(&a, "newer").unwrap();
    assert_eq!(values(after_kill(&disk).iter()), "new newer");

    // A tombstone never displaces an index entry, and a later write never displaces a tombstone.
    let (disk, store) = store_with_cold_key(&a);
    store.remove(&a).unwrap();
    store.set(&a, "new").unwrap();
    let reopened = after_kill(&disk);
    assert_eq!((values(reopened.iter()).as_str(), reopened.len()), ("new", 1));
    assert_eq!(reopened.stats().stale_bytes, store.stats().stale_bytes);
}

#[test]
fn the_replay_of_an_older_record_displaces_no_newer_one() {
    let [a, ..] = colliding_keys();
    let disk = SimDisk::new();
    let store = open(&disk);
    // The checkpoint covers the segment of the newer record, but not that of the older one.
    let mut batch = WriteBatch::new();
    batch.set(&a, [0; 3000]);
    let _unapplied = store.append(&batch).unwrap();
    let mut batch = WriteBatch::new();
    batch.set(&a, [1; 3000]);
    store.apply(&batch, store.append(&batch).unwrap()).unwrap();
    store.checkpoint().unwrap();
    assert_eq!(after_kill(&disk).get(&a).unwrap().unwrap(), [1; 3000]);
}

#[test]
fn an_entry_stays_displaced_while_its_key_is_unreadable() {
    let [a, b, _] = colliding_keys();
    for (writer, expected) in [(&b, "new old"), (&a, "new")] {
        let (disk, store) = with_displaced(&a, writer);
        let path = store.contents().segments.all()[0].path.clone();
        let key = disk.contents(&path).windows(a.len()).rposition(|it| it == a.as_bytes()).unwrap();
        let disk = disk.crashed_image(CrashPlan::KillProcess);
        disk.flip_bit(&path, key as u64, 0);

        // The first startup recovers the write by replay, and later ones load it from a checkpoint.
        for budget in [u64::MAX, 0, u64::MAX] {
            let store = KvStore::open_with("/store", options(&disk).memory_budget(budget)).unwrap();
            assert_eq!(value(&store, writer).as_deref(), Some("new"));
            assert_eq!(store.get(&a).is_err(), writer != &a);
            assert_eq!(store.iter().filter(Result::is_err).count(), 1);
            assert_eq!(store.snapshot().unwrap().iter(&store).filter(Result::is_err).count(), 1);
            assert_eq!((compact_one(&store), displaced(&store)), (0, 1));
            store.checkpoint().unwrap();
            store.close().unwrap();
        }

        disk.flip_bit(&path, key as u64, 0);
        assert_eq!(values(open(&disk).iter()), expected);
    }
}

#[test]
fn sets_and_their_replay_and_verification_seldom_wait_for_the_disk() {
    const KEYS: u64 = 4000;
    let disk = SimDisk::new();
    let open = |disk| KvStore::open_with("/store", options(disk).segment_size(1 << 20)).unwrap();
    let store = open(&disk);
    (0..KEYS).for_each(|key| store.set(key.to_le_bytes(), [1; 500]).unwrap());
    store.checkpoint().unwrap();
    disk.evict_pages();
    let before = disk.cold_reads();
    (0..KEYS).step_by(10).for_each(|key| store.set(key.to_le_bytes(), [2; 500]).unwrap());
    let image = disk.crashed_image(CrashPlan::KillProcess);
    assert_eq!((store.len(), disk.cold_reads()), (KEYS, before));
    let stale = KEYS / 10 * encoded_length(8, 500, None);
    assert_eq!(store.stats().stale_bytes, stale);

    image.evict_pages();
    let before = image.cold_reads();
    assert_eq!(open(&image).stats().stale_bytes, stale);
    assert!(image.cold_reads() - before < 30, "{}", image.cold_reads() - before);
}
