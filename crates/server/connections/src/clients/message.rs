//! Messages on their way to clients.

use std::sync::Arc;

use aryavarth_resp::{OwnedRequest, Protocol, Reply};

use super::{ClientId, Kind, Receiver};

/// Memory of a delivery in addition to its bytes.
const OVERHEAD: usize = 64;

/// A message for some clients of a worker.
#[derive(Clone, Debug)]
pub struct Delivery {
    pub to: Arc<[ClientId]>,
    pub content: Content,
}

#[derive(Clone, Debug)]
pub enum Content {
    /// A message for the subscribers of `name`. `rest` has its channel and its payload, encoded, which
    /// all deliveries of a publication share. Only the first one is `charged` with its memory.
    Message { kind: Kind, name: Arc<[u8]>, rest: Arc<[u8]>, charged: bool },
    /// Keys that a client must not cache any longer, as an array; `None` for all.
    Invalidation(Option<Arc<[u8]>>),
    /// The client that got the invalidations of this one has left.
    BrokenRedirection(ClientId),
    /// A line for `MONITOR`, without the `+` at its beginning.
    Line(Arc<[u8]>),
    /// Messages whose recipients the worker has to find.
    Unaddressed(Arc<Unaddressed>),
}

/// Messages that all workers get. A worker finds the recipients of one message at a time, so memory
/// does not grow with the number of subscriptions.
#[derive(Debug)]
pub struct Unaddressed {
    /// Channels, each followed by its payload.
    pub words: OwnedRequest,
    /// The number of the newest subscription that gets them.
    pub newest: u64,
    /// The part of their memory that counts for each worker.
    pub share: usize,
}

impl Delivery {
    /// Its memory in bytes.
    pub fn size(&self) -> usize {
        let bytes = match &self.content {
            Content::Message { charged: false, .. } => 0,
            Content::Unaddressed(messages) => messages.share,
            content => content.length(),
        };
        OVERHEAD + bytes
    }
}

impl Content {
    /// Its length in the output of a client, in bytes. Names and headers may come on top.
    pub fn length(&self) -> usize {
        match self {
            Content::Message { rest: bytes, .. } | Content::Line(bytes) => bytes.len(),
            Content::Invalidation(keys) => keys.as_ref().map_or(0, |keys| keys.len()),
            Content::BrokenRedirection(_) | Content::Unaddressed(_) => 0,
        }
    }

    /// Whether the client still wants it.
    pub fn concerns(&self, receiver: Option<&Receiver>, protocol: Protocol) -> bool {
        match self {
            Content::Message { kind, name, .. } => {
                receiver.is_some_and(|it| it.subscriptions.contains(*kind, name))
            }
            // With RESP2, only a client that has subscribed to the channel can read it.
            Content::Invalidation(_) => {
                protocol == Protocol::Three
                    || receiver.is_some_and(|it| !it.subscriptions.is_empty())
            }
            Content::BrokenRedirection(_) => protocol == Protocol::Three,
            Content::Unaddressed(_) => false,
            Content::Line(_) => receiver.is_some_and(|it| it.is_monitor),
        }
    }
}

/// Strings in RESP2, without the header of an array around them.
pub fn words(words: &[&[u8]]) -> Arc<[u8]> {
    let mut bytes = Vec::new();
    let mut reply = Reply::new(&mut bytes, Protocol::Two);
    words.iter().for_each(|word| reply.bulk(word));
    bytes.into()
}

/// An array of strings in RESP2.
pub fn array(words: &[&[u8]]) -> Arc<[u8]> {
    let mut bytes = Vec::new();
    let mut reply = Reply::new(&mut bytes, Protocol::Two);
    reply.array(words.len());
    words.iter().for_each(|word| reply.bulk(word));
    bytes.into()
}

/// Messages with their recipients.
#[derive(Debug, Default)]
pub struct Publication {
    /// How many clients of this node get it. A client counts once for each subscription.
    pub receivers: usize,
    /// By worker.
    pub deliveries: Vec<(usize, Vec<Delivery>)>,
    /// The request that publishes it on other nodes, or on replicas.
    pub relayed: Option<Vec<u8>>,
}

impl Publication {
    /// Its memory in bytes.
    pub fn size(&self) -> usize {
        let deliveries = self.deliveries.iter().flat_map(|(_, deliveries)| deliveries);
        let relayed = self.relayed.as_ref().map_or(0, Vec::len);
        deliveries.map(Delivery::size).sum::<usize>() + relayed
    }

    /// Adds some clients of a worker.
    pub fn add(&mut self, worker: usize, delivery: Delivery) {
        self.receivers += delivery.to.len();
        match self.deliveries.iter_mut().find(|(other, _)| *other == worker) {
            Some((_, deliveries)) => deliveries.push(delivery),
            None => self.deliveries.push((worker, vec![delivery])),
        }
    }
}
