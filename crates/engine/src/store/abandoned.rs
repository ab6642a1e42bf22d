//! Records of keyspaces that were cleared or dropped.
//!
//! ```text
//!  clear ─▶ index emptied ─▶ places of its records ─ later, with the maintenance lock ─▶ lengths ─▶ stale bytes
//! ```
//!
//! Compaction needs to know how much of each segment is stale. The index has only the places of the
//! records, and their lengths are in the log. Reading them takes longer than clearing the keyspace,
//! so the next holder of the maintenance lock does that.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::ids::{ALIGNMENT, Location, SegmentId};
use crate::reclaim::{Guard, pin};
use crate::store::contents::Contents;

/// The places of records that are stale but not yet counted, as offsets in units of 8 bytes.
pub struct AbandonedRecords {
    contents: Arc<Contents>,
    places: Mutex<BTreeMap<SegmentId, Vec<u32>>>,
}

impl AbandonedRecords {
    pub fn new(contents: Arc<Contents>) -> AbandonedRecords {
        AbandonedRecords { contents, places: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<SegmentId, Vec<u32>>> {
        self.places.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes records that the index no longer refers to. The thread has been pinned with `guard`
    /// since it did.
    pub fn add(&self, records: impl Iterator<Item = Location>, guard: &Guard) {
        let mut all: BTreeMap<SegmentId, Vec<u32>> = BTreeMap::new();
        for location in records {
            let offset = (location.offset() / ALIGNMENT) as u32;
            all.entry(self.contents.segment(location, guard).id).or_default().push(offset);
        }
        let mut abandoned = self.lock();
        for (segment, mut offsets) in all {
            // The new offsets are not copied: they may take a third of the memory of the index.
            let known = abandoned.entry(segment).or_default();
            offsets.append(known);
            *known = offsets;
        }
    }

    /// Whether records are stale but not yet counted.
    pub fn exist(&self) -> bool {
        !self.lock().is_empty()
    }

    /// Counts the abandoned records as stale. The caller holds the maintenance lock, so no segment
    /// is removed meanwhile.
    pub fn count(&self) {
        let records = std::mem::take(&mut *self.lock());
        for (segment, mut offsets) in records {
            // A removed segment has no stale bytes.
            let Some(segment) = self.contents.segments.by_id(segment) else { continue };
            offsets.sort_unstable();
            for offset in offsets {
                let guard = pin();
                let offset = u64::from(offset) * ALIGNMENT;
                if let Ok(header) = segment.header(&guard, offset) {
                    segment.add_stale(header.record_length());
                    self.contents.count_value_stale(&guard, segment.location(offset));
                }
            }
        }
    }
}
