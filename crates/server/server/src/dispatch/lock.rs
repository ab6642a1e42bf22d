//! The third stage of dispatch: checks whether a request may access its keys now. A write that
//! passes this stage holds the lock on its write queue.

use std::time::Duration;

use aryavarth_acl::spec::Special;
use aryavarth_acl::spec::flags::{Categories, Flags};
use aryavarth_base::clock;
use aryavarth_connections::net::Output;
use aryavarth_connections::session::Session;
use aryavarth_connections::session::waiting::{Leading, NeededLeadership};
use aryavarth_keyspace::Sender;
use aryavarth_keyspace::error::CommandError;
use aryavarth_keyspace::handles::context::Visibility;
use aryavarth_resp::Args;
use aryavarth_write_path::{QueueId, QueueIds};

use super::evaluate::Halt;
use super::fetch;
use super::locked_keys::is_locked_out;
use super::wait::Wait;
use crate::command::Registered;
use crate::run::{Turn, transaction};
use crate::scripting::running::{Kind, busy};
use crate::search::backpressure;

/// Retry interval while an empty write queue is paused because its followers are slow. Such a pause
/// can last for seconds, and no batch completion signals its end.
const PAUSED_QUEUE_DELAY: Duration = Duration::from_millis(50);

/// Describes how a request will run: its write queue, the leadership it relies on, and which writes
/// it can see.
#[derive(Clone, Copy)]
pub(super) struct Place {
    pub needed: NeededLeadership,
    pub queue_id: QueueId,
    /// Whether the request has locked its queue in order to write.
    pub is_writer: bool,
    /// Whether the request runs as a non-blocking attempt, whose reads must not wait for the disk.
    pub is_attempt: bool,
    pub visibility: Visibility,
}

