//! Consistent point-in-time snapshots of all keyspaces.
//!
//! Taking a snapshot briefly locks all indexes but copies no data. An ordered index is
//! copy-on-write, so it only has to retain its current root. A hash index is updated in place, so
//! it starts recording the previous entry of each key that changes. Segment files are retained even
//! if compaction removes them.
//!
//! ```text
//!                  when the snapshot is taken      when it is read
//!  ordered index   retain the current root         search from that root
//!  hash index      start saving replaced entries   use the saved entry, or else the current one
//!  segments        start retaining removed files   read as usual
//! ```
//!
//! Writers incur extra cost only while a snapshot exists: one history entry for the first change to
//! each key. See `index::history` and `snapshots`.

mod entries;
mod locations;
mod ordered;
#[cfg(feature = "server")]
pub mod scan;

use std::fmt;
use std::sync::Arc;

pub use self::entries::HashedSnapshotIter;
use super::{Entry, Keyspace, Open};
use crate::error::{Error, Result};
use crate::ids::{KeyspaceNumber, Location, Sequence, UnixMillis};
use crate::index::{HistoryLookup, Index};
use crate::keyspaces::catalog::KeyspaceKind;
use crate::keyspaces::key_index::{IndexLock, KeyIndex, find_in_ordered_index};
use crate::keyspaces::removed_ranges::KeySpan;
use crate::keyspaces::{KeyspaceState, blind};
use crate::log::keys::LogKeyReader;
use crate::options::Maintenance;
use crate::ordered::RetainedVersion;
use crate::reclaim::{Guard, pin};
use crate::record::Record;
use crate::store::contents::{StoreContents, retry_if_file_missing};
use crate::store::read::iterate::Iter;
#[cfg(feature = "server")]
use crate::store::read::reader::EntryRef;

/// A read-only transaction: a consistent point-in-time view of all keyspaces in a store.
///
/// A snapshot includes every write that returned before it was taken, and includes each batch or
/// transaction either completely or not at all. Later writes, removals and expirations do not
/// affect it. It blocks neither readers nor writers and can be shared between threads. Clones refer
/// to the same snapshot.
///
/// The store retains old data for a snapshot, so drop it as soon as it is no longer needed. If it
/// exceeds [`snapshot_time`](crate::Options::snapshot_time),
/// [`snapshot_space`](crate::Options::snapshot_space) or
/// [`snapshot_memory`](crate::Options::snapshot_memory), or if the disk is full, the snapshot is
/// invalidated and its reads fail with [`Error::SnapshotEnded`]. A snapshot keeps the store open,
/// unless [`close`](crate::KvStore::close) is called explicitly.
///
/// ```
/// # use aryavarth::{Keyspace, KvStore};
/// # let directory = tempfile::tempdir().unwrap();
/// # let store = KvStore::open(directory.path())?;
/// let events = store.keyspace("events", Keyspace::ordered())?;
/// events.set("2026-12-20", "started")?;
/// store.set("last", "2026-12-20")?;
///
/// let snapshot = store.snapshot()?;
/// store.remove("last")?;
/// events.set("2026-12-21", "ended")?;
///
/// assert_eq!(snapshot.get(&store, "last")?.as_deref(), Some(&b"2026-12-20"[..]));
/// assert_eq!(snapshot.len(&events)?, 1);
/// for event in snapshot.range(&events, "2026-12-20"..) {
///     println!("{:?}", event?);
/// }
/// # Ok::<(), aryavarth::Error>(())
/// ```
///
/// # Errors
/// Reads can fail like [`Keyspace::get`]. They also return [`Error::SnapshotEnded`] once the
/// snapshot has been invalidated, and [`Error::OtherStore`] for a keyspace of another store.
#[derive(Clone)]
pub struct Snapshot(Arc<SnapshotState>);

struct SnapshotState {
    open: Arc<Open>,
    number: u64,
    /// The time at which the snapshot was taken. Keys that had not expired by then remain visible.
    now: UnixMillis,
    /// The state of each keyspace when the snapshot was taken, sorted by keyspace number.
    keyspaces: Vec<KeyspaceSnapshot>,
}

/// The state of one keyspace when a snapshot was taken.
struct KeyspaceSnapshot {
    state: Arc<KeyspaceState>,
    /// The number of keys in the snapshot. A key is not counted if its index entry was displaced by
    /// a write to another key with the same hash.
    len: u64,
    /// The index's count of entries restored after hash collisions, as of the snapshot. It is
    /// `None` if no entries were waiting to be checked for collisions, in which case `len` is
    /// exact.
    restored: Option<u64>,
    version: IndexSnapshot,
}

