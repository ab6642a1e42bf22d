//! The hash index, which maps each key to the [`Location`] of its newest record.
//!
//! To keep memory use independent of key length, the index stores no keys. Twelve bits of a key's
//! hash select a table, and another 24 bits, the *tag*, are stored in a slot next to the location.
//! Different keys can have the same tag, so a lookup reads each candidate record and compares its
//! key.
//!
//! ```text
//!  KeyHash ── 12 bits ──▶ one of 4096 tables
//!        │                  │
//!        │                  ▼ published array
//!        │   ┌──────────────┬──────────────┬─────┬──────────────┐
//!        └───│ bucket 0     │ bucket 1     │  …  │ bucket n - 1 │  a bucket: 64 bytes, 8 slots
//!    24 bits └──────────────┴──────────────┴─────┴──────────────┘  a slot: tag + location
//!     = tag
//! ```
//!
//! | module | purpose |
//! |---|---|
//! | [`hash`] | splits a key's hash into a table number and a tag |
//! | [`entry`] | packs a tag and a location into 8 bytes |
//! | [`bucket`] | one cache line of slots, and the rule that ends a probe |
//! | [`lines`] | allocates buckets aligned to cache lines |
//! | [`array`](mod@array) | a fixed-size array of buckets with linear probing |
//! | [`table`] | grows and shrinks by replacing its array |
//! | [`overlay`] | makes changes to several keys visible atomically |
//! | [`displaced`] | entries that were replaced without reading their records |
//! | [`history`] | previous entries, kept for snapshots |
//! | [`marks`] | a small application-defined number per key |
//! | [`sizing`] | chooses table sizes so that a key costs 10 to 11 bytes at any scale |
//!
//! # Concurrency
//! Readers pin an epoch and search without locking or waiting, while writers are serialized by a
//! mutex. Every change is either an atomic store to one slot or the publication of a new array.
//! Replaced arrays are freed once their readers have unpinned ([`reclaim`](crate::reclaim)).
//!
//! To change several keys atomically, a writer first publishes an [`overlay`] that contains all of
//! the changes. Readers consult it before the tables.
//!
//! # Small indexes
//! An index with few keys would waste memory on 4096 tables. All keyspaces except the default one
//! therefore use a *small* index, in which 64 table numbers share each table.

mod array;
mod bucket;
mod displaced;
mod entry;
mod hash;
mod history;
mod lines;
#[cfg_attr(not(feature = "server"), allow(dead_code, reason = "only servers set marks"))]
mod marks;
mod overlay;
mod sizing;
mod sync;
mod table;

#[cfg(all(test, loom))]
mod loom_tests;
#[cfg(all(test, not(loom)))]
mod tests;

use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard};

use self::array::BucketArray;
use self::displaced::DisplacedEntries;
pub use self::displaced::{DisplacedEntry, DisplacementPauseGuard};
pub use self::entry::HashIndexEntry;
use self::hash::SHARED_BITS;
pub use self::hash::{HashSeed, KeyHash, TableNumber, Tag};
pub use self::history::HistoryLookup;
use self::history::IndexHistory;
pub use self::marks::MAX_MARK;
use self::overlay::Overlay;
pub use self::overlay::{EntryChange, VisibilityGate};
use self::sizing::TableSizeSeries;
use self::sync::{AtomicU64, Ordering};
use self::table::{Table, TableOccupancy};
use crate::ids::Location;
use crate::reclaim::{Guard, RcuCell, collect, pin};
use crate::snapshots::Limits;

/// A multi-key update is made atomic by a temporary overlay. If the overlay holds at least this
/// many changes, its memory is reclaimed eagerly after the update.
const MANY_CHANGES: usize = 64;

/// A hash index from keys to record locations, with lock-free reads.
///
/// # Invariants
/// - `tables` and the writer's `counts` have one element for each group of 2^`shared_bits`
///   [`TableNumber`]s.
/// - `len` is the sum of the live `counts` whenever no writer is active.
/// - While an overlay is published, the writer applies that overlay's changes and no others.
pub struct Index {
    tables: Box<[Table]>,
    shared_bits: u32,
    overlay: RcuCell<Overlay>,
    writer: Mutex<Box<[TableOccupancy]>>,
    len: AtomicU64,
    history: IndexHistory,
    displaced: DisplacedEntries,
}

