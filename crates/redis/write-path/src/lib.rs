//! The write path: evaluates write commands in order, and proposes their effects to a log, many in
//! one batch.
//!
//! ```text
//!  worker ─ command ─▶ evaluate against ┌ the open batch     newest first
//!                                       │ batches in flight
//!                                       └ the store          what is applied
//!              │ effects, never commands
//!              ▼
//!         open batch ── flush ──▶ Log::propose ──▶ in flight ──▶ committed: replies are sent
//! ```
//!
//! A single server has a [`LocalLog`], a shard of a cluster a `RaftLog`. With either [`Log`], a
//! reply that depends on a batch waits until the batch has completed, and becomes an error if the
//! batch has failed.
//!
//! A Raft log can refuse a batch. Then all batches computed from it are refused, too: they form a
//! chain. A new chain begins once no batch of the old one is in flight.
//!
//! # Invariants
//! - Each shard has one [`WriteQueue`]. The following holds for each queue by itself.
//! - A command is evaluated while its queue is locked, so one at a time. The number of a batch is
//!   therefore also its place in the order of all effects of the queue.
//! - All effects of a command, and of all commands of a transaction, are in one batch.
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

use aryavarth::{Effect, Keyspace, KeyspaceNumber, Operation, Term, WriteBatch};
use aryavarth_base::blocking::in_place;
use aryavarth_base::clock;
use aryavarth_topology::Chain;
use parking_lot::{Condvar, Mutex, MutexGuard};

pub use self::committer::{Committer, SyncQueue};
use self::elements::UncommittedElements;
pub use self::elements::{ChangedRecord, ChangedRecords, ElementChange, Summary};
pub use self::local_log::{DurabilityPolicy, LocalLog};
pub use self::locks::{Locked, Locks};
pub use self::log::{Accepted, Log, Order, Proposed};
pub use self::observer::{ClientId, Commands, Note, Observed, Observer, Recorder, Signal, Stamper};
pub use self::open_batch::{RequestStart, Savepoint, Staged};
pub use self::outcomes::{BatchError, BatchNumber, Outcomes};
use self::overlay::Overlay;
pub use self::queues::{
    BatchId, QueueGuard, QueueId, QueueIds, Routing, TouchedQueues, WriteQueues,
};
use self::replaced::ReplacedElements;
pub use self::waiters::{Awaited, Change, Waiter, Waiters, WrittenKey};
pub use self::watch::WatchFlag;
use self::watch::Watches;

/// Maximum number of empty batches kept for reuse.
const SPARE: usize = 4;
/// Larger batches are not kept.
const SPARE_BYTES: u64 = 1 << 20;
/// How long writes that add data fail at once after the disk was full.
const DISK_FULL_PAUSE: Duration = Duration::from_millis(100);

/// Interval at which a waiting thread checks its condition in any case: a batch can also complete while the
/// queue is locked.
const RECHECK_INTERVAL: Duration = Duration::from_millis(1);

/// How long the other tasks of a thread wait while one of them waits for a locked queue.
const BLOCKING_WAIT: Duration = Duration::from_millis(10);

/// Evaluates and proposes the writes of one shard. Shared by all workers.
///
/// The alignment keeps queues off each other's cache lines, and off the pairs of lines that
/// CPUs fetch.
#[repr(align(128))]
pub struct WriteQueue {
    state: Mutex<State>,
    /// Notified when batches complete, and when a write lock is removed.
    changed: Condvar,
    outcomes: Arc<Outcomes>,
    /// Number of threads in [`WriteQueue::propose_long`] that have yet to propose the open batch.
    long_proposals: AtomicUsize,
}

/// The open batch and the batches in flight. Locked while a command is evaluated.
pub struct State {
    queue_id: QueueId,
    open: Open,
    in_flight: VecDeque<InFlight>,
    bytes_in_flight: u64,
    /// Until this moment of the monotonic clock, each command gets its own batch.
    single_until: Duration,
    watches: Watches,
    waiters: Waiters,
    elements: UncommittedElements,
    spare: Vec<WriteBatch>,
    log: Arc<dyn Log>,
    outcomes: Arc<Outcomes>,
    trouble: Trouble,
    locks: Locks,
    observed: Arc<Observed>,
    /// Failed batches that a planted bug treats as batches in flight.
    #[cfg(feature = "simulation")]
    stale: Vec<InFlight>,
    /// The chain of the open batch and of those in flight.
    chain: Chain,
    chain_state: ChainState,
    gathering: Gathering,
    pacing: pacing::Pacing,
    disk: full_disk::DiskState,
}