enum IndexSnapshot {
    /// A position in the hash index's change history. It identifies the first change made after the
    /// snapshot was taken.
    Hashed(u64),
    Ordered(RetainedVersion),
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshot").field("number", &self.0.number).finish_non_exhaustive()
    }
}

impl Snapshot {
    /// Takes a snapshot of all keyspaces.
    ///
    /// # Errors
    /// Returns [`Error::Closed`] if the store is closed.
    pub(super) fn begin(store: &Arc<Open>) -> Result<Snapshot> {
        let contents = &store.core.contents;
        contents.check_open()?;
        // Register the snapshot before reading the indexes, so that no segment they refer to can be
        // deleted.
        let snapshots = &contents.segments.snapshots;
        let number = snapshots.register_snapshot(contents.segments.disk.monotonic());
        let guard = pin();
        let locked = contents.keyspaces.lock_all(&guard);
        let former = |(state, lock): &(&Arc<KeyspaceState>, IndexLock<'_>)| KeyspaceSnapshot {
            state: Arc::clone(state),
            len: state.index.len(),
            restored: state.index.exact_len().is_none().then(|| state.index.restored_entry_count()),
            version: match (lock, &state.index) {
                (_, KeyIndex::Ordered(tree)) => {
                    IndexSnapshot::Ordered(tree.retain_current_version())
                }
                (IndexLock::Hashed(index), _) => {
                    IndexSnapshot::Hashed(index.begin_snapshot(number, &snapshots.limits))
                }
                (IndexLock::Ordered(_), KeyIndex::Hashed(_)) => unreachable!("it is of this index"),
            },
        };
        let keyspaces = locked.iter().map(former).collect();
        let now = contents.segments.clock.now();
        drop(locked);
        let store = Arc::clone(store);
        Ok(Snapshot(Arc::new(SnapshotState { open: store, number, now, keyspaces })))
    }
}

impl Drop for SnapshotState {
    fn drop(&mut self) {
        let contents = &self.open.core.contents;
        contents.segments.snapshots.unregister(self.number);
        for KeyspaceSnapshot { state, version, .. } in &self.keyspaces {
            match (version, &state.index) {
                (IndexSnapshot::Ordered(kept), KeyIndex::Ordered(tree)) => tree.release(kept),
                (_, KeyIndex::Hashed(index)) => index.end_snapshot(self.number),
                (IndexSnapshot::Hashed(_), KeyIndex::Ordered(_)) => {}
            }
        }
        // Cleanup can be slow, so leave it to the maintenance thread if there is one.
        if self.open.core.options.maintenance != Maintenance::Background {
            contents.segments.delete_retired_segment_files();
            contents.keyspaces.prune_history();
        }
    }
}

/// Read operations. Each takes a keyspace of the same store, or a [`KvStore`](crate::KvStore) for
/// its default keyspace. A keyspace created after the snapshot appears empty.
impl Snapshot {
    /// Returns the value of `key` in this snapshot, or `None` if the key did not exist.
    pub fn get(&self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        self.read(keyspace, key.as_ref(), &mut |record| record.value.to_vec())
    }

