//! The state shared by all code that reads or writes keys.

mod limit;
mod queues;
mod store;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use aryavarth::KvStore;
use aryavarth_base::clock;
use aryavarth_resp::{Protocol, Reply};
use aryavarth_settings::{KeyEvents, LiveConfig};
use aryavarth_topology::{Database, Mode, NodeId};
use aryavarth_write_path::{
    BatchError, BatchId, LockedKeySet, QueueId, QueueState, TermReadiness, WriteQueues,
};
use parking_lot::{Mutex, MutexGuard};

use crate::caller::RequestOrigin;
use crate::changes::ChangeStream;
use crate::cluster::Cluster;
use crate::databases::Databases;
use crate::error::CommandError;
use crate::eviction::EvictionState;
use crate::eviction::limit::DataLimit;
use crate::eviction::size::DataSizeTracker;
use crate::host::Host;
use crate::memory::{ClientMemory, MemoryCharge, MemoryMeter};
use crate::shutdown::Shutdown;
use crate::trim_reserve::{self, TrimReserve};
use crate::write_lock::WriteLock;

/// A server's dataset, together with its size limits and the write queues through which it is
/// modified.
pub struct Data {
    pub(crate) config: Arc<LiveConfig>,
    /// The underlying store. All writes to it go through the write queues.
    pub(crate) store: KvStore,
    /// The databases that clients can select, each backed by a keyspace of the store.
    pub(crate) databases: Arc<Databases>,
    /// One queue for each shard.
    pub(crate) write_queues: WriteQueues,
    /// This node's cluster state, or `None` on a standalone server.
    pub(crate) cluster: Option<Box<dyn Cluster>>,
    /// Accounts for the memory used by the buffers of all clients.
    pub(crate) memory: Arc<ClientMemory>,
    /// Tracks whether the dataset exceeds `maxmemory`.
    pub(crate) limit: DataLimit,
    /// State shared with the thread that evicts keys to enforce `maxmemory`.
    pub(crate) eviction: EvictionState,
    pub(crate) shutdown: Shutdown,
    pub(crate) host: Box<dyn Host>,
    /// A counter that is incremented whenever commands waiting for key locks should check again.
    /// See [`key_lock_change_count`](Data::key_lock_change_count).
    lock_changes: AtomicU64,
    /// The change stream, or `None` if the store has no keyspace for it.
    changes: Option<Arc<ChangeStream>>,
    is_sharded: bool,
    /// The most recent range of sequence numbers in which no write changed client data. See
    /// [`latest_bookkeeping_range`](crate::bookkeeping::latest_bookkeeping_range).
    pub(crate) unchanged: Mutex<Range<u64>>,
    /// Number of times a medium-sized record was copied because its key was renamed or given a new
    /// deadline.
    pub(crate) copied_records: AtomicU32,
    pub(crate) trim_reserve: TrimReserve,
}

thread_local! {
    /// Number of times this thread has checked whether a batch is committed.
    static COMMIT_POLLS: Arc<AtomicU64> = Arc::default();
}

/// The components that the server supplies to construct a [`Data`].
pub struct DataComponents {
    pub config: Arc<LiveConfig>,
    pub store: KvStore,
    pub databases: Arc<Databases>,
    pub write_queues: WriteQueues,
    pub cluster: Option<Box<dyn Cluster>>,
    pub memory: Arc<ClientMemory>,
    pub changes: Option<Arc<ChangeStream>>,
}

impl Data {
    pub fn new(parts: DataComponents, host: impl Host + 'static) -> Data {
        let DataComponents { config, store, databases, write_queues, cluster, memory, changes } =
            parts;
        let settings = config.snapshot();
        let eviction = EvictionState::default();
        eviction.apply_settings(settings.maxmemory, settings.maxmemory_policy, &store);
        let size = DataSizeTracker::new(&databases);
        let data = Data {
            limit: DataLimit::new(settings.maxmemory, settings.maxmemory_policy, &store, size),
            is_sharded: cluster.is_some() && settings.mode() != Mode::Replicated,
            config,
            store,
            databases,
            write_queues,
            cluster,
            memory,
            eviction,
            shutdown: Shutdown::default(),
            host: Box::new(host),
            lock_changes: AtomicU64::new(0),
            unchanged: Mutex::default(),
            copied_records: AtomicU32::new(0),
            trim_reserve: TrimReserve::default(),
            changes,
        };
        // Reserve the disk space for trimming large collections before any write can use that
        // space. The store does not persist this reservation across restarts.
        trim_reserve::update(&data);
        data
    }

    #[inline]
    pub fn config(&self) -> &LiveConfig {
        &self.config
    }

    #[inline]
    pub fn databases(&self) -> &Databases {
        &self.databases
    }

    /// Returns this node's cluster state, or `None` on a standalone server.
    #[inline]
    pub fn cluster(&self) -> Option<&dyn Cluster> {
        self.cluster.as_deref()
    }

