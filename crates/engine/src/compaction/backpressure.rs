//! Backpressure: slows writers that outrun compaction, so that the log stays bounded.
//!
//! ```text
//!  garbage   0 ──────── trigger ──────── 8/9 of the limit ──────── limit ────────▶
//!                       compaction       no background work        writers get credit for
//!                       begins           pauses                    3/4 of what it frees
//! ```
//!
//! By default the limit is 40 % of the log, and at least four and a half segments. Only garbage that
//! compaction may free now counts. Writers wait for [credit](crate::log::credit), not for a level of
//! garbage. So after a mass delete they continue at the speed of compaction.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::choose::{BUSY_SEGMENTS, Survey, may_rewrite};
use super::{Compactor, Effort};
use crate::log::Segment;
use crate::log::credit::{MAX_WAIT, Pressure};
use crate::log::reserve::Claim;
use crate::options::Maintenance;

/// The part of the freed bytes that writers may append. The rest lets compaction catch up.
const CREDITED: f64 = 0.75;
/// The garbage is measured each time the log has grown by this part of a segment.
const PART_OF_SEGMENT: u64 = 16;
/// How often a waiting writer checks its credit.
const RETRY_DELAY: Duration = Duration::from_millis(1);

/// In bytes.
pub(super) struct Garbage {
    /// What compaction may free now.
    freeable: u64,
    /// Records that have copies, but do not count as stale yet.
    originals: u64,
    limit: u64,
}

impl Garbage {
    pub(super) fn of(compactor: &Compactor) -> Garbage {
        let survey = Survey::of(&compactor.segments);
        let options = &compactor.options;
        let now = options.disk.monotonic();
        let mut freeable = 0;
        let mut originals = 0;
        let mut needed = 0;
        for segment in &survey.all {
            let garbage = survey.garbage(segment);
            let copied = segment.originals(&segment.usage());
            originals += copied;
            needed += segment.records_length().saturating_sub(garbage + copied);
            if garbage > 0 && may_rewrite(compactor, segment, Effort::Busy, now) {
                freeable += garbage;
            }
        }
        // The log may be a quarter longer than it is at the trigger.
        let longest = needed * 125 / (100 - u64::from(options.compaction_trigger));
        let limit = (longest - needed).max(options.segment_size * BUSY_SEGMENTS / 8 * 9);
        Garbage { freeable, originals, limit }
    }

    pub(super) fn pressure(&self) -> Pressure {
        if self.freeable > self.limit {
            Pressure::Behind
        } else if self.freeable > self.limit / 9 * 8 {
            Pressure::Urgent
        } else {
            Pressure::Low
        }
    }

    pub(super) fn allows_gathering(&self) -> bool {
        self.pressure() == Pressure::Low && self.freeable + self.originals < self.limit
    }
}

/// The credit for each byte that a rewrite of `victim` reads or writes.
pub(super) fn credit_rate(survey: &Survey, victim: &Segment) -> f64 {
    let garbage = survey.garbage(victim);
    let length = victim.records_length();
    CREDITED * garbage as f64 / (length + length.saturating_sub(garbage)).max(1) as f64
}

impl Compactor {
    /// Measures the garbage. Without background threads, no writer is ever slowed.
    pub fn update_pressure(&self) {
        if self.options.maintenance != Maintenance::Background {
            return;
        }
        let credit = &self.segments.credit;
        self.measured_at.store(credit.appended(), Ordering::Relaxed);
        let was_urgent = credit.is_urgent();
        credit.set_pressure(Garbage::of(self).pressure());
        if credit.is_urgent() && !was_urgent {
            self.signals.wake_maintenance();
        }
    }

    pub fn update_pressure_if_due(&self) {
        let step = self.options.segment_size / PART_OF_SEGMENT;
        if self.segments.credit.appended() >= self.measured_at.load(Ordering::Relaxed) + step {
            self.update_pressure();
        }
    }

    /// Blocks a writer without credit, unless it only removes. It must not hold the appender.
    #[inline]
    pub fn await_credit(&self, claim: impl FnOnce() -> Claim) {
        if self.segments.credit.is_exhausted() && claim() == Claim::Growth {
            self.sleep_without_credit();
        }
    }

    #[cold]
    fn sleep_without_credit(&self) {
        for _ in 0..MAX_WAIT.as_millis() / RETRY_DELAY.as_millis() {
            // A progress callback of compaction would wait for itself.
            if !self.segments.credit.is_exhausted() || self.maintenance.check_may_lock().is_err() {
                return;
            }
            std::thread::sleep(RETRY_DELAY);
        }
    }
}
