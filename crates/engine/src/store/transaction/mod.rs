//! Serializable transactions across keyspaces, using optimistic concurrency control.
//!
//! A transaction records what it reads and buffers what it writes. To commit, it locks the
//! appender, validates its reads, and appends its writes as one batch. If validation fails, it runs
//! again.
//!
//! ```text
//!  begin ─▶ run the closure ─▶ lock the appender ─▶ has the read set changed?
//!    ▲      reads are tracked,                          │ no             │ yes
//!    │      writes are buffered                         ▼                │
//!    │                                        append, then group commit  │
//!    └───────────────────────────────────────────────────────────────────┘
//! ```
//!
//! No lock is held while the closure runs, unless it has already been [retried](retry) several
//! times. A transaction reads in one of two modes:
//!
//! - *Newest* reads the state after all batches that had been appended when the transaction began,
//!   whether or not they are durable. A retry therefore does not have to wait for the conflicting
//!   write to be synced.
//! - *Snapshot* is required for range reads, because in-flight writes are not in the index. A retry
//!   copies the locations of those writes when it begins and overlays them on the snapshot, so it
//!   does not have to wait either, unless there are very many of them.

mod commit;
mod entries;
mod gaps;
mod overlay;
mod retry;
mod scan;
pub(super) mod turns;

use std::collections::{BTreeMap, HashMap};
use std::convert::identity;

use self::commit::LogFingerprint;
pub use self::entries::TransactionEntries;
use self::overlay::{OverlayWrite, SharedOverlay};
pub(super) use self::retry::run;
use crate::error::{Error, Result};
use crate::ids::{KeyspaceNumber, Sequence, UnixMillis};
use crate::keyspaces::removed_ranges::KeySpan;
use crate::log::in_flight::{InFlightWrite, InFlightWrites};
use crate::record::Record;
use crate::store::ordered::{KeyRange, OwnedKeyRange, Range};
use crate::store::read::iterate::Iter;
use crate::store::snapshot::Snapshot;
use crate::store::transaction::turns::ExclusiveWriteGuard;
use crate::store::{Entry, Keyspace, KvStore};

/// Maximum number of in-flight writes that a transaction copies while holding the appender lock.
const MAX_IN_FLIGHT: usize = 4096;

/// A group of reads and writes that take effect atomically. Created by [`KvStore::transaction`].
///
/// Each method takes a keyspace of the same store, or a [`KvStore`] for its default keyspace. Reads
/// see the transaction's own earlier writes.
///
/// # Errors
/// Reads can fail like [`Keyspace::get`], and also with [`Error::OtherStore`] or
/// [`Error::Conflict`]. Methods that take a range require an ordered keyspace.
#[derive(Debug)]
pub struct Transaction {
    snapshot: Snapshot,
    /// The writes that were in flight when the snapshot was taken, if the transaction overlays them
    /// on the snapshot.
    in_flight: InFlightWrites,
    has_read_in_flight: bool,
    source: ReadMode,
    /// The sequence number of the newest write that is visible to the transaction.
    last: Sequence,
    /// The read set: the version observed for each key, or `None` if the key was absent.
    reads: HashMap<(KeyspaceNumber, Vec<u8>), Option<Sequence>>,
    /// The state of the log when this attempt began, if it has exclusive write access.
    log_state: Option<LogFingerprint>,
    /// Whether expired keys are ignored when checking for conflicts. This is set if the previous
    /// attempt conflicted even though nothing was written, which only key expiry can cause.
    ignores_expiry: bool,
    /// A fingerprint of the log as of sequence number `last`. It is set only if the transaction
    /// reads the latest data instead of its snapshot, and the latest data may contain writes that
    /// are not in the snapshot.
    newer_than_snapshot: Option<LogFingerprint>,
    /// The offset between the expiry clock and the wall clock when the transaction began.
    deviation: i64,
    overlays: BTreeMap<KeyspaceNumber, SharedOverlay>,
    /// Whether the closure has returned an error, so that nothing is written.
    has_failed: bool,
    /// The read mode in which to retry, set when a read has conflicted with a newer write.
    obstacle: Option<ReadMode>,
}