    /// Returns the shared accounting of the memory used by client buffers.
    #[inline]
    pub fn client_memory(&self) -> &Arc<ClientMemory> {
        &self.memory
    }

    /// Returns the shutdown signal, which background threads check to know when to stop.
    #[inline]
    pub fn shutdown_signal(&self) -> &Shutdown {
        &self.shutdown
    }

    /// Starts a graceful shutdown.
    pub fn request_shutdown(&self) {
        self.shutdown.request();
        self.eviction.shutdown();
    }

    /// Signals long-running reads and scripts to stop because the server is closing.
    pub fn begin_closing(&self) {
        self.shutdown.begin_closing();
        self.changes.iter().for_each(|stream| stream.news.wake());
    }

    /// Returns whether the server is a node of a sharded cluster, in which hash slots are visible
    /// to clients.
    #[inline]
    pub fn is_sharded(&self) -> bool {
        self.is_sharded
    }

    /// Returns this node's ID if it is part of a replicated, unsharded server.
    pub fn replicated_node_id(&self) -> Option<NodeId> {
        self.cluster.as_ref().filter(|_| !self.is_sharded)?.node_id()
    }

    /// Returns the classes of keyspace events that are enabled for subscribers.
    #[inline]
    pub(crate) fn enabled_key_events(&self) -> KeyEvents {
        self.write_queues.observers().enabled_events()
    }

    /// Publishes a `keymiss` event, or drops it if the workers are congested. Events could
    /// otherwise pile up, because reads are not subject to backpressure and a single read can miss
    /// many keys.
    #[cold]
    pub(crate) fn publish_key_miss(&self, database: Database, key: &[u8]) {
        if !self.host.is_congested() {
            self.host.publish_event(KeyEvents::MISS, "keymiss", database, key);
        }
    }

    /// Returns the change stream, or `None` if this server does not record changes.
    pub fn change_stream(&self) -> Option<&Arc<ChangeStream>> {
        self.changes.as_ref().filter(|stream| stream.is_enabled())
    }

    /// Returns whether the store may contain a change stream, even if this server is not recording
    /// changes.
    pub fn may_have_change_stream(&self) -> bool {
        self.changes.is_some()
    }

    /// Returns the estimated number of index entries that the change stream occupies.
    pub(crate) fn change_stream_entries(&self) -> u64 {
        self.changes.as_ref().map_or(0, |stream| stream.keyspace().estimated_len())
    }

    /// Returns the `maxmemory-clients` limit for requests from `sender`. Trusted senders are
    /// unlimited.
    #[inline(always)]
    fn clients_memory(&self, sender: RequestOrigin) -> Option<usize> {
        if sender.is_trusted() {
            Some(usize::MAX)
        } else {
            self.config.hot_settings().max_client_memory()
        }
    }

