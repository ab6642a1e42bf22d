//! Moves a [unit](super::unit) of work (a command, script or transaction) from its worker to
//! another thread.
//!
//! A worker serves many connections, so it must not run anything that is slow or blocks. A unit
//! that would do so is rolled back on the worker and passed to [`offload_request`]. Each kind of
//! unit implements [`OffloadedRequest`] to declare its locks and to supply the code to run. This
//! module then performs the same steps for every kind:
//!
//! ```text
//!  prepare ─▶ lock the catalog ─▶ lock the keys ─▶ take a snapshot ─▶ run ─▶ commit ─▶ reply
//!             └──────────── each only if the `LockPlan` asks for it ┘
//! ```
//!
//! For example, a large `SUNIONSTORE` locks its keys and reads from a snapshot, whereas `SUNION`
//! needs only the snapshot. The writes stay in a [private queue](super::detached) until the commit,
//! so other clients can read all keys and write the unlocked ones concurrently.
//!
//! # Invariants
//! - Locks are taken in one order: the session borrowed from the connection, the catalog, and then
//!   the keys, by ascending queue.
//! - Writes commit only under a lock that was taken before the unit read anything. A unit that
//!   writes unexpectedly, or whose snapshot has been invalidated, therefore runs again under a
//!   lock. A unit with [`Isolation::None`] never runs again, because its effects on the server
//!   cannot be rolled back.

use std::sync::Arc;

use aryavarth::{EntryRef, Snapshot};
use aryavarth_connections::session::Session;
use aryavarth_connections::session::detached::DetachedSession;
use aryavarth_keyspace::Data;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::context::CommandMode;
use aryavarth_keyspace::write_lock::{WriteLock, acquire_apply_lock};
use aryavarth_os::process::thread_user_time;
use aryavarth_resp::Reply;
use aryavarth_types::elements::CollectionId;
use aryavarth_write_path::{LockedKeySet, QueueId, QueueIds};

use super::corruption;
use super::detached::{DetachedContext, UncommittedChanges};
use super::unit::exec_abort_error;
use crate::catalog::{Catalog, CatalogLock};
use crate::jobs::Job;
use crate::run::ServerContext;
use crate::server::Server;

/// Maximum number of keys that are looked up to find which large collections a command uses. A
/// command with more keys is treated as if it might use any collection, so no deleted collection is
/// cleaned up while the command holds its lock.
const MAX_LOOKED_UP: usize = 256;

pub(super) const KEYS_CHANGED: CommandError =
    CommandError::retry("TRYAGAIN The keys have changed while the command was reading them");

/// The error for changing both indexes and keys in one transaction. In a cluster this cannot be
/// atomic, because the catalog is in the meta group's log and keys are in their shard's log.
const TWO_LOGS: &str = "a cluster or a replicated server cannot change definitions of indexes and \
                        keys in one transaction: send them separately";

/// The locks that a request needs while it runs on a background thread.
pub(super) struct LockPlan {
    pub isolation: Isolation,
    /// The keys that the request's write lock covers, if it takes one.
    pub scope: LockScope,
    /// Whether the request locks the catalog and edits a copy, which is committed together with its
    /// writes.
    pub edits_catalog: bool,
}

impl LockPlan {
    /// A plan that takes no locks, for administrative requests that must never wait for a writer.
    pub const NONE: LockPlan = LockPlan::new(Isolation::None, LockScope::Keys);

    pub const fn new(isolation: Isolation, scope: LockScope) -> LockPlan {
        LockPlan { isolation, scope, edits_catalog: false }
    }
}

/// How a request on a background thread is isolated from concurrent writes.
pub(super) enum Isolation {
    /// The request uses no keys, and its result remains valid even if the leader changes.
    None,
    /// The request uses no keys, but fails if this node loses its leadership.
    Leadership,
    /// The request reads from a snapshot that contains all earlier writes to these queues.
    Snapshot(QueueIds),
    /// The request holds a write lock, and reads the latest committed data.
    Lock,
    /// The request holds a write lock, and reads from a snapshot taken under that lock.
    LockAndSnapshot,
}

/// The keys that a request's write lock covers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LockScope {
    /// The request's [keys](OffloadedRequest::keys), which it may read in any database.
    Keys,
    /// The lock covers the request's keys, and the request reads only the selected database. The
    /// large collections that it uses are therefore known in advance, so the cleanup of unrelated
    /// deleted collections can continue while it runs.
    KeysOfDatabase,
    /// All keys in the request's shard.
    Shard,
    /// All keys on this node.
    AllShards,
}

