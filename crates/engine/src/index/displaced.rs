//! Index entries that a blind write has replaced without reading their records.
//!
//! A matching tag almost always means a matching key, but only the record can prove it. To avoid
//! that disk read, a write may take over the slot and set the old entry aside as *displaced*. The
//! record is verified later, and its entry is restored if it turns out to belong to another key.
//!
//! ```text
//!                    table                           displaced entries
//!  before            tag ─▶ old record
//!  after setting K   tag ─▶ new record               old record (key unknown), displaced by K
//!  old key is K      tag ─▶ new record               none: the entry is discarded (usual case)
//!  old key differs   tag ─▶ new record, old record   none: the entry is restored
//! ```
//!
//! # Invariants
//! - A displaced record is the newest one for its key, unless that is the key that displaced it. A
//!   lookup of any other key must therefore consider the entry, and a lookup of the displacing key
//!   must not.
//! - A displaced entry is never modified. A writer restores it before changing its key.
//! - An entry that moves between a table and the displaced list is added to one before it is
//!   removed from the other, both under the writer lock.
//! - [`Index::len`] and [`Index::entries`] omit displaced entries.
//! - Nothing is displaced while a snapshot or a [`DisplacementPauseGuard`] exists. Restoring an entry
//!   changes no key, so it is not recorded in the snapshot history.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use super::{HashIndexEntry, Index, IndexWriter, KeyHash, TableNumber, Tag};
use crate::ids::Location;
use crate::reclaim::Guard;

/// An index entry that a write replaced without checking that it belongs to the same key.
#[derive(Clone, Debug)]
pub struct DisplacedEntry {
    pub entry: HashIndexEntry,
    /// The key of the write that replaced this index entry.
    pub by: Box<[u8]>,
}

impl DisplacedEntry {
    /// Estimates the memory, in bytes, needed to keep an old index entry that a write of `key` has
    /// replaced without reading its record.
    pub fn estimated_memory(key: &[u8]) -> u64 {
        56 + key.len() as u64
    }
}

/// The displaced entries of one table, meaning those that a write replaced without reading their
/// records. It maps each entry, packed into a `u64`, to the key whose write displaced it.
type List = BTreeMap<u64, Box<[u8]>>;

/// The index entries that writes have replaced without first reading the records that the entries
/// point to. Such an entry may belong to a different key with the same hash, so it is kept until it
/// has been verified.
#[derive(Default)]
pub(super) struct DisplacedEntries {
    /// One list of replaced but unverified entries for each hash table. The lists are allocated on
    /// first use.
    lists: OnceLock<Lists>,
    count: AtomicU64,
    /// Total number of replaced entries that were moved back into their hash tables, because they
    /// turned out to belong to a different key with the same hash.
    restored: AtomicU64,
    pauses: AtomicU64,
}

struct Lists {
    by_table: Box<[Mutex<List>]>,
    /// Bytes of memory used to keep replaced index entries until they have been checked for hash
    /// collisions. The counter is shared by all indexes of the store.
    bytes: Arc<AtomicU64>,
}

impl DisplacedEntries {
    fn list(&self, position: usize) -> Option<MutexGuard<'_, List>> {
        Some(self.lists.get()?.by_table[position].lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Updates the count and memory usage after an entry displaced by `key` has been removed from
    /// its list.
    fn subtract(&self, key: &[u8]) {
        self.count.fetch_sub(1, Ordering::SeqCst);
        if let Some(lists) = self.lists.get() {
            lists.bytes.fetch_sub(DisplacedEntry::estimated_memory(key), Ordering::Relaxed);
        }
    }

    /// Removes all entries, and returns them.
    pub(super) fn clear(&self) -> Vec<HashIndexEntry> {
        let mut entries = Vec::new();
        for list in self.lists.get().into_iter().flat_map(|lists| &lists.by_table) {
            let list = std::mem::take(&mut *list.lock().unwrap_or_else(PoisonError::into_inner));
            for (bits, key) in list {
                entries.push(entry_of(bits));
                self.subtract(&key);
            }
        }
        entries
    }
}

fn entry_of(bits: u64) -> HashIndexEntry {
    HashIndexEntry::from_bits(bits).expect("they are the bits of an entry")
}

fn with_tag(list: &List, tag: Tag) -> impl Iterator<Item = (HashIndexEntry, &[u8])> {
    let entries = list.range(tag.bits() << Location::BITS..);
    let entries = entries.map(|(bits, key)| (entry_of(*bits), &**key));
    entries.take_while(move |(entry, _)| entry.tag() == tag)
}

/// A guard that prevents writes from replacing index entries without first checking their keys.
#[must_use]
pub struct DisplacementPauseGuard<'a>(&'a AtomicU64);

