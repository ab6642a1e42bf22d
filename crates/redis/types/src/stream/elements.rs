//! The storage layout of a large stream, which is split into elements so that each command reads
//! and writes only a few small records.
//!
//! ```text
//!  suffix of the key                     value
//!  0                                     last id, highest deleted id, number of entries …
//!  1 │ first id                          a piece of a block of entries
//!  2 │ name of a group                   the group and its generation
//!  3 │ length │ name │ generation │ id   a pending entry of a group
//!  3 │ length │ name │ generation │ 0-0 │ 1 │ consumer
//!                                        a consumer, and the number of its pending entries
//!  3 │ length │ name │ generation │ 0-0 │ 2 │ time │ id
//!                                        nothing; the time of delivery of a pending entry
//!  4 │ length │ name │ generation        nothing; these pending entries are removed
//!  5, 6, 7                               messages of idempotent producers: see `sent`
//! ```
//!
//! A block of up to 100 entries is stored in pieces of a few hundred bytes (see `block::pieces`),
//! so `XADD` writes only the stream state and the last piece.
//!
//! Each pending entry is a separate element, because `XACK` removes them in arbitrary order and
//! there can be as many of them as there are entries. Each consumer is also separate, because
//! applications often use a new consumer name for every process and never remove the old ones.
//! Consumers are keyed under the ID 0-0, which no entry can have, so they sort before their group's
//! pending entries.
//!
//! Pending entries are ordered by ID, but a consumer that claims idle entries needs the oldest
//! deliveries first. Once any consumer in a group does so, the group maintains a second element for
//! each pending entry, keyed by delivery time.
//!
//! A single batch cannot delete millions of pending entries. `XGROUP DESTROY` therefore deletes
//! only the group itself and writes a tombstone for its generation. Commands then ignore that
//! generation's consumers and pending entries, and the background thread that cleans up deleted
//! collections removes them later.

use std::borrow::Cow;
use std::collections::VecDeque;

use super::group::{self, Consumer, Group, Groups, PendingEntry};
use super::{
    Block, IdempotentProducers, MessageIndexKind, NotLoaded, StoredGroups, Stream, StreamId,
    TrackedMessage,
};
use crate::elements::{
    CollectionId, CollectionPart, ElementSink, ElementSplitStatus, MAX_ELEMENT_NAME_LENGTH,
    PREFIX_LENGTH,
};
use crate::listpack;
use crate::packing::{read_varint, write_varint, zigzag_decode, zigzag_encode};

const STATE: u8 = 0;
const BLOCK: u8 = 1;
const GROUP: u8 = 2;
const PENDING: u8 = 3;
const REMOVED: u8 = 4;

/// The tag byte that identifies a consumer record. Such records are stored in a group's pending
/// list under the unused entry ID 0-0, followed by this byte.
const CONSUMER: u8 = 1;
/// The tag byte that identifies a record of the delivery time index. Such records are stored in a
/// group's pending list. Their keys contain the otherwise unused entry ID 0-0, followed by this
/// byte.
const DELIVERY: u8 = 2;

/// Maximum combined length of a group name and a consumer name in a large stream, in bytes. The
/// limit leaves room for the generation number and entry ID that are also part of the consumer's
/// key.
pub const MAX_GROUP_NAME_LENGTH: usize =
    MAX_ELEMENT_NAME_LENGTH - size_of::<u64>() - StreamId::LENGTH;
/// Maximum name length in bytes for a consumer group whose pending entries are [indexed by delivery
/// time](Group::is_ordered). The limit is lower than for other groups because that index needs
/// longer keys.
pub const MAX_INDEXED_GROUP_NAME_LENGTH: usize =
    MAX_GROUP_NAME_LENGTH - 1 - size_of::<i64>() - StreamId::LENGTH;
