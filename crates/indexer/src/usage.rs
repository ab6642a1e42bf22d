//! The memory of indexes, and their backpressure on writers.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::Duration;

use aryavarth_cluster::clock;
use aryavarth_search_index::Index;
use parking_lot::Mutex;

use crate::changes::PendingMemory;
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
        self.count(None);
        self.totals.indexes.fetch_sub(1, Relaxed);
    }
}
