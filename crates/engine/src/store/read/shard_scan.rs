//! Scans the live records of selected shards in log order. The scan proceeds in short steps,
//! concurrently with writes and compaction.
//!
//! ```text
//!  sealed     sealed     being written         written by compaction
//!  [██████]   [██████]   [███│  ]              [████│██│ ]
//!   all records           │                         │  └ and records moved there during the scan
//!                         └ up to its end           └ all records
//!                           when the scan began
//! ```
//!
//! The log is read once, sequentially, whereas scanning the index would cause a random read for
//! every record. Records whose header names another shard are skipped without an index lookup. A
//! scan restricted to some sections with [`restrict_to_sections`](ShardScan::restrict_to_sections)
//! reads only the parts of the log that contain their records.
//!
//! A record is reported if the index points to it when the scan reaches it. Compaction may move
//! records out of a segment before it is scanned, so the scan finishes only after it has also read
//! all of compaction's output segments. In those segments, a copy is reported even if the index is
//! only about to be updated to point to it.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use crate::error::{Error, Result};
use crate::ids::{SegmentId, Sequence, ShardId};
use crate::log::scan::{Scanner, ScannerStep};
use crate::log::segment::HEADER_LENGTH;
use crate::log::{Segment, sections};
use crate::manifest::SegmentRole;
use crate::reclaim::{Guard, pin};
use crate::record::{Record, RecordDecodeError};
use crate::store::contents::StoreContents;
use crate::store::read::reader::EntryRef;

/// The minimum number of bytes charged to a step's budget for each range read, because even a short
/// read may fetch a page from disk.
const MIN_COST: u64 = 1 << 10;
/// Ranges that are fewer than this many bytes apart are combined into one read-ahead request.
const PAGE: u64 = 4 << 10;

/// The progress of a shard scan, created by
/// [`KvStore::begin_shard_scan`](crate::KvStore::begin_shard_scan).
#[derive(Clone, Debug)]
pub struct ShardScan {
    shards: RangeInclusive<ShardId>,
    older_than: Sequence,
    /// The end offset of each log segment at the time the scan began.
    written: BTreeMap<SegmentId, u64>,
    /// The offset up to which each segment has been read.
    visited: BTreeMap<SegmentId, u64>,
    /// The key sections to scan, or `None` for all of them.
    sections: Option<Vec<Range<u16>>>,
    current: Option<Remaining>,
}

/// The byte ranges of a segment that remain to be read, up to the offset `end`.
#[derive(Clone, Debug)]
struct Remaining {
    segment: SegmentId,
    parts: VecDeque<Range<u64>>,
    end: u64,
}

impl Remaining {
    /// Marks everything before `offset` as read.
    fn advance(&mut self, offset: u64) {
        self.parts.drain(..self.parts.partition_point(|part| part.end <= offset));
        if let Some(first) = self.parts.front_mut() {
            first.start = first.start.max(offset);
        }
    }

    /// Returns the next ranges to read, totalling roughly `bytes`.
    fn next(&self, mut bytes: u64) -> Vec<Range<u64>> {
        let parts = self.parts.iter().map_while(|part| {
            let length = part.end.min(self.end).saturating_sub(part.start).min(bytes);
            bytes = bytes.saturating_sub(length.max(MIN_COST));
            (length > 0).then(|| part.start..part.start + length)
        });
        parts.collect()
    }
}

/// Whether a scan or scrub is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanStatus {
    /// More data remains, so the caller should request another step.
    InProgress,
    /// All data has been read.
    Complete,
}

impl ShardScan {
    pub(in crate::store) fn begin(
        contents: &StoreContents,
        shards: RangeInclusive<ShardId>,
        older_than: Sequence,
    ) -> Result<ShardScan> {
        contents.check_open()?;
        let mut written = contents.segments.all();
        // Skip log segments that were created after the cutoff, because all their records are newer
        // than the cutoff. The same is not true of segments written by compaction, which contain
        // copies of older records.
        written.retain(|segment| segment.role == SegmentRole::Log && segment.born < older_than);
        let written = written.iter().map(|segment| (segment.id, segment.end_offset())).collect();
        Ok(ShardScan {
            shards,
            older_than,
            written,
            visited: BTreeMap::new(),
            sections: None,
            current: None,
        })
    }

    /// Restricts the scan to the given key sections, so that most other records are skipped without
    /// being read.
    #[must_use]
    pub fn restrict_to_sections(self, sections: Vec<Range<u16>>) -> ShardScan {
        ShardScan { sections: Some(sections), ..self }
    }

