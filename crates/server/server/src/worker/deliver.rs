//! Delivers push messages, such as Pub/Sub messages and invalidations, to a worker's clients.
//!
//! ```text
//!  inbox ─▶ append to the output of each recipient ─▶ send at the end of the round
//! ```

use std::collections::VecDeque;
use std::sync::Arc;

use aryavarth_base::clock;
use aryavarth_connections::clients::message::PushContent;
use aryavarth_connections::clients::{Clients, PushDelivery, SubscriptionKind};
use aryavarth_connections::net::OutputBuffer;
use aryavarth_connections::notify::RecipientSearchProgress;
use aryavarth_resp::{Protocol, Reply};
use aryavarth_settings::LiveConfig;

use super::STEP;
use super::connection::{Connection, EARLY_SEND_THRESHOLD};
use super::connections::{Connections, report_output_limit_exceeded};
use super::requests::MAX_UNSENT;
use crate::dispatch::WaitCondition;

/// Number of recipients to which a short message is delivered between checks of the time limit.
/// This does not apply to large messages, which can take a millisecond per recipient.
const AT_ONCE: usize = 64;
/// Capacity that the delivery queue retains when it is empty.
const KEPT: usize = 4096;
/// Maximum size in bytes of the invalidation messages that are being held back. Above this size,
/// they are replaced by a single message that invalidates all keys.
const MAX_HELD: usize = 16 << 10;

/// Messages that the worker has received but not yet delivered to its clients.
#[derive(Default)]
pub(super) struct DeliveryQueue {
    pub queue: VecDeque<PushDelivery>,
    /// Number of recipients that have already been given the first queued message.
    recipients: usize,
    /// The progress made in finding the recipients of the first [`PushContent::Unaddressed`].
    addressing: RecipientSearchProgress,
}

impl DeliveryQueue {
    /// Appends queued messages to their recipients' output buffers. Stops after running for about
    /// [`STEP`].
    pub fn deliver(&mut self, connections: &mut Connections) {
        if self.queue.is_empty() {
            return;
        }
        let begun = clock::monotonic_now();
        while let Some(delivery) = self.queue.pop_front() {
            if let PushContent::Unaddressed(messages) = &delivery.content {
                let notifier = &connections.server.notifier;
                if let Some(next) = notifier.resolve_next_recipients(
                    messages,
                    &mut self.addressing,
                    connections.number,
                ) {
                    self.queue.push_front(delivery);
                    next.into_iter().rev().for_each(|delivery| self.queue.push_front(delivery));
                    if clock::monotonic_now().saturating_sub(begun) >= STEP {
                        return;
                    }
                    continue;
                }
                self.addressing = RecipientSearchProgress::default();
            }
            let at_once =
                if delivery.content.length() > EARLY_SEND_THRESHOLD { 1 } else { AT_ONCE };
            for portion in delivery.to[self.recipients..].chunks(at_once) {
                for client in portion {
                    if let Some(token) = connections.client_token(*client) {
                        connections.append_output(token, |server, it| {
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
                if clock::monotonic_now().saturating_sub(begun) >= STEP {
                    break;
                }
            }
            if self.recipients < delivery.to.len() {
                self.queue.push_front(delivery);
                return;
            }
            self.recipients = 0;
            connections.server.notifier.mark_delivered(&delivery);
            if clock::monotonic_now().saturating_sub(begun) >= STEP {
                return;
            }
        }
        self.queue.shrink_to(KEPT);
    }
}

/// Appends a message to a connection's output, or closes the connection if that would exceed its
/// limit.
fn deliver_to(
    clients: &Clients,
    config: &LiveConfig,
    connection: &mut Connection,
    content: &PushContent,
    receivers: usize,
) {
    let protocol = connection.session.protocol();
    if connection.session.is_state_shared() {
        let held = &mut connection.held_messages;
        held.bytes += size_of::<PushContent>() + content.length();
        held.contents.push(content.clone());
        let hard = config.hot_settings().subscriber_output_limit().hard;
        if held.bytes as u64 > if hard > 0 { hard } else { MAX_UNSENT } {
            report_output_limit_exceeded(clients, connection, "messages");
            connection.mark_for_close("output buffer limit");
        }
        return;
    }
    if !content.should_deliver_to(connection.session.push_state(), protocol) {
        return;
    }
    if let PushContent::Invalidation(keys) = content
        && connection.blocked_on == Some(WaitCondition::Job)
    {
        return connection.held_invalidations.add(keys.clone());
    }
    let hard = connection.output_limit(config.hot_settings()).hard;
    // Apply a fallback limit, because a tracking client that never reads has no configured one.
    let most = if hard > 0 { hard } else { MAX_UNSENT };
    if (connection.output.pending_bytes() + content.length()) as u64 > most {
        report_output_limit_exceeded(clients, connection, "messages");
        return connection.mark_for_close("output buffer limit");
    }
    write(content, protocol, &mut connection.output, receivers);
}

/// Messages whose delivery is postponed because the client's subscription state is in use by a
/// transaction running on another thread.
#[derive(Default)]
pub(crate) struct DeferredMessages {
    contents: Vec<PushContent>,
    pub bytes: usize,
}

pub(super) fn deliver_deferred_messages(connections: &mut Connections, token: usize) {
    for content in std::mem::take(&mut connections.slab[token].held_messages).contents {
        connections.append_output(token, |server, it| {
            deliver_to(&server.clients, &server.config, it, &content, 1)
        });
    }
}

/// Invalidations that are held until a job's reply has been written. That reply may contain a stale
/// value, which the client would cache forever if the invalidation arrived first.
#[derive(Default)]
pub(crate) struct DeferredInvalidations {
    keys: Vec<Option<Arc<[u8]>>>,
    bytes: usize,
}

impl DeferredInvalidations {
    fn add(&mut self, keys: Option<Arc<[u8]>>) {
        self.bytes += size_of_val(&keys) + keys.as_ref().map_or(0, |keys| keys.len());
        match self.bytes > MAX_HELD {
            true => self.keys = vec![None],
            false => self.keys.push(keys),
        }
    }

    pub fn flush(&mut self, protocol: Protocol, output: &mut OutputBuffer) {
        for keys in std::mem::take(self).keys {
            write(&PushContent::Invalidation(keys), protocol, output, 1);
        }
    }
}

/// Appends a push message to one client's output buffer. `receivers` is the total number of clients
/// that receive the message.
fn write(content: &PushContent, protocol: Protocol, output: &mut OutputBuffer, receivers: usize) {
    let mut reply = Reply::new(output.buffer(), protocol);
    match content {
        PushContent::Message { kind, name, rest, .. } => {
            reply.push_header(if *kind == SubscriptionKind::Pattern { 4 } else { 3 });
            match kind {
                SubscriptionKind::Channel => reply.bulk(b"message"),
                SubscriptionKind::Shard => reply.bulk(b"smessage"),
                SubscriptionKind::Pattern => {
                    reply.bulk(b"pmessage");
                    reply.bulk(name);
                }
            }
            output.append_shared(rest, receivers);
        }
        PushContent::Invalidation(keys) => {
            match protocol {
                Protocol::Three => reply.push_header(2),
                Protocol::Two => {
                    reply.array_header(3);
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
        PushContent::BrokenRedirection(client) => {
            reply.push_header(2);
            reply.bulk(b"tracking-redir-broken");
            reply.integer(client.0 as i64);
        }
        PushContent::Unaddressed(_) => {}
        PushContent::Line(line) => {
            output.buffer().push(b'+');
            output.append_shared(line, receivers);
        }
    }
}
