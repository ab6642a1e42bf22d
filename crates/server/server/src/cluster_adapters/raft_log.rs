//! Connects a write queue to its shard's Raft group. A batch is committed once a quorum has it on
//! disk and this node has applied it.
//!
//! ```text
//!  proposed batch ─▶ Raft group ─▶ quorum ─▶ applied ─┐ results from all queues,
//!  rejected batch ────────────────────────────────────┤ possibly out of order
//!                                                     ▼
//!             CompletionTask: completes each queue's batches in order, then wakes the workers
//! ```
//!
//! Only a few batches are in flight at a time. Later writes accumulate in the open batch, which is
//! proposed when it is as large as the previous batch or when that batch completes. The busier a
//! shard is, the more commands therefore share a log entry. The completion task also flushes queues
//! that have waited long enough for more writes, and retries batches that wait for disk space.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use aryavarth::{DiskFullness, WriteBatch};
use aryavarth_base::blocking::run_blocking_in_place;
use aryavarth_base::clock;
use aryavarth_node::LocalShards;
use aryavarth_replication::{ProposalPrecondition, SpaceDecision};
use aryavarth_topology::{Backpressure, CHANGES, Slot};
use aryavarth_write_path::metrics::LogMetrics;
use aryavarth_write_path::{
    BatchError, BatchId, BatchNumber, BatchNumbering, Log, ProposalStatus, ProposedBatch, QueueId,
    WriteQueues,
};
use tokio::sync::mpsc;

/// Maximum number of batches in flight per queue.
const WINDOW: usize = 2;
/// Maximum number of results that the completion task dequeues at a time.
const TAKEN_AT_ONCE: usize = 1024;

/// Maximum number of write operations whose completion is processed inline. If there are more, they
/// are processed as blocking work, so that the thread's other tasks can continue.
const COMPLETED_INLINE: usize = 4096;
/// Interval at which a batch that waits for disk space is proposed again.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The outcome of one batch, as sent to the completion task.
struct Completion {
    batch: BatchId,
    /// Number of effects in the batch.
    effects: usize,
    /// The result, or `None` if the batch was deferred and must be proposed again.
    outcome: Option<Result<(), BatchError>>,
}

/// Sends results to the [`CompletionTask`].
#[derive(Clone)]
pub(crate) struct CompletionSender {
    results: mpsc::UnboundedSender<Completion>,
}

impl CompletionSender {
    /// Sends a batch's outcome to the completion task. If the task has exited, the outcome is
    /// dropped, because no reply is waiting for it.
    fn send(&self, batch: BatchId, effects: usize, outcome: Result<(), BatchError>) {
        let _ = self.results.send(Completion { batch, effects, outcome: Some(outcome) });
    }

    /// Asks the completion task to propose a deferred batch again after [`RETRY_INTERVAL`].
    fn schedule_retry(&self, batch: BatchId) {
        let _ = self.results.send(Completion { batch, effects: 0, outcome: None });
    }
}

/// A write queue's log that replicates batches through the shard's Raft group.
pub(crate) struct RaftLog {
    queue_id: QueueId,
    shards: Arc<LocalShards>,
    completions: CompletionSender,
    metrics: Arc<LogMetrics>,
}

impl RaftLog {
    pub fn new(
        queue_id: QueueId,
        shards: Arc<LocalShards>,
        completions: CompletionSender,
        metrics: Arc<LogMetrics>,
    ) -> RaftLog {
        RaftLog { queue_id, shards, completions, metrics }
    }

    fn id(&self, number: BatchNumber) -> BatchId {
        BatchId { queue_id: self.queue_id, number }
    }

    fn has_own_keys(&self, batch: &WriteBatch) -> bool {
        let slots = self.shards.slots();
        let of_slots = batch.operations().filter(|it| it.keyspace != CHANGES.number);
        let mut keys = of_slots.map(|operation| operation.key);
        keys.all(|key| slots.shard_of(Slot::for_key(key)) == Some(self.queue_id.shard()))
    }
}