    /// Advances the scan by roughly `bytes` of the log.
    pub(in crate::store) fn step(
        &mut self,
        contents: &StoreContents,
        bytes: u64,
        wanted: impl Fn(&[u8]) -> bool,
        mut show: impl FnMut(EntryRef<'_>),
    ) -> Result<ScanStatus> {
        contents.check_open()?;
        // Pinning keeps the locations of live records valid until the end of the call.
        let guard = pin();
        let Some((segment, from, end)) = self.next_part(contents) else {
            return Ok(ScanStatus::Complete);
        };
        let segments = &contents.segments;
        let bytes = bytes.max(1);
        let mut remaining = match self.current.take().filter(|it| it.segment == segment.id) {
            Some(remaining) => Remaining { end: end.min(remaining.end), ..remaining },
            None => {
                let parts = match &self.sections {
                    Some(_) if sections::extend_section_index(segments, &segment, bytes) => {
                        return Ok(ScanStatus::InProgress);
                    }
                    Some(wanted) => sections::ranges_to_scan(segments, &segment, wanted).into(),
                    None => std::iter::once(from..end).collect(),
                };
                Remaining { segment: segment.id, parts, end }
            }
        };
        remaining.advance(from);
        let part =
            SegmentScan { contents, segment: &segment, scan: self, wanted: &wanted, guard: &guard };
        let reached = match part.visit(&remaining.next(bytes), remaining.end, &mut show) {
            // Compaction removed the segment concurrently, after moving its live records elsewhere.
            Err(Error::Io { .. }) if segments.get_by_id(segment.id).is_none() => end,
            reached => reached?,
        };
        remaining.advance(reached);
        let next = remaining.parts.front().map_or(u64::MAX, |part| part.start);
        self.visited.insert(segment.id, next.min(remaining.end));
        self.current = (next < remaining.end).then_some(remaining);
        Ok(ScanStatus::InProgress)
    }

    /// Returns the next segment with unread data, and the start and end offsets of that data.
    fn next_part(&self, contents: &StoreContents) -> Option<(Arc<Segment>, u64, u64)> {
        contents.segments.all().into_iter().find_map(|segment| {
            let end = match segment.role {
                SegmentRole::Survivors => segment.end_offset(),
                // Compaction may have truncated the segment since the scan began.
                SegmentRole::Log => segment.end_offset().min(*self.written.get(&segment.id)?),
            };
            let from = self.visited.get(&segment.id).copied().unwrap_or(HEADER_LENGTH);
            (from < end).then_some((segment, from, end))
        })
    }

    /// Returns whether the record's kind, shard and sequence number match this scan.
    fn wants(&self, record: &Record<'_>) -> bool {
        record.kind.has_value()
            && (self.shards.contains(&record.shard) || record.shard == ShardId(0))
            && record.sequence < self.older_than
    }
}

/// The context for scanning one segment.
struct SegmentScan<'a> {
    contents: &'a StoreContents,
    segment: &'a Segment,
    scan: &'a ShardScan,
    wanted: &'a dyn Fn(&[u8]) -> bool,
    guard: &'a Guard,
}

