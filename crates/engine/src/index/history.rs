//! An undo history of index changes, from which snapshots reconstruct earlier entries.
//!
//! ```text
//!  Lookups in a snapshot that was taken just before change 3:
//!    key a   overwritten by change 3   ─▶ use the old entry saved with change 3
//!    key b   removed by change 4       ─▶ use the old entry saved with change 4
//!    key c   unchanged                 ─▶ use the current entry in the tables
//! ```
//!
//! While a snapshot exists, writers record each change here before applying it. A snapshot reader
//! searches the tables first and the history second, so any change that it saw in the tables is
//! guaranteed to be in the history. Records moved by compaction are not tracked, because the copy
//! has the same contents.
//!
//! Clearing the index saves a copy of all its entries, at 8 bytes each.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::entry::HashIndexEntry;
use super::hash::KeyHash;
use super::overlay::EntryChange;
use crate::ids::Location;
use crate::snapshots::Limits;

/// Approximate memory usage in bytes of one recorded change.
const CHANGE_BYTES: u64 = 96;

/// The state of a key before a change that was made while a snapshot existed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryEntry {
    /// The key's record before the change, or its new record if the key did not exist.
    pub record: Location,
    /// Whether the key existed before the change, in which case `record` holds its old value.
    pub existed: bool,
    /// The key's record after the last change that was coalesced into this entry.
    newest: Option<Location>,
}

/// The result of looking up a hash in the history of an index.
#[derive(Debug, PartialEq, Eq)]
pub enum HistoryLookup {
    /// The earliest change for this hash since the snapshot. If it belongs to a different key,
    /// search again from change number `next`.
    Changed { entry: HistoryEntry, next: u64 },
    /// No entry with this key hash changed between the snapshot and the clearing of the index.
    /// These are the locations that the index held for the hash's tag when it was cleared.
    Cleared(Vec<Location>),
    /// No key with this hash has changed since the snapshot, so the current index entries are also
    /// valid for the snapshot.
    Unchanged,
}

/// The changes made to an index since its oldest live snapshot.
#[derive(Debug, Default)]
pub struct IndexHistory {
    /// Whether any snapshot exists. It is only modified while `state` is locked.
    is_used: AtomicBool,
    state: Mutex<Changes>,
}

#[derive(Debug, Default)]
struct Changes {
    /// The number of the next change.
    next: u64,
    /// The ID of each live snapshot, with the number of the first change made after it.
    snapshots: Vec<(u64, u64)>,
    changes: BTreeMap<(KeyHash, u64), HistoryEntry>,
    /// The keys of `changes`, ordered by change number.
    order: VecDeque<(u64, KeyHash)>,
    cleared: VecDeque<Cleared>,
    limits: Option<Arc<Limits>>,
}

/// The entries that each table contained when the index was cleared.
#[derive(Debug)]
struct Cleared {
    number: u64,
    tables: Box<[Vec<HashIndexEntry>]>,
    bytes: u64,
}

impl Changes {
    /// Returns the entries that were saved the first time that the index was cleared at or after
    /// change number `start`.
    fn cleared_since(&self, start: u64) -> Option<&Cleared> {
        self.cleared.iter().find(|cleared| cleared.number >= start)
    }

    /// Drops ended snapshots and returns whether none remain, in which case changes no longer have
    /// to be recorded.
    fn is_over(&mut self) -> bool {
        let Changes { snapshots, limits, .. } = self;
        let has_ended = |number| limits.as_ref().is_none_or(|limits| limits.is_invalidated(number));
        snapshots.retain(|(number, _)| !has_ended(*number));
        snapshots.is_empty()
    }

    fn take_memory(&self, bytes: u64) {
        self.limits.iter().for_each(|limits| limits.charge_memory(bytes));
    }

    fn return_memory(&self, bytes: u64) {
        self.limits.iter().for_each(|limits| limits.release_memory(bytes));
    }
}

