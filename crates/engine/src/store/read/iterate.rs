//! Iterates over all keys, or the keys with a given prefix, concurrently with writes.
//!
//! An ordered keyspace simply uses a [`Range`]. In a hashed keyspace, following the index order
//! would read the log at random. The iterator instead collects the entries of several hash tables
//! into a *chunk*, and sorts them by location so that the log is read sequentially.
//!
//! ```text
//!  index   table 0   table 1   …   table n  │ table n + 1 …      as many tables as fit in a chunk
//!             └─────────┴───┬─────────┘
//!                           ▼ sorted by location
//!  log     ──▶ ▪ ▪▪  ▪ ▪▪▪ ▪ ▪  ▪▪ ▪ ──▶                         read once, in order
//! ```
//!
//! A chunk holds only each key's hash tag and record location. The index is searched again just
//! before a record is read, because compaction or a write may have replaced it. A key's table and
//! tag never change, so visiting each pair of table and tag once, with all keys that share it,
//! returns each key at most once.

use crate::error::Result;
use crate::ids::Location;
use crate::index::{self, TableNumber};
use crate::keyspaces::blind;
use crate::keyspaces::catalog::KeyspaceKind;
use crate::keyspaces::key_index::KeyIndex;
use crate::log::read_ahead::ReadQueue;
use crate::reclaim::pin;
use crate::record::Record;
use crate::store::contents::{StoreContents, retry_if_file_missing};
use crate::store::ordered::Range;
use crate::store::snapshot::HashedSnapshotIter;
use crate::store::{Entry, Keyspace, KvStore};

/// Approximate number of index entries that the iterator loads at a time, at 16 bytes each.
pub(in crate::store) const CHUNK: usize = 1 << 20;
/// Maximum number of chunks per iteration. Large stores use larger chunks instead of more, because
/// every chunk makes a pass over the whole log.
pub(in crate::store) const MAX_CHUNKS: usize = 32;

/// An iterator over the entries of a keyspace, created by [`Keyspace::iter`] and
/// [`Keyspace::iter_prefix`]. Entries come in key order if the keyspace is ordered, and roughly in
/// log order otherwise.
///
/// An iterator created from a [`Snapshot`](crate::Snapshot) returns exactly the keys in that
/// snapshot. Any other iterator gives these guarantees under concurrent writes:
/// - No key is returned twice.
/// - A key that exists for the whole iteration is returned, with a value that it had at some point
///   during the iteration.
/// - A key that is added or removed during the iteration may be missed.
///
/// In a hashed keyspace, filtering by prefix avoids copying the other values, but they are still
/// read.
#[derive(Debug)]
pub struct Iter(Source);

#[derive(Debug)]
enum Source {
    Hashed(Chunks),
    Ordered(Box<Range>),
    Snapshot(Box<HashedSnapshotIter>),
}

/// Iterates over a hashed keyspace.
#[derive(Debug)]
struct Chunks {
    keyspace: Keyspace,
    prefix: Vec<u8>,
    /// No further hash tables are loaded into a chunk once it holds this many keys.
    chunk_size: usize,
    /// The next hash table to load, or `None` after the last one.
    next_table: Option<TableNumber>,
    chunk: ReadQueue<TagGroup>,
    /// Entries that were read but not yet returned.
    found: Vec<Result<Entry>>,
    values: ValueMode,
}

/// Whether an iterator copies values or returns only keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store) enum ValueMode {
    Copied,
    Omitted,
}

impl ValueMode {
    pub fn entry_from_record(self, contents: &StoreContents, record: &Record<'_>) -> Entry {
        match self {
            ValueMode::Copied => contents.copy_record_to_entry(record),
            ValueMode::Omitted => contents.copy_record_to_entry(&Record { value: &[], ..*record }),
        }
    }
}

/// An iterator over keys without their values, created by [`Keyspace::keys`] and [`Iter::keys`]. It
/// gives the same guarantees as [`Iter`].
#[derive(Debug)]
pub struct Keys(Iter);

/// The keys in one hash table that share a tag. There is almost always just one.
#[derive(Clone, Copy, Debug)]
struct TagGroup {
    table: TableNumber,
    /// The index entry of one key in the group, as of when the chunk was loaded.
    entry: index::HashIndexEntry,
}

impl From<TagGroup> for Location {
    fn from(turn: TagGroup) -> Location {
        turn.entry.location()
    }
}

impl IntoIterator for &Keyspace {
    type Item = Result<Entry>;
    type IntoIter = Iter;