impl Turn<'_> {
    #[inline(always)]
    pub(super) fn lock(
        &mut self,
        session: &Session,
        output: &Output,
        spec: &'static Registered,
        args: Args<'_>,
        needed: NeededLeadership,
    ) -> Result<Place, Halt> {
        let is_cold = self.is_cold();
        if is_cold && fetch::lacks_keys(&mut self.access, session, spec, args) {
            return Err(Wait::Disk.into());
        }
        let queue_id = self.queue_of(needed, session, spec, args);
        let is_writer = spec.needs_lock();
        // Forwarded requests must see uncommitted data too, because an earlier write from the same
        // client may not have committed here yet.
        let sees_uncommitted = is_writer || output.is_held() || session.sender() != Sender::Client;
        if (sees_uncommitted || may_read_collection(spec))
            && self.server.data.has_long_proposal(queue_id)
        {
            self.avoid_long_proposal(queue_id)?;
        }
        if is_writer {
            self.lock_for_write(queue_id, session, spec, args)?;
        }
        let is_attempt = is_cold && fetch::may_attempt(session, spec);
        let visibility =
            if sees_uncommitted { Visibility::Uncommitted } else { Visibility::Committed };
        Ok(Place { needed, queue_id, is_writer, is_attempt, visibility })
    }

    /// Postpones a request if the queue is busy proposing a large batch, because waiting for its
    /// lock would block the worker.
    #[cold]
    fn avoid_long_proposal(&self, queue_id: QueueId) -> Result<(), Halt> {
        // Read the change counter before checking again, so that the end of the proposal cannot be
        // missed.
        let changes = self.server.data.lock_changes();
        match self.server.data.has_long_proposal(queue_id) {
            true => Err(Wait::Lock { changes }.into()),
            false => Ok(()),
        }
    }

    #[inline(always)]
    fn lock_for_write(
        &mut self,
        queue_id: QueueId,
        session: &Session,
        spec: &'static Registered,
        args: Args<'_>,
    ) -> Result<(), Halt> {
        let server = self.server;
        if spec.special == Special::Exec
            && session.transaction().is_some_and(transaction::only_administers)
            && session.watched().is_empty()
        {
            return Ok(());
        }
        if server.search.may_slow_writers()
            && let Some(until) =
                backpressure::delays_until(&server.search, session, (spec, args), self.read_at)
        {
            return Err(Wait::Until(until).into());
        }
        if server.notifier.is_congested() {
            return Err(Wait::Messages.into());
        }
        let queue_ids = match spec.writes_all_keys() {
            true => server.data.queue_ids(),
            false => QueueIds::only(queue_id),
        };
        for queue_id in queue_ids {
            self.lock_queue(queue_id, session, spec, args)?;
        }
        // Check again for a client pause, which may have begun while this request waited for the
        // queue lock.
        if let Some(until) = self.paused(session, spec) {
            return Err(Wait::Pause(until).into());
        }
        // Reject the write if `REPLICAOF` has run since admission. The server may keep its dataset,
        // which must still match its replication offset.
        if spec.flags.contains(Flags::WRITE) {
            server.check_writable(session.sender())?;
        }
        Ok(())
    }

    /// Locks a queue and checks that it can accept the write now. If the request must wait, the
    /// turn ends, which releases the lock.
    #[inline(always)]
    fn lock_queue(
        &mut self,
        queue_id: QueueId,
        session: &Session,
        spec: &'static Registered,
        args: Args<'_>,
    ) -> Result<(), Halt> {
        let data = self.access.data();
        let state = self.access.queue(queue_id);
        let locks = state.locks();
        if locks.are_held() && is_locked_out(locks, session, spec, args) {
            if !locks.are_busy() || session.sender().is_trusted() {
                return Err(Wait::Lock { changes: data.lock_changes() }.into());
            }
            self.access.release_queue();
            let running = self.server.scripting.running.oldest();
            return Err(busy(running.map_or(Kind::Script, |running| running.kind)).into());
        }
        if state.is_full(|| data.memory_for_writes() / data.queue_ids().count()) {
            return Err(match state.is_quiet() {
                true => Wait::Until(clock::monotonic() + PAUSED_QUEUE_DELAY).into(),
                false => Wait::full_queue(data, queue_id).into(),
            });
        }
        if spec.flags.contains(Flags::WRITE) {
            let refusal =
                if spec.flags.contains(Flags::DENYOOM) { state.refusal() } else { state.fence() };
            if let Some(error) = refusal {
                return Err(CommandError::from(error).into());
            }
        }
        if state.waiters().are_interrupted() && self.follows_waiters(session, spec, args) {
            return Err(Wait::Lock { changes: data.lock_changes() }.into());
        }
        Ok(())
    }

    /// Returns the write queue that owns the request's keys, or the first queue if the request has
    /// no keys.
    #[inline]
    fn queue_of(
        &self,
        needed: NeededLeadership,
        session: &Session,
        spec: &'static Registered,
        args: Args<'_>,
    ) -> QueueId {
        if let NeededLeadership::Of(Leading { shard, .. }) = needed {
            return QueueId::of(shard);
        }
        let data = &*self.server.data;
        if spec.special == Special::Exec {
            return self.queue_of_transaction(session);
        }
        let queue_id = data.queue_by(|| args.get(spec.keys(&args).next()?));
        debug_assert!(
            // In a cluster, a shard may be split between the two lookups.
            self.server.cluster.is_some()
                || spec.keys(&args).all(|key| data.queue_of(&args[key]) == queue_id),
            "all keys of a command are in one queue"
        );
        queue_id
    }

    /// Returns the write queue that owns the transaction's keys, falling back to the queue of the
    /// watched keys.
    fn queue_of_transaction(&self, session: &Session) -> QueueId {
        let data = &*self.server.data;
        let watched = || session.watched().iter().next().map(|(_, key, _)| key);
        let queue_id = data.queue_by(|| session.queued_keys().first().copied().or_else(watched));
        debug_assert!(
            // A transaction that will be rejected may have keys in several queues.
            session.transaction().is_none_or(|transaction| transaction.has_errors())
                || session.queued_keys().iter().all(|key| data.queue_of(key) == queue_id),
            "all keys of a transaction are in one queue"
        );
        queue_id
    }
}

/// Returns whether the command might read a collection. Reading a large collection locks the queue,
/// just as a write does.
#[inline(always)]
fn may_read_collection(spec: &Registered) -> bool {
    !spec.categories.contains(Categories::STRING) && !spec.key_specs.is_empty()
}
