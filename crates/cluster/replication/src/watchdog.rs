//! Detects that a server has stopped completing work although its process is alive.
//!
//! Heartbeats only prove that the thread which sends them runs. A worker can be stuck behind a
//! lock, or `fdatasync` can hang, while the node keeps renewing its leases and so prevents a
//! failover. Therefore every [`Activity`] on which writes or replies depend exposes a counter of
//! completed steps, and the [`Watchdog`] samples these counters a few times a second. If a counter
//! does not advance within the time limit although work is pending, the server is considered
//! *stalled* until the counter advances again.
//!
//! The watchdog only detects a stall, and leaves the response to other components. Raft transfers
//! leadership (see `raft/stepping_down.rs`), heartbeats propagate the stall to the cluster status,
//! and the server reports it through `/readyz` and to the service manager.
//!
//! Three kinds of delay deliberately do not count as stalls:
//! - **Long commands and scripts** run on pools whose counters only measure whether work gets
//!   *started*.
//! - **A pause of the whole process**, as during the migration of a virtual machine, also pauses
//!   the sampling. The time between two samples counts for at most a sixth of the limit, so only a
//!   thread that stands still while others run can reach the limit.
//! - **The sync of a large write** is [given extra time](Watchdog::extend_sync_time_limit) according to its
//!   size.
//!
//! # Invariants
//! - Neither recording progress nor reading the verdict takes a lock, and sampling never waits for
//!   one, because the stuck thread may hold any lock of the server.
//! - The cost depends on the number of threads, but not on the number of shards or clients.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use aryavarth_base::progress::Progress;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::log::syncer::MIN_DISK_THROUGHPUT;
use crate::raft::timing::{Timeout, Timing};
use crate::runtime::BootInstant;

/// How long an activity on a cluster node may make no progress before it counts as stalled. The
/// limit is short because another node can take over. Raising `cluster-timeout` extends the limit.
/// Lowering that setting never reduces the limit below this value, because a faster network does
/// not make disks faster.
const NODE_LIMIT: Timeout = Timeout::from_secs(3);
/// How long an activity on a standalone server may make no progress before it counts as stalled.
const STANDALONE_LIMIT: Duration = Duration::from_secs(5);
/// A stall must be observed in at least this many samples.
const MIN_SAMPLES: u32 = 6;

/// A kind of work that the watchdog monitors for progress. The variants are ordered so that later
/// activities tend to depend on earlier ones, and the first stalled activity is reported as the
/// root cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Activity {
    /// Syncing the log, or syncing the probe file that an idle server uses to test its disk.
    Disk,
    /// The work of the log's sync thread, excluding the time spent in the sync calls.
    SyncThread,
    /// The threads that run Raft and talk to other nodes.
    Replication,
    /// The event loop of a worker.
    Worker,
    /// Dispatching queued jobs to the idle threads of a thread pool.
    Jobs,
    /// Key eviction that blocked writes are waiting for.
    Eviction,
    /// The thread that answers `CHANGES`.
    Changes,
    /// An activity that is unknown to this release and was reported by a node running a newer one.
    #[serde(other)]
    Other,
}

impl Activity {
    /// All activities that this release watches, in the order of their declaration.
    pub const ALL: [Activity; 7] = [
        Activity::Disk,
        Activity::SyncThread,
        Activity::Replication,
        Activity::Worker,
        Activity::Jobs,
        Activity::Eviction,
        Activity::Changes,
    ];

    /// Returns the name that metrics and `INFO` use.
    pub fn label(self) -> &'static str {
        match self {
            Activity::Disk => "disk",
            Activity::SyncThread => "sync-thread",
            Activity::Replication => "replication",
            Activity::Worker => "worker",
            Activity::Jobs => "jobs",
            Activity::Eviction => "eviction",
            Activity::Changes => "changes",
            Activity::Other => "other",
        }
    }

    /// Describes a stall of this activity for operators.
    pub fn stall_description(self) -> &'static str {
        match self {
            Activity::Disk => "a disk sync hangs",
            Activity::SyncThread => "the thread that syncs the log is stuck",
            Activity::Replication => "a replication thread is stuck",
            Activity::Worker => "a worker thread is stuck",
            Activity::Jobs => "a thread for long commands is stuck",
            Activity::Eviction => "the eviction thread is stuck",
            Activity::Changes => "the thread that answers CHANGES is stuck",
            Activity::Other => "a thread is stuck",
        }
    }

    /// Returns what an operator should do about a stall of this activity.
    pub fn operator_advice(self) -> &'static str {
        match self {
            Activity::Disk => {
                "check its disk or volume (`dmesg`, `iostat -x 1`); it recovers as soon as syncs complete"
            }
            _ => "if this lasts, kill its process (`kill -KILL`) and start it again",
        }
    }
}

/// An activity that has made no progress for longer than the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stall {
    pub activity: Activity,
    /// How long the activity has made no progress, excluding pauses of the whole process.
    pub duration: Duration,
}

