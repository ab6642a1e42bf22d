//! Limits how many lines of one kind clients can cause in the log.

use std::time::Duration;

use parking_lot::Mutex;

/// Allows a burst of lines, and then one in each interval.
#[derive(Debug)]
pub struct RateLimit {
    burst: u32,
    interval: Duration,
    usage: Mutex<Usage>,
}

#[derive(Debug, Default)]
struct Usage {
    /// When a whole burst is allowed again, by the monotonic clock.
    restored_at: Duration,
    suppressed: u64,
}

/// The permission to write a line.
#[derive(Debug, PartialEq, Eq)]
pub struct Permit {
    /// Number of lines that were left out since the previous one; `None` for 0.
    pub suppressed: Option<u64>,
}

impl RateLimit {
    pub fn new(burst: u32, interval: Duration) -> RateLimit {
        RateLimit { burst, interval, usage: Mutex::default() }
    }

    /// `None` if the line must be left out.
    pub fn permit(&self, now: Duration) -> Option<Permit> {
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
            let permits = (0..count).filter_map(|_| limit.permit(Duration::from_secs(second)));
            permits.map(|permit| permit.suppressed).collect()
        };
        assert_eq!(lines(100, 5), [None, None, None]);
        assert_eq!(lines(109, 1), []);
        assert_eq!(lines(110, 2), [Some(3)]);
        assert_eq!(lines(5000, 9), [Some(1), None, None]);
    }
}
