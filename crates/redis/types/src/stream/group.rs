//! Stream consumer groups. Each entry is delivered to one consumer in a group and remains pending
//! until it is acknowledged.
//!
//! ```text
//!  group      name │ last id: 2 │ entries read │ n │ consumer … │ n │ pending entry …
//!  consumer   name │ seen at │ active at
//!  pending    id: 2 │ place of its consumer │ delivered at │ deliveries
//! ```
//!
//! A small stream stores all of its groups in one [listpack]. The millisecond part of each pending
//! entry's ID and its delivery time are delta-encoded against the previous entry. Unknown values
//! are stored as -1.

use std::collections::BTreeMap;

use super::id::StreamId;
use crate::listpack::{self, Items, ListpackItem};

/// A stream's consumer groups, keyed by name.
pub type Groups = BTreeMap<Vec<u8>, Group>;

/// A stream consumer group. Its timestamps are in milliseconds on the store's clock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Group {
    /// The highest id that was delivered.
    pub last_id: StreamId,
    /// Number of stream entries up to `last_id`, including removed ones, or `None` if unknown.
    pub entries_read: Option<u64>,
    /// The group's consumers, sorted by name.
    pub consumers: Vec<Consumer>,
    pub pending: BTreeMap<StreamId, PendingEntry>,
    /// A random number that is part of the storage key of each pending entry. It prevents a new
    /// group from inheriting the pending entries of an earlier group with the same name. Only large
    /// streams store it.
    pub generation: u64,
    /// Whether a large stream also indexes this group's pending entries by delivery time, which is
    /// needed to claim idle entries.
    pub is_ordered: bool,
    /// Number of consumers that the command has counted but not loaded. Always 0 for a small
    /// stream.
    pub other_consumers: usize,
    /// Number of pending entries that belong to consumers that are not loaded. Always 0 for a small
    /// stream.
    pub other_pending: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Consumer {
    pub name: Vec<u8>,
    /// The time at which the consumer last requested entries, in milliseconds.
    pub seen_at: i64,
    /// The time at which the consumer last received entries, in milliseconds.
    pub active_at: Option<i64>,
    /// Number of this consumer's pending entries that are not loaded into [`Group::pending`].
    /// Always 0 for a small stream.
    pub not_loaded: usize,
    /// A lower bound on the IDs of this consumer's pending entries in a large stream.
    pub first: StreamId,
}

/// An entry that has been delivered but not yet acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingEntry {
    /// The index of the owning consumer in [`Group::consumers`].
    pub consumer: usize,
    pub delivered_at: i64,
    pub deliveries: i64,
}

impl Group {
    /// Returns the index of the named consumer, or `Err` with the index at which to insert it.
    pub fn find_consumer(&self, name: &[u8]) -> Result<usize, usize> {
        self.consumers.binary_search_by(|consumer| consumer.name.as_slice().cmp(name))
    }

    /// Returns whether the consumers are strictly sorted by name, as
    /// [`find_consumer`](Group::find_consumer) requires.
    pub(super) fn has_sorted_consumers(&self) -> bool {
        self.consumers.is_sorted_by(|one, next| one.name < next.name)
    }

    /// Creates a consumer at the insertion index returned by
    /// [`find_consumer`](Group::find_consumer).
    pub fn create_consumer_at(&mut self, index: usize, name: &[u8], now: i64) {
        let name = name.to_vec();
        let active_at = None;
        let not_loaded = 0;
        let first = StreamId::MIN;
        self.insert_loaded_consumer(
            index,
            Consumer { name, seen_at: now, active_at, not_loaded, first },
        );
    }

    /// Like [`create_consumer_at`](Group::create_consumer_at), but for an existing consumer loaded
    /// from the store.
    pub fn insert_loaded_consumer(&mut self, index: usize, consumer: Consumer) {
        self.consumers.insert(index, consumer);
        for pending in self.pending.values_mut().filter(|pending| pending.consumer >= index) {
            pending.consumer += 1;
        }
    }

    /// Removes a consumer together with its pending entries, and returns the number of those
    /// entries.
    pub fn remove_consumer_at(&mut self, index: usize) -> usize {
        let count = self.pending_counts()[index];
        self.consumers.remove(index);
        self.pending.retain(|_, pending| pending.consumer != index);
        for pending in self.pending.values_mut().filter(|pending| pending.consumer > index) {
            pending.consumer -= 1;
        }
        count
    }

    /// Returns the number of pending entries for each loaded consumer.
    pub fn pending_counts(&self) -> Vec<usize> {
        let not_loaded = self.consumers.iter().map(|consumer| consumer.not_loaded);
        let mut counts: Vec<usize> = not_loaded.collect();
        self.pending.values().for_each(|pending| counts[pending.consumer] += 1);
        counts
    }

    /// Returns each consumer's lowest ID among the loaded pending entries.
    pub fn first_pending_ids(&self) -> Vec<Option<StreamId>> {
        let mut first = vec![None; self.consumers.len()];
        for (id, pending) in self.pending.iter().rev() {
            first[pending.consumer] = Some(*id);
        }
        first
    }