impl fmt::Display for Stall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Stall { activity, duration } = self;
        let seconds = duration.as_secs();
        write!(
            f,
            "stalled for {seconds} s: {}; {}",
            activity.stall_description(),
            activity.operator_advice()
        )
    }
}

/// A progress counter that the watchdog samples.
struct Watched {
    activity: Activity,
    sample: Box<dyn FnMut() -> Option<u64> + Send>,
    last_sample: Option<u64>,
    without_progress: Duration,
}

#[derive(Default)]
struct Sampling {
    watched: Vec<Watched>,
    sampled_at: Option<BootInstant>,
}

/// Decides whether a server is stalled. The module documentation explains how.
pub struct Watchdog {
    limit: Duration,
    sampling: Mutex<Sampling>,
    /// The longest time for which any activity has made no progress, in milliseconds.
    longest_millis: AtomicU64,
    /// The index in [`Activity::ALL`] of the activity that most likely caused the stall.
    cause: AtomicUsize,
    /// The remaining extra time, in milliseconds, that the current sync may take before it counts
    /// towards a stall.
    sync_allowance_millis: AtomicU64,
    stalls: AtomicU64,
}

impl fmt::Debug for Watchdog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watchdog").field("stall", &self.current_stall()).finish_non_exhaustive()
    }
}

impl Watchdog {
    /// Creates the watchdog of a node with these timeouts.
    pub fn for_node(timing: Timing) -> Watchdog {
        Watchdog::with_limit(timing.scale(NODE_LIMIT).max(Timing::default().scale(NODE_LIMIT)))
    }

    /// Creates the watchdog of a standalone server.
    pub fn for_standalone_server() -> Watchdog {
        Watchdog::with_limit(STANDALONE_LIMIT)
    }

    fn with_limit(limit: Duration) -> Watchdog {
        Watchdog {
            limit,
            sampling: Mutex::default(),
            longest_millis: AtomicU64::new(0),
            cause: AtomicUsize::new(0),
            sync_allowance_millis: AtomicU64::new(0),
            stalls: AtomicU64::new(0),
        }
    }

    /// Starts monitoring a progress counter. `sample` must return the counter's value, or `None`
    /// while no work is expected, and must not block.
    pub fn watch(&self, activity: Activity, sample: impl FnMut() -> Option<u64> + Send + 'static) {
        let sample = Box::new(sample);
        let watched =
            Watched { activity, sample, last_sample: None, without_progress: Duration::ZERO };
        self.sampling.lock().watched.push(watched);
    }

    /// Returns a new counter, which is watched until it is dropped.
    pub fn track(&self, activity: Activity) -> Arc<Progress> {
        let progress = Arc::<Progress>::default();
        let weak = Arc::downgrade(&progress);
        self.watch(activity, move || weak.upgrade()?.sample());
        progress
    }

    /// Stops watching all counters, because their threads are about to exit.
    pub fn stop(&self) {
        let mut sampling = self.sampling.lock();
        sampling.watched.clear();
        self.longest_millis.store(0, Ordering::Relaxed);
    }

    /// Grants the current sync enough extra time to write the given number of bytes, replacing any
    /// earlier allowance.
    pub fn extend_sync_time_limit(&self, bytes: u64) {
        let extra = Duration::from_secs(bytes / MIN_DISK_THROUGHPUT);
        self.sync_allowance_millis.store(extra.as_millis() as u64, Ordering::Relaxed);
    }

    /// Samples all progress counters and decides whether the server is stalled. Several threads
    /// should call this a few times a second, so that detection still works if one of them hangs.
    pub fn check_for_stall(&self) {
        self.check_at(BootInstant::now());
    }

    fn check_at(&self, now: BootInstant) {
        let Some(mut sampling) = self.sampling.try_lock() else { return };
        let before = sampling.sampled_at.replace(now).unwrap_or(now);
        let elapsed = (now - before).min(self.limit / MIN_SAMPLES);
        let is_sync_excused = self.use_sync_allowance(elapsed);
        for watched in &mut sampling.watched {
            let sample = (watched.sample)();
            let last_sample = std::mem::replace(&mut watched.last_sample, sample);
            if sample.is_none() || sample != last_sample {
                watched.without_progress = Duration::ZERO;
            } else if !(is_sync_excused && watched.activity <= Activity::SyncThread) {
                watched.without_progress += elapsed;
            }
        }
        self.publish(&sampling.watched);
    }

