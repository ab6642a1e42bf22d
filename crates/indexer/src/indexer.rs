//! All indexes of a server, and their background work.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aryavarth::{KeyspaceNumber, KvStore, Watcher};
use aryavarth_search::Index;
use parking_lot::{Mutex, RwLock};

use crate::Definition;
use crate::cursors::Cursors;
use crate::graph_files::GraphFiles;
use crate::live::LiveIndex;
use crate::pending::may_change_document;
use crate::supervisor::Supervisor;
use crate::usage::{Totals, Usage};

/// How long a dropped index is kept. Some applications drop and create their index at each start.
const KEPT: Duration = Duration::from_secs(60);
/// Maximum number of dropped indexes that are kept. Each write is compared with their prefixes.
const MAX_KEPT: usize = 8;
/// Delay after an error, and before an index that was too large or has failed begins again.
const ERROR_DELAY: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_secs(300);
/// Minimum time between two saves of a graph: if it is complete, and if it is still being built.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);
const BUSY_SAVE_INTERVAL: Duration = Duration::from_secs(60);
/// A graph is saved after at least so many changes, and one for each hundred documents.
const FEWEST_CHANGES: u64 = 1000;

/// The indexes by the [id](Definition::id) of their definition.
#[derive(Default)]
struct Indexes(RwLock<BTreeMap<u128, Arc<LiveIndex>>>);

impl fmt::Debug for Indexes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Indexes")
    }
}

impl Watcher for Indexes {
    fn changing(&self, keys: &mut dyn Iterator<Item = (KeyspaceNumber, &[u8])>) {
        let indexes = self.0.read();
        keys.filter(|write| may_change_document(*write))
            .for_each(|write| indexes.values().for_each(|index| index.note(write)));
    }

    fn cleared(&self, keyspace: KeyspaceNumber) {
        self.0.read().values().for_each(|index| index.note_cleared(keyspace));
    }
}

pub struct Indexer {
    pub cursors: Cursors,
    store: KvStore,
    indexes: Arc<Indexes>,
    /// Held while an index is added or removed.
    changing: Mutex<()>,
    totals: Arc<Totals>,
    files: GraphFiles,
    has_started: AtomicBool,
}

impl Indexer {
    pub fn new(store: &KvStore) -> Indexer {
        let (cursors, indexes, changing, totals, has_started) = Default::default();
        let files = GraphFiles::in_directory(store.directory());
        Indexer { cursors, store: store.clone(), indexes, changing, totals, files, has_started }
    }

    /// Whether the indexes that existed at the start are known to be built, or one has stalled.
    pub fn has_started(&self) -> bool {
        self.has_started.load(Ordering::Relaxed)
    }

    pub fn note_started(&self) {
        self.has_started.store(true, Ordering::Relaxed);
    }

    /// For a store that ends with its process.
    pub fn stop_saving_graphs(&self) {
        self.files.stop();
    }

    pub fn resume_saving_graphs(&self) {
        self.files.resume();
    }

    /// The index of a definition, if it has begun.
    pub fn find(&self, definition: &Definition) -> Option<Arc<LiveIndex>> {
        self.indexes.0.read().get(&definition.id).cloned()
    }

    /// The index of a definition. A new one may read a file, so this is not for workers.
    pub fn index(&self, definition: &Definition) -> Arc<LiveIndex> {
        self.find(definition).unwrap_or_else(|| self.add(definition))
    }

    /// Memory of all indexes, in bytes.
    pub fn memory(&self) -> usize {
        self.totals.memory.load(Ordering::Relaxed)
    }

    /// Whether an index may [slow](Indexer::slows_until) the writers of some key.
    #[inline]
    pub fn may_slow_writers(&self) -> bool {
        self.totals.may_slow_writers.load(Ordering::Relaxed)
    }

    /// Until when a write of these keys of database 0 should wait, as an index is catching up with earlier ones.
    pub fn slows_until(&self, keys: &[&[u8]], now: Duration) -> Option<Duration> {
        let indexes = self.indexes.0.read();
        let mut behind = indexes.values().filter(|it| now < it.usage.slows_until()).peekable();
        if behind.peek().is_none() {
            self.totals.may_slow_writers.store(false, Ordering::Relaxed);
        }
        let covering = behind.filter(|index| keys.iter().any(|key| index.schema.covers(key)));
        covering.map(|index| index.usage.slows_until()).max()
    }

    fn all(&self) -> Vec<(u128, Arc<LiveIndex>)> {
        self.indexes.0.read().iter().map(|(id, index)| (*id, Arc::clone(index))).collect()
    }

    fn add(&self, definition: &Definition) -> Arc<LiveIndex> {
        let _changing = self.changing.lock();
        if let Some(index) = self.find(definition) {
            return index;
        }
        let Definition { name, schema, id, .. } = definition;
        // After `FT.ALTER`, the earlier index has newer graphs than the file.
        let earlier = self.all().into_iter().filter(|(_, index)| index.name == *name);
        let graphs = earlier.filter_map(|(_, index)| index.if_complete(Index::save_graphs)).next();
        let graphs = graphs.unwrap_or_else(|| self.files.read(name));
        let index =
            LiveIndex::new(name.clone(), Arc::clone(schema), graphs, Usage::new(&self.totals));
        let index = Arc::new(index);
        self.store.set_watcher(Some(Arc::clone(&self.indexes) as Arc<dyn Watcher>));
        self.indexes.0.write().insert(*id, Arc::clone(&index));
        index
    }

