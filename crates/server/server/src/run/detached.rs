//! Runs a [command, script or transaction](super::unit) on a background thread instead of its
//! connection's worker. Its writes are buffered in a private queue until it commits.
//!
//! ```text
//!  commands ─▶ private queue ─┬─▶ 1. batches with the elements of new collections, if any
//!                             └─▶ 2. one final batch with all other writes
//! ```

use std::cell::Cell;
use std::sync::Arc;

use aryavarth::{KeyspaceNumber, Snapshot, Term, WriteBatch};
use aryavarth_acl::spec::CommandSpec;
use aryavarth_connections::net::ColdReadDetector;
use aryavarth_connections::session::Session;
use aryavarth_connections::session::detached::DetachedSession;
use aryavarth_keyspace::error::{CommandError, CommandResult, LEADERSHIP_LOST};
use aryavarth_keyspace::handles::access::{KeyView, ReadSource};
use aryavarth_keyspace::handles::context::{CommandMode, Visibility};
use aryavarth_keyspace::handles::tally::RequestEventDeduplicator;
use aryavarth_keyspace::memory::OwnedMemoryCharge;
use aryavarth_keyspace::write_lock::WriteLock;
use aryavarth_keyspace::{Data, RequestOrigin};
use aryavarth_node::ClusterHandle;
use aryavarth_topology::Database;
use aryavarth_topology::reserved::FUNCTIONS;
use aryavarth_types::elements::CollectionId;
use aryavarth_write_path::{
    BatchAnnotation, BatchError, BatchId, BatchNumber, Log, ProposalStatus, ProposedBatch, QueueId,
    QueueState, TermReadiness, TouchedQueues, WriteObservers, WriteQueue,
};
use parking_lot::Mutex;

use super::unit::{DeferredEffect, UnitOfWork};
use crate::catalog::Catalog;
use crate::run::{Handler, RequestExecutor, ServerContext};
use crate::server::Server;

/// A copy of the connection state that commands need in order to run on another thread.
pub(crate) struct DetachedContext {
    spec: &'static CommandSpec,
    handler: Handler,
    pub queue_id: QueueId,
    /// The term in which this node leads the shard.
    term: Term,
    source: ReadSource,
    view: KeyView,
    /// The number of shard splits when the request began, used to detect a concurrent split.
    splits: u32,
    pub session: DetachedSession,
    /// The database that is selected when the commands start.
    pub database: Database,
    tally: Cell<RequestEventDeduplicator>,
}

/// The uncommitted effects of a request that ran on another thread. Dropping this value rolls them
/// back.
pub(crate) struct UncommittedChanges {
    /// Batches that must be written before `batch`. They contain the elements of new collections,
    /// which become visible once `batch` writes the collections' keys.
    ahead: Vec<WriteBatch>,
    batch: WriteBatch,
    /// The notifications to send once the batch is committed.
    notes: Vec<BatchAnnotation>,
    effects: Vec<DeferredEffect>,
    /// The memory charged to the commands, which stays reserved until the batch is proposed.
    memory: OwnedMemoryCharge,
    /// The request's working copy of the catalog, if it has locked the catalog.
    pub catalog: Option<Arc<Catalog>>,
}

impl UncommittedChanges {
    pub fn has_writes(&self) -> bool {
        !self.batch.is_empty()
    }

    /// Adds a standalone server's serialized catalog to the batch.
    pub fn add_catalog(&mut self, encoded_catalog: &[u8]) {
        self.batch.in_keyspace(KeyspaceNumber::DEFAULT).set(FUNCTIONS, encoded_catalog);
    }

    /// Commits a request that has written nothing, and so needs no lock.
    pub fn commit_without_writes(self, server: &Arc<Server>) {
        debug_assert!(!self.has_writes());
        self.effects.into_iter().for_each(|effect| effect.deliver(server));
    }
}

impl DetachedContext {
    pub fn from_context(cx: &mut ServerContext<'_, '_>) -> DetachedContext {
        DetachedContext {
            spec: cx.spec,
            handler: cx.handler,
            queue_id: cx.call.queue_id,
            // A standalone server has no Raft terms, so avoid locking the write queue just to read
            // the term for a long read.
            term: if cx.server().cluster.is_some() {
                cx.lock_write_queue().term()
            } else {
                Term(0)
            },
            source: cx.turn.access.read_source(),
            view: cx.turn.access.key_view(),
            splits: cx.server().cluster.as_deref().map_or(0, |it| it.shards.slots().split_count()),
            session: DetachedSession::new(cx.session),
            database: cx.session.database(),
            tally: Cell::new(cx.turn.access.event_deduplicator()),
        }
    }

