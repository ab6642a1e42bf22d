//! Tests crashes and corruption in segments that have a compression dictionary.

use aryavarth::disk::sim::{CallKind, CrashPlan, SimDisk};
use aryavarth::{
    Compression, CorruptContent, Error, KvStore, RepairOutcome, ScanStatus, verify_directory,
};
use aryavarth_testkit::sample_in_round;

use super::{KEYS, check, compressed, has_compression_flag, key, open, options, segments, value};

const PAGE: u64 = 4096;

fn scrub(store: &KvStore) -> Vec<CorruptContent> {
    let mut scrub = store.begin_scrub().unwrap();
    let mut found = Vec::new();
    while store.scrub(&mut scrub, 1 << 20, |place| found.push(place.content)).unwrap()
        == ScanStatus::InProgress
    {}
    found
}

/// Creates a closed store with a checkpoint and one segment, in which each copy of the dictionary
/// occupies one page.
fn closed() -> SimDisk {
    let disk = SimDisk::new();
    let store = compressed(&disk);
    store.checkpoint().unwrap();
    store.close().unwrap();
    assert_eq!(segments(&disk).len(), 1);
    assert_eq!(disk.contents(&segments(&disk)[0])[PAGE as usize + 24], 6, "the kind of the record");
    disk
}

#[test]
fn a_crash_at_any_call_of_the_first_compression_loses_nothing() {
    let value = |number: u64| format!("{number:0300}");
    let run = |crash_at: Option<u64>| {
        let disk = SimDisk::with_seed(1);
        let options = options(&disk, Compression::Always).segment_size(4096);
        let store = KvStore::open_with("/store", options).unwrap();
        (0..16).for_each(|number| store.set(key(number), value(number)).unwrap());
        store.sync().unwrap();
        let first = disk.device_call_count();
        crash_at.inspect(|call| disk.crash_at(*call));
        let _ = store.compact().and_then(|_| store.checkpoint()).and_then(|()| store.close());
        (disk, first)
    };
    let (whole, first) = run(None);
    assert!(has_compression_flag(&whole));
    let calls = whole.trace().into_iter();
    for call in calls.filter(|call| call.number > first && call.kind != CallKind::Read) {
        let (disk, _) = run(Some(call.number));
        for plan in sample_in_round(disk.crash_plans(), 11, call.number) {
            let store = open(&disk.crashed_image(plan), Compression::Never);
            for number in 0..16 {
                let found = store.get(key(number)).unwrap();
                assert_eq!(found, Some(value(number).into_bytes()), "{call:?} {plan:?}");
            }
            assert!(store.verify(|_| {}).unwrap().is_intact(), "{call:?} {plan:?}");
        }
    }
}

#[test]
fn one_copy_of_the_dictionary_is_enough_and_restores_the_other() {
    let closed = closed();
    for offset in [64, 64 + 17, 64 + 24, 100, PAGE - 9, PAGE, PAGE + 18, 2 * PAGE - 80] {
        let disk = closed.crashed_image(CrashPlan::KillProcess);
        disk.flip_bit(&segments(&disk)[0], offset, 0);
        let options = options(&disk, Compression::Always);
        assert!(!verify_directory("/store", &options, |_| {}).unwrap().is_intact());
        check(&KvStore::salvage("/store", options).unwrap());
        let store = open(&disk, Compression::Always);
        check(&store);
        assert_eq!(scrub(&store), [CorruptContent::SegmentHeader]);
        assert!(store.verify(|_| {}).unwrap().is_intact());
    }
}

#[test]
fn a_corrupt_copy_does_not_stop_compaction() {
    let disk = closed();
    let path = &segments(&disk)[0];
    disk.flip_bit(path, 200, 0);
    let store = open(&disk, Compression::Always);
    (0..9).for_each(|number| store.set(key(number), value(number)).unwrap());
    store.compact().unwrap();
    assert!(!segments(&disk).contains(path));
    check(&store);
}

#[test]
fn without_a_dictionary_values_are_errors_and_are_kept() {
    let disk = closed();
    let path = &segments(&disk)[0];
    [200, PAGE + 200].into_iter().for_each(|offset| disk.flip_bit(path, offset, 0));
    let store = open(&disk, Compression::Always);
    (0..9).for_each(|number| store.set(key(number), "again").unwrap());
    store.compact().unwrap();
    assert!(segments(&disk).contains(path));
    assert!(matches!(store.get(key(9)), Err(Error::Corrupt { .. })));
    // The scrub must report each affected key, so that a cluster node can fetch it from another
    // replica.
    let found = scrub(&store);
    assert_eq!(found.len() as u64, KEYS - 9);
    assert!(found.iter().all(|content| matches!(content, CorruptContent::Key(_))));
}

#[test]
fn a_corrupt_compressed_value_is_detected_and_repaired_in_place() {
    let disk = closed();
    let path = &segments(&disk)[0];
    let key = key(77);
    let place = disk.contents(path).windows(key.len()).position(|it| it == key.as_bytes()).unwrap();
    disk.flip_bit(path, (place + key.len() + 9) as u64, 0);
    let store = open(&disk, Compression::Always);
    assert_eq!(scrub(&store), [CorruptContent::Key(key.clone().into_bytes())]);
    let error = store.get(&key).unwrap_err();
    assert_eq!(store.repair_record(&error, key.as_bytes(), &value(78)).unwrap(), RepairOutcome::No);
    assert_eq!(
        store.repair_record(&error, key.as_bytes(), &value(77)).unwrap(),
        RepairOutcome::Yes
    );
    check(&store);
}
