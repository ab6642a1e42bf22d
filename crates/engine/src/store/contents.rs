//! The data of an open store: its segments and the indexes that point into them. This is all that a
//! read needs, and reading it takes no locks.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::error::{Error, Result};
use crate::ids::{KeyspaceNumber, Location, UnixMillis};
use crate::index::KeyHash;
use crate::keyspaces::key_index::KeyIndex;
use crate::keyspaces::{KeyspaceState, Keyspaces, blind};
use crate::log::misses::{CacheMisses, DiskWaitPolicy, FetchScope};
use crate::log::segment::{MappedRecords, MatchedRecord};
use crate::log::{Appender, Segment, Segments, read_ahead};
use crate::options::StoreAccess;
use crate::reclaim::{Guard, pin};
use crate::record::Record;
use crate::store::Entry;
use crate::store::changes::meter::MeterState;
use crate::store::changes::watcher::WatcherSlot;
use crate::store::read::reader::EntryRef;
use crate::store::write::previous::LookupKey;

/// The segments and indexes of an open store. Writes update the indexes through
/// [`apply`](crate::store::write::apply).
#[derive(Debug)]
// Every read uses these fields, so align them to avoid false sharing with the writers' locks.
#[repr(align(128))]
pub struct StoreContents {
    pub segments: Arc<Segments>,
    pub keyspaces: Keyspaces,
    /// Whether a corrupt record was found whose key cannot be read.
    pub hides_keys: AtomicBool,
    /// The usage metering state. It is boxed to keep its lock, which writers take, off the cache
    /// lines that readers use.
    pub metering: Box<MeterState>,
    pub watching: Box<WatcherSlot>,
    access: StoreAccess,
    closed: AtomicBool,
}

impl StoreContents {
    pub fn new(
        segments: Arc<Segments>,
        keyspaces: Keyspaces,
        access: StoreAccess,
    ) -> StoreContents {
        let hides_keys = AtomicBool::new(false);
        let closed = AtomicBool::new(false);
        let (metering, watching) = Default::default();
        StoreContents { segments, keyspaces, hides_keys, metering, watching, access, closed }
    }

    /// Checks that the store is still open.
    ///
    /// # Errors
    /// Returns [`Error::Closed`] if it has been closed.
    pub fn check_open(&self) -> Result<()> {
        if self.closed.load(Ordering::Acquire) { Err(Error::Closed) } else { Ok(()) }
    }

    /// Checks that the store was opened for writing.
    ///
    /// # Errors
    /// Returns [`Error::ReadOnly`] if it was opened read-only.
    pub fn check_writable(&self) -> Result<()> {
        match self.access {
            StoreAccess::ReadWrite => Ok(()),
            // This returns `Error::ReadOnly`, because opening a store read-only sets that error on
            // the fence that blocks writes.
            StoreAccess::ReadOnly => self.segments.fence.check(),
        }
    }

    /// Marks the store as closed. Requiring the appender lock ensures that nothing is appended
    /// afterwards.
    pub fn mark_closed(&self, _held: &Appender) {
        self.closed.store(true, Ordering::Release);
    }

    pub fn hash(&self, key: &[u8]) -> KeyHash {
        KeyHash::for_key(self.segments.hash_seed, key)
    }

