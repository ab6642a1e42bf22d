//! The in-memory state of the replicated logs: the location of each entry, and each log's progress.
//!
//! ```text
//!  shard 3:   purged ──┐      applied ──┐   committed ──┐
//!                      ▼                ▼               ▼
//!       index:   … 6   7 │ 8   9   10   11 │ 12   13   14 │ 15   16
//!                 gone   │ kept for slow followers       │ may yet be truncated
//!                        └────────── entries ─────────────┴───────────┘
//! ```
//!
//! # Invariants
//! - A shard's entries have consecutive indexes, starting after `purged`.
//! - `purged ≤ applied ≤ committed`. `committed` may be lower after a restart, because it is
//!   recovered from the log.
//! - `pending` contains the first unapplied entry of each shard in each segment.
//! - Each segment counts the retained entries that it contains, which prevents compaction from
//!   rewriting it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use super::codec::{ReplicaMetadata, ReplicaPresence};
pub use super::entry_locations::EntryLocation;
use super::entry_locations::EntryLocations;
use crate::ids::{EntryId, EntryIndex, SegmentId, Sequence, ShardId};
use crate::log::Segment;
use crate::manifest::SegmentRole;

type PendingKey = (SegmentId, u64, Sequence);

fn pending_key(place: &EntryLocation) -> PendingKey {
    (place.segment.id, place.offset, place.first)
}

/// The replicated log of one shard.
#[derive(Debug, Default)]
pub struct ShardLog {
    /// The shard's current state, which may be ahead of its latest state record.
    pub state: ReplicaMetadata,
    /// The newest applied entry.
    pub applied: Option<EntryId>,
    pub entries: EntryLocations,
}

impl ShardLog {
    /// Returns whether this node currently has a replica of the shard.
    pub fn has_local_replica(&self) -> bool {
        self.state.presence == ReplicaPresence::Here
    }

    /// Returns the ID of the last entry in the log, even if that entry has been purged.
    pub fn last_entry_id(&self) -> Option<EntryId> {
        self.entries.last_id().or(self.state.purged)
    }

    /// Returns the location of the entry at `index`, or `None` if it is not retained.
    pub fn entry_location(&self, index: EntryIndex) -> Option<EntryLocation> {
        let first = self.entries.first_id()?.index;
        self.entries.get(usize::try_from(index.0.checked_sub(first.0)?).ok()?)
    }

    /// Returns the number of retained entries before `index`.
    pub fn count_entries_before(&self, index: EntryIndex) -> usize {
        let first = self.entries.first_id().map_or(0, |id| id.index.0);
        index.0.saturating_sub(first).min(self.entries.count() as u64) as usize
    }

    /// Returns the number of retained entries that have been applied.
    pub fn applied_entry_count(&self) -> usize {
        self.applied.map_or(0, |applied| self.count_entries_before(applied.index.next()))
    }

    /// Iterates over the locations of the entries with indexes in `from..to`.
    pub fn entry_locations(
        &self,
        from: EntryIndex,
        to: EntryIndex,
    ) -> impl DoubleEndedIterator<Item = EntryLocation> {
        self.entries.range(self.count_entries_before(from)..self.count_entries_before(to))
    }

    /// Returns the range of positions of this log's entries that are stored in the given segment.
    fn positions_in(&self, id: SegmentId) -> std::ops::Range<usize> {
        self.entries.partition_point_by_segment(|it| it.id < id)
            ..self.entries.partition_point_by_segment(|it| it.id <= id)
    }
}

/// The replicated logs of all shards.
#[derive(Debug, Default)]
pub struct ReplicaTables {
    /// The log of each shard. Removed replicas stay in the map so that their truncated records are
    /// still recognized.
    pub shards: BTreeMap<ShardId, ShardLog>,
    pending: BTreeSet<PendingKey>,
    /// The oldest segment that recovery must read in order to find a state record for every shard.
    pub states_from: Option<SegmentId>,
    /// The segment and end offset of the newest state record, if one has been written since the
    /// store was opened.
    pub newest_state: Option<(Arc<Segment>, u64)>,
    /// Whether any entry has been applied since the states of all shards were last written.
    pub has_unstored_commits: bool,
}