impl Drop for DisplacementPauseGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Reads that include displaced entries, which writes replaced without reading their records.
impl Index {
    /// Looks up `key` like [`find`](Index::find), but also finds the key if its entry has been
    /// displaced, that is, replaced by a write to a different key with the same hash.
    #[inline(always)]
    pub fn find_key<E>(
        &self,
        guard: &Guard,
        hash: KeyHash,
        key: &[u8],
        mut confirm: impl FnMut(Location) -> Result<bool, E>,
    ) -> Result<Option<Location>, E> {
        loop {
            let restored = self.restored_entry_count();
            let found = self.find(guard, hash, &mut confirm);
            if matches!(found, Ok(Some(_))) || self.was_complete_since(restored) {
                return found;
            }
            let displaced = self.find_displaced(guard, hash, key, &mut confirm);
            if let Ok(Some(_)) = displaced {
                return displaced;
            }
            // Retry if any entry was restored concurrently, because it may have moved to the table
            // between the two searches.
            if self.restored_entry_count() == restored {
                return found.and(displaced);
            }
        }
    }

    #[cold]
    fn find_displaced<E>(
        &self,
        guard: &Guard,
        hash: KeyHash,
        key: &[u8],
        confirm: &mut dyn FnMut(Location) -> Result<bool, E>,
    ) -> Result<Option<Location>, E> {
        let mut found = Ok(None);
        if self.overlay.load(guard).is_some_and(|overlay| overlay.hides_all_entries()) {
            return found;
        }
        for location in self.displaced_by_others(hash, key) {
            match confirm(location) {
                Ok(true) => return Ok(Some(location)),
                Ok(false) => {}
                Err(error) => found = found.and(Err(error)),
            }
        }
        found
    }

    /// Returns the record locations of index entries that may belong to `key`, but were replaced by
    /// a write to a different key with the same hash.
    fn displaced_by_others(&self, hash: KeyHash, key: &[u8]) -> Vec<Location> {
        let list = self.displaced.list(self.position(hash.table()));
        let entries = list.iter().flat_map(|list| with_tag(list, hash.tag()));
        entries.filter(|(_, by)| *by != key).map(|(entry, _)| entry.location()).collect()
    }

    /// Returns whether `location` holds the newest record of `key`, without reading any record.
    #[inline]
    pub fn contains_key(
        &self,
        guard: &Guard,
        hash: KeyHash,
        key: &[u8],
        location: Location,
    ) -> bool {
        let restored = self.restored_entry_count();
        self.contains(guard, hash, location)
            || !self.was_complete_since(restored)
                && self.find_key(guard, hash, key, |it| Ok::<_, ()>(it == location))
                    == Ok(Some(location))
    }

    /// Returns the next table that contains regular or displaced entries. In a small store, this
    /// skips nearly all tables.
    pub fn next_nonempty_table(&self, table: TableNumber) -> Option<TableNumber> {
        let counts = self.counts();
        let has_displaced =
            |position| self.displaced.list(position).is_some_and(|list| !list.is_empty());
        let is_used =
            |position: &usize| counts[*position].live_entry_count() > 0 || has_displaced(*position);
        let position = (self.position(table) + 1..counts.len()).find(is_used)?;
        TableNumber::new(position << self.shared_bits)
    }

    /// Returns a consistent copy of a table as two lists. The first contains its
    /// [`entries`](Index::entries), followed by its displaced entries (those that writes replaced
    /// without reading their records). The second contains only the displaced entries, sorted by
    /// tag.
    pub fn entries_including_displaced(
        &self,
        table: TableNumber,
    ) -> (Vec<HashIndexEntry>, Vec<DisplacedEntry>) {
        let counts = self.counts();
        let mut entries = self.entries_under(&counts, table);
        let list = self.displaced.list(self.position(table));
        let displaced: Vec<_> = (list.iter().flat_map(|list| list.iter()))
            .map(|(bits, by)| DisplacedEntry { entry: entry_of(*bits), by: by.clone() })
            .collect();
        entries.extend(displaced.iter().map(|displaced| displaced.entry));
        (entries, displaced)
    }

