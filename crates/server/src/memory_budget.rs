//! Keeps the store's memory budget at what the indexes and the clients leave of the server's memory.
//!
//! ```text
//!  limit of the container  │ indexes, clients │ margin │ budget: record cache, page cache │
//! ```

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use aryavarth_data::Data;
use aryavarth_os::process;
use aryavarth_settings::Config;

/// Interval between two measurements. Until the next one, the page cache yields to other needs.
const INTERVAL: Duration = Duration::from_millis(250);
/// Bytes for the pages of the program, and for sockets and other memory of the kernel.
const MARGIN: u64 = 16 << 20;

/// The budget for monitoring: 0 if there is none, as for `maxmemory`.
pub(crate) fn shown(stats: &aryavarth::Stats) -> u64 {
    if stats.memory_budget == u64::MAX { 0 } else { stats.memory_budget }
}

/// Starts the thread, which ends with the server. A worker must not do this: the cache may have to
/// evict many records.
pub(crate) fn start(data: Arc<Data>) -> std::io::Result<JoinHandle<()>> {
    std::thread::Builder::new().name("aryavarth-memory".to_owned()).spawn(move || {
        while !data.shutdown().is_requested_within(INTERVAL) {
            data.adjust_memory_budget(|cached| current(&data.config().current(), cached));
        }
    })
}

/// The budget in bytes, while the record cache has `cache_bytes`.
pub(crate) fn current(config: &Config, cache_bytes: u64) -> u64 {
    let measured = |left: u64| (left + cache_bytes).saturating_sub(MARGIN);
    match config.memory_budget.0 {
        0 => process::memory_left().map_or(u64::MAX, measured),
        bytes => bytes,
    }
}
