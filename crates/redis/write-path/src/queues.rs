//! The set of write queues, one per shard, each with its own log, ordering and results.
//!
//! ```text
//!           QueueRouting        WriteQueues
//!  key ─▶ which shard? ─▶ ┌ queue 0: state, watches, outcomes ─▶ its Log
//!                         │ queue 1: state, watches, outcomes ─▶ its Log
//!                         └ …
//!
//!  replies of a connection:    a: queue 0, batch 7 │ b: queue 1, batch 3 │ c: queue 0, batch 8
//!                              each reply waits for its own batch and for all earlier replies
//! ```
//!
//! A standalone server has one queue. In a cluster, separate queues mean that shards do not wait
//! for each other's quorums, and that workers writing to different shards do not contend for a
//! lock.
//!
//! # Invariants
//! - A key belongs to one queue until its shard is split. All keys of a command or transaction
//!   belong to the same queue, so that their writes go into one batch.
//! - Batch numbers of different queues are unrelated.
//! - A thread locks only one queue at a time, which rules out deadlocks. [`QueueGuard`] enforces
//!   this.
//! - A command on all keys locks the queues one after another, in ascending order. Only the holder
//!   of a write lock gets a consistent view of all of them.

use std::cell::Cell;
use std::sync::Arc;

use aryavarth::Reader;
use aryavarth_topology::{ShardCount, ShardId, ShardMap, Slot, SlotOwners};
use parking_lot::MutexGuard;

use super::{BatchNumber, Log, QueueState, WriteObservers, WriteQueue};

/// The zero-based index of a write queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueueId(u16);

impl QueueId {
    /// The first queue, which is the only one on a standalone server.
    pub const FIRST: QueueId = QueueId(0);

    #[inline]
    pub fn from_shard(shard: ShardId) -> QueueId {
        QueueId(shard.0 - 1)
    }

    #[inline]
    pub fn shard(self) -> ShardId {
        ShardId(self.0 + 1)
    }

    #[inline]
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

/// Identifies a batch by its queue and its sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchId {
    pub queue_id: QueueId,
    pub number: BatchNumber,
}

const _: () = assert!(size_of::<BatchId>() <= 16, "it is copied on every write");

impl BatchId {
    /// Returns the later of two batches from the same queue. Once it has completed, both have.
    #[inline]
    pub fn newest(self, other: BatchId) -> BatchId {
        debug_assert_eq!(self.queue_id, other.queue_id, "a command is in one queue");
        if other.number > self.number { other } else { self }
    }
}

/// An iterator over queue ids in ascending order.
#[derive(Clone, Debug)]
pub struct QueueIds(std::ops::Range<u16>);

impl QueueIds {
    pub fn single(queue_id: QueueId) -> QueueIds {
        QueueIds(queue_id.0..queue_id.0 + 1)
    }
}

impl Iterator for QueueIds {
    type Item = QueueId;

    #[inline]
    fn next(&mut self) -> Option<QueueId> {
        self.0.next().map(QueueId)
    }
}

impl DoubleEndedIterator for QueueIds {
    fn next_back(&mut self) -> Option<QueueId> {
        self.0.next_back().map(QueueId)
    }
}

/// Determines which write queue a key belongs to.
#[derive(Clone, Debug)]
pub enum QueueRouting {
    /// There is only one queue.
    One,
    /// Each shard of a cluster has a queue, and a key's slot determines its shard. Until the number
    /// of shards is known, only the first queue is used.
    Slots(Arc<SlotOwners>),
    /// A replicated server uses only the queue of the first shard.
    FirstShard,
    /// Routes by the first byte of the key, for tests that need several queues.
    #[cfg(any(test, feature = "simulation"))]
    FirstByte { count: u16 },
}

impl QueueRouting {
    fn count(&self) -> u16 {
        match self {
            QueueRouting::One | QueueRouting::FirstShard => 1,
            QueueRouting::Slots(slots) => slots.max_shards().map_or(1, ShardCount::get),
            #[cfg(any(test, feature = "simulation"))]
            QueueRouting::FirstByte { count } => *count,
        }
    }

    /// Returns the maximum number of queues that this routing can ever use.
    fn most(&self) -> u16 {
        match self {
            QueueRouting::Slots(_) | QueueRouting::FirstShard => ShardCount::MAX.get(),
            fixed => fixed.count(),
        }
    }

