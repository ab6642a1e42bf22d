//! Tests that compaction makes progress and handles corruption safely.

mod backpressure;
mod defragment;
mod order;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::*;
use crate::disk::sim::{CrashPlan, SimDisk};
use crate::ids::UnixMillis;
use crate::options::Options;
use crate::store::KvStore;
use crate::store::core::StoreCore;
use crate::store::write::batch::WriteBatch;

/// Copies the live records of one segment without removing it, as if the process were killed at
/// that point.
pub fn copy_segment_without_removing(core: &StoreCore) {
    let mut survivors = core.maintenance.lock();
    if let Some(victim) = SegmentSurvey::from_segments(&core.contents.segments).choose_victim(
        &core.compactor,
        None,
        CompactionGoal::Full,
        None,
    ) {
        let segments = &core.contents.segments;
        let keyspaces = &core.contents.keyspaces;
        let rewriting = blind::RewriteGuard::begin(segments, keyspaces, &victim.segment).unwrap();
        let copied =
            survivors.rewrite(&core.compactor, &victim, &rewriting, CompactionGoal::Full).unwrap();
        assert!(copied.is_some());
    }
}

#[test]
fn small_segments_are_merged_and_then_there_are_few() {
    let disk = SimDisk::new();
    let store = open(&disk).unwrap();
    for number in 0..12 {
        store.set(format!("{number}"), "small").unwrap();
        store.backup(format!("/backup{number}")).unwrap();
    }
    let rounds = (0..100).take_while(|_| {
        store.core().compactor.run_background(CompactionGoal::Busy).unwrap().segments > 0
    });
    assert!((1..20).contains(&rounds.count()));
    assert_eq!(store.len(), 12);
}

/// The writer fills two segments for each one that compaction rewrites.
#[test]
fn compaction_terminates_despite_a_faster_writer_and_the_next_run_catches_up() {
    let store = open(&SimDisk::new()).unwrap();
    let fill_segments = |count: u8| (0..count).for_each(|it| store.set("key", [it; 3000]).unwrap());
    fill_segments(10);
    let mut rewritten = 0;
    let outrun = |_| {
        rewritten += 1;
        // The limit allows for compaction's second pass, which also rewrites the segments that were
        // written during the first.
        assert!(rewritten <= 10 + 20, "compaction chases the writer");
        fill_segments(2);
    };
    store.compact_with_progress(outrun).unwrap();
    let behind = store.stats();
    assert!(behind.segments > 20 && behind.compaction_debt > 0, "{behind:?}");
    store.compact().unwrap();
    assert_eq!(store.stats().stale_bytes, 0);
    assert_eq!(store.get("key").unwrap().unwrap(), [1; 3000]);
}

#[test]
fn urgency_rises_from_the_trigger_until_half_the_log_is_stale() {
    let urgency = |stale, trigger| urgency(stale, 1000, trigger);
    assert_eq!(urgency(0, 25), 0.0);
    assert_eq!(urgency(250, 25), 0.0);
    assert_eq!(urgency(375, 25), 0.5);
    assert_eq!(urgency(500, 25), 1.0);
    assert_eq!(urgency(900, 25), 1.0);
    assert_eq!(urgency(0, 50), 1.0);
    assert_eq!(super::urgency(0, 0, 25), 0.0);
}

fn open(disk: &SimDisk) -> Result<KvStore> {
    KvStore::open_with("/store", Options::tiny_for_tests().disk(Arc::new(disk.clone())))
}

/// Opens a crash image of the store without its checkpoint, which forces a replay of the whole log.
fn reread(disk: &SimDisk) -> Result<KvStore> {
    let disk = disk.crashed_image(CrashPlan::LoseUnsynced);
    let checkpoint = PathBuf::from("/store/segments/checkpoint");
    if disk.files().iter().any(|(path, _)| *path == checkpoint) {
        disk.delete(&checkpoint);
    }
    open(&disk)
}

/// Flips a bit in the last occurrence of `bytes` in the log. Returns its file and offset.
fn flip(disk: &SimDisk, bytes: &[u8]) -> (PathBuf, u64) {
    let find = |contents: &[u8]| contents.windows(bytes.len()).rposition(|part| part == bytes);
    let logs = disk.files().into_iter().map(|(path, _)| path);
    let logs = logs.filter(|path| path.extension().is_some_and(|extension| extension == "seg"));
    let mut places = logs.filter_map(|path| Some((find(&disk.contents(&path))? as u64, path)));
    let (place, path) = places.next_back().unwrap();
    disk.flip_bit(&path, place, 0);
    (path, place)
}

fn key(number: usize) -> String {
    format!("key <{number}>")
}

