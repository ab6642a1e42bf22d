//! Group commit for a standalone server. The committer syncs the log, applies the synced batches
//! and releases their replies.
//!
//! ```text
//!  queue: a b c ─▶ take all ─▶ sync ─▶ apply a, b, c ─▶ committed ─▶ wake the waiting workers
//!  queue: d e        arrive during the sync and are committed together by the next one
//! ```
//!
//! The committer runs on its own thread, so that workers do not wait for the disk. However, the
//! round trip to that thread takes as long as a fast sync, so while the disk is fast, an otherwise
//! idle worker commits on its own thread ([`Committer::try_commit_inline`]).
//!
//! To share each sync among more writes, the committer first waits for as many operations as the
//! previous sync covered, but no longer than that sync's [`group_commit_delay`].
//!
//! With `durability = interval`, it syncs any unsynced writes once per interval.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use aryavarth::{AppendedBatch, Durability, KvStore, group_commit_delay};
use aryavarth_base::clock;
use aryavarth_base::progress::Progress;
use parking_lot::{Condvar, Mutex};

use super::{BatchError, BatchNumber, DurabilityPolicy, ProposedBatch, QueueId, WriteQueues};
use crate::free_space::FreeSpaceMonitor;
use crate::metrics::LogMetrics;

/// Maximum sync latency at which workers commit inline instead of using the committer thread.
const QUICK_SYNC: Duration = Duration::from_millis(1);
/// Maximum number of unsynced bytes that a worker commits inline, because a long sync would stall
/// its clients.
const QUICK_SYNC_BYTES: u64 = 4 << 20;
/// Maximum interval between checks of the durability policy and of free disk space.
const TICK: Duration = Duration::from_millis(100);

pub enum SyncQueueEntry {
    /// A batch that has been appended to the log but not yet synced.
    Appended(Arc<ProposedBatch>, AppendedBatch),
    /// A batch that the log rejected, which must still complete in order.
    Refused(BatchNumber),
}

impl SyncQueueEntry {
    fn number(&self) -> BatchNumber {
        match self {
            SyncQueueEntry::Appended(proposed, _) => proposed.number,
            SyncQueueEntry::Refused(number) => *number,
        }
    }
}

#[derive(Default)]
struct Entries {
    waiting: VecDeque<SyncQueueEntry>,
    operations: usize,
}

/// The committer's work queue: batches waiting to be synced, and explicit sync requests.
#[derive(Default)]
pub struct SyncQueue {
    entries: Mutex<Entries>,
    changed: Condvar,
    /// Held while batches are dequeued and committed, so that they commit in order.
    committing: Mutex<()>,
    /// Number of workers currently inside [`SyncQueue::push_without_waking`].
    quiet: AtomicUsize,
    /// Number of batches that have been pushed but have not completed.
    uncommitted: AtomicUsize,
    unsynced: AtomicBool,
    /// Whether a sync of unsynced writes is running.
    syncing: AtomicBool,
    /// Whether a thread has requested a sync and is waiting for it.
    asked: AtomicBool,
    /// Whether a sync has failed, after which no later sync can succeed.
    has_failed: AtomicBool,
    syncs: Mutex<Syncs>,
    synced: Condvar,
    stopping: AtomicBool,
    /// Number of operations in the previous commit. The next commit waits briefly for a similar
    /// number to accumulate.
    last_operations: AtomicUsize,
    last_sync_nanos: AtomicU64,
    metrics: Arc<LogMetrics>,
    /// Tracks the iterations of the committer's loop for the watchdog.
    rounds: Progress,
    /// Tracks the sync in progress for the watchdog, on whichever thread it runs.
    running_sync: Progress,
    /// Bytes written since the last sync began. The watchdog's time limit for the next sync grows
    /// with this number.
    unsynced_bytes: AtomicU64,
    sync_size_listener: OnceLock<Box<dyn Fn(u64) + Send + Sync>>,
}

