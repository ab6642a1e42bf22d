//! Transactions: reads and writes over several keyspaces that take effect at one moment.
//!
//! ```text
//!  begin ─▶ run the closure ─▶ lock the appender ─▶ has anything changed that was read?
//!    ▲      reads are noted,                            │ no             │ yes
//!    │      writes are buffered                         ▼                │
//!    │                                        append, then group commit  │
//!    └───────────────────────────────────────────────────────────────────┘
//! ```
//!
//! Nothing is locked while the closure runs, until it is [repeated](retry) several times.
//! There are two ways to read:
//!
//! - *Newest*: the state after all batches that were appended when the transaction began, durable or
//!   not. So a repeated transaction does not wait for the sync of the write that was in its way.
//! - *Snapshot*: ranges need it, because the index lacks writes in flight. A repeated transaction
//!   copies the locations of these writes when it begins, and reads them before the snapshot. So it
//!   does not wait either, unless there are very many.

mod commit;
mod entries;
mod gaps;
mod overlay;
mod retry;
mod scan;

use std::collections::{BTreeMap, HashMap};
use std::convert::identity;

use self::commit::LogState;
pub use self::entries::TransactionEntries;
use self::overlay::{SharedOverlay, Write};
pub(super) use self::retry::run;
use crate::error::{Error, Result};
use crate::ids::{KeyspaceNumber, Sequence, UnixMillis};
use crate::keyspaces::removed_ranges::Span;
use crate::log::in_flight::{AllInFlight, InFlight};
use crate::record::Record;
use crate::store::iterate::Iter;
use crate::store::ordered::{KeyRange, Owned, Range};
use crate::store::snapshot::Snapshot;
use crate::store::turns::Turn;
use crate::store::{Entry, Keyspace, KvStore};

/// Maximum number of writes in flight that a transaction copies while the appender is locked.
const MOST_IN_FLIGHT: usize = 4096;

/// Reads and writes that take effect at one moment. Created by [`KvStore::transaction`].
///
/// Each method takes a keyspace of the same store; a [`KvStore`] stands for its default keyspace.
/// Reads return what the transaction has written itself.
///
/// # Errors
/// Reads have the errors of [`Keyspace::get`], and also [`Error::OtherStore`] and
/// [`Error::Conflict`]. Methods with a range need an ordered keyspace.
#[derive(Debug)]
pub struct Transaction {
    snapshot: Snapshot,
    /// The writes that were in flight when the snapshot began, if the transaction reads them with it.
    in_flight: AllInFlight,
    has_read_in_flight: bool,
    source: Source,
    /// The newest write that it may read.
    last: Sequence,
    /// The versions of the keys that were read.
    reads: HashMap<(KeyspaceNumber, Vec<u8>), Option<Sequence>>,
    /// The state of the log when it began, if it has a turn.
    log_state: Option<LogState>,
    /// Whether the run before has failed in the same state of the log, so only because keys expired.
    ignores_expiry: bool,
    /// The state of the log at `last`, if it reads the newest state, and the snapshot may lack a part.
    newer_than_snapshot: Option<LogState>,
    /// The difference between the expiry clock and the time of day when it began.
    deviation: i64,
    overlays: BTreeMap<KeyspaceNumber, SharedOverlay>,
    /// Whether the closure has returned an error, so that nothing is written.
    has_failed: bool,
    /// How to repeat the transaction, if a read has failed because of a newer write.
    obstacle: Option<Source>,
}

/// Which state a transaction reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Newest,
    Snapshot,
}

/// Begins a snapshot. Also returns the writes that it lacks, unless there are many: then it waits for them.
fn snapshot_with_in_flight(store: &KvStore) -> Result<(Snapshot, AllInFlight)> {
    let appender = store.core().log_end.lock();
    if appender.in_flight.len() <= MOST_IN_FLIGHT {
        return Ok((store.snapshot()?, appender.in_flight.clone()));
    }
    drop(appender);
    store.flush()?;
    Ok((store.snapshot()?, AllInFlight::default()))
}

/// A keyspace that was dropped has no keys.
fn empty_if_dropped<T>(found: Result<Option<T>>) -> Result<Option<T>> {
    match found {
        Err(Error::NoKeyspace { .. }) => Ok(None),
        found => found,
    }
}