    /// Returns the queue for the key produced by `key`, or the first queue if there is no key.
    /// `key` is not called if there is only one queue.
    #[inline]
    fn queue_by<'k>(&self, key: impl FnOnce() -> Option<&'k [u8]>) -> QueueId {
        match self {
            QueueRouting::One | QueueRouting::FirstShard => {
                let _ = key;
                QueueId::FIRST
            }
            QueueRouting::Slots(slots) => {
                let shard = key().and_then(|key| slots.shard_of(Slot::for_key(key)));
                shard.map_or(QueueId::FIRST, QueueId::from_shard)
            }
            #[cfg(any(test, feature = "simulation"))]
            QueueRouting::FirstByte { count } => {
                let first = key().and_then(|key| key.first().copied());
                first.map_or(QueueId::FIRST, |byte| QueueId(u16::from(byte) % count))
            }
        }
    }
}

/// A shared handle to all write queues. Clones refer to the same queues.
#[derive(Clone)]
pub struct WriteQueues {
    routing: QueueRouting,
    all: Arc<[WriteQueue]>,
    observed: Arc<WriteObservers>,
}

impl WriteQueues {
    /// Creates one queue per log. `logs` must cover every queue that `routing` can ever use.
    ///
    /// # Panics
    /// Panics if the number of logs does not match.
    pub fn new(routing: QueueRouting, logs: impl IntoIterator<Item = Arc<dyn Log>>) -> WriteQueues {
        let queue_ids = QueueIds(0..routing.most());
        let mut logs = logs.into_iter();
        let mut all = Vec::with_capacity(usize::from(routing.most()));
        let observed = Arc::new(WriteObservers::default());
        for queue_id in queue_ids {
            let log = logs.next().expect("each queue has a log");
            all.push(WriteQueue::new(queue_id, log, Arc::clone(&observed)));
        }
        assert!(logs.next().is_none(), "each log has a queue");
        WriteQueues { routing, all: all.into(), observed }
    }

    /// Returns the observers of committed writes.
    pub fn observers(&self) -> &Arc<WriteObservers> {
        &self.observed
    }

    #[inline]
    pub fn get(&self, queue_id: QueueId) -> &WriteQueue {
        &self.all[queue_id.index()]
    }

    #[inline]
    pub fn queue_for_key(&self, key: &[u8]) -> QueueId {
        self.routing.queue_by(|| Some(key))
    }

    /// Returns the queue for the key produced by `get_key`, or the first queue if there is no key.
    /// `get_key` is not called if there is only one queue.
    #[inline]
    pub fn queue_for_optional_key<'k>(
        &self,
        get_key: impl FnOnce() -> Option<&'k [u8]>,
    ) -> QueueId {
        self.routing.queue_by(get_key)
    }

    pub fn queue_ids(&self) -> QueueIds {
        QueueIds(0..self.routing.count())
    }

    /// Returns the queues of the shards that currently exist, so that periodic work can skip the
    /// rest.
    pub fn active_queue_ids(&self) -> Vec<QueueId> {
        match &self.routing {
            QueueRouting::Slots(slots) => slots
                .shard_map()
                .into_iter()
                .flat_map(ShardMap::shards)
                .map(QueueId::from_shard)
                .collect(),
            _ => self.queue_ids().collect(),
        }
    }

    #[inline]
    pub fn has_multiple_queues(&self) -> bool {
        self.all.len() > 1 && !matches!(self.routing, QueueRouting::FirstShard)
    }

    /// Returns whether a batch has either committed or failed.
    pub fn is_complete(&self, batch: BatchId) -> bool {
        self.get(batch.queue_id).batch_outcomes().last_completed_batch() >= batch.number
    }

    pub fn has_failed(&self, batch: BatchId) -> bool {
        self.get(batch.queue_id).batch_outcomes().batch_error(batch.number).is_some()
    }

    /// Waits until a batch [is complete](WriteQueues::is_complete).
    pub async fn wait_for_completion(&self, batch: BatchId) {
        self.get(batch.queue_id).batch_outcomes().wait_for(batch.number).await;
    }

    /// Blocks the thread until `is_done`, which is called with the queue locked, returns `true`.
    pub fn block_until(&self, queue_id: QueueId, mut is_done: impl FnMut() -> bool) {
        drop(self.get(queue_id).lock_when(|_| is_done()));
    }

    /// Proposes the open batches of all queues.
    pub fn flush(&self) {
        self.queue_ids().for_each(|queue_id| self.get(queue_id).flush());
    }

    /// Flushes the queues in `touched` and clears that set. Queues with a long proposal in progress
    /// are skipped, because that proposal flushes them.
    #[inline]
    pub fn flush_touched_queues(&self, touched: &TouchedQueues) {
        for word in set_bits(touched.used_words.take()) {
            for bit in set_bits(touched.words[word].take()) {
                let queue = &self.all[word * TouchedQueues::BITS + bit];
                if !queue.is_slow_proposal_running() {
                    queue.flush();
                }
            }
        }
    }
}

