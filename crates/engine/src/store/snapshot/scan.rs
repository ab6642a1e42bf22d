//! Incrementally reads the intact records of all keyspaces in a snapshot, so that they can be
//! compared with another store's.

use std::ops::Range;

use super::entries::retain_locations_in_sections;
use super::{IndexSnapshot, KeyspaceSnapshot, Snapshot};
use crate::error::Result;
use crate::ids::Location;
use crate::keyspaces::key_index::KeyIndex;
use crate::log::keys::LogKeyReader;
use crate::log::read_ahead::ReadQueue;
use crate::reclaim::pin;
use crate::record::Record;
use crate::store::contents::retry_if_file_missing;
use crate::store::integrity::corrupt_keys::{CandidateKeyFilter, borrow_bounds};
use crate::store::read::iterate::{CHUNK, MAX_CHUNKS};
use crate::store::read::reader::EntryRef;
use crate::store::read::shard_scan::ScanStatus;

/// The minimum number of bytes charged to a step's budget for each record, because even a short one
/// may require reading a page from disk.
const MIN_COST: u64 = 1 << 10;
/// A range that covers all tables of a hash index, or all ranks of an ordered one.
const ALL: Range<u64> = 0..u64::MAX;

/// An incremental scan over a snapshot. Corrupt records are skipped, and the store
/// [tracks](crate::KvStore::take_corruption_reports) them for later reporting.
#[derive(Debug)]
pub struct SnapshotScan {
    snapshot: Snapshot,
    /// The sections of the store's section index to scan, or `None` to scan all keys.
    sections: Option<Vec<Range<u16>>>,
    /// The parts that remain to be scanned. Each pair holds the index of a keyspace within the
    /// snapshot and a range, which is a range of tables for a hashed keyspace or a range of ranks
    /// for an ordered one.
    left: Vec<(usize, Range<u64>)>,
    chunk: ReadQueue,
}

impl Snapshot {
    /// Starts a scan that visits every record in the given
    /// [sections](crate::KvStore::enable_section_index) once. It may also visit some other records.
    pub fn scan_sections(&self, sections: Vec<Range<u16>>) -> SnapshotScan {
        let left = (0..self.0.keyspaces.len()).map(|keyspace| (keyspace, ALL)).collect();
        let chunk = ReadQueue::new(Vec::new());
        SnapshotScan { snapshot: self.clone(), sections: Some(sections), left, chunk }
    }

    /// Starts a scan of the records whose keys may match `key_filter`.
    pub fn scan_candidate_keys(&self, key_filter: &CandidateKeyFilter) -> SnapshotScan {
        let mut left = Vec::new();
        for (keyspace, former) in self.0.keyspaces.iter().enumerate() {
            // The range lookup can fail if this store has corrupt records too. In that case, scan
            // the whole keyspace.
            match self.ranks_for(former, key_filter) {
                Some(ranks) => left.extend(ranks.into_iter().map(|ranks| (keyspace, ranks))),
                None => left.push((keyspace, ALL)),
            }
        }
        SnapshotScan {
            snapshot: self.clone(),
            sections: None,
            left,
            chunk: ReadQueue::new(Vec::new()),
        }
    }

    /// Returns the ranges of ranks whose keys may pass the filter `clues`, or `None` if the whole
    /// keyspace must be scanned.
    fn ranks_for(
        &self,
        former: &KeyspaceSnapshot,
        clues: &CandidateKeyFilter,
    ) -> Option<Vec<Range<u64>>> {
        let number = former.state.number.0;
        let (IndexSnapshot::Ordered(kept), KeyIndex::Ordered(tree)) =
            (&former.version, &former.state.index)
        else {
            return (!clues.tags.contains_key(&number)).then(Vec::new);
        };
        let guard = pin();
        self.check_still_valid().ok()?;
        let keys = LogKeyReader { segments: &self.contents().segments, guard: &guard };
        let view = tree.view_retained_version(kept, &guard);
        let ranges = clues.ranges.get(&number).into_iter().flatten();
        ranges.map(|bounds| view.rank_range(borrow_bounds(bounds), &keys).ok()).collect()
    }