impl ReplicaTables {
    /// Adds an entry to the end of a shard's log, and tracks it as pending unless it has already
    /// been applied.
    pub fn push(&mut self, shard: ShardId, location: EntryLocation) {
        location.segment.retain_for_log_entry();
        let log = self.shards.entry(shard).or_default();
        let last = log.entries.last();
        let follows = last.as_ref().is_none_or(|last| last.id.index.next() == location.id.index);
        assert!(follows, "entries are consecutive");
        let is_pending_here = |it: &EntryLocation| {
            it.segment.id == location.segment.id
                && Some(it.id.index) > log.applied.map(|id| id.index)
        };
        if is_pending_here(&location) && !last.as_ref().is_some_and(is_pending_here) {
            self.pending.insert(pending_key(&location));
        }
        log.entries.push(location);
    }

    /// Records that these entries, the next in the shard's log, have been applied to the index.
    pub fn mark_applied(&mut self, shard: ShardId, locations: &[EntryLocation]) {
        for place in locations {
            self.pending.remove(&pending_key(place));
        }
        let after =
            |last: &EntryLocation| self.shards.get(&shard)?.entry_location(last.id.index.next());
        if let Some(next) = locations.last().and_then(after) {
            self.pending.insert(pending_key(&next));
        }
    }

    /// Removes the entries up to and including `index`, and counts their header records as stale.
    pub fn drop_entries_through(&mut self, shard: ShardId, index: EntryIndex) {
        let log = self.shards.entry(shard).or_default();
        log.entries.remove_first(log.count_entries_before(index.next()), |place, count| {
            place.segment.release_log_entries(count);
            place.segment.add_stale_bytes(place.header * count);
        });
    }

    /// Removes the unapplied entries at position `first_position` and later, and returns the
    /// segments that held them.
    pub fn drop_entries_from(
        &mut self,
        shard: ShardId,
        first_position: usize,
    ) -> Vec<Arc<Segment>> {
        let log = self.shards.entry(shard).or_default();
        let mut segments = BTreeMap::new();
        while log.entries.count() > first_position
            && let Some(place) = log.entries.pop()
        {
            self.pending.remove(&pending_key(&place));
            place.segment.release_log_entries(1);
            place.segment.add_stale_bytes(place.length);
            segments.insert(place.segment.id, place.segment);
        }
        segments.into_values().collect()
    }

    /// Returns the offset of the first unapplied entry in `segment`, or `end` if there is none.
    pub fn applied_end_offset(&self, segment: SegmentId, end: u64) -> u64 {
        let first = self.pending.range((segment, 0, Sequence(0))..).next();
        first.filter(|(of, ..)| *of == segment).map_or(end, |(_, offset, _)| *offset)
    }

    /// Returns the sequence number up to which all records have been applied to the index.
    /// `last_sequence` is the last sequence number in the log.
    pub fn applied_sequence(&self, last_sequence: Sequence) -> Sequence {
        self.pending.first().map_or(last_sequence, |(.., first)| Sequence(first.0 - 1))
    }

    /// Returns whether the record of `shard` with this sequence number was truncated.
    pub fn is_truncated(&self, shard: ShardId, sequence: Sequence) -> bool {
        self.shards.get(&shard).is_some_and(|log| log.state.is_truncated(sequence))
    }
}

/// The in-memory state of all replicated logs, protected by a mutex.
#[derive(Debug, Default)]
pub struct Replicas {
    in_use: AtomicBool,
    tables: Mutex<ReplicaTables>,
}

impl Replicas {
    pub fn new(tables: ReplicaTables) -> Replicas {
        let in_use = AtomicBool::new(!tables.shards.is_empty());
        Replicas { in_use, tables: Mutex::new(tables) }
    }

    /// Returns whether the store has, or ever had, a replicated log.
    pub fn is_in_use(&self) -> bool {
        self.in_use.load(Ordering::Acquire)
    }

