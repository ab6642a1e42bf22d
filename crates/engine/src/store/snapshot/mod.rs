//! Reads of all keyspaces at one moment.
//!
//! ```text
//!               begins: all indexes are locked for a moment       later
//!  ordered      the root of the tree is kept                      searched from that root
//!  hashed       from now on, the index notes former entries       newest entry, unless a former one
//!  segments     from now on, removed files are kept               read as before
//! ```
//!
//! Nothing is copied when a snapshot begins. Writers pay only while one exists: a note for each key
//! that they change first. See `index::history` and `snapshots`.

mod entries;
mod locations;
mod ordered;
#[cfg(feature = "server")]
pub mod scan;

use std::fmt;
use std::sync::Arc;

pub use self::entries::FormerEntries;
#[cfg(feature = "server")]
use super::reader::EntryRef;
use super::{Entry, Keyspace, Open};
use crate::error::{Error, Result};
use crate::ids::{KeyspaceNumber, Location, Sequence, UnixMillis};
use crate::index::{Former, Index};
use crate::keyspaces::catalog::KeyspaceKind;
use crate::keyspaces::key_index::{IndexLock, KeyIndex, find_in_order};
use crate::keyspaces::removed_ranges::Span;
use crate::keyspaces::{KeyspaceState, blind};
use crate::log::keys::LogKeys;
use crate::options::Maintenance;
use crate::ordered::KeptVersion;
use crate::reclaim::{Guard, pin};
use crate::record::Record;
use crate::store::contents::{Contents, retry_if_file_gone};
use crate::store::iterate::Iter;

/// All keyspaces of a store at one moment: a read transaction.
///
/// It has each batch and each transaction as a whole or not at all, and all writes that returned
/// before it began. Later writes, removals and expiries do not change it. It blocks no writer and no
/// reader, can be used by several threads, and clones refer to the same moment.
///
/// The store keeps old data for it, so drop it when it is no longer needed. If that exceeds the
/// limits [`snapshot_time`](crate::Options::snapshot_time),
/// [`snapshot_space`](crate::Options::snapshot_space) or
/// [`snapshot_memory`](crate::Options::snapshot_memory), or if the disk is full, the snapshot ends, and
/// its reads fail with [`Error::SnapshotEnded`]. The store is not closed before the snapshot is
/// dropped, unless [`close`](crate::KvStore::close) is called.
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
/// Reads have the errors of [`Keyspace::get`]. They also return [`Error::SnapshotEnded`] after the
/// end of the snapshot, and [`Error::OtherStore`] for a keyspace of another store.
#[derive(Clone)]
pub struct Snapshot(Arc<Begun>);

struct Begun {
    open: Arc<Open>,
    number: u64,
    /// Keys that had not expired then exist in the snapshot.
    now: UnixMillis,
    /// Sorted by number.
    keyspaces: Vec<FormerKeyspace>,
}

/// A keyspace as it was.
struct FormerKeyspace {
    state: Arc<KeyspaceState>,
    /// Without the keys whose entries were displaced.
    len: u64,
    /// Number of displaced entries that had been restored. `None` if no entry was displaced.
    restored: Option<u64>,
    version: FormerIndex,
}

enum FormerIndex {
    /// The number of the first change after the snapshot.
    Hashed(u64),
    Ordered(KeptVersion),
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshot").field("number", &self.0.number).finish_non_exhaustive()
    }
}

impl Snapshot {
    /// Begins a snapshot.
    ///
    /// # Errors
    /// [`Error::Closed`].
    pub(super) fn begin(open: &Arc<Open>) -> Result<Snapshot> {
        let contents = &open.core.contents;
        contents.check_open()?;
        // Begins before the indexes are read, so that no segment that they refer to is deleted.
        let snapshots = &contents.segments.snapshots;
        let number = snapshots.begin(contents.segments.disk.monotonic());
        let guard = pin();
        let locked = contents.keyspaces.lock_all(&guard);
        let former = |(state, lock): &(&Arc<KeyspaceState>, IndexLock<'_>)| FormerKeyspace {
            state: Arc::clone(state),
            len: state.index.len(),
            restored: state.index.exact_len().is_none().then(|| state.index.restored()),
            version: match (lock, &state.index) {
                (_, KeyIndex::Ordered(tree)) => FormerIndex::Ordered(tree.keep()),
                (IndexLock::Hashed(index), _) => {
                    FormerIndex::Hashed(index.begin_snapshot(number, &snapshots.limits))
                }
                (IndexLock::Ordered(_), KeyIndex::Hashed(_)) => unreachable!("it is of this index"),
            },
        };
        let keyspaces = locked.iter().map(former).collect();
        let now = contents.segments.clock.now();
        drop(locked);
        let open = Arc::clone(open);
        Ok(Snapshot(Arc::new(Begun { open, number, now, keyspaces })))
    }
}

