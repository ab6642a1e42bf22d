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
//! Nothing is locked while the closure runs. There are two ways to read:
//!
//! - *Newest*: the state after all batches that were appended when the transaction began, durable or
//!   not. So a repeated transaction does not wait for the sync of the write that was in its way.
//! - *Snapshot*: ranges need it, because the index lacks writes in flight. A repeated transaction
//!   copies the locations of these writes when it begins, and reads them before the snapshot. So it
//!   does not wait either, unless there are very many.

mod commit;
mod entries;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

pub use self::entries::TransactionEntries;
use self::entries::{FirstExpiry, Newer};
use crate::error::{Error, Result};
use crate::ids::{KeyspaceNumber, Sequence, UnixMillis};
use crate::log::in_flight::{AllInFlight, InFlight};
use crate::store::ordered::{KeyRange, Owned, Range};
use crate::store::snapshot::Snapshot;
use crate::store::{Entry, Keyspace, KvStore};

/// How often a transaction is repeated. One gets there if its closure writes through the store, or if
/// what it reads changes during each run.
const MOST_RUNS: u32 = 10_000;
/// How often a transaction is repeated because its snapshot has ended. If one snapshot needs too much
/// memory, all end.
const MOST_ENDED_SNAPSHOTS: u32 = 8;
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
    scans: Vec<Scan>,
    first_expiry: Arc<FirstExpiry>,
    /// The difference between the expiry clock and the time of day when it began.
    deviation: i64,
    writes: BTreeMap<KeyspaceNumber, Writes>,
    /// How to repeat the transaction, if a read has failed because of a newer write.
    obstacle: Option<Source>,
}

/// The last write to each key. `None` removes it.
type Writes = BTreeMap<Vec<u8>, Option<Written>>;

#[derive(Clone, Debug)]
struct Written {
    value: Vec<u8>,
    expires_at: Option<UnixMillis>,
}

/// Which state a transaction reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Newest,
    Snapshot,
}

/// Keys that were read together.
#[derive(Debug)]
struct Scan {
    keyspace: Keyspace,
    range: Owned,
}

