//! The third stage of dispatch: checks whether a request may access its keys now. A write that
//! passes this stage holds the lock on its write queue.

use std::time::Duration;

use aryavarth_acl::spec::SpecialCommand;
use aryavarth_acl::spec::flags::{Categories, Flags};
use aryavarth_base::clock;
use aryavarth_connections::net::OutputBuffer;
use aryavarth_connections::session::Session;
use aryavarth_connections::session::waiting::{RequiredLeadership, ShardLeadershipTerm};
use aryavarth_keyspace::RequestOrigin;
use aryavarth_keyspace::error::CommandError;
use aryavarth_keyspace::handles::context::Visibility;
use aryavarth_resp::Args;
use aryavarth_write_path::{QueueId, QueueIds};

use super::evaluate::HaltReason;
use super::fetch;
use super::locked_keys::must_wait_for_key_lock;
use super::wait::WaitCondition;
use crate::command::RegisteredCommand;
use crate::run::{RequestExecutor, transaction};
use crate::scripting::running::{ScriptKind, busy_error};
use crate::search::backpressure;

/// Retry interval while an empty write queue is paused because its followers are slow. Such a pause
/// can last for seconds, and no batch completion signals its end.
const PAUSED_QUEUE_DELAY: Duration = Duration::from_millis(50);

/// Describes how a request will run: its write queue, the leadership it relies on, and which writes
/// it can see.
#[derive(Clone, Copy)]
pub(super) struct ExecutionPlan {
    pub needed: RequiredLeadership,
    pub queue_id: QueueId,
    /// Whether the request has locked its queue in order to write.
    pub is_writer: bool,
    /// Whether the request runs as a non-blocking attempt, whose reads must not wait for the disk.
    pub is_attempt: bool,
    pub visibility: Visibility,
}

