//! Writes that depend on the latest state of their keys, including writes that are still in flight.
//!
//! The decision and the append both happen under the appender lock, so no other write can come
//! between them.
//!
//! ```text
//!  lock ─▶ newest state of each key: in flight, or in the index ─▶ decide ─┬─▶ append ─▶ commit
//!                                                                          └─▶ wait until that
//!                                                                              state is durable
//! ```
//!
//! A decision not to write may be based on in-flight writes that a power failure could still lose.
//! It is therefore returned only once those writes are durable.

use std::cell::Cell;

use crate::error::{Error, Result};
use crate::ids::{KeyspaceNumber, Location, Sequence, UnixMillis};
use crate::keyspaces::KeyspaceState;
use crate::limits::LONG_VALUE;
use crate::log::append::space_claim_for_batch;
use crate::log::reserve::SpaceClaim;
use crate::log::segment::MatchedRecord;
use crate::log::{Appender, Operation};
use crate::reclaim::{Guard, pin};
use crate::record::{Record, RecordKind};
use crate::store::Entry;
use crate::store::contents::{StoreContents, retry_if_file_missing};
use crate::store::transaction::turns::ExclusiveWriteGuard;
use crate::store::write::BatchWriter;

/// The metadata of a key's newest value, which may still be in flight.
#[derive(Clone, Copy, Debug)]
pub struct CurrentValue {
    location: Location,
    pub sequence: Sequence,
    /// The value's expiry time on the store's expiry clock, if any.
    pub expires_at: Option<UnixMillis>,
    /// Whether the value is large enough that reading it may be slow.
    pub is_long: bool,
}

/// Whether a conditional write proceeds, as decided from the latest state of its keys.
pub enum WriteDecision<W, D> {
    /// The write proceeds. The field initially holds the operations to write, and holds the result
    /// once they have been written.
    Write(W),
    /// Nothing is written, and the contained value is returned to the caller.
    Decline(D),
}

/// A view of the latest state of all keys, including in-flight writes. It borrows the locked
/// appender, so no write can change that state while the view exists.
pub struct LatestState<'a> {
    contents: &'a StoreContents,
    appender: &'a Appender,
    guard: Guard,
    saw_in_flight: Cell<bool>,
}

