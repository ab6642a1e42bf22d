//! Charges the requests held by jobs to the client memory budget, and limits the total size of
//! those waiting for a thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use aryavarth_keyspace::Data;
use aryavarth_keyspace::memory::OwnedMemoryCharge;

/// Requests of up to this many bytes are always queued and are not counted. Each connection can
/// have at most one queued request.
const SHORT: usize = 16 << 10;

#[derive(Default)]
pub(super) struct QueuedRequests {
    /// Total size in bytes of the requests that are waiting for a thread. Short requests are not
    /// counted.
    total: Arc<AtomicUsize>,
}

/// A guard that accounts for a queued request's memory until it is dropped.
pub(super) struct QueuedRequest {
    _share: Share,
    held: OwnedMemoryCharge,
}

/// One request's contribution to the total size of the waiting requests.
struct Share {
    total: Arc<AtomicUsize>,
    bytes: usize,
}

impl QueuedRequests {
    /// Returns whether a request of this size may be queued. Half of the client memory budget is
    /// reserved for replies and commands.
    pub fn may_queue_request(&self, data: &Data, bytes: usize) -> bool {
        let limit =
            data.client_memory().budget(data.config().hot_settings().max_client_memory()).limit;
        bytes <= SHORT || self.total.load(Ordering::Relaxed) <= limit / 2
    }

    pub fn add(&self, data: &Data, bytes: usize) -> Option<QueuedRequest> {
        (bytes > SHORT).then(|| {
            self.total.fetch_add(bytes, Ordering::Relaxed);
            let total = Arc::clone(&self.total);
            QueuedRequest {
                _share: Share { total, bytes },
                held: data.client_memory().charge_owned(bytes),
            }
        })
    }
}

impl QueuedRequest {
    /// Marks the request as no longer queued. It still counts as client memory until the returned
    /// guard is dropped.
    pub fn mark_started(self) -> OwnedMemoryCharge {
        self.held
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