impl SegmentScan<'_> {
    /// Reports the live records that start within `parts`, without reading past `end`. Returns the
    /// offset reached.
    fn visit(
        &self,
        parts: &[Range<u64>],
        end: u64,
        show: &mut impl FnMut(EntryRef<'_>),
    ) -> Result<u64> {
        let file = self.segment.file();
        for near in parts.chunk_by(|part, next| next.start - part.end < PAGE) {
            file.will_need(near[0].start, (near[near.len() - 1].end - near[0].start) as usize);
        }
        let mut scanner = Scanner::new(self.segment, &*file, HEADER_LENGTH, end);
        for part in parts {
            scanner.seek_to_range(part.start.max(scanner.offset())..part.end);
            while scanner.offset() < part.end {
                match scanner.step()? {
                    ScannerStep::End => break,
                    ScannerStep::Record { offset, record, .. }
                        if self.scan.wants(&record) && (self.wanted)(record.key) =>
                    {
                        self.visit_record(offset, &record, show)?;
                    }
                    ScannerStep::Record { .. } => {}
                    ScannerStep::Bad(why) => self.skip_corruption(&mut scanner, why)?,
                }
            }
        }
        Ok(scanner.offset())
    }

    /// Calls `show` with the record if it is live.
    fn visit_record(
        &self,
        offset: u64,
        record: &Record<'_>,
        show: &mut impl FnMut(EntryRef<'_>),
    ) -> Result<()> {
        if self.contents.is_expired(record.expires_at) {
            return Ok(());
        }
        let location = self.segment.location(offset);
        let hash = self.contents.hash(record.key);
        let Some(keyspace) = self.contents.keyspaces.get(record.keyspace, self.guard) else {
            return Ok(());
        };
        // Read `applied` before the index lookup, because compaction advances it only after
        // updating the index.
        let is_new_copy =
            self.segment.role == SegmentRole::Survivors && offset >= self.segment.applied_offset();
        if keyspace.index.contains(self.guard, hash, record.key, location) {
            let mut show = |record: &Record<'_>| show(EntryRef::from_record(record));
            return match self.contents.with_value(self.guard, record, &mut show) {
                // Compaction has just moved the value, so it will be reported at its new location.
                Err(error) if error.is_not_found() => Ok(()),
                shown => shown.map(drop),
            };
        }
        // Look up the key's current record only if compaction has just written this copy. Doing so
        // for every stale record could take minutes, because nearly all old records are stale after
        // a snapshot has been installed.
        if is_new_copy {
            // If the index still points to the original record, compaction is about to point it to
            // this copy, so treat the copy as live. An error in reading the current record is
            // ignored here, because it is reported when that record is scanned.
            let _ = self.contents.read(keyspace, record.key, |current| {
                if current.sequence == record.sequence {
                    show(EntryRef::from_record(current));
                }
            });
        }
        Ok(())
    }

    /// Skips corrupt data, or fails if it contains a live record.
    fn skip_corruption(&self, scanner: &mut Scanner<'_>, why: RecordDecodeError) -> Result<()> {
        let from = scanner.offset();
        let to = scanner.next_valid_offset()?;
        if let Some(lost) = self.contents.live_record_offsets(self.segment, from..to).min() {
            return Err(Error::corrupt(&self.segment.path, lost, why.describe()));
        }
        scanner.seek(to);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::disk::sim::SimDisk;
    use crate::ids::{EntryId, EntryIndex, Term};
    use crate::options::Options;
    use crate::replicated::{NewEntry, Payload};
    use crate::store::KvStore;
    use crate::store::write::batch::WriteBatch;

    const ALL: Sequence = Sequence(u64::MAX);

    fn open(disk: &SimDisk) -> KvStore {
        KvStore::open_with("/store", Options::tiny_for_tests().disk(Arc::new(disk.clone())))
            .unwrap()
    }

    /// Writes keys through the replicated log of a shard.
    fn write(store: &KvStore, shard: ShardId, first: u64, keys: impl Iterator<Item = String>) {
        let log = store.create_replica(shard).unwrap();
        let mut last = None;
        for (index, key) in (first..).zip(keys) {
            let mut batch = WriteBatch::new();
            batch.set(key, [b'x'; 200]);
            let id = EntryId { term: Term(1), index: EntryIndex(index) };
            log.append(&[NewEntry { id, payload: Payload::Effects(&batch) }]).unwrap();
            last = Some(id);
        }
        let last = last.unwrap();
        log.apply(last.index).unwrap();
        log.purge(last).unwrap();
    }

    fn keys(name: &str, numbers: std::ops::Range<u64>) -> impl Iterator<Item = String> {
        numbers.map(move |number| format!("{name} {number}"))
    }

    /// Scans in small steps, and calls `between` after each.
    fn scan(store: &KvStore, shard: u16, before: Sequence, between: impl Fn()) -> BTreeSet<String> {
        let mut scan = store.begin_shard_scan(ShardId(shard)..=ShardId(shard), before).unwrap();
        let mut shown = BTreeSet::new();
        let mut step = || {
            store.scan_shard(
                &mut scan,
                1,
                |_| true,
                |entry| {
                    _ = shown.insert(String::from_utf8(entry.key.to_vec()).unwrap());
                },
            )
        };
        while step().unwrap() == ScanStatus::InProgress {
            between();
        }
        shown
    }

    #[test]
    fn a_scan_reports_the_live_records_of_its_shard_and_direct_writes() {
        let store = open(&SimDisk::new());
        write(&store, ShardId(1), 0, keys("one", 0..30));
        write(&store, ShardId(2), 0, keys("two", 0..30));
        keys("plain", 0..9).for_each(|key| store.set(key, "x").unwrap());
        keys("one", 10..15).for_each(|key| assert!(store.remove(key).unwrap()));
        write(&store, ShardId(1), 30, keys("one", 0..5));
        let expected = keys("one", 0..10).chain(keys("one", 15..30)).chain(keys("plain", 0..9));
        assert_eq!(scan(&store, 1, ALL, || ()), expected.collect());
    }

    #[test]
    fn records_newer_than_the_cutoff_are_skipped() {
        let store = open(&SimDisk::new());
        write(&store, ShardId(1), 0, keys("old", 0..20));
        let before = store.write_unsynced(&WriteBatch::new()).unwrap();
        write(&store, ShardId(1), 20, keys("new", 0..40).chain(keys("old", 0..5)));
        store.compact().unwrap();
        let older = scan(&store, 1, Sequence(before.0 + 1), || ());
        assert_eq!(older, keys("old", 5..20).collect());
    }

    #[test]
    fn a_dead_copy_costs_no_read_of_the_record_that_replaced_it() {
        let disk = SimDisk::new();
        let store = open(&disk);
        let write_copies = || {
            for key in keys("key", 0..100) {
                (0..2).for_each(|_| store.set(&key, [b'x'; 200]).unwrap());
            }
            store.compact().unwrap();
        };
        write_copies();
        let before = store.write_unsynced(&WriteBatch::new()).unwrap().next();
        for segment in store.contents().segments.all() {
            if segment.role == SegmentRole::Survivors {
                segment.pause_compaction(None);
            }
        }
        write_copies();
        let bytes_read = |wanted: fn(&[u8]) -> bool| {
            let mut scan = store.begin_shard_scan(ShardId(1)..=ShardId(1), before).unwrap();
            let start = disk.bytes_read();
            let mut shown = 0;
            while store.scan_shard(&mut scan, 1 << 20, wanted, |_| shown += 1).unwrap()
                == ScanStatus::InProgress
            {}
            assert_eq!(shown, 0);
            disk.bytes_read() - start
        };
        assert_eq!(bytes_read(|_| true), bytes_read(|_| false));
    }

    #[test]
    fn records_moved_by_compaction_are_found_at_their_new_location() {
        let store = open(&SimDisk::new());
        write(&store, ShardId(1), 0, keys("key", 0..100));
        keys("key", 0..100).step_by(3).for_each(|key| store.set(key, "y").unwrap());
        let rewrite = || {
            store.set("filler", [b'x'; 300]).unwrap();
            store.compact().unwrap();
        };
        let shown = scan(&store, 1, ALL, rewrite);
        let missed: Vec<String> = keys("key", 0..100).filter(|key| !shown.contains(key)).collect();
        assert!(missed.is_empty(), "{missed:?}");
    }

    #[test]
    fn concurrent_compaction_hides_no_records() {
        let store = open(&SimDisk::new());
        write(&store, ShardId(1), 0, keys("key", 0..200));
        for round in 0..20 {
            keys("filler", 0..40).for_each(|key| store.set(key, round.to_string()).unwrap());
            std::thread::scope(|scope| {
                scope.spawn(|| store.compact().unwrap());
                let shown = scan(&store, 1, ALL, || ());
                assert!(keys("key", 0..200).all(|key| shown.contains(&key)), "round {round}");
            });
        }
    }

    #[test]
    fn corruption_is_skipped_in_dead_records_and_reported_in_live_ones() {
        let disk = SimDisk::new();
        let store = open(&disk);
        store.set("key", "first").unwrap();
        store.set("other", "whole").unwrap();
        store.set("key", "second").unwrap();
        let corrupt = |value: &[u8]| {
            let path = store.contents().segments.all()[0].path.clone();
            let contents = disk.contents(&path);
            let place = contents.windows(value.len()).position(|bytes| bytes == value).unwrap();
            disk.flip_bit(&path, place as u64, 0);
        };
        corrupt(b"first");
        assert_eq!(scan(&store, 1, ALL, || ()), ["key", "other"].map(str::to_owned).into());
        corrupt(b"whole");
        let mut all = store.begin_shard_scan(ShardId(1)..=ShardId(1), ALL).unwrap();
        let error = store.scan_shard(&mut all, 1 << 20, |_| true, |_| ()).unwrap_err();
        assert!(matches!(error, Error::Corrupt { .. }), "{error}");
    }
}
