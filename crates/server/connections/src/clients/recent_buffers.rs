//! Remembers the peak client buffer sizes of the last few seconds, so that a monitoring system
//! polling `INFO` can see short spikes.
//!
//! Workers sample the sizes ten times a second. As in Redis, a buffer that fills and empties
//! between two samples is missed.

use std::time::Duration;

/// The number of seconds for which a size is remembered, which is the same as in Redis.
const SECONDS: usize = 8;

/// The sizes, in bytes, of a client's unprocessed input and unsent output.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BufferSizes {
    pub input: usize,
    pub output: usize,
}

impl BufferSizes {
    /// Returns the field-wise maximum of the two buffer sizes.
    #[must_use]
    pub fn max(self, other: BufferSizes) -> BufferSizes {
        BufferSizes { input: self.input.max(other.input), output: self.output.max(other.output) }
    }
}

/// A ring buffer that holds the peak buffer sizes for each of the last few seconds of monotonic
/// time.
#[derive(Debug, Default)]
pub(super) struct BufferSizeHistory([(u64, BufferSizes); SECONDS]);

impl BufferSizeHistory {
    pub fn record(&mut self, now: Duration, sizes: BufferSizes) {
        let second = now.as_secs();
        let slot = &mut self.0[(second % SECONDS as u64) as usize];
        *slot = (second, if slot.0 == second { slot.1.max(sizes) } else { sizes });
    }

    pub fn peak_sizes(&self, now: Duration) -> BufferSizes {
        let recent = self.0.iter().filter(|(second, _)| second + SECONDS as u64 > now.as_secs());
        recent.map(|(_, sizes)| *sizes).fold(BufferSizes::default(), BufferSizes::max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_is_forgotten_after_eight_seconds() {
        let at = Duration::from_secs;
        let mut recent = BufferSizeHistory::default();
        recent.record(at(100), BufferSizes { input: 9, output: 1 });
        recent.record(at(100), BufferSizes::default());
        recent.record(at(103), BufferSizes { input: 2, output: 5 });
        assert_eq!(recent.peak_sizes(at(107)), BufferSizes { input: 9, output: 5 });
        assert_eq!(recent.peak_sizes(at(108)), BufferSizes { input: 2, output: 5 });
        assert_eq!(recent.peak_sizes(at(111)), BufferSizes::default());
    }
}