    /// Removes an index, unless a search uses it: it would miss changes.
    fn remove(&self, id: u128) {
        let _changing = self.changing.lock();
        let mut indexes = self.indexes.0.write();
        let is_unused = indexes.get(&id).is_some_and(|index| Arc::strong_count(index) == 1);
        let (removed, is_empty) = (is_unused.then(|| indexes.remove(&id)), indexes.is_empty());
        // Writers wait for the lock, and freeing an index takes long.
        drop(indexes);
        drop(removed);
        if is_empty {
            self.store.set_watcher(None);
        }
    }
}

/// What the background thread remembers. Times are of the monotonic clock.
#[derive(Default)]
pub struct Upkeep {
    notes: BTreeMap<u128, Notes>,
    last_sweep: Option<Duration>,
}

#[derive(Default)]
struct Notes {
    last_defined: Duration,
    last_retry: Duration,
    paused_until: Duration,
    /// Whether the last step has failed. Only the first error is logged.
    is_failing: bool,
    last_save: Duration,
    saved_changes: u64,
}

impl Upkeep {
    /// Begins the indexes of new definitions, and removes those that were dropped a while ago.
    pub fn follow<'d>(
        &mut self,
        indexer: &Indexer,
        definitions: impl Iterator<Item = &'d Definition>,
        memory_limit: usize,
        now: Duration,
    ) {
        let defined: Vec<_> = definitions.map(|it| (it.id, indexer.index(it))).collect();
        let new =
            || Notes { last_defined: now, last_retry: now, last_save: now, ..Notes::default() };
        let mut dropped = Vec::new();
        for (id, index) in indexer.all() {
            let notes = self.notes.entry(id).or_insert_with(new);
            match defined.iter().any(|(defined, _)| *defined == id) {
                true => notes.last_defined = now,
                false => dropped.push((now - notes.last_defined, id)),
            }
            if now - notes.last_retry > RETRY_DELAY {
                notes.last_retry = now;
                index.retry();
            }
        }
        dropped.sort_unstable();
        for (number, (age, id)) in dropped.into_iter().enumerate() {
            if age > KEPT || number >= MAX_KEPT || indexer.memory() > memory_limit / 2 {
                indexer.remove(id);
            }
        }
        let all = indexer.all();
        if all.len() < self.notes.len() {
            all.iter().for_each(|(_, index)| index.retry());
        }
        // A small index may have grown beyond the limit. The largest one makes room for it.
        // Not while a dropped index, or one that is being built, may give way instead.
        let is_lasting = |(id, index): &(u128, Arc<LiveIndex>)| {
            !index.status().is_building() && defined.iter().any(|(defined, _)| defined == id)
        };
        if indexer.memory() > memory_limit
            && all.iter().all(is_lasting)
            && let Some((_, largest)) = all.iter().max_by_key(|(_, index)| index.usage.memory())
        {
            largest.try_evict(memory_limit);
        }
        self.notes.retain(|id, _| all.iter().any(|(known, _)| known == id));
        // Not at the start, when a node may not know its definitions yet.
        if now - *self.last_sweep.get_or_insert(now) > RETRY_DELAY && !indexer.files.is_stopped() {
            self.last_sweep = Some(now);
            indexer.files.retain(all.iter().map(|(_, index)| &*index.name));
        }
    }

    /// Does one step for each index. Returns whether there was work.
    pub fn work(
        &mut self,
        indexer: &Indexer,
        supervisor: &dyn Supervisor<'_>,
        now: Duration,
    ) -> bool {
        let mut has_worked = false;
        for (id, index) in indexer.all() {
            let Some(notes) = self.notes.get_mut(&id).filter(|it| it.paused_until <= now) else {
                continue;
            };
            let outcome = index.work(supervisor);
            if let Err(error) = &outcome {
                notes.paused_until = now + ERROR_DELAY;
                // An unreadable record stalls the index, and must not keep all clients away.
                if matches!(error, crate::IndexerError::Store(it) if !matches!(it, aryavarth::Error::SnapshotEnded))
                {
                    indexer.note_started();
                }
                if !notes.is_failing && matches!(error, crate::IndexerError::Store(_)) {
                    tracing::warn!(index = %index.name.escape_ascii(), %error, "indexing stalled");
                }
            }
            notes.is_failing = outcome.is_err();
            let is_busy = outcome.unwrap_or(false);
            if now - notes.last_save > if is_busy { BUSY_SAVE_INTERVAL } else { SAVE_INTERVAL } {
                notes.last_save = now;
                notes.save(&indexer.files, &index);
            }
            has_worked |= is_busy;
        }
        has_worked
    }

    /// Saves the graphs before a shutdown.
    pub fn end(mut self, indexer: &Indexer) {
        for (id, index) in indexer.all() {
            self.notes.entry(id).or_default().save(&indexer.files, &index);
        }
    }
}

impl Notes {
    fn save(&mut self, files: &GraphFiles, live: &LiveIndex) {
        if files.is_stopped() {
            return;
        }
        let saved = live.if_complete(|index| {
            let documents = index.counts(aryavarth_search::Part::Whole).indexed;
            let changes = index.graph_changes();
            let is_due =
                changes.abs_diff(self.saved_changes) >= FEWEST_CHANGES.max(documents / 100);
            is_due.then(|| (files.write(&live.name, index), changes))
        });
        let Some((outcome, changes)) = saved.flatten() else { return };
        self.saved_changes = changes;
        if let Err(error) = outcome {
            tracing::warn!(index = %live.name.escape_ascii(), %error, "graph not saved: a restart builds it again");
        }
    }
}
