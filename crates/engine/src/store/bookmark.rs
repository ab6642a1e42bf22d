//! Finds the keys that have changed since a moment, also after a restart. So a [`Watcher`] can keep what
//! it has derived from the store.
//!
//! ```text
//!  segment 4 │███████████│   segment 7 │██████░░░░│   segment 9, new │░░░░░│      ░ is read
//! ```
//!
//! Compaction need not wait for a bookmark. It keeps the newest record of each key, with its sequence, and
//! drops a tombstone only when all other segments were born after it. So each changed key has a record
//! while one segment from before the bookmark exists.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::KvStore;
use super::watcher::Watcher;
use crate::error::{Error, Result};
use crate::ids::{KeyspaceNumber, SegmentId, Sequence};
use crate::log::scan::{Scanner, Step};
use crate::log::segment::Segment;
use crate::manifest::Role;
use crate::record::Kind;
use crate::replicated::LockedLogs;

/// Number of bytes at the end of the log whose checksum identifies its history.
const TAIL: u64 = 512;

/// A position in the history of one store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bookmark {
    store: u64,
    /// All earlier writes were applied.
    first_unapplied: Sequence,
    /// For each segment, the offset up to which its records were applied.
    offsets: BTreeMap<SegmentId, u64>,
    /// For each keyspace, the last sequence that clearing it had removed.
    cleared: BTreeSet<(KeyspaceNumber, Sequence)>,
    tail: Tail,
}

/// The end of the log that the store must still have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Tail {
    sequence: u64,
    segment: u64,
    end: u64,
    checksum: u64,
}

impl KvStore {
    /// The position after all changes that were applied so far.
    pub fn bookmark(&self) -> Bookmark {
        let segments = &self.contents().segments;
        let first_unapplied = segments.applied();
        let applied = |segment: &Arc<Segment>| match segment.role {
            Role::Log => (segment.id, segment.applied()),
            Role::Survivors => (segment.id, segment.end()),
        };
        let offsets = segments.all().iter().map(applied).collect();
        let store = self.id();
        let cleared = self.cleared_sequences();
        Bookmark { store, first_unapplied, offsets, cleared, tail: Tail::default() }
    }

    fn cleared_sequences(&self) -> BTreeSet<(KeyspaceNumber, Sequence)> {
        // A keyspace is cleared under this lock, and the watcher learns of that before and afterwards.
        let _appender = self.core().log_end.lock();
        self.contents().keyspaces.all().iter().map(|it| (it.number, it.removed())).collect()
    }
}

impl Bookmark {
    /// Makes all changes durable that readers have seen so far, and returns the bookmark in a form that
    /// can be stored. It then fits no store that lacks one of them.
    ///
    /// # Errors
    /// Those of [`KvStore::sync`]; [`Error::DiskFull`].
    pub fn save(&self, store: &KvStore) -> Result<Vec<u64>> {
        let core = store.core();
        core.contents.check_open()?;
        let has_unstored_commits = core.replicas.lock().has_unstored_commits;
        if has_unstored_commits {
            LockedLogs::new(&core.contents, core.log_end.lock(), &core.replicas).write_states()?;
        }
        let mut tail = Tail { sequence: store.last_version().0, ..Tail::default() };
        core.syncer.sync()?;
        let is_written = |it: &Arc<Segment>| it.role == Role::Log && it.synced() > it.data_start();
        if let Some(segment) = core.contents.segments.all().into_iter().rfind(is_written) {
            (tail.segment, tail.end) = (segment.id.0, segment.synced());
            tail.checksum = checksum_before(&segment, tail.end)?;
        }
        let mut words = vec![self.store, self.first_unapplied.0, self.offsets.len() as u64];
        words.extend([tail.sequence, tail.segment, tail.end, tail.checksum]);
        words.extend(self.offsets.iter().flat_map(|(id, offset)| [id.0, *offset]));
        words.extend(self.cleared.iter().flat_map(|(number, last)| [number.0.into(), last.0]));
        Ok(words)
    }

    /// The inverse of [`save`](Bookmark::save). `None` if `words` are malformed.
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

    /// Number of bytes that [`report_changes`](Bookmark::report_changes) would read. `None` if compaction
    /// may have removed the last trace of a change.
    pub fn distance(&self, store: &KvStore) -> Option<u64> {
        let segments = store.contents().segments.all();
        let keeps_tombstones = |it: &Arc<Segment>| {
            it.born <= self.first_unapplied && self.offsets.contains_key(&it.id)
        };
        let unread = segments.iter().map(|it| it.end().saturating_sub(self.start_in(it)));
        segments.iter().any(keeps_tombstones).then(|| unread.sum())
    }

    /// Reports each key that has changed since the bookmark, and each cleared keyspace, but no removed
    /// range. It may report further keys. Compaction waits meanwhile.
    ///
    /// # Errors
    /// [`Error::OtherStore`] if the bookmark is of another history; [`Error::ChangesLost`] if it is too old;
    /// [`Error::Corrupt`], [`Error::Io`], [`Error::Closed`].
    pub fn report_changes(&self, store: &KvStore, watcher: &dyn Watcher) -> Result<()> {
        store.contents().check_open()?;
        let _no_compaction = store.core().maintenance.lock();
        if !self.is_of(store)? {
            return Err(Error::OtherStore);
        }
        if self.distance(store).is_none() {
            let after = Sequence(self.first_unapplied.0.saturating_sub(1));
            return Err(Error::ChangesLost { after, resumes_after: store.last_change() });
        }
        for (keyspace, _) in self.cleared.symmetric_difference(&store.cleared_sequences()) {
            watcher.cleared(*keyspace);
        }
        let segments = store.contents().segments.all();
        let mut unread = segments.iter().filter(|it| self.start_in(it) < it.end());
        unread.try_for_each(|segment| self.report_segment(segment, watcher))
    }

    fn is_of(&self, store: &KvStore) -> Result<bool> {
        let Tail { sequence, segment, end, checksum } = self.tail;
        if self.store != store.id() || store.last_version().0 < sequence {
            return Ok(false);
        }
        Ok(match store.contents().segments.from(SegmentId(segment)) {
            Some(same) if same.id.0 == segment => {
                same.end() >= end && checksum_before(&same, end)? == checksum
            }
            later => later.is_some(),
        })
    }

    fn start_in(&self, segment: &Segment) -> u64 {
        self.offsets.get(&segment.id).map_or(0, |offset| *offset).max(segment.data_start())
    }

    fn report_segment(&self, segment: &Segment, watcher: &dyn Watcher) -> Result<()> {
        let file = segment.file();
        let mut scanner = Scanner::new(segment, &*file, self.start_in(segment), segment.end());
        scanner.skip_decompression();
        loop {
            match scanner.step()? {
                Step::Record { record, .. } => {
                    let is_of_key = record.kind.gives_value() || record.kind == Kind::Remove;
                    if is_of_key && record.sequence >= self.first_unapplied {
                        watcher.changing(&mut std::iter::once((record.keyspace, record.key)));
                    }
                }
                Step::End => return Ok(()),
                Step::Bad(why) => {
                    return Err(Error::corrupt(&segment.path, scanner.offset(), why.describe()));
                }
            }
        }
    }
}

fn checksum_before(segment: &Segment, end: u64) -> Result<u64> {
    let start = end.saturating_sub(TAIL);
    let bytes = segment.file().read_copy(start, (end - start) as usize);
    // Not CRC-32C, in which a record and its own checksum could cancel out.
    Ok(xxhash_rust::xxh3::xxh3_64(&bytes.map_err(|error| segment.read_error(start, error))?))
}
