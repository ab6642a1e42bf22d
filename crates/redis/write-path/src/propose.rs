//! Decides when to propose the open batch to the log and when to wait for more writes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use aryavarth::{Operation, SpaceClaim, WriteBatch, WriteEffect, group_commit_delay};
use aryavarth_base::clock;
use aryavarth_topology::reserved::change_stream_head_key;
use aryavarth_topology::{CHANGES, ShardId, log_group};

use super::{
    BatchAnnotation, BatchError, BatchId, ChainState, CompletedBatches, Gathering, InFlight,
    ProposalStatus, ProposedBatch, QueueState, WakeReason, WriteFault,
};

/// Number of effects at which the open batch is proposed, even if more commands are waiting.
const MAX_BATCH_EFFECTS: usize = 8192;
/// Size in bytes at which the open batch is proposed, even if more commands are waiting.
const MAX_BATCH_BYTES: u64 = 2 << 20;
/// Number of in-memory copies of each replication command: one in a `BatchAnnotation`, one in a
/// change stream record, and one in the batch.
const DESCRIPTION_COPIES: u64 = 3;
/// A queue temporarily stops accepting writes once this many bytes are in flight. This bounds
/// memory usage, because writes stay in memory until their batch completes.
const MAX_IN_FLIGHT: u64 = 256 << 20;
/// After a batch is rejected, each command is proposed in a separate batch for this long, because a
/// single command may have caused the rejection.
const SINGLE_COMMAND_PERIOD: Duration = Duration::from_secs(1);

impl QueueState {
    /// Returns whether the open batch must be proposed before more is added to it.
    #[inline(always)]
    pub fn is_open_batch_full(&self) -> bool {
        let (operations, bytes) = self.open_batch_size();
        let bytes = bytes + DESCRIPTION_COPIES * self.open.described as u64;
        let is_large = operations >= MAX_BATCH_EFFECTS || bytes >= MAX_BATCH_BYTES;
        operations > 0 && (is_large || self.batches_single_commands())
    }

    #[inline]
    fn batches_single_commands(&self) -> bool {
        self.is_disk_full()
            || self.single_until > Duration::ZERO && clock::monotonic_now() < self.single_until
    }

    /// Returns whether too much is in flight to accept more writes. `memory_allowance` returns this
    /// queue's memory allowance in bytes.
    #[inline]
    pub fn is_full(&mut self, memory_allowance: impl FnOnce() -> usize) -> bool {
        self.should_throttle()
            || self.must_wait_for_disk_space()
            || (self.bytes_in_flight >= MAX_BATCH_BYTES
                && self.bytes_in_flight >= MAX_IN_FLIGHT.min(memory_allowance() as u64))
    }

    /// Proposes the open batch unless it is worth waiting for more writes. A batch that is held
    /// back is proposed when the next batch completes, or at the deadline returned by
    /// [`WriteQueue::on_batches_completed`](super::WriteQueue::on_batches_completed).
    pub fn flush(&mut self) {
        if !self.open.batch.is_empty() && self.is_due() {
            self.propose_open_batch();
        }
    }

    /// Returns whether the open batch should be proposed now.
    fn is_due(&self) -> bool {
        let Some(window) = self.log.window() else { return true };
        let gathered = self.open.batch.len();
        match self.in_flight.back() {
            Some(_) if self.is_under_backpressure() => false,
            // If the open batch is smaller than the last batch in flight, let it keep collecting
            // writes until that batch completes.
            Some(last) => self.in_flight.len() < window && gathered >= last.operations,
            None => {
                let Gathering { expected, until } = self.gathering;
                gathered >= expected || clock::monotonic_now() >= until
            }
        }
    }

    /// Decides when to propose the open batch, now that earlier batches have completed. Either
    /// proposes it immediately, or returns a deadline until which it should collect more writes.
    pub(super) fn schedule_next_proposal(
        &mut self,
        completed: &CompletedBatches,
    ) -> Option<Duration> {
        self.log.window()?;
        if let Some(until) = self.update_backpressure(completed) {
            self.gathering = Gathering { expected: usize::MAX, until };
            return Some(until);
        }
        if self.in_flight.is_empty() && completed.operations > 1 {
            let now = clock::monotonic_now();
            let timeout = group_commit_delay(now.saturating_sub(completed.proposed_at));
            let expected = self.open.batch.len() + completed.operations;
            self.gathering = Gathering { expected, until: now + timeout };
            return Some(self.gathering.until);
        }
        // Clear any earlier group commit deadline, because it will no longer be checked.
        self.gathering = Gathering::default();
        self.flush();
        None
    }

