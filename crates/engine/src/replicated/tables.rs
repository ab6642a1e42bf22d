//! The in-memory state of replicated logs: the place of each entry, and the progress of each log.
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
//! - The entries of a shard have consecutive indexes, starting after `purged`.
//! - `purged ≤ applied ≤ committed`. After an opening, `committed` may be lower, as it is read from
//!   the log.
//! - `pending` has the first unapplied entry of each shard in each segment.
//! - Each entry is counted in its segment, so that compaction does not rewrite the segment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use super::codec::{Presence, State};
pub use super::places::Place;
use super::places::Places;
use crate::ids::{EntryId, EntryIndex, SegmentId, Sequence, ShardId};
use crate::log::Segment;
use crate::manifest::Role;

type PendingKey = (SegmentId, u64, Sequence);

fn pending_key(place: &Place) -> PendingKey {
    (place.segment.id, place.offset, place.first)
}

/// The replicated log of one shard.
#[derive(Debug, Default)]
pub struct ShardLog {
    /// The content of its newest state record, or of the next one.
    pub state: State,
    /// The newest applied entry.
    pub applied: Option<EntryId>,
    pub entries: Places,
}

impl ShardLog {
    /// Whether this node has a replica.
    pub fn is_here(&self) -> bool {
        self.state.presence == Presence::Here
    }

    /// The newest entry that was not truncated. It may be purged.
    pub fn last(&self) -> Option<EntryId> {
        self.entries.last_id().or(self.state.purged)
    }

    /// The place of an entry, if it is kept.
    pub fn place(&self, index: EntryIndex) -> Option<Place> {
        let first = self.entries.first_id()?.index;
        self.entries.get(usize::try_from(index.0.checked_sub(first.0)?).ok()?)
    }

    /// The number of kept entries before `index`.
    pub fn count_before(&self, index: EntryIndex) -> usize {
        let first = self.entries.first_id().map_or(0, |id| id.index.0);
        index.0.saturating_sub(first).min(self.entries.count() as u64) as usize
    }

    /// The number of kept entries that are applied.
    pub fn count_applied(&self) -> usize {
        self.applied.map_or(0, |applied| self.count_before(applied.index.next()))
    }

    /// The places of the entries with indexes from `from` to below `to`.
    pub fn places(
        &self,
        from: EntryIndex,
        to: EntryIndex,
    ) -> impl DoubleEndedIterator<Item = Place> {
        self.entries.range(self.count_before(from)..self.count_before(to))
    }

    /// The positions of the entries in a segment.
    fn positions_in(&self, id: SegmentId) -> std::ops::Range<usize> {
        self.entries.end_of_segments(|it| it.id < id)
            ..self.entries.end_of_segments(|it| it.id <= id)
    }
}

/// The replicated logs of all shards.
#[derive(Debug, Default)]
pub struct Tables {
    /// Removed replicas stay in the map, so that their records stay dead.
    pub shards: BTreeMap<ShardId, ShardLog>,
    pending: BTreeSet<PendingKey>,
    /// The first segment from which on the log contains the state of every shard.
    pub states_from: Option<SegmentId>,
    /// The end of the newest state record, if it was written since the store was opened.
    pub newest_state: Option<(Arc<Segment>, u64)>,
    /// Whether an entry was applied since the states of all shards were written.
    pub has_unstored_commits: bool,
}

impl Tables {
    /// Appends an entry. The index reflects it if its log has applied it.
    pub fn push(&mut self, shard: ShardId, place: Place) {
        place.segment.hold_entry();
        let log = self.shards.entry(shard).or_default();
        let last = log.entries.last();
        let follows = last.as_ref().is_none_or(|last| last.id.index.next() == place.id.index);
        assert!(follows, "entries are consecutive");
        let is_pending_here = |it: &Place| {
            it.segment.id == place.segment.id && Some(it.id.index) > log.applied.map(|id| id.index)
        };
        if is_pending_here(&place) && !last.as_ref().is_some_and(is_pending_here) {
            self.pending.insert(pending_key(&place));
        }
        log.entries.push(place);
    }

    /// Records that the index reflects the next entries of a shard.
    pub fn reflect(&mut self, shard: ShardId, places: &[Place]) {
        for place in places {
            self.pending.remove(&pending_key(place));
        }
        let after = |last: &Place| self.shards.get(&shard)?.place(last.id.index.next());
        if let Some(next) = places.last().and_then(after) {
            self.pending.insert(pending_key(&next));
        }
    }

    /// Removes the entries up to `index`. Their header records are then stale.
    pub fn drop_until(&mut self, shard: ShardId, index: EntryIndex) {
        let log = self.shards.entry(shard).or_default();
        log.entries.remove_first(log.count_before(index.next()), |place, count| {
            place.segment.release_entries(count);
            place.segment.add_stale(place.header * count);
        });
    }

