//! The memory of indexes, and their backpressure on writers.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::Duration;

use aryavarth_search_index::Index;
use parking_lot::Mutex;

use crate::changes::PendingMemory;
use crate::key_memory::KeyMemory;

/// Number of unread keys above which an index slows the writers of its keys.
const MAX_BACKLOG: usize = 4096;
/// It also slows them if it needs longer than this for its unread keys.
const MAX_LAG: Duration = Duration::from_millis(500);
/// Unless it is renewed, backpressure ends after a time between these. So a stalled index slows no writer.
const SHORTEST_SPAN: Duration = Duration::from_millis(50);
const LONGEST_SPAN: Duration = Duration::from_secs(1);

/// The sums of all indexes.
#[derive(Default)]
pub(crate) struct Totals {
    /// In bytes.
    pub memory: AtomicUsize,
    /// The part of it that buffers have.
    buffers: AtomicUsize,
    pending_bytes: PendingMemory,
    /// Held while a key is indexed that needs much memory.
    large_keys: Mutex<()>,
    indexes: AtomicUsize,
    /// Whether an index may have backpressure. Each write reads it.
    pub may_slow_writers: AtomicBool,
}

/// The memory and backpressure of one index.
pub(crate) struct Usage {
    totals: Arc<Totals>,
    memory: AtomicUsize,
    buffer: AtomicUsize,
    files: AtomicUsize,
    /// In milliseconds of the monotonic clock.
    slows_until: AtomicU64,
    /// The moving mean of the time for one key.
    nanos_per_key: AtomicU64,
}

impl Usage {
    pub fn new(totals: &Arc<Totals>) -> Usage {
        totals.indexes.fetch_add(1, Relaxed);
        Usage {
            totals: Arc::clone(totals),
            memory: 0.into(),
            buffer: 0.into(),
            files: 0.into(),
            slows_until: 0.into(),
            nanos_per_key: 0.into(),
        }
    }

    /// In bytes.
    pub fn memory(&self) -> usize {
        self.memory.load(Relaxed)
    }

    /// The length of the files, in bytes.
    pub fn files(&self) -> usize {
        self.files.load(Relaxed)
    }

    /// Notes the sizes of the index. `None` if it is about to be freed.
    pub fn count(&self, index: Option<&Index>) {
        let set = |own: &AtomicUsize, total: &AtomicUsize, bytes: usize| {
            total.fetch_add(bytes.wrapping_sub(own.swap(bytes, Relaxed)), Relaxed);
        };
        set(&self.memory, &self.totals.memory, index.map_or(0, Index::memory));
        set(&self.buffer, &self.totals.buffers, index.map_or(0, Index::buffer_memory));
        self.files.store(index.map_or(0, Index::file_bytes), Relaxed);
    }

    /// An equal part of `bytes` for each index.
    pub fn share(&self, bytes: usize) -> usize {
        bytes / self.totals.indexes.load(Relaxed)
    }

    /// Memory of the buffers of all indexes, in bytes.
    pub fn total_buffers(&self) -> usize {
        self.totals.buffers.load(Relaxed)
    }

    /// Memory of all indexes, in bytes.
    pub fn total_memory(&self) -> usize {
        self.totals.memory.load(Relaxed)
    }

    /// Begins to measure the indexing of one key. `limit` is that of all indexes.
    pub fn begin_key(&self, limit: usize) -> KeyMemory<'_> {
        KeyMemory::begin(limit, &self.totals.large_keys)
    }

    pub fn pending_bytes(&self) -> PendingMemory {
        Arc::clone(&self.totals.pending_bytes)
    }

    /// Notes how long the indexing of a key has taken.
    pub fn note_key(&self, time: Duration) {
        let mean = self.nanos_per_key.load(Relaxed);
        // One stall, or one huge value, says little about the next keys.
        let nanos = (time.as_nanos() as u64).min(8 * mean + 1_000_000);
        self.nanos_per_key.store((15 * mean + nanos) / 16, Relaxed);
    }

    /// The time that so many keys take, if they are like the last ones.
    pub fn time_for(&self, keys: usize) -> Duration {
        Duration::from_nanos(self.nanos_per_key.load(Relaxed).saturating_mul(keys as u64))
    }

    /// Called while the index is catching up, with the number of keys that it has yet to read.
    pub fn note_backlog(&self, keys: usize, now: Duration) {
        let excess = self.time_for(keys).saturating_sub(MAX_LAG);
        if keys > MAX_BACKLOG || !excess.is_zero() {
            // Nothing renews it during a flush, or a large value.
            let until = now + excess.clamp(SHORTEST_SPAN, LONGEST_SPAN);
            self.slows_until.store(until.as_millis() as u64, Relaxed);
            self.totals.may_slow_writers.store(true, Relaxed);
        }
    }

    /// The end of the backpressure, by the monotonic clock.
    pub fn slows_until(&self) -> Duration {
        Duration::from_millis(self.slows_until.load(Relaxed))
    }
}

impl Drop for Usage {
    fn drop(&mut self) {
        self.count(None);
        self.totals.indexes.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How long writers wait for a backlog, after keys that have taken these microseconds.
    fn delay(times: &[u64], backlog: usize) -> Duration {
        let usage = Usage::new(&Arc::default());
        times.iter().for_each(|time| usage.note_key(Duration::from_micros(*time)));
        usage.note_backlog(backlog, Duration::ZERO);
        usage.slows_until()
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
