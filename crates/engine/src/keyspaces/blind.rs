//! Blind writes, which overwrite a key without reading its old record when the log does not fit in
//! memory.
//!
//! The index holds only 36 bits of each key's hash, so an overwrite would normally read the old
//! record to confirm that it belongs to the same key, which may mean waiting for the disk. A blind
//! write skips that read and keeps the old entry as [displaced](crate::index::DisplacedEntry) until
//! its record is *verified*. Verification runs later and in log order, so that a few large reads
//! cover many records.
//!
//! ```text
//!  write    exactly one entry matches the hash ─▶ set that entry aside as displaced
//!  verify   read the key of the old record ─┬─ same key ──────▶ count the record as stale
//!                                           └─ different key ─▶ restore the entry
//! ```
//!
//! | operation | handling of displaced entries |
//! |---|---|
//! | key reads and writes, scans, iteration | search them in addition to the tables |
//! | counting, iterating over a snapshot, clearing while a snapshot exists | pause displacement and verify all of them first |
//! | compaction | verifies those in each chunk of its segment first, and stops further displacement in that chunk |
//! | scrubs and shard scans | verify those in any segment where they find corruption |
//! | checkpoints | store them |
//! | expiry, eviction, random keys | see them only once they are restored |
//!
//! # Invariants
//! - A displaced record is not rewritten, and its segment is neither truncated nor removed.
//! - A displaced record is a `Set`, so it refers to no other record.
//! - An entry stays displaced as long as its key cannot be read. The store never guesses which key
//!   it belongs to.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::key_index::KeyIndex;
use super::{KeyspaceState, Keyspaces};
use crate::error::{Error, Result};
use crate::ids::Location;
use crate::index::{
    DisplacedEntry, DisplacementPauseGuard, HashIndexEntry, Index, KeyHash, TableNumber,
};
use crate::log::misses::DiskWaitPolicy;
use crate::log::read_ahead::ReadAhead;
use crate::log::{Segment, Segments};
use crate::reclaim::{Guard, pin};

/// Displaced index entries may use up to `1 / SHARE_OF_BUDGET` of the memory budget. An entry is
/// displaced when a write replaces it without reading its record.
const SHARE_OF_BUDGET: u64 = 8;
/// When a write replaces an index entry without reading its record, the old entry stays in memory
/// until it is verified. Such entries may always use this many bytes, however small the memory
/// budget is.
const MIN_BACKLOG_BYTES: u64 = 1 << 20;
/// Maximum distance in bytes between two records that are verified with one disk request. On an
/// IOPS-limited disk, a large request costs the same as a small one.
const MAX_DISTANCE: u64 = 64 << 10;
/// Compaction processes a segment in chunks that are small enough to stay in the page cache. The
/// chunk size is the memory budget divided by this value.
const CHUNK_BUDGET_DIVISOR: u64 = 32;
/// Minimum size in bytes of a compaction chunk, regardless of the memory budget.
const MIN_CHUNK_BYTES: u64 = 1 << 20;
/// Number of bytes that compaction reads ahead of its current chunk, so that writes rarely have to
/// wait for the disk when it moves on to the next chunk.
const CHUNK_READ_AHEAD: usize = 4 << 20;

/// Tracks the memory used by displaced entries, which are index entries that writes have replaced
/// without reading their records.
#[derive(Debug, Default)]
pub struct DisplacedEntryBacklog {
    pub bytes: Arc<AtomicU64>,
}

impl DisplacedEntryBacklog {
    /// Returns the memory limit, in bytes, for index entries that blind writes have displaced.
    /// Writes that are already in flight may push the usage above it.
    pub fn memory_limit(segments: &Segments) -> u64 {
        (segments.memory.bytes() / SHARE_OF_BUDGET).max(MIN_BACKLOG_BYTES)
    }

    /// Returns an upper bound, in bytes, on the memory used to keep replaced index entries until
    /// they are checked for hash collisions. The bound depends on the current memory budget.
    pub fn max_bytes(&self, segments: &Segments) -> u64 {
        let more = if segments.memory.is_exceeded() {
            DisplacedEntryBacklog::memory_limit(segments)
        } else {
            0
        };
        self.bytes.load(Ordering::Relaxed) + more
    }

