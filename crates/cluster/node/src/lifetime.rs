//! Tracks a node's shutdown, in which it first announces that it is leaving and then stops its
//! tasks.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;

#[derive(Default)]
pub(crate) struct ShutdownState {
    /// Becomes true when the node stops.
    pub stopping: watch::Sender<bool>,
    /// Whether an operator has requested a shutdown.
    stop_requested: AtomicBool,
    /// Whether this node has announced that it is about to stop.
    leaving: AtomicBool,
}

impl ShutdownState {
    /// Records a shutdown request. Returns false if one was already made.
    pub(crate) fn request_stop(&self) -> bool {
        !self.stop_requested.swap(true, Ordering::AcqRel)
    }

    pub(crate) fn begin_leaving(&self) {
        self.leaving.store(true, Ordering::Release);
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.leaving.load(Ordering::Acquire)
    }

    pub(crate) fn is_stopping(&self) -> bool {
        *self.stopping.borrow()
    }

    /// Sleeps for `span`, or until the node shuts down.
    pub(crate) async fn sleep_unless_stopping(&self, span: Duration) {
        let mut stopping = self.stopping.subscribe();
        let _ = tokio::time::timeout(span, stopping.wait_for(|stopping| *stopping)).await;
    }
}