/// The half-open range of key suffixes that contains all consumer groups.
pub const GROUP_KEYS: (&[u8], &[u8]) = (&[GROUP], &[PENDING]);
/// The half-open range of key suffixes under which a stream's entries are stored.
pub const PIECE_KEYS: (&[u8], &[u8]) = (&[BLOCK], &[GROUP]);
/// The half-open range of key suffixes that contains all
/// [tombstones of pending lists](ElementKey::Removed).
pub const REMOVED_LIST_KEYS: (&[u8], &[u8]) = (&[REMOVED], &[REMOVED + 1]);

/// Length in bytes of a [`piece_key`].
const PIECE_KEY_LENGTH: usize = PREFIX_LENGTH + 1 + StreamId::LENGTH;

/// Returns the full key of a stream's [metadata](ElementKey::State).
pub fn state_key(collection: CollectionId) -> [u8; PREFIX_LENGTH + 1] {
    let mut key = [STATE; PREFIX_LENGTH + 1];
    key[..PREFIX_LENGTH].copy_from_slice(&collection.prefix(CollectionPart::Stream));
    key
}

/// Returns the full key of the [block piece](ElementKey::Block) that starts at `first_id`.
pub fn piece_key(collection: CollectionId, first_id: StreamId) -> [u8; PIECE_KEY_LENGTH] {
    let mut key = [BLOCK; PIECE_KEY_LENGTH];
    key[..PREFIX_LENGTH].copy_from_slice(&collection.prefix(CollectionPart::Stream));
    key[PREFIX_LENGTH + 1..].copy_from_slice(&sortable_id_bytes(first_id));
    key
}

/// Identifies a consumer group's pending entries list within a large stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingList<'k> {
    /// The name of the group.
    pub group: &'k [u8],
    /// Distinguishes this group from earlier groups of the same name. See
    /// [`Group::generation`](super::Group::generation).
    pub generation: u64,
}

impl<'k> PendingList<'k> {
    /// Returns the half-open range of key suffixes that covers all of the group's consumers and
    /// pending entries.
    pub fn key_range(self) -> (Vec<u8>, Vec<u8>) {
        let last = ElementKey::Pending(self, StreamId::MAX);
        (ElementKey::Pending(self, StreamId::MIN).key_suffix(), last.exclusive_end_suffix())
    }

    /// Returns the half-open range of key suffixes for the pending entries with IDs in `from..=to`.
    pub fn entry_key_range(self, from: StreamId, to: StreamId) -> (Vec<u8>, Vec<u8>) {
        let from = ElementKey::Pending(self, from.max(FIRST_PENDING));
        (from.key_suffix(), ElementKey::Pending(self, to).exclusive_end_suffix())
    }

    /// Returns the half-open range of key suffixes that covers the group's consumers.
    pub fn consumer_key_range(self) -> (Vec<u8>, Vec<u8>) {
        let from = ElementKey::Consumer(self, &[]).key_suffix();
        (from, ElementKey::Delivery(self, i64::MIN, StreamId::MIN).key_suffix())
    }

    /// Returns the half-open range of key suffixes that covers the group's delivery time index.
    pub fn delivery_key_range(self) -> (Vec<u8>, Vec<u8>) {
        let from = ElementKey::Delivery(self, i64::MIN, StreamId::MIN).key_suffix();
        (from, ElementKey::Pending(self, FIRST_PENDING).key_suffix())
    }

    /// Builds a key suffix from the `kind` byte, the group's name and generation, and `rest`.
    fn suffix(self, kind: u8, rest: [&[u8]; 4]) -> Vec<u8> {
        let length = (self.group.len() as u16).to_be_bytes();
        let generation = self.generation.to_be_bytes();
        [&[kind][..], &length, self.group, &generation, rest[0], rest[1], rest[2], rest[3]].concat()
    }

    /// Decodes a group name and generation from the start of `bytes`, and also returns the
    /// remaining bytes.
    fn decode(bytes: &'k [u8]) -> Option<(PendingList<'k>, &'k [u8])> {
        let (length, rest) = bytes.split_first_chunk()?;
        let (group, rest) = rest.split_at_checked(usize::from(u16::from_be_bytes(*length)))?;
        let (generation, rest) = rest.split_first_chunk()?;
        Some((PendingList { group, generation: u64::from_be_bytes(*generation) }, rest))
    }
}

