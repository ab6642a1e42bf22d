//! Determines how much of each segment a checkpoint covers.

use std::sync::Arc;

use super::{CheckpointedSegment, Checkpointer, ReplayExtent};
use crate::ids::{Location, Sequence};
use crate::index::{DisplacedEntry, HashIndexEntry, Index, TableNumber};
use crate::keyspaces::KeyspaceState;
use crate::keyspaces::catalog::Catalog;
use crate::log::segment::{HEADER_LENGTH as HEADER, SegmentUsage};
use crate::log::{Segment, Segments};
use crate::manifest::SegmentRole;
use crate::reclaim::pin;

/// The state of all segments and keyspaces when a checkpoint begins.
pub(super) struct CoveredSegments<'a> {
    segments: &'a Segments,
    /// Each keyspace, with the sequence number of its most recent clear operation.
    ///
    /// If a keyspace is cleared again while the checkpoint is being written, recovery ignores its
    /// checkpointed index. This is safe because all of its live records are then in the part of the
    /// log that is replayed.
    pub(super) keyspaces: Vec<(Arc<KeyspaceState>, Sequence)>,
    /// Number of range removals made before the checkpoint began. If a range is removed later, its
    /// keys may be missing from the checkpoint. This is safe because all live records in that range
    /// are then in the part of the log that is replayed.
    pub(super) removals: u64,
    before: Vec<(Arc<Segment>, CheckpointedSegment)>,
}

impl CoveredSegments<'_> {
    pub(super) fn capture(checkpointer: &Checkpointer) -> CoveredSegments<'_> {
        let Checkpointer { contents, replicas, log_end, .. } = checkpointer;
        let segments = &*contents.segments;
        // While this lock is held, no write is between its append and apply steps, so usage counts
        // and offsets are consistent. The set of keyspaces cannot change either.
        let appender = log_end.lock();
        let keyspaces = contents.keyspaces.all().into_iter();
        let keyspaces = keyspaces.map(|keyspace| {
            let removed = keyspace.last_invalidated_sequence();
            (keyspace, removed)
        });
        let keyspaces = keyspaces.collect();
        let removals = segments.with_catalog(Catalog::range_removal_count);
        let all = segments.all();
        // Ignore preallocated empty segments, because they contain no records that could follow a
        // pending entry.
        let is_used = |segment: &&Arc<Segment>| {
            segment.role == SegmentRole::Log && segment.total_record_bytes() > 0
        };
        let newest = all.iter().filter(is_used).map(|log| log.id).max();
        let gap = replicas.first_unapplied_segment().filter(|pending| Some(*pending) != newest);
        let before = all.into_iter().map(|segment| {
            let whole = replicas.needs_full_replay(&segment);
            let mut record = CheckpointedSegment {
                id: segment.id,
                slot: segment.slot,
                covered: segment.applied_offset(),
                replay: if whole { ReplayExtent::Whole } else { ReplayExtent::Rest },
                synced: segment.synced_offset(),
                usage: segment.effective_usage(),
            };
            match (segment.role, gap) {
                // This segment will be replayed in full, which recomputes its usage.
                (SegmentRole::Log, Some(gap)) if segment.id > gap => {
                    (record.covered, record.usage) = (HEADER, SegmentUsage::default());
                }
                // While a replicated entry is still unapplied, recovery must read all compaction
                // output segments in full, because their records may shadow replayed ones. If the
                // checkpoint lacks one of their keys, that key was removed before the replayed part
                // of the log.
                //
                // This includes segments that are older than the unapplied entry. An entry can
                // become pending again after a restart, so it may already have been applied at the
                // time when compaction copied a tombstone to such a segment.
                (SegmentRole::Survivors, Some(_)) => record.replay = ReplayExtent::Whole,
                _ => {}
            }
            (segment, record)
        });
        let before = before.collect();
        drop(appender);
        CoveredSegments { segments, keyspaces, removals, before }
    }

    /// Returns the entries of `table` to store in the checkpoint. Displaced entries, which a write
    /// replaced without reading the records that they point to, are returned separately.
    pub(super) fn table_entries(
        &self,
        index: &Index,
        table: TableNumber,
    ) -> (Vec<HashIndexEntry>, Vec<DisplacedEntry>) {
        let (mut entries, mut displaced) = index.entries_including_displaced(table);
        entries.truncate(entries.len() - displaced.len());
        displaced.retain(|displaced| self.covers(displaced.entry.location()));
        (entries, displaced)
    }

    fn covers(&self, location: Location) -> bool {
        let Some(id) = self.segments.get(location, &pin()).map(|segment| segment.id) else {
            return false;
        };
        let found = self.before.binary_search_by_key(&id, |(segment, _)| segment.id);
        found.is_ok_and(|found| location.offset() < self.before[found].1.covered)
    }

    /// Returns the checkpoint metadata of all current segments. If a segment already existed when
    /// the checkpoint began, its metadata reflects its state at that time.
    pub(super) fn segment_metadata(&self) -> Vec<CheckpointedSegment> {
        let old = self.before.iter();
        let mut records: Vec<_> = old
            .map(|(segment, record)| CheckpointedSegment {
                synced: segment.synced_offset(),
                ..*record
            })
            .collect();
        for segment in self.segments.all() {
            if self.before.iter().any(|(old, _)| old.id == segment.id) {
                continue;
            }
            records.push(CheckpointedSegment {
                id: segment.id,
                slot: segment.slot,
                covered: HEADER,
                replay: ReplayExtent::Whole,
                synced: segment.synced_offset(),
                usage: SegmentUsage::default(),
            });
        }
        records
    }
}