    /// Removes the unapplied entries from position `from` on, and returns their segments.
    pub fn drop_from(&mut self, shard: ShardId, from: usize) -> Vec<Arc<Segment>> {
        let log = self.shards.entry(shard).or_default();
        let mut segments = BTreeMap::new();
        while log.entries.count() > from
            && let Some(place) = log.entries.pop()
        {
            self.pending.remove(&pending_key(&place));
            place.segment.release_entries(1);
            place.segment.add_stale(place.length);
            segments.insert(place.segment.id, place.segment);
        }
        segments.into_values().collect()
    }

    /// The offset below which the index reflects a segment whose records end at `end`.
    pub fn reflected_end(&self, segment: SegmentId, end: u64) -> u64 {
        let first = self.pending.range((segment, 0, Sequence(0))..).next();
        first.filter(|(of, ..)| *of == segment).map_or(end, |(_, offset, _)| *offset)
    }

    /// The newest sequence up to which the index reflects all records. `last` is the last sequence
    /// of the log.
    pub fn reflected(&self, last: Sequence) -> Sequence {
        self.pending.first().map_or(last, |(.., first)| Sequence(first.0 - 1))
    }

    /// Whether a record of `shard` was truncated.
    pub fn is_dead(&self, shard: ShardId, sequence: Sequence) -> bool {
        self.shards.get(&shard).is_some_and(|log| log.state.is_dead(sequence))
    }
}

/// The replicated logs behind a lock.
#[derive(Debug, Default)]
pub struct Replicas {
    in_use: AtomicBool,
    tables: Mutex<Tables>,
}

impl Replicas {
    pub fn new(tables: Tables) -> Replicas {
        let in_use = AtomicBool::new(!tables.shards.is_empty());
        Replicas { in_use, tables: Mutex::new(tables) }
    }

    /// Whether the store has or had replicated logs.
    pub fn in_use(&self) -> bool {
        self.in_use.load(Ordering::Acquire)
    }

    pub fn lock(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock().expect("no panic while the tables are held")
    }

    /// Records that the store has replicated logs.
    pub fn begin_use(&self) {
        self.in_use.store(true, Ordering::Release);
    }

    /// The offset below which the index reflects `segment`. The index already reflects all its
    /// records that belong to no entry.
    pub fn reflected_end(&self, segment: &Segment) -> u64 {
        if !self.in_use() {
            return segment.end();
        }
        let tables = self.lock();
        tables.reflected_end(segment.id, segment.end())
    }

    /// The newest sequence up to which the index reflects all records. It must already reflect all
    /// records up to `last` that belong to no entry.
    pub fn reflected(&self, last: Sequence) -> Sequence {
        if self.in_use() { self.lock().reflected(last) } else { last }
    }

    /// The segment with the oldest entry that the index does not reflect.
    pub fn first_pending(&self) -> Option<SegmentId> {
        if !self.in_use() {
            return None;
        }
        self.lock().pending.first().map(|(segment, ..)| *segment)
    }

    /// Whether `segment` can be removed without losing the state of a replicated log, because newer
    /// states of all shards are on disk in later segments.
    pub fn may_lose_states_of(&self, segment: &Segment) -> bool {
        if !self.in_use() || segment.role == Role::Survivors {
            return true;
        }
        let tables = self.lock();
        let is_synced = tables.newest_state.as_ref().is_none_or(|(at, end)| at.synced() >= *end);
        is_synced && tables.states_from.is_some_and(|from| segment.id < from)
    }

    /// The last entry of each log in this segment.
    pub fn entries_in(&self, segment: SegmentId) -> Vec<(ShardId, EntryIndex)> {
        let tables = self.lock();
        let last = |log: &ShardLog| {
            let last = log.entries.range(log.positions_in(segment)).next_back()?;
            Some(last.id.index)
        };
        tables.shards.iter().filter_map(|(shard, log)| Some((*shard, last(log)?))).collect()
    }

    /// The last entry of each log before `segment`.
    pub fn entries_before(&self, segment: SegmentId) -> BTreeMap<ShardId, EntryIndex> {
        let tables = self.lock();
        let last = |log: &ShardLog| {
            let older = log.entries.end_of_segments(|it| it.id < segment);
            Some(log.entries.get(older.checked_sub(1)?)?.id.index)
        };
        tables.shards.iter().filter_map(|(shard, log)| Some((*shard, last(log)?))).collect()
    }

    /// The entries in this segment that the index does not reflect.
    pub fn unapplied_in(&self, segment: SegmentId) -> Vec<Place> {
        let tables = self.lock();
        let unapplied = tables.shards.values().flat_map(|log| {
            let here = log.positions_in(segment);
            log.entries.range(here.start.max(log.count_applied())..here.end)
        });
        unapplied.collect()
    }

    /// Whether the next opening must read all of `segment`, even if the index reflects it.
    pub fn needs_whole(&self, segment: &Segment) -> bool {
        if !self.in_use() || segment.role != Role::Log {
            return false;
        }
        let from = self.lock().states_from;
        segment.holds_entries() || from.is_none_or(|from| segment.id >= from)
    }

    /// Whether a record of `shard` was truncated.
    pub fn is_dead(&self, shard: ShardId, sequence: Sequence) -> bool {
        self.in_use() && self.lock().is_dead(shard, sequence)
    }
}
