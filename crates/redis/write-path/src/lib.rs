//! The write path, which evaluates write commands in order and proposes their effects to a log in
//! batches.
//!
//! Committing a write takes a disk sync or a Raft round trip, so waiting for each write before
//! evaluating the next would limit throughput. Instead, commands run against the store plus all
//! uncommitted effects, and their own effects are added to an open batch. The log receives only
//! these effects, never the commands.
//!
//! ```text
//!  worker ─ command ─▶ evaluate against ┌ the open batch     newest first
//!                                       │ batches in flight
//!                                       └ the store          applied writes
//!              │ effects, never commands
//!              ▼
//!         open batch ── flush ──▶ Log::propose ──▶ in flight ──▶ committed: replies are sent
//! ```
//!
//! For example, if two clients run `INCR` on a counter at 5, the first stages the value 6. The
//! second reads that uncommitted value and stages 7. Neither gets its reply until the batch that it
//! depends on has committed, and if the batch fails, the reply becomes an error. This works the
//! same way with either [`Log`]: the [`LocalLog`] of a standalone server, or the `RaftLog` that the
//! server supplies for a cluster shard.
//!
//! A Raft log can reject a batch. All later batches that were computed from it must then be
//! rejected too, so such batches form a chain. A new chain starts once no batch of the old one is
//! in flight.
//!
//! # Invariants
//! - Each shard has one [`WriteQueue`], and the following invariants hold per queue.
//! - Commands are evaluated one at a time, under the queue's lock. Batch numbers therefore reflect
//!   the order of all the queue's effects.
//! - All effects of a command, or of a whole transaction, are in a single batch.
//! - Batches complete in the order of their numbers.
//! - Only write queues write to the store.

#![allow(missing_docs, reason = "only the server uses this crate")]

mod committer;
mod completion;
mod elements;
#[cfg(any(test, feature = "simulation"))]
pub mod fake;
mod free_space;
mod full_disk;
mod local_log;
mod locks;
mod log;
pub mod metrics;
mod observer;
mod open_batch;
mod outcomes;
mod overlay;
mod pacing;
pub mod planted;
mod propose;
mod queues;
mod replaced;
mod waiters;
mod watch;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use aryavarth::{Keyspace, KeyspaceNumber, Operation, Term, WriteBatch, WriteEffect};
use aryavarth_base::blocking::run_blocking_in_place;
use aryavarth_base::clock;
use aryavarth_topology::ProposalChain;
use parking_lot::{Condvar, Mutex, MutexGuard};

pub use self::committer::{Committer, SyncQueue};
use self::elements::UncommittedElements;
pub use self::elements::{
    CachedRecord, ChangedRecord, ChangedRecords, CollectionSummary, ElementChange,
};
pub use self::local_log::{DurabilityPolicy, LocalLog};
pub use self::locks::{KeyLocks, LockedKeySet};
pub use self::log::{BatchNumbering, Log, ProposalStatus, ProposedBatch};
pub use self::observer::{
    BatchAnnotation, BatchMarkerWriter, ChangeRecorder, ClientId, EncodedCommands, Observer,
    ReplicaSignal, WriteObservers,
};
pub use self::open_batch::{RequestSavepoint, Savepoint, StageOutcome};
pub use self::outcomes::{BatchError, BatchNumber, BatchOutcomes};
use self::overlay::Overlay;
pub use self::queues::{
    BatchId, QueueGuard, QueueId, QueueIds, QueueRouting, TouchedQueues, WriteQueues,
};
use self::replaced::ElementUndoLog;
pub use self::waiters::{AwaitedData, ReadyKey, Waiter, Waiters, WakeReason};
pub use self::watch::WatchFlag;
use self::watch::Watches;

/// Maximum number of empty batches kept for reuse.
const SPARE: usize = 4;
/// Maximum size, in bytes, of a batch whose allocation is kept for reuse.
const SPARE_BYTES: u64 = 1 << 20;
/// How long writes that add data are rejected immediately after a disk-full error.
const DISK_FULL_PAUSE: Duration = Duration::from_millis(100);

/// How often a waiting thread rechecks its condition even if it was not notified. This is needed
/// because a batch can complete synchronously under the queue's lock, which sends no notification.
const RECHECK_INTERVAL: Duration = Duration::from_millis(1);

/// How long an async task may block while waiting for the queue's lock. After that, the other tasks
/// on its thread are moved to another thread.
const BLOCKING_WAIT: Duration = Duration::from_millis(10);

