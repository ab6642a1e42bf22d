//! Proposes the open batch to the log, or waits for more writes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use aryavarth::{Claim, Effect, Operation, WriteBatch, gathering_time};
use aryavarth_base::clock;
use aryavarth_topology::reserved::changes_head;
use aryavarth_topology::{CHANGES, ShardId, log_group};

use super::{
    Accepted, BatchError, BatchId, ChainState, Change, CompletedBatches, Gathering, InFlight, Note,
    Proposed, State, Trouble,
};

/// Maximum number of effects in a batch while more commands are waiting.
const MAX_GATHERED: usize = 8192;
/// Maximum bytes of effects in such a batch.
const MAX_GATHERED_BYTES: u64 = 2 << 20;
/// A description is in its note, in a record of the change stream, and in the batch.
const DESCRIPTION_COPIES: u64 = 3;
/// Bytes in flight above which a queue accepts no writes for the moment: effects stay in memory
/// until their batch completes.
const MAX_IN_FLIGHT: u64 = 256 << 20;
/// How long each command gets its own batch after one was refused: only one command may have caused
/// that.
const SINGLE_COMMAND_PERIOD: Duration = Duration::from_secs(1);

impl State {
    /// Whether the open batch must be proposed before more is added.
    #[inline(always)]
    pub fn has_much_gathered(&self) -> bool {
        let (operations, bytes) = self.gathered();
        let bytes = bytes + DESCRIPTION_COPIES * self.open.described as u64;
        let is_large = operations >= MAX_GATHERED || bytes >= MAX_GATHERED_BYTES;
        operations > 0 && (is_large || self.batches_single_commands())
    }

    #[inline]
    fn batches_single_commands(&self) -> bool {
        self.has_full_disk()
            || self.single_until > Duration::ZERO && clock::monotonic() < self.single_until
    }

    /// Whether too much is in flight to accept writes. `share` returns the bytes for this queue.
    #[inline]
    pub fn is_full(&mut self, share: impl FnOnce() -> usize) -> bool {
        self.throttles()
            || self.awaits_disk()
            || (self.bytes_in_flight >= MAX_GATHERED_BYTES
                && self.bytes_in_flight >= MAX_IN_FLIGHT.min(share() as u64))
    }

    /// Proposes the open batch, unless it is worth waiting for more writes. Then the next completed
    /// batch triggers it, or the deadline that
    /// [`WriteQueue::completed`](super::WriteQueue::completed) has returned.
    pub fn flush(&mut self) {
        if !self.open.batch.is_empty() && self.is_due() {
            self.propose_open();
        }
    }

    /// Whether to propose the open batch now.
    fn is_due(&self) -> bool {
        let Some(window) = self.log.window() else { return true };
        let gathered = self.open.batch.len();
        match self.in_flight.back() {
            Some(_) if self.is_paced() => false,
            // A small batch waits for the one before it, and grows meanwhile.
            Some(last) => self.in_flight.len() < window && gathered >= last.operations,
            None => {
                let Gathering { expected, until } = self.gathering;
                gathered >= expected || clock::monotonic() >= until
            }
        }
    }

    /// Called after batches have completed. Proposes the open batch, or returns the deadline until
    /// which it waits for more writes.
    pub(super) fn gather(&mut self, completed: &CompletedBatches) -> Option<Duration> {
        self.log.window()?;
        if let Some(until) = self.pace(completed) {
            self.gathering = Gathering { expected: usize::MAX, until };
            return Some(until);
        }
        if self.in_flight.is_empty() && completed.operations > 1 {
            let now = clock::monotonic();
            let timeout = gathering_time(now.saturating_sub(completed.proposed_at));
            let expected = self.open.batch.len() + completed.operations;
            self.gathering = Gathering { expected, until: now + timeout };
            return Some(self.gathering.until);
        }
        // An earlier deadline is void, and is not checked any more.
        self.gathering = Gathering::default();
        self.flush();
        None
    }

    /// Proposes the open batch. Call it between commands, without a reader of the store: on a full
    /// disk this frees space first, which waits for readers.
    pub fn propose_gathered(&mut self) {
        self.propose_open();
    }

    /// Proposes the open batch at once, to make room for a large command. Call it without a reader
    /// of the store, as [`propose_gathered`](State::propose_gathered).
    ///
    /// # Errors
    /// The reason if the log refuses the batch. Its effects are then discarded.
    pub fn make_room(&mut self) -> Result<(), BatchError> {
        if self.open.batch.is_empty() {
            return Ok(());
        }
        let number = self.open.number;
        self.propose_open();
        // A batch in flight cannot fail while the queue is locked.
        self.outcomes.failure(number).map_or(Ok(()), Err)
    }

    /// Proposes a batch that was created outside of this queue and is not empty, after the open batch.
    pub fn propose(&mut self, batch: WriteBatch) -> BatchId {
        self.propose_noted(batch, Vec::new())
    }

