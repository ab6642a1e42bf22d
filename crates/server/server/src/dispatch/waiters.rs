//! Reruns blocked commands, such as `BLPOP`, after one of their keys has been written.
//!
//! The clients blocked on a key wait in line and are served in arrival order. A long line of
//! clients is served in time slices so that it does not starve the worker's other requests.
//!
//! ```text
//!  XADD s ─▶ serve clients blocked on `s` for 1 ms ─▶ run other requests ─▶ serve more clients
//!                                                     (requests that use `s` must wait)
//! ```

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth::{KeyspaceNumber, UnixMillis, WriteEffect};
use aryavarth_base::clock;
use aryavarth_connections::net::{JobCompletion, WorkerMessage, has_peer_closed};
use aryavarth_connections::session::Session;
use aryavarth_connections::session::key_wait::BlockedSessionState;
use aryavarth_connections::session::waiting::RequiredLeadership;
use aryavarth_keyspace::error::CommandError;
use aryavarth_keyspace::handles::awaited_keys::AwaitedKeys;
use aryavarth_keyspace::handles::context::{CommandMode, Visibility};
use aryavarth_resp::{Args, OwnedRequest, Reply};
use aryavarth_types::types::ValueType;
use aryavarth_write_path::{QueueId, QueueState, ReadyKey, Waiter};

use crate::command::{RegisteredCommand, registry};
use crate::run::resumed::ResumeOutcome;
use crate::run::{RequestExecutor, ServerContext};

/// Maximum time that a thread spends serving blocked commands before it yields to other requests.
const SERVING_TIME: Duration = Duration::from_millis(1);
/// Minimum number of short commands and keys to process in each time slice, even if its deadline
/// has passed. Other clients can read between two slices, so this minimum ensures that a small
/// group of blocked clients appears to be served atomically, as in Redis.
const SERVED_TOGETHER: usize = 16;
/// Number of reply bytes that count as one extra command when measuring the work done in a time
/// slice.
const SHORT_REPLY: usize = 1024;

/// The deadline and progress of one time slice spent serving blocked clients.
struct TimeSlice {
    /// The end of the time slice, on the monotonic clock.
    until: Duration,
    /// Number of short commands and keys processed in this time slice.
    work: usize,
}

impl TimeSlice {
    fn is_over(&self, now: Duration) -> bool {
        self.work >= SERVED_TOGETHER && now >= self.until
    }
}

/// The outcome of rerunning a blocked command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Served {
    /// The command has finished and is no longer blocked.
    Yes,
    /// The command found no data and remains blocked.
    No,
}

/// The type and expiry time of a key on which clients are blocked.
#[derive(Clone, Copy, Debug, Default)]
struct AwaitedValue {
    found: Option<ValueType>,
    expires_at: Option<UnixMillis>,
}

