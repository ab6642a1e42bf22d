//! Workers: event loop threads, each of which serves a subset of the connections.
//!
//! One iteration of the loop is called a round. The writes of all connections served in a round are
//! proposed together, so they share the cost of a commit.
//!
//! ```text
//!  1. Wait for I/O events.
//!  2. Read and execute the requests of each ready connection. Send large replies immediately.
//!  3. Propose the writes, as one batch per shard.
//!  4. Send the replies that are not waiting for a commit.
//! ```
//!
//! A round ends after about a millisecond, and the next one continues with the remaining work. When
//! thousands of clients are active at once, the first ones therefore get their replies without
//! waiting for all the others.
//!
//! A connection always stays on the same worker. A worker never blocks: long-running work goes to
//! other threads while the connection waits.
//!
//! # Invariants
//! - A reply that depends on a batch is sent only after the batch has completed.
//! - Replies are sent in the order of their requests.
//! - Everything that a client can make the server keep in memory is bounded.

mod accept;
mod checks;
mod connection;
mod connections;
mod deliver;
mod eviction;
mod key_waits;
#[cfg(feature = "simulation")]
mod manual;
mod messages;
#[cfg(test)]
mod queue_tests;
mod ready;
mod requests;
mod revoked;
#[cfg(feature = "simulated-cluster")]
mod simulated;
mod subscriptions;
#[cfg(test)]
#[cfg(feature = "simulation")]
mod tests;
mod tunnel;
mod waits;
#[cfg(test)]
#[cfg(feature = "simulation")]
mod wake_tests;
#[cfg(test)]
mod write_path_tests;

use aryavarth_base::progress::Progress;
use aryavarth_connections::clients::{ConnectionEvent, ConnectionOrigin};
use aryavarth_connections::net::handle::{Waker, WorkerHandle, WorkerMessage};
use aryavarth_connections::net::listener::Listener;
use aryavarth_connections::net::{ColdReadDetector, Workers};
#[cfg(feature = "simulation")]
pub(crate) use manual::{IdleReason, ManualWorker};
#[cfg(feature = "simulated-cluster")]
pub(crate) use simulated::start_simulated_worker;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_replication::Activity;
use aryavarth_resp::RequestLookahead;
use aryavarth_write_path::TouchedQueues;
use mio::{Events, Poll, Token};

use self::accept::Acceptor;
use self::connection::{Connection, MAX_UNAUTHENTICATED_INPUT, READ_SIZE, ReadOutcome};
use self::connections::Connections;
use self::deliver::DeliveryQueue;
use self::ready::SchedulingClass;
use self::requests::evaluate;
use self::subscriptions::SubscriptionCheckPass;
use crate::dispatch::WaitCondition;
use crate::error::{Error, Result};
use crate::jobs::PendingFetches;
use crate::run::RequestExecutor;
use crate::scripting::STACK_SIZE;
use crate::server::Server;

/// The poll token with which other threads wake the worker.
const WAKER: Token = Token(usize::MAX);
/// The first poll token used for listeners, whose range extends up to `WAKER`.
const FIRST_LISTENER: usize = usize::MAX - 1024;
/// Interval between the periodic checks of timeouts and limits.
const TICK: Duration = Duration::from_millis(100);
/// Time slice for each kind of interruptible work within one event loop iteration.
const STEP: Duration = Duration::from_millis(1);

pub struct Worker {
    number: usize,
    server: Arc<Server>,
    acceptor: Acceptor,
    connections: Connections,
    /// Messages from other threads that have been received but not yet handled.
    inbox: VecDeque<WorkerMessage>,
    deliveries: DeliveryQueue,
    subscription_check: SubscriptionCheckPass,
    /// Connections that are blocked until a deadline passes or a condition, such as a key lock,
    /// clears.
    blocked: Vec<usize>,
    scratch: Vec<u8>,
    ahead: RequestLookahead,
    cold_reads: ColdReadDetector,
    fetches: PendingFetches,
    /// The write queues to flush at the end of this event loop iteration.
    touched: TouchedQueues,
    last_check: Duration,
    /// The progress counter that shows the watchdog that the event loop is running.
    progress: Arc<Progress>,
    /// Whether clients have yet to be notified of keys that have expired.
    has_expired_keys: bool,
}

/// Which thread commits the writes proposed in an event loop iteration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Commit {
    /// The worker commits the writes itself, because all of its active clients are waiting for them
    /// anyway.
    Here,
    /// The committer thread or a Raft quorum commits the writes, or there is nothing to commit.
    Elsewhere,
}

pub fn start(worker: Worker) -> io::Result<JoinHandle<()>> {
    let name = format!("aryavarth-io-{}", worker.number);
    std::thread::Builder::new().name(name).stack_size(STACK_SIZE).spawn(move || worker.run())
}

