//! Reads the consumer groups and idempotent producers of a large stream one element at a time.
//!
//! Entries released by `XNACK` are returned in their exported form, in which they belong to a
//! consumer with an empty name.

use std::io;

use aryavarth_resp::Command;

use super::{DumpReader, malformed};
use crate::elements::{CollectionId, CollectionPart, Element};
use crate::rdb::{self, ConsumerGroup, EntryId, FragmentBuilder};
use crate::stream::{
    ElementKey, GROUP_KEYS, IdempotentMessage, IdempotentProducers, PendingElement, PendingList,
    RELEASE_COUNTER_LIMIT, RELEASED_ENTRY_HOLDER, Stream, StreamId, TrackedMessage,
    decode_consumer, decode_group_record,
};

/// Everything that a stream stores besides its entries.
pub(crate) enum StreamState<'r> {
    Loaded(rdb::Stream),
    /// The state is too large to be held in memory.
    Stored(StreamStateReader<'r>),
}

/// Reads the state of a stream from a snapshot on demand.
pub(crate) struct StreamStateReader<'r> {
    reader: &'r DumpReader,
    id: CollectionId,
    /// The stream's IDs and counters, without entries, groups or producers.
    pub counters: rdb::Stream,
    /// The settings and counters of the producers, without their messages.
    pub producers: IdempotentProducers,
}

/// A consumer group whose consumers and pending entries have not been read.
pub(crate) struct StoredGroup {
    pub header: ConsumerGroup,
    generation: u64,
}

impl StoredGroup {
    fn list(&self) -> PendingList<'_> {
        PendingList { group: &self.header.name, generation: self.generation }
    }
}

impl<'r> StreamStateReader<'r> {
    /// Creates a reader from the value of the stream's [state](ElementKey::State) element.
    pub(super) fn new(reader: &'r DumpReader, id: CollectionId, state: &[u8]) -> Option<Self> {
        let stream = Stream::from_encoded_state(state)?;
        let counters = rdb::Stream {
            last_id: entry_id(stream.last_id),
            max_deleted_id: entry_id(stream.max_deleted_id),
            entries_added: stream.entries_added,
            ..rdb::Stream::default()
        };
        let producers = *stream.producers.unwrap_or_default();
        Some(StreamStateReader { reader, id, counters, producers })
    }

    pub fn groups(&self) -> Items<'r, StoredGroup> {
        self.decode_range((GROUP_KEYS.0.to_vec(), GROUP_KEYS.1.to_vec()), |element| {
            let ElementKey::Group(name) = ElementKey::parse(element.suffix())? else { return None };
            let group = decode_group_record(&element.value)?;
            let header =
                ConsumerGroup::empty(name.to_vec(), entry_id(group.last_id), group.entries_read);
            Some(StoredGroup { header, generation: group.generation })
        })
    }

    /// Iterates over a group's consumers in name order, with their numbers of pending entries.
    pub fn consumers(&self, group: &StoredGroup) -> io::Result<Items<'r, (rdb::Consumer, usize)>> {
        let find = |name: &[u8]| {
            let key = ElementKey::Consumer(group.list(), name);
            let range = (key.key_suffix(), key.exclusive_end_suffix());
            self.decode_range(range, consumer_of).next().transpose()
        };
        let mut nameless = find(b"")?;
        if let Some((_, released @ 1..)) = find(RELEASED_ENTRY_HOLDER)? {
            let placeholder = rdb::Consumer { name: Vec::new(), seen_at: 0, active_at: None };
            nameless.get_or_insert((placeholder, 0)).1 += released;
        }
        let all = self.decode_range(group.list().consumer_key_range(), consumer_of);
        let named = all.filter(|found| {
            !matches!(found, Ok((it, _)) if it.name.is_empty() || it.name == RELEASED_ENTRY_HOLDER)
        });
        Ok(Box::new(nameless.map(Ok).into_iter().chain(named)))
    }

    /// Iterates over a group's pending entries in ID order, with the names of their owners. The
    /// consumer index of each entry is 0.
    pub fn pending(&self, group: &StoredGroup) -> Items<'r, (Vec<u8>, rdb::PendingEntry)> {
        self.decode_range(group.list().entry_key_range(StreamId::MIN, StreamId::MAX), |element| {
            let ElementKey::Pending(_, id) = ElementKey::parse(element.suffix())? else {
                return None;
            };
            let stored = PendingElement::decode(&element.value)?;
            let (owner, delivered_at) = match stored.consumer == RELEASED_ENTRY_HOLDER {
                true => (Vec::new(), stored.delivered_at.min(RELEASE_COUNTER_LIMIT - 1)),
                false => (stored.consumer.to_vec(), stored.delivered_at),
            };
            let entry = rdb::PendingEntry {
                id: entry_id(id),
                consumer: 0,
                delivered_at: unsigned(delivered_at),
                deliveries: unsigned(stored.deliveries),
            };
            Some((owner, entry))
        })
    }

    /// Iterates over the unexpired messages, grouped by producer and then ordered by ID.
    pub fn messages(&self) -> Items<'r, (IdempotentMessage, StreamId)> {
        let now = self.reader.to_wall_clock(self.reader.now.0);
        let oldest = self.producers.retention.oldest_retained_id(now);
        let range = TrackedMessage::all_producers_key_range(self.producers.epoch);
        let all = self.decode_range(range, |element| {
            TrackedMessage::parse(element.suffix()).map(|(_, sent)| (sent.message(), sent.id))
        });
        Box::new(all.filter(move |found| !matches!(found, Ok((_, id)) if *id < oldest)))
    }

    /// Calls `emit` with the commands that add the groups and producers to the stream at `key`.
    pub(super) fn emit_fragments(
        &self,
        key: &[u8],
        emit: &mut dyn FnMut(Command) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut fragments = FragmentBuilder::new(key);
        let mut send = |complete: Option<Command>| complete.map_or(Ok(()), &mut *emit);
        for group in self.groups() {
            let group = group?;
            send(fragments.add_group(group.header.clone()))?;
            for consumer in self.consumers(&group)? {
                send(fragments.add_consumer(consumer?.0))?;
            }
            for pending in self.pending(&group) {
                let (owner, entry) = pending?;
                send(fragments.add_pending(&owner, entry))?;
            }
        }
        fragments.producers = self.producers.clone();
        for message in self.messages() {
            let (message, id) = message?;
            send(fragments.add_message(message, id))?;
        }
        send(Some(fragments.finish_fragment()))
    }

    fn decode_range<T: 'r>(
        &self,
        (from, to): (Vec<u8>, Vec<u8>),
        decode: fn(&Element) -> Option<T>,
    ) -> Items<'r, T> {
        let key = |suffix: &[u8]| self.id.element_key(CollectionPart::Stream, suffix);
        let elements = self.reader.elements(key(&from)..key(&to));
        Box::new(elements.map(move |element| decode(&element?).ok_or_else(malformed)))
    }
}

type Items<'r, T> = Box<dyn Iterator<Item = io::Result<T>> + 'r>;

fn consumer_of(element: &Element) -> Option<(rdb::Consumer, usize)> {
    let ElementKey::Consumer(_, name) = ElementKey::parse(element.suffix())? else { return None };
    let stored = decode_consumer(name, &element.value)?;
    let seen_at = unsigned(stored.seen_at);
    let active_at = stored.active_at.map(unsigned);
    Some((rdb::Consumer { name: stored.name, seen_at, active_at }, stored.not_loaded))
}

fn entry_id(id: StreamId) -> EntryId {
    EntryId::new(id.millis, id.sequence)
}

fn unsigned(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}
