//! Indexes the messages in a large stream. The stream stores three index entries for each message
//! from an [idempotent producer](super::producers).
//!
//! ```text
//!  suffix of the key                           value   finds
//!  5 │ epoch │ length │ producer │ name        id      a repetition
//!  6 │ epoch │ length │ producer │ id │ name           the oldest message of a producer
//!  7 │ epoch │ id │ length │ producer │ name           expired messages, also of silent producers
//! ```

use super::StreamId;
use super::elements::{parse_sortable_id, sortable_id_bytes};
use super::producers::IdempotentMessage;
use crate::elements::MAX_ELEMENT_NAME_LENGTH;

/// Maximum combined length of a producer name and a message name, in bytes.
pub const MAX_MESSAGE_ID_LENGTH: usize =
    MAX_ELEMENT_NAME_LENGTH - size_of::<u64>() - StreamId::LENGTH;

/// A half-open range of key suffixes.
type Suffixes = (Vec<u8>, Vec<u8>);

/// One of the three indexes in which an idempotent message is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageIndexKind {
    Name = 5,
    Producer = 6,
    Age = 7,
}

impl MessageIndexKind {
    pub const ALL: [MessageIndexKind; 3] =
        [MessageIndexKind::Name, MessageIndexKind::Producer, MessageIndexKind::Age];

    fn prefix(self, epoch: u64) -> Vec<u8> {
        [&[self as u8][..], &epoch.to_be_bytes()].concat()
    }
}

/// An idempotent producer's message, together with the ID of the entry that it created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TrackedMessage<'k> {
    pub epoch: u64,
    pub producer: &'k [u8],
    pub name: &'k [u8],
    /// The ID of the message's stream entry. The [name index](MessageIndexKind::Name) stores it in the
    /// value instead of the key.
    pub id: StreamId,
}

impl<'k> TrackedMessage<'k> {
    pub fn new(epoch: u64, message: &'k IdempotentMessage, id: StreamId) -> TrackedMessage<'k> {
        TrackedMessage { epoch, producer: &message.producer, name: &message.name, id }
    }

    pub fn message(self) -> IdempotentMessage {
        IdempotentMessage { producer: self.producer.to_vec(), name: self.name.to_vec() }
    }

    /// Returns whether the producer and message names are short enough to fit in an element key.
    pub fn fits_in_element_key(self) -> bool {
        self.producer.len() + self.name.len() <= MAX_MESSAGE_ID_LENGTH
    }

    pub fn key_suffix(self, index_kind: MessageIndexKind) -> Vec<u8> {
        let TrackedMessage { producer, name, .. } = self;
        let kind = [index_kind as u8];
        let epoch = self.epoch.to_be_bytes();
        let length = (producer.len() as u16).to_be_bytes();
        let id = sortable_id_bytes(self.id);
        match index_kind {
            MessageIndexKind::Name => [&kind[..], &epoch, &length, producer, name].concat(),
            MessageIndexKind::Producer => {
                [&kind[..], &epoch, &length, producer, &id, name].concat()
            }
            MessageIndexKind::Age => [&kind[..], &epoch, &id, &length, producer, name].concat(),
        }
    }

    pub fn element_value(self, index: MessageIndexKind) -> Vec<u8> {
        if index == MessageIndexKind::Name {
            sortable_id_bytes(self.id).to_vec()
        } else {
            Vec::new()
        }
    }

    /// Takes a message that was parsed from an element's key suffix, and fills in the part that is
    /// stored in the element's value. Returns `None` if the value is malformed.
    pub fn with_value(
        self,
        index_kind: MessageIndexKind,
        value: &[u8],
    ) -> Option<TrackedMessage<'k>> {
        match index_kind {
            MessageIndexKind::Name => {
                Some(TrackedMessage { id: parse_sortable_id(value)?, ..self })
            }
            _ => value.is_empty().then_some(self),
        }
    }

    /// Parses a key suffix from one of the message indexes. Returns `None` for any other suffix.
    pub fn parse(suffix: &'k [u8]) -> Option<(MessageIndexKind, TrackedMessage<'k>)> {
        let (kind, rest) = suffix.split_first()?;
        let by = MessageIndexKind::ALL.into_iter().find(|by| *by as u8 == *kind)?;
        let (epoch, mut rest) = rest.split_first_chunk()?;
        let mut id = StreamId::MIN;
        if by == MessageIndexKind::Age {
            id = parse_sortable_id(rest.split_off(..StreamId::LENGTH)?)?;
        }
        let (length, mut rest) = rest.split_first_chunk()?;
        let producer = rest.split_off(..usize::from(u16::from_be_bytes(*length)))?;
        if by == MessageIndexKind::Producer {
            id = parse_sortable_id(rest.split_off(..StreamId::LENGTH)?)?;
        }
        Some((by, TrackedMessage { epoch: u64::from_be_bytes(*epoch), producer, name: rest, id }))
    }

    /// Returns the key range of expired messages: those from earlier epochs and those with IDs
    /// below `oldest`.
    pub fn expired_key_range(epoch: u64, oldest: StreamId) -> Suffixes {
        (MessageIndexKind::Age.prefix(0), TrackedMessage::unexpired_key_range(epoch, oldest).0)
    }

    /// Returns the key range of unexpired messages: those in `epoch` with IDs of at least `oldest`.
    pub fn unexpired_key_range(epoch: u64, oldest: StreamId) -> Suffixes {
        from_id(MessageIndexKind::Age.prefix(epoch), oldest)
    }

    /// Returns the key range of one producer's messages with IDs of at least `oldest`.
    pub fn producer_key_range(epoch: u64, producer: &[u8], oldest: StreamId) -> Suffixes {
        from_id([MessageIndexKind::Producer.prefix(epoch), sized(producer)].concat(), oldest)
    }

    /// Returns the key range of all messages in `epoch`, grouped by producer.
    pub fn all_producers_key_range(epoch: u64) -> Suffixes {
        (
            MessageIndexKind::Producer.prefix(epoch),
            prefix_end(MessageIndexKind::Producer.prefix(epoch)),
        )
    }
}

fn sized(producer: &[u8]) -> Vec<u8> {
    [&(producer.len() as u16).to_be_bytes()[..], producer].concat()
}

fn from_id(prefix: Vec<u8>, id: StreamId) -> Suffixes {
    ([&prefix[..], &sortable_id_bytes(id)].concat(), prefix_end(prefix))
}

/// Returns the smallest key suffix that sorts after everything starting with `prefix`.
fn prefix_end(mut prefix: Vec<u8>) -> Vec<u8> {
    while let Some(last) = prefix.pop() {
        if let Some(next) = last.checked_add(1) {
            prefix.push(next);
            break;
        }
    }
    prefix
}
