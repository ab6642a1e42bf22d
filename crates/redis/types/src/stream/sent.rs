//! The three index elements that a large stream stores for each message of an
//! [idempotent producer](super::producers).
//!
//! ```text
//!  suffix of the key                           value   finds
//!  5 │ epoch │ length │ producer │ name        id      a repetition
//!  6 │ epoch │ length │ producer │ id │ name           the oldest message of a producer
//!  7 │ epoch │ id │ length │ producer │ name           expired messages, also of silent producers
//! ```

use super::StreamId;
use super::elements::{ordered, read_ordered};
use super::producers::Message;
use crate::elements::MAX_NAME;

/// Maximum combined length of a producer name and a message name, in bytes.
pub const LONGEST_MESSAGE: usize = MAX_NAME - size_of::<u64>() - StreamId::LENGTH;

/// A half-open range of key suffixes.
type Suffixes = (Vec<u8>, Vec<u8>);

/// One of the three indexes in which an idempotent message is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SentBy {
    Name = 5,
    Producer = 6,
    Age = 7,
}

impl SentBy {
    pub const ALL: [SentBy; 3] = [SentBy::Name, SentBy::Producer, SentBy::Age];

    fn prefix(self, epoch: u64) -> Vec<u8> {
        [&[self as u8][..], &epoch.to_be_bytes()].concat()
    }
}

/// An idempotent producer's message, together with the ID of the entry that it created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sent<'k> {
    pub epoch: u64,
    pub producer: &'k [u8],
    pub name: &'k [u8],
    /// The ID of the message's stream entry. The [name index](SentBy::Name) stores it in the value
    /// instead of the key.
    pub id: StreamId,
}

impl<'k> Sent<'k> {
    pub fn new(epoch: u64, message: &'k Message, id: StreamId) -> Sent<'k> {
        Sent { epoch, producer: &message.producer, name: &message.name, id }
    }

    pub fn message(self) -> Message {
        Message { producer: self.producer.to_vec(), name: self.name.to_vec() }
    }

    /// Returns whether the producer and message names are short enough to fit in an element key.
    pub fn fits(self) -> bool {
        self.producer.len() + self.name.len() <= LONGEST_MESSAGE
    }

    pub fn suffix(self, by: SentBy) -> Vec<u8> {
        let prefix = by.prefix(self.epoch);
        let producer = sized(self.producer);
        let id = ordered(self.id);
        match by {
            SentBy::Name => [&prefix[..], &producer, self.name].concat(),
            SentBy::Producer => [&prefix[..], &producer, &id, self.name].concat(),
            SentBy::Age => [&prefix[..], &id, &producer, self.name].concat(),
        }
    }

    pub fn value(self, by: SentBy) -> Vec<u8> {
        if by == SentBy::Name { ordered(self.id).to_vec() } else { Vec::new() }
    }

    /// Completes a message parsed from a key suffix using the element's value. Returns `None` if
    /// the value is malformed.
    pub fn with_value(self, by: SentBy, value: &[u8]) -> Option<Sent<'k>> {
        match by {
            SentBy::Name => Some(Sent { id: read_ordered(value)?, ..self }),
            _ => value.is_empty().then_some(self),
        }
    }

    /// Parses a key suffix from one of the message indexes. Returns `None` for any other suffix.
    pub fn parse(suffix: &'k [u8]) -> Option<(SentBy, Sent<'k>)> {
        let (kind, rest) = suffix.split_first()?;
        let by = SentBy::ALL.into_iter().find(|by| *by as u8 == *kind)?;
        let (epoch, mut rest) = rest.split_first_chunk()?;
        let mut id = StreamId::MIN;
        if by == SentBy::Age {
            id = read_ordered(rest.split_off(..StreamId::LENGTH)?)?;
        }
        let (length, mut rest) = rest.split_first_chunk()?;
        let producer = rest.split_off(..usize::from(u16::from_be_bytes(*length)))?;
        if by == SentBy::Producer {
            id = read_ordered(rest.split_off(..StreamId::LENGTH)?)?;
        }
        Some((by, Sent { epoch: u64::from_be_bytes(*epoch), producer, name: rest, id }))
    }

    /// Returns the key range of expired messages: those from earlier epochs and those with IDs
    /// below `oldest`.
    pub fn outdated(epoch: u64, oldest: StreamId) -> Suffixes {
        (SentBy::Age.prefix(0), Sent::current(epoch, oldest).0)
    }

    /// Returns the key range of unexpired messages: those in `epoch` with IDs of at least `oldest`.
    pub fn current(epoch: u64, oldest: StreamId) -> Suffixes {
        from_id(SentBy::Age.prefix(epoch), oldest)
    }

    /// Returns the key range of one producer's messages with IDs of at least `oldest`.
    pub fn of_producer(epoch: u64, producer: &[u8], oldest: StreamId) -> Suffixes {
        from_id([SentBy::Producer.prefix(epoch), sized(producer)].concat(), oldest)
    }

    /// Returns the key range of all messages in `epoch`, grouped by producer.
    pub fn of_all_producers(epoch: u64) -> Suffixes {
        (SentBy::Producer.prefix(epoch), behind(SentBy::Producer.prefix(epoch)))
    }
}

fn sized(producer: &[u8]) -> Vec<u8> {
    [&(producer.len() as u16).to_be_bytes()[..], producer].concat()
}

fn from_id(prefix: Vec<u8>, id: StreamId) -> Suffixes {
    ([&prefix[..], &ordered(id)].concat(), behind(prefix))
}

/// Returns the smallest key suffix that sorts after everything starting with `prefix`.
fn behind(mut prefix: Vec<u8>) -> Vec<u8> {
    while let Some(last) = prefix.pop() {
        if let Some(next) = last.checked_add(1) {
            prefix.push(next);
            break;
        }
    }
    prefix
}