impl RequestExecutor<'_> {
    /// Blocks a command on its keys and returns its deadline, if any. The caller must have held the
    /// lock on the keys' write queue since the command began.
    pub(crate) fn begin_key_wait(
        &mut self,
        session: &mut Session,
        args: Args<'_>,
        (queue_id, needed): (QueueId, RequiredLeadership),
        awaited: AwaitedKeys,
    ) -> Option<Duration> {
        let AwaitedKeys { keys, until, runs_again, request, awaited } = awaited;
        let keyspace = self.access.keyspace().number();
        let waiters = self.access.lock_queue(queue_id).waiters();
        let waiter = Arc::new(Waiter {
            arrival: waiters.next_sequence(),
            session: Box::new(BlockedSessionState::new(session)),
            sent: request.is_some().then(|| OwnedRequest::from_args(args)),
            request: request.unwrap_or_else(|| OwnedRequest::from_args(args)),
            keys,
            awaited,
            until,
            runs_again,
        });
        waiters.add(keyspace, &waiter);
        if waiter.awaited.is_group_read() {
            for key in &waiter.keys {
                self.record_key_expiry(queue_id, keyspace, key);
            }
        }
        session.begin_key_wait(queue_id, waiter, needed);
        until
    }

    /// Serves the clients that are blocked on keys that have just been written in the currently
    /// locked write queue. This is called after each command. It is also called before each
    /// command, because other threads may have written keys in the meantime.
    #[inline]
    pub(crate) fn serve_waiters(&mut self) {
        if let Some(state) = self.access.locked_queue()
            && state.waiters().has_ready_keys()
        {
            let queue_id = state.queue_id();
            self.serve_written(queue_id);
        }
    }

    /// Returns whether a command must wait because clients blocked on its keys are still being
    /// served.
    #[cold]
    pub(crate) fn must_yield_to_waiters(
        &mut self,
        session: &Session,
        spec: &'static RegisteredCommand,
        args: Args<'_>,
    ) -> bool {
        let keyspace = self.server.data.databases().keyspace(session.database()).number();
        let Some(state) = self.access.locked_queue() else { return false };
        let waiters = state.waiters();
        if spec.key_specs.is_empty() {
            // A command without key arguments, such as `EXEC`, may touch any key.
            return waiters.has_unserved_waiters(keyspace, None);
        }
        spec.key_indexes(&args).any(|key| waiters.has_unserved_waiters(keyspace, Some(&args[key])))
    }

    #[cold]
    fn serve_written(&mut self, queue_id: QueueId) {
        // Nothing can be served while all keys are locked. Releasing the lock notifies a worker.
        if self.access.lock_queue(queue_id).locks().are_all_keys_locked() {
            return;
        }
        // Do not serve blocked clients during a leadership transfer, because a pop that is in
        // flight when the leader changes has an unknown outcome. If the transfer fails, they are
        // served on the next tick.
        if self
            .server
            .cluster
            .as_deref()
            .is_some_and(|it| it.shards.get(queue_id.shard()).are_writes_paused())
        {
            return;
        }
        self.server.data.close_collections_unless_leading(self.access.lock_queue(queue_id));
        let suspended = self.access.suspend_request();
        let interrupted = self.begin_nested_timing();
        let begun = self.began;
        let mut step = TimeSlice { until: begun + SERVING_TIME, work: 0 };
        while let Some(mut written) = self.access.lock_queue(queue_id).waiters().pop_ready_key() {
            let is_finished = self.serve_line(queue_id, &mut written, &mut step);
            if !is_finished || step.is_over(clock::monotonic_now()) {
                let waiters = self.access.lock_queue(queue_id).waiters();
                waiters.pause_serving((!is_finished).then_some(written));
                if waiters.is_serving_paused() {
                    self.worker().send(WorkerMessage::ServeWaiters(queue_id));
                }
                break;
            }
        }
        // Exclude the time spent serving blocked commands from the duration of the current command.
        self.began = interrupted + clock::monotonic_now().saturating_sub(begun);
        self.access.resume_request(suspended);
    }

    /// Serves the clients blocked on a key in arrival order, until its value is exhausted. Returns
    /// `false` if the time slice runs out first.
    fn serve_line(
        &mut self,
        queue_id: QueueId,
        written: &mut ReadyKey,
        step: &mut TimeSlice,
    ) -> bool {
        let Some(database) = self.server.data.databases().database_for_keyspace(written.keyspace)
        else {
            return true;
        };
        loop {
            step.work += 1;
            self.access.select(database);
            let found = self.record_key_expiry(queue_id, written.keyspace, &written.key);
            let Some(waiter) =
                self.access.lock_queue(queue_id).waiters().next_waiter(written, found)
            else {
                return true;
            };
            // Skip disconnected clients, because anything popped for them would be lost. The
            // client's worker will remove it from the wait queue soon, but may not have noticed the
            // closed connection yet.
            let client = BlockedSessionState::from_waiter(&waiter).client();
            let may_answer = client.is_blocked()
                && !client.flags().killed.load(Ordering::Relaxed)
                && !has_peer_closed(client.fd());
            if may_answer && is_locked_out(self.access.lock_queue(queue_id), &waiter) {
                self.access.lock_queue(queue_id).waiters().defer_key(written);
            } else if may_answer
                && self.serve(queue_id, &waiter, step) == Served::No
                && waiter.awaited.is_group_read()
            {
                written.skip_equivalent_waiters();
            }
            if step.is_over(clock::monotonic_now()) {
                return false;
            }
        }
    }

    /// Returns the type of a key's value. Also records the key's expiry time, because blocked
    /// stream consumers must be woken when the key expires.
    fn record_key_expiry(
        &mut self,
        queue_id: QueueId,
        keyspace: KeyspaceNumber,
        key: &[u8],
    ) -> Option<ValueType> {
        let AwaitedValue { found, expires_at } = self.awaited_value(queue_id, keyspace, key);
        self.access.lock_queue(queue_id).waiters().set_deadline(keyspace, key, expires_at);
        found
    }

    /// Looks up the type and expiry time of a key, taking uncommitted writes into account.
    fn awaited_value(
        &mut self,
        queue_id: QueueId,
        keyspace: KeyspaceNumber,
        key: &[u8],
    ) -> AwaitedValue {
        let now = self.access.reader().now();
        let uncommitted = self.access.lock_queue(queue_id).find_uncommitted_write(keyspace, key);
        let (found, expires_at) = match uncommitted.map(|uncommitted| uncommitted.effect) {
            Some(WriteEffect::Set { value, tag, expires_at })
                if expires_at.is_none_or(|at| at > now) =>
            {
                (ValueType::from_record(tag, value), expires_at)
            }
            Some(_) => return AwaitedValue::default(),
            None => match self.access.reader().read(key, |entry| {
                (ValueType::from_record(entry.tag, entry.value), entry.expires_at)
            }) {
                Ok(Some(found)) => found,
                // Treat an unreadable record as a missing key.
                Ok(None) | Err(_) => return AwaitedValue::default(),
            },
        };
        AwaitedValue { found, expires_at }
    }

    /// Reruns a blocked command and sends the reply to its client, unless the command remains
    /// blocked.
    fn serve(&mut self, queue_id: QueueId, waiter: &Waiter, step: &mut TimeSlice) -> Served {
        self.access.propose_batch_if_large();
        let args = waiter.request.args();
        let Some(spec) = registry::resolve(&args) else { return Served::No };
        let mut session = BlockedSessionState::from_waiter(waiter).to_temporary_session();
        let mut bytes = Vec::new();
        // Use transaction mode, in which commands never wait.
        let how = (CommandMode::Transaction, Visibility::Uncommitted);
        let mut cx =
            ServerContext::new(&mut *self, &mut session, spec.as_resolved(), queue_id, how);
        let server = cx.server();
        let mut reply =
            server.data.new_reply(&mut bytes, cx.session.protocol(), cx.session.request_origin());
        let (resumed, reply_bytes) = cx.resume(args, &mut reply);
        let depends = cx.call.depends;
        server.data.client_memory().release_reply_charge(&reply);
        step.work += reply_bytes / SHORT_REPLY;
        let result = match resumed {
            ResumeOutcome::StillBlocked => return Served::No,
            ResumeOutcome::Abandoned => return Served::Yes,
            ResumeOutcome::Finished(result) => result,
        };
        let may_retry = result.as_ref().is_err_and(CommandError::is_retryable);
        if let Err(error) = result {
            let text = error.to_string();
            self.stats.record_error(&text);
            bytes = Vec::new();
            Reply::new(&mut bytes, session.protocol()).error(&text);
        }
        self.access.lock_queue(queue_id).waiters().remove(waiter);
        let sent = waiter.sent.as_ref().map_or(args, OwnedRequest::args);
        self.record_unblocked_command(&session, registry::resolve(&sent).unwrap_or(spec), sent);
        if let Some(batch) = depends {
            self.touched.add(batch.queue_id);
        }
        let client = session.client();
        if let Some(worker) = self.server.workers.all().get(client.worker_index()) {
            let client = client.id();
            let reply = bytes;
            let unfinished = None;
            let done = JobCompletion { client, reply, depends, unfinished, may_retry };
            worker.send(WorkerMessage::Done(done));
        }
        Served::Yes
    }
}

/// Returns whether a blocked command may write a locked key, such as the destination of `BLMOVE`.
fn is_locked_out(state: &mut QueueState, waiter: &Waiter) -> bool {
    let args = waiter.request.args();
    let locks = state.locks();
    locks.has_held_locks()
        && registry::resolve(&args)
            .is_some_and(|it| locks.must_wait_for_keys(it.keys_to_write(args)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_thread_still_serves_a_few_blocked_clients_together() {
        let until = SERVING_TIME;
        let much_later = Duration::from_secs(60);
        assert!(!TimeSlice { until, work: SERVED_TOGETHER - 1 }.is_over(much_later));
        assert!(TimeSlice { until, work: SERVED_TOGETHER }.is_over(much_later));
        assert!(!TimeSlice { until, work: SERVED_TOGETHER }.is_over(Duration::ZERO));
    }
}
