//! Runs waiting commands again after one of their keys was written.
//!
//! ```text
//!  XADD s ─▶ line of `s`: 3,000 commands ─ 1 ms ─▶ other requests of the worker ─▶ the rest of the line
//!                                                  └ those that use `s` wait
//! ```

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth::{Effect, KeyspaceNumber, UnixMillis};
use aryavarth_topology::ValueType;

use crate::acl::LogContext;
use crate::clients::Receiver;
use crate::clock;
use crate::command::{Command, registry};
use crate::data::awaited_keys::AwaitedKeys;
use crate::data::context::{After, Context, Mode, Visibility};
use crate::data::turn::{Source, Turn};
use crate::error::{CommandError, LONG_REPLY};
use crate::net::{JobDone, Message, has_peer_left};
use crate::resp::{Args, OwnedRequest, Reply};
use crate::run::denial;
use crate::session::key_wait::KeyWait;
use crate::session::waiting::NeededLeadership;
use crate::session::{Sender, Session};
use crate::write_path::{QueueId, State, Waiter, WrittenKey, planted};

/// Longest time for which a thread serves waiting commands before it continues with others.
const SERVING_TIME: Duration = Duration::from_millis(1);

/// What running a waiting command again has led to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Served {
    /// The command has ended.
    Yes,
    /// It found nothing, and waits on.
    No,
}

/// The value of an awaited key.
#[derive(Clone, Copy, Debug, Default)]
struct AwaitedValue {
    found: Option<ValueType>,
    expires_at: Option<UnixMillis>,
}

