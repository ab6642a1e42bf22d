//! Determines how much of each segment a checkpoint covers.

use std::sync::Arc;

use super::{Checkpointer, Replay, SegmentRecord};
use crate::ids::{Location, Sequence};
use crate::index::{Displaced, Entry, Index, TableNumber};
use crate::keyspaces::KeyspaceState;
use crate::keyspaces::catalog::Catalog;
use crate::log::segment::{HEADER_LENGTH as HEADER, Usage};
use crate::log::{Segment, Segments};
use crate::manifest::Role;
use crate::reclaim::pin;

/// The state of all segments and keyspaces when a checkpoint begins.
pub(super) struct Covered<'a> {
    segments: &'a Segments,
    /// Each with the sequence up to which its records were removed. If it is cleared while its
    /// tables are copied, they are not used. All its valid records then come after the covered
    /// ones.
    pub(super) keyspaces: Vec<(Arc<KeyspaceState>, Sequence)>,
    /// How many ranges were removed before. If a copy lacks a range that was removed later, all valid
    /// records in it likewise come after the covered ones.
    pub(super) removals: u64,
    before: Vec<(Arc<Segment>, SegmentRecord)>,
}

impl Covered<'_> {
    pub(super) fn now(checkpointer: &Checkpointer) -> Covered<'_> {
        let Checkpointer { contents, replicas, log_end, .. } = checkpointer;
        let segments = &*contents.segments;
        // The lock excludes writes between append and apply, so counts and offsets agree. It also
        // excludes changes of the list of keyspaces.
        let appender = log_end.lock();
        let keyspaces = contents.keyspaces.all().into_iter();
        let keyspaces = keyspaces.map(|keyspace| {
            let removed = keyspace.removed();
            (keyspace, removed)
        });
        let keyspaces = keyspaces.collect();
        let removals = segments.keyspaces(Catalog::removals);
        let all = segments.all();
        // A segment that was created ahead of need has no records that could follow an entry.
        let is_used =
            |segment: &&Arc<Segment>| segment.role == Role::Log && segment.records_length() > 0;
        let newest = all.iter().filter(is_used).map(|log| log.id).max();
        let gap = replicas.first_pending().filter(|pending| Some(*pending) != newest);
        let before = all.into_iter().map(|segment| {
            let whole = replicas.needs_whole(&segment);
            let mut record = SegmentRecord {
                id: segment.id,
                slot: segment.slot,
                covered: segment.applied(),
                replay: if whole { Replay::Whole } else { Replay::Rest },
                synced: segment.synced(),
                usage: segment.usage_with_originals(),
            };
            match (segment.role, gap) {
                // Its records are counted again during the replay.
                (Role::Log, Some(gap)) if segment.id > gap => {
                    (record.covered, record.usage) = (HEADER, Usage::default());
                }
                // These segments may hide records that are replayed. Keys that are not in the copy
                // were removed before the gap. This includes segments created before the gap: a
                // tombstone may have been copied there when the entry was applied, and the entry
                // may be pending again since the last opening.
                (Role::Survivors, Some(_)) => record.replay = Replay::Whole,
                _ => {}
            }
            (segment, record)
        });
        let before = before.collect();
        drop(appender);
        Covered { segments, keyspaces, removals, before }
    }

    /// The entries of a table that the checkpoint contains, and the displaced ones.
    pub(super) fn entries(
        &self,
        index: &Index,
        table: TableNumber,
    ) -> (Vec<Entry>, Vec<Displaced>) {
        let (mut entries, mut displaced) = index.entries_with_displaced(table);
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

    /// The current segments. Those that existed at the beginning are recorded as they were then.
    pub(super) fn records(&self) -> Vec<SegmentRecord> {
        let old = self.before.iter();
        let mut records: Vec<_> = old
            .map(|(segment, record)| SegmentRecord { synced: segment.synced(), ..*record })
            .collect();
        for segment in self.segments.all() {
            if self.before.iter().any(|(old, _)| old.id == segment.id) {
                continue;
            }
            records.push(SegmentRecord {
                id: segment.id,
                slot: segment.slot,
                covered: HEADER,
                replay: Replay::Whole,
                synced: segment.synced(),
                usage: Usage::default(),
            });
        }
        records
    }
}
