//! Merges sorted segments by copying their live records in key order.
//!
//! Each step walks an ordered index to find the next records in the source segments, reads them as
//! one [`MergeBatch`], and copies them. Because the sources are sorted, a step reads one contiguous
//! piece of each run.

use std::ops::ControlFlow;
use std::sync::Arc;

use super::batch::MergeBatch;
use super::may_defragment;
use crate::compaction::disposition::{RecordDisposition, RecordOrigin};
use crate::compaction::survivors::{CopyDecision, STEP_BYTES};
use crate::compaction::{CompactionWriter, Compactor};
use crate::error::Result;
use crate::ids::{KeyspaceNumber, Location, SegmentId, Sequence};
use crate::keyspaces::key_index::KeyIndex;
use crate::log::Segment;
use crate::log::keys::LogKeyReader;
use crate::options::Options;
use crate::ordered::{SeekPosition, Tree};
use crate::reclaim::pin;
use crate::throttle::Throttle;

/// Maximum number of records copied in one merge step.
const MAX_RECORDS: usize = 1 << 17;
/// Assumed record size in bytes, used to size the first merge step.
const EXPECTED_LENGTH: usize = 256;
/// Number of index entries read under a single epoch pin.
const ENTRIES_PER_PIN: usize = 1 << 14;
/// Maximum number of index entries examined in one merge step.
const MAX_ENTRIES: u64 = 1 << 26;

/// A merge in progress.
pub(super) struct MergeJob {
    sources: Vec<SegmentId>,
    /// The keyspace being merged is the first one whose number is at least this value. The type is
    /// wider than a keyspace number, so that the value can advance past the last keyspace.
    keyspace: u32,
    /// The rank of the key at which the next merge step begins.
    rank: u64,
    /// The key that precedes `rank`, if known. Unlike the rank, it is not shifted by concurrent
    /// writes.
    last_key: Option<Vec<u8>>,
    /// Estimated number of records that fit in a batch.
    records: usize,
}

impl MergeJob {
    pub(super) fn new(options: &Options, sources: Vec<SegmentId>) -> MergeJob {
        let records = MergeBatch::capacity(options) / EXPECTED_LENGTH;
        MergeJob { sources, keyspace: 0, rank: 0, last_key: None, records }
    }

    /// Copies and syncs the next batch of records. Returns `Continue` with the number of bytes
    /// copied, or `Break` once the merge is complete.
    ///
    /// # Errors
    /// Fails if the output cannot be written. Unreadable records are left where they are.
    pub(super) fn step(
        &mut self,
        compactor: &Compactor,
        survivors: &mut CompactionWriter,
        throttle: &mut Throttle<'_>,
    ) -> Result<ControlFlow<(), u64>> {
        // Compaction may have removed some of the source segments since the last step.
        let sources = self.sources.iter().filter_map(|id| compactor.segments.get_by_id(*id));
        let sources: Vec<_> =
            sources.filter(|segment| may_defragment(compactor, segment)).collect();
        let keyspaces = compactor.contents.keyspaces.all();
        let next = keyspaces.iter().find_map(|keyspace| match &keyspace.index {
            KeyIndex::Ordered(tree) if u32::from(keyspace.number.0) >= self.keyspace => {
                Some((keyspace.number, tree))
            }
            _ => None,
        });
        let Some((KeyspaceNumber(number), tree)) = next.filter(|_| !sources.is_empty()) else {
            return Ok(ControlFlow::Break(()));
        };
        if u32::from(number) > self.keyspace {
            self.begin(number.into());
        }
        let (locations, next_rank) = self.next_locations(compactor, tree, &sources);
        let Some(batch) = MergeBatch::read(compactor, &sources, &locations, throttle)? else {
            self.records = (locations.len() / 2).max(1);
            return Ok(ControlFlow::Continue(0));
        };
        let copied = copy(compactor, survivors, &batch, &locations, throttle)?;
        let is_full = locations.len() == self.records;
        let last = is_full.then(|| batch.record(locations.len() - 1)).flatten();
        self.last_key = last.map(|record| record.key.to_vec());
        if is_full {
            let fitting = self.records * (MergeBatch::capacity(&compactor.options) / 4 * 3);
            self.records = (fitting / batch.size_bytes().max(1)).clamp(1, MAX_RECORDS);
        }
        match next_rank {
            Some(rank) => self.rank = rank,
            None => self.begin(self.keyspace + 1),
        }
        drop(batch);
        if copied > 0 {
            // Sync after each step, because the operating system cannot reuse the memory of dirty
            // pages.
            survivors.make_durable(compactor)?;
        }
        Ok(ControlFlow::Continue(copied))
    }

    fn begin(&mut self, keyspace: u32) {
        (self.keyspace, self.rank, self.last_key) = (keyspace, 0, None);
    }

    /// Returns the locations of the next records that are stored in the `sources` segments. Also
    /// returns the rank at which to resume, or `None` at the end of the tree. Concurrent writes can
    /// shift ranks, so a few records may be skipped or repeated.
    fn next_locations(
        &self,
        compactor: &Compactor,
        tree: &Tree,
        sources: &[Arc<Segment>],
    ) -> (Vec<Location>, Option<u64>) {
        let slots = sources.iter().map(|segment| usize::from(segment.slot.0));
        let mut is_source = vec![false; slots.clone().max().map_or(0, |slot| slot + 1)];
        slots.for_each(|slot| is_source[slot] = true);
        let after_key = self.last_key.as_ref().and_then(|key| {
            let guard = pin();
            let keys = LogKeyReader { segments: &compactor.segments, guard: &guard };
            tree.view(&guard).rank_at(SeekPosition::Behind(key), &keys).ok()
        });
        let first = after_key.unwrap_or(self.rank);
        let mut rank = first;
        let mut locations = Vec::new();
        while rank - first < MAX_ENTRIES {
            let guard = pin();
            let view = tree.view(&guard);
            if rank >= view.len() {
                return (locations, None);
            }
            for location in view.cursor_at_rank(rank).take(ENTRIES_PER_PIN) {
                rank += 1;
                if is_source.get(usize::from(location.slot().0)) == Some(&true) {
                    locations.push(location);
                    if locations.len() == self.records {
                        return (locations, Some(rank));
                    }
                }
            }
        }
        (locations, Some(rank))
    }
}

/// Copies the records that are still live, stopping early if the store is closing. Returns the
/// number of bytes copied.
fn copy(
    compactor: &Compactor,
    survivors: &mut CompactionWriter,
    batch: &MergeBatch,
    locations: &[Location],
    throttle: &mut Throttle<'_>,
) -> Result<u64> {
    let mut copied = 0;
    for (number, from) in locations.iter().enumerate() {
        let Some(record) = batch.record(number) else { continue };
        // Pass sequence number 0 so that no tombstone or expired record is dropped. The
        // `RecordOrigin` is irrelevant here, because it only affects stale records.
        match CopyDecision::for_record(compactor, &record, RecordOrigin::Write, *from, Sequence(0))
        {
            Ok(decision) if decision.fate == RecordDisposition::Keep => {
                let length = survivors.copy_if_needed(compactor, &record, decision)?;
                copied += length;
                throttle.record_work(length);
            }
            // The record is no longer live, so leave it to the eventual compaction of its segment.
            Ok(_) | Err(_) => {}
        }
        if survivors.scratch.len() >= STEP_BYTES {
            survivors.flush(compactor)?;
            throttle.pause();
            if compactor.signals.is_stopping() {
                break;
            }
        }
    }
    survivors.flush(compactor)?;
    Ok(copied)
}