/// A command, script or transaction that has been offloaded from its worker to a background thread.
pub(super) trait OffloadedRequest: Send + 'static {
    /// Whether the request is a single command or runs several commands.
    const MODE: CommandMode;
    /// If set, the client receives this error instead of the default one when the keys cannot be
    /// locked.
    const LOCK_ERROR: Option<CommandError> = None;

    /// Returns the locks that the request needs. `queue_id` identifies the write queue that owns
    /// its keys.
    fn locks(&self, data: &Data, queue_id: QueueId) -> LockPlan;

    /// Runs the request, which is committed on success and rolled back on failure. If a job is
    /// returned, it completes the reply after the commit, without holding any lock.
    fn run(
        &self,
        cx: &mut ServerContext<'_, '_>,
        reply: &mut Reply<'_>,
    ) -> Result<Option<Job>, CommandError>;

    /// Returns the request's keys. The commit fails if any of them has moved to another shard.
    fn keys(&self) -> Vec<&[u8]> {
        Vec::new()
    }

    /// Does slow preparatory work before any lock is taken.
    fn prepare(&self, _server: &Server) -> CommandResult {
        Ok(())
    }

    /// Checks a precondition once the write lock is held. Returns `false` if the reply has already
    /// been written and the request must not run.
    fn may_run(
        &self,
        _data: &Data,
        _queue_id: QueueId,
        _reply: &mut Reply<'_>,
    ) -> Result<bool, CommandError> {
        Ok(true)
    }

    /// Calls `work` with the session in which the request runs and commits. By default this is a
    /// temporary copy, so changes to it do not affect the connection.
    fn with_session(
        &self,
        _server: &Server,
        copy: &DetachedSession,
        work: impl FnOnce(&mut Session) -> CommandResult,
    ) -> CommandResult {
        copy.run(work)
    }
}

/// Runs a request on a background thread, while its connection waits for the reply.
///
/// The caller may already have [lent](Session::share_state) its session to the request. The copy of
/// the session that is used by default then still has the right origin and database, but lacks the
/// key tracking mode. Such a request must override [`OffloadedRequest::with_session`] to use the
/// lent session instead.
pub(super) fn offload_request(
    cx: &mut ServerContext<'_, '_>,
    unit: impl OffloadedRequest,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let detached = DetachedContext::from_context(cx);
    // The worker does not need to hold the reply until a batch commits, because the background
    // thread itself waits for the earlier writes.
    cx.call.depends = None;
    cx.offload(reply, move |server, reply| {
        let execution = Execution { server, detached: &detached, unit: &unit };
        unit.with_session(server, &detached.session, |session| execution.run(session, reply))
    })
}

/// The state of an offloaded request while it runs on its background thread.
struct Execution<'e, U> {
    server: &'e Arc<Server>,
    detached: &'e DetachedContext,
    unit: &'e U,
}

impl<'e, U: OffloadedRequest> Execution<'e, U> {
    /// Runs the request. A single command that reads a corrupt record is retried after the record
    /// has been repaired.
    fn run(&self, session: &mut Session, reply: &mut Reply<'_>) -> CommandResult {
        self.unit.prepare(self.server)?;
        let start = reply.savepoint();
        let mut waits = 0;
        while let Err(error) = self.lock_run_and_commit(session, reply) {
            if U::MODE != CommandMode::Single {
                return Err(error);
            }
            let repair = corruption::wait_for_repair(self.server, &error, waits);
            let (cluster, repair) = self.server.cluster.as_ref().zip(repair).ok_or(error)?;
            cluster.runtime.block_on(repair);
            reply.roll_back_to(start);
            waits += 1;
        }
        Ok(())
    }

    fn lock_run_and_commit(&self, session: &mut Session, reply: &mut Reply<'_>) -> CommandResult {
        let Execution { server, detached, unit } = *self;
        let plan = unit.locks(&server.data, detached.queue_id);
        let catalog = plan.edits_catalog.then(|| server.catalog.lock(&server.data));
        let catalog = catalog.transpose().map_err(|error| exec_abort_error(&error.to_string()))?;
        let mut lock = None;
        if matches!(plan.isolation, Isolation::Lock | Isolation::LockAndSnapshot) {
            lock = Some(self.lock_keys(plan.scope)?);
            if !unit.may_run(&server.data, detached.queue_id, reply)? {
                return Ok(());
            }
        }
        let swaps = server.data.databases().swap_count();
        let snapshot = self.take_snapshot(&plan.isolation)?;

        let start = reply.savepoint();
        let mut run_body = |snapshot, is_locked: bool, reply: &mut Reply<'_>| {
            let contention = (is_locked && plan.scope == LockScope::Shard)
                .then(|| server.data.lock_queue(detached.queue_id).locks().contention_flag());
            detached.run(server, session, U::MODE, snapshot, |cx| {
                cx.turn.unit.set_catalog(catalog.as_ref().map(|it| Arc::clone(it.catalog())));
                let Some(contention) = contention else { return unit.run(cx, reply) };
                let client = Arc::clone(cx.session.caller_context().flags);
                let threshold = server.config.hot_settings().busy_reply_threshold();
                client
                    .read_allowance
                    .enforce(contention, thread_user_time, threshold, || unit.run(cx, reply))
            })
        };
        let (mut result, mut finished) = run_body(snapshot.clone(), lock.is_some(), reply);
        // A snapshot is invalidated if it lives too long under heavy writes, or if the disk is
        // full. It is also unusable after `SWAPDB`, because it does not record which keyspace
        // belonged to which database.
        let was_swapped = lock.is_none() && server.data.databases().swap_count() != swaps;
        let has_ended = snapshot.is_some_and(|it| was_swapped || it.is_invalidated());
        let is_isolated = !matches!(plan.isolation, Isolation::None);
        if is_isolated && (has_ended || lock.is_none() && finished.has_writes()) {
            if detached.reads_from_follower() {
                return Err(KEYS_CHANGED);
            }
            reply.roll_back_to(start);
            lock = Some(lock.map_or_else(|| self.lock_keys(plan.scope), Ok)?);
            (result, finished) = run_body(None, true, reply);
        }
        let job = result?;

