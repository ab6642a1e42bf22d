//! Manages a worker's connections: schedules those that are ready, sends their output, and closes
//! them.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_connections::clients::{ClientId, Clients, ConnectionEvent, ConnectionOrigin};
use aryavarth_connections::net::WorkerHandle;
use aryavarth_connections::net::socket::Socket;
use aryavarth_connections::session::key_wait::BlockedOnKeys;
use mio::Poll;
use mio::event::Event;
use slab::Slab;

use super::STEP;
use super::connection::{Connection, EARLY_SEND_THRESHOLD};
use super::deliver::deliver_deferred_messages;
use super::ready::ReadyConnections;
use super::requests::backpressure_threshold;
use crate::dispatch::WaitCondition;
use crate::proxy::watch::SavedWatches;
use crate::server::Server;

/// Maximum bytes of a large output to send in one turn, which takes about a millisecond.
const SENT_AT_ONCE: usize = 4 << 20;

pub(super) struct Connections {
    /// The index of the worker that owns these connections.
    pub number: usize,
    pub server: Arc<Server>,
    pub handle: Arc<WorkerHandle>,
    pub poll: Poll,
    pub slab: Slab<Connection>,
    pub tokens: HashMap<ClientId, usize>,
    /// The connections to serve in this event loop iteration.
    pub ready: ReadyConnections,
    /// Connections whose replies are held until their write batches commit.
    awaiting: Vec<usize>,
    /// Connections with push messages to send at the end of this event loop iteration.
    pub receivers: Vec<usize>,
    /// The deadlines of the connections that are blocked on keys, on the monotonic clock.
    pub key_deadlines: BTreeSet<(Duration, usize)>,
    /// When the shutdown began.
    pub stopping: Option<Duration>,
}

impl Connections {
    pub fn new(
        worker_index: usize,
        server: Arc<Server>,
        poll: Poll,
        handle: Arc<WorkerHandle>,
    ) -> Self {
        Connections {
            number: worker_index,
            server,
            handle,
            poll,
            slab: Slab::new(),
            tokens: HashMap::new(),
            ready: ReadyConnections::default(),
            awaiting: Vec::new(),
            receivers: Vec::new(),
            key_deadlines: BTreeSet::new(),
            stopping: None,
        }
    }

    pub fn client_token(&self, client: ClientId) -> Option<usize> {
        self.tokens.get(&client).copied()
    }

    pub fn mark_ready(&mut self, token: usize) {
        let connection = &mut self.slab[token];
        if !std::mem::replace(&mut connection.listed, true) {
            self.ready.queue(connection.scheduling_class()).push(token);
        }
    }

    /// Unblocks a connection so that it continues processing its requests.
    pub fn resume(&mut self, token: usize) {
        let connection = &mut self.slab[token];
        (connection.blocked_on, connection.readable) = (None, true);
        connection.held_invalidations.flush(connection.session.protocol(), &mut connection.output);
        self.mark_ready(token);
    }

    /// Retries a client's request after its records have been fetched from disk.
    pub fn retry_request(&mut self, client: ClientId) {
        let Some(token) = self.client_token(client) else { return };
        // Preserve the `readable` flag. The request is already buffered, so there is no need for an
        // extra socket read.
        let readable = self.slab[token].readable;
        self.resume(token);
        self.slab[token].readable = readable;
        deliver_deferred_messages(self, token);
    }

    /// Marks a connection to be closed, even if it is blocked. It is closed the next time it is
    /// served.
    pub fn mark_for_close(&mut self, token: usize, reason: &'static str) {
        self.slab[token].mark_for_close(reason);
        self.slab[token].blocked_on = None;
        self.mark_ready(token);
    }

    pub fn handle_event(&mut self, token: usize, event: &Event) {
        let Some(connection) = self.slab.get_mut(token) else { return };
        let readable = event.is_readable() || event.is_read_closed();
        connection.readable |= readable;
        connection.peer_closed |= event.is_read_closed();
        if event.is_writable() && !connection.writable {
            connection.writable = true;
        } else if !readable {
            return;
        }
        self.mark_ready(token);
    }

