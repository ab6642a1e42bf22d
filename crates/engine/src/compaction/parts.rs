//! Rewrites a segment incrementally when the disk is too full to hold a copy of all of its live
//! records.
//!
//! The segment (the victim) is processed in parts, starting from its end. It is truncated after
//! each part, which frees the space for the next part.
//!
//! ```text
//!  victim      [ a x b x │ c x x d ]     1. copy and sync the live records of the last part
//!  survivors   [ … c d ]                 2. record the new end of the victim in the manifest
//!  victim      [ a x b x ]               3. truncate the file to free the space of that part
//! ```
//!
//! # Invariants
//! - A part is removed only after its live records are durable elsewhere and all readers have
//!   finished reading it.
//! - The remainder of the victim counts as another segment in which tombstones may shadow older
//!   records.
//! - No part is removed while there is a hold on a value in the victim, or if there has been one
//!   since the part's live records were copied.
//! - No part is removed while a reader borrows a value from the victim.
//! - Snapshots that may refer to a part are invalidated before it is removed.
//! - A file that has another hard link, for example from a backup, is never truncated.
//! - A write batch may be split, because a sealed segment is synced and applied, so recovery keeps
//!   the records before the new end. This includes the entries of a replicated log, because no log
//!   reads them from the victim again. A batch that begins with a state record is never split.

use std::ops::Range;

use super::choose::{OutputConstraint, SegmentSurvey, VictimSegment};
use super::compressor::OutputSegmentAction;
use super::disposition::{OriginTracker, can_discard_corrupt_range};
use super::survivors::{CompactionWriter, CopyDecision, STEP_BYTES};
use super::{CompactionGoal, Compactor};
use crate::error::{Error, Result};
use crate::ids::Sequence;
use crate::log::Segment;
use crate::log::reserve::SpaceClaim;
use crate::log::scan::{Scanner, ScannerStep};
use crate::log::segment::HEADER_LENGTH;
use crate::reclaim;
use crate::record::{BatchPosition, RecordKind};

/// Approximate number of candidate split points in a segment.
const SPLIT_POINTS: u64 = 4096;
/// Minimum number of bytes to process at a time when a segment is rewritten incrementally.
const MIN_PART_BYTES: u64 = 4 << 10;

/// An offset at which a segment can be truncated.
#[derive(Clone, Copy, Debug)]
struct SplitPoint {
    offset: u64,
    /// The state of a scan that has reached the offset. Without it, a part that starts within an
    /// entry that was truncated from its replicated log would keep that entry's tombstones.
    origins: OriginTracker,
}

impl CompactionWriter {
    /// Rewrites a segment like `rewrite`, but within the available disk space and without sorting
    /// the records.
    ///
    /// # Errors
    /// Returns [`Error::DiskFull`] if not even one record could be moved. Parts that were already
    /// removed stay removed.
    pub(super) fn rewrite_incrementally(
        &mut self,
        compactor: &Compactor,
        VictimSegment { segment: victim, output }: &VictimSegment,
        effort: CompactionGoal,
    ) -> Result<Option<u64>> {
        // Fail early if the segment cannot be truncated after its records are copied. Copying would
        // then use up the disk reserve without freeing any space.
        if !may_remove_part(compactor, victim, effort) || !reclaim::wait_for_slow_readers() {
            return Err(Error::DiskFull { path: victim.path.clone() });
        }
        let open = self.output.as_ref().map(|open| &*open.segment);
        let open = self.compressor.select_dictionary_for_full_disk(victim, open);
        if matches!(output, OutputConstraint::Younger) || open == OutputSegmentAction::End {
            self.close_output(&compactor.segments)?;
        }
        self.claim = SpaceClaim::Compaction;
        let rewritten = self.rewrite_parts(compactor, victim, effort);
        self.claim = SpaceClaim::Growth;
        rewritten
    }

    fn rewrite_parts(
        &mut self,
        compactor: &Compactor,
        victim: &Segment,
        effort: CompactionGoal,
    ) -> Result<Option<u64>> {
        let Some(mut places) = split_points(compactor, victim)? else { return Ok(None) };
        let mut copied = 0;
        while let Some(last) = places.pop() {
            let end = victim.end_offset();
            let space = space_for_a_part(compactor);
            let mut start = last;
            while let Some(earlier) = places.pop_if(|place| end - place.offset <= space) {
                start = earlier;
            }
            copied +=
                self.rewrite_part(compactor, victim, start.offset..end, start.origins, effort)?;
        }
        Ok(Some(copied))
    }

