//! Messages for the clients of a worker, which have not asked for them.
//!
//! ```text
//!  inbox ─▶ append to the output of each recipient ─▶ send at the end of the round
//! ```

use std::sync::Arc;

use super::connection::Connection;
use super::requests::MAX_UNSENT;
use super::{STEP, Worker, note_output_limit};
use crate::clients::message::Content;
use crate::clients::{Delivery, Kind};
use crate::clock;
use crate::net::Output;
use crate::resp::{Protocol, Reply};

/// Bytes of unsent messages above which a connection does not wait for the end of the round.
const SENT_EARLY: usize = 64 << 10;
/// Recipients of a short message between two looks at the clock. A long one is sent at once, which
/// can take a millisecond for each.
const AT_ONCE: usize = 64;

impl Worker {
    /// Appends messages to the outputs of their recipients, for about a [`STEP`].
    pub(super) fn deliver(&mut self) {
        if self.deliveries.is_empty() {
            return;
        }
        let begun = clock::monotonic();
        while let Some(delivery) = self.deliveries.pop_front() {
            let at_once = if delivery.content.length() > SENT_EARLY { 1 } else { AT_ONCE };
            for portion in delivery.to[self.recipients..].chunks(at_once) {
                for client in portion {
                    if let Some(token) = self.token_of(*client) {
                        self.deliver_to(token, &delivery);
                    }
                }
                self.recipients += portion.len();
                if clock::monotonic().saturating_sub(begun) >= STEP {
                    break;
                }
            }
            if self.recipients < delivery.to.len() {
                self.deliveries.push_front(delivery);
                return;
            }
            self.recipients = 0;
            self.server.notifier.delivered(&delivery);
            if clock::monotonic().saturating_sub(begun) >= STEP {
                return;
            }
        }
    }

    /// Publishes the events of keys that have expired, for about a [`STEP`].
    pub(super) fn publish_expired_keys(&mut self) {
        if self.has_expired_keys && !self.server.notifier.is_congested() {
            let begun = clock::monotonic();
            while self.has_expired_keys && clock::monotonic().saturating_sub(begun) < STEP {
                self.has_expired_keys = self.server.notifier.publish_expired();
            }
        }
    }

    /// Appends a message to the output of a connection. Ends the connection instead if the message
    /// would exceed its limit.
    fn deliver_to(&mut self, token: usize, delivery: &Delivery) {
        let server = Arc::clone(&self.server);
        self.append(token, |connection| {
            let (content, protocol) = (&delivery.content, connection.session.protocol);
            if !content.concerns(connection.session.receiver.as_deref(), protocol) {
                return;
            }
            let hard = connection.output_limit(server.config.hot()).hard;
            // No limit is set for a client that tracks keys and reads nothing.
            let most = if hard > 0 { hard } else { MAX_UNSENT };
            if (connection.output.pending() + content.length()) as u64 > most {
                note_output_limit(&server, connection, "messages");
                connection.end("output buffer limit");
                return;
            }
            write(content, protocol, &mut connection.output, delivery.to.len());
        });
    }

    /// Appends a message to the output of a connection, behind the replies that wait there.
    pub(super) fn append(&mut self, token: usize, write: impl FnOnce(&mut Connection)) {
        // An earlier message may have ended it.
        let Some(connection) = self.connections.get_mut(token) else { return };
        if connection.ended || connection.session.closing {
            return;
        }
        let start = connection.output.end();
        write(connection);
        if connection.ended {
            return self.list(token);
        }
        if connection.output.end() == start {
            return;
        }
        connection.output.replied(start, None);
        if connection.output.pending() > SENT_EARLY {
            self.send(token, clock::monotonic());
        } else if !std::mem::replace(&mut connection.has_messages, true) {
            self.receivers.push(token);
        }
    }

    /// Sends the messages of this round, for about a [`STEP`].
    pub(super) fn send_messages(&mut self) {
        if self.receivers.is_empty() {
            return;
        }
        let now = clock::monotonic();
        let mut receivers = std::mem::take(&mut self.receivers);
        let mut sent = 0;
        while sent < receivers.len() && clock::monotonic().saturating_sub(now) < STEP {
            let token = receivers[sent];
            sent += 1;
            let Some(connection) = self.connections.get_mut(token) else { continue };
            if std::mem::replace(&mut connection.has_messages, false) {
                self.send(token, now);
            }
        }
        // Reuses its memory.
        receivers.drain(..sent);
        receivers.append(&mut self.receivers);
        self.receivers = receivers;
    }
}

/// Appends a message to the output of one of `receivers` clients.
fn write(content: &Content, protocol: Protocol, output: &mut Output, receivers: usize) {
    let mut reply = Reply::new(output.buffer(), protocol);
    match content {
        Content::Message { kind, name, rest, .. } => {
            reply.push(if *kind == Kind::Pattern { 4 } else { 3 });
            match kind {
                Kind::Channel => reply.bulk(b"message"),
                Kind::Shard => reply.bulk(b"smessage"),
                Kind::Pattern => {
                    reply.bulk(b"pmessage");
                    reply.bulk(name);
                }
            }
            output.append_shared(rest, receivers);
        }
        Content::Invalidation(keys) => {
            match protocol {
                Protocol::Three => reply.push(2),
                Protocol::Two => {
                    reply.array(3);
                    reply.bulk(b"message");
                }
            }
            reply.bulk(match protocol {
                Protocol::Three => b"invalidate",
                Protocol::Two => b"__redis__:invalidate",
            });
            match keys {
                Some(keys) => output.append_shared(keys, receivers),
                None => reply.null(),
            }
        }
        Content::BrokenRedirection(client) => {
            reply.push(2);
            reply.bulk(b"tracking-redir-broken");
            reply.integer(client.0 as i64);
        }
        Content::Line(line) => {
            output.buffer().push(b'+');
            output.append_shared(line, receivers);
        }
    }
}
