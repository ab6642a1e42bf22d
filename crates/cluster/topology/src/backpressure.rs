//! Paces writes so that a majority of the replicas have only a short backlog of entries to apply.
//!
//! When the backlog is at its target, writes are admitted as fast as the followers apply them.
//! Above the target, writes are slowed down, but never below half that rate. They therefore
//! continue even when a follower with a long backlog becomes necessary for the quorum.
//!
//! While a node is waiting to shut down, the majority is computed without it, and writes are also
//! limited to half of the bandwidth that this majority can receive. Otherwise, those replicas would
//! never catch up under sustained load.

use std::num::NonZeroU64;
use std::time::Duration;

/// Number of write operations that a batch may always contain, regardless of backpressure.
const MIN_BATCH: usize = 16;
/// Maximum time for which writes are paused because of low bandwidth. The cap is needed because an
/// outage during the measurement can make the bandwidth appear too low.
const MAX_LINK_PAUSE: Duration = Duration::from_secs(2);

/// The write rate limits for a shard whose followers are slow to receive or apply entries.
#[derive(Clone, Copy, Debug)]
pub struct Backpressure {
    /// The estimated time that a majority of the replicas needs to apply the entries that they have
    /// already stored.
    pub backlog: Duration,
    /// The estimated time that a majority of the replicas needs to apply one write operation.
    pub effect_time: Duration,
    /// The rate at which the followers receive data in bytes per second, if bandwidth is a limiting
    /// factor.
    pub rate: Option<NonZeroU64>,
    /// The backlog at which writes are admitted exactly as fast as they are applied.
    pub target: Duration,
}

impl Backpressure {
    /// Returns the number of write operations at which a batch is full and accepts no further
    /// commands.
    pub fn max_batch_operations(self) -> usize {
        ((self.target / 2).div_duration_f64(self.effect_time) as usize).max(MIN_BATCH)
    }

    /// Returns the size in bytes at which a write batch is full and accepts no further commands.
    pub fn max_batch_bytes(self) -> u64 {
        self.rate.map_or(u64::MAX, |rate| rate.get().div_ceil(8))
    }

    /// Returns whether the writer must pause between batches.
    pub fn requires_delay(self) -> bool {
        self.rate.is_some() || self.backlog >= self.target / 3
    }

    /// Returns how long to pause after a batch with the given number of write operations and bytes.
    pub fn delay_after_batch(self, operation_count: usize, bytes: u64) -> Duration {
        let factor = self.backlog.div_duration_f64(self.target).min(2.0);
        let to_apply = self.effect_time.mul_f64(operation_count as f64 * factor);
        let to_send = self.rate.map_or(0.0, |rate| bytes as f64 / rate.get() as f64);
        to_apply.max(Duration::from_secs_f64(2.0 * to_send)).min(self.max_delay())
    }

    /// Returns the maximum total delay that can build up from the pauses imposed for earlier
    /// batches.
    pub fn max_delay(self) -> Duration {
        self.backlog.max(self.rate.map_or(Duration::ZERO, |_| MAX_LINK_PAUSE))
    }
}