    fn rewrite_part(
        &mut self,
        compactor: &Compactor,
        victim: &Segment,
        part: Range<u64>,
        mut origins: OriginTracker,
        effort: CompactionGoal,
    ) -> Result<u64> {
        let floor = SegmentSurvey::from_segments(&compactor.segments).oldest_creation_sequence();
        let holds = victim.total_value_holds();
        let is_held = || {
            let has_new_reference = victim.total_value_holds() != holds || !victim.is_compactable();
            has_new_reference || !may_remove_part(compactor, victim, effort)
        };
        let full = || Err(Error::DiskFull { path: victim.path.clone() });
        if is_held() {
            return full();
        }
        self.missed = false;
        let file = victim.file();
        let mut scanner =
            Scanner::new(victim, &*file, part.start.max(victim.data_start()), part.end);
        let mut copied = 0;
        let copied_tail = self.copied_tail.filter(|(segment, _)| *segment == victim.id);
        let copied_from = copied_tail.map_or(u64::MAX, |(_, offset)| offset);
        loop {
            match scanner.step()? {
                ScannerStep::Record { offset, record, .. } => {
                    let from = victim.location(offset);
                    let origin = origins.classify_next_record(&record);
                    if record.kind == RecordKind::Remove && offset >= copied_from {
                        continue;
                    }
                    let decision =
                        CopyDecision::for_record(compactor, &record, origin, from, floor)?;
                    copied += self.copy_if_needed(compactor, &record, decision)?;
                }
                ScannerStep::End => break,
                ScannerStep::Bad(_) => {
                    // The earlier scan for split points has confirmed that this corrupt range can
                    // be discarded.
                    let end = scanner.next_valid_offset()?;
                    scanner.seek(end);
                    origins.skip_corruption();
                }
            }
            if self.scratch.len() >= STEP_BYTES {
                self.flush(compactor)?;
            }
        }
        self.flush(compactor)?;
        self.make_durable(compactor)?;
        if is_held() || self.missed || !end_reads_of_originals(compactor) {
            self.copied_tail = Some((victim.id, part.start.min(copied_from)));
            return full();
        }
        assert!(
            victim.is_being_rewritten_at(part.end),
            "no displaced entry refers to a removed part"
        );
        assert_eq!(part.end, victim.end_offset(), "all records after a cut were examined");
        compactor.segments.truncate_sealed_segment(victim, part.start)?;
        Ok(copied)
    }
}

/// Returns whether `victim` may be truncated now. Routine compaction gives way to snapshots, but
/// compaction that makes room for writes does not. Otherwise, a reader that keeps taking new
/// snapshots could prevent all removals on a full disk.
fn may_remove_part(compactor: &Compactor, victim: &Segment, effort: CompactionGoal) -> bool {
    let is_urgent = matches!(effort, CompactionGoal::ForWrites | CompactionGoal::ForRemoves);
    compactor.segments.may_truncate(victim)
        && (is_urgent || !compactor.segments.snapshots.has_active_snapshots())
}

/// Invalidates all snapshots and waits for the reads in progress. Returns whether they finished.
///
/// The order matters, because a read that has found its snapshot valid may use it until the thread
/// unpins. A snapshot that begins later sees only the copies of the records.
fn end_reads_of_originals(compactor: &Compactor) -> bool {
    compactor.segments.snapshots.invalidate_all();
    reclaim::wait_for_slow_readers()
}

/// Returns how many bytes of a segment can be rewritten in the next step.
///
/// A step frees space only when it finishes, so it must not run out of space midway. Its output
/// must fit on the disk even if all of the records are live and concurrent writes use up their
/// whole allowance.
fn space_for_a_part(compactor: &Compactor) -> u64 {
    // Return the space that the previous step freed to the disk reserve. Errors are ignored,
    // because the reserve takes that space even if it cannot be refilled completely.
    let _ = compactor.segments.replenish_disk_reserve(0);
    // Leave a margin for file system overhead.
    (compactor.segments.reserve.guaranteed_compaction_bytes() / 4 * 3).max(MIN_PART_BYTES)
}