/// Evaluates and proposes the writes of one shard. It is shared by all workers.
///
/// The 128-byte alignment prevents false sharing between queues, including within the pairs of
/// cache lines that CPUs prefetch together.
#[repr(align(128))]
pub struct WriteQueue {
    state: Mutex<QueueState>,
    /// Notified when batches complete, and when a write lock is removed.
    changed: Condvar,
    outcomes: Arc<BatchOutcomes>,
    /// Number of threads in [`WriteQueue::run_slow_proposal`] that have yet to propose the open
    /// batch.
    long_proposals: AtomicUsize,
}

/// The mutable state of a write queue, including the open batch and the batches in flight. It is
/// locked while a command is evaluated.
pub struct QueueState {
    queue_id: QueueId,
    open: OpenBatch,
    in_flight: VecDeque<InFlight>,
    bytes_in_flight: u64,
    /// Monotonic timestamp until which each command gets its own batch.
    single_until: Duration,
    watches: Watches,
    waiters: Waiters,
    elements: UncommittedElements,
    spare: Vec<WriteBatch>,
    log: Arc<dyn Log>,
    outcomes: Arc<BatchOutcomes>,
    trouble: WriteFault,
    locks: KeyLocks,
    observed: Arc<WriteObservers>,
    /// Failed batches that stay visible as if they were still in flight. Used only by a bug that
    /// simulation tests inject on purpose.
    #[cfg(feature = "simulation")]
    stale: Vec<InFlight>,
    /// Identifies the current chain of dependent batches, which includes the open batch and those
    /// in flight. If the log rejects a batch, it also rejects all later batches of the same chain.
    chain: ProposalChain,
    chain_state: ChainState,
    gathering: Gathering,
    pacing: pacing::BackpressureLimits,
    disk: full_disk::DiskState,
}

/// The state of the group commit delay.
///
/// Clients that have just received a reply are likely to write again soon. While no batch is in
/// flight, the open batch is held back to collect those writes. The wait is limited to the
/// [`group_commit_delay`](aryavarth::group_commit_delay), which is derived from the previous batch.
#[derive(Clone, Copy, Debug, Default)]
struct Gathering {
    /// Number of operations to wait for before proposing the open batch.
    expected: usize,
    /// The monotonic time at which the open batch is proposed, even if it has fewer than `expected`
    /// operations.
    until: Duration,
}

/// A summary of batches that completed together.
#[derive(Default)]
struct CompletedBatches {
    /// Total number of operations in the batches.
    operations: usize,
    bytes: u64,
    /// Monotonic timestamp at which the last of the batches was proposed.
    proposed_at: Duration,
    /// Batches to report to the observer, in order, once the queue has been unlocked.
    unobserved: Vec<(Arc<ProposedBatch>, Vec<BatchAnnotation>)>,
}

/// Whether the log can still accept batches that depend on the queue's earlier batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChainState {
    Valid,
    /// The log rejected a batch, so it will also reject every later batch that depends on it.
    Broken,
}

/// Whether a queue is ready to evaluate commands in a new Raft term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TermReadiness {
    Ready,
    /// Batches of an earlier term are still in flight.
    Pending,
}

struct OpenBatch {
    number: BatchNumber,
    batch: WriteBatch,
    /// Number of operations that precede the last savepoint. These operations must not be replaced
    /// in place.
    fixed: usize,
    /// Number of operations staged before the current request. If the request replaces one of them,
    /// the original is saved for rollback.
    before_request: usize,
    replaced: ElementUndoLog,
    overlay: Overlay,
    notes: Vec<BatchAnnotation>,
    /// Total size in bytes of the replication commands attached to the batch, including those that
    /// were rolled back.
    described: usize,
}

/// A batch that the log has accepted or deferred, but not yet completed.
struct InFlight {
    proposed: Arc<ProposedBatch>,
    overlay: Overlay,
    notes: Vec<BatchAnnotation>,
    /// Number of effects in the batch, excluding change stream records.
    operations: usize,
    /// Monotonic timestamp at which the batch was proposed.
    proposed_at: Duration,
    /// Whether the batch has yet to be accepted by the log. If so, all later batches are deferred
    /// too.
    is_deferred: bool,
    /// The access to reserved disk space that the batch would get if its change stream records were
    /// removed. `None` if it has no such records.
    claim_without_records: Option<aryavarth::SpaceClaim>,
}

