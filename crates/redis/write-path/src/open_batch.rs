//! The open batch: adds effects, replaces earlier ones, and takes them back.

use aryavarth::{Claim, Effect, KeyspaceNumber, Operation, WriteBatch};
use aryavarth_base::containment::uncontained;
use aryavarth_topology::CHANGES;
use aryavarth_topology::reserved::changes_head;

use super::elements::UncommittedElements;
use super::{BatchId, Change, Commands, Note, Open, State};

/// Minimum size of a value that replaces an earlier one in the same batch, in bytes.
#[cfg(not(any(test, feature = "simulation")))]
const WORTH_REPLACING: usize = 4 << 10;
/// Small, so that random commands test the replacement.
#[cfg(any(test, feature = "simulation"))]
const WORTH_REPLACING: usize = 1;

/// Maximum bytes of the descriptions of a batch. A script can change one value very often.
const MAX_DESCRIBED: usize = 256 << 20;

/// A position in the open batch, from which on effects can be taken back.
#[derive(Clone, Copy, Debug)]
pub struct Savepoint {
    /// Number of operations before it.
    pub operations: usize,
    /// The number of operations that were fixed before.
    fixed: usize,
    notes: usize,
    described: usize,
    raised_watches: usize,
}

/// Where the writes of a request begin.
#[derive(Clone, Copy, Debug)]
pub struct RequestStart {
    pub batch: BatchId,
    savepoint: Savepoint,
}

/// How an effect was added to the open batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Staged {
    Added,
    /// It has replaced an earlier effect of its transaction on the same key.
    Replaced,
}

impl State {
    #[inline]
    pub fn open_batch(&self) -> BatchId {
        self.id(self.open.number)
    }

    /// Number of effects in the open batch, and their bytes.
    #[inline]
    pub fn gathered(&self) -> (usize, u64) {
        (self.open.batch.len(), self.open.batch.bytes())
    }

    /// Bytes of the effects and the descriptions of the open batch.
    pub fn open_bytes(&self) -> usize {
        self.open.batch.bytes() as usize + self.open.described.min(MAX_DESCRIBED)
    }

    /// Declares how much of the reserve of a full disk the next effects may use.
    #[inline]
    pub fn declare(&mut self, claim: Claim) {
        self.open.batch.declare(claim);
    }

    /// Adds an effect to the open batch.
    pub fn stage(&mut self, keyspace: KeyspaceNumber, key: &[u8], effect: Effect<'_>) {
        self.declare(if effect == Effect::Remove { Claim::Remove } else { Claim::Growth });
        self.open.batch.in_keyspace(keyspace).push(key, effect);
        self.touched(keyspace, key, Change::Any);
    }

    /// Adds an effect of a transaction, whose operations begin with `first`. If possible, a large
    /// value replaces an earlier one of the transaction: a bitmap that changes a hundred times is
    /// written once.
    #[inline(always)]
    pub fn stage_together(
        &mut self,
        first: usize,
        keyspace: KeyspaceNumber,
        key: &[u8],
        effect: Effect<'_>,
        change: Change,
    ) -> Staged {
        uncontained(|| {
            let replaced = match effect {
                Effect::Set { value, .. } => self.replaced(first, keyspace, key, value.len()),
                Effect::Remove => None,
            };
            self.touched(keyspace, key, change);
            if let Some(number) = replaced {
                self.open.batch.replace(number, effect);
                return Staged::Replaced;
            }
            self.open.batch.in_keyspace(keyspace).push(key, effect);
            Staged::Added
        })
    }

    /// The operation of the open batch, `first` or later, that a value of `length` bytes for `key`
    /// can replace.
    fn replaced(
        &mut self,
        first: usize,
        keyspace: KeyspaceNumber,
        key: &[u8],
        length: usize,
    ) -> Option<usize> {
        if length < WORTH_REPLACING || first >= self.open.batch.len() {
            return None;
        }
        let Open { batch, overlay, .. } = &mut self.open;
        let newest = overlay.find(batch, keyspace, key).filter(|newest| *newest >= first)?;
        let has_place = newest + 1 == batch.len()
            || matches!(batch.operation(newest).effect, Effect::Set { value, .. } if value.len() == length);
        has_place.then_some(newest)
    }

    /// Bytes that the open batch loses when the transaction that begins with operation `first`
    /// writes `length` bytes to `key`.
    pub fn freed_by(
        &mut self,
        first: usize,
        keyspace: KeyspaceNumber,
        key: &[u8],
        length: usize,
    ) -> u64 {
        let replaced = self.replaced(first, keyspace, key, length);
        let replaced = replaced.map(|number| self.open.batch.operation(number));
        replaced.map_or(0, |Operation { key, effect, .. }| match effect {
            Effect::Set { value, .. } => (key.len() + value.len()) as u64,
            Effect::Remove => key.len() as u64,
        })
    }

    /// Adds notifications about the last effect, which are sent once it is committed.
    pub fn annotate(&mut self, notes: impl IntoIterator<Item = Note>) {
        self.open.notes.extend(notes);
    }