/// What the open batch waits for while no batch is in flight: the clients that were just answered,
/// at most for the [`gathering_time`](aryavarth::gathering_time) of their batch.
#[derive(Clone, Copy, Debug, Default)]
struct Gathering {
    /// Number of effects to wait for.
    expected: usize,
    /// The deadline, by the monotonic clock.
    until: Duration,
}

/// Batches that completed together.
#[derive(Default)]
struct CompletedBatches {
    /// Number of their effects.
    operations: usize,
    bytes: u64,
    /// When the last of them was proposed.
    proposed_at: Duration,
    /// Those of which the observer is notified when the queue is no longer locked, in order.
    unobserved: Vec<(Arc<Proposed>, Vec<Note>)>,
}

/// Whether further batches of a chain can be logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChainState {
    Valid,
    /// A batch of the chain was not logged, so no later one will be.
    Broken,
}

/// Whether commands can be evaluated in a new term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readiness {
    Ready,
    /// Batches of an earlier term are still in flight.
    Pending,
}

struct Open {
    number: BatchNumber,
    batch: WriteBatch,
    /// Number of operations before the last savepoint. They must not be replaced.
    fixed: usize,
    /// Number of operations before the last request. It saves those that it replaces.
    before_request: usize,
    replaced: ReplacedElements,
    overlay: Overlay,
    notes: Vec<Note>,
    /// Bytes of the descriptions among the notes, including those that were taken back.
    described: usize,
}

/// A batch that the log has accepted and not completed.
struct InFlight {
    proposed: Arc<Proposed>,
    overlay: Overlay,
    notes: Vec<Note>,
    /// Number of its effects, without those of the change stream.
    operations: usize,
    /// By the monotonic clock.
    proposed_at: Duration,
}

/// Why writes fail without a try.
#[derive(Clone, Debug)]
enum Trouble {
    None,
    /// The disk was full at this moment of the monotonic clock.
    DiskFull {
        since: Duration,
    },
    /// The log accepts no more batches.
    Fenced(BatchError),
}

impl WriteQueue {
    /// The first batch has number 1.
    pub fn new(queue_id: QueueId, log: Arc<dyn Log>, observed: Arc<Observed>) -> WriteQueue {
        let outcomes = Arc::new(Outcomes::default());
        let state = State {
            queue_id,
            open: Open {
                number: BatchNumber::FIRST,
                batch: WriteBatch::new(),
                fixed: 0,
                before_request: 0,
                replaced: ReplacedElements::default(),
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
            trouble: Trouble::None,
            locks: Locks::default(),
            observed,
            #[cfg(feature = "simulation")]
            stale: Vec::new(),
            chain: Chain { term: Term(0), number: 0 },
            chain_state: ChainState::Valid,
            gathering: Gathering::default(),
            pacing: pacing::Pacing::default(),
            disk: full_disk::DiskState::default(),
        };
        let state = Mutex::new(state);
        let long_proposals = AtomicUsize::new(0);
        WriteQueue { state, changed: Condvar::new(), outcomes, long_proposals }
    }

    /// Locks the queue, to evaluate commands.
    ///
    /// A transaction can hold the lock for seconds. If a task of the node waits for it, heartbeats
    /// continue on another thread.
    pub fn lock(&self) -> MutexGuard<'_, State> {
        self.state.try_lock_for(BLOCKING_WAIT).unwrap_or_else(|| in_place(|| self.state.lock()))
    }

