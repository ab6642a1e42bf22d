//! Backs off from nodes that failed to take over leadership in time. Each attempt blocks the
//! shard's writes for half a second, so retries are delayed, and the delay grows with every
//! failure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aryavarth_topology::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Delay after the first failure.
const FIRST_DELAY: Duration = Duration::from_secs(10);
const MAX_DELAY: Duration = Duration::from_secs(30 * 60);

#[derive(Debug, Default)]
pub(crate) struct FailedTransfers(Mutex<BTreeMap<NodeId, Failure>>);

#[derive(Clone, Copy, Debug)]
struct Failure {
    until: Instant,
    delay: Duration,
}

impl FailedTransfers {
    /// Records that a node did not take over in time. Returns the delay before the next attempt.
    pub fn record_failure(&self, node: NodeId, now: Instant) -> Duration {
        let mut failures = self.0.lock();
        let before = failures.get(&node).map(|failure| failure.delay);
        let delay = before.map_or(FIRST_DELAY, |before| (2 * before).min(MAX_DELAY));
        failures.insert(node, Failure { until: now + delay, delay });
        delay
    }

    /// Records that a node has successfully taken over as leader, which ends its backoff.
    pub fn record_success(&self, node: NodeId) {
        self.0.lock().remove(&node);
    }

    /// Returns the nodes that are still in backoff and must not be asked to lead.
    pub fn nodes_in_backoff(&self, now: Instant) -> BTreeSet<NodeId> {
        let failures = self.0.lock();
        failures.iter().filter(|(_, it)| it.until > now).map(|(node, _)| *node).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_grows_until_a_transfer_succeeds() {
        let failed = FailedTransfers::default();
        let node = NodeId(3);
        let mut delays = Vec::new();
        let mut now = Instant::now();
        for _ in 0..9 {
            let delay = failed.record_failure(node, now);
            assert_eq!(failed.nodes_in_backoff(now), [node].into());
            now += delay;
            assert!(failed.nodes_in_backoff(now).is_empty());
            delays.push(delay.as_secs());
        }
        assert_eq!(delays, [10, 20, 40, 80, 160, 320, 640, 1280, 1800]);
        failed.record_success(node);
        assert_eq!(failed.record_failure(node, now), FIRST_DELAY);
    }
}
