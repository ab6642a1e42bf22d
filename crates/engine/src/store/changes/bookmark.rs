//! Finds the keys that have changed since a saved position in the log, even across a restart. This
//! lets a [`Watcher`] update its derived data instead of rebuilding it.
//!
//! A bookmark records how far each segment had been applied. Catching up reads only the records
//! after those offsets, and any new segments.
//!
//! ```text
//!  segment 4 │███████████│   segment 7 │██████░░░░│   segment 9, new │░░░░░│      ░ is read
//! ```
//!
//! Bookmarks do not hold back compaction. Compaction keeps each key's newest record with its
//! original sequence number, and drops a tombstone only when all other segments were created after
//! it. Every changed key therefore still has a record as long as at least one segment from before
//! the bookmark exists.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::error::{Error, Result};
use crate::ids::{KeyspaceNumber, SegmentId, Sequence};
use crate::log::scan::{Scanner, ScannerStep};
use crate::log::segment::Segment;
use crate::manifest::SegmentRole;
use crate::record::RecordKind;
use crate::replicated::ReplicatedLogsGuard;
use crate::store::KvStore;
use crate::store::changes::watcher::Watcher;

/// Number of bytes at the end of the log that are hashed to detect a diverged history.
const TAIL: u64 = 512;

/// A position in the history of one store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bookmark {
    store: u64,
    /// All writes with a lower sequence number than this had been applied when the bookmark was
    /// taken.
    first_unapplied: Sequence,
    /// For each segment, the offset up to which its records were applied.
    offsets: BTreeMap<SegmentId, u64>,
    /// For each keyspace, the sequence number up to which it had been cleared.
    cleared: BTreeSet<(KeyspaceNumber, Sequence)>,
    tail: Tail,
}

/// A fingerprint of the end of the log, which the store must still contain for the bookmark to be
/// valid.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Tail {
    sequence: u64,
    segment: u64,
    end: u64,
    checksum: u64,
}

impl KvStore {
    /// Returns a bookmark positioned after all changes applied so far.
    pub fn bookmark(&self) -> Bookmark {
        let segments = &self.contents().segments;
        let first_unapplied = segments.applied_sequence();
        let applied = |segment: &Arc<Segment>| match segment.role {
            SegmentRole::Log => (segment.id, segment.applied_offset()),
            SegmentRole::Survivors => (segment.id, segment.end_offset()),
        };
        let offsets = segments.all().iter().map(applied).collect();
        let store = self.id();
        let cleared = self.cleared_sequences();
        Bookmark { store, first_unapplied, offsets, cleared, tail: Tail::default() }
    }

    fn cleared_sequences(&self) -> BTreeSet<(KeyspaceNumber, Sequence)> {
        // Take the appender lock to ensure that no keyspace is in the middle of being cleared. The
        // clear operation holds this lock and notifies the watcher both before and after it removes
        // the keys.
        let _appender = self.core().log_end.lock();
        self.contents()
            .keyspaces
            .all()
            .iter()
            .map(|it| (it.number, it.last_invalidated_sequence()))
            .collect()
    }
}

impl Bookmark {
    /// Makes all changes that readers have seen so far durable, and serializes the bookmark. The
    /// saved bookmark will not match a store that is missing any of those changes.
    ///
    /// # Errors
    /// Returns the errors of [`KvStore::sync`], or [`Error::DiskFull`].
    pub fn save(&self, store: &KvStore) -> Result<Vec<u64>> {
        let core = store.core();
        core.contents.check_open()?;
        let has_unstored_commits = core.replicas.lock().has_unstored_commits;
        if has_unstored_commits {
            ReplicatedLogsGuard::new(&core.contents, core.log_end.lock(), &core.replicas)
                .write_all_shard_states()?;
        }
        let mut tail = Tail { sequence: store.last_version().0, ..Tail::default() };
        core.syncer.sync()?;
        let is_written =
            |it: &Arc<Segment>| it.role == SegmentRole::Log && it.synced_offset() > it.data_start();
        if let Some(segment) = core.contents.segments.all().into_iter().rfind(is_written) {
            (tail.segment, tail.end) = (segment.id.0, segment.synced_offset());
            tail.checksum = checksum_before(&segment, tail.end)?;
        }
        let mut words = vec![self.store, self.first_unapplied.0, self.offsets.len() as u64];
        words.extend([tail.sequence, tail.segment, tail.end, tail.checksum]);
        words.extend(self.offsets.iter().flat_map(|(id, offset)| [id.0, *offset]));
        words.extend(self.cleared.iter().flat_map(|(number, last)| [number.0.into(), last.0]));
        Ok(words)
    }

