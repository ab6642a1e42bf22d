//! The state that all readers and writers of keys share.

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
use aryavarth_write_path::{BatchError, BatchId, Locked, QueueId, Readiness, State, WriteQueues};
use parking_lot::{Mutex, MutexGuard};

use crate::caller::Sender;
use crate::changes::ChangeStream;
use crate::cluster::Cluster;
use crate::databases::Databases;
use crate::error::CommandError;
use crate::eviction::Eviction;
use crate::eviction::limit::DataLimit;
use crate::eviction::size::DataSize;
use crate::host::Host;
use crate::memory::{Charge, ClientMemory, Metered};
use crate::shutdown::Shutdown;
use crate::write_lock::WriteLock;

/// The keys of a server, with the limits and the queues through which they change.
pub struct Data {
    pub(crate) config: Arc<LiveConfig>,
    /// Only the write queues write to it.
    pub(crate) store: KvStore,
    /// The keyspaces of the store that clients select.
    pub(crate) databases: Arc<Databases>,
    /// One queue for each shard.
    pub(crate) write_queues: WriteQueues,
    /// `None` for a single server.
    pub(crate) cluster: Option<Box<dyn Cluster>>,
    /// Memory of all clients' buffers.
    pub(crate) memory: Arc<ClientMemory>,
    /// Whether the data exceeds `maxmemory`.
    pub(crate) limit: DataLimit,
    /// Removes keys because of `maxmemory`.
    pub(crate) eviction: Eviction,
    pub(crate) shutdown: Shutdown,
    pub(crate) host: Box<dyn Host>,
    /// See [`lock_changes`](Data::lock_changes).
    lock_changes: AtomicU64,
    /// `None` unless the store has the keyspace of the change stream.
    changes: Option<Arc<ChangeStream>>,
    is_sharded: bool,
    /// See [`unchanged`](crate::bookkeeping::unchanged).
    pub(crate) unchanged: Mutex<Range<u64>>,
    /// How often a new name or deadline has copied a record of medium length.
    pub(crate) copied_records: AtomicU32,
}

thread_local! {
    /// How often this thread has checked whether a batch is committed.
    static COMMIT_POLLS: Arc<AtomicU64> = Arc::default();
}

/// The fields of [`Data`] that its server creates.
pub struct Parts {
    pub config: Arc<LiveConfig>,
    pub store: KvStore,
    pub databases: Arc<Databases>,
    pub write_queues: WriteQueues,
    pub cluster: Option<Box<dyn Cluster>>,
    pub memory: Arc<ClientMemory>,
    pub changes: Option<Arc<ChangeStream>>,
}

impl Data {
    pub fn new(parts: Parts, host: impl Host + 'static) -> Data {
        let Parts { config, store, databases, write_queues, cluster, memory, changes } = parts;
        let settings = config.current();
        let eviction = Eviction::default();
        eviction.follow(settings.maxmemory, settings.maxmemory_policy, &store);
        let size = DataSize::new(&databases);
        Data {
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
            changes,
        }
    }

    #[inline]
    pub fn config(&self) -> &LiveConfig {
        &self.config
    }

    #[inline]
    pub fn databases(&self) -> &Databases {
        &self.databases
    }

    /// `None` for a single server.
    #[inline]
    pub fn cluster(&self) -> Option<&dyn Cluster> {
        self.cluster.as_deref()
    }

    /// Memory of all clients' buffers.
    #[inline]
    pub fn memory(&self) -> &Arc<ClientMemory> {
        &self.memory
    }

    /// For threads that must notice a shutdown.
    #[inline]
    pub fn shutdown(&self) -> &Shutdown {
        &self.shutdown
    }

    /// Starts a graceful shutdown.
    pub fn request_shutdown(&self) {
        self.shutdown.request();
        self.eviction.shutdown();
    }

    /// Ends long reads and scripts.
    pub fn begin_closing(&self) {
        self.shutdown.begin_closing();
        self.changes.iter().for_each(|stream| stream.news.wake());
    }