/// Converts the error of a Raft group into the error that the writers of a batch receive.
fn batch_error(error: aryavarth_replication::Error) -> BatchError {
    use aryavarth_replication::Error;
    match error {
        Error::NotLeader { .. }
        | Error::QuorumLost
        | Error::NoSuchShard { .. }
        | Error::Stopped => BatchError::NotLed,
        Error::Store(error) => error.into(),
        other => BatchError::Undecided(match other {
            Error::Unknown { cause } => cause.to_owned(),
            other => other.to_string(),
        }),
    }
}

impl Log for RaftLog {
    fn propose(&self, proposed: &Arc<ProposedBatch>) -> Result<ProposalStatus, BatchError> {
        let local = self.shards.get(self.queue_id.shard());
        // The shard may have been split since the command was evaluated.
        if local.is_suspended() || !self.has_own_keys(&proposed.batch) {
            return Err(BatchError::NotLed);
        }
        aryavarth::check_batch_fits_entry(&proposed.batch)?;
        let group = local.group().ok_or(BatchError::NotLed)?;
        let id = self.id(proposed.number);
        let may_wait = proposed.may_wait_for_compaction;
        let reservation = match group.reserve_space(&proposed.batch, proposed.fullness, may_wait) {
            SpaceDecision::Reserved(reservation) => reservation,
            SpaceDecision::Rejected => return Err(BatchError::DiskFull),
            SpaceDecision::Deferred if !group.is_leader() => return Err(BatchError::NotLed),
            SpaceDecision::Deferred => {
                self.completions.schedule_retry(id);
                return Ok(ProposalStatus::Deferred);
            }
        };
        group.check_index_capacity(&proposed.batch)?;
        self.metrics.record_batch(&proposed.batch);
        let completions = self.completions.clone();
        let effects = proposed.batch.len();
        let done = move |outcome: Result<_, aryavarth_replication::Error>| {
            drop(reservation);
            completions.send(id, effects, outcome.map(drop).map_err(batch_error));
        };
        group.propose_with_callback(
            Arc::clone(&proposed.batch),
            ProposalPrecondition::Chain(proposed.chain),
            done,
        );
        Ok(ProposalStatus::InFlight)
    }

    fn complete_after(&self, number: BatchNumber) {
        self.completions.send(self.id(number), 0, Ok(()));
    }

    fn fullness(&self) -> DiskFullness {
        let group = self.shards.get(self.queue_id.shard()).group();
        group.map_or(DiskFullness::Ample, |group| group.disk_fullness())
    }

    fn order(&self) -> BatchNumbering {
        BatchNumbering::WithoutGaps
    }

    fn backpressure(&self) -> Option<Backpressure> {
        self.shards.get(self.queue_id.shard()).group()?.backpressure()
    }

    fn window(&self) -> Option<usize> {
        Some(WINDOW)
    }
}

/// The async task that completes the batches of all queues, preserving each queue's order.
pub(crate) struct CompletionTask {
    incoming: mpsc::UnboundedReceiver<Completion>,
    queues: BTreeMap<usize, PendingResults>,
}

/// Buffers a queue's out-of-order results until the earlier batches have completed.
struct PendingResults {
    queue_id: QueueId,
    next: BatchNumber,
    early: BTreeMap<BatchNumber, Result<(), BatchError>>,
    /// Monotonic deadline at which the queue stops waiting for more writes and is flushed.
    gathers_until: Option<Duration>,
    /// Monotonic timestamp at which the queue proposes its deferred batches again.
    retry_at: Option<Duration>,
}

impl PendingResults {
    /// Processes the batch results in order, until it reaches one that has not arrived yet. Records
    /// any failures, and returns the number of the last batch processed.
    fn advance(&mut self, write_queues: &WriteQueues) -> Option<BatchNumber> {
        let mut last = None;
        while let Some(outcome) = self.early.remove(&self.next) {
            if let Err(error) = outcome {
                write_queues.get(self.queue_id).on_batch_rejected(self.next, error);
            }
            last = Some(self.next);
            self.next = self.next.next();
        }
        last
    }
}

