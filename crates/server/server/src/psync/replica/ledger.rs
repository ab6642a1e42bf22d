//! The position of a single server in the stream of its source. Each batch of the write path gets it as
//! its last record, so the writes and their offset are committed and recovered together.
//!
//! ```text
//!  follower   expects 120, 164       sends  *0 SET a 1  *0 INCR n
//!  worker     *0: the unit that ends at 120 begins ─▶ it has run: the position is 120 ─▶ *0: 164 …
//!  queue      batch:  a │ n │ position 164
//! ```
//!
//! A unit is a command or a transaction. An empty request precedes each one.
//!
//! # Invariants
//! - The position passes a unit while the queue is locked, after its effects have joined the open batch.
//! - The position never passes a unit that has failed. The later writes of the stream are refused.
//! - A batch that changes keys outside of these steps makes the position [`Fit::Begun`].

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use aryavarth::limits::MAX_SEGMENT_SIZE;
use aryavarth::{Effect, Operation, WriteBatch};
use aryavarth_keyspace::Data;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_resp::ErrorKind;
use aryavarth_settings::{LiveConfig, Switch};
use aryavarth_topology::replacement::Phase;
use aryavarth_topology::reserved::REPLACEMENT;
use aryavarth_topology::{CHANGES, ELEMENTS, is_staged};
use aryavarth_write_path::{BatchError, Stamper, State};
use parking_lot::Mutex;

use crate::psync::position::{Fit, Position};
use crate::rdb_files::is_lasting;

/// The empty request before each unit. A source cannot send one, and it has no reply.
pub(super) const MARKER: &[u8] = b"*0\r\n";
/// A longer batch gets no position, as the store accepts a very long value only at the end of a batch.
const LONGEST_BATCH: u64 = MAX_SEGMENT_SIZE / 2;

const STOPPED: CommandError =
    CommandError::text("TRYAGAIN An earlier command of the source has failed");

#[derive(Default)]
pub(crate) struct Ledger {
    /// Whether there is a position, or will be one after a snapshot.
    is_on: AtomicBool,
    /// Whether a unit has failed since the stream began.
    is_stopped: AtomicBool,
    entries: Mutex<Entries>,
}

#[derive(Default)]
struct Entries {
    /// The position of the data, with the open batch.
    position: Option<Position>,
    /// The position without the open batch. A refusal of that batch goes back to it.
    accepted: Option<Position>,
    /// The position of the batch that is being proposed.
    stamped: Option<Position>,
    /// Whether no batch has had a position since it was set from outside.
    is_unstored: bool,
    /// The positions after the units that were sent, and have not begun.
    expected: VecDeque<Position>,
    /// The position after the unit that has begun last.
    running: Option<Position>,
    /// The position of a snapshot whose replacement is about to be committed.
    of_snapshot: Option<Position>,
    /// Whether the batch that is proposed next changes the data.
    has_effects: bool,
}

/// The side of the thread that follows the source.
impl Ledger {
    pub fn position(&self) -> Option<Position> {
        self.entries.lock().position.clone()
    }

    /// Sets the position of the data. No unit may be on its way.
    pub fn begin(&self, data: &Data, position: Position) {
        if self.switch_on(data) {
            let mut entries = self.entries.lock();
            entries.is_unstored |= entries.accepted.as_ref() != Some(&position);
            entries.position = Some(position.clone());
            entries.accepted = Some(position);
        }
    }

    /// The batch that commits a replacement gets this position. Without this call it gets none.
    pub fn expect_snapshot(&self, data: &Data, position: Position) {
        if self.switch_on(data) {
            self.entries.lock().of_snapshot = Some(position.at_best(Fit::Begun));
        }
    }

    fn switch_on(&self, data: &Data) -> bool {
        match data.open_bookkeeping() {
            Ok(()) => self.is_on.store(true, Ordering::Relaxed),
            Err(error) => {
                tracing::warn!(%error, "failed to store the replication offset: a restart will require a snapshot")
            }
        }
        self.is_on.load(Ordering::Relaxed)
    }

    /// Announces the next unit by the position after it.
    pub fn expect(&self, position: &Position) {
        self.entries.lock().expected.push_back(position.clone());
    }

    /// Records that all units up to `position` have succeeded.
    pub fn note_success(&self, position: &Position) {
        let mut entries = self.entries.lock();
        if entries.position.as_ref().is_some_and(|known| known.offset < position.offset) {
            entries.running = Some(position.clone());
            self.advance(&mut entries);
        }
        entries.running = None;
    }

    /// Records that the data differs from that of the source.
    pub fn diverge(&self) {
        self.entries.lock().worsen(Fit::Diverged);
    }

    /// Forgets the units and the snapshot of a connection. None of its commands may still run.
    pub fn end_connection(&self) {
        let mut entries = self.entries.lock();
        (entries.expected, entries.running, entries.of_snapshot) = Default::default();
        self.is_stopped.store(false, Ordering::Relaxed);
    }

