//! Clocks.
//!
//! | file | what |
//! |---|---|
//! | `mod.rs` | the clocks of this host: monotonic for durations, wall clock for people |
//! | `shared_clock.rs` | the clock by which keys expire, kept equal on all nodes |

pub(crate) mod shared_clock;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aryavarth::UnixMillis;
use rustix::time::{ClockId, clock_gettime};

/// On Linux the clock that also counts while the host is suspended: data that was fresh before is not fresh after.
const CLOCK: ClockId = {
    #[cfg(target_os = "linux")]
    {
        ClockId::Boottime
    }
    #[cfg(not(target_os = "linux"))]
    {
        ClockId::Monotonic
    }
};

/// The monotonic clock, from an arbitrary start. Every command reads it twice.
#[inline]
pub fn monotonic() -> Duration {
    #[cfg(feature = "simulated-cluster")]
    if let Some(host) = aryavarth_replication::simulation::Host::current() {
        return host.now();
    }
    let time = clock_gettime(CLOCK);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Time since 1970.
#[expect(clippy::disallowed_methods, reason = "the one place where the server asks for the time")]
pub fn wall() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

pub fn wall_millis() -> UnixMillis {
    UnixMillis(wall().as_millis() as u64)
}
