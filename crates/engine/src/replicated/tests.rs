//! Tests of replicated logs that need access to internals, such as stepping background compaction.

mod random;

use std::path::Path;
use std::sync::Arc;

use super::{LoggedPayload, NewEntry, Payload, ReplicatedLog, check_batch_fits_entry};
use crate::compaction::CompactionGoal;
use crate::disk::sim::{CrashPlan, SimDisk};
use crate::ids::{EntryId, EntryIndex, ShardId, Term, ValueTag};
use crate::limits::MAX_SEGMENT_SIZE;
use crate::log::{Segment, WriteEffect};
use crate::manifest::SegmentRole;
use crate::options::{Durability, Options};
use crate::store::KvStore;
use crate::store::write::batch::WriteBatch;

fn open(disk: &SimDisk) -> KvStore {
    let options = Options::tiny_for_tests().durability(Durability::Os).disk(Arc::new(disk.clone()));
    KvStore::open_with("/store", options).unwrap()
}

fn id(index: u64) -> EntryId {
    EntryId { term: Term(1), index: EntryIndex(index) }
}

/// If compaction deletes purged entries, recovery must not expect to find them after a power
/// failure.
#[test]
fn a_purge_is_on_the_disk_before_compaction_relies_on_it() {
    let disk = SimDisk::new();
    let store = open(&disk);
    let log = store.create_replica(ShardId(1)).unwrap();
    let append = |index| {
        let mut batch = WriteBatch::new();
        batch.set("key", vec![b'x'; 300]);
        log.append(&[NewEntry { id: id(index), payload: Payload::Effects(&batch) }]).unwrap();
    };
    (0..40).for_each(append);
    log.apply(EntryIndex(39)).unwrap();
    log.purge(id(0)).unwrap();
    store.sync().unwrap();
    log.purge(id(38)).unwrap();
    let mut rewritten = 0;
    for _ in 0..20 {
        rewritten += store.core().compactor.run_background(CompactionGoal::Full).unwrap().segments;
        let image = disk.crashed_image(CrashPlan::LoseUnsynced);
        let log = open(&image).create_replica(ShardId(1)).unwrap();
        let first = log.state().unwrap().purged.unwrap().index.0 + 1;
        let entries = log.read(EntryIndex(0)..EntryIndex(40), u64::MAX).unwrap();
        assert!(entries.iter().map(|entry| entry.id.index.0).eq(first..40));
    }
    store.sync().unwrap();
    for _ in 0..20 {
        rewritten += store.core().compactor.run_background(CompactionGoal::Full).unwrap().segments;
    }
    assert!(rewritten > 0, "in the end there was something to compact");
}

/// A value that compaction copies while its removal is logged but unapplied is still older than the
/// tombstone, and must not be resurrected.
#[test]
fn a_tombstone_shadows_values_compacted_before_it_was_applied() {
    let disk = SimDisk::new();
    let store = open(&disk);
    let log = store.create_replica(ShardId(1)).unwrap();
    let append = |index, batch: &WriteBatch| {
        log.append(&[NewEntry { id: id(index), payload: Payload::Effects(batch) }]).unwrap();
    };
    let mut batch = WriteBatch::new();
    batch.set("key", "removed later");
    append(0, &batch);
    log.apply(EntryIndex(0)).unwrap();
    log.purge(id(0)).unwrap();
    // Fill several segments with live values, adding stale vote records to make each worth
    // compacting.
    for number in 0..30 {
        store.set(format!("live{number}"), vec![b'x'; 300]).unwrap();
        log.save_vote(b"1").unwrap();
    }
    batch.clear();
    batch.remove("key");
    append(1, &batch);
    for _ in 0..40 {
        store.set("stale", vec![b'x'; 300]).unwrap();
    }
    log.save_vote(b"2").unwrap();
    store.sync().unwrap();
    let compact = || store.core().compactor.run_background(CompactionGoal::Full).unwrap().segments;
    let rewritten: u64 = (0..20).map(|_| compact()).sum();
    assert!(rewritten > 2);
    log.apply(EntryIndex(1)).unwrap();
    log.purge(id(1)).unwrap();
    store.sync().unwrap();
    for _ in 0..20 {
        compact();
        let image = disk.crashed_image(CrashPlan::KillProcess);
        assert_eq!(open(&image).get("key").unwrap(), None);
    }
}

