//! Workers: threads with an event loop, each of which serves some of the connections.
//!
//! ```text
//!  a round:  wait for events
//!            each ready connection: read, evaluate its requests, gather replies
//!            propose their writes, one batch for each shard queue
//!            each connection: send the replies that may go out
//! ```
//!
//! A round ends after about a millisecond, and the next one continues with what is left. So thousands of
//! clients with work at the same moment do not delay the replies of the first ones.
//!
//! A connection stays with its worker. A worker never blocks: other threads do long work, and the
//! connection waits meanwhile.
//!
//! # Invariants
//! - A reply that depends on a batch is sent only after the batch has completed.
//! - Replies are sent in the order of their requests.
//! - Everything that a client can make the server keep in memory has a limit.

mod accept;
mod checks;
mod connection;
mod deliver;
mod eviction;
mod key_waits;
#[cfg(feature = "simulation")]
mod manual;
mod messages;
mod ready;
mod requests;
#[cfg(feature = "simulated-cluster")]
mod simulated;
mod subscriptions;
#[cfg(test)]
#[cfg(feature = "simulation")]
mod tests;
mod tunnel;
mod waits;

#[cfg(feature = "simulation")]
pub(crate) use manual::{IdleState, ManualWorker};
#[cfg(feature = "simulated-cluster")]
pub(crate) use simulated::serve_simulated;

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use mio::event::Event;
use mio::{Events, Poll, Token};
use slab::Slab;

use self::connection::{Arrived, BlockedOn, Connection, MAX_UNKNOWN_INPUT, READ};
use self::ready::{Ready, Weight};
use self::requests::{evaluate, pause_above};
use self::subscriptions::SubscriptionCheck;
use crate::clients::{ClientId, Delivery};
use crate::clock;
use crate::data::turn::Turn;
use crate::error::{Error, Result};
use crate::net::ColdReads;
use crate::net::handle::{Message, Waker, WorkerHandle};
use crate::net::listener::Listener;
use crate::resp::Ahead;
use crate::scripting::STACK_SIZE;
use crate::server::Server;
use crate::write_path::TouchedQueues;

/// The token of the waker.
const WAKER: Token = Token(usize::MAX);
/// Listeners have the tokens from here to `WAKER`.
const FIRST_LISTENER: usize = usize::MAX - 1024;
/// Interval of the checks for timeouts and limits.
const TICK: Duration = Duration::from_millis(100);
/// Longest time for one kind of work in a round, if it can be interrupted.
const STEP: Duration = Duration::from_millis(1);
/// Time for clients to read their last replies at shutdown.
const GRACE: Duration = Duration::from_secs(10);
/// Idle time after which a client that has closed its side counts as gone, even if replies are due.
const GONE: Duration = Duration::from_secs(60);
/// The same, while a job runs for the client.
const JOB_GONE: Duration = Duration::from_secs(10);

pub struct Worker {
    number: usize,
    server: Arc<Server>,
    handle: Arc<WorkerHandle>,
    poll: Poll,
    listeners: Vec<Listener>,
    connections: Slab<Connection>,
    tokens: HashMap<ClientId, usize>,
    /// Connections to serve in this round.
    ready: Ready,
    /// Connections whose replies wait for batches.
    awaiting: Vec<usize>,
    /// Messages of other threads that were received and not handled yet.
    inbox: VecDeque<Message>,
    /// Messages for clients that were received and not delivered yet.
    deliveries: VecDeque<Delivery>,
    /// Number of recipients that have the first of them already.
    recipients: usize,
    /// Connections with messages to send at the end of the round.
    receivers: Vec<usize>,
    subscription_check: SubscriptionCheck,
    /// Connections that wait for a moment, or for the release of a write lock.
    blocked: Vec<usize>,
    /// The last seen number of [`released_locks`](Server::released_locks).
    released_locks: u64,
    /// Connections whose commands wait for keys until a moment of the monotonic clock.
    key_deadlines: BTreeSet<(Duration, usize)>,
    scratch: Vec<u8>,
    ahead: Ahead,
    cold_reads: ColdReads,
    /// The queues to flush at the end of the round.
    touched: TouchedQueues,
    last_check: Duration,
    /// Whether clients have yet to be notified of keys that have expired.
    has_expired_keys: bool,
    /// Listeners with waiting connections that could not be accepted. No further event reports
    /// them.
    accepts_later: BTreeSet<usize>,
    /// When the shutdown began.
    stopping: Option<Duration>,
}