    /// Returns the next chunk of record locations, and advances `left` past it. `left` is the range
    /// that remains to be read, given as table numbers for a hashed keyspace or as ranks for an
    /// ordered one.
    fn take_chunk(
        &self,
        former: &KeyspaceSnapshot,
        left: &mut Range<u64>,
    ) -> Result<Vec<Location>> {
        let size = CHUNK.max(former.len as usize / MAX_CHUNKS);
        let mut chunk = Vec::new();
        let mut failed = Vec::from_iter(self.verify_displaced(former).err());
        match (&former.version, &former.state.index) {
            _ if former.len == 0 && former.restored.is_none() => left.end = 0,
            (IndexSnapshot::Ordered(kept), KeyIndex::Ordered(tree)) => {
                let guard = pin();
                self.check_still_valid()?;
                let view = tree.view_retained_version(kept, &guard);
                left.end = left.end.min(view.len());
                let count = left.end.saturating_sub(left.start).min(size as u64);
                chunk.extend(view.cursor_at_rank(left.start).take(count as usize));
                left.start += count;
            }
            (IndexSnapshot::Hashed(start), KeyIndex::Hashed(index)) => {
                left.end = index.tables().len() as u64;
                for table in index.tables().skip(left.start as usize) {
                    self.collect_table_locations(
                        former,
                        (index, *start),
                        table,
                        &mut chunk,
                        &mut failed,
                    );
                    left.start += 1;
                    if chunk.len() >= size {
                        break;
                    }
                }
            }
            _ => left.end = 0,
        }
        self.check_still_valid()?;
        failed.into_iter().find(|error| !error.is_corruption()).map_or(Ok(chunk), Err)
    }
}

impl SnapshotScan {
    /// Reads roughly `bytes` of records and collects the results of calling `take` on each. `take`
    /// may be called twice for a record, in which case the last result is used.
    ///
    /// # Errors
    /// Fails like any snapshot read, except that corruption is skipped. After an error, the scan is
    /// incomplete.
    pub fn step<R>(
        &mut self,
        mut bytes: u64,
        take: impl Fn(EntryRef<'_>) -> Option<R>,
    ) -> Result<(Vec<R>, ScanStatus)> {
        let mut taken = Vec::new();
        let mut take = |record: &Record<'_>| {
            let entry = EntryRef::from_record(record);
            (entry.stored_bytes(), take(entry))
        };
        while bytes > 0 {
            let snapshot = &self.snapshot;
            let Some(location) = self.chunk.pop(&snapshot.contents().segments) else {
                let Some((keyspace, left)) = self.left.pop() else {
                    return Ok((taken, ScanStatus::Complete));
                };
                bytes = bytes.saturating_sub(self.load(keyspace, left)?);
                continue;
            };
            let read = retry_if_file_missing(|| {
                let guard = pin();
                snapshot.check_still_valid()?;
                let read = snapshot.read_at(location, &guard, &mut take);
                snapshot.check_still_valid().and(read)
            });
            let (length, item) = match read {
                Err(error) if error.is_corruption() => (0, None),
                read => read?.unwrap_or((0, None)),
            };
            taken.extend(item);
            bytes = bytes.saturating_sub(length.max(MIN_COST));
        }
        Ok((taken, ScanStatus::InProgress))
    }

    /// Loads the next chunk of record locations from the snapshot's index, and returns the size of
    /// that chunk in bytes.
    fn load(&mut self, keyspace: usize, mut left: Range<u64>) -> Result<u64> {
        let mut chunk =
            self.snapshot.take_chunk(&self.snapshot.0.keyspaces[keyspace], &mut left)?;
        let bytes = size_of_val(chunk.as_slice()) as u64;
        if !left.is_empty() {
            self.left.push((keyspace, left));
        }
        chunk.sort_unstable();
        if let Some(sections) = &self.sections {
            retain_locations_in_sections(&self.snapshot.contents().segments, sections, &mut chunk);
        }
        self.chunk = ReadQueue::new(chunk);
        self.snapshot.check_still_valid().map(|()| bytes)
    }
}
