//! Recovers the keys of corrupt records, so that the records can be repaired by overwriting them.
//!
//! The index does not store full keys, so a record whose key is damaged leaves an entry with an
//! unknown, or *hidden*, key. The index still offers clues, which are matched against candidate
//! keys taken from the damaged record or from another replica.
//!
//! ```text
//!  corrupt record ─┬─ not in any index ────▶ no key is affected
//!                  ├─ in a hash index ─────▶ clue: some bits of the key's hash
//!                  └─ in an ordered index ─▶ clue: the intact keys before and after it
//! ```
//!
//! Matching hash bits are enough to confirm a candidate, but a position in the key order is not.
//! For an ordered index, the candidates must therefore be all the keys that the store should have
//! between the two intact neighbours.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;

use crate::error::{Error, Result};
use crate::ids::{KeyspaceNumber, Location, UnixMillis};
use crate::index::{HashSeed, KeyHash};
use crate::keyspaces::key_index::KeyIndex;
use crate::keyspaces::{KeyspaceState, blind};
use crate::log::Segment;
use crate::ordered::TreeView;
use crate::reclaim::{Guard, pin};
use crate::record::correction::correct_single_bit;
use crate::record::{HEADER_LENGTH, Header, RecordDecodeError};
use crate::store::KvStore;
use crate::store::contents::StoreContents;

/// Maximum length in bytes of a key that is guessed from its damaged record.
const MAX_GUESSED: usize = 256;
/// Maximum length in bytes of a record that is searched for a flipped bit.
const MAX_CORRECTED: u64 = 32 << 10;

type KeyBounds = (Bound<Vec<u8>>, Bound<Vec<u8>>);

/// The result of examining a position in the log that was reported as corrupt.
#[derive(Clone, Debug)]
pub enum CorruptionDiagnosis {
    /// The record is intact again, or its segment was removed.
    Gone,
    /// The corrupt record is stale, so no key is affected.
    Unused,
    /// The corrupt record belongs to the given key. Writing that key replaces the record.
    Key(KeyspaceNumber, Vec<u8>),
    /// The corrupt record is live, but its key has not been identified yet.
    Hidden(UnreadableKey),
}

/// An index entry whose key is unknown because its record is corrupt.
#[derive(Clone, Debug)]
pub struct UnreadableKey {
    keyspace: Arc<KeyspaceState>,
    segment: Arc<Segment>,
    offset: u64,
    clue: Clue,
}

#[derive(Clone, Debug)]
enum Clue {
    Tag(u64),
    Gap(Arc<Gap>),
}

/// A run of adjacent entries in an ordered index whose records cannot be read.
#[derive(Debug)]
struct Gap {
    ranks: Range<u64>,
    bounds: KeyBounds,
    records: BTreeSet<Location>,
}

/// Describes what is known about the keys of corrupt records when the keys themselves cannot be
/// read. Another store can use this filter to find which of its keys they might be. The filter may
/// also match unrelated keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CandidateKeyFilter {
    /// The hash seed with which `tags` were computed.
    pub seed: u64,
    /// Partial hashes of the unknown keys, by keyspace number.
    pub tags: BTreeMap<u16, BTreeSet<u64>>,
    /// For each keyspace number, the key ranges that contain keys made unreadable by corruption.
    pub ranges: BTreeMap<u16, Vec<KeyBounds>>,
}

impl CandidateKeyFilter {
    /// Returns whether `key` could be one of the keys that corruption has made unreadable.
    pub fn matches(&self, keyspace: KeyspaceNumber, key: &[u8]) -> bool {
        let tag = || KeyHash::for_key(HashSeed(self.seed), key).tag().bits();
        let mut ranges = self.ranges.get(&keyspace.0).into_iter().flatten();
        self.tags.get(&keyspace.0).is_some_and(|tags| tags.contains(&tag()))
            || ranges.any(|bounds| is_within(bounds, key))
    }
}

