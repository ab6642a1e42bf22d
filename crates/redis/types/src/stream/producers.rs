//! Idempotent stream producers. A stream remembers each producer's recent messages so that it can
//! detect duplicates.
//!
//! ```text
//!  settings         duration │ maximum size │ added │ duplicates                  as LEB128
//!  a small stream   16 zeros │ settings │ n │ (producer │ name │ id) …            behind its groups
//!  a large stream   settings │ epoch                                              behind its state
//! ```
//!
//! A large stream stores [three elements](super::sent) per message. Expiration is based on the
//! timestamp in the ID of the message's entry, so all nodes and replicas agree on it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use xxhash_rust::xxh3::Xxh3Default;

use super::{StreamId, TrackedMessage};
use crate::packing::{read_bytes, read_length, read_varint, write_varint};

/// Marks the start of the producer section in a packed stream. It is unambiguous because no block
/// has the ID 0-0.
const MARK: [u8; StreamId::LENGTH] = [0; StreamId::LENGTH];

/// Identifies an idempotent message by the producer name and message name that the client chose.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IdempotentMessage {
    pub producer: Vec<u8>,
    pub name: Vec<u8>,
}

impl IdempotentMessage {
    /// Derives a message name by hashing the fields, regardless of their order. Redis computes the
    /// same name, so duplicates are still detected after migrating to or from Redis.
    pub fn from_content(producer: &[u8], fields: &[&[u8]]) -> IdempotentMessage {
        let mut sums = [0u64; 2];
        let mut bits = [0u64; 2];
        for pair in fields.chunks_exact(2) {
            let mut hasher = Xxh3Default::new();
            hasher.update(pair[0]);
            hasher.update(&(pair[0].len() as u64).to_le_bytes());
            hasher.update(pair[1]);
            let hash = hasher.digest128();
            for (place, half) in [hash as u64, (hash >> 64) as u64].into_iter().enumerate() {
                sums[place] = sums[place].wrapping_add(half);
                bits[place] ^= half;
            }
        }
        let halves = [sums[0] ^ bits[1].rotate_left(1), sums[1] ^ bits[0].rotate_left(1)];
        IdempotentMessage {
            producer: producer.to_vec(),
            name: halves.map(u64::to_le_bytes).concat(),
        }
    }
}

/// Limits on the age and number of the messages that a stream remembers for deduplication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageRetention {
    pub seconds: u64,
    /// Maximum number of messages remembered per producer.
    pub max_size: u64,
}

impl MessageRetention {
    pub const SECONDS: RangeInclusive<u64> = 1..=86_400;
    pub const SIZES: RangeInclusive<u64> = 1..=10_000;

    /// Creates retention settings. Returns `None` if either value is out of range.
    pub fn new(seconds: u64, max_size: u64) -> Option<MessageRetention> {
        let is_valid = Self::SECONDS.contains(&seconds) && Self::SIZES.contains(&max_size);
        is_valid.then_some(MessageRetention { seconds, max_size })
    }

    /// Returns the lowest entry ID within the deduplication window at the wall-clock time `now`.
    /// Producer messages with lower IDs have expired.
    pub fn oldest_retained_id(self, now: u64) -> StreamId {
        StreamId::new(now.saturating_sub(self.seconds.saturating_mul(1000)), 0)
    }
}

impl Default for MessageRetention {
    fn default() -> MessageRetention {
        MessageRetention { seconds: 100, max_size: 100 }
    }
}

/// Counts of a stream's unexpired idempotent producers and messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProducerCounts {
    pub producers: usize,
    pub messages: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IdempotentProducers {
    pub retention: MessageRetention,
    /// Number of messages that were ever added.
    pub added: u64,
    /// Total number of duplicate messages ever detected.
    pub duplicates: u64,
    /// Maps each remembered message to its entry ID. For a large stream, it contains only the
    /// loaded messages.
    pub ids: BTreeMap<IdempotentMessage, StreamId>,
    /// A counter included in a large stream's message keys. Incrementing it invalidates all
    /// remembered messages in one step.
    pub epoch: u64,
    /// The numbers of producers and messages stored for a large stream, if the command has counted
    /// them.
    pub stored: Option<ProducerCounts>,
}

impl IdempotentProducers {
    /// Returns whether there are remembered messages or non-default settings, which releases before
    /// Redis 8.6 cannot store.
    pub fn has_non_default_state(&self) -> bool {
        !self.ids.is_empty() || self.retention != MessageRetention::default()
    }

    /// Changes the retention settings and, as in Redis, forgets all remembered messages.
    pub fn set_retention(&mut self, retention: MessageRetention) {
        (self.retention, self.epoch) = (retention, self.epoch.wrapping_add(1));
        self.ids.clear();
    }