/// Creates the event loops of the workers, and registers their handles.
pub(crate) fn prepare_workers(
    workers: &Workers,
    count: usize,
) -> Result<Vec<(Poll, Arc<WorkerHandle>)>> {
    let prepare = |_| {
        let poll = Poll::new()?;
        let waker = mio::Waker::new(poll.registry(), WAKER)?;
        Ok((poll, Arc::new(WorkerHandle::new(Waker::Event(waker)))))
    };
    let prepared = (0..count).map(prepare).collect::<io::Result<Vec<_>>>();
    let prepared = prepared.map_err(Error::io("create an event loop"))?;
    let handles = prepared.iter().map(|(_, handle)| Arc::clone(handle)).collect();
    workers.set(handles);
    Ok(prepared)
}

impl Worker {
    /// Creates a worker. One worker is given all the `listeners`, and distributes new connections
    /// among the others and itself.
    pub fn new(
        number: usize,
        server: Arc<Server>,
        poll: Poll,
        handle: Arc<WorkerHandle>,
        listeners: Vec<Listener>,
    ) -> io::Result<Worker> {
        Ok(Worker {
            number,
            acceptor: Acceptor::new(listeners, poll.registry())?,
            connections: Connections::new(number, Arc::clone(&server), poll, handle),
            progress: server.watchdog.track(Activity::Worker),
            server,
            inbox: VecDeque::new(),
            deliveries: DeliveryQueue::default(),
            subscription_check: SubscriptionCheckPass::default(),
            blocked: Vec::new(),
            scratch: vec![0; READ_SIZE],
            ahead: RequestLookahead::default(),
            cold_reads: ColdReadDetector::default(),
            fetches: PendingFetches::default(),
            touched: TouchedQueues::default(),
            last_check: Duration::ZERO,
            has_expired_keys: false,
        })
    }

    fn run(mut self) {
        let mut events = Events::with_capacity(1024);
        while !(self.connections.stopping.is_some() && self.connections.slab.is_empty()) {
            let timeout = self.timeout();
            if let Err(error) = self.poll_once(&mut events, timeout) {
                tracing::error!(%error, "failed to poll for events");
                break;
            }
        }
        self.connections.handle.mark_stopped();
    }

