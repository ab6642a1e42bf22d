//! Backpressure: the pace of writes that keeps the [backlog](crate::raft::backlog) of a majority short.
//!
//! At the target, writes go as fast as the followers apply them. Above it they go at no less than
//! half of that speed. So they also continue when a follower with a long backlog becomes needed.

use std::time::Duration;

use crate::raft::backlog::Backlog;
use crate::raft::timing::{Timeout, Timing};

const TARGET: Timeout = Timeout::from_millis(750);
/// A batch may always have this many effects.
const MIN_BATCH: usize = 16;

/// The limits for the writes of a shard whose followers apply entries slowly.
#[derive(Clone, Copy, Debug)]
pub struct Backpressure {
    backlog: Backlog,
    target: Duration,
}

impl Backpressure {
    pub(crate) fn new(backlog: Backlog, timing: Timing) -> Backpressure {
        Backpressure { backlog, target: timing.of(TARGET) }
    }

    /// The number of effects at which a batch takes no more commands.
    pub fn max_batch(self) -> usize {
        ((self.target / 2).div_duration_f64(self.backlog.effect_time) as usize).max(MIN_BATCH)
    }

    /// Whether batches need pauses between them.
    pub fn needs_pauses(self) -> bool {
        self.backlog.time >= self.target / 3
    }

    /// The time from a batch with so many effects to the next one.
    pub fn pause_after(self, effects: usize) -> Duration {
        let factor = self.backlog.time.div_duration_f64(self.target).min(2.0);
        self.backlog.effect_time.mul_f64(effects as f64 * factor).min(self.backlog.time)
    }
}
