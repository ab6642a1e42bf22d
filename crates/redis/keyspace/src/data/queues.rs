//! The write queue operations that are available to the server.
//!
//! # Invariant
//! - A command locks its queue only through its `DataAccess`, which suspends its store reader while
//!   waiting for the lock. The locking methods in this module are for code that runs outside of
//!   commands.

use std::sync::Arc;

use aryavarth::WriteBatch;
use aryavarth_write_path::{
    BatchAnnotation, BatchError, BatchId, BatchOutcomes, Committer, DurabilityPolicy, QueueGuard,
    QueueId, QueueIds, QueueState, SyncQueue, TouchedQueues, Waiter,
};
use parking_lot::MutexGuard;

use super::Data;
use crate::bookkeeping::BookkeepingBatch;
use crate::error::{CommandError, CommandResult};

impl Data {
    // --- Operations that do not lock a queue ---

    #[inline]
    pub fn queue_ids(&self) -> QueueIds {
        self.write_queues.queue_ids()
    }

    #[inline]
    pub fn queue_for_key(&self, key: &[u8]) -> QueueId {
        self.write_queues.queue_for_key(key)
    }

    /// Returns the write queue for the key that the closure yields, or the first queue if it yields
    /// none. The closure is not called if there is only one queue.
    #[inline]
    pub fn queue_for_optional_key<'k>(
        &self,
        get_key: impl FnOnce() -> Option<&'k [u8]>,
    ) -> QueueId {
        self.write_queues.queue_for_optional_key(get_key)
    }

    /// Returns whether there are several write queues, so that a shard split may move a key between
    /// them.
    #[inline]
    pub fn has_multiple_queues(&self) -> bool {
        self.write_queues.has_multiple_queues()
    }

    /// Returns the record of which batches in a queue have completed and which have failed.
    #[inline]
    pub fn batch_outcomes(&self, queue_id: QueueId) -> &BatchOutcomes {
        self.write_queues.get(queue_id).batch_outcomes()
    }

    /// Returns whether a batch has either committed or failed.
    pub fn is_complete(&self, batch: BatchId) -> bool {
        self.write_queues.is_complete(batch)
    }

    pub fn has_failed(&self, batch: BatchId) -> bool {
        self.write_queues.has_failed(batch)
    }

    /// Waits until a batch [is complete](Data::is_complete).
    pub async fn wait_for_completion(&self, batch: BatchId) {
        self.write_queues.wait_for_completion(batch).await;
    }

    /// Creates the committer of a standalone server, which calls `wake` after committing batches.
    pub fn new_committer(
        &self,
        queue: Arc<SyncQueue>,
        policy: Arc<DurabilityPolicy>,
        wake: impl Fn() + Send + Sync + 'static,
    ) -> Committer {
        Committer {
            store: self.store.clone(),
            write_queues: self.write_queues.clone(),
            queue_id: QueueId::FIRST,
            wake: Box::new(wake),
            queue,
            policy,
        }
    }

    // --- Operations that lock a queue ---

    /// Locks a write queue, so that the caller can inspect it and propose a batch atomically.
    pub fn lock_queue(&self, queue_id: QueueId) -> MutexGuard<'_, QueueState> {
        self.write_queues.get(queue_id).lock()
    }

    /// Returns whether a background job is holding a queue's lock for a long time. The job
    /// [announces](Data::notify_lock_waiters) when it is done.
    #[inline]
    pub fn is_queue_held_by_background_job(&self, queue_id: QueueId) -> bool {
        self.write_queues.get(queue_id).is_slow_proposal_running()
    }

    /// Returns a guard that locks one queue at a time, for visiting the queues of many keys.
    #[inline]
    pub fn queue_guard(&self) -> QueueGuard<'_> {
        QueueGuard::new(&self.write_queues)
    }

    /// Proposes the open batches of all queues.
    pub fn propose_all_open_batches(&self) {
        self.write_queues.flush();
    }

    /// Proposes the open batches of the queues in `touched`, and empties that set.
    #[inline]
    pub fn propose_batches_in_queues(&self, touched: &TouchedQueues) {
        self.write_queues.flush_touched_queues(touched);
    }

    /// Blocks until all writes currently in the given queues have completed.
    ///
    /// # Errors
    /// Fails under the same conditions as [`await_batches`](Data::await_batches).
    pub fn await_earlier_writes(&self, queue_ids: QueueIds) -> Result<(), CommandError> {
        let earlier = queue_ids.filter_map(|queue_id| {
            let mut state = self.lock_queue(queue_id);
            state.flush();
            state.newest_uncommitted_batch()
        });
        self.await_batches(&earlier.collect::<Vec<BatchId>>())
    }

    /// Blocks until `is_done` returns `true`. The closure is called with the queue locked.
    pub fn block_until(&self, queue_id: QueueId, is_done: impl FnMut() -> bool) {
        self.write_queues.block_until(queue_id, is_done);
    }

    /// Commits a batch on a standalone server. The caller must have locked all keys.
    pub fn commit_locked(
        &self,
        batch: WriteBatch,
        notes: Vec<BatchAnnotation>,
    ) -> Result<(), BatchError> {
        let proposed = self.lock_queue(QueueId::FIRST).propose_with_annotations(batch, notes);
        self.await_commit(proposed)
    }

    /// Commits a batch that writes the server's internal keys on a standalone server. If a command
    /// has locked all keys, waits for it first.
    pub fn commit_reserved_keys(&self, batch: WriteBatch) -> Result<(), BatchError> {
        let proposed = self.await_first_queue().propose(batch);
        self.await_commit(proposed)
    }

    /// Commits a batch of internal records on a standalone server, without counting it as a change
    /// to the dataset.
    pub fn commit_bookkeeping(&self, batch: WriteBatch) -> CommandResult {
        BookkeepingBatch::propose(self, self.await_first_queue(), |state| state.propose(batch))
            .commit(self)
    }

    fn await_first_queue(&self) -> MutexGuard<'_, QueueState> {
        self.write_queues
            .get(QueueId::FIRST)
            .lock_when(|state| !state.locks().are_all_keys_locked())
    }

    /// Returns whether a queue has no uncommitted writes.
    pub fn is_queue_idle(&self, queue_id: QueueId) -> bool {
        self.lock_queue(queue_id).is_quiescent()
    }

    /// Notifies a queue that its shard's keys have changed without going through it, for example in
    /// a shard split.
    pub fn invalidate_queue_state(&self, queue_id: QueueId) {
        self.lock_queue(queue_id).reset_proposal_chain();
    }

    /// Drops a queue's cached collections if another node may have changed them, because this node
    /// has not led the shard continuously since they were cached.
    pub fn close_collections_unless_leading(&self, state: &mut QueueState) {
        let Some(cluster) = &self.cluster else { return };
        let term = cluster.leased_term(state.queue_id().shard());
        if !term.is_some_and(|term| state.is_ready_for_term(term)) {
            state.close_all_collections();
        }
    }

    /// Returns the reason why writes are being rejected, if any queue is rejecting them.
    pub fn write_rejection_reason(&self) -> Option<BatchError> {
        self.queue_ids().find_map(|queue_id| self.lock_queue(queue_id).last_write_error())
    }

    /// Unregisters a blocked command from the keys that it is waiting for.
    pub fn remove_waiter(&self, queue_id: QueueId, waiter: &Waiter) {
        self.lock_queue(queue_id).waiters().remove(waiter);
    }

    /// Returns whether any command blocked on this queue should be woken because its key has
    /// expired or been written. Returns `false` if the queue is locked, so the caller must poll
    /// again later.
    pub fn has_waiters_to_wake(&self, queue_id: QueueId) -> bool {
        let state = self.write_queues.get(queue_id).try_lock();
        state.is_some_and(|mut state| state.waiters().mark_expired_keys(self.now()))
    }
}
