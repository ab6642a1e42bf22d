//! Measures how long a script or transaction has kept its worker from serving other clients.
//!
//! Elapsed time is cheap to read and includes waits for the disk. On an overloaded machine,
//! however, it also includes the time for which the worker was preempted, and restarting a short
//! script on another thread would then only add to the load. So when the elapsed time exceeds the
//! limit, the stopwatch asks the kernel what has happened. If the thread was preempted and has not
//! read from the disk, the request is charged only for its CPU time.
//!
//! That comparison needs the thread's counters from the start of the request. To keep system calls
//! off the fast path, requests share a sample for up to [`MAX_SAMPLE_AGE`], and may be overcharged
//! by that much.

use std::cell::Cell;
use std::time::Duration;

use aryavarth_os::process::{ThreadActivity, thread_activity};

const MAX_SAMPLE_AGE: Duration = Duration::from_millis(1);

thread_local! {
    /// The monotonic time at which this thread's shared sample expires, and that sample.
    static SHARED_SAMPLE: Cell<(Duration, Option<ThreadActivity>)> =
        const { Cell::new((Duration::ZERO, None)) };
}

/// The time for which one request has occupied its worker.
pub(super) struct WorkerStopwatch {
    /// The worker time that the request had accumulated before the current measurement interval,
    /// which starts at the timestamp in `since`.
    charged: Duration,
    since: Duration,
    /// The thread's kernel counters near the start of the current measurement interval. If they are
    /// unavailable, the request is charged for all elapsed time.
    baseline: Option<ThreadActivity>,
}

impl WorkerStopwatch {
    /// Starts measuring at the monotonic time `now`.
    pub fn start(now: Duration) -> WorkerStopwatch {
        WorkerStopwatch { charged: Duration::ZERO, since: now, baseline: recent_activity(now) }
    }

    /// Returns whether the request has used more than `limit` by the monotonic time `now`.
    #[inline]
    pub fn has_exceeded(&mut self, limit: Duration, now: Duration) -> bool {
        if self.used(now) <= limit {
            return false;
        }
        self.discount_preemption(now, thread_activity());
        self.used(now) > limit
    }

    fn used(&self, now: Duration) -> Duration {
        self.charged + now.saturating_sub(self.since)
    }

    fn discount_preemption(&mut self, now: Duration, current: Option<ThreadActivity>) {
        if let (Some(before), Some(after)) = (self.baseline, current)
            && after.preemptions > before.preemptions
            && after.blocks_read == before.blocks_read
        {
            self.charged += after.cpu_time.saturating_sub(before.cpu_time);
            self.since = now;
            self.baseline = current;
        }
    }
}

fn recent_activity(now: Duration) -> Option<ThreadActivity> {
    // A simulated run must not depend on the scheduler of the real machine.
    #[cfg(feature = "simulated-cluster")]
    if aryavarth_replication::simulation::Host::current().is_some() {
        return None;
    }
    if now >= SHARED_SAMPLE.get().0 {
        SHARED_SAMPLE.set((now + MAX_SAMPLE_AGE, thread_activity()));
    }
    SHARED_SAMPLE.get().1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_time_lost_to_preemption_is_discounted() {
        let millis = Duration::from_millis;
        // Each case lists samples taken 20 ms apart. A sample holds the thread's total CPU time in
        // milliseconds, its number of preemptions, and the number of disk blocks that it has read.
        for (case, samples, expected) in [
            ("preempted", &[(1, 1, 0)][..], 1),
            ("preempted repeatedly", &[(3, 1, 0), (6, 2, 0)], 6),
            ("blocked", &[(1, 0, 0)], 20),
            ("preempted while reading", &[(1, 1, 8)], 20),
            ("preempted, and then blocked", &[(1, 1, 0), (2, 1, 0)], 21),
        ] {
            let mut now = Duration::ZERO;
            let baseline = Some(ThreadActivity::default());
            let mut stopwatch = WorkerStopwatch { baseline, ..WorkerStopwatch::start(now) };
            for &(cpu, preemptions, blocks_read) in samples {
                now += millis(20);
                let current = ThreadActivity { cpu_time: millis(cpu), preemptions, blocks_read };
                stopwatch.discount_preemption(now, Some(current));
            }
            assert_eq!(stopwatch.used(now), millis(expected), "{case}");
        }
    }
}
