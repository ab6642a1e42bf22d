//! Reads without copying: the values are borrowed from the log.

use std::cell::Cell;
use std::sync::Arc;

use crate::clock::Moment;
use crate::error::Result;
use crate::ids::{KeyspaceNumber, Sequence, UnixMillis, ValueTag};
use crate::reclaim::{Guard, pin};
use crate::record::{Record, encoded_length};
use crate::store::Keyspace;

/// Reads without copying. Each read returns the newest value, so two reads may see a batch that was
/// written between them only in part: a [`Snapshot`](crate::Snapshot) is of one moment. While a reader
/// exists, no memory that it may use is freed. So it should last only microseconds, or as long as one
/// reply takes. The time for expiry does not advance in it.
pub struct Reader<'s> {
    keyspace: &'s Keyspace,
    guard: Guard,
    /// `None` until the time is first used.
    moment: Cell<Option<Moment>>,
}

/// An entry, borrowed from the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "server"), non_exhaustive)]
pub struct EntryRef<'a> {
    /// The keyspace of the key.
    pub keyspace: KeyspaceNumber,
    /// The key.
    pub key: &'a [u8],
    /// The value.
    pub value: &'a [u8],
    /// The application's tag of the value.
    pub tag: ValueTag,
    /// The version of the value: the sequence of its write.
    pub version: Sequence,
    /// When the key expires, as a time of the store's own clock. It differs from the time of day if
    /// the wall clock was changed.
    pub expires_at: Option<UnixMillis>,
}

impl<'a> EntryRef<'a> {
    pub(crate) fn of(record: &Record<'a>) -> EntryRef<'a> {
        let Record { keyspace, key, value, tag, sequence: version, expires_at, .. } = *record;
        EntryRef { keyspace, key, value, tag, version, expires_at }
    }

    /// Length of its record in the log in bytes.
    pub fn stored_bytes(&self) -> u64 {
        encoded_length(self.key.len(), self.value.len(), self.expires_at)
    }
}

impl Reader<'_> {
    pub(super) fn new(keyspace: &Keyspace) -> Reader<'_> {
        Reader { keyspace, guard: pin(), moment: Cell::new(None) }
    }

    /// Passes the entry of `key` to `take`. `None` if the key has no value. `take` may be called
    /// twice; the last result is returned.
    #[inline]
    pub fn read<R>(
        &self,
        key: impl AsRef<[u8]>,
        mut take: impl FnMut(EntryRef<'_>) -> R,
    ) -> Result<Option<R>> {
        let take = |record: &Record<'_>| take(EntryRef::of(record));
        let keyspace = self.keyspace;
        keyspace.contents().read_at(&keyspace.state, key.as_ref(), || self.moment().now, take)
    }

    fn moment(&self) -> Moment {
        let clock = &self.keyspace.contents().segments.clock;
        let moment = self.moment.get().unwrap_or_else(|| clock.moment());
        self.moment.set(Some(moment));
        moment
    }
}

#[cfg(feature = "server")]
impl<'s> Reader<'s> {
    /// Reads from another keyspace of the same store from now on.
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

    /// As [`read`](Reader::read), but `take` may get only a part of the value. It also gets
    /// the length of the whole value. A long value is checked once, and not read again while the store
    /// remembers that.
    pub fn read_part<R>(
        &self,
        key: &[u8],
        part: crate::ValuePart<'_>,
        mut take: impl FnMut(EntryRef<'_>, usize) -> R,
    ) -> Result<Option<R>> {
        let keyspace = self.keyspace;
        let mut taken = None;
        let take =
            &mut |record: &Record<'_>, length| taken = Some(take(EntryRef::of(record), length));
        let exists = keyspace.contents().read_part(
            (&keyspace.state, key, part),
            &|| self.moment().now,
            &self.guard,
            take,
        )?;
        Ok(taken.filter(|_| exists))
    }

    /// As [`read`](Reader::read), but also finds an entry that has expired and was not removed yet.
    pub fn read_expired<R>(
        &self,
        key: &[u8],
        mut take: impl FnMut(EntryRef<'_>) -> R,
    ) -> Result<Option<R>> {
        let take = |record: &Record<'_>| take(EntryRef::of(record));
        let keyspace = self.keyspace;
        keyspace.contents().read_at(&keyspace.state, key, || UnixMillis(0), take)
    }

    /// The time that this reader uses for expiry.
    pub fn now(&self) -> UnixMillis {
        self.moment().now
    }

    /// The start of lifetimes that begin now. Equal to [`now`](Reader::now), or later if that clock
    /// is stopped.
    pub fn beginning(&self) -> UnixMillis {
        self.moment().beginning
    }

    /// Runs `work` without blocking the reclamation of memory. Needed for work that waits for
    /// readers to leave, such as a write to a full disk.
    pub fn interrupted<R>(&mut self, work: impl FnOnce() -> R) -> R {
        self.guard.unpinned(work)
    }

    /// Uses the current time from the next read on.
    pub fn refresh_time(&self) {
        self.moment.set(None);
    }

    /// Adds the records of `key` to the [`Misses`](crate::Misses) of this thread, unless they are in
    /// memory. May cost a system call.
    pub fn request(&self, key: &[u8]) {
        self.keyspace.contents().request(&self.keyspace.state, key, &self.guard);
    }

    /// Whether a plain set of `key` would now have to wait for the device. It need not if the old
    /// record is in memory, or if it can be read later. Notes no miss.
    pub fn set_needs_disk(&self, key: &[u8]) -> bool {
        let contents = self.keyspace.contents();
        let replicas = &self.keyspace.core().replicas;
        let wanted = (&*self.keyspace.state, contents.hash(key), key);
        super::previous::displaceable(contents, replicas, &self.guard, wanted).is_none()
            && super::previous::is_cold(contents, &self.guard, wanted)
    }

    /// Whether the record of `key` has at most `bytes`, and contains its value. Reads only its start.
    pub fn is_short(&self, key: &[u8], bytes: u64) -> bool {
        let contents = self.keyspace.contents();
        let mut is_short = false;
        let found = self.keyspace.state.index.find(&self.guard, contents.hash(key), key, |place| {
            let found = contents.match_key(place, key, &self.guard)?;
            is_short =
                found.is_some_and(|it| it.kind == crate::record::Kind::Set && it.length <= bytes);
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
            let searches = tree.view(&self.guard).search_together(keys);
            searches
                .iter()
                .filter_map(crate::ordered::Search::floor)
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
