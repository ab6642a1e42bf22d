//! Detects when reads block on the disk, so that a worker can offload them to other threads.
//!
//! ```text
//!  slow command ─▶ did this thread read from the disk? ─ yes, several times within a second
//!                  ─▶ check that each record is in memory before reading it
//! ```
//!
//! Checking whether a record is resident in memory costs a system call, which is too expensive when
//! every record is resident anyway. If the store fits in memory, a worker therefore checks only for
//! a short period after it has blocked on the disk, as happens after a reboot. It stops checking
//! early if it keeps finding all records in memory.

use std::cell::Cell;
use std::time::Duration;

use aryavarth_os::process::thread_blocks_read;

/// Commands that take at least this long are suspected of having blocked on the disk.
const SLOW_COMMAND_THRESHOLD: Duration = Duration::from_micros(100);
/// After a worker has blocked on the disk, it checks for this long whether records are in memory
/// before reading them.
const RESIDENCY_CHECK_PERIOD: Duration = Duration::from_secs(2);
/// After this many consecutive requests are served entirely from memory, a worker stops checking
/// whether records are in memory before reading them.
const MAX_RESIDENT: u32 = 10_000;
/// After this many disk waits within `WINDOW`, a worker starts checking whether records are in
/// memory before reading them. One wait is not enough, because opening a file can also read from
/// the disk.
const STRIKES: u8 = 3;
const WINDOW: Duration = Duration::from_secs(1);

/// Per-worker state that decides whether to check that records are in memory before reading them.
#[derive(Debug, Default)]
pub struct ColdReadDetector {
    until: Cell<Duration>,
    /// Number of consecutive requests that were served entirely from memory.
    resident: Cell<u32>,
    fetched: Cell<Option<u64>>,
    strikes: Cell<u8>,
    first_strike: Cell<Duration>,
}

impl ColdReadDetector {
    /// Returns whether the worker should check that a record is in memory before reading it.
    #[inline]
    pub fn is_active(&self, now: Duration) -> bool {
        now < self.until.get()
    }

    /// Records the duration of a command that this thread has run, to detect whether it waited for
    /// the disk. Does nothing if the worker is already checking that records are in memory before
    /// it reads them.
    #[inline]
    pub fn record_duration(
        &self,
        now: Duration,
        took: Duration,
        checks_anyway: impl FnOnce() -> bool,
    ) {
        if took >= SLOW_COMMAND_THRESHOLD && !checks_anyway() {
            self.check_disk_reads(now);
        }
    }

    fn check_disk_reads(&self, now: Duration) {
        let Some(fetched) = thread_blocks_read() else { return };
        // The first call only establishes a baseline for the number of blocks read.
        if self.fetched.replace(Some(fetched)).is_some_and(|before| fetched > before) {
            self.strike(now);
        }
    }

    fn strike(&self, now: Duration) {
        if now.saturating_sub(self.first_strike.get()) > WINDOW {
            self.first_strike.set(now);
            self.strikes.set(0);
        }
        self.strikes.set(self.strikes.get().saturating_add(1));
        if self.strikes.get() >= STRIKES {
            self.record_miss(now);
        }
    }

    /// Records that a read needed the disk. For a while afterwards, the worker checks whether
    /// records are in memory before reading them.
    pub fn record_miss(&self, now: Duration) {
        self.until.set(now + RESIDENCY_CHECK_PERIOD);
        self.resident.set(0);
    }

    /// Records that all records of a request were in memory.
    #[inline]
    pub fn record_hit(&self) {
        self.resident.set(self.resident.get().saturating_add(1));
        if self.resident.get() >= MAX_RESIDENT {
            self.until.set(Duration::ZERO);
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn the_system_reports_what_a_thread_fetched() {
        assert!(thread_blocks_read().is_some());
        let cold_reads = ColdReadDetector::default();
        cold_reads.strike(Duration::from_millis(100));
        cold_reads.strike(Duration::from_millis(200));
        cold_reads.strike(Duration::from_millis(1200));
        cold_reads.strike(Duration::from_millis(1300));
        assert!(!cold_reads.is_active(Duration::from_millis(1300)));
        cold_reads.strike(Duration::from_millis(1400));
        assert!(cold_reads.is_active(Duration::from_millis(1400)));
        let cold_reads = ColdReadDetector::default();
        assert!(!cold_reads.is_active(Duration::from_secs(1)));
        cold_reads.record_miss(Duration::from_secs(1));
        assert!(cold_reads.is_active(Duration::from_millis(2500)));
        assert!(!cold_reads.is_active(Duration::from_secs(12)));
    }

    #[test]
    fn the_checks_end_early_when_all_keys_are_in_memory() {
        let cold_reads = ColdReadDetector::default();
        let now = Duration::from_secs(1);
        let find_all_but_one = || (1..MAX_RESIDENT).for_each(|_| cold_reads.record_hit());
        cold_reads.record_miss(now);
        find_all_but_one();
        cold_reads.record_miss(now);
        find_all_but_one();
        assert!(cold_reads.is_active(now));
        cold_reads.record_hit();
        assert!(!cold_reads.is_active(now));
        cold_reads.record_miss(now);
        assert!(cold_reads.is_active(now));
    }
}
