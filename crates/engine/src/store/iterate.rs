//! Iterates over all keys, or those with a prefix, while writes continue. If the keyspace is ordered,
//! this is a [`Range`]. Otherwise:
//!
//! ```text
//!  index   table 0   table 1   …   table n  │ table n + 1 …      as many tables as fit in a chunk
//!             └─────────┴───┬─────────┘
//!                           ▼ sorted by location
//!  log     ──▶ ▪ ▪▪  ▪ ▪▪▪ ▪ ▪  ▪▪ ▪ ──▶                         read once, in order
//! ```
//!
//! A chunk contains no keys or values, only the tag of each key and the location of its record.
//! When a record is to be read, the index is searched again, because compaction or a write may have
//! replaced it. A key never changes its table or tag. So each pair of table and tag is read once,
//! with all keys that share it.

use crate::error::Result;
use crate::ids::Location;
use crate::index::{self, TableNumber};
use crate::keyspaces::blind;
use crate::keyspaces::catalog::KeyspaceKind;
use crate::keyspaces::key_index::KeyIndex;
use crate::log::read_ahead::ReadQueue;
use crate::reclaim::pin;
use crate::record::Record;
use crate::store::contents::{Contents, retry_if_file_gone};
use crate::store::ordered::Range;
use crate::store::snapshot::FormerEntries;
use crate::store::{Entry, Keyspace, KvStore};

/// Approximate number of keys in a chunk. Each takes 16 bytes.
pub(super) const CHUNK: usize = 1 << 20;
/// Maximum number of chunks. Large stores have larger chunks, because each chunk reads pages from
/// the whole log.
pub(super) const MAX_CHUNKS: usize = 32;

/// Iterates over the keys of a keyspace: in their order if it is ordered, and otherwise roughly in
/// the order of the log. Created by [`Keyspace::iter`] and [`Keyspace::iter_prefix`]. Created by a
/// [`Snapshot`](crate::Snapshot), it returns exactly the keys of that moment. Otherwise:
///
/// No key is returned twice. A key that exists throughout is returned, with a value that it had
/// during the iteration. Keys that are added or removed meanwhile may be missing. A prefix avoids
/// copying other values, but not reading them.
#[derive(Debug)]
pub struct Iter(Source);

#[derive(Debug)]
enum Source {
    Hashed(Chunks),
    Ordered(Box<Range>),
    Snapshot(Box<FormerEntries>),
}

/// Iterates over a hashed keyspace.
#[derive(Debug)]
struct Chunks {
    keyspace: Keyspace,
    prefix: Vec<u8>,
    /// A chunk is complete when it has at least this many keys.
    chunk_size: usize,
    /// `None` after the last table.
    next_table: Option<TableNumber>,
    chunk: ReadQueue<Turn>,
    /// Entries that were read but not yet returned.
    found: Vec<Result<Entry>>,
    values: Values,
}

/// Whether to copy values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Values {
    Copied,
    Omitted,
}

impl Values {
    pub fn entry(self, contents: &Contents, record: &Record<'_>) -> Entry {
        match self {
            Values::Copied => contents.entry(record),
            Values::Omitted => contents.entry(&Record { value: &[], ..*record }),
        }
    }
}

/// Iterates over keys without their values. Created by [`Keyspace::keys`] and [`Iter::keys`]. The
/// guarantees are those of [`Iter`].
#[derive(Debug)]
pub struct Keys(Iter);

/// The keys of a table with the same tag. Nearly always one.
#[derive(Clone, Copy, Debug)]
struct Turn {
    table: TableNumber,
    /// The index entry of one of these keys when the chunk was loaded.
    entry: index::Entry,
}

impl From<Turn> for Location {
    fn from(turn: Turn) -> Location {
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
    pub(super) fn new(keyspace: &Keyspace, prefix: &[u8]) -> Iter {
        Iter(match keyspace.kind() {
            KeyspaceKind::Hashed => Source::Hashed(Chunks::new(keyspace, prefix)),
            KeyspaceKind::Ordered => Source::Ordered(Box::new(keyspace.prefix(prefix))),
        })
    }

    /// The rest of the keys, without copying their values.
    pub fn keys(self) -> Keys {
        Keys(Iter(match self.0 {
            Source::Hashed(chunks) => Source::Hashed(Chunks { values: Values::Omitted, ..chunks }),
            Source::Ordered(range) => Source::Ordered(Box::new(range.without_values())),
            Source::Snapshot(entries) => Source::Snapshot(Box::new(entries.without_values())),
        }))
    }
}

impl Iterator for Iter {
    type Item = Result<Entry>;

    /// The next key, or an error for one key that cannot be read. Later keys follow.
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

impl From<FormerEntries> for Iter {
    fn from(entries: FormerEntries) -> Iter {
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
            values: Values::Copied,
        }
    }

    fn is_at_end(&self) -> bool {
        self.chunk.is_empty() && self.next_table.is_none()
    }

    fn skip_to_end(&mut self) {
        self.chunk.clear();
        self.next_table = None;
    }

    /// Loads the next tables, at least one.
    fn load_chunk(&mut self) {
        // Otherwise there are no tables.
        let KeyIndex::Hashed(index) = &self.keyspace.state.index else {
            return self.skip_to_end();
        };
        self.chunk.clear();
        let mut turns = Vec::new();
        while let Some(table) = self.next_table
            && turns.len() < self.chunk_size
        {
            let (mut entries, _) = index.entries_with_displaced(table);
            entries.sort_unstable_by_key(|entry| entry.tag());
            entries.dedup_by_key(|entry| entry.tag());
            turns.extend(entries.into_iter().map(|entry| Turn { table, entry }));
            self.next_table = index.used_table_after(table);
        }
        self.chunk = ReadQueue::in_log_order(turns);
    }

    /// Reads the keys of a turn.
    fn take_turn(&mut self, Turn { table, entry }: Turn) {
        let KeyIndex::Hashed(index) = &self.keyspace.state.index else { return };
        let contents = self.keyspace.contents();
        let Chunks { prefix, found, values, .. } = self;
        let read = retry_if_file_gone(|| {
            found.clear();
            let guard = pin();
            let (mut locations, displaced) =
                index.locations_with_displaced(&guard, table, entry.tag());
            for error in blind::omit_stale(&contents.segments, &mut locations, &displaced, &guard) {
                if error.is_gone() {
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
                let copy = |record: &Record<'_>| values.entry(contents, record);
                match contents.read_if(&guard, location, is_shown, copy) {
                    Ok(entry) => found.extend(entry.map(Ok)),
                    Err(error) if error.is_gone() => return Err(error),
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
                Some(turn) => self.take_turn(turn),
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
        let options = Options::tiny().disk(Arc::new(disk.clone()));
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
                // The first hundred keys are moved, the second replaced, the third removed.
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
    fn a_closed_store_is_one_error() {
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
        let before = disk.calls() as usize;
        assert_eq!(store.iter().count(), 500);
        let calls = disk.trace().split_off(before);
        let mut read: Vec<_> = calls.into_iter().map(|call| call.path).collect();
        read.dedup();
        assert!(read.len() > 2);
        assert_eq!(read.iter().collect::<BTreeSet<_>>().len(), read.len());
    }
}
