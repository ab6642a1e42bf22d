//! A cursor-based scan over all keys of a hashed keyspace. The only state between calls is a
//! position in hash order.
//!
//! ```text
//!  position = table (12 bits) and tag (24 bits): the hash at which the scan resumes
//! ```
//!
//! A key's table and tag never change, so a key that exists for the whole scan is returned at least
//! once. Keys with the same table and tag are always returned by the same call.
//!
//! Hash order visits the log at random. If the records are not in memory, a call therefore starts
//! read-ahead for all of them before it returns the first.

use crate::error::{Error, Result};
use crate::ids::{Location, UnixMillis, ValueTag};
use crate::index::{DisplacedEntry, HashIndexEntry, Index, TableNumber};
use crate::keyspaces::blind;
use crate::keyspaces::catalog::KeyspaceKind;
use crate::keyspaces::key_index::KeyIndex;
use crate::reclaim::{Guard, pin};
use crate::record::Record;
use crate::store::Keyspace;
use crate::store::read::reader::EntryRef;

const TAG_BITS: u32 = 24;
/// Maximum number of entries read under one epoch guard. Memory retired by other threads can be
/// freed only between guards.
const MAX_AT_ONCE: usize = 4096;

/// The cursor of a key scan. It starts at 0 and fits in 36 bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScanPosition(u64);

impl ScanPosition {
    /// The position before all keys, at which a scan starts.
    pub const START: ScanPosition = ScanPosition(0);

    /// The highest valid position, just before the last possible key.
    pub const LAST: ScanPosition = ScanPosition(((TableNumber::COUNT as u64) << TAG_BITS) - 1);

    /// Converts an integer to a position. Returns `None` if it is out of range.
    pub fn from_number(number: u64) -> Option<ScanPosition> {
        (number < (TableNumber::COUNT as u64) << TAG_BITS).then_some(ScanPosition(number))
    }

    /// Returns the position as an integer.
    pub fn number(self) -> u64 {
        self.0
    }

    fn table(self) -> usize {
        (self.0 >> TAG_BITS) as usize
    }

    fn tag(self) -> u64 {
        self.0 & ((1 << TAG_BITS) - 1)
    }

    fn at(table: TableNumber, tag: u64) -> ScanPosition {
        ScanPosition((table.get() as u64) << TAG_BITS | tag)
    }
}

/// The result of a call of [`Keyspace::scan`].
#[derive(Debug)]
pub struct ScanOutcome {
    /// The position at which to resume, or `None` if the scan is complete.
    pub next: Option<ScanPosition>,
    /// The error of the first record that could not be read.
    pub corruption: Option<Error>,
}

