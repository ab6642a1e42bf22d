//! Wakes and stops the background threads.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex};
use std::time::Duration;

/// What other threads ask of the background threads.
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
    /// Makes the commit thread commit the pending batches.
    pub fn wake_committer(&self) {
        self.wants_commit.store(true, Ordering::Release);
        self.commit.wake();
    }

    /// Whether the commit thread was asked to commit since the last call.
    pub fn take_commit_request(&self) -> bool {
        self.wants_commit.swap(false, Ordering::AcqRel)
    }

    /// Lets the commit thread sleep until it is woken, at most for `longest`.
    pub fn wait_for_commit(&self, longest: Duration) {
        self.commit.wait(longest);
    }

    /// The same for the maintenance thread.
    pub fn wait_for_maintenance(&self, longest: Duration) {
        self.maintenance.wait(longest);
    }

    /// Makes the maintenance thread begin its next round at once.
    pub fn wake_maintenance(&self) {
        self.maintenance.wake();
    }

    /// Whether the store is being closed.
    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Makes both threads end.
    pub fn stop(&self) {
        self.stopping.store(true, Ordering::Release);
        self.commit.wake();
        self.maintenance.wake();
    }
}
