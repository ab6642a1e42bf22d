//! Retires batches after the log has committed or rejected them.

use std::sync::Arc;

use aryavarth::WriteBatch;
use aryavarth_base::clock;
use aryavarth_topology::ELEMENTS;

use super::overlay::Overlay;
use super::{
    BatchAnnotation, BatchError, BatchNumber, BatchNumbering, CompletedBatches, ProposedBatch,
    QueueState, SPARE, SPARE_BYTES, WriteFault,
};

/// Maximum number of effects reported to the observer while the queue is locked. Larger batches are
/// reported after unlocking, because generating their events under the lock would stall the
/// workers.
const MAX_OBSERVED_UNDER_LOCK: usize = 500;

impl QueueState {
    /// Handles a batch that the log rejected. The batch is marked as failed, and completes after
    /// any earlier batches that are in flight. A log that requires consecutive batch numbers is
    /// told about the skipped number even when nothing is in flight.
    pub(super) fn reject_batch(&mut self, number: BatchNumber, error: BatchError) {
        self.trouble = match &error {
            BatchError::DiskFull => WriteFault::DiskFull { since: clock::monotonic_now() },
            BatchError::Refused(_) | BatchError::Io(_) | BatchError::NotLed => WriteFault::None,
            fenced => WriteFault::Fenced(fenced.clone().into_subsequent_write_error()),
        };
        self.outcomes.fail(number..=number, &error);
        if self.in_flight.is_empty() && self.log.order() == BatchNumbering::WithGaps {
            self.outcomes.complete_up_to(number);
        } else {
            self.log.complete_after(number);
        }
    }

    /// Handles clients that may have seen the writes of a rejected batch: invalidates their
    /// `WATCH`es on its keys, and retries the commands blocked on those keys.
    pub(super) fn invalidate_batch_readers(&mut self, batch: &WriteBatch) {
        if batch.operations().any(|operation| operation.keyspace == ELEMENTS.number) {
            // Element records do not say which key their collection belongs to, so invalidate all
            // watches.
            self.watches.trigger_all_watches();
            self.waiters.mark_all_keys_ready();
        } else {
            self.trigger_watches(batch);
        }
        self.elements.invalidate();
    }

    pub(super) fn retire_batches_up_to(&mut self, number: BatchNumber) -> CompletedBatches {
        let mut completed = CompletedBatches::default();
        while let Some(batch) = self.in_flight.front()
            && batch.proposed.number <= number
        {
            let batch = self.in_flight.pop_front().expect("just seen");
            self.bytes_in_flight -= batch.proposed.batch.bytes();
            completed.operations += batch.operations;
            completed.bytes += batch.proposed.batch.bytes();
            completed.proposed_at = batch.proposed_at;
            let failed = || self.outcomes.batch_error(batch.proposed.number).is_some();
            #[cfg(feature = "simulation")]
            if crate::planted::overlay_is_stale() && failed() {
                self.stale.push(batch);
                continue;
            }
            if self.observed.needs_replication_commands() {
                match self.outcomes.batch_error(batch.proposed.number) {
                    None => {
                        self.observed.send_to_replication_feed(&batch.proposed.batch, &batch.notes)
                    }
                    // The batch may still commit, so report that an unknown change may have
                    // happened.
                    Some(BatchError::Undecided(_)) => {
                        self.observed.send_to_replication_feed(
                            &batch.proposed.batch,
                            &[BatchAnnotation::Undescribed],
                        );
                    }
                    Some(_) => {}
                }
            }
            if self.observed.should_notify(&batch.notes) && !failed() {
                let is_large = batch.proposed.batch.len() > MAX_OBSERVED_UNDER_LOCK;
                if is_large || !completed.unobserved.is_empty() {
                    completed.unobserved.push((Arc::clone(&batch.proposed), batch.notes));
                } else {
                    self.observed.notify_committed(&batch.proposed.batch, &batch.notes);
                }
            }
            self.elements.remove_completed_batch(&batch.proposed.batch, batch.proposed.number);
            if failed() {
                self.elements.open.close_all();
            }
            self.recycle_batch_buffers(batch.proposed, batch.overlay);
        }
        completed
    }

    pub(super) fn recycle_batch_buffers(
        &mut self,
        proposed: Arc<ProposedBatch>,
        mut overlay: Overlay,
    ) {
        if self.spare.len() < SPARE
            && let Some(ProposedBatch { batch, .. }) = Arc::into_inner(proposed)
            && let Some(mut batch) = Arc::into_inner(batch)
            && batch.bytes() <= SPARE_BYTES
        {
            batch.clear();
            self.spare.push(batch);
        }
        if self.open.overlay.is_empty() {
            overlay.clear();
            self.open.overlay = overlay;
        }
    }
}
