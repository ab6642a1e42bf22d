//! Acquires and releases [write locks](aryavarth_write_path::KeyLocks) on keys, for threads other
//! than workers.

use std::sync::Arc;
use std::time::Duration;

use aryavarth_types::elements::CollectionId;
use aryavarth_write_path::{BatchId, LockedKeySet, QueueId, QueueIds, QueueState};

use crate::Data;
use crate::cluster::{Cluster, RecordsLock};
use crate::error::{CommandError, LEADERSHIP_LOST};

/// How long to pause after releasing a write lock, so that waiting commands can run before their
/// keys are locked again.
const PAUSE: Duration = Duration::from_millis(2);

/// Minimum size in bytes of a batch that is slow to propose. The log takes at least 10 ms for such
/// a batch, so workers are told to avoid its queue in the meantime.
const LONG_BATCH: u64 = 8 << 20;

/// Maximum number of attempts to lock the records of a shard. `LOCK_INTERVAL` is the delay between
/// attempts.
const LOCK_ATTEMPTS: u32 = 1000;
const LOCK_INTERVAL: Duration = Duration::from_micros(200);

const PENDING_WRITES: CommandError =
    CommandError::retry("TRYAGAIN This node has pending writes and no majority; nothing was done");

/// A guard that prevents other commands from writing the locked keys until it is dropped.
pub struct WriteLock<'s> {
    data: &'s Data,
    queue_ids: QueueIds,
    locked: Arc<LockedKeySet>,
}

impl WriteLock<'_> {
    /// Acquires the lock, and then waits for all earlier writes to complete.
    ///
    /// # Errors
    /// Fails in a cluster if earlier writes cannot complete because a shard has no quorum.
    pub fn acquire(
        data: &Data,
        queue_ids: QueueIds,
        locked: LockedKeySet,
    ) -> Result<WriteLock<'_>, CommandError> {
        let lock = WriteLock { data, queue_ids, locked: Arc::new(locked) };
        let queues = || lock.queue_ids.clone().map(|queue_id| data.write_queues.get(queue_id));
        // Request the locks in ascending queue order to avoid deadlocks. This does not block any
        // commands yet.
        for queue in queues() {
            let mut earlier = queue.lock().locks().request_lock(&lock.locked);
            earlier.retain(|other| other.overlaps(&lock.locked));
            drop(queue.lock_when(|state| !earlier.iter().any(|it| state.locks().contains(it))));
        }
        let earlier = queues().filter_map(|queue| {
            let mut state = queue.lock_when(|state| state.locks().try_grant(&lock.locked));
            // Ignore a failed flush. The holder of this lock has not read anything yet, so it
            // cannot depend on the writes that were rejected.
            let _ = state.flush_for_large_command();
            state.newest_uncommitted_batch()
        });
        data.await_batches(&earlier.collect::<Vec<BatchId>>()).map_err(|_| PENDING_WRITES)?;
        Ok(lock)
    }

    /// Locks a write queue and calls `propose`, which proposes a batch of `bytes` bytes. While a
    /// large batch is being proposed, workers postpone their requests for this queue and serve
    /// other requests instead.
    pub fn with_queue_for_proposal<R>(
        &self,
        queue_id: QueueId,
        bytes: u64,
        propose: impl FnOnce(&mut QueueState) -> R,
    ) -> R {
        let queue = self.data.write_queues.get(queue_id);
        if bytes < LONG_BATCH {
            return propose(&mut queue.lock());
        }
        let proposed = queue.run_slow_proposal(propose);
        self.data.notify_lock_waiters();
        std::thread::sleep(PAUSE);
        proposed
    }

    /// Narrows the lock to the collections in `ids`, so that it no longer keeps the background
    /// sweep from removing other collections.
    pub fn restrict_to_collections(&self, queue_id: QueueId, ids: Vec<CollectionId>) {
        self.data.lock_queue(queue_id).locks().set_locked_collections(&self.locked, ids);
    }

    /// Protects a new collection from garbage collection until its key has been written.
    pub fn add_collection(&self, queue_id: QueueId, id: CollectionId) {
        self.data.lock_queue(queue_id).locks().add_collection(&self.locked, id);
    }
}

impl Drop for WriteLock<'_> {
    fn drop(&mut self) {
        let queues = self.queue_ids.clone().map(|queue_id| self.data.write_queues.get(queue_id));
        let mut is_awaited = false;
        for queue in queues.clone() {
            let mut state = queue.lock();
            is_awaited |= state.locks().release(&self.locked);
            state.waiters().retry_deferred_keys();
            is_awaited |= state.waiters().has_ready_keys();
            self.data.unlock_and_wake_clients(state);
        }
        if is_awaited {
            self.data.notify_lock_waiters();
            std::thread::sleep(PAUSE);
        }
        queues.for_each(|queue| queue.remove_key_lock(&self.locked));
    }
}

/// Pauses the application of a shard's log entries on this node. This may block, so workers must
/// not call it.
///
/// # Errors
/// Fails if the lock cannot be acquired in time, for example during a snapshot.
pub fn acquire_apply_lock(
    cluster: Option<&dyn Cluster>,
    queue_id: QueueId,
) -> Result<RecordsLock, CommandError> {
    for _ in 0..LOCK_ATTEMPTS {
        if let Some(lock) = cluster.and_then(|it| it.try_lock_records(queue_id.shard())) {
            return Ok(lock);
        }
        std::thread::sleep(LOCK_INTERVAL);
    }
    Err(LEADERSHIP_LOST)
}
