//! Commits a transaction: checks that nothing it has read has changed, then appends its writes.

use std::cell::Cell;
use std::sync::MutexGuard;

use super::overlay::{Overlay, OverlayWrite, SharedOverlay};
use super::scan::TransactionScan;
use super::{ReadMode, Transaction, empty_if_dropped};
use crate::error::{Error, Result};
use crate::ids::ValueTag;
use crate::log::append::space_claim_for_batch;
use crate::log::{Appender, Operation, WriteEffect};
use crate::reclaim::pin;
use crate::store::contents::retry_if_file_missing;
use crate::store::core::StoreCore;
use crate::store::transaction::turns::ExclusiveWriteGuard;
use crate::store::write::newest::LatestState;

/// A fingerprint of the log that changes whenever a key is written or removed, but not when a key
/// expires or is moved by compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LogFingerprint {
    appended: u64,
    keyspace_changes: u64,
}

impl LogFingerprint {
    pub fn from_appender(appender: &Appender) -> LogFingerprint {
        LogFingerprint { appended: appender.appended, keyspace_changes: appender.keyspace_changes }
    }
}

type Overlays<'a> = [MutexGuard<'a, Overlay>];

fn operations<'a>(core: &StoreCore, overlays: &'a Overlays<'_>) -> Vec<Operation<'a>> {
    let clock = &core.contents.segments.clock;
    let mut operations = Vec::new();
    for overlay in overlays {
        for (key, write) in overlay.writes() {
            let effect = match write {
                OverlayWrite::Set { value, expires_at } => {
                    let expires_at = expires_at.map(|at| clock.to_expiry_time(at));
                    WriteEffect::Set { value, tag: ValueTag::PLAIN, expires_at }
                }
                OverlayWrite::Remove => WriteEffect::Remove,
                OverlayWrite::InFlight(_) => continue,
            };
            operations.push(Operation { keyspace: overlay.keyspace.number(), key, effect });
        }
    }
    operations
}

impl Transaction {
    /// Validates the transaction's reads and commits its writes. Returns `None` on success, or,
    /// after a conflict, the read mode in which to retry.
    ///
    /// If a full disk invalidates the snapshot, the cause is stored in `disk_full`. If `turn` holds
    /// the guard for exclusive write access, that guard is released before waiting for the sync.
    pub(super) fn commit(
        &self,
        core: &StoreCore,
        turn: &mut Option<ExclusiveWriteGuard<'_>>,
        disk_full: &mut Option<Error>,
    ) -> Result<Option<ReadMode>> {
        // Check the snapshot even if the transaction's closure failed, because an invalidated
        // snapshot may have been the real cause of that failure.
        if self.has_failed || self.source == ReadMode::Snapshot {
            self.snapshot.check_still_valid()?;
        }
        if self.obstacle.is_some() {
            return Ok(self.obstacle);
        }
        let overlays: Vec<_> = self.overlays.values().map(SharedOverlay::lock).collect();
        let operations = if self.has_failed { Vec::new() } else { operations(core, &overlays) };
        if operations.is_empty() {
            *turn = None;
            let has_scanned_in_flight = overlays.iter().any(|overlay| overlay.has_read_in_flight);
            return match self.source {
                ReadMode::Newest => self.confirm(core),
                // Snapshot reads need no validation, but any in-flight writes that were read could
                // still be lost, so wait for them.
                ReadMode::Snapshot if self.has_read_in_flight || has_scanned_in_flight => {
                    core.committer.flush()?;
                    // Check whether the store has failed. If the thread leading the group commit
                    // panicked, the writes were never synced.
                    core.contents.segments.fence.check().map(|()| None)
                }
                ReadMode::Snapshot => Ok(None),
            };
        }
        if turn.is_none() {
            core.writer.turns.wait_for_admission()?;
        }
        let refusal = Cell::new(None);
        let attempt = || {
            let outcome = self.try_to_commit(core, &overlays, &operations, turn);
            if let Err(error @ Error::DiskFull { .. }) = &outcome {
                refusal.set(Some(error.clone()));
            }
            outcome
        };
        let outcome =
            core.compactor.retry_if_disk_full(|| space_claim_for_batch(&operations), attempt);
        *disk_full = refusal.take();
        if matches!(outcome, Ok(None)) {
            // Apply backpressure after committing, because waiting beforehand would cause more
            // conflicts.
            core.compactor.wait_for_write_credit(|| space_claim_for_batch(&operations));
        }
        outcome
    }