    /// Starts a reply whose memory is charged to the budget shared by all clients.
    #[inline(always)]
    pub fn new_reply<'r>(
        &'r self,
        out: &'r mut Vec<u8>,
        protocol: Protocol,
        to: RequestOrigin,
    ) -> Reply<'r> {
        Reply::new(out, protocol).with_budget(self.memory.budget(self.clients_memory(to)))
    }

    /// Starts measuring the memory that a command allocates in addition to its reply. This memory
    /// counts against a limit that all clients share.
    #[inline]
    pub fn start_memory_meter(&self, sender: RequestOrigin) -> MemoryMeter<'_> {
        self.memory.start_meter(self.clients_memory(sender))
    }

    /// Returns a guard for explicitly charging memory against the `maxmemory-clients` limit.
    #[inline]
    pub fn new_memory_charge(&self, sender: RequestOrigin) -> MemoryCharge<'_> {
        self.memory.new_charge(self.clients_memory(sender))
    }

    /// Returns how many bytes of writes may be queued for the log, which is a quarter of the client
    /// memory budget.
    pub fn max_queued_write_bytes(&self) -> usize {
        self.memory.budget(self.config.hot_settings().max_client_memory()).limit / 4
    }

    /// Returns the maximum length of a reply to `sender`. Replies to other nodes are unlimited
    /// because they must arrive complete.
    #[inline]
    pub fn max_reply_len(&self, sender: RequestOrigin) -> usize {
        match self.config.hot_settings().output_limit().hard {
            0 => usize::MAX,
            _ if sender != RequestOrigin::Client => usize::MAX,
            hard => usize::try_from(hard).unwrap_or(usize::MAX),
        }
    }

    /// Prepares a locked queue for an internal write, and returns whether this node may write to
    /// it. In a cluster, only the leader of the queue's shard may.
    pub fn prepare_write_if_leader(&self, state: &mut QueueState) -> bool {
        let Some(cluster) = &self.cluster else { return true };
        let shard = state.queue_id().shard();
        let term = cluster.leased_term(shard).filter(|_| !cluster.is_closed(shard));
        term.is_some_and(|term| state.begin_term(term) == TermReadiness::Ready)
    }

    /// Returns the number of key lock changes [announced](Data::notify_lock_waiters) so far.
    #[inline]
    pub fn key_lock_change_count(&self) -> u64 {
        self.lock_changes.load(Ordering::Acquire)
    }

    /// Wakes the commands that are waiting for other commands to release their keys.
    pub fn notify_lock_waiters(&self) {
        self.lock_changes.fetch_add(1, Ordering::Release);
        self.host.wake_workers();
    }

    /// Marks a write queue as busy. The caller must hold the lock on all of the queue's keys. Until
    /// that lock is released, commands that need the lock fail instead of waiting.
    pub fn mark_queue_busy(&self, queue_id: QueueId) {
        self.write_queues.get(queue_id).lock().locks().mark_held_by_busy_script();
        self.notify_lock_waiters();
    }

    /// Runs `work` while all keys are [locked](WriteLock).
    ///
    /// # Errors
    /// Returns the error from `work`. If [`WriteLock::acquire`] fails, returns that error without
    /// running `work`.
    pub fn with_all_keys_locked<R>(
        &self,
        work: impl FnOnce() -> Result<R, CommandError>,
    ) -> Result<R, CommandError> {
        let _lock = WriteLock::acquire(self, self.write_queues.queue_ids(), LockedKeySet::All)?;
        work()
    }

    /// Unlocks a queue that a non-worker thread has written to, and asks a worker to serve any
    /// clients blocked on the written keys.
    pub(crate) fn unlock_and_wake_clients(&self, mut state: MutexGuard<'_, QueueState>) {
        let queue_id = state.queue_id();
        let has_written = state.waiters().has_ready_keys();
        drop(state);
        if has_written {
            self.host.serve_waiters(queue_id);
        }
    }

    /// Blocks until a batch is committed. In a cluster, the wait times out if the shard stays
    /// without a quorum.
    ///
    /// # Errors
    /// Fails if the batch was rejected or its outcome is unknown.
    pub fn await_commit(&self, batch: BatchId) -> Result<(), BatchError> {
        let outcomes = self.write_queues.get(batch.queue_id).batch_outcomes();
        let mut last_lease = clock::monotonic_now();
        let queue = self.write_queues.get(batch.queue_id);
        drop(queue.lock_when(|_| {
            COMMIT_POLLS.with(|polls| polls.fetch_add(1, Ordering::Relaxed));
            let is_lost = self.cluster().is_some_and(|cluster| {
                let now = clock::monotonic_now();
                if cluster.leased_term(batch.queue_id.shard()).is_some() {
                    last_lease = now;
                }
                now.saturating_sub(last_lease) >= cluster.commit_timeout()
            });
            is_lost || outcomes.last_completed_batch() >= batch.number
        }));
        if outcomes.last_completed_batch() < batch.number {
            let why = "no majority of the replicas answers";
            return Err(BatchError::Undecided(why.to_owned()));
        }
        outcomes.batch_error(batch.number).map_or(Ok(()), Err)
    }

    /// Waits until `batch` has committed and its queue can accept another batch. Bulk operations
    /// call this after each batch, so that they obey backpressure and let compaction catch up on a
    /// full disk.
    ///
    /// # Errors
    /// Returns the error of the batch if it did not commit.
    pub fn await_commit_with_backpressure(&self, batch: BatchId) -> Result<(), BatchError> {
        self.await_commit(batch)?;
        let queue = self.write_queues.get(batch.queue_id);
        drop(queue.lock_when(|state| {
            COMMIT_POLLS.with(|polls| polls.fetch_add(1, Ordering::Relaxed));
            !(state.is_paused() || state.must_wait_for_compaction()) || self.shutdown.is_closing()
        }));
        Ok(())
    }

    /// Returns whether a write or a sync has failed, after which the store accepts no more writes.
    pub fn is_fenced(&self) -> bool {
        self.store.failure().is_some()
    }

    /// Returns a counter that keeps increasing while the calling thread waits for a commit. The
    /// watchdog counts this as progress, so that waiting for slow followers is not mistaken for a
    /// stalled thread.
    pub fn commit_wait_heartbeat() -> Arc<AtomicU64> {
        COMMIT_POLLS.with(Arc::clone)
    }

    /// Blocks until all `batches` have committed or failed. Failures are ignored here, because they
    /// are reported to the batches' writers.
    ///
    /// # Errors
    /// Fails if a batch does not complete, for example because its shard has no quorum.
    pub fn await_batches(&self, batches: &[BatchId]) -> Result<(), CommandError> {
        for batch in batches {
            let failed = self.await_commit(*batch).is_err();
            if failed && !self.write_queues.is_complete(*batch) {
                return Err(CommandError::retry("TRYAGAIN Earlier writes are not committed yet"));
            }
        }
        Ok(())
    }
}