    fn into_iter(self) -> Iter {
        self.iter()
    }
}

impl IntoIterator for &KvStore {
    type Item = Result<Entry>;
    type IntoIter = Iter;

    fn into_iter(self) -> Iter {
        self.iter()
    }
}

impl Iter {
    pub(in crate::store) fn new(keyspace: &Keyspace, prefix: &[u8]) -> Iter {
        Iter(match keyspace.kind() {
            KeyspaceKind::Hashed => Source::Hashed(Chunks::new(keyspace, prefix)),
            KeyspaceKind::Ordered => Source::Ordered(Box::new(keyspace.prefix(prefix))),
        })
    }

    /// Converts this into an iterator over the remaining keys, which does not copy their values.
    pub fn keys(self) -> Keys {
        Keys(Iter(match self.0 {
            Source::Hashed(chunks) => {
                Source::Hashed(Chunks { values: ValueMode::Omitted, ..chunks })
            }
            Source::Ordered(range) => Source::Ordered(Box::new(range.without_values())),
            Source::Snapshot(entries) => Source::Snapshot(Box::new(entries.without_values())),
        }))
    }
}

impl Iterator for Iter {
    type Item = Result<Entry>;

    /// Returns the next entry, or an error if it cannot be read. Iteration can continue after an
    /// error.
    fn next(&mut self) -> Option<Result<Entry>> {
        match &mut self.0 {
            Source::Hashed(chunks) => chunks.next(),
            Source::Ordered(range) => range.next(),
            Source::Snapshot(entries) => entries.next(),
        }
    }
}

impl From<Range> for Iter {
    fn from(range: Range) -> Iter {
        Iter(Source::Ordered(Box::new(range)))
    }
}

impl From<HashedSnapshotIter> for Iter {
    fn from(entries: HashedSnapshotIter) -> Iter {
        Iter(Source::Snapshot(Box::new(entries)))
    }
}

impl From<Range> for Keys {
    fn from(range: Range) -> Keys {
        Keys(Iter::from(range))
    }
}

impl Chunks {
    fn new(keyspace: &Keyspace, prefix: &[u8]) -> Chunks {
        Chunks {
            keyspace: keyspace.clone(),
            prefix: prefix.to_vec(),
            chunk_size: CHUNK.max(keyspace.state.index.len() as usize / MAX_CHUNKS),
            next_table: Some(TableNumber::FIRST),
            chunk: ReadQueue::new(Vec::new()),
            found: Vec::new(),
            values: ValueMode::Copied,
        }
    }

    fn is_at_end(&self) -> bool {
        self.chunk.is_empty() && self.next_table.is_none()
    }

    fn skip_to_end(&mut self) {
        self.chunk.clear();
        self.next_table = None;
    }

    /// Loads the index entries of one or more hash tables into the next chunk.
    fn load_chunk(&mut self) {
        // Only a hash index has tables to load.
        let KeyIndex::Hashed(index) = &self.keyspace.state.index else {
            return self.skip_to_end();
        };
        self.chunk.clear();
        let mut turns = Vec::new();
        while let Some(table) = self.next_table
            && turns.len() < self.chunk_size
        {
            let (mut entries, _) = index.entries_including_displaced(table);
            entries.sort_unstable_by_key(|entry| entry.tag());
            entries.dedup_by_key(|entry| entry.tag());
            turns.extend(entries.into_iter().map(|entry| TagGroup { table, entry }));
            self.next_table = index.next_nonempty_table(table);
        }
        self.chunk = ReadQueue::in_log_order(turns);
    }

    /// Reads the current entries of all keys with the given table and tag into `found`.
    fn read_tag_group(&mut self, TagGroup { table, entry }: TagGroup) {
        let KeyIndex::Hashed(index) = &self.keyspace.state.index else { return };
        let contents = self.keyspace.contents();
        let Chunks { prefix, found, values, .. } = self;
        let read = retry_if_file_missing(|| {
            found.clear();
            let guard = pin();
            let (mut locations, displaced) =
                index.locations_including_displaced(&guard, table, entry.tag());
            for error in blind::remove_stale_locations(
                &contents.segments,
                &mut locations,
                &displaced,
                &guard,
            ) {
                if error.is_not_found() {
                    return Err(error);
                }
                found.push(Err(error));
            }
            for location in locations {
                let is_shown = |record: &Record<'_>| {
                    // A key that is removed and set again during the search may be found twice.
                    let is_known = found.iter().flatten().any(|other| other.key == record.key);
                    let is_wanted = record.key.starts_with(prefix) && !is_known;
                    is_wanted && !contents.is_expired(record.expires_at)
                };
                let copy = |record: &Record<'_>| values.entry_from_record(contents, record);
                match contents.read_record_if_wanted(&guard, location, is_shown, copy) {
                    Ok(entry) => found.extend(entry.map(Ok)),
                    Err(error) if error.is_not_found() => return Err(error),
                    Err(error) => found.push(Err(error)),
                }
            }
            Ok(())
        });
        found.extend(read.err().map(Err));
    }
}

