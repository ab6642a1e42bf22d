//! Handles the messages that other threads send to a worker, such as new connections, job results
//! and stop requests.

use std::sync::atomic::Ordering;

use aryavarth_base::clock;
use aryavarth_connections::clients::{ConnectionOrigin, UnblockReply};
use aryavarth_connections::net::handle::{JobCompletion, WorkerMessage};
use aryavarth_connections::net::socket::Socket;
use aryavarth_connections::stats::{PendingCommandStats, TimedRequest};
use aryavarth_keyspace::error::WRONG_LENGTH;
use aryavarth_resp::{ErrorKind, Reply, is_single_reply};

use super::deliver::deliver_deferred_messages;
use super::{STEP, Worker};
use crate::dispatch::WaitCondition;
use crate::proxy::{IncomingPeerCall, watch};

impl Worker {
    /// Handles messages from other threads for about one [`STEP`].
    pub(super) fn handle_messages(&mut self) {
        let begun = clock::monotonic_now();
        while let Some(message) = self.inbox.pop_front() {
            let connections = &mut self.connections;
            match message {
                WorkerMessage::Connection(socket, origin) => {
                    _ = connections.register_connection(None, socket, origin)
                }
                WorkerMessage::Console(socket, origin, login) => {
                    if let Some(token) = connections.register_connection(None, socket, origin) {
                        connections.slab[token].session.configure_for_console(login);
                    }
                }
                WorkerMessage::PeerRequests {
                    requests,
                    from,
                    login,
                    protocol,
                    database,
                    state,
                } => {
                    let Some(call) = IncomingPeerCall::accept(&self.server.parked_watches, state)
                    else {
                        requests.reject_with_error(watch::WATCH_LOST_REPLY);
                        continue;
                    };
                    connections.handle.connection_count().fetch_add(1, Ordering::Relaxed);
                    let socket = Socket::PeerRequests(Box::new(requests));
                    if let Some(token) =
                        connections.register_connection(None, socket, ConnectionOrigin::Node(from))
                    {
                        connections.slab[token]
                            .session
                            .configure_for_peer(login, protocol, database);
                        call.configure_session(&mut connections.slab[token].session);
                    }
                }
                WorkerMessage::Tunnel(tunnel, session) => {
                    connections.accept_tunnel(tunnel, &session)
                }
                WorkerMessage::TunnelsReady(clients) => {
                    clients.into_iter().for_each(|client| connections.handle_tunnel_ready(client));
                }
                WorkerMessage::Done(done) => self.finish_job(done),
                WorkerMessage::Fetched(clients) => {
                    clients.into_iter().for_each(|client| connections.retry_request(client));
                }
                WorkerMessage::Unblock(client, reply) => self.unblock(client, reply),
                WorkerMessage::ServeWaiters(queue_id) => self.serve_waiters(queue_id),
                WorkerMessage::Refill(client) => {
                    if let Some(token) = connections.client_token(client) {
                        connections.mark_ready(token);
                    }
                }
                WorkerMessage::Kill(client) => {
                    if let Some(token) = connections.client_token(client) {
                        connections.mark_for_close(token, "killed");
                    }
                }
                WorkerMessage::CheckLogins => {
                    connections.close_revoked_connections();
                    self.subscription_check.begin_if_needed(connections);
                }
                WorkerMessage::Deliver(deliveries) => self.deliveries.queue.extend(deliveries),
                WorkerMessage::Resume => self.acceptor.accept_on_all_listeners(connections),
                WorkerMessage::Stop => self.stop(),
            }
            if clock::monotonic_now().saturating_sub(begun) >= STEP {
                break;
            }
        }
        self.deliveries.deliver(&mut self.connections);
    }

    /// Records the statistics of a command whose job has ended, and appends its reply.
    pub(super) fn finish_job(&mut self, mut done: JobCompletion) {
        if let Some(PendingCommandStats { command, began, awaited, outcome, slow }) =
            done.unfinished
        {
            let now = clock::monotonic_now();
            let took = now.saturating_sub(began);
            let stats = self.server.stats.worker(self.number);
            stats.record_call(command, took, outcome);
            if let Some(TimedRequest { kind, read_at }) = awaited {
                stats.record_reply_latency(kind, now.saturating_sub(read_at), 1);
            }
            self.server.diagnostics.record_duration(took, || slow);
        }
        let Some(token) = self.connections.client_token(done.client) else { return };
        self.connections.take_key_wait(token);
        let connection = &mut self.connections.slab[token];
        connection.client().end_replica_wait();
        // The reply to a transaction is not validated below, because the replies to its commands
        // have already been validated individually.
        let is_transaction = connection.session.reclaim_shared_state();
        // Check the flag directly, because a job cancelled by a kill may finish before the kill
        // message arrives.
        if connection.client().flags().killed.load(Ordering::Relaxed) {
            return self.connections.mark_for_close(token, "killed");
        }
        if let Some(TimedRequest { kind, read_at }) = connection.session.end_forwarding() {
            let wait = clock::monotonic_now().saturating_sub(read_at);
            self.server.stats.worker(self.number).record_reply_latency(kind, wait, 1);
        } else if !is_transaction && !done.reply.is_empty() && !is_single_reply(&done.reply) {
            // Handle a job's malformed reply in the same way as one produced on the worker.
            // Forwarded replies need no check, because the node that produced them has validated
            // them.
            tracing::error!(
                client = done.client.0,
                "connection closed: a stored value is malformed"
            );
            connection.session.close();
            done.reply.clear();
            let protocol = connection.session.protocol();
            Reply::new(&mut done.reply, protocol).error(&WRONG_LENGTH.to_string());
        }
        if connection.blocked_on == Some(WaitCondition::Leader)
            && ErrorKind::from_reply(&done.reply) == Some(ErrorKind::OutcomeUnknown)
        {
            // Close the connection instead of sending the error. Clients that consume a job queue
            // reconnect when they lose their connection, but may exit when they receive an error
            // reply.
            connection.session.close();
            done.reply.clear();
        }
        if is_transaction && connection.session.receives_push_messages() {
            self.subscription_check.add(token);
        }
        if done.may_retry {
            connection.output.mark_retryable();
        }
        let start = connection.output.end_offset();
        let is_empty = done.reply.is_empty();
        connection.output.append(done.reply);
        if !connection.session.wants_reply() {
            connection.output.truncate(start);
            done.depends
                .into_iter()
                .for_each(|batch| connection.output.add_batch_dependency(batch));
        } else if !is_empty {
            connection.output.finish_reply(start, done.depends);
        }
        self.connections.resume(token);
        deliver_deferred_messages(&mut self.connections, token);
    }

    /// Stops accepting connections. Existing ones are closed after their last reply.
    fn stop(&mut self) {
        self.connections.stopping = Some(clock::monotonic_now());
        self.acceptor.stop(self.connections.poll.registry());
        let tokens: Vec<usize> = self.connections.slab.iter().map(|(token, _)| token).collect();
        for token in tokens {
            let client = self.connections.slab[token].client();
            if self.server.data.is_sharded() && client.unblock() {
                self.unblock(client.id(), UnblockReply::Stopping);
            }
            // Calls from other nodes close on their own once they have been answered.
            if !matches!(self.connections.slab[token].socket, Socket::PeerRequests(_)) {
                self.connections.slab[token].stop_waiting();
                self.connections.slab[token].session.close();
                self.connections.mark_ready(token);
            }
        }
    }
}