pub(in crate::store) fn borrow_bounds((from, to): &KeyBounds) -> (Bound<&[u8]>, Bound<&[u8]>) {
    (from.as_ref().map(Vec::as_slice), to.as_ref().map(Vec::as_slice))
}

fn is_within(bounds: &KeyBounds, key: &[u8]) -> bool {
    RangeBounds::<[u8]>::contains(&borrow_bounds(bounds), key)
}

impl UnreadableKey {
    /// Returns the number of the keyspace that the unknown key belongs to.
    pub fn keyspace(&self) -> KeyspaceNumber {
        self.keyspace.number
    }

    /// Returns whether the entry is in a hash index. If so, the stored hash can be used to pick out
    /// the unreadable key from any set of candidate keys.
    pub fn is_hashed(&self) -> bool {
        matches!(self.clue, Clue::Tag(_))
    }

    /// Returns the key as stored in the corrupt record. These bytes may themselves be damaged.
    pub fn unverified_key(&self) -> Option<Vec<u8>> {
        let file = self.segment.file();
        let header = Header::decode(&file.read_copy(self.offset, HEADER_LENGTH).ok()?).ok()?;
        let key = header.key_range();
        file.read_copy(self.offset + key.start as u64, key.len()).ok()
    }

    /// Recovers the key using the checksum, if the record has exactly one flipped bit.
    pub fn corrected_key(&self) -> Option<Vec<u8>> {
        let length = self.segment.end_offset().saturating_sub(self.offset).min(MAX_CORRECTED);
        let mut bytes = self.segment.file().read_copy(self.offset, length as usize).ok()?;
        let (header, _) = correct_single_bit(&mut bytes, self.segment.salt, self.offset)?;
        Some(bytes[header.key_range()].to_vec())
    }

    /// Returns guesses for the record's true key: the key as stored, each variant of it with one
    /// bit flipped, and the keys that the record could contain if its header is corrupt.
    pub fn candidate_keys(&self) -> Vec<Vec<u8>> {
        let mut guesses = Vec::new();
        if let Some(key) = self.unverified_key() {
            for bit in (0..8 * key.len()).take_while(|_| key.len() <= MAX_GUESSED) {
                let mut flipped = key.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                guesses.push(flipped);
            }
            guesses.push(key);
        }
        for start in [HEADER_LENGTH, HEADER_LENGTH + size_of::<UnixMillis>()] {
            let start = self.offset + start as u64;
            let length = self.segment.end_offset().saturating_sub(start).min(MAX_GUESSED as u64);
            let bytes = self.segment.file().read_copy(start, length as usize).unwrap_or_default();
            guesses.extend((0..=bytes.len()).map(|length| bytes[..length].to_vec()));
        }
        guesses
    }

    fn location(&self) -> Location {
        self.segment.location(self.offset)
    }

    fn diagnosis(self) -> CorruptionDiagnosis {
        match self.segment.corrupt.recovered_key(self.offset) {
            Some(key) => CorruptionDiagnosis::Key(self.keyspace(), key),
            None => CorruptionDiagnosis::Hidden(self),
        }
    }
}

/// Identifying the keys of corrupt records.
impl KvStore {
    /// Returns up to `max_reports` corrupt positions that reads have encountered, and removes them
    /// from the pending list.
    pub fn take_corruption_reports(&self, max_reports: usize) -> Vec<Error> {
        let of_segment = |segment: Arc<Segment>| {
            std::iter::from_fn(move || {
                let offset = segment.corrupt.take_next_offset()?;
                Some(Error::corrupt(&segment.path, offset, RecordDecodeError::Checksum.describe()))
            })
        };
        self.contents().segments.all().into_iter().flat_map(of_segment).take(max_reports).collect()
    }

