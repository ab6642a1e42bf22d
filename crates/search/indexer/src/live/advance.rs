//! Brings an index up to date with the store, one step at a time.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use aryavarth_base::clock;
use aryavarth_base::containment::contain_panic;
use aryavarth_query::FieldSelection;
use aryavarth_query::schema::Selector;
use aryavarth_search_index::{Index, IndexingOutcome, SavedGraphs};
use xxhash_rust::xxh3::xxh3_64;

use super::{LiveIndex, Phase, State};
use crate::changes::{KEYS_PER_STEP, Key, PendingKeys};
use crate::document_snapshot::DocumentSnapshot;
use crate::error::{IndexerError, Result};
use crate::key_memory::KeyMemoryMeter;
use crate::supervisor::IndexingContext;
use crate::usage::is_memory_scarce;

/// Maximum number of failed keys that are logged for each kind of failure, until the index is next
/// rebuilt.
const MAX_LOGGED: usize = 20;

impl LiveIndex {
    /// Performs one step of the initial load, or reindexes a batch of changed keys. `most` is the
    /// maximum batch size. If the index has fully caught up, returns the snapshot that it now
    /// matches.
    pub(super) fn index_next_batch<'m>(
        &self,
        state: &mut State,
        supervisor: &dyn IndexingContext<'m>,
        most: usize,
    ) -> Result<Option<DocumentSnapshot<'m>>> {
        let keyspace = supervisor.keyspace();
        let limit = supervisor.memory_limit();
        if matches!(state.phase, Phase::TooLarge(exceeded) if exceeded == limit) {
            return Err(IndexerError::TooLarge { limit });
        }
        if let Phase::FilesTooLarge(limit) = state.phase {
            return Err(IndexerError::FilesTooLarge { limit });
        }
        if matches!(state.phase, Phase::Failed) {
            return Err(IndexerError::Failed);
        }
        if let Some(error) = state.index.corruption_error() {
            tracing::warn!(index = %self.name.escape_ascii(), %error, "search index corrupt; rebuilding it");
            self.schedule_rebuild();
        }
        if self.needs_rebuild(keyspace, limit) {
            self.begin_scan(state, supervisor)?;
        }
        if matches!(state.phase, Phase::Following) {
            let moment = self.read_pending(state, supervisor, BTreeSet::new(), most)?;
            return Ok(Some(moment)
                .filter(|it| most == usize::MAX && !self.needs_rebuild(it.keyspace, limit)));
        }
        if contain_panic("saved vectors", || state.index.load_vectors())?? {
            return self.count_memory(state, limit).map(|()| None);
        }
        self.changes.advance_scan_for_index(&self.inbox, keyspace)?;
        let found = self.inbox.lock_scan_progress().take_batch(KEYS_PER_STEP);
        self.read_pending(state, supervisor, found.collect(), KEYS_PER_STEP)?;
        let percent = self.inbox.lock_scan_progress().percent_complete();
        if percent == 100 {
            state
                .recovery
                .run_graph_operation(("loading", &self.name), || state.index.finish_loading())?;
            state.phase = Phase::Following;
            tracing::info!(index = %self.name.escape_ascii(), documents = state.index.document_count(), "search index ready");
            // Mark the index as idle, so that it is flushed and merged immediately unless more
            // writes arrive.
            state.activity = Default::default();
            self.storage.record_change();
        }
        self.percent.store(percent, Ordering::Relaxed);
        Ok(None)
    }

    /// Empties the index and starts a full scan. The vector graphs are kept, because rebuilding
    /// them takes far longer than the scan.
    fn begin_scan(&self, state: &mut State, supervisor: &dyn IndexingContext<'_>) -> Result<()> {
        tracing::info!(index = %self.name.escape_ascii(), "building search index");
        let phase = std::mem::replace(&mut state.phase, Phase::Loading);
        self.percent.store(0, Ordering::Relaxed);
        self.is_too_large.store(false, Ordering::Relaxed);
        self.has_failed.store(false, Ordering::Relaxed);
        let new = PendingKeys::new(supervisor.keyspace().number(), self.usage.pending_memory());
        // A write that was reported before the set of pending keys was reset may still be in
        // progress. Wait for it by taking a snapshot, which blocks until the write has been
        // applied.
        self.changes
            .begin_scan(&self.inbox, new, || Ok(supervisor.data().snapshot().map(drop)?))?;
        let index = state.recovery.run_graph_operation(("loading", &self.name), || {
            let graphs = match phase {
                Phase::New(graphs) => graphs,
                Phase::Loading | Phase::Following => state.index.save_graphs(),
                Phase::TooLarge(_) | Phase::FilesTooLarge(_) | Phase::Failed => SavedGraphs::new(),
            };
            Index::new(Arc::clone(&self.schema), &graphs)
        })?;
        state.index = if self.storage.is_persistence_disabled() {
            index.without_persistence()
        } else {
            index
        };
        state.recovery.report_disabled_graphs(&mut state.index);
        state.logged = Default::default();
        self.storage.record_change();
        Ok(())
    }

    /// Indexes `keys` together with a batch of pending keys. `most` is the maximum size of that
    /// batch. Any keys that remain unprocessed are marked as pending.
    fn read_pending<'m>(
        &self,
        state: &mut State,
        supervisor: &dyn IndexingContext<'m>,
        mut keys: BTreeSet<Key>,
        most: usize,
    ) -> Result<DocumentSnapshot<'m>> {
        if most == usize::MAX {
            // Changes that are delivered only after the snapshot has been taken stay pending, and
            // would therefore be indexed twice.
            self.changes.deliver_changes(supervisor.data())?;
        }
        let mut taken = self.inbox.lock().take_batch(most);
        keys.append(&mut taken);
        let outcome = self.read_changes(state, supervisor, &mut keys, most);
        // Take the lock separately for each key, because it blocks writers.
        keys.into_iter().for_each(|unread| self.inbox.lock().add(unread));
        outcome
    }

    /// Indexes `keys`, removing each key from the set once it has been indexed. Also handles
    /// changes that the store does not report, namely expirations and uncommitted writes.
    fn read_changes<'m>(
        &self,
        state: &mut State,
        supervisor: &dyn IndexingContext<'m>,
        keys: &mut BTreeSet<Key>,
        most: usize,
    ) -> Result<DocumentSnapshot<'m>> {
        let moment = supervisor.moment()?;
        let mut pending = self.inbox.lock();
        // If `SWAPDB` has changed the database's keyspace, the index is about to read keys from the
        // wrong keyspace. Mark the index for a rebuild now, because a second `SWAPDB` would swap
        // them back and hide the mismatch.
        pending.has_gap |= pending.keyspace != moment.keyspace.number();
        drop(pending);
        if most == usize::MAX {
            self.changes.deliver_changes(supervisor.data())?;
            keys.extend(self.inbox.pending_keys());
            keys.extend(moment.uncommitted_keys(&self.schema)?);
        }
        let names = self.schema.required_fields();
        loop {
            let expired = contain_panic("expired keys", || {
                state.index.expired_keys(moment.now.0, most.min(16 * KEYS_PER_STEP))
            })??;
            let is_last = expired.is_empty() || most != usize::MAX;
            keys.extend(expired.into_iter().map(Key::from));
            while let Some(key) = keys.first() {
                supervisor.check()?;
                let start = clock::monotonic_now();
                if matches!(state.phase, Phase::Following) {
                    self.usage.record_backlog(keys.len().max(self.inbox.lock().len()), start);
                }
                // Replacing vectors faster than the graph is repaired can double its memory usage,
                // so a background step leaves the remaining keys for later. A search accepts the
                // growth instead of waiting, unless that could get the index evicted.
                if state.recovery.is_graph_maintenance_enabled()
                    && state.index.should_reclaim_vector_memory()
                {
                    if most != usize::MAX {
                        break;
                    }
                    if is_memory_scarce(self.usage.total_memory(), supervisor.memory_limit()) {
                        state.recovery.run_graph_operation(("repairing", &self.name), || {
                            state.index.maintain_graphs()
                        })?;
                        continue;
                    }
                }
                self.read_key(state, &moment, (key, &names), supervisor.memory_limit())?;
                self.enforce_memory_limit(state, supervisor)?;
                self.usage.record_key_indexing_time(clock::monotonic_now() - start);
                keys.pop_first();
            }
            if is_last {
                return self.enforce_memory_limit(state, supervisor).map(|()| moment);
            }
        }
    }

    /// Reads one key from the snapshot and updates its document. `names` are the hash fields or
    /// JSON paths that the schema needs.
    fn read_key(
        &self,
        state: &mut State,
        moment: &DocumentSnapshot<'_>,
        (key, names): (&[u8], &[&Selector]),
        limit: usize,
    ) -> Result<()> {
        let memory = self.usage.start_key_memory_meter(limit);
        let source = self.schema.source;
        let read = || {
            moment.read_document(
                key,
                source,
                FieldSelection::Fields(names),
                &mut memory.copy_budget_checker(),
            )
        };
        if !moment.uncommitted.is_empty() {
            self.inbox.lock().add(key.into());
        }
        let buffered = state.index.buffered_document_count();
        if state.recovery.reindex_key((&self.name, &mut state.index), key, read, &memory)?
            == IndexingOutcome::Failed
        {
            self.record_failed_key(
                state,
                key,
                memory.is_limit_exceeded().then(|| KeyMemoryMeter::per_key_limit(limit)),
            );
        }
        if state.index.buffered_document_count() != buffered {
            state.activity.record_change();
        }
        Ok(())
    }

    /// Logs a key that could not be indexed. Each key is logged at most once per rebuild. If the
    /// key exceeded the per-key memory limit, `exceeded` holds that limit.
    fn record_failed_key(&self, state: &mut State, key: &[u8], exceeded: Option<usize>) {
        let logged = &mut state.logged[usize::from(exceeded.is_some())];
        let is_new = logged.len() < MAX_LOGGED && logged.insert(xxh3_64(key));
        let index = self.name.escape_ascii();
        let key = key[..key.len().min(128)].escape_ascii();
        if let Some(limit) = exceeded {
            // Remember the lowest memory limit under which any key was rejected. That may not be
            // the current limit, because the setting may have been raised in the meantime.
            let lowest = &mut self.inbox.lock().exceeded_key_limit;
            *lowest = Some(lowest.map_or(limit, |it| it.min(limit)));
        }
        match exceeded {
            _ if !is_new => {}
            Some(limit) => {
                tracing::warn!(%index, %key, limit, "key not indexed: too large for search-max-memory");
            }
            None => tracing::info!(%index, %key, "key not indexed: FT.INFO shows the last reason"),
        }
    }
}