    /// Runs `work`, which reads from `snapshot`, or from the committed data if `snapshot` is
    /// `None`. In both cases, `work` also sees its own writes.
    pub fn run<R>(
        &self,
        server: &Arc<Server>,
        session: &mut Session,
        mode: CommandMode,
        snapshot: Option<Snapshot>,
        work: impl FnOnce(&mut ServerContext<'_, '_>) -> R,
    ) -> (R, UncommittedChanges) {
        // Record batch annotations for all changed keys. The shard's observer receives the
        // annotations with the batch, and may need all of them.
        let observed = Arc::new(WriteObservers::default());
        observed.set_observes_all_batches(true);
        let log = Arc::new(PrivateLog::default());
        let private = WriteQueue::new(self.queue_id, Arc::clone(&log) as Arc<dyn Log>, observed);
        if let ReadSource::Leader(term) = self.source {
            private.lock().begin_term(term);
        }
        let cold_reads = ColdReadDetector::default();
        let touched = TouchedQueues::default();
        let mut turn = RequestExecutor::new(
            server,
            server.stats.script_worker_index(),
            self.session.request_origin(),
            &cold_reads,
            &touched,
        );
        turn.unit = UnitOfWork::for_dedicated_thread(
            server.data.new_memory_charge(self.session.request_origin()),
        );
        turn.access.set_read_source(self.source);
        turn.access.set_key_view(self.view);
        let tally = self.tally.get().for_retry();
        turn.access.begin_offloaded_execution(&private, snapshot, self.database, tally);
        let entry = (self.spec, self.handler);
        let how = (mode, Visibility::Uncommitted);
        let mut cx = ServerContext::new(&mut turn, session, entry, self.queue_id, how);
        cx.call.first_own = 0;
        let outcome = work(&mut cx);
        let (batch, notes) = cx.lock_write_queue().take_open_batch();
        let effects = cx.turn.unit.take_effects();
        let catalog = cx.turn.unit.catalog().cloned();
        self.tally.set(cx.turn.access.event_deduplicator());
        let charged =
            cx.turn.access.charged_memory_bytes() + cx.turn.unit.memory_charge().charged_bytes();
        drop(turn);
        drop(private);
        let memory =
            server.data.client_memory().charge_owned(if batch.is_empty() { 0 } else { charged });
        (outcome, UncommittedChanges { ahead: log.take(), batch, notes, effects, memory, catalog })
    }

    /// Returns whether the commands read from a follower, where key locks do not stop replicated
    /// writes.
    pub fn reads_from_follower(&self) -> bool {
        self.source == ReadSource::Follower
    }

    /// Checks that the result is still valid. Fails if a shard split may have moved the keys. Also
    /// fails if this node was the leader when the commands began, but a new leader may have
    /// accepted writes since then.
    pub fn check_result_still_valid(&self, cluster: Option<&ClusterHandle>) -> CommandResult {
        let Some(cluster) = cluster else { return Ok(()) };
        let has_role = match self.source {
            ReadSource::Single => return Ok(()),
            ReadSource::Follower => true,
            ReadSource::Leader(term) => {
                cluster.shards.get(self.queue_id.shard()).lease().is_some_and(|it| it.term == term)
            }
        };
        if has_role && cluster.shards.slots().split_count() == self.splits {
            Ok(())
        } else {
            Err(LEADERSHIP_LOST)
        }
    }

    /// Proposes the request's writes, unlocks its `keys`, and waits for the commit. Then releases
    /// its other effects, such as published messages.
    ///
    /// # Errors
    /// Fails if the writes are rejected or their outcome is unknown. The other effects are then
    /// dropped.
    pub fn commit(
        &self,
        server: &Arc<Server>,
        lock: WriteLock<'_>,
        keys: &[&[u8]],
        UncommittedChanges { ahead, batch, notes, effects, memory, .. }: UncommittedChanges,
    ) -> CommandResult {
        self.write_ahead(&server.data, &lock, ahead)?;
        let proposed = lock.with_queue_for_proposal(self.queue_id, batch.bytes(), |state| {
            self.propose(server, state, keys, batch, notes)
        })?;
        drop(memory);
        drop(lock);
        if let Some(batch) = proposed {
            server.data.await_commit(batch)?;
        }
        effects.into_iter().for_each(|effect| effect.deliver(server));
        Ok(())
    }

