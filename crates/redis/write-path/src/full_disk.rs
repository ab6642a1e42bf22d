//! How a write queue behaves while its disk is full.
//!
//! The store reserves some disk space, and each batch has a [`SpaceClaim`](aryavarth::SpaceClaim)
//! on that reserve, which is the weakest claim among its commands. On a full disk, a queue changes
//! its behavior in four ways:
//!
//! - Each command gets its own batch. Otherwise, a rejected `SET` would also fail another client's
//!   `LPOP`, and many small removals could together exceed the reserve.
//! - A replicated log keeps only a few bytes in flight, because replicas report the state of their
//!   disks only after appending an entry.
//! - No command is accepted while garbage occupies the reserve or much of the log. This lets the
//!   batches in flight complete, so that compaction can rewrite their segments.
//! - A replicated log may *defer* a batch that fits only after compaction. The queue keeps that
//!   batch as if it were in flight, and accepts no commands until the log has taken it. No thread
//!   blocks and the queue stays unlocked, so reads continue.

use std::sync::Arc;
use std::time::Duration;

use aryavarth::{DiskFullness, WriteBatch};
use aryavarth_base::clock;
use aryavarth_topology::{CHANGES, log_group};

use super::propose::without_records;
use super::{BatchError, ChainState, ProposalStatus, ProposedBatch, QueueState};

/// Maximum time that writes wait for compaction to restore the disk reserve.
const MAX_COMPACTION_WAIT: Duration = Duration::from_secs(10);
/// When the disk is full, a write queue stops accepting commands once this many bytes are in flight
/// to the replicas.
const MAX_IN_FLIGHT: u64 = 32 << 10;

/// A write queue's cached view of how full its disk is.
#[derive(Default)]
pub(crate) struct DiskState {
    /// How full the disk was when the open batch accepted its first command. The same value is used
    /// for all later commands in the batch.
    of_open_batch: Option<DiskFullness>,
    /// Monotonic timestamp at which writes started waiting for compaction.
    backlogged_since: Option<Duration>,
    /// The size in bytes of the last batch whose wait for compaction timed out, and the monotonic
    /// timestamp of that timeout.
    last_timeout: Option<(u64, Duration)>,
}

impl DiskState {
    /// Returns whether `batch` may wait for compaction to free disk space. If another batch
    /// recently timed out while waiting, only batches of less than half its size may wait.
    /// Otherwise, a client that keeps retrying a large write could block all other writes.
    pub(super) fn may_wait_for_compaction(&self, batch: &WriteBatch) -> bool {
        self.last_timeout.is_none_or(|(bytes, at)| {
            batch.bytes() < bytes / 2 || clock::monotonic_now() >= at + MAX_COMPACTION_WAIT
        })
    }
}

impl QueueState {
    #[inline]
    fn has_deferred_batches(&self) -> bool {
        self.in_flight.back().is_some_and(|batch| batch.is_deferred)
    }

    /// Proposes a new batch to the log, or defers it if it would overtake a deferred batch.
    pub(super) fn offer_to_log(
        &self,
        proposed: &Arc<ProposedBatch>,
    ) -> Result<ProposalStatus, BatchError> {
        if self.has_deferred_batches() {
            return Ok(ProposalStatus::Deferred);
        }
        self.log.propose(proposed)
    }

    /// Proposes the deferred batches again. If one of them is rejected or has waited too long, the
    /// later ones fail with it, because they may depend on its effects.
    pub(super) fn retry_deferred_batches_at(&mut self, now: Duration) {
        let mut outcome = self.propose_deferred_batches(now);
        if outcome == Err(BatchError::DiskFull) && self.drop_deferred_change_records().is_some() {
            outcome = self.propose_deferred_batches(now);
            if outcome.is_ok() {
                let shard = self.queue_id.shard();
                log_group!(WARN, shard, "change stream interrupted: disk full");
            }
        }
        let Err(error) = outcome else { return };
        self.chain_state = ChainState::Broken;
        while let Some(batch) = self.in_flight.iter_mut().find(|batch| batch.is_deferred) {
            batch.is_deferred = false;
            let proposed = Arc::clone(&batch.proposed);
            self.fail_proposal(&proposed, error.clone());
        }
    }

