//! Measures the memory and the volume several times a second, and applies the
//! [budget](crate::memory_budget) that follows from them.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use aryavarth::{Fullness, Sequence, Stats};
use aryavarth_base::clock;
use aryavarth_keyspace::Data;
use aryavarth_keyspace::eviction::room::Room;

use crate::memory_budget::{Measurement, Planner};
use crate::memory_files::MemoryFiles;

/// Interval between two measurements. Until the next one, the page cache yields to other needs.
const INTERVAL: Duration = Duration::from_millis(250);
/// Interval between two comparisons of the data with its limits, while writers could fill the rest of
/// the memory within [`INTERVAL`].
const SHORT_INTERVAL: Duration = Duration::from_millis(25);
/// The number of entries that writers can add to the index within [`INTERVAL`].
const NEAR: u64 = 1 << 20;
/// For how long the budget keeps room for a large command, in case there are more of its size.
const DEMAND_PERIOD: Duration = Duration::from_secs(60);
/// Minimum time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);

/// Measures once, and starts the thread, which ends with the server. A worker must not do this: the
/// cache may have to evict many records. The thread also calls `sample` with each measurement.
pub(crate) fn start(
    data: Arc<Data>,
    files: Arc<MemoryFiles>,
    sample: impl Fn() + Send + 'static,
) -> std::io::Result<JoinHandle<()>> {
    let mut watch = Watch { files, ..Watch::default() };
    watch.measure(&data);
    std::thread::Builder::new().name("aryavarth-memory".to_owned()).spawn(move || {
        while !data.shutdown().is_requested_within(watch.interval(&data)) {
            if watch.is_due(&data) {
                sample();
                watch.measure(&data);
            } else {
                data.set_room(watch.room);
            }
        }
    })
}

#[derive(Default)]
struct Watch {
    files: Arc<MemoryFiles>,
    planner: Planner,
    room: Room,
    /// The time of the last measurement, by the monotonic clock.
    measured_at: Duration,
    /// The last write before that measurement.
    measured_version: Option<Sequence>,
    /// The highest recent demand of clients in bytes, and the time at which it is forgotten.
    demand: (u64, Duration),
    /// No warning is logged before this time of the monotonic clock.
    silent_until: Duration,
}

impl Watch {
    fn interval(&self, data: &Data) -> Duration {
        let is_near = self.room.records.is_some_and(|room| data.indexed_records() + NEAR > room);
        if is_near || self.room.is_in_memory() { SHORT_INTERVAL } else { INTERVAL }
    }

    /// Files in memory compete with the clients and the index, so they are measured more often while
    /// they are written.
    fn is_due(&self, data: &Data) -> bool {
        clock::monotonic() >= self.measured_at + INTERVAL
            || self.room.is_in_memory() && self.measured_version != Some(data.last_version())
    }

    fn measure(&mut self, data: &Data) {
        self.measured_at = clock::monotonic();
        self.measured_version = Some(data.last_version());
        let config = data.config().current();
        let demand = data.memory().take_demand();
        if demand >= self.demand.0 - self.demand.0 / 8 {
            self.demand = (demand.max(self.demand.0), self.measured_at + DEMAND_PERIOD);
        } else if self.measured_at >= self.demand.1 {
            self.demand = (demand, self.measured_at + DEMAND_PERIOD);
        }
        let measured = Measurement {
            demand: self.demand.0,
            clients: data.memory().total() as u64,
            stats: data.store_stats(),
            space: data.disk_space().ok(),
            files: self.files.usage(),
            ..Measurement::of_process()
        };
        let budget = self.planner.plan(&measured, &config);
        self.room = budget.room;
        let fullness = measured.space.map_or(Fullness::Ample, |space| space.fullness);
        self.files.set_budget(budget.files, fullness);
        data.memory().set_default_limit(budget.clients);
        data.set_memory_budget(budget.caches);
        data.set_room(budget.room);
        if self.measured_at >= self.silent_until && self.warn(&measured.stats, config.is_cache()) {
            self.silent_until = self.measured_at + WARNING_INTERVAL;
        }
    }

    /// Logs a warning if the data has reached a limit of the machine, and returns whether it has.
    fn warn(&self, stats: &Stats, is_cache: bool) -> bool {
        // A cache is mostly a little below its limits.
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
        let Some(limit) = reached(stats.live_bytes, self.room.live_bytes(is_cache)) else {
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