/// A condition under which writes are rejected without being attempted.
#[derive(Clone, Debug)]
enum WriteFault {
    None,
    /// The disk was found to be full at this monotonic timestamp.
    DiskFull {
        since: Duration,
    },
    /// The log accepts no more batches.
    Fenced(BatchError),
}

impl WriteQueue {
    /// Creates an empty queue whose first batch will have number 1.
    pub fn new(queue_id: QueueId, log: Arc<dyn Log>, observed: Arc<WriteObservers>) -> WriteQueue {
        let outcomes = Arc::new(BatchOutcomes::default());
        let state = QueueState {
            queue_id,
            open: OpenBatch {
                number: BatchNumber::FIRST,
                batch: WriteBatch::new(),
                fixed: 0,
                before_request: 0,
                replaced: ElementUndoLog::default(),
                overlay: Overlay::default(),
                notes: Vec::new(),
                described: 0,
            },
            in_flight: VecDeque::new(),
            bytes_in_flight: 0,
            single_until: Duration::ZERO,
            watches: Watches::default(),
            waiters: Waiters::default(),
            elements: UncommittedElements::default(),
            spare: Vec::new(),
            log,
            outcomes: Arc::clone(&outcomes),
            trouble: WriteFault::None,
            locks: KeyLocks::default(),
            observed,
            #[cfg(feature = "simulation")]
            stale: Vec::new(),
            chain: ProposalChain { term: Term(0), number: 0 },
            chain_state: ChainState::Valid,
            gathering: Gathering::default(),
            pacing: pacing::BackpressureLimits::default(),
            disk: full_disk::DiskState::default(),
        };
        let state = Mutex::new(state);
        let long_proposals = AtomicUsize::new(0);
        WriteQueue { state, changed: Condvar::new(), outcomes, long_proposals }
    }

    /// Locks the queue in order to evaluate commands.
    ///
    /// A transaction can hold the lock for seconds. If one of the node's async tasks has to wait
    /// for it, the other tasks, such as heartbeats, continue on another thread.
    pub fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.state
            .try_lock_for(BLOCKING_WAIT)
            .unwrap_or_else(|| run_blocking_in_place(|| self.state.lock()))
    }

    /// Locks the queue without blocking, or returns `None` if it is already locked.
    pub fn try_lock(&self) -> Option<MutexGuard<'_, QueueState>> {
        self.state.try_lock()
    }

    /// Runs `propose` under the queue's lock, for a batch that keeps the log busy for many
    /// milliseconds. The queue is flagged during the call, so that other threads can avoid blocking
    /// on its lock.
    pub fn run_slow_proposal<R>(&self, propose: impl FnOnce(&mut QueueState) -> R) -> R {
        self.long_proposals.fetch_add(1, Ordering::AcqRel);
        let mut state = self.lock();
        let proposed = propose(&mut state);
        // Other threads skip flushing while a long proposal is in progress, so flush for them now.
        // The counter is decremented before the queue is unlocked, so no skipped flush can be
        // missed.
        state.flush();
        self.long_proposals.fetch_sub(1, Ordering::AcqRel);
        proposed
    }

    /// Returns whether a slow proposal is in progress. If so, threads that also serve other clients
    /// should not wait for this queue's lock.
    #[inline]
    pub fn is_slow_proposal_running(&self) -> bool {
        self.long_proposals.load(Ordering::Acquire) > 0
    }

    /// Blocks until `condition` returns `true`, and returns the locked queue. Must not be called on
    /// a worker thread.
    pub fn lock_when(
        &self,
        mut condition: impl FnMut(&mut QueueState) -> bool,
    ) -> MutexGuard<'_, QueueState> {
        let mut state = self.lock();
        while !condition(&mut state) {
            self.changed.wait_for(&mut state, RECHECK_INTERVAL);
        }
        state
    }

    /// Removes a write lock, and wakes the threads that wait for it.
    pub fn remove_key_lock(&self, key_set: &Arc<LockedKeySet>) {
        self.lock().locks.remove(key_set);
        self.changed.notify_all();
    }

    #[cfg(feature = "simulation")]
    pub fn is_locked(&self) -> bool {
        self.state.is_locked()
    }

    /// Returns the results of completed batches.
    pub fn batch_outcomes(&self) -> &BatchOutcomes {
        &self.outcomes
    }

    /// Proposes the open batch if it is due.
    pub fn flush(&self) {
        self.lock().flush();
    }

    /// Offers the batches that are waiting for disk space to the log again, in order.
    pub fn retry_deferred_batches(&self) {
        self.lock().retry_deferred_batches_at(clock::monotonic_now());
    }

    /// Records that the log has completed all batches up to `number` and that the store contains
    /// their effects. If the open batch is waiting for more writes, returns the time at which to
    /// [flush](WriteQueue::flush) it.
    pub fn on_batches_completed(&self, number: BatchNumber) -> Option<Duration> {
        let mut state = self.lock();
        let completed = state.retire_batches_up_to(number);
        let until = state.schedule_next_proposal(&completed);
        let observed = Arc::clone(&state.observed);
        drop(state);
        for (proposed, notes) in &completed.unobserved {
            observed.notify_committed(&proposed.batch, notes);
        }
        self.outcomes.complete_up_to(number);
        self.changed.notify_all();
        until
    }

    /// Records that an in-flight batch has failed. All later batches that depend on its writes will
    /// fail too. The log must still report the failed batch as completed afterwards.
    pub fn on_batch_rejected(&self, number: BatchNumber, error: BatchError) {
        self.lock().chain_state = ChainState::Broken;
        self.outcomes.fail(number..=number, &error);
    }

    /// Fails all batches in flight.
    pub fn fail_in_flight_batches(&self, error: &BatchError) {
        let mut state = self.lock();
        let Some(last) = state.in_flight.back().map(|batch| batch.proposed.number) else { return };
        let first = state.in_flight[0].proposed.number;
        state.trouble = WriteFault::Fenced(error.clone().into_subsequent_write_error());
        self.outcomes.fail(first..=last, error);
        state.retire_batches_up_to(last);
        drop(state);
        self.outcomes.complete_up_to(last);
    }
}