/// Runs `run` until no other write is in its way. See [`KvStore::transaction`].
pub(super) fn run<T, E: From<Error>>(
    store: &KvStore,
    mut run: impl FnMut(&mut Transaction) -> std::result::Result<T, E>,
) -> std::result::Result<T, E> {
    let (mut source, mut ended) = (Source::Newest, 0);
    for _ in 0..MOST_RUNS {
        let mut transaction = Transaction::begin(store, source)?;
        let outcome = run(&mut transaction);
        if outcome.is_err() {
            transaction.writes.clear();
        }
        // A read may have failed because the snapshot has ended.
        let needs_snapshot = outcome.is_err() || transaction.source == Source::Snapshot;
        let checked = if needs_snapshot { transaction.snapshot.check() } else { Ok(()) };
        let mut disk_full = None;
        match checked.and_then(|()| transaction.commit(store.core(), &mut disk_full)) {
            Ok(None) => return outcome,
            Ok(Some(next)) => source = next,
            Err(Error::SnapshotEnded) if ended < MOST_ENDED_SNAPSHOTS => {
                ended += 1;
                drop(transaction);
                // Until this memory is free, the next write would end the next snapshot, too.
                store.contents().keyspaces.free_history();
            }
            Err(Error::SnapshotEnded) => {
                return Err(disk_full.unwrap_or(Error::SnapshotEnded).into());
            }
            Err(error) => return Err(error.into()),
        }
    }
    Err(Error::Conflict.into())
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
        let (number, key) = (keyspace.number(), key.as_ref());
        if let Some(written) = self.writes.get(&number).and_then(|writes| writes.get(key)) {
            return Ok(written.as_ref().map(|written| written.value.clone()));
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
    /// A write by others to any key in the range is a conflict, also if not all keys are read.
    ///
    /// # Errors
    /// Also [`Error::WrongKind`].
    pub fn range(
        &mut self,
        keyspace: &Keyspace,
        range: impl KeyRange,
    ) -> Result<TransactionEntries<Range>> {
        keyspace.tree()?;
        let range = Owned::new(range);
        let stored = self.snapshot.range(keyspace, range.bounds());
        self.scan(keyspace, range, stored)
    }

    /// Iterates over the keys that begin with `prefix`, as they are now; in order if the keyspace is
    /// ordered. A write by others to such a key is a conflict. In a hashed keyspace, each write is.
    pub fn iter_prefix(
        &mut self,
        keyspace: &Keyspace,
        prefix: impl AsRef<[u8]>,
    ) -> Result<TransactionEntries> {
        let range = Owned::of_prefix(prefix.as_ref());
        let stored = self.snapshot.iter_prefix(keyspace, prefix);
        self.scan(keyspace, range, stored)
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
        self.write(keyspace, key.as_ref(), Some(Written { value, expires_at: None }))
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
        let (value, expires_at) = (value.as_ref().to_vec(), Some(expires_at.into()));
        let written = (!self.has_passed(expires_at)).then_some(Written { value, expires_at });
        self.write(keyspace, key.as_ref(), written)
    }

    /// Removes `key`, whether or not it has a value.
    ///
    /// # Errors
    /// [`Error::OtherStore`].
    pub fn remove(&mut self, keyspace: &Keyspace, key: impl AsRef<[u8]>) -> Result<()> {
        self.write(keyspace, key.as_ref(), None)
    }

    /// Removes all keys in a range of an [ordered](Keyspace::ordered) keyspace, as they are now. Returns
    /// their number. A write by others to any key in the range is a conflict.
    ///
    /// It writes a record for each key, so [`Keyspace::remove_range`] is faster for many keys.
    pub fn remove_range(&mut self, keyspace: &Keyspace, range: impl KeyRange) -> Result<u64> {
        keyspace.tree()?;
        let range = Owned::new(range);
        let stored = self.snapshot.range(keyspace, range.bounds()).without_values();
        let mut removed = 0;
        for entry in self.scan(keyspace, range, stored)? {
            self.write(keyspace, &entry?.0, None)?;
            removed += 1;
        }
        Ok(removed)
    }
}

impl Transaction {
    fn begin(store: &KvStore, source: Source) -> Result<Transaction> {
        let deviation = store.contents().segments.clock.time_of_day_deviation();
        let (snapshot, in_flight) = match source {
            Source::Newest => (store.snapshot()?, AllInFlight::default()),
            Source::Snapshot => snapshot_with_in_flight(store)?,
        };
        // Read afterwards, so it includes all that the snapshot has.
        let last = store.contents().segments.last_sequence();
        Ok(Transaction {
            snapshot,
            in_flight,
            has_read_in_flight: false,
            source,
            last,
            reads: HashMap::new(),
            scans: Vec::new(),
            first_expiry: FirstExpiry::new(),
            deviation,
            writes: BTreeMap::new(),
            obstacle: None,
        })
    }

    /// Has the transaction repeated, with reads from `source`.
    fn conflict<T>(&mut self, source: Source) -> Result<T> {
        self.obstacle = Some(source);
        Err(Error::Conflict)
    }

    fn write(&mut self, keyspace: &Keyspace, key: &[u8], written: Option<Written>) -> Result<()> {
        self.snapshot.check_store(keyspace)?;
        self.writes.entry(keyspace.number()).or_default().insert(key.to_vec(), written);
        Ok(())
    }

    /// The version and value of `key` after all writes up to `last`.
    fn read_newest(
        &mut self,
        keyspace: &Keyspace,
        key: &[u8],
    ) -> Result<Option<(Sequence, Vec<u8>)>> {
        let (core, number) = (keyspace.core(), keyspace.number());
        let removal = core.log_end.lock().in_flight.get(number, key);
        let removal = removal.filter(|newest| newest.location.is_none());
        let found = empty_if_dropped(core.writer.newest_entry(&keyspace.state, key))?;
        let is_newer = match (&found, removal) {
            (Some(entry), _) => entry.version > self.last,
            (None, Some(removal)) => removal.sequence > self.last,
            // It has expired, or was removed since. A write in flight may have expired, too.
            (None, None) if self.snapshot.contains(keyspace, key)? => {
                return self.conflict(Source::Snapshot);
            }
            (None, None) => false,
        };
        if is_newer {
            return self.conflict(self.source);
        }
        Ok(found.map(|entry| (entry.version, entry.value)))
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
        range: Owned,
        stored: I,
    ) -> Result<TransactionEntries<I>> {
        self.snapshot.check_store(keyspace)?;
        if self.source == Source::Newest {
            // What was read must be in the snapshot, too.
            for ((number, key), version) in &self.reads {
                if self.snapshot.version(*number, key)? != *version {
                    return self.conflict(Source::Snapshot);
                }
            }
            self.source = Source::Snapshot;
        }
        let newer = self.newer(keyspace.number(), &range)?;
        self.scans.push(Scan { keyspace: keyspace.clone(), range });
        Ok(TransactionEntries::new(stored, keyspace.kind(), newer, Arc::clone(&self.first_expiry)))
    }

    /// The writes in a range that the snapshot lacks.
    fn newer(&mut self, keyspace: KeyspaceNumber, range: &Owned) -> Result<Newer> {
        let in_flight = self.in_flight.matching(keyspace, |key| range.contains(key));
        let in_flight: Vec<_> = in_flight.into_iter().map(|(key, it)| (key.to_vec(), it)).collect();
        let mut newer = Newer::new();
        for (key, effect) in in_flight {
            let entry = self.read_in_flight(effect)?;
            newer.insert(key, entry.map(|entry| self.first_expiry.note(entry).1));
        }
        let writes = self.writes.get(&keyspace).into_iter().flatten();
        for (key, written) in writes.filter(|(key, _)| range.contains(key)) {
            newer.insert(key.clone(), written.as_ref().map(|it| it.value.clone()));
        }
        Ok(newer)
    }
}
