//! The keyspaces of a store, which share one log but each have their own index.
//!
//! ```text
//!  manifest ── catalog: names, numbers ──▶ Keyspaces ──┬─ 0  default ──▶ index
//!                                                      ├─ 1  events ───▶ index
//!  log ── each record has the number of its keyspace   └─ 2  users ────▶ index
//! ```
//!
//! Clearing or dropping a keyspace does not touch its records. It empties the index and stores a
//! sequence number in the manifest, which invalidates all of the keyspace's records up to that
//! number (see [`catalog`]). Removing a range of keys works the same way (see [`removed_ranges`]).
//!
//! # Invariants
//! - Keyspaces are created, cleared and dropped only while holding the appender lock.
//! - An index never refers to a record at or below the keyspace's `removed` sequence number, or
//!   that of a removed range containing its key. Writers check this after locking the index.

pub mod blind;
pub mod catalog;
mod cold_records;
pub mod key_index;
pub mod removed_ranges;
pub mod types;

use std::collections::BTreeMap;
use std::ptr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, Weak};
use std::time::Duration;

use self::blind::DisplacedEntryBacklog;
use self::catalog::{Catalog, CatalogEntry, KeyspaceKind};
use self::cold_records::ColdRecordDetector;
use self::key_index::{IndexLock, KeyIndex};
use self::removed_ranges::{KeySpan, RemovedRanges};
use crate::ids::{KeyspaceNumber, Location, Sequence};
use crate::index::Index;
use crate::log::Segments;
use crate::ordered::{KeySource, Tree};
use crate::reclaim::{Guard, RcuCell, collect, pin};

/// The in-memory state of a keyspace, which may since have been dropped.
#[derive(Debug)]
pub struct KeyspaceState {
    pub number: KeyspaceNumber,
    pub kind: KeyspaceKind,
    pub index: KeyIndex,
    /// Decides when a scan in index order should read records ahead.
    pub cold_records: ColdRecordDetector,
    removed: AtomicU64,
    removed_ranges: RwLock<RemovedRanges>,
    /// The highest sequence number affected by any range removal, which lets newer records skip the
    /// range check.
    last_in_ranges: AtomicU64,
}

impl KeyspaceState {
    fn new(
        number: KeyspaceNumber,
        entry: &CatalogEntry,
        removed_ranges: RemovedRanges,
    ) -> KeyspaceState {
        let index = match entry.kind {
            KeyspaceKind::Hashed if number == KeyspaceNumber::DEFAULT => {
                KeyIndex::Hashed(Index::new())
            }
            KeyspaceKind::Hashed => KeyIndex::Hashed(Index::new_small()),
            KeyspaceKind::Ordered => KeyIndex::Ordered(Tree::new()),
        };
        KeyspaceState {
            number,
            kind: entry.kind,
            index,
            cold_records: ColdRecordDetector::default(),
            removed: AtomicU64::new(entry.removed.0),
            last_in_ranges: AtomicU64::new(removed_ranges.max_invalidated_sequence().0),
            removed_ranges: RwLock::new(removed_ranges),
        }
    }

    /// Returns the sequence number up to which the keyspace's records have been invalidated.
    pub fn last_invalidated_sequence(&self) -> Sequence {
        Sequence(self.removed.load(Ordering::Acquire))
    }

    /// Returns whether a record was invalidated by clearing the keyspace or by removing a range.
    pub fn is_removed(&self, key: &[u8], sequence: Sequence) -> bool {
        sequence <= self.last_invalidated_sequence()
            || sequence.0 <= self.last_in_ranges.load(Ordering::Acquire)
                && self.with_removed_ranges(|ranges| ranges.covers_record(key, sequence))
    }

