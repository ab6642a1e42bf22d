//! Throttles writers that outrun compaction, so that the size of the log stays bounded.
//!
//! ```text
//!  garbage   0 ──────── trigger ──────── 8/9 of the limit ──────── limit ────────▶
//!                       compaction       background work runs      writers may append 3/4
//!                       begins           without pauses            of the reclaimed bytes
//! ```
//!
//! By default, garbage is limited to 40 % of the log or four and a half segments, whichever is
//! larger. Only garbage that compaction is currently allowed to reclaim counts toward the limit.
//!
//! Above the limit, writers wait for [credit](crate::log::credit), which compaction grants as it
//! works, rather than for the garbage to drop below a threshold. After a mass deletion, for
//! example, writes therefore continue at the speed of compaction instead of stalling.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::choose::{STALE_SEGMENTS_ALLOWED_WHEN_BUSY, SegmentSurvey, may_rewrite};
use super::{CompactionGoal, Compactor};
use crate::log::Segment;
use crate::log::credit::{GarbagePressure, MAX_WAIT};
use crate::log::reserve::SpaceClaim;
use crate::options::Maintenance;

/// While writes are throttled, writers may append this fraction of the bytes that compaction
/// reclaims. The remainder lets compaction catch up.
const CREDITED_FRACTION: f64 = 0.75;
/// The amount of garbage is measured each time the log grows by `1 / PART_OF_SEGMENT` of the
/// segment size.
const PART_OF_SEGMENT: u64 = 16;
/// How often a throttled writer checks whether compaction has reclaimed enough space for it to
/// continue.
const RETRY_DELAY: Duration = Duration::from_millis(1);

/// The amount of garbage in the log and its limit, in bytes.
pub(super) struct GarbageLevel {
    /// Bytes that compaction is currently allowed to reclaim.
    freeable: u64,
    /// Bytes of records that have been copied elsewhere but are not yet counted as stale.
    originals: u64,
    limit: u64,
}

impl GarbageLevel {
    pub(super) fn measure(compactor: &Compactor) -> GarbageLevel {
        let survey = SegmentSurvey::from_segments(&compactor.segments);
        let options = &compactor.options;
        let now = options.disk.monotonic();
        let mut freeable = 0;
        let mut originals = 0;
        let mut needed = 0;
        for segment in &survey.all {
            let garbage = survey.reclaimable_bytes(segment);
            let copied = segment.copied_bytes(&segment.usage());
            originals += copied;
            needed += segment.total_record_bytes().saturating_sub(garbage + copied);
            if garbage > 0 && may_rewrite(compactor, segment, CompactionGoal::Busy, now) {
                freeable += garbage;
            }
        }
        // Allow the log to grow 25 % beyond the size at which compaction is triggered.
        let longest = needed * 125 / (100 - u64::from(options.compaction_trigger));
        let limit =
            (longest - needed).max(options.segment_size * STALE_SEGMENTS_ALLOWED_WHEN_BUSY / 8 * 9);
        GarbageLevel { freeable, originals, limit }
    }

    pub(super) fn pressure(&self) -> GarbagePressure {
        if self.freeable > self.limit {
            GarbagePressure::Behind
        } else if self.freeable > self.limit / 9 * 8 {
            GarbagePressure::Urgent
        } else {
            GarbagePressure::Low
        }
    }

    pub(super) fn allows_defragmentation(&self) -> bool {
        self.pressure() == GarbagePressure::Low && self.freeable + self.originals < self.limit
    }
}

/// Returns the rate at which throttled writers earn credit while `victim` is rewritten. The rate is
/// the number of bytes that they may append per byte of compaction I/O.
pub(super) fn write_credit_rate(survey: &SegmentSurvey, victim: &Segment) -> f64 {
    let garbage = survey.reclaimable_bytes(victim);
    let length = victim.total_record_bytes();
    CREDITED_FRACTION * garbage as f64 / (length + length.saturating_sub(garbage)).max(1) as f64
}

impl Compactor {
    /// Measures the garbage and updates the backpressure level. Writers are never throttled in a
    /// store without background threads.
    pub fn update_pressure(&self) {
        if self.options.maintenance != Maintenance::Background {
            return;
        }
        let credit = &self.segments.credit;
        self.measured_at.store(credit.appended_bytes(), Ordering::Relaxed);
        let was_urgent = credit.is_compaction_urgent();
        credit.set_pressure(GarbageLevel::measure(self).pressure());
        if credit.is_compaction_urgent() && !was_urgent {
            self.signals.wake_maintenance();
        }
    }

    pub fn update_pressure_if_due(&self) {
        let step = self.options.segment_size / PART_OF_SEGMENT;
        if self.segments.credit.appended_bytes() >= self.measured_at.load(Ordering::Relaxed) + step
        {
            self.update_pressure();
        }
    }

    /// Blocks a throttled writer until compaction has made enough progress. Writes that only remove
    /// keys are never blocked. The caller must not hold the appender lock.
    #[inline]
    pub fn wait_for_write_credit(&self, claim: impl FnOnce() -> SpaceClaim) {
        if self.segments.credit.is_exhausted() && claim() == SpaceClaim::Growth {
            self.sleep_without_credit();
        }
    }

    #[cold]
    fn sleep_without_credit(&self) {
        for _ in 0..MAX_WAIT.as_millis() / RETRY_DELAY.as_millis() {
            // Do not block a write made from a compaction progress callback, because it would be
            // waiting for its own thread.
            if !self.segments.credit.is_exhausted()
                || self.maintenance.check_not_reentrant().is_err()
            {
                return;
            }
            std::thread::sleep(RETRY_DELAY);
        }
    }
}
