//! Limits how long the reads of a transaction or script may hold up all writers.
//!
//! A transaction that combines a search or `KEYS` with other commands must lock all keys, because
//! these reads cannot use an earlier snapshot. While another request is waiting for the lock, the
//! time of each [kind of read](ReadKind) is added up. Once a total exceeds its limit, the running
//! read fails at its next cancellation check, which rolls back the transaction and releases the
//! lock. A transaction that delays nobody is not limited.
//!
//! Work is measured in CPU time, so that a slow disk or an overloaded machine does not abort an
//! ordinary transaction.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aryavarth_base::clock;
use parking_lot::Mutex;

const SEARCH_LIMIT: Duration = Duration::from_millis(500);
/// The limit for everything but searches, unless `busy-reply-threshold` is higher.
const MIN_GENERAL_LIMIT: Duration = Duration::from_secs(5);

/// The error message for a request that has exhausted its [`ReadAllowance`].
pub const BLOCKS_WRITERS_TEXT: &str =
    "ERR slow commands were blocking all writers: send them outside the transaction or script";

/// The activities that a [`ReadAllowance`] limits separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadKind {
    /// A search, which has a low limit because a short query can take arbitrarily long.
    Search,
    /// The part of a search that brings its index up to date. It is measured in elapsed time,
    /// because it may wait for a slow search on another thread.
    IndexWait,
    /// Any other read, including the copying of the catalog for a change. Redis never aborts these,
    /// so they get as much time as a script.
    Other,
}

/// Measures the time that a client's current request spends reading while it locks all keys.
#[derive(Debug, Default)]
pub struct ReadAllowance(Mutex<Option<ReadTime>>);

#[derive(Debug)]
struct ReadTime {
    /// Whether another request is waiting for the lock.
    is_contended: Arc<AtomicBool>,
    cpu_clock: fn() -> Duration,
    general_limit: Duration,
    /// The time used so far, indexed by [`ReadKind`].
    used: [Duration; 3],
    running: Option<ReadKind>,
    /// The clock reading up to which the running read has been added to `used`.
    charged_until: Option<Duration>,
}

impl ReadTime {
    /// Charges the running read, and returns whether it has exceeded its limit.
    fn update(&mut self) -> bool {
        let Some(kind) = self.running.filter(|_| self.is_contended.load(Ordering::Relaxed)) else {
            return false;
        };
        let (now, limit) = match kind {
            ReadKind::Search => ((self.cpu_clock)(), SEARCH_LIMIT),
            ReadKind::IndexWait => (clock::monotonic_now(), self.general_limit),
            ReadKind::Other => ((self.cpu_clock)(), self.general_limit),
        };
        let used = &mut self.used[kind as usize];
        *used += now.saturating_sub(self.charged_until.replace(now).unwrap_or(now));
        *used > limit
    }

    /// Starts charging `kind`, and returns the kind that was charged before.
    fn switch_to(&mut self, kind: Option<ReadKind>) -> Option<ReadKind> {
        self.update();
        let previous = std::mem::replace(&mut self.running, kind);
        self.charged_until = None;
        self.update();
        previous
    }
}

impl ReadAllowance {
    /// Runs a request that holds the lock on all keys. `is_contended` is that lock's
    /// [contention flag](aryavarth_write_path::KeyLocks::contention_flag), and `cpu_clock` returns
    /// the current thread's CPU time.
    pub fn enforce<R>(
        &self,
        is_contended: Arc<AtomicBool>,
        cpu_clock: fn() -> Duration,
        busy_reply_threshold: Option<Duration>,
        request: impl FnOnce() -> R,
    ) -> R {
        *self.0.lock() = Some(ReadTime {
            is_contended,
            cpu_clock,
            general_limit: busy_reply_threshold.unwrap_or_default().max(MIN_GENERAL_LIMIT),
            used: [Duration::ZERO; 3],
            running: None,
            charged_until: None,
        });
        let outcome = request();
        *self.0.lock() = None;
        outcome
    }

    /// Runs `read` and charges its time to `kind`, instead of to the read in which it is nested. An
    /// index wait is charged only inside a charged read, because no other read may be aborted.
    pub fn charge<R>(&self, kind: ReadKind, read: impl FnOnce() -> R) -> R {
        let outer = self.0.lock().as_mut().and_then(|time| {
            let is_charged = kind != ReadKind::IndexWait || time.running.is_some();
            time.switch_to(is_charged.then_some(kind))
        });
        let outcome = read();
        if let Some(time) = self.0.lock().as_mut() {
            time.switch_to(outer);
        }
        outcome
    }

    /// Returns whether the running read must be aborted so that other requests can proceed.
    pub fn is_exhausted(&self) -> bool {
        self.0.lock().as_mut().is_some_and(ReadTime::update)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use super::*;

    #[test]
    fn each_kind_of_read_is_charged_its_own_cpu_time_while_others_wait() {
        static CPU_MILLIS: AtomicU64 = AtomicU64::new(0);
        let cpu_clock = || Duration::from_millis(CPU_MILLIS.load(Ordering::Relaxed));
        let allowance = ReadAllowance::default();
        let is_contended = Arc::new(AtomicBool::new(false));
        let exhausts = |kind, millis| {
            allowance.charge(kind, || {
                CPU_MILLIS.fetch_add(millis, Ordering::Relaxed);
                allowance.is_exhausted()
            })
        };
        allowance.enforce(Arc::clone(&is_contended), cpu_clock, None, || {
            assert!(!exhausts(ReadKind::Search, 60_000));
            is_contended.store(true, Ordering::Relaxed);
            assert!(!exhausts(ReadKind::Other, 4000));
            assert!(!allowance.charge(ReadKind::Search, || exhausts(ReadKind::IndexWait, 4000)));
            assert!(!exhausts(ReadKind::Search, 400));
            assert!(exhausts(ReadKind::Search, 400));
            assert!(exhausts(ReadKind::Other, 4000));
        });
        assert!(!exhausts(ReadKind::Search, 60_000));
    }
}
