//! The interface between a write queue and its log, which accepts batches in order and reports when
//! they complete.

use std::sync::Arc;

use aryavarth::{DiskFullness, WriteBatch};
use aryavarth_topology::{Backpressure, ProposalChain};

use super::{BatchError, BatchNumber};

/// A batch that has been proposed to the log.
pub struct ProposedBatch {
    /// The batch's sequence number within its queue.
    pub number: BatchNumber,
    /// The writes to commit. The batch is never empty.
    pub batch: Arc<WriteBatch>,
    /// Identifies the chain of earlier batches whose writes this batch depends on. If the log
    /// rejects a batch, it uses this to reject the dependent batches too.
    pub chain: ProposalChain,
    /// How full the disk was when the batch's commands were accepted.
    pub fullness: DiskFullness,
    /// Whether the log may defer the batch until compaction has made room for it. Otherwise, the log
    /// must reject a batch that does not fit, without asking compaction for the space.
    pub may_wait_for_compaction: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposalStatus {
    /// The batch has been applied and is as durable as the policy requires.
    Committed,
    /// The log will report the result later, through
    /// [`WriteQueue::on_batches_completed`](super::WriteQueue::on_batches_completed) or
    /// [`WriteQueue::fail_in_flight_batches`](super::WriteQueue::fail_in_flight_batches).
    InFlight,
    /// The log has not taken the batch, because it is waiting for disk space. It will soon call
    /// [`WriteQueue::retry_deferred_batches`](super::WriteQueue::retry_deferred_batches). A log
    /// that defers batches must never return [`Committed`](ProposalStatus::Committed).
    Deferred,
}

/// Whether a log tolerates gaps in the batch numbers that it receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchNumbering {
    /// The log tolerates gaps, so it does not need to be told about rejected batches.
    WithGaps,
    /// The log needs every batch number, so rejected batches are reported through `complete_after`.
    WithoutGaps,
}

/// Makes a queue's batches durable and applies them to the store.
///
/// These methods are called while the queue is locked, so they must not call back into the queue.
pub trait Log: Send + Sync {
    /// Submits the next batch. Batches complete in the order in which they are proposed.
    ///
    /// # Errors
    /// Fails if the batch is rejected. No part of it was written, unless the error says that the
    /// outcome is unknown.
    fn propose(&self, batch: &Arc<ProposedBatch>) -> Result<ProposalStatus, BatchError>;

    /// Completes the rejected batch `number` once all earlier batches in flight have completed.
    fn complete_after(&self, number: BatchNumber);

    /// Returns the limits to impose on writes if other replicas are slow to apply them.
    fn backpressure(&self) -> Option<Backpressure> {
        None
    }

    /// Returns how full the disks that store the batches are.
    fn fullness(&self) -> DiskFullness {
        DiskFullness::Ample
    }

    fn order(&self) -> BatchNumbering {
        BatchNumbering::WithGaps
    }

    /// Returns the maximum number of batches in flight, or `None` for no limit. At the limit,
    /// writes accumulate in the open batch until a batch completes.
    fn window(&self) -> Option<usize> {
        None
    }
}