impl Drop for Begun {
    fn drop(&mut self) {
        let contents = &self.open.core.contents;
        contents.segments.snapshots.end(self.number);
        for FormerKeyspace { state, version, .. } in &self.keyspaces {
            match (version, &state.index) {
                (FormerIndex::Ordered(kept), KeyIndex::Ordered(tree)) => tree.release(kept),
                (_, KeyIndex::Hashed(index)) => index.end_snapshot(self.number),
                (FormerIndex::Hashed(_), KeyIndex::Ordered(_)) => {}
            }
        }
        // Otherwise the maintenance thread does this, because it may take long.
        if self.open.core.options.maintenance != Maintenance::Background {
            contents.segments.delete_unneeded();
            contents.keyspaces.free_history();
        }
    }
}

/// Reads. Each takes a keyspace of the same store; a [`KvStore`](crate::KvStore) stands for its default keyspace. A
/// keyspace that was created later is empty.
impl Snapshot {
    /// The value of `key`, or `None`.
    pub fn get(&self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        self.read(keyspace, key.as_ref(), &mut |record| record.value.to_vec())
    }

    /// The value of `key` with its version and expiry time.
    pub fn get_entry(&self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Result<Option<Entry>> {
        self.read(keyspace, key.as_ref(), &mut |record| self.contents().entry(record))
    }

    /// Whether `key` has a value.
    pub fn contains(&self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Result<bool> {
        Ok(self.read(keyspace, key.as_ref(), &mut |_| ())?.is_some())
    }

    /// Number of keys. Includes keys that had expired, but were not removed yet.
    ///
    /// # Errors
    /// [`Error::OtherStore`]. Those of reads, if it reads records as [`Keyspace::len`] does.
    pub fn len(&self, keyspace: &Keyspace) -> Result<u64> {
        let Some(former) = self.find(keyspace)? else { return Ok(0) };
        let Some(before) = former.restored else { return Ok(former.len) };
        self.verify_displaced(former)?;
        // Nothing is displaced during a snapshot, so it has all keys that were restored since.
        let restored = former.state.index.restored() - before;
        self.check().map(|()| former.len + restored)
    }

    /// Whether there are no keys.
    pub fn is_empty(&self, keyspace: &Keyspace) -> Result<bool> {
        Ok(self.len(keyspace)? == 0)
    }

    /// Iterates over all keys: in their order if the keyspace is ordered.
    pub fn iter(&self, keyspace: &Keyspace) -> Iter {
        self.iter_prefix(keyspace, "")
    }

    /// Iterates over the keys that begin with `prefix`.
    pub fn iter_prefix(&self, keyspace: &Keyspace, prefix: impl AsRef<[u8]>) -> Iter {
        match keyspace.kind() {
            KeyspaceKind::Hashed => FormerEntries::new(self, keyspace, prefix.as_ref()).into(),
            KeyspaceKind::Ordered => keyspace.prefix(prefix).of_snapshot(self).into(),
        }
    }
}

/// For servers, which read without copies.
#[cfg(feature = "server")]
impl Snapshot {
    /// Passes the entry of `key` to `take`. `None` if the key had no value. `take` may be called twice; the
    /// last result is returned.
    pub fn read_entry<R>(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        mut take: impl FnMut(EntryRef<'_>) -> R,
    ) -> Result<Option<R>> {
        self.read(keyspace, key, &mut |record| take(EntryRef::of(record)))
    }

    /// As [`iter`](Snapshot::iter), but may skip keys of other
    /// [sections](crate::KvStore::index_sections), without reading them.
    pub fn iter_sections(&self, keyspace: &Keyspace, sections: std::ops::Range<u16>) -> Iter {
        match keyspace.kind() {
            KeyspaceKind::Hashed => FormerEntries::new(self, keyspace, b"").within(sections).into(),
            KeyspaceKind::Ordered => self.iter(keyspace),
        }
    }

    /// Whether the snapshot has exceeded its limits, so that its reads fail.
    pub fn has_ended(&self) -> bool {
        matches!(self.check(), Err(Error::SnapshotEnded))
    }
}

impl Snapshot {
    pub(super) fn contents(&self) -> &Contents {
        &self.0.open.core.contents
    }

    /// Fails if the data of the snapshot may be gone. Call this after reading, too.
    pub(super) fn check(&self) -> Result<()> {
        self.contents().check_open()?;
        let has_ended = self.contents().segments.snapshots.limits.has_ended(self.0.number);
        if has_ended { Err(Error::SnapshotEnded) } else { Ok(()) }
    }

    pub(super) fn is_expired(&self, expires_at: Option<UnixMillis>) -> bool {
        let clock = &self.contents().segments.clock;
        expires_at.is_some_and(|at| clock.has_passed(at, self.0.now))
    }

    pub(super) fn check_store(&self, keyspace: &Keyspace) -> Result<()> {
        let is_same = Arc::ptr_eq(&self.0.open, &keyspace.open);
        if is_same { Ok(()) } else { Err(Error::OtherStore) }
    }

    /// Ensures that the tables of an index have all keys.
    fn verify_displaced(&self, former: &FormerKeyspace) -> Result<()> {
        if former.restored.is_some() {
            self.check()?;
            blind::verify_keyspace(&self.contents().segments, &former.state)?;
        }
        Ok(())
    }

    /// The keyspace as it was. `None` if it did not exist.
    fn find(&self, keyspace: &Keyspace) -> Result<Option<&FormerKeyspace>> {
        self.check_store(keyspace)?;
        // The number may have belonged to another keyspace.
        let is_it = |former: &&FormerKeyspace| Arc::ptr_eq(&former.state, &keyspace.state);
        Ok(self.find_number(keyspace.number()).filter(is_it))
    }

    fn find_number(&self, number: KeyspaceNumber) -> Option<&FormerKeyspace> {
        let all = &self.0.keyspaces;
        let found = all.binary_search_by_key(&number, |former| former.state.number);
        found.ok().map(|place| &all[place])
    }

    /// The version of the value of `key`.
    pub(super) fn version(&self, number: KeyspaceNumber, key: &[u8]) -> Result<Option<Sequence>> {
        let Some(former) = self.find_number(number) else { return Ok(None) };
        self.read_former(former, key, &mut |record| record.sequence)
    }

    /// The entry at `location`, which was in flight when the snapshot began. `None` if it had expired.
    pub(super) fn entry_at(&self, location: Location) -> Result<Option<Entry>> {
        retry_if_file_gone(|| {
            let guard = pin();
            self.check()?;
            let read = self.read_at(location, &guard, &mut |record| self.contents().entry(record));
            self.check()?;
            read
        })
    }

    /// Whether the index still has the same entries in a range. In a hashed keyspace, any change
    /// counts.
    pub(super) fn is_current(&self, keyspace: &Keyspace, range: &Span) -> Result<bool> {
        let Some(former) = self.find(keyspace)? else { return Ok(keyspace.is_empty()) };
        let is_current = match (&former.version, &former.state.index) {
            (FormerIndex::Ordered(kept), KeyIndex::Ordered(tree)) => {
                let guard = pin();
                let keys = LogKeys { segments: &self.contents().segments, guard: &guard };
                let then = tree.view_of(kept, &guard);
                let now = tree.view(&guard);
                then.equals_in(&now, range.bounds(), &keys)
            }
            (FormerIndex::Hashed(start), KeyIndex::Hashed(index)) => {
                Ok(!index.has_changed_since(*start))
            }
            _ => Ok(false),
        };
        self.check()?;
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
        former: &FormerKeyspace,
        key: &[u8],
        take: &mut impl FnMut(&Record<'_>) -> R,
    ) -> Result<Option<R>> {
        retry_if_file_gone(|| {
            let guard = pin();
            self.check()?;
            let read = self.locate(former, key, &guard).and_then(|location| match location {
                Some(location) => self.read_at(location, &guard, take),
                None => Ok(None),
            });
            self.check()?;
            read
        })
    }

    /// The moment by which keys expire.
    pub(super) fn now(&self) -> UnixMillis {
        self.0.now
    }

    /// The record of `key` at the moment of the snapshot.
    fn locate(
        &self,
        former: &FormerKeyspace,
        key: &[u8],
        guard: &Guard,
    ) -> Result<Option<Location>> {
        let contents = self.contents();
        let is_of_key = |location| Ok(contents.match_key(location, key, guard)?.is_some());
        match (&former.version, &former.state.index) {
            (FormerIndex::Ordered(kept), KeyIndex::Ordered(tree)) => {
                find_in_order(&tree.view_of(kept, guard), key, is_of_key)
            }
            (FormerIndex::Hashed(start), KeyIndex::Hashed(index)) => {
                locate_hashed(contents, index, *start, key, guard, is_of_key)
            }
            _ => Ok(None),
        }
    }

    /// Passes the record at `location` to `take`. `None` if it had expired.
    fn read_at<R>(
        &self,
        location: Location,
        guard: &Guard,
        take: &mut impl FnMut(&Record<'_>) -> R,
    ) -> Result<Option<R>> {
        let contents = self.contents();
        let segment = contents.segment(location, guard);
        let read = segment.record(guard, location.offset(), |_, record| {
            let is_there = !self.is_expired(record.expires_at);
            is_there.then(|| contents.with_value(guard, record, take))
        })?;
        Ok(read.transpose()?.flatten())
    }
}

fn locate_hashed(
    contents: &Contents,
    index: &Index,
    mut start: u64,
    key: &[u8],
    guard: &Guard,
    is_of_key: impl Fn(Location) -> Result<bool>,
) -> Result<Option<Location>> {
    let hash = contents.hash(key);
    let now = index.find_key(guard, hash, key, &is_of_key);
    loop {
        match index.former(start, hash) {
            Former::Unchanged => return now,
            Former::Changed { entry, .. } if is_of_key(entry.record)? => {
                return Ok(entry.existed.then_some(entry.record));
            }
            Former::Changed { next, .. } => start = next,
            Former::Cleared(locations) => {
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
