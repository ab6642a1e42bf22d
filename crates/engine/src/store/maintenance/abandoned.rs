//! Deferred space accounting for the records of keyspaces that were cleared or dropped.
//!
//! ```text
//!  when clearing                  empty the index ─▶ queue the record locations
//!  under the maintenance lock     read each record's length ─▶ add it to the stale byte count
//! ```
//!
//! Compaction needs to know how much of each segment is stale. The index stores only record
//! locations, so the lengths must be read from the log. That takes longer than clearing the
//! keyspace, so it is left to the next holder of the maintenance lock.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::ids::{ALIGNMENT, Location, SegmentId};
use crate::reclaim::{Guard, pin};
use crate::store::contents::StoreContents;

/// Records that have become stale but are not yet included in their segments' stale byte counts.
/// Their offsets are stored in units of 8 bytes.
pub struct PendingStaleRecords {
    contents: Arc<StoreContents>,
    places: Mutex<BTreeMap<SegmentId, Vec<u32>>>,
}

impl PendingStaleRecords {
    pub fn new(contents: Arc<StoreContents>) -> PendingStaleRecords {
        PendingStaleRecords { contents, places: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<SegmentId, Vec<u32>>> {
        self.places.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues records that the index no longer refers to. The caller must have held `guard` since
    /// before they were removed from the index.
    pub fn add(&self, records: impl Iterator<Item = Location>, guard: &Guard) {
        let mut all: BTreeMap<SegmentId, Vec<u32>> = BTreeMap::new();
        for location in records {
            let offset = (location.offset() / ALIGNMENT) as u32;
            all.entry(self.contents.segment(location, guard).id).or_default().push(offset);
        }
        let mut abandoned = self.lock();
        for (segment, mut offsets) in all {
            // Append the old offsets to the new ones to avoid copying the new list, which can be a
            // third of the size of the index.
            let known = abandoned.entry(segment).or_default();
            offsets.append(known);
            *known = offsets;
        }
    }

    /// Returns whether any stale records have yet to be counted.
    pub fn has_pending(&self) -> bool {
        !self.lock().is_empty()
    }

    /// Adds the queued records to their segments' stale byte counts. The caller must hold the
    /// maintenance lock, so that no segment is removed concurrently.
    pub fn add_to_stale_byte_counts(&self) {
        let records = std::mem::take(&mut *self.lock());
        for (segment, mut offsets) in records {
            // A segment that has already been removed needs no accounting.
            let Some(segment) = self.contents.segments.get_by_id(segment) else { continue };
            offsets.sort_unstable();
            for offset in offsets {
                let guard = pin();
                let offset = u64::from(offset) * ALIGNMENT;
                if let Ok(header) = segment.read_header(&guard, offset) {
                    segment.add_stale_bytes(header.record_length());
                    self.contents.mark_value_stale(&guard, segment.location(offset));
                }
            }
        }
    }
}
