//! A search index that is kept in sync with the store.
//!
//! A search needs an index that exactly matches one snapshot, even though writes continue. The
//! index catches up in four steps:
//!
//! ```text
//!  1. Remove the keys from the pending set.
//!  2. Take a snapshot of the store.
//!  3. Copy the keys that have become pending since step 1.
//!  4. Read the keys of steps 1 and 3 from the snapshot, and index them.
//! ```
//!
//! The store reports a changed key before any snapshot can contain the change, so after these steps
//! the index matches the snapshot. The copied keys remain pending, because the snapshot may not
//! include their latest changes. Keys written by an open transaction also remain pending, because
//! it may never commit.

mod advance;
mod file_budget;
mod graphs;
mod recovery;
mod saved;
mod segments;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use aryavarth::{Error, Keyspace, KeyspaceNumber};
use aryavarth_base::clock;
use aryavarth_base::containment::contain_panic;
use aryavarth_query::{IndexDefinition, Schema, SearchError};
use aryavarth_resp::OwnedRequest;
use aryavarth_search_index::{Index, SavedGraphs};
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockUpgradableReadGuard, RwLockWriteGuard};

pub(crate) use self::file_budget::{exceeded_file_limit, file_limit};
use self::recovery::PanicRecovery;
pub(crate) use self::saved::{CheckpointCaptureOutcome, IndexCheckpoint};
use self::segments::ActivityTimestamps;
use crate::changes::{ChangeRouter, IndexInbox, PendingKeys, ScanProgress};
use crate::document_snapshot::DocumentSnapshot;
use crate::error::{IndexerError, Result};
use crate::key_memory::KeyMemoryMeter;
use crate::storage::Storage;
use crate::supervisor::IndexingContext;
use crate::usage::IndexResourceUsage;

/// How long background work waits for a search to release the index. It is short because other
/// searches and indexes are delayed in the meantime.
const LOCK_TIMEOUT: Duration = Duration::from_millis(10);

/// Interval at which a search checks its timeout while it waits for the index lock.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long to wait for the index lock when saving the index.
const SAVE_TIMEOUT: Duration = Duration::from_secs(1);

pub struct LiveIndex {
    pub(crate) name: Vec<u8>,
    pub(crate) schema: Arc<Schema>,
    pub(crate) usage: IndexResourceUsage,
    /// When the index was created, on the monotonic clock.
    pub(crate) created: Duration,
    /// The `FT.CREATE` arguments that define the index.
    words: OwnedRequest,
    inbox: IndexInbox,
    changes: Arc<ChangeRouter>,
    storage: Arc<Storage>,
    state: RwLock<State>,
    /// Held while a vector graph is being serialized, which pauses graph maintenance.
    serializing: Mutex<()>,
    /// The number of searches that are waiting to lock `state`.
    waiting: AtomicUsize,
    /// The progress of the initial scan as a percentage, which is 100 once it has finished.
    percent: AtomicUsize,
    is_too_large: AtomicBool,
    has_failed: AtomicBool,
}

struct State {
    index: Index,
    phase: Phase,
    recovery: PanicRecovery,
    activity: ActivityTimestamps,
    /// Hashes of the keys whose indexing failure has been logged: one set for invalid or oversized
    /// values, and one for keys that exceeded the memory limit.
    logged: [BTreeSet<u64>; 2],
}

enum Phase {
    /// The initial scan has not started yet. When it does, the index will reuse the given saved
    /// vector graphs.
    New(SavedGraphs),
    /// The index is reading the keys from its initial scan, or the keys missing from its restored
    /// files.
    Loading,
    Following,
    /// The index was emptied because it exceeded the given memory limit.
    TooLarge(usize),
    /// The index was emptied because the index files exceeded the given number of bytes.
    FilesTooLarge(usize),
    /// The index was emptied because it panicked too often.
    Failed,
}

/// A read lock on an index, together with the store snapshot that the index matches.
pub struct IndexReadGuard<'l, 'm> {
    state: RwLockReadGuard<'l, State>,
    pub moment: DocumentSnapshot<'m>,
}

impl IndexReadGuard<'_, '_> {
    pub fn index(&self) -> &Index {
        &self.state.index
    }
}

