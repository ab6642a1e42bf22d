//! Compaction on a full or nearly full disk. It rewrites segments even if little of them is stale,
//! until there is enough space or nothing left to free.

use std::time::Duration;

use super::choose::Survey;
use super::{Compacted, Compactor, Effort};
use crate::error::{Error, Result};
use crate::keyspaces::blind;
use crate::log::Segment;
use crate::log::reserve::{Claim, Fullness, REQUEST_TIMEOUT};
use crate::reclaim;
use crate::replicated::LockedLogs;

/// A segment is ended if more than one in this many of its bytes are stale, and disk space is
/// short.
const STALE_PART: u64 = 64;
/// With replicated logs, a segment is ended only if it has this many bytes of garbage. Kept entries
/// can delay its removal for long, and each further segment takes a block of the disk.
const MIN_GARBAGE_WITH_ENTRIES: u64 = 4 << 10;
/// How often a write makes space, if compaction on another thread takes that space each time.
const ATTEMPTS: u32 = 4;
/// Interval at which a write that waits for room measures the disk.
const ROOM_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The result of a pass over the segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pass {
    /// There is enough space.
    Enough,
    /// No segment is left to rewrite.
    Over,
    /// A reader or other maintenance prevents progress. More copies would only use up the reserve.
    Blocked,
}

impl Compactor {
    /// Runs `write`. If the disk is too full, and `claim` may use reserved space or the store
    /// saves space, compacts the log and tries again.
    ///
    /// # Errors
    /// Those of `write`.
    pub fn with_space<T>(
        &self,
        claim: impl FnOnce() -> Claim,
        mut write: impl FnMut() -> Result<T>,
    ) -> Result<T> {
        match write() {
            Err(Error::DiskFull { .. }) if claim() > Claim::Growth => self.compact_and_write(write),
            Err(Error::DiskFull { .. }) if self.saves_space() => self.compact_and_grow(write),
            written => written,
        }
    }

    /// The caller's writers should wait before the disk is full. This is for the writes that were
    /// on their way, or whose space compaction has taken for its copies.
    #[cold]
    fn compact_and_grow<T>(&self, mut write: impl FnMut() -> Result<T>) -> Result<T> {
        let mut attempts = 1;
        loop {
            let pass = self.make_space(Effort::ForWrites, || !self.lacks_space())?;
            match write() {
                Err(Error::DiskFull { .. }) if pass != Pass::Blocked && attempts < ATTEMPTS => {}
                written => return written,
            }
            attempts += 1;
        }
    }

    /// Frees space if the disk is nearly full. A store that saves space also keeps some for its
    /// next checkpoint: without one, opening needs memory for all tombstones in the log.
    pub fn keep_space(&self) {
        // Applying a replicated entry creates garbage without extending a segment.
        self.segments.reserve.divide(self.segments.shares(0));
        let is_backlogged = || self.segments.reserve.fullness() == Fullness::Backlogged;
        if is_backlogged() {
            // Writers are waiting. After a failure, this is tried again in the next round.
            let _ = self.make_space(Effort::ForRemoves, || !is_backlogged());
        }
        let mut wanted = 0;
        if self.saves_space() {
            self.segments.fit_to_volume();
            wanted = self.checkpointer.expected_length();
        } else {
            self.segments.lift_size_limit();
        }
        let free = || self.segments.disk.free_space(self.segments.names.folder());
        let is_enough =
            || !self.lacks_space() && (wanted == 0 || free().is_ok_and(|free| free >= wanted));
        if !is_enough() {
            // Tried again in the next round.
            let _ = self.make_space(Effort::ForWrites, is_enough);
        }
    }

    /// Whether compaction, or other work that excludes it, is in progress.
    pub fn is_running(&self) -> bool {
        self.maintenance.try_lock().is_none()
    }

    /// Blocks until the maintenance thread has made room for a write of `bytes`, until it has nothing
    /// left to free, or until the request expires.
    pub fn await_room(&self, claim: Claim, bytes: u64) {
        let reserve = &self.segments.reserve;
        let deadline = self.segments.disk.monotonic() + REQUEST_TIMEOUT;
        // The number of polls is limited as well, because the clock of a simulated disk may stand still.
        for _ in 0..REQUEST_TIMEOUT.as_millis() / ROOM_POLL_INTERVAL.as_millis() {
            reserve.divide(self.segments.shares(0));
            // A running compaction holds space for its copies even if there is little garbage.
            let may_free = reserve.is_worth_compacting() || self.is_running();
            let is_needed = reserve.current_room().needs_compaction(claim, bytes);
            let has_expired = self.segments.disk.monotonic() >= deadline;
            if !may_free || !is_needed || has_expired || self.signals.is_stopping() {
                return;
            }
            if reserve.fullness() != Fullness::Backlogged {
                reserve.request(claim, bytes);
                self.signals.wake_maintenance();
            }
            std::thread::sleep(ROOM_POLL_INTERVAL);
        }
    }