impl RequestExecutor<'_> {
    #[inline(always)]
    pub(super) fn acquire_locks(
        &mut self,
        session: &Session,
        output: &OutputBuffer,
        spec: &'static RegisteredCommand,
        args: Args<'_>,
        needed: RequiredLeadership,
    ) -> Result<ExecutionPlan, HaltReason> {
        let is_cold = self.expects_disk_reads();
        if is_cold && fetch::has_uncached_keys(&mut self.access, session, spec, args) {
            return Err(WaitCondition::Disk.into());
        }
        let queue_id = self.queue_of(needed, session, spec, args);
        let is_writer = spec.needs_lock();
        // Forwarded requests must see uncommitted data too, because an earlier write from the same
        // client may not have committed here yet.
        let sees_uncommitted = is_writer
            || output.is_awaiting_commit()
            || session.request_origin() != RequestOrigin::Client;
        if (sees_uncommitted || may_read_collection(spec))
            && self.server.data.is_queue_held_by_background_job(queue_id)
        {
            self.avoid_long_proposal(queue_id)?;
        }
        if is_writer {
            self.lock_for_write(queue_id, session, spec, args)?;
        }
        let is_attempt = is_cold && fetch::can_run_nonblocking(session, spec);
        let visibility =
            if sees_uncommitted { Visibility::Uncommitted } else { Visibility::Committed };
        Ok(ExecutionPlan { needed, queue_id, is_writer, is_attempt, visibility })
    }

    /// Postpones a request if the queue is busy proposing a large batch, because waiting for its
    /// lock would block the worker.
    #[cold]
    fn avoid_long_proposal(&self, queue_id: QueueId) -> Result<(), HaltReason> {
        // Read the lock change counter before rechecking the queue. If the proposal finishes after
        // the check, the counter will differ and the request will be woken.
        let changes = self.server.data.key_lock_change_count();
        match self.server.data.is_queue_held_by_background_job(queue_id) {
            true => Err(WaitCondition::Lock { changes }.into()),
            false => Ok(()),
        }
    }

    #[inline(always)]
    fn lock_for_write(
        &mut self,
        queue_id: QueueId,
        session: &Session,
        spec: &'static RegisteredCommand,
        args: Args<'_>,
    ) -> Result<(), HaltReason> {
        let server = self.server;
        if spec.special == SpecialCommand::Exec
            && session.transaction().is_some_and(transaction::is_admin_only)
            && session.watched_keys().is_empty()
        {
            return Ok(());
        }
        if server.search.may_throttle_writes()
            && let Some(until) = backpressure::write_delay_deadline(
                &server.search,
                session,
                (spec, args),
                self.read_at,
            )
        {
            return Err(WaitCondition::Until(until).into());
        }
        if server.notifier.is_congested() {
            return Err(WaitCondition::Messages.into());
        }
        let queue_ids = match spec.writes_all_keys() {
            true => server.data.queue_ids(),
            false => QueueIds::single(queue_id),
        };
        for queue_id in queue_ids {
            self.lock_queue(queue_id, session, spec, args)?;
        }
        // Check again for a client pause, which may have begun while this request waited for the
        // queue lock.
        if let Some(until) = self.paused_until(session, spec) {
            return Err(WaitCondition::Pause(until).into());
        }
        // Reject the write if the server has become a replica since the request was admitted. A new
        // replica may keep its existing dataset, and a local write would make that dataset
        // inconsistent with the replication offset.
        if spec.flags.contains(Flags::WRITE) {
            server.check_writable(session.request_origin())?;
        }
        Ok(())
    }

    /// Locks a write queue and checks that it can accept the write now. If the request has to wait,
    /// the lock is released when the worker moves on to another connection.
    #[inline(always)]
    fn lock_queue(
        &mut self,
        queue_id: QueueId,
        session: &Session,
        spec: &'static RegisteredCommand,
        args: Args<'_>,
    ) -> Result<(), HaltReason> {
        let data = self.access.data();
        let state = self.access.lock_queue(queue_id);
        let locks = state.locks();
        if locks.has_held_locks() && must_wait_for_key_lock(locks, session, spec, args) {
            if !locks.is_held_by_busy_script() || session.request_origin().is_trusted() {
                return Err(WaitCondition::Lock { changes: data.key_lock_change_count() }.into());
            }
            self.access.release_queue();
            let running = self.server.scripting.running.longest_running();
            return Err(
                busy_error(running.map_or(ScriptKind::Script, |running| running.kind)).into()
            );
        }
        if state.is_full(|| data.max_queued_write_bytes() / data.queue_ids().count()) {
            return Err(match state.is_quiescent() {
                true => WaitCondition::Until(clock::monotonic_now() + PAUSED_QUEUE_DELAY).into(),
                false => WaitCondition::for_queue_capacity(data, queue_id).into(),
            });
        }
        if spec.flags.contains(Flags::WRITE) {
            let refusal = if spec.flags.contains(Flags::DENYOOM) {
                state.write_admission_error()
            } else {
                state.fence_error()
            };
            if let Some(error) = refusal {
                return Err(CommandError::from(error).into());
            }
        }
        if state.waiters().is_serving_paused() && self.must_yield_to_waiters(session, spec, args) {
            return Err(WaitCondition::Lock { changes: data.key_lock_change_count() }.into());
        }
        Ok(())
    }

    /// Returns the write queue that owns the request's keys, or the first queue if the request has
    /// no keys.
    #[inline]
    fn queue_of(
        &self,
        needed: RequiredLeadership,
        session: &Session,
        spec: &'static RegisteredCommand,
        args: Args<'_>,
    ) -> QueueId {
        if let RequiredLeadership::Of(ShardLeadershipTerm { shard, .. }) = needed {
            return QueueId::from_shard(shard);
        }
        let data = &*self.server.data;
        if spec.special == SpecialCommand::Exec {
            return self.queue_of_transaction(session);
        }
        let queue_id = data.queue_for_optional_key(|| args.get(spec.key_indexes(&args).next()?));
        debug_assert!(
            // This check is skipped in a cluster, where a concurrent shard split can change which
            // queue owns a key.
            self.server.cluster.is_some()
                || spec.key_indexes(&args).all(|key| data.queue_for_key(&args[key]) == queue_id),
            "all keys of a command are in one queue"
        );
        queue_id
    }

    /// Returns the write queue that owns the transaction's keys, falling back to the queue of the
    /// watched keys.
    fn queue_of_transaction(&self, session: &Session) -> QueueId {
        let data = &*self.server.data;
        let watched = || session.watched_keys().iter().next().map(|(_, key, _)| key);
        let queue_id =
            data.queue_for_optional_key(|| session.queued_keys().first().copied().or_else(watched));
        debug_assert!(
            // A transaction with errors is exempt from this check. It will be rejected, so its keys
            // may belong to different write queues.
            session.transaction().is_none_or(|transaction| transaction.has_errors())
                || session.queued_keys().iter().all(|key| data.queue_for_key(key) == queue_id),
            "all keys of a transaction are in one queue"
        );
        queue_id
    }
}

/// Returns whether the command might read a collection. Reading a large collection locks the queue,
/// just as a write does.
#[inline(always)]
fn may_read_collection(spec: &RegisteredCommand) -> bool {
    !spec.categories.contains(Categories::STRING) && !spec.key_specs.is_empty()
}
