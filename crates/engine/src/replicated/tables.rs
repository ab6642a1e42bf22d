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
//! - `pending` has exactly the entries that the index does not reflect.
//! - Each entry is counted in its segment, so that compaction does not rewrite the segment.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use super::codec::{Carries, Presence, State};
use crate::ids::{EntryId, EntryIndex, SegmentId, Sequence, ShardId};
use crate::log::Segment;
use crate::manifest::Role;
use crate::store::deadline::HeldValues;

/// The place of an entry in the log.
#[derive(Clone, Debug)]
pub struct Place {
    pub id: EntryId,
    /// The sequence of its header record.
    pub first: Sequence,
    pub segment: Arc<Segment>,
    /// The offset of its header record.
    pub offset: u64,
    /// Total length of its records in bytes.
    pub length: u64,
    /// Length of its header record in bytes.
    pub header: u64,
    pub carries: Carries,
    /// Values that its records refer to. They stay in place while the entry is kept.
    pub values: Option<Arc<HeldValues>>,
}

impl Place {
    /// Total length of its records and of the values that they refer to.
    pub fn read_length(&self) -> u64 {
        let values = self.values.iter().flat_map(|values| values.iter());
        self.length + values.map(|value| value.place.length).sum::<u64>()
    }

    fn key(&self) -> PendingKey {
        (self.segment.id, self.offset, self.first)
    }
}

type PendingKey = (SegmentId, u64, Sequence);

/// The replicated log of one shard.
#[derive(Debug, Default)]
pub struct ShardLog {
    /// The content of its newest state record, or of the next one.
    pub state: State,
    /// The newest applied entry.
    pub applied: Option<EntryId>,
    pub entries: VecDeque<Place>,
}

impl ShardLog {
    /// Whether this node has a replica.
    pub fn is_here(&self) -> bool {
        self.state.presence == Presence::Here
    }

    /// The newest entry that was not truncated. It may be purged.
    pub fn last(&self) -> Option<EntryId> {
        self.entries.back().map(|place| place.id).or(self.state.purged)
    }

    /// The place of an entry, if it is kept.
    pub fn place(&self, index: EntryIndex) -> Option<&Place> {
        let first = self.entries.front()?.id.index;
        self.entries.get(usize::try_from(index.0.checked_sub(first.0)?).ok()?)
    }

    /// The places of the entries with indexes from `from` to below `to`.
    pub fn places(&self, from: EntryIndex, to: EntryIndex) -> impl Iterator<Item = &Place> {
        let first = self.entries.front().map_or(0, |place| place.id.index.0);
        let at = |index: u64| (index.saturating_sub(first) as usize).min(self.entries.len());
        let (from, to) = (at(from.0), at(to.0));
        self.entries.range(from..to.max(from))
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
    /// Appends an entry that the index does not reflect.
    pub fn push(&mut self, shard: ShardId, place: Place) {
        self.pending.insert(place.key());
        self.push_reflected(shard, place);
    }

    /// Appends an entry that the index already reflects.
    pub fn push_reflected(&mut self, shard: ShardId, place: Place) {
        place.segment.hold_entry();
        let log = self.shards.entry(shard).or_default();
        let last = log.entries.back().map(|place| place.id.index);
        assert!(last.is_none_or(|last| last.next() == place.id.index), "entries are consecutive");
        log.entries.push_back(place);
    }

    /// Records that the index reflects the entry.
    pub fn reflect(&mut self, place: &Place) {
        self.pending.remove(&place.key());
    }

    /// Removes the entries up to `index`. Their header records are then stale.
    pub fn drop_until(&mut self, shard: ShardId, index: EntryIndex) {
        let log = self.shards.entry(shard).or_default();
        let kept = log.entries.partition_point(|place| place.id.index <= index);
        for place in log.entries.drain(..kept) {
            place.segment.release_entry();
            place.segment.add_stale(place.header);
        }
    }

    /// Removes the entries from position `from` on. They will never take effect.
    pub fn drop_from(&mut self, shard: ShardId, from: usize) -> Vec<Place> {
        let log = self.shards.entry(shard).or_default();
        let dropped: Vec<Place> = log.entries.drain(from..).collect();
        for place in &dropped {
            place.segment.release_entry();
            if self.pending.remove(&place.key()) {
                place.segment.add_stale(place.length);
            }
        }
        dropped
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
            let last = log.entries.iter().rev().find(|place| place.segment.id == segment)?;
            Some(last.id.index)
        };
        tables.shards.iter().filter_map(|(shard, log)| Some((*shard, last(log)?))).collect()
    }

    /// The last entry of each log before `segment`.
    pub fn entries_before(&self, segment: SegmentId) -> BTreeMap<ShardId, EntryIndex> {
        let tables = self.lock();
        let last = |log: &ShardLog| {
            let older = log.entries.partition_point(|place| place.segment.id < segment);
            older.checked_sub(1).map(|position| log.entries[position].id.index)
        };
        tables.shards.iter().filter_map(|(shard, log)| Some((*shard, last(log)?))).collect()
    }

    /// The entries in this segment that the index does not reflect.
    pub fn unapplied_in(&self, segment: SegmentId) -> Vec<Place> {
        let tables = self.lock();
        let all = tables.shards.values().flat_map(|log| &log.entries);
        let here = all.filter(|place| place.segment.id == segment);
        here.filter(|place| tables.pending.contains(&place.key())).cloned().collect()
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
