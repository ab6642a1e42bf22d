//! The two steps of a graceful shutdown, for all threads that must notice them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

#[derive(Debug, Default)]
pub struct Shutdown {
    is_requested: Mutex<bool>,
    changed: Condvar,
    is_closing: AtomicBool,
}

impl Shutdown {
    pub fn request(&self) {
        *self.is_requested.lock() = true;
        self.changed.notify_all();
    }

    /// Whether the server was asked to stop. Until [`is_closing`](Shutdown::is_closing), a node still
    /// answers: it first transfers its leaderships.
    pub fn is_requested(&self) -> bool {
        *self.is_requested.lock()
    }

    /// Blocks until the server is asked to stop.
    pub fn wait(&self) {
        self.changed.wait_while(&mut self.is_requested.lock(), |is_requested| !*is_requested);
    }

    /// Blocks until the server is asked to stop, but at most for `span`. Returns whether it was asked.
    pub fn is_requested_within(&self, span: Duration) -> bool {
        let mut is_requested = self.is_requested.lock();
        self.changed.wait_while_for(&mut is_requested, |is_requested| !*is_requested, span);
        *is_requested
    }

    pub fn begin_closing(&self) {
        let _waiters = self.is_requested.lock();
        self.is_closing.store(true, Ordering::Release);
        self.changed.notify_all();
    }

    /// Blocks until connections are being closed, but at most for `span`.
    pub fn await_closing(&self, span: Duration) {
        self.changed.wait_while_for(&mut self.is_requested.lock(), |_| !self.is_closing(), span);
    }

    /// Whether connections are being closed, so that long reads and scripts must end.
    pub fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::Acquire)
    }
}
