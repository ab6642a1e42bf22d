//! Appends writes to the log, after which [`apply`] applies them to the
//! index. If writes must be durable before they are acknowledged, a group commit syncs them between
//! these two steps.

pub mod apply;
pub mod batch;
pub mod comparison;
pub mod conditional;
pub mod deadline;
pub mod group_commit;
pub(super) mod index_capacity;
pub mod newest;
pub mod previous;
pub mod requirement;
pub mod submit;
pub mod superseded;
pub mod syncer;
pub mod two_step;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard};

use crate::compaction::Compactor;
use crate::error::{Error, Result};
use crate::expiry::Expirer;
use crate::ids::{KeyspaceNumber, Sequence};
use crate::log::append::{RecordPlacement, space_claim_for_batch};
use crate::log::commit::{CompletionNotifier, RecordIndexUpdate, UnsyncedBatch};
use crate::log::end::LogEnd;
use crate::log::in_flight::InFlightWrite;
use crate::log::reserve::SpaceClaim;
use crate::log::{Appender, Operation, Segment, WriteEffect};
use crate::options::Durability;
use crate::ordered::{LOOKUP_BATCH_SIZE, RecordContent};
use crate::reclaim::{Guard, pin};
use crate::record::RecordKind;
use crate::replicated::tables::Replicas;
use crate::store::contents::StoreContents;
use crate::store::transaction::turns::WriteAdmission;
use crate::store::write::deadline::{PendingLogOperation, ReusedValues};
use crate::store::write::group_commit::Committer;
use crate::store::write::previous::{LookupKey, PreviousRecord};
use crate::store::write::requirement::{RequirementCheckResult, Requirements};
use crate::store::write::syncer::Syncer;

/// The capacity to which the reusable buffer of changes is shrunk after a large batch.
const CHANGES_KEPT: usize = 8192;

/// Validates and appends batches, and then either applies them or hands them to the committer.
pub struct BatchWriter {
    pub(super) durability: Durability,
    pub(super) max_key_length: usize,
    pub(super) max_value_length: usize,
    pub(super) contents: Arc<StoreContents>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) expirer: Arc<Expirer>,
    pub(super) log_end: Arc<LogEnd>,
    pub(super) syncer: Arc<Syncer>,
    pub(super) committer: Arc<Committer>,
    /// The compactor, used to free space for removals when the disk is full.
    pub(super) compactor: Arc<Compactor>,
    pub(super) turns: WriteAdmission,
    /// Bytes of keys and values written by callers since the store was opened.
    pub user_bytes: AtomicU64,
}

/// The existing index entries for a batch's keys.
enum SeenKeys {
    One(PreviousRecord),
    Many(Vec<PreviousRecord>),
}

impl SeenKeys {
    fn get(&self, number: usize) -> PreviousRecord {
        match self {
            SeenKeys::One(seen) => *seen,
            SeenKeys::Many(seen) => seen[number],
        }
    }
}

/// The result of looking up a batch's keys before it is written.
pub(super) struct BatchLookup {
    keys: SeenKeys,
    /// The existing values that the batch points to, which must not move until it is applied.
    pub(super) values: ReusedValues,
    /// How much of the reserved disk space the batch may use.
    pub(super) claim: SpaceClaim,
}

impl BatchWriter {
    /// Runs `write` once no transaction has [exclusive write
    /// access](crate::store::transaction::turns). If the disk is full, frees space and retries.
    pub(super) fn with_write_admission<T>(
        &self,
        claim: impl FnOnce() -> SpaceClaim,
        write: impl FnMut() -> Result<T>,
    ) -> Result<T> {
        self.turns.wait_for_admission()?;
        self.compactor.retry_if_disk_full(claim, write)
    }