/// Who commits the writes of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Commit {
    /// The worker, because all its clients wait for the commit.
    Here,
    /// The committer's thread or a majority; or there is nothing to commit.
    Elsewhere,
}

pub fn start(worker: Worker) -> io::Result<JoinHandle<()>> {
    let name = format!("aryavarth-io-{}", worker.number);
    std::thread::Builder::new().name(name).stack_size(STACK_SIZE).spawn(move || worker.run())
}

/// Creates the event loops of the workers, and registers their handles.
pub(crate) fn prepare_workers(
    server: &Arc<Server>,
    count: usize,
) -> Result<Vec<(mio::Poll, Arc<WorkerHandle>)>> {
    let prepared = (0..count).map(|_| Worker::prepare()).collect::<std::io::Result<Vec<_>>>();
    let prepared = prepared.map_err(Error::io("create an event loop"))?;
    let handles = prepared.iter().map(|(_, handle)| Arc::clone(handle)).collect();
    server.set_workers(handles);
    Ok(prepared)
}

impl Worker {
    /// One worker gets all `listeners`, and distributes the connections.
    pub fn new(
        number: usize,
        server: Arc<Server>,
        poll: Poll,
        handle: Arc<WorkerHandle>,
        mut listeners: Vec<Listener>,
    ) -> io::Result<Worker> {
        for (at, listener) in listeners.iter_mut().enumerate() {
            listener.register(poll.registry(), Token(FIRST_LISTENER + at))?;
        }
        Ok(Worker {
            number,
            server,
            handle,
            poll,
            listeners,
            connections: Slab::new(),
            tokens: HashMap::new(),
            ready: Ready::default(),
            awaiting: Vec::new(),
            inbox: VecDeque::new(),
            deliveries: VecDeque::new(),
            recipients: 0,
            receivers: Vec::new(),
            subscription_check: SubscriptionCheck::default(),
            blocked: Vec::new(),
            released_locks: 0,
            key_deadlines: BTreeSet::new(),
            scratch: vec![0; READ],
            ahead: Ahead::default(),
            cold_reads: ColdReads::default(),
            touched: TouchedQueues::default(),
            last_check: Duration::ZERO,
            has_expired_keys: false,
            accepts_later: BTreeSet::new(),
            stopping: None,
        })
    }

    /// The event loop of a new worker, and its handle.
    pub fn prepare() -> io::Result<(Poll, Arc<WorkerHandle>)> {
        let poll = Poll::new()?;
        let waker = mio::Waker::new(poll.registry(), WAKER)?;
        Ok((poll, Arc::new(WorkerHandle::new(Waker::Event(waker)))))
    }

    fn run(mut self) {
        let mut events = Events::with_capacity(1024);
        while !(self.stopping.is_some() && self.connections.is_empty()) {
            let timeout = self.timeout();
            if let Err(error) = self.poll_once(&mut events, timeout) {
                tracing::error!(%error, "cannot wait for events");
                break;
            }
        }
        self.handle.end();
    }

