//! Backpressure, which slows a queue to the rate that a quorum of its replicas can apply.
//!
//! After a batch completes, the open batch is held back and accepts only a limited number of
//! commands. Further commands wait outside the queue until a batch completes, and newer commands
//! cannot overtake them.

use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_topology::Backpressure;

use super::{CompletedBatches, QueueState};

/// Maximum time for which the open batch is held back. The time is limited because a leadership
/// transfer has to wait for that batch. If backpressure requires a longer pause, no commands are
/// accepted during it.
const MAX_HOLD: Duration = Duration::from_secs(2);

/// The backpressure limits computed when the last batch completed.
#[derive(Default)]
pub(crate) struct BackpressureLimits {
    /// Maximum size of the open batch, as a number of operations and a number of bytes.
    max_batch: Option<(usize, u64)>,
    /// Monotonic timestamp at which the current pause ends.
    paused_until: Option<Duration>,
    /// Whether a throttled command is waiting for the next batch to complete.
    has_waiting: bool,
}

impl BackpressureLimits {
    pub(super) fn new(backpressure: Option<Backpressure>) -> BackpressureLimits {
        let max_batch = backpressure.map(|it| (it.max_batch_operations(), it.max_batch_bytes()));
        BackpressureLimits { max_batch, ..BackpressureLimits::default() }
    }
}

impl QueueState {
    /// Recomputes the backpressure limits after batches have completed. Returns the time before
    /// which the open batch must not be proposed, if any.
    pub(super) fn update_backpressure(&mut self, completed: &CompletedBatches) -> Option<Duration> {
        let backpressure = self.log.backpressure();
        let start = self.pacing.paused_until.unwrap_or_default().max(completed.proposed_at);
        let pausing = backpressure.filter(|it| it.requires_delay());
        let paused_until = pausing.map(|it| {
            let until = start + it.delay_after_batch(completed.operations, completed.bytes);
            // Cap the pause, because an earlier estimate may have been far too high.
            until.min(clock::monotonic_now() + it.max_delay())
        });
        self.pacing = BackpressureLimits { paused_until, ..BackpressureLimits::new(backpressure) };
        Some(paused_until?.min(clock::monotonic_now() + MAX_HOLD))
    }

    /// Returns whether backpressure limits the queue to one batch in flight.
    pub(super) fn is_under_backpressure(&self) -> bool {
        self.pacing.paused_until.is_some()
    }

    /// Returns whether the next command must wait because of backpressure.
    #[inline]
    pub(super) fn should_throttle(&mut self) -> bool {
        let Some((effects, bytes)) = self.pacing.max_batch else { return false };
        let batch = &self.open.batch;
        // Keep throttling new commands while an older one is waiting. Proposing a batch frees
        // capacity but does not wake the waiting command, so newer commands could otherwise starve
        // it.
        self.pacing.has_waiting = (self.pacing.has_waiting && !self.in_flight.is_empty())
            || batch.len() >= effects
            || (!batch.is_empty() && batch.bytes() >= bytes)
            || self.pauses_beyond(MAX_HOLD);
        self.pacing.has_waiting
    }

    /// Returns the maximum number of effects that background work may add to a batch, leaving room
    /// for client commands.
    pub fn max_background_writes(&self) -> usize {
        self.pacing.max_batch.map_or(usize::MAX, |(effects, _)| effects.div_ceil(2))
    }

    /// Returns whether bulk work that proposes its own batches must wait before proposing the next.
    pub fn is_paused(&self) -> bool {
        self.pauses_beyond(Duration::ZERO)
    }

    fn pauses_beyond(&self, span: Duration) -> bool {
        // Recheck the backpressure, because the followers may have caught up sooner than estimated.
        self.pacing.paused_until.is_some_and(|until| until > clock::monotonic_now() + span)
            && self.log.backpressure().is_some_and(Backpressure::requires_delay)
    }
}

#[cfg(test)]
mod tests {
    use aryavarth::{KeyspaceNumber, WriteEffect};

    use crate::{QueueId, fake};

    #[test]
    fn a_later_command_does_not_overtake_a_throttled_one() {
        let queues = fake::fake_write_queues(1);
        let mut state = queues.get(QueueId::FIRST).lock();
        state.pacing.max_batch = Some((1, u64::MAX));
        assert!(!state.should_throttle());
        state.stage_write(KeyspaceNumber::DEFAULT, b"key", WriteEffect::Remove);
        assert!(state.should_throttle());
        let number = state.open_batch_id().number;
        state.flush();
        assert!(state.should_throttle());
        state.retire_batches_up_to(number);
        assert!(!state.should_throttle());
    }
}
