//! Rate limiting for log messages that clients can trigger.

use std::time::Duration;

use parking_lot::Mutex;

/// A rate limiter that allows an initial burst of log lines, followed by one line per interval.
#[derive(Debug)]
pub struct RateLimit {
    burst: u32,
    interval: Duration,
    usage: Mutex<Usage>,
}

#[derive(Debug, Default)]
struct Usage {
    /// The monotonic time at which a full burst is allowed again.
    restored_at: Duration,
    suppressed: u64,
}

/// Permission from the rate limiter to write one log line.
#[derive(Debug, PartialEq, Eq)]
pub struct Permit {
    /// Number of lines suppressed since the last one that was logged, or `None` if there were none.
    pub suppressed: Option<u64>,
}

impl RateLimit {
    pub fn new(burst: u32, interval: Duration) -> RateLimit {
        RateLimit { burst, interval, usage: Mutex::default() }
    }

    /// Returns a permit to log one line, or `None` if the line must be suppressed.
    pub fn try_acquire(&self, now: Duration) -> Option<Permit> {
        let mut usage = self.usage.lock();
        let restored_at = usage.restored_at.max(now) + self.interval;
        if restored_at > now + self.interval * self.burst {
            usage.suppressed += 1;
            return None;
        }
        usage.restored_at = restored_at;
        let suppressed = std::mem::take(&mut usage.suppressed);
        Some(Permit { suppressed: (suppressed > 0).then_some(suppressed) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_followed_by_one_line_in_each_interval() {
        let limit = RateLimit::new(3, Duration::from_secs(10));
        let lines = |second, count| -> Vec<Option<u64>> {
            let permits = (0..count).filter_map(|_| limit.try_acquire(Duration::from_secs(second)));
            permits.map(|permit| permit.suppressed).collect()
        };
        assert_eq!(lines(100, 5), [None, None, None]);
        assert_eq!(lines(109, 1), []);
        assert_eq!(lines(110, 2), [Some(3)]);
        assert_eq!(lines(5000, 9), [Some(1), None, None]);
    }
}
