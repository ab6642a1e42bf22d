//! Messages of other threads to a worker: connections, results of jobs, and requests to stop.

use std::sync::atomic::Ordering;

use super::connection::BlockedOn;
use super::{STEP, Worker};
use crate::clients::{ClientId, Origin};
use crate::clock;
use crate::error::WRONG_LENGTH;
use crate::net::handle::{JobDone, Message};
use crate::net::socket::Socket;
use crate::resp::{Reply, is_one_reply};
use crate::session::ReplyMode;
use crate::stats::Awaited;

impl Worker {
    /// Handles messages for about a [`STEP`].
    pub(super) fn handle_messages(&mut self) {
        let begun = clock::monotonic();
        while let Some(message) = self.inbox.pop_front() {
            match message {
                Message::Connection(socket, origin) => _ = self.adopt(socket, origin),
                Message::Console(socket, origin, login) => {
                    if let Some(token) = self.adopt(socket, origin) {
                        self.connections[token].session.serve_console(login);
                    }
                }
                Message::PeerRequests { requests, from, login, protocol, database } => {
                    self.handle.connections().fetch_add(1, Ordering::Relaxed);
                    let token =
                        self.adopt(Socket::PeerRequests(Box::new(requests)), Origin::Node(from));
                    if let Some(connection) =
                        token.and_then(|token| self.connections.get_mut(token))
                    {
                        connection.session.serve_node(login, protocol, database);
                    }
                }
                Message::Tunnel(tunnel, session) => self.adopt_tunnel(tunnel, &session),
                Message::TunnelsReady(clients) => {
                    clients.into_iter().for_each(|client| self.note_tunnel(client));
                }
                Message::Done(done) => self.finish_job(done),
                Message::Unblock(client, reply) => self.unblock(client, reply),
                Message::ServeWaiters(queue_id) => self.serve_waiters(queue_id),
                Message::Refill(client) => {
                    if let Some(token) = self.token_of(client) {
                        self.list(token);
                    }
                }
                Message::Kill(client) => self.kill(client),
                Message::Deliver(deliveries) => self.deliveries.extend(deliveries),
                Message::Resume => (0..self.listeners.len()).for_each(|n| self.accept(n)),
                Message::Stop => self.stop(),
            }
            if clock::monotonic().saturating_sub(begun) >= STEP {
                break;
            }
        }
        self.deliver();
    }

    /// Serves a connection whose tunnel can be read or written.
    pub(super) fn note_tunnel(&mut self, client: ClientId) {
        let Some(token) = self.token_of(client) else { return };
        let connection = &mut self.connections[token];
        if let Socket::Tunnel(tunnel) = &connection.socket {
            connection.peer_closed = tunnel.has_peer_finished();
            (connection.readable, connection.writable) = (true, true);
        }
        self.list(token);
    }

    pub(super) fn token_of(&self, client: ClientId) -> Option<usize> {
        self.tokens.get(&client).copied()
    }

    pub(super) fn finish_job(&mut self, mut done: JobDone) {
        if let Some(unfinished) = done.unfinished {
            self.server.finish(unfinished, self.number);
        }
        let Some(token) = self.token_of(done.client) else { return };
        self.forget_key_wait(token);
        let connection = &mut self.connections[token];
        if let Some(Awaited { kind, read_at }) = connection.session.forwarded.take() {
            let wait = clock::monotonic().saturating_sub(read_at);
            self.server.stats.worker(self.number).waited(kind, wait, 1);
        } else if !done.reply.is_empty() && !is_one_reply(&done.reply) {
            // As after a command on this thread. The node that ran a forwarded one has checked it.
            tracing::error!(client = done.client.0, "closed: a stored value is malformed");
            connection.session.closing = true;
            done.reply.clear();
            let protocol = connection.session.protocol;
            Reply::new(&mut done.reply, protocol).error(&WRONG_LENGTH.to_string());
        }
        if done.may_retry {
            connection.output.note_retry();
        }
        let (start, is_empty) = (connection.output.end(), done.reply.is_empty());
        connection.output.append(done.reply);
        if connection.session.replies != ReplyMode::On {
            connection.output.truncate(start);
            done.depends.into_iter().for_each(|batch| connection.output.depends_silently(batch));
        } else if !is_empty {
            connection.output.replied(start, done.depends);
        }
        connection.blocked_on = BlockedOn::Nothing;
        connection.readable = true;
        self.list(token);
    }

    fn kill(&mut self, client: ClientId) {
        if let Some(token) = self.token_of(client) {
            self.connections[token].end("killed");
            self.connections[token].blocked_on = BlockedOn::Nothing;
            self.list(token);
        }
    }

    /// Accepts no more connections. Existing ones end after their last reply.
    fn stop(&mut self) {
        self.stopping = Some(clock::monotonic());
        for listener in &mut self.listeners {
            listener.deregister(self.poll.registry());
        }
        self.listeners.clear();
        let tokens: Vec<usize> = self.connections.iter().map(|(token, _)| token).collect();
        for token in tokens {
            // Requests of other nodes end by themselves, with an answer.
            if !matches!(self.connections[token].socket, Socket::PeerRequests(_)) {
                self.connections[token].stop_waiting();
                self.connections[token].session.closing = true;
                self.list(token);
            }
        }
    }
}
