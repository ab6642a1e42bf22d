//! Wakes and stops the background threads.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex};
use std::time::Duration;

/// The wakeup and shutdown signals for a store's background threads.
#[derive(Debug, Default)]
pub struct Signals {
    stopping: AtomicBool,
    commit: Waker,
    maintenance: Waker,
    wants_commit: AtomicBool,
}

/// Wakes one thread. Any thread may call [`wake`](Waker::wake).
#[derive(Debug, Default)]
struct Waker {
    woken: Mutex<bool>,
    changed: Condvar,
}

impl Waker {
    fn wake(&self) {
        *self.woken.lock().expect("no panic while held") = true;
        self.changed.notify_one();
    }

    fn wait(&self, longest: Duration) {
        let woken = self.woken.lock().expect("no panic while held");
        let (mut woken, _) = self
            .changed
            .wait_timeout_while(woken, longest, |woken| !*woken)
            .expect("no panic while held");
        *woken = false;
    }
}

impl Signals {
    /// Wakes the commit thread and asks it to commit the pending batches.
    pub fn wake_committer(&self) {
        self.wants_commit.store(true, Ordering::Release);
        self.commit.wake();
    }

    /// Returns whether a commit has been requested since the last call, and clears the request.
    pub fn take_commit_request(&self) -> bool {
        self.wants_commit.swap(false, Ordering::AcqRel)
    }

    /// Blocks the commit thread until it is woken or `timeout` has elapsed.
    pub fn wait_for_commit_request(&self, timeout: Duration) {
        self.commit.wait(timeout);
    }

    /// Blocks the maintenance thread until it is woken or `timeout` has elapsed.
    pub fn wait_for_maintenance(&self, timeout: Duration) {
        self.maintenance.wait(timeout);
    }

    /// Wakes the maintenance thread so that it starts its next round immediately.
    pub fn wake_maintenance(&self) {
        self.maintenance.wake();
    }

    /// Returns whether the background threads have been asked to stop because the store is closing.
    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Asks both background threads to exit.
    pub fn stop(&self) {
        self.stopping.store(true, Ordering::Release);
        self.commit.wake();
        self.maintenance.wake();
    }
}