/// Regression test from the simulation: one shard waits for a quorum while another keeps applying
/// entries.
#[test]
fn a_key_stays_removed_while_another_shard_has_an_older_pending_entry() {
    let disk = SimDisk::new();
    let store = open(&disk);
    let waits = store.create_replica(ShardId(2)).unwrap();
    let goes_on = store.create_replica(ShardId(1)).unwrap();
    waits.append(&[NewEntry { id: id(0), payload: Payload::NoOp }]).unwrap();
    let append = |index, batch: &WriteBatch| {
        goes_on.append(&[NewEntry { id: id(index), payload: Payload::Effects(batch) }]).unwrap();
        goes_on.apply(EntryIndex(index)).unwrap();
        goes_on.save_commit_index(id(index)).unwrap();
    };
    let mut batch = WriteBatch::new();
    batch.set("key", "removed later");
    append(0, &batch);
    batch.clear();
    batch.set("filler", vec![b'x'; 300]);
    (1..40).for_each(|index| append(index, &batch));
    batch.clear();
    batch.remove("key");
    append(40, &batch);
    batch.clear();
    batch.set("filler", vec![b'y'; 300]);
    (41..80).for_each(|index| append(index, &batch));
    store.checkpoint().unwrap();
    for _ in 0..3 {
        let image = disk.crashed_image(CrashPlan::LoseUnsynced);
        assert_eq!(open(&image).get("key").unwrap(), None);
        store.core().compactor.run_background(CompactionGoal::Full).unwrap();
        store.checkpoint().unwrap();
    }
}

/// After a memory mapping hits a bad sector, records are reread from the device. That retry must
/// not duplicate an entry's effects.
#[test]
fn effects_beside_a_bad_sector_are_read_once() {
    let disk = SimDisk::new();
    let store = open(&disk);
    let log = store.create_replica(ShardId(1)).unwrap();
    for (index, value) in (0..).zip(["intact", "on a bad sector"]) {
        let mut batch = WriteBatch::new();
        let value = value.repeat(20);
        batch.set("key", &value).set("other", &value);
        log.append(&[NewEntry { id: id(index), payload: Payload::Effects(&batch) }]).unwrap();
    }
    let segment = Path::new("/store/segments/0000000001.seg");
    let bad = disk.contents(segment).windows(6).rposition(|part| part == b"on a b").unwrap();
    disk.make_unreadable(segment, bad as u64, 1);
    let read = |index| log.read(EntryIndex(index)..EntryIndex(index + 1), u64::MAX);
    assert!(read(1).is_err());
    let entries = read(0).unwrap();
    let LoggedPayload::Effects(batch) = &entries[0].payload else { panic!("{entries:?}") };
    assert_eq!(batch.len(), 2);
    log.apply(EntryIndex(0)).unwrap();
    assert_eq!(store.stats().keys, 2);
}

/// Applying an entry can hit corruption long before a scrub finds it. This must stop only the
/// affected shard.
#[test]
fn corruption_during_apply_stops_only_the_affected_log() {
    let disk = SimDisk::new();
    let store = open(&disk);
    let log = store.create_replica(ShardId(1)).unwrap();
    let other = store.create_replica(ShardId(2)).unwrap();
    let append = |log: &ReplicatedLog, index: u64, key: &str| {
        let mut batch = WriteBatch::new();
        batch.set("first", index.to_string()).set(key, index.to_string());
        log.append(&[NewEntry { id: id(index), payload: Payload::Effects(&batch) }]).unwrap();
    };
    append(&log, 0, "unreadable");
    log.apply(EntryIndex(0)).unwrap();
    let segment = Path::new("/store/segments/0000000001.seg");
    let place = disk.contents(segment).windows(10).position(|part| part == b"unreadable").unwrap();
    disk.flip_bit(segment, place as u64, 0);
    append(&log, 1, "other");
    append(&log, 2, "unreadable");
    for _ in 0..2 {
        assert!(log.apply(EntryIndex(2)).unwrap_err().is_corruption());
        assert_eq!(log.state().unwrap().applied, Some(id(1)));
        assert_eq!(store.get("first").unwrap().as_deref(), Some(&b"1"[..]), "not half an entry");
        assert!(store.has_unreadable_keys());
    }
    append(&other, 0, "fine");
    other.apply(EntryIndex(0)).unwrap();
    store.set("beside", "").unwrap();
    // Once the record is repaired, for example from another replica, the log can be applied again.
    disk.flip_bit(segment, place as u64, 0);
    log.apply(EntryIndex(2)).unwrap();
    assert_eq!(store.get("unreadable").unwrap().as_deref(), Some(&b"2"[..]));
    assert_eq!(store.len(), 5);
}