    /// Waits for events, at most for `longest`, and handles them.
    fn poll_once(&mut self, events: &mut Events, longest: Duration) -> io::Result<()> {
        match self.poll.poll(events, Some(longest)) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(()),
            Err(error) => return Err(error),
        }
        for event in &*events {
            match event.token() {
                WAKER => self.inbox.extend(self.handle.take()),
                Token(token) if token >= FIRST_LISTENER => self.accept(token - FIRST_LISTENER),
                Token(token) => self.note_event(token, event),
            }
        }
        self.handle_messages();
        self.round();
        Ok(())
    }

    /// Maximum time to wait for events.
    fn timeout(&self) -> Duration {
        let is_busy = !self.ready.is_empty()
            || !self.inbox.is_empty()
            || !self.deliveries.is_empty()
            || !self.receivers.is_empty()
            || self.has_expired_keys
            || !self.subscription_check.is_finished();
        if is_busy {
            return Duration::ZERO;
        }
        let now = clock::monotonic();
        let until = |token: &usize| match self.connections.get(*token).map(|c| c.blocked_on) {
            Some(BlockedOn::Until(moment) | BlockedOn::Pause(moment)) => {
                Some(moment.saturating_sub(now))
            }
            _ => None,
        };
        let key_deadline = self.key_deadlines.first().map(|(moment, _)| moment.saturating_sub(now));
        let waits = self.blocked.iter().filter_map(until).chain(key_deadline);
        waits.min().unwrap_or(TICK).min(TICK)
    }

    fn note_event(&mut self, token: usize, event: &Event) {
        let Some(connection) = self.connections.get_mut(token) else { return };
        let readable = event.is_readable() || event.is_read_closed();
        connection.readable |= readable;
        connection.peer_closed |= event.is_read_closed();
        if event.is_writable() && !connection.writable {
            connection.writable = true;
        } else if !readable {
            return;
        }
        self.list(token);
    }

    fn list(&mut self, token: usize) {
        let connection = &mut self.connections[token];
        if !std::mem::replace(&mut connection.listed, true) {
            self.ready.queue(connection.recent_turns.weight()).push(token);
        }
    }

    /// Evaluates requests, proposes their writes, sends replies.
    fn round(&mut self) {
        let now = clock::monotonic();
        self.resume_blocked(now);
        self.end_late_key_waits(now);
        let mut ready = self.serve_some(Weight::Light, now);
        ready.extend(self.serve_some(Weight::Heavy, now));
        let commit = self.propose(&ready);
        if !ready.is_empty() {
            let evaluated = clock::monotonic();
            ready.iter().for_each(|token| self.send(*token, evaluated));
        }
        if commit == Commit::Here {
            self.commit();
        }
        self.send_completed();
        self.publish_expired_keys();
        self.check_subscriptions();
        self.send_messages();
        if now.saturating_sub(self.last_check) >= TICK {
            self.last_check = now;
            self.check_connections(now);
            self.begin_subscription_check();
            self.check_key_waits();
            if self.number == 0 {
                self.check_awaited_streams();
                self.server.stats.sample(now);
                self.server.check_data_size();
                self.server.check_keys();
                self.has_expired_keys = true;
                self.server.tls.expiries.warn(now);
            }
        }
        self.ready.queue(Weight::Light).reuse(ready);
    }

    /// Proposes the writes of this round. Returns who commits them.
    fn propose(&mut self, served: &[usize]) -> Commit {
        if self.touched.is_empty() {
            return Commit::Elsewhere;
        }
        let server = &self.server;
        let waits =
            server.sync_queue.push_quietly(|| server.write_queues.flush_touched(&self.touched));
        if !waits {
            return Commit::Elsewhere;
        }
        let is_held =
            |token: &usize| self.connections.get(*token).is_some_and(|c| c.output.is_held());
        if self.ready.is_empty() && served.iter().all(is_held) {
            return Commit::Here;
        }
        server.sync_queue.wake();
        Commit::Elsewhere
    }

    /// Commits the proposed writes, unless the committer's thread should do it.
    fn commit(&self) {
        // The worker checks the replies right afterwards.
        self.handle.ignore_completion();
        if !self.server.committer.get().is_some_and(|committer| committer.commit_here()) {
            self.server.sync_queue.wake();
        }
    }

    /// Serves the connections of a queue for about a millisecond, and returns them. Leaves the others
    /// for the next round.
    fn serve_some(&mut self, weight: Weight, now: Duration) -> Vec<usize> {
        let mut ready = self.ready.queue(weight).take();
        if ready.is_empty() {
            return ready;
        }
        let begun = clock::monotonic();
        let mut turn_begun = begun;
        for served in 0..ready.len() {
            if turn_begun.saturating_sub(begun) >= STEP {
                self.ready.queue(weight).leave(ready.split_off(served));
                break;
            }
            let token = ready[served];
            // An earlier connection with this token may have been closed.
            let Some(connection) = self.connections.get_mut(token) else { continue };
            connection.listed = false;
            let received = self.serve(token, now);
            let ended = clock::monotonic();
            let turn = ended.saturating_sub(std::mem::replace(&mut turn_begun, ended));
            if received > 0 || turn >= STEP {
                self.connections[token].recent_turns.add(turn);
            }
        }
        ready
    }

    // --- evaluating ---

    /// Reads requests, and evaluates those that are complete. Returns how many bytes it has read.
    fn serve(&mut self, token: usize, now: Duration) -> usize {
        let connection = &mut self.connections[token];
        if connection.blocked_on == BlockedOn::Tunnel {
            let received = connection.pass_requests(&mut self.scratch);
            self.note_received(token, received, now);
            return received;
        }
        if connection.is_orphaned() {
            connection.close_after_replies();
        }
        if let Some(received) = connection.read_while_blocked() {
            self.note_received(token, received, now);
            self.update_memory(token);
            self.after_serving(token);
            if self.connections[token].readable {
                self.list(token);
            }
            return received;
        }
        if connection.blocked_on != BlockedOn::Nothing
            || connection.session.closing
            || connection.ended
        {
            return 0;
        }
        // After `CLIENT KILL`, no further request of the client may run.
        if connection.client().killed.load(Ordering::Relaxed) {
            self.abandon(token);
            return 0;
        }
        let mut received = 0;
        if connection.input.is_empty() && connection.readable {
            let room = connection.read_size();
            let arrived = connection.read(&mut self.scratch[..room]);
            if let Arrived::Bytes(bytes) = arrived {
                received = bytes;
                let turn = Turn::new(&self.server, self.number, &self.cold_reads, &self.touched);
                let used = evaluate(turn, connection, &mut self.ahead, &self.scratch[..bytes]);
                connection.input.extend_from_slice(&self.scratch[used..bytes]);
            }
        } else {
            if connection.readable
                && !connection.is_behind
                && needs_more(connection)
                && let Arrived::Bytes(bytes) = connection.read_more()
            {
                received = bytes;
            }
            let mut input = std::mem::take(&mut connection.input);
            let turn = Turn::new(&self.server, self.number, &self.cold_reads, &self.touched);
            let used = evaluate(turn, connection, &mut self.ahead, &input);
            if used == input.len() {
                input = Vec::new();
            } else {
                input.drain(..used);
            }
            connection.input = input;
        }
        self.note_received(token, received, now);
        self.update_memory(token);
        self.after_serving(token);
        received
    }

    /// Counts the bytes that were read from a connection.
    fn note_received(&self, token: usize, received: usize, now: Duration) {
        let connection = &self.connections[token];
        let client = connection.client();
        if received > 0 {
            client.touch(now);
            client.received.fetch_add(received as u64, Ordering::Relaxed);
            self.server.stats.worker(self.number).received(received as u64);
        }
        client.input.store(connection.input.len(), Ordering::Relaxed);
    }

    /// Adds the connection to the lists on which it belongs.
    fn after_serving(&mut self, token: usize) {
        let server = Arc::clone(&self.server);
        let connection = &mut self.connections[token];
        let limit = server.config.hot().query_buffer_limit();
        let limit = if connection.is_unknown() { limit.min(MAX_UNKNOWN_INPUT) } else { limit };
        if connection.input.len() + connection.session.memory() > limit {
            tracing::warn!(client = connection.client().id.0, "closed: query buffer limit");
            server.clients.over_query_limit.fetch_add(1, Ordering::Relaxed);
            connection.session.closing = true;
            connection.end("query buffer limit");
        }
        match connection.blocked_on {
            _ if connection.is_orphaned() => connection.close_after_replies(),
            BlockedOn::Until(_) | BlockedOn::Pause(_) | BlockedOn::WriteLock => {
                self.blocked.push(token)
            }
            BlockedOn::Keys(Some(moment)) => _ = self.key_deadlines.insert((moment, token)),
            BlockedOn::Tunnel => self.list(token),
            // An incomplete request waits for an event.
            BlockedOn::Nothing
                if connection.readable && !connection.session.closing && !connection.ended =>
            {
                self.list(token);
            }
            _ => {}
        }
    }

    /// Resumes connections whose wait is over.
    fn resume_blocked(&mut self, now: Duration) {
        if self.blocked.is_empty() {
            return;
        }
        let released_locks = self.server.released_locks();
        let has_ended = released_locks != self.released_locks;
        self.released_locks = released_locks;
        let paused = self.server.pause.is_on();
        let blocked = std::mem::take(&mut self.blocked);
        for token in blocked {
            let Some(connection) = self.connections.get_mut(token) else { continue };
            let over = match connection.blocked_on {
                BlockedOn::Until(moment) => moment <= now,
                BlockedOn::Pause(moment) => moment <= now || !paused,
                BlockedOn::WriteLock => has_ended,
                _ => continue,
            };
            if over {
                if !connection.is_orphaned() {
                    connection.blocked_on = BlockedOn::Nothing;
                }
                connection.readable = true;
                self.list(token);
            } else {
                self.blocked.push(token);
            }
        }
    }

    // --- sending ---

    /// Sends the replies that may be sent `now`.
    fn send(&mut self, token: usize, now: Duration) {
        let Some(connection) = self.connections.get_mut(token) else { return };
        connection.output.release(&self.server.write_queues, connection.session.protocol);
        self.connections[token].note_waits(&self.server, self.number, now);
        let connection = &mut self.connections[token];
        while let Some(publication) = connection.output.next_publication() {
            self.server.publish(publication);
        }
        connection.refill();
        if connection.may_send() {
            let before = connection.output.pending();
            connection.flush();
            let left = connection.output.pending();
            let sent = before.saturating_sub(left);
            if sent > 0 {
                // A client that receives a large reply is not idle.
                connection.client().touch(now);
            }
            connection.client().sent.fetch_add(sent as u64, Ordering::Relaxed);
            self.server.stats.worker(self.number).sent(sent as u64);
            // The next round sends it.
            connection.refill();
        }
        for error in connection.output.take_lost() {
            self.server.stats.worker(self.number).error(&error);
        }
        self.update_memory(token);
        let connection = &mut self.connections[token];
        let pending = connection.output.pending();
        connection.client().output.store(pending, Ordering::Relaxed);
        if connection.output.is_held() && !std::mem::replace(&mut connection.awaits, true) {
            self.awaiting.push(token);
            self.handle.wake_on_completion();
        }
        let connection = &mut self.connections[token];
        let limits = connection.output_limit(self.server.config.hot());
        let overflows = limits.hard > 0 && pending as u64 > limits.hard;
        if (overflows || connection.session.overflows) && !connection.ended {
            note_output_limit(&self.server, connection, "hard limit");
            connection.end("output buffer limit");
        }
        if connection.blocked_on == BlockedOn::Output
            && connection.output.waiting() <= pause_above(&self.server) / 2
        {
            connection.blocked_on = BlockedOn::Nothing;
            connection.readable = true;
            self.list(token);
        }
        if self.connections[token].sends_more() {
            self.list(token);
        }
        let connection = &mut self.connections[token];
        let finished = connection.is_finished();
        if finished {
            connection.socket.finish(connection.output.may_retry());
        }
        if finished || (connection.ended && connection.blocked_on != BlockedOn::Job) {
            self.close(token);
        }
    }

    /// Sends the replies whose batches have completed.
    fn send_completed(&mut self) {
        if self.awaiting.is_empty() {
            return;
        }
        // Must precede the check: batches that complete later then wake the worker.
        self.handle.wake_on_completion();
        let now = clock::monotonic();
        let awaiting = std::mem::take(&mut self.awaiting);
        for token in awaiting {
            let Some(connection) = self.connections.get_mut(token) else { continue };
            if std::mem::replace(&mut connection.awaits, false) {
                self.send(token, now);
            }
        }
    }

    fn close(&mut self, token: usize) {
        self.connections[token].client().blocked.end();
        self.end_key_wait(token);
        let mut connection = self.connections.remove(token);
        connection.log_end();
        // This also ends a job that runs for the client.
        connection.client().killed.store(true, Ordering::Relaxed);
        self.tokens.remove(&connection.client().id);
        connection.socket.close();
        self.server.leave(&mut connection.session);
        self.server.clients.remove(connection.client().id);
        self.server.memory.change(connection.counted, 0);
        // Lists of the worker may still contain the token.
        self.handle.connections().fetch_sub(1, Ordering::Relaxed);
    }
}

/// Logs and counts a client that is disconnected because it reads its replies too slowly.
fn note_output_limit(server: &Server, connection: &Connection, why: &str) {
    let (client, pending) = (connection.client().id.0, connection.output.pending());
    tracing::warn!(client, pending, "closed: output buffer limit ({why})");
    server.clients.over_output_limit.fetch_add(1, Ordering::Relaxed);
}

/// Whether the input is not a complete request, as far as is known.
fn needs_more(connection: &Connection) -> bool {
    connection.decoder.expected().is_none_or(|expected| connection.input.len() < expected)
}
