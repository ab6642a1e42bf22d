//! Counts the bytes that replication moves between this node and its peers.

use std::sync::atomic::{AtomicU64, Ordering};

/// Byte counts for Raft requests and snapshots, excluding responses and transport framing.
#[derive(Clone, Copy, Debug, Default)]
pub struct TrafficStats {
    pub received: u64,
    pub sent: u64,
}

/// Accumulates the [`TrafficStats`] of all Raft groups on a node. Taking the statistics resets
/// them.
#[derive(Debug, Default)]
pub(crate) struct TrafficCounter {
    received: AtomicU64,
    sent: AtomicU64,
}

impl TrafficCounter {
    pub fn add_received(&self, bytes: u64) {
        self.received.fetch_add(bytes, Ordering::Relaxed);
    }

    pub fn add_sent(&self, bytes: u64) {
        self.sent.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns the traffic since the previous call.
    pub fn take(&self) -> TrafficStats {
        TrafficStats {
            received: self.received.swap(0, Ordering::Relaxed),
            sent: self.sent.swap(0, Ordering::Relaxed),
        }
    }
}