/// The sequence numbers of explicit sync requests.
#[derive(Default)]
struct Syncs {
    /// Sequence number of the most recently requested sync.
    asked: u64,
    /// Sequence number of the most recently completed sync.
    done: u64,
}

impl SyncQueue {
    pub fn new(metrics: Arc<LogMetrics>) -> SyncQueue {
        SyncQueue { metrics, ..SyncQueue::default() }
    }

    pub fn metrics(&self) -> &LogMetrics {
        &self.metrics
    }

    /// Returns the progress counter that advances on each iteration of the committer's loop.
    pub fn loop_progress(&self) -> &Progress {
        &self.rounds
    }

    /// Returns the progress counter with which the watchdog monitors a sync in progress.
    pub fn sync_progress(&self) -> &Progress {
        &self.running_sync
    }

    /// Registers a callback that receives the number of bytes that the current sync has to write.
    /// This lets the watchdog allow more time for a large sync. Only the first registration has an
    /// effect.
    pub fn set_sync_size_listener(&self, listener: impl Fn(u64) + Send + Sync + 'static) {
        self.sync_size_listener.get_or_init(|| Box::new(listener));
    }

    /// Records that `bytes` bytes were written to the log, which the next sync has to cover.
    pub fn record_bytes_written(&self, bytes: u64) {
        self.unsynced_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    fn allow_for_sync(&self, bytes: u64) {
        if let Some(listener) = self.sync_size_listener.get() {
            listener(bytes);
        }
    }

    /// Enqueues a batch and wakes the committer, unless a worker is in `push_without_waking`.
    pub fn push(&self, entry: SyncQueueEntry) {
        self.uncommitted.fetch_add(1, Ordering::AcqRel);
        let mut entries = self.entries.lock();
        if let SyncQueueEntry::Appended(proposed, _) = &entry {
            entries.operations += proposed.batch.len();
        }
        entries.waiting.push_back(entry);
        // Read `quiet` while holding the lock, so that no wakeup is lost. If it is nonzero,
        // `push_without_waking` will see the new entry, because it checks the queue after
        // decrementing `quiet`.
        if self.quiet.load(Ordering::Relaxed) == 0 {
            self.changed.notify_one();
        }
    }

    /// Runs `push`, which may enqueue batches, without waking the committer's thread. Returns
    /// whether any batches are waiting, in which case the caller must commit them or call
    /// [`SyncQueue::wake`].
    pub fn push_without_waking(&self, push: impl FnOnce()) -> bool {
        self.quiet.fetch_add(1, Ordering::Relaxed);
        push();
        self.quiet.fetch_sub(1, Ordering::Relaxed);
        !self.entries.lock().waiting.is_empty()
    }

    /// Wakes the committer's thread.
    pub fn wake(&self) {
        let _entries = self.entries.lock();
        self.changed.notify_one();
    }

    /// Returns whether all enqueued batches have completed.
    pub fn is_idle(&self) -> bool {
        self.uncommitted.load(Ordering::Acquire) == 0
    }

    /// Records that there are unsynced writes.
    pub fn mark_unsynced(&self) {
        if !self.unsynced.load(Ordering::Relaxed) {
            self.unsynced.store(true, Ordering::Release);
        }
    }

    /// Returns whether all completed batches and all writes recorded by `mark_unsynced` have been
    /// synced.
    pub fn is_synced(&self) -> bool {
        // The flags must be read in this order. A sync sets `syncing` before it clears `unsynced`,
        // and sets `has_failed` before it clears `syncing`.
        !self.unsynced.load(Ordering::Acquire)
            && !self.syncing.load(Ordering::Acquire)
            && !self.has_failed.load(Ordering::Acquire)
    }

    /// Requests a sync of all earlier writes and waits up to `timeout` for it. Returns whether they
    /// were synced.
    pub fn sync_now(&self, timeout: Option<Duration>) -> bool {
        let mut syncs = self.syncs.lock();
        syncs.asked += 1;
        let mine = syncs.asked;
        drop(syncs);
        self.asked.store(true, Ordering::Release);
        let entries = self.entries.lock();
        self.changed.notify_one();
        drop(entries);
        let mut syncs = self.syncs.lock();
        let is_due = |syncs: &mut Syncs| syncs.done < mine;
        match timeout {
            None => self.synced.wait_while(&mut syncs, is_due),
            Some(timeout) => _ = self.synced.wait_while_for(&mut syncs, is_due, timeout),
        }
        syncs.done >= mine && !self.has_failed.load(Ordering::Acquire)
    }

    /// Stops the committer once the queue is empty.
    pub fn stop(&self) {
        self.stopping.store(true, Ordering::Release);
        let _entries = self.entries.lock();
        self.changed.notify_one();
    }

    /// Waits for a batch to arrive, with `longest` as the timeout. Then waits briefly for more
    /// batches, so that one sync covers them all.
    fn wait(&self, longest: Duration) {
        let mut entries = self.entries.lock();
        let is_disturbed =
            || self.stopping.load(Ordering::Acquire) || self.asked.load(Ordering::Acquire);
        let is_idle = |entries: &mut Entries| entries.waiting.is_empty() && !is_disturbed();
        self.changed.wait_while_for(&mut entries, is_idle, longest);
        let expected = self.last_operations.load(Ordering::Relaxed);
        let last_sync = Duration::from_nanos(self.last_sync_nanos.load(Ordering::Relaxed));
        let is_short = |entries: &mut Entries| {
            !entries.waiting.is_empty() && entries.operations < expected && !is_disturbed()
        };
        self.changed.wait_while_for(&mut entries, is_short, group_commit_delay(last_sync));
    }

    /// Takes all waiting batches. The caller must hold `committing`.
    fn take(&self) -> VecDeque<SyncQueueEntry> {
        let taken = std::mem::take(&mut *self.entries.lock());
        if !taken.waiting.is_empty() {
            self.last_operations.store(taken.operations, Ordering::Relaxed);
        }
        taken.waiting
    }
}

pub struct Committer {
    pub store: KvStore,
    pub queue: Arc<SyncQueue>,
    /// The write queues to notify when a batch completes.
    pub write_queues: WriteQueues,
    /// The write queue whose batches this committer commits.
    pub queue_id: QueueId,
    pub policy: Arc<DurabilityPolicy>,
    /// Callback that wakes the workers after batches have completed.
    pub wake: Box<dyn Fn() + Send + Sync>,
}

impl Committer {
    /// Commits the waiting batches on the calling thread, which should be an otherwise idle worker.
    /// Returns `false` without committing if another thread is doing so or the sync may be slow.
    pub fn try_commit_inline(&self) -> bool {
        let last_sync = Duration::from_nanos(self.queue.last_sync_nanos.load(Ordering::Relaxed));
        if last_sync > QUICK_SYNC
            || self.queue.unsynced_bytes.load(Ordering::Relaxed) > QUICK_SYNC_BYTES
        {
            return false;
        }
        let Some(_committing) = self.queue.committing.try_lock() else { return false };
        self.commit(self.queue.take());
        true
    }

