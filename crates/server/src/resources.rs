//! Measures the memory and the volume, and derives the [memory budget](crate::memory_budget) and the
//! [room](aryavarth_data::eviction::room) for the data.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use aryavarth::Options;
use aryavarth_cluster::clock;
use aryavarth_data::Data;
use aryavarth_data::eviction::room::{self, INDEX_ENTRY, IndexRoom, Memory, Room};
use aryavarth_os::process;
use aryavarth_settings::Config;

use crate::memory_budget;

/// Interval between two measurements. Until the next one, the page cache yields to other needs.
const INTERVAL: Duration = Duration::from_millis(250);
/// Interval between two comparisons of the index with its room, while writers could fill the rest
/// before the next measurement.
const SHORT_INTERVAL: Duration = Duration::from_millis(25);
/// That rest, in entries.
const NEAR: u64 = 1 << 20;
/// Minimum time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);
/// A buffer of the store's background work takes at most 1/n of the memory.
const BUFFER_PART: u64 = 32;
/// Opening needs memory for each removal since the checkpoint. So the log between two checkpoints is
/// at most 1/n of the memory.
const REPLAY_PART: u64 = 2;

/// Adapts the options of the store to the memory of the process.
pub(crate) fn fit(options: Options, config: &Config) -> Options {
    let usable = process::usable_memory();
    options
        .memory_budget(memory_budget::current(config, 0, process::memory_left()))
        .buffer_size(usable / BUFFER_PART)
        .checkpoint_interval(config.checkpoint_interval.0.min(usable / REPLAY_PART))
}

/// Measures once, and starts the thread, which ends with the server. A worker must not do this: the
/// cache may have to evict many records. The thread also calls `sample` with each measurement.
pub(crate) fn start(
    data: Arc<Data>,
    sample: impl Fn() + Send + 'static,
) -> std::io::Result<JoinHandle<()>> {
    let mut watch = Watch::default();
    watch.measure(&data);
    std::thread::Builder::new().name("aryavarth-memory".to_owned()).spawn(move || {
        let mut measured = clock::monotonic();
        while !data.shutdown().is_requested_within(watch.interval(&data)) {
            if clock::monotonic() < measured + INTERVAL {
                data.set_room(watch.room);
                continue;
            }
            measured = clock::monotonic();
            sample();
            watch.measure(&data);
        }
    })
}

#[derive(Default)]
struct Watch {
    index: IndexRoom,
    room: Room,
    /// No warning is logged before this moment of the monotonic clock.
    silent_until: Duration,
}

impl Watch {
    fn interval(&self, data: &Data) -> Duration {
        let is_near = self.room.records.is_some_and(|room| data.indexed_records() + NEAR > room);
        if is_near { SHORT_INTERVAL } else { INTERVAL }
    }

    fn measure(&mut self, data: &Data) {
        // This reads several files of the kernel, which is a noticeable part of an idle server's work.
        let left = process::memory_left();
        let config = data.config().current();
        // Read before the cache is resized, because `left` is added to its size below.
        let stats = data.store_stats();
        data.adjust_memory_budget(|it| memory_budget::current(&config, it, left));
        let records = match config.index_memory.0 {
            0 => {
                let left = left.map_or(u64::MAX, |left| left + stats.cache_bytes);
                self.index.measure(Memory { usable: process::usable_memory(), left }, stats.keys)
            }
            bytes => bytes / INDEX_ENTRY,
        };
        let logged = data.disk_space().ok().and_then(|space| room::on_volume(space, &stats));
        self.room = Room { records: Some(records), logged };
        data.set_room(self.room);
        // A cache is mostly a little below its limits.
        let has_reached = |size: u64, limit: u64| size > limit - limit / 64;
        let is_cache = config.is_cache();
        let now = clock::monotonic();
        if now < self.silent_until {
            return;
        }
        if has_reached(stats.keys, records) {
            let effect = if is_cache { "keys are evicted" } else { "writes are refused" };
            tracing::warn!(
                entries = stats.keys,
                limit = records,
                "index fills the memory: {effect}; give the server more memory"
            );
        } else if let Some(limit) = logged.filter(|it| is_cache && *it < stats.live_bytes) {
            tracing::warn!(limit, "cache fills the volume: keys are evicted; enlarge the volume");
        } else {
            return;
        }
        self.silent_until = now + WARNING_INTERVAL;
    }
}
