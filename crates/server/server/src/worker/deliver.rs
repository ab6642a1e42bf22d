//! Messages for the clients of a worker, which have not asked for them.
//!
//! ```text
//!  inbox ─▶ append to the output of each recipient ─▶ send at the end of the round
//! ```

use std::collections::VecDeque;
use std::sync::Arc;

use aryavarth_base::clock;
use aryavarth_connections::clients::message::Content;
use aryavarth_connections::clients::{Clients, Delivery, Kind};
use aryavarth_connections::net::Output;
use aryavarth_connections::notify::Addressing;
use aryavarth_resp::{Protocol, Reply};
use aryavarth_settings::LiveConfig;

use super::STEP;
use super::connection::{Connection, SENT_EARLY};
use super::connections::{Connections, note_output_limit};
use super::requests::MAX_UNSENT;
use crate::dispatch::Wait;

/// Recipients of a short message between two looks at the clock. A long one is sent at once, which
/// can take a millisecond for each.
const AT_ONCE: usize = 64;
/// Number of deliveries for which an empty queue keeps memory.
const KEPT: usize = 4096;
/// Bytes of held invalidations above which one invalidation of all keys replaces them.
const MAX_HELD: usize = 16 << 10;

/// Messages for clients that were received and not delivered yet.
#[derive(Default)]
pub(super) struct Deliveries {
    pub queue: VecDeque<Delivery>,
    /// Number of recipients that have the first of them already.
    recipients: usize,
    /// The progress with the first [`Content::Unaddressed`].
    addressing: Addressing,
}

impl Deliveries {
    /// Appends messages to the outputs of their recipients, for about a [`STEP`].
    pub fn deliver(&mut self, connections: &mut Connections) {
        if self.queue.is_empty() {
            return;
        }
        let begun = clock::monotonic();
        while let Some(delivery) = self.queue.pop_front() {
            if let Content::Unaddressed(messages) = &delivery.content {
                let notifier = &connections.server.notifier;
                if let Some(next) =
                    notifier.address(messages, &mut self.addressing, connections.number)
                {
                    self.queue.push_front(delivery);
                    next.into_iter().rev().for_each(|delivery| self.queue.push_front(delivery));
                    if clock::monotonic().saturating_sub(begun) >= STEP {
                        return;
                    }
                    continue;
                }
                self.addressing = Addressing::default();
            }
            let at_once = if delivery.content.length() > SENT_EARLY { 1 } else { AT_ONCE };
            for portion in delivery.to[self.recipients..].chunks(at_once) {
                for client in portion {
                    if let Some(token) = connections.token_of(*client) {
                        connections.append(token, |server, it| {
                            deliver_to(
                                &server.clients,
                                &server.config,
                                it,
                                &delivery.content,
                                delivery.to.len(),
                            )
                        });
                    }
                }
                self.recipients += portion.len();
                if clock::monotonic().saturating_sub(begun) >= STEP {
                    break;
                }
            }
            if self.recipients < delivery.to.len() {
                self.queue.push_front(delivery);
                return;
            }
            self.recipients = 0;
            connections.server.notifier.delivered(&delivery);
            if clock::monotonic().saturating_sub(begun) >= STEP {
                return;
            }
        }
        self.queue.shrink_to(KEPT);
    }
}

/// Appends a message to the output of a connection. Ends the connection instead if the message
/// would exceed its limit.
fn deliver_to(
    clients: &Clients,
    config: &LiveConfig,
    connection: &mut Connection,
    content: &Content,
    receivers: usize,
) {
    let protocol = connection.session.protocol();
    if connection.session.is_lent() {
        let held = &mut connection.held_messages;
        held.bytes += size_of::<Content>() + content.length();
        held.contents.push(content.clone());
        let hard = config.hot().subscriber_output_limit().hard;
        if held.bytes as u64 > if hard > 0 { hard } else { MAX_UNSENT } {
            note_output_limit(clients, connection, "messages");
            connection.end("output buffer limit");
        }
        return;
    }
    if !content.concerns(connection.session.receiver(), protocol) {
        return;
    }
    if let Content::Invalidation(keys) = content
        && connection.blocked_on == Some(Wait::Job)
    {
        return connection.held_invalidations.add(keys.clone());
    }
    let hard = connection.output_limit(config.hot()).hard;
    // No limit is set for a client that tracks keys and reads nothing.
    let most = if hard > 0 { hard } else { MAX_UNSENT };
    if (connection.output.pending() + content.length()) as u64 > most {
        note_output_limit(clients, connection, "messages");
        return connection.end("output buffer limit");
    }
    write(content, protocol, &mut connection.output, receivers);
}

/// Messages that wait while a transaction on another thread has the client's subscriptions.
#[derive(Default)]
pub(crate) struct HeldMessages {
    contents: Vec<Content>,
    pub bytes: usize,
}

pub(super) fn release_messages(connections: &mut Connections, token: usize) {
    for content in std::mem::take(&mut connections.slab[token].held_messages).contents {
        connections.append(token, |server, it| {
            deliver_to(&server.clients, &server.config, it, &content, 1)
        });
    }
}

/// Invalidations that wait for the reply of a job. That reply may have an old value, which the client
/// would cache for ever if the invalidation came first.
#[derive(Default)]
pub(crate) struct HeldInvalidations {
    keys: Vec<Option<Arc<[u8]>>>,
    bytes: usize,
}

impl HeldInvalidations {
    fn add(&mut self, keys: Option<Arc<[u8]>>) {
        self.bytes += size_of_val(&keys) + keys.as_ref().map_or(0, |keys| keys.len());
        match self.bytes > MAX_HELD {
            true => self.keys = vec![None],
            false => self.keys.push(keys),
        }
    }

    pub fn release(&mut self, protocol: Protocol, output: &mut Output) {
        for keys in std::mem::take(self).keys {
            write(&Content::Invalidation(keys), protocol, output, 1);
        }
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
        Content::Unaddressed(_) => {}
        Content::Line(line) => {
            output.buffer().push(b'+');
            output.append_shared(line, receivers);
        }
    }
}
