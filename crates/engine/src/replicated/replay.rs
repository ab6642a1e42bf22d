//! Recovers replicated logs from their records.
//!
//! ```text
//!  Entry   is remembered; its effects wait ────┐
//!  Entry   says which entries are committed ───┴─▶ their effects are applied to the index
//!  State   dead entries: dropped; purged entries: no longer kept; committed entries: as above
//! ```
//!
//! Segments may be missing, because compaction removes those that are not needed. So only a later
//! state shows whether an old entry was truncated, purged, or belongs to an earlier replica:
//!
//! ```text
//!  4   5   6 │ removed: states, 5' 6' 7' │ 8'   State: 5 and 6 are dead, purged up to 7'   9'
//! ```
//!
//! # Invariants
//! - The commit index in an entry is used only after the state of its shard in the same segment was
//!   read, or at the end.
//! - The entries of a log are determined at the end, because the newest state lists all dead and
//!   purged ones.
//! - If a checkpoint covers an entry, the index reflects it, or it is dead.

use std::collections::{BTreeMap, VecDeque};

use super::codec::{Carries, EntryHeader, Presence, State};
use super::places::Places;
use super::tables::{Place, Replicas, ShardLog, Tables};
use super::{LoggedPayload, read_entry};
use crate::error::{Error, Result};
use crate::ids::{EntryId, EntryIndex, SegmentId, ShardId};

/// Whether the index from the checkpoint reflects a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coverage {
    Reflected,
    /// Not known to be reflected.
    Unknown,
}

impl Coverage {
    /// The coverage of a record at `offset`, if the checkpoint covers the segment up to `covered`.
    pub fn of(offset: u64, covered: u64) -> Coverage {
        if offset < covered { Coverage::Reflected } else { Coverage::Unknown }
    }
}

/// The replicated logs, as far as the log was read.
#[derive(Debug, Default)]
pub struct Replayed {
    logs: BTreeMap<ShardId, FoundLog>,
}

/// The log of one shard, as far as it was read.
#[derive(Debug, Default)]
struct FoundLog {
    state: State,
    /// The segment with the newest state.
    state_from: Option<SegmentId>,
    /// The newest committed entry.
    committed: Option<EntryIndex>,
    /// The oldest entries: they are committed, and the index reflects them.
    reflected: Places,
    /// All later records that may be entries of this log, in the order in which they were written.
    entries: VecDeque<(Place, Coverage)>,
}

impl FoundLog {
    /// Removes the entries that are `gone`. Returns those that `took_effect` and must still be
    /// applied.
    fn take_out(
        &mut self,
        gone: impl Fn(&Place) -> bool,
        took_effect: impl Fn(&Place) -> bool,
    ) -> Vec<Place> {
        let mut due = Vec::new();
        self.entries.retain(|(place, coverage)| {
            let gone = gone(place);
            if gone && *coverage == Coverage::Unknown {
                if took_effect(place) {
                    place.segment.add_stale(place.header);
                    due.push(place.clone());
                } else {
                    place.segment.add_stale(place.length);
                }
            }
            !gone
        });
        // A log loses entries only at its ends.
        while self.reflected.get(0).is_some_and(|first| gone(&first)) {
            self.reflected.remove_first(1, |_, _| ());
        }
        while self.reflected.last().is_some_and(|last| gone(&last)) {
            self.reflected.pop();
        }
        due
    }

    /// Returns the next committed entries that must be applied, and marks them as reflected.
    fn take_committed(&mut self) -> Vec<Place> {
        let mut due = Vec::new();
        while self.entries.front().is_some_and(|(place, _)| Some(place.id.index) <= self.committed)
            && let Some((place, coverage)) = self.entries.pop_front()
        {
            if coverage == Coverage::Unknown {
                due.push(place.clone());
            }
            self.reflected.push(place);
        }
        due
    }

    /// An entry that a checkpoint reflects, and that is not dead, was applied. So it and all
    /// earlier entries are committed.
    fn note_reflected(&mut self) {
        let last = self.entries.iter().rev().find(|(_, coverage)| *coverage == Coverage::Reflected);
        let last = last.map(|(place, _)| place.id).or(self.reflected.last_id());
        self.committed = self.committed.max(last.map(|id| id.index));
    }