    /// Writes the elements of a new collection before its key is written. The elements stay
    /// invisible until the key exists. The write queue is unlocked between batches, so other
    /// clients wait for at most two batches.
    fn write_ahead(
        &self,
        data: &Data,
        lock: &WriteLock<'_>,
        batches: Vec<WriteBatch>,
    ) -> CommandResult {
        let first = batches.first().and_then(|batch| batch.operations().next());
        if let Some(id) = first.and_then(|element| CollectionId::from_element_key(element.key)) {
            lock.add_collection(self.queue_id, id);
        }
        let mut earlier = None;
        for batch in batches {
            let proposed = lock.with_queue_for_proposal(self.queue_id, batch.bytes(), |state| {
                // Check only the term, because the leader's lease may lapse briefly on a busy
                // machine. The lease is only needed for the final write, which makes the collection
                // visible.
                let may_write = data.cluster().is_none() || state.is_ready_for_term(self.term);
                may_write.then(|| state.propose(batch)).ok_or(LEADERSHIP_LOST)
            })?;
            if let Some(earlier) = earlier.replace(proposed) {
                data.await_commit_with_backpressure(earlier)?;
            }
        }
        // Wait for the last batch to commit. This also renews the leader's lease, which is needed
        // for the final write that makes the collection visible.
        Ok(earlier.map_or(Ok(()), |last| data.await_commit(last))?)
    }

    /// Proposes a batch unless it is empty. `keys` are the keys that the caller has locked.
    ///
    /// # Errors
    /// Fails without writing anything if this node no longer leads the shard, or if some keys have
    /// moved to another shard, where they are not locked.
    fn propose(
        &self,
        server: &Server,
        state: &mut QueueState,
        keys: &[&[u8]],
        batch: WriteBatch,
        notes: Vec<BatchAnnotation>,
    ) -> Result<Option<BatchId>, CommandError> {
        let data = &*server.data;
        let is_here = |key: &[u8]| data.queue_for_key(key) == self.queue_id;
        if data.has_multiple_queues() && !keys.iter().all(|key| is_here(key)) {
            return Err(LEADERSHIP_LOST);
        }
        self.check_result_still_valid(server.cluster.as_deref())?;
        if batch.is_empty() {
            return Ok(None);
        }
        if let Some(cluster) = &server.cluster {
            let local = cluster.shards.get(self.queue_id.shard());
            let leads = local.lease().is_some_and(|lease| lease.term == self.term);
            if !leads
                || local.are_writes_paused()
                || state.begin_term(self.term) == TermReadiness::Pending
                || !batch.operations().all(|operation| is_here(operation.key))
            {
                return Err(LEADERSHIP_LOST);
            }
        }
        if self.session.request_origin() == RequestOrigin::Server {
            server.replica.offset_tracker.record_commit(state);
        }
        Ok(Some(state.propose_with_annotations(batch, notes)))
    }
}

/// The log of a private write queue. It collects the batches that contain the elements of new
/// collections. All other writes stay in the queue.
#[derive(Default)]
struct PrivateLog(Mutex<Vec<Arc<ProposedBatch>>>);

impl PrivateLog {
    /// Takes the collected batches. Call this after the queue has been dropped.
    fn take(&self) -> Vec<WriteBatch> {
        let proposed = std::mem::take(&mut *self.0.lock());
        let batches = proposed.into_iter().map(|proposed| Arc::clone(&proposed.batch));
        batches.map(Arc::unwrap_or_clone).collect()
    }
}

impl Log for PrivateLog {
    fn propose(&self, proposed: &Arc<ProposedBatch>) -> Result<ProposalStatus, BatchError> {
        self.0.lock().push(Arc::clone(proposed));
        Ok(ProposalStatus::InFlight)
    }

    fn complete_after(&self, _: BatchNumber) {}
}
