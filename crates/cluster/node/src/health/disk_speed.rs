//! Tracks the sync latency of this node's log in order to detect a slow disk.
//!
//! A leadership transfer requires three syncs on the new leader within half a second. On a slow
//! disk the transfer times out, and the shard accepts no writes until that timeout has expired. A
//! node therefore reports a slow disk, so that nodes with faster disks do not transfer leadership
//! to it.

use std::collections::VecDeque;
use std::time::Duration;

use aryavarth_replication::{Timeout, Timing};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The median sync latency at which a disk is considered slow. It scales with the leadership
/// transfer timeout.
const SLOW: Timeout = Timeout::from_millis(150);
/// Number of recent sync latencies to keep.
const MAX_SAMPLES: usize = 9;
/// Minimum number of samples needed to classify a disk as slow. With fewer samples, the disk could
/// appear slow by chance.
const MIN_SAMPLES: usize = 3;
/// Age after which a sample is ignored. An idle node does not sync, so old samples would otherwise
/// never be replaced.
const MAX_SAMPLE_AGE: Duration = Duration::from_secs(120);

/// The completion times and latencies of the most recent syncs.
#[derive(Debug, Default)]
pub(crate) struct SyncLatencyTracker(Mutex<VecDeque<(Instant, Duration)>>);

impl SyncLatencyTracker {
    /// Records the duration of a sync.
    pub fn record_sync(&self, now: Instant, elapsed: Duration) {
        let mut syncs = self.0.lock();
        if syncs.len() == MAX_SAMPLES {
            syncs.pop_front();
        }
        syncs.push_back((now, elapsed));
    }

    /// Returns the median latency of recent syncs if the disk is slow, and `None` otherwise.
    pub fn slow_sync_latency(&self, now: Instant, timing: Timing) -> Option<Duration> {
        let syncs = self.0.lock();
        let recent =
            syncs.iter().filter(|(at, _)| now.saturating_duration_since(*at) < MAX_SAMPLE_AGE);
        let mut recent: Vec<Duration> = recent.map(|(_, took)| *took).collect();
        recent.sort_unstable();
        let median = recent.get(recent.len() / 2).filter(|_| recent.len() >= MIN_SAMPLES);
        median.copied().filter(|median| *median >= timing.scale(SLOW))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_slow_if_most_of_its_last_syncs_were() {
        let disk = SyncLatencyTracker::default();
        let slow = Duration::from_millis(300);
        let now = Instant::now();
        let timing = Timing::default();
        disk.record_sync(now, slow);
        disk.record_sync(now, slow);
        assert_eq!(disk.slow_sync_latency(now, timing), None, "two may have been slow by chance");
        disk.record_sync(now, slow);
        assert_eq!(disk.slow_sync_latency(now, timing), Some(slow));
        assert_eq!(
            disk.slow_sync_latency(now, Timing::from_cluster_timeout(Duration::from_secs(3))),
            None
        );
        (0..4).for_each(|_| disk.record_sync(now, Duration::from_millis(2)));
        assert_eq!(disk.slow_sync_latency(now, timing), None);
        (0..6).for_each(|_| disk.record_sync(now, slow));
        assert_eq!(disk.slow_sync_latency(now, timing), Some(slow));
        assert_eq!(disk.slow_sync_latency(now + MAX_SAMPLE_AGE, timing), None);
    }
}