    /// Takes all entries after the last gap left by corruption. The others are useless without the
    /// missing ones.
    fn take_consecutive(&mut self) -> Places {
        let mut all = std::mem::take(&mut self.reflected);
        self.entries.drain(..).for_each(|(place, _)| all.push(place));
        let index = |position: usize| all.get(position).map(|place| place.id.index);
        let follows =
            |position: &usize| index(position - 1).map(EntryIndex::next) == index(*position);
        let begin = (1..all.count()).rfind(|position| !follows(position)).unwrap_or(0);
        all.remove_first(begin, |_, _| ());
        all
    }

    /// The newest entry known to be committed.
    fn last_committed(&self, entries: &Places) -> Option<EntryId> {
        let mut ids = entries.range(0..entries.count()).map(|place| place.id);
        ids.rfind(|id| Some(id.index) <= self.committed).max(self.state.committed)
    }
}

impl Replayed {
    /// Adds an entry. Returns the entries that must be applied now.
    pub fn entry(
        &mut self,
        shard: ShardId,
        place: Place,
        header: &EntryHeader,
        coverage: Coverage,
    ) -> Vec<Place> {
        let log = self.logs.entry(shard).or_default();
        log.committed = log.committed.max(header.committed);
        let is_certain = log.state_from == Some(place.segment.id);
        log.entries.push_back((place, coverage));
        if is_certain { log.take_committed() } else { Vec::new() }
    }

    /// Adds a state. Returns the entries that must be applied now.
    pub fn state(&mut self, shard: ShardId, state: State, segment: SegmentId) -> Vec<Place> {
        #[cfg(feature = "simulation")]
        let state = without_truncations(state);
        let log = self.logs.entry(shard).or_default();
        let purged = state.purged.map(|id| id.index);
        let is_dead = |place: &Place| state.is_dead(place.first);
        let is_gone = |place: &Place| {
            state.presence != Presence::Here
                || Some(place.id.index) <= purged
                || state.is_earlier(place.first)
                || is_dead(place)
        };
        let mut due = log.take_out(is_gone, |place| !is_dead(place));
        // The state includes everything committed before it. A lower value belongs to another
        // replica.
        log.committed = state.committed.map(|id| id.index).max(purged);
        log.state = state;
        log.state_from = Some(segment);
        due.extend(log.take_committed());
        due
    }

    /// Returns the remaining committed entries after the whole log was read.
    pub fn take_rest(&mut self) -> Vec<Place> {
        let logs = self.logs.values_mut();
        logs.flat_map(|log| {
            log.note_reflected();
            log.take_committed()
        })
        .collect()
    }

    /// Returns the recovered logs, and an error if entries are missing.
    pub fn finish(self) -> (Replicas, Option<Error>) {
        let mut tables = Tables::default();
        tables.states_from = self.logs.values().filter_map(|log| log.state_from).min();
        let mut corruption = None;
        for (shard, mut found) in self.logs {
            let mut entries = found.take_consecutive();
            let purged = found.state.purged;
            if let (Some(purged), Some(first)) = (purged, entries.get(0))
                && first.id.index != purged.index.next()
            {
                let detail = format!("the entries between {purged} and {} are missing", first.id);
                corruption = Some(Error::corrupt(&first.segment.path, first.offset, detail));
            }
            let committed = found.last_committed(&entries);
            let state = State { committed, ..found.state };
            let log = ShardLog { applied: committed.max(purged), state, ..ShardLog::default() };
            tables.shards.insert(shard, log);
            while let Some(place) = entries.get(0) {
                entries.remove_first(1, |_, _| ());
                tables.push(shard, place);
            }
            if let Some(log) = tables.shards.get_mut(&shard)
                && let Err(error) = find_config(log)
            {
                corruption = Some(error);
            }
        }
        (Replicas::new(tables), corruption)
    }
}

/// Removes the truncations from a state, if this bug is injected.
#[cfg(feature = "simulation")]
fn without_truncations(mut state: State) -> State {
    use crate::planted::{Planted, is_planted};

    if is_planted(Planted::TruncationForgotten) {
        state.dead.clear();
    }
    state
}

/// Finds the newest applied configuration, if it is newer than the one in the state.
fn find_config(log: &mut ShardLog) -> Result<()> {
    let next = log.applied.map_or(EntryIndex(0), |applied| applied.index.next());
    let known = log.state.config.as_ref().map_or(EntryIndex(0), |(id, _)| id.index.next());
    let newest = log.places(known, next).rfind(|place| place.carries == Carries::Config);
    if let Some(place) = newest
        && let LoggedPayload::Config(bytes) = read_entry(&place)?.payload
    {
        log.state.config = Some((place.id, bytes));
    }
    Ok(())
}
