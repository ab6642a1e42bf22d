//! The clocks of this host: a monotonic clock for durations, and the wall clock for timestamps.
//!
//! Keys do not expire by either of these. They use the store's clock, which a cluster keeps
//! consistent across its nodes.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

/// The monotonic clock to read. `CLOCK_BOOTTIME` keeps running while the host is suspended, so that
/// leases expire during a suspension.
#[cfg(target_os = "linux")]
const MONOTONIC_CLOCK: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
const MONOTONIC_CLOCK: ClockId = ClockId::Monotonic;

#[cfg(feature = "simulation")]
static SIMULATED_CLOCK: std::sync::OnceLock<fn() -> Option<Duration>> = std::sync::OnceLock::new();

/// Makes [`monotonic_now`] consult `now` before the real clock. `now` should return `None` on threads
/// that are not running a simulated node. Only the first call in a process has an effect.
#[cfg(feature = "simulation")]
pub fn install_simulated_clock(now: fn() -> Option<Duration>) {
    SIMULATED_CLOCK.get_or_init(|| now);
}

/// Returns whether this thread is running a simulated node.
pub fn is_simulated() -> bool {
    #[cfg(feature = "simulation")]
    if let Some(now) = SIMULATED_CLOCK.get() {
        return now().is_some();
    }
    false
}

/// Returns the time that has elapsed since an arbitrary fixed point. It never decreases.
#[inline]
pub fn monotonic_now() -> Duration {
    #[cfg(feature = "simulation")]
    if let Some(now) = SIMULATED_CLOCK.get().and_then(|now| now()) {
        return now;
    }
    let time = clock_gettime(MONOTONIC_CLOCK);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Returns the wall-clock time since the Unix epoch, or zero if the clock is set before the epoch.
#[expect(clippy::disallowed_methods, reason = "the one place where the server asks for the time")]
pub fn wall_clock_now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Returns the wall-clock time in milliseconds since the Unix epoch.
pub fn unix_millis() -> u64 {
    wall_clock_now().as_millis() as u64
}
