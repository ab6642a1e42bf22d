//! The elements of a large stream.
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
//! A block of up to 100 entries is stored in pieces of some hundred bytes: see `block::pieces`.
//! `XADD` writes the state and the last piece.
//!
//! Each pending entry is an element of its own, because `XACK` removes them in any order, and there
//! can be as many as there are entries. So is each consumer, because programs often have a new name
//! for each process, and never remove the old ones. No entry has the id 0-0, so the consumers of a
//! group precede its pending entries.
//!
//! The pending entries have the order of their ids. A consumer that claims idle ones needs those
//! with the oldest delivery. From the first time on that a consumer of the group does so, each
//! pending entry has a second element, by time.
//!
//! One batch cannot remove millions of pending entries. So `XGROUP DESTROY` removes only the group,
//! and adds an element with its generation. From then on, commands ignore its consumers and pending
//! entries, and the thread that removes the elements of deleted collections also removes these.

use std::borrow::Cow;
use std::collections::VecDeque;

use super::group::{self, Consumer, Group, Groups, Pending};
use super::{Block, NotLoaded, Producers, Sent, SentBy, StoredGroups, Stream, StreamId};
use crate::elements::{CollectionId, MAX_NAME, Part, Put, Scattered};
use crate::listpack;
use crate::packing::{fold_sign, read_number, unfold_sign, write_number};

const STATE: u8 = 0;
const BLOCK: u8 = 1;
const GROUP: u8 = 2;
const PENDING: u8 = 3;
const REMOVED: u8 = 4;

/// Follows the id 0-0 in the key of a consumer.
const CONSUMER: u8 = 1;
/// Follows the id 0-0 in the key of a delivery.
const DELIVERY: u8 = 2;

/// Maximum length of the name of a group in a large stream together with that of a consumer, in
/// bytes. The keys of consumers also contain a generation and an id.
pub const LONGEST_GROUP_NAME: usize = MAX_NAME - size_of::<u64>() - StreamId::LENGTH;
/// The same for a group whose pending entries are [in order](Group::is_ordered).
pub const LONGEST_ORDERED_GROUP_NAME: usize =
    LONGEST_GROUP_NAME - 1 - size_of::<i64>() - StreamId::LENGTH;
/// The suffixes of all groups: from the first one to before the second one.
pub const GROUP_KEYS: (&[u8], &[u8]) = (&[GROUP], &[PENDING]);
/// The suffixes of all pieces of blocks, in the same way.
pub const PIECE_KEYS: (&[u8], &[u8]) = (&[BLOCK], &[GROUP]);
/// The suffixes of all [removed lists](ElementKey::Removed), in the same way.
pub const REMOVED_LIST_KEYS: (&[u8], &[u8]) = (&[REMOVED], &[REMOVED + 1]);

/// Identifies the pending entries of a group of a large stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingList<'k> {
    /// The name of the group.
    pub group: &'k [u8],
    /// See [`Group::generation`](super::Group::generation).
    pub generation: u64,
}

impl<'k> PendingList<'k> {
    /// The suffixes of its entries and consumers: from the first one to before the second one.
    pub fn keys(self) -> (Vec<u8>, Vec<u8>) {
        let last = ElementKey::Pending(self, StreamId::MAX);
        (ElementKey::Pending(self, StreamId::MIN).suffix(), last.behind())
    }

    /// The suffixes of the entries from one id to another, in the same way.
    pub fn entry_keys(self, from: StreamId, to: StreamId) -> (Vec<u8>, Vec<u8>) {
        let from = ElementKey::Pending(self, from.max(FIRST_PENDING));
        (from.suffix(), ElementKey::Pending(self, to).behind())
    }

    /// The suffixes of the consumers, in the same way.
    pub fn consumer_keys(self) -> (Vec<u8>, Vec<u8>) {
        let from = ElementKey::Consumer(self, &[]).suffix();
        (from, ElementKey::Delivery(self, i64::MIN, StreamId::MIN).suffix())
    }

    /// The suffixes of the deliveries, in the same way.
    pub fn delivery_keys(self) -> (Vec<u8>, Vec<u8>) {
        let from = ElementKey::Delivery(self, i64::MIN, StreamId::MIN).suffix();
        (from, ElementKey::Pending(self, FIRST_PENDING).suffix())
    }

