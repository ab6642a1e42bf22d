//! Counts the copies of requests that wait for a thread as memory of clients. Running jobs are few.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use aryavarth_data::Data;
use aryavarth_data::memory::Held;

/// A request up to this length is always queued, and not counted. Each connection has one at most.
const SHORT: usize = 16 << 10;

#[derive(Default)]
pub(super) struct QueuedRequests {
    /// In bytes.
    total: Arc<AtomicUsize>,
}

/// Counts until it is dropped.
pub(super) struct QueuedRequest {
    total: Arc<AtomicUsize>,
    bytes: usize,
    _held: Held,
}

impl QueuedRequests {
    /// Whether a request of so many bytes may wait. Half of the memory of clients stays for replies and commands.
    pub fn admit(&self, data: &Data, bytes: usize) -> bool {
        let limit = data.memory().budget(data.config().hot().clients_memory()).limit;
        bytes <= SHORT || self.total.load(Ordering::Relaxed) <= limit / 2
    }

    pub fn add(&self, data: &Data, bytes: usize) -> Option<QueuedRequest> {
        (bytes > SHORT).then(|| {
            self.total.fetch_add(bytes, Ordering::Relaxed);
            let total = Arc::clone(&self.total);
            QueuedRequest { total, bytes, _held: data.memory().hold(bytes) }
        })
    }
}

impl Drop for QueuedRequest {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
