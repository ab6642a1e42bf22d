//! The numbers of the heartbeats of this node, and the signal that sends one early.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

/// The heartbeats of this process.
pub(crate) struct Heartbeats {
    /// A random number for this process: two processes may use copies of one directory.
    pub run: u64,
    /// The term of the meta group's replica here when it was opened.
    pub meta_term_at_start: u64,
    /// Sends a heartbeat at once.
    pub now: Notify,
    sent: AtomicU64,
}

impl Heartbeats {
    pub(crate) fn new(run: u64, meta_term_at_start: u64) -> Heartbeats {
        Heartbeats { run, meta_term_at_start, now: Notify::new(), sent: AtomicU64::new(0) }
    }

    pub(crate) fn next_number(&self) -> u64 {
        self.sent.fetch_add(1, Ordering::Relaxed) + 1
    }
}