    /// As [`propose`](State::propose), with the notifications to send once the batch is committed.
    pub fn propose_noted(&mut self, batch: WriteBatch, notes: Vec<Note>) -> BatchId {
        if !self.open.batch.is_empty() {
            self.propose_open();
        }
        self.forget_disk_state();
        self.touch(&batch);
        for note in &notes {
            if let Note::Changed { keyspace, key } = note {
                self.touched(*keyspace, key, Change::Any);
            }
        }
        self.spare.push(std::mem::replace(&mut self.open.batch, batch));
        self.open.notes.extend(notes);
        self.elements.take_over(&self.open);
        let proposed = self.open_batch();
        self.propose_open();
        proposed
    }

    pub(super) fn propose_open(&mut self) {
        let number = self.open.number;
        let spare = self.spare.pop().unwrap_or_default();
        let mut batch = std::mem::replace(&mut self.open.batch, spare);
        let mut overlay = std::mem::take(&mut self.open.overlay);
        let notes = std::mem::take(&mut self.open.notes);
        self.open.number = number.next();
        self.watches.keep_raised();
        let fullness = self.take_disk_state();
        let claim = batch.claim();
        (self.open.fixed, self.open.before_request, self.open.described) = (0, 0, 0);
        if self.chain_state == ChainState::Broken {
            self.take_back(&batch);
            return self.refused(number, BatchError::NotLed);
        }
        let operations = batch.len();
        let shard = self.queue_id.shard();
        if let Some(recorder) = self.observed.recorder.get() {
            let in_flight = head_in_flight(&self.in_flight, shard);
            recorder.record(shard, in_flight, &mut batch, &notes);
            if batch.len() > operations
                && batch.operation(batch.len() - 1).keyspace != CHANGES.number
            {
                // The last effect has moved.
                overlay.clear();
                self.elements.drop_order();
            }
        }
        let has_records = batch.len() > operations;
        self.observed.stamper.get().iter().for_each(|stamper| stamper.stamp(&mut batch));
        // The records of the change stream are live data, which must stay out of the reserve.
        batch.set_claim(if has_records { Claim::Growth } else { claim });
        let chain = self.chain;
        let wrap = |batch| Arc::new(Proposed { number, batch: Arc::new(batch), chain, fullness });
        let mut proposed = wrap(batch);
        let mut accepted = self.log.propose(&proposed);
        if accepted == Err(BatchError::DiskFull)
            && has_records
            && let Some(own) = without_records(&proposed.batch, operations, shard, claim)
        {
            proposed = wrap(own);
            accepted = self.log.propose(&proposed);
            if accepted.is_ok() {
                log_group!(WARN, shard, "change stream interrupted: disk full");
            }
        }
        if let Some(stamper) = self.observed.stamper.get() {
            stamper.proposed(accepted.as_ref().map(drop));
        }
        match accepted {
            Ok(Accepted::Committed) => {
                self.trouble = Trouble::None;
                self.observed.feed(&proposed.batch, &notes);
                self.outcomes.complete(number);
                if self.observed.wants(&notes) {
                    self.observed.committed(&proposed.batch, &notes);
                }
                self.elements.retire(&proposed.batch, number);
                self.recycle(proposed, overlay);
            }
            Ok(Accepted::InFlight) => {
                self.trouble = Trouble::None;
                let proposed_at = clock::monotonic();
                self.bytes_in_flight += proposed.batch.bytes();
                let flying = InFlight { proposed, overlay, notes, operations, proposed_at };
                self.in_flight.push_back(flying);
            }
            Err(error) => {
                if matches!(error, BatchError::Io(_) | BatchError::DiskFull) {
                    self.single_until = clock::monotonic() + SINGLE_COMMAND_PERIOD;
                }
                self.take_back(&proposed.batch);
                self.refused(number, error);
            }
        }
    }

    /// Triggers the watches on all keys of a batch.
    pub(super) fn touch(&mut self, batch: &WriteBatch) {
        let touched = |it: Operation<'_>| self.touched(it.keyspace, it.key, Change::Any);
        batch.operations().for_each(touched);
    }
}

/// The newest effect in flight on the head of the change stream. At most one value and a stamp
/// follow a head in its batch.
fn head_in_flight(in_flight: &VecDeque<InFlight>, shard: ShardId) -> Option<Effect<'_>> {
    in_flight.iter().rev().find_map(|flying| {
        let batch = &flying.proposed.batch;
        let mut last = (0..batch.len()).rev().take(3).map(|number| batch.operation(number));
        // The keyspace also has other keys, such as the history of backups.
        last.find(|it| it.keyspace == CHANGES.number && it.key == changes_head(shard))
            .map(|it| it.effect)
    })
}

/// Returns the first `operations` of a batch, followed by the removal of the change stream's head, if
/// their `claim` lets a full disk accept them. That interrupts the change stream.
fn without_records(
    batch: &WriteBatch,
    operations: usize,
    shard: ShardId,
    claim: Claim,
) -> Option<WriteBatch> {
    let has_keys = batch.operations().take(operations).any(|it| it.keyspace != CHANGES.number);
    // The recorder moves a very long value behind its records.
    let is_in_order = batch.operation(batch.len() - 1).keyspace == CHANGES.number;
    (claim > Claim::Growth && has_keys && is_in_order).then(|| {
        let mut own = batch.clone();
        own.truncate(operations);
        own.in_keyspace(CHANGES.number).remove(changes_head(shard));
        own.set_claim(claim);
        own
    })
}
