//! Commits a transaction: checks that nothing it has read has changed, then appends its writes.

use std::cell::Cell;

use super::{Scan, Source, Transaction, Written, empty_if_dropped};
use crate::error::{Error, Result};
use crate::ids::ValueTag;
use crate::log::append::claim_of;
use crate::log::{Appender, Effect, Operation};
use crate::reclaim::pin;
use crate::store::contents::retry_if_file_gone;
use crate::store::core::Core;
use crate::store::newest::Newest;

impl Transaction {
    fn operations(&self, core: &Core) -> Vec<Operation<'_>> {
        let clock = &core.contents.segments.clock;
        let mut operations = Vec::new();
        for (&keyspace, writes) in &self.writes {
            operations.extend(writes.iter().map(|(key, written)| {
                let effect = match written {
                    Some(Written { value, expires_at }) => {
                        let expires_at = expires_at.map(|at| clock.at_time_of_day(at));
                        Effect::Set { value, tag: ValueTag::PLAIN, expires_at }
                    }
                    None => Effect::Remove,
                };
                Operation { keyspace, key, effect }
            }));
        }
        operations
    }

    /// Writes everything, unless something that was read has changed. Then returns how to read when
    /// the transaction is repeated. A full disk ends the snapshot; `disk_full` then has the cause.
    pub(super) fn commit(
        &self,
        core: &Core,
        disk_full: &mut Option<Error>,
    ) -> Result<Option<Source>> {
        if self.obstacle.is_some() {
            return Ok(self.obstacle);
        }
        let operations = self.operations(core);
        if operations.is_empty() {
            return match self.source {
                Source::Newest => self.confirm(core),
                // A snapshot is valid whatever has changed since, but writes in flight may be lost.
                Source::Snapshot if self.has_read_in_flight => {
                    core.committer.flush()?;
                    // After a panic of its leader, a commit has not synced them.
                    core.contents.segments.fence.check().map(|()| None)
                }
                Source::Snapshot => Ok(None),
            };
        }
        let refusal = Cell::new(None);
        let attempt = || {
            let outcome = self.try_to_commit(core, &operations);
            if let Err(error @ Error::DiskFull { .. }) = &outcome {
                refusal.set(Some(error.clone()));
            }
            outcome
        };
        let outcome = core.compactor.with_space(|| claim_of(&operations), attempt);
        *disk_full = refusal.take();
        if matches!(outcome, Ok(None)) {
            // Afterwards, as an earlier wait would cause conflicts.
            core.compactor.await_credit(|| claim_of(&operations));
        }
        outcome
    }

    fn try_to_commit(&self, core: &Core, operations: &[Operation<'_>]) -> Result<Option<Source>> {
        core.writer.check_operations(operations)?;
        let guard = pin();
        let seen = core.writer.look_up(&guard, operations)?;
        let appender = core.log_end.lock();
        // The store may have been closed while this thread waited.
        core.contents.check_open()?;
        if !self.is_valid(core, &appender)?.0 {
            return Ok(Some(self.source));
        }
        core.writer.write_looked_up(appender, operations, seen, guard).map(|_| None)
    }

    /// Ends a transaction that writes nothing. What it has read must be durable, and must have
    /// existed at one moment.
    fn confirm(&self, core: &Core) -> Result<Option<Source>> {
        let appender = core.log_end.lock();
        core.contents.check_open()?;
        let (is_valid, may_be_lost) = self.is_valid(core, &appender)?;
        if !is_valid {
            return Ok(Some(self.source));
        }
        if may_be_lost {
            core.committer.await_earlier(appender)?;
        }
        Ok(None)
    }

    /// Whether nothing that was read has changed, and whether any of it may still be lost.
    fn is_valid(&self, core: &Core, appender: &Appender) -> Result<(bool, bool)> {
        let newest = Newest::new(&core.contents, appender);
        let check = || {
            for ((keyspace, key), version) in &self.reads {
                let current = empty_if_dropped(newest.get(*keyspace, key))?;
                if current.map(|current| current.sequence) != *version {
                    return Ok(false);
                }
            }
            for Scan { keyspace, range } in &self.scans {
                let is_in_range = |key: &[u8]| range.contains(key);
                let [then, now] = [&self.in_flight, &appender.in_flight]
                    .map(|in_flight| in_flight.matching(keyspace.number(), is_in_range));
                if then != now || !self.snapshot.is_current(keyspace, range)? {
                    return Ok(false);
                }
            }
            // After a change of the wall clock, a time of day no longer says when an entry expires.
            let is_exact = core.contents.segments.clock.time_of_day_deviation() == self.deviation;
            Ok(self.first_expiry.get().is_none_or(|at| is_exact && !self.has_passed(Some(at))))
        };
        let is_valid = retry_if_file_gone(check)?;
        Ok((is_valid, newest.saw_in_flight()))
    }
}