    pub fn is_empty(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) == 0
    }

    /// Returns whether enough replaced index entries have accumulated to start checking them for
    /// hash collisions. The threshold is below the limit, to leave room for writes that arrive
    /// during the verification.
    pub fn needs_verification(&self, segments: &Segments) -> bool {
        self.bytes.load(Ordering::Relaxed) >= DisplacedEntryBacklog::memory_limit(segments) / 4 * 3
    }

    pub fn is_full(&self, segments: &Segments) -> bool {
        self.bytes.load(Ordering::Relaxed) >= DisplacedEntryBacklog::memory_limit(segments)
    }
}

/// Returns the segment and location of the record that a write of `key` may replace without reading
/// it. The result is only a hint unless the caller holds the index lock.
pub fn find_blind_write_target<'g>(
    segments: &'g Segments,
    keyspace: &KeyspaceState,
    (hash, key): (KeyHash, &[u8]),
    guard: &'g Guard,
) -> Option<(&'g Segment, Location)> {
    let KeyIndex::Hashed(index) = &keyspace.index else { return None };
    let location = index.displaceable_location(guard, hash, key)?;
    let segment = segments.get(location, guard)?;
    let must_be_read =
        segment.has_deadline_records() || segment.is_being_rewritten_at(location.offset());
    (!must_be_read).then_some((segment, location))
}

/// Removes stale records from `locations`. Only the records of the `displaced` index entries are
/// checked, since those entries were replaced without their records being read. A record whose key
/// is unreadable is removed too, and the read errors are returned. The thread must have stayed
/// pinned since it obtained `locations` and `displaced`.
pub fn remove_stale_locations(
    segments: &Segments,
    locations: &mut Vec<Location>,
    displaced: &[DisplacedEntry],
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

/// Verifies an index entry that a write replaced without reading the entry's record. If the record
/// belongs to the written key, it is now stale and this returns its length. Otherwise, returns
/// `None`.
fn stale_length(
    segments: &Segments,
    displaced: &DisplacedEntry,
    guard: &Guard,
) -> Result<Option<u64>> {
    let location = displaced.entry.location();
    let segment = segments.get(location, guard).expect("a displaced entry keeps its segment");
    Ok(segment.match_key(guard, location.offset(), &displaced.by)?.map(|found| found.length))
}

/// Checks every index entry that an earlier write replaced without reading its record, and restores
/// those that belong to a different key with the same hash.
///
/// # Errors
/// Fails if the key of a record cannot be read. All other entries are still checked.
pub fn verify_all_blind_writes(segments: &Segments, keyspaces: &Keyspaces) -> Result<()> {
    verify(segments, keyspaces.all().iter().map(|keyspace| &**keyspace), |_| true)
}

/// Verifies all pending blind writes if the index entries that they displaced are close to their
/// memory limit.
pub fn verify_blind_writes_if_due(segments: &Segments, keyspaces: &Keyspaces) {
    if keyspaces.backlog.needs_verification(segments) {
        // Ignore unreadable records here, because scrubbing reports them.
        let _ = verify_all_blind_writes(segments, keyspaces);
    }
}

/// Checks one keyspace for hash collisions among the index entries that writes replaced without
/// reading their records. See [`verify_all_blind_writes`].
pub fn verify_keyspace_blind_writes(segments: &Segments, keyspace: &KeyspaceState) -> Result<()> {
    verify(segments, [keyspace].into_iter(), |_| true)
}

/// Checks for hash collisions among the index entries that writes replaced without reading their
/// records. Only entries that point into the given segment are checked. See
/// [`verify_all_blind_writes`].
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

/// Ensures that a keyspace's hash tables contain every key until the returned guard is dropped.
///
/// A blind write replaces an index entry without reading its record. This function suspends such
/// writes, and verifies the entries that they have replaced so far. Unreadable records are treated
/// as stale while the guard is held.
pub fn keep_index_complete<'k>(
    segments: &Segments,
    keyspace: &'k KeyspaceState,
) -> Option<DisplacementPauseGuard<'k>> {
    let KeyIndex::Hashed(index) = &keyspace.index else { return None };
    let pause = index.pause_displacement();
    let _ = verify_keyspace_blind_writes(segments, keyspace);
    Some(pause)
}

/// Returns the exact number of keys in a keyspace. If writes have replaced index entries without
/// reading the old records, this first reads those records to rule out hash collisions.
pub fn len(segments: &Segments, keyspace: &KeyspaceState) -> u64 {
    keyspace.index.exact_len().unwrap_or_else(|| {
        let _pause = keep_index_complete(segments, keyspace);
        keyspace.index.len()
    })
}

