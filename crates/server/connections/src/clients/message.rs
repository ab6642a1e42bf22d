//! Push messages in transit to clients: Pub/Sub messages, cache invalidations and `MONITOR` lines.

use std::sync::Arc;

use aryavarth_resp::{OwnedRequest, Protocol, Reply};

use super::{ClientId, PushState, SubscriptionKind};

/// Memory overhead of a delivery in bytes, excluding its payload.
const OVERHEAD: usize = 64;

/// A push message addressed to one or more clients of the same worker.
#[derive(Clone, Debug)]
pub struct PushDelivery {
    pub to: Arc<[ClientId]>,
    pub content: PushContent,
}

#[derive(Clone, Debug)]
pub enum PushContent {
    /// A Pub/Sub message for the subscribers of `name`.
    ///
    /// `rest` holds the encoded channel and payload. All deliveries of a message share it, so
    /// `charged` is set only on the first one to avoid counting its memory twice.
    Message { kind: SubscriptionKind, name: Arc<[u8]>, rest: Arc<[u8]>, charged: bool },
    /// An encoded array of keys that the client must drop from its cache, or `None` to invalidate
    /// all keys.
    Invalidation(Option<Arc<[u8]>>),
    /// Tells the recipient that the client to which its invalidations were redirected has
    /// disconnected.
    BrokenRedirection(ClientId),
    /// A line of `MONITOR` output, without the leading `+`.
    Line(Arc<[u8]>),
    /// Pub/Sub messages without a recipient list. The worker looks up the subscribers itself.
    Unaddressed(Arc<BroadcastMessages>),
}

/// Pub/Sub messages that are broadcast to all workers without a recipient list. Each worker
/// resolves the recipients one message at a time, so memory use does not grow with the number of
/// subscriptions.
#[derive(Debug)]
pub struct BroadcastMessages {
    /// Alternating channel names and payloads.
    pub words: OwnedRequest,
    /// Sequence number of the newest subscription that should receive these messages. Clients that
    /// subscribe later do not receive them.
    pub newest: u64,
    /// Number of bytes charged to each worker for these messages, whose memory is divided among the
    /// workers.
    pub share: usize,
}

impl PushDelivery {
    /// Returns the memory charged for this delivery, in bytes.
    pub fn size(&self) -> usize {
        let bytes = match &self.content {
            PushContent::Message { charged: false, .. } => 0,
            PushContent::Unaddressed(messages) => messages.share,
            content => content.length(),
        };
        OVERHEAD + bytes
    }
}

impl PushContent {
    /// Returns how many bytes the message adds to a client's output, excluding subscription names
    /// and headers.
    pub fn length(&self) -> usize {
        match self {
            PushContent::Message { rest: bytes, .. } | PushContent::Line(bytes) => bytes.len(),
            PushContent::Invalidation(keys) => keys.as_ref().map_or(0, |keys| keys.len()),
            PushContent::BrokenRedirection(_) | PushContent::Unaddressed(_) => 0,
        }
    }

    /// Returns whether a client with this subscription state and protocol should still receive the
    /// message.
    pub fn should_deliver_to(&self, push_state: Option<&PushState>, protocol: Protocol) -> bool {
        match self {
            PushContent::Message { kind, name, .. } => {
                push_state.is_some_and(|it| it.subscriptions.contains(*kind, name))
            }
            // RESP2 has no push type, so invalidations can only be sent to a client in subscriber
            // mode.
            PushContent::Invalidation(_) => {
                protocol == Protocol::Three
                    || push_state.is_some_and(|it| !it.subscriptions.is_empty())
            }
            PushContent::BrokenRedirection(_) => protocol == Protocol::Three,
            PushContent::Unaddressed(_) => false,
            PushContent::Line(_) => push_state.is_some_and(|it| it.is_monitor),
        }
    }
}

/// Encodes `words` as consecutive RESP2 bulk strings, without an array header.
pub fn encode_bulk_strings(words: &[&[u8]]) -> Arc<[u8]> {
    let mut bytes = Vec::new();
    let mut reply = Reply::new(&mut bytes, Protocol::Two);
    words.iter().for_each(|word| reply.bulk(word));
    bytes.into()
}

/// Encodes `words` as a RESP2 array of bulk strings.
pub fn encode_bulk_array(words: &[&[u8]]) -> Arc<[u8]> {
    let mut bytes = Vec::new();
    let mut reply = Reply::new(&mut bytes, Protocol::Two);
    reply.array_header(words.len());
    words.iter().for_each(|word| reply.bulk(word));
    bytes.into()
}

/// Published messages whose recipients have been resolved, ready to be sent to the workers.
#[derive(Debug, Default)]
pub struct Publication {
    /// Number of recipients on this node. A client is counted once per matching subscription.
    pub receivers: usize,
    /// The deliveries, grouped by worker index.
    pub deliveries: Vec<(usize, Vec<PushDelivery>)>,
    /// The encoded request that relays the publication to other nodes or to replicas.
    pub relayed: Option<Vec<u8>>,
}

impl Publication {
    /// Returns the memory used by the publication, in bytes.
    pub fn size(&self) -> usize {
        let deliveries = self.deliveries.iter().flat_map(|(_, deliveries)| deliveries);
        let relayed = self.relayed.as_ref().map_or(0, Vec::len);
        deliveries.map(PushDelivery::size).sum::<usize>() + relayed
    }

    /// Adds a delivery for clients served by `worker`.
    pub fn add(&mut self, worker: usize, delivery: PushDelivery) {
        self.receivers += delivery.to.len();
        match self.deliveries.iter_mut().find(|(other, _)| *other == worker) {
            Some((_, deliveries)) => deliveries.push(delivery),
            None => self.deliveries.push((worker, vec![delivery])),
        }
    }
}