impl CompletionTask {
    /// Creates the task and the sender through which it receives results.
    pub fn new() -> (CompletionTask, CompletionSender) {
        let (sender, incoming) = mpsc::unbounded_channel();
        (CompletionTask { incoming, queues: BTreeMap::new() }, CompletionSender { results: sender })
    }

    /// Completes batches until all senders have been dropped.
    pub async fn run(mut self, write_queues: WriteQueues, wake: impl Fn() + Send) {
        let mut taken = Vec::new();
        loop {
            let timers = self.queues.values().flat_map(|it| [it.gathers_until, it.retry_at]);
            let next = timers.flatten().min();
            let count = tokio::select! {
                biased;
                count = self.incoming.recv_many(&mut taken, TAKEN_AT_ONCE) => count,
                () = sleep_until(next), if next.is_some() => {
                    self.propose_due_batches(&write_queues);
                    continue;
                }
            };
            if count == 0 {
                return;
            }
            match taken.iter().map(|it| it.effects).sum() {
                ..=COMPLETED_INLINE => self.complete(&mut taken, &write_queues),
                _ => run_blocking_in_place(|| self.complete(&mut taken, &write_queues)),
            }
            wake();
            // Check the deadline here as well, because the timer is never polled while results keep
            // arriving from busy queues.
            if next.is_some_and(|at| at <= clock::monotonic_now()) {
                self.propose_due_batches(&write_queues);
            }
        }
    }

    fn complete(&mut self, taken: &mut Vec<Completion>, write_queues: &WriteQueues) {
        for Completion { batch, outcome, .. } in taken.drain(..) {
            let pending =
                self.queues.entry(batch.queue_id.index()).or_insert_with(|| PendingResults {
                    queue_id: batch.queue_id,
                    next: BatchNumber::FIRST,
                    early: BTreeMap::new(),
                    gathers_until: None,
                    retry_at: None,
                });
            match outcome {
                Some(outcome) => _ = pending.early.insert(batch.number, outcome),
                None => pending.retry_at = Some(clock::monotonic_now() + RETRY_INTERVAL),
            }
        }
        for pending in self.queues.values_mut().filter(|pending| !pending.early.is_empty()) {
            let Some(last) = pending.advance(write_queues) else { continue };
            pending.gathers_until = write_queues.get(pending.queue_id).on_batches_completed(last);
        }
    }

    /// Retries deferred batches, and flushes the queues that have waited long enough for more
    /// writes.
    fn propose_due_batches(&mut self, write_queues: &WriteQueues) {
        let now = clock::monotonic_now();
        for pending in self.queues.values_mut() {
            if pending.retry_at.take_if(|at| *at <= now).is_some() {
                write_queues.get(pending.queue_id).retry_deferred_batches();
            }
            if pending.gathers_until.take_if(|until| *until <= now).is_some() {
                write_queues.get(pending.queue_id).flush();
            }
        }
    }
}

