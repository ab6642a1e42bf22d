//! The end of the log, and the lock that orders all writes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use crate::error::Error;
use crate::log::{Appender, Segment, Segments};

/// How often a writer tries to lock the appender before it sleeps.
const SPINS: u32 = 200;

/// The appender behind its lock.
pub struct LogEnd {
    segments: Arc<Segments>,
    appender: Mutex<Appender>,
    /// Bytes of records written by compaction, which has segments of its own.
    compacted: AtomicU64,
}

impl LogEnd {
    /// Continues the log in `active`, or in a new segment.
    pub fn new(segments: Arc<Segments>, active: Option<Arc<Segment>>, segment_size: u64) -> LogEnd {
        let appender = Mutex::new(Appender::new(Arc::clone(&segments), active, segment_size));
        LogEnd { segments, appender, compacted: AtomicU64::new(0) }
    }

    /// Locks the end of the log.
    pub fn lock(&self) -> MutexGuard<'_, Appender> {
        // The lock is held for well under a microsecond, so sleeping would take longer than
        // spinning.
        for _ in 0..SPINS {
            if let Ok(appender) = self.appender.try_lock() {
                return appender;
            }
            std::hint::spin_loop();
        }
        self.appender.lock().unwrap_or_else(|poisoned| {
            // A write was interrupted, so no further write is allowed.
            let cause = "a thread panicked while it wrote".to_owned();
            self.segments.fence.raise(&Error::OutcomeUnknown { cause });
            poisoned.into_inner()
        })
    }

    /// Counts bytes of records that compaction has written.
    pub fn add_compacted(&self, bytes: u64) {
        self.compacted.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Bytes appended since the store was opened. Locks the appender.
    pub fn appended(&self) -> u64 {
        self.lock().appended
    }

    /// Bytes appended and compacted since the store was opened. Locks the appender.
    pub fn written(&self) -> u64 {
        self.appended() + self.compacted.load(Ordering::Relaxed)
    }
}
