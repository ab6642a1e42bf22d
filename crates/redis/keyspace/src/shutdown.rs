//! Signals the two phases of a graceful shutdown to all threads: first the request to stop, and
//! then the closing of connections.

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

    /// Returns whether a shutdown has been requested. A node keeps serving while it transfers its
    /// leaderships, until [`is_closing`](Shutdown::is_closing) becomes true.
    pub fn is_requested(&self) -> bool {
        *self.is_requested.lock()
    }

    /// Blocks until the server is asked to stop.
    pub fn wait(&self) {
        self.changed.wait_while(&mut self.is_requested.lock(), |is_requested| !*is_requested);
    }

    /// Waits up to `timeout` for a shutdown request, and returns whether one was made.
    pub fn wait_timeout(&self, timeout: Duration) -> bool {
        let mut is_requested = self.is_requested.lock();
        self.changed.wait_while_for(&mut is_requested, |is_requested| !*is_requested, timeout);
        *is_requested
    }

    pub fn begin_closing(&self) {
        let _waiters = self.is_requested.lock();
        self.is_closing.store(true, Ordering::Release);
        self.changed.notify_all();
    }

    /// Waits up to `timeout` for the server to start closing connections.
    pub fn await_closing(&self, timeout: Duration) {
        self.changed.wait_while_for(&mut self.is_requested.lock(), |_| !self.is_closing(), timeout);
    }

    /// Returns whether connections are being closed, in which case long reads and scripts must
    /// stop.
    pub fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::Acquire)
    }
}
