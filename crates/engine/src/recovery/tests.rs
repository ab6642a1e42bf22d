//! Tests recovery when corruption coincides with a checkpoint and a segment rotation.

use std::path::PathBuf;
use std::sync::Arc;

use crate::disk::sim::{CallKind, CrashPlan, Fault, SimDisk, SyncFailureMode};
use crate::error::{Error, Result};
use crate::log::segment::HEADER_LENGTH;
use crate::names::SIPHASH_CHECKPOINT_VERSION;
use crate::options::{Durability, Maintenance, Options};
use crate::record::u64_at;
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

/// Gives the checkpoint the header of an earlier version, whose keys must be hashed again.
fn make_checkpoint_obsolete(disk: &SimDisk, store_id: u64) {
    let path = PathBuf::from("/store/segments/checkpoint");
    let old = disk.contents(&path);
    let mut new = old[..old.len() - 4].to_vec();
    new[8..12].copy_from_slice(&(SIPHASH_CHECKPOINT_VERSION - 1).to_le_bytes());
    new[16..24].copy_from_slice(&store_id.to_le_bytes());
    let segment_list = u64_at(&new, new.len() - 12) as usize;
    let checksum = crc32c::crc32c(&[&new[..32], &new[segment_list..]].concat());
    new.extend(checksum.to_le_bytes());
    for (offset, (before, after)) in old.iter().zip(&new).enumerate() {
        for bit in (0..8_u8).filter(|bit| (before ^ after) & (1_u8 << bit) != 0) {
            disk.flip_bit(&path, offset as u64, bit);
        }
    }
}

#[test]
fn a_last_record_that_cannot_be_rehashed_is_not_truncated() {
    let (disk, store, last) = filled(3);
    let path = store.contents().segments.all()[0].path.clone();
    let disk = disk.crashed_image(CrashPlan::KillProcess);
    make_checkpoint_obsolete(&disk, store.contents().segments.store);
    let intact = open(&disk.crashed_image(CrashPlan::KillProcess)).unwrap();
    assert_eq!(intact.recovery_report().keys_from_checkpoint, 3);
    let value = disk.contents(&path).windows(5).rposition(|bytes| bytes == b"value").unwrap();
    disk.flip_bit(&path, value as u64, 0);
    assert!(matches!(open(&disk), Err(Error::Corrupt { offset, .. }) if offset == last));
}