impl std::fmt::Debug for Index {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Index").field("len", &self.len()).finish_non_exhaustive()
    }
}

impl Default for Index {
    fn default() -> Index {
        Index::new()
    }
}

impl Index {
    /// Number of tables in a full-size index.
    pub const TABLES: usize = TableNumber::COUNT;

    pub fn new() -> Index {
        Index::with_shared_tables(0)
    }

    /// Creates an index with fewer tables, which uses little memory while it holds few keys.
    pub fn new_small() -> Index {
        Index::with_shared_tables(SHARED_BITS)
    }

    fn with_shared_tables(shared_bits: u32) -> Index {
        let tables = Self::TABLES >> shared_bits;
        Index {
            tables: (0..tables).map(|_| Table::new()).collect(),
            shared_bits,
            overlay: RcuCell::empty(),
            writer: Mutex::new(vec![TableOccupancy::default(); tables].into()),
            len: AtomicU64::new(0),
            history: IndexHistory::default(),
            displaced: DisplacedEntries::default(),
        }
    }

    /// Iterates over the tables, identifying each by the lowest table number that maps to it.
    pub fn tables(&self) -> impl ExactSizeIterator<Item = TableNumber> + use<> {
        TableNumber::all().step_by(1 << self.shared_bits)
    }

    /// Returns the table that follows `table`, or `None` if it is the last.
    pub fn table_after(&self, table: TableNumber) -> Option<TableNumber> {
        TableNumber::new((self.position(table) + 1) << self.shared_bits)
    }

    /// Finds the record of a key by calling `confirm` for each location whose tag matches `hash`,
    /// until it returns `Ok(true)`.
    ///
    /// # Errors
    /// Returns the first error from `confirm` if no location is accepted.
    #[inline]
    pub fn find<E>(
        &self,
        guard: &Guard,
        hash: KeyHash,
        mut confirm: impl FnMut(Location) -> Result<bool, E>,
    ) -> Result<Option<Location>, E> {
        match self.overlay.load(guard) {
            None => self.table(hash.table()).find(guard, hash.tag(), confirm),
            Some(overlay) => self.find_with_overlay(guard, hash, overlay, &mut confirm),
        }
    }

