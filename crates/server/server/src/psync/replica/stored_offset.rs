//! Tracks a standalone server's position in its source's replication stream.
//!
//! To resume after a crash, a replica must know exactly which commands it has applied. Each write
//! batch therefore carries the position as its last record, so that the writes and their offset are
//! committed and recovered atomically.
//!
//! The stream is applied in units, each of which is a command or a transaction. The replication
//! thread announces the offset at which each unit ends, and precedes the unit with an empty request
//! so that the worker can see where it begins.
//!
//! ```text
//!  replication thread   announces the end offsets 120 and 164; sends  *0 SET a 1  *0 INCR n
//!  worker               runs SET ─▶ position = 120 ─▶ runs INCR ─▶ position = 164
//!  resulting batch      a │ n │ position 164
//! ```
//!
//! # Invariants
//! - The position advances past a unit while the queue is locked, after the unit's effects have
//!   been added to the open batch.
//! - The position never advances past a failed unit, and later writes from the stream are rejected.
//! - A batch that changes keys outside these steps downgrades the position to
//!   [`OffsetAccuracy::Begun`].

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use aryavarth::limits::MAX_SEGMENT_SIZE;
use aryavarth::{Operation, WriteBatch, WriteEffect};
use aryavarth_keyspace::Data;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_resp::ErrorKind;
use aryavarth_settings::{LiveConfig, Switch};
use aryavarth_topology::replacement::ReplacementPhase;
use aryavarth_topology::reserved::REPLACEMENT;
use aryavarth_topology::{CHANGES, ELEMENTS, is_staged};
use aryavarth_write_path::{BatchError, BatchMarkerWriter, QueueState};
use parking_lot::Mutex;

use crate::psync::position::{OffsetAccuracy, ReplicationPosition};
use crate::rdb_files::is_permanent_error;

/// An empty request that is inserted before each replicated command or transaction to mark its
/// start. It gets no reply, and cannot be confused with a request from the replication source.
pub(super) const COMMAND_BOUNDARY_MARKER: &[u8] = b"*0\r\n";
/// Batch size in bytes from which the replication position is no longer appended to the batch. Such
/// a batch may end with a very large value, which the store accepts only as the last operation.
const LONGEST_BATCH: u64 = MAX_SEGMENT_SIZE / 2;

const STOPPED: CommandError =
    CommandError::text("TRYAGAIN An earlier command of the source has failed");

#[derive(Default)]
pub(crate) struct OffsetTracker {
    /// Whether a position is being tracked, or will be once a snapshot has loaded.
    is_on: AtomicBool,
    /// Whether a replicated command or transaction has failed since the stream began.
    is_stopped: AtomicBool,
    entries: Mutex<Entries>,
}

#[derive(Default)]
struct Entries {
    /// The dataset's position, including the writes in the open batch.
    position: Option<ReplicationPosition>,
    /// The replication position before the writes in the open batch. The tracker rolls back to it
    /// if that batch is rejected.
    accepted: Option<ReplicationPosition>,
    /// The position of the batch that is being proposed.
    stamped: Option<ReplicationPosition>,
    /// Whether the position was set explicitly and has not been written with any batch since.
    is_unstored: bool,
    /// For each command or transaction that has been sent to the worker but has not started yet,
    /// the position in the replication stream at which it ends.
    expected: VecDeque<ReplicationPosition>,
    /// The end position of the most recently started command or transaction.
    running: Option<ReplicationPosition>,
    /// The replication position of a snapshot that is about to be committed as the new dataset.
    of_snapshot: Option<ReplicationPosition>,
    /// Whether the next batch to be proposed modifies the dataset.
    has_effects: bool,
}

/// Methods called by the thread that reads from the source.
impl OffsetTracker {
    pub fn position(&self) -> Option<ReplicationPosition> {
        self.entries.lock().position.clone()
    }

    /// Sets the dataset's replication position. This must not be called while a replicated command
    /// is in flight.
    pub fn start_tracking(&self, data: &Data, position: ReplicationPosition) {
        if self.switch_on(data) {
            let mut entries = self.entries.lock();
            entries.is_unstored |= entries.accepted.as_ref() != Some(&position);
            entries.position = Some(position.clone());
            entries.accepted = Some(position);
        }
    }

