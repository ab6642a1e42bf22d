//! Tests recovery when corruption coincides with a checkpoint and a segment rotation.

use std::path::PathBuf;
use std::sync::Arc;

use crate::disk::sim::{CallKind, CrashPlan, Fault, SimDisk, SyncFailureMode};
use crate::error::{Error, Result};
use crate::log::segment::HEADER_LENGTH;
use crate::options::{Durability, Maintenance, Options};
use crate::store::KvStore;

fn open(disk: &SimDisk) -> Result<KvStore> {
    let options =
        Options::tiny_for_tests().maintenance(Maintenance::Manual).durability(Durability::Os);
    KvStore::open_with("/store", options.disk(Arc::new(disk.clone())))
}

fn key(number: usize) -> String {
    format!("key <{number}>")
}

/// Creates a store with `keys` keys, all covered by a checkpoint. Also returns the offset of the
/// last key's record in the first segment.
fn filled(keys: usize) -> (SimDisk, KvStore, u64) {
    let disk = SimDisk::new();
    let store = open(&disk).unwrap();
    let end = || {
        store.contents().segments.all().first().map_or(HEADER_LENGTH, |first| first.end_offset())
    };
    let mut last = HEADER_LENGTH;
    for number in 0..keys {
        last = end();
        store.set(key(number), "value").unwrap();
    }
    store.checkpoint().unwrap();
    (disk, store, last)
}

/// Simulates a process killed just after rotating to a second segment, before the first was sealed.
/// Returns the disk image, the first segment's path, the offset of its last record, and the number
/// of keys.
fn killed_after_a_rotation() -> (SimDisk, PathBuf, u64, usize) {
    let rotates = |keys: &usize| {
        let (_, store, _) = filled(*keys);
        store.set(key(*keys), "value").unwrap();
        store.contents().segments.all().len() == 2
    };
    let keys = (1..).find(rotates).unwrap();
    let (disk, store, _) = filled(keys);
    store.set(key(keys), "value").unwrap();
    let trace = disk.trace();
    let written = trace.iter().rfind(|call| {
        call.kind == CallKind::Write && *call.path == *store.contents().segments.all()[1].path
    });
    let (disk, store, last) = filled(keys);
    // Fail the sync that would have allowed the first segment to be sealed.
    disk.fail_at(written.unwrap().number + 1, Fault::SyncFails(SyncFailureMode::Kept));
    store.set(key(keys), "value").unwrap();
    let first = store.contents().segments.all().remove(0);
    assert!(!first.is_sealed());
    (disk.crashed_image(CrashPlan::KillProcess), first.path.clone(), last, keys + 1)
}

#[test]
fn corruption_that_the_checkpoint_covers_does_not_make_the_next_segment_a_torn_one() {
    let (disk, first, _, keys) = killed_after_a_rotation();
    disk.flip_bit(&first, HEADER_LENGTH + 40, 0);
    let store = open(&disk).unwrap();
    assert_eq!(store.len(), keys as u64, "the last one was acknowledged");
    assert_eq!(store.get(key(keys - 1)).unwrap().as_deref(), Some(&b"value"[..]));
    let corrupt = |number: &usize| matches!(store.get(key(*number)), Err(Error::Corrupt { .. }));
    assert_eq!((0..keys).filter(corrupt).count(), 1);
}

#[test]
fn an_unknown_end_of_the_log_is_corruption() {
    let (disk, first, last, keys) = killed_after_a_rotation();
    assert_eq!(open(&disk.crashed_image(CrashPlan::KillProcess)).unwrap().len(), keys as u64);
    disk.flip_bit(&first, last + 40, 0);
    assert!(matches!(open(&disk), Err(Error::Corrupt { offset, .. }) if offset == last));
}
