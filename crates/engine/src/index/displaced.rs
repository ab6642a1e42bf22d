//! Entries that a blind write has replaced without reading their records.
//!
//! ```text
//!             table                 displaced
//!  before     tag ─▶ record ?
//!  set K      tag ─▶ new record     record ? by K
//!  verified   tag ─▶ new record                       the record was K's: nearly always
//!     or      tag ─▶ new record, record of V          another key's: its entry is restored
//! ```
//!
//! # Invariants
//! * A displaced record is the newest one of its key, unless that is the key that displaced it. So a
//!   search for any other key must look here, and a search for that key must not.
//! * A displaced entry never changes. A writer restores it before it changes its key.
//! * An entry is added to its new place before it leaves the old one, both under the writer's lock.
//! * [`Index::len`] and [`Index::entries`] omit displaced entries.
//! * Nothing is displaced during a snapshot or a [`Pause`]. A restoration changes no key, so
//!   snapshots get no note of it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use super::{Entry, Index, IndexWriter, KeyHash, TableNumber, Tag};
use crate::ids::Location;
use crate::reclaim::Guard;

/// An entry whose record was not read.
#[derive(Clone, Debug)]
pub struct Displaced {
    pub entry: Entry,
    /// The key that was written.
    pub by: Box<[u8]>,
}

impl Displaced {
    /// Approximate memory in bytes of an entry that `key` displaces.
    pub fn bytes(key: &[u8]) -> u64 {
        56 + key.len() as u64
    }
}

/// The displaced entries of a table, by their bits, with the keys that displaced them.
type List = BTreeMap<u64, Box<[u8]>>;

/// The displaced entries of an index.
#[derive(Default)]
pub(super) struct DisplacedEntries {
    /// Created when the first entry is displaced.
    lists: OnceLock<Lists>,
    count: AtomicU64,
    /// Number of entries that were ever restored.
    restored: AtomicU64,
    pauses: AtomicU64,
}

struct Lists {
    by_table: Box<[Mutex<List>]>,
    /// Memory in bytes of the displaced entries of all indexes of the store.
    bytes: Arc<AtomicU64>,
}

