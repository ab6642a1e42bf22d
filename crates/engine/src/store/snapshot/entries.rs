//! Iterates over a snapshot of a hashed keyspace.
//!
//! ```text
//!  hash tables ─▶ unchanged keys ──────────────────▶ read in log order
//!  history ─────▶ keys changed since the snapshot ─▶ looked up individually
//! ```
//!
//! Record locations stay valid for the lifetime of the snapshot, so unchanged keys need no second
//! index lookup.

use std::collections::{BTreeSet, HashSet};
use std::ops::Range;

use super::{IndexSnapshot, Snapshot};
use crate::error::{Error, Result};
use crate::ids::Location;
use crate::index::{KeyHash, TableNumber};
use crate::keyspaces::key_index::KeyIndex;
use crate::log::read_ahead::ReadQueue;
use crate::log::{Segments, sections};
use crate::reclaim::pin;
use crate::record::Record;
use crate::store::contents::retry_if_file_missing;
use crate::store::read::iterate::{CHUNK, MAX_CHUNKS, ValueMode};
use crate::store::{Entry, Keyspace};

/// An iterator over the entries that a hashed keyspace had when a snapshot was taken.
#[derive(Debug)]
pub struct HashedSnapshotIter {
    snapshot: Snapshot,
    keyspace: Keyspace,
    prefix: Vec<u8>,
    values: ValueMode,
    /// The key sections to visit, or `None` for all of them.
    sections: Option<Range<u16>>,
    /// No further hash tables are loaded into a chunk once it holds this many keys.
    chunk_size: usize,
    /// The next hash table to load, or `None` after the last one.
    next_table: Option<TableNumber>,
    /// The record locations from the currently loaded hash tables, in log order.
    chunk: ReadQueue,
    /// The hashes of the keys that have changed since the snapshot was taken. Only keys in the
    /// currently loaded hash tables are included.
    changed: HashSet<KeyHash>,
    /// The keys whose hashes are in `changed`, which must be looked up individually.
    changed_keys: BTreeSet<Vec<u8>>,
    /// Whether blind writes have been checked for hash collisions yet. A blind write replaces an
    /// index entry without reading the record that the entry points to.
    is_verified: bool,
}

/// The result of reading one record from the current chunk.
enum Found {
    Entry(Entry),
    /// A key that has changed since the snapshot, or whose hash collides with that of a changed
    /// key.
    Changed(Vec<u8>),
}

impl HashedSnapshotIter {
    pub fn new(snapshot: &Snapshot, keyspace: &Keyspace, prefix: &[u8]) -> HashedSnapshotIter {
        let len = snapshot.find(keyspace).ok().flatten().map_or(0, |former| former.len);
        HashedSnapshotIter {
            snapshot: snapshot.clone(),
            keyspace: keyspace.clone(),
            prefix: prefix.to_vec(),
            values: ValueMode::Copied,
            sections: None,
            chunk_size: CHUNK.max(len as usize / MAX_CHUNKS),
            next_table: Some(TableNumber::FIRST),
            chunk: ReadQueue::new(Vec::new()),
            changed: HashSet::new(),
            changed_keys: BTreeSet::new(),
            is_verified: false,
        }
    }

    pub fn without_values(self) -> HashedSnapshotIter {
        HashedSnapshotIter { values: ValueMode::Omitted, ..self }
    }

    /// Restricts iteration to the given key sections, so that most other keys are skipped without
    /// being read.
    pub fn restrict_to_sections(self, sections: Range<u16>) -> HashedSnapshotIter {
        HashedSnapshotIter { sections: Some(sections), ..self }
    }

    fn is_at_end(&self) -> bool {
        self.chunk.is_empty() && self.changed_keys.is_empty() && self.next_table.is_none()
    }

    fn skip_to_end(&mut self) {
        self.chunk.clear();
        self.next_table = None;
        self.changed_keys.clear();
    }