    /// Waits for I/O events and handles them. `longest` is the timeout for the wait.
    fn poll_once(&mut self, events: &mut Events, longest: Duration) -> io::Result<()> {
        match self.connections.poll.poll(events, Some(longest)) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(()),
            Err(error) => return Err(error),
        }
        for event in &*events {
            match event.token() {
                WAKER => self.inbox.extend(self.connections.handle.take_messages()),
                Token(token @ ..FIRST_LISTENER) => self.connections.handle_event(token, event),
                Token(token) => self.acceptor.accept(token - FIRST_LISTENER, &mut self.connections),
            }
        }
        self.handle_messages();
        self.round();
        Ok(())
    }

    /// Returns how long the worker may block waiting for events.
    fn timeout(&self) -> Duration {
        let Connections { slab, ready, receivers, key_deadlines, .. } = &self.connections;
        let is_busy = !ready.is_empty()
            || !self.inbox.is_empty()
            || !self.deliveries.queue.is_empty()
            || !receivers.is_empty()
            || self.has_expired_keys
            || !self.subscription_check.is_finished();
        if is_busy {
            return Duration::ZERO;
        }
        let now = clock::monotonic_now();
        let until =
            |token: &usize| Some(slab.get(*token)?.blocked_on?.deadline()?.saturating_sub(now));
        let key_deadline = key_deadlines.first().map(|(moment, _)| moment.saturating_sub(now));
        let waits = self.blocked.iter().filter_map(until).chain(key_deadline);
        waits.min().unwrap_or(TICK).min(TICK)
    }

    /// Runs one iteration of the event loop: evaluates requests, proposes their writes, and sends
    /// replies.
    fn round(&mut self) {
        let now = clock::monotonic_now();
        self.resume_blocked(now);
        self.expire_key_waits(now);
        let mut ready = self.serve_some(SchedulingClass::Light, now);
        ready.extend(self.serve_some(SchedulingClass::Heavy, now));
        let commit = self.propose(&ready);
        if !ready.is_empty() {
            let evaluated = clock::monotonic_now();
            ready.iter().for_each(|token| self.connections.send_replies(*token, evaluated));
        }
        if commit == Commit::Here {
            self.commit();
        }
        self.connections.send_completed_replies();
        self.publish_expired_keys();
        self.subscription_check.advance(&mut self.connections);
        self.connections.send_messages();
        if now.saturating_sub(self.last_check) >= TICK {
            self.last_check = now;
            self.progress.advance();
            self.connections.enforce_limits(now);
            self.acceptor.retry_failed_accepts(&mut self.connections);
            self.subscription_check.begin_if_needed(&self.connections);
            self.cancel_stale_key_waits();
            self.recheck_blocked_clients();
            if self.number == 0 {
                self.server.collect_peer_traffic();
                self.server.stats.sample(now);
                self.server.poll_leader_changes_and_expiry();
                self.server.remove_stale_cursors();
                self.has_expired_keys = true;
                self.server.tls.certificate_expiries().log_expiry_warnings(now);
            }
        }
        self.connections.ready.queue(SchedulingClass::Light).recycle_buffer(ready);
        // Check the blocked connections again before sleeping, so that the newly blocked ones
        // register for a wake-up.
        self.resume_blocked(now);
    }

    /// Proposes the writes from this event loop iteration, and returns which thread should commit
    /// them.
    fn propose(&mut self, served: &[usize]) -> Commit {
        if self.touched.is_empty() {
            return Commit::Elsewhere;
        }
        let server = &self.server;
        let waits = server
            .log
            .sync_queue
            .push_without_waking(|| server.data.propose_batches_in_queues(&self.touched));
        if !waits {
            return Commit::Elsewhere;
        }
        let is_held = |token: &usize| {
            self.connections.slab.get(*token).is_some_and(|c| c.output.is_awaiting_commit())
        };
        if self.connections.ready.is_empty() && served.iter().all(is_held) {
            return Commit::Here;
        }
        server.log.sync_queue.wake();
        Commit::Elsewhere
    }

    /// Commits the proposed writes on this thread if possible, and otherwise leaves them to the
    /// committer thread.
    fn commit(&self) {
        // This worker does not need to be woken when the commit completes, because it checks its
        // held replies immediately afterwards.
        self.connections.handle.cancel_completion_wakeup();
        if !self.server.log.committer.get().is_some_and(|committer| committer.try_commit_inline()) {
            self.server.log.sync_queue.wake();
        }
    }

    /// Serves connections from one ready queue for about a millisecond, and returns those served.
    /// The rest are left for the next round.
    fn serve_some(&mut self, weight: SchedulingClass, now: Duration) -> Vec<usize> {
        let mut ready = self.connections.ready.queue(weight).take_all();
        if ready.is_empty() {
            return ready;
        }
        let begun = clock::monotonic_now();
        let mut turn_begun = begun;
        for served in 0..ready.len() {
            if turn_begun.saturating_sub(begun) >= STEP {
                self.connections.ready.queue(weight).requeue_unserved(ready.split_off(served));
                break;
            }
            let token = ready[served];
            // The connection may have been closed since its token was queued.
            let Some(connection) = self.connections.slab.get_mut(token) else { continue };
            connection.listed = false;
            let received = self.serve(token, now);
            if self.connections.slab.get(token).is_some_and(Connection::has_large_output) {
                self.connections.send_large_output(token);
            }
            let ended = clock::monotonic_now();
            let turn = ended.saturating_sub(std::mem::replace(&mut turn_begun, ended));
            if (received > 0 || turn >= STEP)
                && let Some(connection) = self.connections.slab.get_mut(token)
            {
                connection.recent_turns.add(turn);
            }
        }
        self.fetches.start(&self.server, &self.connections.handle);
        ready
    }

    /// Publishes key expiry events for about one [`STEP`].
    fn publish_expired_keys(&mut self) {
        if self.has_expired_keys && !self.server.notifier.is_congested() {
            let begun = clock::monotonic_now();
            while self.has_expired_keys && clock::monotonic_now().saturating_sub(begun) < STEP {
                self.has_expired_keys = self.server.notifier.publish_expiry_events();
            }
        }
    }

    // --- evaluating ---

    /// Reads requests, and evaluates those that are complete. Returns how many bytes it has read.
    fn serve(&mut self, token: usize, now: Duration) -> usize {
        let connection = &mut self.connections.slab[token];
        if matches!(connection.blocked_on, Some(WaitCondition::Tunnel)) {
            let received = connection.forward_input_to_tunnel(&mut self.scratch);
            self.record_received(token, received, now);
            return received;
        }
        if connection.disconnected_while_blocked() {
            connection.close_after_replies();
        }
        if let Some(received) = connection.read_while_blocked() {
            self.after_serving(token, received, now);
            if self.connections.slab[token].readable {
                self.connections.mark_ready(token);
            }
            return received;
        }
        if connection.blocked_on.is_some() || connection.session.is_closing() || connection.ended {
            return 0;
        }
        // After `CLIENT KILL`, no further request of the client may run.
        if connection.client().flags().killed.load(Ordering::Relaxed) {
            self.connections.free_killed_connection(token);
            return 0;
        }
        let mut received = 0;
        let sender = connection.session.request_origin();
        let turn = || {
            RequestExecutor::new(&self.server, self.number, sender, &self.cold_reads, &self.touched)
        };
        let buffers = (&mut self.ahead, &mut self.fetches);
        if connection.input.is_empty() && connection.readable {
            let room = connection.read_size();
            let arrived = connection.read(&mut self.scratch[..room]);
            if let ReadOutcome::Bytes(bytes) = arrived {
                received = bytes;
                let used = evaluate(turn(), connection, buffers, &self.scratch[..bytes]);
                connection.input.extend_from_slice(&self.scratch[used..bytes]);
            }
        } else {
            if connection.readable
                && !connection.is_behind
                && needs_more(connection)
                && let ReadOutcome::Bytes(bytes) = connection.read_more()
            {
                received = bytes;
            }
            let input = Arc::new(std::mem::take(&mut connection.input));
            let mut turn = turn();
            turn.received = Some(&input);
            let used = evaluate(turn, connection, buffers, &input);
            connection.input = match Arc::try_unwrap(input) {
                Ok(input) if used == input.len() => Vec::new(),
                Ok(mut input) => {
                    input.drain(..used);
                    input
                }
                Err(kept_by_job) => kept_by_job[used..].to_vec(),
            };
        }
        self.after_serving(token, received, now);
        received
    }

    /// Counts the bytes that were read from a connection.
    fn record_received(&self, token: usize, received: usize, now: Duration) {
        let connection = &self.connections.slab[token];
        let client = connection.client();
        if received > 0 {
            client.record_received(received, now);
            // Commands replayed from a file or a replication source arrive over a local connection,
            // and do not count as network traffic.
            if !matches!(client.origin(), ConnectionOrigin::Server(_)) {
                self.server.stats.worker(self.number).record_received(received as u64);
            }
        }
        client.report_input_size(connection.input.len());
    }

    /// Updates a connection's traffic and memory accounting, and schedules it according to what it
    /// is waiting for.
    fn after_serving(&mut self, token: usize, received: usize, now: Duration) {
        self.record_received(token, received, now);
        let server = &self.server;
        let connections = &mut self.connections;
        connections.update_memory_usage(token);
        let connection = &mut connections.slab[token];
        let mut limit = server.config.hot_settings().query_buffer_limit();
        if connection.is_unauthenticated() {
            limit = limit.min(MAX_UNAUTHENTICATED_INPUT);
            connection.enforce_unauthenticated_limits();
        }
        let is_limited = !connection.session.request_origin().is_trusted();
        if is_limited && connection.input.len() + connection.session.memory_usage() > limit {
            tracing::warn!(
                client = connection.client().id().0,
                "connection closed: query buffer limit exceeded"
            );
            server.clients.record_event(ConnectionEvent::OverQueryLimit);
            connection.session.close();
            connection.mark_for_close("query buffer limit");
        }
        match connection.blocked_on {
            _ if connection.disconnected_while_blocked() => connection.close_after_replies(),
            Some(wait) if wait.needs_polling() => self.blocked.push(token),
            Some(WaitCondition::Keys(Some(moment))) => {
                _ = connections.key_deadlines.insert((moment, token))
            }
            Some(WaitCondition::Tunnel) => connections.mark_ready(token),
            // Requeue the connection only if its socket may have more data. Otherwise an incomplete
            // request waits for the next event.
            None if connection.readable
                && !connection.session.is_closing()
                && !connection.ended =>
            {
                connections.mark_ready(token);
            }
            _ => {}
        }
    }

    /// Resumes connections whose wait is over.
    fn resume_blocked(&mut self, now: Duration) {
        if self.blocked.is_empty() {
            return;
        }
        for token in std::mem::take(&mut self.blocked) {
            let Some(connection) = self.connections.slab.get_mut(token) else { continue };
            let Some(wait) = connection.blocked_on.filter(|wait| wait.needs_polling()) else {
                continue;
            };
            if wait.has_finished(&self.server, &self.connections.handle, now) {
                if !connection.disconnected_while_blocked() {
                    connection.blocked_on = None;
                }
                connection.readable = true;
                self.connections.mark_ready(token);
            } else {
                self.blocked.push(token);
            }
        }
    }
}

/// Returns whether more input may be needed to complete the current request.
fn needs_more(connection: &Connection) -> bool {
    connection.decoder.min_request_length().is_none_or(|expected| connection.input.len() < expected)
}
