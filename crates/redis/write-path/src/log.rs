//! What a write queue needs from its log: it accepts batches in order, and reports when they have
//! completed.

use std::sync::Arc;

use aryavarth::{Fullness, WriteBatch};
use aryavarth_topology::{Backpressure, Chain};

use super::{BatchError, BatchNumber};

/// A batch as proposed to the log.
pub struct Proposed {
    /// Its place in the order of the queue.
    pub number: BatchNumber,
    /// Its effects. Never empty.
    pub batch: Arc<WriteBatch>,
    /// The chain of batches from which it was computed. Logs that can refuse batches need it.
    pub chain: Chain,
    /// The state of the disk under which its commands were accepted.
    pub fullness: Fullness,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Accepted {
    /// The batch is applied, and as durable as the policy requires.
    Committed,
    /// The log reports the result later, by [`WriteQueue::completed`](super::WriteQueue::completed)
    /// or [`WriteQueue::failed`](super::WriteQueue::failed).
    InFlight,
}

/// Which batch numbers a log must receive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Only those of accepted batches.
    WithGaps,
    /// Every number. Refused batches are reported by `complete_after`.
    WithoutGaps,
}

/// Makes the batches of a queue durable, and applies them.
///
/// Called while the queue is locked. So it must not call the queue before it returns.
pub trait Log: Send + Sync {
    /// Accepts the next batch. Batches complete in order.
    ///
    /// # Errors
    /// Why the batch was refused. Nothing of it was written, unless the error says that this is
    /// unknown.
    fn propose(&self, batch: &Arc<Proposed>) -> Result<Accepted, BatchError>;

    /// Completes `number`, a refused batch, after the batches in flight before it.
    fn complete_after(&self, number: BatchNumber);

    /// The limits for writes, if other replicas apply them slowly.
    fn backpressure(&self) -> Option<Backpressure> {
        None
    }

    /// How full the disks are on which the batches are stored.
    fn fullness(&self) -> Fullness {
        Fullness::Ample
    }

    fn order(&self) -> Order {
        Order::WithGaps
    }

    /// Maximum number of batches in flight; `None` for no limit. Further writes are gathered until
    /// a batch completes.
    fn window(&self) -> Option<usize> {
        None
    }
}
