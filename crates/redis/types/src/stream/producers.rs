//! Idempotent producers: a stream remembers their recent messages, and so recognizes a repetition.
//!
//! ```text
//!  settings         duration │ maximum size │ added │ duplicates                  as LEB128
//!  a small stream   16 zeros │ settings │ n │ (producer │ name │ id) …            behind its groups
//!  a large stream   settings │ epoch                                              behind its state
//! ```
//!
//! A large stream has [three elements](super::sent) for each message. A message expires by the time
//! in the id of its entry, so all nodes and replicas agree.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use xxhash_rust::xxh3::Xxh3Default;

use super::{Sent, StreamId};
use crate::packing::{read_bytes, read_length, read_number, write_number};

/// Begins the producers of a small stream. No block has the id 0-0.
const MARK: [u8; StreamId::LENGTH] = [0; StreamId::LENGTH];

/// What a producer has sent, by the names that the client has chosen.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Message {
    pub producer: Vec<u8>,
    pub name: Vec<u8>,
}

impl Message {
    /// Names a message by its fields, in any order. Redis computes the same name, so a repetition
    /// is also recognized after a move from or to it.
    pub fn of_content(producer: &[u8], fields: &[&[u8]]) -> Message {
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
        Message { producer: producer.to_vec(), name: halves.map(u64::to_le_bytes).concat() }
    }
}

/// How long a stream remembers messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    pub seconds: u64,
    /// Maximum number of messages of each producer.
    pub max_size: u64,
}

impl Retention {
    pub const SECONDS: RangeInclusive<u64> = 1..=86_400;
    pub const SIZES: RangeInclusive<u64> = 1..=10_000;

    /// `None` if a number is out of range.
    pub fn new(seconds: u64, max_size: u64) -> Option<Retention> {
        let is_valid = Self::SECONDS.contains(&seconds) && Self::SIZES.contains(&max_size);
        is_valid.then_some(Retention { seconds, max_size })
    }

    /// The messages of entries with a lower id have expired at this time of day.
    pub fn oldest(self, now: u64) -> StreamId {
        StreamId::new(now.saturating_sub(self.seconds.saturating_mul(1000)), 0)
    }
}

impl Default for Retention {
    fn default() -> Retention {
        Retention { seconds: 100, max_size: 100 }
    }
}

/// Numbers of producers and messages that have not expired.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tracked {
    pub producers: usize,
    pub messages: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Producers {
    pub retention: Retention,
    /// Number of messages that were ever added.
    pub added: u64,
    /// Number of repetitions that were ever recognized.
    pub duplicates: u64,
    /// The entry of each message; in a large stream, only of those that were loaded.
    pub ids: BTreeMap<Message, StreamId>,
    /// A part of the keys of messages in a large stream. Raising it forgets all of them at once.
    pub epoch: u64,
    /// What a large stream has in the store, if the command has counted it.
    pub stored: Option<Tracked>,
}

impl Producers {
    /// Whether there is more than statistics. Releases before Redis 8.6 cannot keep that.
    pub fn is_used(&self) -> bool {
        !self.ids.is_empty() || self.retention != Retention::default()
    }

    /// As in Redis, another retention forgets all messages.
    pub fn set_retention(&mut self, retention: Retention) {
        (self.retention, self.epoch) = (retention, self.epoch.wrapping_add(1));
        self.ids.clear();
    }

    pub fn remove_expired(&mut self, now: u64) {
        let oldest = self.retention.oldest(now);
        self.ids.retain(|_, id| *id >= oldest);
    }

    /// The loaded messages of a producer, in the order of their names.
    pub fn of<'p>(&'p self, producer: &'p [u8]) -> impl Iterator<Item = (&'p Message, StreamId)> {
        let first = Message { producer: producer.to_vec(), name: Vec::new() };
        let later = self.ids.range(first..).map(|(message, id)| (message, *id));
        later.take_while(move |(message, _)| message.producer == producer)
    }

    /// Removes the `count` oldest loaded messages of a producer.
    pub fn remove_oldest(&mut self, producer: &[u8], count: usize) {
        for _ in 0..count {
            let oldest = self.of(producer).min_by_key(|(_, id)| *id).map(|(it, _)| it.clone());
            let Some(oldest) = oldest else { return };
            self.ids.remove(&oldest);
        }
    }

    /// All loaded messages.
    pub(super) fn sent(&self) -> impl Iterator<Item = Sent<'_>> {
        self.ids.iter().map(|(message, id)| Sent::new(self.epoch, message, *id))
    }

    pub fn tracked(&self, now: u64) -> Tracked {
        self.stored.unwrap_or_else(|| {
            let live = self.ids.iter().filter(|(_, id)| **id >= self.retention.oldest(now));
            let producers: BTreeSet<_> = live.clone().map(|(it, _)| &it.producer).collect();
            Tracked { producers: producers.len(), messages: live.count() }
        })
    }

    fn write_settings(&self, into: &mut Vec<u8>) {
        let Retention { seconds, max_size } = self.retention;
        for number in [seconds, max_size, self.added, self.duplicates] {
            write_number(into, number);
        }
    }

    fn read_settings(from: &mut &[u8]) -> Option<Box<Producers>> {
        let retention = Retention::new(read_number(from)?, read_number(from)?)?;
        let added = read_number(from)?;
        let duplicates = read_number(from)?;
        Some(Box::new(Producers { retention, added, duplicates, ..Producers::default() }))
    }

    /// Appends the part of the state of a large stream.
    pub(super) fn write_state(&self, into: &mut Vec<u8>) {
        self.write_settings(into);
        write_number(into, self.epoch);
    }

    /// `None` if the bytes are malformed.
    pub(super) fn read_state(mut from: &[u8]) -> Option<Box<Producers>> {
        let mut producers = Producers::read_settings(&mut from)?;
        producers.epoch = read_number(&mut from)?;
        Some(producers)
    }

    /// The part of a small stream.
    pub(super) fn packed(&self) -> Vec<u8> {
        let mut packed = MARK.to_vec();
        self.write_settings(&mut packed);
        write_number(&mut packed, self.ids.len() as u64);
        for (message, id) in &self.ids {
            for text in [&message.producer, &message.name] {
                write_number(&mut packed, text.len() as u64);
                packed.extend_from_slice(text);
            }
            write_number(&mut packed, id.millis);
            write_number(&mut packed, id.sequence);
        }
        packed
    }

    /// Takes that part from the beginning of `from`, if it is there. `None` if it is malformed.
    pub(super) fn unpack(from: &mut &[u8]) -> Option<Option<Box<Producers>>> {
        let Some(rest) = from.strip_prefix(&MARK) else { return Some(None) };
        *from = rest;
        let mut producers = Producers::read_settings(from)?;
        for _ in 0..read_number(from)? {
            let message = Message { producer: read_text(from)?, name: read_text(from)? };
            producers.ids.insert(message, StreamId::new(read_number(from)?, read_number(from)?));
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
        let name = |fields: &[&[u8]]| Message::of_content(b"p", fields).name;
        let of_redis = 0xa8fc_dc3e_a815_764e_a287_00a5_2e01_3c5f_u128.to_le_bytes();
        assert_eq!(name(&[b"a", b"bc", b"d", b"e"]), of_redis);
        assert_eq!(name(&[b"d", b"e", b"a", b"bc"]), of_redis);
    }
}