impl IndexHistory {
    fn state(&self) -> MutexGuard<'_, Changes> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether writers must record their changes because a snapshot exists.
    #[inline]
    pub fn is_recording(&self) -> bool {
        self.is_used.load(Ordering::Relaxed)
    }

    /// Registers a snapshot, and returns the number that the next change to the index will be
    /// given. The caller must hold the writer lock.
    pub fn begin_snapshot(&self, snapshot: u64, limits: &Arc<Limits>) -> u64 {
        let mut state = self.state();
        let start = state.next;
        state.snapshots.push((snapshot, start));
        state.limits.get_or_insert_with(|| Arc::clone(limits));
        self.is_used.store(true, Ordering::Relaxed);
        start
    }

    /// Ends a snapshot, which allows
    /// [`prune_obsolete_changes`](IndexHistory::prune_obsolete_changes) to free the changes kept
    /// only for it.
    pub fn end_snapshot(&self, snapshot: u64) {
        let mut state = self.state();
        state.snapshots.retain(|(number, _)| *number != snapshot);
        self.is_used.store(!state.is_over(), Ordering::Relaxed);
    }

    /// Records a change that is about to be applied. The caller must hold the writer lock.
    #[cold]
    pub fn record_change(&self, change: EntryChange) {
        let state = &mut *self.state();
        if state.is_over() {
            return self.is_used.store(false, Ordering::Relaxed);
        }
        let EntryChange { hash, old, new } = change;
        let newest = state.snapshots.last().map_or(0, |(_, start)| *start);
        let last = state.changes.range_mut((hash, newest)..=(hash, u64::MAX)).next_back();
        if let Some((_, last)) = last
            && old.is_some()
            && last.newest == old
        {
            // No snapshot has begun since this key last changed, so the two changes can be
            // coalesced.
            last.newest = new;
            return;
        }
        let Some(record) = old.or(new) else { return };
        let number = state.next;
        state.next += 1;
        let former = HistoryEntry { record, existed: old.is_some(), newest: new };
        state.changes.insert((hash, number), former);
        state.order.push_back((number, hash));
        state.take_memory(CHANGE_BYTES);
    }

    /// Saves the entries of an index that is about to be cleared. The caller must hold the writer
    /// lock.
    #[cold]
    pub fn record_clear(&self, tables: Box<[Vec<HashIndexEntry>]>) {
        let state = &mut *self.state();
        let bytes = |table: &Vec<HashIndexEntry>| size_of_val(table) + size_of_val(&**table);
        let bytes = tables.iter().map(|table| bytes(table) as u64).sum();
        let number = state.next;
        state.next += 1;
        state.cleared.push_back(Cleared { number, tables, bytes });
        state.take_memory(bytes);
    }

    /// Returns whether any change numbered `change_number` or later has been recorded.
    pub fn has_changed_since(&self, change_number: u64) -> bool {
        self.state().next > change_number
    }

    /// Looks up the state that keys with the given `hash` had before change number `change_number`.
    /// `table` is the hash table that `hash` maps to.
    pub fn lookup_before_change(
        &self,
        change_number: u64,
        hash: KeyHash,
        table: usize,
    ) -> HistoryLookup {
        let state = self.state();
        let cleared = state.cleared_since(change_number);
        let end = cleared.map_or(u64::MAX, |cleared| cleared.number);
        if let Some(((_, number), entry)) =
            state.changes.range((hash, change_number)..=(hash, end)).next()
        {
            return HistoryLookup::Changed { entry: *entry, next: number + 1 };
        }
        let Some(cleared) = cleared else { return HistoryLookup::Unchanged };
        let entries = cleared.tables[table].iter().filter(|entry| entry.tag() == hash.tag());
        HistoryLookup::Cleared(entries.map(|entry| entry.location()).collect())
    }