    pub fn remove_expired(&mut self, now: u64) {
        let oldest = self.retention.oldest_retained_id(now);
        self.ids.retain(|_, id| *id >= oldest);
    }

    /// Iterates over a producer's loaded messages in name order.
    pub fn producer_messages<'p>(
        &'p self,
        producer: &'p [u8],
    ) -> impl Iterator<Item = (&'p IdempotentMessage, StreamId)> {
        let first = IdempotentMessage { producer: producer.to_vec(), name: Vec::new() };
        let later = self.ids.range(first..).map(|(message, id)| (message, *id));
        later.take_while(move |(message, _)| message.producer == producer)
    }

    /// Removes the `count` oldest loaded messages of a producer.
    pub fn remove_oldest_messages(&mut self, producer: &[u8], count: usize) {
        for _ in 0..count {
            let oldest = self
                .producer_messages(producer)
                .min_by_key(|(_, id)| *id)
                .map(|(it, _)| it.clone());
            let Some(oldest) = oldest else { return };
            self.ids.remove(&oldest);
        }
    }

    /// Iterates over the loaded messages of all producers.
    pub(super) fn tracked_messages(&self) -> impl Iterator<Item = TrackedMessage<'_>> {
        self.ids.iter().map(|(message, id)| TrackedMessage::new(self.epoch, message, *id))
    }

    pub fn unexpired_counts(&self, now: u64) -> ProducerCounts {
        self.stored.unwrap_or_else(|| {
            let live =
                self.ids.iter().filter(|(_, id)| **id >= self.retention.oldest_retained_id(now));
            let producers: BTreeSet<_> = live.clone().map(|(it, _)| &it.producer).collect();
            ProducerCounts { producers: producers.len(), messages: live.count() }
        })
    }

    fn write_settings(&self, into: &mut Vec<u8>) {
        let MessageRetention { seconds, max_size } = self.retention;
        for number in [seconds, max_size, self.added, self.duplicates] {
            write_varint(into, number);
        }
    }

    fn read_settings(from: &mut &[u8]) -> Option<Box<IdempotentProducers>> {
        let retention = MessageRetention::new(read_varint(from)?, read_varint(from)?)?;
        let added = read_varint(from)?;
        let duplicates = read_varint(from)?;
        Some(Box::new(IdempotentProducers {
            retention,
            added,
            duplicates,
            ..IdempotentProducers::default()
        }))
    }

    /// Appends the producer settings and epoch to a large stream's state record.
    pub(super) fn write_state(&self, out: &mut Vec<u8>) {
        self.write_settings(out);
        write_varint(out, self.epoch);
    }

    /// Decodes the producer section of a large stream's state record. Returns `None` if it is
    /// malformed.
    pub(super) fn read_state(mut input: &[u8]) -> Option<Box<IdempotentProducers>> {
        let mut producers = IdempotentProducers::read_settings(&mut input)?;
        producers.epoch = read_varint(&mut input)?;
        Some(producers)
    }

    /// Encodes the producer section of a small, packed stream.
    pub(super) fn pack(&self) -> Vec<u8> {
        let mut packed = MARK.to_vec();
        self.write_settings(&mut packed);
        write_varint(&mut packed, self.ids.len() as u64);
        for (message, id) in &self.ids {
            for text in [&message.producer, &message.name] {
                write_varint(&mut packed, text.len() as u64);
                packed.extend_from_slice(text);
            }
            write_varint(&mut packed, id.millis);
            write_varint(&mut packed, id.sequence);
        }
        packed
    }

    /// Consumes the producer section of a packed stream from `input`. Returns `Some(None)` if there
    /// is none, and `None` if it is malformed.
    pub(super) fn unpack(input: &mut &[u8]) -> Option<Option<Box<IdempotentProducers>>> {
        let Some(rest) = input.strip_prefix(&MARK) else { return Some(None) };
        *input = rest;
        let mut producers = IdempotentProducers::read_settings(input)?;
        for _ in 0..read_varint(input)? {
            let message =
                IdempotentMessage { producer: read_text(input)?, name: read_text(input)? };
            producers.ids.insert(message, StreamId::new(read_varint(input)?, read_varint(input)?));
        }
        Some(Some(producers))
    }
}

fn read_text(from: &mut &[u8]) -> Option<Vec<u8>> {
    let length = read_length(from)?;
    read_bytes(from, length).map(<[u8]>::to_vec)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_has_the_name_that_redis_gives_it() {
        let name = |fields: &[&[u8]]| IdempotentMessage::from_content(b"p", fields).name;
        let of_redis = 0xa8fc_dc3e_a815_764e_a287_00a5_2e01_3c5f_u128.to_le_bytes();
        assert_eq!(name(&[b"a", b"bc", b"d", b"e"]), of_redis);
        assert_eq!(name(&[b"d", b"e", b"a", b"bc"]), of_redis);
    }
}
