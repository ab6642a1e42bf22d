//! The memory of indexes, and their backpressure on writers.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::Duration;

use aryavarth_cluster::clock;
use parking_lot::Mutex;

use crate::key_memory::KeyMemory;

/// Number of unread keys above which an index slows the writers of its keys.
const MAX_BACKLOG: usize = 4096;
/// Backpressure ends after this time unless it is renewed. So a stalled index slows no writer.
const BACKPRESSURE_SPAN: Duration = Duration::from_millis(50);

/// The sums of all indexes.
#[derive(Default)]
pub(crate) struct Totals {
    /// In bytes.
    pub memory: AtomicUsize,
    /// Memory of all pending keys, in bytes.
    pending_bytes: Arc<AtomicUsize>,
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
    /// In milliseconds of the monotonic clock.
    slows_until: AtomicU64,
}

impl Usage {
    pub fn new(totals: &Arc<Totals>) -> Usage {
        totals.indexes.fetch_add(1, Relaxed);
        Usage { totals: Arc::clone(totals), memory: 0.into(), slows_until: 0.into() }
    }

    /// In bytes.
    pub fn memory(&self) -> usize {
        self.memory.load(Relaxed)
    }

    pub fn set_memory(&self, bytes: usize) {
        let growth = bytes.wrapping_sub(self.memory.swap(bytes, Relaxed));
        self.totals.memory.fetch_add(growth, Relaxed);
    }

    /// Memory of all indexes, in bytes.
    pub fn total_memory(&self) -> usize {
        self.totals.memory.load(Relaxed)
    }

    /// Begins to measure the indexing of one key. `limit` is that of all indexes.
    pub fn begin_key(&self, limit: usize) -> KeyMemory<'_> {
        KeyMemory::begin(limit, &self.totals.large_keys)
    }

    /// The memory of the pending keys of all indexes, in bytes.
    pub fn pending_bytes(&self) -> Arc<AtomicUsize> {
        Arc::clone(&self.totals.pending_bytes)
    }

    /// Whether the index would fit if all had equal parts of the limit.
    pub fn is_within_share(&self, limit: usize) -> bool {
        self.memory() <= limit / self.totals.indexes.load(Relaxed)
    }

    /// Called while the index is catching up, with the number of keys that it has yet to read.
    pub fn note_backlog(&self, keys: usize) {
        if keys > MAX_BACKLOG {
            let until = clock::monotonic() + BACKPRESSURE_SPAN;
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
        self.set_memory(0);
        self.totals.indexes.fetch_sub(1, Relaxed);
    }
}
