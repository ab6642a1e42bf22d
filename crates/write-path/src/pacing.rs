//! Slows a queue down to what a majority of its replicas can apply.
//!
//! After a batch has completed, the open one waits, and takes a limited number of commands meanwhile.
//! So clients are served in the order of their arrival. Further commands wait outside of the queue.

use std::time::Duration;

use aryavarth_cluster::clock;
use aryavarth_replication::Backpressure;

use super::{CompletedBatches, State};

/// Maximum wait of the open batch: a handover waits for it. In a longer pause, no command is accepted.
const MAX_HOLD: Duration = Duration::from_secs(2);

/// The limits that the last completed batch has left.
#[derive(Default)]
pub(crate) struct Pacing {
    /// In effects and in bytes.
    max_batch: Option<(usize, u64)>,
    /// By the monotonic clock.
    paused_until: Option<Duration>,
}

impl State {
    /// Updates the limits after batches have completed. Returns until when the open batch must wait.
    pub(super) fn pace(&mut self, completed: &CompletedBatches) -> Option<Duration> {
        let backpressure = self.log.backpressure();
        let start = self.pacing.paused_until.unwrap_or_default().max(completed.proposed_at);
        let pausing = backpressure.filter(|it| it.needs_pauses());
        let paused_until = pausing.map(|it| {
            let until = start + it.pause_after(completed.operations, completed.bytes);
            // An earlier estimate may have been far too high.
            until.min(clock::monotonic() + it.max_pause())
        });
        let max_batch = backpressure.map(|it| (it.max_batch(), it.max_batch_bytes()));
        self.pacing = Pacing { max_batch, paused_until };
        Some(paused_until?.min(clock::monotonic() + MAX_HOLD))
    }

    /// Whether batches go one at a time.
    pub(super) fn is_paced(&self) -> bool {
        self.pacing.paused_until.is_some()
    }

    /// Whether the next command must wait because of backpressure.
    #[inline]
    pub(super) fn is_throttled(&self) -> bool {
        self.pacing.max_batch.is_some_and(|(effects, bytes)| {
            let batch = &self.open.batch;
            batch.len() >= effects
                || (!batch.is_empty() && batch.bytes() >= bytes)
                || self.pauses_beyond(MAX_HOLD)
        })
    }

    /// Whether work that proposes many batches of its own must wait before the next one.
    pub fn is_paused(&self) -> bool {
        self.pauses_beyond(Duration::ZERO)
    }

    fn pauses_beyond(&self, span: Duration) -> bool {
        // The followers may have been faster than their estimate.
        self.pacing.paused_until.is_some_and(|until| until > clock::monotonic() + span)
            && self.log.backpressure().is_some_and(Backpressure::needs_pauses)
    }
}
