//! Simulates the machine that a node runs on: its clock, random numbers, pauses and crashes. The
//! disk and network are simulated separately.
//!
//! ```text
//!  poll ──▶ Hosted ─┬─ host killed ─▶ the task never runs again
//!                   ├─ host paused ─▶ the task waits until the host resumes
//!                   └─ otherwise ───▶ the task runs with this host as the current one
//! ```
//!
//! All tasks of a node are spawned through its host, which becomes the thread's current host
//! whenever one of them is polled. A task that asks for the time or a random number therefore gets
//! it from its own node's host.

use std::cell::RefCell;
use std::future::Future;
use std::ops::RangeInclusive;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use aryavarth::disk::sim::Random;
use aryavarth::planted::{PlantedBug, is_planted};
use aryavarth_base::clock::install_simulated_clock;
use aryavarth_base::simulation::install_random_source;
use parking_lot::{Mutex, MutexGuard};
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::Instant;

use crate::watchdog::Activity;

/// The speed of a clock that runs neither fast nor slow, in parts per million.
const MILLION: u128 = 1_000_000;
/// How often a frozen activity checks whether it may continue.
const THAW_INTERVAL: Duration = Duration::from_millis(20);

thread_local! {
    static CURRENT: RefCell<Option<Host>> = const { RefCell::new(None) };
}

/// Latency ranges for simulated operations, in milliseconds.
#[derive(Clone, Debug)]
pub struct LatencyRanges {
    /// The latency range of an fsync, in milliseconds.
    pub sync: RangeInclusive<u64>,
    /// The latency range of blocking work other than fsync, in milliseconds.
    pub work: RangeInclusive<u64>,
}

