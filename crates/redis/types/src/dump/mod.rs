//! Reads all keys of one snapshot of a store, in pieces of bounded size. Each way out uses it: `SAVE`,
//! replicas, backups and `export`.
//!
//! ```text
//!  snapshot ─▶ Reader ─▶ Key ─┬─▶ rdb::RdbWriter     a file or a socket
//!                             └─▶ Key::commands           a backup
//! ```
//!
//! # Invariants
//! - Deadlines of keys and fields are times of day. Fields that had expired are missing.
//! - Each value that is returned is [valid](crate::validity), so that every format can read it back.
//! - One reader gives the same keys and pieces each time.

mod chunked;
mod commands;
mod large;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::ops::{Range, RangeInclusive};

use aryavarth::{Entry, Error, Keyspace, KvStore, Snapshot, UnixMillis, ValueTag};
use aryavarth_topology::reserved::is_reserved;
use aryavarth_topology::{ELEMENTS, Slot};

pub use self::chunked::Chunked;
pub use self::commands::{append, set_counters};
pub use self::large::Large;
use crate::blocks::{self, Arrival};
use crate::elements::{self, CollectionId, Element, MainParts, Part};
use crate::json::Json;
use crate::json::tree::{Gathered, Totals};
use crate::module::ModuleValue;
use crate::rdb::Object;
use crate::stream::Stream;
use crate::types::{self, ModuleType, ValueType, is_module, is_root};
use crate::validity::{self, Defect, InvalidKey};

pub const ALL_SLOTS: RangeInclusive<u16> = 0..=Slot::COUNT - 1;

/// Length of the records of a piece, in bytes. The last record may exceed it.
const PIECE: usize = 1 << 20;

/// A key of a client.
pub struct Key<'r> {
    pub name: Vec<u8>,
    /// In milliseconds since 1970.
    pub expires_at: Option<u64>,
    pub value: Value<'r>,
}