    #[cold]
    fn find_with_overlay<'g, E>(
        &'g self,
        guard: &'g Guard,
        hash: KeyHash,
        mut overlay: &'g Overlay,
        confirm: &mut dyn FnMut(Location) -> Result<bool, E>,
    ) -> Result<Option<Location>, E> {
        loop {
            if !overlay.is_visible() {
                return self.table(hash.table()).find(guard, hash.tag(), confirm);
            }
            if overlay.hides_all_entries() {
                return Ok(None);
            }
            let mut failure = None;
            for new in overlay.changes_for_hash(hash).filter_map(|change| change.new) {
                match confirm(new) {
                    Ok(true) => return Ok(Some(new)),
                    Ok(false) => {}
                    Err(error) => failure = failure.or(Some(error)),
                }
            }
            let mut has_hidden = false;
            let found = self.table(hash.table()).find(guard, hash.tag(), |location| {
                let is_hidden = overlay.hides_entry(hash, location);
                has_hidden |= is_hidden;
                if is_hidden { Ok(false) } else { confirm(location) }
            });
            if let Ok(Some(_)) = found {
                return found;
            }
            // Check that the overlay is still published. Once it is withdrawn, a location that it
            // marked as superseded may be reused for another record.
            let now = self.overlay.load(guard);
            if !has_hidden || now.is_some_and(|now| std::ptr::eq(now, overlay)) {
                return failure.map_or(found, Err);
            }
            match now {
                Some(next) => overlay = next,
                None => return self.table(hash.table()).find(guard, hash.tag(), confirm),
            }
        }
    }

    /// Returns the record locations of all keys with the given table and tag, of which there is
    /// rarely more than one. Waits for any multi-key update in progress.
    pub fn locations(&self, guard: &Guard, table: TableNumber, tag: Tag) -> Vec<Location> {
        // During a multi-key update, the changes are held in an overlay that can be searched only
        // by full hash and not by tag. Take the writer lock to wait until the overlay has been
        // removed.
        let _counts = self.overlay.load(guard).map(|_| self.counts());
        let mut locations = Vec::new();
        let found = self.table(table).find(guard, tag, |location| {
            locations.push(location);
            Ok::<_, Infallible>(false)
        });
        let Ok(_) = found;
        locations
    }

    /// Loads the bucket where the search for `hash` starts into the CPU cache.
    #[inline]
    pub fn prefetch_bucket(&self, guard: &Guard, hash: KeyHash) {
        self.table(hash.table()).prefetch_bucket(guard, hash.tag());
    }

    /// Returns whether the index maps the tag of `hash` to `location`.
    #[inline]
    pub fn contains(&self, guard: &Guard, hash: KeyHash, location: Location) -> bool {
        let overlay = self.overlay.load(guard).filter(|overlay| overlay.is_visible());
        let known = overlay.and_then(|overlay| overlay.contains(hash, location));
        known.unwrap_or_else(|| self.holds(guard, hash, location))
    }

    fn holds(&self, guard: &Guard, hash: KeyHash, location: Location) -> bool {
        self.table(hash.table()).contains(guard, HashIndexEntry::new(hash.tag(), location))
    }

    /// Waits for the current writer and locks the index for writing.
    pub fn writer(&self) -> IndexWriter<'_> {
        let counts = self.counts();
        IndexWriter { index: self, counts, guard: pin() }
    }

    /// Returns the entry at the zero-based `position`, or `None` if it is out of range. This
    /// takes time linear in the number of tables.
    pub fn nth(&self, position: u64) -> Option<HashIndexEntry> {
        let counts = self.counts();
        let mut rest = usize::try_from(position).ok()?;
        for table in self.tables() {
            let live = counts[self.position(table)].live_entry_count();
            if rest < live {
                return self.table(table).entries(&pin()).nth(rest);
            }
            rest -= live;
        }
        None
    }

    /// Returns the number of keys. A single-key change that is in progress is not yet counted.
    pub fn len(&self) -> u64 {
        let guard = pin();
        let overlay = self.overlay.load(&guard).filter(|overlay| overlay.is_visible());
        overlay.map_or_else(|| self.counted(), Overlay::len)
    }

    /// Returns the number of keys, ignoring any published overlay.
    fn counted(&self) -> u64 {
        self.len.load(Ordering::Acquire)
    }

    /// Returns the heap usage in bytes, excluding memory that awaits reclamation. This visits every
    /// table.
    pub fn memory_usage(&self) -> u64 {
        let guard = pin();
        let arrays: usize = self.tables.iter().map(|table| table.memory_usage(&guard)).sum();
        let directory = self.tables.len() * (size_of::<Table>() + size_of::<TableOccupancy>());
        (arrays + directory) as u64
    }

    /// Returns a consistent copy of one table's entries, approximately sorted by tag. Writers are
    /// blocked during the copy.
    pub fn entries(&self, table: TableNumber) -> Vec<HashIndexEntry> {
        self.entries_under(&self.counts(), table)
    }

    fn entries_under(&self, counts: &[TableOccupancy], table: TableNumber) -> Vec<HashIndexEntry> {
        let live = counts[self.position(table)].live_entry_count();
        let mut entries = Vec::with_capacity(live);
        entries.extend(self.table(table).entries(&pin()));
        assert_eq!(entries.len(), live, "the count of entries is wrong");
        entries
    }

    /// Looks up the keys with `hash` as seen by a snapshot taken before change number
    /// `change_number`. Search the hash tables before calling this. If the key has not changed
    /// since the snapshot, the result of that search applies.
    pub fn lookup_at_snapshot(&self, change_number: u64, hash: KeyHash) -> HistoryLookup {
        self.history.lookup_before_change(change_number, hash, self.position(hash.table()))
    }

    /// Returns a table's entries for a snapshot taken before change number `start`. Writers are
    /// blocked during the copy.
    ///
    /// If a key has changed since the snapshot, its entry may be newer than the snapshot. This
    /// method therefore also returns the hash and a record location for each changed key.
    pub fn entries_at_snapshot(
        &self,
        start: u64,
        table: TableNumber,
    ) -> (Vec<HashIndexEntry>, Vec<(KeyHash, Location)>) {
        let _counts = self.counts();
        let next = self.table_after(table).map(KeyHash::first_in_table);
        let hashes = (KeyHash::first_in_table(table), next);
        let (cleared, changes) =
            self.history.table_changes_since(start, self.position(table), hashes);
        let entries = || self.table(table).entries(&pin()).collect();
        (cleared.unwrap_or_else(entries), changes)
    }

    /// Returns whether any key has changed since change number `change_number`, which must be the
    /// starting point of a live snapshot.
    pub fn has_changed_since(&self, change_number: u64) -> bool {
        self.history.has_changed_since(change_number)
    }

    /// Ends a snapshot, which allows [`prune_history`](Index::prune_history) to free the entries
    /// kept only for it.
    pub fn end_snapshot(&self, snapshot: u64) {
        self.history.end_snapshot(snapshot);
    }

    /// Frees up to `max_entries` history entries that no snapshot needs. Returns whether there may
    /// be more.
    pub fn prune_history(&self, max_entries: usize) -> bool {
        self.history.prune_obsolete_changes(max_entries)
    }

    /// Builds a table for [`restore`](Self::restore). This is fastest if the input is in the order
    /// that [`entries`](Self::entries) returns.
    pub fn build_table(
        &self,
        table: TableNumber,
        entries: impl ExactSizeIterator<Item = HashIndexEntry>,
    ) -> PrebuiltTable {
        PrebuiltTable {
            table,
            count: entries.len(),
            array: Table::build_array(self.sizing(table), entries),
        }
    }

    /// Installs a prebuilt table, for example from a checkpoint. Different tables can be restored
    /// concurrently.
    ///
    /// Build all tables before restoring any, because this method makes a small allocation.
    /// Interleaved with the arrays, such allocations would keep the allocator from coalescing free
    /// space as the tables grow.
    ///
    /// # Panics
    /// Panics if the table already contains entries.
    pub fn restore(&self, PrebuiltTable { table, count, array }: PrebuiltTable) {
        let Some(array) = array else { return };
        let mut counts = self.counts();
        self.table(table).restore(&mut counts[self.position(table)], &pin(), array, count);
        self.add_to_len(count as u64);
    }

    #[inline]
    fn table(&self, number: TableNumber) -> &Table {
        &self.tables[self.position(number)]
    }

    #[inline]
    fn position(&self, table: TableNumber) -> usize {
        table.get() >> self.shared_bits
    }

    #[inline]
    fn sizing(&self, table: TableNumber) -> TableSizeSeries {
        TableSizeSeries::for_table(table.clear_low_bits(self.shared_bits))
    }

    fn counts(&self) -> MutexGuard<'_, Box<[TableOccupancy]>> {
        self.writer.lock().expect("no writer broke an invariant of the index")
    }

    /// Adjusts the key count. Only the writer may call this, because the update is not atomic.
    fn add_to_len(&self, change: u64) {
        self.len.store(self.counted().wrapping_add(change), Ordering::Release);
    }

    fn publish(&self, overlay: Overlay, guard: &Guard) {
        debug_assert!(self.overlay.load(guard).is_none(), "an index has at most one overlay");
        self.overlay.replace(Some(overlay), guard);
    }
}