/// The lowest ID that a pending entry can have.
const FIRST_PENDING: StreamId = StreamId::new(0, 1);

/// Identifies an element of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElementKey<'k> {
    /// The ids and counters of the stream. This element always exists.
    State,
    /// A piece of an entry block, keyed by its [first ID](Block::first_id).
    Block(StreamId),
    Group(&'k [u8]),
    Pending(PendingList<'k>, StreamId),
    /// A consumer in a group, keyed by its name.
    Consumer(PendingList<'k>, &'k [u8]),
    /// An index record for a pending entry, keyed by delivery time and entry ID.
    Delivery(PendingList<'k>, i64, StreamId),
    /// A tombstone for a removed pending list whose elements may not have been cleaned up yet.
    Removed(PendingList<'k>),
    Sent(MessageIndexKind, TrackedMessage<'k>),
}

impl<'k> ElementKey<'k> {
    pub fn key_suffix(self) -> Vec<u8> {
        match self {
            ElementKey::State => vec![STATE],
            ElementKey::Block(first_id) => {
                [&[BLOCK][..], &sortable_id_bytes(first_id)[..]].concat()
            }
            ElementKey::Group(name) => [&[GROUP][..], name].concat(),
            ElementKey::Pending(list, id) => {
                list.suffix(PENDING, [&sortable_id_bytes(id), &[], &[], &[]])
            }
            ElementKey::Consumer(list, name) => {
                list.suffix(PENDING, [&sortable_id_bytes(StreamId::MIN), &[CONSUMER], name, &[]])
            }
            ElementKey::Delivery(list, time, id) => {
                let zero = sortable_id_bytes(StreamId::MIN);
                let time = (time ^ i64::MIN).to_be_bytes();
                list.suffix(PENDING, [&zero, &[DELIVERY], &time, &sortable_id_bytes(id)])
            }
            ElementKey::Removed(list) => list.suffix(REMOVED, [&[]; 4]),
            ElementKey::Sent(by, sent) => sent.key_suffix(by),
        }
    }

    /// Returns the smallest key suffix that sorts after this element, for use as an exclusive upper
    /// bound.
    pub fn exclusive_end_suffix(self) -> Vec<u8> {
        let mut suffix = self.key_suffix();
        suffix.push(0);
        suffix
    }

    /// Parses a key suffix. Returns `None` if it is not recognized, for example because a newer
    /// release wrote it.
    pub fn parse(suffix: &'k [u8]) -> Option<ElementKey<'k>> {
        let (kind, rest) = suffix.split_first()?;
        match *kind {
            STATE if rest.is_empty() => Some(ElementKey::State),
            BLOCK => Some(ElementKey::Block(parse_sortable_id(rest)?)),
            GROUP => Some(ElementKey::Group(rest)),
            PENDING => {
                let (list, rest) = PendingList::decode(rest)?;
                let (id, rest) = rest.split_first_chunk::<{ StreamId::LENGTH }>()?;
                match (parse_sortable_id(id)?, rest) {
                    (id, []) => Some(ElementKey::Pending(list, id)),
                    (StreamId::MIN, [CONSUMER, name @ ..]) => {
                        Some(ElementKey::Consumer(list, name))
                    }
                    (StreamId::MIN, [DELIVERY, rest @ ..]) => {
                        let (time, id) = rest.split_first_chunk()?;
                        let time = i64::from_be_bytes(*time) ^ i64::MIN;
                        Some(ElementKey::Delivery(list, time, parse_sortable_id(id)?))
                    }
                    _ => None,
                }
            }
            REMOVED => {
                let (list, rest) = PendingList::decode(rest)?;
                rest.is_empty().then_some(ElementKey::Removed(list))
            }
            _ => TrackedMessage::parse(suffix).map(|(by, sent)| ElementKey::Sent(by, sent)),
        }
    }
}

/// Encodes a stream ID so that byte order matches ID order.
pub(super) fn sortable_id_bytes(id: StreamId) -> [u8; 16] {
    ((u128::from(id.millis) << 64) | u128::from(id.sequence)).to_be_bytes()
}

pub(super) fn parse_sortable_id(bytes: &[u8]) -> Option<StreamId> {
    let id = u128::from_be_bytes(bytes.try_into().ok()?);
    Some(StreamId::new((id >> 64) as u64, id as u64))
}

/// The stored value of a pending entry in a large stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingElement<'p> {
    /// The name of the consumer.
    pub consumer: &'p [u8],
    pub delivered_at: i64,
    pub deliveries: i64,
}

impl<'p> PendingElement<'p> {
    fn encode(self) -> Vec<u8> {
        let mut value = Vec::with_capacity(2 * size_of::<u64>() + self.consumer.len());
        write_varint(&mut value, zigzag_encode(self.delivered_at));
        write_varint(&mut value, zigzag_encode(self.deliveries));
        value.extend_from_slice(self.consumer);
        value
    }

    /// Decodes a stored pending entry. Returns `None` if it is malformed.
    pub fn decode(mut value: &'p [u8]) -> Option<PendingElement<'p>> {
        let delivered_at = zigzag_decode(read_varint(&mut value)?);
        let deliveries = zigzag_decode(read_varint(&mut value)?);
        Some(PendingElement { consumer: value, delivered_at, deliveries })
    }
}

/// Encodes a consumer. `pending` is its total number of pending entries, and `first` is the lowest
/// ID among the pending entries that have been loaded.
fn encode_consumer(consumer: &Consumer, pending: usize, first: Option<StreamId>) -> Vec<u8> {
    let first = match (first, consumer.not_loaded) {
        (first, 0) => first.unwrap_or_default(),
        (first, _) => first.map_or(consumer.first, |first| first.min(consumer.first)),
    };
    let mut value = Vec::with_capacity(5 * size_of::<u64>());
    write_varint(&mut value, zigzag_encode(consumer.seen_at));
    write_varint(&mut value, zigzag_encode(consumer.active_at.unwrap_or(-1)));
    for number in [pending as u64, first.millis, first.sequence] {
        write_varint(&mut value, number);
    }
    value
}

/// Decodes a stored consumer. Returns `None` if it is malformed.
pub fn decode_consumer(name: &[u8], mut value: &[u8]) -> Option<Consumer> {
    Some(Consumer {
        name: name.to_vec(),
        seen_at: zigzag_decode(read_varint(&mut value)?),
        active_at: Some(zigzag_decode(read_varint(&mut value)?)).filter(|time| *time >= 0),
        not_loaded: usize::try_from(read_varint(&mut value)?).ok()?,
        first: StreamId::new(read_varint(&mut value)?, read_varint(&mut value)?),
    })
}

/// Returns whether `suffix` and `value` form a well-formed stream element.
pub fn is_valid_element(suffix: &[u8], value: &[u8]) -> bool {
    match ElementKey::parse(suffix) {
        Some(ElementKey::State) => Stream::default().read_state(value).is_some(),
        Some(ElementKey::Block(first_id)) => {
            Block::from_element(first_id, value).is_some_and(|piece| piece.validate().is_some())
        }
        Some(ElementKey::Group(_)) => {
            listpack::is_valid(value) && group::decode_group_record(value).is_some()
        }
        Some(ElementKey::Pending(..)) => PendingElement::decode(value).is_some(),
        Some(ElementKey::Consumer(_, name)) => decode_consumer(name, value).is_some(),
        Some(ElementKey::Delivery(..) | ElementKey::Removed(_)) => value.is_empty(),
        Some(ElementKey::Sent(by, sent)) => sent.with_value(by, value).is_some(),
        None => false,
    }
}

/// Returns whether this stream element may share a record with its neighbors, which is true only
/// for pending entries.
///
/// The other kinds of elements are not packed, because a typical command modifies just one element
/// of each kind it touches. Packing would make it rewrite a whole shared record for every such
/// element.
pub fn is_packable(suffix: &[u8]) -> bool {
    matches!(ElementKey::parse(suffix), Some(ElementKey::Pending(..)))
}

/// Decodes an element as a piece of an entry block. Returns `None` if it is malformed or is another
/// kind of element.
pub fn decode_block_piece<'v>(suffix: &[u8], value: &'v [u8]) -> Option<Block<'v>> {
    let ElementKey::Block(first_id) = ElementKey::parse(suffix)? else { return None };
    Block::from_element(first_id, value)
}

/// The suffix and the value of an element.
pub type LoadedElement<'s> = (Vec<u8>, Cow<'s, [u8]>);

impl Stream<'static> {
    /// Loads one element of a large stream, returning `None` if it is malformed. The
    /// [state](ElementKey::State) must be loaded first, each group before its consumers, and each
    /// consumer before its pending entries. Elements of removed groups are ignored.
    ///
    /// To avoid a copy, the bytes of a block are moved out of `value`, leaving it empty. Other
    /// values are left unchanged.
    pub fn load_element(&mut self, suffix: &[u8], value: &mut Vec<u8>) -> Option<()> {
        match ElementKey::parse(suffix)? {
            ElementKey::State => self.read_state(value)?,
            ElementKey::Block(first_id) => {
                self.insert_block_piece(Block::from_element(first_id, std::mem::take(value))?);
            }
            ElementKey::Group(name) => {
                let group = group::decode_group_record(value)?;
                self.separate_groups()?.insert(name.to_vec(), group);
            }
            ElementKey::Consumer(list, name) => {
                let Some(group) = self.group_of(list) else { return Some(()) };
                let consumer = decode_consumer(name, value)?;
                let place = group.find_consumer(name).err()?;
                group.insert_loaded_consumer(place, consumer);
            }
            ElementKey::Pending(list, id) => {
                let PendingElement { consumer, delivered_at, deliveries } =
                    PendingElement::decode(value)?;
                let Some(group) = self.group_of(list) else { return Some(()) };
                let consumer = group.find_consumer(consumer).ok()?;
                let owner = &mut group.consumers[consumer];
                owner.not_loaded = owner.not_loaded.saturating_sub(1);
                group.pending.insert(id, PendingEntry { consumer, delivered_at, deliveries });
            }
            ElementKey::Sent(MessageIndexKind::Name, sent) => {
                let sent = sent.with_value(MessageIndexKind::Name, value)?;
                if let Some(producers) = self.producers.as_mut().filter(|it| it.epoch == sent.epoch)
                {
                    producers.ids.insert(sent.message(), sent.id);
                }
            }
            ElementKey::Delivery(..) | ElementKey::Removed(_) | ElementKey::Sent(..) => {}
        }
        Some(())
    }

    /// Creates a large stream with only its [state](ElementKey::State) loaded. Returns `None` if
    /// `value` is malformed.
    pub fn from_encoded_state(value: &[u8]) -> Option<Stream<'static>> {
        let mut stream = Stream::default();
        stream.read_state(value)?;
        Some(stream)
    }

    fn separate_groups(&mut self) -> Option<&mut Groups> {
        match &mut self.groups {
            StoredGroups::Separate(groups) => Some(groups),
            StoredGroups::Packed(_) => None,
        }
    }

    /// Returns the loaded group that owns this pending list, or `None` if the group has been
    /// removed.
    fn group_of(
        &mut self,
        PendingList { group, generation }: PendingList<'_>,
    ) -> Option<&mut Group> {
        let group = self.separate_groups()?.get_mut(group)?;
        Some(group).filter(|group| group.generation == generation)
    }

    /// Returns the names of a large stream's loaded consumer groups.
    pub fn group_names(&self) -> Vec<Vec<u8>> {
        match &self.groups {
            StoredGroups::Separate(groups) => groups.keys().cloned().collect(),
            StoredGroups::Packed(_) => Vec::new(),
        }
    }

    /// Returns the named consumer group of a large stream, if it has been loaded.
    pub fn group(&self, name: &[u8]) -> Option<&Group> {
        match &self.groups {
            StoredGroups::Separate(groups) => groups.get(name),
            StoredGroups::Packed(_) => None,
        }
    }

    /// Returns the identifier of a group's pending list in a large stream, or `None` if the group
    /// is not loaded.
    pub fn pending_list<'k>(&self, group: &'k [u8]) -> Option<PendingList<'k>> {
        let generation = self.group(group)?.generation;
        Some(PendingList { group, generation })
    }

    /// Sets the [generation](super::Group::generation) of a consumer group in a large stream.
    pub fn set_group_generation(&mut self, group: &[u8], generation: u64) {
        if let Some(group) = self.separate_groups().and_then(|groups| groups.get_mut(group)) {
            group.generation = generation;
        }
    }

    /// Marks a group in a large stream as having its pending entries
    /// [indexed by delivery time](Group::is_ordered).
    pub fn enable_delivery_index(&mut self, group: &[u8]) {
        if let Some(group) = self.separate_groups().and_then(|groups| groups.get_mut(group)) {
            group.is_ordered = true;
        }
    }

    /// Returns the key suffix of the [delivery index record](ElementKey::Delivery) for a loaded
    /// pending entry. Returns `None` for other elements, or if the group has no such index.
    pub fn delivery_index_suffix(&self, suffix: &[u8], value: &[u8]) -> Option<Vec<u8>> {
        let ElementKey::Pending(list, id) = ElementKey::parse(suffix)? else { return None };
        let group = self.group(list.group).filter(|group| group.generation == list.generation)?;
        let delivered_at = PendingElement::decode(value)?.delivered_at;
        group.is_ordered.then(|| ElementKey::Delivery(list, delivered_at, id).key_suffix())
    }

    /// Returns a consumer's number of pending entries in a large stream, and a lower bound on their
    /// IDs. The count is 0 if the consumer is not loaded.
    pub fn consumer_pending_summary(&self, group: &[u8], consumer: &[u8]) -> (usize, StreamId) {
        let Some(group) = self.group(group) else { return Default::default() };
        let Ok(place) = group.find_consumer(consumer) else { return Default::default() };
        let loaded = group.first_pending_ids()[place];
        let first = group.consumers[place].first;
        (group.pending_counts()[place], loaded.map_or(first, |loaded| loaded.min(first)))
    }

    /// Records how many consumers and pending entries are stored for a group of a large stream.
    /// Must be called before the command modifies the group.
    pub fn set_group_counts(&mut self, group: &[u8], consumer_count: usize, pending_count: usize) {
        let group = self.separate_groups().and_then(|groups| groups.get_mut(group));
        if let Some(group) = group {
            group.other_pending = 0;
            group.other_pending = pending_count.saturating_sub(group.pending_count());
            group.other_consumers = consumer_count.saturating_sub(group.consumers.len());
        }
    }

    fn read_state(&mut self, value: &[u8]) -> Option<()> {
        let (last_id, rest) = StreamId::decode(value)?;
        let (max_deleted_id, rest) = StreamId::decode(rest)?;
        let (entries_added, rest) = read_u64(rest)?;
        let (entries, rest) = read_u64(rest)?;
        let (blocks, rest) = read_u64(rest)?;
        let producers =
            if rest.is_empty() { None } else { Some(IdempotentProducers::read_state(rest)?) };
        let entries = usize::try_from(entries).ok()?;
        let blocks = usize::try_from(blocks).ok()?;
        *self = Stream {
            last_id,
            max_deleted_id,
            entries_added,
            producers,
            groups: StoredGroups::Separate(Groups::new()),
            blocks: VecDeque::new(),
            not_loaded: NotLoaded { entries, blocks },
        };
        Some(())
    }

    /// Encodes the value of the stream's [state](ElementKey::State) element.
    pub fn encode_state(&self) -> Vec<u8> {
        let mut value = Vec::with_capacity(2 * StreamId::LENGTH + 3 * size_of::<u64>());
        self.last_id.encode(&mut value);
        self.max_deleted_id.encode(&mut value);
        for number in [self.entries_added, self.count() as u64, self.block_count() as u64] {
            value.extend_from_slice(&number.to_le_bytes());
        }
        self.producers.iter().for_each(|producers| producers.write_state(&mut value));
        value
    }

    /// Calls `put` with all loaded elements.
    pub(super) fn emit_elements(&self, put: &mut ElementSink<'_>) -> ElementSplitStatus {
        self.for_each_element(
            |_| true,
            |key, value| put(CollectionPart::Stream, &key.key_suffix(), &value),
        )
        .map_or(ElementSplitStatus::No, |()| ElementSplitStatus::Yes)
    }

    /// Encodes all loaded elements, leaving the values of unmodified blocks empty. Returns `None`
    /// if the stream can only be stored as a single record.
    pub fn loaded_elements(&self) -> Option<Vec<LoadedElement<'_>>> {
        // Reserve room for the state, the blocks, and a group with one consumer and pending entry.
        let mut elements = Vec::with_capacity(self.blocks.len() + 4);
        self.for_each_element(Block::is_modified, |key, value| {
            elements.push((key.key_suffix(), value))
        })?;
        Some(elements)
    }

    /// Encodes the loaded elements one at a time, because pending entries repeat the names of their
    /// group and consumer, and can together be far larger than the stream. A block's value is
    /// included only if `is_written` returns `true` for that block. Returns `None`, without calling
    /// `put`, if the stream can only be stored as a single record.
    fn for_each_element<'s>(
        &'s self,
        is_written: fn(&Block<'static>) -> bool,
        mut put: impl FnMut(ElementKey<'_>, Cow<'s, [u8]>),
    ) -> Option<()> {
        let groups = self.decoded_groups()?;
        let longest = |group: &Group| group.consumers.iter().map(|it| it.name.len()).max();
        let mut names = groups.iter().map(|(name, it)| name.len() + longest(it).unwrap_or(0));
        let messages = || self.producers.iter().flat_map(|producers| producers.tracked_messages());
        if names.any(|length| length > MAX_GROUP_NAME_LENGTH)
            || messages().any(|sent| !sent.fits_in_element_key())
        {
            return None;
        }
        put(ElementKey::State, self.encode_state().into());
        for block in &self.blocks {
            match is_written(block) {
                true => block.split(|it| put(ElementKey::Block(it.first_id), it.into_element())),
                false => put(ElementKey::Block(block.first_id), Cow::default()),
            }
        }
        for (name, group) in groups.iter() {
            put(ElementKey::Group(name), group::encode_group_record(group).into());
            let list = PendingList { group: name, generation: group.generation };
            let counts = group.pending_counts().into_iter().zip(group.first_pending_ids());
            for (consumer, (pending, first)) in group.consumers.iter().zip(counts) {
                let value = encode_consumer(consumer, pending, first);
                put(ElementKey::Consumer(list, &consumer.name), value.into());
            }
            for (id, pending) in &group.pending {
                let PendingEntry { consumer, delivered_at, deliveries } = *pending;
                let consumer = &group.consumers[consumer].name;
                let pending = PendingElement { consumer, delivered_at, deliveries };
                put(ElementKey::Pending(list, *id), pending.encode().into());
                if group.is_ordered {
                    put(ElementKey::Delivery(list, delivered_at, *id), Cow::default());
                }
            }
        }
        for sent in messages() {
            for by in MessageIndexKind::ALL {
                put(ElementKey::Sent(by, sent), sent.element_value(by).into());
            }
        }
        Some(())
    }
}

fn read_u64(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (number, rest) = bytes.split_first_chunk()?;
    Some((u64::from_le_bytes(*number), rest))
}

#[cfg(test)]
mod tests;