pub enum Value<'r> {
    /// One record of the store, or a collection that fits into one piece.
    Whole(Object),
    Large(Large<'r>),
    Chunked(Chunked<'r>),
}

/// Errors of the store are the source of the [`io::Error`]s of a reader. For an invalid value, the
/// source is an [`InvalidKey`].
pub struct Reader {
    snapshot: Snapshot,
    /// `None` if no server has used the store.
    elements: Option<Keyspace>,
    /// By the clock of the store.
    now: UnixMillis,
    /// Milliseconds by which that clock is ahead of the time of day.
    deviation: i64,
    /// The elements that were skipped, by their message. `None` if the first one is an error.
    unreadable: Option<RefCell<BTreeMap<String, Error>>>,
}

/// The keyspace with the elements of large collections, if a server has created it.
///
/// # Errors
/// If the store is closed.
pub fn elements_of(store: &KvStore) -> aryavarth::Result<Option<Keyspace>> {
    let name = ELEMENTS.name;
    let kind = Keyspace::ordered();
    if !store.keyspaces().iter().any(|known| known.name == name && known.kind == kind) {
        return Ok(None);
    }
    // An application may have a keyspace with this name.
    Ok(Some(store.keyspace(name, kind)?).filter(|it| it.number() == ELEMENTS.number))
}

impl Reader {
    /// Takes a snapshot.
    ///
    /// # Errors
    /// If the store is closed.
    pub fn new(store: &KvStore) -> aryavarth::Result<Reader> {
        Ok(Reader {
            elements: elements_of(store)?,
            snapshot: store.snapshot()?,
            now: store.now(),
            deviation: store.clock().time_of_day_deviation(),
            unreadable: None,
        })
    }

    /// Skips elements that cannot be read. [`take_unreadable`](Reader::take_unreadable) returns them.
    pub fn salvaging(self) -> Reader {
        Reader { unreadable: Some(RefCell::default()), ..self }
    }

    /// Why elements were skipped since the last call.
    pub fn take_unreadable(&self) -> Vec<Error> {
        self.unreadable.iter().flat_map(|errors| errors.take().into_values()).collect()
    }

    /// About how many keys there are.
    pub fn count(&self, keyspace: &Keyspace) -> io::Result<u64> {
        self.snapshot.len(keyspace).map_err(io::Error::other)
    }

    /// Each key of clients in these slots, once.
    pub fn keys<'r>(
        &'r self,
        keyspace: &Keyspace,
        slots: RangeInclusive<u16>,
    ) -> impl Iterator<Item = io::Result<Key<'r>>> + use<'r> {
        let entries = match slots == ALL_SLOTS {
            true => self.snapshot.iter(keyspace),
            // On a node, the section of a client's key is its slot.
            false => self.snapshot.iter_sections(keyspace, *slots.start()..slots.end() + 1),
        };
        let names = entries.keys();
        let keyspace = keyspace.clone();
        let read = move |name: aryavarth::Result<Vec<u8>>| {
            let name = name.map_err(io::Error::other)?;
            if !slots.contains(&Slot::of(&name).number()) {
                return Ok(None);
            }
            let entry = self.snapshot.get_entry(&keyspace, name).map_err(io::Error::other)?;
            entry.map_or(Ok(None), |entry| self.key(entry))
        };
        names.map(read).filter_map(Result::transpose)
    }

    /// The key with this record. `None` if it does not exist for clients.
    pub fn key(&self, entry: Entry) -> io::Result<Option<Key<'_>>> {
        let Entry { key: name, value: bytes, tag, expires_at, .. } = entry;
        if is_reserved(&name) {
            return Ok(None);
        }
        // An entry has a time of day, but the deadline within a hash is by the clock of the store.
        let stored = expires_at.map(|at| UnixMillis(at.0.saturating_add_signed(self.deviation)));
        let expires_at = types::key_deadline(tag, &bytes, stored).map(|at| self.time_of_day(at.0));
        let value = self.value(tag, bytes).map_err(|error| with_key(&name, error))?;
        Ok(value.map(|value| Key { name, expires_at, value }))
    }

    /// Reads the value of a record. The pieces of a large one are validated when they are read.
    fn value(&self, tag: ValueTag, bytes: Vec<u8>) -> io::Result<Option<Value<'_>>> {
        if let Some((id, totals)) = Totals::of_record(tag, &bytes) {
            let Some(text) = self.document(id, totals)? else { return Ok(None) };
            let document = ModuleValue::new(ModuleType::of::<Json>(), text, Vec::new());
            return Ok(Some(Value::Whole(Object::Module(document.ok_or_else(malformed)?))));
        }
        let value = match tag {
            ValueTag::PLAIN => Some(Value::Whole(Object::String(bytes))),
            tag if is_root(tag) && is_module(tag) => Some(Chunked::of(self, bytes)?.into_value()?),
            tag if is_root(tag) => Large::of(self, tag, &bytes)?.into_value()?,
            tag => self.alive(types::unpack(tag, &bytes).ok_or_else(malformed)?).map(Value::Whole),
        };
        if let Some(Value::Whole(object)) = &value {
            validity::check(object).map_err(invalid)?;
        }
        Ok(value)
    }

    /// The number of fields with a deadline in the value of this record.
    pub fn field_deadlines(&self, entry: &Entry) -> io::Result<u64> {
        if entry.tag != ValueType::Hash.root_tag() {
            return Ok(types::field_deadlines(entry.tag, &entry.value, self.now).len() as u64);
        }
        let id = CollectionId::of_root(&entry.value).ok_or_else(malformed)?;
        self.elements(id.range(MainParts::only(Part::Expiring))).try_fold(0, |count, field| {
            let (deadline, _) = elements::split_deadline(&field?.value).ok_or_else(malformed)?;
            Ok(count + u64::from(deadline > self.now))
        })
    }

    /// Whether this is the record of a stream with idempotent producers.
    pub fn has_producers(&self, entry: &Entry) -> io::Result<bool> {
        if entry.tag == ValueType::Stream.root_tag() {
            return Large::of(self, entry.tag, &entry.value)?.has_producers();
        }
        let stream = (entry.tag == ValueType::Stream.tag()).then(|| Stream::parse(&entry.value));
        Ok(stream.flatten().and_then(|stream| stream.producers).is_some_and(|mut producers| {
            producers.remove_expired(self.time_of_day(self.now.0));
            producers.is_used()
        }))
    }

    /// All records of a keyspace, as they are stored.
    pub fn entries(&self, keyspace: &Keyspace) -> impl Iterator<Item = io::Result<Entry>> + use<> {
        self.snapshot.iter(keyspace).map(|entry| entry.map_err(io::Error::other))
    }

    /// Packs the large collection with this root into one value. `None` if it has no elements.
    ///
    /// # Errors
    /// [`ErrorKind::FileTooLarge`] if the value has more than `limit` bytes.
    pub fn pack(&self, tag: ValueTag, root: &[u8], limit: usize) -> io::Result<Option<Vec<u8>>> {
        if !is_module(tag) {
            return Large::of(self, tag, root)?.pack(limit);
        }
        if let Some((id, totals)) = Totals::of_record(tag, root) {
            if Json::record_length(totals.length) > limit {
                return Err(too_long(ValueType::Module(ModuleType::of::<Json>()), limit));
            }
            return Ok(self.document(id, totals)?.map(|text| Json::record(&text)));
        }
        let chunked = Chunked::of(self, root.to_vec())?;
        match chunked.header() {
            it if root.len() + it.body_length <= limit => chunked.pack().map(Some),
            it => Err(too_long(ValueType::Module(it.module_type), limit)),
        }
    }

    /// The text of a JSON document. `None` if a node was skipped: the others form no document.
    fn document(&self, id: CollectionId, totals: Totals) -> io::Result<Option<Vec<u8>>> {
        let mut nodes = Gathered::new(totals);
        for node in self.elements(Gathered::keys(id)) {
            nodes.add(node?.borrowed());
        }
        match nodes.text() {
            Err(_) if self.unreadable.as_ref().is_some_and(|it| !it.borrow().is_empty()) => {
                Ok(None)
            }
            text => text.map(Some).map_err(|_| malformed()),
        }
    }

    fn elements(&self, range: Range<Vec<u8>>) -> impl Iterator<Item = io::Result<Element>> {
        self.with_arrivals(range).map(|found| found.map(|(element, _)| element))
    }

    fn with_arrivals(
        &self,
        range: Range<Vec<u8>>,
    ) -> impl Iterator<Item = io::Result<(Element, Arrival)>> {
        let entries =
            self.elements.as_ref().map(|it| blocks::elements_in(&self.snapshot, it, range));
        entries.into_iter().flatten().filter_map(|entry| match (entry, &self.unreadable) {
            (Ok(found), _) => Some(found.ok_or_else(malformed)),
            (Err(error), Some(skipped))
                if error.is_corruption() || matches!(error, Error::Io { .. }) =>
            {
                skipped.borrow_mut().insert(error.to_string(), error);
                None
            }
            (Err(error), _) => Some(Err(io::Error::other(error))),
        })
    }

    /// Removes expired fields and messages, and converts the deadlines of fields. `None` if none is left.
    fn alive(&self, mut object: Object) -> Option<Object> {
        if let Object::Hash(fields) = &mut object {
            fields.retain(|field| field.expires_at.is_none_or(|at| at > self.now.0));
            if fields.is_empty() {
                return None;
            }
        }
        object.remove_expired_messages(self.time_of_day(self.now.0));
        object.convert_field_deadlines(|at| self.time_of_day(at));
        Some(object)
    }

    fn time_of_day(&self, deadline: u64) -> u64 {
        deadline.saturating_add_signed(-self.deviation).clamp(1, i64::MAX.unsigned_abs())
    }
}

fn too_long(value_type: ValueType, limit: usize) -> io::Error {
    let name = value_type.name();
    let limit = limit >> 20;
    let text = format!("this {name} is too long for one value: it has more than {limit} MiB");
    io::Error::new(ErrorKind::FileTooLarge, text)
}

fn invalid(defect: Defect) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, defect)
}

fn malformed() -> io::Error {
    invalid(Defect::Malformed)
}

/// Turns the error for a [`Defect`] into that for an [`InvalidKey`], and returns others unchanged.
pub fn with_key(key: &[u8], error: io::Error) -> io::Error {
    match error.downcast::<Defect>() {
        Ok(defect) => {
            io::Error::new(ErrorKind::InvalidData, InvalidKey { key: key.into(), defect })
        }
        Err(other) => other,
    }
}
