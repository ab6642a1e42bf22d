//! Values of all types as plain data, independent of how this server packs them.

use crate::module::ModuleValue;
use crate::stream::Producers;
pub use crate::stream::StreamEntries;
use crate::types::ValueType;

/// A value, as `DUMP`, `RESTORE` and exports exchange it.
#[derive(Clone, Debug, PartialEq)]
pub enum Object {
    String(Vec<u8>),
    List(Vec<Vec<u8>>),
    Set(Vec<Vec<u8>>),
    /// Members with their scores.
    SortedSet(Vec<(Vec<u8>, f64)>),
    Hash(Vec<Field>),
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

    /// Whether it is a stream with idempotent producers, which releases before Redis 8.6 cannot keep.
    pub fn has_producers(&self) -> bool {
        matches!(self, Object::Stream(stream) if stream.has_producers())
    }

    /// Removes the messages of idempotent producers that have expired at this time of day.
    pub fn remove_expired_messages(&mut self, now: u64) {
        if let Object::Stream(Stream { producers: Some(producers), .. }) = self {
            producers.remove_expired(now);
        }
    }

    /// Converts the deadlines of the fields of a hash to another clock.
    pub fn convert_field_deadlines(&mut self, convert: impl Fn(u64) -> u64) {
        if let Object::Hash(fields) = self {
            fields.iter_mut().for_each(|field| field.expires_at = field.expires_at.map(&convert));
        }
    }
}

/// A field of a hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Field {
    pub name: Vec<u8>,
    pub value: Vec<u8>,
    /// In milliseconds since 1970.
    pub expires_at: Option<u64>,
}

/// The id of an entry of a stream: milliseconds, and a number within them.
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
    pub groups: Vec<Group>,
    pub producers: Option<Box<Producers>>,
}

impl Stream {
    /// See [`Object::has_producers`].
    pub fn has_producers(&self) -> bool {
        self.producers.as_ref().is_some_and(|producers| producers.is_used())
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamEntry {
    pub id: EntryId,
    /// Names and values, in order. Names may repeat.
    pub fields: Vec<(Vec<u8>, Vec<u8>)>,
}

/// A consumer group of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    pub name: Vec<u8>,
    pub last_id: EntryId,
    /// Number of entries that the group has read, if it is known.
    pub entries_read: Option<u64>,
    pub consumers: Vec<Consumer>,
    /// Delivered entries without an acknowledgement, sorted by id.
    pub pending: Vec<Pending>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Consumer {
    pub name: Vec<u8>,
    /// The last attempt to read, in milliseconds since 1970.
    pub seen_at: u64,
    /// The last read that returned entries, in milliseconds since 1970.
    pub active_at: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending {
    pub id: EntryId,
    /// Position of the consumer in the group's list.
    pub consumer: usize,
    /// In milliseconds since 1970.
    pub delivered_at: u64,
    pub deliveries: u64,
}