/// Whether a transaction reads the newest state or a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadMode {
    Newest,
    Snapshot,
}

/// Takes a snapshot and returns it together with a copy of the in-flight writes, which the snapshot
/// does not include. If there are too many writes to copy, waits for them to be applied instead.
fn snapshot_with_in_flight(store: &KvStore) -> Result<(Snapshot, InFlightWrites)> {
    let appender = store.core().log_end.lock();
    if appender.in_flight.len() <= MAX_IN_FLIGHT {
        return Ok((store.snapshot()?, appender.in_flight.clone()));
    }
    drop(appender);
    store.flush()?;
    Ok((store.snapshot()?, InFlightWrites::default()))
}

/// Treats a lookup in a dropped keyspace as finding no key.
fn empty_if_dropped<T>(found: Result<Option<T>>) -> Result<Option<T>> {
    match found {
        Err(Error::NoKeyspace { .. }) => Ok(None),
        found => found,
    }
}

/// Methods for reading and writing keys within a transaction.
impl Transaction {
    /// Returns the value of `key` as seen by this transaction, or `None` if the key does not exist.
    pub fn get(&mut self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        self.snapshot.check_same_store(keyspace)?;
        let number = keyspace.number();
        let key = key.as_ref();
        if let Some(overlay) = self.overlays.get(&number) {
            match overlay.lock().get(key) {
                Some(OverlayWrite::Set { value, .. }) => return Ok(Some(value.clone())),
                Some(OverlayWrite::Remove) => return Ok(None),
                Some(OverlayWrite::InFlight(_)) | None => {}
            }
        }
        let found = match self.source {
            ReadMode::Newest => self.read_newest(keyspace, key)?,
            ReadMode::Snapshot => {
                let entry = match self.in_flight.get(number, key) {
                    Some(effect) => self.read_in_flight(effect)?,
                    None => self.snapshot.get_entry(keyspace, key)?,
                };
                entry.map(|entry| (entry.version, entry.value))
            }
        };
        let version = found.as_ref().map(|(version, _)| *version);
        let known = self.reads.entry((number, key.to_vec())).or_insert(version);
        if *known != version {
            return self.conflict(self.source);
        }
        Ok(found.map(|(_, value)| value))
    }

