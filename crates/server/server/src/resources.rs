//! Measures memory and disk usage several times a second, and applies the resulting
//! [budget](crate::memory_budget).

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use aryavarth::{DiskFullness, Sequence, Stats};
use aryavarth_base::clock;
use aryavarth_keyspace::Data;
use aryavarth_keyspace::eviction::machine_limits::MachineLimits;

use crate::memory_budget::{BudgetPlanner, MemoryMeasurement};
use crate::memory_files::MemoryFiles;

/// Interval between memory measurements. If memory usage grows between two measurements, the page
/// cache shrinks to make room.
const INTERVAL: Duration = Duration::from_millis(250);
/// The shorter interval at which limits are checked when writers could exhaust the remaining memory
/// within [`INTERVAL`].
const SHORT_INTERVAL: Duration = Duration::from_millis(25);
/// The number of entries that writers can add to the index within [`INTERVAL`].
const NEAR: u64 = 1 << 20;
/// How long the memory that a large command needed stays reserved in the budget, in case similar
/// commands follow.
const DEMAND_PERIOD: Duration = Duration::from_secs(60);
/// Minimum time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);

/// Measures resource usage once, and then starts a thread that repeats the measurement until
/// shutdown. The thread also calls `sample` before each measurement. A separate thread is used
/// instead of a worker because a measurement can shrink the cache, which may evict many records.
pub(crate) fn start_resource_monitor(
    data: Arc<Data>,
    files: Arc<MemoryFiles>,
    sample: impl Fn() + Send + 'static,
) -> std::io::Result<JoinHandle<()>> {
    let mut watch = Watch { files, ..Watch::default() };
    watch.measure(&data);
    std::thread::Builder::new().name("aryavarth-memory".to_owned()).spawn(move || {
        while !data.shutdown_signal().wait_timeout(watch.interval(&data)) {
            if watch.is_due(&data) {
                sample();
                watch.measure(&data);
            } else {
                data.set_machine_limits(watch.room);
            }
        }
    })
}

#[derive(Default)]
struct Watch {
    files: Arc<MemoryFiles>,
    planner: BudgetPlanner,
    room: MachineLimits,
    /// The time of the last measurement, by the monotonic clock.
    measured_at: Duration,
    /// Sequence number of the last write before the latest measurement.
    measured_version: Option<Sequence>,
    /// The peak memory that clients have recently needed, in bytes, and the time at which that peak
    /// expires.
    demand: (u64, Duration),
    /// Warnings are suppressed until this time on the monotonic clock.
    silent_until: Duration,
}

impl Watch {
    fn interval(&self, data: &Data) -> Duration {
        let is_near = self.room.records.is_some_and(|room| data.index_entry_count() + NEAR > room);
        if is_near || self.room.is_in_memory() { SHORT_INTERVAL } else { INTERVAL }
    }

    /// Returns whether a new measurement is due. If the store's files are kept in memory, they
    /// compete for it with clients and the index, so measurements are more frequent while the store
    /// is being written to.
    fn is_due(&self, data: &Data) -> bool {
        clock::monotonic_now() >= self.measured_at + INTERVAL
            || self.room.is_in_memory() && self.measured_version != Some(data.last_sequence())
    }

    fn measure(&mut self, data: &Data) {
        self.measured_at = clock::monotonic_now();
        self.measured_version = Some(data.last_sequence());
        let config = data.config().snapshot();
        let demand = data.client_memory().take_peak_requested_bytes();
        if demand >= self.demand.0 - self.demand.0 / 8 {
            self.demand = (demand.max(self.demand.0), self.measured_at + DEMAND_PERIOD);
        } else if self.measured_at >= self.demand.1 {
            self.demand = (demand, self.measured_at + DEMAND_PERIOD);
        }
        let measured = MemoryMeasurement {
            demand: self.demand.0,
            clients: data.client_memory().total_bytes() as u64,
            stats: data.store_stats(),
            space: data.disk_space().ok(),
            files: self.files.usage(),
            ..MemoryMeasurement::measure_process()
        };
        let budget = self.planner.plan(&measured, &config);
        self.room = budget.room;
        let fullness = measured.space.map_or(DiskFullness::Ample, |space| space.fullness);
        self.files.set_budget(budget.files, fullness);
        data.client_memory().set_default_limit(budget.clients);
        data.set_memory_budget(budget.caches);
        data.set_machine_limits(budget.room);
        if self.measured_at >= self.silent_until && self.warn(&measured.stats, config.is_cache()) {
            self.silent_until = self.measured_at + WARNING_INTERVAL;
        }
    }

    /// Logs a warning if the data has reached a limit of the machine, and returns whether it has.
    fn warn(&self, stats: &Stats, is_cache: bool) -> bool {
        // Count anything within 1/64 of a limit as having reached it, because a cache usually stays
        // slightly below its limits.
        let reached = |size: u64, limit: Option<u64>| limit.filter(|it| size > it - it / 64);
        let effect = if is_cache { "keys are evicted" } else { "writes are refused" };
        if let Some(limit) = reached(stats.keys, self.room.records) {
            tracing::warn!(
                entries = stats.keys,
                limit,
                "the index has reached its memory limit: {effect}; give the server more memory"
            );
            return true;
        }
        let Some(limit) = reached(stats.live_bytes, self.room.max_live_bytes(is_cache)) else {
            return false;
        };
        if self.room.is_in_memory() {
            tracing::warn!(
                limit,
                "the store's files have filled the available memory: {effect}; give the server \
                 more memory, or a disk with free space"
            );
        } else {
            tracing::warn!(
                limit,
                "the cache has filled the volume, so keys are being evicted; enlarge the volume"
            );
        }
        true
    }
}
