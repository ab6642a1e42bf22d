//! Reads and writes the RDB encoding of streams.
//!
//! ```text
//!  count │ nodes: id, listpack │ length │ last id │ first id, highest deleted id, entries added │ groups
//!                                                   └──────── only since Redis 7.0 ───────────┘
//!
//!  listpack of a node: an entry that gives its field names to others, then the entries
//!    count │ deleted │ number of names │ names … │ 0
//!    flags │ id, relative to the node's │ values …                       │ number of elements
//!    flags │ id, relative to the node's │ number of fields │ name, value │ number of elements
//!
//!  group: name │ last id │ entries read (7.0) │ pending: id, time, deliveries │ consumers │ released ids (8.8)
//!  consumer: name │ last seen │ last active (7.2) │ ids of its pending entries
//!
//!  behind the groups (8.6): duration │ maximum size │ producers │ added │ duplicates
//!  producer: name │ messages: name, id
//! ```

use super::object::{Consumer, ConsumerGroup, EntryId, PendingEntry, Stream, StreamEntries};
use super::read::kind;
use super::string::{Reader, write_length, write_string};
use crate::stream::{
    IdempotentMessage, IdempotentProducers, MAX_GROUP_NAME_LENGTH, MessageRetention, StreamId,
};

/// The version of the RDB stream encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StreamLayout {
    /// The original stream encoding, introduced in Redis 5.
    First,
    /// The Redis 7.0 encoding, which adds counters for added and read entries.
    Second,
    /// The Redis 7.2 encoding, which adds each consumer's last active time.
    Third,
    /// The Redis 8.6 encoding, which adds idempotent producers.
    Fourth,
    /// The Redis 8.8 encoding, which adds released pending entries.
    Fifth,
}

impl StreamLayout {
    /// Returns the layout for an RDB type number, or `None` if it is not a stream type.
    pub fn from_rdb_type(rdb_type: u8) -> Option<StreamLayout> {
        Some(match rdb_type {
            kind::STREAM_1 => StreamLayout::First,
            kind::STREAM_2 => StreamLayout::Second,
            kind::STREAM_3 => StreamLayout::Third,
            kind::STREAM_4 => StreamLayout::Fourth,
            kind::STREAM_5 => StreamLayout::Fifth,
            _ => return None,
        })
    }
}

/// Whether a list of pending entry IDs belongs to a consumer or holds released entries.
#[derive(Clone, Copy, PartialEq, Eq)]
enum List {
    Own,
    Released,
}

pub(super) fn read(reader: &mut Reader<'_>, layout: StreamLayout) -> Option<Stream> {
    let entries = read_nodes(reader)?;
    let (stream, length) = read_metadata(reader, layout, entries)?;
    (stream.entries.len() as u64 == length).then_some(stream)
}

pub(super) fn read_nodes(reader: &mut Reader<'_>) -> Option<StreamEntries> {
    let mut entries = StreamEntries::default();
    for _ in 0..reader.read_count()? {
        let id = node_id(&reader.read_string()?)?;
        let node = reader.read_string()?.into_owned();
        entries.add_node(id, node, |length| reader.reserve_memory(length))?;
    }
    Some(entries)
}

/// Reads the stream metadata that follows the nodes. Returns the stream and its declared entry
/// count. `entries` must contain at least the stream's first entries.
pub(super) fn read_metadata(
    reader: &mut Reader<'_>,
    layout: StreamLayout,
    entries: StreamEntries,
) -> Option<(Stream, u64)> {
    let (mut stream, length) = read_counters(reader, layout, entries)?;
    for _ in 0..reader.read_count()? {
        let group = group(reader, &stream, layout)?;
        stream.groups.push(group);
    }
    if layout >= StreamLayout::Fourth {
        stream.producers = Some(read_producers(reader)?)
            .filter(IdempotentProducers::has_non_default_state)
            .map(Box::new);
    }
    Some((stream, length))
}

/// Like [`read_metadata`], but stops before the consumer groups.
pub(super) fn read_counters(
    reader: &mut Reader<'_>,
    layout: StreamLayout,
    entries: StreamEntries,
) -> Option<(Stream, u64)> {
    let length = reader.read_length()?;
    let last_id = read_id(reader)?;
    let mut stream = Stream { entries, last_id, entries_added: length, ..Stream::default() };
    if layout >= StreamLayout::Second {
        // Discard the stored first ID, which can be derived from the first entry.
        read_id(reader)?;
        stream.max_deleted_id = read_id(reader)?;
        stream.entries_added = reader.read_length()?;
    }
    Some((stream, length))
}