    /// Returns the value of `key` in this snapshot, together with its version and expiry time.
    pub fn get_entry(&self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Result<Option<Entry>> {
        self.read(keyspace, key.as_ref(), &mut |record| {
            self.contents().copy_record_to_entry(record)
        })
    }

    /// Returns whether `key` exists in this snapshot.
    pub fn contains(&self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Result<bool> {
        Ok(self.read(keyspace, key.as_ref(), &mut |_| ())?.is_some())
    }

    /// Returns the number of keys in `keyspace`, including those that had expired but had not been
    /// removed yet.
    ///
    /// # Errors
    /// Returns [`Error::OtherStore`] for a keyspace of another store. Like [`Keyspace::len`], this
    /// may have to read records, in which case it can fail like any read.
    pub fn len(&self, keyspace: &Keyspace) -> Result<u64> {
        let Some(former) = self.find(keyspace)? else { return Ok(0) };
        let Some(before) = former.restored else { return Ok(former.len) };
        self.verify_displaced(former)?;
        // Also count the keys whose index entries were displaced by a hash collision and have since
        // been restored. All of them belong to this snapshot, because writes do not displace
        // entries while a snapshot exists.
        let restored = former.state.index.restored_entry_count() - before;
        self.check_still_valid().map(|()| former.len + restored)
    }

    /// Returns whether `keyspace` has no keys in this snapshot.
    pub fn is_empty(&self, keyspace: &Keyspace) -> Result<bool> {
        Ok(self.len(keyspace)? == 0)
    }

    /// Iterates over all entries of `keyspace`, in key order if the keyspace is ordered.
    pub fn iter(&self, keyspace: &Keyspace) -> Iter {
        self.iter_prefix(keyspace, "")
    }

    /// Iterates over the keys that begin with `prefix`.
    pub fn iter_prefix(&self, keyspace: &Keyspace, prefix: impl AsRef<[u8]>) -> Iter {
        match keyspace.kind() {
            KeyspaceKind::Hashed => HashedSnapshotIter::new(self, keyspace, prefix.as_ref()).into(),
            KeyspaceKind::Ordered => keyspace.prefix(prefix).in_snapshot(self).into(),
        }
    }
}

/// Additional operations for servers, such as zero-copy reads.
#[cfg(feature = "server")]
impl Snapshot {
    /// Calls `take` with the entry for `key`, or returns `None` if the key did not exist. `take`
    /// may be called twice, in which case the last result is returned.
    pub fn read_entry<R>(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        mut take: impl FnMut(EntryRef<'_>) -> R,
    ) -> Result<Option<R>> {
        self.read(keyspace, key, &mut |record| take(EntryRef::from_record(record)))
    }

    /// Iterates like [`iter`](Snapshot::iter), but may skip keys outside the given
    /// [sections](crate::KvStore::enable_section_index) without reading them.
    pub fn iter_sections(&self, keyspace: &Keyspace, sections: std::ops::Range<u16>) -> Iter {
        match keyspace.kind() {
            KeyspaceKind::Hashed => {
                HashedSnapshotIter::new(self, keyspace, b"").restrict_to_sections(sections).into()
            }
            KeyspaceKind::Ordered => self.iter(keyspace),
        }
    }

    /// Returns whether the snapshot has been invalidated for exceeding its limits, so that its
    /// reads fail.
    pub fn is_invalidated(&self) -> bool {
        matches!(self.check_still_valid(), Err(Error::SnapshotEnded))
    }
}

impl Snapshot {
    pub(super) fn contents(&self) -> &StoreContents {
        &self.0.open.core.contents
    }

    /// Fails if the snapshot's data may have been discarded. Call this both before and after
    /// reading.
    pub(super) fn check_still_valid(&self) -> Result<()> {
        self.contents().check_open()?;
        let has_ended = self.contents().segments.snapshots.limits.is_invalidated(self.0.number);
        if has_ended { Err(Error::SnapshotEnded) } else { Ok(()) }
    }

    pub(super) fn is_expired(&self, expires_at: Option<UnixMillis>) -> bool {
        let clock = &self.contents().segments.clock;
        expires_at.is_some_and(|at| clock.has_passed(at, self.0.now))
    }

    pub(super) fn check_same_store(&self, keyspace: &Keyspace) -> Result<()> {
        let is_same = Arc::ptr_eq(&self.0.open, &keyspace.open);
        if is_same { Ok(()) } else { Err(Error::OtherStore) }
    }

    /// Restores any index entries that were replaced by writes of colliding keys, so that the hash
    /// tables contain every key.
    fn verify_displaced(&self, former: &KeyspaceSnapshot) -> Result<()> {
        if former.restored.is_some() {
            self.check_still_valid()?;
            blind::verify_keyspace_blind_writes(&self.contents().segments, &former.state)?;
        }
        Ok(())
    }

    /// Returns the snapshot's state for `keyspace`, or `None` if the keyspace did not exist yet.
    fn find(&self, keyspace: &Keyspace) -> Result<Option<&KeyspaceSnapshot>> {
        self.check_same_store(keyspace)?;
        // Also check that it is the same keyspace object, because the keyspace number may have been
        // reused since the snapshot was taken.
        let is_it = |former: &&KeyspaceSnapshot| Arc::ptr_eq(&former.state, &keyspace.state);
        Ok(self.find_number(keyspace.number()).filter(is_it))
    }

    fn find_number(&self, number: KeyspaceNumber) -> Option<&KeyspaceSnapshot> {
        let all = &self.0.keyspaces;
        let found = all.binary_search_by_key(&number, |former| former.state.number);
        found.ok().map(|place| &all[place])
    }

    /// Returns the version that `key` has in this snapshot.
    pub(super) fn version(&self, keyspace: KeyspaceNumber, key: &[u8]) -> Result<Option<Sequence>> {
        let Some(former) = self.find_number(keyspace) else { return Ok(None) };
        self.read_former(former, key, &mut |record| record.sequence)
    }

    /// Reads the entry at `location`, whose write was in flight when the snapshot was taken.
    /// Returns `None` if it had expired.
    pub(super) fn entry_at(&self, location: Location) -> Result<Option<Entry>> {
        retry_if_file_missing(|| {
            let guard = pin();
            self.check_still_valid()?;
            let read = self.read_at(location, &guard, &mut |record| {
                self.contents().copy_record_to_entry(record)
            });
            self.check_still_valid()?;
            read
        })
    }

    /// Returns whether the index entries in `range` are unchanged since the snapshot. In a hashed
    /// keyspace, a change to any key counts.
    pub(super) fn is_range_unchanged(&self, keyspace: &Keyspace, range: &KeySpan) -> Result<bool> {
        let Some(former) = self.find(keyspace)? else { return Ok(keyspace.is_empty()) };
        let is_current = match (&former.version, &former.state.index) {
            (IndexSnapshot::Ordered(kept), KeyIndex::Ordered(tree)) => {
                let guard = pin();
                let keys = LogKeyReader { segments: &self.contents().segments, guard: &guard };
                let then = tree.view_retained_version(kept, &guard);
                let now = tree.view(&guard);
                then.equals_in_range(&now, range.bounds(), &keys)
            }
            (IndexSnapshot::Hashed(start), KeyIndex::Hashed(index)) => {
                Ok(!index.has_changed_since(*start))
            }
            _ => Ok(false),
        };
        self.check_still_valid()?;
        is_current
    }

    fn read<R>(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        take: &mut impl FnMut(&Record<'_>) -> R,
    ) -> Result<Option<R>> {
        let Some(former) = self.find(keyspace)? else { return Ok(None) };
        self.read_former(former, key, take)
    }

    fn read_former<R>(
        &self,
        former: &KeyspaceSnapshot,
        key: &[u8],
        take: &mut impl FnMut(&Record<'_>) -> R,
    ) -> Result<Option<R>> {
        retry_if_file_missing(|| {
            let guard = pin();
            self.check_still_valid()?;
            let read = self.locate(former, key, &guard).and_then(|location| match location {
                Some(location) => self.read_at(location, &guard, take),
                None => Ok(None),
            });
            self.check_still_valid()?;
            read
        })
    }

    /// Returns the timestamp at which this snapshot evaluates expiry.
    pub(super) fn now(&self) -> UnixMillis {
        self.0.now
    }

    /// Returns the location of the record that `key` had when the snapshot was taken.
    fn locate(
        &self,
        former: &KeyspaceSnapshot,
        key: &[u8],
        guard: &Guard,
    ) -> Result<Option<Location>> {
        let contents = self.contents();
        let is_of_key =
            |location| Ok(contents.metadata_if_key_matches(location, key, guard)?.is_some());
        match (&former.version, &former.state.index) {
            (IndexSnapshot::Ordered(kept), KeyIndex::Ordered(tree)) => {
                find_in_ordered_index(&tree.view_retained_version(kept, guard), key, is_of_key)
            }
            (IndexSnapshot::Hashed(start), KeyIndex::Hashed(index)) => {
                locate_hashed(contents, index, *start, key, guard, is_of_key)
            }
            _ => Ok(None),
        }
    }

    /// Calls `take` with the record at `location`. Returns `None` if it had expired when the
    /// snapshot was taken.
    fn read_at<R>(
        &self,
        location: Location,
        guard: &Guard,
        take: &mut impl FnMut(&Record<'_>) -> R,
    ) -> Result<Option<R>> {
        let contents = self.contents();
        let segment = contents.segment(location, guard);
        let read = segment.with_record(guard, location.offset(), |_, record| {
            let is_there = !self.is_expired(record.expires_at);
            is_there.then(|| contents.with_value(guard, record, take))
        })?;
        Ok(read.transpose()?.flatten())
    }
}

fn locate_hashed(
    contents: &StoreContents,
    index: &Index,
    mut start: u64,
    key: &[u8],
    guard: &Guard,
    is_of_key: impl Fn(Location) -> Result<bool>,
) -> Result<Option<Location>> {
    let hash = contents.hash(key);
    let now = index.find_key(guard, hash, key, &is_of_key);
    loop {
        match index.lookup_at_snapshot(start, hash) {
            HistoryLookup::Unchanged => return now,
            HistoryLookup::Changed { entry, .. } if is_of_key(entry.record)? => {
                return Ok(entry.existed.then_some(entry.record));
            }
            HistoryLookup::Changed { next, .. } => start = next,
            HistoryLookup::Cleared(locations) => {
                for location in locations {
                    if is_of_key(location)? {
                        return Ok(Some(location));
                    }
                }
                return Ok(None);
            }
        }
    }
}
