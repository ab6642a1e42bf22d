//! Throttles background work according to CPU load. After each unit of work, the thread sleeps for
//! a multiple of the time that the unit took.
//!
//! ```text
//!  idle system   [work] pause [work] pause [work] …
//!  busy system   [wo ··· rk]        pause       [w ·· ork] …      · = waiting for a CPU
//! ```
//!
//! Load is measured as the time that the thread spent runnable but waiting for a CPU. Unlike a
//! limit in bytes per second, this needs no per-machine tuning.

use std::time::{Duration, Instant};

/// The length of a pause, as a multiple of the time spent working, if the thread never had to wait
/// for a CPU.
const MIN_PAUSE_FACTOR: f64 = 1.0;
/// The highest ratio of pause time to work time. It applies if the thread spent its whole work time
/// waiting for a CPU, or if scheduler statistics are unavailable.
const MAX_PAUSE_FACTOR: f64 = 16.0;
/// Upper limit on a single pause, because a client may be waiting for the task to finish.
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// Computes how long the current thread should pause between units of background work.
#[derive(Debug)]
pub struct CpuThrottle {
    worked_since: Instant,
    schedule: Option<SchedulerStats>,
}

/// CPU times of a thread, in nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SchedulerStats {
    ran: u64,
    /// Nanoseconds that the thread was runnable but waiting for a CPU.
    waited: u64,
}

impl CpuThrottle {
    /// Starts timing a unit of work.
    pub fn start() -> CpuThrottle {
        CpuThrottle { worked_since: Instant::now(), schedule: SchedulerStats::of_this_thread() }
    }

    /// Returns how long to sleep after the current unit of work.
    pub fn delay(&self) -> Duration {
        let waited = match (self.schedule, SchedulerStats::of_this_thread()) {
            (Some(before), Some(now)) => now.share_waited(before),
            _ => 1.0,
        };
        let times = MIN_PAUSE_FACTOR + (MAX_PAUSE_FACTOR - MIN_PAUSE_FACTOR) * waited;
        self.worked_since.elapsed().mul_f64(times).min(MAX_PAUSE)
    }
}

impl SchedulerStats {
    /// Reads Linux's [`schedstat`](https://docs.kernel.org/scheduler/sched-stats.html).
    fn of_this_thread() -> Option<SchedulerStats> {
        SchedulerStats::parse(&std::fs::read_to_string("/proc/thread-self/schedstat").ok()?)
    }

    fn parse(text: &str) -> Option<SchedulerStats> {
        let mut numbers = text.split_ascii_whitespace().map(str::parse);
        let ran = numbers.next()?.ok()?;
        let waited = numbers.next()?.ok()?;
        Some(SchedulerStats { ran, waited })
    }

    /// Returns the fraction of its runnable time since `before` that the thread spent waiting for a
    /// CPU.
    fn share_waited(self, before: SchedulerStats) -> f64 {
        let ran = self.ran.saturating_sub(before.ran) as f64;
        let waited = self.waited.saturating_sub(before.waited) as f64;
        if waited == 0.0 { 0.0 } else { waited / (ran + waited) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_waiting_fraction_is_computed_from_schedstat() {
        let before = SchedulerStats::parse("300 100 7\n").unwrap();
        assert_eq!(before, SchedulerStats { ran: 300, waited: 100 });
        assert_eq!(SchedulerStats { ran: 400, waited: 400 }.share_waited(before), 0.75);
        assert_eq!(SchedulerStats { ran: 900, waited: 100 }.share_waited(before), 0.0);
        assert_eq!(before.share_waited(before), 0.0);
        for strange in ["", "12", "a b c", "-1 2 3"] {
            assert_eq!(SchedulerStats::parse(strange), None, "{strange:?}");
        }
    }
}