    /// Calls `read` with the keyspace's removed key ranges.
    pub fn with_removed_ranges<T>(&self, read: impl FnOnce(&RemovedRanges) -> T) -> T {
        read(&self.removed_ranges.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Replaces the list of removed ranges. The caller must hold the index lock and remove the
    /// affected keys from the index.
    pub fn set_removed_ranges(&self, ranges: RemovedRanges) {
        let last = ranges.max_invalidated_sequence();
        *self.removed_ranges.write().unwrap_or_else(PoisonError::into_inner) = ranges;
        self.last_in_ranges.store(last.0, Ordering::Release);
    }

    /// Reapplies the recorded range removals to the index. The `removals` argument is the number of
    /// initial removals to skip. Returns the record locations of the removed keys.
    ///
    /// # Errors
    /// Fails if a record needed for a key comparison cannot be read, in which case some keys may
    /// already have been removed.
    pub fn replay_range_removals<R: KeySource>(
        &self,
        removals: u64,
        records: &R,
    ) -> Result<Vec<Location>, R::Error> {
        let KeyIndex::Ordered(tree) = &self.index else { return Ok(Vec::new()) };
        let spans: Vec<KeySpan> =
            self.with_removed_ranges(|ranges| ranges.ranges_removed_after(removals).collect());
        let mut locations = Vec::new();
        for span in spans {
            let mut batch = tree.begin_batch();
            let ranks = batch.view().rank_range(span.bounds(), records)?;
            let removed = (ranks.end - ranks.start) as usize;
            locations.extend(batch.view().cursor_at_rank(ranks.start).take(removed));
            batch.remove_range(span.bounds(), records)?;
            batch.commit();
        }
        Ok(locations)
    }

    /// Removes all keys and returns their record locations. If a record with a sequence number up
    /// to `last` is applied after this call, it must be ignored.
    pub fn clear<'g>(
        &'g self,
        last: Sequence,
        segments: &Segments,
        guard: &'g Guard,
    ) -> Box<dyn Iterator<Item = Location> + 'g> {
        let remove = || self.removed.store(last.0, Ordering::Release);
        match &self.index {
            KeyIndex::Hashed(index) => {
                let _pause = index.pause_displacement();
                let mut writer = index.writer();
                if writer.has_snapshots() {
                    // Snapshots receive a copy of the hash tables, and that copy must contain every
                    // key. A blind write may have displaced another key's entry, so verify the
                    // displaced entries first.
                    drop(writer);
                    let _ = blind::verify_keyspace_blind_writes(segments, self);
                    writer = index.writer();
                }
                remove();
                Box::new(writer.clear(guard).into_entries().map(|entry| entry.location()))
            }
            KeyIndex::Ordered(tree) => {
                let mut batch = tree.begin_batch();
                remove();
                let before = tree.view(guard).cursor_at_rank(0);
                batch.clear();
                batch.commit();
                Box::new(before)
            }
        }
    }
}

type Others = BTreeMap<KeyspaceNumber, Arc<KeyspaceState>>;

/// All keyspaces of a store.
#[derive(Debug)]
pub struct Keyspaces {
    /// The default keyspace, which is kept outside the map so that accessing it needs no lookup.
    default: Arc<KeyspaceState>,
    others: RcuCell<Others>,
    /// Keyspaces dropped since startup. Their numbers are not reused while a handle that could
    /// write to them still exists.
    dropped: Mutex<BTreeMap<KeyspaceNumber, Weak<KeyspaceState>>>,
    pub backlog: DisplacedEntryBacklog,
}

impl Keyspaces {
    /// Creates an empty index for each keyspace in the catalog.
    pub fn new(catalog: &Catalog) -> Keyspaces {
        let state = |(number, entry): (KeyspaceNumber, &CatalogEntry)| {
            let removed_ranges = catalog.removed_ranges(number);
            (number, Arc::new(KeyspaceState::new(number, entry, removed_ranges)))
        };
        let mut all: Others = catalog.live_keyspaces().map(state).collect();
        let default = all.remove(&KeyspaceNumber::DEFAULT).unwrap_or_else(|| {
            let kind = KeyspaceKind::Hashed;
            let removed = Sequence(0);
            let entry = CatalogEntry { kind, name: None, removed };
            let number = KeyspaceNumber::DEFAULT;
            Arc::new(KeyspaceState::new(number, &entry, RemovedRanges::default()))
        });
        let dropped = Mutex::default();
        let backlog = DisplacedEntryBacklog::default();
        Keyspaces { default, others: RcuCell::new(all), dropped, backlog }
    }

    pub fn default_keyspace(&self) -> &Arc<KeyspaceState> {
        &self.default
    }