impl<'a> LatestState<'a> {
    pub fn new(contents: &'a StoreContents, appender: &'a Appender) -> LatestState<'a> {
        LatestState { contents, appender, guard: pin(), saw_in_flight: Cell::new(false) }
    }

    /// Returns whether any lookup observed an in-flight write, which could still be lost.
    pub fn has_observed_in_flight_write(&self) -> bool {
        self.saw_in_flight.get()
    }

    /// Returns the newest value of `key`, or `None` if it is absent or has expired.
    ///
    /// # Errors
    /// Returns [`Error::Corrupt`] or [`Error::Io`] if the record cannot be read, or
    /// [`Error::NoKeyspace`] if the keyspace does not exist.
    pub fn get(&self, keyspace: KeyspaceNumber, key: &[u8]) -> Result<Option<CurrentValue>> {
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

    /// Returns the metadata of the record at `location` if it belongs to `key`. The checksum is
    /// verified before the record is treated as expired, because a flipped bit could otherwise make
    /// an existing key appear to be missing.
    fn match_key(&self, location: Location, key: &[u8]) -> Result<Option<MatchedRecord>> {
        match self.contents.metadata_if_key_matches(location, key, &self.guard)? {
            Some(found) if self.contents.is_expired(found.expires_at) => {
                let segment = self.contents.segment(location, &self.guard);
                segment.verified_metadata_if_key_matches(&self.guard, location.offset(), key)
            }
            found => Ok(found),
        }
    }

    fn unexpired(&self, location: Location, found: MatchedRecord) -> Option<CurrentValue> {
        let MatchedRecord { length, sequence, expires_at, kind } = found;
        // A `Deadline` record is short itself, but always points to a long value.
        let is_long = length >= LONG_VALUE as u64 || kind == RecordKind::Deadline;
        let current = CurrentValue { location, sequence, expires_at, is_long };
        (!self.contents.is_expired(expires_at)).then_some(current)
    }

    /// Calls `take` with the full record that `current` describes, including its value.
    ///
    /// # Errors
    /// Returns [`Error::Corrupt`] or [`Error::Io`] if the record cannot be read.
    pub fn read<R>(
        &self,
        current: CurrentValue,
        take: impl FnMut(&Record<'_>) -> R,
    ) -> Result<Option<R>> {
        read_current(self.contents, &self.guard, current, take)
    }
}

impl BatchWriter {
    /// Calls `decide` with the latest state of the store and writes the operations that it returns.
    /// By the time this method returns, the operations have been applied and are as durable as the
    /// store's options require. `decide` may be called again if an attempt wrote nothing.
    ///
    /// # Errors
    /// Fails like [`Keyspace::write`](crate::Keyspace::write), or with any error from `decide`.
    pub fn write_conditionally<'o, W: AsRef<[Operation<'o>]>, D>(
        &self,
        decide: impl Fn(&LatestState<'_>) -> Result<WriteDecision<W, D>>,
    ) -> Result<WriteDecision<Sequence, D>> {
        self.write_conditionally_exclusive(&mut None, decide)
    }

    /// Like [`write_conditionally`](BatchWriter::write_conditionally), but for a caller that may
    /// have exclusive write access. In that case, `exclusive_guard` holds the guard that blocks all
    /// other writers. The guard is released if the write proceeds.
    pub fn write_conditionally_exclusive<'o, W: AsRef<[Operation<'o>]>, D>(
        &self,
        exclusive_guard: &mut Option<ExclusiveWriteGuard<'_>>,
        decide: impl Fn(&LatestState<'_>) -> Result<WriteDecision<W, D>>,
    ) -> Result<WriteDecision<Sequence, D>> {
        if exclusive_guard.is_none() {
            self.turns.wait_for_admission()?;
        }
        let claim = Cell::new(SpaceClaim::Growth);
        let exclusive_guard = Cell::from_mut(exclusive_guard);
        let decide = |newest: &LatestState<'_>| -> Result<WriteDecision<W, D>> {
            let decision = decide(newest)?;
            if let WriteDecision::Write(operations) = &decision {
                claim.set(space_claim_for_batch(operations.as_ref()));
                exclusive_guard.set(None);
            }
            Ok(decision)
        };
        let decided = self
            .compactor
            .retry_if_disk_full(|| claim.get(), || self.try_write_conditionally(&decide))?;
        if matches!(decided, WriteDecision::Write(_)) {
            // Apply backpressure after the write rather than before it. Removals are exempt from
            // backpressure, and whether this write is a removal is not known until `decide` has
            // run.
            self.compactor.wait_for_write_credit(|| claim.get());
        }
        Ok(decided)
    }

    fn try_write_conditionally<'o, W: AsRef<[Operation<'o>]>, D>(
        &self,
        decide: &impl Fn(&LatestState<'_>) -> Result<WriteDecision<W, D>>,
    ) -> Result<WriteDecision<Sequence, D>> {
        let appender = self.log_end.lock();
        // Checked under the lock, because the store may have been closed while this thread waited.
        self.contents.check_open()?;
        self.contents.check_writable()?;
        let newest = LatestState::new(&self.contents, &appender);
        let decision = retry_if_file_missing(|| decide(&newest))?;
        let may_be_lost = newest.has_observed_in_flight_write();
        drop(newest);
        let outcome = match decision {
            WriteDecision::Write(operations) if !operations.as_ref().is_empty() => {
                let last = self.write_locked(appender, operations.as_ref())?;
                return Ok(WriteDecision::Write(last));
            }
            WriteDecision::Write(_) => WriteDecision::Write(self.contents.segments.last_sequence()),
            WriteDecision::Decline(answer) => WriteDecision::Decline(answer),
        };
        if may_be_lost {
            self.committer.wait_for_earlier_commits(appender)?;
        }
        Ok(outcome)
    }

    /// Writes `operation` if its key's newest value has the given version. Otherwise waits for the
    /// newer state to commit and returns `None`. A long value is compared with the current one
    /// before the appender is locked, to avoid blocking other writers.
    pub fn write_if_version_matches(
        &self,
        operation: Operation<'_>,
        version: Sequence,
    ) -> Result<Option<Sequence>> {
        let operations = [operation];
        self.with_write_admission(
            || space_claim_for_batch(&operations),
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
        let seen = self.look_up_previous_records(&guard, operations)?;
        let appender = self.log_end.lock();
        // The store may have been closed while this thread waited.
        self.contents.check_open()?;
        let newest = LatestState::new(&self.contents, &appender);
        let current = retry_if_file_missing(|| newest.get(keyspace, key))?;
        let may_be_lost = newest.has_observed_in_flight_write();
        drop(newest);
        if current.is_some_and(|current| current.sequence == version) {
            return self.write_with_lookup(appender, operations, seen, guard).map(Some);
        }
        drop((seen, guard));
        if may_be_lost {
            self.committer.wait_for_earlier_commits(appender)?;
        }
        Ok(None)
    }

    /// Returns the newest entry for `key`, which may not be durable yet.
    ///
    /// # Errors
    /// Fails like [`read`](StoreContents::read), or with [`Error::NoKeyspace`] if the keyspace does
    /// not exist.
    pub fn newest_entry(&self, keyspace: &KeyspaceState, key: &[u8]) -> Result<Option<Entry>> {
        // Load the record into memory first, so that the lookup under the appender lock does not
        // make writers wait for the disk.
        self.contents.read(keyspace, key, |_| ())?;
        self.read_newest_record(keyspace.number, key, |record| {
            self.contents.copy_record_to_entry(record)
        })
    }

    /// Calls `take` with the newest record for `key`, which may not be durable yet. The appender
    /// lock is not held while the value is read. Returns `None` if the key does not exist.
    ///
    /// # Errors
    /// Returns [`Error::Corrupt`] or [`Error::Io`] if the record cannot be read, or
    /// [`Error::NoKeyspace`] if the keyspace does not exist.
    pub fn read_newest_record<R>(
        &self,
        keyspace: KeyspaceNumber,
        key: &[u8],
        mut take: impl FnMut(&Record<'_>) -> R,
    ) -> Result<Option<R>> {
        retry_if_file_missing(|| {
            // Pinning keeps the record readable after the appender lock is released.
            let guard = pin();
            let appender = self.log_end.lock();
            let current = LatestState::new(&self.contents, &appender).get(keyspace, key)?;
            drop(appender);
            let Some(current) = current else { return Ok(None) };
            read_current(&self.contents, &guard, current, &mut take)
        })
    }
}

/// Calls `take` with the full record that `current` describes. `guard` must have been acquired
/// before `current` was looked up.
fn read_current<R>(
    contents: &StoreContents,
    guard: &Guard,
    current: CurrentValue,
    mut take: impl FnMut(&Record<'_>) -> R,
) -> Result<Option<R>> {
    let location = current.location;
    contents.segment(location, guard).with_record(guard, location.offset(), |_, record| {
        contents.with_value(guard, record, &mut take)
    })?
}