async fn sleep_until(moment: Option<Duration>) {
    let wait = moment.unwrap_or_default().saturating_sub(clock::monotonic_now());
    tokio::time::sleep(wait).await;
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use aryavarth::{KeyspaceNumber, WriteEffect};
    use aryavarth_write_path::QueueRouting;

    use super::*;

    /// A fake log that rejects all batches while `refuses` is set.
    struct Fickle {
        completions: CompletionSender,
        refuses: Arc<AtomicBool>,
    }

    impl Log for Fickle {
        fn propose(&self, proposed: &Arc<ProposedBatch>) -> Result<ProposalStatus, BatchError> {
            if self.refuses.load(Ordering::SeqCst) {
                return Err(BatchError::NotLed);
            }
            let batch = BatchId { queue_id: QueueId::FIRST, number: proposed.number };
            self.completions.send(batch, 1, Ok(()));
            Ok(ProposalStatus::InFlight)
        }

        fn complete_after(&self, number: BatchNumber) {
            self.completions.send(BatchId { queue_id: QueueId::FIRST, number }, 0, Ok(()));
        }

        fn order(&self) -> BatchNumbering {
            BatchNumbering::WithoutGaps
        }
    }

    #[test]
    fn a_batch_that_was_refused_while_nothing_was_in_flight_holds_up_none_after_it() {
        let (completion_task, completions) = CompletionTask::new();
        let refuses = Arc::new(AtomicBool::new(true));
        let log = Fickle { completions, refuses: Arc::clone(&refuses) };
        let write_queues = WriteQueues::new(QueueRouting::One, [Arc::new(log) as Arc<dyn Log>]);
        let queue = write_queues.get(QueueId::FIRST);
        for refused in [true, false] {
            refuses.store(refused, Ordering::SeqCst);
            let mut state = queue.lock();
            state.stage_write(KeyspaceNumber::DEFAULT, b"key", WriteEffect::Remove);
            state.flush();
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let completing = completion_task.run(write_queues.clone(), || ());
        let timeout = std::time::Duration::from_millis(10);
        // Use a timeout, because the task keeps running as long as the log can send more results.
        let ended = runtime.block_on(async { tokio::time::timeout(timeout, completing).await });
        assert!(ended.is_err());
        assert_eq!(queue.batch_outcomes().last_completed_batch(), BatchNumber(2));
        assert_eq!(queue.batch_outcomes().batch_error(BatchNumber(1)), Some(BatchError::NotLed));
        assert_eq!(queue.batch_outcomes().batch_error(BatchNumber(2)), None);
        assert!(queue.lock().is_quiescent());
    }

    /// A fake log that defers a batch once, where [`Fickle`] would reject it.
    struct DeferringLog(Fickle);

    impl Log for DeferringLog {
        fn propose(&self, proposed: &Arc<ProposedBatch>) -> Result<ProposalStatus, BatchError> {
            if !self.0.refuses.swap(false, Ordering::SeqCst) {
                return self.0.propose(proposed);
            }
            let batch = BatchId { queue_id: QueueId::FIRST, number: proposed.number };
            self.0.completions.schedule_retry(batch);
            Ok(ProposalStatus::Deferred)
        }

        fn complete_after(&self, number: BatchNumber) {
            self.0.complete_after(number);
        }
    }

    #[test]
    fn a_deferred_batch_is_retried_while_other_results_keep_arriving() {
        let (completion_task, completions) = CompletionTask::new();
        let refuses = Arc::new(AtomicBool::new(true));
        let log = DeferringLog(Fickle { completions: completions.clone(), refuses });
        let write_queues = WriteQueues::new(QueueRouting::One, [Arc::new(log) as Arc<dyn Log>]);
        let queue = write_queues.get(QueueId::FIRST);
        queue.lock().stage_write(KeyspaceNumber::DEFAULT, b"key", WriteEffect::Remove);
        queue.flush();
        let id = |number| BatchId { queue_id: QueueId::FIRST, number: BatchNumber(number) };
        let keep_busy = move || completions.send(id(99), 0, Ok(()));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.spawn(completion_task.run(write_queues.clone(), keep_busy));
        let completed = write_queues.wait_for_completion(id(1));
        let timeout = Duration::from_secs(60);
        assert!(runtime.block_on(async { tokio::time::timeout(timeout, completed).await }).is_ok());
    }

    #[test]
    fn other_tasks_continue_while_a_completion_waits_for_a_locked_queue() {
        let (completion_task, completions) = CompletionTask::new();
        let log = Fickle { completions, refuses: Arc::default() };
        let write_queues = WriteQueues::new(QueueRouting::One, [Arc::new(log) as Arc<dyn Log>]);
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).enable_time().build().unwrap();
        let mut transaction = write_queues.get(QueueId::FIRST).lock();
        transaction.stage_write(KeyspaceNumber::DEFAULT, b"key", WriteEffect::Remove);
        transaction.flush();

        // The runtime's single thread starts the tasks in the order in which they are spawned.
        runtime.spawn(completion_task.run(write_queues.clone(), || ()));
        let (heartbeat, received) = std::sync::mpsc::channel();
        runtime.spawn(async move { heartbeat.send(()) });
        received.recv_timeout(Duration::from_secs(60)).unwrap();

        drop(transaction);
        let batch = BatchId { queue_id: QueueId::FIRST, number: BatchNumber::FIRST };
        runtime.block_on(write_queues.wait_for_completion(batch));
    }
}
