//! One index, and how it catches up with the store.
//!
//! ```text
//!  take the pending keys ─▶ snapshot ─▶ copy the keys that are pending now ─▶ read all from the snapshot
//! ```
//!
//! The store reports a key before a snapshot can have its change. So the index then equals the snapshot.
//! The copied keys stay pending, as the snapshot may lack their changes. So do those of a transaction,
//! which may never be committed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use aryavarth::{Error, Keyspace, KeyspaceNumber, ScanPosition};
use aryavarth_containment::contain;
use aryavarth_search::{Index, SavedGraphs, Schema, SearchError, Wanted};
use aryavarth_topology::ELEMENTS;
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockUpgradableReadGuard, RwLockWriteGuard};
use xxhash_rust::xxh3::xxh3_64;

use crate::error::{IndexerError, Result};
use crate::key_memory::KeyMemory;
use crate::moment::{Moment, is_document};
use crate::pending::{Changed, Pending, covers};
use crate::recovery::Recovery;
use crate::supervisor::Supervisor;
use crate::usage::Usage;

/// Number of keys that one step reads. Searches run between steps.
const STEP: usize = 256;
/// Maximum number of failed keys of each kind that the log names until the next scan.
const MAX_LOGGED: usize = 20;
/// How long background work waits for a search. Other searches and indexes wait meanwhile.
const LOCK_TIMEOUT: Duration = Duration::from_millis(10);

/// Interval between checks of its timeout while a search waits for another one.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long the saving of graphs waits for searches.
const SAVE_TIMEOUT: Duration = Duration::from_secs(1);

pub struct LiveIndex {
    pub(crate) name: Vec<u8>,
    pub(crate) schema: Arc<Schema>,
    pub(crate) usage: Usage,
    pending: Mutex<Pending>,
    state: RwLock<State>,
    /// Number of searches that wait for `state`.
    waiting: AtomicUsize,
    /// 100 once the scan has ended.
    percent: AtomicUsize,
    is_too_large: AtomicBool,
    has_failed: AtomicBool,
}

struct State {
    index: Index,
    phase: Phase,
    recovery: Recovery,
    /// Hashes of the failed keys in the log: those with invalid or too long values, and those that lack memory.
    logged: [BTreeSet<u64>; 2],
}

enum Phase {
    /// The scan has not begun. It uses these graphs.
    New(SavedGraphs),
    Scanning(ScanPosition),
    Following,
    /// The index has exceeded this limit, and is empty.
    TooLarge(usize),
    /// The index has panicked too often, and is empty.
    Failed,
}

/// An index that equals a moment. No thread changes it meanwhile.
pub struct Reading<'l, 'm> {
    state: RwLockReadGuard<'l, State>,
    pub moment: Moment<'m>,
}

impl Reading<'_, '_> {
    pub fn index(&self) -> &Index {
        &self.state.index
    }
}

/// For operators.
#[derive(Clone, Copy, Debug, Default)]
pub struct Status {
    /// In bytes.
    pub memory: usize,
    /// Of the scan of all keys.
    pub percent: usize,
    pub pending: usize,
    /// Whether it is empty, and not being built, for lack of memory.
    pub is_too_large: bool,
    /// Whether it is empty, and not being built, after several panics.
    pub has_failed: bool,
}

impl Status {
    pub fn is_building(self) -> bool {
        self.percent < 100 && !self.is_too_large && !self.has_failed
    }
}

impl LiveIndex {
    pub(crate) fn new(
        name: Vec<u8>,
        schema: Arc<Schema>,
        graphs: SavedGraphs,
        usage: Usage,
    ) -> LiveIndex {
        let index = Index::new(Arc::clone(&schema), &SavedGraphs::new());
        let mut pending = Pending::new(KeyspaceNumber::DEFAULT, usage.pending_bytes());
        pending.has_gap = true;
        LiveIndex {
            name,
            schema,
            pending: Mutex::new(pending),
            state: RwLock::new(State {
                index,
                phase: Phase::New(graphs),
                recovery: Recovery::default(),
                logged: Default::default(),
            }),
            usage,
            waiting: AtomicUsize::new(0),
            percent: AtomicUsize::new(0),
            is_too_large: AtomicBool::new(false),
            has_failed: AtomicBool::new(false),
        }
    }

