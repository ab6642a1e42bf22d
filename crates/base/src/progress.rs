//! Lock-free progress counters, which the watchdog samples to detect a stuck thread or a hung disk.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The counter with which one thread proves its progress.
///
/// A loop calls [`advance`](Progress::advance) in each round, and must wake up several times a
/// second. An occasional operation instead holds the guard of [`begin`](Progress::begin) while it
/// runs.
#[derive(Debug, Default)]
pub struct Progress {
    steps: AtomicU64,
    is_due: AtomicBool,
}

impl Progress {
    /// Records a step. From now on, further steps are expected.
    #[inline]
    pub fn advance(&self) {
        self.steps.fetch_add(1, Ordering::Relaxed);
        self.is_due.store(true, Ordering::Relaxed);
    }

    /// Records the start of an operation. No step is expected after the guard is dropped.
    pub fn begin(&self) -> OperationGuard<'_> {
        self.advance();
        OperationGuard(self)
    }

    /// Returns the number of steps, or `None` if no step is expected.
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
