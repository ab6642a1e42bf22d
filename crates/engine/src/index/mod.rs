//! The index maps the hash of a key to the [`Location`] of its newest record. It contains no keys.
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
//! | file | idea |
//! |---|---|
//! | [`hash`] | a key's hash: table and tag |
//! | [`entry`] | tag + location in 8 bytes |
//! | [`bucket`] | a cache line of slots, and when a search ends |
//! | [`lines`] | buckets in memory, each a cache line |
//! | [`array`](mod@array) | the buckets of a table at one size, searched from the tag's home on |
//! | [`table`] | an array that gives way to a larger or smaller one |
//! | [`overlay`] | changes of several keys that are seen at one moment |
//! | [`displaced`] | entries that were replaced without reading their records |
//! | [`history`] | former entries, for snapshots |
//! | [`marks`] | a small number for each key, which applications change |
//! | [`sizing`] | how large, so that a key costs 10 to 11 bytes whatever the number of keys |
//!
//! Different keys can have the same tag. So a search compares the key in each candidate record.
//!
//! # Concurrency
//! Readers pin and search without a lock, and never wait. Writers take turns with a mutex. A change
//! is either one store to one slot, or the publication of a new array. Replaced arrays are freed
//! when their readers have left ([`reclaim`](crate::reclaim)).
//!
//! Before several keys are changed together, an [`overlay`] with all changes is published. Readers
//! check it before the tables.
//!
//! An index with few keys would waste memory on 4096 tables. So the index of a keyspace other than
//! the default one is *small*: 64 numbers share a table.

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

use self::array::Array;
use self::displaced::DisplacedEntries;
pub use self::displaced::{Displaced, Pause};
pub use self::entry::Entry;
use self::hash::SHARED_BITS;
pub use self::hash::{HashSeed, KeyHash, TableNumber, Tag};
pub use self::history::Former;
use self::history::History;
pub use self::marks::MAX_MARK;
use self::overlay::Overlay;
pub use self::overlay::{EntryChange, Gate};
use self::sizing::Sizing;
use self::sync::{AtomicU64, Ordering};
use self::table::{Counts, Table};
use crate::ids::Location;
use crate::reclaim::{Guard, Published, collect, pin};
use crate::snapshots::Limits;

/// Number of changes from which an overlay is freed at once.
const MANY_CHANGES: usize = 64;

/// The index of a store.
///
/// # Invariants
/// * `tables` and the writer's `counts` have one element for each group of 2^`shared_bits`
///   [`TableNumber`]s.
/// * `len` is the sum of the live `counts` whenever no writer is at work.
/// * While `overlay` holds something, a writer makes its changes and no others.
pub struct Index {
    tables: Box<[Table]>,
    shared_bits: u32,
    overlay: Published<Overlay>,
    writer: Mutex<Box<[Counts]>>,
    len: AtomicU64,
    history: History,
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
    /// Number of tables.
    pub const TABLES: usize = TableNumber::COUNT;

    pub fn new() -> Index {
        Index::with_shared_tables(0)
    }

    /// An index that takes little memory while it has few keys.
    pub fn small() -> Index {
        Index::with_shared_tables(SHARED_BITS)
    }

    fn with_shared_tables(shared_bits: u32) -> Index {
        let tables = Self::TABLES >> shared_bits;
        Index {
            tables: (0..tables).map(|_| Table::new()).collect(),
            shared_bits,
            overlay: Published::empty(),
            writer: Mutex::new(vec![Counts::default(); tables].into()),
            len: AtomicU64::new(0),
            history: History::default(),
            displaced: DisplacedEntries::default(),
        }
    }

    /// The tables, each with the first of its numbers.
    pub fn tables(&self) -> impl ExactSizeIterator<Item = TableNumber> + use<> {
        TableNumber::all().step_by(1 << self.shared_bits)
    }

    /// The table after this one.
    pub fn table_after(&self, table: TableNumber) -> Option<TableNumber> {
        TableNumber::new((self.position(table) + 1) << self.shared_bits)
    }

    /// Finds the location of the record of a key. Calls `confirm` for each location whose tag
    /// matches `hash`, until it returns `Ok(true)`.
    ///
    /// # Errors
    /// The first error of `confirm`, unless it accepts another location.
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
            if overlay.hides_all() {
                return Ok(None);
            }
            let mut failure = None;
            for new in overlay.of(hash).filter_map(|change| change.new) {
                match confirm(new) {
                    Ok(true) => return Ok(Some(new)),
                    Ok(false) => {}
                    Err(error) => failure = failure.or(Some(error)),
                }
            }
            let mut has_hidden = false;
            let found = self.table(hash.table()).find(guard, hash.tag(), |location| {
                let is_hidden = overlay.hides(hash, location);
                has_hidden |= is_hidden;
                if is_hidden { Ok(false) } else { confirm(location) }
            });
            if let Ok(Some(_)) = found {
                return found;
            }
            // The hidden location is known to be the old record only while the overlay is
            // published. Afterwards another record may have its location.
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

