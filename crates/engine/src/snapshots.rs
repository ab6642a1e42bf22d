//! Tracks a store's snapshots, enforces their resource limits, and retains the compacted segments
//! that they still need.
//!
//! ```text
//!  snapshot 5 begins ─▶ compaction removes a segment ─▶ snapshot 5 ends, or exceeds a limit
//!                       from the manifest               ─▶ the file of the segment is deleted
//! ```
//!
//! Snapshots are numbered in ascending order and are invalidated oldest first, so a single number
//! identifies all that have been invalidated. Retained segments are no longer in the manifest, so
//! recovery deletes their files after a crash.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::log::Segment;
use crate::options::Options;

/// Tracks which snapshots have been invalidated and how much memory the others use. Shared with the
/// indexes.
#[derive(Debug)]
pub struct Limits {
    newest: AtomicU64,
    /// All snapshots up to and including this number have been invalidated.
    ended: AtomicU64,
    /// Bytes of memory used by the old hash index entries that are retained for snapshots.
    memory: AtomicU64,
    most_memory: u64,
}

impl Limits {
    #[cfg(test)]
    pub fn with_memory_limit(max_bytes: u64) -> Limits {
        let zero = || AtomicU64::new(0);
        Limits { newest: zero(), ended: zero(), memory: zero(), most_memory: max_bytes }
    }

    /// Returns whether the snapshot with this number has been invalidated.
    #[inline]
    pub fn is_invalidated(&self, snapshot_number: u64) -> bool {
        snapshot_number <= self.ended.load(Ordering::SeqCst)
    }

    fn end(&self, number: u64) {
        self.ended.fetch_max(number, Ordering::SeqCst);
    }

    /// Accounts for memory that an index retains for snapshots. Invalidates all snapshots if the
    /// total exceeds the limit.
    pub fn charge_memory(&self, bytes: u64) {
        if self.memory.fetch_add(bytes, Ordering::Relaxed) + bytes > self.most_memory {
            self.end(self.newest.load(Ordering::SeqCst));
        }
    }

    /// Returns whether any index is retaining old entries for snapshots.
    pub fn is_using_memory(&self) -> bool {
        self.memory.load(Ordering::Relaxed) > 0
    }

    pub fn release_memory(&self, bytes: u64) {
        self.memory.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// The registry of a store's active snapshots and the segments retained for them.
#[derive(Debug)]
pub struct Snapshots {
    pub limits: Arc<Limits>,
    most_space: u64,
    longest: Duration,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The start time of each active snapshot, by snapshot number.
    begun: BTreeMap<u64, Duration>,
    kept: Vec<RetainedSegment>,
}

/// A segment that has been removed from the manifest but that snapshots may still read.
#[derive(Debug)]
struct RetainedSegment {
    segment: Arc<Segment>,
    /// The number of the newest snapshot at the time the segment was removed.
    newest: u64,
    bytes: u64,
}

impl Snapshots {
    pub fn new(options: &Options) -> Snapshots {
        let zero = || AtomicU64::new(0);
        let most_memory = options.snapshot_memory;
        let limits = Limits { newest: zero(), ended: zero(), memory: zero(), most_memory };
        Snapshots {
            limits: Arc::new(limits),
            most_space: options.snapshot_space,
            longest: options.snapshot_time,
            state: Mutex::default(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a snapshot that starts at `now` and returns its number. No segment that it may
    /// need is deleted while it is active.
    pub fn register_snapshot(&self, now: Duration) -> u64 {
        let mut state = self.state();
        let number = self.limits.newest.load(Ordering::SeqCst) + 1;
        self.limits.newest.store(number, Ordering::SeqCst);
        state.begun.insert(number, now);
        number
    }

    /// Unregisters a snapshot that is no longer in use.
    pub fn unregister(&self, snapshot_number: u64) {
        self.state().begun.remove(&snapshot_number);
    }

    /// Invalidates all snapshots. Called when the disk is full or the store is closing.
    pub fn invalidate_all(&self) {
        self.limits.end(self.limits.newest.load(Ordering::SeqCst));
    }

    /// Returns whether any snapshot is still active.
    pub fn has_active_snapshots(&self) -> bool {
        let newest = self.state().begun.last_key_value().map(|(number, _)| *number);
        newest.is_some_and(|newest| !self.limits.is_invalidated(newest))
    }

    /// Returns whether the file of any removed segment is still kept for a snapshot, which may have
    /// ended in the meantime.
    pub fn has_retained_segments(&self) -> bool {
        !self.state().kept.is_empty()
    }

    /// Retains a segment that was just removed from the manifest if a snapshot may need it. Returns
    /// whether it was retained.
    pub fn retain_segment_if_needed(&self, segment: &Arc<Segment>) -> bool {
        let mut state = self.state();
        let Some((&newest, _)) = state.begun.last_key_value() else { return false };
        if self.limits.is_invalidated(newest) {
            return false;
        }
        let bytes = segment.file().length();
        let segment = Arc::clone(segment);
        state.kept.push(RetainedSegment { segment, newest, bytes });
        true
    }

    /// Invalidates snapshots that exceed the space or time limit, and returns the segments that no
    /// snapshot needs any more.
    pub fn take_releasable_segments(&self, now: Duration) -> Vec<Arc<Segment>> {
        let mut state = self.state();
        let State { begun, kept } = &mut *state;
        begun.retain(|number, _| !self.limits.is_invalidated(*number));
        let mut bytes: u64 = kept.iter().map(|kept| kept.bytes).sum();
        let mut unneeded = Vec::new();
        loop {
            let oldest = begun.first_key_value().map(|(number, begun)| (*number, *begun));
            for kept in kept.extract_if(.., |kept| oldest.is_none_or(|(it, _)| kept.newest < it)) {
                bytes -= kept.bytes;
                unneeded.push(kept.segment);
            }
            let Some((oldest, start)) = oldest else { return unneeded };
            if bytes <= self.most_space && now.saturating_sub(start) <= self.longest {
                return unneeded;
            }
            self.limits.end(oldest);
            begun.remove(&oldest);
        }
    }
}