impl Iterator for Chunks {
    type Item = Result<Entry>;

    fn next(&mut self) -> Option<Result<Entry>> {
        loop {
            if let Some(found) = self.found.pop() {
                return Some(found);
            }
            if self.is_at_end() {
                return None;
            }
            if let Err(error) = self.keyspace.contents().check_open() {
                self.skip_to_end();
                return Some(Err(error));
            }
            match self.chunk.pop(&self.keyspace.contents().segments) {
                Some(turn) => self.read_tag_group(turn),
                None => self.load_chunk(),
            }
        }
    }
}

impl Iterator for Keys {
    type Item = Result<Vec<u8>>;

    fn next(&mut self) -> Option<Result<Vec<u8>>> {
        Some(self.0.next()?.map(|entry| entry.key))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::sync::Arc;

    use super::*;
    use crate::disk::sim::SimDisk;
    use crate::error::Error;
    use crate::options::Options;

    fn store_on(disk: &SimDisk, keys: usize) -> KvStore {
        let options = Options::tiny_for_tests().disk(Arc::new(disk.clone()));
        let store = KvStore::open_with("/store", options).unwrap();
        for number in 0..keys {
            store.set(format!("key {number}"), "old").unwrap();
        }
        store
    }

    fn iter_in_chunks(store: &KvStore, chunk_size: usize) -> Chunks {
        Chunks { chunk_size, ..Chunks::new(store, b"") }
    }

    #[test]
    fn every_key_is_returned_once_whatever_the_size_of_a_chunk() {
        let store = store_on(&SimDisk::new(), 500);
        for chunk_size in [1, 30, CHUNK] {
            let entries = iter_in_chunks(&store, chunk_size);
            let keys: Vec<_> = entries.map(|entry| entry.unwrap().key).collect();
            assert_eq!(keys.len(), 500);
            assert_eq!(keys.iter().collect::<BTreeSet<_>>().len(), 500);
        }
        assert_eq!(store.iter_prefix("key 49").count(), 11);
        let keys = store.keys().map(Result::unwrap);
        assert_eq!(keys.collect::<BTreeSet<_>>().len(), 500);
    }

    #[test]
    fn lasting_keys_are_returned_once_while_the_log_changes() {
        for chunk_size in [40, CHUNK] {
            let store = store_on(&SimDisk::new(), 300);
            let mut seen = BTreeMap::new();
            for (step, entry) in iter_in_chunks(&store, chunk_size).enumerate() {
                *seen.entry(entry.unwrap().key).or_insert(0) += 1;
                // The first hundred keys are moved by compaction, the second hundred are
                // overwritten, and the third hundred are removed.
                store.set(format!("key {}", 100 + step % 100), "new").unwrap();
                store.remove(format!("key {}", 200 + step % 100)).unwrap();
                store.set(format!("passing {step}"), "new").unwrap();
                if step % 20 == 0 {
                    store.compact().unwrap();
                }
            }
            assert!(seen.values().all(|times| *times == 1));
            let is_seen = |number| seen.contains_key(format!("key {number}").as_bytes());
            assert!((0..200).all(is_seen));
        }
    }

    #[test]
    fn closing_the_store_ends_iteration_with_one_error() {
        let store = store_on(&SimDisk::new(), 10);
        let mut entries = store.iter();
        assert!(entries.next().unwrap().is_ok());
        store.close().unwrap();
        assert!(matches!(entries.next(), Some(Err(Error::Closed))));
        assert!(entries.next().is_none());
    }

    #[test]
    fn segments_are_read_one_after_the_other() {
        let disk = SimDisk::new();
        let store = store_on(&disk, 500);
        let before = disk.device_call_count() as usize;
        assert_eq!(store.iter().count(), 500);
        let calls = disk.trace().split_off(before);
        let mut read: Vec<_> = calls.into_iter().map(|call| call.path).collect();
        read.dedup();
        assert!(read.len() > 2);
        assert_eq!(read.iter().collect::<BTreeSet<_>>().len(), read.len());
    }
}
