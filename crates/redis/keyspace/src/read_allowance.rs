//! Limits how long the reads of a transaction or script may hold up all writers.
//!
//! A transaction that combines a search or `KEYS` with other commands must lock all keys, because
//! these reads cannot use an earlier snapshot. The time that it spends in reads is added up. Once
//! the total exceeds the allowance and another request is waiting for the lock, the running read
//! fails at its next cancellation check, which rolls back the transaction and releases the lock. A
//! transaction that delays nobody is not limited.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aryavarth_base::clock;
use parking_lot::Mutex;

const ALLOWANCE: Duration = Duration::from_millis(500);

/// The error message for a request that has exhausted its [`ReadAllowance`].
pub const BLOCKS_WRITERS_TEXT: &str =
    "ERR slow reads were blocking all writers: send them outside the transaction or script";

/// Measures the time that a client's current request spends reading while it locks all keys.
#[derive(Debug, Default)]
pub struct ReadAllowance(Mutex<Option<ReadTime>>);

#[derive(Debug)]
struct ReadTime {
    /// Whether another request is waiting for the lock.
    is_contended: Arc<AtomicBool>,
    /// The total duration of the reads that have finished.
    finished: Duration,
    /// The monotonic time at which the running read started, if there is one.
    running_since: Option<Duration>,
}

impl ReadAllowance {
    /// Runs a request that holds the lock on all keys. `is_contended` is that lock's
    /// [contention flag](aryavarth_write_path::KeyLocks::contention_flag).
    pub fn enforce<R>(&self, is_contended: Arc<AtomicBool>, request: impl FnOnce() -> R) -> R {
        *self.0.lock() =
            Some(ReadTime { is_contended, finished: Duration::ZERO, running_since: None });
        let outcome = request();
        *self.0.lock() = None;
        outcome
    }

    /// Runs a read and charges its duration to the allowance. A read that is nested in another one
    /// is not charged twice.
    pub fn charge<R>(&self, read: impl FnOnce() -> R) -> R {
        let start = clock::monotonic_now();
        let is_outermost = self.0.lock().as_mut().is_some_and(|time| {
            let was_idle = time.running_since.is_none();
            time.running_since.get_or_insert(start);
            was_idle
        });
        let outcome = read();
        if is_outermost && let Some(time) = self.0.lock().as_mut() {
            time.running_since = None;
            time.finished += clock::monotonic_now().saturating_sub(start);
        }
        outcome
    }

    /// Returns whether the running read must be aborted so that other requests can proceed.
    pub fn is_exhausted(&self) -> bool {
        self.0.lock().as_ref().is_some_and(|time| {
            time.is_contended.load(Ordering::Relaxed)
                && time.running_since.is_some_and(|start| {
                    time.finished + clock::monotonic_now().saturating_sub(start) > ALLOWANCE
                })
        })
    }
}
