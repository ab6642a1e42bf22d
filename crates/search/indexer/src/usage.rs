//! Tracks the memory used by indexes, and applies backpressure to writers when indexing falls
//! behind.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::Duration;

use aryavarth_search_index::Index;
use parking_lot::Mutex;

use crate::changes::{KEYS_PER_STEP, PendingMemory};
use crate::key_memory::KeyMemoryMeter;
use crate::pacing::{BURST, PACING_SPAN, WritePacer};

/// Number of pending keys above which an index throttles writes to the keys that it covers.
const MAX_BACKLOG: usize = 4096;
/// Estimated indexing lag above which an index throttles writes to the keys that it covers.
const MAX_LAG: Duration = Duration::from_millis(500);
/// Minimum time for which writers are throttled. Throttling ends after at most `LONGEST_SPAN`
/// unless it is renewed, so a stalled index cannot block writers forever.
const SHORTEST_SPAN: Duration = Duration::from_millis(50);
const LONGEST_SPAN: Duration = Duration::from_secs(1);
/// The intended duration of a background indexing step while the index is being searched.
const STEP_TIME: Duration = Duration::from_micros(500);

/// Returns whether indexes that use `bytes` are so close to `limit` that saving memory takes
/// priority over the latency of searches.
pub(crate) fn is_memory_scarce(bytes: usize, limit: usize) -> bool {
    bytes > limit - limit / 8
}

/// Resource usage summed over all indexes.
#[derive(Default)]
pub(crate) struct TotalIndexUsage {
    /// The memory used by all indexes, in bytes.
    pub memory: AtomicUsize,
    /// The memory used by the write buffers of all indexes, in bytes. It is included in `memory`.
    buffers: AtomicUsize,
    /// The size of the segment files of all indexes, in bytes.
    pub files: AtomicUsize,
    pending_bytes: PendingMemory,
    /// Held while indexing a key that needs a lot of memory, so that only one is processed at a
    /// time.
    large_keys: Mutex<()>,
    indexes: AtomicUsize,
    /// Whether any index may be applying backpressure. Every write checks this flag.
    pub may_slow_writers: AtomicBool,
    /// The latest time at which any index's backpressure ends, in milliseconds on the monotonic
    /// clock.
    pub slows_until: AtomicU64,
}

/// The memory usage and backpressure state of one search index.
pub(crate) struct IndexResourceUsage {
    totals: Arc<TotalIndexUsage>,
    memory: AtomicUsize,
    buffer: AtomicUsize,
    files: AtomicUsize,
    pub pacer: Arc<WritePacer>,
}

impl IndexResourceUsage {
    pub fn new(totals: &Arc<TotalIndexUsage>) -> IndexResourceUsage {
        totals.indexes.fetch_add(1, Relaxed);
        IndexResourceUsage {
            totals: Arc::clone(totals),
            memory: 0.into(),
            buffer: 0.into(),
            files: 0.into(),
            pacer: Arc::default(),
        }
    }

    /// Returns the memory used by this index, in bytes.
    pub fn memory_usage(&self) -> usize {
        self.memory.load(Relaxed)
    }

    /// Returns the total size of this index's files, in bytes.
    pub fn file_bytes(&self) -> usize {
        self.files.load(Relaxed)
    }

    /// Updates the recorded memory and file sizes from `index`. Pass `None` if the index is about
    /// to be freed.
    pub fn update_sizes(&self, index: Option<&Index>) {
        let set = |own: &AtomicUsize, total: &AtomicUsize, bytes: usize| {
            total.fetch_add(bytes.wrapping_sub(own.swap(bytes, Relaxed)), Relaxed);
        };
        set(&self.memory, &self.totals.memory, index.map_or(0, Index::memory_usage));
        set(&self.buffer, &self.totals.buffers, index.map_or(0, Index::buffer_memory));
        set(&self.files, &self.totals.files, index.map_or(0, Index::file_bytes));
    }

    /// Returns `bytes` divided by the number of indexes.
    pub fn per_index_share(&self, bytes: usize) -> usize {
        bytes / self.totals.indexes.load(Relaxed)
    }

    /// Returns the memory used by the write buffers of all indexes, in bytes.
    pub fn total_buffer_bytes(&self) -> usize {
        self.totals.buffers.load(Relaxed)
    }