    /// Removes the change stream records from the first deferred batch, so that the batch may use
    /// the reserved disk space. Returns `None` if that would not help. Also returns `None` if a
    /// later batch has change stream records, because those would hide the gap from consumers.
    fn drop_deferred_change_records(&mut self) -> Option<()> {
        let mut deferred = self.in_flight.iter_mut().filter(|batch| batch.is_deferred);
        let first = deferred.next()?;
        let claim = first.claim_without_records.take()?;
        let writes_stream =
            |batch: &WriteBatch| batch.operations().any(|it| it.keyspace == CHANGES.number);
        if deferred.any(|later| writes_stream(&later.proposed.batch)) {
            return None;
        }
        let shard = self.queue_id.shard();
        let batch = without_records(&first.proposed.batch, first.operations, shard, claim)?;
        self.bytes_in_flight = self.bytes_in_flight - first.proposed.batch.bytes() + batch.bytes();
        first.proposed = Arc::new(ProposedBatch { batch: Arc::new(batch), ..*first.proposed });
        first.overlay.clear();
        Some(())
    }

    fn propose_deferred_batches(&mut self, now: Duration) -> Result<(), BatchError> {
        for batch in self.in_flight.iter_mut().filter(|batch| batch.is_deferred) {
            if self.chain_state == ChainState::Broken {
                return Err(BatchError::NotLed);
            }
            match self.log.propose(&batch.proposed)? {
                ProposalStatus::InFlight => batch.is_deferred = false,
                ProposalStatus::Deferred if now < batch.proposed_at + MAX_COMPACTION_WAIT => break,
                ProposalStatus::Deferred => {
                    self.disk.last_timeout = Some((batch.proposed.batch.bytes(), now));
                    return Err(BatchError::DiskFull);
                }
                ProposalStatus::Committed => unreachable!("a log that defers commits later"),
            }
        }
        Ok(())
    }

    /// Returns how full the log's disk is. Reports `Exhausted` once writes have waited too long for
    /// compaction. Compaction may be unable to free anything in that case, so the remaining
    /// reserved space is kept for removals.
    fn check_disk(&mut self) -> DiskFullness {
        let fullness = self.log.fullness();
        if fullness != DiskFullness::Backlogged {
            self.disk.backlogged_since = None;
            return fullness;
        }
        let now = clock::monotonic_now();
        let since = *self.disk.backlogged_since.get_or_insert(now);
        if now < since + MAX_COMPACTION_WAIT { fullness } else { DiskFullness::Exhausted }
    }

    /// Returns whether bulk work that proposes its own batches must wait for compaction to catch
    /// up.
    pub fn must_wait_for_compaction(&mut self) -> bool {
        self.has_deferred_batches() || self.check_disk() == DiskFullness::Backlogged
    }

    /// Returns whether the next command must wait because the disk is full.
    #[inline]
    pub(super) fn must_wait_for_disk_space(&mut self) -> bool {
        if self.has_deferred_batches() {
            return true;
        }
        // Background work may have started the open batch without checking the disk.
        let needs_check = matches!(self.disk.of_open_batch, None | Some(DiskFullness::Backlogged));
        if self.open.batch.is_empty() || needs_check {
            self.disk.of_open_batch = Some(self.check_disk());
        }
        self.is_disk_full()
            && (self.disk.of_open_batch == Some(DiskFullness::Backlogged)
                || self.log.window().is_some() && self.bytes_in_flight >= MAX_IN_FLIGHT)
    }

    /// Returns whether the disk was full or almost full when the open batch was started.
    #[inline]
    pub(super) fn is_disk_full(&self) -> bool {
        self.disk.of_open_batch >= Some(DiskFullness::Tight)
    }

    /// Clears the cached disk state when the open batch is replaced by one that was built
    /// elsewhere.
    pub(super) fn clear_cached_disk_state(&mut self) {
        self.disk.of_open_batch = None;
    }

    /// Returns the disk fullness recorded for the open batch and clears it, or checks the disk if
    /// none was recorded. This is called when the batch is proposed.
    pub(super) fn take_disk_state(&mut self) -> DiskFullness {
        self.disk.of_open_batch.take().unwrap_or_else(|| self.check_disk())
    }
}

#[cfg(test)]
mod tests {
    use aryavarth::{KeyspaceNumber, SpaceClaim, Term, WriteEffect};
    use aryavarth_topology::ShardId;
    use parking_lot::Mutex;

    use super::*;
    use crate::{
        BatchAnnotation, BatchNumber, ChangeRecorder, Log, QueueId, TermReadiness, WriteQueue,
    };

    /// A test log that accepts a limited number of batches and defers the rest. It never has room
    /// for a batch with change stream records.
    #[derive(Default)]
    struct SmallLog {
        capacity: Mutex<usize>,
        accepted: Mutex<Vec<u64>>,
        skipped: Mutex<Vec<u64>>,
    }

    impl Log for SmallLog {
        fn propose(&self, batch: &Arc<ProposedBatch>) -> Result<ProposalStatus, BatchError> {
            let mut accepted = self.accepted.lock();
            if accepted.len() == *self.capacity.lock()
                || batch.batch.operations().any(|it| it.key == b"record")
            {
                let status = batch.may_wait_for_compaction.then_some(ProposalStatus::Deferred);
                return status.ok_or(BatchError::DiskFull);
            }
            accepted.push(batch.number.0);
            Ok(ProposalStatus::InFlight)
        }