/// An uncommitted effect on a key.
pub struct UncommittedWrite<'a> {
    pub batch: BatchId,
    /// The index of the operation within its batch.
    pub operation: usize,
    pub effect: WriteEffect<'a>,
}

impl QueueState {
    #[inline]
    pub fn queue_id(&self) -> QueueId {
        self.queue_id
    }

    fn id(&self, number: BatchNumber) -> BatchId {
        BatchId { queue_id: self.queue_id, number }
    }

    /// Prepares the queue to evaluate commands in a new term of this node's leadership.
    ///
    /// This triggers all watches, because other nodes may have led since the previous term and
    /// written to watched keys.
    pub fn begin_term(&mut self, term: Term) -> TermReadiness {
        if self.is_ready_for_term(term) {
            return TermReadiness::Ready;
        }
        if !self.open.batch.is_empty() {
            self.propose_open_batch();
        }
        if !self.is_quiescent() {
            return TermReadiness::Pending;
        }
        self.watches.trigger_all_watches();
        // Invalidate the cached collection state, because other leaders may have changed the
        // collections.
        self.elements = UncommittedElements::default();
        self.chain = ProposalChain { term, number: self.chain.number + 1 };
        self.chain_state = ChainState::Valid;
        // Apply backpressure immediately. Otherwise every command that was waiting for a leader
        // would end up in the first batch.
        self.pacing = pacing::BackpressureLimits::new(self.log.backpressure());
        TermReadiness::Ready
    }

    /// Returns the Raft term in which all uncommitted effects were computed.
    pub fn term(&self) -> Term {
        self.chain.term
    }

    #[cfg(feature = "simulation")]
    pub fn proposal_chain(&self) -> ProposalChain {
        self.chain
    }

    /// Returns whether [`begin_term`](QueueState::begin_term) was called for `term` and no batch
    /// has been rejected since.
    pub fn is_ready_for_term(&self, term: Term) -> bool {
        self.chain.term == term && self.chain_state == ChainState::Valid
    }

    /// Ends the current chain of dependent batches and invalidates all `WATCH`es, because keys may
    /// be moving to another queue.
    pub fn reset_proposal_chain(&mut self) {
        self.elements.open.close_all();
        self.watches.trigger_all_watches();
        self.chain_state = ChainState::Broken;
    }

    #[inline]
    pub fn locks(&mut self) -> &mut KeyLocks {
        &mut self.locks
    }