    /// The notes of the open batch.
    pub fn notes(&self) -> &[Note] {
        &self.open.notes
    }

    /// Adds the commands for a change of the open batch. `None` if it cannot be described.
    pub fn describe(&mut self, keyspace: KeyspaceNumber, commands: Option<Commands>) {
        let Open { batch, notes, described, .. } = &mut self.open;
        *described += commands.as_ref().map_or(0, |it| it.packed.len() + size_of::<Note>());
        match commands.filter(|_| *described <= MAX_DESCRIBED) {
            Some(commands) if commands.count == 0 => {}
            Some(commands) => {
                notes.push(Note::Described { keyspace, commands, operations: batch.len() });
            }
            None if notes.last() == Some(&Note::Undescribed) => {}
            None => notes.push(Note::Undescribed),
        }
    }

    /// Notes that a description stands for the last effect.
    pub fn cover_last(&mut self) {
        let last = self.open.batch.len().checked_sub(1);
        self.open.notes.extend(last.map(|operation| Note::Covered { operation }));
    }

    /// Notes that a description stands for the changed elements of a collection.
    pub fn cover_elements(&mut self) {
        self.open.notes.push(Note::CoveredElements);
    }

    /// Adds commands for a change that has no effect, such as an expiry. They follow all uncommitted changes.
    /// The caller must flush the queue.
    pub fn describe_unwritten(&mut self, keyspace: KeyspaceNumber, commands: Commands) {
        if self.open.batch.is_empty() && self.observed.is_recording() {
            // The record needs a batch.
            self.stage_head();
        }
        if !self.open.batch.is_empty() {
            return self.describe(keyspace, Some(commands));
        }
        let operations = self.in_flight.back().map_or(0, |last| last.proposed.batch.len());
        let note = Note::Described { keyspace, commands, operations };
        match self.in_flight.back_mut() {
            Some(last) => last.notes.push(note),
            None => self.observed.feed(&self.open.batch, &[note]),
        }
    }

    /// Begins the open batch, which must be empty, with a placeholder for the head of the change stream. The
    /// recorder adds the head itself, and begins a new stream if there is none.
    pub fn stage_head(&mut self) {
        debug_assert!(self.open.batch.is_empty());
        let head = changes_head(self.queue_id.shard());
        self.open.batch.in_keyspace(CHANGES.number).remove(head);
    }

    /// Proposes a batch with only these notes and the head of the change stream, after the open batch.
    pub fn propose_head(&mut self, notes: Vec<Note>) -> BatchId {
        let mut batch = WriteBatch::new();
        batch.in_keyspace(CHANGES.number).remove(changes_head(self.queue_id.shard()));
        self.propose_noted(batch, notes)
    }

    /// The end of the open batch.
    pub fn savepoint(&mut self) -> Savepoint {
        let savepoint = self.position();
        self.open.fixed = savepoint.operations;
        savepoint
    }

    /// Ends the newest savepoint. Later changes may replace earlier ones again.
    pub fn release(&mut self, savepoint: Savepoint) {
        self.open.fixed = self.open.fixed.min(savepoint.fixed);
    }

    /// Called before the first write of a request. Unlike after a [`savepoint`](State::savepoint), its changes
    /// of elements may replace earlier ones.
    #[inline]
    pub fn begin_request(&mut self) -> RequestStart {
        self.open.before_request = self.open.batch.len();
        self.open.replaced.clear();
        RequestStart { batch: self.open_batch(), savepoint: self.position() }
    }

    /// Takes back the effects of the last request. The queue must have stayed locked since its start.
    pub fn undo_request(&mut self, start: RequestStart) {
        assert_eq!(self.open_batch(), start.batch, "all effects of a request are in one batch");
        self.roll_back(start.savepoint);
        self.open.replaced.restore(&mut self.open.batch);
    }

    #[inline]
    fn position(&self) -> Savepoint {
        Savepoint {
            operations: self.open.batch.len(),
            fixed: self.open.fixed,
            notes: self.open.notes.len(),
            described: self.open.described,
            raised_watches: self.watches.raised(),
        }
    }

    /// Takes back the effects of the current command that follow `savepoint`. The batch must still
    /// be open, and the effects must not have replaced earlier ones.
    pub fn roll_back(&mut self, savepoint: Savepoint) {
        self.open.batch.truncate(savepoint.operations);
        self.open.fixed = self.open.fixed.min(savepoint.operations);
        self.open.notes.truncate(savepoint.notes);
        self.open.described = savepoint.described;
        self.open.overlay.clear();
        self.watches.roll_back(savepoint.raised_watches);
        self.elements.forget();
    }

    /// Takes the open batch out with its notes, instead of proposing it.
    pub fn take_open(&mut self) -> (WriteBatch, Vec<Note>) {
        self.open.overlay.clear();
        (self.open.fixed, self.open.before_request, self.open.described) = (0, 0, 0);
        self.elements = UncommittedElements::default();
        (std::mem::take(&mut self.open.batch), std::mem::take(&mut self.open.notes))
    }
}
