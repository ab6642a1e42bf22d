//! Computes per-second rates from totals that are sampled several times per second.
//!
//! ```text
//!  counts at  t-1.6s  t-1.5s  …  t-0.1s  t        rate = (last - first) / (t_last - t_first)
//! ```

use std::collections::VecDeque;
use std::time::Duration;

use super::ServerTotals;

/// Number of samples kept. At ten samples per second, rates cover roughly the last second and a
/// half.
const WINDOW_SAMPLES: usize = 17;

/// Recent command and network throughput, per second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Rates {
    /// Commands executed per second.
    pub commands: f64,
    /// Total bytes received per second.
    pub received: f64,
    /// Total bytes sent per second.
    pub sent: f64,
    /// Replication bytes received per second.
    pub replication_received: f64,
    /// Replication bytes sent per second.
    pub replication_sent: f64,
}

/// A sliding window of recent totals, from which rates are computed.
#[derive(Debug, Default)]
pub struct RateSampler {
    looks: VecDeque<(Duration, ServerTotals)>,
}

impl RateSampler {
    /// Records a sample of the totals at the monotonic time `now`.
    pub fn add_sample(&mut self, now: Duration, counts: ServerTotals) {
        if self.looks.len() == WINDOW_SAMPLES {
            self.looks.pop_front();
        }
        self.looks.push_back((now, counts));
    }

    /// Returns the average rates between the oldest and newest samples.
    pub fn rates(&self) -> Rates {
        let (Some((from, first)), Some((to, last))) = (self.looks.front(), self.looks.back())
        else {
            return Rates::default();
        };
        let seconds = to.saturating_sub(*from).as_secs_f64();
        if seconds == 0.0 {
            return Rates::default();
        }
        let rate = |first: u64, last: u64| last.saturating_sub(first) as f64 / seconds;
        Rates {
            commands: rate(first.commands, last.commands),
            received: rate(first.received, last.received),
            sent: rate(first.sent, last.sent),
            replication_received: rate(first.replication_received, last.replication_received),
            replication_sent: rate(first.replication_sent, last.replication_sent),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_cover_only_the_most_recent_samples() {
        let mut sampler = RateSampler::default();
        assert_eq!(sampler.rates(), Rates::default());
        for look in 0..100 {
            let commands = if look < 50 { 0 } else { (look - 50) * 30 };
            let counts = ServerTotals { commands, sent: look * 10, ..ServerTotals::default() };
            sampler.add_sample(Duration::from_millis(100 * look), counts);
        }
        let rates = sampler.rates();
        assert!((rates.commands - 300.0).abs() < 1e-6 && (rates.sent - 100.0).abs() < 1e-6);
        assert_eq!(rates.received, 0.0);
    }
}