    /// Proposes the open batch. Call this between commands, and do not hold a store reader. If the
    /// disk is full, this method first frees space, which requires waiting for all readers to
    /// finish.
    pub fn propose_now(&mut self) {
        self.propose_open_batch();
    }

    /// Proposes the open batch immediately to make room for a large command. As with
    /// [`propose_now`](QueueState::propose_now), the caller must not hold a store reader.
    ///
    /// # Errors
    /// Fails if the log rejects the batch, whose effects are then discarded.
    pub fn flush_for_large_command(&mut self) -> Result<(), BatchError> {
        if self.open.batch.is_empty() {
            return Ok(());
        }
        let number = self.open.number;
        self.propose_open_batch();
        // This reports an error only if the log rejected the batch immediately. A batch that is in
        // flight cannot fail while the queue is locked.
        self.outcomes.batch_error(number).map_or(Ok(()), Err)
    }

    /// Proposes the open batch, followed by a non-empty `batch` that was built outside this queue.
    pub fn propose(&mut self, batch: WriteBatch) -> BatchId {
        self.propose_with_annotations(batch, Vec::new())
    }

    /// Like [`propose`](QueueState::propose), with notifications to send once the batch commits.
    pub fn propose_with_annotations(
        &mut self,
        batch: WriteBatch,
        notes: Vec<BatchAnnotation>,
    ) -> BatchId {
        if !self.open.batch.is_empty() {
            self.propose_open_batch();
        }
        self.clear_cached_disk_state();
        self.trigger_watches(&batch);
        for note in &notes {
            if let BatchAnnotation::Changed { keyspace, key } = note {
                self.notify_key_written(*keyspace, key, WakeReason::Any);
            }
        }
        self.spare.push(std::mem::replace(&mut self.open.batch, batch));
        self.open.notes.extend(notes);
        self.elements.index_external_batch(&self.open);
        let proposed = self.open_batch_id();
        self.propose_open_batch();
        proposed
    }

    pub(super) fn propose_open_batch(&mut self) {
        let number = self.open.number;
        let spare = self.spare.pop().unwrap_or_default();
        let mut batch = std::mem::replace(&mut self.open.batch, spare);
        let mut overlay = std::mem::take(&mut self.open.overlay);
        let notes = std::mem::take(&mut self.open.notes);
        self.open.number = number.next();
        self.watches.finalize_triggered_watches();
        let fullness = self.take_disk_state();
        let claim = batch.space_claim();
        (self.open.fixed, self.open.before_request, self.open.described) = (0, 0, 0);
        if self.chain_state == ChainState::Broken {
            self.invalidate_batch_readers(&batch);
            return self.reject_batch(number, BatchError::NotLed);
        }
        let operations = batch.len();
        let shard = self.queue_id.shard();
        if let Some(recorder) = self.observed.recorder.get() {
            let in_flight = head_in_flight(&self.in_flight, shard);
            recorder.record(shard, in_flight, &mut batch, &notes);
            if batch.len() > operations
                && batch.operation(batch.len() - 1).keyspace != CHANGES.number
            {
                // The batch's last operation was moved behind the change stream records that were
                // just added, so any saved operation indexes are now stale.
                overlay.clear();
                self.elements.invalidate_key_order();
            }
        }
        let has_records = batch.len() > operations;
        self.observed.stamper.get().iter().for_each(|stamper| stamper.stamp(&mut batch));
        // Change stream records add live data to the store, so a batch that contains them must not
        // use the reserved disk space.
        batch.set_space_claim(if has_records { SpaceClaim::Growth } else { claim });
        let chain = self.chain;
        let wrap = |batch: WriteBatch| {
            let may_wait_for_compaction = self.disk.may_wait_for_compaction(&batch);
            let batch = Arc::new(batch);
            Arc::new(ProposedBatch { number, batch, chain, fullness, may_wait_for_compaction })
        };
        let mut claim_without_records = has_records.then_some(claim);
        let mut proposed = wrap(batch);
        let mut accepted = self.offer_to_log(&proposed);
        if accepted == Err(BatchError::DiskFull)
            && let Some(claim) = claim_without_records.take()
            && let Some(own) = without_records(&proposed.batch, operations, shard, claim)
        {
            proposed = wrap(own);
            accepted = self.offer_to_log(&proposed);
            if accepted.is_ok() {
                log_group!(WARN, shard, "change stream interrupted: disk full");
            }
        }
        if let Some(stamper) = self.observed.stamper.get() {
            stamper.proposed(accepted.as_ref().map(drop));
        }
        match accepted {
            Ok(ProposalStatus::Committed) => {
                self.trouble = WriteFault::None;
                self.observed.send_to_replication_feed(&proposed.batch, &notes);
                self.outcomes.complete_up_to(number);
                if self.observed.should_notify(&notes) {
                    self.observed.notify_committed(&proposed.batch, &notes);
                }
                self.elements.remove_completed_batch(&proposed.batch, number);
                self.recycle_batch_buffers(proposed, overlay);
            }
            Ok(status @ (ProposalStatus::InFlight | ProposalStatus::Deferred)) => {
                self.trouble = WriteFault::None;
                let proposed_at = clock::monotonic_now();
                self.bytes_in_flight += proposed.batch.bytes();
                let is_deferred = status == ProposalStatus::Deferred;
                let flying = InFlight {
                    proposed,
                    overlay,
                    notes,
                    operations,
                    proposed_at,
                    is_deferred,
                    claim_without_records,
                };
                self.in_flight.push_back(flying);
            }
            Err(error) => self.fail_proposal(&proposed, error),
        }
    }

