//! Runs commands on a thread other than the worker of their connection. Their effects stay in a
//! private queue until they are proposed.
//!
//! ```text
//!  committed data ─▶ commands ─▶ effects in a private queue ─▶ one batch for the shard's queue
//!                                elements of a new collection ─▶ batches before it
//! ```

use std::sync::Arc;

use aryavarth::{Snapshot, Term, WriteBatch};
use aryavarth_acl::Login;
use aryavarth_acl::spec::Spec;
use aryavarth_cluster::Clustered;
use aryavarth_connections::clients::{Client, Publication, Receiver, TrackingMode};
use aryavarth_connections::net::ColdReads;
use aryavarth_connections::session::Session;
use aryavarth_data::error::{CommandError, CommandResult, LOST};
use aryavarth_data::handles::access::Source;
use aryavarth_data::handles::context::{Mode, Visibility};
use aryavarth_data::memory::Held;
use aryavarth_data::{Data, ReadFrom, Sender};
use aryavarth_topology::Database;
use aryavarth_write_path::{
    Accepted, BatchError, BatchId, BatchNumber, Log, Note, Observed, Proposed, QueueGuard, QueueId,
    Readiness, TouchedQueues, WriteQueue,
};
use parking_lot::Mutex;

use crate::run::{Handler, ServerContext, Turn};
use crate::server::Server;

/// The state of a connection that its commands need on another thread.
pub(crate) struct Detached {
    pub spec: &'static Spec,
    handler: Handler,
    pub queue_id: QueueId,
    /// The term in which this node leads the shard.
    pub term: Term,
    source: Source,
    /// The number of splits of shards when the commands began.
    splits: u32,
    client: Arc<Client>,
    login: Login,
    sender: Sender,
    /// The database that the commands begin with.
    pub database: Database,
    reads: ReadFrom,
    /// What the commands read instead of the newest state.
    pub snapshot: Option<Snapshot>,
    /// How the client tracks the keys that it reads.
    tracking: Option<TrackingMode>,
}

/// The effects of commands.
pub(crate) struct Effects {
    /// Elements of collections whose roots are in `batch`.
    pub ahead: Vec<WriteBatch>,
    pub batch: WriteBatch,
    /// The notifications to send once the batch is committed.
    pub notes: Vec<Note>,
    /// The messages that the commands have published.
    pub messages: Vec<Publication>,
    /// What the commands were charged. It counts until the effects are proposed.
    _memory: Held,
}

impl Detached {
    pub fn of(cx: &mut ServerContext<'_, '_>) -> Detached {
        Detached {
            spec: cx.spec,
            handler: cx.handler,
            queue_id: cx.call.queue_id,
            term: cx.queue().term(),
            source: cx.turn.access.source,
            splits: cx.server().cluster.as_deref().map_or(0, |it| it.shards.slots().splits()),
            client: Arc::clone(&cx.session.client),
            login: cx.session.login.clone(),
            sender: cx.session.sender,
            database: cx.session.database,
            reads: cx.session.reads,
            snapshot: None,
            tracking: cx.session.receiver.as_ref().and_then(|receiver| receiver.tracking),
        }
    }

    /// Runs `work`, which sees committed data and its own effects. Returns the effects.
    pub fn run<R>(
        &self,
        server: &Arc<Server>,
        mode: Mode,
        work: impl FnOnce(&mut ServerContext<'_, '_>) -> R,
    ) -> (R, Effects) {
        let mut session = Session::new(Arc::clone(&self.client), self.login.clone());
        (session.sender, session.reads) = (self.sender, self.reads);
        session.select(self.database);
        session.receiver = self
            .tracking
            .map(|mode| Box::new(Receiver { tracking: Some(mode), ..Receiver::default() }));
        let done = self.run_in(server, &mut session, mode, work);
        // The connection still has its own database.
        session.select(self.database);
        done
    }

