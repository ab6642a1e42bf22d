//! Assigns sequence numbers to this node's heartbeats, and lets other tasks trigger a heartbeat
//! early.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

/// Shared state for the heartbeats that this process sends.
pub(crate) struct OutgoingHeartbeatState {
    /// A random id of this process, which distinguishes it from processes that run on a copy of its
    /// data directory.
    pub run: u64,
    /// The Raft term of the local meta group replica when it was opened at startup.
    pub meta_term_at_start: u64,
    /// Notified to send a heartbeat immediately.
    pub now: Notify,
    sent: AtomicU64,
}

impl OutgoingHeartbeatState {
    pub(crate) fn new(run_id: u64, meta_term_at_start: u64) -> OutgoingHeartbeatState {
        OutgoingHeartbeatState {
            run: run_id,
            meta_term_at_start,
            now: Notify::new(),
            sent: AtomicU64::new(0),
        }
    }

    pub(crate) fn next_sequence_number(&self) -> u64 {
        self.sent.fetch_add(1, Ordering::Relaxed) + 1
    }
}
