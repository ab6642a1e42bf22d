//! The end of a node: it announces that it leaves, and then its tasks stop.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;

#[derive(Default)]
pub(crate) struct Lifetime {
    /// Becomes true when the node stops.
    pub stopping: watch::Sender<bool>,
    /// Whether an operator has asked for a stop.
    stop_requested: AtomicBool,
    /// Whether this node has announced that it is about to stop.
    leaving: AtomicBool,
}

impl Lifetime {
    /// Returns false if a stop was requested before.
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

    /// Sleeps, but wakes when the node stops.
    pub(crate) async fn rest(&self, span: Duration) {
        let mut stopping = self.stopping.subscribe();
        let _ = tokio::time::timeout(span, stopping.wait_for(|stopping| *stopping)).await;
    }
}