    /// Schedules a connection whose tunnel has become readable or writable.
    pub fn handle_tunnel_ready(&mut self, client: ClientId) {
        let Some(token) = self.client_token(client) else { return };
        let connection = &mut self.slab[token];
        if let Socket::Tunnel(tunnel) = &connection.socket {
            connection.peer_closed = tunnel.has_peer_finished();
            (connection.readable, connection.writable) = (true, true);
        }
        self.mark_ready(token);
    }

    /// Sends the replies that are ready. If the output is large, most of it is left for the next
    /// time the connection is served.
    pub fn send_replies(&mut self, token: usize, now: Duration) {
        self.send_up_to(EARLY_SEND_THRESHOLD, token, now);
    }

    /// Sends a large amount of buffered output to a client. This can take milliseconds, so the
    /// caller must check afterwards whether its time slice has run out.
    pub fn send_large_output(&mut self, token: usize) {
        self.send_up_to(SENT_AT_ONCE, token, clock::monotonic_now());
    }

    fn send_up_to(&mut self, most: usize, token: usize, now: Duration) {
        let Some(connection) = self.slab.get_mut(token) else { return };
        connection.output.release_completed_replies(
            |queue_id| self.server.data.batch_outcomes(queue_id),
            connection.session.protocol(),
        );
        connection.record_latencies(&self.server.diagnostics, &self.server.stats, self.number, now);
        while let Some(publication) = connection.output.next_publication() {
            self.server.publish(publication);
        }
        if let Some(job) =
            connection.postponed_job.take_if(|_| !connection.output.has_held_output())
        {
            self.server.jobs.submit(*job);
        }
        connection.refill_output();
        if connection.is_ready_to_send() {
            let before = connection.output.pending_bytes();
            connection.flush(most, now);
            let sent = before.saturating_sub(connection.output.pending_bytes());
            if sent > 0 {
                // A client that receives a large reply is not idle.
                connection.client().touch(now);
            }
            connection.client().record_sent(sent);
            if connection.client().is_replica() {
                self.server.stats.replication().add_sent(sent as u64);
            } else if !matches!(connection.client().origin(), ConnectionOrigin::Server(_)) {
                self.server.stats.worker(self.number).record_sent(sent as u64);
            }
            // Top up the output again, so that the next round has more to send.
            connection.refill_output();
        }
        for error in connection.output.take_batch_errors() {
            self.server.stats.worker(self.number).record_error(&error);
        }
        self.update_memory_usage(token);
        let connection = &mut self.slab[token];
        let pending = connection.output.pending_bytes();
        connection.client().report_output_size(pending);
        if connection.output.is_awaiting_commit()
            && !std::mem::replace(&mut connection.awaits, true)
        {
            self.awaiting.push(token);
            self.handle.request_completion_wakeup();
        }
        let limits = connection.output_limit(self.server.config.hot_settings());
        // Do not close the connection if that would drop the reply to a committed write. The size
        // of such a reply is checked before the commit instead.
        let overflows = limits.hard > 0 && connection.output.backlog_bytes() as u64 > limits.hard
            || connection.session.exceeded_output_limit() && pending == 0;
        if overflows && !connection.ended {
            report_output_limit_exceeded(&self.server.clients, connection, "hard limit");
            connection.mark_for_close("output buffer limit");
        }
        if matches!(connection.blocked_on, Some(WaitCondition::Output))
            && connection.output.queued_bytes()
                <= backpressure_threshold(&self.server.config, connection) / 2
        {
            self.resume(token);
        }
        if self.slab[token].has_more_to_send() {
            self.mark_ready(token);
        }
        let connection = &mut self.slab[token];
        // In a cluster, keep the socket open until its replies have been transmitted. Every
        // leadership transfer closes connections that are still in use, and closing their sockets
        // immediately could lose their last replies.
        let finished = connection.is_finished()
            && !(self.server.cluster.is_some() && connection.needs_lingering_close());
        if finished {
            SavedWatches::save_session_watch(&self.server, &mut connection.session);
            connection.socket.finish(connection.output.may_retry());
        }
        if finished || (connection.ended && connection.blocked_on != Some(WaitCondition::Job)) {
            self.close(token);
        }
    }