    /// The newest records of all keys with this table and tag, nearly always one. Waits for a
    /// writer that changes several keys together.
    pub fn locations(&self, guard: &Guard, table: TableNumber, tag: Tag) -> Vec<Location> {
        // An overlay is searched by the whole hash. There is none while the writer's lock is held.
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
    pub fn touch(&self, guard: &Guard, hash: KeyHash) {
        self.table(hash.table()).touch(guard, hash.tag());
    }

    /// Whether the newest record of a key with the tag of `hash` is at `location`.
    #[inline]
    pub fn contains(&self, guard: &Guard, hash: KeyHash, location: Location) -> bool {
        let overlay = self.overlay.load(guard).filter(|overlay| overlay.is_visible());
        let known = overlay.and_then(|overlay| overlay.contains(hash, location));
        known.unwrap_or_else(|| self.holds(guard, hash, location))
    }

    fn holds(&self, guard: &Guard, hash: KeyHash, location: Location) -> bool {
        self.table(hash.table()).contains(guard, Entry::new(hash.tag(), location))
    }

    /// Waits for the current writer and locks the index for writing.
    pub fn writer(&self) -> IndexWriter<'_> {
        let counts = self.counts();
        IndexWriter { index: self, counts, guard: pin() }
    }

    /// The entry with this number, from 0. `None` if there are fewer entries. Visits every table.
    pub fn nth(&self, number: u64) -> Option<Entry> {
        let counts = self.counts();
        let mut rest = usize::try_from(number).ok()?;
        for table in self.tables() {
            let live = counts[self.position(table)].live();
            if rest < live {
                return self.table(table).entries(&pin()).nth(rest);
            }
            rest -= live;
        }
        None
    }

    /// Number of keys. While a writer changes a single key, the number before that change.
    pub fn len(&self) -> u64 {
        let guard = pin();
        let overlay = self.overlay.load(&guard).filter(|overlay| overlay.is_visible());
        overlay.map_or_else(|| self.counted(), Overlay::len)
    }

    /// Number of keys without those that an overlay adds.
    fn counted(&self) -> u64 {
        self.len.load(Ordering::Acquire)
    }

    /// Heap size in bytes, without memory that waits for its last reader. Visits every table.
    pub fn bytes(&self) -> u64 {
        let guard = pin();
        let arrays: usize = self.tables.iter().map(|table| table.bytes(&guard)).sum();
        let directory = self.tables.len() * (size_of::<Table>() + size_of::<Counts>());
        (arrays + directory) as u64
    }

    /// A consistent copy of one table, nearly sorted by tag. Writers wait meanwhile.
    pub fn entries(&self, table: TableNumber) -> Vec<Entry> {
        self.entries_under(&self.counts(), table)
    }

    fn entries_under(&self, counts: &[Counts], table: TableNumber) -> Vec<Entry> {
        let live = counts[self.position(table)].live();
        let mut entries = Vec::with_capacity(live);
        entries.extend(self.table(table).entries(&pin()));
        assert_eq!(entries.len(), live, "the count of entries is wrong");
        entries
    }

    /// What a snapshot that began before change `start` has for keys with `hash`. Call this after
    /// searching the tables, which are valid if nothing has changed.
    pub fn former(&self, start: u64, hash: KeyHash) -> Former {
        self.history.since(start, hash, self.position(hash.table()))
    }

    /// The entries of a table for a snapshot that began before change `start`. Those of changed keys
    /// may be newer. Also returns the hash and a record of each changed key. Writers wait meanwhile.
    pub fn former_entries(
        &self,
        start: u64,
        table: TableNumber,
    ) -> (Vec<Entry>, Vec<(KeyHash, Location)>) {
        let _counts = self.counts();
        let next = self.table_after(table).map(KeyHash::first_in);
        let hashes = (KeyHash::first_in(table), next);
        let (cleared, changes) = self.history.table_since(start, self.position(table), hashes);
        let entries = || self.table(table).entries(&pin()).collect();
        (cleared.unwrap_or_else(entries), changes)
    }

    /// Whether a key has changed since change `start`, after which a snapshot began that still exists.
    pub fn has_changed_since(&self, start: u64) -> bool {
        self.history.has_changed_since(start)
    }