    /// A suffix of this kind, in which `rest` follows the list.
    fn suffix(self, kind: u8, rest: [&[u8]; 4]) -> Vec<u8> {
        let length = (self.group.len() as u16).to_be_bytes();
        let generation = self.generation.to_be_bytes();
        [&[kind][..], &length, self.group, &generation, rest[0], rest[1], rest[2], rest[3]].concat()
    }

    /// Reads an encoded list. Also returns the bytes that follow it.
    fn decode(bytes: &'k [u8]) -> Option<(PendingList<'k>, &'k [u8])> {
        let (length, rest) = bytes.split_first_chunk()?;
        let (group, rest) = rest.split_at_checked(usize::from(u16::from_be_bytes(*length)))?;
        let (generation, rest) = rest.split_first_chunk()?;
        Some((PendingList { group, generation: u64::from_be_bytes(*generation) }, rest))
    }
}

/// The lowest id of a pending entry.
const FIRST_PENDING: StreamId = StreamId::new(0, 1);

/// Identifies an element of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElementKey<'k> {
    /// The ids and counters of the stream. This element always exists.
    State,
    /// A piece of a block, by its [first id](Block::first_id).
    Block(StreamId),
    Group(&'k [u8]),
    Pending(PendingList<'k>, StreamId),
    /// By its name.
    Consumer(PendingList<'k>, &'k [u8]),
    /// By the time at which a pending entry was delivered, and its id.
    Delivery(PendingList<'k>, i64, StreamId),
    /// A list whose entries are no longer pending, but may still be stored.
    Removed(PendingList<'k>),
    Sent(SentBy, Sent<'k>),
}

impl<'k> ElementKey<'k> {
    pub fn suffix(self) -> Vec<u8> {
        match self {
            ElementKey::State => vec![STATE],
            ElementKey::Block(first_id) => [&[BLOCK][..], &ordered(first_id)[..]].concat(),
            ElementKey::Group(name) => [&[GROUP][..], name].concat(),
            ElementKey::Pending(list, id) => list.suffix(PENDING, [&ordered(id), &[], &[], &[]]),
            ElementKey::Consumer(list, name) => {
                list.suffix(PENDING, [&ordered(StreamId::MIN), &[CONSUMER], name, &[]])
            }
            ElementKey::Delivery(list, time, id) => {
                let zero = ordered(StreamId::MIN);
                let time = (time ^ i64::MIN).to_be_bytes();
                list.suffix(PENDING, [&zero, &[DELIVERY], &time, &ordered(id)])
            }
            ElementKey::Removed(list) => list.suffix(REMOVED, [&[]; 4]),
            ElementKey::Sent(by, sent) => sent.suffix(by),
        }
    }

    /// The key of the element in a collection.
    pub fn key_in(self, collection: CollectionId) -> Vec<u8> {
        match self {
            ElementKey::State => collection.key(Part::Stream, &[STATE]),
            ElementKey::Block(first_id) => {
                let mut suffix = [BLOCK; 1 + StreamId::LENGTH];
                suffix[1..].copy_from_slice(&ordered(first_id));
                collection.key(Part::Stream, &suffix)
            }
            other => collection.key(Part::Stream, &other.suffix()),
        }
    }

    /// A suffix between this block or pending entry and the next one.
    pub fn behind(self) -> Vec<u8> {
        let mut suffix = self.suffix();
        suffix.push(0);
        suffix
    }

    /// The element with this suffix. `None` if a later release wrote it.
    pub fn parse(suffix: &'k [u8]) -> Option<ElementKey<'k>> {
        let (kind, rest) = suffix.split_first()?;
        match *kind {
            STATE if rest.is_empty() => Some(ElementKey::State),
            BLOCK => Some(ElementKey::Block(read_ordered(rest)?)),
            GROUP => Some(ElementKey::Group(rest)),
            PENDING => {
                let (list, rest) = PendingList::decode(rest)?;
                let (id, rest) = rest.split_first_chunk::<{ StreamId::LENGTH }>()?;
                match (read_ordered(id)?, rest) {
                    (id, []) => Some(ElementKey::Pending(list, id)),
                    (StreamId::MIN, [CONSUMER, name @ ..]) => {
                        Some(ElementKey::Consumer(list, name))
                    }
                    (StreamId::MIN, [DELIVERY, rest @ ..]) => {
                        let (time, id) = rest.split_first_chunk()?;
                        let time = i64::from_be_bytes(*time) ^ i64::MIN;
                        Some(ElementKey::Delivery(list, time, read_ordered(id)?))
                    }
                    _ => None,
                }
            }
            REMOVED => {
                let (list, rest) = PendingList::decode(rest)?;
                rest.is_empty().then_some(ElementKey::Removed(list))
            }
            _ => Sent::parse(suffix).map(|(by, sent)| ElementKey::Sent(by, sent)),
        }
    }
}

/// An id as bytes with the order of ids.
pub(super) fn ordered(id: StreamId) -> [u8; 16] {
    ((u128::from(id.millis) << 64) | u128::from(id.sequence)).to_be_bytes()
}

pub(super) fn read_ordered(bytes: &[u8]) -> Option<StreamId> {
    let id = u128::from_be_bytes(bytes.try_into().ok()?);
    Some(StreamId::new((id >> 64) as u64, id as u64))
}

/// The value of a pending entry.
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
        write_number(&mut value, fold_sign(self.delivered_at));
        write_number(&mut value, fold_sign(self.deliveries));
        value.extend_from_slice(self.consumer);
        value
    }

    /// `None` if the value is malformed.
    pub fn decode(mut value: &'p [u8]) -> Option<PendingElement<'p>> {
        let delivered_at = unfold_sign(read_number(&mut value)?);
        let deliveries = unfold_sign(read_number(&mut value)?);
        Some(PendingElement { consumer: value, delivered_at, deliveries })
    }
}

/// The value of a consumer, with the number of its pending entries, and the first loaded one.
fn encode_consumer(consumer: &Consumer, pending: usize, first: Option<StreamId>) -> Vec<u8> {
    let first = match (first, consumer.not_loaded) {
        (first, 0) => first.unwrap_or_default(),
        (first, _) => first.map_or(consumer.first, |first| first.min(consumer.first)),
    };
    let mut value = Vec::with_capacity(5 * size_of::<u64>());
    write_number(&mut value, fold_sign(consumer.seen_at));
    write_number(&mut value, fold_sign(consumer.active_at.unwrap_or(-1)));
    for number in [pending as u64, first.millis, first.sequence] {
        write_number(&mut value, number);
    }
    value
}

/// The consumer with this value. `None` if it is malformed.
pub(super) fn decode_consumer(name: &[u8], mut value: &[u8]) -> Option<Consumer> {
    Some(Consumer {
        name: name.to_vec(),
        seen_at: unfold_sign(read_number(&mut value)?),
        active_at: Some(unfold_sign(read_number(&mut value)?)).filter(|time| *time >= 0),
        not_loaded: usize::try_from(read_number(&mut value)?).ok()?,
        first: StreamId::new(read_number(&mut value)?, read_number(&mut value)?),
    })
}

/// Whether commands could have stored an element of a stream with this suffix and this value.
pub fn is_valid_element(suffix: &[u8], value: &[u8]) -> bool {
    match ElementKey::parse(suffix) {
        Some(ElementKey::State) => Stream::default().read_state(value).is_some(),
        Some(ElementKey::Block(first_id)) => {
            Block::of_element(first_id, value).is_some_and(|piece| piece.check().is_some())
        }
        Some(ElementKey::Group(_)) => {
            listpack::is_valid(value) && group::decode_alone(value).is_some()
        }
        Some(ElementKey::Pending(..)) => PendingElement::decode(value).is_some(),
        Some(ElementKey::Consumer(_, name)) => decode_consumer(name, value).is_some(),
        Some(ElementKey::Delivery(..) | ElementKey::Removed(_)) => value.is_empty(),
        Some(ElementKey::Sent(by, sent)) => sent.with_value(by, value).is_some(),
        None => false,
    }
}

/// Whether the element with this suffix may share a record with its neighbors. Only pending
/// entries do: a command changes several of the other kinds, and each would write a whole record.
pub fn is_packable(suffix: &[u8]) -> bool {
    matches!(ElementKey::parse(suffix), Some(ElementKey::Pending(..)))
}

/// The piece of a block that an element stores. `None` for another element, or a malformed one.
pub fn piece_of<'v>(suffix: &[u8], value: &'v [u8]) -> Option<Block<'v>> {
    let ElementKey::Block(first_id) = ElementKey::parse(suffix)? else { return None };
    Block::of_element(first_id, value)
}

/// The suffix and the value of an element.
pub type LoadedElement<'s> = (Vec<u8>, Cow<'s, [u8]>);

impl Stream<'static> {
    /// Adds an element of a large stream. The first one must be its [state](ElementKey::State), and
    /// a group precedes its consumers, and a consumer its pending entries. Those of removed groups
    /// are ignored. `None` if the element is malformed.
    ///
    /// The value of a block is moved, because a copy takes time: `value` is empty afterwards. Other
    /// values stay.
    pub fn insert(&mut self, suffix: &[u8], value: &mut Vec<u8>) -> Option<()> {
        match ElementKey::parse(suffix)? {
            ElementKey::State => self.read_state(value)?,
            ElementKey::Block(first_id) => {
                self.insert_piece(Block::of_element(first_id, std::mem::take(value))?);
            }
            ElementKey::Group(name) => {
                let group = group::decode_alone(value)?;
                self.separate_groups()?.insert(name.to_vec(), group);
            }
            ElementKey::Consumer(list, name) => {
                let Some(group) = self.group_of(list) else { return Some(()) };
                let consumer = decode_consumer(name, value)?;
                let place = group.find(name).err()?;
                group.enter(place, consumer);
            }
            ElementKey::Pending(list, id) => {
                let PendingElement { consumer, delivered_at, deliveries } =
                    PendingElement::decode(value)?;
                let Some(group) = self.group_of(list) else { return Some(()) };
                let consumer = group.find(consumer).ok()?;
                let owner = &mut group.consumers[consumer];
                owner.not_loaded = owner.not_loaded.saturating_sub(1);
                group.pending.insert(id, Pending { consumer, delivered_at, deliveries });
            }
            ElementKey::Sent(SentBy::Name, sent) => {
                let sent = sent.with_value(SentBy::Name, value)?;
                if let Some(producers) = self.producers.as_mut().filter(|it| it.epoch == sent.epoch)
                {
                    producers.ids.insert(sent.message(), sent.id);
                }
            }
            ElementKey::Delivery(..) | ElementKey::Removed(_) | ElementKey::Sent(..) => {}
        }
        Some(())
    }

    /// A large stream of which only the [state](ElementKey::State) is loaded. `None` if the value is
    /// malformed.
    pub fn of_state(value: &[u8]) -> Option<Stream<'static>> {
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

    /// The group with these pending entries, unless it was removed.
    fn group_of(
        &mut self,
        PendingList { group, generation }: PendingList<'_>,
    ) -> Option<&mut Group> {
        let group = self.separate_groups()?.get_mut(group)?;
        Some(group).filter(|group| group.generation == generation)
    }

    /// The names of the groups of a large stream that were added.
    pub fn group_names(&self) -> Vec<Vec<u8>> {
        match &self.groups {
            StoredGroups::Separate(groups) => groups.keys().cloned().collect(),
            StoredGroups::Packed(_) => Vec::new(),
        }
    }

    /// A group of a large stream, if it was added.
    pub fn group(&self, name: &[u8]) -> Option<&Group> {
        match &self.groups {
            StoredGroups::Separate(groups) => groups.get(name),
            StoredGroups::Packed(_) => None,
        }
    }

    /// The pending entries of a group of a large stream. `None` if the group was not added.
    pub fn pending_list<'k>(&self, group: &'k [u8]) -> Option<PendingList<'k>> {
        let generation = self.group(group)?.generation;
        Some(PendingList { group, generation })
    }

    /// Gives a group of a large stream another [generation](super::Group::generation).
    pub fn set_generation(&mut self, group: &[u8], generation: u64) {
        if let Some(group) = self.separate_groups().and_then(|groups| groups.get_mut(group)) {
            group.generation = generation;
        }
    }

    /// Notes that a group of a large stream has its pending entries [in order](Group::is_ordered).
    pub fn set_ordered(&mut self, group: &[u8]) {
        if let Some(group) = self.separate_groups().and_then(|groups| groups.get_mut(group)) {
            group.is_ordered = true;
        }
    }

    /// The suffix of the [delivery](ElementKey::Delivery) of a pending entry that was added. `None`
    /// if its group has no deliveries, or for another element.
    pub fn delivery_of(&self, suffix: &[u8], value: &[u8]) -> Option<Vec<u8>> {
        let ElementKey::Pending(list, id) = ElementKey::parse(suffix)? else { return None };
        let group = self.group(list.group).filter(|group| group.generation == list.generation)?;
        let delivered_at = PendingElement::decode(value)?.delivered_at;
        group.is_ordered.then(|| ElementKey::Delivery(list, delivered_at, id).suffix())
    }

    /// Number of pending entries of a consumer of a large stream, and an id that none of them
    /// precedes. 0 if the consumer was not added.
    pub fn pending_of(&self, group: &[u8], consumer: &[u8]) -> (usize, StreamId) {
        let Some(group) = self.group(group) else { return Default::default() };
        let Ok(place) = group.find(consumer) else { return Default::default() };
        let loaded = group.first_pending()[place];
        let first = group.consumers[place].first;
        (group.pending_counts()[place], loaded.map_or(first, |loaded| loaded.min(first)))
    }

    /// Notes how many consumers and pending entries a group of a large stream has in the store.
    /// Called before the command changes the group.
    pub fn set_totals(&mut self, group: &[u8], consumers: usize, pending: usize) {
        let group = self.separate_groups().and_then(|groups| groups.get_mut(group));
        if let Some(group) = group {
            group.other_pending = 0;
            group.other_pending = pending.saturating_sub(group.pending_count());
            group.other_consumers = consumers.saturating_sub(group.consumers.len());
        }
    }

    fn read_state(&mut self, value: &[u8]) -> Option<()> {
        let (last_id, rest) = StreamId::decode(value)?;
        let (max_deleted_id, rest) = StreamId::decode(rest)?;
        let (entries_added, rest) = read_u64(rest)?;
        let (entries, rest) = read_u64(rest)?;
        let (blocks, rest) = read_u64(rest)?;
        let producers = if rest.is_empty() { None } else { Some(Producers::read_state(rest)?) };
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

    /// The value of its [state](ElementKey::State).
    pub fn state(&self) -> Vec<u8> {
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
    pub(super) fn scatter_elements(&self, put: &mut Put<'_>) -> Scattered {
        let Some(elements) = self.elements_with(|_| true) else { return Scattered::No };
        elements.iter().for_each(|(suffix, value)| put(Part::Stream, suffix, value));
        Scattered::Yes
    }

    /// All loaded elements. Blocks that have not changed since they were read have no value. `None`
    /// if the stream must be one record.
    pub fn loaded_elements(&self) -> Option<Vec<LoadedElement<'_>>> {
        self.elements_with(Block::is_changed)
    }

    /// All loaded elements. Only the blocks for which `is_written` is true have values.
    fn elements_with<'s>(
        &'s self,
        is_written: fn(&Block<'static>) -> bool,
    ) -> Option<Vec<LoadedElement<'s>>> {
        let groups = self.decoded_groups()?;
        let longest = |group: &Group| group.consumers.iter().map(|it| it.name.len()).max();
        let mut names = groups.iter().map(|(name, it)| name.len() + longest(it).unwrap_or(0));
        if names.any(|length| length > LONGEST_GROUP_NAME) {
            return None;
        }
        let mut elements = Vec::with_capacity(1 + self.blocks.len() + 3 * groups.len());
        let mut put =
            |key: ElementKey<'_>, value: Cow<'s, [u8]>| elements.push((key.suffix(), value));
        put(ElementKey::State, self.state().into());
        for block in &self.blocks {
            match is_written(block) {
                true => block.split(|it| put(ElementKey::Block(it.first_id), it.into_element())),
                false => put(ElementKey::Block(block.first_id), Cow::default()),
            }
        }
        for (name, group) in groups.iter() {
            put(ElementKey::Group(name), group::encode_alone(group).into());
            let list = PendingList { group: name, generation: group.generation };
            let counts = group.pending_counts().into_iter().zip(group.first_pending());
            for (consumer, (pending, first)) in group.consumers.iter().zip(counts) {
                let value = encode_consumer(consumer, pending, first);
                put(ElementKey::Consumer(list, &consumer.name), value.into());
            }
            for (id, pending) in &group.pending {
                let Pending { consumer, delivered_at, deliveries } = *pending;
                let consumer = &group.consumers[consumer].name;
                let pending = PendingElement { consumer, delivered_at, deliveries };
                put(ElementKey::Pending(list, *id), pending.encode().into());
                if group.is_ordered {
                    put(ElementKey::Delivery(list, delivered_at, *id), Cow::default());
                }
            }
        }
        for sent in self.producers.iter().flat_map(|producers| producers.sent()) {
            sent.fits().then_some(())?;
            for by in SentBy::ALL {
                put(ElementKey::Sent(by, sent), sent.value(by).into());
            }
        }
        Some(elements)
    }
}

fn read_u64(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (number, rest) = bytes.split_first_chunk()?;
    Some((u64::from_le_bytes(*number), rest))
}

#[cfg(test)]
mod tests;