    /// Returns the newest uncommitted effect on `key`, if any.
    pub fn find_uncommitted_write(
        &mut self,
        keyspace: KeyspaceNumber,
        key: &[u8],
    ) -> Option<UncommittedWrite<'_>> {
        let QueueState { queue_id, open, in_flight, .. } = self;
        let id = |number| BatchId { queue_id: *queue_id, number };
        let mut hash = None;
        if let Some(found) = open.overlay.find_with_hash(&open.batch, keyspace, key, &mut hash) {
            let effect = open.batch.operation(found).effect;
            return Some(UncommittedWrite { batch: id(open.number), operation: found, effect });
        }
        let in_flight = in_flight.iter_mut();
        #[cfg(feature = "simulation")]
        let in_flight = self.stale.iter_mut().chain(in_flight);
        for flying in in_flight.rev() {
            let batch = &flying.proposed.batch;
            if let Some(found) = flying.overlay.find_with_hash(batch, keyspace, key, &mut hash) {
                let effect = batch.operation(found).effect;
                let batch = id(flying.proposed.number);
                return Some(UncommittedWrite { batch, operation: found, effect });
            }
        }
        None
    }

    /// Calls `visit` for every uncommitted effect, oldest first.
    pub fn for_each_uncommitted_write(&self, mut visit: impl FnMut(Operation<'_>)) {
        let flying = self.in_flight.iter().map(|batch| &*batch.proposed.batch);
        for batch in flying.chain([&self.open.batch]) {
            batch.operations().for_each(&mut visit);
        }
    }

    /// Returns whether the queue has no uncommitted effects.
    pub fn is_quiescent(&self) -> bool {
        self.in_flight.is_empty() && self.open.batch.is_empty()
    }

    /// Returns the newest batch that has uncommitted effects.
    pub fn newest_uncommitted_batch(&self) -> Option<BatchId> {
        if self.open.batch.is_empty() {
            self.in_flight.back().map(|batch| self.id(batch.proposed.number))
        } else {
            Some(self.open_batch_id())
        }
    }

    /// Notifies watches and blocked clients that `key` was written. Must be called even if only
    /// elements of its collection changed.
    #[inline]
    pub fn notify_key_written(
        &mut self,
        keyspace: KeyspaceNumber,
        key: &[u8],
        wake_reason: WakeReason,
    ) {
        self.watches.record_write(keyspace, key);
        self.waiters.mark_key_ready(keyspace, key, wake_reason);
    }

    /// Returns the error with which a command that adds data would currently fail, if any.
    pub fn write_admission_error(&self) -> Option<BatchError> {
        match &self.trouble {
            WriteFault::None => None,
            WriteFault::DiskFull { since } => (clock::monotonic_now().saturating_sub(*since)
                < DISK_FULL_PAUSE)
                .then_some(BatchError::DiskFull),
            WriteFault::Fenced(error) => Some(error.clone()),
        }
    }

    /// Returns the error of the last attempted write, if it failed because the disk was full or the
    /// log is fenced.
    pub fn last_write_error(&self) -> Option<BatchError> {
        match &self.trouble {
            WriteFault::None => None,
            WriteFault::DiskFull { .. } => Some(BatchError::DiskFull),
            WriteFault::Fenced(error) => Some(error.clone()),
        }
    }

    /// Returns the error with which all writes fail if the log is fenced.
    pub fn fence_error(&self) -> Option<BatchError> {
        match &self.trouble {
            WriteFault::Fenced(error) => Some(error.clone()),
            _ => None,
        }
    }

    /// Raises `flag` when a write touches `key`.
    pub fn watch(&mut self, keyspace: KeyspaceNumber, key: &[u8], flag: &WatchFlag) {
        self.watches.add(keyspace, key, flag);
    }

    /// Returns the commands that are blocked on this queue's keys.
    #[inline]
    pub fn waiters(&mut self) -> &mut Waiters {
        &mut self.waiters
    }

    /// Stops watching `key` in all keyspaces.
    pub fn unwatch(&mut self, key: &[u8], flag: &WatchFlag) {
        self.watches.remove(key, flag);
    }

    /// Updates watches and blocked clients after `SWAPDB`. A watch is triggered if its key exists
    /// in either database. All other watches and blocked clients move to their database's new
    /// keyspace.
    pub fn swap_watches_and_waiters(&mut self, one: &Keyspace, other: &Keyspace) {
        self.watches.swap_keyspaces(one, other);
        self.waiters.swap_keyspaces(one.number(), other.number());
    }
}