/// The state of a search index, as reported to operators.
#[derive(Clone, Copy, Debug, Default)]
pub struct SearchIndexStatus {
    /// The memory used by the index, in bytes.
    pub memory: usize,
    /// The total size of the index's files, in bytes.
    pub files: usize,
    /// The progress of the initial key scan, as a percentage.
    pub percent: usize,
    pub pending: usize,
    /// The estimated time needed to index the pending keys.
    pub lag: Duration,
    /// Whether the index was emptied for exceeding the memory or file budget, and is not being
    /// rebuilt.
    pub is_too_large: bool,
    /// Whether the index was emptied after repeated panics and is not being rebuilt.
    pub has_failed: bool,
}

impl SearchIndexStatus {
    pub fn is_building(self) -> bool {
        self.percent < 100 && !self.is_too_large && !self.has_failed
    }
}

impl LiveIndex {
    pub(crate) fn new(
        definition: &IndexDefinition,
        graphs: SavedGraphs,
        usage: IndexResourceUsage,
        changes: Arc<ChangeRouter>,
        storage: Arc<Storage>,
    ) -> LiveIndex {
        let IndexDefinition { name, schema, words, .. } = definition.clone();
        let index = Index::new(Arc::clone(&schema), &SavedGraphs::new());
        let mut pending = PendingKeys::new(KeyspaceNumber::DEFAULT, usage.pending_memory());
        pending.has_gap = true;
        let inbox = IndexInbox::new(Arc::clone(&schema), pending, Arc::clone(&usage.pacer));
        changes.subscribe(&inbox);
        LiveIndex {
            name,
            schema,
            created: clock::monotonic_now(),
            words,
            inbox,
            changes,
            storage,
            state: RwLock::new(State {
                index,
                phase: Phase::New(graphs),
                recovery: PanicRecovery::default(),
                activity: ActivityTimestamps::default(),
                logged: Default::default(),
            }),
            usage,
            serializing: Mutex::new(()),
            waiting: AtomicUsize::new(0),
            percent: AtomicUsize::new(0),
            is_too_large: AtomicBool::new(false),
            has_failed: AtomicBool::new(false),
        }
    }

    pub fn status(&self) -> SearchIndexStatus {
        let memory = self.usage.memory_usage();
        let percent = self.percent.load(Ordering::Relaxed);
        let is_too_large = self.is_too_large.load(Ordering::Relaxed);
        let has_failed = self.has_failed.load(Ordering::Relaxed);
        let pending = self.inbox.lock().len();
        SearchIndexStatus {
            memory,
            files: self.usage.file_bytes(),
            percent,
            pending,
            lag: self.usage.estimate_indexing_time(pending),
            is_too_large,
            has_failed,
        }
    }

    /// Returns whether `definition` results from adding fields to this index.
    pub(crate) fn is_extended_by(&self, definition: &IndexDefinition) -> bool {
        self.name == definition.name && definition.extends(self.words.args(), &self.schema)
    }