    /// Returns the [`locations`](Index::locations) for a tag, including displaced ones. As in
    /// [`entries_including_displaced`](Index::entries_including_displaced), the displaced entries
    /// are also returned separately.
    pub fn locations_including_displaced(
        &self,
        guard: &Guard,
        table: TableNumber,
        tag: Tag,
    ) -> (Vec<Location>, Vec<DisplacedEntry>) {
        let restored = self.restored_entry_count();
        let locations = self.locations(guard, table, tag);
        if self.was_complete_since(restored) {
            return (locations, Vec::new());
        }
        let _counts = self.counts();
        let mut locations = self.locations(guard, table, tag);
        let list = self.displaced.list(self.position(table));
        let entries = list.iter().flat_map(|list| with_tag(list, tag));
        let displaced: Vec<_> =
            entries.map(|(entry, by)| DisplacedEntry { entry, by: by.into() }).collect();
        locations.extend(displaced.iter().map(|displaced| displaced.entry.location()));
        (locations, displaced)
    }

    /// Returns the exact number of keys, or `None` while some entries that writes have replaced
    /// still need to be checked for hash collisions.
    pub fn exact_len(&self) -> Option<u64> {
        let restored = self.restored_entry_count();
        let len = self.len();
        self.was_complete_since(restored).then_some(len)
    }

    /// Returns how many index entries have been restored after being replaced by a write to a
    /// different key with the same hash.
    #[inline]
    pub fn restored_entry_count(&self) -> u64 {
        self.displaced.restored.load(Ordering::SeqCst)
    }

    /// Returns whether the hash tables have contained every key since an earlier call to
    /// [`restored_entry_count`](Index::restored_entry_count). Pass the result of that call as
    /// `restored`. A key can be temporarily missing if a write to a colliding key has replaced its
    /// entry.
    #[inline]
    fn was_complete_since(&self, restored: u64) -> bool {
        // The order of these loads matters, because restoring an entry increments the restore
        // counter before it decrements `count`.
        self.displaced.count.load(Ordering::SeqCst) == 0 && self.restored_entry_count() == restored
    }
}

/// Methods for displacing index entries (replacing them without reading their records) and for
/// verifying those replacements later.
impl Index {
    /// If a write of `key` may replace an index entry without reading that entry's record, returns
    /// the record's location. This is allowed only if no other entry matches the key's hash. The
    /// result is only a hint unless the caller holds the writer lock.
    pub fn displaceable_location(
        &self,
        guard: &Guard,
        hash: KeyHash,
        key: &[u8],
    ) -> Option<Location> {
        if self.history.is_recording() || self.displaced.pauses.load(Ordering::SeqCst) > 0 {
            return None;
        }
        let mut first = None;
        let is_second = |location| Ok::<_, ()>(first.replace(location).is_some());
        let has_two = self.table(hash.table()).find(guard, hash.tag(), is_second) != Ok(None);
        first.filter(|_| !has_two && self.displaced_by_others(hash, key).is_empty())
    }

