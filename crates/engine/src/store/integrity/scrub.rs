//! Scrubbing reads all records in the background, to find corruption while an intact copy still
//! exists to repair it from.
//!
//! ```text
//!  [██████][██░░██][███│  ]     all records that existed when the scrub began
//!           └┬┘
//!            └ corrupt record: its key is trusted if the index maps that key to this location
//! ```
//!
//! A corrupt record whose key is still readable can be replaced by writing the key again. If the
//! key is unreadable, the record could belong to many keys and blocks all of them, so its key must
//! first be identified (see `corrupt_keys.rs`).

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use crate::disk::Access;
use crate::error::{Error, Result};
use crate::ids::{KeyspaceNumber, SegmentId};
use crate::log::Segment;
use crate::log::scan::{Scanner, ScannerStep};
use crate::log::segment::{HEADER_LENGTH, check_header, encode_header};
use crate::reclaim::{Guard, pin};
use crate::record::{self, Header};
use crate::store::contents::StoreContents;
use crate::store::read::shard_scan::ScanStatus;

/// The progress of a scrub, created by [`KvStore::begin_scrub`](crate::KvStore::begin_scrub).
#[derive(Clone, Debug)]
pub struct Scrub {
    /// The range of each segment that is still to be read.
    left: BTreeMap<SegmentId, (u64, u64)>,
}

/// Corruption that a scrub found in the log.
#[derive(Clone, Debug)]
pub struct ScrubFinding {
    /// An [`Error::Corrupt`] that gives the position and nature of the damage.
    pub error: Error,
    /// The data that the corruption affects.
    pub content: CorruptContent,
}

/// The kind of data stored at a corrupt position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CorruptContent {
    /// The record of the given key in the default keyspace. Writing the key again replaces the
    /// corrupt record.
    Key(Vec<u8>),
    /// The record of the given key in a keyspace other than the default. Writing the key replaces
    /// the corrupt record.
    KeyIn(KeyspaceNumber, Vec<u8>),
    /// A record whose key cannot be determined.
    UnknownKey,
    /// Data that no key needs. [`KvStore::quarantine`](crate::KvStore::quarantine) makes recovery
    /// skip it.
    Unused,
    /// The corruption is in a segment header, which is needed to open the store, or in a copy of
    /// the segment's compression dictionary. The scrub has already repaired it from data in memory.
    SegmentHeader,
}

/// Whether a corrupt record was repaired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairOutcome {
    /// The record's original contents have been restored.
    Yes,
    /// The record was not repaired. Either the supplied value was not the original one, or the
    /// record's header is corrupt as well.
    No,
}

impl CorruptContent {
    fn of_key((keyspace, key): (KeyspaceNumber, Vec<u8>)) -> CorruptContent {
        match keyspace {
            KeyspaceNumber::DEFAULT => CorruptContent::Key(key),
            _ => CorruptContent::KeyIn(keyspace, key),
        }
    }
}

impl Scrub {
    /// Returns the number of bytes that remain to be verified.
    pub fn remaining_bytes(&self) -> u64 {
        self.left.values().map(|(from, to)| to - from).sum()
    }

    pub(in crate::store) fn begin(contents: &StoreContents) -> Result<Scrub> {
        contents.check_open()?;
        let segments = contents.segments.all().into_iter();
        let left = segments.map(|segment| (segment.id, (HEADER_LENGTH, segment.end_offset())));
        Ok(Scrub { left: left.filter(|(_, (from, to))| from < to).collect() })
    }

    /// Verifies roughly `bytes` more of the log.
    pub(in crate::store) fn step(
        &mut self,
        contents: &StoreContents,
        bytes: u64,
        found: impl FnMut(ScrubFinding),
    ) -> Result<ScanStatus> {
        contents.check_open()?;
        let Some((id, (from, end))) = self.left.pop_first() else {
            return Ok(ScanStatus::Complete);
        };
        // Pinning prevents the segment from being truncated while it is read.
        let _guard = pin();
        // Skip a removed segment, because compaction verified its live records when it copied them.
        if let Some(segment) = contents.segments.get_by_id(id) {
            let end = end.min(segment.end_offset());
            let until = end.min(from + bytes.max(1));
            let reached =
                Scrubber { contents, segment: &segment }.scrub((from, until, end), found)?;
            if reached < end {
                self.left.insert(id, (reached, end));
            }
        }
        Ok(ScanStatus::InProgress)
    }
}

