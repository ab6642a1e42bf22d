//! Lock-free progress counters, which the watchdog samples to detect a stuck thread or a hung disk.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// A counter that a thread increments to show the watchdog that it is not stuck.
///
/// A loop calls [`advance`](Progress::advance) in each iteration, and must wake up several times a
/// second. An occasional operation instead holds the guard returned by [`begin_operation`](Progress::begin_operation)
/// while it runs.
#[derive(Debug, Default)]
pub struct Progress {
    steps: AtomicU64,
    is_due: AtomicBool,
}

impl Progress {
    /// Increments the progress counter. From now on, the watchdog expects the counter to keep
    /// increasing.
    #[inline]
    pub fn advance(&self) {
        self.steps.fetch_add(1, Ordering::Relaxed);
        self.is_due.store(true, Ordering::Relaxed);
    }

    /// Records the start of an operation. The watchdog expects progress only until the returned
    /// guard is dropped.
    pub fn begin_operation(&self) -> OperationGuard<'_> {
        self.advance();
        OperationGuard(self)
    }

    /// Returns the progress counter, or `None` if the thread is idle and is not expected to make
    /// progress.
    pub fn sample(&self) -> Option<u64> {
        self.is_due.load(Ordering::Relaxed).then(|| self.steps.load(Ordering::Relaxed))
    }
}

/// Marks an operation as running until it is dropped.
#[must_use]
pub struct OperationGuard<'p>(&'p Progress);

impl Drop for OperationGuard<'_> {
    fn drop(&mut self) {
        self.0.is_due.store(false, Ordering::Relaxed);
    }
}
