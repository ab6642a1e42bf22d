//! Throttles background work.

use std::time::Duration;

use crate::disk::CpuThrottle;
use crate::expiry;
use crate::log::Segments;
use crate::options::Maintenance;
use crate::store::maintenance::signals::Signals;

/// Number of bytes of background work between checks of the clock.
const CHECK_INTERVAL_BYTES: u64 = 256 << 10;
/// The minimum number of bytes that writers may append per byte of background work. This minimum
/// matters for work that frees little or no space, such as a checkpoint.
const LEAST_CREDIT_RATE: f64 = 1.0 / 16.0;
/// How often a throttled thread wakes up to check whether it should resume early.
const SLEEP_SLICE: Duration = Duration::from_millis(20);

/// Limits background work to a fixed number of bytes per second, and slows it further while other
/// threads need the CPU. Neither limit applies while compaction is
/// [urgent](crate::compaction::backpressure).
pub struct Throttle<'a> {
    segments: &'a Segments,
    signals: &'a Signals,
    maintenance: Maintenance,
    budget: u64,
    started: Duration,
    spent: u64,
    unchecked: u64,
    /// The multiplier for the delays requested by the CPU throttle (`cpu`). A value of 0 disables
    /// those delays.
    yielding: f64,
    cpu: CpuThrottle,
    /// Number of bytes that writers may append for each byte of background work.
    credit_rate: f64,
}

impl<'a> Throttle<'a> {
    /// Creates a throttle that limits work to `budget` bytes per second, without yielding the CPU.
    pub fn new(
        segments: &'a Segments,
        signals: &'a Signals,
        maintenance: Maintenance,
        budget: u64,
    ) -> Throttle<'a> {
        let started = segments.disk.monotonic();
        let cpu = CpuThrottle::start();
        Throttle {
            segments,
            signals,
            maintenance,
            budget,
            started,
            spent: 0,
            unchecked: 0,
            yielding: 0.0,
            cpu,
            credit_rate: LEAST_CREDIT_RATE,
        }
    }

    /// Makes the work pause as [`CpuThrottle`] suggests, with each pause multiplied by `factor`.
    /// A factor of 1.0 applies the full pause.
    pub fn with_cpu_yielding(self, factor: f64) -> Throttle<'a> {
        Throttle { yielding: factor, ..self }
    }

    /// Sets the write credit that this work earns: writers may append `rate` bytes for each byte of
    /// background work done.
    pub fn with_credit_rate(self, rate: f64) -> Throttle<'a> {
        Throttle { credit_rate: rate.max(LEAST_CREDIT_RATE), ..self }
    }

    /// Grants writers the write credit earned by the work done since the last pause.
    pub fn grant_credit(&mut self) {
        let work = std::mem::take(&mut self.unchecked);
        self.segments.credit.grant((work as f64 * self.credit_rate) as u64);
    }

    /// Counts `bytes` of finished work.
    pub fn record_work(&mut self, bytes: u64) {
        self.spent += bytes;
        self.unchecked += bytes;
    }

    /// Returns whether enough work has been done that [`pause`](Throttle::pause) should be called.
    pub fn should_pause(&self) -> bool {
        self.unchecked >= CHECK_INTERVAL_BYTES
    }

    /// Sleeps until both the throughput limit and the CPU limit allow more work.
    pub fn pause(&mut self) {
        self.grant_credit();
        if self.maintenance == Maintenance::Background {
            // The persisted expiry clock must be refreshed every second or two. Background work can
            // run for longer than that, so refresh the clock here.
            expiry::persist_clock(self.segments);
        }
        if self.segments.credit.is_compaction_urgent() {
            // Reset the throttle's counters. Otherwise it would later sleep to make up for the
            // urgent work that ran unthrottled.
            (self.started, self.spent, self.yielding) = (self.segments.disk.monotonic(), 0, 0.0);
            return;
        }
        let yields = self.yielding > 0.0 && self.maintenance == Maintenance::Background;
        if yields {
            self.sleep(self.cpu.delay().mul_f64(self.yielding));
        }
        if self.budget < u64::MAX {
            let allowed = Duration::from_secs_f64(self.spent as f64 / self.budget as f64);
            let passed = self.segments.disk.monotonic().saturating_sub(self.started);
            self.sleep(allowed.saturating_sub(passed));
        }
        if yields {
            self.cpu = CpuThrottle::start();
        }
    }

    /// Sleeps, but stops early when the store is closed or compaction becomes urgent.
    fn sleep(&self, mut left: Duration) {
        while left > Duration::ZERO
            && !self.signals.is_stopping()
            && !self.segments.credit.is_compaction_urgent()
        {
            let nap = left.min(SLEEP_SLICE);
            std::thread::sleep(nap);
            left -= nap;
        }
    }
}
