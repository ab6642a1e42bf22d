//! Manages all search indexes of a server.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once};
use std::time::Duration;

use aryavarth::{KvStore, Watcher};
use aryavarth_keyspace::Data;
use parking_lot::{Mutex, RwLock};

use crate::IndexDefinition;
use crate::build_waiters::BuildWaiters;
use crate::changes::ChangeRouter;
use crate::checkpoint::CheckpointStore;
use crate::cursors::Cursors;
use crate::error::Result;
use crate::live::{IndexCheckpoint, LiveIndex, file_limit};
use crate::storage::Storage;
use crate::usage::{IndexResourceUsage, TotalIndexUsage, is_memory_scarce};

pub struct Indexer {
    pub cursors: Cursors,
    pub(crate) build_waiters: BuildWaiters,
    store: KvStore,
    /// The indexes, keyed by the [id](IndexDefinition::id) of their definition.
    indexes: RwLock<BTreeMap<u128, Arc<LiveIndex>>>,
    /// Held while an index is added or removed.
    changing: Mutex<()>,
    totals: Arc<TotalIndexUsage>,
    changes: Arc<ChangeRouter>,
    storage: Arc<Storage>,
    checkpoints: Mutex<CheckpointStore>,
    resumed: Once,
    has_started: AtomicBool,
}

impl Indexer {
    pub fn new(store: &KvStore) -> Indexer {
        let (cursors, indexes, changing, totals, changes, has_started) = Default::default();
        Indexer {
            cursors,
            build_waiters: BuildWaiters::default(),
            store: store.clone(),
            indexes,
            changing,
            totals,
            changes,
            storage: Arc::new(Storage::for_store(store)),
            checkpoints: Mutex::new(CheckpointStore::for_store(store)),
            resumed: Once::new(),
            has_started,
        }
    }

    pub(crate) fn storage(&self) -> &Storage {
        &self.storage
    }

    pub(crate) fn change_router(&self) -> &ChangeRouter {
        &self.changes
    }

    /// Restores the indexes from the checkpoint. Only the first call does the work, and concurrent
    /// calls wait for it.
    pub(crate) fn restore_from_checkpoint(&self) {
        self.resumed.call_once(|| {
            let Some(folder) = self.storage.segment_directory() else { return };
            let mut all = BTreeMap::new();
            let resume = |saved: IndexCheckpoint| {
                let Ok(definition) = saved.definition() else { return Vec::new() };
                let index = all.entry(definition.id).or_insert_with(|| self.begin(&definition));
                if let Err(error) = index.restore(saved, folder) {
                    tracing::warn!(index = %index.name.escape_ascii(), %error, "search index corrupt; rebuilding it");
                }
                index.segments()
            };
            if let Err(why) = self.checkpoints.lock().read(resume, &self.changes) {
                tracing::warn!(%why, "cannot use the saved search indexes; rebuilding them");
                all.values().for_each(|index| index.schedule_rebuild());
            }
            all.values().for_each(|index| index.move_pending_keys_to_scan());
            self.indexes.write().extend(all);
        });
    }

    /// Deletes the checkpoint and segment files on a node where indexing has been disabled.
    pub(crate) fn discard_files(&self) {
        if let Some(folder) = self.storage.segment_directory() {
            self.checkpoints.lock().remove();
            folder.remove_unused_segments();
        }
    }

    /// Writes a checkpoint if one is due, and removes the files that are no longer needed.
    pub(crate) fn checkpoint_if_due(&self, data: &Data) -> Result<()> {
        let Some(folder) = self.storage.segment_directory().filter(|_| self.resumed.is_completed())
        else {
            return Ok(());
        };
        let mut checkpoints = self.checkpoints.lock();
        let version = self.storage.version();
        if checkpoints.has_clock_moved_backward() {
            tracing::warn!(
                "the saved search indexes are newer than the system clock; rebuilding them"
            );
            self.rebuild_all();
        }
        let mut outcome = Ok(());
        if checkpoints.is_due(version) {
            let all = Vec::from_iter(self.indexes.read().values().cloned());
            outcome = checkpoints.write(version, &all, &self.changes, data, &self.storage);
            // If the disk is too full to write a new checkpoint, release the segments that the old
            // one refers to. Otherwise, dropping an index would not free any disk space.
            if checkpoints.is_due(version) && folder.is_full() {
                checkpoints.release_segments();
            }
        }
        folder.remove_unused_segments();
        outcome
    }

    /// Returns whether the indexes that existed at startup have all been built, or one of them has
    /// stalled.
    pub fn is_startup_complete(&self) -> bool {
        self.has_started.load(Ordering::Relaxed)
    }

    pub fn mark_startup_complete(&self) {
        self.has_started.store(true, Ordering::Relaxed);
    }

    /// Stops writing index files. Used for a transient store, whose data is discarded when the
    /// process exits.
    pub fn disable_persistence(&self) {
        self.storage.disable_persistence();
    }

    pub fn enable_persistence(&self) {
        self.storage.enable_persistence();
        // Rebuild the indexes, because indexes that were built without persistence omit the data
        // that is needed to restore them after a restart.
        self.rebuild_all();
    }

    fn rebuild_all(&self) {
        self.all_indexes().iter().for_each(|(_, index)| index.schedule_rebuild());
    }