/// Repairs the corrupt record, provided that `key` and `value` are its original contents.
pub(in crate::store) fn repair_record(
    contents: &StoreContents,
    corruption: &Error,
    key: &[u8],
    value: &[u8],
) -> Result<RepairOutcome> {
    contents.check_open()?;
    let Error::Corrupt { path, offset, .. } = corruption else { return Ok(RepairOutcome::No) };
    let segment = contents.segments.all().into_iter().find(|segment| segment.path == *path);
    // A removed segment needs no repair.
    let Some(segment) = segment else { return Ok(RepairOutcome::Yes) };
    Scrubber { contents, segment: &segment }.repair_record(*offset, key, value)
}

/// Checks and repairs one segment.
struct Scrubber<'a> {
    contents: &'a StoreContents,
    segment: &'a Segment,
}

impl Scrubber<'_> {
    /// Verifies the records that start in `from..until`, without reading past `end`. Returns the
    /// offset reached.
    fn scrub(
        &self,
        (from, until, end): (u64, u64, u64),
        mut found: impl FnMut(ScrubFinding),
    ) -> Result<u64> {
        let segment = self.segment;
        let file = segment.file();
        if from == HEADER_LENGTH {
            for error in [self.restore_header()?, self.restore_dictionary()?].into_iter().flatten()
            {
                found(ScrubFinding { error, content: CorruptContent::SegmentHeader });
            }
        }
        let mut scanner = Scanner::new(segment, &*file, from, end);
        while scanner.offset() < until {
            let why = match scanner.step()? {
                ScannerStep::End => break,
                ScannerStep::Record { .. } => continue,
                ScannerStep::Bad(why) => why,
            };
            let part = scanner.offset()..scanner.next_valid_offset()?;
            scanner.seek(part.end);
            let guard = pin();
            let start = part.start;
            let lost = part.clone();
            let mut lives = false;
            for offset in self.contents.live_record_offsets(segment, part) {
                let error = Error::corrupt(&segment.path, offset, why.describe());
                let key = self.key_at(offset, &guard);
                // Read the record again before reporting it, because it may have been replaced or
                // moved since it was looked up.
                if segment.read_record_uncached(&guard, offset, |_, _| ()).is_err() {
                    lives = true;
                    self.contents.hides_keys.fetch_or(key.is_none(), Ordering::AcqRel);
                    let content = key.map_or(CorruptContent::UnknownKey, CorruptContent::of_key);
                    found(ScrubFinding { error, content });
                }
            }
            for (offset, keyspace, key) in self.contents.referenced_values_in_range(segment, &lost)
            {
                if segment.read_record_uncached(&guard, offset, |_, _| ()).is_err() {
                    lives = true;
                    let error = Error::corrupt(&segment.path, offset, why.describe());
                    let content = CorruptContent::of_key((keyspace, key));
                    found(ScrubFinding { error, content });
                }
            }
            if !lives {
                let error = Error::corrupt(&segment.path, start, why.describe());
                found(ScrubFinding { error, content: CorruptContent::Unused });
            }
        }
        Ok(scanner.offset())
    }

    fn repair_record(&self, offset: u64, key: &[u8], value: &[u8]) -> Result<RepairOutcome> {
        let segment = self.segment;
        let file = segment.file();
        let path = &segment.path;
        let read = |length: u64| {
            let length = length.min(segment.end_offset().saturating_sub(offset)) as usize;
            file.read_copy(offset, length).map_err(|error| Error::io("read", path, error))
        };
        let Ok(header) = Header::decode(&read(record::HEADER_LENGTH as u64)?) else {
            return Ok(RepairOutcome::No);
        };
        let bytes = read(header.record_length())?;
        // Recompress the value if necessary. A different zstd release may produce different bytes,
        // in which case the checksum will not match.
        let dictionary = segment.dictionary.get().filter(|_| header.is_compressed());
        let mut encoder = dictionary.and_then(|dictionary| dictionary.encoder());
        let value = encoder.as_mut().and_then(|encoder| encoder.compress(value)).unwrap_or(value);
        let Some(restored) = header.try_repair(bytes, (key, value), segment.salt, offset) else {
            return Ok(RepairOutcome::No);
        };
        self.rewrite(offset, &restored)?;
        segment.resume_compaction();
        Ok(RepairOutcome::Yes)
    }

    /// Restores the header of a segment if it is corrupt.
    fn restore_header(&self) -> Result<Option<Error>> {
        let segment = self.segment;
        let read = segment.file().read_copy(0, HEADER_LENGTH as usize);
        let header = read.map_err(|error| Error::io("read", &segment.path, error))?;
        let checked = check_header(
            &header,
            &segment.path,
            self.contents.segments.store,
            &segment.manifest_entry(),
        );
        let Err(error) = checked else { return Ok(None) };
        let header =
            encode_header(self.contents.segments.store, segment.id, segment.born, segment.role);
        self.rewrite(0, &header)?;
        Ok(Some(error))
    }

    /// If one of the segment's on-disk copies of its compression dictionary is corrupt, restores it
    /// from the dictionary in memory.
    fn restore_dictionary(&self) -> Result<Option<Error>> {
        let segment = self.segment;
        let Some(dictionary) = segment.dictionary.get() else { return Ok(None) };
        let length = (segment.data_start() - HEADER_LENGTH) as usize;
        let read = segment.file().read_copy(HEADER_LENGTH, length);
        let found = read.map_err(|error| Error::io("read", &segment.path, error))?;
        let right = dictionary.encode(segment.salt);
        let differs = |at: &usize| found[*at] != right[*at];
        let (Some(first), Some(last)) = ((0..length).find(differs), (0..length).rfind(differs))
        else {
            return Ok(None);
        };
        // Rewrite only the damaged bytes, so that a power failure during the write cannot damage
        // the other, intact copy of the dictionary.
        self.rewrite(HEADER_LENGTH + first as u64, &right[first..=last])?;
        segment.resume_compaction();
        let detail = "a copy of the dictionary has changed";
        Ok(Some(Error::corrupt(&segment.path, HEADER_LENGTH + first as u64, detail)))
    }

    /// Overwrites part of a segment and syncs it.
    fn rewrite(&self, offset: u64, bytes: &[u8]) -> Result<()> {
        let segment = self.segment;
        self.contents.check_writable()?;
        let file = segment.file();
        let path = &segment.path;
        let failed = |error| Error::io("write", path, error);
        if !segment.is_sealed() {
            file.write_at(offset, bytes).map_err(failed)?;
            return segment.sync(&self.contents.segments.fence);
        }
        // A sealed segment is mapped read-only, so reopen its file for writing.
        let access = Access::ReadWrite { capacity: file.length() };
        let file = self.contents.segments.disk.open(path, access).map_err(failed)?;
        file.write_at(offset, bytes).and_then(|()| file.sync()).map_err(failed)
    }

    /// Returns the key of a corrupt record, if the index confirms it by mapping that key to this
    /// location.
    fn key_at(&self, offset: u64, guard: &Guard) -> Option<(KeyspaceNumber, Vec<u8>)> {
        let segment = self.segment;
        let file = segment.file();
        let header = Header::decode(&file.read_copy(offset, record::HEADER_LENGTH).ok()?).ok()?;
        let key = header.key_range();
        let keyspace = header.keyspace();
        let key = file.read_copy(offset + key.start as u64, key.len()).ok()?;
        let index = &self.contents.keyspaces.get(keyspace, guard)?.index;
        let place = segment.location(offset);
        let leads_here = index.contains(guard, self.contents.hash(&key), &key, place);
        let is_matched = || segment.match_key(guard, offset, &key).is_ok_and(|f| f.is_some());
        (leads_here && is_matched()).then_some((keyspace, key))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::disk::sim::{CrashPlan, SimDisk};
    use crate::options::Options;
    use crate::store::KvStore;

    fn open(disk: &SimDisk) -> KvStore {
        KvStore::open_with("/store", Options::tiny_for_tests().disk(Arc::new(disk.clone())))
            .unwrap()
    }

    /// Flips a bit of the only occurrence of `bytes`.
    fn corrupt(disk: &SimDisk, bytes: &[u8]) {
        let find = |contents: &[u8]| contents.windows(bytes.len()).position(|part| part == bytes);
        let places: Vec<_> = disk
            .files()
            .into_iter()
            .filter_map(|(path, _)| Some((find(&disk.contents(&path))?, path)))
            .collect();
        let [(place, path)] = &places[..] else { panic!("{places:?}") };
        disk.flip_bit(path, *place as u64, 0);
    }

    fn scrub(store: &KvStore) -> Vec<ScrubFinding> {
        let mut scrub = store.begin_scrub().unwrap();
        let mut found = Vec::new();
        while store.scrub(&mut scrub, 1, |place| found.push(place)).unwrap()
            == ScanStatus::InProgress
        {}
        assert_eq!(scrub.remaining_bytes(), 0);
        found
    }

    #[test]
    fn corruption_is_found_in_live_records_and_writing_the_key_repairs_it() {
        let disk = SimDisk::new();
        let store = open(&disk);
        for number in 0..50 {
            store.set(format!("key {number}"), format!("value <{number}>")).unwrap();
        }
        assert!(scrub(&store).is_empty());
        corrupt(&disk, b"value <30>");
        let found = scrub(&store);
        assert_eq!(found.len(), 1);
        assert!(matches!(found[0].error, Error::Corrupt { .. }));
        assert_eq!(found[0].content, CorruptContent::Key(b"key 30".to_vec()));
        assert!(store.get("key 30").unwrap_err().is_corruption());
        assert!(store.get("key 31").is_ok());
        assert!(!store.has_unreadable_keys());
        store.set("key 30", "again").unwrap();
        assert_eq!(scrub(&store)[0].content, CorruptContent::Unused);
        assert!(store.get("key 30").is_ok());
    }

    #[test]
    fn a_corrupt_record_is_repaired_if_its_value_is_known() {
        let disk = SimDisk::new();
        let store = open(&disk);
        // Write enough keys to test corruption in both a sealed segment and the active one.
        for number in 0..400 {
            store.set(format!("key {number}"), format!("value <{number}>")).unwrap();
        }
        for (key, value) in [("key 3", "value <3>"), ("key 399", "value <399>")] {
            corrupt(&disk, value.as_bytes());
            let error = store.get(key).unwrap_err();
            let key = key.as_bytes();
            let value = value.as_bytes();
            assert_eq!(store.repair_record(&error, key, b"value <?>").unwrap(), RepairOutcome::No);
            assert_eq!(
                store.repair_record(&error, key, b"longer value").unwrap(),
                RepairOutcome::No
            );
            assert_eq!(scrub(&store).len(), 1);
            assert_eq!(store.repair_record(&error, key, value).unwrap(), RepairOutcome::Yes);
            assert!(scrub(&store).is_empty());
            assert_eq!(store.get(key).unwrap().as_deref(), Some(value));
        }
        assert!(store.contents().segments.all().len() > 1);
        // The repair is durable, so it survives a crash.
        let disk = disk.crashed_image(CrashPlan::LoseUnsynced);
        assert_eq!(open(&disk).get("key 3").unwrap().as_deref(), Some(&b"value <3>"[..]));
    }

    #[test]
    fn a_corrupt_segment_header_is_repaired() {
        let disk = SimDisk::new();
        let store = open(&disk);
        (0..400).for_each(|number| store.set(format!("key {number}"), "value").unwrap());
        store.checkpoint().unwrap();
        let segments = store.contents().segments.all();
        assert!(segments.len() > 1);
        for segment in [segments.first().unwrap(), segments.last().unwrap()] {
            disk.flip_bit(&segment.path, 33, 0);
            let killed = disk.crashed_image(CrashPlan::LoseUnsynced);
            let options = Options::tiny_for_tests().disk(Arc::new(killed));
            assert!(matches!(KvStore::open_with("/store", options), Err(Error::Corrupt { .. })));
            let found = scrub(&store);
            assert_eq!((found.len(), &found[0].content), (1, &CorruptContent::SegmentHeader));
            assert!(scrub(&store).is_empty());
            assert_eq!(open(&disk.crashed_image(CrashPlan::LoseUnsynced)).len(), 400);
        }
    }

    #[test]
    fn a_corrupt_key_is_not_taken_for_another() {
        let disk = SimDisk::new();
        let store = open(&disk);
        store.set("first", "1").unwrap();
        store.set("second", "2").unwrap();
        store.set("third", "3").unwrap();
        corrupt(&disk, b"second");
        let found = scrub(&store);
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].content, CorruptContent::UnknownKey);
        assert!(store.get("second").unwrap_err().is_corruption());
        assert!(store.has_unreadable_keys());
        // The corrupt record could belong to a different key, so a write must not replace it.
        assert!(store.set("second", "again").unwrap_err().is_corruption());
        assert!(store.get("third").is_ok());
    }
}