fn read_producers(reader: &mut Reader<'_>) -> Option<IdempotentProducers> {
    let retention = MessageRetention::new(reader.read_length()?, reader.read_length()?)?;
    let mut producers = IdempotentProducers { retention, ..IdempotentProducers::default() };
    for _ in 0..reader.read_count()? {
        let producer = reader.read_string()?.into_owned();
        for _ in 0..reader.read_count()? {
            // Charge for the producer name each time, because every message holds a copy of it.
            reader.reserve_memory(producer.len() + size_of::<(IdempotentMessage, StreamId)>())?;
            let message = IdempotentMessage {
                producer: producer.clone(),
                name: reader.read_string()?.into_owned(),
            };
            let id = read_id(reader)?;
            producers.ids.insert(message, StreamId::new(id.millis, id.number));
        }
    }
    (producers.added, producers.duplicates) = (reader.read_length()?, reader.read_length()?);
    Some(producers)
}

fn write_producers(producers: &IdempotentProducers, out: &mut Vec<u8>) {
    write_length(out, producers.retention.seconds);
    write_length(out, producers.retention.max_size);
    // Sort each producer's messages by ID, because Redis evicts them in the order written.
    let mut all: Vec<_> =
        producers.ids.iter().map(|(it, id)| (&it.producer, id, &it.name)).collect();
    all.sort_unstable();
    let by_producer = || all.chunk_by(|one, next| one.0 == next.0);
    write_length(out, by_producer().count() as u64);
    for own in by_producer() {
        write_string(out, own[0].0);
        write_length(out, own.len() as u64);
        for (_, id, name) in own {
            write_string(out, name);
            write_id(out, EntryId::new(id.millis, id.sequence));
        }
    }
    write_length(out, producers.added);
    write_length(out, producers.duplicates);
}

/// Decodes a 16-byte big-endian stream ID.
fn node_id(bytes: &[u8]) -> Option<EntryId> {
    let (millis, number) = bytes.split_first_chunk()?;
    let number = u64::from_be_bytes(number.try_into().ok()?);
    Some(EntryId { millis: u64::from_be_bytes(*millis), number })
}

fn read_id(reader: &mut Reader<'_>) -> Option<EntryId> {
    Some(EntryId { millis: reader.read_length()?, number: reader.read_length()? })
}

fn group(reader: &mut Reader<'_>, stream: &Stream, layout: StreamLayout) -> Option<ConsumerGroup> {
    let name = reader.read_string()?.into_owned();
    let last_id = read_id(reader)?;
    let entries_read = match layout {
        StreamLayout::First => entries_up_to(stream, stream.entries.first_id(), last_id),
        _ => Some(reader.read_length()?).filter(|count| *count != u64::MAX),
    };
    let mut pending = Vec::new();
    for _ in 0..reader.read_count()? {
        let id = node_id(reader.read_bytes(16)?)?;
        let delivered_at = reader.read_u64()?;
        let deliveries = reader.read_length()?;
        reader.reserve_memory(0)?;
        pending.push((id, delivered_at, deliveries, None));
    }
    if !pending.is_sorted_by(|one, next| one.0 < next.0) {
        return None;
    }
    let mut assign = |reader: &mut Reader<'_>, consumer: usize, list: List| {
        let count = reader.read_count()?;
        for number in 0..count {
            let id = node_id(reader.read_bytes(16)?)?;
            let place = pending.binary_search_by_key(&id, |entry| entry.0).ok()?;
            // Reject an entry that is assigned to two consumers.
            if pending[place].3.replace(consumer).is_some() {
                return None;
            }
            if list == List::Released {
                pending[place].1 = number as u64;
            }
        }
        Some(count)
    };
    let group_name_length = name.len();
    let mut consumers = Vec::new();
    for number in 0..reader.read_count()? {
        let name = reader.read_string()?.into_owned();
        let seen_at = reader.read_u64()?;
        let active_at = match layout {
            StreamLayout::Third | StreamLayout::Fourth | StreamLayout::Fifth => {
                Some(reader.read_u64()?).filter(|at| *at != u64::MAX)
            }
            _ => Some(seen_at),
        };
        let count = assign(reader, number, List::Own)?;
        // A large stream stores both names with each pending entry, unless they are so long that
        // the stream remains a single record.
        let names = group_name_length + name.len();
        if names <= MAX_GROUP_NAME_LENGTH {
            reader.reserve_memory(names.saturating_mul(count + 1))?;
        }
        consumers.push(Consumer { name, seen_at, active_at });
    }
    // Entries released by `XNACK` are assigned to a consumer with an empty name, and their release
    // order is stored as the delivery time. See `stream::released`.
    if layout == StreamLayout::Fifth {
        let place = consumers.iter().position(|consumer| consumer.name.is_empty());
        if assign(reader, place.unwrap_or(consumers.len()), List::Released)? > 0 && place.is_none()
        {
            consumers.push(Consumer { name: Vec::new(), seen_at: 0, active_at: None });
        }
    }
    let pending = pending.into_iter().map(|(id, delivered_at, deliveries, consumer)| {
        // Reject a pending entry that no consumer owns.
        Some(PendingEntry { id, consumer: consumer?, delivered_at, deliveries })
    });
    let pending = pending.collect::<Option<_>>()?;
    Some(ConsumerGroup { name, last_id, entries_read, consumers, pending })
}

