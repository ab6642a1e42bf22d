//! Operations on the open batch: staging effects, replacing earlier ones and rolling them back.

use aryavarth::{Claim, Effect, KeyspaceNumber, Operation, WriteBatch};
use aryavarth_base::containment::uncontained;
use aryavarth_topology::CHANGES;
use aryavarth_topology::reserved::changes_head;

use super::elements::UncommittedElements;
use super::{BatchId, Change, Commands, Note, Open, State};

/// Minimum size, in bytes, at which a value replaces an earlier write to its key in the same batch
/// instead of being appended.
#[cfg(not(any(test, feature = "simulation")))]
const WORTH_REPLACING: usize = 4 << 10;
/// Tests use a tiny threshold, so that random commands exercise in-place replacement.
#[cfg(any(test, feature = "simulation"))]
const WORTH_REPLACING: usize = 1;

/// Maximum total size of a batch's change descriptions, in bytes. It needs its own limit because a
/// script can modify one value many times.
const MAX_DESCRIBED: usize = 256 << 20;

/// A position in the open batch to which it can be rolled back.
#[derive(Clone, Copy, Debug)]
pub struct Savepoint {
    /// Number of operations in the batch when the savepoint was taken.
    pub operations: usize,
    /// Number of operations that were protected from replacement before this savepoint.
    fixed: usize,
    notes: usize,
    described: usize,
    raised_watches: usize,
}

/// Marks where a request's writes start in the open batch, so that the request can be rolled back.
#[derive(Clone, Copy, Debug)]
pub struct RequestStart {
    pub batch: BatchId,
    savepoint: Savepoint,
}

/// How an effect was added to the open batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Staged {
    Added,
    /// The effect replaced an earlier write to the same key by the same transaction.
    Replaced,
}

impl State {
    #[inline]
    pub fn open_batch(&self) -> BatchId {
        self.id(self.open.number)
    }

    /// Returns the number of effects in the open batch and their size in bytes.
    #[inline]
    pub fn gathered(&self) -> (usize, u64) {
        (self.open.batch.len(), self.open.batch.bytes())
    }

    /// Returns the size of the open batch in bytes, including its change descriptions.
    pub fn open_bytes(&self) -> usize {
        self.open.batch.bytes() as usize + self.open.described.min(MAX_DESCRIBED)
    }

    /// Declares how much of the reserved disk space the next effects may use if the disk is full.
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

    /// Stages an effect of the transaction whose operations start at index `first`. Where possible,
    /// a large value replaces the transaction's earlier write to the key, so that a bitmap modified
    /// a hundred times is written once.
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

    /// Returns the index, at or after `first`, of an operation that writing `length` bytes to `key`
    /// can replace in place.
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

    /// Returns how many bytes of the open batch would be replaced if the transaction that starts at
    /// operation `first` wrote `length` bytes to `key`.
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

    /// Returns the notes attached to the open batch.
    pub fn notes(&self) -> &[Note] {
        &self.open.notes
    }

    /// Attaches the commands that reproduce a change on replicas. Pass `None` if the change cannot
    /// be expressed as commands.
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

    /// Marks the last effect as already reproduced by a change description.
    pub fn cover_last(&mut self) {
        let last = self.open.batch.len().checked_sub(1);
        self.open.notes.extend(last.map(|operation| Note::Covered { operation }));
    }

    /// Marks a collection's changed elements as already reproduced by a change description.
    pub fn cover_elements(&mut self) {
        self.open.notes.push(Note::CoveredElements);
    }

    /// Attaches replication commands for a change that writes nothing, such as an expiry. They are
    /// ordered after all uncommitted changes, and the caller must flush the queue.
    pub fn describe_unwritten(&mut self, keyspace: KeyspaceNumber, commands: Commands) {
        if self.open.batch.is_empty() && self.observed.is_recording() {
            // The change stream record needs a non-empty batch to travel in.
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

    /// Starts the open batch, which must be empty, with a placeholder for the head of the change
    /// stream. The recorder later adds the real head, creating a new stream if necessary.
    pub fn stage_head(&mut self) {
        debug_assert!(self.open.batch.is_empty());
        let head = changes_head(self.queue_id.shard());
        self.open.batch.in_keyspace(CHANGES.number).remove(head);
    }

    /// Proposes the open batch, followed by a batch that contains only `notes` and the head of the
    /// change stream.
    pub fn propose_head(&mut self, notes: Vec<Note>) -> BatchId {
        let mut batch = WriteBatch::new();
        batch.in_keyspace(CHANGES.number).remove(changes_head(self.queue_id.shard()));
        self.propose_noted(batch, notes)
    }

    /// Creates a savepoint at the end of the open batch, and protects the earlier operations from
    /// being replaced.
    pub fn savepoint(&mut self) -> Savepoint {
        let savepoint = self.position();
        self.open.fixed = savepoint.operations;
        savepoint
    }

    /// Releases the newest savepoint, so that later changes may again replace the operations before
    /// it.
    pub fn release(&mut self, savepoint: Savepoint) {
        self.open.fixed = self.open.fixed.min(savepoint.fixed);
    }

    /// Marks the start of a request, before its first write. Unlike a
    /// [`savepoint`](State::savepoint), this still lets the request replace earlier changes to
    /// elements.
    #[inline]
    pub fn begin_request(&mut self) -> RequestStart {
        self.open.before_request = self.open.batch.len();
        self.open.replaced.clear();
        RequestStart { batch: self.open_batch(), savepoint: self.position() }
    }

    /// Rolls back the effects of the last request. The queue must have stayed locked since the
    /// request started.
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

    /// Rolls back the current command's effects to `savepoint`. The batch must still be open, and
    /// the effects must not have replaced earlier ones.
    pub fn roll_back(&mut self, savepoint: Savepoint) {
        self.open.batch.truncate(savepoint.operations);
        self.open.fixed = self.open.fixed.min(savepoint.operations);
        self.open.notes.truncate(savepoint.notes);
        self.open.described = savepoint.described;
        self.open.overlay.clear();
        self.watches.roll_back(savepoint.raised_watches);
        self.elements.forget();
    }

    /// Removes and returns the open batch and its notes, without proposing it.
    pub fn take_open(&mut self) -> (WriteBatch, Vec<Note>) {
        self.open.overlay.clear();
        (self.open.fixed, self.open.before_request, self.open.described) = (0, 0, 0);
        self.elements = UncommittedElements::default();
        (std::mem::take(&mut self.open.batch), std::mem::take(&mut self.open.notes))
    }
}
