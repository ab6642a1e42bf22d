//! Converts streams to and from the plain representation used by `DUMP`, `RESTORE` and exports.

use super::{
    Block, Group, Groups, IdempotentProducers, PendingEntry, RELEASE_COUNTER_LIMIT,
    RELEASED_ENTRY_HOLDER, Stream, StreamEntries, StreamId, group,
};
use crate::listpack;
use crate::rdb::{self, EntryId, Object};
use crate::types::RedisConvertible;
use crate::validity::{self, ValueValidationError};

impl RedisConvertible for Stream<'static> {
    fn encoding(&self) -> &'static str {
        "stream"
    }

    fn into_object(self) -> Object {
        let groups = self.groups().unwrap_or_default();
        Object::Stream(rdb::Stream {
            entries: StreamEntries::from_blocks(self.blocks),
            last_id: to_rdb_id(self.last_id),
            max_deleted_id: to_rdb_id(self.max_deleted_id),
            entries_added: self.entries_added,
            producers: self.producers.map(|it| Box::new(IdempotentProducers { epoch: 0, ..*it })),
            groups: groups.into_iter().map(|(name, group)| to_rdb_group(name, group)).collect(),
        })
    }

    fn from_object(object: Object) -> Option<Self> {
        let Object::Stream(object) = object else { return None };
        let mut stream = object.entries.stream;
        stream.last_id = from_rdb_id(object.last_id);
        stream.max_deleted_id = from_rdb_id(object.max_deleted_id);
        stream.entries_added = object.entries_added;
        stream.producers = object.producers;
        let groups: Groups =
            object.groups.into_iter().map(from_rdb_group).collect::<Option<_>>()?;
        stream.set_groups(&groups);
        Some(stream)
    }

    /// Validates and normalizes the stream by converting it to an `Object` and back, without
    /// copying its entries. The stream is thereby normalized just as if it had been imported from
    /// any other format. For example, negative timestamps are not preserved.
    fn admit(self) -> Result<Self, ValueValidationError> {
        let groups = self.packed_groups();
        // Decoding drops duplicate names and IDs, so re-encode the groups and compare the bytes to
        // detect them.
        let are_same = |decoded: Groups| group::encode(&decoded) == *groups;
        let has_usual_size =
            |block: &Block<'_>| block.live_entry_count() > 0 && !block.is_oversized();
        let is_well_formed = self.blocks.iter().all(has_usual_size)
            && listpack::is_valid(&groups)
            && group::decode(&groups).is_some_and(|decoded| {
                decoded.values().all(Group::has_sorted_consumers) && are_same(decoded)
            });
        validity::ensure_valid(is_well_formed, ValueValidationError::Malformed)?;
        let object = self.into_object();
        validity::validate_object(&object)?;
        Stream::from_object(object).ok_or(ValueValidationError::Malformed)
    }
}

pub(super) fn to_rdb_id(id: StreamId) -> EntryId {
    EntryId::new(id.millis, id.sequence)
}

pub(super) fn from_rdb_id(id: EntryId) -> StreamId {
    StreamId::new(id.millis, id.number)
}

fn to_rdb_group(name: Vec<u8>, mut group: Group) -> rdb::ConsumerGroup {
    group.export_nacked_entries();
    let time = |time: i64| u64::try_from(time).unwrap_or(0);
    let consumers = group.consumers.into_iter().map(|consumer| rdb::Consumer {
        name: consumer.name,
        seen_at: time(consumer.seen_at),
        active_at: consumer.active_at.map(time),
    });
    let pending = group.pending.into_iter().map(|(id, pending)| rdb::PendingEntry {
        id: to_rdb_id(id),
        consumer: pending.consumer,
        delivered_at: time(pending.delivered_at),
        deliveries: time(pending.deliveries),
    });
    rdb::ConsumerGroup {
        name,
        last_id: to_rdb_id(group.last_id),
        entries_read: group.entries_read,
        consumers: consumers.collect(),
        pending: pending.collect(),
    }
}

/// Converts an RDB consumer group to the internal form. Returns `None` if a consumer name is
/// duplicated or a pending entry has no consumer.
fn from_rdb_group(object: rdb::ConsumerGroup) -> Option<(Vec<u8>, Group)> {
    let mut group = Group {
        last_id: from_rdb_id(object.last_id),
        entries_read: object.entries_read,
        ..Group::default()
    };
    // Insert the consumers in name order, so that no insertion has to move the others.
    let mut sorted: Vec<_> = object.consumers.iter().collect();
    sorted.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    for consumer in sorted {
        let place = group.find_consumer(&consumer.name).err()?;
        group.create_consumer_at(place, &consumer.name, signed(consumer.seen_at));
        group.consumers[place].active_at = consumer.active_at.map(signed);
    }
    for pending in &object.pending {
        let consumer = group.find_consumer(&object.consumers.get(pending.consumer)?.name).ok()?;
        let delivered_at = signed(pending.delivered_at);
        let deliveries = signed(pending.deliveries);
        group
            .pending
            .insert(from_rdb_id(pending.id), PendingEntry { consumer, delivered_at, deliveries });
    }
    group.import_nacked_entries();
    Some((object.name, group))
}

impl Group {
    /// Adds the consumers and pending entries of a validated `fragment`. Existing consumers keep
    /// their timestamps, and entries released by `XNACK` keep their release counters, so that their
    /// order is preserved across fragments.
    pub fn merge_fragment(&mut self, fragment: &rdb::ConsumerGroup) {
        for consumer in &fragment.consumers {
            let is_placeholder = consumer.name.is_empty() && consumer.seen_at == 0;
            if !is_placeholder && let Err(index) = self.find_consumer(&consumer.name) {
                self.create_consumer_at(index, &consumer.name, signed(consumer.seen_at));
                self.consumers[index].active_at = consumer.active_at.map(signed);
            }
        }
        for entry in &fragment.pending {
            let delivered_at = signed(entry.delivered_at);
            let name = fragment.consumers[entry.consumer].name.as_slice();
            let is_released = name.is_empty() && delivered_at < RELEASE_COUNTER_LIMIT;
            let owner = if is_released { RELEASED_ENTRY_HOLDER } else { name };
            let consumer = self.find_consumer(owner).unwrap_or_else(|index| {
                self.create_consumer_at(index, owner, 0);
                index
            });
            if is_released {
                let holder = &mut self.consumers[consumer];
                holder.seen_at = holder.seen_at.max(delivered_at + 1);
            }
            let deliveries = signed(entry.deliveries);
            self.pending
                .insert(from_rdb_id(entry.id), PendingEntry { consumer, delivered_at, deliveries });
        }
    }
}

fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