/// Returns the number of entries up to `id` if it can be inferred, for old streams that do not
/// store this count. Redis estimates it the same way.
pub(super) fn entries_up_to(
    stream: &Stream,
    first_id: Option<EntryId>,
    id: EntryId,
) -> Option<u64> {
    let Some(first) = first_id else { return Some(0) };
    if id == stream.last_id {
        Some(stream.entries_added)
    } else if id < first {
        Some(0)
    } else {
        (id == first).then_some(1)
    }
}

/// Writes a stream's entry nodes, without the node count that precedes them.
pub(super) fn write_nodes(entries: &StreamEntries, out: &mut Vec<u8>) {
    for (id, packed) in entries.nodes() {
        write_string(out, &id_bytes(id));
        write_length(out, packed.len() as u64);
        out.extend_from_slice(packed);
    }
}

/// Writes the stream metadata that follows the nodes. `layout` must be that of Redis 8.6 or
/// earlier.
pub(super) fn write_metadata(
    stream: &Stream,
    (length, first_id): (u64, Option<EntryId>),
    layout: StreamLayout,
    out: &mut Vec<u8>,
) {
    write_counters(stream, (length, first_id), layout, out);
    write_length(out, stream.groups.len() as u64);
    stream.groups.iter().for_each(|group| write_group(group, layout, out));
    if layout == StreamLayout::Fourth {
        write_producers(
            stream.producers.as_deref().unwrap_or(&IdempotentProducers::default()),
            out,
        );
    }
}

/// Like [`write_metadata`], but stops before the consumer groups.
pub(super) fn write_counters(
    stream: &Stream,
    (length, first_id): (u64, Option<EntryId>),
    layout: StreamLayout,
    out: &mut Vec<u8>,
) {
    write_length(out, length);
    write_id(out, stream.last_id);
    if layout > StreamLayout::First {
        write_id(out, first_id.unwrap_or_default());
        write_id(out, stream.max_deleted_id);
        write_length(out, stream.entries_added);
    }
}

pub(super) fn id_bytes(id: EntryId) -> [u8; 16] {
    (u128::from(id.millis) << 64 | u128::from(id.number)).to_be_bytes()
}

fn write_id(out: &mut Vec<u8>, id: EntryId) {
    write_length(out, id.millis);
    write_length(out, id.number);
}

pub(super) fn write_group_header(group: &ConsumerGroup, layout: StreamLayout, out: &mut Vec<u8>) {
    write_string(out, &group.name);
    write_id(out, group.last_id);
    if layout > StreamLayout::First {
        write_length(out, group.entries_read.unwrap_or(u64::MAX));
    }
}

pub(super) fn write_pending(entry: &PendingEntry, out: &mut Vec<u8>) {
    out.extend_from_slice(&id_bytes(entry.id));
    out.extend_from_slice(&entry.delivered_at.to_le_bytes());
    write_length(out, entry.deliveries);
}

/// Writes a consumer without the IDs of its pending entries.
pub(super) fn write_consumer(consumer: &Consumer, layout: StreamLayout, out: &mut Vec<u8>) {
    write_string(out, &consumer.name);
    out.extend_from_slice(&consumer.seen_at.to_le_bytes());
    if layout > StreamLayout::Second {
        out.extend_from_slice(&consumer.active_at.unwrap_or(u64::MAX).to_le_bytes());
    }
}

fn write_group(group: &ConsumerGroup, layout: StreamLayout, out: &mut Vec<u8>) {
    write_group_header(group, layout, out);
    write_length(out, group.pending.len() as u64);
    group.pending.iter().for_each(|entry| write_pending(entry, out));
    write_length(out, group.consumers.len() as u64);
    let mut by_consumer: Vec<&PendingEntry> = group.pending.iter().collect();
    by_consumer.sort_by_key(|entry| entry.consumer);
    let mut rest = by_consumer.as_slice();
    for (number, consumer) in group.consumers.iter().enumerate() {
        let (own, later) = rest.split_at(rest.partition_point(|entry| entry.consumer == number));
        rest = later;
        write_consumer(consumer, layout, out);
        write_length(out, own.len() as u64);
        own.iter().for_each(|entry| out.extend_from_slice(&id_bytes(entry.id)));
    }
}
