//! The progress of loading the data of a Redis. Clients get `-LOADING` until it ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::clock;

#[derive(Debug, Default)]
pub struct Loading {
    is_active: Arc<AtomicBool>,
    /// When the last load ended, in milliseconds since 1970.
    pub ended: AtomicU64,
    pub total_bytes: AtomicU64,
    pub loaded_bytes: AtomicU64,
    /// Seconds since 1970.
    pub began: AtomicU64,
    /// Called at the end.
    at_end: Mutex<Option<fn()>>,
}

impl Loading {
    #[inline]
    pub fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// Refuses clients from now on.
    pub fn begin(&self, total_bytes: u64) {
        self.total_bytes.store(total_bytes, Ordering::Relaxed);
        self.loaded_bytes.store(0, Ordering::Relaxed);
        self.began.store(clock::wall().as_secs(), Ordering::Relaxed);
        self.is_active.store(true, Ordering::Relaxed);
    }

    /// The flag behind [`is_active`](Loading::is_active), for the change stream.
    pub fn flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.is_active)
    }

    /// Counts the bytes of a further file.
    pub fn add_total(&self, bytes: u64) {
        self.total_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Serves clients from now on.
    pub fn end(&self) {
        let mut at_end = self.at_end.lock();
        if self.is_active() {
            self.ended.store(clock::wall_millis().0, Ordering::Relaxed);
        }
        self.is_active.store(false, Ordering::Relaxed);
        if let Some(call) = at_end.take() {
            call();
        }
    }

    /// Calls `call` when the load has ended, or at once if there is none.
    pub fn after(&self, call: fn()) {
        let mut at_end = self.at_end.lock();
        if self.is_active() {
            *at_end = Some(call);
        } else {
            call();
        }
    }

    /// The loaded part, from 0 to 1.
    pub fn part(&self) -> f64 {
        let loaded = self.loaded_bytes.load(Ordering::Relaxed);
        // A Redis may send a snapshot without saying its length.
        let total = self.total_bytes.load(Ordering::Relaxed).max(loaded).max(1);
        loaded as f64 / total as f64
    }

    /// Seconds since the load began.
    pub fn seconds(&self) -> u64 {
        clock::wall().as_secs().saturating_sub(self.began.load(Ordering::Relaxed))
    }
}