    /// Compacts the log until `write` succeeds, or until there is nothing left to free.
    #[cold]
    fn compact_and_write<T>(&self, mut write: impl FnMut() -> Result<T>) -> Result<T> {
        let reserve = &self.segments.reserve;
        let mut attempts = 1;
        loop {
            let mut outcome = None;
            let pass = self.make_space(Effort::ForRemoves, || {
                outcome = Some(write()).filter(|it| !matches!(it, Err(Error::DiskFull { .. })));
                outcome.is_some()
            })?;
            if let Some(outcome) = outcome {
                return outcome;
            }
            let releases = reserve.releases_for_compaction();
            if pass != Pass::Blocked {
                // Another thread may have rewritten the last stale segment.
                self.await_removed_files();
            }
            let written = write();
            let has_lost_space = matches!(written, Err(Error::DiskFull { .. }))
                && reserve.releases_for_compaction() != releases;
            if !has_lost_space || pass == Pass::Blocked || attempts == ATTEMPTS {
                return written;
            }
            attempts += 1;
        }
    }

    /// Rewrites segments until `is_enough`, starting with the most stale ones. The reserve grows
    /// back at the same time.
    ///
    /// # Errors
    /// As [`run_background`](Compactor::run_background), but without errors for a full disk.
    pub fn make_space(&self, effort: Effort, mut is_enough: impl FnMut() -> bool) -> Result<Pass> {
        let mut is_done = || {
            // If there is too little space, this is tried again later.
            let _ = self.segments.restore_reserve(0);
            is_enough()
        };
        if is_done() {
            return Ok(Pass::Enough);
        }
        if self.segments.snapshots.exist() {
            // Writes are more important.
            self.segments.snapshots.end_all();
            self.segments.delete_unneeded();
            let is_freed = self.await_removed_files();
            if is_done() {
                return Ok(Pass::Enough);
            }
            if !is_freed {
                return Ok(Pass::Blocked);
            }
        }
        // Most displaced records are stale.
        let _ = blind::verify_all(&self.segments, &self.contents.keyspaces);
        let Some(mut survivors) = self.maintenance.lock_soon() else { return Ok(Pass::Blocked) };
        self.count_originals_as_stale();
        if self.is_futile(effort) {
            return Ok(Pass::Over);
        }
        self.end_stale_segments(&mut survivors, |segment: &Segment| {
            let usage = segment.usage();
            let garbage = usage.stale + usage.tombstones;
            match effort {
                _ if self.replicas.in_use() && garbage < MIN_GARBAGE_WITH_ENTRIES => false,
                Effort::ForRemoves => garbage > 0,
                _ => garbage * STALE_PART > segment.records_length(),
            }
        })?;
        drop(survivors);
        if self.replicas.in_use() {
            LockedLogs::new(&self.contents, self.log_end.lock(), &self.replicas).keep_states();
            // No segment of the log may be rewritten until the newest states are durable, and nothing
            // else syncs them while writes are refused or waiting.
            self.syncer.sync()?;
        }
        // The second pass can drop tombstones that were needed for older segments.
        for _ in 0..2 {
            let pass = self.rewrite_until(effort, &mut is_done)?;
            if pass != Pass::Over {
                return Ok(pass);
            }
            let Some(mut survivors) = self.maintenance.lock_soon() else {
                return Ok(Pass::Blocked);
            };
            survivors.seal(&self.segments)?;
        }
        Ok(Pass::Over)
    }

    /// Whether so little garbage is left that a write which does not fit now would not fit after
    /// compaction either. Without this check, each such write would rewrite much of the log.
    fn is_futile(&self, effort: Effort) -> bool {
        self.segments.reserve.divide(self.segments.shares(0));
        effort == Effort::ForRemoves && !self.segments.reserve.is_worth_compacting()
    }

    /// The space of a deleted file is freed after its last reader has left. First wait for readers
    /// of the segment, then for readers of the file.
    pub(super) fn free_removed_files(&self) {
        self.free_after(reclaim::wait_for_readers);
    }

    /// As `free_removed_files`, but also waits for slow readers. Returns whether they have left.
    pub(super) fn await_removed_files(&self) -> bool {
        !self.signals.is_stopping() && self.free_after(reclaim::wait_for_slow_readers)
    }

    fn free_after(&self, wait_for_readers: fn() -> bool) -> bool {
        if !wait_for_readers() {
            return false;
        }
        self.segments.release_retired();
        wait_for_readers()
    }

    /// Whether there is ample space for a rewrite that is not needed to free any.
    pub(super) fn has_space_to_copy(&self, segment: &Segment) -> bool {
        let free = self.segments.disk.free_space(self.segments.names.folder());
        !self.lacks_space() && free.is_ok_and(|free| free / 2 >= segment.end())
    }

    fn rewrite_until(&self, effort: Effort, is_done: &mut impl FnMut() -> bool) -> Result<Pass> {
        let newest = self.segments.all().last().map(|segment| segment.id);
        let mut too_large = Vec::new();
        while !self.signals.is_stopping() {
            let Some(mut survivors) = self.maintenance.lock_soon() else {
                return Ok(Pass::Blocked);
            };
            if self.is_futile(effort) {
                break;
            }
            let survey = Survey::of(&self.segments).without(&too_large);
            let Some(victim) = survey.choose(self, survivors.output(), effort, newest) else {
                break;
            };
            match survivors.compact(self, &victim, effort, &mut Compacted::default()) {
                Err(Error::DiskFull { .. }) => too_large.push(victim.segment.id),
                compacted => compacted?,
            }
            drop((survey, victim, survivors));
            let is_freed = self.await_removed_files();
            if is_done() {
                return Ok(Pass::Enough);
            }
            if !is_freed {
                return Ok(Pass::Blocked);
            }
        }
        Ok(Pass::Over)
    }
}