    /// Returns whether `key` exists, as seen by this transaction.
    pub fn contains(&mut self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Result<bool> {
        Ok(self.get(keyspace, key)?.is_some())
    }

    /// Returns a double-ended iterator over a range of an [ordered](Keyspace::ordered) keyspace. A
    /// concurrent write conflicts only if it falls in the part of the range that has actually been
    /// read from either end.
    ///
    /// # Errors
    /// In addition to the usual read errors, returns [`Error::WrongKind`] for a hashed keyspace.
    pub fn range(
        &mut self,
        keyspace: &Keyspace,
        range: impl KeyRange,
    ) -> Result<TransactionEntries<Range>> {
        keyspace.tree()?;
        let range = KeySpan::new(range.bounds());
        let stored = self.snapshot.range(keyspace, range.bounds());
        self.scan(keyspace, range, stored, identity)
    }

    /// Iterates over the keys that begin with `prefix` as of this call, in key order if the
    /// keyspace is ordered. Conflicts are detected as for [`range`](Transaction::range), except
    /// that in a hashed keyspace any concurrent write is a conflict.
    pub fn iter_prefix(
        &mut self,
        keyspace: &Keyspace,
        prefix: impl AsRef<[u8]>,
    ) -> Result<TransactionEntries> {
        let range = KeySpan::new(OwnedKeyRange::from_prefix(prefix.as_ref()).bounds());
        let stored = self.snapshot.iter_prefix(keyspace, prefix);
        self.scan(keyspace, range, stored, Iter::from)
    }

    /// Sets the value of `key`, with no expiry time.
    ///
    /// # Errors
    /// Returns [`Error::OtherStore`] if the keyspace belongs to another store.
    pub fn set(
        &mut self,
        keyspace: &Keyspace,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<()> {
        let value = value.as_ref().to_vec();
        self.write(keyspace, key.as_ref(), OverlayWrite::Set { value, expires_at: None })
    }

    /// Sets the value of `key` and makes it expire at the wall-clock time `expires_at`.
    ///
    /// # Errors
    /// Returns [`Error::OtherStore`] if the keyspace belongs to another store.
    pub fn set_expiring(
        &mut self,
        keyspace: &Keyspace,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        expires_at: impl Into<UnixMillis>,
    ) -> Result<()> {
        let value = value.as_ref().to_vec();
        let expires_at = Some(expires_at.into());
        let write = if self.has_passed(expires_at) {
            OverlayWrite::Remove
        } else {
            OverlayWrite::Set { value, expires_at }
        };
        self.write(keyspace, key.as_ref(), write)
    }

    /// Removes `key`. It is not an error if the key does not exist.
    ///
    /// # Errors
    /// Returns [`Error::OtherStore`] if the keyspace belongs to another store.
    pub fn remove(&mut self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Result<()> {
        self.write(keyspace, key.as_ref(), OverlayWrite::Remove)
    }

    /// Removes all keys that are currently in a range of an [ordered](Keyspace::ordered) keyspace,
    /// and returns how many there were. A concurrent write to any key in the range is a conflict.
    ///
    /// This writes one tombstone per key, so [`Keyspace::remove_range`] is faster for large ranges.
    pub fn remove_range(&mut self, keyspace: &Keyspace, range: impl KeyRange) -> Result<u64> {
        keyspace.tree()?;
        let range = KeySpan::new(range.bounds());
        let stored = self.snapshot.range(keyspace, range.bounds()).without_values();
        let mut removed = 0;
        for entry in self.scan(keyspace, range, stored, Range::without_values)? {
            self.write(keyspace, &entry?.0, OverlayWrite::Remove)?;
            removed += 1;
        }
        Ok(removed)
    }
}

impl Transaction {
    fn begin(
        store: &KvStore,
        source: ReadMode,
        turn: Option<&ExclusiveWriteGuard<'_>>,
    ) -> Result<Transaction> {
        let segments = &store.contents().segments;
        let first_unapplied = segments.applied_sequence();
        let deviation = segments.clock.wall_time_offset();
        let mut log_state = None;
        let (snapshot, in_flight) = match source {
            ReadMode::Newest => (store.snapshot()?, InFlightWrites::default()),
            // Copy the in-flight writes instead of waiting for them, which could deadlock: their
            // completion callbacks may start another write, and that write would block until this
            // transaction ends.
            ReadMode::Snapshot if turn.is_some() => {
                let appender = store.core().log_end.lock();
                log_state = Some(LogFingerprint::from_appender(&appender));
                (store.snapshot()?, appender.in_flight.clone())
            }
            ReadMode::Snapshot => snapshot_with_in_flight(store)?,
        };
        // Read the sequence number after taking the snapshot, so that it covers everything in the
        // snapshot.
        let mut last = segments.last_sequence();
        let mut newer_than_snapshot = None;
        if source == ReadMode::Newest && last >= first_unapplied {
            let appender = store.core().log_end.lock();
            (last, newer_than_snapshot) =
                (segments.last_sequence(), Some(LogFingerprint::from_appender(&appender)));
        }
        Ok(Transaction {
            snapshot,
            in_flight,
            has_read_in_flight: false,
            source,
            last,
            reads: HashMap::new(),
            log_state,
            ignores_expiry: false,
            newer_than_snapshot,
            deviation,
            overlays: BTreeMap::new(),
            has_failed: false,
            obstacle: None,
        })
    }

    /// Fails the current attempt with a conflict, and arranges for the retry to read from `source`.
    fn conflict<T>(&mut self, source: ReadMode) -> Result<T> {
        self.obstacle = Some(source);
        Err(Error::Conflict)
    }

    fn write(&mut self, keyspace: &Keyspace, key: &[u8], write: OverlayWrite) -> Result<()> {
        self.snapshot.check_same_store(keyspace)?;
        self.overlay(keyspace).lock().write(key, write);
        Ok(())
    }

    /// Returns the version and value that `key` has after all writes up to `last`.
    fn read_newest(
        &mut self,
        keyspace: &Keyspace,
        key: &[u8],
    ) -> Result<Option<(Sequence, Vec<u8>)>> {
        let core = keyspace.core();
        let number = keyspace.number();
        let in_flight = core.log_end.lock().in_flight.get(number, key);
        let copy = |record: &Record<'_>| (record.sequence, record.value.to_vec());
        let found = match in_flight {
            Some(_) => empty_if_dropped(core.writer.read_newest_record(number, key, copy))?,
            // No write to the key is in flight, so the index includes all of its writes up to
            // `last`.
            None => core.contents.read(&keyspace.state, key, copy)?,
        };
        let removal = in_flight.filter(|newest| newest.location.is_none());
        let is_newer = match (&found, removal) {
            (Some((version, _)), _) => *version > self.last,
            (None, Some(removal)) => removal.sequence > self.last,
            // The key is in the snapshot but is now missing: it has expired or been removed, or an
            // in-flight write to it has expired.
            (None, None) if self.snapshot.contains(keyspace, key)? => {
                return self.conflict(ReadMode::Snapshot);
            }
            (None, None) => {
                // A write to the key may have been in flight when the transaction began, and the
                // key may have been removed since then. We cannot detect that directly, so fall
                // back to the snapshot if the log has changed at all.
                let has_changed =
                    |then| then != LogFingerprint::from_appender(&core.log_end.lock());
                if self.newer_than_snapshot.is_some_and(has_changed) {
                    self.switch_to_snapshot()?;
                }
                false
            }
        };
        if is_newer {
            return self.conflict(self.source);
        }
        Ok(found)
    }

    /// Switches the transaction to reading from its snapshot. Fails with a conflict if any earlier
    /// read disagrees with the snapshot.
    fn switch_to_snapshot(&mut self) -> Result<()> {
        for ((number, key), version) in &self.reads {
            if self.snapshot.version(*number, key)? != *version {
                return self.conflict(ReadMode::Snapshot);
            }
        }
        self.source = ReadMode::Snapshot;
        Ok(())
    }

    /// Returns the entry written by an in-flight write, or `None` if it is a removal or has
    /// expired.
    fn read_in_flight(&mut self, effect: InFlightWrite) -> Result<Option<Entry>> {
        self.has_read_in_flight = true;
        effect.location.map_or(Ok(None), |location| self.snapshot.entry_at(location))
    }

    fn has_passed(&self, wall_time: Option<UnixMillis>) -> bool {
        let contents = self.snapshot.contents();
        contents.is_expired(wall_time.map(|at| contents.segments.clock.to_expiry_time(at)))
    }

    /// Adds `range` to the read set and returns an iterator over it. `stored` must yield the
    /// range's entries in the snapshot.
    fn scan<I>(
        &mut self,
        keyspace: &Keyspace,
        range: KeySpan,
        stored: I,
        convert: fn(Range) -> I,
    ) -> Result<TransactionEntries<I>> {
        self.snapshot.check_same_store(keyspace)?;
        if self.source == ReadMode::Newest {
            self.switch_to_snapshot()?;
        }
        let overlay = self.overlay(keyspace).clone();
        let scan = overlay.lock().begin_scan(range, &self.in_flight);
        Ok(TransactionEntries::new(overlay, self.snapshot.clone(), scan, stored, convert))
    }

    fn overlay(&mut self, keyspace: &Keyspace) -> &SharedOverlay {
        self.overlays.entry(keyspace.number()).or_insert_with(|| SharedOverlay::new(keyspace))
    }
}
