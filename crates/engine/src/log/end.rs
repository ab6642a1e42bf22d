//! The end of the log, and the lock that orders all writes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use crate::error::Error;
use crate::log::{Appender, Segment, Segments};

/// Number of times a writer spins on the appender lock before it blocks.
const SPINS: u32 = 200;

/// The end of the log, where new records are written. It holds the appender behind a mutex that
/// serializes all writes.
pub struct LogEnd {
    segments: Arc<Segments>,
    appender: Mutex<Appender>,
    /// Bytes of records that compaction has written to its own segments.
    compacted: AtomicU64,
}

impl LogEnd {
    /// Creates a `LogEnd` that appends to the `active` segment, or to a new segment if `active` is
    /// `None`.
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
            // A panic interrupted a write, so reject all further writes.
            let cause = "a thread panicked while it wrote".to_owned();
            self.segments.fence.raise(&Error::OutcomeUnknown { cause });
            poisoned.into_inner()
        })
    }

    /// Adds `bytes` to the total written by compaction.
    pub fn add_compacted_bytes(&self, bytes: u64) {
        self.compacted.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns the number of bytes appended since the store was opened. This locks the appender.
    pub fn appended_bytes(&self) -> u64 {
        self.lock().appended
    }

    /// Returns the number of bytes written by appends and compaction since the store was opened.
    /// This locks the appender.
    pub fn total_bytes_written(&self) -> u64 {
        self.appended_bytes() + self.compacted.load(Ordering::Relaxed)
    }
}
