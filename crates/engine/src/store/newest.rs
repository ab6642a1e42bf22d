//! Writes that depend on the newest state of keys. The decision and the append happen under the
//! lock of the appender, so no other write can intervene.
//!
//! ```text
//!  lock ─▶ newest state of each key: in flight, or in the index ─▶ decide ─┬─▶ append ─▶ commit
//!                                                                          └─▶ wait until that
//!                                                                              state is durable
//! ```
//!
//! A refusal is based on writes that may still be lost, for example in a power failure. So it is
//! returned only after these writes are durable.

use std::cell::Cell;

use crate::error::{Error, Result};
use crate::ids::{KeyspaceNumber, Location, Sequence, UnixMillis};
use crate::keyspaces::KeyspaceState;
use crate::limits::LONG_VALUE;
use crate::log::append::claim_of;
use crate::log::reserve::Claim;
use crate::log::segment::Found;
use crate::log::{Appender, Operation};
use crate::reclaim::{Guard, pin};
use crate::record::{Kind, Record};
use crate::store::Entry;
use crate::store::contents::{Contents, retry_if_file_gone};
use crate::store::turns::Turn;
use crate::store::write::BatchWriter;

/// The newest value of a key.
#[derive(Clone, Copy, Debug)]
pub struct Current {
    location: Location,
    pub sequence: Sequence,
    /// As a time of the expiry clock.
    pub expires_at: Option<UnixMillis>,
    /// Whether it may take long to read the value.
    pub is_long: bool,
}

/// What to do after the newest state was read, and the result of that.
pub enum Decision<W, D> {
    /// Write this.
    Write(W),
    /// Write nothing, and return this.
    Decline(D),
}

/// The newest state of all keys. No write can change it while this exists.
pub struct Newest<'a> {
    contents: &'a Contents,
    appender: &'a Appender,
    guard: Guard,
    saw_in_flight: Cell<bool>,
}

impl<'a> Newest<'a> {
    pub fn new(contents: &'a Contents, appender: &'a Appender) -> Newest<'a> {
        Newest { contents, appender, guard: pin(), saw_in_flight: Cell::new(false) }
    }

    /// Whether a state that was read is not yet applied, and may still be lost.
    pub fn saw_in_flight(&self) -> bool {
        self.saw_in_flight.get()
    }

    /// The newest value of `key`, unless it has expired.
    ///
    /// # Errors
    /// [`Error::Corrupt`], [`Error::Io`], [`Error::NoKeyspace`].
    pub fn get(&self, keyspace: KeyspaceNumber, key: &[u8]) -> Result<Option<Current>> {
        if let Some(in_flight) = self.appender.in_flight.get(keyspace, key) {
            self.saw_in_flight.set(true);
            let Some(location) = in_flight.location else { return Ok(None) };
            let found = self.match_key(location, key)?;
            return Ok(found.and_then(|found| self.unexpired(location, found)));
        }
        let mut current = None;
        let keyspace = self.contents.keyspace(keyspace, &self.guard)?;
        keyspace.index.find(&self.guard, self.contents.hash(key), key, |location| {
            let found = self.match_key(location, key)?;
            current = found.and_then(|found| self.unexpired(location, found));
            Ok::<_, Error>(found.is_some())
        })?;
        Ok(current)
    }

    /// The record at `location` if it belongs to `key`. Before it is treated as expired, its
    /// checksum is checked. Otherwise a flipped bit could make an existing key appear missing.
    fn match_key(&self, location: Location, key: &[u8]) -> Result<Option<Found>> {
        match self.contents.match_key(location, key, &self.guard)? {
            Some(found) if self.contents.is_expired(found.expires_at) => {
                let segment = self.contents.segment(location, &self.guard);
                segment.match_key_proven(&self.guard, location.offset(), key)
            }
            found => Ok(found),
        }
    }

    fn unexpired(&self, location: Location, found: Found) -> Option<Current> {
        let Found { length, sequence, expires_at, kind } = found;
        // A record that contains only a deadline refers to the record of a long value.
        let is_long = length >= LONG_VALUE as u64 || kind == Kind::Deadline;
        let current = Current { location, sequence, expires_at, is_long };
        (!self.contents.is_expired(expires_at)).then_some(current)
    }

    /// Passes the record of `current` with its value to `take`.
    ///
    /// # Errors
    /// [`Error::Corrupt`], [`Error::Io`].
    pub fn read<R>(
        &self,
        current: Current,
        take: impl FnMut(&Record<'_>) -> R,
    ) -> Result<Option<R>> {
        read_current(self.contents, &self.guard, current, take)
    }
}

