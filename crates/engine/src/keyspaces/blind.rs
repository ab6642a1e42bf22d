//! Blind writes: a set does not wait for the old record of its key, if the log exceeds memory.
//!
//! ```text
//!  set ─▶ one entry has the tag ─▶ displace it ····· later, in the order of the log ─▶ read its key
//!                                                      the same key: stale bytes ◀─┴─▶ another: restore
//! ```
//!
//! The index knows only 36 bits of a hash. So it keeps the [displaced](crate::index::Displaced)
//! entry until its record is *verified*. Many records are verified with few large reads.
//!
//! | who | displaced entries |
//! |---|---|
//! | reads and writes of a key; scans; iteration | search them too |
//! | counts; iteration of a snapshot; clearing during a snapshot | verify all first, while no more are displaced |
//! | compaction | verifies those of each stretch of its segment first; no more of that stretch are displaced |
//! | scrubs and scans of shards | verify those of a segment in which they find corruption |
//! | checkpoints | contain them |
//! | removal of expired keys; eviction; random keys | find them once they are restored |
//!
//! # Invariants
//! - A displaced record is not rewritten. Its segment is not truncated or removed.
//! - A displaced record is a `Set`, so it refers to no other record.
//! - An entry stays displaced while its key cannot be read. Nothing is guessed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::key_index::KeyIndex;
use super::{KeyspaceState, Keyspaces};
use crate::error::{Error, Result};
use crate::ids::Location;
use crate::index::{Displaced, Entry, Index, KeyHash, Pause, TableNumber};
use crate::log::misses::Waiting;
use crate::log::read_ahead::ReadAhead;
use crate::log::{Segment, Segments};
use crate::reclaim::{Guard, pin};

/// Displaced entries may use this fraction of the memory budget.
const SHARE_OF_BUDGET: u64 = 8;
/// Memory in bytes that they may use with any budget.
const LEAST_MEMORY: u64 = 1 << 20;
/// Maximum distance in bytes between two records that are verified with one request. A disk that
/// limits requests charges the same for a large one.
const MAX_DISTANCE: u64 = 64 << 10;
/// A stretch of a rewrite is this fraction of the memory budget, so that the page cache can keep it.
const STRETCH_OF_BUDGET: u64 = 32;
/// Bytes of a stretch with any budget.
const SHORTEST_STRETCH: u64 = 1 << 20;
/// Bytes after a stretch that are read ahead, so that sets seldom wait when the next one begins.
const AHEAD_OF_STRETCH: usize = 4 << 20;

/// The memory of the displaced entries of all indexes.
#[derive(Debug, Default)]
pub struct Backlog {
    pub bytes: Arc<AtomicU64>,
}

impl Backlog {
    /// Maximum memory in bytes. Writes in flight may exceed it.
    pub fn limit(segments: &Segments) -> u64 {
        (segments.memory.bytes() / SHARE_OF_BUDGET).max(LEAST_MEMORY)
    }

    /// An upper bound of the memory in bytes, while the budget stays the same.
    pub fn max_bytes(&self, segments: &Segments) -> u64 {
        let more = if segments.memory.is_exceeded() { Backlog::limit(segments) } else { 0 };
        self.bytes.load(Ordering::Relaxed) + more
    }

    pub fn is_empty(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) == 0
    }

    /// Whether verification should begin. The rest of the memory is for writes during it.
    pub fn is_large(&self, segments: &Segments) -> bool {
        self.bytes.load(Ordering::Relaxed) >= Backlog::limit(segments) / 4 * 3
    }

    pub fn is_full(&self, segments: &Segments) -> bool {
        self.bytes.load(Ordering::Relaxed) >= Backlog::limit(segments)
    }
}

/// The record that a set of `key` may replace without reading it, with its segment. This is a hint,
/// unless the caller has locked the index.
pub fn displaceable<'g>(
    segments: &'g Segments,
    keyspace: &KeyspaceState,
    (hash, key): (KeyHash, &[u8]),
    guard: &'g Guard,
) -> Option<(&'g Segment, Location)> {
    let KeyIndex::Hashed(index) = &keyspace.index else { return None };
    let location = index.displaceable(guard, hash, key)?;
    let segment = segments.get(location, guard)?;
    let must_be_read = segment.has_deadlines() || segment.is_being_rewritten_at(location.offset());
    (!must_be_read).then_some((segment, location))
}

/// Removes the records from `locations` that are displaced and stale, or whose keys cannot be read.
/// Returns the errors of the latter. The thread has been pinned since both lists were taken.
pub fn omit_stale(
    segments: &Segments,
    locations: &mut Vec<Location>,
    displaced: &[Displaced],
    guard: &Guard,
) -> Vec<Error> {
    let mut omitted = Vec::new();
    let mut errors = Vec::new();
    for displaced in displaced {
        if let Some(outcome) = stale_length(segments, displaced, guard).transpose() {
            omitted.push(displaced.entry.location());
            errors.extend(outcome.err());
        }
    }
    omitted.sort_unstable();
    locations.retain(|location| omitted.binary_search(location).is_err());
    errors
}

/// The length of a displaced record, if it has the key that displaced it.
fn stale_length(segments: &Segments, displaced: &Displaced, guard: &Guard) -> Result<Option<u64>> {
    let location = displaced.entry.location();
    let segment = segments.get(location, guard).expect("a displaced entry keeps its segment");
    Ok(segment.match_key(guard, location.offset(), &displaced.by)?.map(|found| found.length))
}

/// Verifies the entries of all keyspaces that were displaced before this call.
///
/// # Errors
/// If the key of a record cannot be read. All other entries are verified.
pub fn verify_all(segments: &Segments, keyspaces: &Keyspaces) -> Result<()> {
    verify(segments, keyspaces.all().iter().map(|keyspace| &**keyspace), |_| true)
}

