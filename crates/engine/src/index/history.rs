//! Former entries of an index, for snapshots.
//!
//! ```text
//!  snapshot begins at 3     change 3: a ─▶ other location     change 4: b is removed
//!  its entry of a: the one before change 3;  of b: before change 4;  of c: that in the tables
//! ```
//!
//! While a snapshot exists, writers note each change here before they make it. A reader of the
//! snapshot first searches the tables, then the changes since the snapshot. So it cannot miss a
//! change that it has seen. Moved records are not noted, because a copy has the same content.
//!
//! Clearing the index notes a copy of all entries, of 8 bytes each.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::entry::Entry;
use super::hash::KeyHash;
use super::overlay::EntryChange;
use crate::ids::Location;
use crate::snapshots::Limits;

/// Approximate memory of a change in bytes.
const CHANGE_BYTES: u64 = 96;

/// The first change of a key since a snapshot, or a later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FormerEntry {
    /// A record of the key: the one before the change, or the new one if there was none.
    pub record: Location,
    /// Whether the key existed before the change, with this record.
    pub existed: bool,
    /// The record after the last change that this includes.
    newest: Option<Location>,
}

/// What the index had for keys with a hash.
#[derive(Debug, PartialEq, Eq)]
pub enum Former {
    /// The first change. If it is of another key, search again from change `next` on.
    Changed { entry: FormerEntry, next: u64 },
    /// No change, but then the index was cleared. It had these locations with the tag of the hash.
    Cleared(Vec<Location>),
    /// The same as now.
    Unchanged,
}

/// The changes of an index.
#[derive(Debug, Default)]
pub struct History {
    /// Whether a snapshot exists. Only changed while the state is locked.
    is_used: AtomicBool,
    state: Mutex<Changes>,
}

#[derive(Debug, Default)]
struct Changes {
    /// The number of the next change.
    next: u64,
    /// Snapshots that have not ended, with the first change after each.
    snapshots: Vec<(u64, u64)>,
    changes: BTreeMap<(KeyHash, u64), FormerEntry>,
    /// The keys of `changes` in the order of their numbers.
    order: VecDeque<(u64, KeyHash)>,
    cleared: VecDeque<Cleared>,
    limits: Option<Arc<Limits>>,
}

/// All entries when the index was cleared, by table.
#[derive(Debug)]
struct Cleared {
    number: u64,
    tables: Box<[Vec<Entry>]>,
    bytes: u64,
}

impl Changes {
    /// The entries when the index was first cleared after change `start`.
    fn cleared_since(&self, start: u64) -> Option<&Cleared> {
        self.cleared.iter().find(|cleared| cleared.number >= start)
    }

    /// Whether no snapshot needs further changes. Then the index stops noting them.
    fn is_over(&mut self) -> bool {
        let Changes { snapshots, limits, .. } = self;
        let has_ended = |number| limits.as_ref().is_none_or(|limits| limits.has_ended(number));
        snapshots.retain(|(number, _)| !has_ended(*number));
        snapshots.is_empty()
    }

    fn take_memory(&self, bytes: u64) {
        self.limits.iter().for_each(|limits| limits.take_memory(bytes));
    }

    fn return_memory(&self, bytes: u64) {
        self.limits.iter().for_each(|limits| limits.return_memory(bytes));
    }
}

