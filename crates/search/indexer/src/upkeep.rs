//! Schedules background maintenance for all indexes: creating, updating, saving and removing them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_keyspace::Data;

use crate::IndexDefinition;
use crate::indexer::Indexer;
use crate::live::{LiveIndex, exceeded_file_limit};
use crate::storage::Storage;
use crate::supervisor::IndexingContext;

/// How long a dropped index is kept for reuse, because some applications drop and recreate their
/// index at every startup.
const DROPPED_INDEX_RETENTION: Duration = Duration::from_secs(60);
/// Maximum number of dropped indexes that are kept.
const MAX_KEPT: usize = 8;
/// How long background work on an index is paused after an error.
const ERROR_DELAY: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_secs(300);
/// Minimum interval between saves of a fully built vector graph. While a graph is still being
/// built, `BUSY_SAVE_INTERVAL` applies instead.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);
const BUSY_SAVE_INTERVAL: Duration = Duration::from_secs(60);
/// Minimum number of changes before a vector graph is saved again. For a large index, the minimum
/// rises to 1 % of the number of documents.
const FEWEST_CHANGES: u64 = 1000;
/// Minimum time between two checkpoints.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// How long an index that paces its writers may repeat its short steps before the next index has
/// its turn.
const TURN_TIME: Duration = Duration::from_millis(10);

/// The state of the background indexing thread. All timestamps come from the monotonic clock.
#[derive(Default)]
pub struct IndexMaintenance {
    notes: BTreeMap<u128, MaintenanceState>,
    last_sweep: Option<Duration>,
    /// The time of the first call to `sync_definitions`, and the number of indexes at that time.
    start: Option<(Duration, usize)>,
    last_checkpoint: Duration,
    /// Whether the last checkpoint has failed. Only the first error is logged.
    is_failing: bool,
}

#[derive(Default)]
struct MaintenanceState {
    last_defined: Duration,
    last_retry: Duration,
    paused_until: Duration,
    /// Whether the last step has failed. Only the first error is logged.
    is_failing: bool,
    last_save: Duration,
    saved_changes: u64,
}