    /// Returns the keyspace with the given number.
    ///
    /// # Errors
    /// Returns [`Error::NoKeyspace`] if it does not exist.
    #[inline]
    pub fn keyspace<'g>(
        &'g self,
        number: KeyspaceNumber,
        guard: &'g Guard,
    ) -> Result<&'g KeyspaceState> {
        let Some(keyspace) = self.keyspaces.get(number, guard) else {
            return Err(Error::NoKeyspace { number });
        };
        Ok(keyspace.as_ref())
    }

    /// Calls `take` with the record for `key`. Returns `None` if the key is absent or has expired.
    ///
    /// # Errors
    /// Returns [`Error::Corrupt`] or [`Error::Io`] if the record cannot be read, or
    /// [`Error::Closed`] if the store is closed.
    pub fn read<R>(
        &self,
        keyspace: &KeyspaceState,
        key: &[u8],
        take: impl FnMut(&Record<'_>) -> R,
    ) -> Result<Option<R>> {
        self.read_at_time(keyspace, key, || self.segments.clock.now(), take)
    }

    /// Reads a key like [`read`](StoreContents::read), but evaluates expiry at the time returned by
    /// `now`.
    pub fn read_at_time<R>(
        &self,
        keyspace: &KeyspaceState,
        key: &[u8],
        now: impl Fn() -> UnixMillis,
        mut take: impl FnMut(&Record<'_>) -> R,
    ) -> Result<Option<R>> {
        retry_if_file_missing(|| self.try_read(keyspace, key, &now, &mut take))
    }

    fn try_read<R>(
        &self,
        keyspace: &KeyspaceState,
        key: &[u8],
        now: &impl Fn() -> UnixMillis,
        take: &mut impl FnMut(&Record<'_>) -> R,
    ) -> Result<Option<R>> {
        self.check_open()?;
        let guard = pin();
        let mut answer = None;
        keyspace.index.find(&guard, self.hash(key), key, |location| {
            let segment = self.segment(location, &guard);
            if self.segments.memory.is_exceeded() {
                load_if_cold(&self.segments, keyspace, location, &guard);
            }
            segment.with_record(&guard, location.offset(), |_, record| {
                if record.key != key {
                    return false;
                }
                let has_passed = |at| self.segments.clock.has_passed(at, now());
                let is_there = !record.expires_at.is_some_and(has_passed);
                answer = is_there.then(|| self.with_value(&guard, record, take));
                true
            })
        })?;
        Ok(answer.transpose()?.flatten())
    }

    /// Calls `take` with the record at `location` and its value, if `is_wanted` accepts the record.
    ///
    /// # Errors
    /// Returns [`Error::Corrupt`] or [`Error::Io`] if the record cannot be read.
    #[inline]
    pub fn read_record_if_wanted<R>(
        &self,
        guard: &Guard,
        location: Location,
        is_wanted: impl Fn(&Record<'_>) -> bool,
        mut take: impl FnMut(&Record<'_>) -> R,
    ) -> Result<Option<R>> {
        self.segment(location, guard).with_record(guard, location.offset(), |_, record| {
            if is_wanted(record) { self.with_value(guard, record, &mut take) } else { Ok(None) }
        })?
    }

    /// Returns the location and length of the key's current record, if any.
    pub fn find(
        &self,
        guard: &Guard,
        keyspace: &KeyspaceState,
        hash: KeyHash,
        key: &[u8],
    ) -> Result<Option<(Location, u64)>> {
        let mut length = 0;
        let found = keyspace.index.find(guard, hash, key, |location| {
            let found = self.metadata_if_key_matches(location, key, guard)?;
            length = found.map_or(0, |found| found.length);
            Ok::<_, Error>(found.is_some())
        });
        Ok(found?.map(|location| (location, length)))
    }

    /// Registers a cache miss for each record that may belong to `key` and is not in memory, so
    /// that the records can be fetched together.
    pub fn record_cache_misses_for_key(&self, keyspace: &KeyspaceState, key: &[u8], guard: &Guard) {
        let request = |segment: &Segment, offset: u64| {
            let is_resident = segment.is_resident(guard, offset);
            if !is_resident {
                CacheMisses::record_miss(segment, offset, FetchScope::Record);
            }
            is_resident
        };
        let look = |location: Location| {
            if request(self.segment(location, guard), location.offset())
                && let Some(place) = self.value_pointer(guard, location)
                && let Some(owner) = self.segments.get_if_referenced(place.segment, guard)
            {
                request(owner, place.offset);
            }
            Ok::<_, std::convert::Infallible>(false)
        };
        let Ok(_) = keyspace.index.find(guard, self.hash(key), key, look);
    }

    /// Prefetches the hash bucket and the start of the first candidate record for each key into the
    /// CPU cache, overlapping the loads. Keys in ordered keyspaces are skipped.
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = LookupKey<'k>> + Clone, guard: &Guard) {
        let keys = keys.filter(|(keyspace, ..)| matches!(keyspace.index, KeyIndex::Hashed(_)));
        keys.clone().for_each(|(keyspace, hash, _)| keyspace.index.prefetch_bucket(guard, hash));
        let mut records = MappedRecords::new(&self.segments, guard);
        for (keyspace, hash, key) in keys {
            let load = |location: Location| {
                records.prefetch(location);
                Ok::<_, std::convert::Infallible>(true)
            };
            let Ok(_) = keyspace.index.find(guard, hash, key, load);
        }
    }

    /// Starts read-ahead for the records at `locations`, unless they are already in memory. A
    /// thread that must not block skips this, because its misses are fetched later.
    pub fn start_read_ahead(
        &self,
        keyspace: &KeyspaceState,
        locations: &[Location],
        guard: &Guard,
    ) {
        let is_resident = |location: &Location| {
            self.segment(*location, guard).file().is_resident(location.offset(), 1)
        };
        if locations.len() > 1
            && !DiskWaitPolicy::is_disk_wait_forbidden()
            && keyspace.cold_records.should_read_ahead(locations, is_resident)
        {
            read_ahead::start_read_ahead(&self.segments, locations.to_vec());
        }
    }

    /// Prepares records that are about to be read. A thread that may block starts read-ahead with
    /// [`start_read_ahead`](StoreContents::start_read_ahead).
    ///
    /// # Errors
    /// Returns [`Error::NotInMemory`] if this thread must not block and some of the records are not
    /// in the page cache.
    pub fn prepare_record_reads(
        &self,
        keyspace: &KeyspaceState,
        locations: &[Location],
        guard: &Guard,
    ) -> Result<()> {
        if !DiskWaitPolicy::is_disk_wait_forbidden() {
            self.start_read_ahead(keyspace, locations, guard);
            return Ok(());
        }
        let mut locations = locations.to_vec();
        locations.sort_unstable();
        let runs = locations.chunk_by(Segment::are_adjacent);
        let missed =
            runs.filter(|run| !self.segment(run[0], guard).check_records_resident(guard, run));
        if missed.count() == 0 { Ok(()) } else { Err(Error::NotInMemory) }
    }

    /// Returns the segment that contains `location`, which must have been read from the index while
    /// `guard` was held.
    pub fn segment<'g>(&'g self, location: Location, guard: &'g Guard) -> &'g Arc<Segment> {
        self.segments.get(location, guard).expect("segments outlive the readers of their locations")
    }

    /// Returns whether the given expiry time has passed.
    pub fn is_expired(&self, expires_at: Option<UnixMillis>) -> bool {
        let clock = &self.segments.clock;
        expires_at.is_some_and(|at| clock.has_passed(at, clock.now()))
    }

    /// Returns the metadata of the record at `location` if that record belongs to `key`.
    pub fn metadata_if_key_matches(
        &self,
        location: Location,
        key: &[u8],
        guard: &Guard,
    ) -> Result<Option<MatchedRecord>> {
        self.segment(location, guard).match_key(guard, location.offset(), key)
    }

    /// Copies a record into an owned `Entry` for the caller.
    pub fn copy_record_to_entry(&self, record: &Record<'_>) -> Entry {
        self.copy_entry(EntryRef::from_record(record))
    }

    /// Copies a borrowed entry, converting its expiry time to wall-clock time.
    pub fn copy_entry(&self, entry: EntryRef<'_>) -> Entry {
        let wall_time = |at| self.segments.clock.to_wall_time(at);
        Entry {
            key: entry.key.to_vec(),
            value: entry.value.to_vec(),
            tag: entry.tag,
            version: entry.version,
            expires_at: entry.expires_at.map(wall_time),
        }
    }

    /// Iterates over the locations of the live records in all keyspaces.
    pub fn all_locations(&self) -> impl Iterator<Item = Location> {
        self.keyspaces.all().into_iter().flat_map(|keyspace| {
            keyspace.index.partitions().flat_map(move |part| keyspace.index.locations(part))
        })
    }

    /// Iterates over the offsets of the live records within the byte range `part` of a segment.
    pub fn live_record_offsets(
        &self,
        segment: &Segment,
        part: Range<u64>,
    ) -> impl Iterator<Item = u64> {
        // First verify the blind writes, which replaced index entries without reading the old
        // records. If such a record has a corrupt value but an intact key, it usually turns out to
        // be stale. If its key is corrupt, the record must still be treated as live.
        let _ = blind::verify_segment(&self.segments, &self.keyspaces, segment);
        let slot = segment.slot;
        let places = self.all_locations().filter(move |place| place.slot() == slot);
        places.map(|place| place.offset()).filter(move |offset| part.contains(offset))
    }
}

/// Loads a non-resident record into the record cache, if this thread may block. Ordered keyspaces
/// are excluded because their neighbouring records share pages, so the page cache serves them
/// better.
#[cold]
fn load_if_cold(segments: &Segments, keyspace: &KeyspaceState, place: Location, guard: &Guard) {
    if matches!(keyspace.index, KeyIndex::Hashed(_))
        && !DiskWaitPolicy::is_disk_wait_forbidden()
        && let Some(segment) = segments.get(place, guard)
        && !segment.is_resident(guard, place.offset())
    {
        CacheMisses::for_record(segment, place.offset()).fetch(segments);
    }
}

/// Retries `operation` if it fails because a file is missing. Unmapped files are opened by name,
/// and compaction may have just deleted one.
pub fn retry_if_file_missing<T>(mut operation: impl FnMut() -> Result<T>) -> Result<T> {
    const ATTEMPTS: usize = 4;
    for _ in 1..ATTEMPTS {
        let seen = operation();
        if !seen.as_ref().is_err_and(Error::is_not_found) {
            return seen;
        }
    }
    operation()
}