    /// Ends a snapshot. Then [`free_history`](Index::free_history) frees what only it needed.
    pub fn end_snapshot(&self, snapshot: u64) {
        self.history.end(snapshot);
    }

    /// Frees up to `most` former entries that no snapshot needs. Returns whether there may be more.
    pub fn free_history(&self, most: usize) -> bool {
        self.history.free(most)
    }

    /// Builds a table for [`restore`](Self::restore). Fastest in the order of
    /// [`entries`](Self::entries).
    pub fn build_table(
        &self,
        table: TableNumber,
        entries: impl ExactSizeIterator<Item = Entry>,
    ) -> BuiltTable {
        BuiltTable {
            table,
            count: entries.len(),
            array: Table::array_of(self.sizing(table), entries),
        }
    }

    /// Fills an empty table, for example from a checkpoint. Several tables can be restored at the
    /// same time.
    ///
    /// Build all tables first, because this allocates a small block. Between the arrays, such blocks
    /// keep the allocator from joining their holes when the tables grow.
    ///
    /// # Panics
    /// If the table has entries.
    pub fn restore(&self, BuiltTable { table, count, array }: BuiltTable) {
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
    fn sizing(&self, table: TableNumber) -> Sizing {
        Sizing::of(table.first_of(self.shared_bits))
    }

    fn counts(&self) -> MutexGuard<'_, Box<[Counts]>> {
        self.writer.lock().expect("no writer broke an invariant of the index")
    }

    /// Called only by the writer, as it loads and stores in two steps.
    fn add_to_len(&self, change: u64) {
        self.len.store(self.counted().wrapping_add(change), Ordering::Release);
    }

    fn publish(&self, overlay: Overlay, guard: &Guard) {
        debug_assert!(self.overlay.load(guard).is_none(), "an index has at most one overlay");
        self.overlay.replace(Some(overlay), guard);
    }
}

/// A table that is not in its index yet.
pub struct BuiltTable {
    table: TableNumber,
    count: usize,
    array: Option<Array>,
}

/// The entries of an index before it was cleared.
pub struct Cleared<'g> {
    arrays: Vec<&'g Array>,
    displaced: Vec<Entry>,
}

impl<'g> Cleared<'g> {
    pub fn into_entries(self) -> impl Iterator<Item = Entry> + 'g {
        self.arrays.into_iter().flat_map(|array| array.entries()).chain(self.displaced)
    }
}