    /// Returns a diagnosis for each of the given corruption errors, which must refer to distinct
    /// positions. Scans all indexes once.
    ///
    /// # Errors
    /// Returns [`Error::Closed`] if the store is closed.
    pub fn diagnose_corruption(
        &self,
        corruption_errors: &[Error],
    ) -> Result<Vec<CorruptionDiagnosis>> {
        let contents = self.contents();
        contents.check_open()?;
        let mut examination = Examination {
            contents,
            open: BTreeMap::new(),
            diagnoses: vec![CorruptionDiagnosis::Gone; corruption_errors.len()],
        };
        for (number, place) in corruption_errors.iter().enumerate() {
            if let Some((segment, offset)) = self.core().locate_corruption(place)
                && offset < segment.end_offset()
                && !segment.is_intact(&pin(), offset)
            {
                examination.diagnoses[number] = CorruptionDiagnosis::Unused;
                examination.open.insert(segment.location(offset), (number, segment));
            }
        }
        contents.keyspaces.all().iter().for_each(|keyspace| examination.search(keyspace));
        examination.search_references();
        Ok(examination.diagnoses)
    }

    /// Builds a filter from what is known about the unreadable keys in `hidden`. Another store can
    /// use the filter to find which of its own keys they might be.
    pub fn candidate_key_filter<'h>(
        &self,
        hidden: impl IntoIterator<Item = &'h UnreadableKey>,
    ) -> CandidateKeyFilter {
        let mut clues =
            CandidateKeyFilter { seed: self.contents().segments.hash_seed.0, ..Default::default() };
        for key in hidden {
            match &key.clue {
                Clue::Tag(tag) => _ = clues.tags.entry(key.keyspace().0).or_default().insert(*tag),
                Clue::Gap(gap) => {
                    let ranges = clues.ranges.entry(key.keyspace().0).or_default();
                    if !ranges.contains(&gap.bounds) {
                        ranges.push(gap.bounds.clone());
                    }
                }
            }
        }
        clues
    }

    /// Determines which of `candidates` is the key of a corrupt record, or returns `None` if too
    /// few or too many of them match. Once its key is known, the record stops blocking writes. The
    /// key is remembered only until the store is closed.
    pub fn identify_unreadable_key(
        &self,
        hidden: &UnreadableKey,
        candidates: &[&[u8]],
    ) -> Option<Vec<u8>> {
        let contents = self.contents();
        let guard = pin();
        let index = &hidden.keyspace.index;
        let is_unknown = |at: Location| {
            let segment = contents.segment(at, &guard);
            !segment.is_intact(&guard, at.offset())
                && segment.corrupt.recovered_key(at.offset()).is_none()
        };
        let fits = |key: &&[u8]| {
            let hash = contents.hash(key);
            let has_key = |at: Location| -> Result<bool> {
                Ok(!is_unknown(at) && contents.metadata_if_key_matches(at, key, &guard)?.is_some())
            };
            !matches!(&hidden.clue, Clue::Gap(gap) if !is_within(&gap.bounds, key))
                && index.contains(&guard, hash, key, hidden.location())
                && matches!(index.find(&guard, hash, key, has_key), Ok(None))
        };
        let keys: BTreeSet<&[u8]> = candidates.iter().copied().filter(fits).collect();
        // Several corrupt index entries may match the same candidate keys. Collect all of them, in
        // key order.
        let entries: Vec<Location> = match (&hidden.clue, index) {
            (Clue::Gap(gap), KeyIndex::Ordered(tree)) => {
                let alike = tree.view(&guard).candidate_locations(keys.first()?);
                alike.filter(|at| gap.records.contains(at) && is_unknown(*at)).collect()
            }
            _ => vec![hidden.location()],
        };
        let position = entries.iter().position(|at| *at == hidden.location())?;
        let key = keys.iter().nth(position).filter(|_| keys.len() == entries.len())?;
        hidden.segment.corrupt.set_key(hidden.offset, key);
        Some(key.to_vec())
    }
}