fn written(disk: &SimDisk) -> KvStore {
    let store = open(disk).unwrap();
    (0..200).for_each(|number| store.set(key(number), format!("first <{number}>")).unwrap());
    store
}

fn corrupt_places(store: &KvStore) -> usize {
    store.verify(|_| ()).unwrap().corruption.len()
}

#[test]
fn compaction_discards_a_corrupt_stale_value() {
    let disk = SimDisk::new();
    let store = written(&disk);
    (0..100).for_each(|number| store.set(key(number * 2), "second").unwrap());
    flip(&disk, b"first <4>");
    assert_eq!(corrupt_places(&store), 1);
    assert!(reread(&disk).is_err());
    store.compact().unwrap();
    assert_eq!(corrupt_places(&store), 0);
    let again = reread(&disk).unwrap();
    for number in 0..200 {
        let value = if number % 2 == 0 { "second".into() } else { format!("first <{number}>") };
        assert_eq!(again.get(key(number)).unwrap().as_deref(), Some(value.as_bytes()));
    }
}

#[test]
fn corruption_in_a_value_that_is_current_stays_until_it_is_repaired() {
    let disk = SimDisk::new();
    let store = written(&disk);
    (0..100).for_each(|number| store.set(key(number * 2), "second").unwrap());
    flip(&disk, b"first <5>");
    let error = store.get(key(5)).unwrap_err();
    store.compact().unwrap();
    assert_eq!(corrupt_places(&store), 1);
    store.repair_record(&error, key(5).as_bytes(), b"first <5>").unwrap();
    assert_eq!(store.compact().unwrap().segments, 1);
    assert_eq!(corrupt_places(&store), 0);
    assert_eq!(reread(&disk).unwrap().len(), 200);
}

/// An unreadable segment that contains the most garbage must not be chosen over and over.
#[test]
fn an_unreadable_segment_does_not_block_compaction() {
    let disk = SimDisk::new();
    let store = written(&disk);
    (0..100).for_each(|number| store.set(key(number * 2), "second").unwrap());
    let (path, place) = flip(&disk, b"first <5>");
    disk.make_unreadable(&path, place, 1);
    assert!(store.compact().unwrap().segments > 0);
    assert!(store.get(key(5)).unwrap_err().is_unreadable());
    assert_eq!(store.get(key(199)).unwrap().as_deref(), Some(&b"first <199>"[..]));
}

/// Checks that a corrupt record is not dropped while it shadows an older value.
///
/// `hide` must write a record that shadows the value of key 7. The test then corrupts the last
/// occurrence of `bytes` in the log, and temporarily prevents compaction from rewriting the segment
/// with the older value. Returns the number of corrupt ranges that remain once that segment has
/// been rewritten.
fn corrupt_shadowing_record(hide: impl Fn(&SimDisk, &KvStore), bytes: &[u8]) -> usize {
    let disk = SimDisk::new();
    let store = written(&disk);
    hide(&disk, &store);
    // Write more data, so that the shadowing record ends up in a sealed segment with plenty of
    // garbage.
    for _ in 0..3 {
        (100..200).for_each(|number| store.set(key(number), "later").unwrap());
    }
    let (old, place) = flip(&disk, b"first <5>");
    flip(&disk, bytes);
    store.compact().unwrap();
    assert_eq!(corrupt_places(&store), 2);
    assert_eq!(store.get(key(7)).unwrap(), None);
    // The corrupt record must still be present. Without it, replaying the log would resurrect the
    // older value.
    disk.flip_bit(&old, place, 0);
    assert!(matches!(reread(&disk), Err(Error::Corrupt { .. })));
    for _ in 0..2 {
        // Compact twice, because the first pass may reach the corrupt segment before it has removed
        // the segment that holds the older value.
        store.contents().segments.all().iter().for_each(|segment| segment.resume_compaction());
        store.compact().unwrap();
    }
    assert_eq!(store.get(key(7)).unwrap(), None);
    corrupt_places(&store)
}

#[test]
fn a_corrupt_tombstone_stays_as_long_as_it_hides_something() {
    let remove = |_: &SimDisk, store: &KvStore| assert!(store.remove(key(7)).unwrap());
    assert_eq!(corrupt_shadowing_record(remove, key(7).as_bytes()), 0);
}

#[test]
fn a_corrupt_record_that_may_have_expired_stays() {
    let expire = |disk: &SimDisk, store: &KvStore| {
        let soon = UnixMillis(store.now().0 + 1000);
        store.write(WriteBatch::new().set_expiring(key(7), "short-lived", soon)).unwrap();
        disk.advance_clocks(Duration::from_secs(2));
        assert_eq!(store.sweep_expired().unwrap(), 1);
    };
    assert_eq!(corrupt_shadowing_record(expire, b"short-lived"), 1);
}