    /// Subtracts `elapsed` from the extra time that the current sync has been granted. Returns
    /// whether any extra time remains.
    fn use_sync_allowance(&self, elapsed: Duration) -> bool {
        let millis = elapsed.as_millis() as u64;
        let subtract = |left: u64| Some(left.saturating_sub(millis));
        let allowance = &self.sync_allowance_millis;
        allowance
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, subtract)
            .is_ok_and(|left| left > millis)
    }

    fn publish(&self, watched: &[Watched]) {
        let before = self.current_stall();
        // Any activity that has made no progress for at least half of the time limit may be the
        // cause of the stall. The full limit is not required, because a thread that is waiting for
        // the disk may reach it slightly before the disk activity does.
        let slow = watched.iter().filter(|it| it.without_progress >= self.limit / 2);
        if let Some(cause) = slow.map(|it| it.activity).min() {
            self.cause.store(cause as usize, Ordering::Relaxed);
        }
        let longest = watched.iter().map(|it| it.without_progress).max().unwrap_or_default();
        self.longest_millis.store(longest.as_millis() as u64, Ordering::Release);
        match (before, self.current_stall()) {
            (None, Some(stall)) => {
                self.stalls.fetch_add(1, Ordering::Relaxed);
                tracing::error!("server {stall}");
            }
            (Some(before), Some(stall)) if before.activity != stall.activity => {
                tracing::error!("server {stall}");
            }
            (Some(Stall { duration, .. }), None) => {
                tracing::warn!("server makes progress again after a stall of {duration:.1?}");
            }
            _ => {}
        }
    }

    fn longest_without_progress(&self) -> Duration {
        Duration::from_millis(self.longest_millis.load(Ordering::Acquire))
    }

    /// Returns the current stall, as of the last [`check_for_stall`](Watchdog::check_for_stall).
    pub fn current_stall(&self) -> Option<Stall> {
        let duration = self.longest_without_progress();
        let cause = Activity::ALL.get(self.cause.load(Ordering::Relaxed));
        let activity = cause.copied().unwrap_or(Activity::Other);
        (duration >= self.limit).then_some(Stall { activity, duration })
    }

    /// Returns whether any activity has made no progress for half of the stall limit. Such a node
    /// should not take over from a stalled leader, because both probably have the same problem.
    pub(crate) fn is_close_to_stalling(&self) -> bool {
        self.longest_without_progress() >= self.limit / 2
    }

    /// Returns the number of stalls since startup.
    pub fn stall_count(&self) -> u64 {
        self.stalls.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const INTERVAL: Duration = Duration::from_millis(250);

    /// A watchdog with a limit of three seconds, and the time of its last check.
    struct Observer {
        watchdog: Watchdog,
        now: BootInstant,
    }

    impl Observer {
        fn new() -> Observer {
            Observer { watchdog: Watchdog::for_node(Timing::default()), now: BootInstant::now() }
        }

        /// Runs periodic checks for the given number of seconds, and returns the activity that is
        /// stalled at the end, if any.
        fn observe(&mut self, seconds: u32) -> Option<Activity> {
            for _ in 0..seconds * 4 {
                self.now = self.now + INTERVAL;
                self.watchdog.check_at(self.now);
            }
            self.watchdog.current_stall().map(|stall| stall.activity)
        }
    }

    #[test]
    fn a_loop_is_stalled_from_the_limit_until_its_next_round_or_its_end() {
        let mut observer = Observer::new();
        let worker = observer.watchdog.track(Activity::Worker);
        assert_eq!(observer.observe(9), None, "it has not started yet");
        for _ in 0..2 {
            worker.advance();
            assert_eq!(observer.observe(2), None);
            assert!(observer.watchdog.is_close_to_stalling());
            assert_eq!(observer.observe(2), Some(Activity::Worker));
        }
        drop(worker);
        assert_eq!(observer.observe(1), None);
        assert_eq!(observer.watchdog.stall_count(), 2);
    }

    #[test]
    fn a_pause_of_the_whole_process_is_no_stall() {
        let mut observer = Observer::new();
        let worker = observer.watchdog.track(Activity::Worker);
        worker.advance();
        observer.observe(1);
        observer.now = observer.now + 3_600 * SECOND;
        assert_eq!(observer.observe(1), None);
    }

    #[test]
    fn the_disk_is_blamed_for_a_thread_that_waits_for_it() {
        let mut observer = Observer::new();
        let worker = observer.watchdog.track(Activity::Worker);
        let disk = observer.watchdog.track(Activity::Disk);
        worker.advance();
        observer.observe(1);
        let sync = disk.begin_operation();
        assert_eq!(observer.observe(3), Some(Activity::Disk));
        drop(sync);
        assert_eq!(observer.observe(1), Some(Activity::Worker));
    }

    #[test]
    fn a_large_sync_gets_more_time_but_not_forever() {
        let mut observer = Observer::new();
        let disk = observer.watchdog.track(Activity::Disk);
        let _sync = disk.begin_operation();
        observer.watchdog.extend_sync_time_limit(10 * MIN_DISK_THROUGHPUT);
        assert_eq!(observer.observe(12), None);
        assert_eq!(observer.observe(2), Some(Activity::Disk));
    }

    #[test]
    fn activities_are_listed_in_the_order_of_their_declaration() {
        assert!(Activity::ALL.iter().enumerate().all(|(position, it)| position == *it as usize));
    }
}
