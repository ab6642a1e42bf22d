//! Zero-copy reads, which borrow values directly from the log.

use std::cell::Cell;
use std::sync::Arc;

use crate::clock::ClockReading;
use crate::error::Result;
use crate::ids::{KeyspaceNumber, Sequence, UnixMillis, ValueTag};
use crate::reclaim::{Guard, pin};
use crate::record::{Record, encoded_length};
use crate::store::Keyspace;

/// A handle for zero-copy reads.
///
/// Each read returns the latest value, so two reads may observe only part of a batch that was
/// written between them. Use a [`Snapshot`](crate::Snapshot) for a consistent view. All reads
/// through one reader evaluate expiry at the same timestamp.
///
/// A reader blocks memory reclamation, so it should live only for microseconds, or for as long as
/// it takes to build one reply.
pub struct Reader<'s> {
    keyspace: &'s Keyspace,
    guard: Guard,
    /// The timestamp used to evaluate expiry, or `None` until it is first needed.
    moment: Cell<Option<ClockReading>>,
}

/// An entry, borrowed from the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "server"), non_exhaustive)]
pub struct EntryRef<'a> {
    /// The number of the keyspace that the key belongs to.
    pub keyspace: KeyspaceNumber,
    /// The bytes of the key.
    pub key: &'a [u8],
    /// The bytes of the value.
    pub value: &'a [u8],
    /// The application-defined tag stored with the value.
    pub tag: ValueTag,
    /// The value's version, which is the sequence number of the write that set it.
    pub version: Sequence,
    /// The key's expiry time on the store's own clock, which differs from wall-clock time if the
    /// system clock has been adjusted.
    pub expires_at: Option<UnixMillis>,
}

impl<'a> EntryRef<'a> {
    pub(crate) fn from_record(record: &Record<'a>) -> EntryRef<'a> {
        let Record { keyspace, key, value, tag, sequence: version, expires_at, .. } = *record;
        EntryRef { keyspace, key, value, tag, version, expires_at }
    }

    /// Returns the size of the entry's log record in bytes.
    pub fn stored_bytes(&self) -> u64 {
        encoded_length(self.key.len(), self.value.len(), self.expires_at)
    }
}

impl Reader<'_> {
    pub(in crate::store) fn new(keyspace: &Keyspace) -> Reader<'_> {
        Reader { keyspace, guard: pin(), moment: Cell::new(None) }
    }

    /// Calls `take` with the entry for `key`, or returns `None` if the key does not exist. `take`
    /// may be called twice, in which case the last result is returned.
    #[inline]
    pub fn read<R>(
        &self,
        key: impl AsRef<[u8]>,
        mut take: impl FnMut(EntryRef<'_>) -> R,
    ) -> Result<Option<R>> {
        let take = |record: &Record<'_>| take(EntryRef::from_record(record));
        let keyspace = self.keyspace;
        keyspace.contents().read_at_time(
            &keyspace.state,
            key.as_ref(),
            || self.timestamp().now,
            take,
        )
    }

    fn timestamp(&self) -> ClockReading {
        let clock = &self.keyspace.contents().segments.clock;
        let moment = self.moment.get().unwrap_or_else(|| clock.current_reading());
        self.moment.set(Some(moment));
        moment
    }
}

#[cfg(feature = "server")]
impl<'s> Reader<'s> {
    /// Switches the reader to another keyspace of the same store.
    #[inline]
    pub fn select(&mut self, keyspace: &'s Keyspace) {
        debug_assert!(Arc::ptr_eq(&self.keyspace.open, &keyspace.open), "both are of one store");
        self.keyspace = keyspace;
    }
}

