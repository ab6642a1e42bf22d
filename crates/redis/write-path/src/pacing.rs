//! Slows a queue down to what a majority of its replicas can apply.
//!
//! After a batch has completed, the open one waits, and takes a limited number of commands meanwhile.
//! Further commands wait outside of the queue until a batch completes, and so do all that come later.

use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_topology::Backpressure;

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
    /// Whether a command waits for the next completed batch.
    has_waiting: bool,
}

impl Pacing {
    pub(super) fn new(backpressure: Option<Backpressure>) -> Pacing {
        let max_batch = backpressure.map(|it| (it.max_batch(), it.max_batch_bytes()));
        Pacing { max_batch, ..Pacing::default() }
    }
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
        self.pacing = Pacing { paused_until, ..Pacing::new(backpressure) };
        Some(paused_until?.min(clock::monotonic() + MAX_HOLD))
    }

    /// Whether batches go one at a time.
    pub(super) fn is_paced(&self) -> bool {
        self.pacing.paused_until.is_some()
    }

    /// Whether the next command must wait because of backpressure.
    #[inline]
    pub(super) fn throttles(&mut self) -> bool {
        let Some((effects, bytes)) = self.pacing.max_batch else { return false };
        let batch = &self.open.batch;
        // A proposal makes room, but wakes no command. Later ones would take that room each time.
        self.pacing.has_waiting = (self.pacing.has_waiting && !self.in_flight.is_empty())
            || batch.len() >= effects
            || (!batch.is_empty() && batch.bytes() >= bytes)
            || self.pauses_beyond(MAX_HOLD);
        self.pacing.has_waiting
    }

    /// Maximum number of effects that background work adds to a batch. It leaves room for commands.
    pub fn max_background_effects(&self) -> usize {
        self.pacing.max_batch.map_or(usize::MAX, |(effects, _)| effects.div_ceil(2))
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

#[cfg(test)]
mod tests {
    use aryavarth::{Effect, KeyspaceNumber};

    use crate::{QueueId, fake};

    #[test]
    fn a_later_command_does_not_take_the_room_of_one_that_waits() {
        let queues = fake::write_queues(1);
        let mut state = queues.of(QueueId::FIRST).lock();
        state.pacing.max_batch = Some((1, u64::MAX));
        assert!(!state.throttles());
        state.stage(KeyspaceNumber::DEFAULT, b"key", Effect::Remove);
        assert!(state.throttles());
        let number = state.open_batch().number;
        state.flush();
        assert!(state.throttles());
        state.retire(number);
        assert!(!state.throttles());
    }
}