    /// Prevents writes from replacing index entries without checking their keys, until the guard is
    /// dropped. A write that is already in progress is not affected.
    pub fn pause_displacement(&self) -> DisplacementPauseGuard<'_> {
        self.displaced.pauses.fetch_add(1, Ordering::SeqCst);
        DisplacementPauseGuard(&self.displaced.pauses)
    }

    /// Waits for the current writer, and then calls `visit` for each entry that a write has
    /// replaced without reading its record.
    pub fn for_each_displaced_entry(&self, mut visit: impl FnMut(TableNumber, HashIndexEntry)) {
        drop(self.counts());
        if self.displaced.count.load(Ordering::SeqCst) == 0 {
            return;
        }
        for table in self.tables() {
            let list = self.displaced.list(self.position(table));
            list.iter().flat_map(|list| list.keys()).for_each(|bits| visit(table, entry_of(*bits)));
        }
    }

    /// Looks for `entry` among the index entries that writes have replaced without reading their
    /// records. If it is found, returns it together with the key of the write that replaced it.
    pub fn find_displaced_entry(
        &self,
        table: TableNumber,
        entry: HashIndexEntry,
    ) -> Option<DisplacedEntry> {
        let by = self.displaced.list(self.position(table))?.get(&entry.to_bits())?.clone();
        Some(DisplacedEntry { entry, by })
    }

    /// Discards a replaced index entry once its record is confirmed to be an old version of the
    /// written key, rather than a hash collision. Returns `false` if the entry was already gone.
    pub fn discard_displaced_entry(&self, table: TableNumber, displaced: &DisplacedEntry) -> bool {
        let Some(mut list) = self.displaced.list(self.position(table)) else { return false };
        list.remove(&displaced.entry.to_bits()).inspect(|by| self.displaced.subtract(by)).is_some()
    }
}

impl IndexWriter<'_> {
    /// Saves an index entry that the caller is about to replace. The caller has not read the
    /// entry's record, so the entry may turn out to belong to another key, in which case it is
    /// restored. `location` must come from [`displaceable_location`](Index::displaceable_location).
    /// The memory used is added to `bytes`.
    pub fn save_displaced_entry(
        &self,
        hash: KeyHash,
        key: &[u8],
        location: Location,
        bytes: &Arc<AtomicU64>,
    ) {
        let index = self.index;
        let displaced = &self.index.displaced;
        displaced.lists.get_or_init(|| {
            let by_table = index.tables.iter().map(|_| Mutex::default()).collect();
            Lists { by_table, bytes: Arc::clone(bytes) }
        });
        bytes.fetch_add(DisplacedEntry::estimated_memory(key), Ordering::Relaxed);
        displaced.count.fetch_add(1, Ordering::SeqCst);
        let mut list = displaced.list(index.position(hash.table())).expect("it was just created");
        let earlier = list.insert(HashIndexEntry::new(hash.tag(), location).to_bits(), key.into());
        assert!(earlier.is_none(), "an entry is in the table or displaced, not both");
    }

    /// Moves the entry of `key` back to its table, if it was replaced by a write to another key
    /// with the same hash. The record at `location` must belong to `key`.
    #[inline]
    pub fn restore_key(&mut self, hash: KeyHash, key: &[u8], location: Location) {
        if self.index.displaced.count.load(Ordering::SeqCst) > 0 {
            self.restore_if(hash.table(), HashIndexEntry::new(hash.tag(), location), |by| {
                by != key
            });
        }
    }

    /// Moves a displaced entry back into its hash table. This is needed when the entry was replaced
    /// because of a hash collision, and really belongs to a different key.
    pub fn restore(&mut self, table: TableNumber, displaced: &DisplacedEntry) {
        // Check that the entry is still displaced by the same key. In the meantime, it may have
        // been restored and then displaced again by a write to the key that it belongs to.
        self.restore_if(table, displaced.entry, |by| *by == *displaced.by);
    }

    fn restore_if(
        &mut self,
        table: TableNumber,
        entry: HashIndexEntry,
        accept: impl Fn(&[u8]) -> bool,
    ) {
        let index = self.index;
        let position = self.index.position(table);
        let Some(mut list) = index.displaced.list(position) else { return };
        if !list.get(&entry.to_bits()).is_some_and(|by| accept(by)) {
            return;
        }
        let sizing = index.sizing(table);
        index.table(table).insert(&mut self.counts[position], sizing, &mut self.guard, entry);
        index.add_to_len(1);
        index.displaced.restored.fetch_add(1, Ordering::SeqCst);
        list.remove(&entry.to_bits()).inspect(|by| index.displaced.subtract(by));
    }

    /// Returns whether any snapshot of the index exists.
    pub fn has_snapshots(&self) -> bool {
        self.index.history.is_recording()
    }

    /// Returns whether `location` holds the newest record of `key`. See [`Index::contains_key`].
    pub fn contains_key(&self, hash: KeyHash, key: &[u8], location: Location) -> bool {
        self.index.contains_key(&self.guard, hash, key, location)
    }
}
