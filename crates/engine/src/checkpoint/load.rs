//! Loads a checkpoint, and fills the indexes from it.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use super::reader::CheckpointReader;
use super::{CheckpointedSegment, HEADER_LENGTH, displaced, leaves};
use crate::disk::{Access, Disk, DiskFile};
use crate::error::{Error, Result};
use crate::ids::{KeyspaceNumber, Location, SegmentId, SegmentSlot, Sequence};
use crate::index::{DisplacedEntry, HashIndexEntry, HashSeed, Index, KeyHash, TableNumber};
use crate::keyspaces::catalog::KeyspaceKind;
use crate::keyspaces::key_index::KeyIndex;
use crate::keyspaces::{KeyspaceState, Keyspaces};
use crate::names::{CHECKPOINT_MAGIC, CHECKPOINT_VERSION, SIPHASH_CHECKPOINT_VERSION, StorePaths};
use crate::reclaim::pin;
use crate::record::{u32_at, u64_at};

/// The part of a checkpoint that belongs to a keyspace.
#[derive(Debug)]
pub(super) struct StoredIndex {
    pub(super) keyspace: KeyspaceNumber,
    pub(super) kind: KeyspaceKind,
    /// The sequence number up to which the keyspace had been cleared when its index was copied.
    pub(super) removed: Sequence,
    /// The byte range in the file of each hash table's entries, or of each block of leaves.
    pub(super) parts: Vec<std::ops::Range<u64>>,
}

/// The index section of a checkpoint, which is stored between the header and the segment list.
pub(super) struct StoredIndexes {
    pub(super) indexes: Vec<StoredIndex>,
    /// The byte range of the file that holds the displaced index entries, which writes replaced
    /// without reading their records.
    pub(super) displaced: std::ops::Range<u64>,
    /// Number of key ranges that had been removed when the checkpoint began.
    pub(super) removals: u64,
}

/// A valid checkpoint that was read from disk.
#[derive(Debug)]
pub struct Checkpoint {
    file: Arc<dyn DiskFile>,
    indexes: Vec<StoredIndex>,
    displaced: std::ops::Range<u64>,
    /// Number of key ranges that had been removed when the checkpoint began.
    pub removals: u64,
    pub segments: Vec<CheckpointedSegment>,
    /// A lower bound on the sequence number of the next write.
    pub next_sequence: Sequence,
    /// Whether the tags come from an earlier hash function, so that each key must be hashed again.
    pub has_obsolete_tags: bool,
}

impl Checkpoint {
    /// Reads and validates the checkpoint. Returns `None` if the file does not exist.
    ///
    /// # Errors
    /// Returns [`Error::Corrupt`], [`Error::NewerFormat`] or [`Error::Io`] if the checkpoint is
    /// unusable. The store can always be opened without it.
    pub fn load(
        disk: &dyn Disk,
        paths: &StorePaths,
        store_id: u64,
        seed: HashSeed,
    ) -> Result<Option<Checkpoint>> {
        let path = paths.checkpoint_path();
        let file = match disk.open(&path, Access::ReadOnly) {
            Ok(file) => file,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(Error::io("open", &path, error)),
        };
        let reader = CheckpointReader { file: &*file, path: &path, length: file.length() };
        let header = reader.read_bytes(0, HEADER_LENGTH)?;
        let version = u32_at(&header, 8);
        let has_obsolete_tags = version < SIPHASH_CHECKPOINT_VERSION;
        let owner = if has_obsolete_tags { store_id } else { store_id ^ seed.0 };
        if header[..8] != CHECKPOINT_MAGIC || u64_at(&header, 16) != owner {
            return Err(reader.corruption_error(0, "this is not a checkpoint of this store"));
        }
        if version > CHECKPOINT_VERSION {
            return Err(Error::NewerFormat { path, version });
        }
        if u32_at(&header, 12) as usize != TableNumber::COUNT {
            return Err(reader.corruption_error(12, "the count of tables is not valid"));
        }
        let (segments_start, segments) = reader.read_segment_list(&header)?;
        let StoredIndexes { indexes, displaced, removals } =
            reader.verify_indexes(segments_start)?;
        if file.has_faulted() {
            return Err(reader.corruption_error(0, "a part of the file could not be read"));
        }
        let next_sequence = Sequence(u64_at(&header, 24));
        Ok(Some(Checkpoint {
            file,
            indexes,
            displaced,
            removals,
            segments,
            next_sequence,
            has_obsolete_tags,
        }))
    }

