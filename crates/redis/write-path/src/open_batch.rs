//! Operations on the open batch: staging effects, replacing earlier ones and rolling them back.

use aryavarth::{KeyspaceNumber, Operation, SpaceClaim, WriteBatch, WriteEffect};
use aryavarth_base::containment::without_panic_containment;
use aryavarth_topology::CHANGES;
use aryavarth_topology::reserved::change_stream_head_key;

use super::elements::UncommittedElements;
use super::{BatchAnnotation, BatchId, EncodedCommands, OpenBatch, QueueState, WakeReason};

/// Minimum size, in bytes, at which a value replaces an earlier write to its key in the same batch
/// instead of being appended.
#[cfg(not(any(test, feature = "simulation")))]
const WORTH_REPLACING: usize = 4 << 10;
/// Tests use a tiny threshold, so that random commands exercise in-place replacement.
#[cfg(any(test, feature = "simulation"))]
const WORTH_REPLACING: usize = 1;

/// Maximum total size of the replication commands attached to a batch, in bytes. They need a
/// separate limit, because a script that modifies one value many times produces many commands but
/// few records.
const MAX_DESCRIBED: usize = 256 << 20;

/// A position in the open batch to which it can be rolled back.
#[derive(Clone, Copy, Debug)]
pub struct Savepoint {
    /// Number of operations in the batch when the savepoint was taken.
    pub operations: usize,
    /// The previous value of the open batch's `fixed` field, which counts the leading operations
    /// that must not be replaced in place.
    fixed: usize,
    notes: usize,
    described: usize,
    raised_watches: usize,
}

/// Marks where a request's writes start in the open batch, so that the request can be rolled back.
#[derive(Clone, Copy, Debug)]
pub struct RequestSavepoint {
    pub batch: BatchId,
    savepoint: Savepoint,
}

/// How an effect was added to the open batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StageOutcome {
    Added,
    /// The effect replaced an earlier write to the same key by the same transaction.
    Replaced,
}

impl QueueState {
    #[inline]
    pub fn open_batch_id(&self) -> BatchId {
        self.id(self.open.number)
    }

    /// Returns the number of effects in the open batch and their size in bytes.
    #[inline]
    pub fn open_batch_size(&self) -> (usize, u64) {
        (self.open.batch.len(), self.open.batch.bytes())
    }

    /// Returns the size of the open batch in bytes, including its change descriptions.
    pub fn open_batch_bytes(&self) -> usize {
        self.open.batch.bytes() as usize + self.open.described.min(MAX_DESCRIBED)
    }

    /// Declares how much of the reserved disk space the next effects may use if the disk is full.
    #[inline]
    pub fn set_disk_space_claim(&mut self, claim: SpaceClaim) {
        self.open.batch.declare_space_claim(claim);
    }

    /// Adds an effect to the open batch.
    pub fn stage_write(&mut self, keyspace: KeyspaceNumber, key: &[u8], effect: WriteEffect<'_>) {
        self.set_disk_space_claim(if effect == WriteEffect::Remove {
            SpaceClaim::Remove
        } else {
            SpaceClaim::Growth
        });
        self.open.batch.in_keyspace(keyspace).push(key, effect);
        self.notify_key_written(keyspace, key, WakeReason::Any);
    }

    /// Adds a write to the open batch for the transaction whose operations start at index `first`.
    ///
    /// Where possible, a large value overwrites the transaction's earlier write to the same key. A
    /// bitmap that is modified a hundred times is then written only once.
    #[inline(always)]
    pub fn stage_in_transaction(
        &mut self,
        first: usize,
        keyspace: KeyspaceNumber,
        key: &[u8],
        effect: WriteEffect<'_>,
        change: WakeReason,
    ) -> StageOutcome {
        without_panic_containment(|| {
            let replaced = match effect {
                WriteEffect::Set { value, .. } => self.replaced(first, keyspace, key, value.len()),
                WriteEffect::Remove => None,
            };
            self.notify_key_written(keyspace, key, change);
            if let Some(number) = replaced {
                self.open.batch.replace(number, effect);
                return StageOutcome::Replaced;
            }
            self.open.batch.in_keyspace(keyspace).push(key, effect);
            StageOutcome::Added
        })
    }