impl DisplacedEntries {
    fn list(&self, position: usize) -> Option<MutexGuard<'_, List>> {
        Some(self.lists.get()?.by_table[position].lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Counts an entry that has left its list.
    fn subtract(&self, key: &[u8]) {
        self.count.fetch_sub(1, Ordering::SeqCst);
        if let Some(lists) = self.lists.get() {
            lists.bytes.fetch_sub(Displaced::bytes(key), Ordering::Relaxed);
        }
    }

    /// Removes all entries, and returns them.
    pub(super) fn clear(&self) -> Vec<Entry> {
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

fn entry_of(bits: u64) -> Entry {
    Entry::from_bits(bits).expect("they are the bits of an entry")
}

fn with_tag(list: &List, tag: Tag) -> impl Iterator<Item = (Entry, &[u8])> {
    let entries = list.range(tag.bits() << Location::BITS..);
    let entries = entries.map(|(bits, key)| (entry_of(*bits), &**key));
    entries.take_while(move |(entry, _)| entry.tag() == tag)
}

/// Nothing is displaced in an index while this exists.
#[must_use]
pub struct Pause<'a>(&'a AtomicU64);

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Reads that include displaced entries.
impl Index {
    /// As [`find`](Index::find), but also finds `key` if another key has displaced its entry.
    #[inline(always)]
    pub fn find_key<E>(
        &self,
        guard: &Guard,
        hash: KeyHash,
        key: &[u8],
        mut confirm: impl FnMut(Location) -> Result<bool, E>,
    ) -> Result<Option<Location>, E> {
        loop {
            let restored = self.restored();
            let found = self.find(guard, hash, &mut confirm);
            if matches!(found, Ok(Some(_))) || self.was_complete_since(restored) {
                return found;
            }
            let displaced = self.find_displaced(guard, hash, key, &mut confirm);
            if let Ok(Some(_)) = displaced {
                return displaced;
            }
            // Otherwise the entry may have moved to the table between the two searches.
            if self.restored() == restored {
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
        if self.overlay.load(guard).is_some_and(|overlay| overlay.hides_all()) {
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

    /// The locations with the tag of `hash` that other keys than `key` have displaced.
    fn displaced_by_others(&self, hash: KeyHash, key: &[u8]) -> Vec<Location> {
        let list = self.displaced.list(self.position(hash.table()));
        let entries = list.iter().flat_map(|list| with_tag(list, hash.tag()));
        entries.filter(|(_, by)| *by != key).map(|(entry, _)| entry.location()).collect()
    }

    /// Whether the record of `key` at `location` is its newest one. Reads no record.
    #[inline]
    pub fn contains_key(
        &self,
        guard: &Guard,
        hash: KeyHash,
        key: &[u8],
        location: Location,
    ) -> bool {
        let restored = self.restored();
        self.contains(guard, hash, location)
            || !self.was_complete_since(restored)
                && self.find_key(guard, hash, key, |it| Ok::<_, ()>(it == location))
                    == Ok(Some(location))
    }

    /// The next table that has entries now, displaced or not. In a small store, nearly all are empty.
    pub fn used_table_after(&self, table: TableNumber) -> Option<TableNumber> {
        let counts = self.counts();
        let has_displaced =
            |position| self.displaced.list(position).is_some_and(|list| !list.is_empty());
        let is_used = |position: &usize| counts[*position].live() > 0 || has_displaced(*position);
        let position = (self.position(table) + 1..counts.len()).find(is_used)?;
        TableNumber::new(position << self.shared_bits)
    }

    /// As [`entries`](Index::entries), followed by the displaced entries of the same moment. These
    /// are also returned separately, sorted by tag.
    pub fn entries_with_displaced(&self, table: TableNumber) -> (Vec<Entry>, Vec<Displaced>) {
        let counts = self.counts();
        let mut entries = self.entries_under(&counts, table);
        let list = self.displaced.list(self.position(table));
        let displaced: Vec<_> = (list.iter().flat_map(|list| list.iter()))
            .map(|(bits, by)| Displaced { entry: entry_of(*bits), by: by.clone() })
            .collect();
        entries.extend(displaced.iter().map(|displaced| displaced.entry));
        (entries, displaced)
    }

    /// As [`entries_with_displaced`](Index::entries_with_displaced), for
    /// [`locations`](Index::locations).
    pub fn locations_with_displaced(
        &self,
        guard: &Guard,
        table: TableNumber,
        tag: Tag,
    ) -> (Vec<Location>, Vec<Displaced>) {
        let restored = self.restored();
        let locations = self.locations(guard, table, tag);
        if self.was_complete_since(restored) {
            return (locations, Vec::new());
        }
        let _counts = self.counts();
        let mut locations = self.locations(guard, table, tag);
        let list = self.displaced.list(self.position(table));
        let entries = list.iter().flat_map(|list| with_tag(list, tag));
        let displaced: Vec<_> =
            entries.map(|(entry, by)| Displaced { entry, by: by.into() }).collect();
        locations.extend(displaced.iter().map(|displaced| displaced.entry.location()));
        (locations, displaced)
    }

    /// Number of keys. `None` if it depends on displaced entries.
    pub fn exact_len(&self) -> Option<u64> {
        let restored = self.restored();
        let len = self.len();
        self.was_complete_since(restored).then_some(len)
    }

    /// Number of displaced entries that were ever restored.
    #[inline]
    pub fn restored(&self) -> u64 {
        self.displaced.restored.load(Ordering::SeqCst)
    }

    /// Whether the tables had all keys since [`restored`](Index::restored) returned this number.
    #[inline]
    fn was_complete_since(&self, restored: u64) -> bool {
        // In this order: a restoration is counted before its entry leaves the count.
        self.displaced.count.load(Ordering::SeqCst) == 0 && self.restored() == restored
    }
}

/// Displacing and verifying.
impl Index {
    /// The location that a write of `key` may displace: the only one that a search would read. This
    /// is a hint, unless the caller holds the writer's lock.
    pub fn displaceable(&self, guard: &Guard, hash: KeyHash, key: &[u8]) -> Option<Location> {
        if self.history.is_used() || self.displaced.pauses.load(Ordering::SeqCst) > 0 {
            return None;
        }
        let mut first = None;
        let is_second = |location| Ok::<_, ()>(first.replace(location).is_some());
        let has_two = self.table(hash.table()).find(guard, hash.tag(), is_second) != Ok(None);
        first.filter(|_| !has_two && self.displaced_by_others(hash, key).is_empty())
    }

    /// Stops displacing. A writer that is at work may still displace entries.
    pub fn pause(&self) -> Pause<'_> {
        self.displaced.pauses.fetch_add(1, Ordering::SeqCst);
        Pause(&self.displaced.pauses)
    }

    /// Waits for the current writer. Then passes each displaced entry to `show`.
    pub fn each_displaced(&self, mut show: impl FnMut(TableNumber, Entry)) {
        drop(self.counts());
        if self.displaced.count.load(Ordering::SeqCst) == 0 {
            return;
        }
        for table in self.tables() {
            let list = self.displaced.list(self.position(table));
            list.iter().flat_map(|list| list.keys()).for_each(|bits| show(table, entry_of(*bits)));
        }
    }

    /// The entry with the key that displaced it. `None` if it is not displaced.
    pub fn displaced(&self, table: TableNumber, entry: Entry) -> Option<Displaced> {
        let by = self.displaced.list(self.position(table))?.get(&entry.to_bits())?.clone();
        Some(Displaced { entry, by })
    }

    /// Forgets an entry whose record has the key that displaced it. False if it was forgotten before.
    pub fn forget_displaced(&self, table: TableNumber, displaced: &Displaced) -> bool {
        let Some(mut list) = self.displaced.list(self.position(table)) else { return false };
        list.remove(&displaced.entry.to_bits()).inspect(|by| self.displaced.subtract(by)).is_some()
    }
}

impl IndexWriter<'_> {
    /// Keeps the entry of the [`displaceable`](Index::displaceable) `location`, which the caller is
    /// about to replace. Adds its memory to `bytes`.
    pub fn displace(&self, hash: KeyHash, key: &[u8], location: Location, bytes: &Arc<AtomicU64>) {
        let index = self.index;
        let displaced = &self.index.displaced;
        displaced.lists.get_or_init(|| {
            let by_table = index.tables.iter().map(|_| Mutex::default()).collect();
            Lists { by_table, bytes: Arc::clone(bytes) }
        });
        bytes.fetch_add(Displaced::bytes(key), Ordering::Relaxed);
        displaced.count.fetch_add(1, Ordering::SeqCst);
        let mut list = displaced.list(index.position(hash.table())).expect("it was just created");
        let earlier = list.insert(Entry::new(hash.tag(), location).to_bits(), key.into());
        assert!(earlier.is_none(), "an entry is in the table or displaced, not both");
    }

    /// Moves the entry of `key` back to its table, if another key has displaced it. The record at
    /// `location` must belong to `key`.
    #[inline]
    pub fn restore_key(&mut self, hash: KeyHash, key: &[u8], location: Location) {
        if self.index.displaced.count.load(Ordering::SeqCst) > 0 {
            self.restore_if(hash.table(), Entry::new(hash.tag(), location), |by| by != key);
        }
    }

    /// Moves an entry back to its table whose record does not have the key that displaced it.
    pub fn restore(&mut self, table: TableNumber, displaced: &Displaced) {
        // Meanwhile it may have been restored, and then displaced by its own key.
        self.restore_if(table, displaced.entry, |by| *by == *displaced.by);
    }

    fn restore_if(&mut self, table: TableNumber, entry: Entry, accept: impl Fn(&[u8]) -> bool) {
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

    /// Whether a snapshot of the index exists.
    pub fn has_snapshots(&self) -> bool {
        self.index.history.is_used()
    }

    /// As [`Index::contains_key`].
    pub fn contains_key(&self, hash: KeyHash, key: &[u8], location: Location) -> bool {
        self.index.contains_key(&self.guard, hash, key, location)
    }
}