/// Returns well-spaced offsets at which the victim can be split, in ascending order. Returns `None`
/// if it contains corrupt data that may still be needed.
fn split_points(compactor: &Compactor, victim: &Segment) -> Result<Option<Vec<SplitPoint>>> {
    let floor: Sequence =
        SegmentSurvey::from_segments(&compactor.segments).oldest_creation_sequence();
    let file = victim.file();
    let mut scanner = Scanner::new(victim, &*file, victim.data_start(), victim.end_offset());
    let mut origins = OriginTracker::default();
    let mut places = vec![SplitPoint { offset: HEADER_LENGTH, origins }];
    let distance = victim.end_offset() / SPLIT_POINTS;
    // The kind of the first record in the current batch.
    let mut first = None;
    loop {
        match scanner.step()? {
            ScannerStep::Record { offset, length, record } => {
                let next = offset + length;
                let is_apart = places.last().is_none_or(|last| next - last.offset > distance);
                let kind = *first.get_or_insert(record.kind);
                let is_separable =
                    matches!(kind, RecordKind::Set | RecordKind::Remove | RecordKind::Entry);
                origins.classify_next_record(&record);
                if record.batch == BatchPosition::Ends {
                    first = None;
                }
                if (first.is_none() || is_separable) && is_apart && next < victim.end_offset() {
                    places.push(SplitPoint { offset: next, origins });
                }
            }
            ScannerStep::End => return Ok(Some(places)),
            ScannerStep::Bad(_) => {
                let corruption = scanner.offset()..scanner.next_valid_offset()?;
                if !can_discard_corrupt_range(
                    &compactor.contents,
                    victim,
                    corruption.clone(),
                    floor,
                ) {
                    victim.pause_compaction(None);
                    return Ok(None);
                }
                scanner.seek(corruption.end);
                origins.skip_corruption();
                // The corrupt data may have included a state record.
                first = Some(RecordKind::State);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::disk::Disk;
    use crate::disk::sim::{CrashPlan, SimDisk};
    use crate::ids::{EntryId, EntryIndex, ShardId, Term};
    use crate::options::{Maintenance, Options};
    use crate::replicated::{NewEntry, Payload};
    use crate::store::KvStore;
    use crate::store::write::batch::WriteBatch;

    fn open_with_one_segment(disk: &SimDisk) -> KvStore {
        let options =
            Options::tiny_for_tests().segment_size(4 << 20).maintenance(Maintenance::Manual);
        KvStore::open_with("/store", options.disk(Arc::new(disk.clone()))).unwrap()
    }

    /// Returns a full disk with three purged or truncated entries, each larger than the reserve.
    /// The first writes 200 keys, the second would have removed all of them but was truncated, and
    /// the third removes half of them.
    fn full_of_large_entries() -> SimDisk {
        let disk = SimDisk::new();
        let store = open_with_one_segment(&disk);
        let log = store.create_replica(ShardId(1)).unwrap();
        let id = |term, index| EntryId { term: Term(term), index: EntryIndex(index) };
        let append = |id, batch: &WriteBatch| {
            log.append(&[NewEntry { id, payload: Payload::Effects(batch) }]).unwrap()
        };
        let mut batch = WriteBatch::new();
        (0..200).for_each(|number| _ = batch.set([number; 800], ""));
        append(id(1, 0), &batch);
        log.apply(EntryIndex(0)).unwrap();
        batch.clear();
        (0..200).for_each(|number| _ = batch.remove([number; 800]));
        append(id(1, 1), &batch);
        log.truncate_after(Some(EntryIndex(0))).unwrap();
        batch.truncate(100);
        append(id(2, 1), &batch);
        log.apply(EntryIndex(1)).unwrap();
        // This only seals the segment, so that the purge writes its state to the next one.
        store.compact().unwrap();
        log.purge(id(2, 1)).unwrap();
        store.close().unwrap();
        let full = disk.crashed_image(CrashPlan::KillProcess);
        full.fill();
        full
    }

    #[test]
    fn entries_larger_than_the_reserve_are_compacted_despite_crashes() {
        let full = full_of_large_entries();
        for call in (1..).step_by(23) {
            let disk = full.crashed_image(CrashPlan::KillProcess);
            let store = open_with_one_segment(&disk);
            disk.crash_at(disk.device_call_count() + call);
            let compacted = store.compact();
            let image = disk.crashed_image(CrashPlan::LoseUnsynced);
            image.set_capacity(1 << 30);
            // Every other recovery has no checkpoint, so that it replays all records.
            if call % 2 == 0 {
                let _ = image.remove("/store/segments/checkpoint".as_ref());
            }
            let recovered = open_with_one_segment(&image);
            for number in 0..200 {
                assert_eq!(
                    recovered.contains([number; 800]).unwrap(),
                    number >= 100,
                    "key {number}, call {call}"
                );
            }
            assert!(recovered.verify(|_| ()).unwrap().is_intact());
            if !disk.is_crashed() {
                compacted.unwrap();
                assert!(store.stats().log_bytes < 200_000 && call > 100, "{call} calls");
                break;
            }
        }
    }

    /// Returns a full disk with one segment of 200 keys, of which the first `removed` are removed.
    fn full_after_removing(removed: u8) -> SimDisk {
        let disk = SimDisk::new();
        let store = open_with_one_segment(&disk);
        (0..200_u8).for_each(|key| store.set([key], [key; 2000]).unwrap());
        (0..removed).for_each(|key: u8| _ = store.remove([key]).unwrap());
        store.close().unwrap();
        let disk = disk.crashed_image(CrashPlan::KillProcess);
        disk.fill();
        disk
    }

    #[test]
    fn new_snapshots_do_not_keep_a_full_disk_from_being_freed() {
        // With 100 keys left, the segment is rewritten in parts. With none, it is removed at once.
        for removed in [100, 200] {
            let disk = full_after_removing(removed);
            let store = open_with_one_segment(&disk);
            let used = || disk.files().iter().map(|(_, bytes)| *bytes).sum::<u64>();
            let before = used();
            let mut snapshots = Vec::new();
            let is_enough = || {
                snapshots.push(store.snapshot().unwrap());
                false
            };
            store.core().compactor.reclaim_space(CompactionGoal::ForRemoves, is_enough).unwrap();
            assert!(used() + 100_000 < before, "{removed} removed: {} of {before}", used());
            assert!(snapshots[1].is_invalidated());
            for key in 0..200_u8 {
                assert_eq!(store.contains([key]).unwrap(), key >= removed);
            }
        }
    }

    #[test]
    fn a_segment_is_not_truncated_during_a_snapshot_read() {
        let store = open_with_one_segment(&full_after_removing(100));
        let segment = store.contents().segments.all().remove(0);
        let end = segment.end_offset();
        let read_slowly = &|snapshot: crate::Snapshot| {
            for _ in 0..30_000 {
                let _guard = reclaim::pin();
                if snapshot.is_invalidated() {
                    break;
                }
                std::thread::sleep(std::time::Duration::from_millis(1));
                assert_eq!(segment.end_offset(), end);
            }
        };
        std::thread::scope(|scope| {
            let is_enough = || {
                let is_truncated = segment.end_offset() < end;
                if !is_truncated {
                    let snapshot = store.snapshot().unwrap();
                    scope.spawn(move || read_slowly(snapshot));
                }
                is_truncated
            };
            store.core().compactor.reclaim_space(CompactionGoal::ForRemoves, is_enough).unwrap();
        });
        assert!(segment.end_offset() < end);
    }

    #[test]
    fn a_hard_linked_segment_is_not_truncated() {
        let disk = SimDisk::new();
        let options = Options::tiny_for_tests().disk(Arc::new(disk.clone()));
        let store = KvStore::open_with("/store", options).unwrap();
        (0..4_u8).for_each(|number| store.set("key", [number; 3000]).unwrap());
        let segments = &store.contents().segments;
        let first = segments.all().remove(0);
        let copy = first.path.with_extension("copy");
        let content = disk.contents(&first.path);
        // Create a hard link to the segment, as another process might while compaction is copying
        // the records.
        disk.hard_link(&first.path, &copy).unwrap();
        segments.truncate_sealed_segment(&first, HEADER_LENGTH).unwrap();
        assert!(disk.contents(&copy) == content);
        disk.remove(&copy).unwrap();
        // Retry, because readers in other tests running in this process may delay the truncation.
        let is_truncated = |_| {
            segments.truncate_sealed_segment(&first, HEADER_LENGTH).unwrap();
            disk.contents(&first.path).len() as u64 == HEADER_LENGTH
        };
        assert!((0..20).any(is_truncated));
    }
}
