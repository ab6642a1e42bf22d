//! Looks up the existing records that a batch's operations will replace.
//!
//! ```text
//!  up to 32 keys ─▶ inner nodes, level by level ─▶ leaves ─▶ records ─▶ compare the keys
//! ```
//!
//! In an ordered keyspace, each of these steps incurs a cache miss. All keys advance through the
//! steps together, so that their misses overlap.

use std::sync::atomic::Ordering;

use crate::error::Result;
use crate::ids::Location;
use crate::index::KeyHash;
use crate::keyspaces::key_index::{KeyIndex, find_matching_candidate};
use crate::keyspaces::{KeyspaceState, blind};
use crate::log::Segment;
use crate::log::segment::MappedRecords;
use crate::ordered::{LeafLookup, PathHint};
use crate::reclaim::Guard;
use crate::replicated::tables::Replicas;
use crate::store::contents::{StoreContents, retry_if_file_missing};

/// The result of looking up a key's existing record before a write.
#[derive(Clone, Copy, Debug)]
pub struct PreviousRecord {
    pub hash: KeyHash,
    /// The location and length of the key's record, if it has one.
    pub record: Option<(Location, u64)>,
    pub way: PathHint,
    /// Whether the lookup was skipped, in which case the key may exist even though `record` is
    /// `None`.
    pub is_blind: bool,
}

impl PreviousRecord {
    pub fn without_lookup(hash: KeyHash) -> PreviousRecord {
        PreviousRecord { hash, record: None, way: PathHint::UNKNOWN, is_blind: true }
    }
}

/// A key to look up, together with its keyspace and hash.
pub type LookupKey<'a> = (&'a KeyspaceState, KeyHash, &'a [u8]);

/// Returns the segment and location of the key's probable record, if a `Set` may replace that
/// record without reading it first.
#[inline]
pub fn find_record_for_blind_write<'g>(
    contents: &'g StoreContents,
    replicas: &Replicas,
    guard: &'g Guard,
    (keyspace, hash, key): LookupKey<'_>,
) -> Option<(&'g Segment, Location)> {
    let segments = &*contents.segments;
    // If the store has corrupt records, always read the old record. That way, any error that would
    // occur when applying a replicated entry is already detected when the entry is checked, before
    // it is proposed.
    let may_fail_to_apply = || replicas.is_in_use() && contents.hides_keys.load(Ordering::Acquire);
    let is_allowed = segments.memory.is_exceeded()
        && !contents.keyspaces.backlog.is_full(segments)
        && !contents.metering.is_enabled()
        && !may_fail_to_apply();
    is_allowed.then(|| blind::find_blind_write_target(segments, keyspace, (hash, key), guard))?
}

/// Returns whether a `Set` should skip reading the key's old record because it is not in memory.
#[inline]
pub fn should_skip_read(
    contents: &StoreContents,
    replicas: &Replicas,
    guard: &Guard,
    key: LookupKey<'_>,
) -> bool {
    find_record_for_blind_write(contents, replicas, guard, key)
        .is_some_and(|(segment, old)| !segment.is_resident(guard, old.offset()))
}

/// Returns whether looking up the key would have to read from disk.
pub fn lookup_requires_disk_read(
    contents: &StoreContents,
    guard: &Guard,
    (keyspace, hash, key): LookupKey<'_>,
) -> bool {
    let is_cold = |location: Location| {
        Ok::<_, ()>(!contents.segment(location, guard).is_resident(guard, location.offset()))
    };
    keyspace.index.find(guard, hash, key, is_cold) != Ok(None)
}

/// Looks up the existing record of a single key.
///
/// # Errors
/// Fails if a record that may belong to the key cannot be read.
#[inline]
pub fn find(
    contents: &StoreContents,
    guard: &Guard,
    wanted: LookupKey<'_>,
) -> Result<PreviousRecord> {
    let (keyspace, hash, key) = wanted;
    let without_hint =
        |record| PreviousRecord { hash, record, way: PathHint::UNKNOWN, is_blind: false };
    let KeyIndex::Ordered(tree) = &keyspace.index else {
        return retry_if_file_missing(|| contents.find(guard, keyspace, hash, key))
            .map(without_hint);
    };
    retry_if_file_missing(|| {
        let Some(search) = tree.view(guard).search(key) else { return Ok(without_hint(None)) };
        let mut records = MappedRecords::new(&contents.segments, guard);
        confirm(contents, guard, &mut records, wanted, &search)
    })
}

/// Looks up at most [`LOOKUP_BATCH_SIZE`](crate::ordered::LOOKUP_BATCH_SIZE) keys and appends the
/// results to `found`. A batched search is used only for the first ordered keyspace that occurs in
/// `keys`. All other keys are looked up individually.
pub fn find_previous_records(
    contents: &StoreContents,
    guard: &Guard,
    keys: &[LookupKey<'_>],
    found: &mut Vec<PreviousRecord>,
) -> Result<()> {
    let ordered = keys.iter().find_map(|(keyspace, ..)| match &keyspace.index {
        KeyIndex::Ordered(tree) => Some((keyspace.number, tree)),
        KeyIndex::Hashed(_) => None,
    });
    let is_searched = |wanted: &LookupKey<'_>| ordered.is_some_and(|it| it.0 == wanted.0.number);
    let searches = ordered.map_or_else(Vec::new, |(_, tree)| {
        let keys = keys.iter().filter(|wanted| is_searched(wanted)).map(|(.., key)| *key);
        tree.view(guard).search_batch(keys)
    });
    let mut records = MappedRecords::new(&contents.segments, guard);
    for search in &searches {
        search.candidate_locations().for_each(|location| records.prefetch(location));
    }
    let mut searches = searches.iter();
    for wanted in keys {
        let search = if is_searched(wanted) { searches.next() } else { None };
        // On error, fall back to an individual lookup, because compaction may have just moved the
        // record.
        let confirmed =
            search.and_then(|search| confirm(contents, guard, &mut records, *wanted, search).ok());
        found.push(match confirmed {
            Some(previous) => previous,
            None => find(contents, guard, *wanted)?,
        });
    }
    Ok(())
}

/// Reads the candidate records of a search to determine which of them, if any, belongs to the key.
fn confirm(
    contents: &StoreContents,
    guard: &Guard,
    records: &mut MappedRecords<'_>,
    (_, hash, key): LookupKey<'_>,
    search: &LeafLookup<'_>,
) -> Result<PreviousRecord> {
    let mut length = 0;
    let location = find_matching_candidate(search.candidate_locations(), |location| {
        if let Some(found) = records.length_if_key_matches(location, key) {
            length = found;
            return Ok(true);
        }
        let found = contents.metadata_if_key_matches(location, key, guard)?;
        length = found.map_or(0, |found| found.length);
        Ok::<_, crate::Error>(found.is_some())
    })?;
    let record = location.map(|location| (location, length));
    Ok(PreviousRecord { hash, record, way: search.way, is_blind: false })
}
