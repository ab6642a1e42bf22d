//! Compaction on a full or nearly full disk. Segments are rewritten even if they contain little
//! garbage, until there is enough free space or nothing is left to reclaim.

use super::choose::SegmentSurvey;
use super::{Compacted, CompactionGoal, Compactor};
use crate::error::{Error, Result};
use crate::keyspaces::blind;
use crate::log::Segment;
use crate::log::reserve::{CompactionLoan, DiskFullness, SpaceClaim};
use crate::options::Maintenance;
use crate::reclaim;
use crate::replicated::ReplicatedLogsGuard;

/// When disk space is low, an open segment is sealed once more than `1 / STALE_PART` of it is
/// garbage.
const STALE_PART: u64 = 64;
/// In a replicated store, a segment is sealed early only if it contains at least this many bytes of
/// garbage. Sealing has a cost, because every additional segment occupies a disk block, and
/// retained log entries can delay a segment's removal for a long time.
const MIN_GARBAGE_WITH_ENTRIES: u64 = 4 << 10;
/// Maximum number of times a write frees space and retries, in case a concurrent compaction keeps
/// taking that space.
const ATTEMPTS: u32 = 4;

/// The outcome of an attempt to free disk space by compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReclaimOutcome {
    /// Enough disk space is now available.
    Enough,
    /// No segment is left to rewrite.
    Over,
    /// A reader or another maintenance task is preventing progress. Copying more records would only
    /// use up the disk reserve.
    Blocked,
}

impl Compactor {
    /// Runs `write`. If it fails because the disk is full, compacts the log and retries, provided
    /// that `claim` may use reserved space, much of the log is garbage, or the store is in
    /// space-saving mode.
    ///
    /// # Errors
    /// Propagates errors from `write`.
    pub fn retry_if_disk_full<T>(
        &self,
        claim: impl FnOnce() -> SpaceClaim,
        mut write: impl FnMut() -> Result<T>,
    ) -> Result<T> {
        match write() {
            Err(Error::DiskFull { .. }) if claim() > SpaceClaim::Growth => {
                self.compact_and_write(write)
            }
            Err(Error::DiskFull { .. }) if self.should_compact_for_growth() => {
                self.compact_and_grow(write)
            }
            written => written,
        }
    }

    fn should_compact_for_growth(&self) -> bool {
        self.saves_space()
            || (self.options.maintenance == Maintenance::Background
                && self.segments.reserve.should_wait_for_compaction())
    }

    /// Frees disk space and retries a write that grows the store.
    ///
    /// Callers normally stop accepting writes before the disk is full. This handles writes that
    /// were already in flight, and writes that failed because compaction was using the space for
    /// its output.
    #[cold]
    fn compact_and_grow<T>(&self, mut write: impl FnMut() -> Result<T>) -> Result<T> {
        let mut attempts = 1;
        loop {
            let pass =
                self.reclaim_space(CompactionGoal::ForWrites, || !self.is_low_on_disk_space())?;
            match write() {
                Err(Error::DiskFull { .. })
                    if pass != ReclaimOutcome::Blocked && attempts < ATTEMPTS => {}
                written => return written,
            }
            attempts += 1;
        }
    }

    /// Frees space if the disk is nearly full. In space-saving mode, it also makes room for the
    /// next checkpoint, because starting up without a checkpoint requires memory for every
    /// tombstone in the log.
    pub fn maintain_free_space(&self) {
        // Refresh the disk reserve's quotas here, because applying a replicated entry can create
        // garbage without extending any segment.
        self.segments.reserve.set_quotas(self.segments.reserve_quotas(0));
        let is_backlogged = || self.segments.reserve.fullness() == DiskFullness::Backlogged;
        if is_backlogged() {
            // Writers are waiting for space. If this fails, the next maintenance round retries.
            let _ = self.reclaim_space(CompactionGoal::ForRemoves, || !is_backlogged());
        }
        let mut wanted = 0;
        if self.saves_space() {
            self.segments.cap_segment_size_for_volume();
            wanted = self.checkpointer.estimated_size();
        } else {
            self.segments.remove_size_limit();
        }
        let free = || self.segments.disk.free_space(self.segments.names.folder());
        let is_enough = || {
            !self.is_low_on_disk_space() && (wanted == 0 || free().is_ok_and(|free| free >= wanted))
        };
        if !is_enough() {
            // If this fails, the next maintenance round retries.
            let _ = self.reclaim_space(CompactionGoal::ForWrites, is_enough);
        }
    }

