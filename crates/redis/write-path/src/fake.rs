//! Fake logs for tests, which complete batches manually.

use std::sync::Arc;

use super::{
    BatchError, BatchNumber, Log, ProposalStatus, ProposedBatch, QueueRouting, WriteQueues,
};

/// A log that accepts every batch and completes none.
struct StalledLog;

impl Log for StalledLog {
    fn propose(&self, _: &Arc<ProposedBatch>) -> Result<ProposalStatus, BatchError> {
        Ok(ProposalStatus::InFlight)
    }

    fn complete_after(&self, number: BatchNumber) {
        unreachable!("batch {} was not refused", number.0);
    }
}

/// Creates `count` write queues whose batches stay in flight until the test completes them.
pub fn fake_write_queues(count: u16) -> WriteQueues {
    let routing = if count == 1 { QueueRouting::One } else { QueueRouting::FirstByte { count } };
    WriteQueues::new(routing, (0..count).map(|_| Arc::new(StalledLog) as Arc<dyn Log>))
}