/// Applies changes of different keys to several indexes. Readers see all of them at the same
/// moment.
///
/// # Panics
/// If an `old` location is not in its index.
pub fn change_together(indexes: &mut [(&mut IndexWriter<'_>, Vec<EntryChange>)]) {
    if let [(index, changes)] = indexes {
        return index.change_together(std::mem::take(changes));
    }
    change_behind(&Gate::default(), indexes);
}

/// As [`change_together`], and at the same moment as everything else that is behind `gate`, which
/// this opens.
///
/// # Panics
/// As [`change_together`].
pub fn change_behind(gate: &Gate, indexes: &mut [(&mut IndexWriter<'_>, Vec<EntryChange>)]) {
    let guard = pin();
    let mut count = 0;
    for (writer, changes) in indexes.iter_mut() {
        writer.note_all(changes);
        count += changes.len();
        let overlay = Overlay::new(std::mem::take(changes), writer.index.counted());
        writer.index.publish(overlay.behind(gate), &guard);
    }
    gate.open();
    indexes.iter_mut().for_each(|(writer, _)| writer.make_published(&guard));
    drop(guard);
    if count >= MANY_CHANGES {
        collect();
    }
}

/// The lock for writing to an [`Index`]. Readers are not blocked.
pub struct IndexWriter<'a> {
    index: &'a Index,
    counts: MutexGuard<'a, Box<[Counts]>>,
    guard: Guard,
}

impl<'a> IndexWriter<'a> {
    /// Removes all keys. Readers see that at one moment.
    pub fn clear<'g>(&mut self, guard: &'g Guard) -> Cleared<'g>
    where
        'a: 'g,
    {
        let index = self.index;
        if index.history.is_used() {
            let entries = |table: &Table| table.entries(guard).collect();
            index.history.note_cleared(index.tables.iter().map(entries).collect());
        }
        index.publish(Overlay::of_nothing(), guard);
        let tables = index.tables.iter().zip(self.counts.iter_mut());
        let arrays = tables.filter_map(|(table, counts)| table.clear(counts, guard)).collect();
        let displaced = index.displaced.clear();
        index.len.store(0, Ordering::Release);
        index.overlay.withdraw(guard);
        Cleared { arrays, displaced }
    }
}

impl IndexWriter<'_> {
    /// Begins a snapshot of the index. Returns the number of the next change.
    pub fn begin_snapshot(&self, snapshot: u64, limits: &Arc<Limits>) -> u64 {
        self.index.history.begin(snapshot, limits)
    }

    /// Keeps the former entries for snapshots. Called before readers can see the changes.
    #[inline]
    fn note_all(&self, changes: &[EntryChange]) {
        if self.index.history.is_used() {
            changes.iter().for_each(|change| self.index.history.note(*change));
        }
    }

    /// Whether the newest record of a key with the tag of `hash` is at `location`.
    #[inline]
    pub fn contains(&self, hash: KeyHash, location: Location) -> bool {
        self.index.holds(&self.guard, hash, location)
    }

    /// Adds a key that is not in the index, with its hash and the location of its record.
    ///
    /// # Panics
    /// If `location` is invalid. The same holds for the other changes.
    #[inline]
    pub fn insert(&mut self, hash: KeyHash, location: Location) {
        self.note_all(&[EntryChange { hash, old: None, new: Some(location) }]);
        self.insert_uncounted(hash, location);
        self.index.add_to_len(1);
    }

    /// Replaces location `old` by `new`, which has a copy of the record. False if no key with the tag
    /// of `hash` is at `old`.
    #[inline]
    pub fn replace(&mut self, hash: KeyHash, old: Location, new: Location) -> bool {
        let tag = hash.tag();
        self.replace_entry(hash.table(), Entry::new(tag, old), Entry::new(tag, new))
    }

    /// Removes the key at `location`. False if no key with the tag of `hash` is there.
    #[inline]
    pub fn remove(&mut self, hash: KeyHash, location: Location) -> bool {
        if self.index.history.is_used() && self.contains(hash, location) {
            self.note_all(&[EntryChange { hash, old: Some(location), new: None }]);
        }
        self.remove_entry(hash.table(), Entry::new(hash.tag(), location))
    }

    /// Replaces `old` by `new`. False if `old` is not in the table.
    ///
    /// # Panics
    /// If the tags differ.
    #[inline]
    pub fn replace_entry(&mut self, table: TableNumber, old: Entry, new: Entry) -> bool {
        self.index.table(table).replace(&self.guard, old, new)
    }

    /// Removes `entry`. False if it is not in the table.
    pub fn remove_entry(&mut self, table: TableNumber, entry: Entry) -> bool {
        let removed = self.remove_uncounted(table, entry);
        if removed {
            self.index.add_to_len(1_u64.wrapping_neg());
        }
        removed
    }

    /// Applies one change.
    ///
    /// # Panics
    /// If the `old` location is not in the index.
    #[inline]
    pub fn change(&mut self, change: EntryChange) {
        self.note_all(&[change]);
        self.make(change);
        self.index.add_to_len(change.added());
    }

    /// Applies changes of different keys. Readers see all of them at the same moment.
    ///
    /// # Panics
    /// If an `old` location is not in the index.
    pub fn change_together(&mut self, changes: Vec<EntryChange>) {
        if changes.len() < 2 {
            return changes.into_iter().for_each(|change| self.change(change));
        }
        // Pinned throughout, so that no other record gets an old location before the overlay is
        // withdrawn.
        self.note_all(&changes);
        let index = self.index;
        let guard = pin();
        let is_large = changes.len() >= MANY_CHANGES;
        index.publish(Overlay::new(changes, index.counted()), &guard);
        self.make_published(&guard);
        drop(guard);
        if is_large {
            collect();
        }
    }

    /// Makes the changes of the published overlay, and withdraws it.
    fn make_published(&mut self, guard: &Guard) {
        let index = self.index;
        let overlay = index.overlay.load(guard).expect("it was just published");
        overlay.changes().iter().for_each(|change| self.make(*change));
        // A reader that sees the new number sees the overlay, or the changes themselves.
        index.len.store(overlay.len(), Ordering::Release);
        index.overlay.withdraw(guard);
    }

    fn make(&mut self, change: EntryChange) {
        let EntryChange { hash, old, new } = change;
        let is_made = match (old, new) {
            (Some(old), Some(new)) => self.replace(hash, old, new),
            (Some(old), None) => self.remove_uncounted(hash.table(), Entry::new(hash.tag(), old)),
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
        let entry = Entry::new(hash.tag(), location);
        index.table(number).insert(counts, sizing, &mut self.guard, entry);
    }

    fn remove_uncounted(&mut self, table: TableNumber, entry: Entry) -> bool {
        let index = self.index;
        let counts = &mut self.counts[index.position(table)];
        let sizing = index.sizing(table);
        index.table(table).remove(counts, sizing, &mut self.guard, entry)
    }
}