    /// Whether the server is a node of a sharded cluster, whose clients know slots.
    #[inline]
    pub fn is_sharded(&self) -> bool {
        self.is_sharded
    }

    /// This node, if it belongs to a replicated server.
    pub fn replicated_node(&self) -> Option<NodeId> {
        self.cluster.as_ref().filter(|_| !self.is_sharded)?.node_id()
    }

    /// The keyspace events that clients can subscribe to.
    #[inline]
    pub(crate) fn events(&self) -> KeyEvents {
        self.write_queues.observed().events()
    }

    /// Publishes `keymiss`, unless workers cannot keep up: reads do not wait, and one can miss many keys.
    #[cold]
    pub(crate) fn publish_miss(&self, database: Database, key: &[u8]) {
        if !self.host.is_congested() {
            self.host.publish_event(KeyEvents::MISS, "keymiss", database, key);
        }
    }

    /// The change stream, if this server records its changes.
    pub fn change_stream(&self) -> Option<&Arc<ChangeStream>> {
        self.changes.as_ref().filter(|stream| stream.is_on())
    }

    /// Whether the store may have a change stream, even if this server does not record its changes.
    pub fn may_have_change_stream(&self) -> bool {
        self.changes.is_some()
    }

    /// Number of the entries of the change stream in the index.
    pub(crate) fn records_of_changes(&self) -> u64 {
        self.changes.as_ref().map_or(0, |stream| stream.keyspace().estimated_len())
    }

    /// `maxmemory-clients`, as far as it applies to the requests of `sender`.
    #[inline(always)]
    fn clients_memory(&self, sender: Sender) -> Option<usize> {
        if sender.is_trusted() { Some(usize::MAX) } else { self.config.hot().clients_memory() }
    }

    /// Begins a reply that takes its memory from that of all clients.
    #[inline(always)]
    pub fn reply<'r>(&'r self, out: &'r mut Vec<u8>, protocol: Protocol, to: Sender) -> Reply<'r> {
        Reply::new(out, protocol).with_budget(self.memory.budget(self.clients_memory(to)))
    }