    /// Returns whether any search is waiting for the index lock.
    pub(crate) fn has_waiting_searches(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) > 0
    }

    /// Schedules a rebuild of the index from a full scan.
    pub(crate) fn schedule_rebuild(&self) {
        self.inbox.lock().has_gap = true;
    }

    /// Brings the index up to date with the store, and locks it for a search.
    ///
    /// # Errors
    /// Fails if `context` aborts the work, a key cannot be read, or the index is too large.
    pub fn catch_up_and_lock<'m>(
        &self,
        context: &dyn IndexingContext<'m>,
    ) -> Result<IndexReadGuard<'_, 'm>> {
        self.catch_up(context).map_err(|error| match (error, self.status().percent as u64) {
            (IndexerError::Search(SearchError::Timeout), percent @ ..100) => {
                IndexerError::Building { percent }
            }
            (error, _) => error,
        })
    }

    fn catch_up<'m>(&self, supervisor: &dyn IndexingContext<'m>) -> Result<IndexReadGuard<'_, 'm>> {
        // Skip the read lock if keys are pending, because each lock may wait for a background step.
        let has_pending = self.inbox.lock().len() > 0;
        if !has_pending
            && let state = self.wait_for(supervisor, || self.state.try_read_for(CHECK_INTERVAL))?
            && matches!(state.phase, Phase::Following)
        {
            let moment = supervisor.moment()?;
            // Errors can be ignored on this fast path, because the slow path below encounters them
            // again.
            let is_current = self.changes.deliver_changes(supervisor.data()).is_ok()
                && !self.is_behind(
                    &state.index,
                    moment.keyspace,
                    moment.now.0,
                    supervisor.memory_limit(),
                )
                && moment.uncommitted_keys(&self.schema).is_ok_and(|keys| keys.is_empty());
            if is_current {
                return Ok(IndexReadGuard { state, moment });
            }
        }
        loop {
            let mut state =
                self.wait_for(supervisor, || self.state.try_write_for(CHECK_INTERVAL))?;
            let caught_up = supervisor
                .check()
                .and_then(|()| self.index_next_batch(&mut state, supervisor, usize::MAX));
            match caught_up {
                Ok(Some(moment)) => {
                    return Ok(IndexReadGuard {
                        state: RwLockWriteGuard::downgrade(state),
                        moment,
                    });
                }
                Ok(None) | Err(IndexerError::Store(Error::SnapshotEnded)) => {}
                // The index may fit without its obsolete documents, so it is about to be rebuilt.
                Err(IndexerError::FilesTooLarge { .. }) if matches!(state.phase, Phase::New(_)) => {
                }
                // The index is corrupt, and the next iteration starts rebuilding it.
                Err(_) if state.index.corruption_error().is_some() => supervisor.check()?,
                Err(IndexerError::Panicked(_)) => self.discard(&mut state),
                Err(error) => return Err(error),
            }
            RwLockWriteGuard::unlock_fair(state);
        }
    }

    /// Retries `lock` until it succeeds or `supervisor` aborts the work.
    fn wait_for<G>(
        &self,
        supervisor: &dyn IndexingContext<'_>,
        lock: impl Fn() -> Option<G>,
    ) -> Result<G> {
        if let Some(guard) = lock() {
            return Ok(guard);
        }
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let outcome = loop {
            if let Some(outcome) = supervisor.check().map(|()| lock()).transpose() {
                break outcome;
            }
        };
        self.waiting.fetch_sub(1, Ordering::Relaxed);
        outcome
    }

    /// Performs one step of background indexing. Returns whether there was any work to do.
    pub(crate) fn run_indexing_step(&self, context: &dyn IndexingContext<'_>) -> Result<bool> {
        let Some(state) = self.state.try_read_for(LOCK_TIMEOUT) else { return Ok(true) };
        if let Some(plan) = state.index.plan_flush() {
            drop(state);
            return self.flush_sealed_buffer(plan, context).map(|()| true);
        }
        let now = || context.data().now().0;
        let is_behind = match state.phase {
            Phase::TooLarge(limit) => limit != context.memory_limit(),
            Phase::FilesTooLarge(_) | Phase::Failed => false,
            Phase::New(_) | Phase::Loading => true,
            Phase::Following => {
                self.is_behind(&state.index, context.keyspace(), now(), context.memory_limit())
                    || self.is_flush_due(&state, context)
            }
        };
        let has_graph_work =
            state.recovery.is_graph_maintenance_enabled() && state.index.needs_graph_maintenance();
        if !is_behind && !has_graph_work {
            return Ok(false);
        }
        drop(state);
        let start = clock::monotonic_now();
        let Some(state) = self.state.try_write_for(LOCK_TIMEOUT) else { return Ok(true) };
        self.run_locked_step(state, context, is_behind, start).map(|()| true)
    }

    /// Indexes a few keys if the index `is_behind`, works briefly on its graphs, and then hands the
    /// lock to any waiting search. `start` is when the caller began to wait for the lock.
    fn run_locked_step(
        &self,
        mut state: RwLockWriteGuard<'_, State>,
        context: &dyn IndexingContext<'_>,
        is_behind: bool,
        start: Duration,
    ) -> Result<()> {
        let advanced = if is_behind {
            self.index_next_batch(&mut state, context, self.usage.keys_per_step(start))
        } else {
            Ok(None)
        };
        // Work on the vector graphs even if keys are still waiting to be indexed. Otherwise, the
        // graphs would never be built under a constant write load.
        match advanced.and_then(|_| self.work_on_graphs(&mut state, start)) {
            Err(IndexerError::Panicked(_)) => self.discard(&mut state),
            outcome => outcome?,
        }
        RwLockWriteGuard::unlock_fair(state);
        Ok(())
    }

    /// Empties the index after a panic during an update, which may have left it inconsistent.
    fn discard(&self, state: &mut State) {
        let index = self.name.escape_ascii();
        if state.recovery.record_rebuild_attempt() {
            tracing::warn!(%index, "index discarded after a panic; rebuilding it");
            self.empty(state, Phase::New(SavedGraphs::new()));
        } else {
            tracing::error!(%index, "index failed: each rebuild has panicked; retrying later");
            self.empty(state, Phase::Failed);
            self.has_failed.store(true, Ordering::Relaxed);
        }
    }

    /// Retries building an index that was too large or has failed. The keys to index may have
    /// changed since then, so the build may now succeed.
    pub fn retry_failed_build(&self) {
        // Check the flags before locking, because a healthy index may be locked for a long time.
        if !self.is_too_large.load(Ordering::Relaxed) && !self.has_failed.load(Ordering::Relaxed) {
            return;
        }
        let state = self.state.upgradable_read();
        if matches!(state.phase, Phase::TooLarge(_) | Phase::FilesTooLarge(_) | Phase::Failed) {
            RwLockUpgradableReadGuard::upgrade(state).phase = Phase::New(SavedGraphs::new());
        }
    }

    /// Empties the index to free memory, unless a search is using it.
    pub(crate) fn try_evict(&self, memory_limit: usize) {
        if let Some(mut state) = self.state.try_write_for(LOCK_TIMEOUT)
            && self.usage.total_memory() > memory_limit
        {
            self.evict(&mut state, memory_limit);
        }
    }

    /// Calls `use_index` with the index if it is fully built. Returns `None` if it is not, if the
    /// lock times out, or if `use_index` panics.
    pub(crate) fn with_complete_index<R>(&self, use_index: impl FnOnce(&Index) -> R) -> Option<R> {
        let state = self.state.try_read_for(SAVE_TIMEOUT)?;
        let name = self.name.escape_ascii();
        let use_index = || {
            contain_panic(format_args!("saved graphs of {name}"), || use_index(&state.index)).ok()
        };
        matches!(state.phase, Phase::Following).then(use_index)?
    }

    /// Returns whether the index must be rebuilt from a full scan. `limit` is the memory limit for
    /// all indexes.
    fn needs_rebuild(&self, keyspace: &Keyspace, limit: usize) -> bool {
        let pending = self.inbox.lock();
        pending.has_gap
            || pending.keyspace != keyspace.number()
            || pending
                .exceeded_key_limit
                .is_some_and(|it| it < KeyMemoryMeter::per_key_limit(limit))
    }

    /// Returns whether a fully built index must read more keys to match the store at time `now`.
    fn is_behind(&self, index: &Index, keyspace: &Keyspace, now: u64, limit: usize) -> bool {
        let has_pending = self.inbox.lock().len() > 0;
        has_pending
            || self.needs_rebuild(keyspace, limit)
            || index.may_have_expired_keys(now)
            || index.corruption_error().is_some()
    }

    /// Updates the memory statistics. If this index has grown and the total memory of all indexes
    /// exceeds `limit`, this index is emptied.
    ///
    /// A fully built index is exempt if it uses at most `limit / number of indexes` bytes. In that
    /// case, the background thread empties the largest index instead.
    fn count_memory(&self, state: &mut State, limit: usize) -> Result<()> {
        let before = self.usage.memory_usage();
        self.usage.update_sizes(Some(&state.index));
        let is_protected = matches!(state.phase, Phase::Following)
            && self.usage.memory_usage() <= self.usage.per_index_share(limit);
        if self.usage.memory_usage() <= before || self.usage.total_memory() <= limit || is_protected
        {
            return Ok(());
        }
        self.evict(state, limit);
        Err(IndexerError::TooLarge { limit })
    }

    fn empty(&self, state: &mut State, phase: Phase) {
        // Update the total memory usage before freeing the index, which is slow. Otherwise another
        // index could be evicted needlessly in the meantime.
        self.usage.update_sizes(None);
        self.storage.record_change();
        *self.inbox.lock_scan_progress() = ScanProgress::default();
        state.index = Index::new(Arc::clone(&self.schema), &SavedGraphs::new());
        state.phase = phase;
        self.inbox.lock().has_gap = true;
        let unread = self.inbox.lock().take_batch(usize::MAX);
        // Free the pending keys only after releasing the lock, so that writers are blocked as
        // briefly as possible.
        drop(unread);
        self.percent.store(0, Ordering::Relaxed);
    }

    fn evict(&self, state: &mut State, limit: usize) {
        self.empty(state, Phase::TooLarge(limit));
        self.is_too_large.store(true, Ordering::Relaxed);
        tracing::error!(index = %self.name.escape_ascii(), limit, "index too large for search-max-memory");
    }
}

impl Drop for LiveIndex {
    fn drop(&mut self) {
        self.changes.unsubscribe(&self.inbox);
        self.storage.record_change();
    }
}
