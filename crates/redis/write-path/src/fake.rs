//! Fake logs for tests, which complete batches manually.

use std::sync::Arc;

use super::{Accepted, BatchError, BatchNumber, Log, Proposed, Routing, WriteQueues};

/// A log that accepts every batch and completes none.
struct StalledLog;

impl Log for StalledLog {
    fn propose(&self, _: &Arc<Proposed>) -> Result<Accepted, BatchError> {
        Ok(Accepted::InFlight)
    }

    fn complete_after(&self, number: BatchNumber) {
        unreachable!("batch {} was not refused", number.0);
    }
}

/// Creates `count` write queues whose batches stay in flight until the test completes them.
pub fn write_queues(count: u16) -> WriteQueues {
    let routing = if count == 1 { Routing::One } else { Routing::FirstByte { count } };
    WriteQueues::new(routing, (0..count).map(|_| Arc::new(StalledLog) as Arc<dyn Log>))
}