/// Compaction can write records that are newer than an unapplied entry into a segment that is older
/// than the entry's own segment.
#[test]
fn a_key_removed_after_a_pending_entry_is_not_resurrected() {
    remove_key_after_pending_entry(Gap::Waits);
}

/// A crash can make an applied entry pending again if its commit was not persisted. Removed keys
/// must stay removed in that case too.
#[test]
fn a_removed_key_is_not_resurrected_if_a_crash_makes_an_entry_pending_again() {
    remove_key_after_pending_entry(Gap::OpensAgain);
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Gap {
    Waits,
    OpensAgain,
}

fn remove_key_after_pending_entry(gap: Gap) {
    let disk = SimDisk::new();
    let store = open(&disk);
    let compact = || store.core().compactor.run_background(CompactionGoal::Full).unwrap().segments;
    let waits = store.create_replica(ShardId(2)).unwrap();
    let goes_on = store.create_replica(ShardId(1)).unwrap();
    for number in 0..15 {
        store.set(format!("live{number}"), [b'x'; 300]).unwrap();
        store.set("stale", [b'x'; 300]).unwrap();
    }
    waits.save_vote(b"1").unwrap();
    store.sync().unwrap();
    assert!(compact() > 0);
    let is_begun = |segment: &Arc<Segment>| segment.role == SegmentRole::Survivors;
    assert!(store.contents().segments.all().iter().any(is_begun));
    (0..20).for_each(|number| store.set(format!("later{number}"), [b'x'; 300]).unwrap());
    waits.append(&[NewEntry { id: id(0), payload: Payload::NoOp }]).unwrap();
    let mut batch = WriteBatch::new();
    let mut next = 0;
    let mut write = |batch: &WriteBatch| {
        goes_on.append(&[NewEntry { id: id(next), payload: Payload::Effects(batch) }]).unwrap();
        goes_on.apply(EntryIndex(next)).unwrap();
        goes_on.save_commit_index(id(next)).unwrap();
        next += 1;
    };
    let mut fill = |name: &str| {
        for number in 0..20 {
            batch.clear();
            batch.set(format!("{name}{number}"), [b'x'; 300]);
            write(&batch);
        }
    };
    fill("a");
    store.set("key", "removed later").unwrap();
    fill("b");
    // Surround the tombstone with stale data, so that its segment is compacted first.
    fill("c");
    store.remove("key").unwrap();
    fill("c");
    fill("c");
    goes_on.purge(id(next - 1)).unwrap();
    goes_on.save_vote(b"2").unwrap();
    store.sync().unwrap();
    if gap == Gap::OpensAgain {
        waits.apply(EntryIndex(0)).unwrap();
    }
    while compact() > 0 {
        if gap == Gap::Waits {
            store.checkpoint().unwrap();
        }
        let image = disk.crashed_image(CrashPlan::KillProcess);
        let next = open(&image);
        next.checkpoint().unwrap();
        assert_eq!(next.get("key").unwrap(), None);
        assert_eq!(open(&image.crashed_image(CrashPlan::KillProcess)).get("key").unwrap(), None);
    }
}

/// In this test, some keys are copied by compaction and then removed. The removals directly precede
/// an uncommitted entry in the active segment. Recovery does not replay those removals, but it must
/// not resurrect the keys from their copies either.
#[test]
fn a_removed_key_is_not_resurrected_from_compaction_output() {
    let mut tried = 0;
    for current in 0..60 {
        let disk = SimDisk::new();
        let store = open(&disk);
        let log = store.create_replica(ShardId(3)).unwrap();
        let key = |number: usize| format!("key <{number}>");
        for _ in 0..3 {
            (0..100).for_each(|number| store.set(key(number), [b'x'; 30]).unwrap());
        }
        (0..current).for_each(|number| store.set(key(number), "again").unwrap());
        store.core().save_replica_states().unwrap();
        store.sync().unwrap();
        while store.core().compactor.run_background(CompactionGoal::Idle).unwrap().segments > 0 {}
        let removed = current..current + 8;
        removed.clone().for_each(|number| assert!(store.remove(key(number)).unwrap()));
        let mut batch = WriteBatch::new();
        batch.set("pending", "committed at last");
        log.append(&[NewEntry { id: id(0), payload: Payload::Effects(&batch) }]).unwrap();
        let gap = store.core().replicas.first_unapplied_segment().unwrap();
        let behind =
            |segment: &Arc<Segment>| segment.role == SegmentRole::Survivors && segment.id > gap;
        tried += usize::from(store.contents().segments.all().iter().any(behind));
        (0..200).for_each(|number| store.set(format!("other {number}"), [b'x'; 50]).unwrap());
        store.checkpoint().unwrap();
        let again = open(&disk.crashed_image(CrashPlan::LoseUnsynced));
        let back: Vec<_> = removed.filter(|n| again.contains(key(*n)).unwrap()).collect();
        assert!(back.is_empty(), "{current}: {back:?}");
        assert_eq!(again.len(), store.len());
    }
    assert!(tried > 20, "{tried}");
}

/// Regression test from the simulation: another shard's snapshot was installed while shard 0 had
/// entries that were later truncated.
#[test]
fn what_belongs_to_no_entry_outlives_a_truncation_of_shard_0() {
    let disk = SimDisk::new();
    let store = open(&disk);
    let filled = |key: &str| {
        let mut batch = WriteBatch::new();
        batch.set(key, vec![b'x'; 300]);
        batch
    };
    // A log entry that has not been purged prevents its segment from being deleted. That segment
    // also holds the old value of a key that is removed later.
    let kept = store.create_replica(ShardId(1)).unwrap();
    let overruled = store.create_replica(ShardId(0)).unwrap();
    kept.append(&[NewEntry { id: id(0), payload: Payload::Effects(&filled("removed")) }]).unwrap();
    kept.apply(EntryIndex(0)).unwrap();
    (0..10).for_each(|_| store.set("stale", vec![b'x'; 300]).unwrap());
    store.set("older", "and not removed").unwrap();
    let mut uncommitted = filled("never");
    uncommitted.remove("older");
    overruled.append(&[NewEntry { id: id(0), payload: Payload::Effects(&uncommitted) }]).unwrap();
    store.set("stays", "written beside it").unwrap();
    store.remove("removed").unwrap();
    store.set("stale", "").unwrap();
    overruled.truncate_after(None).unwrap();
    (0..20).for_each(|_| store.set("stale", vec![b'x'; 300]).unwrap());
    store.core().save_replica_states().unwrap();
    store.sync().unwrap();
    let rewritten: u64 = (0..20)
        .map(|_| store.core().compactor.run_background(CompactionGoal::Full).unwrap().segments)
        .sum();
    assert!(rewritten > 0, "there was something to compact");
    let again = open(&disk.crashed_image(CrashPlan::LoseUnsynced));
    for store in [store, again] {
        assert_eq!(store.get("stays").unwrap().as_deref(), Some(&b"written beside it"[..]));
        assert_eq!(store.get("older").unwrap().as_deref(), Some(&b"and not removed"[..]));
        assert_eq!(store.get("removed").unwrap(), None);
        assert_eq!(store.get("never").unwrap(), None);
    }
}

/// A backup must include the latest commit index, because a restored store has no leader to supply
/// it.
#[test]
fn a_backup_includes_the_last_applied_entry() {
    let disk = SimDisk::new();
    let store = open(&disk);
    let log = store.create_replica(ShardId(1)).unwrap();
    let mut batch = WriteBatch::new();
    batch.set("key", "value");
    log.append(&[NewEntry { id: id(0), payload: Payload::Effects(&batch) }]).unwrap();
    log.apply(EntryIndex(0)).unwrap();
    store.backup("/backup").unwrap();
    let options = Options::tiny_for_tests().disk(Arc::new(disk.clone()));
    let backup = KvStore::open_with("/backup", options).unwrap();
    assert_eq!(backup.get("key").unwrap().as_deref(), Some(&b"value"[..]));
}

/// Rejecting an entry at append time would stall the log, so `check_batch_fits_entry` must predict
/// exactly which entries are accepted.
#[test]
fn check_effects_agrees_with_append() {
    let store = open(&SimDisk::new());
    let log = store.create_replica(ShardId(1)).unwrap();
    let large = vec![b'x'; MAX_SEGMENT_SIZE as usize];
    let set = |value| WriteEffect::Set { value, tag: ValueTag::PLAIN, expires_at: None };
    let cases = [
        (vec![("a", set(&large))], true),
        (vec![("b", WriteEffect::Remove), ("a", set(&large))], true),
        (vec![("a", set(&large)), ("b", WriteEffect::Remove)], false),
    ];
    for (index, (effects, is_taken)) in cases.into_iter().enumerate() {
        let mut batch = WriteBatch::new();
        for (key, effect) in effects {
            batch.push(key.as_bytes(), effect);
        }
        let payload = Payload::Effects(&batch);
        let appended = log.append(&[NewEntry { id: id(index as u64), payload }]);
        assert_eq!(
            (check_batch_fits_entry(&batch).is_ok(), appended.is_ok()),
            (is_taken, is_taken)
        );
    }
}

#[test]
fn a_long_log_takes_little_memory_also_after_a_restart() {
    const COUNT: u64 = 20_000;
    let open = |disk: &SimDisk| {
        let options = Options::tiny_for_tests().segment_size(512 << 10).durability(Durability::Os);
        KvStore::open_with("/store", options.disk(Arc::new(disk.clone()))).unwrap()
    };
    let disk = SimDisk::new();
    let store = open(&disk);
    let log = store.create_replica(ShardId(1)).unwrap();
    for index in 0..COUNT {
        let mut batch = WriteBatch::new();
        batch.set("key", index.to_le_bytes());
        log.append(&[NewEntry { id: id(index), payload: Payload::Effects(&batch) }]).unwrap();
    }
    let length = log.total_bytes_from(EntryIndex(COUNT - 1)).unwrap();
    log.apply(EntryIndex(15_000)).unwrap();
    log.purge(id(1_499)).unwrap();
    log.truncate_after(Some(EntryIndex(17_999))).unwrap();
    store.sync().unwrap();
    for store in [open(&disk.crashed_image(CrashPlan::LoseUnsynced)), store] {
        let log = store.create_replica(ShardId(1)).unwrap();
        let entries = log.read(EntryIndex(0)..EntryIndex(COUNT), u64::MAX).unwrap();
        assert!(entries.iter().map(|entry| entry.id.index.0).eq(1_500..18_000));
        let bytes = [0, 7_000, COUNT].map(|from| log.total_bytes_from(EntryIndex(from)).unwrap());
        assert_eq!(bytes, [16_500 * length, 11_000 * length, 0]);
        assert!(store.entry_memory_by_shard()[&ShardId(1)] < 13 * 16_500);
        assert!(store.core().replicas.first_unapplied_segment().is_some());
        log.apply(EntryIndex(17_999)).unwrap();
        assert_eq!(store.core().replicas.first_unapplied_segment(), None);
        log.purge(id(17_999)).unwrap();
        assert_eq!(store.entry_memory_by_shard()[&ShardId(1)], 0);
    }
}