/// A guard that disables blind writes in the part of a segment that compaction has reached. If a
/// key's record is in that part, a write to the key must read the record before replacing the index
/// entry.
///
/// ```text
///  │ copied │ copied │ in the page cache │ blind writes still allowed   │
/// ```
#[must_use]
pub struct RewriteGuard<'a> {
    segments: &'a Segments,
    keyspaces: &'a Keyspaces,
    segment: &'a Segment,
}

impl<'a> RewriteGuard<'a> {
    /// Starts the rewrite of a segment, beginning with its first chunk. If writes have replaced
    /// records in that chunk without reading them, those records are now checked for hash
    /// collisions. The caller must hold the maintenance lock.
    ///
    /// # Errors
    /// Fails in the same cases as [`verify_all_blind_writes`].
    pub fn begin(
        segments: &'a Segments,
        keyspaces: &'a Keyspaces,
        segment: &'a Segment,
    ) -> Result<RewriteGuard<'a>> {
        assert!(!segment.is_being_rewritten_at(0), "a segment has one rewrite at a time");
        let rewriting = RewriteGuard { segments, keyspaces, segment };
        rewriting.advance_to(0)?;
        Ok(rewriting)
    }

    /// Advances the rewrite of the segment to one chunk beyond `offset`. If writes have replaced
    /// records in that range without reading them, those records are now checked for hash
    /// collisions. Does nothing if the rewrite already covers `offset`.
    ///
    /// # Errors
    /// Fails in the same cases as [`verify_all_blind_writes`], after which the rewrite must be
    /// abandoned.
    pub fn advance_to(&self, offset: u64) -> Result<()> {
        let RewriteGuard { segments, keyspaces, segment } = *self;
        if segment.is_being_rewritten_at(offset) {
            return Ok(());
        }
        let end = offset + (segments.memory.bytes() / CHUNK_BUDGET_DIVISOR).max(MIN_CHUNK_BYTES);
        let is_last = end >= segment.end_offset() || !segments.memory.is_exceeded();
        let end = if is_last { u64::MAX } else { end };
        segment.set_rewrite_end(end);
        verify_before(segments, keyspaces, segment, end)?;
        if !is_last {
            segment.file().will_need(end, CHUNK_READ_AHEAD);
        }
        Ok(())
    }
}

impl Drop for RewriteGuard<'_> {
    fn drop(&mut self) {
        self.segment.set_rewrite_end(0);
    }
}

fn verify<'k>(
    segments: &Segments,
    keyspaces: impl Iterator<Item = &'k KeyspaceState>,
    is_wanted: impl Fn(Location) -> bool,
) -> Result<()> {
    let mut all: Vec<(&Index, TableNumber, HashIndexEntry)> = Vec::new();
    for keyspace in keyspaces {
        let KeyIndex::Hashed(index) = &keyspace.index else { continue };
        index.for_each_displaced_entry(|table, entry| {
            if is_wanted(entry.location()) {
                all.push((index, table, entry));
            }
        });
    }
    all.sort_unstable_by_key(|(.., entry)| entry.location());
    let mut read_ahead = ReadAhead::with_merge_distance(MAX_DISTANCE);
    let mut outcome = Ok(());
    for (number, (index, table, entry)) in all.iter().enumerate() {
        read_ahead.advance_to(segments, &all, number, |(.., entry)| entry.location());
        outcome = outcome.and(verify_entry(segments, index, *table, *entry));
    }
    outcome
}

fn verify_entry(
    segments: &Segments,
    index: &Index,
    table: TableNumber,
    entry: HashIndexEntry,
) -> Result<()> {
    let guard = pin();
    // Another thread may already have verified the entry, in which case its segment may be gone.
    let Some(displaced) = index.find_displaced_entry(table, entry) else { return Ok(()) };
    match DiskWaitPolicy::with_disk_wait_allowed(|| stale_length(segments, &displaced, &guard)) {
        Ok(Some(length)) => {
            if index.discard_displaced_entry(table, &displaced)
                && let Some(segment) = segments.get(entry.location(), &guard)
            {
                segment.add_stale_bytes(length);
            }
        }
        Ok(None) => index.writer().restore(table, &displaced),
        Err(error) if index.find_displaced_entry(table, entry).is_some() => return Err(error),
        Err(_) => {}
    }
    Ok(())
}

#[cfg(test)]
pub(crate) mod tests;
