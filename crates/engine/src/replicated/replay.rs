//! Rebuilds the replicated logs from their records during recovery.
//!
//! An entry's effects must not be applied until the entry is known to be committed. Replay
//! therefore buffers each entry until a later entry or state record carries a high enough commit
//! index.
//!
//! ```text
//!  Entry         is buffered, not yet applied ─┐
//!  later Entry   advances the commit index ────┴─▶ committed entries are applied to the index
//!  State         discards truncated and purged entries, and also sets the commit index
//! ```
//!
//! Compaction removes segments that are no longer needed, so replay can encounter gaps. In that
//! case only a later state record reveals whether an old entry was truncated, was purged, or
//! belongs to an earlier replica. In this example, the commit index in entry 8' must not cause the
//! truncated entries 5 and 6 to be applied:
//!
//! ```text
//!  4   5   6 │ removed: states, 5' 6' 7' │ 8'   State: 5 and 6 truncated, purged up to 7'   9'
//! ```
//!
//! # Invariants
//! - An entry's commit index is acted on only after its shard's state has been read from the same
//!   segment, or at the end of replay.
//! - A log's final list of entries is determined at the end of replay, because the newest state
//!   lists everything that was truncated or purged.
//! - An entry covered by the checkpoint has either been applied to the index or been truncated.

use std::collections::{BTreeMap, VecDeque};

use super::codec::{EntryHeader, PayloadKind, ReplicaMetadata, ReplicaPresence};
use super::entry_locations::EntryLocations;
use super::tables::{EntryLocation, ReplicaTables, Replicas, ShardLog};
use super::{LoggedPayload, read_entry};
use crate::error::{Error, Result};
use crate::ids::{EntryId, EntryIndex, SegmentId, ShardId};

/// Whether the index loaded from the checkpoint already includes a record's effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckpointCoverage {
    Reflected,
    /// The checkpoint may or may not include the record's effect.
    Unknown,
}

impl CheckpointCoverage {
    /// Classifies the record at `offset`, given that the checkpoint covers its segment up to the
    /// offset `covered_end`.
    pub fn for_offset(offset: u64, covered_end: u64) -> CheckpointCoverage {
        if offset < covered_end {
            CheckpointCoverage::Reflected
        } else {
            CheckpointCoverage::Unknown
        }
    }
}

/// The replicated logs reconstructed so far during replay.
#[derive(Debug, Default)]
pub struct ReplayedLogs {
    logs: BTreeMap<ShardId, FoundLog>,
}

/// One shard's log as reconstructed so far during replay.
#[derive(Debug, Default)]
struct FoundLog {
    state: ReplicaMetadata,
    /// The segment that contains the shard's most recently read state record.
    state_from: Option<SegmentId>,
    /// The newest committed entry.
    committed: Option<EntryIndex>,
    /// The oldest entries, which are committed and already applied to the index.
    reflected: EntryLocations,
    /// The entries that follow those in `reflected`, in the order in which they were written. Later
    /// records may still show that some of them were truncated.
    entries: VecDeque<(EntryLocation, CheckpointCoverage)>,
}

impl FoundLog {
    /// Removes the entries for which the `gone` predicate is true. A removed entry is returned if
    /// it also satisfies `took_effect` and has not been applied to the index yet.
    fn take_out(
        &mut self,
        gone: impl Fn(&EntryLocation) -> bool,
        took_effect: impl Fn(&EntryLocation) -> bool,
    ) -> Vec<EntryLocation> {
        let mut due = Vec::new();
        self.entries.retain(|(place, coverage)| {
            let gone = gone(place);
            if gone && *coverage == CheckpointCoverage::Unknown {
                if took_effect(place) {
                    place.segment.add_stale_bytes(place.header);
                    due.push(place.clone());
                } else {
                    place.segment.add_stale_bytes(place.length);
                }
            }
            !gone
        });
        // Purging and truncation remove entries only from the two ends of a log.
        while self.reflected.get(0).is_some_and(|first| gone(&first)) {
            self.reflected.remove_first(1, |_, _| ());
        }
        while self.reflected.last().is_some_and(|last| gone(&last)) {
            self.reflected.pop();
        }
        due
    }

    /// Marks newly committed entries as applied, and returns those that the caller must apply to
    /// the index.
    fn take_committed(&mut self) -> Vec<EntryLocation> {
        let mut due = Vec::new();
        while self.entries.front().is_some_and(|(place, _)| Some(place.id.index) <= self.committed)
            && let Some((place, coverage)) = self.entries.pop_front()
        {
            if coverage == CheckpointCoverage::Unknown {
                due.push(place.clone());
            }
            self.reflected.push(place);
        }
        due
    }