impl Turn<'_> {
    /// Makes a command wait for its keys. Their queue has been locked since the command began.
    /// Returns when the wait ends at the latest.
    pub(crate) fn begin_key_wait(
        &mut self,
        session: &mut Session,
        args: Args<'_>,
        (queue_id, needed): (QueueId, NeededLeadership),
        awaited: AwaitedKeys,
    ) -> Option<Duration> {
        let AwaitedKeys { keys, until, runs_again, request, awaited } = awaited;
        let keyspace = self.keyspace.number();
        let waiters = self.queue(queue_id).waiters();
        let waiter = Arc::new(Waiter {
            arrival: waiters.arrive(),
            client: Arc::clone(&session.client),
            login: session.login.clone(),
            protocol: session.protocol,
            database: session.database,
            tracking: session.receiver.as_ref().and_then(|receiver| receiver.tracking),
            sent: request.is_some().then(|| OwnedRequest::copy(args)),
            request: request.unwrap_or_else(|| OwnedRequest::copy(args)),
            keys,
            awaited,
            until,
            runs_again,
        });
        waiters.add(keyspace, &waiter);
        if waiter.awaited.is_of_group() {
            for key in &waiter.keys {
                self.note_deadline(queue_id, keyspace, key);
            }
        }
        session.client.blocked.begin();
        let memory = waiter.memory();
        session.key_wait = Some(KeyWait { queue_id, waiter, needed, memory });
        until
    }

    /// Serves the commands that wait for keys of the locked queue, if some were written. Called
    /// after each command; and before each one, as other threads may have written.
    #[inline]
    pub(crate) fn serve_waiters(&mut self) {
        if let Some(state) = self.guard.locked()
            && state.waiters().has_written()
        {
            let queue_id = state.queue_id();
            self.serve_written(queue_id);
        }
    }

    /// Whether a command has to run after waiting ones that use its keys: they are being served.
    #[cold]
    pub(crate) fn follows_waiters(
        &mut self,
        session: &Session,
        spec: &'static Command,
        args: Args<'_>,
    ) -> bool {
        let keyspace = self.server.databases.keyspace(session.database).number();
        let Some(state) = self.guard.locked() else { return false };
        let waiters = state.waiters();
        if spec.key_specs.is_empty() {
            // Such as `EXEC`.
            return waiters.precede(keyspace, None);
        }
        spec.keys(&args).any(|key| waiters.precede(keyspace, Some(&args[key])))
    }

    #[cold]
    fn serve_written(&mut self, queue_id: QueueId) {
        // The release of the lock notifies a worker.
        if self.queue(queue_id).locks().cover_all() {
            return;
        }
        // A handover would leave the outcome of a pop unknown. If it fails, the next tick serves.
        if self.server.cluster.as_ref().is_some_and(|it| it.shards.of(queue_id.shard()).is_closed())
        {
            return;
        }
        // The current command may read a follower of another shard. The waiting ones write here, so
        // they must see uncommitted effects.
        let source = std::mem::replace(&mut self.source, Source::Single);
        let records_lock = self.records_lock.take();
        let interrupted = self.begin_part();
        let begun = self.began;
        let until = begun + SERVING_TIME;
        while let Some(mut written) = self.queue(queue_id).waiters().take_written() {
            let is_finished = self.serve_line(queue_id, &mut written, until);
            if !is_finished || clock::monotonic() >= until {
                let waiters = self.queue(queue_id).waiters();
                waiters.interrupt((!is_finished).then_some(written));
                if waiters.are_interrupted() {
                    self.worker().send(Message::ServeWaiters(queue_id));
                }
                break;
            }
        }
        // The time belongs to the commands that were served.
        self.began = interrupted + clock::monotonic().saturating_sub(begun);
        (self.source, self.records_lock) = (source, records_lock);
    }

    /// Serves the clients that wait for a key, in order of arrival, until its value is used up.
    /// Returns false if the line is unfinished at `until`, a moment of the monotonic clock.
    fn serve_line(&mut self, queue_id: QueueId, written: &mut WrittenKey, until: Duration) -> bool {
        let Some(database) = self.server.databases.of_keyspace(written.keyspace) else {
            return true;
        };
        loop {
            self.select(database);
            let found = self.note_deadline(queue_id, written.keyspace, &written.key);
            let Some(waiter) = self.queue(queue_id).waiters().next(written, found) else {
                return true;
            };
            // The worker of a client that has left removes it from the line soon. It may not know yet
            // that the connection is closed. The client would lose what its command takes.
            let may_answer = waiter.client.blocked.is_on()
                && !waiter.client.killed.load(Ordering::Relaxed)
                && !has_peer_left(waiter.client.fd);
            if may_answer && is_locked_out(self.queue(queue_id), &waiter) {
                self.queue(queue_id).waiters().postpone(written);
            } else if may_answer
                && self.serve(queue_id, &waiter) == Served::No
                && waiter.awaited.is_of_group()
            {
                written.skip_alike();
            }
            if clock::monotonic() >= until {
                return false;
            }
        }
    }

    /// Returns the type of the value of a key. Notes when the value expires, which ends the wait of
    /// consumers.
    fn note_deadline(
        &mut self,
        queue_id: QueueId,
        keyspace: KeyspaceNumber,
        key: &[u8],
    ) -> Option<ValueType> {
        let AwaitedValue { found, expires_at } = self.awaited_value(queue_id, keyspace, key);
        self.queue(queue_id).waiters().set_deadline(keyspace, key, expires_at);
        found
    }

    /// The value of a key, which may be uncommitted.
    fn awaited_value(
        &mut self,
        queue_id: QueueId,
        keyspace: KeyspaceNumber,
        key: &[u8],
    ) -> AwaitedValue {
        let now = self.reader.now();
        let uncommitted = self.guard.lock(queue_id).find(keyspace, key);
        let (tag, expires_at) = match uncommitted.map(|uncommitted| uncommitted.effect) {
            Some(Effect::Set { tag, expires_at, .. }) if expires_at.is_none_or(|at| at > now) => {
                (tag, expires_at)
            }
            Some(_) => return AwaitedValue::default(),
            None => match self.reader.read(key, |entry| (entry.tag, entry.expires_at)) {
                Ok(Some(found)) => found,
                // A record that cannot be read serves no client.
                Ok(None) | Err(_) => return AwaitedValue::default(),
            },
        };
        AwaitedValue { found: ValueType::of(tag), expires_at }
    }

    /// Runs a waiting command again. Its client gets the reply, unless the command has to wait on.
    fn serve(&mut self, queue_id: QueueId, waiter: &Waiter) -> Served {
        if let Some(state) = self.guard.locked().filter(|state| state.has_much_gathered()) {
            self.reader.interrupted(|| state.propose_gathered());
        }
        let args = waiter.request.args();
        let Some(spec) = registry::resolve(&args) else { return Served::No };
        let savepoint = self.queue(queue_id).savepoint();
        let mut session = stand_in(waiter);
        let acl = &self.server.acl;
        let denial = denial::check(acl, &mut session, spec, args).err();
        let refusal =
            denial.map(|it| denial::record(acl, &session, (spec, args), it, LogContext::TopLevel));
        let mut bytes = Vec::new();
        // In a transaction, no command waits for anything.
        let how = (Mode::Transaction, Visibility::Uncommitted);
        let mut cx = Context::new(&mut *self, &mut session, spec.entry(), queue_id, how);
        let server = cx.server();
        let mut reply = server.reply(&mut bytes, waiter.protocol, cx.session.sender);
        let mut result = match refusal {
            Some(error) => Err(error),
            None => cx.call(args, &mut reply),
        };
        let (depends, after) = (cx.depends, cx.after);
        server.memory.hand_over(&reply);
        if reply.is_cut() {
            self.queue(queue_id).roll_back(savepoint);
            result = Err(LONG_REPLY);
        }
        if result.is_ok() && matches!(after, After::Keys(_)) {
            return Served::No;
        }
        if has_peer_left(waiter.client.fd) || !waiter.client.blocked.end() {
            // The client has left, or the wait has ended: it would not get what was popped.
            self.queue(queue_id).roll_back(savepoint);
            return Served::Yes;
        }
        if planted::blocked_pop_is_not_written() {
            self.queue(queue_id).roll_back(savepoint);
        }
        let may_retry = result.as_ref().is_err_and(CommandError::may_retry);
        if let Err(error) = result {
            let text = error.to_string();
            self.stats.error(&text);
            bytes.clear();
            Reply::new(&mut bytes, waiter.protocol).error(&text);
        }
        self.queue(queue_id).waiters().remove(waiter);
        self.note_served(&session, waiter.sent.as_ref().map_or(args, OwnedRequest::args));
        if let Some(batch) = depends {
            self.touched.add(batch.queue_id);
        }
        let client = &waiter.client;
        if let Some(worker) = self.server.workers().get(client.worker) {
            let (client, reply, unfinished) = (client.id, bytes, None);
            let done = JobDone { client, reply, depends, unfinished, may_retry };
            worker.send(Message::Done(done));
        }
        Served::Yes
    }
}

/// Whether a waiting command may write a locked key, such as the destination of `BLMOVE`.
fn is_locked_out(state: &mut State, waiter: &Waiter) -> bool {
    let (args, locks) = (waiter.request.args(), state.locks());
    locks.are_held()
        && registry::resolve(&args).is_some_and(|it| locks.delay(it.keys_to_write(args)))
}

/// A session that runs the command for that of the client, which another worker has.
fn stand_in(waiter: &Waiter) -> Session {
    let mut session = Session::new(Arc::clone(&waiter.client), waiter.login.clone());
    // The whole reply is needed.
    session.sender = Sender::ForwardingNode;
    (session.protocol, session.database) = (waiter.protocol, waiter.database);
    session.receiver = waiter
        .tracking
        .map(|mode| Box::new(Receiver { tracking: Some(mode), ..Receiver::default() }));
    session
}