    /// Returns the group's total number of pending entries.
    pub fn pending_count(&self) -> usize {
        let not_loaded = self.consumers.iter().map(|consumer| consumer.not_loaded);
        self.pending.len() + not_loaded.sum::<usize>() + self.other_pending
    }

    /// Returns the number of consumers visible to clients. This excludes the [hidden
    /// consumer](super::RELEASED_ENTRY_HOLDER) that owns entries released by `XNACK`. In a large
    /// stream, the caller must load that consumer first.
    pub fn consumer_count(&self) -> usize {
        self.consumers.iter().filter(|it| !it.holds_nacked_entries()).count() + self.other_consumers
    }
}

/// Decodes a small stream's consumer groups. Returns `None` if the listpack is malformed.
pub fn decode(pack: &[u8]) -> Option<Groups> {
    let mut items = Items::from_listpack(pack);
    let mut groups = Groups::new();
    while let Some(name) = items.next() {
        groups.insert(name.text().into_owned(), decode_group(&mut items)?);
    }
    Some(groups)
}

fn decode_group(items: &mut Items<'_>) -> Option<Group> {
    let mut group = Group {
        last_id: StreamId::new(items.next_integer()? as u64, items.next_integer()? as u64),
        entries_read: u64::try_from(items.next_integer()?).ok(),
        ..Group::default()
    };
    for _ in 0..items.next_integer()? {
        group.consumers.push(Consumer {
            name: items.next()?.text().into_owned(),
            seen_at: items.next_integer()?,
            active_at: Some(items.next_integer()?).filter(|time| *time >= 0),
            not_loaded: 0,
            first: StreamId::MIN,
        });
    }
    let mut millis = 0u64;
    let mut delivered_at = 0i64;
    for _ in 0..items.next_integer()? {
        millis = millis.wrapping_add_signed(items.next_integer()?);
        let id = StreamId::new(millis, items.next_integer()? as u64);
        let consumer = usize::try_from(items.next_integer()?).ok()?;
        if consumer >= group.consumers.len() {
            return None;
        }
        delivered_at = delivered_at.wrapping_add(items.next_integer()?);
        let pending = PendingEntry { consumer, delivered_at, deliveries: items.next_integer()? };
        group.pending.insert(id, pending);
    }
    Some(group)
}

/// Encodes a small stream's consumer groups as one listpack.
pub fn encode(groups: &Groups) -> Vec<u8> {
    let mut pack = listpack::new_empty();
    for (name, group) in groups {
        listpack::append(&mut pack, [ListpackItem::from_bytes(name)]);
        append(&mut pack, group, &group.consumers, &group.pending);
    }
    pack
}

/// Appends a group without its name.
fn append(
    pack: &mut Vec<u8>,
    group: &Group,
    consumers: &[Consumer],
    pending: &BTreeMap<StreamId, PendingEntry>,
) {
    let numbers = [
        group.last_id.millis as i64,
        group.last_id.sequence as i64,
        group.entries_read.map_or(-1, |count| count as i64),
        consumers.len() as i64,
    ];
    let consumers = consumers.iter().flat_map(|consumer| {
        let active_at = consumer.active_at.unwrap_or(-1);
        [
            ListpackItem::from_bytes(&consumer.name),
            ListpackItem::Integer(consumer.seen_at),
            ListpackItem::Integer(active_at),
        ]
    });
    let count = ListpackItem::Integer(pending.len() as i64);
    let items = numbers.map(ListpackItem::Integer).into_iter().chain(consumers).chain([count]);
    listpack::append(pack, items.chain(encode_pending(pending)));
}

/// Encodes a group's record for a large stream. It includes the generation, but not the consumers
/// or pending entries.
pub fn encode_group_record(group: &Group) -> Vec<u8> {
    // Reserve space for seven numbers of up to 10 bytes each.
    let mut pack = Vec::with_capacity(listpack::EMPTY.len() + 70);
    pack.extend_from_slice(listpack::EMPTY);
    append(&mut pack, group, &[], &BTreeMap::new());
    let numbers = [group.generation as i64, i64::from(group.is_ordered)];
    listpack::append(&mut pack, numbers.map(ListpackItem::Integer));
    pack
}

/// Decodes a group record written by [`encode_group_record`]. Returns `None` if it is malformed or
/// contains consumers.
pub fn decode_group_record(pack: &[u8]) -> Option<Group> {
    let mut items = Items::from_listpack(pack);
    let mut group = decode_group(&mut items).filter(|group| group.consumers.is_empty())?;
    group.generation = items.next_integer()? as u64;
    group.is_ordered = items.next_integer()? == 1;
    Some(group)
}

fn encode_pending(
    pending: &BTreeMap<StreamId, PendingEntry>,
) -> impl Iterator<Item = ListpackItem<'_>> {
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
        numbers.map(ListpackItem::Integer)
    })
}