    /// Locks the queue, unless another thread has locked it.
    pub fn try_lock(&self) -> Option<MutexGuard<'_, State>> {
        self.state.try_lock()
    }

    /// Locks the queue for `propose`, whose batch keeps the log busy for many milliseconds.
    pub fn propose_long<R>(&self, propose: impl FnOnce(&mut State) -> R) -> R {
        self.long_proposals.fetch_add(1, Ordering::AcqRel);
        let mut state = self.lock();
        let proposed = propose(&mut state);
        // For those who have skipped their flush. So the count falls while the queue is locked.
        state.flush();
        self.long_proposals.fetch_sub(1, Ordering::AcqRel);
        proposed
    }

    /// Whether a thread that serves others should not wait for the lock now.
    #[inline]
    pub fn has_long_proposal(&self) -> bool {
        self.long_proposals.load(Ordering::Acquire) > 0
    }

    /// Waits for a condition, and locks the queue. Not for workers.
    pub fn lock_when(&self, mut is_met: impl FnMut(&mut State) -> bool) -> MutexGuard<'_, State> {
        let mut state = self.lock();
        while !is_met(&mut state) {
            self.changed.wait_for(&mut state, RECHECK_INTERVAL);
        }
        state
    }

    /// Removes a write lock, and wakes the threads that wait for it.
    pub fn remove_lock(&self, locked: &Arc<Locked>) {
        self.lock().locks.remove(locked);
        self.changed.notify_all();
    }

    #[cfg(feature = "simulation")]
    pub fn is_held(&self) -> bool {
        self.state.is_locked()
    }

    /// The results of completed batches.
    pub fn outcomes(&self) -> &Outcomes {
        &self.outcomes
    }

    /// Proposes the open batch if that is due.
    pub fn flush(&self) {
        self.lock().flush();
    }

    /// Called when the log has completed all batches up to `number`: the store contains their
    /// effects now. Returns when to [flush](WriteQueue::flush) the queue, if it waits for more
    /// writes.
    pub fn completed(&self, number: BatchNumber) -> Option<Duration> {
        let mut state = self.lock();
        let completed = state.retire(number);
        let until = state.gather(&completed);
        let observed = Arc::clone(&state.observed);
        drop(state);
        for (proposed, notes) in &completed.unobserved {
            observed.committed(&proposed.batch, notes);
        }
        self.outcomes.complete(number);
        self.changed.notify_all();
        until
    }

    /// Called when one batch in flight has failed. Batches computed from it will fail, too. The
    /// batch completes afterwards.
    pub fn refused(&self, number: BatchNumber, error: BatchError) {
        self.lock().chain_state = ChainState::Broken;
        self.outcomes.fail(number..=number, &error);
    }

    /// Fails all batches in flight.
    pub fn failed(&self, error: &BatchError) {
        let mut state = self.lock();
        let Some(last) = state.in_flight.back().map(|batch| batch.proposed.number) else { return };
        let first = state.in_flight[0].proposed.number;
        state.trouble = Trouble::Fenced(error.clone().as_earlier());
        self.outcomes.fail(first..=last, error);
        state.retire(last);
        drop(state);
        self.outcomes.complete(last);
    }
}

/// An uncommitted effect on a key.
pub struct Uncommitted<'a> {
    pub batch: BatchId,
    /// The number of the operation in the batch.
    pub operation: usize,
    pub effect: Effect<'a>,
}

impl State {
    #[inline]
    pub fn queue_id(&self) -> QueueId {
        self.queue_id
    }

    fn id(&self, number: BatchNumber) -> BatchId {
        BatchId { queue_id: self.queue_id, number }
    }

    /// Begins a term of this node's leadership, in which the next commands are evaluated.
    ///
    /// Other nodes may have led between two terms and written to watched keys, so this triggers all
    /// watches.
    pub fn lead(&mut self, term: Term) -> Readiness {
        if self.is_in_term(term) {
            return Readiness::Ready;
        }
        if !self.open.batch.is_empty() {
            self.propose_open();
        }
        if !self.is_quiet() {
            return Readiness::Pending;
        }
        self.watches.touched_all();
        // Other leaders may have changed collections.
        self.elements = UncommittedElements::default();
        self.chain = Chain { term, number: self.chain.number + 1 };
        self.chain_state = ChainState::Valid;
        // Otherwise the first batch takes all commands that have waited for a leader.
        self.pacing = pacing::Pacing::new(self.log.backpressure());
        Readiness::Ready
    }

    /// The term of all uncommitted effects.
    pub fn term(&self) -> Term {
        self.chain.term
    }

    #[cfg(feature = "simulation")]
    pub fn chain(&self) -> Chain {
        self.chain
    }

    /// Whether [`lead`](State::lead) was called for this term, and no batch has been refused since.
    pub fn is_in_term(&self, term: Term) -> bool {
        self.chain.term == term && self.chain_state == ChainState::Valid
    }