#[cfg(feature = "server")]
impl Reader<'_> {
    /// Maximum number of keys that [`prefetch`](Reader::prefetch) handles.
    pub const MAX_PREFETCH: usize = 16;

    /// Reads a key like [`read`](Reader::read), but may pass only part of the value to `take`,
    /// along with the value's full length. A long value is read in full once to verify its
    /// checksum. As long as the store remembers that result, later calls do not read the whole
    /// value again.
    pub fn read_partial_value<R>(
        &self,
        key: &[u8],
        part: crate::ValuePart<'_>,
        mut take: impl FnMut(EntryRef<'_>, usize) -> R,
    ) -> Result<Option<R>> {
        let keyspace = self.keyspace;
        let mut taken = None;
        let take = &mut |record: &Record<'_>, length| {
            taken = Some(take(EntryRef::from_record(record), length))
        };
        let exists = keyspace.contents().read_partial_value(
            (&keyspace.state, key, part),
            &|| self.timestamp().now,
            &self.guard,
            take,
        )?;
        Ok(taken.filter(|_| exists))
    }

    /// Reads a key like [`read`](Reader::read), but also finds an entry that has expired and has
    /// not been removed yet.
    pub fn read_including_expired<R>(
        &self,
        key: &[u8],
        mut take: impl FnMut(EntryRef<'_>) -> R,
    ) -> Result<Option<R>> {
        let take = |record: &Record<'_>| take(EntryRef::from_record(record));
        let keyspace = self.keyspace;
        keyspace.contents().read_at_time(&keyspace.state, key, || UnixMillis(0), take)
    }

    /// Returns the timestamp at which this reader evaluates expiry.
    pub fn now(&self) -> UnixMillis {
        self.timestamp().now
    }

    /// Returns the timestamp from which a new time to live is measured. It equals
    /// [`now`](Reader::now), or is later if the expiry clock is stopped.
    pub fn ttl_base_time(&self) -> UnixMillis {
        self.timestamp().beginning
    }

    /// Runs `work` with the reader temporarily unpinned, so that memory can be reclaimed. This is
    /// required for work that waits for readers to finish, such as a write to a full disk.
    pub fn run_while_unpinned<R>(&mut self, work: impl FnOnce() -> R) -> R {
        self.guard.run_unpinned(work)
    }

    /// Discards the cached timestamp, so that the next read uses the current time.
    pub fn refresh_time(&self) {
        self.moment.set(None);
    }

    /// Adds the records for `key` to this thread's [`CacheMisses`](crate::CacheMisses) if they are
    /// not in memory. The check may require a system call.
    pub fn queue_fetch_if_uncached(&self, key: &[u8]) {
        self.keyspace.contents().record_cache_misses_for_key(
            &self.keyspace.state,
            key,
            &self.guard,
        );
    }

    /// Returns whether an unconditional set of `key` would have to wait for the disk. It would not
    /// if the old record is in memory or reading it can be deferred. Does not register a cache
    /// miss.
    pub fn write_requires_disk_read(&self, key: &[u8]) -> bool {
        let contents = self.keyspace.contents();
        let replicas = &self.keyspace.core().replicas;
        let wanted = (&*self.keyspace.state, contents.hash(key), key);
        crate::store::write::previous::find_record_for_blind_write(
            contents,
            replicas,
            &self.guard,
            wanted,
        )
        .is_none()
            && crate::store::write::previous::lookup_requires_disk_read(
                contents,
                &self.guard,
                wanted,
            )
    }

    /// Returns whether the record for `key` is at most `max_record_bytes` long and contains the
    /// value itself, as opposed to pointing to another record. Reads only the start of the record.
    pub fn has_small_inline_value(&self, key: &[u8], max_record_bytes: u64) -> bool {
        let contents = self.keyspace.contents();
        let mut is_short = false;
        let found = self.keyspace.state.index.find(&self.guard, contents.hash(key), key, |place| {
            let found = contents.metadata_if_key_matches(place, key, &self.guard)?;
            is_short = found.is_some_and(|it| {
                it.kind == crate::record::RecordKind::Set && it.length <= max_record_bytes
            });
            Ok::<_, crate::Error>(found.is_some())
        });
        found.is_ok() && is_short
    }

    /// Loads the data that is needed to read these keys into the CPU cache, for all keys in
    /// parallel. Ignores keys after the first [`MAX_PREFETCH`](Reader::MAX_PREFETCH).
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        let contents = self.keyspace.contents();
        let state = &*self.keyspace.state;
        if let Ok(tree) = self.keyspace.tree() {
            let keys = keys.take(Self::MAX_PREFETCH);
            let mut records =
                crate::log::segment::MappedRecords::new(&contents.segments, &self.guard);
            let searches = tree.view(&self.guard).search_batch(keys);
            searches
                .iter()
                .filter_map(crate::ordered::LeafLookup::floor_location)
                .for_each(|it| records.prefetch_block(it));
            return;
        }
        let mut hashed = [None; Self::MAX_PREFETCH];
        for (hashed, key) in hashed.iter_mut().zip(keys) {
            *hashed = Some((state, contents.hash(key), key));
        }
        contents.prefetch(hashed.iter().copied().flatten(), &self.guard);
    }
}
