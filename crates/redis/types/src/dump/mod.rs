//! Streams all keys from a point-in-time snapshot of a store. Every export path uses this module:
//! `SAVE`, replica synchronization, backups and `export`.
//!
//! To bound memory use, a large value is read in pieces of about 1 MiB. In a backup, for example, a
//! long list becomes a `RESTORE` of its first piece followed by an `RPUSH` for each further piece.
//!
//! ```text
//!  snapshot ─▶ DumpReader ─▶ DumpedKey ─┬─▶ rdb::RdbWriter: a file or a socket
//!                                       └─▶ DumpedKey::emit_restore_commands: a backup
//! ```
//!
//! # Invariants
//! - The deadlines of keys and fields are wall-clock timestamps. Expired fields are omitted.
//! - Every returned value is [valid](crate::validity), so it can be read back from every format.
//! - A given reader yields the same keys and pieces on every pass.

mod chunked;
mod commands;
mod large;
mod stream_state;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::ops::{Range, RangeInclusive};

use aryavarth::{Entry, Error, Keyspace, KvStore, Snapshot, UnixMillis, ValueTag};
use aryavarth_topology::reserved::is_reserved;
use aryavarth_topology::{ELEMENTS, Slot};

pub use self::chunked::ChunkedModuleValue;
pub use self::commands::{emit_append_commands, xsetid_command};
pub use self::large::LargeValueReader;
pub(crate) use self::stream_state::{StoredGroup, StreamState, StreamStateReader};
use crate::blocks::{self, InsertionOrder};
use crate::elements::{self, CollectionId, CollectionPart, Element, PrimaryPartRange};
use crate::json::Json;
use crate::json::tree::{DocumentAssembler, DocumentCounters};
use crate::module::ModuleValue;
use crate::rdb::Object;
use crate::stream::Stream;
use crate::types::{self, ModuleType, ValueType, is_module, is_root};
use crate::validity::{self, InvalidKey, ValueValidationError};

pub const ALL_SLOTS: RangeInclusive<u16> = 0..=Slot::COUNT - 1;

/// Target size in bytes of each piece of a large value. The last record in a piece may overshoot
/// it.
const PIECE: usize = 1 << 20;

/// A client-visible key read from the snapshot, with its value and expiration time.
pub struct DumpedKey<'r> {
    pub name: Vec<u8>,
    /// The key's expiration time in Unix milliseconds, if it has one.
    pub expires_at: Option<u64>,
    pub value: DumpedValue<'r>,
}

