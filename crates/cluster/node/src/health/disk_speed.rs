//! How long the syncs of this node's log take.
//!
//! A leadership transfer needs three syncs on the new leader within half a second. On a slow disk it
//! times out, and meanwhile the shard takes no writes. So a node reports a slow disk, and gets no
//! leadership from a node with a faster one.

use std::collections::VecDeque;
use std::time::Duration;

use aryavarth_replication::{Timeout, Timing};
use parking_lot::Mutex;
use tokio::time::Instant;

/// A disk is slow if its syncs typically take this long. It scales like the timeout of a transfer.
const SLOW: Timeout = Timeout::from_millis(150);
/// Number of syncs that are remembered.
const REMEMBERED: usize = 9;
/// Fewer syncs may have been slow by chance.
const LEAST: usize = 3;
/// Older syncs say nothing: an idle node does not sync.
const OUTDATED: Duration = Duration::from_secs(120);

/// The last syncs, and when they ended.
#[derive(Debug, Default)]
pub(crate) struct DiskSpeed(Mutex<VecDeque<(Instant, Duration)>>);

impl DiskSpeed {
    /// Records the duration of a sync.
    pub fn note(&self, now: Instant, took: Duration) {
        let mut syncs = self.0.lock();
        if syncs.len() == REMEMBERED {
            syncs.pop_front();
        }
        syncs.push_back((now, took));
    }

    /// The median duration of the last syncs, if the disk is slow.
    pub fn slow_sync(&self, now: Instant, timing: Timing) -> Option<Duration> {
        let syncs = self.0.lock();
        let recent = syncs.iter().filter(|(at, _)| now.saturating_duration_since(*at) < OUTDATED);
        let mut recent: Vec<Duration> = recent.map(|(_, took)| *took).collect();
        recent.sort_unstable();
        let median = recent.get(recent.len() / 2).filter(|_| recent.len() >= LEAST);
        median.copied().filter(|median| *median >= timing.of(SLOW))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_slow_if_most_of_its_last_syncs_were() {
        let disk = DiskSpeed::default();
        let slow = Duration::from_millis(300);
        let now = Instant::now();
        let timing = Timing::default();
        disk.note(now, slow);
        disk.note(now, slow);
        assert_eq!(disk.slow_sync(now, timing), None, "two may have been slow by chance");
        disk.note(now, slow);
        assert_eq!(disk.slow_sync(now, timing), Some(slow));
        assert_eq!(disk.slow_sync(now, Timing::scaled_to(Duration::from_secs(3))), None);
        (0..4).for_each(|_| disk.note(now, Duration::from_millis(2)));
        assert_eq!(disk.slow_sync(now, timing), None);
        (0..6).for_each(|_| disk.note(now, slow));
        assert_eq!(disk.slow_sync(now, timing), Some(slow));
        assert_eq!(disk.slow_sync(now + OUTDATED, timing), None);
    }
}
