//! All indexes of a server.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once};
use std::time::Duration;

use aryavarth::{KvStore, Watcher};
use aryavarth_keyspace::Data;
use aryavarth_search_index::Index;
use parking_lot::{Mutex, RwLock};

use crate::Definition;
use crate::changes::Changes;
use crate::checkpoint::Checkpoints;
use crate::cursors::Cursors;
use crate::error::Result;
use crate::live::{LiveIndex, SavedLiveIndex};
use crate::storage::Storage;
use crate::usage::{Totals, Usage};

pub struct Indexer {
    pub cursors: Cursors,
    store: KvStore,
    /// By the [id](Definition::id) of their definition.
    indexes: RwLock<BTreeMap<u128, Arc<LiveIndex>>>,
    /// Held while an index is added or removed.
    changing: Mutex<()>,
    totals: Arc<Totals>,
    changes: Arc<Changes>,
    storage: Arc<Storage>,
    checkpoints: Mutex<Checkpoints>,
    resumed: Once,
    has_started: AtomicBool,
}

impl Indexer {
    pub fn new(store: &KvStore) -> Indexer {
        let (cursors, indexes, changing, totals, changes, has_started) = Default::default();
        Indexer {
            cursors,
            store: store.clone(),
            indexes,
            changing,
            totals,
            changes,
            storage: Arc::new(Storage::of(store)),
            checkpoints: Mutex::new(Checkpoints::of(store)),
            resumed: Once::new(),
            has_started,
        }
    }

    pub(crate) fn storage(&self) -> &Storage {
        &self.storage
    }

    pub(crate) fn changes(&self) -> &Changes {
        &self.changes
    }

    /// Continues the indexes of the checkpoint. Only the first call does that, and others wait for it.
    pub(crate) fn resume(&self) {
        self.resumed.call_once(|| {
            let Some(folder) = self.storage.folder() else { return };
            let mut all = BTreeMap::new();
            let resume = |saved: SavedLiveIndex| {
                let Ok(definition) = saved.definition() else { return Vec::new() };
                let index = all.entry(definition.id).or_insert_with(|| self.begin(&definition));
                if let Err(error) = index.resume(saved, folder) {
                    tracing::warn!(index = %index.name.escape_ascii(), %error, "search index corrupt; rebuilding it");
                }
                index.segments()
            };
            if let Err(why) = self.checkpoints.lock().read(resume, &self.changes) {
                tracing::warn!(%why, "cannot use the saved search indexes; rebuilding them");
                all.values().for_each(|index| index.rebuild());
            }
            all.values().for_each(|index| index.load_pending());
            self.indexes.write().extend(all);
        });
    }

    /// Removes the files of a node that no longer indexes.
    pub(crate) fn discard_files(&self) {
        if let Some(folder) = self.storage.folder() {
            self.checkpoints.lock().remove();
            folder.remove_unused();
        }
    }

    /// Writes a checkpoint if one is due, and removes the files that are no longer needed.
    pub(crate) fn save(&self, data: &Data) -> Result<()> {
        let Some(folder) = self.storage.folder().filter(|_| self.resumed.is_completed()) else {
            return Ok(());
        };
        let mut checkpoints = self.checkpoints.lock();
        let version = self.storage.version();
        if checkpoints.has_clock_gone_back() {
            tracing::warn!(
                "the saved search indexes are newer than the system clock; rebuilding them"
            );
            self.rebuild_all();
        }
        let mut outcome = Ok(());
        if checkpoints.is_due(version) {
            let all = Vec::from_iter(self.indexes.read().values().cloned());
            outcome = checkpoints.write(version, &all, &self.changes, data);
            // Dropping an index must free space, also if no checkpoint fits.
            if checkpoints.is_due(version) && folder.is_full() {
                checkpoints.release_segments();
            }
        }
        folder.remove_unused();
        outcome
    }

    /// Whether the indexes that existed at the start are known to be built, or one has stalled.
    pub fn has_started(&self) -> bool {
        self.has_started.load(Ordering::Relaxed)
    }

    pub fn note_started(&self) {
        self.has_started.store(true, Ordering::Relaxed);
    }

    /// For a store that ends with its process.
    pub fn stop_saving(&self) {
        self.storage.stop();
    }

    pub fn resume_saving(&self) {
        self.storage.resume();
        // They lack what only a restart needs.
        self.rebuild_all();
    }

    fn rebuild_all(&self) {
        self.all().iter().for_each(|(_, index)| index.rebuild());
    }

    /// The index of a definition, if it has begun.
    pub fn find(&self, definition: &Definition) -> Option<Arc<LiveIndex>> {
        self.indexes.read().get(&definition.id).cloned()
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
        let indexes = self.indexes.read();
        let mut behind = indexes.values().filter(|it| now < it.usage.slows_until()).peekable();
        if behind.peek().is_none() {
            self.totals.may_slow_writers.store(false, Ordering::Relaxed);
        }
        let covering = behind.filter(|index| keys.iter().any(|key| index.schema.covers(key)));
        covering.map(|index| index.usage.slows_until()).max()
    }

    pub(crate) fn all(&self) -> Vec<(u128, Arc<LiveIndex>)> {
        self.indexes.read().iter().map(|(id, index)| (*id, Arc::clone(index))).collect()
    }

    fn add(&self, definition: &Definition) -> Arc<LiveIndex> {
        self.resume();
        let _changing = self.changing.lock();
        if let Some(index) = self.find(definition) {
            return index;
        }
        let index = self.begin(definition);
        self.indexes.write().insert(definition.id, Arc::clone(&index));
        index
    }

    fn begin(&self, definition: &Definition) -> Arc<LiveIndex> {
        let name = &definition.name;
        // After `FT.ALTER`, the earlier index has newer graphs than the file.
        let earlier = self.all().into_iter().filter(|(_, index)| index.name == *name);
        let graphs = earlier.filter_map(|(_, index)| index.if_complete(Index::save_graphs)).next();
        let graphs = graphs.unwrap_or_else(|| self.storage.graphs.read(name));
        self.store.set_watcher(Some(Arc::clone(&self.changes) as Arc<dyn Watcher>));
        let changes = Arc::clone(&self.changes);
        let storage = Arc::clone(&self.storage);
        Arc::new(LiveIndex::new(definition, graphs, Usage::new(&self.totals), changes, storage))
    }

    /// Removes an index, unless a search uses it: it would miss changes.
    pub(crate) fn remove(&self, id: u128) {
        let _changing = self.changing.lock();
        let mut indexes = self.indexes.write();
        let is_unused = indexes.get(&id).is_some_and(|index| Arc::strong_count(index) == 1);
        let removed = is_unused.then(|| indexes.remove(&id));
        let is_empty = indexes.is_empty();
        // Writers wait for the lock, and freeing an index takes long.
        drop(indexes);
        drop(removed);
        if is_empty {
            self.store.set_watcher(None);
        }
    }
}