/// A table that has been built but not yet installed in its index.
pub struct PrebuiltTable {
    table: TableNumber,
    count: usize,
    array: Option<BucketArray>,
}

/// The entries of an index before it was cleared.
pub struct ClearedEntries<'g> {
    arrays: Vec<&'g BucketArray>,
    displaced: Vec<HashIndexEntry>,
}

impl<'g> ClearedEntries<'g> {
    pub fn into_entries(self) -> impl Iterator<Item = HashIndexEntry> + 'g {
        self.arrays.into_iter().flat_map(|array| array.entries()).chain(self.displaced)
    }
}

/// Applies changes to distinct keys in several indexes, so that readers see all of them atomically.
///
/// # Panics
/// Panics if an `old` location is not in its index.
pub fn update_indexes_atomically(indexes: &mut [(&mut IndexWriter<'_>, Vec<EntryChange>)]) {
    if let [(index, changes)] = indexes {
        return index.apply_changes_atomically(std::mem::take(changes));
    }
    apply_and_publish_changes(&VisibilityGate::default(), indexes);
}

/// Applies changes like [`update_indexes_atomically`] and opens `gate`, so that they become visible
/// atomically with everything else that the gate controls.
///
/// # Panics
/// Panics if an `old` location is not in its index.
pub fn apply_and_publish_changes(
    gate: &VisibilityGate,
    indexes: &mut [(&mut IndexWriter<'_>, Vec<EntryChange>)],
) {
    let guard = pin();
    let mut count = 0;
    for (writer, changes) in indexes.iter_mut() {
        writer.record_history(changes);
        count += changes.len();
        let overlay = Overlay::new(std::mem::take(changes), writer.index.counted());
        writer.index.publish(overlay.with_visibility_gate(gate), &guard);
    }
    gate.open();
    indexes.iter_mut().for_each(|(writer, _)| writer.apply_overlay(&guard));
    drop(guard);
    if count >= MANY_CHANGES {
        collect();
    }
}

/// Exclusive write access to an [`Index`]. It does not block readers.
pub struct IndexWriter<'a> {
    index: &'a Index,
    counts: MutexGuard<'a, Box<[TableOccupancy]>>,
    guard: Guard,
}

impl<'a> IndexWriter<'a> {
    /// Atomically removes all keys, and returns their entries.
    pub fn clear<'g>(&mut self, guard: &'g Guard) -> ClearedEntries<'g>
    where
        'a: 'g,
    {
        let index = self.index;
        if index.history.is_recording() {
            let entries = |table: &Table| table.entries(guard).collect();
            index.history.record_clear(index.tables.iter().map(entries).collect());
        }
        index.publish(Overlay::for_index_clear(), guard);
        let tables = index.tables.iter().zip(self.counts.iter_mut());
        let arrays = tables.filter_map(|(table, counts)| table.clear(counts, guard)).collect();
        let displaced = index.displaced.clear();
        index.len.store(0, Ordering::Release);
        index.overlay.clear(guard);
        ClearedEntries { arrays, displaced }
    }
}

impl IndexWriter<'_> {
    /// Begins a snapshot of the index. Returns the number of the next change.
    pub fn begin_snapshot(&self, snapshot: u64, limits: &Arc<Limits>) -> u64 {
        self.index.history.begin_snapshot(snapshot, limits)
    }

    /// Saves the previous entries for snapshots. This must be called before readers can see the
    /// changes.
    #[inline]
    fn record_history(&self, changes: &[EntryChange]) {
        if self.index.history.is_recording() {
            changes.iter().for_each(|change| self.index.history.record_change(*change));
        }
    }

    /// Returns whether the index has an entry that matches the tag bits of `hash` and points to
    /// `location`.
    #[inline]
    pub fn contains(&self, hash: KeyHash, location: Location) -> bool {
        self.index.holds(&self.guard, hash, location)
    }

    /// Inserts a key, which must not already be in the index.
    ///
    /// # Panics
    /// Panics if `location` is invalid, as do the other methods that modify the index.
    #[inline]
    pub fn insert(&mut self, hash: KeyHash, location: Location) {
        self.record_history(&[EntryChange { hash, old: None, new: Some(location) }]);
        self.insert_uncounted(hash, location);
        self.index.add_to_len(1);
    }

    /// Repoints a key from `old` to `new`, which holds a copy of the record. Returns `false` if no
    /// entry with the tag of `hash` points to `old`.
    #[inline]
    pub fn replace(&mut self, hash: KeyHash, old: Location, new: Location) -> bool {
        let tag = hash.tag();
        self.replace_entry(
            hash.table(),
            HashIndexEntry::new(tag, old),
            HashIndexEntry::new(tag, new),
        )
    }

    /// Removes the key whose record is at `location`. Returns `false` if no entry with the tag of
    /// `hash` points there.
    #[inline]
    pub fn remove(&mut self, hash: KeyHash, location: Location) -> bool {
        if self.index.history.is_recording() && self.contains(hash, location) {
            self.record_history(&[EntryChange { hash, old: Some(location), new: None }]);
        }
        self.remove_entry(hash.table(), HashIndexEntry::new(hash.tag(), location))
    }

    /// Replaces `old` with `new`. Returns `false` if `old` is not in the table.
    ///
    /// # Panics
    /// Panics if the tags differ.
    #[inline]
    pub fn replace_entry(
        &mut self,
        table: TableNumber,
        old: HashIndexEntry,
        new: HashIndexEntry,
    ) -> bool {
        self.index.table(table).replace(&self.guard, old, new)
    }

    /// Removes `entry`. Returns `false` if it is not in the table.
    pub fn remove_entry(&mut self, table: TableNumber, entry: HashIndexEntry) -> bool {
        let removed = self.remove_uncounted(table, entry);
        if removed {
            self.index.add_to_len(1_u64.wrapping_neg());
        }
        removed
    }

    /// Inserts, updates or removes the entry of one key.
    ///
    /// # Panics
    /// Panics if the `old` location is not in the index.
    #[inline]
    pub fn apply_change(&mut self, change: EntryChange) {
        self.record_history(&[change]);
        self.apply_to_table(change);
        self.index.add_to_len(change.key_count_delta());
    }

    /// Applies changes to distinct keys, so that readers see all of them atomically.
    ///
    /// # Panics
    /// Panics if an `old` location is not in the index.
    pub fn apply_changes_atomically(&mut self, changes: Vec<EntryChange>) {
        if changes.len() < 2 {
            return changes.into_iter().for_each(|change| self.apply_change(change));
        }
        // The thread stays pinned throughout the update, so that no old location is reused before
        // the overlay is withdrawn.
        self.record_history(&changes);
        let index = self.index;
        let guard = pin();
        let is_large = changes.len() >= MANY_CHANGES;
        index.publish(Overlay::new(changes, index.counted()), &guard);
        self.apply_overlay(&guard);
        drop(guard);
        if is_large {
            collect();
        }
    }

    /// Applies the changes in the published overlay to the tables, and then withdraws the overlay.
    fn apply_overlay(&mut self, guard: &Guard) {
        let index = self.index;
        let overlay = index.overlay.load(guard).expect("it was just published");
        overlay.changes().iter().for_each(|change| self.apply_to_table(*change));
        // A reader that sees the new key count also sees either the overlay or the updated tables.
        index.len.store(overlay.len(), Ordering::Release);
        index.overlay.clear(guard);
    }

    fn apply_to_table(&mut self, change: EntryChange) {
        let EntryChange { hash, old, new } = change;
        let is_made = match (old, new) {
            (Some(old), Some(new)) => self.replace(hash, old, new),
            (Some(old), None) => {
                self.remove_uncounted(hash.table(), HashIndexEntry::new(hash.tag(), old))
            }
            (None, Some(new)) => {
                self.insert_uncounted(hash, new);
                true
            }
            (None, None) => true,
        };
        assert!(is_made, "only the holder of the lock writes the index");
    }

    #[inline]
    fn insert_uncounted(&mut self, hash: KeyHash, location: Location) {
        let index = self.index;
        let number = hash.table();
        let counts = &mut self.counts[index.position(number)];
        let sizing = index.sizing(number);
        let entry = HashIndexEntry::new(hash.tag(), location);
        index.table(number).insert(counts, sizing, &mut self.guard, entry);
    }

    fn remove_uncounted(&mut self, table: TableNumber, entry: HashIndexEntry) -> bool {
        let index = self.index;
        let counts = &mut self.counts[index.position(table)];
        let sizing = index.sizing(table);
        index.table(table).remove(counts, sizing, &mut self.guard, entry)
    }
}
