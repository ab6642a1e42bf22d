//! `CLIENT PAUSE`: commands wait until a moment, all of them or only those that write.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use aryavarth_base::clock;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Paused {
    /// All except those that could end the pause.
    All,
    Writes,
}

/// Until when commands wait, in milliseconds of the monotonic clock; 0 for not at all.
#[derive(Debug, Default)]
pub struct Pause {
    all: AtomicU64,
    writes: AtomicU64,
    /// Whether writes wait because the server is about to stop. `CLIENT UNPAUSE` does not end that.
    is_stopping: AtomicBool,
}

/// Interval at which a write checks whether a shutdown was aborted, in milliseconds.
const SHUTDOWN_CHECK: u64 = 20;

impl Pause {
    /// Begins a pause, or extends the current one.
    pub fn begin(&self, which: Paused, span: Duration) {
        let until = (clock::monotonic() + span).as_millis() as u64;
        match which {
            Paused::All => self.all.fetch_max(until, Ordering::AcqRel),
            Paused::Writes => self.writes.fetch_max(until, Ordering::AcqRel),
        };
    }

    pub fn end(&self) {
        self.all.store(0, Ordering::Release);
        self.writes.store(0, Ordering::Release);
    }

    pub fn begin_for_shutdown(&self) {
        self.is_stopping.store(true, Ordering::Release);
    }

    pub fn end_for_shutdown(&self) {
        self.is_stopping.store(false, Ordering::Release);
    }

    /// Whether commands may have to wait.
    #[inline(always)]
    pub fn is_on(&self) -> bool {
        self.all.load(Ordering::Acquire) != 0
            || self.writes.load(Ordering::Acquire) != 0
            || self.is_stopping.load(Ordering::Acquire)
    }

    /// Until when a command must wait. `may_write` decides whether it may write.
    #[inline(always)]
    pub fn until(&self, may_write: impl FnOnce() -> bool) -> Option<Duration> {
        if self.is_on() { self.end_for(may_write) } else { None }
    }

    #[cold]
    fn end_for(&self, may_write: impl FnOnce() -> bool) -> Option<Duration> {
        let all = self.all.load(Ordering::Relaxed);
        let writes = self.writes.load(Ordering::Relaxed);
        let now = clock::monotonic().as_millis() as u64;
        let stop = if self.is_stopping.load(Ordering::Relaxed) { now + SHUTDOWN_CHECK } else { 0 };
        let until = if may_write() { all.max(writes).max(stop) } else { all };
        (until > now).then(|| Duration::from_millis(until))
    }
}