    /// Deserializes a bookmark produced by [`save`](Bookmark::save). Returns `None` if `words` is
    /// malformed.
    pub fn load(words: &[u64]) -> Option<Bookmark> {
        let (&[store, first, segments, sequence, segment, end, checksum], pairs) =
            words.split_first_chunk()?;
        let (offsets, cleared) = pairs.as_chunks().0.split_at_checked(segments as usize)?;
        Some(Bookmark {
            store,
            first_unapplied: Sequence(first),
            offsets: offsets.iter().map(|&[id, offset]| (SegmentId(id), offset)).collect(),
            cleared: cleared
                .iter()
                .map(|&[it, last]| (KeyspaceNumber(it as u16), Sequence(last)))
                .collect(),
            tail: Tail { sequence, segment, end, checksum },
        })
    }

    /// Returns the number of log bytes that [`report_changes`](Bookmark::report_changes) would
    /// read. Returns `None` if the bookmark is so old that compaction may have removed all trace of
    /// a change made after it.
    pub fn bytes_to_catch_up(&self, store: &KvStore) -> Option<u64> {
        let segments = store.contents().segments.all();
        let keeps_tombstones = |it: &Arc<Segment>| {
            it.born <= self.first_unapplied && self.offsets.contains_key(&it.id)
        };
        let unread = segments.iter().map(|it| it.end_offset().saturating_sub(self.start_in(it)));
        segments.iter().any(keeps_tombstones).then(|| unread.sum())
    }

    /// Notifies `watcher` of every key that has changed and every keyspace that has been cleared
    /// since the bookmark. Range removals are not reported. Some keys may be reported even though
    /// they have not changed. Compaction is blocked during the call.
    ///
    /// # Errors
    /// Returns [`Error::OtherStore`] if the bookmark belongs to a different history, or
    /// [`Error::ChangesLost`] if it is too old. Reading the log can also fail with
    /// [`Error::Corrupt`], [`Error::Io`] or [`Error::Closed`].
    pub fn report_changes(&self, store: &KvStore, watcher: &dyn Watcher) -> Result<()> {
        store.contents().check_open()?;
        let _no_compaction = store.core().maintenance.lock();
        if !self.belongs_to(store)? {
            return Err(Error::OtherStore);
        }
        if self.bytes_to_catch_up(store).is_none() {
            let after = Sequence(self.first_unapplied.0.saturating_sub(1));
            return Err(Error::ChangesLost { after, resumes_after: store.last_change() });
        }
        for (keyspace, _) in self.cleared.symmetric_difference(&store.cleared_sequences()) {
            watcher.cleared(*keyspace);
        }
        let segments = store.contents().segments.all();
        let mut unread = segments.iter().filter(|it| self.start_in(it) < it.end_offset());
        unread.try_for_each(|segment| self.report_segment(segment, watcher))
    }

    fn belongs_to(&self, store: &KvStore) -> Result<bool> {
        let Tail { sequence, segment, end, checksum } = self.tail;
        if self.store != store.id() || store.last_version().0 < sequence {
            return Ok(false);
        }
        Ok(match store.contents().segments.first_segment_at_or_after(SegmentId(segment)) {
            Some(same) if same.id.0 == segment => {
                same.end_offset() >= end && checksum_before(&same, end)? == checksum
            }
            later => later.is_some(),
        })
    }

    fn start_in(&self, segment: &Segment) -> u64 {
        self.offsets.get(&segment.id).map_or(0, |offset| *offset).max(segment.data_start())
    }

    fn report_segment(&self, segment: &Segment, watcher: &dyn Watcher) -> Result<()> {
        let file = segment.file();
        let mut scanner =
            Scanner::new(segment, &*file, self.start_in(segment), segment.end_offset());
        scanner.skip_decompression();
        loop {
            match scanner.step()? {
                ScannerStep::Record { record, .. } => {
                    let is_of_key = record.kind.has_value() || record.kind == RecordKind::Remove;
                    if is_of_key && record.sequence >= self.first_unapplied {
                        watcher.changing(&mut std::iter::once((record.keyspace, record.key)));
                    }
                }
                ScannerStep::End => return Ok(()),
                ScannerStep::Bad(why) => {
                    return Err(Error::corrupt(&segment.path, scanner.offset(), why.describe()));
                }
            }
        }
    }
}

fn checksum_before(segment: &Segment, end: u64) -> Result<u64> {
    let start = end.saturating_sub(TAIL);
    let bytes = segment.file().read_copy(start, (end - start) as usize);
    // Avoid CRC-32C here, because a record and its own embedded CRC could cancel each other out.
    Ok(xxhash_rust::xxh3::xxh3_64(&bytes.map_err(|error| segment.map_read_error(start, error))?))
}