    /// Fails a batch that the log did not take, either when it was first proposed or on a retry.
    pub(super) fn fail_proposal(&mut self, proposed: &ProposedBatch, error: BatchError) {
        if matches!(error, BatchError::Io(_) | BatchError::DiskFull) {
            self.single_until = clock::monotonic_now() + SINGLE_COMMAND_PERIOD;
        }
        self.invalidate_batch_readers(&proposed.batch);
        self.reject_batch(proposed.number, error);
    }

    /// Triggers the watches on all keys of a batch.
    pub(super) fn trigger_watches(&mut self, batch: &WriteBatch) {
        let touched =
            |it: Operation<'_>| self.notify_key_written(it.keyspace, it.key, WakeReason::Any);
        batch.operations().for_each(touched);
    }
}

/// Returns the newest in-flight write to the record that marks the end of the change stream. Only
/// the last three operations of each batch are searched, because at most two operations can follow
/// that write.
fn head_in_flight(in_flight: &VecDeque<InFlight>, shard: ShardId) -> Option<WriteEffect<'_>> {
    in_flight.iter().rev().find_map(|flying| {
        let batch = &flying.proposed.batch;
        let mut last = (0..batch.len()).rev().take(3).map(|number| batch.operation(number));
        // Check the key as well as the keyspace, because the change stream's keyspace also holds
        // other keys, such as the backup history.
        last.find(|it| it.keyspace == CHANGES.number && it.key == change_stream_head_key(shard))
            .map(|it| it.effect)
    })
}

/// Returns a copy of the batch without its change stream records, so that it can still be written
/// on a full disk. Returns `None` if `claim` would not allow the write anyway.
///
/// The copy keeps the first `operations` operations and deletes the change stream's head record, so
/// that consumers see a gap in the stream.
pub(super) fn without_records(
    batch: &WriteBatch,
    operations: usize,
    shard: ShardId,
    claim: SpaceClaim,
) -> Option<WriteBatch> {
    let has_keys = batch.operations().take(operations).any(|it| it.keyspace != CHANGES.number);
    // Truncating the batch only works if the change records are at its end. They are not if the
    // recorder has moved a very long value after them.
    let is_in_order = batch.operation(batch.len() - 1).keyspace == CHANGES.number;
    (claim > SpaceClaim::Growth && has_keys && is_in_order).then(|| {
        let mut own = batch.clone();
        own.truncate(operations);
        own.in_keyspace(CHANGES.number).remove(change_stream_head_key(shard));
        own.set_space_claim(claim);
        own
    })
}