    /// Returns the memory used by all indexes, in bytes.
    pub fn total_memory(&self) -> usize {
        self.totals.memory.load(Relaxed)
    }

    /// Returns the size of the segment files of all indexes, in bytes.
    pub fn total_file_bytes(&self) -> usize {
        self.totals.files.load(Relaxed)
    }

    /// Starts measuring the memory used to index one key. `limit` is the memory limit for all
    /// indexes.
    pub fn start_key_memory_meter(&self, limit: usize) -> KeyMemoryMeter<'_> {
        KeyMemoryMeter::begin(limit, &self.totals.large_keys)
    }

    pub fn pending_memory(&self) -> PendingMemory {
        Arc::clone(&self.totals.pending_bytes)
    }

    /// Records how long it took to index a key.
    pub fn record_key_indexing_time(&self, time: Duration) {
        self.pacer.record_key_time(time);
    }

    /// Returns how many pending keys a background step may index while it holds the index lock.
    pub fn keys_per_step(&self, now: Duration) -> usize {
        if !self.pacer.is_searched(now) {
            return KEYS_PER_STEP;
        }
        let keys = STEP_TIME.as_nanos() / self.pacer.key_time().as_nanos().max(1);
        (keys as usize).clamp(1, KEYS_PER_STEP)
    }

    /// Records that the index is working, and paces writers if its backlog would delay searches.
    pub fn record_progress(&self, has_backlog: bool, now: Duration) {
        if self.pacer.record_progress(has_backlog, now) {
            self.announce_backpressure(now + PACING_SPAN);
        }
    }

    /// Estimates the time needed to index `key_count` keys, based on the recent average.
    pub fn estimate_indexing_time(&self, key_count: usize) -> Duration {
        self.pacer.key_time() * key_count as u32
    }

    /// Applies backpressure if the backlog of `keys` unindexed keys is too large. Called repeatedly
    /// while the index is catching up.
    pub fn record_backlog(&self, keys: usize, now: Duration) {
        self.record_progress(self.pacer.lag(keys) > BURST / 4, now);
        let excess = self.estimate_indexing_time(keys).saturating_sub(MAX_LAG);
        if keys > MAX_BACKLOG || !excess.is_zero() {
            // The greater the lag, the longer writers are throttled. A short period could expire
            // too early, because throttling is not renewed during a flush or while a large value is
            // being indexed.
            let until = now + excess.clamp(SHORTEST_SPAN, LONGEST_SPAN);
            self.pacer.throttle_until(until);
            self.announce_backpressure(until);
        }
    }

    /// Makes writers consult the indexes that cover their keys until the given time.
    fn announce_backpressure(&self, until: Duration) {
        self.totals.slows_until.fetch_max(until.as_millis() as u64, Relaxed);
        self.totals.may_slow_writers.store(true, Relaxed);
    }
}

impl Drop for IndexResourceUsage {
    fn drop(&mut self) {
        self.update_sizes(None);
        self.totals.indexes.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how long writers are throttled when `backlog` keys are waiting to be indexed.
    /// `times` holds how long earlier keys took to index, in microseconds.
    fn delay(times: &[u64], backlog: usize) -> Duration {
        let usage = IndexResourceUsage::new(&Arc::default());
        times.iter().for_each(|time| usage.record_key_indexing_time(Duration::from_micros(*time)));
        usage.record_backlog(backlog, Duration::ZERO);
        usage.pacer.retry_time(|| backlog, Duration::ZERO).unwrap_or_default()
    }

    #[test]
    fn writers_wait_for_many_keys_or_for_slow_ones() {
        assert_eq!(delay(&[20; 100], MAX_BACKLOG), Duration::ZERO);
        assert_eq!(delay(&[20; 100], MAX_BACKLOG + 1), SHORTEST_SPAN);
        assert_eq!(delay(&[10_000; 100], 45), Duration::ZERO);
        assert_eq!(delay(&[10_000; 100], 53), SHORTEST_SPAN);
        assert_eq!(delay(&[10_000; 100], 1000), LONGEST_SPAN);
    }

    #[test]
    fn one_stall_slows_no_writer() {
        assert_eq!(delay(&[20, 20, 60_000_000], 1000), Duration::ZERO);
    }
}