    /// Ends the current chain and triggers all watches: keys may move to another queue.
    pub fn renew(&mut self) {
        self.elements.clear_summaries();
        self.watches.touched_all();
        self.chain_state = ChainState::Broken;
    }

    #[inline]
    pub fn locks(&mut self) -> &mut Locks {
        &mut self.locks
    }

    /// The newest uncommitted effect on `key`.
    pub fn find(&mut self, keyspace: KeyspaceNumber, key: &[u8]) -> Option<Uncommitted<'_>> {
        let State { queue_id, open, in_flight, .. } = self;
        let id = |number| BatchId { queue_id: *queue_id, number };
        if let Some(found) = open.overlay.find(&open.batch, keyspace, key) {
            let effect = open.batch.operation(found).effect;
            return Some(Uncommitted { batch: id(open.number), operation: found, effect });
        }
        let in_flight = in_flight.iter_mut();
        #[cfg(feature = "simulation")]
        let in_flight = self.stale.iter_mut().chain(in_flight);
        for flying in in_flight.rev() {
            let batch = &flying.proposed.batch;
            if let Some(found) = flying.overlay.find(batch, keyspace, key) {
                let effect = batch.operation(found).effect;
                let batch = id(flying.proposed.number);
                return Some(Uncommitted { batch, operation: found, effect });
            }
        }
        None
    }

    /// Calls `show` for every uncommitted effect, oldest first.
    pub fn each_uncommitted(&self, mut show: impl FnMut(Operation<'_>)) {
        let flying = self.in_flight.iter().map(|batch| &*batch.proposed.batch);
        for batch in flying.chain([&self.open.batch]) {
            batch.operations().for_each(&mut show);
        }
    }

    /// Whether there are no uncommitted effects.
    pub fn is_quiet(&self) -> bool {
        self.in_flight.is_empty() && self.open.batch.is_empty()
    }

    /// The newest batch with uncommitted effects.
    pub fn newest_uncommitted(&self) -> Option<BatchId> {
        if self.open.batch.is_empty() {
            self.in_flight.back().map(|batch| self.id(batch.proposed.number))
        } else {
            Some(self.open_batch())
        }
    }

    /// Called for each key that is written, also if only elements of its collection are.
    #[inline]
    pub fn touched(&mut self, keyspace: KeyspaceNumber, key: &[u8], change: Change) {
        self.watches.touched(keyspace, key);
        self.waiters.touched(keyspace, key, change);
    }

    /// Why a command that adds data would fail, if so.
    pub fn refusal(&self) -> Option<BatchError> {
        match &self.trouble {
            Trouble::None => None,
            Trouble::DiskFull { since } => (clock::monotonic().saturating_sub(*since)
                < DISK_FULL_PAUSE)
                .then_some(BatchError::DiskFull),
            Trouble::Fenced(error) => Some(error.clone()),
        }
    }

    /// Why the last write that was tried failed, if it did.
    pub fn trouble(&self) -> Option<BatchError> {
        match &self.trouble {
            Trouble::None => None,
            Trouble::DiskFull { .. } => Some(BatchError::DiskFull),
            Trouble::Fenced(error) => Some(error.clone()),
        }
    }

    /// Why any write would fail, if so.
    pub fn fence(&self) -> Option<BatchError> {
        match &self.trouble {
            Trouble::Fenced(error) => Some(error.clone()),
            _ => None,
        }
    }

    /// Raises `flag` when a write touches `key`.
    pub fn watch(&mut self, keyspace: KeyspaceNumber, key: &[u8], flag: &WatchFlag) {
        self.watches.add(keyspace, key, flag);
    }

    /// The commands that wait for keys of the queue.
    #[inline]
    pub fn waiters(&mut self) -> &mut Waiters {
        &mut self.waiters
    }

    /// Stops to watch `key` in all keyspaces.
    pub fn unwatch(&mut self, key: &[u8], flag: &WatchFlag) {
        self.watches.remove(key, flag);
    }

    /// Called when two databases exchange their keyspaces: triggers the watches on keys that exist
    /// in either, and moves the others and the waiting commands along with their databases.
    pub fn swap_watched(&mut self, one: &Keyspace, other: &Keyspace) {
        self.watches.swap(one, other);
        self.waiters.swap(one.number(), other.number());
    }
}
