//! Groups of consumers: each entry is delivered to one consumer of a group, and is pending until
//! that consumer acknowledges it.
//!
//! ```text
//!  group      name │ last id: 2 │ entries read │ n │ consumer … │ n │ pending entry …
//!  consumer   name │ seen at │ active at
//!  pending    id: 2 │ place of its consumer │ delivered at │ deliveries
//! ```
//!
//! All groups are in one [listpack]. The milliseconds of a pending entry and the time of its
//! delivery are stored as differences from the entry before it. Unknown numbers are -1.

use std::collections::BTreeMap;

use super::id::StreamId;
use crate::listpack::{self, Item, Items};

/// The groups of a stream by name.
pub type Groups = BTreeMap<Vec<u8>, Group>;

/// Times are those of the store's clock, in milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Group {
    /// The highest id that was delivered.
    pub last_id: StreamId,
    /// Number of entries of the stream up to `last_id`, including removed ones. `None` if it is
    /// unknown.
    pub entries_read: Option<u64>,
    /// The consumers in the order of their names.
    pub consumers: Vec<Consumer>,
    pub pending: BTreeMap<StreamId, Pending>,
    /// A random number in the keys of the pending entries of a large stream. So a new group never
    /// has those of an earlier one with the same name. A small stream does not store it.
    pub generation: u64,
    /// Whether a large stream also has the pending entries in the order of their deliveries. A
    /// consumer that claims idle entries needs that.
    pub is_ordered: bool,
    /// Number of consumers that the command has not loaded, if it has counted them. 0 in a small
    /// stream, as the next one.
    pub other_consumers: usize,
    /// Number of their pending entries.
    pub other_pending: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Consumer {
    pub name: Vec<u8>,
    /// When it last asked for entries.
    pub seen_at: i64,
    /// When it last got entries.
    pub active_at: Option<i64>,
    /// Number of its pending entries that the command has not loaded into [`Group::pending`]. 0 in
    /// a small stream.
    pub not_loaded: usize,
    /// None of its pending entries in a large stream has a lower id.
    pub first: StreamId,
}

/// A delivered entry that is not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending {
    /// The place of its consumer in [`Group::consumers`].
    pub consumer: usize,
    pub delivered_at: i64,
    pub deliveries: i64,
}

impl Group {
    /// The place of a consumer, or the place where it would be.
    pub fn find(&self, name: &[u8]) -> Result<usize, usize> {
        self.consumers.binary_search_by(|consumer| consumer.name.as_slice().cmp(name))
    }

    /// Whether [`find`](Group::find) finds each consumer.
    pub(super) fn has_sorted_consumers(&self) -> bool {
        self.consumers.is_sorted_by(|one, next| one.name < next.name)
    }

    /// Adds a consumer at the place that [`find`](Group::find) returned.
    pub fn insert(&mut self, place: usize, name: &[u8], now: i64) {
        let name = name.to_vec();
        let active_at = None;
        let not_loaded = 0;
        let first = StreamId::MIN;
        self.enter(place, Consumer { name, seen_at: now, active_at, not_loaded, first });
    }

    /// As [`insert`](Group::insert), for a consumer that was read.
    pub fn enter(&mut self, place: usize, consumer: Consumer) {
        self.consumers.insert(place, consumer);
        for pending in self.pending.values_mut().filter(|pending| pending.consumer >= place) {
            pending.consumer += 1;
        }
    }

    /// Removes a consumer and its pending entries, and returns how many there were.
    pub fn remove(&mut self, place: usize) -> usize {
        let count = self.pending_counts()[place];
        self.consumers.remove(place);
        self.pending.retain(|_, pending| pending.consumer != place);
        for pending in self.pending.values_mut().filter(|pending| pending.consumer > place) {
            pending.consumer -= 1;
        }
        count
    }

    /// Number of pending entries of each consumer.
    pub fn pending_counts(&self) -> Vec<usize> {
        let not_loaded = self.consumers.iter().map(|consumer| consumer.not_loaded);
        let mut counts: Vec<usize> = not_loaded.collect();
        self.pending.values().for_each(|pending| counts[pending.consumer] += 1);
        counts
    }

    /// The lowest loaded pending entry of each consumer.
    pub fn first_pending(&self) -> Vec<Option<StreamId>> {
        let mut first = vec![None; self.consumers.len()];
        for (id, pending) in self.pending.iter().rev() {
            first[pending.consumer] = Some(*id);
        }
        first
    }

    /// Number of pending entries.
    pub fn pending_count(&self) -> usize {
        let not_loaded = self.consumers.iter().map(|consumer| consumer.not_loaded);
        self.pending.len() + not_loaded.sum::<usize>() + self.other_pending
    }