    fn try_to_commit(
        &self,
        core: &StoreCore,
        overlays: &Overlays<'_>,
        operations: &[Operation<'_>],
        turn: &mut Option<ExclusiveWriteGuard<'_>>,
    ) -> Result<Option<ReadMode>> {
        core.writer.check_operations(operations)?;
        let guard = pin();
        let seen = core.writer.look_up_previous_records(&guard, operations)?;
        let appender = core.log_end.lock();
        // The store may have been closed while this thread waited.
        core.contents.check_open()?;
        // As a last resort, skip validation and treat the transaction as if it had run at the time
        // of its snapshot. Otherwise a steady stream of expiring keys could prevent it from ever
        // committing.
        let is_exempt = self.ignores_expiry && self.is_undisturbed(&appender);
        if !is_exempt && !self.is_valid(core, overlays, &appender)?.0 {
            return Ok(Some(self.source));
        }
        *turn = None;
        core.writer.write_with_lookup(appender, operations, seen, guard).map(|_| None)
    }

    /// Returns whether this attempt has exclusive write access and nothing has been written since
    /// it began.
    fn is_undisturbed(&self, appender: &Appender) -> bool {
        self.log_state == Some(LogFingerprint::from_appender(appender))
    }

    /// Finishes a transaction that made no writes or range reads, by checking that its reads are
    /// mutually consistent and waiting until they are durable.
    fn confirm(&self, core: &StoreCore) -> Result<Option<ReadMode>> {
        let appender = core.log_end.lock();
        core.contents.check_open()?;
        let (is_valid, may_be_lost) = self.is_valid(core, &[], &appender)?;
        if !is_valid {
            return Ok(Some(self.source));
        }
        if may_be_lost {
            core.committer.wait_for_earlier_commits(appender)?;
        }
        Ok(None)
    }

    /// Validates the read set. Returns whether it is unchanged, and whether it includes in-flight
    /// writes that could still be lost.
    fn is_valid(
        &self,
        core: &StoreCore,
        overlays: &Overlays<'_>,
        appender: &Appender,
    ) -> Result<(bool, bool)> {
        let newest = LatestState::new(&core.contents, appender);
        let check = || {
            for ((keyspace, key), version) in &self.reads {
                let current = empty_if_dropped(newest.get(*keyspace, key))?;
                if current.map(|current| current.sequence) != *version {
                    return Ok(false);
                }
            }
            for overlay in overlays.iter().filter(|overlay| !overlay.scans.is_empty()) {
                // First check whether anything has been written at all. Comparing the ranges alone
                // could report a false conflict, because a record moved by compaction looks like a
                // change.
                let is_unchanged =
                    self.is_undisturbed(appender) || self.are_scans_unchanged(overlay, appender)?;
                if !is_unchanged || self.may_have_expired(overlay) {
                    return Ok(false);
                }
            }
            Ok(true)
        };
        let is_valid = retry_if_file_missing(check)?;
        Ok((is_valid, newest.has_observed_in_flight_write()))
    }

    fn are_scans_unchanged(&self, overlay: &Overlay, appender: &Appender) -> Result<bool> {
        let keyspace = &overlay.keyspace;
        let changed = self.in_flight.differing_keys(&appender.in_flight, keyspace.number());
        for part in TransactionScan::merged_read_ranges(&overlay.scans) {
            if changed.range::<[u8], _>(part.bounds()).next().is_some()
                || !self.snapshot.is_range_unchanged(keyspace, &part)?
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn may_have_expired(&self, overlay: &Overlay) -> bool {
        let clock = &overlay.keyspace.contents().segments.clock;
        // If the wall clock has been adjusted, the saved wall-clock expiry time is unreliable, so
        // assume that the entry has expired.
        let is_exact = clock.wall_time_offset() == self.deviation;
        overlay.first_expiry.is_some_and(|at| !is_exact || self.has_passed(Some(at)))
    }
}