        fn complete_after(&self, number: BatchNumber) {
            self.skipped.lock().push(number.0);
        }
    }

    fn queue_with_deferred_batch() -> (WriteQueue, Arc<SmallLog>) {
        let log = Arc::new(SmallLog::default());
        let queue = WriteQueue::new(QueueId::FIRST, Arc::<SmallLog>::clone(&log), Arc::default());
        propose_removal(&queue).unwrap();
        (queue, log)
    }

    fn propose_removal(queue: &WriteQueue) -> Result<(), BatchError> {
        let mut state = queue.lock();
        state.stage_write(KeyspaceNumber::DEFAULT, b"key", WriteEffect::Remove);
        state.flush_for_large_command()
    }

    #[test]
    fn deferred_batches_hold_back_commands_and_reach_the_log_in_order() {
        let (queue, log) = queue_with_deferred_batch();
        *log.capacity.lock() = 1;
        propose_removal(&queue).unwrap();
        queue.retry_deferred_batches();
        assert!(queue.lock().must_wait_for_disk_space());
        *log.capacity.lock() = 2;
        queue.retry_deferred_batches();
        assert_eq!(*log.accepted.lock(), [1, 2]);
        assert!(!queue.lock().must_wait_for_disk_space());
    }

    struct Recorder;

    impl ChangeRecorder for Recorder {
        fn record(
            &self,
            _: ShardId,
            _: Option<WriteEffect<'_>>,
            batch: &mut WriteBatch,
            _: &[BatchAnnotation],
        ) {
            batch.in_keyspace(CHANGES.number).set("record", "DEL key");
        }

        fn committed(&self) {}
    }

    #[test]
    fn a_deferred_removal_drops_its_change_records_unless_a_later_batch_would_hide_the_gap() {
        for (batches, error) in [(1, None), (2, Some(BatchError::DiskFull))] {
            let log = Arc::new(SmallLog { capacity: Mutex::new(2), ..SmallLog::default() });
            let queue = WriteQueue::new(QueueId::FIRST, log, Arc::default());
            assert!(queue.lock().observed.recorder.set(Arc::new(Recorder)).is_ok());
            for _ in 0..batches {
                let mut batch = WriteBatch::new();
                batch.remove("key");
                batch.set_space_claim(SpaceClaim::Remove);
                queue.lock().propose(batch);
            }
            queue.lock().retry_deferred_batches_at(clock::monotonic_now() + MAX_COMPACTION_WAIT);
            assert!(!queue.lock().has_deferred_batches());
            queue.on_batches_completed(BatchNumber(batches));
            assert_eq!(queue.batch_outcomes().batch_error(BatchNumber::FIRST), error);
            assert_eq!(queue.lock().bytes_in_flight, 0);
        }
    }

    #[test]
    fn a_small_batch_still_waits_after_a_large_one_has_timed_out() {
        let queue = WriteQueue::new(QueueId::FIRST, Arc::new(SmallLog::default()), Arc::default());
        queue.lock().stage_write(KeyspaceNumber::DEFAULT, &[0; 500], WriteEffect::Remove);
        queue.flush();
        queue.lock().retry_deferred_batches_at(clock::monotonic_now() + MAX_COMPACTION_WAIT);
        assert!(queue.lock().single_until > Duration::ZERO);
        queue.on_batches_completed(BatchNumber::FIRST);
        assert_eq!(queue.lock().begin_term(Term(0)), TermReadiness::Ready);
        assert_eq!(propose_removal(&queue), Ok(()));
        assert!(queue.lock().has_deferred_batches());
    }

    #[test]
    fn a_batch_that_waits_in_vain_fails_with_its_successors_and_its_retry_does_not_wait() {
        let (queue, log) = queue_with_deferred_batch();
        propose_removal(&queue).unwrap();
        queue.lock().retry_deferred_batches_at(clock::monotonic_now() + MAX_COMPACTION_WAIT);
        assert_eq!(*log.skipped.lock(), [1, 2]);
        assert_eq!(queue.lock().begin_term(Term(0)), TermReadiness::Pending);
        queue.on_batches_completed(BatchNumber(2));
        for number in [1, 2].map(BatchNumber) {
            assert_eq!(queue.batch_outcomes().batch_error(number), Some(BatchError::DiskFull));
        }
        assert_eq!(queue.lock().begin_term(Term(0)), TermReadiness::Ready);
        assert_eq!(propose_removal(&queue), Err(BatchError::DiskFull));
        *log.capacity.lock() = 1;
        assert_eq!(propose_removal(&queue), Ok(()));
    }
}
