//! Tasks, timers, and a clock that keeps running while the machine is suspended.
//!
//! A leader's lease must expire even while its machine is suspended, because the other nodes may
//! elect a new leader during that time. Tokio's clock stops during suspension, so [`BootInstant`]
//! uses `CLOCK_BOOTTIME`, which does not. Timers still come from tokio, since a late timer is
//! harmless.
//!
//! All tasks and blocking calls in this crate are started through this module, so that a simulation
//! can give each node its own clock and run everything on one thread.

use std::future::Future;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::ops::{Add, Sub};
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_raft::Time;

#[cfg(feature = "simulation")]
use crate::simulation::Host;

/// A point in time on a clock that keeps running while the machine is suspended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BootInstant(Duration);

impl BootInstant {
    pub fn now() -> BootInstant {
        BootInstant(clock::monotonic_now())
    }

    /// Returns the time remaining until this instant, or zero if it has passed.
    pub fn remaining(self) -> Duration {
        self.0.saturating_sub(BootInstant::now().0)
    }
}

impl From<BootInstant> for Time {
    fn from(moment: BootInstant) -> Time {
        Time(moment.0)
    }
}

impl From<Time> for BootInstant {
    fn from(time: Time) -> BootInstant {
        BootInstant(time.0)
    }
}

impl Add<Duration> for BootInstant {
    type Output = BootInstant;

    fn add(self, span: Duration) -> BootInstant {
        BootInstant(self.0 + span)
    }
}

impl Sub<Duration> for BootInstant {
    type Output = BootInstant;

    fn sub(self, span: Duration) -> BootInstant {
        BootInstant(self.0.saturating_sub(span))
    }
}

impl Sub for BootInstant {
    type Output = Duration;

    fn sub(self, earlier: BootInstant) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

pub(crate) fn spawn<T>(task: T) -> tokio::task::JoinHandle<T::Output>
where
    T: Future + Send + 'static,
    T::Output: Send + 'static,
{
    #[cfg(feature = "simulation")]
    if let Some(host) = Host::current() {
        return host.spawn(task);
    }
    tokio::spawn(task)
}

/// Runs blocking work on another thread.
///
/// # Errors
/// Fails if `work` panics.
pub async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, tokio::task::JoinError> {
    #[cfg(feature = "simulation")]
    if let Some(host) = Host::current() {
        tokio::time::sleep(host.next_work_duration()).await;
        return Ok(work());
    }
    tokio::task::spawn_blocking(work).await
}

pub(crate) fn sleep_until(moment: BootInstant) -> tokio::time::Sleep {
    tokio::time::sleep(timer_span(moment.remaining()))
}

/// Converts a duration on this node's clock to a duration on tokio's clock.
fn timer_span(span: Duration) -> Duration {
    #[cfg(feature = "simulation")]
    if let Some(host) = Host::current() {
        return host.to_global_duration(span);
    }
    span
}

/// Returns a random number. In a simulation, it is determined by the seed.
pub(crate) fn random() -> u64 {
    #[cfg(feature = "simulation")]
    if let Some(host) = Host::current() {
        return host.random();
    }
    RandomState::new().build_hasher().finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instants_are_monotonic_and_subtraction_saturates() {
        let first = BootInstant::now();
        let second = BootInstant::now();
        assert!(second >= first);
        assert_eq!(first - (first + Duration::from_secs(1)), Duration::ZERO);
        assert_eq!(first.remaining(), Duration::ZERO);
        assert!((first + Duration::from_secs(60)).remaining() > Duration::from_secs(50));
    }
}