impl History {
    fn state(&self) -> MutexGuard<'_, Changes> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether writers must note their changes.
    #[inline]
    pub fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Relaxed)
    }

    /// Begins a snapshot. The caller holds the writer's lock. Returns the number of the next change.
    pub fn begin(&self, snapshot: u64, limits: &Arc<Limits>) -> u64 {
        let mut state = self.state();
        let start = state.next;
        state.snapshots.push((snapshot, start));
        state.limits.get_or_insert_with(|| Arc::clone(limits));
        self.is_used.store(true, Ordering::Relaxed);
        start
    }

    /// Ends a snapshot. [`free`](History::free) then frees what only it needed.
    pub fn end(&self, snapshot: u64) {
        let mut state = self.state();
        state.snapshots.retain(|(number, _)| *number != snapshot);
        self.is_used.store(!state.is_over(), Ordering::Relaxed);
    }

    /// Notes a change that the holder of the writer's lock is about to make.
    #[cold]
    pub fn note(&self, change: EntryChange) {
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
            // No snapshot began since the last change of this key.
            last.newest = new;
            return;
        }
        let Some(record) = old.or(new) else { return };
        let number = state.next;
        state.next += 1;
        let former = FormerEntry { record, existed: old.is_some(), newest: new };
        state.changes.insert((hash, number), former);
        state.order.push_back((number, hash));
        state.take_memory(CHANGE_BYTES);
    }

    /// Notes that the holder of the writer's lock is about to remove all entries.
    #[cold]
    pub fn note_cleared(&self, tables: Box<[Vec<Entry>]>) {
        let state = &mut *self.state();
        let bytes = |table: &Vec<Entry>| size_of_val(table) + size_of_val(&**table);
        let bytes = tables.iter().map(|table| bytes(table) as u64).sum();
        let number = state.next;
        state.next += 1;
        state.cleared.push_back(Cleared { number, tables, bytes });
        state.take_memory(bytes);
    }

    /// Whether there is a change since change `start`.
    pub fn has_changed_since(&self, start: u64) -> bool {
        self.state().next > start
    }

    /// What the index had before change `start` for keys with `hash`, which belong to `table`.
    pub fn since(&self, start: u64, hash: KeyHash, table: usize) -> Former {
        let state = self.state();
        let cleared = state.cleared_since(start);
        let end = cleared.map_or(u64::MAX, |cleared| cleared.number);
        if let Some(((_, number), entry)) = state.changes.range((hash, start)..=(hash, end)).next()
        {
            return Former::Changed { entry: *entry, next: number + 1 };
        }
        let Some(cleared) = cleared else { return Former::Unchanged };
        let entries = cleared.tables[table].iter().filter(|entry| entry.tag() == hash.tag());
        Former::Cleared(entries.map(|entry| entry.location()).collect())
    }

    /// The hash and a record of each key in a table that has changed since change `start`. Also the
    /// entries of the table, if the index was cleared since. `hashes` are the first ones of this table
    /// and of the next one.
    pub fn table_since(
        &self,
        start: u64,
        table: usize,
        hashes: (KeyHash, Option<KeyHash>),
    ) -> (Option<Vec<Entry>>, Vec<(KeyHash, Location)>) {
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

    /// Frees up to `most` changes that no snapshot needs. Returns whether there may be more.
    pub fn free(&self, most: usize) -> bool {
        let state = &mut *self.state();
        if state.order.is_empty() && state.cleared.is_empty() {
            return false;
        }
        if state.is_over() {
            self.is_used.store(false, Ordering::Relaxed);
        }
        let needed = state.snapshots.iter().map(|(_, start)| *start).min().unwrap_or(u64::MAX);
        let mut freed = 0;
        while freed < most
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
        freed == most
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
        let index = Index::small();
        let limits = Arc::new(Limits::with_memory(1000));
        index.writer().insert(hash, location(1));
        let start = index.writer().begin_snapshot(1, &limits);
        assert_eq!(index.former(start, hash), Former::Unchanged);
        let change = |old, new| {
            let old = Some(location(old));
            let new = Some(location(new));
            index.writer().change(EntryChange { hash, old, new });
        };
        change(1, 2);
        index.writer().insert(hash, location(3));
        change(3, 4);
        change(2, 5);
        let find = |start| match index.former(start, hash) {
            Former::Changed { entry, next } => (entry.record, entry.existed, next),
            other => panic!("{other:?}"),
        };
        let (record, existed, next) = find(start);
        assert_eq!((record, existed), (location(1), true));
        let (record, existed, _) = find(next);
        assert_eq!((record, existed), (location(3), false), "noted with its first record");
        // A moved record is the same for a snapshot.
        let later = index.writer().begin_snapshot(2, &limits);
        assert!(index.writer().replace(hash, location(5), location(6)));
        assert_eq!(index.former(later, hash), Former::Unchanged);
        index.end_snapshot(1);
        index.end_snapshot(2);
        assert!(!index.free_history(100));
        assert_eq!(index.former(start, hash), Former::Unchanged, "nothing is left");
    }
}