/// The simulated machine of one node, for the lifetime of one process. Clones refer to the same
/// machine.
#[derive(Clone, Debug)]
pub struct Host(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    clock: Clock,
    random: Random,
    pace: LatencyRanges,
    effect_time: Duration,
    frozen: Option<Activity>,
    life: Life,
    sleepers: Vec<Waker>,
    tasks: Vec<AbortHandle>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Life {
    Running,
    Paused,
    Killed,
}

/// A simulated clock that drifts. It stores a reference instant, the clock's reading at that
/// instant, and the speed at which it has advanced since.
#[derive(Clone, Copy, Debug)]
struct Clock {
    at: Instant,
    shown: Duration,
    /// The clock's speed relative to true time, in parts per million.
    rate: u32,
}

impl Clock {
    fn now(&self) -> Duration {
        let passed = self.at.elapsed().as_nanos() * u128::from(self.rate) / MILLION;
        self.shown + Duration::from_nanos(u64::try_from(passed).unwrap_or(u64::MAX))
    }
}

impl Host {
    /// Creates a machine whose clock starts at `initial_time` and runs at `clock_rate_ppm` parts
    /// per million of true speed.
    pub fn new(
        seed: u64,
        initial_time: Duration,
        clock_rate_ppm: u32,
        latencies: LatencyRanges,
    ) -> Host {
        install_simulated_clock(|| Host::current().map(|host| host.now()));
        install_random_source(|| Host::current().map(|host| host.random()));
        let clock = Clock { at: Instant::now(), shown: initial_time, rate: clock_rate_ppm };
        let sleepers = Vec::new();
        let tasks = Vec::new();
        let random = Random::new(seed);
        let state = State {
            clock,
            random,
            pace: latencies,
            effect_time: Duration::ZERO,
            frozen: None,
            life: Life::Running,
            sleepers,
            tasks,
        };
        Host(Arc::new(Mutex::new(state)))
    }

    /// Returns the host of the task that is currently being polled, if any.
    pub fn current() -> Option<Host> {
        CURRENT.with_borrow(Clone::clone)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Runs `work` with this host as the current one.
    pub fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
        let _entered = self.make_current();
        work()
    }

    /// Sets this host as the calling thread's current host until the returned guard is dropped.
    pub fn make_current(&self) -> CurrentHostGuard {
        CurrentHostGuard(CURRENT.replace(Some(self.clone())))
    }

    pub fn spawn<F>(&self, task: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let handle = tokio::spawn(Hosted { host: self.clone(), task: Some(Box::pin(task)) });
        let mut state = self.state();
        if state.life == Life::Killed {
            handle.abort();
        }
        if state.tasks.len() > 256 {
            state.tasks.retain(|task| !task.is_finished());
        }
        state.tasks.push(handle.abort_handle());
        handle
    }

    pub fn now(&self) -> Duration {
        self.state().clock.now()
    }

    /// Sets the clock's speed relative to true time, in parts per million.
    pub fn set_clock_rate(&self, rate: u32) {
        let mut state = self.state();
        state.clock = Clock { at: Instant::now(), shown: state.clock.now(), rate };
    }

    /// Converts a duration on this host's clock to true time. The result is rounded up, because
    /// otherwise a sleeping task could wake before its deadline without any time having passed.
    pub fn to_global_duration(&self, local_duration: Duration) -> Duration {
        let rate = u128::from(self.state().clock.rate.max(1));
        let nanoseconds = (local_duration.as_nanos() * MILLION).div_ceil(rate);
        Duration::from_nanos(u64::try_from(nanoseconds).unwrap_or(u64::MAX))
    }

    pub fn random(&self) -> u64 {
        self.state().random.u64()
    }

    /// Returns a random duration for the next fsync.
    pub fn next_sync_duration(&self) -> Duration {
        let mut state = self.state();
        let range = state.pace.sync.clone();
        state.random.millis(range)
    }

    /// Returns a random duration for the next piece of blocking work.
    pub fn next_work_duration(&self) -> Duration {
        let mut state = self.state();
        let range = state.pace.work.clone();
        state.random.millis(range)
    }

    pub fn set_latencies(&self, latencies: LatencyRanges) {
        self.state().pace = latencies;
    }

    /// Makes every applied write operation take `time`, to simulate a slow disk.
    pub fn set_apply_latency(&self, time: Duration) {
        self.state().effect_time = time;
    }

    /// Sleeps for the simulated disk time needed to apply `effects` write operations.
    pub(crate) async fn simulate_apply_latency(&self, effects: u64) {
        let time = self.state().effect_time.mul_f64(effects as f64);
        if !time.is_zero() {
            tokio::time::sleep(time).await;
        }
    }

    /// Makes one activity hang while all other tasks keep running. `None` lets it continue. The
    /// disk, the sync thread and the worker can be frozen.
    pub fn freeze_activity(&self, activity: Option<Activity>) {
        self.state().frozen = activity;
    }

    /// Returns once `activity` is not [frozen](Host::freeze_activity).
    pub async fn wait_while_frozen(&self, activity: Activity) {
        let is_frozen = || self.state().frozen == Some(activity);
        while is_frozen() {
            tokio::time::sleep(THAW_INTERVAL).await;
        }
    }

    /// Suspends the machine until it is resumed.
    pub fn pause(&self) {
        let mut state = self.state();
        if state.life == Life::Running {
            state.life = Life::Paused;
            if is_planted(PlantedBug::LeaseOnStoppingClock) {
                let shown = state.clock.now();
                state.clock = Clock { at: Instant::now(), shown, rate: 0 };
            }
        }
    }

    pub fn resume(&self, clock_rate: u32) {
        let sleepers = {
            let mut state = self.state();
            if state.life != Life::Paused {
                return;
            }
            state.life = Life::Running;
            state.clock = Clock { at: Instant::now(), shown: state.clock.now(), rate: clock_rate };
            std::mem::take(&mut state.sleepers)
        };
        sleepers.into_iter().for_each(Waker::wake);
    }

    pub fn is_running(&self) -> bool {
        self.state().life == Life::Running
    }

    /// Kills the simulated process, so that none of its tasks runs again.
    pub fn kill(&self) {
        let tasks = {
            let mut state = self.state();
            state.life = Life::Killed;
            std::mem::take(&mut state.tasks)
        };
        tasks.iter().for_each(AbortHandle::abort);
    }
}

/// Restores the previous host of this thread when it is dropped.
#[must_use]
pub struct CurrentHostGuard(Option<Host>);

impl Drop for CurrentHostGuard {
    fn drop(&mut self) {
        CURRENT.replace(self.0.take());
    }
}

struct Hosted<F> {
    host: Host,
    task: Option<Pin<Box<F>>>,
}

impl<F: Future> Future for Hosted<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let host = self.host.clone();
        {
            let mut state = host.state();
            match state.life {
                Life::Running => {}
                Life::Paused => {
                    state.sleepers.push(context.waker().clone());
                    return Poll::Pending;
                }
                Life::Killed => return Poll::Pending,
            }
        }
        match self.task.as_mut() {
            Some(task) => host.enter(|| task.as_mut().poll(context)),
            None => Poll::Pending,
        }
    }
}

impl<F> Drop for Hosted<F> {
    fn drop(&mut self) {
        let task = self.task.take();
        self.host.enter(|| drop(task));
    }
}