pub enum DumpedValue<'r> {
    /// A value that has been loaded completely. It is either a single record or a collection that
    /// is small enough to be read in one step.
    Whole(Object),
    Large(LargeValueReader<'r>),
    Chunked(ChunkedModuleValue<'r>),
}

/// Reads keys and values from a snapshot of a store. Failures are returned as [`io::Error`]s that
/// wrap either the store's error or, for an invalid value, an [`InvalidKey`].
pub struct DumpReader {
    snapshot: Snapshot,
    /// The keyspace that holds the elements of large collections, or `None` if no server has used
    /// the store.
    elements: Option<Keyspace>,
    /// The time of the snapshot according to the store's clock.
    now: UnixMillis,
    /// How far the store's clock is ahead of wall-clock time, in milliseconds.
    deviation: i64,
    /// In salvage mode, the errors for skipped elements, keyed by message. `None` means that an
    /// unreadable element fails the read.
    unreadable: Option<RefCell<BTreeMap<String, Error>>>,
}

/// Returns the keyspace that holds the elements of large collections, if a server has created it.
///
/// # Errors
/// Fails if the store is closed.
pub fn open_elements_keyspace(store: &KvStore) -> aryavarth::Result<Option<Keyspace>> {
    let name = ELEMENTS.name;
    let kind = Keyspace::ordered();
    if !store.keyspaces().iter().any(|known| known.name == name && known.kind == kind) {
        return Ok(None);
    }
    // Check the keyspace number too, because an application may have its own keyspace with the same
    // name.
    Ok(Some(store.keyspace(name, kind)?).filter(|it| it.number() == ELEMENTS.number))
}

impl DumpReader {
    /// Creates a reader over a new snapshot of `store`.
    ///
    /// # Errors
    /// Fails if the store is closed.
    pub fn new(store: &KvStore) -> aryavarth::Result<DumpReader> {
        Ok(DumpReader {
            elements: open_elements_keyspace(store)?,
            snapshot: store.snapshot()?,
            now: store.now(),
            deviation: store.clock().wall_time_offset(),
            unreadable: None,
        })
    }

    /// Makes the reader skip unreadable elements instead of failing. Their errors are available
    /// from [`take_read_errors`](DumpReader::take_read_errors).
    pub fn skip_unreadable_elements(self) -> DumpReader {
        DumpReader { unreadable: Some(RefCell::default()), ..self }
    }

    /// Returns the errors for the elements skipped since the previous call.
    pub fn take_read_errors(&self) -> Vec<Error> {
        self.unreadable.iter().flat_map(|errors| errors.take().into_values()).collect()
    }

    /// Returns the approximate number of keys in `keyspace`.
    pub fn approximate_key_count(&self, keyspace: &Keyspace) -> io::Result<u64> {
        self.snapshot.len(keyspace).map_err(io::Error::other)
    }

    /// Iterates over the client-visible keys in the given hash slots, yielding each once.
    pub fn keys<'r>(
        &'r self,
        keyspace: &Keyspace,
        slots: RangeInclusive<u16>,
    ) -> impl Iterator<Item = io::Result<DumpedKey<'r>>> + use<'r> {
        let entries = match slots == ALL_SLOTS {
            true => self.snapshot.iter(keyspace),
            // On a cluster node, the store groups keys into sections by hash slot, so only the
            // matching sections need to be read.
            false => self.snapshot.iter_sections(keyspace, *slots.start()..slots.end() + 1),
        };
        let names = entries.keys();
        let keyspace = keyspace.clone();
        let read = move |name: aryavarth::Result<Vec<u8>>| {
            let name = name.map_err(io::Error::other)?;
            if !slots.contains(&Slot::for_key(&name).number()) {
                return Ok(None);
            }
            let entry = self.snapshot.get_entry(&keyspace, name).map_err(io::Error::other)?;
            entry.map_or(Ok(None), |entry| self.decode_key(entry))
        };
        names.map(read).filter_map(Result::transpose)
    }

    /// Decodes a stored record into a key and its value. Returns `None` if the key is not visible
    /// to clients.
    pub fn decode_key(&self, entry: Entry) -> io::Result<Option<DumpedKey<'_>>> {
        let Entry { key: name, value: bytes, tag, expires_at, .. } = entry;
        if is_reserved(&name) {
            return Ok(None);
        }
        // The entry's expiration is in wall-clock time, whereas a deadline stored inside a hash
        // uses the store's clock.
        let stored = expires_at.map(|at| UnixMillis(at.0.saturating_add_signed(self.deviation)));
        let expires_at =
            types::key_deadline(tag, &bytes, stored).map(|at| self.to_wall_clock(at.0));
        let value = self.value(tag, bytes).map_err(|error| add_key_to_error(&name, error))?;
        Ok(value.map(|value| DumpedKey { name, expires_at, value }))
    }

    /// Reads the value of a record. A large value is validated later, piece by piece, as it is
    /// read.
    fn value(&self, tag: ValueTag, bytes: Vec<u8>) -> io::Result<Option<DumpedValue<'_>>> {
        if let Some((id, totals)) = DocumentCounters::from_record(tag, &bytes) {
            let Some(text) = self.document(id, totals)? else { return Ok(None) };
            let document = ModuleValue::new(ModuleType::of::<Json>(), text, Vec::new());
            return Ok(Some(DumpedValue::Whole(Object::Module(document.ok_or_else(malformed)?))));
        }
        let value = match tag {
            ValueTag::PLAIN => Some(DumpedValue::Whole(Object::String(bytes))),
            tag if is_root(tag) && is_module(tag) => {
                Some(ChunkedModuleValue::from_root(self, bytes)?.into_value()?)
            }
            tag if is_root(tag) => LargeValueReader::from_root(self, tag, &bytes)?.into_value()?,
            tag => self
                .without_expired(types::unpack(tag, &bytes).ok_or_else(malformed)?)
                .map(DumpedValue::Whole),
        };
        if let Some(DumpedValue::Whole(object)) = &value {
            validity::validate_object(object).map_err(invalid)?;
        }
        Ok(value)
    }

    /// Returns the number of hash fields in this record's value that have an expiration time.
    pub fn count_field_deadlines(&self, entry: &Entry) -> io::Result<u64> {
        if entry.tag != ValueType::Hash.root_tag() {
            return Ok(types::field_deadlines(entry.tag, &entry.value, self.now).len() as u64);
        }
        let id = CollectionId::from_root(&entry.value).ok_or_else(malformed)?;
        self.elements(id.key_range(PrimaryPartRange::only(CollectionPart::Expiring))).try_fold(
            0,
            |count, field| {
                let (deadline, _) =
                    elements::split_deadline(&field?.value).ok_or_else(malformed)?;
                Ok(count + u64::from(deadline > self.now))
            },
        )
    }

    /// Returns whether `entry` is a stream with idempotent producers.
    pub fn has_idempotent_producers(&self, entry: &Entry) -> io::Result<bool> {
        if entry.tag == ValueType::Stream.root_tag() {
            return LargeValueReader::from_root(self, entry.tag, &entry.value)?
                .has_idempotent_producers();
        }
        let stream = (entry.tag == ValueType::Stream.tag()).then(|| Stream::parse(&entry.value));
        Ok(stream.flatten().and_then(|stream| stream.producers).is_some_and(|mut producers| {
            producers.remove_expired(self.to_wall_clock(self.now.0));
            producers.has_non_default_state()
        }))
    }

    /// Iterates over all raw records of a keyspace.
    pub fn entries(&self, keyspace: &Keyspace) -> impl Iterator<Item = io::Result<Entry>> + use<> {
        self.snapshot.iter(keyspace).map(|entry| entry.map_err(io::Error::other))
    }

    /// Packs the large collection with this root record into a single value. Returns `None` if it
    /// has no elements.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::FileTooLarge`] if the value would exceed `limit` bytes.
    pub fn read_packed_value(
        &self,
        tag: ValueTag,
        root: &[u8],
        limit: usize,
    ) -> io::Result<Option<Vec<u8>>> {
        if !is_module(tag) {
            return LargeValueReader::from_root(self, tag, root)?.read_packed_value(limit);
        }
        if let Some((id, totals)) = DocumentCounters::from_record(tag, root) {
            if Json::record_length(totals.length) > limit {
                return Err(too_long(ValueType::Module(ModuleType::of::<Json>()), limit));
            }
            return Ok(self.document(id, totals)?.map(|text| Json::encode_record(&text)));
        }
        let chunked = ChunkedModuleValue::from_root(self, root.to_vec())?;
        match chunked.header() {
            it if root.len() + it.body_length <= limit => chunked.read_packed_value().map(Some),
            it => Err(too_long(ValueType::Module(it.module_type), limit)),
        }
    }

    /// Reassembles the text of a JSON document from its nodes. Returns `None` if an unreadable node
    /// was skipped, because the rest do not form a document.
    fn document(&self, id: CollectionId, totals: DocumentCounters) -> io::Result<Option<Vec<u8>>> {
        let mut nodes = DocumentAssembler::new(totals);
        for node in self.elements(DocumentAssembler::text_key_range(id)) {
            nodes.add(node?.as_element_ref());
        }
        match nodes.assemble_json() {
            Err(_) if self.unreadable.as_ref().is_some_and(|it| !it.borrow().is_empty()) => {
                Ok(None)
            }
            text => text.map(Some).map_err(|_| malformed()),
        }
    }

    fn elements(&self, range: Range<Vec<u8>>) -> impl Iterator<Item = io::Result<Element>> {
        self.elements_with_insertion_order(range).map(|found| found.map(|(element, _)| element))
    }

    fn elements_with_insertion_order(
        &self,
        range: Range<Vec<u8>>,
    ) -> impl Iterator<Item = io::Result<(Element, InsertionOrder)>> {
        let entries =
            self.elements.as_ref().map(|it| blocks::elements_in_range(&self.snapshot, it, range));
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

    /// Removes expired fields and messages, and converts field deadlines to wall-clock time.
    /// Returns `None` if a hash has no fields left.
    fn without_expired(&self, mut object: Object) -> Option<Object> {
        if let Object::Hash(fields) = &mut object {
            fields.retain(|field| field.expires_at.is_none_or(|at| at > self.now.0));
            if fields.is_empty() {
                return None;
            }
        }
        object.remove_expired_messages(self.to_wall_clock(self.now.0));
        object.convert_field_deadlines(|at| self.to_wall_clock(at));
        Some(object)
    }

    fn to_wall_clock(&self, deadline: u64) -> u64 {
        deadline.saturating_add_signed(-self.deviation).clamp(1, i64::MAX.unsigned_abs())
    }
}

fn too_long(value_type: ValueType, limit: usize) -> io::Error {
    let name = value_type.name();
    let limit = limit >> 20;
    let text = format!("this {name} is too long for one value: it has more than {limit} MiB");
    io::Error::new(ErrorKind::FileTooLarge, text)
}

fn invalid(defect: ValueValidationError) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, defect)
}

fn malformed() -> io::Error {
    invalid(ValueValidationError::Malformed)
}

/// Attaches the key name to a [`ValueValidationError`] error, turning it into an [`InvalidKey`].
/// Other errors are returned unchanged.
pub fn add_key_to_error(key: &[u8], error: io::Error) -> io::Error {
    match error.downcast::<ValueValidationError>() {
        Ok(defect) => {
            io::Error::new(ErrorKind::InvalidData, InvalidKey { key: key.into(), defect })
        }
        Err(other) => other,
    }
}