    /// Returns the index for `definition`, if it has been created.
    pub fn find(&self, definition: &IndexDefinition) -> Option<Arc<LiveIndex>> {
        self.indexes.read().get(&definition.id).cloned()
    }

    /// Returns the index for `definition`, creating it if necessary. Creation may read from disk,
    /// so do not call this on a worker thread.
    pub fn get_or_create_index(&self, definition: &IndexDefinition) -> Arc<LiveIndex> {
        self.find(definition).unwrap_or_else(|| self.add(definition))
    }

    /// Returns the memory used by all indexes, in bytes.
    pub fn memory_usage(&self) -> usize {
        self.totals.memory.load(Ordering::Relaxed)
    }

    /// Returns the size of the segment files of all indexes, in bytes.
    pub fn file_bytes(&self) -> usize {
        self.totals.files.load(Ordering::Relaxed)
    }

    /// Returns the budget for [`file_bytes`](Indexer::file_bytes), which grows with the data.
    pub fn file_limit(&self) -> usize {
        file_limit(&self.store.stats())
    }

    /// Returns whether any index may currently be applying
    /// [backpressure](Indexer::throttle_deadline) to writers.
    #[inline]
    pub fn may_throttle_writes(&self) -> bool {
        self.totals.may_slow_writers.load(Ordering::Relaxed)
    }

    /// Returns the time until which a write to `keys` in database 0 should be delayed, if an index
    /// that covers them is still catching up. Otherwise, the write is charged to the indexes that
    /// are pacing their writers.
    pub fn throttle_deadline(&self, keys: &[&[u8]], now: Duration) -> Option<Duration> {
        if now >= Duration::from_millis(self.totals.slows_until.load(Ordering::Relaxed)) {
            self.totals.may_slow_writers.store(false, Ordering::Relaxed);
            return None;
        }
        self.changes.admit_write(keys, now)
    }

    /// Returns whether any index is pacing its writers.
    pub(crate) fn is_pacing(&self, now: Duration) -> bool {
        self.indexes.read().values().any(|index| index.usage.pacer.is_active(now))
    }

    /// Returns the index from before an `FT.ALTER` that stays in service while the index for
    /// `definition` is being built, provided that there is enough memory for both.
    ///
    /// The relationship is derived from the definitions, so it also holds on replicas and after a
    /// restart. The predecessor receives all changes, like any other index.
    pub(crate) fn find_predecessor(
        &self,
        definition: &IndexDefinition,
        memory_limit: usize,
    ) -> Option<(u128, Arc<LiveIndex>)> {
        let indexes = self.indexes.read();
        let status = indexes.get(&definition.id).map(|index| index.status()).unwrap_or_default();
        if !status.is_building() || is_memory_scarce(self.memory_usage(), memory_limit) {
            return None;
        }
        indexes
            .iter()
            .filter(|(_, old)| {
                old.is_extended_by(definition) && old.status().percent > status.percent
            })
            .max_by_key(|(_, old)| (old.status().percent, old.schema.fields.len()))
            .map(|(id, old)| (*id, Arc::clone(old)))
    }

    pub(crate) fn all_indexes(&self) -> Vec<(u128, Arc<LiveIndex>)> {
        self.indexes.read().iter().map(|(id, index)| (*id, Arc::clone(index))).collect()
    }

    fn add(&self, definition: &IndexDefinition) -> Arc<LiveIndex> {
        self.restore_from_checkpoint();
        let _changing = self.changing.lock();
        if let Some(index) = self.find(definition) {
            return index;
        }
        let index = self.begin(definition);
        self.indexes.write().insert(definition.id, Arc::clone(&index));
        index
    }

    fn begin(&self, definition: &IndexDefinition) -> Arc<LiveIndex> {
        let name = &definition.name;
        // After `FT.ALTER`, prefer the graphs of the previous index, which are newer than the saved
        // file.
        let earlier = self.all_indexes().into_iter().filter(|(_, index)| index.name == *name);
        let graphs = earlier.filter_map(|(_, index)| index.copy_graphs()).next();
        let graphs = graphs.unwrap_or_else(|| self.storage.graphs.read(name));
        self.store.set_watcher(Some(Arc::clone(&self.changes) as Arc<dyn Watcher>));
        let changes = Arc::clone(&self.changes);
        let storage = Arc::clone(&self.storage);
        Arc::new(LiveIndex::new(
            definition,
            graphs,
            IndexResourceUsage::new(&self.totals),
            changes,
            storage,
        ))
    }

    /// Removes an index unless a search is still using it. Such a search would otherwise see stale
    /// data, because a removed index receives no more changes.
    pub(crate) fn remove(&self, id: u128) {
        let _changing = self.changing.lock();
        let mut indexes = self.indexes.write();
        let is_unused = indexes.get(&id).is_some_and(|index| Arc::strong_count(index) == 1);
        let removed = is_unused.then(|| indexes.remove(&id));
        let is_empty = indexes.is_empty();
        // Release the lock before dropping the index. Freeing an index is slow, and searches are
        // blocked for as long as the lock is held.
        drop(indexes);
        drop(removed);
        if is_empty {
            self.store.set_watcher(None);
        }
    }
}