    /// Whether the store lacks more of the position than its last commands without writes.
    pub fn is_store_outdated(&self) -> bool {
        let entries = self.entries.lock();
        let fit = |position: &Option<Position>| position.as_ref().map(|it| it.fit);
        entries.is_unstored || fit(&entries.position) != fit(&entries.accepted)
    }

    /// Writes the position, unless the last batch has it. A failure leaves an older one in the store.
    pub fn store(&self, data: &Data) {
        let entries = self.entries.lock();
        let is_stored = !entries.is_unstored && entries.position == entries.accepted;
        let position = entries.position.clone().filter(|_| !is_stored);
        drop(entries);
        if let Some(Err(error)) = position.map(|it| data.commit_bookkeeping(it.batch())) {
            tracing::debug!(%error, "offset not stored");
        }
    }

    /// Ends the positions of batches. Returns the last one.
    pub fn end(&self) -> Option<Position> {
        self.is_on.store(false, Ordering::Relaxed);
        std::mem::take(&mut *self.entries.lock()).position
    }
}

/// The side of the commands that this server sends to itself.
impl Ledger {
    /// Called for a [`MARKER`]. The unit before it has ended.
    pub fn begin_unit(&self) {
        let mut entries = self.entries.lock();
        self.advance(&mut entries);
        entries.running = entries.expected.pop_front();
    }

    /// Called when a unit has added its effects to the open batch of `queue`.
    pub fn note_run(&self, queue: &State) {
        let mut entries = self.entries.lock();
        entries.has_effects |= queue.gathered().0 > 0;
        self.pass_writer(&mut entries);
    }

    /// Called before a unit that has run on another thread proposes its batch to `queue`.
    pub fn note_commit(&self, queue: &mut State) {
        if self.is_on.load(Ordering::Relaxed) {
            // The open batch lacks the unit. If the log refuses it, its own writers get the error.
            let _ = queue.make_room();
            let mut entries = self.entries.lock();
            entries.has_effects = true;
            self.pass_writer(&mut entries);
        }
    }

    /// Called for an error reply. `skip-unreadable` lets the stream go on without the command.
    pub fn note_error(&self, config: &LiveConfig, error: ErrorKind) {
        let is_skipped = config.current().skip_unreadable == Switch::Yes && is_lasting(error);
        if !is_skipped && self.entries.lock().running.is_some() {
            self.is_stopped.store(true, Ordering::Relaxed);
        }
    }

    /// # Errors
    /// If a unit has failed. A later write would make the position useless.
    pub fn check_writable(&self) -> CommandResult {
        if self.is_stopped.load(Ordering::Relaxed) { Err(STOPPED) } else { Ok(()) }
    }

    /// Called before a change that is in no batch and cannot be repeated, as `SWAPDB`. After a crash before the
    /// end of its unit, the server needs a snapshot. The caller must have locked all keys.
    ///
    /// # Errors
    /// If the store takes no writes.
    pub fn prepare_unlogged_change(&self, data: &Data) -> CommandResult {
        let Some(before) = self.position() else { return Ok(()) };
        self.diverge();
        let stored = data.commit_locked(before.batch(), Vec::new());
        Ok(stored.inspect_err(|_| self.entries.lock().position = Some(before))?)
    }

    fn pass_writer(&self, entries: &mut Entries) {
        match self.is_stopped.load(Ordering::Relaxed) {
            true => entries.worsen(Fit::Diverged),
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
    fn worsen(&mut self, fit: Fit) {
        self.position.iter_mut().for_each(|position| position.fit = position.fit.max(fit));
    }
}

impl Stamper for Ledger {
    fn stamp(&self, batch: &mut WriteBatch) {
        if !self.is_on.load(Ordering::Relaxed) {
            return;
        }
        let mut entries = self.entries.lock();
        if batch.operations().next().is_some_and(commits_replacement) {
            entries.position = entries.of_snapshot.clone();
            if entries.position.is_none() {
                Position::add_removal(batch);
            }
            entries.has_effects = true;
        } else if !entries.has_effects && batch.operations().any(changes_keys) {
            entries.worsen(Fit::Begun);
            entries.has_effects = true;
        }
        entries.stamped = entries.position.clone();
        if let Some(position) = entries.stamped.as_ref().filter(|_| batch.bytes() < LONGEST_BATCH) {
            position.add_to(batch);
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
                    entries.worsen(Fit::Diverged);
                }
                self.is_stopped.fetch_or(entries.running.is_some(), Ordering::Relaxed);
            }
        }
    }
}

fn commits_replacement(operation: Operation<'_>) -> bool {
    let Effect::Set { value, .. } = operation.effect else { return false };
    operation.key == REPLACEMENT && Phase::of_mark(value) == Some(Phase::Removing)
}

/// Elements become visible only with their root, or by a unit.
fn changes_keys(Operation { keyspace, .. }: Operation<'_>) -> bool {
    ![ELEMENTS.number, CHANGES.number].contains(&keyspace) && !is_staged(keyspace)
}
