//! The JSON representation of a stream.
//!
//! ```text
//! {"entries":[["1-1",["temperature","21"]],["1-2",["temperature","22"]]],    as `XRANGE` replies
//!  "last_id":"1-2","max_deleted_id":"0-0","entries_added":2,
//!  "groups":[{"name":"g","last_id":"1-1","entries_read":1,
//!             "consumers":[{"name":"ann","seen_at":1800000000000,"active_at":1800000000000,
//!                           "pending":[["1-1",1800000000000,1]]}]}]}
//! ```
//!
//! Each pending entry consists of its id, the time of its last delivery and its delivery count.
//! `entries_read` and `active_at` are null if unknown. Entries released by `XNACK` are listed under
//! a consumer with an empty name. A stream with idempotent producers has one additional member:
//!
//! ```text
//! "producers":{"duration":100,"max_size":100,"added":1,"duplicates":0,"messages":[["p","m","1-2"]]}
//! ```

use aryavarth_types::rdb::{Consumer, ConsumerGroup, EntryId, PendingEntry, Stream, StreamEntry};
use aryavarth_types::stream::{IdempotentMessage, IdempotentProducers, MessageRetention, StreamId};
use serde::{Deserialize, Serialize};

use super::parts::{JsonBytes, JsonEntryId};

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JsonStream {
    entries: Vec<(JsonEntryId, Pairs)>,
    last_id: JsonEntryId,
    max_deleted_id: JsonEntryId,
    entries_added: u64,
    groups: Vec<JsonGroup>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    producers: Option<JsonProducers>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonProducers {
    duration: u64,
    max_size: u64,
    added: u64,
    duplicates: u64,
    /// The messages tracked for deduplication, each as a producer ID, an idempotency ID and the ID
    /// of the resulting stream entry.
    messages: Vec<(JsonBytes, JsonBytes, JsonEntryId)>,
}

impl From<IdempotentProducers> for JsonProducers {
    fn from(
        IdempotentProducers { retention, added, duplicates, ids, .. }: IdempotentProducers,
    ) -> JsonProducers {
        let messages = ids.into_iter().map(|(IdempotentMessage { producer, name }, id)| {
            (
                JsonBytes(producer),
                JsonBytes(name),
                JsonEntryId(EntryId::new(id.millis, id.sequence)),
            )
        });
        let MessageRetention { seconds: duration, max_size } = retention;
        JsonProducers { duration, max_size, added, duplicates, messages: messages.collect() }
    }
}

impl From<JsonProducers> for IdempotentProducers {
    fn from(json: JsonProducers) -> IdempotentProducers {
        let JsonProducers { duration: seconds, max_size, added, duplicates, messages } = json;
        let ids =
            messages.into_iter().map(|(JsonBytes(producer), JsonBytes(name), JsonEntryId(id))| {
                (IdempotentMessage { producer, name }, StreamId::new(id.millis, id.number))
            });
        let retention = MessageRetention { seconds, max_size };
        IdempotentProducers {
            retention,
            added,
            duplicates,
            ids: ids.collect(),
            ..IdempotentProducers::default()
        }
    }
}

/// The fields of a stream entry, serialized as a flat array of alternating names and values.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(into = "Vec<JsonBytes>", try_from = "Vec<JsonBytes>")]
struct Pairs(Vec<(Vec<u8>, Vec<u8>)>);

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonGroup {
    name: JsonBytes,
    last_id: JsonEntryId,
    entries_read: Option<u64>,
    consumers: Vec<JsonConsumer>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonConsumer {
    name: JsonBytes,
    seen_at: u64,
    active_at: Option<u64>,
    pending: Vec<(JsonEntryId, u64, u64)>,
}

impl From<Pairs> for Vec<JsonBytes> {
    fn from(pairs: Pairs) -> Vec<JsonBytes> {
        pairs.0.into_iter().flat_map(|(name, value)| [JsonBytes(name), JsonBytes(value)]).collect()
    }
}

impl TryFrom<Vec<JsonBytes>> for Pairs {
    type Error = &'static str;

    fn try_from(texts: Vec<JsonBytes>) -> Result<Pairs, &'static str> {
        if texts.is_empty() || !texts.len().is_multiple_of(2) {
            return Err("an entry has names and values in turn");
        }
        let mut pairs = Vec::new();
        let mut texts = texts.into_iter();
        while let (Some(name), Some(value)) = (texts.next(), texts.next()) {
            pairs.push((name.0, value.0));
        }
        Ok(Pairs(pairs))
    }
}

impl From<Stream> for JsonStream {
    fn from(stream: Stream) -> JsonStream {
        let entries =
            stream.entries.iter().map(|entry| (JsonEntryId(entry.id), Pairs(entry.fields)));
        JsonStream {
            entries: entries.collect(),
            last_id: JsonEntryId(stream.last_id),
            max_deleted_id: JsonEntryId(stream.max_deleted_id),
            entries_added: stream.entries_added,
            groups: stream.groups.into_iter().map(JsonGroup::from).collect(),
            producers: stream.producers.map(|producers| JsonProducers::from(*producers)),
        }
    }
}

impl From<ConsumerGroup> for JsonGroup {
    fn from(group: ConsumerGroup) -> JsonGroup {
        let consumers = group.consumers.into_iter().map(|consumer| JsonConsumer {
            name: JsonBytes(consumer.name),
            seen_at: consumer.seen_at,
            active_at: consumer.active_at,
            pending: Vec::new(),
        });
        let mut consumers: Vec<JsonConsumer> = consumers.collect();
        for PendingEntry { id, consumer, delivered_at, deliveries } in group.pending {
            consumers[consumer].pending.push((JsonEntryId(id), delivered_at, deliveries));
        }
        JsonGroup {
            name: JsonBytes(group.name),
            last_id: JsonEntryId(group.last_id),
            entries_read: group.entries_read,
            consumers,
        }
    }
}

impl JsonStream {
    pub fn into_stream(self) -> Stream {
        let entries =
            self.entries.into_iter().map(|(id, fields)| StreamEntry { id: id.0, fields: fields.0 });
        Stream {
            entries: entries.collect(),
            last_id: self.last_id.0,
            max_deleted_id: self.max_deleted_id.0,
            entries_added: self.entries_added,
            producers: self.producers.map(|producers| Box::new(producers.into())),
            groups: self.groups.into_iter().map(JsonGroup::into_group).collect(),
        }
    }
}

impl JsonGroup {
    fn into_group(self) -> ConsumerGroup {
        let mut consumers = Vec::new();
        let mut pending = Vec::new();
        for (number, consumer) in self.consumers.into_iter().enumerate() {
            let JsonConsumer { name, seen_at, active_at, pending: own } = consumer;
            consumers.push(Consumer { name: name.0, seen_at, active_at });
            pending.extend(own.into_iter().map(|(id, delivered_at, deliveries)| PendingEntry {
                id: id.0,
                consumer: number,
                delivered_at,
                deliveries,
            }));
        }
        pending.sort_by_key(|entry| entry.id);
        ConsumerGroup {
            name: self.name.0,
            last_id: self.last_id.0,
            entries_read: self.entries_read,
            consumers,
            pending,
        }
    }
}