    /// Tells the disk reserve that a segment is about to be rewritten. While the returned guard
    /// exists, the space taken by compaction's output is treated as only temporarily in use.
    pub(super) fn borrow_disk_space(&self) -> CompactionLoan<'_> {
        self.segments.reserve.lend_to_compaction(self.segments.reserve_quotas(0))
    }

    /// Compacts the log until `write` succeeds, or until there is nothing left to free.
    #[cold]
    fn compact_and_write<T>(&self, mut write: impl FnMut() -> Result<T>) -> Result<T> {
        let reserve = &self.segments.reserve;
        let mut attempts = 1;
        loop {
            let mut outcome = None;
            let pass = self.reclaim_space(CompactionGoal::ForRemoves, || {
                outcome = Some(write()).filter(|it| !matches!(it, Err(Error::DiskFull { .. })));
                outcome.is_some()
            })?;
            if let Some(outcome) = outcome {
                return outcome;
            }
            let releases = reserve.compaction_release_count();
            if pass != ReclaimOutcome::Blocked {
                // Another thread may have just rewritten the last stale segment, so wait for its
                // space to be released.
                self.wait_for_file_reclamation();
            }
            let written = write();
            let has_lost_space = matches!(written, Err(Error::DiskFull { .. }))
                && reserve.compaction_release_count() != releases;
            if !has_lost_space || pass == ReclaimOutcome::Blocked || attempts == ATTEMPTS {
                return written;
            }
            attempts += 1;
        }
    }

    /// Rewrites segments, starting with the most stale, until `is_enough` returns true. The disk
    /// reserve is replenished along the way.
    ///
    /// # Errors
    /// Fails like [`run_background`](Compactor::run_background), except that a full disk is not an
    /// error.
    pub fn reclaim_space(
        &self,
        effort: CompactionGoal,
        mut is_enough: impl FnMut() -> bool,
    ) -> Result<ReclaimOutcome> {
        let mut is_done = || {
            // If the reserve cannot be restored for lack of space, a later call retries.
            let _ = self.segments.replenish_disk_reserve(0);
            is_enough()
        };
        if is_done() {
            return Ok(ReclaimOutcome::Enough);
        }
        let snapshots = &self.segments.snapshots;
        if snapshots.has_active_snapshots() || snapshots.has_retained_segments() {
            self.end_snapshots();
            let is_freed = self.wait_for_file_reclamation();
            if is_done() {
                return Ok(ReclaimOutcome::Enough);
            }
            if !is_freed {
                return Ok(ReclaimOutcome::Blocked);
            }
        }
        // First verify the records whose index entries were replaced by writes that did not read
        // them. Most of these records turn out to be stale, so their space can be reclaimed.
        let _ = blind::verify_all_blind_writes(&self.segments, &self.contents.keyspaces);
        let Some(mut survivors) = self.maintenance.lock_with_timeout() else {
            return Ok(ReclaimOutcome::Blocked);
        };
        self.count_originals_as_stale();
        if self.is_futile(effort) {
            return Ok(ReclaimOutcome::Over);
        }
        self.seal_stale_segments(&mut survivors, |segment: &Segment| {
            let usage = segment.usage();
            let garbage = usage.stale + usage.tombstones;
            match effort {
                _ if self.replicas.is_in_use() && garbage < MIN_GARBAGE_WITH_ENTRIES => false,
                CompactionGoal::ForRemoves => garbage > 0,
                _ => garbage * STALE_PART > segment.total_record_bytes(),
            }
        })?;
        drop(survivors);
        if self.replicas.is_in_use() {
            ReplicatedLogsGuard::new(&self.contents, self.log_end.lock(), &self.replicas)
                .ensure_shard_states_written();
            // Sync now, because compaction may not rewrite a log segment until the newest
            // replication state records are durable. Nothing else would sync those records while
            // writes are being rejected or delayed.
            self.syncer.sync()?;
        }
        // Make two passes. Once the first has rewritten the older segments, the second can drop the
        // tombstones that were only needed to shadow their records.
        for _ in 0..2 {
            let pass = self.rewrite_until(effort, &mut is_done)?;
            if pass != ReclaimOutcome::Over {
                return Ok(pass);
            }
            let Some(mut survivors) = self.maintenance.lock_with_timeout() else {
                return Ok(ReclaimOutcome::Blocked);
            };
            survivors.seal(&self.segments)?;
        }
        Ok(ReclaimOutcome::Over)
    }

    /// Ends all snapshots and deletes the files that they retain, because writes take priority.
    fn end_snapshots(&self) {
        self.segments.snapshots.invalidate_all();
        self.segments.delete_retired_segment_files();
    }

    /// Returns whether so little garbage remains that compaction cannot make room for a rejected
    /// write. Without this check, every such write would rewrite much of the log.
    fn is_futile(&self, effort: CompactionGoal) -> bool {
        self.segments.reserve.set_quotas(self.segments.reserve_quotas(0));
        effort == CompactionGoal::ForRemoves && !self.segments.reserve.is_worth_compacting()
    }

    /// Releases the disk space of deleted segments. This waits in two stages: first for threads
    /// that still use a deleted segment, and then for threads that still use its file.
    pub(super) fn reclaim_deleted_files(&self) {
        self.free_after(reclaim::wait_for_readers);
    }

    /// Releases disk space like `reclaim_deleted_files`, but also waits for slow readers. Returns
    /// whether all readers have finished.
    pub(super) fn wait_for_file_reclamation(&self) -> bool {
        !self.signals.is_stopping() && self.free_after(reclaim::wait_for_slow_readers)
    }

    fn free_after(&self, wait_for_readers: fn() -> bool) -> bool {
        if !wait_for_readers() {
            return false;
        }
        self.segments.release_retired_segments();
        wait_for_readers()
    }

    /// Returns whether there is ample disk space for an optional rewrite of `segment`.
    pub(super) fn has_space_to_copy(&self, segment: &Segment) -> bool {
        let free = self.segments.disk.free_space(self.segments.names.folder());
        !self.is_low_on_disk_space() && free.is_ok_and(|free| free / 2 >= segment.end_offset())
    }

    fn rewrite_until(
        &self,
        effort: CompactionGoal,
        is_done: &mut impl FnMut() -> bool,
    ) -> Result<ReclaimOutcome> {
        let newest = self.segments.all().last().map(|segment| segment.id);
        let mut too_large = Vec::new();
        while !self.signals.is_stopping() {
            let Some(mut survivors) = self.maintenance.lock_with_timeout() else {
                return Ok(ReclaimOutcome::Blocked);
            };
            if self.is_futile(effort) {
                break;
            }
            let survey =
                SegmentSurvey::from_segments(&self.segments).with_excluded_segments(&too_large);
            let Some(victim) =
                survey.choose_victim(self, survivors.output_segment_id(), effort, newest)
            else {
                break;
            };
            let loan = self.borrow_disk_space();
            match survivors.compact(self, &victim, effort, &mut Compacted::default()) {
                Err(Error::DiskFull { .. }) => too_large.push(victim.segment.id),
                compacted => compacted?,
            }
            drop((survey, victim, survivors));
            if self.segments.snapshots.has_retained_segments() {
                self.end_snapshots();
            }
            let is_freed = self.wait_for_file_reclamation();
            drop(loan);
            if is_done() {
                return Ok(ReclaimOutcome::Enough);
            }
            if !is_freed {
                return Ok(ReclaimOutcome::Blocked);
            }
        }
        Ok(ReclaimOutcome::Over)
    }
}
