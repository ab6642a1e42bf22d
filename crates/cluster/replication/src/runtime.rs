//! Tasks, timers, and a clock that keeps running while the machine is suspended.
//!
//! A leader's lease must expire even while its machine is suspended, because the other nodes may
//! elect a new leader during that time. Tokio's clock stops during suspension, so [`Moment`] uses
//! `CLOCK_BOOTTIME`, which does not. Timers still come from tokio, since a late timer is harmless.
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
pub struct Moment(Duration);

impl Moment {
    pub fn now() -> Moment {
        Moment(clock::monotonic())
    }

    /// Returns the time remaining until this instant, or zero if it has passed.
    pub fn remaining(self) -> Duration {
        self.0.saturating_sub(Moment::now().0)
    }
}

impl From<Moment> for Time {
    fn from(moment: Moment) -> Time {
        Time(moment.0)
    }
}

impl From<Time> for Moment {
    fn from(time: Time) -> Moment {
        Moment(time.0)
    }
}

impl Add<Duration> for Moment {
    type Output = Moment;

    fn add(self, span: Duration) -> Moment {
        Moment(self.0 + span)
    }
}

impl Sub<Duration> for Moment {
    type Output = Moment;

    fn sub(self, span: Duration) -> Moment {
        Moment(self.0.saturating_sub(span))
    }
}

impl Sub for Moment {
    type Output = Duration;

    fn sub(self, earlier: Moment) -> Duration {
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
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, tokio::task::JoinError> {
    #[cfg(feature = "simulation")]
    if let Some(host) = Host::current() {
        tokio::time::sleep(host.work_takes()).await;
        return Ok(work());
    }
    tokio::task::spawn_blocking(work).await
}

pub(crate) fn sleep_until(moment: Moment) -> tokio::time::Sleep {
    tokio::time::sleep(timer_span(moment.remaining()))
}

/// Converts a duration on this node's clock to a duration on tokio's clock.
fn timer_span(span: Duration) -> Duration {
    #[cfg(feature = "simulation")]
    if let Some(host) = Host::current() {
        return host.true_span(span);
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
    fn moments_do_not_go_back_and_spans_do_not_underflow() {
        let first = Moment::now();
        let second = Moment::now();
        assert!(second >= first);
        assert_eq!(first - (first + Duration::from_secs(1)), Duration::ZERO);
        assert_eq!(first.remaining(), Duration::ZERO);
        assert!((first + Duration::from_secs(60)).remaining() > Duration::from_secs(50));
    }
}