    /// Runs the commit loop until the queue has been stopped and drained.
    pub fn run(&self) {
        let mut synced_at = clock::monotonic_now();
        let mut volume = FreeSpaceMonitor::default();
        loop {
            self.queue.rounds.advance();
            volume.check_free_space(&self.store);
            let interval = match self.policy.get() {
                Durability::Interval(interval) => interval,
                _ => TICK,
            };
            self.queue.wait(self.until_sync(interval, synced_at).unwrap_or(interval).min(TICK));
            let committing = self.queue.committing.lock();
            let taken = self.queue.take();
            let is_idle = taken.is_empty();
            self.commit(taken);
            drop(committing);
            if !is_idle {
                synced_at = clock::monotonic_now();
            } else if self.queue.stopping.load(Ordering::Acquire) {
                self.answer_syncs();
                return;
            }
            self.answer_syncs();
            if self.until_sync(interval, synced_at) == Some(Duration::ZERO) {
                synced_at = clock::monotonic_now();
                self.sync_if_written();
            }
        }
    }

    /// Returns the time left until unsynced writes must be synced, or `None` if there are none or
    /// the policy requires no sync.
    fn until_sync(&self, interval: Duration, synced_at: Duration) -> Option<Duration> {
        // Unsynced writes can exist even under the `always` policy, if the policy was changed after
        // they were written.
        let waits =
            self.policy.get() != Durability::Os && self.queue.unsynced.load(Ordering::Acquire);
        waits.then(|| interval.saturating_sub(clock::monotonic_now().saturating_sub(synced_at)))
    }

