//! Values of all types as plain data, independent of how this server packs them.

use crate::module::ModuleValue;
use crate::stream::IdempotentProducers;
pub use crate::stream::StreamEntries;
use crate::types::ValueType;

/// A decoded value in the storage-independent form used by `DUMP`, `RESTORE` and exports.
#[derive(Clone, Debug, PartialEq)]
pub enum Object {
    String(Vec<u8>),
    List(Vec<Vec<u8>>),
    Set(Vec<Vec<u8>>),
    /// Members with their scores.
    SortedSet(Vec<(Vec<u8>, f64)>),
    Hash(Vec<HashField>),
    Stream(Stream),
    Module(ModuleValue),
}

impl Object {
    pub fn value_type(&self) -> ValueType {
        match self {
            Object::String(_) => ValueType::String,
            Object::List(_) => ValueType::List,
            Object::Set(_) => ValueType::Set,
            Object::SortedSet(_) => ValueType::SortedSet,
            Object::Hash(_) => ValueType::Hash,
            Object::Stream(_) => ValueType::Stream,
            Object::Module(value) => ValueType::Module(value.header().module_type),
        }
    }

    /// Returns whether this is a stream with idempotent producers, which releases before Redis 8.6
    /// cannot store.
    pub fn has_idempotent_producers(&self) -> bool {
        matches!(self, Object::Stream(stream) if stream.has_idempotent_producers())
    }

    /// Removes the idempotent producer messages that have expired by the wall-clock time `now`.
    pub fn remove_expired_messages(&mut self, now: u64) {
        if let Object::Stream(Stream { producers: Some(producers), .. }) = self {
            producers.remove_expired(now);
        }
    }

    /// Applies `convert` to each hash field deadline, to translate it to another clock.
    pub fn convert_field_deadlines(&mut self, convert: impl Fn(u64) -> u64) {
        if let Object::Hash(fields) = self {
            fields.iter_mut().for_each(|field| field.expires_at = field.expires_at.map(&convert));
        }
    }
}

/// A field of a hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HashField {
    pub name: Vec<u8>,
    pub value: Vec<u8>,
    /// The field's expiration time in Unix milliseconds, if it has one.
    pub expires_at: Option<u64>,
}

/// A stream entry ID: a millisecond timestamp and a sequence number within that millisecond.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryId {
    pub millis: u64,
    pub number: u64,
}

impl EntryId {
    pub fn new(millis: u64, number: u64) -> EntryId {
        EntryId { millis, number }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stream {
    pub entries: StreamEntries,
    /// The highest id that was ever added.
    pub last_id: EntryId,
    /// The highest id that was ever deleted.
    pub max_deleted_id: EntryId,
    /// Number of entries that were ever added.
    pub entries_added: u64,
    pub groups: Vec<ConsumerGroup>,
    pub producers: Option<Box<IdempotentProducers>>,
}

impl Stream {
    /// Returns whether the stream has idempotent producers. See [`Object::has_idempotent_producers`].
    pub fn has_idempotent_producers(&self) -> bool {
        self.producers.as_ref().is_some_and(|producers| producers.has_non_default_state())
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamEntry {
    pub id: EntryId,
    /// The entry's field names and values, in order. Names may repeat.
    pub fields: Vec<(Vec<u8>, Vec<u8>)>,
}

/// A consumer group of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerGroup {
    pub name: Vec<u8>,
    pub last_id: EntryId,
    /// Number of entries that the group has read, if it is known.
    pub entries_read: Option<u64>,
    pub consumers: Vec<Consumer>,
    /// Entries that have been delivered but not acknowledged, sorted by ID.
    pub pending: Vec<PendingEntry>,
}

impl ConsumerGroup {
    /// Creates a group without consumers and pending entries.
    pub fn empty(name: Vec<u8>, last_id: EntryId, entries_read: Option<u64>) -> ConsumerGroup {
        ConsumerGroup { name, last_id, entries_read, consumers: Vec::new(), pending: Vec::new() }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Consumer {
    pub name: Vec<u8>,
    /// The time of the consumer's last read attempt, in Unix milliseconds.
    pub seen_at: u64,
    /// The time of the consumer's last read that returned entries, in Unix milliseconds.
    pub active_at: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingEntry {
    pub id: EntryId,
    /// The index of the owning consumer in the group's consumer list.
    pub consumer: usize,
    /// The time of the entry's last delivery, in Unix milliseconds.
    pub delivered_at: u64,
    pub deliveries: u64,
}