    /// Populates the empty keyspace indexes from the checkpoint. `places` maps a segment ID to its
    /// current slot and end offset. Entries that point into removed segments are skipped, because
    /// their records have been superseded or copied. If the tags are obsolete, the hash indexes
    /// stay empty, and their locations and displaced entries are added to `unhashed`.
    ///
    /// Returns the locations of the records that the checkpoint covers, but whose keyspace has been
    /// cleared or dropped since it was written.
    ///
    /// # Errors
    /// Returns [`Error::Io`] if the file can no longer be read, which leaves the indexes
    /// incomplete.
    pub fn restore(
        &self,
        (keyspaces, seed): (&Keyspaces, HashSeed),
        places: impl Fn(SegmentId) -> Option<(SegmentSlot, u64)>,
        path: &Path,
        unhashed: &mut Vec<(KeyspaceNumber, Vec<Location>, Vec<DisplacedEntry>)>,
    ) -> Result<Vec<Location>> {
        let slots = self.segments.iter().map(|segment| usize::from(segment.slot.0) + 1).max();
        let mut current: SlotRemapping = vec![None; slots.unwrap_or(0)];
        let mut covered = current.clone();
        for segment in &self.segments {
            let slot = usize::from(segment.slot.0);
            current[slot] = places(segment.id);
            covered[slot] = current[slot].map(|(slot, end)| (slot, end.min(segment.covered)));
        }
        let end = self.indexes.iter().flat_map(|stored| &stored.parts).next_back();
        let end = end.map_or(0, |range| range.end).max(self.displaced.end);
        let all = self.file.read(0, end as usize).map_err(|e| Error::io("read", path, e))?;
        let guard = pin();
        let mut entries = Vec::new();
        let mut abandoned = Vec::new();
        let invalid = || Error::corrupt(path, self.displaced.start, "an entry is not valid");
        for stored in &self.indexes {
            let displaced = |places| {
                let bytes = &all[self.displaced.start as usize..self.displaced.end as usize];
                displaced::decode(bytes, stored.keyspace, places).ok_or_else(invalid)
            };
            let keyspace = keyspaces.get(stored.keyspace, &guard);
            let is_current = |keyspace: &&Arc<KeyspaceState>| {
                keyspace.last_invalidated_sequence() == stored.removed
                    && keyspace.kind == stored.kind
            };
            match keyspace.filter(is_current).map(|keyspace| &keyspace.index) {
                Some(KeyIndex::Ordered(tree)) => {
                    leaves::restore(tree, &all, &stored.parts, &current, path)?;
                }
                Some(KeyIndex::Hashed(_)) if self.has_obsolete_tags => {
                    let mut locations = Vec::new();
                    for range in &stored.parts {
                        read_entries(&all, range, &current, path, &mut entries)?;
                        locations.extend(entries.iter().map(|entry| entry.location()));
                    }
                    let replaced = displaced(&current)?;
                    let distinct: BTreeSet<_> =
                        replaced.iter().map(|it| it.entry.location()).collect();
                    if distinct.len() < replaced.len()
                        || locations.iter().any(|it| distinct.contains(it))
                    {
                        return Err(invalid());
                    }
                    unhashed.push((stored.keyspace, locations, replaced));
                }
                Some(KeyIndex::Hashed(index)) => {
                    if index.tables().len() != stored.parts.len() {
                        return Err(Error::corrupt(path, 0, "the count of tables is not valid"));
                    }
                    let tables = index.tables().zip(&stored.parts);
                    let mut built = Vec::with_capacity(tables.len());
                    for (table, range) in tables.filter(|(_, range)| !range.is_empty()) {
                        read_entries(&all, range, &current, path, &mut entries)?;
                        built.push(index.build_table(table, entries.iter().copied()));
                    }
                    built.into_iter().for_each(|table| index.restore(table));
                    for entry in displaced(&current)? {
                        displace((keyspaces, seed), index, &entry).ok_or_else(invalid)?;
                    }
                }
                None if stored.kind == KeyspaceKind::Ordered => {
                    for block in &stored.parts {
                        leaves::collect_record_locations(
                            &all,
                            block,
                            &covered,
                            path,
                            &mut abandoned,
                        )?;
                    }
                }
                None => {
                    for range in &stored.parts {
                        read_entries(&all, range, &covered, path, &mut entries)?;
                        abandoned.extend(entries.iter().map(|entry| entry.location()));
                    }
                    abandoned.extend(displaced(&covered)?.iter().map(|it| it.entry.location()));
                }
            }
        }
        if self.file.has_faulted() {
            return Err(Error::corrupt(path, 0, "a part of the file could not be read"));
        }
        Ok(abandoned)
    }
}

/// Restores a displaced entry, which is an index entry that a write replaced without reading the
/// record that it pointed to. Returns `None` if the entry's hash tag does not match the key of that
/// write, or if the entry is already present.
fn displace(
    (keyspaces, seed): (&Keyspaces, HashSeed),
    index: &Index,
    DisplacedEntry { entry, by }: &DisplacedEntry,
) -> Option<()> {
    let hash = KeyHash::for_key(seed, by);
    let is_valid = hash.tag() == entry.tag()
        && !index.contains(&pin(), hash, entry.location())
        && index.find_displaced_entry(hash.table(), *entry).is_none();
    is_valid.then(|| {
        index.writer().save_displaced_entry(hash, by, entry.location(), &keyspaces.backlog.bytes)
    })
}

/// Maps a segment's slot in the checkpoint to its current slot and the end offset of its usable
/// records.
pub(super) type SlotRemapping = Vec<Option<(SegmentSlot, u64)>>;

/// Decodes an index entry and translates its location to the segment's current slot. Returns `None`
/// if the entry is invalid, and `Some(None)` if its record is outside the segments in `remapping`.
pub(super) fn remap_entry(bits: u64, remapping: &SlotRemapping) -> Option<Option<HashIndexEntry>> {
    let entry = HashIndexEntry::from_bits(bits)?;
    let location = entry.location();
    match remapping.get(usize::from(location.slot().0)).copied().flatten() {
        Some((slot, end)) if location.offset() < end => {
            Some(Some(entry.with_location(location.with_slot(slot)?)))
        }
        _ => Some(None),
    }
}

/// Decodes one table into `entries`, replacing the previous contents and skipping records outside
/// the segments in `places`.
fn read_entries(
    file: &[u8],
    range: &std::ops::Range<u64>,
    places: &SlotRemapping,
    path: &Path,
    entries: &mut Vec<HashIndexEntry>,
) -> Result<()> {
    entries.clear();
    for bits in file[range.start as usize..range.end as usize].chunks_exact(8) {
        let invalid = || Error::corrupt(path, range.start, "an entry is not valid");
        entries.extend(remap_entry(u64_at(bits, 0), places).ok_or_else(invalid)?);
    }
    Ok(())
}