/// The write queues that a worker's replies depend on during one event loop iteration. This
/// includes every queue that the worker wrote to.
#[derive(Debug, Default)]
pub struct TouchedQueues {
    /// A bitset with one bit per queue.
    words: [Cell<u64>; ShardCount::MAX.get() as usize / TouchedQueues::BITS],
    /// A summary with one bit for each nonzero element of `words`.
    used_words: Cell<u64>,
}

impl TouchedQueues {
    const BITS: usize = u64::BITS as usize;

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.used_words.get() == 0
    }

    #[inline]
    pub fn add(&self, queue_id: QueueId) {
        let word = queue_id.index() / Self::BITS;
        let bit = queue_id.index() % Self::BITS;
        self.words[word].set(self.words[word].get() | 1 << bit);
        self.used_words.set(self.used_words.get() | 1 << word);
    }
}

#[inline]
fn set_bits(mut bits: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let lowest = bits.trailing_zeros() as usize;
        bits &= bits.checked_sub(1)?;
        Some(lowest)
    })
}

/// Holds the lock of at most one queue, releasing it before locking another.
///
/// This makes deadlocks impossible. It is also why a transaction must stay on one queue: other
/// threads could write to a released queue before the transaction finished.
pub struct QueueGuard<'p> {
    write_queues: &'p WriteQueues,
    locked: Option<MutexGuard<'p, QueueState>>,
}

impl<'p> QueueGuard<'p> {
    pub fn new(write_queues: &'p WriteQueues) -> QueueGuard<'p> {
        QueueGuard { write_queues, locked: None }
    }

    /// Creates a guard that locks a private copy of a write queue. Writes made through the guard
    /// stay in that copy's open batch.
    pub fn with_private_queue(
        write_queues: &'p WriteQueues,
        private: &'p WriteQueue,
    ) -> QueueGuard<'p> {
        QueueGuard { write_queues, locked: Some(private.lock()) }
    }

    /// Locks the given queue, first releasing any other queue that this guard holds.
    #[inline]
    pub fn lock(&mut self, queue_id: QueueId) -> &mut QueueState {
        self.lock_by(queue_id, WriteQueue::lock)
    }

    /// Like [`lock`](QueueGuard::lock), but suspends `reader` while waiting. Waiting with an active
    /// reader could deadlock: when the disk is full, the thread that holds the queue lock waits for
    /// all readers to finish.
    #[inline]
    pub fn lock_as_reader(
        &mut self,
        queue_id: QueueId,
        reader: &mut Reader<'_>,
    ) -> &mut QueueState {
        self.lock_by(queue_id, |queue| {
            queue.try_lock().unwrap_or_else(|| reader.run_while_unpinned(|| queue.lock()))
        })
    }

    #[inline]
    fn lock_by(
        &mut self,
        queue_id: QueueId,
        lock: impl FnOnce(&'p WriteQueue) -> MutexGuard<'p, QueueState>,
    ) -> &mut QueueState {
        if self.locked.as_ref().is_none_or(|state| state.queue_id() != queue_id) {
            return self.switch_to(queue_id, lock);
        }
        self.locked.as_deref_mut().expect("the queue is locked")
    }

    /// Locks a queue that this guard does not hold. This is kept out of line, because a command
    /// asks for its queue many times and almost always holds it already.
    #[cold]
    fn switch_to(
        &mut self,
        queue_id: QueueId,
        lock: impl FnOnce(&'p WriteQueue) -> MutexGuard<'p, QueueState>,
    ) -> &mut QueueState {
        // Release the current queue before waiting for the other, to avoid a deadlock.
        self.locked = None;
        self.locked.insert(lock(self.write_queues.get(queue_id)))
    }

    /// Returns the currently locked queue, if any.
    #[inline]
    pub fn locked_queue(&mut self) -> Option<&mut QueueState> {
        self.locked.as_deref_mut()
    }

    pub fn release(&mut self) {
        self.locked = None;
    }
}