    /// Returns how one hash table has changed since change number `start`.
    ///
    /// The first part of the result holds the table's former entries, if the index has been cleared
    /// since then. The second holds a hash and a record location for each key that has changed.
    /// `hashes` is the half-open range of hashes that the table covers.
    pub fn table_changes_since(
        &self,
        start: u64,
        table: usize,
        hashes: (KeyHash, Option<KeyHash>),
    ) -> (Option<Vec<HashIndexEntry>>, Vec<(KeyHash, Location)>) {
        let state = self.state();
        let cleared = state.cleared_since(start);
        let end = cleared.map_or(u64::MAX, |cleared| cleared.number);
        let changes = state.changes.range((hashes.0, 0)..);
        let changes = changes
            .take_while(|((hash, _), _)| hashes.1.is_none_or(|next| *hash < next))
            .filter(|((_, number), _)| (start..=end).contains(number))
            .map(|((hash, _), former)| (*hash, former.record));
        (cleared.map(|cleared| cleared.tables[table].clone()), changes.collect())
    }

    /// Frees up to `max_changes` changes that no snapshot needs. Returns whether there may be more.
    pub fn prune_obsolete_changes(&self, max_changes: usize) -> bool {
        let state = &mut *self.state();
        if state.order.is_empty() && state.cleared.is_empty() {
            return false;
        }
        if state.is_over() {
            self.is_used.store(false, Ordering::Relaxed);
        }
        let needed = state.snapshots.iter().map(|(_, start)| *start).min().unwrap_or(u64::MAX);
        let mut freed = 0;
        while freed < max_changes
            && let Some((number, hash)) = state.order.front().copied()
            && number < needed
        {
            state.order.pop_front();
            state.changes.remove(&(hash, number));
            freed += 1;
        }
        state.return_memory(freed as u64 * CHANGE_BYTES);
        while state.cleared.front().is_some_and(|cleared| cleared.number < needed)
            && let Some(cleared) = state.cleared.pop_front()
        {
            state.return_memory(cleared.bytes);
        }
        freed == max_changes
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use crate::ids::SegmentSlot;
    use crate::index::{Index, TableNumber, Tag};

    fn location(number: u64) -> Location {
        Location::new(SegmentSlot(0), number * 16)
    }

    #[test]
    fn keys_with_the_same_hash_have_their_own_changes() {
        let hash = KeyHash::from_parts(TableNumber::FIRST, Tag::from_low_bits(7));
        let index = Index::new_small();
        let limits = Arc::new(Limits::with_memory_limit(1000));
        index.writer().insert(hash, location(1));
        let start = index.writer().begin_snapshot(1, &limits);
        assert_eq!(index.lookup_at_snapshot(start, hash), HistoryLookup::Unchanged);
        let change = |old, new| {
            let old = Some(location(old));
            let new = Some(location(new));
            index.writer().apply_change(EntryChange { hash, old, new });
        };
        change(1, 2);
        index.writer().insert(hash, location(3));
        change(3, 4);
        change(2, 5);
        let find = |start| match index.lookup_at_snapshot(start, hash) {
            HistoryLookup::Changed { entry, next } => (entry.record, entry.existed, next),
            other => panic!("{other:?}"),
        };
        let (record, existed, next) = find(start);
        assert_eq!((record, existed), (location(1), true));
        let (record, existed, _) = find(next);
        assert_eq!((record, existed), (location(3), false), "noted with its first record");
        // Snapshots do not treat a key as changed if its record has only been relocated.
        let later = index.writer().begin_snapshot(2, &limits);
        assert!(index.writer().replace(hash, location(5), location(6)));
        assert_eq!(index.lookup_at_snapshot(later, hash), HistoryLookup::Unchanged);
        index.end_snapshot(1);
        index.end_snapshot(2);
        assert!(!index.prune_history(100));
        assert_eq!(
            index.lookup_at_snapshot(start, hash),
            HistoryLookup::Unchanged,
            "nothing is left"
        );
    }
}
