//! Counts the requests of jobs as memory of clients, and limits those that wait for a thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use aryavarth_keyspace::Data;
use aryavarth_keyspace::memory::Held;

/// A request up to this length is always queued, and not counted. Each connection has one at most.
const SHORT: usize = 16 << 10;

#[derive(Default)]
pub(super) struct QueuedRequests {
    /// In bytes.
    total: Arc<AtomicUsize>,
}

/// Counts until it is dropped.
pub(super) struct QueuedRequest {
    _share: Share,
    held: Held,
}

/// The part of a request in the total of the waiting ones.
struct Share {
    total: Arc<AtomicUsize>,
    bytes: usize,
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
            QueuedRequest { _share: Share { total, bytes }, held: data.memory().hold(bytes) }
        })
    }
}

impl QueuedRequest {
    /// Leaves the queue. The request counts for the clients until the result is dropped.
    pub fn start(self) -> Held {
        self.held
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