    /// Sets the replication position to store with the batch that commits a dataset replacement. If
    /// this is not called, no position is stored with that batch.
    pub fn set_pending_snapshot_position(&self, data: &Data, position: ReplicationPosition) {
        if self.switch_on(data) {
            self.entries.lock().of_snapshot =
                Some(position.with_max_accuracy(OffsetAccuracy::Begun));
        }
    }

    fn switch_on(&self, data: &Data) -> bool {
        match data.open_bookkeeping_keyspace() {
            Ok(()) => self.is_on.store(true, Ordering::Relaxed),
            Err(error) => {
                tracing::warn!(%error, "failed to store the replication offset: a restart will require a snapshot")
            }
        }
        self.is_on.load(Ordering::Relaxed)
    }

    /// Registers the end position of the next command or transaction.
    pub fn push_expected_position(&self, position: &ReplicationPosition) {
        self.entries.lock().expected.push_back(position.clone());
    }

    /// Records that all commands up to `position` have succeeded.
    pub fn record_success(&self, position: &ReplicationPosition) {
        let mut entries = self.entries.lock();
        if entries.position.as_ref().is_some_and(|known| known.offset < position.offset) {
            entries.running = Some(position.clone());
            self.advance(&mut entries);
        }
        entries.running = None;
    }

    /// Records that the data differs from that of the source.
    pub fn mark_diverged(&self) {
        self.entries.lock().worsen(OffsetAccuracy::Diverged);
    }

    /// Clears the pending positions of a closed connection. None of its commands may still be
    /// running.
    pub fn clear_pending_positions(&self) {
        let mut entries = self.entries.lock();
        (entries.expected, entries.running, entries.of_snapshot) = Default::default();
        self.is_stopped.store(false, Ordering::Relaxed);
    }

    /// Returns whether the persisted replication position is out of date. Commands that arrived
    /// after that position but wrote nothing do not make it out of date.
    pub fn is_stored_position_stale(&self) -> bool {
        let entries = self.entries.lock();
        let fit = |position: &Option<ReplicationPosition>| position.as_ref().map(|it| it.fit);
        entries.is_unstored || fit(&entries.position) != fit(&entries.accepted)
    }

    /// Persists the position unless the last batch already contains it. On failure, the store keeps
    /// an older position.
    pub fn persist_position(&self, data: &Data) {
        let entries = self.entries.lock();
        let is_stored = !entries.is_unstored && entries.position == entries.accepted;
        let position = entries.position.clone().filter(|_| !is_stored);
        drop(entries);
        if let Some(Err(error)) = position.map(|it| data.commit_bookkeeping(it.to_batch())) {
            tracing::debug!(%error, "offset not stored");
        }
    }

    /// Stops adding positions to batches, and returns the final position.
    pub fn stop_tracking(&self) -> Option<ReplicationPosition> {
        self.is_on.store(false, Ordering::Relaxed);
        std::mem::take(&mut *self.entries.lock()).position
    }
}

/// Methods called while the server executes the replicated commands.
impl OffsetTracker {
    /// Handles a [`COMMAND_BOUNDARY_MARKER`], which ends the previous command or transaction and
    /// starts the next.
    pub fn begin_next_command(&self) {
        let mut entries = self.entries.lock();
        self.advance(&mut entries);
        entries.running = entries.expected.pop_front();
    }

    /// Advances the position after a replicated command has added its effects to the open batch of
    /// `queue`.
    pub fn record_executed_command(&self, queue: &QueueState) {
        let mut entries = self.entries.lock();
        entries.has_effects |= queue.open_batch_size().0 > 0;
        self.pass_writer(&mut entries);
    }

    /// Advances the replication position past a command that ran on another thread. Call this
    /// before the command proposes its batch to `queue`.
    pub fn record_commit(&self, queue: &mut QueueState) {
        if self.is_on.load(Ordering::Relaxed) {
            // The open batch does not contain this command, so propose that batch before advancing
            // the position. An error can be ignored here, because it is reported to that batch's
            // writers.
            let _ = queue.flush_for_large_command();
            let mut entries = self.entries.lock();
            entries.has_effects = true;
            self.pass_writer(&mut entries);
        }
    }

