//! Throttles background work.

use std::time::Duration;

use crate::disk::CpuThrottle;
use crate::expiry;
use crate::log::Segments;
use crate::options::Maintenance;
use crate::store::signals::Signals;

/// Bytes of work between two checks of the clock.
const CHECKED_EACH: u64 = 256 << 10;
/// The credit of writers for a byte of work that frees little or nothing, such as a checkpoint.
const LEAST_CREDIT_RATE: f64 = 1.0 / 16.0;
/// How often a pause checks whether it must end.
const NAP: Duration = Duration::from_millis(20);

/// Limits background work to a number of bytes per second, and to less while other threads need the
/// CPU. Neither limit applies while compaction is [urgent](crate::compaction::backpressure).
pub struct Throttle<'a> {
    segments: &'a Segments,
    signals: &'a Signals,
    maintenance: Maintenance,
    budget: u64,
    started: Duration,
    spent: u64,
    unchecked: u64,
    /// The factor applied to the delays of `cpu`. 0 disables them.
    yielding: f64,
    cpu: CpuThrottle,
    /// Bytes that writers may append for a byte of work.
    credit_rate: f64,
}

impl<'a> Throttle<'a> {
    /// Limits only the bytes per second.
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

    /// Also applies the delays of [`CpuThrottle`], multiplied by `yielding`. With 1.0 the work
    /// yields fully to other threads.
    pub fn yielding(self, yielding: f64) -> Throttle<'a> {
        Throttle { yielding, ..self }
    }

    /// Lets writers append `rate` bytes for each byte of work.
    pub fn crediting(self, rate: f64) -> Throttle<'a> {
        Throttle { credit_rate: rate.max(LEAST_CREDIT_RATE), ..self }
    }

    /// Gives writers the credit for the work since the last pause.
    pub fn grant_credit(&mut self) {
        let work = std::mem::take(&mut self.unchecked);
        self.segments.credit.grant((work as f64 * self.credit_rate) as u64);
    }

    /// Counts `bytes` of finished work.
    pub fn spend(&mut self, bytes: u64) {
        self.spent += bytes;
        self.unchecked += bytes;
    }

    /// Whether it is time to call [`pause`](Throttle::pause).
    pub fn is_due(&self) -> bool {
        self.unchecked >= CHECKED_EACH
    }

    /// Sleeps until both limits allow more work.
    pub fn pause(&mut self) {
        self.grant_credit();
        if self.maintenance == Maintenance::Background {
            // The recorded time is valid for a second or two only, and background work may take
            // longer.
            expiry::record_clock(self.segments);
        }
        if self.segments.credit.is_urgent() {
            // No later pause makes up for this work.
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
            && !self.segments.credit.is_urgent()
        {
            let nap = left.min(NAP);
            std::thread::sleep(nap);
            left -= nap;
        }
    }
}