    /// As [`run`](Detached::run), in the session that the connection has lent.
    pub fn run_in<R>(
        &self,
        server: &Arc<Server>,
        session: &mut Session,
        mode: Mode,
        work: impl FnOnce(&mut ServerContext<'_, '_>) -> R,
    ) -> (R, Effects) {
        // The observer of the shard gets the notes with the batch. It may need all changed keys.
        let observed = Arc::new(Observed::default());
        observed.want_all(true);
        let log = Arc::new(PrivateLog::default());
        let private = WriteQueue::new(self.queue_id, Arc::clone(&log) as Arc<dyn Log>, observed);
        if let Source::Leader(term) = self.source {
            private.lock().lead(term);
        }
        let (cold_reads, touched) = (ColdReads::default(), TouchedQueues::default());
        let mut turn =
            Turn::new(server, server.stats.of_scripts(), self.sender, &cold_reads, &touched);
        turn.access.guard = QueueGuard::holding(&server.data.write_queues, &private);
        turn.access.source = self.source;
        turn.access.snapshot = self.snapshot.clone();
        turn.access.select(self.database);
        // Fixes the time for expiry now, together with that of the snapshot.
        turn.access.reader.now();
        let entry = (self.spec, self.handler);
        let how = (mode, Visibility::Uncommitted);
        let mut cx = ServerContext::new(&mut turn, session, entry, self.queue_id, how);
        cx.call.first_own = 0;
        let outcome = work(&mut cx);
        let (batch, notes) = cx.queue().take_open();
        let messages = std::mem::take(&mut cx.turn.published);
        let charged = cx.turn.access.copies.taken() + cx.turn.held_back.taken();
        drop(turn);
        drop(private);
        let _memory = server.data.memory.hold(if batch.is_empty() { 0 } else { charged });
        (outcome, Effects { ahead: log.take(), batch, notes, messages, _memory })
    }

    /// Fails if the commands began on the leader, and another leader may have written their keys.
    pub fn confirm(&self, cluster: Option<&Clustered>) -> CommandResult {
        let (Source::Leader(term), Some(cluster)) = (self.source, cluster) else {
            return Ok(());
        };
        let leads =
            cluster.shards.of(self.queue_id.shard()).lease().is_some_and(|it| it.term == term);
        if leads && cluster.shards.slots().splits() == self.splits { Ok(()) } else { Err(LOST) }
    }

    /// Proposes effects, if there are any. `keys` are those that the caller has locked.
    ///
    /// # Errors
    /// If this node no longer leads the shard, or some of the keys now belong to another shard, where
    /// they are not locked. Nothing is written then.
    pub fn propose(
        &self,
        data: &Data,
        keys: &[&[u8]],
        Effects { ahead, batch, notes, .. }: Effects,
    ) -> Result<Option<BatchId>, CommandError> {
        let is_here = |key: &[u8]| data.write_queues.queue_of(key) == self.queue_id;
        let mut state = data.write_queues.of(self.queue_id).lock();
        if data.write_queues.are_several() && !keys.iter().all(|key| is_here(key)) {
            return Err(LOST);
        }
        self.confirm(data.cluster.as_deref())?;
        if batch.is_empty() {
            return Ok(None);
        }
        if let Some(cluster) = &data.cluster {
            let local = cluster.shards.of(self.queue_id.shard());
            let leads = local.lease().is_some_and(|lease| lease.term == self.term);
            if !leads
                || local.is_closed()
                || state.lead(self.term) == Readiness::Pending
                || !batch.operations().all(|operation| is_here(operation.key))
            {
                return Err(LOST);
            }
        }
        for elements in ahead {
            state.propose_ahead(elements)?;
        }
        Ok(Some(state.propose_noted(batch, notes)))
    }
}

/// Waits until the [proposed](Detached::propose) batch, if any, is committed. Then publishes the
/// messages of its commands. Publishes nothing if the batch fails.
pub(super) fn publish_after_commit(
    server: &Arc<Server>,
    batch: Option<BatchId>,
    messages: Vec<Publication>,
) -> CommandResult {
    if let Some(batch) = batch {
        server.data.await_commit(batch)?;
    }
    messages.into_iter().for_each(|message| server.publish(message));
    Ok(())
}

/// The log of a private queue. It gets the elements of new collections. Other effects are taken from the
/// queue.
#[derive(Default)]
struct PrivateLog(Mutex<Vec<Arc<Proposed>>>);

impl PrivateLog {
    /// The batches, after the queue was dropped.
    fn take(&self) -> Vec<WriteBatch> {
        let proposed = std::mem::take(&mut *self.0.lock());
        let batches = proposed.into_iter().map(|proposed| Arc::clone(&proposed.batch));
        batches.map(Arc::unwrap_or_clone).collect()
    }
}

impl Log for PrivateLog {
    fn propose(&self, proposed: &Arc<Proposed>) -> Result<Accepted, BatchError> {
        self.0.lock().push(Arc::clone(proposed));
        Ok(Accepted::InFlight)
    }

    fn complete_after(&self, _: BatchNumber) {}
}