    fn sync_if_written(&self) {
        self.queue.syncing.store(true, Ordering::Release);
        if self.queue.unsynced.swap(false, Ordering::AcqRel) {
            // The error can be ignored here, because a failed sync fences the store and the next
            // write reports it.
            let _ = self.sync();
        }
        self.queue.syncing.store(false, Ordering::Release);
    }

    /// Satisfies all pending sync requests with a single sync.
    fn answer_syncs(&self) {
        if !self.queue.asked.swap(false, Ordering::AcqRel) {
            return;
        }
        let asked = self.queue.syncs.lock().asked;
        self.sync_if_written();
        self.queue.syncs.lock().done = asked;
        self.queue.synced.notify_all();
    }

    fn sync(&self) -> Result<(), aryavarth::Error> {
        let begun = clock::monotonic_now();
        self.queue.allow_for_sync(self.queue.unsynced_bytes.swap(0, Ordering::Relaxed));
        let running = self.queue.running_sync.begin_operation();
        let outcome = self.store.sync();
        drop(running);
        self.queue.allow_for_sync(0);
        let took = clock::monotonic_now().saturating_sub(begun);
        self.queue.last_sync_nanos.store(took.as_nanos() as u64, Ordering::Relaxed);
        self.queue.metrics.record_sync(took, &outcome);
        if outcome.is_err() {
            self.queue.has_failed.store(true, Ordering::Release);
        }
        outcome.inspect_err(
            |error| tracing::error!(%error, "sync failed: further writes will be rejected"),
        )
    }

    fn commit(&self, taken: VecDeque<SyncQueueEntry>) {
        let Some(last) = taken.back().map(SyncQueueEntry::number) else { return };
        let count = taken.len();
        match self.sync_and_apply(taken) {
            // Ignore the returned flush deadline, which only Raft logs use.
            Ok(()) => _ = self.write_queues.get(self.queue_id).on_batches_completed(last),
            Err(error) => self.fail(last, &error),
        }
        self.queue.uncommitted.fetch_sub(count, Ordering::AcqRel);
        (self.wake)();
    }

    fn sync_and_apply(&self, taken: VecDeque<SyncQueueEntry>) -> Result<(), BatchError> {
        if taken.iter().any(|entry| matches!(entry, SyncQueueEntry::Appended(..))) {
            self.sync().map_err(|error| match error {
                // An earlier sync failed, but these batches are already in the log, so their
                // outcome is unknown.
                aryavarth::Error::Fenced { cause } => BatchError::Unknown(cause),
                other => other.into(),
            })?;
        }
        for entry in taken {
            if let SyncQueueEntry::Appended(proposed, appended) = entry {
                self.store.apply(&proposed.batch, appended)?;
            }
        }
        Ok(())
    }

    /// Fails all in-flight batches. This includes both the batches that the committer has already
    /// dequeued and any that were appended afterwards.
    fn fail(&self, taken: BatchNumber, error: &BatchError) {
        let queue = self.write_queues.get(self.queue_id);
        queue.fail_in_flight_batches(error);
        queue.on_batches_completed(taken);
    }
}
