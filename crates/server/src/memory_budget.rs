//! The store's memory budget: what the indexes and the clients leave of the server's memory.
//!
//! ```text
//!  limit of the container  │ indexes, clients │ margin │ budget: record cache, page cache │
//! ```

use aryavarth_settings::Config;

/// Bytes for the pages of the program, and for sockets and other memory of the kernel.
const MARGIN: u64 = 16 << 20;

/// The budget for monitoring: 0 if there is none, as for `maxmemory`.
pub(crate) fn shown(stats: &aryavarth::Stats) -> u64 {
    if stats.memory_budget == u64::MAX { 0 } else { stats.memory_budget }
}

/// Returns the budget in bytes, given the size of the record cache and the memory that the process
/// [could still take](aryavarth_os::process::memory_left).
pub(crate) fn current(config: &Config, cache_bytes: u64, left: Option<u64>) -> u64 {
    let measured = |left: u64| (left + cache_bytes).saturating_sub(MARGIN);
    match config.memory_budget.0 {
        0 => left.map_or(u64::MAX, measured),
        bytes => bytes,
    }
}