/// Reads and writes.
impl Transaction {
    /// The value of `key`, or `None`.
    pub fn get(&mut self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        self.snapshot.check_store(keyspace)?;
        let number = keyspace.number();
        let key = key.as_ref();
        if let Some(overlay) = self.overlays.get(&number) {
            match overlay.lock().get(key) {
                Some(Write::Set { value, .. }) => return Ok(Some(value.clone())),
                Some(Write::Remove) => return Ok(None),
                Some(Write::InFlight(_)) | None => {}
            }
        }
        let found = match self.source {
            Source::Newest => self.read_newest(keyspace, key)?,
            Source::Snapshot => {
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

    /// Whether `key` has a value.
    pub fn contains(&mut self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Result<bool> {
        Ok(self.get(keyspace, key)?.is_some())
    }

    /// Iterates over the keys in a range of an [ordered](Keyspace::ordered) keyspace, from either end.
    /// A write by others is a conflict only between an end and the last key that was read from there.
    ///
    /// # Errors
    /// Also [`Error::WrongKind`].
    pub fn range(
        &mut self,
        keyspace: &Keyspace,
        range: impl KeyRange,
    ) -> Result<TransactionEntries<Range>> {
        keyspace.tree()?;
        let range = Span::new(range.bounds());
        let stored = self.snapshot.range(keyspace, range.bounds());
        self.scan(keyspace, range, stored, identity)
    }

    /// Iterates over the keys that begin with `prefix`, as they are now; in order if the keyspace is
    /// ordered. Conflicts are as for a [`range`](Transaction::range). In a hashed keyspace, each write is one.
    pub fn iter_prefix(
        &mut self,
        keyspace: &Keyspace,
        prefix: impl AsRef<[u8]>,
    ) -> Result<TransactionEntries> {
        let range = Span::new(Owned::of_prefix(prefix.as_ref()).bounds());
        let stored = self.snapshot.iter_prefix(keyspace, prefix);
        self.scan(keyspace, range, stored, Iter::from)
    }

    /// Sets the value of `key`. It does not expire.
    ///
    /// # Errors
    /// [`Error::OtherStore`].
    pub fn set(
        &mut self,
        keyspace: &Keyspace,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<()> {
        let value = value.as_ref().to_vec();
        self.write(keyspace, key.as_ref(), Write::Set { value, expires_at: None })
    }

    /// Sets the value of `key` until `expires_at`, a time of day.
    ///
    /// # Errors
    /// [`Error::OtherStore`].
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
            Write::Remove
        } else {
            Write::Set { value, expires_at }
        };
        self.write(keyspace, key.as_ref(), write)
    }

    /// Removes `key`, whether or not it has a value.
    ///
    /// # Errors
    /// [`Error::OtherStore`].
    pub fn remove(&mut self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Result<()> {
        self.write(keyspace, key.as_ref(), Write::Remove)
    }

    /// Removes all keys in a range of an [ordered](Keyspace::ordered) keyspace, as they are now. Returns
    /// their number. A write by others to any key in the range is a conflict.
    ///
    /// It writes a record for each key, so [`Keyspace::remove_range`] is faster for many keys.
    pub fn remove_range(&mut self, keyspace: &Keyspace, range: impl KeyRange) -> Result<u64> {
        keyspace.tree()?;
        let range = Span::new(range.bounds());
        let stored = self.snapshot.range(keyspace, range.bounds()).without_values();
        let mut removed = 0;
        for entry in self.scan(keyspace, range, stored, Range::without_values)? {
            self.write(keyspace, &entry?.0, Write::Remove)?;
            removed += 1;
        }
        Ok(removed)
    }
}

impl Transaction {
    fn begin(store: &KvStore, source: Source, turn: Option<&Turn<'_>>) -> Result<Transaction> {
        let segments = &store.contents().segments;
        let first_unapplied = segments.applied();
        let deviation = segments.clock.time_of_day_deviation();
        let mut log_state = None;
        let (snapshot, in_flight) = match source {
            Source::Newest => (store.snapshot()?, AllInFlight::default()),
            // Copies any number of writes in flight: their commit may call a writer that waits for the turn.
            Source::Snapshot if turn.is_some() => {
                let appender = store.core().log_end.lock();
                log_state = Some(LogState::of(&appender));
                (store.snapshot()?, appender.in_flight.clone())
            }
            Source::Snapshot => snapshot_with_in_flight(store)?,
        };
        // Read afterwards, so it includes all that the snapshot has.
        let mut last = segments.last_sequence();
        let mut newer_than_snapshot = None;
        if source == Source::Newest && last >= first_unapplied {
            let appender = store.core().log_end.lock();
            (last, newer_than_snapshot) = (segments.last_sequence(), Some(LogState::of(&appender)));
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

    /// Has the transaction repeated, with reads from `source`.
    fn conflict<T>(&mut self, source: Source) -> Result<T> {
        self.obstacle = Some(source);
        Err(Error::Conflict)
    }

    fn write(&mut self, keyspace: &Keyspace, key: &[u8], write: Write) -> Result<()> {
        self.snapshot.check_store(keyspace)?;
        self.overlay(keyspace).lock().write(key, write);
        Ok(())
    }

    /// The version and value of `key` after all writes up to `last`.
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
            Some(_) => empty_if_dropped(core.writer.read_newest(number, key, copy))?,
            // So the index has all writes to the key up to `last`.
            None => core.contents.read(&keyspace.state, key, copy)?,
        };
        let removal = in_flight.filter(|newest| newest.location.is_none());
        let is_newer = match (&found, removal) {
            (Some((version, _)), _) => *version > self.last,
            (None, Some(removal)) => removal.sequence > self.last,
            // It has expired, or was removed since. A write in flight may have expired, too.
            (None, None) if self.snapshot.contains(keyspace, key)? => {
                return self.conflict(Source::Snapshot);
            }
            (None, None) => {
                // A key that was in flight at the start leaves no trace if it was removed since.
                let has_changed = |then| then != LogState::of(&core.log_end.lock());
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

    /// Reads the snapshot from now on. It is a conflict if earlier reads differ from the snapshot.
    fn switch_to_snapshot(&mut self) -> Result<()> {
        for ((number, key), version) in &self.reads {
            if self.snapshot.version(*number, key)? != *version {
                return self.conflict(Source::Snapshot);
            }
        }
        self.source = Source::Snapshot;
        Ok(())
    }

    /// The entry that a write in flight gives its key.
    fn read_in_flight(&mut self, effect: InFlight) -> Result<Option<Entry>> {
        self.has_read_in_flight = true;
        effect.location.map_or(Ok(None), |location| self.snapshot.entry_at(location))
    }

    fn has_passed(&self, time_of_day: Option<UnixMillis>) -> bool {
        let contents = self.snapshot.contents();
        contents.is_expired(time_of_day.map(|at| contents.segments.clock.at_time_of_day(at)))
    }

    /// Notes that a range is read. `stored` has its entries in the snapshot.
    fn scan<I>(
        &mut self,
        keyspace: &Keyspace,
        range: Span,
        stored: I,
        convert: fn(Range) -> I,
    ) -> Result<TransactionEntries<I>> {
        self.snapshot.check_store(keyspace)?;
        if self.source == Source::Newest {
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