#[cfg(feature = "server")]
impl Keyspace {
    /// Reads roughly `count` keys, and at least one, starting at `position`, and passes them to
    /// `show`.
    ///
    /// Expired keys are skipped, so a call may report no keys even though the scan is not complete.
    /// Corruption causes only the affected keys to be skipped.
    ///
    /// # Errors
    /// Returns [`Error::Closed`] if the store is closed, or [`Error::WrongKind`] for an ordered
    /// keyspace, which should use ranges instead.
    pub fn scan(
        &self,
        position: ScanPosition,
        count: usize,
        mut show: impl FnMut(EntryRef<'_>),
    ) -> Result<ScanOutcome> {
        let contents = self.contents();
        contents.check_open()?;
        let count = count.max(1);
        let mut next = Some(position);
        let mut visited = 0;
        let mut corruption = None;
        while let Some(from) = next
            && visited < count
        {
            let guard = pin();
            let count = (count - visited).min(MAX_AT_ONCE);
            let (places, ScanOutcome { next: behind, corruption: unreadable }) =
                self.locations_from(from, count, &guard)?;
            corruption = corruption.or(unreadable);
            contents.start_read_ahead(&self.state, &places, &guard);
            for location in &places {
                corruption = corruption.or(self.show_live(*location, &guard, &mut show).err());
            }
            (next, visited) = (behind, visited + places.len());
        }
        Ok(ScanOutcome { next, corruption })
    }

    /// Scans like [`scan`](Keyspace::scan), but reports only keys that have an expiry time, and
    /// skips segments without any. Returns the position at which to resume, or `None` at the end.
    ///
    /// # Errors
    /// Returns [`Error::Closed`] if the store is closed, or [`Error::WrongKind`] for an ordered
    /// keyspace, which should use ranges instead.
    pub fn scan_deadlines(
        &self,
        position: ScanPosition,
        count: usize,
        mut show: impl FnMut(&[u8], UnixMillis),
    ) -> Result<Option<ScanPosition>> {
        let contents = self.contents();
        contents.check_open()?;
        let guard = pin();
        let (mut places, ScanOutcome { next, .. }) =
            self.locations_from(position, count.clamp(1, MAX_AT_ONCE), &guard)?;
        places.retain(|location| contents.segment(*location, &guard).usage().expiring > 0);
        contents.start_read_ahead(&self.state, &places, &guard);
        for location in places {
            let segment = contents.segment(location, &guard);
            // Skip a corrupt record here. The error is reported when its key is read.
            let _ = segment.with_record(&guard, location.offset(), |_, record| {
                if let Some(deadline) = record.expires_at
                    && !contents.is_expired(record.expires_at)
                {
                    show(record.key, deadline);
                }
            });
        }
        Ok(next)
    }

    /// Scans like [`scan`](Keyspace::scan), but reports only entries that have an expiry time or
    /// whose tag satisfies `accept`. Only the headers of other records are read. Returns the
    /// position at which to resume, or `None` at the end.
    ///
    /// # Errors
    /// Returns the same errors as [`scan_deadlines`](Keyspace::scan_deadlines).
    pub fn scan_expiring_or_tagged(
        &self,
        position: ScanPosition,
        count: usize,
        accept: impl Fn(ValueTag) -> bool,
        mut show: impl FnMut(EntryRef<'_>),
    ) -> Result<Option<ScanPosition>> {
        let contents = self.contents();
        contents.check_open()?;
        let guard = pin();
        let (places, ScanOutcome { next, .. }) =
            self.locations_from(position, count.clamp(1, MAX_AT_ONCE), &guard)?;
        contents.start_read_ahead(&self.state, &places, &guard);
        for location in places {
            let header = contents.segment(location, &guard).read_header(&guard, location.offset());
            if header.is_ok_and(|header| header.has_expiry() || accept(header.tag())) {
                // Skip a corrupt record here. The error is reported when its key is read.
                let _ = self.show_live(location, &guard, &mut show);
            }
        }
        Ok(next)
    }

    /// Calls `show` with the entry at `location`, unless it has expired.
    fn show_live(
        &self,
        location: Location,
        guard: &Guard,
        show: &mut impl FnMut(EntryRef<'_>),
    ) -> Result<()> {
        let contents = self.contents();
        let is_live = |record: &Record<'_>| !contents.is_expired(record.expires_at);
        contents
            .read_record_if_wanted(guard, location, is_live, |record| {
                show(EntryRef::from_record(record))
            })
            .map(drop)
    }

    /// Collects the next record locations with [`locations_from`], and filters out stale ones.
    fn locations_from(
        &self,
        position: ScanPosition,
        count: usize,
        guard: &Guard,
    ) -> Result<(Vec<Location>, ScanOutcome)> {
        let contents = self.contents();
        let mut displaced = Vec::new();
        let (mut places, next) =
            locations_from(self.hashed_index()?, position, count, &mut displaced);
        let unread: Vec<_> = displaced.iter().map(|displaced| displaced.entry.location()).collect();
        contents.start_read_ahead(&self.state, &unread, guard);
        let errors =
            blind::remove_stale_locations(&contents.segments, &mut places, &displaced, guard);
        Ok((places, ScanOutcome { next, corruption: errors.into_iter().next() }))
    }

    /// Returns the keyspace's hash index, or an error if the keyspace is ordered.
    fn hashed_index(&self) -> Result<&Index> {
        match &self.state.index {
            KeyIndex::Hashed(index) => Ok(index),
            KeyIndex::Ordered(_) => Err(Error::WrongKind { needed: KeyspaceKind::Hashed }),
        }
    }

    /// Returns a random key, using `random` as the source of randomness, or `None` if the keyspace
    /// is empty. All keys are equally likely, except for the rare ones whose index entries were
    /// displaced by a colliding write.
    pub fn random_key(&self, mut random: impl FnMut() -> u64) -> Result<Option<Vec<u8>>> {
        const TRIES: usize = 100;
        for _ in 0..TRIES {
            let len = match self.state.index.len() {
                0 => self.len(),
                len => len,
            };
            let Some(number) = random().checked_rem(len) else { return Ok(None) };
            let guard = pin();
            // A key may have been removed since `len` was called.
            let location = match &self.state.index {
                KeyIndex::Hashed(index) => index.nth(number).map(|entry| entry.location()),
                KeyIndex::Ordered(tree) => tree.view(&guard).nth(number),
            };
            let Some(location) = location else { continue };
            let segment = self.contents().segment(location, &guard);
            let key = segment.with_record(&guard, location.offset(), |_, record| {
                (!self.contents().is_expired(record.expires_at)).then(|| record.key.to_vec())
            })?;
            if key.is_some() {
                return Ok(key);
            }
        }
        Ok(None)
    }
}

/// Returns the record locations of the next `count` entries starting at `position`, and the
/// position at which to resume (`None` at the end).
///
/// The result may exceed `count`, because entries with the same hash tag are always returned
/// together. If a write has replaced an entry without reading its record, that entry is also added
/// to `displaced`.
fn locations_from(
    index: &Index,
    position: ScanPosition,
    count: usize,
    displaced: &mut Vec<DisplacedEntry>,
) -> (Vec<Location>, Option<ScanPosition>) {
    let mut found = Vec::new();
    let mut next = Some(position);
    while let Some(from) = next
        && found.len() < count
        && let Some(table) = TableNumber::new(from.table())
    {
        let (mut entries, mut unread) = index.entries_including_displaced(table);
        entries.retain(|entry| entry.tag().bits() >= from.tag());
        entries.sort_unstable_by_key(|entry| entry.tag());
        let taken = whole_tags(&entries, count - found.len());
        next = match entries.get(taken) {
            Some(entry) => Some(ScanPosition::at(table, entry.tag().bits())),
            None if found.len() + taken < count => {
                index.next_nonempty_table(table).map(|table| ScanPosition::at(table, 0))
            }
            None => index.table_after(table).map(|table| ScanPosition::at(table, 0)),
        };
        let end = entries.get(taken).map_or(u64::MAX, |entry| entry.tag().bits());
        unread.retain(|displaced| (from.tag()..end).contains(&displaced.entry.tag().bits()));
        displaced.append(&mut unread);
        found.extend(entries[..taken].iter().map(|entry| entry.location()));
    }
    (found, next)
}

/// Rounds `count` up so that it does not split a group of entries with the same tag. `entries` must
/// be sorted by tag.
fn whole_tags(entries: &[HashIndexEntry], count: usize) -> usize {
    debug_assert!(entries.is_sorted_by_key(|entry| entry.tag()));
    let last = entries.get(count - 1).map(|last| last.tag());
    last.map_or(entries.len(), |last| entries.partition_point(|entry| entry.tag() <= last))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use super::*;
    use crate::disk::sim::SimDisk;
    use crate::log::WriteEffect;
    use crate::options::Options;
    use crate::store::KvStore;

    #[test]
    fn keys_that_expire_are_shown_with_their_deadlines() {
        let store = store();
        let deadline = UnixMillis(store.now().0 + 60_000);
        let mut batch = crate::WriteBatch::new();
        batch.set("lasts", "x").set_expiring("expires", "x", deadline);
        store.write_unsynced(&batch).unwrap();
        let mut seen = Vec::new();
        let mut position = Some(ScanPosition::START);
        while let Some(at) = position {
            let show = |key: &[u8], deadline| seen.push((key.to_vec(), deadline));
            position = store.scan_deadlines(at, 1, show).unwrap();
        }
        assert_eq!(seen, [(b"expires".to_vec(), deadline)]);
    }

    #[test]
    fn values_with_some_tags_are_shown_along_with_those_that_expire() {
        let store = store();
        let wanted = ValueTag::new(4);
        let other = ValueTag::new(3);
        let deadline = Some(UnixMillis(store.now().0 + 60_000));
        let mut batch = crate::WriteBatch::new();
        for (key, tag, expires_at) in [
            ("wanted", wanted, None),
            ("other", other, None),
            ("expires", other, deadline),
            ("both", wanted, deadline),
        ] {
            batch.push(key.as_bytes(), WriteEffect::Set { value: b"x", tag, expires_at });
        }
        store.write_unsynced(&batch).unwrap();
        let mut seen = BTreeMap::new();
        let mut position = Some(ScanPosition::START);
        while let Some(at) = position {
            let show = |entry: EntryRef<'_>| _ = seen.insert(entry.key.to_vec(), entry.expires_at);
            position = store.scan_expiring_or_tagged(at, 1, |tag| tag == wanted, show).unwrap();
        }
        let expected = [("both", deadline), ("expires", deadline), ("wanted", None)];
        assert!(seen.into_iter().eq(expected.map(|(key, at)| (key.as_bytes().to_vec(), at))));
    }

    fn store() -> KvStore {
        KvStore::open_with("/store", Options::tiny_for_tests().disk(Arc::new(SimDisk::new())))
            .unwrap()
    }

    fn all(store: &KvStore, count: usize) -> BTreeMap<Vec<u8>, usize> {
        let mut seen = BTreeMap::new();
        let mut position = Some(ScanPosition::START);
        while let Some(at) = position {
            assert_eq!(ScanPosition::from_number(at.number()), Some(at));
            let show = |entry: EntryRef<'_>| *seen.entry(entry.key.to_vec()).or_insert(0) += 1;
            position = store.scan(at, count, show).unwrap().next;
        }
        seen
    }

    #[test]
    fn every_key_is_shown_once_whatever_the_count() {
        let store = store();
        for number in 0..300 {
            store.set(format!("key {number}"), "x").unwrap();
        }
        for count in [1, 7, 10_000] {
            let seen = all(&store, count);
            assert_eq!(seen.len(), 300);
            assert!(seen.values().all(|times| *times == 1));
        }
    }

    #[test]
    fn a_stable_key_is_returned_despite_concurrent_changes() {
        let store = store();
        for number in 0..200 {
            store.set(format!("key {number}"), "x").unwrap();
        }
        let mut seen = BTreeMap::new();
        let mut position = Some(ScanPosition::START);
        let mut step = 0;
        while let Some(at) = position {
            position = store.scan(at, 5, |e| _ = seen.insert(e.key.to_vec(), ())).unwrap().next;
            store.remove(format!("key {}", 100 + step % 100)).unwrap();
            store.set(format!("new {step}"), "x").unwrap();
            step += 1;
        }
        assert!((0..100).all(|number| seen.contains_key(format!("key {number}").as_bytes())));
    }

    #[test]
    fn records_that_are_not_in_memory_are_read_ahead() {
        let disk = SimDisk::new();
        let options = Options::tiny_for_tests().segment_size(64 << 10).disk(Arc::new(disk.clone()));
        let store = KvStore::open_with("/store", options).unwrap();
        let deadline = UnixMillis(store.now().0 + 60_000);
        for number in 0..1000 {
            let mut batch = crate::WriteBatch::new();
            batch.set_expiring(format!("key {number}"), [0_u8; 900], deadline);
            store.write_unsynced(&batch).unwrap();
        }
        // Later calls find some records already in memory, because they share pages with records
        // read earlier.
        disk.evict_pages();
        assert_eq!(all(&store, 10).len(), 1000);
        assert_eq!(disk.cold_reads(), 0);
        disk.evict_pages();
        let mut expiring = 0;
        let mut position = Some(ScanPosition::START);
        while let Some(at) = position {
            position = store.scan_deadlines(at, 10, |_, _| expiring += 1).unwrap();
        }
        assert_eq!((expiring, disk.cold_reads()), (1000, 0));
    }

    #[test]
    fn a_random_key_is_one_of_the_keys() {
        let store = store();
        assert_eq!(store.random_key(|| 5).unwrap(), None);
        store.set("only", "x").unwrap();
        assert_eq!(store.random_key(|| 77).unwrap().as_deref(), Some(&b"only"[..]));
    }
}