    /// Records an error reply, which stops the stream unless `skip-unreadable` allows the command
    /// to be skipped.
    pub fn record_error(&self, config: &LiveConfig, error: ErrorKind) {
        let is_skipped =
            config.snapshot().skip_unreadable == Switch::Yes && is_permanent_error(error);
        if !is_skipped && self.entries.lock().running.is_some() {
            self.is_stopped.store(true, Ordering::Relaxed);
        }
    }

    /// Checks that replicated commands may still write.
    ///
    /// # Errors
    /// Fails if an earlier command has failed, because after another write the data would no longer
    /// match the replication position.
    pub fn check_writable(&self) -> CommandResult {
        if self.is_stopped.load(Ordering::Relaxed) { Err(STOPPED) } else { Ok(()) }
    }

    /// Prepares for a change that is neither part of a batch nor idempotent, such as `SWAPDB`. If
    /// the server crashes before the command or its transaction finishes, the server will need a
    /// new snapshot from its primary. The caller must have locked all keys.
    ///
    /// # Errors
    /// Fails if the store is not accepting writes.
    pub fn prepare_unlogged_change(&self, data: &Data) -> CommandResult {
        let Some(before) = self.position() else { return Ok(()) };
        self.mark_diverged();
        let stored = data.commit_locked(before.to_batch(), Vec::new());
        Ok(stored.inspect_err(|_| self.entries.lock().position = Some(before))?)
    }

    fn pass_writer(&self, entries: &mut Entries) {
        match self.is_stopped.load(Ordering::Relaxed) {
            true => entries.worsen(OffsetAccuracy::Diverged),
            false => self.advance(entries),
        }
    }

    fn advance(&self, entries: &mut Entries) {
        if !self.is_stopped.load(Ordering::Relaxed)
            && entries.position.is_some()
            && entries.running.is_some()
        {
            entries.position.clone_from(&entries.running);
        }
    }
}

impl Entries {
    fn worsen(&mut self, fit: OffsetAccuracy) {
        self.position.iter_mut().for_each(|position| position.fit = position.fit.max(fit));
    }
}

impl BatchMarkerWriter for OffsetTracker {
    fn stamp(&self, batch: &mut WriteBatch) {
        if !self.is_on.load(Ordering::Relaxed) {
            return;
        }
        let mut entries = self.entries.lock();
        if batch.operations().next().is_some_and(commits_replacement) {
            entries.position = entries.of_snapshot.clone();
            if entries.position.is_none() {
                ReplicationPosition::add_delete_to_batch(batch);
            }
            entries.has_effects = true;
        } else if !entries.has_effects && batch.operations().any(changes_keys) {
            entries.worsen(OffsetAccuracy::Begun);
            entries.has_effects = true;
        }
        entries.stamped = entries.position.clone();
        if let Some(position) = entries.stamped.as_ref().filter(|_| batch.bytes() < LONGEST_BATCH) {
            position.add_to_batch(batch);
        }
    }

    fn proposed(&self, outcome: Result<(), &BatchError>) {
        if !self.is_on.load(Ordering::Relaxed) {
            return;
        }
        let mut entries = self.entries.lock();
        let had_effects = std::mem::take(&mut entries.has_effects);
        match outcome {
            Ok(()) => (entries.accepted, entries.is_unstored) = (entries.stamped.take(), false),
            Err(_) if !had_effects => {}
            Err(error) => {
                entries.position = entries.accepted.clone();
                if matches!(error, BatchError::Unknown(_)) {
                    entries.worsen(OffsetAccuracy::Diverged);
                }
                self.is_stopped.fetch_or(entries.running.is_some(), Ordering::Relaxed);
            }
        }
    }
}

fn commits_replacement(operation: Operation<'_>) -> bool {
    let WriteEffect::Set { value, .. } = operation.effect else { return false };
    operation.key == REPLACEMENT
        && ReplacementPhase::from_marker(value) == Some(ReplacementPhase::Removing)
}

/// Returns whether an operation changes keys that clients can see. Writes to collection elements do
/// not count. They only become visible through a write to the collection's own key, or through a
/// command whose position in the replication stream is already tracked.
fn changes_keys(Operation { keyspace, .. }: Operation<'_>) -> bool {
    ![ELEMENTS.number, CHANGES.number].contains(&keyspace) && !is_staged(keyspace)
}