    /// Looks for an operation in the open batch that can be replaced in place by a new write of
    /// `length` bytes to `key`, and returns its index. Operations before index `first` are not
    /// considered.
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
        let OpenBatch { batch, overlay, .. } = &mut self.open;
        let newest = overlay.find(batch, keyspace, key).filter(|newest| *newest >= first)?;
        let has_place = newest + 1 == batch.len()
            || matches!(batch.operation(newest).effect, WriteEffect::Set { value, .. } if value.len() == length);
        has_place.then_some(newest)
    }

    /// Returns how many bytes of the open batch would be replaced if the transaction that starts at
    /// operation `first` wrote `length` bytes to `key`.
    pub fn replaced_byte_count(
        &mut self,
        first: usize,
        keyspace: KeyspaceNumber,
        key: &[u8],
        length: usize,
    ) -> u64 {
        let replaced = self.replaced(first, keyspace, key, length);
        let replaced = replaced.map(|number| self.open.batch.operation(number));
        replaced.map_or(0, |Operation { key, effect, .. }| match effect {
            WriteEffect::Set { value, .. } => (key.len() + value.len()) as u64,
            WriteEffect::Remove => key.len() as u64,
        })
    }

    /// Adds notifications about the last effect, which are sent once it is committed.
    pub fn add_annotations(&mut self, annotations: impl IntoIterator<Item = BatchAnnotation>) {
        self.open.notes.extend(annotations);
    }

    /// Returns the notes attached to the open batch.
    pub fn annotations(&self) -> &[BatchAnnotation] {
        &self.open.notes
    }

    /// Attaches the commands that reproduce a change on replicas. Pass `None` if the change cannot
    /// be expressed as commands.
    pub fn attach_replication_commands(
        &mut self,
        keyspace: KeyspaceNumber,
        commands: Option<EncodedCommands>,
    ) {
        let OpenBatch { batch, notes, described, .. } = &mut self.open;
        *described +=
            commands.as_ref().map_or(0, |it| it.packed.len() + size_of::<BatchAnnotation>());
        match commands.filter(|_| *described <= MAX_DESCRIBED) {
            Some(commands) if commands.count == 0 => {}
            Some(commands) => {
                notes.push(BatchAnnotation::Described {
                    keyspace,
                    commands,
                    operations: batch.len(),
                });
            }
            None if notes.last() == Some(&BatchAnnotation::Undescribed) => {}
            None => notes.push(BatchAnnotation::Undescribed),
        }
    }

    /// Marks the last write as covered by replication commands, so that it is not replicated
    /// separately.
    pub fn mark_last_write_replicated(&mut self) {
        let last = self.open.batch.len().checked_sub(1);
        self.open.notes.extend(last.map(|operation| BatchAnnotation::Covered { operation }));
    }

    /// Marks a collection's changed elements as covered by replication commands, so that they are
    /// not replicated separately.
    pub fn mark_elements_replicated(&mut self) {
        self.open.notes.push(BatchAnnotation::CoveredElements);
    }

    /// Attaches replication commands for a change that writes nothing, such as an expiry. The
    /// commands are replicated after all changes that are still uncommitted. The caller must flush
    /// the write queue afterwards.
    pub fn replicate_without_write(&mut self, keyspace: KeyspaceNumber, commands: EncodedCommands) {
        if self.open.batch.is_empty() && self.observed.is_recording_changes() {
            // An empty batch is never proposed, so add a placeholder to ensure that the change is
            // recorded in the change stream.
            self.stage_change_stream_head();
        }
        if !self.open.batch.is_empty() {
            return self.attach_replication_commands(keyspace, Some(commands));
        }
        let operations = self.in_flight.back().map_or(0, |last| last.proposed.batch.len());
        let note = BatchAnnotation::Described { keyspace, commands, operations };
        match self.in_flight.back_mut() {
            Some(last) => last.notes.push(note),
            None => self.observed.send_to_replication_feed(&self.open.batch, &[note]),
        }
    }

    /// Adds a placeholder for the change stream's head record to the open batch, which must be
    /// empty. The change recorder later adds the real head record, creating a new stream if
    /// necessary.
    pub fn stage_change_stream_head(&mut self) {
        debug_assert!(self.open.batch.is_empty());
        let head = change_stream_head_key(self.queue_id.shard());
        self.open.batch.in_keyspace(CHANGES.number).remove(head);
    }

    /// Proposes the open batch, followed by a batch that contains only `annotations` and the head
    /// of the change stream.
    pub fn propose_change_stream_head(&mut self, annotations: Vec<BatchAnnotation>) -> BatchId {
        let mut batch = WriteBatch::new();
        batch.in_keyspace(CHANGES.number).remove(change_stream_head_key(self.queue_id.shard()));
        self.propose_with_annotations(batch, annotations)
    }

    /// Creates a savepoint at the end of the open batch, and protects the earlier operations from
    /// being replaced.
    pub fn savepoint(&mut self) -> Savepoint {
        let savepoint = self.position();
        self.open.fixed = savepoint.operations;
        savepoint
    }

    /// Releases the newest savepoint. Operations that were added before the savepoint can then be
    /// replaced by later changes again.
    pub fn release_savepoint(&mut self, savepoint: Savepoint) {
        self.open.fixed = self.open.fixed.min(savepoint.fixed);
    }

    /// Marks the start of a request, before its first write. Unlike a
    /// [`savepoint`](QueueState::savepoint), the mark does not prevent the request from replacing
    /// element changes that earlier requests added to the open batch.
    #[inline]
    pub fn begin_request(&mut self) -> RequestSavepoint {
        self.open.before_request = self.open.batch.len();
        self.open.replaced.clear();
        RequestSavepoint { batch: self.open_batch_id(), savepoint: self.position() }
    }

    /// Rolls back the effects of the last request. The queue must have stayed locked since the
    /// request started.
    pub fn roll_back_request(&mut self, start: RequestSavepoint) {
        assert_eq!(self.open_batch_id(), start.batch, "all effects of a request are in one batch");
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
            raised_watches: self.watches.triggered_watch_count(),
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
        self.elements.invalidate();
    }

    /// Removes and returns the open batch and its notes, without proposing it.
    pub fn take_open_batch(&mut self) -> (WriteBatch, Vec<BatchAnnotation>) {
        self.open.overlay.clear();
        (self.open.fixed, self.open.before_request, self.open.described) = (0, 0, 0);
        self.elements = UncommittedElements::default();
        (std::mem::take(&mut self.open.batch), std::mem::take(&mut self.open.notes))
    }
}