    /// Sends the replies whose batches have completed.
    pub fn send_completed_replies(&mut self) {
        if self.awaiting.is_empty() {
            return;
        }
        // Request a wake-up before checking, so that a batch that completes just afterwards is not
        // missed.
        self.handle.request_completion_wakeup();
        let now = clock::monotonic_now();
        for token in std::mem::take(&mut self.awaiting) {
            let Some(connection) = self.slab.get_mut(token) else { continue };
            if std::mem::replace(&mut connection.awaits, false) {
                self.send_replies(token, now);
            }
        }
    }

    /// Appends a message to a connection's output, after any pending replies.
    pub fn append_output(&mut self, token: usize, write: impl FnOnce(&Server, &mut Connection)) {
        // An earlier message may have caused the connection to be closed.
        let Some(connection) = self.slab.get_mut(token) else { return };
        if connection.ended || connection.session.is_closing() {
            return;
        }
        let start = connection.output.end_offset();
        write(&self.server, connection);
        if connection.ended {
            return self.mark_ready(token);
        }
        if connection.output.end_offset() == start {
            return;
        }
        connection.output.finish_reply(start, None);
        if connection.has_large_output() {
            self.send_large_output(token);
        } else if !std::mem::replace(&mut connection.has_messages, true) {
            self.receivers.push(token);
        }
    }

    /// Sends the messages that were queued in this iteration of the event loop. Stops after running
    /// for about [`STEP`].
    pub fn send_messages(&mut self) {
        if self.receivers.is_empty() {
            return;
        }
        let now = clock::monotonic_now();
        let mut receivers = std::mem::take(&mut self.receivers);
        let mut sent = 0;
        while sent < receivers.len() && clock::monotonic_now().saturating_sub(now) < STEP {
            let token = receivers[sent];
            sent += 1;
            let Some(connection) = self.slab.get_mut(token) else { continue };
            if std::mem::replace(&mut connection.has_messages, false) {
                self.send_replies(token, now);
            }
        }
        // Reuse the vector's allocation.
        receivers.drain(..sent);
        receivers.append(&mut self.receivers);
        self.receivers = receivers;
    }

    /// Cancels a connection's wait for keys, if it has one, and removes it from the wait queues.
    pub fn cancel_key_wait(&mut self, token: usize) -> Option<BlockedOnKeys> {
        let key_wait = self.take_key_wait(token)?;
        self.server.data.remove_waiter(key_wait.queue_id, &key_wait.waiter);
        Some(key_wait)
    }

    /// Ends a connection's wait for keys and returns the wait's state. This does not remove the
    /// connection from the wait queues, which is unnecessary once its command has been served.
    pub fn take_key_wait(&mut self, token: usize) -> Option<BlockedOnKeys> {
        let key_wait = self.slab[token].session.end_key_wait()?;
        if let Some(moment) = key_wait.waiter.until {
            self.key_deadlines.remove(&(moment, token));
        }
        Some(key_wait)
    }

    fn close(&mut self, token: usize) {
        self.slab[token].client().unblock();
        self.cancel_key_wait(token);
        let mut connection = self.slab.remove(token);
        connection.log_disconnect();
        // Marking the client as killed also cancels any job that is running for it.
        connection.client().mark_killed();
        self.tokens.remove(&connection.client().id());
        self.server.clean_up_session(&mut connection.session);
        self.server.clients.remove(connection.client().id());
        self.server.data.client_memory().update_usage(connection.counted, 0);
        // The worker's lists may still contain this connection's token.
        self.handle.connection_count().fetch_sub(1, Ordering::Relaxed);
        let client = connection.client().id();
        let is_stopping = self.server.data.shutdown_signal().is_requested();
        self.server.shutdown_clients.close_unless_waiting(client, connection.socket, is_stopping);
    }
}

/// Logs and counts a client that is disconnected because it reads its replies too slowly.
pub(super) fn report_output_limit_exceeded(clients: &Clients, connection: &Connection, why: &str) {
    let client = connection.client().id().0;
    let pending = connection.output.pending_bytes();
    tracing::warn!(client, pending, "connection closed: output buffer limit exceeded ({why})");
    clients.record_event(ConnectionEvent::OverOutputLimit);
}