    /// Number of consumers. In a large stream, the [holder](super::HOLDER) must be loaded.
    pub fn consumer_count(&self) -> usize {
        self.consumers.iter().filter(|it| !it.is_holder()).count() + self.other_consumers
    }
}

/// `None` if the listpack is malformed.
pub fn decode(pack: &[u8]) -> Option<Groups> {
    let mut items = Items::of(pack);
    let mut groups = Groups::new();
    while let Some(name) = items.next() {
        groups.insert(name.text().into_owned(), decode_group(&mut items)?);
    }
    Some(groups)
}

fn decode_group(items: &mut Items<'_>) -> Option<Group> {
    let mut group = Group {
        last_id: StreamId::new(items.integer()? as u64, items.integer()? as u64),
        entries_read: u64::try_from(items.integer()?).ok(),
        ..Group::default()
    };
    for _ in 0..items.integer()? {
        group.consumers.push(Consumer {
            name: items.next()?.text().into_owned(),
            seen_at: items.integer()?,
            active_at: Some(items.integer()?).filter(|time| *time >= 0),
            not_loaded: 0,
            first: StreamId::MIN,
        });
    }
    let mut millis = 0u64;
    let mut delivered_at = 0i64;
    for _ in 0..items.integer()? {
        millis = millis.wrapping_add_signed(items.integer()?);
        let id = StreamId::new(millis, items.integer()? as u64);
        let consumer = usize::try_from(items.integer()?).ok()?;
        if consumer >= group.consumers.len() {
            return None;
        }
        delivered_at = delivered_at.wrapping_add(items.integer()?);
        let pending = Pending { consumer, delivered_at, deliveries: items.integer()? };
        group.pending.insert(id, pending);
    }
    Some(group)
}

/// The groups as a listpack.
pub fn encode(groups: &Groups) -> Vec<u8> {
    let mut pack = listpack::empty();
    for (name, group) in groups {
        listpack::append(&mut pack, [Item::of(name)]);
        append(&mut pack, group, &group.consumers, &group.pending);
    }
    pack
}

/// Appends a group without its name.
fn append(
    pack: &mut Vec<u8>,
    group: &Group,
    consumers: &[Consumer],
    pending: &BTreeMap<StreamId, Pending>,
) {
    let numbers = [
        group.last_id.millis as i64,
        group.last_id.sequence as i64,
        group.entries_read.map_or(-1, |count| count as i64),
        consumers.len() as i64,
    ];
    let consumers = consumers.iter().flat_map(|consumer| {
        let active_at = consumer.active_at.unwrap_or(-1);
        [Item::of(&consumer.name), Item::Integer(consumer.seen_at), Item::Integer(active_at)]
    });
    let count = Item::Integer(pending.len() as i64);
    let items = numbers.map(Item::Integer).into_iter().chain(consumers).chain([count]);
    listpack::append(pack, items.chain(encode_pending(pending)));
}

/// Encodes a group of a large stream without its consumers and pending entries, but with its
/// generation.
pub fn encode_alone(group: &Group) -> Vec<u8> {
    // Seven numbers of up to 10 bytes each.
    let mut pack = Vec::with_capacity(listpack::EMPTY.len() + 70);
    pack.extend_from_slice(listpack::EMPTY);
    append(&mut pack, group, &[], &BTreeMap::new());
    let numbers = [group.generation as i64, i64::from(group.is_ordered)];
    listpack::append(&mut pack, numbers.map(Item::Integer));
    pack
}

/// Reads what [`encode_alone`] has returned. `None` if the bytes are malformed, or have consumers.
pub fn decode_alone(pack: &[u8]) -> Option<Group> {
    let mut items = Items::of(pack);
    let mut group = decode_group(&mut items).filter(|group| group.consumers.is_empty())?;
    group.generation = items.integer()? as u64;
    group.is_ordered = items.integer()? == 1;
    Some(group)
}

fn encode_pending(pending: &BTreeMap<StreamId, Pending>) -> impl Iterator<Item = Item<'_>> {
    let mut millis = 0;
    let mut delivered_at = 0;
    pending.iter().flat_map(move |(id, pending)| {
        let numbers = [
            id.millis.wrapping_sub(millis) as i64,
            id.sequence as i64,
            pending.consumer as i64,
            pending.delivered_at.wrapping_sub(delivered_at),
            pending.deliveries,
        ];
        (millis, delivered_at) = (id.millis, pending.delivered_at);
        numbers.map(Item::Integer)
    })
}