    /// Loads the index entries of one or more hash tables into the next chunk.
    fn load_chunk(&mut self) -> Result<()> {
        self.snapshot.check_still_valid()?;
        let former = self.snapshot.find(&self.keyspace)?;
        if !std::mem::replace(&mut self.is_verified, true) {
            former.into_iter().try_for_each(|former| self.snapshot.verify_displaced(former))?;
        }
        let Some((index, start)) = former.and_then(|it| match (&it.state.index, &it.version) {
            (KeyIndex::Hashed(index), IndexSnapshot::Hashed(start)) => Some((index, *start)),
            _ => None,
        }) else {
            self.next_table = None;
            return Ok(());
        };
        self.chunk.clear();
        self.changed.clear();
        let mut chunk = Vec::new();
        let mut records = Vec::new();
        while let Some(table) = self.next_table
            && chunk.len() + records.len() < self.chunk_size
        {
            let (entries, changes) = index.entries_at_snapshot(start, table);
            chunk.extend(entries.iter().map(|entry| entry.location()));
            self.changed.extend(changes.iter().map(|(hash, _)| *hash));
            records.extend(changes.into_iter().map(|(_, record)| record));
            self.next_table = index.table_after(table);
        }
        chunk.sort_unstable();
        if self.sections.is_some() {
            let segments = &self.snapshot.contents().segments;
            retain_locations_in_sections(segments, self.sections.as_slice(), &mut chunk);
        }
        self.chunk = ReadQueue::new(chunk);
        let mut records = ReadQueue::in_log_order(records);
        while let Some(record) = records.pop(&self.snapshot.contents().segments) {
            let key = self.read(record, |record| record.key.to_vec())?;
            self.changed_keys.insert(key);
        }
        // Check again, because once the snapshot is invalidated, the locations may refer to
        // different segments.
        self.snapshot.check_still_valid()
    }

    /// Passes the record at `location` to `take`.
    fn read<R>(&self, location: Location, mut take: impl FnMut(&Record<'_>) -> R) -> Result<R> {
        retry_if_file_missing(|| {
            let guard = pin();
            self.snapshot.check_still_valid()?;
            let segment = self.snapshot.contents().segment(location, &guard);
            let read = segment.with_record(&guard, location.offset(), |_, record| take(record));
            self.snapshot.check_still_valid()?;
            read
        })
    }

    /// Reads one record of the chunk. Returns `None` if it does not match the prefix or has
    /// expired.
    fn read_entry(&self, location: Location) -> Result<Option<Found>> {
        let contents = self.snapshot.contents();
        let prefix = &self.prefix;
        let values = self.values;
        let guard = pin();
        let found = self.read(location, |record| {
            if !record.key.starts_with(prefix) {
                return Ok(None);
            }
            if !self.changed.is_empty() && self.changed.contains(&contents.hash(record.key)) {
                return Ok(Some(Found::Changed(record.key.to_vec())));
            }
            if self.snapshot.is_expired(record.expires_at) {
                return Ok(None);
            }
            let mut copy =
                |record: &Record<'_>| Found::Entry(values.entry_from_record(contents, record));
            contents.with_value(&guard, record, &mut copy)
        });
        found.flatten()
    }

    fn look_up(&self, key: &[u8]) -> Result<Option<Entry>> {
        if !key.starts_with(&self.prefix) {
            return Ok(None);
        }
        let contents = self.snapshot.contents();
        let values = self.values;
        self.snapshot
            .read(&self.keyspace, key, &mut |record| values.entry_from_record(contents, record))
    }

    /// Performs one step of the iteration. Returns `None` if that step produced no entry.
    fn step(&mut self) -> Result<Option<Entry>> {
        if let Some(location) = self.chunk.pop(&self.snapshot.contents().segments) {
            return Ok(match self.read_entry(location)? {
                Some(Found::Entry(entry)) => Some(entry),
                Some(Found::Changed(key)) => {
                    self.changed_keys.insert(key);
                    None
                }
                None => None,
            });
        }
        match self.changed_keys.pop_first() {
            Some(key) => self.look_up(&key),
            None => self.load_chunk().map(|()| None),
        }
    }
}

/// Removes from the sorted `chunk` the locations that are known to be outside the `wanted`
/// sections.
pub(super) fn retain_locations_in_sections(
    segments: &Segments,
    wanted: &[Range<u16>],
    chunk: &mut Vec<Location>,
) {
    if segments.section_of.get().is_none() {
        return;
    }
    let mut slot = None;
    let mut parts = None;
    chunk.retain(|location| {
        if slot.replace(location.slot()) != Some(location.slot()) {
            let segment = segments.get(*location, &pin()).cloned();
            parts = segment.map(|it| sections::ranges_to_scan(segments, &it, wanted));
        }
        parts.as_ref().is_none_or(|parts| {
            let next = parts.partition_point(|part| part.end <= location.offset());
            parts.get(next).is_some_and(|part| part.contains(&location.offset()))
        })
    });
}

impl Iterator for HashedSnapshotIter {
    type Item = Result<Entry>;

    fn next(&mut self) -> Option<Result<Entry>> {
        while !self.is_at_end() {
            let step = self.step();
            if let Err(Error::SnapshotEnded | Error::Closed | Error::OtherStore) = step {
                self.skip_to_end();
            }
            if let Some(item) = step.transpose() {
                return Some(item);
            }
        }
        None
    }
}
