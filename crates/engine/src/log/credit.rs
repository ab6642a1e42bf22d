//! How many bytes writers may append while compaction is [behind](crate::compaction::backpressure).
//!
//! ```text
//!  bytes of the log   ────────────── appended ─── credit ─── ceiling
//!                                    writers ─▶              compaction ─▶
//! ```
//!
//! Writers wait only for work in progress. Without new credit for [`MAX_WAIT`], all of them pass.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::disk::Disk;

/// Maximum wait of a write, and the time without progress after which compaction counts as stuck.
pub const MAX_WAIT: Duration = Duration::from_secs(1);
/// Credit is limited to this part of a segment.
const PART_OF_SEGMENT: u64 = 4;
const NO_CEILING: u64 = u64::MAX;

/// How much garbage waits for compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    Low,
    /// Background work does not pause.
    Urgent,
    /// Writers also need credit.
    Behind,
}

#[derive(Debug)]
pub struct WriteCredit {
    disk: Arc<dyn Disk>,
    /// Maximum of the credit, and of the debt that remains after compaction was stuck.
    span: u64,
    appended: AtomicU64,
    /// Changes only while `times` is locked.
    ceiling: AtomicU64,
    is_urgent: AtomicBool,
    times: Mutex<Times>,
}

/// By the monotonic clock.
#[derive(Debug, Default)]
struct Times {
    /// Writers do not wait beyond this moment, unless compaction makes progress.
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

    /// Bytes appended since the store was opened.
    #[inline]
    pub fn appended(&self) -> u64 {
        self.appended.load(Relaxed)
    }

    #[inline]
    pub fn set_appended(&self, bytes: u64) {
        self.appended.store(bytes, Relaxed);
    }

    pub fn is_urgent(&self) -> bool {
        self.is_urgent.load(Relaxed)
    }

    pub fn set_pressure(&self, pressure: Pressure) {
        let now = self.disk.monotonic();
        let mut times = self.times();
        self.is_urgent.store(pressure >= Pressure::Urgent, Relaxed);
        match (pressure == Pressure::Behind, times.behind_since) {
            (true, None) => {
                times.behind_since = Some(now);
                self.ceiling.store(self.appended() + self.span, Relaxed);
            }
            (false, Some(since)) => {
                times.behind_since = None;
                times.behind_before += now.saturating_sub(since);
                self.ceiling.store(NO_CEILING, Relaxed);
            }
            _ => {}
        }
    }

    /// Notes progress of background work, for which writers may append `bytes`.
    pub fn grant(&self, bytes: u64) {
        let now = self.disk.monotonic();
        let mut times = self.times();
        let was_stuck = now >= std::mem::replace(&mut times.stuck_at, now + MAX_WAIT);
        if times.behind_since.is_some() {
            let appended = self.appended();
            let lowest = if was_stuck { appended.saturating_sub(self.span) } else { 0 };
            let ceiling = self.ceiling.load(Relaxed).max(lowest);
            self.ceiling.store((ceiling + bytes).min(appended + self.span), Relaxed);
        }
    }

    /// Whether a write that stores something should wait.
    #[inline]
    pub fn is_exhausted(&self) -> bool {
        let ceiling = self.ceiling.load(Relaxed);
        ceiling != NO_CEILING && self.appended() > ceiling && !self.is_stuck()
    }

    #[cold]
    fn is_stuck(&self) -> bool {
        self.disk.monotonic() >= self.times().stuck_at
    }

    /// For how long writers have needed credit since the store was opened.
    pub fn time_behind(&self) -> Duration {
        let now = self.disk.monotonic();
        let times = self.times();
        times.behind_before + now.saturating_sub(times.behind_since.unwrap_or(now))
    }

    fn times(&self) -> MutexGuard<'_, Times> {
        self.times.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