impl BatchWriter {
    /// Passes the newest state to `decide`, and writes the operations that it returns. On return
    /// they are applied, and as durable as the options require. `decide` may be called again if
    /// nothing was written.
    ///
    /// # Errors
    /// See [`Keyspace::write`](crate::Keyspace::write), and those of `decide`.
    pub fn write_decided<'o, W: AsRef<[Operation<'o>]>, D>(
        &self,
        decide: impl Fn(&Newest<'_>) -> Result<Decision<W, D>>,
    ) -> Result<Decision<Sequence, D>> {
        self.write_decided_in(&mut None, decide)
    }

    /// As [`write_decided`](BatchWriter::write_decided). The caller's turn ends if it writes.
    pub fn write_decided_in<'o, W: AsRef<[Operation<'o>]>, D>(
        &self,
        turn: &mut Option<Turn<'_>>,
        decide: impl Fn(&Newest<'_>) -> Result<Decision<W, D>>,
    ) -> Result<Decision<Sequence, D>> {
        if turn.is_none() {
            self.turns.admit()?;
        }
        let claim = Cell::new(Claim::Growth);
        let turn = Cell::from_mut(turn);
        let decide = |newest: &Newest<'_>| -> Result<Decision<W, D>> {
            let decision = decide(newest)?;
            if let Decision::Write(operations) = &decision {
                claim.set(claim_of(operations.as_ref()));
                turn.set(None);
            }
            Ok(decision)
        };
        let decided =
            self.compactor.with_space(|| claim.get(), || self.try_to_write_decided(&decide))?;
        if matches!(decided, Decision::Write(_)) {
            // Afterwards, as only the decision shows whether the write removes.
            self.compactor.await_credit(|| claim.get());
        }
        Ok(decided)
    }

    fn try_to_write_decided<'o, W: AsRef<[Operation<'o>]>, D>(
        &self,
        decide: &impl Fn(&Newest<'_>) -> Result<Decision<W, D>>,
    ) -> Result<Decision<Sequence, D>> {
        let appender = self.log_end.lock();
        // Checked under the lock, because the store may have been closed while this thread waited.
        self.contents.check_open()?;
        self.contents.check_writable()?;
        let newest = Newest::new(&self.contents, &appender);
        let decision = retry_if_file_gone(|| decide(&newest))?;
        let may_be_lost = newest.saw_in_flight();
        drop(newest);
        let outcome = match decision {
            Decision::Write(operations) if !operations.as_ref().is_empty() => {
                let last = self.write_locked(appender, operations.as_ref())?;
                return Ok(Decision::Write(last));
            }
            Decision::Write(_) => Decision::Write(self.contents.segments.last_sequence()),
            Decision::Decline(answer) => Decision::Decline(answer),
        };
        if may_be_lost {
            self.committer.await_earlier(appender)?;
        }
        Ok(outcome)
    }

    /// Writes `operation` if the newest value of its key has this version. Otherwise waits until
    /// the newer state is committed, and returns `None`. A long value is compared with the current
    /// one before the appender is locked, so that other writers need not wait.
    pub fn write_if_current(
        &self,
        operation: Operation<'_>,
        version: Sequence,
    ) -> Result<Option<Sequence>> {
        let operations = [operation];
        self.admitted(
            || claim_of(&operations),
            || self.try_to_write_if_current(&operations, version),
        )
    }

    fn try_to_write_if_current(
        &self,
        operations: &[Operation<'_>; 1],
        version: Sequence,
    ) -> Result<Option<Sequence>> {
        self.check_operations(operations)?;
        let [Operation { keyspace, key, .. }] = *operations;
        let guard = pin();
        let seen = self.look_up(&guard, operations)?;
        let appender = self.log_end.lock();
        // The store may have been closed while this thread waited.
        self.contents.check_open()?;
        let newest = Newest::new(&self.contents, &appender);
        let current = retry_if_file_gone(|| newest.get(keyspace, key))?;
        let may_be_lost = newest.saw_in_flight();
        drop(newest);
        if current.is_some_and(|current| current.sequence == version) {
            return self.write_looked_up(appender, operations, seen, guard).map(Some);
        }
        drop((seen, guard));
        if may_be_lost {
            self.committer.await_earlier(appender)?;
        }
        Ok(None)
    }

    /// The newest entry of `key`. It may not be durable yet.
    ///
    /// # Errors
    /// As [`read`](Contents::read), and [`Error::NoKeyspace`].
    pub fn newest_entry(&self, keyspace: &KeyspaceState, key: &[u8]) -> Result<Option<Entry>> {
        // Loads the record into memory, so that no writer waits for the device below.
        self.contents.read(keyspace, key, |_| ())?;
        self.read_newest(keyspace.number, key, |record| self.contents.entry(record))
    }

    /// Passes the newest record of `key` with its value to `take`, without holding the lock of the
    /// appender meanwhile. `None` if the key has no value. It may not be durable yet.
    ///
    /// # Errors
    /// [`Error::Corrupt`], [`Error::Io`], [`Error::NoKeyspace`].
    pub fn read_newest<R>(
        &self,
        keyspace: KeyspaceNumber,
        key: &[u8],
        mut take: impl FnMut(&Record<'_>) -> R,
    ) -> Result<Option<R>> {
        retry_if_file_gone(|| {
            // Keeps the record in place, so that it can be read without the lock.
            let guard = pin();
            let appender = self.log_end.lock();
            let current = Newest::new(&self.contents, &appender).get(keyspace, key)?;
            drop(appender);
            let Some(current) = current else { return Ok(None) };
            read_current(&self.contents, &guard, current, &mut take)
        })
    }
}

/// Passes the record of `current` with its value to `take`. `guard` must have been taken before
/// `current` was looked up.
fn read_current<R>(
    contents: &Contents,
    guard: &Guard,
    current: Current,
    mut take: impl FnMut(&Record<'_>) -> R,
) -> Result<Option<R>> {
    let location = current.location;
    contents.segment(location, guard).record(guard, location.offset(), |_, record| {
        contents.with_value(guard, record, &mut take)
    })?
}