/// A scan for the index entries that point to corrupt records.
struct Examination<'c> {
    contents: &'c StoreContents,
    /// The corrupt locations for which no entry has been found yet, each with its index in
    /// `diagnoses`.
    open: BTreeMap<Location, (usize, Arc<Segment>)>,
    diagnoses: Vec<CorruptionDiagnosis>,
}

impl Examination<'_> {
    fn search(&mut self, keyspace: &Arc<KeyspaceState>) {
        match &keyspace.index {
            _ if self.open.is_empty() => {}
            KeyIndex::Hashed(index) => {
                for table in index.tables() {
                    let (entries, displaced) = index.entries_including_displaced(table);
                    for it in displaced {
                        self.meet_displaced(it.entry.location(), &it.by);
                    }
                    for entry in entries {
                        self.meet(keyspace, entry.location(), || Clue::Tag(entry.tag().bits()));
                    }
                }
            }
            KeyIndex::Ordered(tree) => {
                let contents = self.contents;
                let guard = pin();
                let view = tree.view(&guard);
                let mut last: Option<Arc<Gap>> = None;
                for (rank, location) in (0_u64..).zip(view.cursor_at_rank(0)) {
                    self.meet(keyspace, location, || {
                        last.take_if(|gap| !gap.ranks.contains(&rank));
                        let around = || Arc::new(Gap::around(contents, &view, rank, &guard));
                        Clue::Gap(Arc::clone(last.get_or_insert_with(around)))
                    });
                }
            }
        }
    }

    fn meet(&mut self, keyspace: &Arc<KeyspaceState>, at: Location, clue: impl FnOnce() -> Clue) {
        let Some((number, segment)) = self.open.remove(&at) else { return };
        let keyspace = Arc::clone(keyspace);
        let hidden = UnreadableKey { keyspace, segment, offset: at.offset(), clue: clue() };
        self.diagnoses[number] = hidden.diagnosis();
    }

    /// Handles a corrupt record whose index entry was replaced by a write that did not read the
    /// record. The `by` argument is the key of that write. Because the hashes matched, the record
    /// is treated as a stale version of that key.
    fn meet_displaced(&mut self, at: Location, by: &[u8]) {
        let Some((_, segment)) = self.open.remove(&at) else { return };
        segment.corrupt.set_key(at.offset(), by);
        // Ignore errors. Verification fails if it encounters other corrupt records, but those are
        // recorded for later repair.
        let _ = blind::verify_segment(&self.contents.segments, &self.contents.keyspaces, &segment);
    }

    /// Finds corrupt values that are not in the index themselves but that live `Deadline` records
    /// point to.
    fn search_references(&mut self) {
        let segments: BTreeMap<_, _> = self.open.values().map(|(_, it)| (it.id, it)).collect();
        for segment in segments.into_values() {
            for (offset, keyspace, key) in
                self.contents.referenced_values_in_range(segment, &(0..u64::MAX))
            {
                if let Some((number, _)) = self.open.get(&segment.location(offset)) {
                    self.diagnoses[*number] = CorruptionDiagnosis::Key(keyspace, key);
                }
            }
        }
    }
}

impl Gap {
    fn around(contents: &StoreContents, view: &TreeView<'_>, rank: u64, guard: &Guard) -> Gap {
        let intact = |rank: u64| {
            let at = view.nth(rank)?;
            let segment = contents.segment(at, guard);
            let key =
                segment.read_record_uncached(guard, at.offset(), |_, record| record.key.to_vec());
            Some((rank, Bound::Excluded(key.ok()?)))
        };
        let before = (0..rank).rev().find_map(intact).map(|(rank, key)| (rank + 1, key));
        let (start, from) = before.unwrap_or((0, Bound::Unbounded));
        let behind = (rank + 1..view.len()).find_map(intact);
        let (end, to) = behind.unwrap_or((view.len(), Bound::Unbounded));
        let records = view.cursor_at_rank(start).take((end - start) as usize).collect();
        Gap { ranks: start..end, bounds: (from, to), records }
    }
}
