//! Write credit, which limits how many bytes writers may append while compaction is
//! [behind](crate::compaction::backpressure).
//!
//! ```text
//!  bytes of the log   ────────────── appended ─── credit ─── ceiling
//!                                    writers ─▶              compaction ─▶
//! ```
//!
//! Writers wait only while compaction is making progress. If no credit is granted for [`MAX_WAIT`],
//! they all proceed.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::disk::Disk;

/// Maximum time that a throttled write waits for compaction. Compaction is also considered stuck
/// after this long without progress.
pub const MAX_WAIT: Duration = Duration::from_secs(1);
/// Limits the write credit that throttled writers can accumulate to `1 / PART_OF_SEGMENT` of a
/// segment's size.
const PART_OF_SEGMENT: u64 = 4;
const NO_CEILING: u64 = u64::MAX;

/// The backpressure level, which depends on how much garbage is waiting for compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum GarbagePressure {
    Low,
    /// Garbage is close to its limit, so background work runs without pauses.
    Urgent,
    /// Garbage exceeds its limit, so writers are throttled and need credit.
    Behind,
}

#[derive(Debug)]
pub struct WriteCredit {
    disk: Arc<dyn Disk>,
    /// The maximum credit, in bytes, that throttled writers can accumulate. It also caps the debt
    /// that they incur by writing beyond their credit while compaction is stuck.
    span: u64,
    appended: AtomicU64,
    /// The value of `appended` beyond which writers must wait. It is only modified while `times` is
    /// locked.
    ceiling: AtomicU64,
    is_urgent: AtomicBool,
    times: Mutex<Times>,
}

/// Backpressure timing, measured on the monotonic clock.
#[derive(Debug, Default)]
struct Times {
    /// The time at which writers stop waiting, unless compaction makes progress first.
    stuck_at: Duration,
    behind_since: Option<Duration>,
    behind_before: Duration,
}

impl WriteCredit {
    pub fn new(disk: Arc<dyn Disk>, segment_size: u64) -> WriteCredit {
        WriteCredit {
            disk,
            span: segment_size / PART_OF_SEGMENT,
            appended: AtomicU64::new(0),
            ceiling: AtomicU64::new(NO_CEILING),
            is_urgent: AtomicBool::new(false),
            times: Mutex::default(),
        }
    }

    /// Returns the number of bytes appended since the store was opened.
    #[inline]
    pub fn appended_bytes(&self) -> u64 {
        self.appended.load(Relaxed)
    }

    #[inline]
    pub fn set_appended_bytes(&self, bytes: u64) {
        self.appended.store(bytes, Relaxed);
    }

    pub fn is_compaction_urgent(&self) -> bool {
        self.is_urgent.load(Relaxed)
    }

    pub fn set_pressure(&self, pressure: GarbagePressure) {
        let now = self.disk.monotonic();
        let mut times = self.times();
        self.is_urgent.store(pressure >= GarbagePressure::Urgent, Relaxed);
        match (pressure == GarbagePressure::Behind, times.behind_since) {
            (true, None) => {
                times.behind_since = Some(now);
                self.ceiling.store(self.appended_bytes() + self.span, Relaxed);
            }
            (false, Some(since)) => {
                times.behind_since = None;
                times.behind_before += now.saturating_sub(since);
                self.ceiling.store(NO_CEILING, Relaxed);
            }
            _ => {}
        }
    }

    /// Records that background work has made progress, and allows writers to append `bytes` more.
    pub fn grant(&self, bytes: u64) {
        let now = self.disk.monotonic();
        let mut times = self.times();
        let was_stuck = now >= std::mem::replace(&mut times.stuck_at, now + MAX_WAIT);
        if times.behind_since.is_some() {
            let appended = self.appended_bytes();
            let lowest = if was_stuck { appended.saturating_sub(self.span) } else { 0 };
            let ceiling = self.ceiling.load(Relaxed).max(lowest);
            self.ceiling.store((ceiling + bytes).min(appended + self.span), Relaxed);
        }
    }

    /// Returns whether writers have used up their allowance, so that writes that add data must wait
    /// for compaction.
    #[inline]
    pub fn is_exhausted(&self) -> bool {
        let ceiling = self.ceiling.load(Relaxed);
        ceiling != NO_CEILING && self.appended_bytes() > ceiling && !self.is_stuck()
    }

    #[cold]
    fn is_stuck(&self) -> bool {
        self.disk.monotonic() >= self.times().stuck_at
    }

    /// Returns the total time spent under backpressure since the store was opened.
    pub fn time_under_backpressure(&self) -> Duration {
        let now = self.disk.monotonic();
        let times = self.times();
        times.behind_before + now.saturating_sub(times.behind_since.unwrap_or(now))
    }

    fn times(&self) -> MutexGuard<'_, Times> {
        self.times.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