    pub fn lock(&self) -> MutexGuard<'_, ReplicaTables> {
        self.tables.lock().expect("no panic while the tables are held")
    }

    /// Records that the store has replicated logs.
    pub fn mark_in_use(&self) {
        self.in_use.store(true, Ordering::Release);
    }

    /// Returns the offset up to which `segment` has been applied to the index. Assumes that all of
    /// its records outside replicated entries have been applied.
    pub fn applied_end_offset(&self, segment: &Segment) -> u64 {
        if !self.is_in_use() {
            return segment.end_offset();
        }
        let tables = self.lock();
        tables.applied_end_offset(segment.id, segment.end_offset())
    }

    /// Returns the sequence number up to which all records have been applied to the index. Records
    /// that do not belong to a replicated log entry must already have been applied up to the
    /// sequence number `upper_bound`.
    pub fn applied_sequence(&self, upper_bound: Sequence) -> Sequence {
        if self.is_in_use() { self.lock().applied_sequence(upper_bound) } else { upper_bound }
    }

    /// Returns the segment that contains the oldest unapplied entry.
    pub fn first_unapplied_segment(&self) -> Option<SegmentId> {
        if !self.is_in_use() {
            return None;
        }
        self.lock().pending.first().map(|(segment, ..)| *segment)
    }

    /// Returns whether `segment` can be removed without losing the state of a replicated log. This
    /// is the case once later segments contain a newer, durable state record for every shard.
    pub fn are_state_records_superseded(&self, segment: &Segment) -> bool {
        if !self.is_in_use() || segment.role == SegmentRole::Survivors {
            return true;
        }
        let tables = self.lock();
        let is_synced =
            tables.newest_state.as_ref().is_none_or(|(at, end)| at.synced_offset() >= *end);
        is_synced && tables.states_from.is_some_and(|from| segment.id < from)
    }

    /// Returns the index of each shard's last retained entry in `segment`.
    pub fn last_entries_in_segment(&self, segment: SegmentId) -> Vec<(ShardId, EntryIndex)> {
        let tables = self.lock();
        let last = |log: &ShardLog| {
            let last = log.entries.range(log.positions_in(segment)).next_back()?;
            Some(last.id.index)
        };
        tables.shards.iter().filter_map(|(shard, log)| Some((*shard, last(log)?))).collect()
    }

    /// Returns the index of each shard's last retained entry before `segment`.
    pub fn last_entries_before_segment(&self, segment: SegmentId) -> BTreeMap<ShardId, EntryIndex> {
        let tables = self.lock();
        let last = |log: &ShardLog| {
            let older = log.entries.partition_point_by_segment(|it| it.id < segment);
            Some(log.entries.get(older.checked_sub(1)?)?.id.index)
        };
        tables.shards.iter().filter_map(|(shard, log)| Some((*shard, last(log)?))).collect()
    }

    /// Returns the entries in `segment` that have not been applied to the index.
    pub fn unapplied_entries_in_segment(&self, segment: SegmentId) -> Vec<EntryLocation> {
        let tables = self.lock();
        let unapplied = tables.shards.values().flat_map(|log| {
            let here = log.positions_in(segment);
            log.entries.range(here.start.max(log.applied_entry_count())..here.end)
        });
        unapplied.collect()
    }

    /// Returns whether recovery must read all of `segment` to rebuild the replicated logs, even if
    /// the checkpoint covers it.
    pub fn needs_full_replay(&self, segment: &Segment) -> bool {
        if !self.is_in_use() || segment.role != SegmentRole::Log {
            return false;
        }
        let from = self.lock().states_from;
        segment.has_retained_log_entries() || from.is_none_or(|from| segment.id >= from)
    }

    /// Returns whether the record of `shard` with this sequence number was truncated.
    pub fn is_truncated(&self, shard: ShardId, sequence: Sequence) -> bool {
        self.is_in_use() && self.lock().is_truncated(shard, sequence)
    }
}