        match (lock, catalog.zip(finished.catalog.take())) {
            (Some(lock), Some((catalog, edited))) if !Arc::ptr_eq(catalog.catalog(), &edited) => {
                self.commit_with_catalog(catalog, lock, edited, finished)?;
            }
            (Some(lock), _) => detached.commit(server, lock, &unit.keys(), finished)?,
            (None, _) => {
                if is_isolated {
                    detached.check_result_still_valid(server.cluster.as_deref())?;
                }
                finished.commit_without_writes(server);
            }
        }
        job.map_or(Ok(()), |job| job(server, reply))
    }

    /// Takes the write lock, and waits until all earlier writes have completed.
    fn lock_keys(&self, scope: LockScope) -> Result<WriteLock<'e>, CommandError> {
        let data = &*self.server.data;
        let queue_id = self.detached.queue_id;
        let mut keys = Vec::new();
        let (queue_ids, locked) = match scope {
            LockScope::AllShards => (data.queue_ids(), LockedKeySet::All),
            LockScope::Shard => (QueueIds::single(queue_id), LockedKeySet::All),
            LockScope::Keys | LockScope::KeysOfDatabase => {
                keys = self.unit.keys();
                (QueueIds::single(queue_id), LockedKeySet::from_keys(keys.iter().copied()))
            }
        };
        let lock = WriteLock::acquire(data, queue_ids, locked)
            .map_err(|error| U::LOCK_ERROR.unwrap_or(error))?;
        if scope == LockScope::KeysOfDatabase
            && keys.len() <= MAX_LOOKED_UP
            && let Ok(ids) = self.collections(&keys)
        {
            lock.restrict_to_collections(queue_id, ids);
        }
        Ok(lock)
    }

    /// Returns the large collections that are stored at these keys in the selected database.
    fn collections(&self, keys: &[&[u8]]) -> aryavarth::Result<Vec<CollectionId>> {
        let reader = self.server.data.databases().keyspace(self.detached.database).reader();
        let id = |entry: EntryRef<'_>| CollectionId::from_record(entry.tag, entry.value);
        keys.iter()
            .filter_map(|key| reader.read(key, id).map(Option::flatten).transpose())
            .collect()
    }

    /// Takes a snapshot that contains all earlier writes, or returns `None` if `isolation` does not
    /// require a snapshot.
    fn take_snapshot(&self, isolation: &Isolation) -> Result<Option<Snapshot>, CommandError> {
        let data = &*self.server.data;
        match isolation {
            Isolation::None | Isolation::Leadership | Isolation::Lock => Ok(None),
            Isolation::LockAndSnapshot => Ok(Some(data.snapshot()?)),
            Isolation::Snapshot(queue_ids) => {
                data.await_earlier_writes(queue_ids.clone())?;
                // In a cluster, hold the apply lock while taking the snapshot. Large log entries
                // are applied in several steps, and the snapshot must not see a partially applied
                // entry.
                let is_clustered = data.cluster().is_some();
                let _lock = is_clustered
                    .then(|| acquire_apply_lock(data.cluster(), self.detached.queue_id))
                    .transpose()?;
                Ok(Some(data.snapshot()?))
            }
        }
    }

    /// Commits a transaction that has changed its copy of the catalog.
    fn commit_with_catalog(
        &self,
        catalog: CatalogLock<'_>,
        lock: WriteLock<'_>,
        edited: Arc<Catalog>,
        mut finished: UncommittedChanges,
    ) -> CommandResult {
        let server = self.server;
        let stored = edited.serialize().map_err(|error| exec_abort_error(&error.to_string()))?;
        let commit = |finished| self.detached.commit(server, lock, &self.unit.keys(), finished);
        let Some(cluster) = server.cluster.as_deref() else {
            finished.add_catalog(&stored);
            return catalog.commit_in_batch(edited, stored, || commit(finished));
        };
        // In a cluster, a client's transaction may not change both keys and search indexes. A
        // replayed transaction is allowed to, because its source has already committed it and its
        // index commands are idempotent.
        if finished.has_writes() && !self.detached.session.request_origin().is_trusted() {
            return Err(exec_abort_error(TWO_LOGS));
        }
        self.detached.check_result_still_valid(Some(cluster))?;
        catalog.commit_to_topology(&server.data, &server.primary, cluster, &stored)?;
        if finished.has_writes() {
            return commit(finished);
        }
        finished.commit_without_writes(server);
        Ok(())
    }
}
