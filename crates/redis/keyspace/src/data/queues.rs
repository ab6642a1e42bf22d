//! What the server may do with the write queues.
//!
//! # Invariant
//! - A command locks its queue only through its `DataAccess`, which interrupts its reader while it
//!   waits. The operations here that lock are for code outside of commands.

use std::sync::Arc;

use aryavarth::WriteBatch;
use aryavarth_write_path::{
    BatchError, BatchId, Committer, DurabilityPolicy, Note, Outcomes, QueueGuard, QueueId,
    QueueIds, State, SyncQueue, TouchedQueues, Waiter,
};
use parking_lot::MutexGuard;

use super::Data;
use crate::bookkeeping::Bookkeeping;
use crate::error::{CommandError, CommandResult};

impl Data {
    // --- without a lock ---

    #[inline]
    pub fn queue_ids(&self) -> QueueIds {
        self.write_queues.queue_ids()
    }

    #[inline]
    pub fn queue_of(&self, key: &[u8]) -> QueueId {
        self.write_queues.queue_of(key)
    }

    /// The queue of the key that `key` returns, or the first queue. Does not call `key` if there is
    /// only one queue.
    #[inline]
    pub fn queue_by<'k>(&self, key: impl FnOnce() -> Option<&'k [u8]>) -> QueueId {
        self.write_queues.queue_by(key)
    }

    /// Whether a split may move a key to another queue.
    #[inline]
    pub fn has_several_queues(&self) -> bool {
        self.write_queues.are_several()
    }

    /// Which batches of a queue have completed, and which of them have failed.
    #[inline]
    pub fn outcomes(&self, queue_id: QueueId) -> &Outcomes {
        self.write_queues.of(queue_id).outcomes()
    }

    /// Whether a batch was committed or has failed.
    pub fn is_complete(&self, batch: BatchId) -> bool {
        self.write_queues.is_complete(batch)
    }

    pub fn has_failed(&self, batch: BatchId) -> bool {
        self.write_queues.has_failed(batch)
    }

    /// Waits until a batch [is complete](Data::is_complete).
    pub async fn completion(&self, batch: BatchId) {
        self.write_queues.completion(batch).await;
    }

    /// What commits the batches of a single server, and then calls `wake`.
    pub fn committer(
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

    // --- with a lock ---

    /// For a caller that checks a queue and proposes a batch in one step.
    pub fn lock_queue(&self, queue_id: QueueId) -> MutexGuard<'_, State> {
        self.write_queues.of(queue_id).lock()
    }

    /// Whether a job keeps a queue locked for long. It [announces](Data::announce_lock_change) the end.
    #[inline]
    pub fn has_long_proposal(&self, queue_id: QueueId) -> bool {
        self.write_queues.of(queue_id).has_long_proposal()
    }

    /// For a caller that visits the queues of many keys.
    #[inline]
    pub fn queue_guard(&self) -> QueueGuard<'_> {
        QueueGuard::new(&self.write_queues)
    }

    /// Proposes the open batches of all queues.
    pub fn propose_all(&self) {
        self.write_queues.flush();
    }

    /// Proposes the open batches of the queues in `touched`, and empties that set.
    #[inline]
    pub fn propose_touched(&self, touched: &TouchedQueues) {
        self.write_queues.flush_touched(touched);
    }

    /// Blocks until all writes that these queues have now are complete.
    ///
    /// # Errors
    /// As [`await_all`](Data::await_all).
    pub fn await_earlier_writes(&self, queue_ids: QueueIds) -> Result<(), CommandError> {
        let earlier = queue_ids.filter_map(|queue_id| {
            let mut state = self.lock_queue(queue_id);
            state.flush();
            state.newest_uncommitted()
        });
        self.await_all(&earlier.collect::<Vec<BatchId>>())
    }

    /// Blocks until `is_done`, which is called with the queue locked.
    pub fn block_until(&self, queue_id: QueueId, is_done: impl FnMut() -> bool) {
        self.write_queues.block_until(queue_id, is_done);
    }

    /// Commits a batch on a single server, for a caller that has locked all keys.
    pub fn commit_locked(&self, batch: WriteBatch, notes: Vec<Note>) -> Result<(), BatchError> {
        let proposed = self.lock_queue(QueueId::FIRST).propose_noted(batch, notes);
        self.await_commit(proposed)
    }

    /// Commits a batch of reserved keys on a single server, once no other thread has locked all keys.
    pub fn commit_reserved(&self, batch: WriteBatch) -> Result<(), BatchError> {
        let proposed = self.await_first_queue().propose(batch);
        self.await_commit(proposed)
    }

    /// The same for a batch that does not count as a change of the data.
    pub fn commit_bookkeeping(&self, batch: WriteBatch) -> CommandResult {
        Bookkeeping::propose(self, self.await_first_queue(), |state| state.propose(batch))
            .commit(self)
    }

    fn await_first_queue(&self) -> MutexGuard<'_, State> {
        self.write_queues.of(QueueId::FIRST).lock_when(|state| !state.locks().cover_all())
    }

    /// Whether a queue has no uncommitted writes.
    pub fn is_quiet(&self, queue_id: QueueId) -> bool {
        self.lock_queue(queue_id).is_quiet()
    }

    /// Call this after the keys of a shard have changed without its queue, as by a split.
    pub fn renew_queue(&self, queue_id: QueueId) {
        self.lock_queue(queue_id).renew();
    }

    /// Why some queue refuses writes.
    pub fn write_trouble(&self) -> Option<BatchError> {
        self.queue_ids().find_map(|queue_id| self.lock_queue(queue_id).trouble())
    }

    /// Removes a command from those that wait for keys.
    pub fn remove_waiter(&self, queue_id: QueueId, waiter: &Waiter) {
        self.lock_queue(queue_id).waiters().remove(waiter);
    }

    /// Returns whether a key that a command waits for in this queue has expired or was written.
    /// Returns false if the queue is locked, so the caller must ask again later.
    pub fn has_due_waiters(&self, queue_id: QueueId) -> bool {
        let state = self.write_queues.of(queue_id).try_lock();
        state.is_some_and(|mut state| state.waiters().touch_expired(self.now()))
    }
}
