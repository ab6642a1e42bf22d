//! Implements `CLIENT PAUSE`, which delays either all commands or only writes until a deadline.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use aryavarth_base::clock;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PauseMode {
    /// Pauses all commands except those that could lift the pause.
    All,
    Writes,
}

/// The deadlines until which commands are paused, in milliseconds of monotonic time. A deadline of
/// 0 means no pause.
#[derive(Debug, Default)]
pub struct ClientPause {
    all: AtomicU64,
    writes: AtomicU64,
    /// Whether writes are paused for shutdown. `CLIENT UNPAUSE` does not lift this pause.
    is_stopping: AtomicBool,
}

/// Interval, in milliseconds, at which a paused write checks whether the shutdown was aborted.
const SHUTDOWN_CHECK: u64 = 20;

impl ClientPause {
    /// Begins a pause, or extends the current one.
    pub fn begin(&self, mode: PauseMode, duration: Duration) {
        let until = (clock::monotonic_now() + duration).as_millis() as u64;
        match mode {
            PauseMode::All => self.all.fetch_max(until, Ordering::AcqRel),
            PauseMode::Writes => self.writes.fetch_max(until, Ordering::AcqRel),
        };
    }

    pub fn end(&self) {
        self.all.store(0, Ordering::Release);
        self.writes.store(0, Ordering::Release);
    }

    pub fn begin_shutdown_pause(&self) {
        self.is_stopping.store(true, Ordering::Release);
    }

    pub fn end_shutdown_pause(&self) {
        self.is_stopping.store(false, Ordering::Release);
    }

    /// Returns whether a client pause may be in effect. To stay fast, this does not check whether
    /// the pause has already expired.
    #[inline(always)]
    pub fn may_be_active(&self) -> bool {
        self.all.load(Ordering::Acquire) != 0
            || self.writes.load(Ordering::Acquire) != 0
            || self.is_stopping.load(Ordering::Acquire)
    }

    /// Returns the monotonic time until which a command must wait, or `None` if it can run now.
    /// `may_write` reports whether the command could write.
    #[inline(always)]
    pub fn paused_until(&self, may_write: impl FnOnce() -> bool) -> Option<Duration> {
        if self.may_be_active() { self.end_for(may_write) } else { None }
    }

    #[cold]
    fn end_for(&self, may_write: impl FnOnce() -> bool) -> Option<Duration> {
        let all = self.all.load(Ordering::Relaxed);
        let writes = self.writes.load(Ordering::Relaxed);
        let now = clock::monotonic_now().as_millis() as u64;
        let stop = if self.is_stopping.load(Ordering::Relaxed) { now + SHUTDOWN_CHECK } else { 0 };
        let until = if may_write() { all.max(writes).max(stop) } else { all };
        (until > now).then(|| Duration::from_millis(until))
    }
}
