//! Finds the records that the operations of a batch replace.
//!
//! ```text
//!  up to 32 keys ─▶ inner nodes, level by level ─▶ leaves ─▶ records ─▶ compare the keys
//! ```
//!
//! In an ordered keyspace, each step waits for memory. All keys take a step together, so they wait
//! at the same time.

use std::sync::atomic::Ordering;

use crate::error::Result;
use crate::ids::Location;
use crate::index::KeyHash;
use crate::keyspaces::key_index::{KeyIndex, first_confirmed};
use crate::keyspaces::{KeyspaceState, blind};
use crate::log::Segment;
use crate::log::segment::MappedRecords;
use crate::ordered::{Search, Tree, Way};
use crate::reclaim::Guard;
use crate::replicated::tables::Replicas;
use crate::store::contents::{Contents, retry_if_file_gone};

/// What the index has for a key before a write.
#[derive(Clone, Copy, Debug)]
pub struct Previous {
    pub hash: KeyHash,
    /// The location and length of its record, if it has one.
    pub record: Option<(Location, u64)>,
    pub way: Way,
    /// Whether nothing was read. The key may then have a record although `record` is `None`.
    pub is_blind: bool,
}

impl Previous {
    pub fn unread(hash: KeyHash) -> Previous {
        Previous { hash, record: None, way: Way::UNKNOWN, is_blind: true }
    }
}

/// A key with its keyspace and its hash.
pub type Wanted<'a> = (&'a KeyspaceState, KeyHash, &'a [u8]);

/// The record that a set of a key need not read now, with its segment.
#[inline]
pub fn displaceable<'g>(
    contents: &'g Contents,
    replicas: &Replicas,
    guard: &'g Guard,
    (keyspace, hash, key): Wanted<'_>,
) -> Option<(&'g Segment, Location)> {
    let segments = &*contents.segments;
    // The check of an entry must find the corruption on which applying it could fail.
    let may_fail_to_apply = || replicas.in_use() && contents.hides_keys.load(Ordering::Acquire);
    let is_allowed = segments.memory.is_exceeded()
        && !contents.keyspaces.backlog.is_full(segments)
        && !contents.metering.is_on()
        && !may_fail_to_apply();
    is_allowed.then(|| blind::displaceable(segments, keyspace, (hash, key), guard))?
}

/// Whether a set of a key should skip its old record, because that is not in memory.
#[inline]
pub fn is_skipped(
    contents: &Contents,
    replicas: &Replicas,
    guard: &Guard,
    key: Wanted<'_>,
) -> bool {
    displaceable(contents, replicas, guard, key)
        .is_some_and(|(segment, old)| !segment.is_resident(guard, old.offset()))
}

/// Whether a search for a key would wait for the device.
pub fn is_cold(contents: &Contents, guard: &Guard, (keyspace, hash, key): Wanted<'_>) -> bool {
    let is_cold = |location: Location| {
        Ok::<_, ()>(!contents.segment(location, guard).is_resident(guard, location.offset()))
    };
    keyspace.index.find(guard, hash, key, is_cold) != Ok(None)
}

/// Finds the record of one key.
///
/// # Errors
/// If a record that may belong to the key cannot be read.
#[inline]
pub fn find(contents: &Contents, guard: &Guard, wanted: Wanted<'_>) -> Result<Previous> {
    let (keyspace, hash, key) = wanted;
    let record = retry_if_file_gone(|| contents.find(guard, keyspace, hash, key))?;
    Ok(Previous { hash, record, way: Way::UNKNOWN, is_blind: false })
}

/// Finds the records of up to [`PREFETCHED`](crate::ordered::PREFETCHED) keys, and adds them to
/// `found`. Only the keys of the first ordered keyspace are searched together.
pub fn find_together(
    contents: &Contents,
    guard: &Guard,
    keys: &[Wanted<'_>],
    found: &mut Vec<Previous>,
) -> Result<()> {
    let ordered = keys.iter().find_map(|(keyspace, ..)| match &keyspace.index {
        KeyIndex::Ordered(tree) => Some((keyspace.number, tree)),
        KeyIndex::Hashed(_) => None,
    });
    let is_searched = |wanted: &Wanted<'_>| ordered.is_some_and(|it| it.0 == wanted.0.number);
    let searches = ordered.map(|(_, tree)| {
        let keys = keys.iter().filter(|wanted| is_searched(wanted)).map(|(.., key)| *key);
        search_together(contents, guard, tree, keys)
    });
    let mut searches = searches.unwrap_or_default().into_iter();
    for wanted in keys {
        let search = if is_searched(wanted) { searches.next() } else { None };
        // After an error, a search of its own shows whether compaction has just moved the record.
        let confirmed = search.and_then(|search| confirm(contents, guard, *wanted, &search).ok());
        found.push(match confirmed {
            Some(previous) => previous,
            None => find(contents, guard, *wanted)?,
        });
    }
    Ok(())
}

/// Searches a tree for keys, and starts to load the records that may belong to them.
pub fn search_together<'g, 'k>(
    contents: &'g Contents,
    guard: &'g Guard,
    tree: &'g Tree,
    keys: impl Iterator<Item = &'k [u8]>,
) -> Vec<Search<'g>> {
    let searches = tree.view(guard).search_together(keys);
    let mut records = MappedRecords::new(&contents.segments, guard);
    searches.iter().flat_map(Search::candidates).for_each(|place| records.prefetch(place));
    searches
}

fn confirm(
    contents: &Contents,
    guard: &Guard,
    (_, hash, key): Wanted<'_>,
    search: &Search<'_>,
) -> Result<Previous> {
    let mut length = 0;
    let location = first_confirmed(search.candidates(), |location| {
        let found = contents.match_key(location, key, guard)?;
        length = found.map_or(0, |found| found.length);
        Ok::<_, crate::Error>(found.is_some())
    })?;
    let record = location.map(|location| (location, length));
    Ok(Previous { hash, record, way: search.way, is_blind: false })
}