/// Verifies all entries if they need much memory.
pub fn verify_if_due(segments: &Segments, keyspaces: &Keyspaces) {
    if keyspaces.backlog.is_large(segments) {
        // A scrub reports unreadable records.
        let _ = verify_all(segments, keyspaces);
    }
}

/// As [`verify_all`], for one keyspace.
pub fn verify_keyspace(segments: &Segments, keyspace: &KeyspaceState) -> Result<()> {
    verify(segments, [keyspace].into_iter(), |_| true)
}

/// As [`verify_all`], for one segment.
pub fn verify_segment(segments: &Segments, keyspaces: &Keyspaces, segment: &Segment) -> Result<()> {
    verify_before(segments, keyspaces, segment, u64::MAX)
}

fn verify_before(
    segments: &Segments,
    keyspaces: &Keyspaces,
    segment: &Segment,
    end: u64,
) -> Result<()> {
    let is_wanted = |place: Location| place.slot() == segment.slot && place.offset() < end;
    verify(segments, keyspaces.all().iter().map(|keyspace| &**keyspace), is_wanted)
}

/// Verifies the entries of a keyspace, so that its index has all keys until the result is dropped.
/// Unreadable records count as stale meanwhile.
pub fn complete<'k>(segments: &Segments, keyspace: &'k KeyspaceState) -> Option<Pause<'k>> {
    let KeyIndex::Hashed(index) = &keyspace.index else { return None };
    let pause = index.pause();
    let _ = verify_keyspace(segments, keyspace);
    Some(pause)
}

/// Number of keys in a keyspace. Reads the records of its displaced entries.
pub fn len(segments: &Segments, keyspace: &KeyspaceState) -> u64 {
    keyspace.index.exact_len().unwrap_or_else(|| {
        let _pause = complete(segments, keyspace);
        keyspace.index.len()
    })
}

/// While this exists, no entry is displaced in the stretches of a segment that it has reached.
///
/// ```text
///  │ copied │ copied │ in the page cache │ sets are still blind         │
/// ```
#[must_use]
pub struct Rewriting<'a> {
    segments: &'a Segments,
    keyspaces: &'a Keyspaces,
    segment: &'a Segment,
}

impl<'a> Rewriting<'a> {
    /// Reaches the first stretch. The caller holds the maintenance lock.
    ///
    /// # Errors
    /// As [`verify_all`].
    pub fn begin(
        segments: &'a Segments,
        keyspaces: &'a Keyspaces,
        segment: &'a Segment,
    ) -> Result<Rewriting<'a>> {
        assert!(!segment.is_being_rewritten_at(0), "a segment has one rewrite at a time");
        let rewriting = Rewriting { segments, keyspaces, segment };
        rewriting.reach(0)?;
        Ok(rewriting)
    }

    /// Verifies the entries up to `offset` and of a stretch after it, unless it was reached before.
    ///
    /// # Errors
    /// As [`verify_all`]. The rewrite must then end.
    pub fn reach(&self, offset: u64) -> Result<()> {
        let Rewriting { segments, keyspaces, segment } = *self;
        if segment.is_being_rewritten_at(offset) {
            return Ok(());
        }
        let end = offset + (segments.memory.bytes() / STRETCH_OF_BUDGET).max(SHORTEST_STRETCH);
        let is_last = end >= segment.end() || !segments.memory.is_exceeded();
        let end = if is_last { u64::MAX } else { end };
        segment.set_rewrite_end(end);
        verify_before(segments, keyspaces, segment, end)?;
        if !is_last {
            segment.file().will_need(end, AHEAD_OF_STRETCH);
        }
        Ok(())
    }
}

impl Drop for Rewriting<'_> {
    fn drop(&mut self) {
        self.segment.set_rewrite_end(0);
    }
}

fn verify<'k>(
    segments: &Segments,
    keyspaces: impl Iterator<Item = &'k KeyspaceState>,
    is_wanted: impl Fn(Location) -> bool,
) -> Result<()> {
    let mut all: Vec<(&Index, TableNumber, Entry)> = Vec::new();
    for keyspace in keyspaces {
        let KeyIndex::Hashed(index) = &keyspace.index else { continue };
        index.each_displaced(|table, entry| {
            if is_wanted(entry.location()) {
                all.push((index, table, entry));
            }
        });
    }
    all.sort_unstable_by_key(|(.., entry)| entry.location());
    let mut read_ahead = ReadAhead::with_distance(MAX_DISTANCE);
    let mut outcome = Ok(());
    for (number, (index, table, entry)) in all.iter().enumerate() {
        read_ahead.reach(segments, &all, number, |(.., entry)| entry.location());
        outcome = outcome.and(verify_entry(segments, index, *table, *entry));
    }
    outcome
}

fn verify_entry(
    segments: &Segments,
    index: &Index,
    table: TableNumber,
    entry: Entry,
) -> Result<()> {
    let guard = pin();
    // Another thread may have verified it. Then its segment may be gone.
    let Some(displaced) = index.displaced(table, entry) else { return Ok(()) };
    match Waiting::regardless(|| stale_length(segments, &displaced, &guard)) {
        Ok(Some(length)) => {
            if index.forget_displaced(table, &displaced)
                && let Some(segment) = segments.get(entry.location(), &guard)
            {
                segment.add_stale(length);
            }
        }
        Ok(None) => index.writer().restore(table, &displaced),
        Err(error) if index.displaced(table, entry).is_some() => return Err(error),
        Err(_) => {}
    }
    Ok(())
}

#[cfg(test)]
pub(crate) mod tests;
