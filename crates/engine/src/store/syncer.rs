//! Makes the log durable: syncs its segments in order, and seals those that are full.
//!
//! Other threads append during a sync, because it holds the appender only to choose what to sync.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::error::{Error, Result};
use crate::log::end::LogEnd;
use crate::log::reserve::Claim;
use crate::log::{Appender, Segment};
use crate::manifest::Role;
use crate::options::{Durability, Maintenance, Options};
use crate::store::contents::Contents;

/// Syncs and seals the segments of the log.
pub struct Syncer {
    options: Options,
    contents: Arc<Contents>,
    log_end: Arc<LogEnd>,
    /// Held while the log is synced.
    syncing: Mutex<()>,
    /// When the last sync at an interval began, in nanoseconds of the monotonic clock.
    last_sync: AtomicU64,
}

fn unknown(error: Error) -> Error {
    Error::OutcomeUnknown { cause: error.to_string() }
}

/// The segments to sync, in order, and their ends.
pub fn sync_targets(appender: &Appender) -> Vec<(Arc<Segment>, u64)> {
    let segments = appender.filled.iter().chain(appender.active());
    segments.map(|segment| (Arc::clone(segment), segment.end())).collect()
}

impl Syncer {
    pub fn new(options: Options, contents: Arc<Contents>, log_end: Arc<LogEnd>) -> Syncer {
        Syncer { options, contents, log_end, syncing: Mutex::new(()), last_sync: AtomicU64::new(0) }
    }

    /// Excludes other syncs. Must be called before the appender is locked.
    pub fn lock(&self) -> MutexGuard<'_, ()> {
        self.syncing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Syncs everything that was appended.
    ///
    /// # Errors
    /// [`Error::OutcomeUnknown`], which also raises the fence.
    pub fn sync(&self) -> Result<()> {
        self.contents.segments.fence.check_syncs()?;
        let _syncing = self.lock();
        let targets = sync_targets(&self.log_end.lock());
        self.sync_targets(&targets)
    }

    /// Syncs everything that was appended, and returns the appender, so that nothing is appended
    /// meanwhile.
    ///
    /// # Errors
    /// As [`sync`](Syncer::sync), and [`Error::Closed`].
    pub fn sync_and_hold(&self) -> Result<MutexGuard<'_, Appender>> {
        self.contents.segments.fence.check()?;
        let _syncing = self.lock();
        let appender = self.log_end.lock();
        self.contents.check_open()?;
        self.sync_targets(&sync_targets(&appender))?;
        Ok(appender)
    }

    /// Syncs segments up to these offsets. The caller holds the [lock](Syncer::lock).
    pub fn sync_targets(&self, targets: &[(Arc<Segment>, u64)]) -> Result<()> {
        debug_assert!(self.syncing.try_lock().is_err(), "the caller excludes other syncs");
        for (segment, end) in targets {
            if segment.synced() >= *end {
                continue;
            }
            segment.sync(&self.contents.segments.fence).map_err(unknown)?;
            segment.set_synced(*end);
        }
        Ok(())
    }

    /// Syncs and seals the segments that are full.
    ///
    /// # Errors
    /// As [`sync`](Syncer::sync), and of the manifest.
    pub fn seal_filled(&self) -> Result<()> {
        let filled = self.log_end.lock().filled.clone();
        if filled.is_empty() {
            return Ok(());
        }
        self.sync()?;
        // Two threads may get here at once. Each segment is sealed by the thread that removes it
        // from the list.
        let mine: Vec<_> = {
            let mut appender = self.log_end.lock();
            let is_mine = |s: &mut Arc<Segment>| filled.iter().any(|f| f.id == s.id);
            let mine: Vec<_> = appender.filled.extract_if(.., is_mine).collect();
            // Sealed in order, so that no manifest has a sealed segment after an open one.
            mine.iter().for_each(|segment| segment.set_sealed());
            mine
        };
        self.contents.segments.seal(&mine)
    }

    /// Work after a write, if there are no background threads. Errors do not affect the write: they
    /// raise the fence, which the next write reports.
    pub fn after_write(&self) {
        if self.options.maintenance == Maintenance::Background {
            return;
        }
        let _ = self.seal_filled();
        self.sync_at_interval();
    }

    /// Syncs if the options ask for that at intervals, and one has passed.
    pub fn sync_at_interval(&self) {
        if let Durability::Interval(interval) = self.options.durability
            && self.interval_passed(interval, self.options.disk.monotonic())
        {
            // A failure raises the fence, which the next write reports.
            let _ = self.sync();
        }
    }

    /// Whether `interval` has passed since this function last returned true.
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

    /// Creates the next segment ahead of need and seals full ones.
    pub fn upkeep(&self) {
        let wanted = self.log_end.lock().wants_next();
        if let Some(prepared) = wanted {
            let mut prepared = prepared.lock().unwrap_or_else(PoisonError::into_inner);
            if prepared.is_none() {
                // If the disk is full, the writer that needs the segment gets the error.
                let born = self.contents.segments.next_sequence();
                let created = self.contents.segments.create(
                    Role::Log,
                    self.options.segment_size,
                    born,
                    Claim::Growth,
                );
                *prepared = created.ok();
            }
        }
        let _ = self.seal_filled();
    }
}