    /// Begins to measure the memory that a command uses besides its reply. All clients share the limit.
    #[inline]
    pub fn metered(&self, sender: Sender) -> Metered<'_> {
        self.memory.metered(self.clients_memory(sender))
    }

    /// Begins to count declared memory under the same limit.
    #[inline]
    pub fn charge(&self, sender: Sender) -> Charge<'_> {
        self.memory.charge(self.clients_memory(sender))
    }

    /// Bytes of writes that may wait for the log: a quarter of the memory of clients.
    pub fn memory_for_writes(&self) -> usize {
        self.memory.budget(self.config.hot().clients_memory()).limit / 4
    }

    /// Maximum length of a reply. Replies to other nodes must be complete.
    #[inline]
    pub fn longest_reply(&self, sender: Sender) -> usize {
        match self.config.hot().output_limit().hard {
            0 => usize::MAX,
            _ if sender != Sender::Client => usize::MAX,
            hard => usize::try_from(hard).unwrap_or(usize::MAX),
        }
    }

    /// Prepares a locked queue for a write of the server itself. In a cluster, only the leader of
    /// the queue's shard may write to it. Returns whether this node does now.
    pub fn leads(&self, state: &mut State) -> bool {
        let Some(cluster) = &self.cluster else { return true };
        let shard = state.queue_id().shard();
        let term = cluster.leased_term(shard).filter(|_| !cluster.is_closed(shard));
        term.is_some_and(|term| state.lead(term) == Readiness::Ready)
    }

    /// Number of [announced](Data::announce_lock_change) changes.
    #[inline]
    pub fn lock_changes(&self) -> u64 {
        self.lock_changes.load(Ordering::Acquire)
    }

    /// Wakes the commands that wait because others use their keys.
    pub fn announce_lock_change(&self) {
        self.lock_changes.fetch_add(1, Ordering::Release);
        self.host.wake_workers();
    }

    /// Refuses the commands that wait for the caller's lock of all keys of a queue, until its release.
    pub fn declare_busy(&self, queue_id: QueueId) {
        self.write_queues.of(queue_id).lock().locks().declare_busy();
        self.announce_lock_change();
    }

    /// Runs `work` while all keys are [locked](WriteLock).
    ///
    /// # Errors
    /// The error of `work`, or that of [`WriteLock::take`]. Then `work` has not run.
    pub fn exclusively<R>(
        &self,
        work: impl FnOnce() -> Result<R, CommandError>,
    ) -> Result<R, CommandError> {
        let _lock = WriteLock::take(self, self.write_queues.queue_ids(), Locked::All)?;
        work()
    }

    /// Unlocks a queue to which a thread other than a worker has written. If commands wait for the
    /// written keys, a worker serves them.
    pub(crate) fn unlock_written(&self, mut state: MutexGuard<'_, State>) {
        let queue_id = state.queue_id();
        let has_written = state.waiters().has_written();
        drop(state);
        if has_written {
            self.host.serve_waiters(queue_id);
        }
    }

    /// Blocks until a batch is committed. In a cluster, gives up once the shard has had no majority
    /// for a while.
    ///
    /// # Errors
    /// Why the batch failed.
    pub fn await_commit(&self, batch: BatchId) -> Result<(), BatchError> {
        let outcomes = self.write_queues.of(batch.queue_id).outcomes();
        let mut last_lease = clock::monotonic();
        let queue = self.write_queues.of(batch.queue_id);
        drop(queue.lock_when(|_| {
            COMMIT_POLLS.with(|polls| polls.fetch_add(1, Ordering::Relaxed));
            let is_lost = self.cluster().is_some_and(|cluster| {
                let now = clock::monotonic();
                if cluster.leased_term(batch.queue_id.shard()).is_some() {
                    last_lease = now;
                }
                now.saturating_sub(last_lease) >= cluster.commit_timeout()
            });
            is_lost || outcomes.completed() >= batch.number
        }));
        if outcomes.completed() < batch.number {
            let why = "no majority of the replicas answers";
            return Err(BatchError::Undecided(why.to_owned()));
        }
        outcomes.failure(batch.number).map_or(Ok(()), Err)
    }

    /// Waits until `batch` has committed and its queue can accept the next one. Work that proposes many
    /// batches calls this between them, so that it obeys backpressure and lets compaction catch up on a
    /// full disk.
    ///
    /// # Errors
    /// Returns the error of the batch if it did not commit.
    pub fn await_turn_after(&self, batch: BatchId) -> Result<(), BatchError> {
        self.await_commit(batch)?;
        let queue = self.write_queues.of(batch.queue_id);
        drop(queue.lock_when(|state| {
            COMMIT_POLLS.with(|polls| polls.fetch_add(1, Ordering::Relaxed));
            !(state.is_paused() || state.awaits_compaction()) || self.shutdown.is_closing()
        }));
        Ok(())
    }

    /// Returns whether a write or a sync has failed, after which the store accepts no more writes.
    pub fn is_fenced(&self) -> bool {
        self.store.failure().is_some()
    }

    /// Returns a counter that grows while the calling thread waits for a commit. The watchdog adds it to
    /// the progress of that thread, because a wait for slow followers is not a stall of this node.
    pub fn commit_polls_of_this_thread() -> Arc<AtomicU64> {
        COMMIT_POLLS.with(Arc::clone)
    }

    /// Blocks until batches have completed. Failed ones do not matter: their writers get the errors.
    ///
    /// # Errors
    /// If a batch does not complete, as in a shard without a majority.
    pub fn await_all(&self, batches: &[BatchId]) -> Result<(), CommandError> {
        for batch in batches {
            let failed = self.await_commit(*batch).is_err();
            if failed && !self.write_queues.is_complete(*batch) {
                return Err(CommandError::retry("TRYAGAIN Earlier writes are not committed yet"));
            }
        }
        Ok(())
    }
}