    pub fn status(&self) -> Status {
        let (memory, percent) = (self.usage.memory(), self.percent.load(Ordering::Relaxed));
        let is_too_large = self.is_too_large.load(Ordering::Relaxed);
        let has_failed = self.has_failed.load(Ordering::Relaxed);
        Status { memory, percent, pending: self.pending.lock().len(), is_too_large, has_failed }
    }

    /// Whether a search waits for the lock of the index.
    pub(crate) fn is_awaited(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) > 0
    }

    /// Notes a write.
    pub(crate) fn note(&self, write: (KeyspaceNumber, &[u8])) {
        if write.0 != ELEMENTS.number && !self.schema.covers(write.1) {
            return;
        }
        let mut pending = self.pending.lock();
        if !pending.has_gap
            && let Some(changed) = Changed::of(&self.schema, pending.keyspace, write)
        {
            pending.add(changed);
        }
    }

    pub(crate) fn note_cleared(&self, keyspace: KeyspaceNumber) {
        let mut pending = self.pending.lock();
        pending.has_gap |= keyspace == pending.keyspace;
    }

    /// Catches up with the store, and locks the index for a search.
    ///
    /// # Errors
    /// Those of `supervisor`. If a key cannot be read, or the index is too large.
    pub fn read<'m>(&self, supervisor: &dyn Supervisor<'m>) -> Result<Reading<'_, 'm>> {
        self.catch_up(supervisor).map_err(|error| match (error, self.status().percent as u64) {
            (IndexerError::Search(SearchError::Timeout), percent @ ..100) => {
                IndexerError::Building { percent }
            }
            (error, _) => error,
        })
    }

    fn catch_up<'m>(&self, supervisor: &dyn Supervisor<'m>) -> Result<Reading<'_, 'm>> {
        let state = self.wait_for(supervisor, || self.state.try_read_for(CHECK_INTERVAL))?;
        if matches!(state.phase, Phase::Following) {
            let moment = supervisor.moment()?;
            let is_current = self.pending.lock().len() == 0
                && !self.has_gap(moment.keyspace, supervisor.memory_limit())
                && self.unreported(&state.index, &moment).next().is_none();
            if is_current {
                return Ok(Reading { state, moment });
            }
        }
        drop(state);
        loop {
            let mut state =
                self.wait_for(supervisor, || self.state.try_write_for(CHECK_INTERVAL))?;
            let caught_up =
                supervisor.check().and_then(|()| self.advance(&mut state, supervisor, usize::MAX));
            match caught_up {
                Ok(Some(moment)) => {
                    return Ok(Reading { state: RwLockWriteGuard::downgrade(state), moment });
                }
                Ok(None) | Err(IndexerError::Store(Error::SnapshotEnded)) => {}
                Err(IndexerError::Panicked(_)) => self.discard(&mut state),
                Err(error) => return Err(error),
            }
            RwLockWriteGuard::unlock_fair(state);
        }
    }

    /// Calls `lock` until it succeeds, or the work must end.
    fn wait_for<G>(
        &self,
        supervisor: &dyn Supervisor<'_>,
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

    /// Does one step of background work. Returns whether there was any.
    pub(crate) fn work(&self, supervisor: &dyn Supervisor<'_>) -> Result<bool> {
        let Some(state) = self.state.try_read_for(LOCK_TIMEOUT) else { return Ok(true) };
        let now = || supervisor.data().now().0;
        let is_behind = match state.phase {
            Phase::TooLarge(limit) => limit != supervisor.memory_limit(),
            Phase::Failed => false,
            Phase::New(_) | Phase::Scanning(_) => true,
            Phase::Following => {
                self.pending.lock().len() > 0
                    || self.has_gap(supervisor.keyspace(), supervisor.memory_limit())
                    || state.index.expired(now()).next().is_some()
            }
        };
        let has_graph_work = state.recovery.builds_graphs() && state.index.has_work();
        if !is_behind && !has_graph_work {
            return Ok(false);
        }
        drop(state);
        let Some(mut state) = self.state.try_write_for(LOCK_TIMEOUT) else { return Ok(true) };
        let advanced =
            if is_behind { self.advance(&mut state, supervisor, STEP) } else { Ok(None) };
        // Also while keys keep changing, or the graph would never be built.
        match advanced.and_then(|_| self.work_on_graphs(&mut state)) {
            Err(IndexerError::Panicked(_)) => self.discard(&mut state),
            outcome => outcome?,
        }
        RwLockWriteGuard::unlock_fair(state);
        Ok(true)
    }

    fn work_on_graphs(&self, State { index, phase, recovery, .. }: &mut State) -> Result<()> {
        if matches!(phase, Phase::Following) && recovery.builds_graphs() && index.has_work() {
            recovery.on_graphs(("linking", &self.name), || index.work())?;
        }
        Ok(())
    }

    /// Empties an index whose change has panicked, as it may be inconsistent.
    fn discard(&self, state: &mut State) {
        let index = self.name.escape_ascii();
        if state.recovery.may_rebuild() {
            tracing::warn!(%index, "index discarded after a panic; rebuilding it");
            self.empty(state, Phase::New(SavedGraphs::new()));
        } else {
            tracing::error!(%index, "index failed: each rebuild has panicked; retrying later");
            self.empty(state, Phase::Failed);
            self.has_failed.store(true, Ordering::Relaxed);
        }
    }

    /// Lets an index that was too large or has failed begin again: it may have other keys by now.
    pub fn retry(&self) {
        // Another index may be locked for long.
        if !self.is_too_large.load(Ordering::Relaxed) && !self.has_failed.load(Ordering::Relaxed) {
            return;
        }
        let state = self.state.upgradable_read();
        if matches!(state.phase, Phase::TooLarge(_) | Phase::Failed) {
            RwLockUpgradableReadGuard::upgrade(state).phase = Phase::New(SavedGraphs::new());
        }
    }

    /// Empties the index for lack of memory, unless a search uses it.
    pub(crate) fn try_evict(&self, limit: usize) {
        if let Some(mut state) = self.state.try_write_for(LOCK_TIMEOUT)
            && self.usage.total_memory() > limit
        {
            self.evict(&mut state, limit);
        }
    }

    /// Calls `take` with the index, if it has all keys and is not locked for long. `None` after a panic, too.
    pub(crate) fn if_complete<R>(&self, take: impl FnOnce(&Index) -> R) -> Option<R> {
        let state = self.state.try_read_for(SAVE_TIMEOUT)?;
        let name = self.name.escape_ascii();
        let take = || contain(format_args!("saved graphs of {name}"), || take(&state.index)).ok();
        matches!(state.phase, Phase::Following).then(take)?
    }

    /// Whether the index must read all keys again. `limit` is that of all indexes.
    fn has_gap(&self, keyspace: &Keyspace, limit: usize) -> bool {
        let pending = self.pending.lock();
        pending.has_gap
            || pending.keyspace != keyspace.number()
            || pending.exceeded_key_limit.is_some_and(|it| it < KeyMemory::limit_under(limit))
    }

    /// The changes at a moment that the store does not report: expiry, and the writes of a transaction.
    fn unreported<'a>(
        &'a self,
        index: &'a Index,
        moment: &'a Moment<'_>,
    ) -> impl Iterator<Item = Changed> + 'a {
        let (written, database) = (moment.uncommitted.keys(), moment.keyspace.number());
        let written = written.filter_map(move |write| Changed::of(&self.schema, database, write));
        written.chain(index.expired(moment.now.0).map(|key| Changed::Key(key.into())))
    }

    /// Does one step of the scan, or reads up to `most` changed keys. Returns the moment that the index then
    /// equals, if that was all.
    fn advance<'m>(
        &self,
        state: &mut State,
        supervisor: &dyn Supervisor<'m>,
        most: usize,
    ) -> Result<Option<Moment<'m>>> {
        let (keyspace, limit) = (supervisor.keyspace(), supervisor.memory_limit());
        if matches!(state.phase, Phase::TooLarge(exceeded) if exceeded == limit) {
            return Err(IndexerError::TooLarge { limit });
        }
        if matches!(state.phase, Phase::Failed) {
            return Err(IndexerError::Failed);
        }
        if self.has_gap(keyspace, limit) {
            self.begin_scan(state, keyspace)?;
            // A write that was not noted may still be applied. A snapshot waits for it.
            supervisor.data().snapshot()?;
        }
        let (mut changes, mut next) = (BTreeSet::new(), None);
        if let Phase::Scanning(position) = state.phase {
            next = Some(self.scan(keyspace, position, &mut changes)?);
        }
        let most = if next.is_some() { most.min(STEP) } else { most };
        let mut taken = self.pending.lock().take(most);
        changes.append(&mut taken);
        let outcome = self.read_changes(state, supervisor, &mut changes, most);
        // Writers wait for the lock, so it is released after each.
        changes.into_iter().for_each(|unread| self.pending.lock().add(unread));
        let moment = outcome?;
        match next {
            Some(Some(position)) => state.phase = Phase::Scanning(position),
            Some(None) => {
                state.recovery.on_graphs(("loading", &self.name), || state.index.end_loading())?;
                state.phase = Phase::Following;
            }
            None => {
                return Ok(Some(moment)
                    .filter(|it| most == usize::MAX && !self.has_gap(it.keyspace, limit)));
            }
        }
        let percent =
            next.flatten().map_or(100, |it| it.number() * 99 / ScanPosition::LAST.number());
        self.percent.store(percent as usize, Ordering::Relaxed);
        Ok(None)
    }

    /// Empties the index. Its graphs are kept, as building them takes far longer than the scan.
    fn begin_scan(&self, state: &mut State, keyspace: &Keyspace) -> Result<()> {
        let phase = std::mem::replace(&mut state.phase, Phase::Scanning(ScanPosition::START));
        state.index = state.recovery.on_graphs(("loading", &self.name), || {
            let graphs = match phase {
                Phase::New(graphs) => graphs,
                Phase::Following => state.index.save_graphs(),
                Phase::Scanning(_) | Phase::TooLarge(_) | Phase::Failed => SavedGraphs::new(),
            };
            Index::new(Arc::clone(&self.schema), &graphs)
        })?;
        state.recovery.annotate(&mut state.index);
        state.logged = Default::default();
        let new = Pending::new(keyspace.number(), self.usage.pending_bytes());
        let old = std::mem::replace(&mut *self.pending.lock(), new);
        // Not under the lock, for which writers wait.
        drop(old);
        self.percent.store(0, Ordering::Relaxed);
        self.is_too_large.store(false, Ordering::Relaxed);
        self.has_failed.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// Adds the next keys that the index covers to `found`. Returns where the scan continues.
    pub(crate) fn scan(
        &self,
        keyspace: &Keyspace,
        position: ScanPosition,
        found: &mut BTreeSet<Changed>,
    ) -> Result<Option<ScanPosition>> {
        let scanned = keyspace.scan(position, STEP, |entry| {
            if covers(&self.schema, entry.key) && is_document(self.schema.source, &entry) {
                found.insert(Changed::Key(entry.key.into()));
            }
        })?;
        scanned.corruption.map_or(Ok(scanned.next), |error| Err(error.into()))
    }

    /// Reads changed keys into the index, and removes them from `changes`.
    fn read_changes<'m>(
        &self,
        state: &mut State,
        supervisor: &dyn Supervisor<'m>,
        changes: &mut BTreeSet<Changed>,
        most: usize,
    ) -> Result<Moment<'m>> {
        let moment = supervisor.moment()?;
        let mut pending = self.pending.lock();
        // After `SWAPDB`, other keys are read. A second one must not hide that.
        pending.has_gap |= pending.keyspace != moment.keyspace.number();
        drop(pending);
        if most == usize::MAX {
            let later = self.pending.lock().copy();
            changes.extend(later);
        }
        changes.extend(self.unreported(&state.index, &moment).take(most));
        let names = self.schema.needed_fields();
        // A command may have written both the root of a key and its elements.
        let mut done = BTreeSet::<Box<[u8]>>::new();
        while let Some(changed) = changes.first() {
            supervisor.check()?;
            if matches!(state.phase, Phase::Following) {
                self.usage.note_backlog(changes.len().max(self.pending.lock().len()));
            }
            // Otherwise vectors that are replaced faster than the graph is repaired would double its memory.
            if state.recovery.builds_graphs()
                && state
                    .recovery
                    .on_graphs(("repairing", &self.name), || state.index.make_room())?
            {
                continue;
            }
            if let Some(key) = moment.key_of(changed)?.filter(|key| covers(&self.schema, key))
                && !done.contains(key.as_slice())
            {
                let (source, wanted) = (self.schema.source, Wanted::Fields(&names));
                let limit = supervisor.memory_limit();
                let memory = self.usage.begin_key(limit);
                let read = || moment.document(&key, source, wanted, &mut memory.admit_copies());
                if !moment.uncommitted.is_empty() {
                    self.pending.lock().add(Changed::Key(key.as_slice().into()));
                }
                state.recovery.set((&self.name, &mut state.index), &key, read, &memory)?;
                if state.index.has_failed(&key) {
                    let exceeded = memory.is_refused().then(|| KeyMemory::limit_under(limit));
                    self.note_failed(state, &key, exceeded);
                }
                self.count_memory(state, limit)?;
            }
            if let Some(Changed::Key(key)) = changes.pop_first() {
                done.insert(key);
            }
        }
        self.count_memory(state, supervisor.memory_limit()).map(|()| moment)
    }

    /// Logs a key that is left out, once in each scan. `exceeded` is its memory limit, if that is the reason.
    fn note_failed(&self, state: &mut State, key: &[u8], exceeded: Option<usize>) {
        let logged = &mut state.logged[usize::from(exceeded.is_some())];
        let is_new = logged.len() < MAX_LOGGED && logged.insert(xxh3_64(key));
        let (index, key) = (self.name.escape_ascii(), key[..key.len().min(128)].escape_ascii());
        if let Some(limit) = exceeded {
            // The setting may have risen since an earlier key was refused.
            let lowest = &mut self.pending.lock().exceeded_key_limit;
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

    /// Empties the index if it has grown, and all together exceed the limit. A complete index that stays within an
    /// equal share of the limit is kept: the background thread then empties the largest one.
    fn count_memory(&self, state: &mut State, limit: usize) -> Result<()> {
        let before = self.usage.memory();
        self.usage.set_memory(state.index.memory());
        let is_protected =
            matches!(state.phase, Phase::Following) && self.usage.is_within_share(limit);
        if self.usage.memory() <= before || self.usage.total_memory() <= limit || is_protected {
            return Ok(());
        }
        self.evict(state, limit);
        Err(IndexerError::TooLarge { limit })
    }

    fn empty(&self, state: &mut State, phase: Phase) {
        // First, as freeing takes long, and another index could be emptied meanwhile.
        self.usage.set_memory(0);
        state.index = Index::new(Arc::clone(&self.schema), &SavedGraphs::new());
        state.phase = phase;
        self.pending.lock().has_gap = true;
        let unread = self.pending.lock().take(usize::MAX);
        // Not under the lock, for which writers wait.
        drop(unread);
        self.percent.store(0, Ordering::Relaxed);
    }

    fn evict(&self, state: &mut State, limit: usize) {
        self.empty(state, Phase::TooLarge(limit));
        self.is_too_large.store(true, Ordering::Relaxed);
        tracing::error!(index = %self.name.escape_ascii(), limit, "index too large for search-max-memory");
    }
}