    /// Advances the commit index using the checkpoint. An entry that the checkpoint covers and that
    /// was not truncated must have been applied, so it and all earlier entries are committed.
    fn infer_commit_from_checkpoint(&mut self) {
        let last = self
            .entries
            .iter()
            .rev()
            .find(|(_, coverage)| *coverage == CheckpointCoverage::Reflected);
        let last = last.map(|(place, _)| place.id).or(self.reflected.last_id());
        self.committed = self.committed.max(last.map(|id| id.index));
    }

    /// Takes the entries that follow the last gap caused by corruption. Earlier entries are useless
    /// without the missing ones.
    fn take_consecutive(&mut self) -> EntryLocations {
        let mut all = std::mem::take(&mut self.reflected);
        self.entries.drain(..).for_each(|(place, _)| all.push(place));
        let index = |position: usize| all.get(position).map(|place| place.id.index);
        let follows =
            |position: &usize| index(position - 1).map(EntryIndex::next) == index(*position);
        let begin = (1..all.count()).rfind(|position| !follows(position)).unwrap_or(0);
        all.remove_first(begin, |_, _| ());
        all
    }

    /// Returns the ID of the newest entry known to be committed.
    fn last_committed(&self, entries: &EntryLocations) -> Option<EntryId> {
        let mut ids = entries.range(0..entries.count()).map(|place| place.id);
        ids.rfind(|id| Some(id.index) <= self.committed).max(self.state.committed)
    }
}

impl ReplayedLogs {
    /// Processes a replayed entry, and returns the entries that are now ready to be applied.
    pub fn replay_entry(
        &mut self,
        shard: ShardId,
        location: EntryLocation,
        header: &EntryHeader,
        coverage: CheckpointCoverage,
    ) -> Vec<EntryLocation> {
        let log = self.logs.entry(shard).or_default();
        log.committed = log.committed.max(header.committed);
        let is_certain = log.state_from == Some(location.segment.id);
        log.entries.push_back((location, coverage));
        if is_certain { log.take_committed() } else { Vec::new() }
    }

    /// Processes a replayed state record, and returns the entries that are now ready to be applied.
    pub fn replay_state_record(
        &mut self,
        shard: ShardId,
        state: ReplicaMetadata,
        segment: SegmentId,
    ) -> Vec<EntryLocation> {
        #[cfg(feature = "simulation")]
        let state = without_truncations(state);
        let log = self.logs.entry(shard).or_default();
        let purged = state.purged.map(|id| id.index);
        let is_dead = |place: &EntryLocation| state.is_truncated(place.first);
        let is_gone = |place: &EntryLocation| {
            state.presence != ReplicaPresence::Here
                || Some(place.id.index) <= purged
                || state.is_from_prior_replica(place.first)
                || is_dead(place)
        };
        let mut due = log.take_out(is_gone, |place| !is_dead(place));
        // Overwrite the commit index instead of taking the maximum. A state record reflects all
        // earlier commits, so its commit index can be lower only if the record belongs to a
        // different replica.
        log.committed = state.committed.map(|id| id.index).max(purged);
        log.state = state;
        log.state_from = Some(segment);
        due.extend(log.take_committed());
        due
    }

    /// Returns the committed entries that remain to be applied once the whole log has been read.
    pub fn take_committed_entries(&mut self) -> Vec<EntryLocation> {
        let logs = self.logs.values_mut();
        logs.flat_map(|log| {
            log.infer_commit_from_checkpoint();
            log.take_committed()
        })
        .collect()
    }

    /// Returns the recovered logs, and an error if entries are missing.
    pub fn finish(self) -> (Replicas, Option<Error>) {
        let mut tables = ReplicaTables::default();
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
            let state = ReplicaMetadata { committed, ..found.state };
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

/// Drops the truncated ranges from `state` if the simulation has injected the `TruncationForgotten`
/// bug.
#[cfg(feature = "simulation")]
fn without_truncations(mut state: ReplicaMetadata) -> ReplicaMetadata {
    use crate::planted::{PlantedBug, is_planted};

    if is_planted(PlantedBug::TruncationForgotten) {
        state.dead.clear();
    }
    state
}

/// Updates the log's configuration if an applied entry carries a newer one than the state record
/// does.
fn find_config(log: &mut ShardLog) -> Result<()> {
    let next = log.applied.map_or(EntryIndex(0), |applied| applied.index.next());
    let known = log.state.config.as_ref().map_or(EntryIndex(0), |(id, _)| id.index.next());
    let newest =
        log.entry_locations(known, next).rfind(|place| place.carries == PayloadKind::Config);
    if let Some(place) = newest
        && let LoggedPayload::Config(bytes) = read_entry(&place)?.payload
    {
        log.state.config = Some((place.id, bytes));
    }
    Ok(())
}