    /// Writes a batch, returning once it has been applied and is as durable as the options require.
    pub fn write(&self, operations: &[Operation<'_>]) -> Result<Sequence> {
        if !self.applies_after_sync() {
            let last = self.write_unsynced(operations, space_claim_for_batch(operations))?;
            return self.sync_if_asked().map(|()| last);
        }
        self.with_write_admission(
            || space_claim_for_batch(operations),
            || self.write_synced(operations),
        )
    }

    fn write_synced(&self, operations: &[Operation<'_>]) -> Result<Sequence> {
        self.check_operations(operations)?;
        let guard = pin();
        let seen = self.look_up_previous_records(&guard, operations)?;
        let mut appender = self.log_end.lock();
        drop(guard);
        let appended =
            self.append_pending(&mut appender, operations, seen, CompletionNotifier::Thread);
        let last = appended.map_err(|(error, _)| error)?;
        self.committer.wait_for_commit(appender).map(|()| last)
    }

    /// Appends a batch and applies it without waiting for the disk.
    pub fn write_unsynced(
        &self,
        operations: &[Operation<'_>],
        claim: SpaceClaim,
    ) -> Result<Sequence> {
        self.with_write_admission(|| claim, || self.try_to_write_unsynced(operations, claim))
    }

    fn try_to_write_unsynced(
        &self,
        operations: &[Operation<'_>],
        claim: SpaceClaim,
    ) -> Result<Sequence> {
        self.check_operations(operations)?;
        let guard = pin();
        let seen = BatchLookup { claim, ..self.look_up_previous_records(&guard, operations)? };
        let mut appender = self.log_end.lock();
        if !appender.in_flight.is_empty() {
            // Earlier writes are still waiting for a sync before being applied, so queue this one
            // after them to preserve the order.
            drop(guard);
            let appended =
                self.append_pending(&mut appender, operations, seen, CompletionNotifier::Thread);
            let last = appended.map_err(|(error, _)| error)?;
            return self.committer.wait_for_commit(appender).map(|()| last);
        }
        let last = self.append_and_apply(&mut appender, operations, seen, &guard)?;
        drop((appender, guard));
        self.syncer.run_post_write_maintenance();
        Ok(last)
    }

    /// Appends a batch and calls `done` once it is durable and applied. `done` runs on one of the
    /// store's threads, or on the calling thread if there is nothing to wait for.
    pub fn submit(
        &self,
        requirements: Requirements<'_>,
        operations: &[Operation<'_>],
        done: Box<dyn FnOnce(Result<Sequence>) + Send>,
    ) {
        if !self.applies_after_sync() {
            return done(self.write_if_requirements_met(requirements, operations));
        }
        let mut done = Some(done);
        let submitted = self.with_write_admission(
            || space_claim_for_batch(operations),
            || {
                self.check_operations(operations)
                    .and_then(|()| self.submit_once(requirements, operations, &mut done))
            },
        );
        if let (Err(error), Some(done)) = (submitted, done) {
            done(Err(error));
        }
    }

    /// Makes one attempt to submit a batch. If it fails before the batch is appended, the callback
    /// is left in `done`.
    fn submit_once(
        &self,
        requirements: Requirements<'_>,
        operations: &[Operation<'_>],
        done: &mut Option<Box<dyn FnOnce(Result<Sequence>) + Send>>,
    ) -> Result<()> {
        let seen = self.look_up_previous_records(&pin(), operations)?;
        let RequirementCheckResult { mut appender, answer, .. } =
            self.check_requirements(requirements, operations)?;
        let Some(call) = done.take() else { return Ok(()) };
        if let Some(answer) = answer {
            let call = Box::new(move |outcome: Result<Sequence>| call(outcome.and(answer)));
            appender
                .gathered
                .pending
                .push(UnsyncedBatch::without_changes(CompletionNotifier::Call(call)));
            self.committer.ensure_leader(appender);
            return Ok(());
        }
        match self.append_pending(&mut appender, operations, seen, CompletionNotifier::Call(call)) {
            Ok(_) => {
                self.committer.ensure_leader(appender);
                Ok(())
            }
            Err((error, CompletionNotifier::Call(call))) => {
                *done = Some(call);
                Err(error)
            }
            Err((error, CompletionNotifier::Thread)) => Err(error),
        }
    }

    /// Returns whether writes are applied to the index only after they have been synced.
    ///
    /// A replicated store applies its rare unreplicated writes immediately. This ensures that only
    /// replicated log entries can be in the log without being in the index.
    fn applies_after_sync(&self) -> bool {
        self.durability == Durability::Always && !self.replicas.is_in_use()
    }

    /// Syncs an applied write if it must be durable before it is acknowledged.
    fn sync_if_asked(&self) -> Result<()> {
        if self.durability == Durability::Always { self.syncer.sync() } else { Ok(()) }
    }

    /// Writes a batch using the caller's appender lock, which is then released.
    pub(super) fn write_locked(
        &self,
        appender: MutexGuard<'_, Appender>,
        operations: &[Operation<'_>],
    ) -> Result<Sequence> {
        self.check_operations(operations)?;
        let guard = pin();
        let seen = self.look_up_previous_records(&guard, operations)?;
        self.write_with_lookup(appender, operations, seen, guard)
    }

    /// Works like [`write_locked`](BatchWriter::write_locked) for a batch whose keys have already
    /// been looked up. `guard` must have been acquired before that lookup.
    pub(super) fn write_with_lookup(
        &self,
        mut appender: MutexGuard<'_, Appender>,
        operations: &[Operation<'_>],
        seen: BatchLookup,
        guard: Guard,
    ) -> Result<Sequence> {
        if !self.applies_after_sync() {
            let last = self.append_and_apply(&mut appender, operations, seen, &guard)?;
            drop((appender, guard));
            self.syncer.run_post_write_maintenance();
            return self.sync_if_asked().map(|()| last);
        }
        drop(guard);
        let appended =
            self.append_pending(&mut appender, operations, seen, CompletionNotifier::Thread);
        let last = appended.map_err(|(error, _)| error)?;
        self.committer.wait_for_commit(appender).map(|()| last)
    }

    pub fn check_operations(&self, operations: &[Operation<'_>]) -> Result<()> {
        self.contents.check_open()?;
        self.contents.check_writable()?;
        let check = |what, actual: usize, maximum: usize| {
            if actual <= maximum {
                return Ok(());
            }
            Err(Error::TooLarge {
                what,
                actual: actual as u64,
                minimum: 0,
                maximum: maximum as u64,
            })
        };
        for operation in operations {
            let longest = match operation.effect {
                WriteEffect::Set { value, .. } => {
                    check("value", value.len(), self.max_value_length)?;
                    self.max_key_length
                }
                WriteEffect::Remove => crate::limits::MAX_KEY_LENGTH,
            };
            check("key", operation.key.len(), longest)?;
        }
        self.check_keyspaces(operations)
    }

    /// Fails if any operation targets a keyspace that has been dropped.
    fn check_keyspaces(&self, operations: &[Operation<'_>]) -> Result<()> {
        let mut checked = KeyspaceNumber::DEFAULT;
        for operation in operations {
            if operation.keyspace != KeyspaceNumber::DEFAULT && operation.keyspace != checked {
                checked = operation.keyspace;
                self.contents.keyspace(operation.keyspace, &pin())?;
            }
        }
        Ok(())
    }

    /// Fails if corruption prevents the current record of one of the keys from being identified, in
    /// which case the operations could not be applied.
    pub fn check_keys_readable(&self, operations: &[Operation<'_>]) -> Result<()> {
        self.find_all(&pin(), operations).map(drop)
    }

    /// Looks up the keys' current records before the appender is locked. This detects corruption
    /// while the write can still be rejected, and warms the CPU cache. A `Set` may skip a record
    /// that is not in memory; see [`blind`](crate::keyspaces::blind).
    pub(super) fn look_up_previous_records(
        &self,
        guard: &Guard,
        operations: &[Operation<'_>],
    ) -> Result<BatchLookup> {
        let keys = self.find_all(guard, operations)?;
        let held = |(number, operation): (usize, &Operation<'_>)| {
            Some((number, self.hold_value_if_reusable(guard, operation, keys.get(number))?))
        };
        let values = operations.iter().enumerate().filter_map(held).collect();
        Ok(BatchLookup { keys, values, claim: space_claim_for_batch(operations) })
    }

    fn find_all(&self, guard: &Guard, operations: &[Operation<'_>]) -> Result<SeenKeys> {
        let contents = &*self.contents;
        let keyspace_of = |operation: &Operation<'_>| contents.keyspace(operation.keyspace, guard);
        let is_blind = |operation: &Operation<'_>, wanted: LookupKey<'_>| {
            matches!(operation.effect, WriteEffect::Set { .. })
                && previous::should_skip_read(contents, &self.replicas, guard, wanted)
        };
        if let [operation] = operations {
            let wanted = (keyspace_of(operation)?, contents.hash(operation.key), operation.key);
            if is_blind(operation, wanted) {
                return Ok(SeenKeys::One(PreviousRecord::without_lookup(wanted.1)));
            }
            return previous::find(contents, guard, wanted).map(SeenKeys::One);
        }
        let mut found = Vec::with_capacity(operations.len());
        let mut wanted = Vec::with_capacity(operations.len().min(LOOKUP_BATCH_SIZE));
        for operations in operations.chunks(LOOKUP_BATCH_SIZE) {
            wanted.clear();
            let mut unread = Vec::new();
            for (number, operation) in operations.iter().enumerate() {
                let keyspace = keyspace_of(operation)?;
                let hash = contents.hash(operation.key);
                keyspace.index.prefetch_bucket(guard, hash);
                match (keyspace, hash, operation.key) {
                    key if is_blind(operation, key) => unread.push((found.len() + number, hash)),
                    key => wanted.push(key),
                }
            }
            previous::find_previous_records(contents, guard, &wanted, &mut found)?;
            unread
                .into_iter()
                .for_each(|(at, hash)| found.insert(at, PreviousRecord::without_lookup(hash)));
        }
        Ok(SeenKeys::Many(found))
    }

    /// Appends a batch to the log, leaving the index changes to apply in `appender.changes`.
    pub(super) fn append(
        &self,
        appender: &mut Appender,
        operations: &[Operation<'_>],
        seen: &BatchLookup,
    ) -> Result<Sequence> {
        self.contents.check_open()?;
        // This check cannot go stale, because no keyspace can be dropped while the appender is
        // locked.
        self.contents.check_keyspaces_and_capacity(
            operations.iter().copied(),
            |number, _| Ok(seen.keys.get(number).record.is_none()),
            |keyspace| appender.in_flight.count(keyspace),
        )?;
        let mut changes = std::mem::take(&mut appender.changes);
        changes.clear();
        changes.shrink_to(CHANGES_KEPT);
        let mut user_bytes = 0;
        let note = |number: usize, segment: &Arc<Segment>, placed: RecordPlacement| {
            let operation = &operations[number];
            let PreviousRecord { hash, record: old, way, is_blind } = seen.keys.get(number);
            let (kind, value, expires_at) = match operation.effect {
                WriteEffect::Set { value, expires_at, .. } => {
                    segment.add_expiring_records(u64::from(expires_at.is_some()));
                    if seen.values.get(number).is_some() {
                        segment.set_has_deadline_records();
                        (RecordKind::Deadline, value.len(), expires_at)
                    } else {
                        (RecordKind::Set, value.len(), expires_at)
                    }
                }
                WriteEffect::Remove => (RecordKind::Remove, 0, None),
            };
            user_bytes += (operation.key.len() + value) as u64;
            let content = RecordContent::from_effect(kind, operation.effect);
            let change = RecordIndexUpdate {
                keyspace: operation.keyspace,
                hash,
                location: segment.location(placed.offset),
                length: placed.length,
                sequence: placed.sequence,
                kind,
                content,
                old,
                way,
                is_blind,
            };
            if let Some(deadline) = expires_at {
                self.expirer.record_deadline(operation.key, &change, deadline);
            }
            changes.push(change);
        };
        let claim = if self.unblocks_compaction(operations, seen) {
            SpaceClaim::Compaction
        } else {
            seen.claim
        };
        let last = match seen.values.is_empty() {
            true => appender.append(operations, claim, note),
            false => {
                let drafts = seen.values.to_log_operations(operations.iter().copied());
                appender.append(&drafts.collect::<Vec<PendingLogOperation<'_>>>(), claim, note)
            }
        };
        appender.changes = changes;
        self.user_bytes.fetch_add(user_bytes, Ordering::Relaxed);
        last
    }

    /// Returns whether the batch may use the disk space reserved for compaction.
    ///
    /// This is allowed for a small batch that removes a very large value. If compaction has no room
    /// to move that value, it may be unable to free any space until the value is removed.
    fn unblocks_compaction(&self, operations: &[Operation<'_>], seen: &BatchLookup) -> bool {
        const MAX_OPERATIONS: usize = 16;
        let reserve = &self.contents.segments.reserve;
        if !reserve.is_partly_used() || operations.len() > MAX_OPERATIONS {
            return false;
        }
        let removed = (0..operations.len()).filter_map(|number| seen.keys.get(number).record);
        let longest = removed.map(|(_, length)| length).max().unwrap_or(0);
        space_claim_for_batch(operations) == SpaceClaim::Remove
            && longest > reserve.guaranteed_compaction_bytes() / 2
    }

    /// Appends a batch and applies it to the index without waiting for a sync. This is used when
    /// writes may become visible before they are synced. It is also used when converting a KVS1
    /// store, because the whole conversion is made durable at once.
    ///
    /// `guard` must have been held since the keys were looked up.
    fn append_and_apply(
        &self,
        appender: &mut Appender,
        operations: &[Operation<'_>],
        seen: BatchLookup,
        guard: &Guard,
    ) -> Result<Sequence> {
        let last = self.append(appender, operations, &seen)?;
        let keys = operations.iter().map(|operation| operation.key);
        self.contents.apply(keys.zip(appender.changes.iter().copied()), guard)?;
        for segment in appender.filled.iter().chain(appender.active_segment()) {
            segment.set_applied_offset(self.replicas.applied_end_offset(segment));
        }
        self.contents.segments.set_applied_sequence(self.replicas.applied_sequence(last));
        Ok(last)
    }

    /// Writes one batch of a KVS1 conversion. The conversion becomes durable as a whole when it
    /// finishes.
    pub fn write_conversion_batch(&self, operations: &[Operation<'_>]) -> Result<()> {
        self.check_operations(operations)?;
        let guard = pin();
        let seen = self.look_up_previous_records(&guard, operations)?;
        let mut appender = self.log_end.lock();
        self.append_and_apply(&mut appender, operations, seen, &guard)?;
        drop(appender);
        self.syncer.seal_full_segments()
    }

    fn append_pending(
        &self,
        appender: &mut Appender,
        operations: &[Operation<'_>],
        seen: BatchLookup,
        completion: CompletionNotifier,
    ) -> std::result::Result<Sequence, (Error, CompletionNotifier)> {
        let last = match self.append(appender, operations, &seen) {
            Ok(last) => last,
            Err(error) => return Err((error, completion)),
        };
        let keys = operations.iter().map(|operation| Box::from(operation.key));
        // Discard the locations of the records being replaced. The epoch guard is released before
        // these changes are applied, so the locations could be stale by then.
        let changes =
            appender.changes.iter().map(|change| RecordIndexUpdate { old: None, ..*change });
        let changes: Vec<(Box<[u8]>, RecordIndexUpdate)> = keys.zip(changes).collect();
        for (key, change) in &changes {
            let location = change.kind.has_value().then_some(change.location);
            let in_flight = InFlightWrite { sequence: change.sequence, location };
            appender.in_flight.insert(change.keyspace, key.clone(), in_flight);
        }
        self.committer
            .add(appender, UnsyncedBatch { changes, values: seen.values, last, completion });
        Ok(last)
    }
}
