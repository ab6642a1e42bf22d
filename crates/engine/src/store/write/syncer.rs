//! Makes the log durable by syncing its segments in order, and seals segments that are full.
//!
//! Other threads can keep appending during a sync, because the appender is locked only while
//! choosing what to sync.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::error::{Error, Result};
use crate::log::end::LogEnd;
use crate::log::reserve::SpaceClaim;
use crate::log::{Appender, Segment};
use crate::manifest::SegmentRole;
use crate::options::{Durability, Maintenance, Options};
use crate::store::contents::StoreContents;

/// Syncs and seals the segments of the log.
pub struct Syncer {
    options: Options,
    contents: Arc<StoreContents>,
    log_end: Arc<LogEnd>,
    /// A mutex that serializes syncs of the log.
    syncing: Mutex<()>,
    /// When the last periodic sync began, in nanoseconds on the monotonic clock.
    last_sync: AtomicU64,
}

fn unknown(error: Error) -> Error {
    Error::OutcomeUnknown { cause: error.to_string() }
}

/// Returns the segments to sync, in order, each with its current end offset.
pub fn segments_to_sync(appender: &Appender) -> Vec<(Arc<Segment>, u64)> {
    let segments = appender.filled.iter().chain(appender.active_segment());
    segments.map(|segment| (Arc::clone(segment), segment.end_offset())).collect()
}

impl Syncer {
    pub fn new(options: Options, contents: Arc<StoreContents>, log_end: Arc<LogEnd>) -> Syncer {
        Syncer { options, contents, log_end, syncing: Mutex::new(()), last_sync: AtomicU64::new(0) }
    }

    /// Acquires the lock that serializes syncs. It must be taken before the appender lock.
    pub fn lock(&self) -> MutexGuard<'_, ()> {
        self.syncing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Syncs everything that has been appended.
    ///
    /// # Errors
    /// If the sync fails, returns [`Error::OutcomeUnknown`] and fences the store against further
    /// writes.
    pub fn sync(&self) -> Result<()> {
        self.contents.segments.fence.check_syncs_allowed()?;
        let _syncing = self.lock();
        let targets = segments_to_sync(&self.log_end.lock());
        self.sync_segments(&targets)
    }

    /// Syncs everything that has been appended and returns the locked appender, so that the log
    /// stays fully synced until the guard is dropped.
    ///
    /// # Errors
    /// Fails like [`sync`](Syncer::sync), or with [`Error::Closed`] if the store is closed.
    pub fn sync_and_lock_appender(&self) -> Result<MutexGuard<'_, Appender>> {
        self.contents.segments.fence.check()?;
        let _syncing = self.lock();
        let appender = self.log_end.lock();
        self.contents.check_open()?;
        self.sync_segments(&segments_to_sync(&appender))?;
        Ok(appender)
    }

    /// Syncs each segment up to the given offset. The caller must hold the sync
    /// [lock](Syncer::lock).
    pub fn sync_segments(&self, targets: &[(Arc<Segment>, u64)]) -> Result<()> {
        debug_assert!(self.syncing.try_lock().is_err(), "the caller excludes other syncs");
        for (segment, end) in targets {
            if segment.synced_offset() >= *end {
                continue;
            }
            segment.sync(&self.contents.segments.fence).map_err(unknown)?;
            segment.set_synced_offset(*end);
        }
        Ok(())
    }

    /// Syncs and seals the segments that are full.
    ///
    /// # Errors
    /// Fails like [`sync`](Syncer::sync), or if the manifest cannot be written.
    pub fn seal_full_segments(&self) -> Result<()> {
        let filled = self.log_end.lock().filled.clone();
        if filled.is_empty() {
            return Ok(());
        }
        self.sync()?;
        // Two threads can reach this point concurrently, so each segment is sealed by whichever
        // thread removes it from the list.
        let mine: Vec<_> = {
            let mut appender = self.log_end.lock();
            let is_mine = |s: &mut Arc<Segment>| filled.iter().any(|f| f.id == s.id);
            let mine: Vec<_> = appender.filled.extract_if(.., is_mine).collect();
            // Mark the segments as sealed in order, so that no manifest lists a sealed segment
            // after an open one.
            mine.iter().for_each(|segment| segment.set_sealed());
            mine
        };
        self.contents.segments.seal(&mine)
    }

    /// Seals full segments and performs the periodic sync if it is due, unless background threads
    /// take care of this. An error here does not fail the write that has just finished. Instead,
    /// the store stops accepting writes, and the next write reports the error.
    pub fn run_post_write_maintenance(&self) {
        if self.options.maintenance == Maintenance::Background {
            return;
        }
        let _ = self.seal_full_segments();
        self.sync_if_due();
    }

    /// Syncs the log if periodic syncing is configured and the interval has elapsed.
    pub fn sync_if_due(&self) {
        if let Durability::Interval(interval) = self.options.durability
            && self.interval_passed(interval, self.options.disk.monotonic())
        {
            // The error can be ignored here. After a failed sync, the store rejects all writes, so
            // the next write reports it.
            let _ = self.sync();
        }
    }

    /// Returns whether `interval` has elapsed since this function last returned `true`.
    fn interval_passed(&self, interval: Duration, now: Duration) -> bool {
        let now = now.as_nanos() as u64;
        let last = self.last_sync.load(Ordering::Relaxed);
        let passed = now.saturating_sub(last) >= interval.as_nanos() as u64;
        passed
            && self
                .last_sync
                .compare_exchange(last, now, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
    }

    /// Preallocates the next segment and seals full ones.
    pub fn preallocate_and_seal(&self) {
        let wanted = self.log_end.lock().next_segment_to_prepare();
        if let Some(prepared) = wanted {
            let mut prepared = prepared.lock().unwrap_or_else(PoisonError::into_inner);
            if prepared.is_none() {
                // Ignore a full disk here. The writer that eventually needs the segment will get
                // the error.
                let born = self.contents.segments.next_sequence();
                let created = self.contents.segments.create(
                    SegmentRole::Log,
                    self.options.segment_size,
                    born,
                    SpaceClaim::Growth,
                );
                *prepared = created.ok();
            }
        }
        let _ = self.seal_full_segments();
    }
}