    /// Returns the keyspace with the given number, or `None` if it has been dropped.
    #[inline]
    pub fn get<'g>(
        &'g self,
        number: KeyspaceNumber,
        guard: &'g Guard,
    ) -> Option<&'g Arc<KeyspaceState>> {
        match number {
            KeyspaceNumber::DEFAULT => Some(&self.default),
            _ => self.others.load(guard)?.get(&number),
        }
    }

    /// Returns all keyspaces, sorted by number.
    pub fn all(&self) -> Vec<Arc<KeyspaceState>> {
        let guard = pin();
        let others = self.others.load(&guard).into_iter().flat_map(BTreeMap::values);
        std::iter::once(&self.default).chain(others).cloned().collect()
    }

    /// Locks the indexes of all keyspaces in ascending order of number, which guarantees that no
    /// batch is partially visible.
    pub fn lock_all<'g>(
        &'g self,
        guard: &'g Guard,
    ) -> Vec<(&'g Arc<KeyspaceState>, IndexLock<'g>)> {
        loop {
            let others = self.others.load(guard);
            let all =
                std::iter::once(&self.default).chain(others.into_iter().flat_map(|it| it.values()));
            let locked = all.map(|keyspace| (keyspace, keyspace.index.lock())).collect();
            // Retry if a keyspace was added concurrently. Its index has not been locked, so it
            // could contain a partly applied batch.
            if self.others.load(guard).map(ptr::from_ref) == others.map(ptr::from_ref) {
                return locked;
            }
        }
    }

    /// Frees the history entries of hash indexes that no snapshot needs.
    pub fn prune_history(&self) {
        /// Maximum number of entries freed per step, which bounds how long writers wait.
        const FREED: usize = 1024;
        for keyspace in self.all() {
            let KeyIndex::Hashed(index) = &keyspace.index else { continue };
            while index.prune_history(FREED) {}
        }
    }

    /// Returns the total number of keys in all keyspaces.
    pub fn len(&self) -> u64 {
        self.all().iter().map(|keyspace| keyspace.index.len()).sum()
    }

    /// Returns the total memory usage of all indexes in bytes.
    pub fn index_bytes(&self) -> u64 {
        self.all().iter().map(|keyspace| keyspace.index.memory_usage()).sum()
    }

    /// Frees ordered index nodes that no reader needs any more. Writes normally free such nodes,
    /// but a keyspace may receive no further writes after it is cleared. The remaining nodes are
    /// defragmented if free memory exceeds `max_unused_percent` percent of the memory in use.
    ///
    /// Each step blocks writers, so the work is split into short steps with pauses in between. A
    /// large backlog takes several calls.
    pub fn reclaim_unused_index_nodes(&self, max_unused_percent: u64) {
        /// Maximum number of times that one call pauses between steps. Once this limit is reached,
        /// only a single step is run on each of the remaining indexes.
        const STEPS: usize = 64;
        /// Maximum number of index nodes to free in one step.
        const FREED: usize = 1024;
        /// Maximum number of tree nodes that one defragmentation step moves.
        const MOVED: usize = 128;
        const PAUSE: Duration = Duration::from_millis(1);
        let mut steps = 0;
        // This thread must not hold an epoch pin here, because that would prevent any node from
        // being freed.
        for keyspace in self.all() {
            let KeyIndex::Ordered(tree) = &keyspace.index else { continue };
            loop {
                let has_more =
                    tree.free_obsolete_nodes(FREED) | tree.defragment(MOVED, max_unused_percent);
                if !has_more || steps == STEPS {
                    break;
                }
                steps += 1;
                collect();
                std::thread::sleep(PAUSE);
            }
        }
    }

    /// Returns an unused number for a new keyspace. If `wanted` is given, only that number is
    /// considered.
    pub fn find_unused_keyspace_number(
        &self,
        catalog: &Catalog,
        wanted: Option<KeyspaceNumber>,
    ) -> Option<KeyspaceNumber> {
        let mut dropped = self.dropped.lock().unwrap_or_else(PoisonError::into_inner);
        dropped.retain(|_, keyspace| keyspace.strong_count() > 0);
        let is_wanted = |number| wanted.is_none_or(|wanted| wanted == number);
        catalog.find_unused_keyspace_number(|number| {
            is_wanted(number) && !dropped.contains_key(&number)
        })
    }

    /// Creates the in-memory state for a keyspace that has been added to the catalog.
    pub fn add(&self, number: KeyspaceNumber, entry: &CatalogEntry) {
        let keyspace = Arc::new(KeyspaceState::new(number, entry, RemovedRanges::default()));
        self.change(|others| _ = others.insert(number, keyspace));
    }

    /// Removes a keyspace that is no longer in the catalog.
    pub fn remove(&self, keyspace: &Arc<KeyspaceState>) {
        let mut dropped = self.dropped.lock().unwrap_or_else(PoisonError::into_inner);
        dropped.insert(keyspace.number, Arc::downgrade(keyspace));
        drop(dropped);
        self.change(|others| _ = others.remove(&keyspace.number));
    }

    fn change(&self, change: impl FnOnce(&mut Others)) {
        let guard = pin();
        let mut others = self.others.load(&guard).cloned().unwrap_or_default();
        change(&mut others);
        self.others.replace(Some(others), &guard);
    }
}