impl IndexMaintenance {
    /// Creates indexes for new definitions, and removes indexes whose definitions were dropped a
    /// while ago.
    pub fn sync_definitions<'d>(
        &mut self,
        indexer: &Indexer,
        definitions: impl Iterator<Item = &'d IndexDefinition>,
        memory_limit: usize,
        now: Duration,
    ) {
        let mut defined = BTreeSet::new();
        let mut predecessors = BTreeSet::new();
        let mut complete = Vec::new();
        for definition in definitions {
            if indexer.get_or_create_index(definition).status().percent == 100 {
                complete.push(definition);
            }
            defined.insert(definition.id);
            predecessors
                .extend(indexer.find_predecessor(definition, memory_limit).map(|(id, _)| id));
        }
        // Give up the old indexes before their files can make the new ones exceed the budget.
        if !predecessors.is_empty() && indexer.file_bytes() > indexer.file_limit() / 4 * 3 {
            predecessors.clear();
        }
        let (start, saved) = *self.start.get_or_insert_with(|| (now, indexer.all_indexes().len()));
        // Keep restored indexes for a while after startup, because the node may not have received
        // their definitions yet.
        if self.notes.is_empty()
            && defined.is_empty()
            && indexer.all_indexes().len() == saved
            && now - start < DROPPED_INDEX_RETENTION
        {
            return;
        }
        let new = || MaintenanceState {
            last_defined: now,
            last_retry: now,
            last_save: now,
            ..MaintenanceState::default()
        };
        let mut dropped = Vec::new();
        for (id, index) in indexer.all_indexes() {
            let notes = self.notes.entry(id).or_insert_with(new);
            match defined.contains(&id) {
                true => notes.last_defined = now,
                false if predecessors.contains(&id) => {}
                // Remove a replaced index at once. Otherwise, it would answer again, without the
                // added fields, while its successor is being restored or rebuilt.
                false if complete.iter().any(|new| index.is_extended_by(new)) => {
                    dropped.push((Duration::MAX, id));
                }
                false => dropped.push((now - notes.last_defined, id)),
            }
            if now - notes.last_retry > RETRY_DELAY {
                notes.last_retry = now;
                index.retry_failed_build();
            }
        }
        dropped.sort_unstable();
        for (number, (age, id)) in dropped.into_iter().enumerate() {
            if age > DROPPED_INDEX_RETENTION
                || number >= MAX_KEPT
                || indexer.memory_usage() > memory_limit / 2
                || indexer.file_bytes() > indexer.file_limit() / 2
            {
                indexer.remove(id);
            }
        }
        let all = indexer.all_indexes();
        if all.len() < self.notes.len() {
            all.iter().for_each(|(_, index)| index.retry_failed_build());
        }
        // If total memory usage exceeds the limit, evict the largest index, even if a small one
        // caused the excess. Postpone this while any index is being dropped or is still being
        // built, because that index may free enough memory.
        let is_lasting = |(id, index): &(u128, Arc<LiveIndex>)| {
            !index.status().is_building() && defined.contains(id)
        };
        if indexer.memory_usage() > memory_limit
            && all.iter().all(is_lasting)
            && let Some((_, largest)) =
                all.iter().max_by_key(|(_, index)| index.usage.memory_usage())
        {
            largest.try_evict(memory_limit);
        }
        self.notes.retain(|id, _| all.binary_search_by_key(id, |(known, _)| *known).is_ok());
        // Do not delete unused graph files right after startup, when the node may not know the
        // index definitions yet.
        if now - *self.last_sweep.get_or_insert(now) > RETRY_DELAY
            && !indexer.storage().is_persistence_disabled()
        {
            self.last_sweep = Some(now);
            indexer.storage().graphs.retain(all.iter().map(|(_, index)| &*index.name));
        }
    }

    /// Performs one step of background work for each index. Returns whether there was anything to
    /// do.
    pub fn run_maintenance_step(
        &mut self,
        indexer: &Indexer,
        supervisor: &dyn IndexingContext<'_>,
        now: Duration,
    ) -> bool {
        // A delivery error is ignored here, because searches and checkpoints report it.
        let _ = indexer.change_router().deliver_changes(supervisor.data());
        if now - self.last_checkpoint > CHECKPOINT_INTERVAL {
            enforce_file_limit(indexer, supervisor);
            self.checkpoint(indexer, supervisor.data());
        }
        let mut has_worked = false;
        for (id, index) in indexer.all_indexes() {
            let Some(notes) = self.notes.get_mut(&id).filter(|it| it.paused_until <= now) else {
                continue;
            };
            let outcome = run_turn(&index, supervisor);
            if let Err(error) = &outcome {
                notes.paused_until = now + ERROR_DELAY;
                // An unreadable record prevents the index from making progress. Mark startup as
                // complete anyway, so that clients are not kept waiting for this index.
                if matches!(error, crate::IndexerError::Store(it) if !matches!(it, aryavarth::Error::SnapshotEnded))
                {
                    indexer.mark_startup_complete();
                }
                if !notes.is_failing && matches!(error, crate::IndexerError::Store(_)) {
                    tracing::warn!(index = %index.name.escape_ascii(), %error, "indexing stalled");
                }
            }
            notes.is_failing = outcome.is_err();
            let is_busy = outcome.unwrap_or(false);
            if now - notes.last_save > if is_busy { BUSY_SAVE_INTERVAL } else { SAVE_INTERVAL } {
                notes.last_save = now;
                notes.save(indexer.storage(), &index);
            }
            has_worked |= is_busy;
        }
        has_worked
    }

    fn checkpoint(&mut self, indexer: &Indexer, data: &Data) {
        let outcome = indexer.checkpoint_if_due(data);
        self.last_checkpoint = clock::monotonic_now();
        if let (false, Err(error)) =
            (std::mem::replace(&mut self.is_failing, outcome.is_err()), outcome)
        {
            tracing::warn!(%error, "failed to save the search indexes: the next startup will take longer");
        }
    }

    /// Saves the indexes before a shutdown.
    pub fn save_on_shutdown(mut self, indexer: &Indexer, data: &Data) {
        self.checkpoint(indexer, data);
        for (id, index) in indexer.all_indexes() {
            self.notes.entry(id).or_default().save(indexer.storage(), &index);
        }
    }
}

/// Empties the index with the largest files if the budget for index files is exceeded. A flush also
/// checks the budget, but it spares small indexes, and it does not notice that the data has shrunk.
fn enforce_file_limit(indexer: &Indexer, context: &dyn IndexingContext<'_>) {
    if exceeded_file_limit(context.data(), indexer.file_bytes()).is_some()
        && let Some((_, largest)) =
            indexer.all_indexes().into_iter().max_by_key(|(_, index)| index.usage.file_bytes())
    {
        largest.try_enforce_file_limit(context);
    }
}

/// Gives one index its turn on the background thread. Returns whether it may have more work.
fn run_turn(index: &LiveIndex, context: &dyn IndexingContext<'_>) -> crate::Result<bool> {
    let end = clock::monotonic_now() + TURN_TIME;
    while index.run_indexing_step(context)? {
        let now = clock::monotonic_now();
        if now >= end || !index.usage.pacer.is_active(now) {
            return Ok(true);
        }
    }
    Ok(false)
}

impl MaintenanceState {
    fn save(&mut self, storage: &Storage, live: &LiveIndex) {
        if storage.is_persistence_disabled() {
            return;
        }
        let due = live.with_complete_index(|index| {
            let documents = index.document_count();
            let changes = index.graph_change_count();
            let is_due =
                changes.abs_diff(self.saved_changes) >= FEWEST_CHANGES.max(documents / 100);
            is_due.then_some(changes)
        });
        let Some(changes) = due.flatten() else { return };
        self.saved_changes = changes;
        if let Err(error) = live.save_graphs() {
            tracing::warn!(index = %live.name.escape_ascii(), %error, "failed to save a vector graph: it will be rebuilt at the next startup");
        }
    }
}
